"""Node identity in TLS certificates, and the join tokens that obtain them."""

import pytest

from accord.core.cluster import join_token, node_identity
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import Peer, peer_from_certificate
from accord.core.model.errors import Forbidden, Invalid

SECRET = b"of the authority"


@pytest.mark.parametrize("name", ["a", "lab 7", "a/b", "ü", "x" * 128])
def test_a_certificate_names_its_node(name):
    peer = node_identity.validate_peer("executor", name)
    certificate = {
        "serialNumber": "0A",
        "subjectAltName": (("DNS", "localhost"), ("URI", peer.uri)),
    }
    assert peer_from_certificate(certificate) == Peer(role="executor", name=name, serial="0A")


@pytest.mark.parametrize("uri", ["https://judicator/a", "accord://root/a", "accord://executor/"])
def test_certificate_without_a_node_uri_has_no_identity(uri):
    assert peer_from_certificate({"subjectAltName": (("URI", uri),)}) is None


@pytest.mark.parametrize(("role", "name"), [("root", "a"), ("executor", ""), ("gateway", "a\n")])
def test_invalid_role_or_name_is_rejected(role, name):
    with pytest.raises(Invalid):
        node_identity.validate_peer(role, name)


# -- join tokens ---------------------------------------------------------------------------


def make_token(**changes) -> JoinToken:
    fields = {"id": b"12345678", "role": "executor", "expires": 1000, **changes}
    return JoinToken(judicators=("j1:7001", "[::1]:7001"), **fields)


def test_token_round_trips():
    text = join_token.encode_token(make_token(), SECRET)
    assert join_token.is_join_token(text)
    assert (
        join_token.decode_unverified(text)
        == join_token.verify_token(f" {text}\n", SECRET, now=999.9)
        == make_token()
    )


def test_token_expires():
    with pytest.raises(Forbidden, match="expired"):
        join_token.verify_token(join_token.encode_token(make_token(), SECRET), SECRET, now=1000.0)


def test_a_token_of_another_cluster_is_refused():
    with pytest.raises(Forbidden, match="belongs to another cluster"):
        join_token.verify_token(
            join_token.encode_token(make_token(), b"another's"), SECRET, now=1.0
        )


def test_no_character_of_a_token_can_be_changed():
    text = join_token.encode_token(make_token(), SECRET)
    for at in range(len("accord-node-"), len(text) - 1):  # of the last, some bits mean nothing
        changed = text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1 :]
        with pytest.raises((Forbidden, Invalid)):
            join_token.verify_token(changed, SECRET, now=1.0)


@pytest.mark.parametrize(
    "text", ["", "accord-node-", "accord-node-?", "accord-node-AAAA", "x" * 99]
)
def test_malformed_token_error_says_how_to_create_one(text):
    with pytest.raises(Invalid, match="accord token create --node"):
        join_token.decode_unverified(text)
