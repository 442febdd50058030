"""The certificate authority of a cluster. Every judicator has its keys.

It is two in one: executors have certificates of another issuer than judicators and gateways, since etcd and
MongoDB know the first alone, and so let no executor in.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from accord.core.cluster import join_token
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR, JUDICATOR, Peer, peer_of
from accord.core.model.errors import Invalid
from accord.tls.credentials import Credentials

LIFETIME = 20 * 365 * 86400.0
"""Seconds for which the authority's own certificate is valid; replacing it means a new cluster of trust."""
WEBSITE_LIFETIME = 800 * 86400.0
"""Seconds for which the certificate of a website is valid. Some browsers refuse more than 825 days."""
LENIENCE = 86400.0
"""Seconds by which certificates are valid before they are made: other clocks may be late."""
_HERE = ("localhost", "127.0.0.1", "::1")
_LONGEST = 64
"""Characters of a common name."""


class _Issuer:
    """A certificate that signs others, and its key."""

    def __init__(self, certificate: x509.Certificate, key: bytes) -> None:
        loaded = _private(key)
        if loaded.public_key() != certificate.public_key():
            raise Invalid("An authority's key is not that of its certificate.")
        self.certificate = certificate
        self.key = loaded
        own = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        self.known_as = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)


class Authority:
    """Signs certificates of nodes, and the list of those that are revoked. Any thread may call."""

    def __init__(self, certificates: bytes, keys: bytes) -> None:
        """From both as PEM, as they are kept. Raises Invalid where they are no authority."""
        try:
            first, second = x509.load_pem_x509_certificates(certificates)
            one, other = _blocks(keys)
        except ValueError as error:
            raise Invalid("These are no certificates and keys of a cluster's authority.") from error
        self._nodes, self._executors = _Issuer(first, one), _Issuer(second, other)
        self.certificates = certificates
        """As PEM: that of judicators and gateways first, then that of executors."""
        self.keys = keys
        """As PEM, in that order. Who has them can let anybody in."""

    @classmethod
    def make(cls, now: float) -> Authority:
        """Return a new one; ``now`` in seconds since the epoch."""
        made = [_self_signed(whose, now) for whose in ("nodes", "executors")]
        return cls(b"".join(c for c, _ in made), b"".join(k for _, k in made))

    @property
    def secret(self) -> bytes:
        """The secret that signs join tokens; it follows from the key."""
        number = self._nodes.key.private_numbers().private_value.to_bytes(32, "big")
        return hashlib.sha256(b"accord join tokens\0" + number).digest()

    def invite(self, token: JoinToken) -> str:
        """Return a join token as text, signed, and with the fingerprint of this authority."""
        known_by = fingerprint(self.certificates)
        return join_token.written(msgspec.structs.replace(token, authority=known_by), self.secret)

    def issue(
        self, peer: Peer, request: bytes, hosts: Sequence[str], now: float, lifetime: float
    ) -> bytes:
        """Return the certificate that a node asks for by a signing request (PKCS #10, as PEM), as PEM.

        Of the request nothing counts but its key: who the node is, the caller has found out. Only a
        judicator's certificate serves, and so only it has ``hosts``, the names and addresses by which
        others reach it. Raises Invalid where the request is none.
        """
        public = requested_key(request)
        issuer = self._executors if peer.role == EXECUTOR else self._nodes
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if peer.role == JUDICATOR:
            uses.append(ExtendedKeyUsageOID.SERVER_AUTH)
        names = x509.SubjectAlternativeName(_alternatives(peer, hosts))
        made = (
            _begun(_name(peer.name), issuer.certificate.subject, public, now, lifetime)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(authority=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(names, critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(issuer.known_as, critical=False)
            .sign(issuer.key, hashes.SHA256())
        )
        return made.public_bytes(serialization.Encoding.PEM)

    def vouches(self, peer: Peer, hosts: Sequence[str], certificate: bytes) -> bool:
        """Return whether it would make this certificate (PEM) for that node now, but for its time."""
        try:
            found = x509.load_pem_x509_certificate(certificate)
            issuer = self._executors if peer.role == EXECUTOR else self._nodes
            found.verify_directly_issued_by(issuer.certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return list(names.value) == _alternatives(peer, hosts)

    def revocation_list(self, serials: Mapping[str, float], now: float) -> bytes:
        """Return the list of revoked certificates (CRL, as PEM) by serial number, for etcd and MongoDB."""
        made = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(self._nodes.certificate.subject)
            .last_update(_time(now - LENIENCE))
            .next_update(_time(now + LIFETIME))  # mongod lets nobody in by a list that is over
            .add_extension(x509.CRLNumber(int(now)), critical=False)
        )
        for serial, since in sorted(serials.items()):
            entry = x509.RevokedCertificateBuilder().serial_number(int(serial, 16))
            made = made.add_revoked_certificate(entry.revocation_date(_time(since)).build())
        return made.sign(self._nodes.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def authority_in(folder: Path) -> Authority:
    """Return the authority whose files are in that folder. Raises Invalid where there is none."""
    kept = Credentials(folder)
    try:
        return Authority(kept.authority.read_bytes(), kept.authority_key.read_bytes())
    except OSError as error:
        raise Invalid(
            f"There is no authority in {folder} ({error.strerror}). Only judicators have it; that of a new "
            "cluster is made by: accord cluster init"
        ) from error


def make_authority(folder: Path, now: float) -> Authority:
    """Make the authority of a new cluster. Raises Invalid where there is one."""
    kept = Credentials(folder)
    if kept.authority_key.exists() or kept.node.exists():
        raise Invalid(f"{folder} has the certificates of a cluster already.")
    made = Authority.make(now)
    kept.install({**kept.trust(made.certificates), kept.authority_key: made.keys})
    return made


def website_certificate(hosts: Sequence[str], now: float) -> bytes:
    """Return a certificate for a website at these names and addresses, and its key, as PEM. It is signed by
    itself.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name(hosts[0])
    names = x509.SubjectAlternativeName(
        [_alternative(one) for one in dict.fromkeys((*hosts, *_HERE))]
    )
    made = (
        _begun(name, name, key.public_key(), now, WEBSITE_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(names, critical=False)
        .sign(key, hashes.SHA256())
    )
    return made.public_bytes(serialization.Encoding.PEM) + _private_pem(key)


def shown_print(certificate: bytes) -> str:
    """Return the fingerprint of a certificate, given as PEM, as browsers show it."""
    found = x509.load_pem_x509_certificate(certificate).fingerprint(hashes.SHA256())
    return found.hex(":").upper()


def fingerprint(certificates: bytes) -> bytes:
    """Return the fingerprint of an authority: the SHA-256 of its certificates as they are sent."""
    return hashlib.sha256(certificates).digest()


def listed_in(revocations: bytes) -> set[str]:
    """Return the numbers of the certificates that a list of revoked ones has."""
    return {_spelled(one.serial_number) for one in x509.load_pem_x509_crl(revocations)}


def new_key() -> bytes:
    return _private_pem(ec.generate_private_key(ec.SECP256R1()))


def request_for(key: bytes) -> bytes:
    made = x509.CertificateSigningRequestBuilder(_name("node")).sign(_private(key), hashes.SHA256())
    return made.public_bytes(serialization.Encoding.PEM)


def requested_key(request: bytes) -> ec.EllipticCurvePublicKey:
    """Return the key for which a certificate is asked. Raises Invalid where whoever asks does not have it."""
    try:
        loaded = x509.load_pem_x509_csr(request)
        public = loaded.public_key()
        sound = loaded.is_signature_valid and isinstance(public, ec.EllipticCurvePublicKey)
    except (ValueError, InvalidSignature):
        sound = False
    if not sound or not isinstance(public, ec.EllipticCurvePublicKey):
        raise Invalid("This is not a valid request for a certificate.", field="request")
    return public


def requested_print(request: bytes) -> str:
    """Return the fingerprint of a request's key. Raises Invalid as above."""
    return hashlib.sha256(_raw(requested_key(request))).hexdigest()


def validity(certificate: bytes) -> tuple[float, float]:
    """From when and until when a certificate, as PEM, is valid: seconds since the epoch."""
    found = x509.load_pem_x509_certificate(certificate)
    return found.not_valid_before_utc.timestamp(), found.not_valid_after_utc.timestamp()


def holder_of(certificate: bytes) -> Peer | None:
    """Return the node whose certificate this is; None if it names none."""
    found = x509.load_pem_x509_certificate(certificate).extensions
    alternatives = found.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = alternatives.get_values_for_type(x509.UniformResourceIdentifier)
    return peer_of({"subjectAltName": [("URI", uri) for uri in uris]})


def serial_of(certificate: bytes) -> str:
    """Return the number of a certificate, as ``core.cluster.node_identity.Peer`` has it."""
    return _spelled(x509.load_pem_x509_certificate(certificate).serial_number)


def print_of(certificate: bytes) -> str:
    """Return the fingerprint of a certificate's key, equal to that of ``requested_print``."""
    public = x509.load_pem_x509_certificate(certificate).public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey)  # noqa: S101  # it is one of ours
    return hashlib.sha256(_raw(public)).hexdigest()


def _spelled(serial: int) -> str:
    number = f"{serial:X}"
    return number.zfill(len(number) + len(number) % 2)


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Not encrypted: what guards it is who may read its file."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _private(key: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        loaded = serialization.load_pem_private_key(key, None)
    except (ValueError, TypeError) as error:
        raise Invalid("This is not a private key in PEM format.") from error
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise Invalid("This private key is of another kind than Accord makes.")
    return loaded


def _blocks(keys: bytes) -> list[bytes]:
    end = b"-----END PRIVATE KEY-----\n"
    return [block + end for block in keys.split(end)[:-1]]


def _self_signed(whose: str, now: float) -> tuple[bytes, bytes]:
    """Return a new issuer: certificate and key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key()
    name = _name(f"Accord {whose} {hashlib.sha256(_raw(public)).hexdigest()[:16]}")
    made = (
        _begun(name, name, public, now, LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .sign(key, hashes.SHA256())
    )
    return made.public_bytes(serialization.Encoding.PEM), _private_pem(key)


def _raw(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:_LONGEST])])


def _begun(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now: float,
    lifetime: float,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_time(now - LENIENCE))
        .not_valid_after(_time(now + lifetime))
    )


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _alternatives(peer: Peer, hosts: Sequence[str]) -> list[x509.GeneralName]:
    """Return the names of a node: who it is, and where it serves."""
    names = dict.fromkeys((*_HERE, *(hosts if peer.role == JUDICATOR else ())))
    return [x509.UniformResourceIdentifier(peer.uri), *map(_alternative, names)]


def _alternative(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return x509.DNSName(host)


def _time(seconds: float) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(seconds=int(seconds))
