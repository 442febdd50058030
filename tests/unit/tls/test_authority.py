"""Certificates issued by the cluster's certificate authority."""

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID as Use

from accord.core.cluster.node_identity import ROLES, Peer
from accord.core.model.errors import Invalid
from accord.tls.authority import (
    BACKDATE_SECONDS,
    CertificateAuthority,
    create_authority,
    create_signing_request,
    generate_key,
    load_authority,
    revoked_serials,
    serial_of,
    validity_period,
)

NOW, DAY = 1_800_000_000.0, 86400.0


@pytest.fixture(scope="module")
def authority():
    return CertificateAuthority.generate(NOW)


def issue_certificate(
    authority, role="judicator", name="n1", hosts=("j1.lab", "10.0.0.1"), lifetime=DAY
):
    peer = Peer(role=role, name=name)
    pem = authority.issue(peer, create_signing_request(generate_key()), hosts, NOW, lifetime)
    return pem, x509.load_pem_x509_certificate(pem)


def subject_alt_names(certificate):
    alt_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {str(name.value) for name in alt_names}


def test_judicator_certificate_covers_localhost_and_its_hosts(authority):
    loopback = {"localhost", "127.0.0.1", "::1"}
    assert subject_alt_names(issue_certificate(authority)[1]) == loopback | {
        "j1.lab",
        "10.0.0.1",
        "accord://judicator/n1",
    }


@pytest.mark.parametrize("role", ROLES)
def test_only_judicators_get_server_certificates(authority, role):
    certificate = issue_certificate(authority, role)[1]
    uses = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert Use.CLIENT_AUTH in uses
    assert (Use.SERVER_AUTH in uses) is (role == "judicator")
    assert ("j1.lab" in subject_alt_names(certificate)) is (role == "judicator")


def test_only_judicators_have_the_issuer_that_the_stores_trust(authority):
    judicators, clients = x509.load_pem_x509_certificates(authority.certificates)
    for role in ROLES:
        issuer = issue_certificate(authority, role)[1].issuer
        assert issuer == (judicators if role == "judicator" else clients).subject


def test_validity_is_backdated_to_allow_for_clock_skew(authority):
    since, until = validity_period(issue_certificate(authority)[0])
    assert (since, until) == (NOW - BACKDATE_SECONDS, NOW + DAY)


def test_authority_accepts_only_certificates_it_would_reissue(authority):
    pem, me = issue_certificate(authority)[0], Peer(role="judicator", name="n1")
    hosts = ("j1.lab", "10.0.0.1")
    assert authority.would_issue(me, hosts, pem)
    assert not authority.would_issue(me, ("j2.lab",), pem)
    assert not authority.would_issue(Peer(role="judicator", name="n2"), hosts, pem)
    assert not CertificateAuthority.generate(NOW).would_issue(me, hosts, pem)
    assert not authority.would_issue(me, hosts, b"nothing")


def test_revocation_list_round_trips(authority):
    serials = {serial_of(issue_certificate(authority)[0]): NOW for _ in range(3)}
    assert revoked_serials(authority.revocation_list(serials, NOW)) == set(serials)
    assert revoked_serials(authority.revocation_list({}, NOW)) == set()


def test_authority_loads_from_disk_and_is_never_overwritten(authority, tmp_path):
    created = create_authority(tmp_path, NOW)
    assert (
        load_authority(tmp_path).join_token_secret
        == created.join_token_secret
        != authority.join_token_secret
    )
    assert (tmp_path / "ca.key").stat().st_mode & 0o077 == 0
    with pytest.raises(Invalid, match="already"):
        create_authority(tmp_path, NOW)
    with pytest.raises(Invalid, match="accord cluster init"):
        load_authority(tmp_path / "elsewhere")


@pytest.mark.parametrize("request_", [b"", b"-----BEGIN CERTIFICATE REQUEST-----", generate_key()])
def test_malformed_signing_request_is_rejected(authority, request_):
    with pytest.raises(Invalid):
        authority.issue(Peer(role="executor", name="e1"), request_, (), NOW, DAY)
