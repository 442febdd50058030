"""The certificates that a cluster's authority makes."""

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from accord.core.cluster.node_identity import ROLES, Peer
from accord.core.model.errors import Invalid
from accord.tls.authority import (
    LENIENCE,
    Authority,
    authority_in,
    listed_in,
    make_authority,
    new_key,
    request_for,
    serial_of,
    validity,
)

NOW, DAY = 1_800_000_000.0, 86400.0


@pytest.fixture(scope="module")
def authority():
    return Authority.make(NOW)


def issued(authority, role="judicator", name="n1", hosts=("j1.lab", "10.0.0.1"), lifetime=DAY):
    peer = Peer(role=role, name=name)
    pem = authority.issue(peer, request_for(new_key()), hosts, NOW, lifetime)
    return pem, x509.load_pem_x509_certificate(pem)


def names(certificate):
    found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {str(name.value) for name in found}


def test_a_judicator_s_has_localhost_besides_the_names_by_which_others_reach_it(authority):
    here = {"localhost", "127.0.0.1", "::1"}
    assert names(issued(authority)[1]) == here | {"j1.lab", "10.0.0.1", "accord://judicator/n1"}


@pytest.mark.parametrize("role", ROLES)
def test_nobody_but_a_judicator_can_pose_as_a_server(authority, role):
    certificate = issued(authority, role)[1]
    uses = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert Use.CLIENT_AUTH in uses
    assert (Use.SERVER_AUTH in uses) is (role == "judicator")
    assert ("j1.lab" in names(certificate)) is (role == "judicator")


def test_executors_have_another_issuer_which_the_stores_do_not_know(authority):
    nodes, executors = x509.load_pem_x509_certificates(authority.certificates)
    for role in ROLES:
        issuer = issued(authority, role)[1].issuer
        assert issuer == (executors if role == "executor" else nodes).subject


def test_it_is_valid_from_before_it_was_made_as_other_clocks_may_be_late(authority):
    since, until = validity(issued(authority)[0])
    assert (since, until) == (NOW - LENIENCE, NOW + DAY)


def test_it_vouches_for_what_it_would_make_again_alone(authority):
    pem, me = issued(authority)[0], Peer(role="judicator", name="n1")
    hosts = ("j1.lab", "10.0.0.1")
    assert authority.vouches(me, hosts, pem)
    assert not authority.vouches(me, ("j2.lab",), pem)
    assert not authority.vouches(Peer(role="judicator", name="n2"), hosts, pem)
    assert not Authority.make(NOW).vouches(me, hosts, pem)
    assert not authority.vouches(me, hosts, b"nothing")


def test_the_list_of_revoked_ones_reads_back(authority):
    serials = {serial_of(issued(authority)[0]): NOW for _ in range(3)}
    assert listed_in(authority.revocation_list(serials, NOW)) == set(serials)
    assert listed_in(authority.revocation_list({}, NOW)) == set()


def test_it_reads_back_from_its_files_and_is_made_once(authority, tmp_path):
    made = make_authority(tmp_path, NOW)
    assert authority_in(tmp_path).secret == made.secret != authority.secret
    assert (tmp_path / "ca.key").stat().st_mode & 0o077 == 0
    with pytest.raises(Invalid, match="already"):
        make_authority(tmp_path, NOW)
    with pytest.raises(Invalid, match="accord cluster init"):
        authority_in(tmp_path / "elsewhere")


@pytest.mark.parametrize("request_", [b"", b"-----BEGIN CERTIFICATE REQUEST-----", new_key()])
def test_who_does_not_ask_properly_gets_none(authority, request_):
    with pytest.raises(Invalid):
        authority.issue(Peer(role="executor", name="e1"), request_, (), NOW, DAY)
