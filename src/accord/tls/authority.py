"""The cluster's certificate authority (CA). Every judicator holds its keys.

It has two issuers: one for judicators, and one for executors and gateways. etcd and MongoDB trust only the
first, so executors cannot connect to them.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from accord.core.cluster import join_token
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import JUDICATOR, Peer, peer_from_certificate
from accord.core.model.errors import Invalid
from accord.tls.credentials import Credentials

CERTIFICATE_DAYS = 90.0
"""How long the certificate of a node is valid. Nodes renew it after two thirds of this time."""
CA_LIFETIME_SECONDS = 20 * 365 * 86400.0
"""How long the CA is valid. It is long, because replacing the CA invalidates every certificate in
the cluster.
"""
WEBSITE_LIFETIME_SECONDS = 800 * 86400.0
"""How long the website's self-signed certificate is valid. Some browsers reject certificates that
are valid for more than 825 days.
"""
BACKDATE_SECONDS = 86400.0
"""Certificates are backdated to tolerate clock skew."""
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
_MAX_COMMON_NAME_CHARS = 64
"""The maximum length of a common name in X.509."""


class _Issuer:
    """A CA certificate and its private key."""

    def __init__(self, certificate: x509.Certificate, key: bytes) -> None:
        private_key = _load_private_key(key)
        if private_key.public_key() != certificate.public_key():
            raise Invalid("The authority's key does not match its certificate.")
        self.certificate = certificate
        self.key = private_key
        subject_key_id = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        self.key_identifier = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(
            subject_key_id.value
        )


class CertificateAuthority:
    """Signs node certificates and the certificate revocation list. Thread-safe."""

    def __init__(self, certificates: bytes, keys: bytes) -> None:
        """Load both issuers from PEM. Raises Invalid if the certificates or keys are malformed or do not
        match.
        """
        try:
            node_certificate, client_certificate = x509.load_pem_x509_certificates(certificates)
            node_key, client_key = _split_pem_keys(keys)
        except ValueError as error:
            raise Invalid(
                "These are not the certificates and keys of a cluster's authority."
            ) from error
        self._node_issuer = _Issuer(node_certificate, node_key)
        self._client_issuer = _Issuer(client_certificate, client_key)
        self.certificates = certificates
        """The CA certificates as PEM: the issuer for judicators, then the issuer for executors and
        gateways.
        """
        self.keys = keys
        """The CA's private keys as PEM, in the order of ``certificates``. Anyone with these keys
        can admit nodes to the cluster.
        """

    @classmethod
    def generate(cls, now: float) -> CertificateAuthority:
        """Generate a new CA. ``now`` is in seconds since the epoch."""
        issuers = [_generate_issuer(purpose, now) for purpose in ("judicators", "clients")]
        return cls(
            b"".join(certificate for certificate, _ in issuers), b"".join(key for _, key in issuers)
        )

    @property
    def join_token_secret(self) -> bytes:
        """The secret that signs join tokens, derived from the CA key."""
        key_bytes = self._node_issuer.key.private_numbers().private_value.to_bytes(32, "big")
        return hashlib.sha256(b"accord node join tokens\0" + key_bytes).digest()

    def sign_join_token(self, token: JoinToken) -> str:
        """Return the token as a signed string that includes this CA's fingerprint."""
        ca_digest = ca_fingerprint(self.certificates)
        return join_token.encode_token(
            msgspec.structs.replace(token, authority=ca_digest), self.join_token_secret
        )

    def issue(
        self, peer: Peer, request: bytes, hosts: Sequence[str], now: float, lifetime: float
    ) -> bytes:
        """Issue a PEM certificate for a signing request (PKCS #10, PEM). ``lifetime`` is in seconds.

        Only the public key is taken from the request; the caller must have authenticated ``peer``. Only
        judicators get a server certificate, so ``hosts`` (the names and addresses at which the node is
        reached) is ignored for other roles. Raises Invalid if the request is not valid.
        """
        public_key = request_public_key(request)
        issuer = self._node_issuer if peer.role == JUDICATOR else self._client_issuer
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if peer.role == JUDICATOR:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        names = x509.SubjectAlternativeName(_subject_alt_names(peer, hosts))
        certificate = (
            _certificate_builder(
                _common_name(peer.name), issuer.certificate.subject, public_key, now, lifetime
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(is_ca=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(names, critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(issuer.key_identifier, critical=False)
            .sign(issuer.key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM)

    def would_issue(self, peer: Peer, hosts: Sequence[str], certificate: bytes) -> bool:
        """Return whether this CA issued the PEM certificate for exactly this node and hosts. Ignores
        expiry.
        """
        try:
            parsed = x509.load_pem_x509_certificate(certificate)
            issuer = self._node_issuer if peer.role == JUDICATOR else self._client_issuer
            parsed.verify_directly_issued_by(issuer.certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        names = parsed.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return list(names.value) == _subject_alt_names(peer, hosts)

    def revocation_list(self, serials: Mapping[str, float], now: float) -> bytes:
        """Return a PEM CRL for etcd and MongoDB. ``serials`` maps hex serial numbers to revocation times."""
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(self._node_issuer.certificate.subject)
            .last_update(_to_datetime(now - BACKDATE_SECONDS))
            # An expired CRL locks everyone out of mongod.
            .next_update(_to_datetime(now + CA_LIFETIME_SECONDS))
            .add_extension(x509.CRLNumber(int(now)), critical=False)
        )
        for serial, revoked_at in sorted(serials.items()):
            entry = x509.RevokedCertificateBuilder().serial_number(int(serial, 16))
            builder = builder.add_revoked_certificate(
                entry.revocation_date(_to_datetime(revoked_at)).build()
            )
        return builder.sign(self._node_issuer.key, hashes.SHA256()).public_bytes(
            serialization.Encoding.PEM
        )


def load_authority(directory: Path) -> CertificateAuthority:
    """Load the CA from a directory. Raises Invalid if there is none."""
    credentials = Credentials(directory)
    try:
        return CertificateAuthority(
            credentials.ca_pem.read_bytes(), credentials.ca_key.read_bytes()
        )
    except OSError as error:
        raise Invalid(
            f"There is no authority in {directory} ({error.strerror}). Only judicators "
            "have it; that of a new "
            "cluster is made by: accord cluster init"
        ) from error


def create_authority(directory: Path, now: float) -> CertificateAuthority:
    """Create and store the CA of a new cluster. Raises Invalid if the directory already has a CA or a node
    certificate.
    """
    credentials = Credentials(directory)
    if credentials.ca_key.exists() or credentials.node_pem.exists():
        raise Invalid(f"{directory} has the certificates of a cluster already.")
    authority = CertificateAuthority.generate(now)
    credentials.install(
        {**credentials.ca_files(authority.certificates), credentials.ca_key: authority.keys}
    )
    return authority


def generate_website_certificate(hosts: Sequence[str], now: float) -> bytes:
    """Return a self-signed certificate for these host names and addresses, followed by its key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _common_name(hosts[0])
    names = x509.SubjectAlternativeName(
        [_host_alt_name(host) for host in dict.fromkeys((*hosts, *_LOOPBACK_HOSTS))]
    )
    certificate = (
        _certificate_builder(name, name, key.public_key(), now, WEBSITE_LIFETIME_SECONDS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(names, critical=False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + _private_key_pem(key)


def browser_fingerprint(certificate: bytes) -> str:
    """Return the SHA-256 fingerprint of a PEM certificate, formatted as browsers show it."""
    digest = x509.load_pem_x509_certificate(certificate).fingerprint(hashes.SHA256())
    return digest.hex(":").upper()


def ca_fingerprint(certificates: bytes) -> bytes:
    """Return the SHA-256 digest of a CA's PEM certificates, exactly as transmitted."""
    return hashlib.sha256(certificates).digest()


def revoked_serials(crl: bytes) -> set[str]:
    """Return the serial numbers in a PEM CRL."""
    return {_format_serial(entry.serial_number) for entry in x509.load_pem_x509_crl(crl)}


def generate_key() -> bytes:
    return _private_key_pem(ec.generate_private_key(ec.SECP256R1()))


def create_signing_request(key: bytes) -> bytes:
    request = x509.CertificateSigningRequestBuilder(_common_name("node")).sign(
        _load_private_key(key), hashes.SHA256()
    )
    return request.public_bytes(serialization.Encoding.PEM)


def request_public_key(request: bytes) -> ec.EllipticCurvePublicKey:
    """Return a signing request's public key. Raises Invalid unless it is an EC key that signed the
    request.
    """
    try:
        csr = x509.load_pem_x509_csr(request)
        public_key = csr.public_key()
        is_valid = csr.is_signature_valid and isinstance(public_key, ec.EllipticCurvePublicKey)
    except (ValueError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
        is_valid = False
    if not is_valid or not isinstance(public_key, ec.EllipticCurvePublicKey):
        raise Invalid("This is not a valid request for a certificate.", field="csr")
    return public_key


def request_key_fingerprint(request: bytes) -> str:
    """Return the fingerprint of a signing request's public key. Raises Invalid if the request is not
    valid.
    """
    return hashlib.sha256(_public_key_der(request_public_key(request))).hexdigest()


def validity_period(certificate: bytes) -> tuple[float, float]:
    """Return the start and end of a PEM certificate's validity, in seconds since the epoch."""
    parsed = x509.load_pem_x509_certificate(certificate)
    return parsed.not_valid_before_utc.timestamp(), parsed.not_valid_after_utc.timestamp()


def certificate_peer(certificate: bytes) -> Peer | None:
    """Return the node that a PEM certificate identifies, or None."""
    extensions = x509.load_pem_x509_certificate(certificate).extensions
    alt_names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = alt_names.get_values_for_type(x509.UniformResourceIdentifier)
    return peer_from_certificate({"subjectAltName": [("URI", uri) for uri in uris]})


def serial_of(certificate: bytes) -> str:
    """Return a PEM certificate's serial number, in uppercase hexadecimal."""
    return _format_serial(x509.load_pem_x509_certificate(certificate).serial_number)


def certificate_key_fingerprint(certificate: bytes) -> str:
    """Return the fingerprint of a certificate's public key, comparable with ``request_key_fingerprint``."""
    public_key = x509.load_pem_x509_certificate(certificate).public_key()
    assert isinstance(public_key, ec.EllipticCurvePublicKey)  # noqa: S101  # we only issue for EC keys
    return hashlib.sha256(_public_key_der(public_key)).hexdigest()


def _format_serial(serial: int) -> str:
    digits = f"{serial:X}"
    return digits.zfill(len(digits) + len(digits) % 2)


def _private_key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Serialize the key unencrypted. File permissions protect it."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _load_private_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        loaded = serialization.load_pem_private_key(key, None)
    except (ValueError, TypeError) as error:
        raise Invalid("This is not a private key in PEM format.") from error
    if not isinstance(loaded, ec.EllipticCurvePrivateKey):
        raise Invalid("This private key is not an elliptic-curve key, which Accord requires.")
    return loaded


def _split_pem_keys(keys: bytes) -> list[bytes]:
    end = b"-----END PRIVATE KEY-----\n"
    return [block + end for block in keys.split(end)[:-1]]


def _generate_issuer(purpose: str, now: float) -> tuple[bytes, bytes]:
    """Return a new self-signed CA certificate and its key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    public_key = key.public_key()
    name = _common_name(
        f"Accord {purpose} {hashlib.sha256(_public_key_der(public_key)).hexdigest()[:16]}"
    )
    certificate = (
        _certificate_builder(name, name, public_key, now, CA_LIFETIME_SECONDS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(is_ca=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM), _private_key_pem(key)


def _public_key_der(key: ec.EllipticCurvePublicKey) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:_MAX_COMMON_NAME_CHARS])])


def _certificate_builder(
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
        .not_valid_before(_to_datetime(now - BACKDATE_SECONDS))
        .not_valid_after(_to_datetime(now + lifetime))
    )


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _subject_alt_names(peer: Peer, hosts: Sequence[str]) -> list[x509.GeneralName]:
    """Return a node's identity URI and the hosts at which it serves."""
    names = dict.fromkeys((*_LOOPBACK_HOSTS, *(hosts if peer.role == JUDICATOR else ())))
    return [x509.UniformResourceIdentifier(peer.uri), *map(_host_alt_name, names)]


def _host_alt_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return x509.DNSName(host)


def _to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(0, UTC) + timedelta(seconds=int(seconds))
