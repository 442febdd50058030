"""Node enrollment: issued certificates, used join tokens and revocations.

A cluster stores them in etcd, a single machine in its store's key-value table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from accord.core.cluster import join_token, node_identity
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR, JUDICATOR, PUBLIC_ROLE, Peer, revoked_error
from accord.core.model.errors import Forbidden, NameTaken, NotFound
from accord.ports.clock import Clock
from accord.ports.nodes import CertificateRequest, NodeCalls, NodeCredentials, RenewalRequest
from accord.ports.store import ExpiringMap, KeyValueStore
from accord.tls.authority import (
    CertificateAuthority,
    ca_fingerprint,
    certificate_key_fingerprint,
    request_key_fingerprint,
    revoked_serials,
    serial_of,
    validity_period,
)
from accord.tls.credentials import Credentials

_KEY_PREFIX = "accord/nodes/"
"""Keys with this prefix are grouped by certificate authority, so a new authority starts with no records."""
_TOKEN_REVOKED = b"revoked"
REVOCATION_POLL_SECONDS = 2.0
MAX_CERTIFICATES_PER_NODE = 10
"""A node normally has two valid certificates at most, but more if responses were lost."""
_CLOCK_SKEW_MARGIN_SECONDS = 86400.0
"""Records of token use and revocation outlive their subject by this long, because clocks differ."""


class IssuedCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate issued to a node."""

    serial: str
    expires_at: float
    """The time at which the certificate expires, in seconds since the epoch."""
    key_fingerprint: str
    """The fingerprint of the certificate's key."""
    token: JoinToken | None = None
    """The token with which the node joined."""
    pool: str = ""
    """The pool that the certificate names."""


class CertifiedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node and its valid certificates, newest last."""

    role: str
    name: str
    certificates: tuple[IssuedCertificate, ...]

    @property
    def owner(self) -> str:
        """The volunteer who owns the node, according to its join token. Empty for the operator's
        own nodes.
        """
        token = self.certificates[-1].token
        return token.owner if token else ""

    @property
    def pool(self) -> str:
        return self.certificates[-1].pool


_decoder = msgspec.json.Decoder(CertifiedNode)


class StoreExpiringMap:
    """An ``ExpiringMap`` in a single machine's store. Each value is prefixed with its expiry time."""

    def __init__(self, store: KeyValueStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    def get(self, key: str) -> bytes | None:
        return self._decode(self._store.get_value(key))[1]

    def _decode(self, raw: bytes | None) -> tuple[float, bytes | None]:
        expires_at, _, value = (raw or b"0 ").partition(b" ")
        return float(expires_at), value if float(expires_at) > self._clock.now() else None

    def list(self, prefix: str) -> Mapping[str, bytes]:
        return {key: value for key, value, _ in self._scan_prefix(prefix)}

    def _scan_prefix(self, prefix: str) -> Iterator[tuple[str, bytes, float]]:
        """Yield (key, value, expiry time), deleting expired entries on the way."""
        after = ""
        while page := self._store.scan_prefix(prefix, after):
            for pair in page:
                expires_at, value = self._decode(pair.value)
                if value is None:
                    self._store.compare_and_swap(pair.name, None, pair.value)
                else:
                    yield pair.name, value, expires_at
            after = page[-1].name

    def copy_to(self, target: ExpiringMap) -> None:
        """Copy all enrollments and revocations to a cluster's map."""
        for key, value, expires_at in self._scan_prefix(_KEY_PREFIX):
            target.put(key, value, expires_at)

    def put(self, key: str, value: bytes, expires_at: float) -> None:
        while not self.compare_and_swap(key, value, self.get(key), expires_at):
            pass  # lost a race with another writer

    def compare_and_swap(
        self, key: str, value: bytes | None, expected: bytes | None, expires_at: float = 0.0
    ) -> bool:
        raw = self._store.get_value(key)
        new = None if value is None else b"%r %b" % (expires_at, value)
        return self._decode(raw)[1] == expected and self._store.compare_and_swap(key, new, raw)


class NodeRecords:
    """Persistent records of nodes and join tokens. Methods raise Unavailable if the backing map does."""

    def __init__(self, entries: ExpiringMap, authority: CertificateAuthority, clock: Clock) -> None:
        self._entries = entries
        self._clock = clock
        prefix = _KEY_PREFIX + ca_fingerprint(authority.certificates).hex()[:16]
        self._nodes_prefix = f"{prefix}/certified/"
        """Maps ``role/name`` to the node's certificates."""
        self._revoked_prefix = f"{prefix}/revoked/"
        """Maps a certificate's serial number to its revocation time."""
        self._tokens_prefix = f"{prefix}/tokens/"
        """Maps a token's ID to the fingerprint of the key that used it, or to ``_TOKEN_REVOKED``."""
        self._retired_prefix = f"{prefix}/retired/"
        """Maps ``role/name`` of a revoked node to its last entry, until its certificates would expire."""

    def nodes(self) -> list[CertifiedNode]:
        return [_decoder.decode(value) for value in self._entries.list(self._nodes_prefix).values()]

    def revocations(self) -> Mapping[str, float]:
        """Return the revocation time of each revoked certificate, by serial number."""
        entries = self._entries.list(self._revoked_prefix)
        return {
            key.removeprefix(self._revoked_prefix): float(value) for key, value in entries.items()
        }

    def certificates(self, peer: Peer) -> tuple[IssuedCertificate, ...]:
        return self._unexpired_certificates(self._entries.get(self._node_key(peer)))

    def check_name_available(self, peer: Peer, key: str) -> None:
        """Raise NameTaken unless the node with this key may join under this name."""
        self._check_name(peer, self.certificates(peer), key)

    def _check_name(self, peer: Peer, certificates: Sequence[IssuedCertificate], key: str) -> None:
        # Replicas and workspaces refer to their executor by name, so not even a revocation passes a
        # name on to another pool.
        retired = self._unexpired_certificates(self._entries.get(self._retired_key(peer)))
        if any(issued.pool != peer.pool for issued in (*certificates, *retired)):
            raise NameTaken(
                f"The name {peer.name} belongs to an executor that joined with the token of another "
                "pool. Give this node another name (--node-name)."
            )
        if certificates and all(issued.key_fingerprint != key for issued in certificates):
            raise NameTaken(
                f"There is already a node {peer.name} ({peer.role}) with a valid certificate. Give this node "
                "another name (--node-name). If the old one does not exist any more: accord node revoke "
                f"{peer.name}"
            )

    def _unexpired_certificates(self, entry: bytes | None) -> tuple[IssuedCertificate, ...]:
        now = self._clock.now()
        return (
            tuple(g for g in _decoder.decode(entry).certificates if g.expires_at > now)
            if entry
            else ()
        )

    def record_certificate(
        self,
        peer: Peer,
        certificate: bytes,
        key: str,
        *,
        token: JoinToken | None = None,
        renewed_serial: str = "",
    ) -> None:
        """Record that a node has this certificate. Idempotent.

        It was issued for a join ``token``, or to renew the certificate ``renewed_serial``; a judicator
        issues its own with neither. Raises NameTaken if another node has the name, and Forbidden if the
        renewed certificate was revoked or the node has too many.
        """
        serial = serial_of(certificate)
        expires_at = validity_period(certificate)[1]
        node_key = self._node_key(peer)

        # ``revoke`` writes revocations before it deletes the entry, so read the entry first.
        while True:
            stored = self._entries.get(node_key)
            certificates = self._unexpired_certificates(stored)
            if any(issued.serial == serial for issued in certificates):
                return

            if token:
                self._check_name(peer, certificates, key)
            if (
                renewed_serial
                and self._entries.get(self._revoked_prefix + renewed_serial) is not None
            ):
                raise revoked_error(peer)
            if (token or renewed_serial) and len(certificates) >= MAX_CERTIFICATES_PER_NODE:
                raise Forbidden(
                    f"The {peer.role} {peer.name} has {MAX_CERTIFICATES_PER_NODE} valid "
                    "certificates, but needs only one. To revoke them all so that it can rejoin: "
                    f"accord node revoke {peer.name}"
                )

            joined_with = token or (certificates[-1].token if certificates else None)
            issued = IssuedCertificate(
                serial=serial,
                expires_at=expires_at,
                key_fingerprint=key,
                token=joined_with,
                pool=peer.pool,
            )
            node = CertifiedNode(
                role=peer.role, name=peer.name, certificates=(*certificates, issued)
            )
            if self._entries.compare_and_swap(
                node_key, msgspec.json.encode(node), stored, expires_at
            ):
                return

    def revoke(self, peer: Peer) -> Sequence[JoinToken]:
        """Revoke a node's certificates and single-use token. Return the reusable tokens that still admit
        it.
        """
        now = self._clock.now()
        node_key = self._node_key(peer)
        tokens: set[JoinToken] = set()
        while (stored := self._entries.get(node_key)) is not None:
            certificates = _decoder.decode(stored).certificates
            if peer.role == EXECUTOR:
                expires_at = certificates[-1].expires_at + _CLOCK_SKEW_MARGIN_SECONDS
                self._entries.put(self._retired_key(peer), stored, expires_at)

            for issued in certificates:
                revocation_key = self._revoked_prefix + issued.serial
                self._entries.put(
                    revocation_key,
                    str(now).encode(),
                    issued.expires_at + _CLOCK_SKEW_MARGIN_SECONDS,
                )
                if issued.token and issued.token.reusable:
                    tokens.add(issued.token)
                elif issued.token:
                    self.revoke_token(issued.token)

            # The deletion fails if the node has renewed its certificate meanwhile. The loop then
            # revokes the new certificate too.
            if self._entries.compare_and_swap(node_key, None, stored):
                break

        return [
            token
            for token in tokens
            if now < token.expires
            and self._entries.get(self._tokens_prefix + token.name) != _TOKEN_REVOKED
        ]

    def redeem(self, token: JoinToken, key: str) -> None:
        """Record that the node with this key used the token. Raises Forbidden if it is revoked or spent."""
        token_key = self._tokens_prefix + token.name
        used_by = self._entries.get(token_key)
        if used_by is None and not token.reusable:
            if self._entries.compare_and_swap(
                token_key, key.encode(), None, token.expires + _CLOCK_SKEW_MARGIN_SECONDS
            ):
                return
            # Lost a race, either to another node or to this node's earlier attempt.
            used_by = self._entries.get(token_key)
        if used_by == _TOKEN_REVOKED:
            raise Forbidden(f"The join token {token.name} was revoked.")
        if token.reusable or used_by == key.encode():
            return
        raise Forbidden(
            f"Another node has joined with the token {token.name}, which works only once. "
            "Create one for each, or one with --reusable."
        )

    def revoke_token(self, token: JoinToken) -> None:
        self._entries.put(
            self._tokens_prefix + token.name,
            _TOKEN_REVOKED,
            token.expires + _CLOCK_SKEW_MARGIN_SECONDS,
        )

    def _node_key(self, peer: Peer) -> str:
        return f"{self._nodes_prefix}{peer.role}/{peer.name}"

    def _retired_key(self, peer: Peer) -> str:
        return f"{self._retired_prefix}{peer.role}/{peer.name}"


class CertificateIssuer(NodeCalls):
    """Issues node certificates that are valid for ``days``. ``members`` returns the etcd members'
    addresses.
    """

    def __init__(
        self,
        authority: CertificateAuthority,
        records: NodeRecords,
        clock: Clock,
        days: float,
        members: Callable[[], Sequence[str]] = lambda: (),
    ) -> None:
        self._authority = authority
        self._records = records
        self._clock = clock
        self._members = members
        self._lifetime_seconds = days * 86400.0

    def authority(self) -> bytes:
        return self._authority.certificates

    def issue_certificate(self, request: CertificateRequest) -> NodeCredentials:
        now = self._clock.now()
        peer = node_identity.validate_peer(request.role, request.name)
        key = request_key_fingerprint(request.csr)

        if isinstance(request, RenewalRequest):
            token = None
            renewed_serial = request.serial
            peer = msgspec.structs.replace(peer, owner=request.owner, pool=request.pool)
        else:
            token = self._admit(peer, request.token, key, now)
            renewed_serial = ""
            peer = msgspec.structs.replace(peer, owner=token.owner, pool=token.pool)

        certificate = self._authority.issue(
            peer, request.csr, request.hosts, now, self._lifetime_seconds
        )
        self._records.record_certificate(
            peer, certificate, key, token=token, renewed_serial=renewed_serial
        )
        return NodeCredentials(
            certificate=certificate,
            ca_certificates=self._authority.certificates,
            ca_keys=self._authority.keys if peer.role == JUDICATOR else b"",
            etcd=tuple(self._members()) if peer.role == JUDICATOR else (),
        )

    def _admit(self, peer: Peer, encoded_token: str, key: str, now: float) -> JoinToken:
        token = join_token.verify_token(encoded_token, self._authority.join_token_secret, now)
        if peer.role != (EXECUTOR if token.role == PUBLIC_ROLE else token.role):
            raise Forbidden(
                f"This join token is for a node of the role {token.role}, not {peer.role}."
            )
        if token.owner and not peer.name.startswith(f"{token.owner}-"):
            raise Forbidden(  # otherwise a node could take an offline machine's name
                f"The name of this machine must begin with {token.owner}-. Use --node-name "
                f"{token.owner}-{peer.name}."
            )
        # Check the name before the token is used up.
        self._records.check_name_available(msgspec.structs.replace(peer, pool=token.pool), key)
        self._records.redeem(token, key)
        return token


class RevocationWatcher:
    """Keeps a judicator node's certificate revocation list current.

    ``on_renewal`` is called when the node's own certificate changes.
    """

    def __init__(
        self,
        records: NodeRecords,
        authority: CertificateAuthority,
        credentials: Credentials,
        identity: Peer,
        clock: Clock,
        on_renewal: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_renewal = on_renewal
        self._records = records
        self._authority = authority
        self._credentials = credentials
        self._identity = identity
        self._clock = clock
        self._recorded_version: object = None
        self.revoked: Mapping[str, float] = {}
        """Revocation times by certificate serial number."""

    def poll(self) -> float:
        """Apply new revocations and return the seconds until the next poll. Raises Unavailable."""
        version = self._credentials.version
        if version != self._recorded_version:
            certificate = self._credentials.node_pem.read_bytes()
            self._records.record_certificate(
                self._identity, certificate, certificate_key_fingerprint(certificate)
            )
            self._on_renewal()
            self._recorded_version = version
        self.revoked = revocations = self._records.revocations()
        if revoked_serials(self._credentials.crl_pem.read_bytes()) != revocations.keys():
            crl = self._authority.revocation_list(revocations, self._clock.now())
            self._credentials.install({self._credentials.crl_pem: crl})
        return REVOCATION_POLL_SECONDS


def find_node(records: NodeRecords, name: str) -> Peer:
    """Return the node called ``NAME`` or ``ROLE/NAME``. Raises NotFound unless exactly one matches."""
    peers = [Peer(role=node.role, name=node.name) for node in records.nodes()]
    matches = [peer for peer in peers if name in (peer.name, f"{peer.role}/{peer.name}")]
    if len(matches) == 1:
        return matches[0]
    candidates = ", ".join(f"{peer.role}/{peer.name}" for peer in (matches or peers)) or "none"
    subject = "several nodes are" if matches else "no node that has a certificate is"
    raise NotFound(f"{subject.capitalize()} called {name}. Name one of: {candidates}.")
