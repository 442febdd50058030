"""Obtain a node's certificate and renew it before it expires (see ``docs/explanation/nodes.md``).

A new node presents a join token to a judicator, which signs its certificate with the key of the cluster's
certificate authority (CA). The token of a volunteer's executor also names its owner.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
import psutil

from accord.config import Settings, config_error, is_loopback
from accord.core.cluster import join_token, node_identity
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR, JUDICATOR, Peer
from accord.core.model.errors import (
    AccordError,
    Forbidden,
    Invalid,
    NameTaken,
    NoResponse,
    Unavailable,
)
from accord.ports.clock import Clock
from accord.ports.nodes import CertificateRequest
from accord.ports.registry import RegisteredJudicator
from accord.rpc.client import RemoteJudicator
from accord.rpc.discovery import KnownNodes
from accord.rpc.pool import tls_dialer
from accord.system import logs
from accord.tls.authority import (
    BACKDATE_SECONDS,
    CERTIFICATE_DAYS,
    CertificateAuthority,
    ca_fingerprint,
    certificate_peer,
    create_authority,
    create_signing_request,
    generate_key,
    load_authority,
    validity_period,
)
from accord.tls.credentials import (
    Credentials,
    client_context_trusting,
    credentials_of,
    node_directory,
    unverified_client_context,
)

_SECONDS_PER_DAY = 86400.0
JOIN_RETRY_SECONDS = 0.2
"""The delay between attempts to join. It is short, because the judicators may be starting at the
same time.
"""
MAX_RENEWAL_CHECK_SECONDS = 3600.0
_MAX_RENEWAL_RETRY_SECONDS = 60.0

_log = logs.get_logger("enrollment")
replace = msgspec.structs.replace


def standalone_certificate_manager(settings: Settings, clock: Clock) -> NodeCertificateManager:
    """Return the certificate manager for ``accord up``, creating its own CA on first use."""
    directory = node_directory(settings)
    if not Credentials(directory).ca_key.exists():
        create_authority(directory, clock.now())
    host = settings.node.host or "localhost"
    node = replace(settings.node, role=JUDICATOR, name=settings.judicator.name, host=host)
    return NodeCertificateManager(replace(settings, node=node), clock, lambda: ())


def node_peer(settings: Settings) -> Peer:
    """Return the role and name that identify this node to others. Raises Invalid."""
    node = settings.node
    return node_identity.validate_peer(
        node.role, settings.executor.name if node.role == EXECUTOR else node.name
    )


class NodeCertificateManager:
    """Obtains and renews one node's certificate.

    ``judicators`` lists the judicators once the node has a certificate. ``notify`` receives messages for
    the operator.
    """

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        judicators: Callable[[], Sequence[RegisteredJudicator]],
        notify: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._judicators = judicators
        self._notify = notify
        self._credentials = credentials_of(settings)
        self._last_renewal_error = ""
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._renewal_loop, name="trust", daemon=True)

    def start(self) -> Settings:
        """Obtain a certificate and start renewing it. Return the settings plus any etcd members learned.

        Raises Invalid for bad settings, and Forbidden if the node may not join.
        """
        settings = self._settings
        credentials = self._credentials
        if credentials is None:
            _check_plaintext_allowed(settings)
            return settings
        peer = node_peer(settings)
        if peer.role == JUDICATOR:
            _import_ca(settings, credentials)
        if not self._is_enrolled(peer, credentials):
            self._join(peer, credentials)
        elif settings.node.join:
            self._rejoin(peer, credentials)
        if self._stop.is_set():
            return settings
        if peer.role == JUDICATOR:
            self._issue_own_certificate(peer, credentials)
        self._thread.start()
        return _with_known_etcd_members(settings)

    def stop(self) -> None:
        """Stop renewing. Idempotent, and safe to call before ``start``."""
        self._stop.set()
        if self._thread.ident is not None:
            self._thread.join()

    def request_stop(self) -> None:
        self._stop.set()

    # -- judicators ----------------------------------------------------------------------

    def _issue_own_certificate(self, peer: Peer, credentials: Credentials) -> None:
        """Issue a new certificate if the current one is missing, does not match, or is due for renewal."""
        authority = load_authority(credentials.directory)
        now = self._clock.now()
        hosts = _certificate_hosts(self._settings)
        if credentials.node_pem.exists() and credentials.crl_pem.exists():
            current = credentials.node_pem.read_bytes()
            if authority.would_issue(peer, hosts, current) and now < _renewal_time(current):
                return
        key = generate_key()
        lifetime = CERTIFICATE_DAYS * _SECONDS_PER_DAY
        request = create_signing_request(key)
        certificate = authority.issue(peer, request, hosts, now, lifetime)
        files = dict(credentials.ca_files(authority.certificates))
        if not credentials.crl_pem.exists():
            files[credentials.crl_pem] = authority.revocation_list({}, now)
        credentials.install({**files, credentials.node_pem: key + certificate})
        _log.info("This node has created its certificate", extra={"action": "certificate_issued"})

    # -- other nodes ---------------------------------------------------------------------

    def _is_enrolled(self, peer: Peer, credentials: Credentials) -> bool:
        """Return whether the node has the CA key (judicators) or a valid certificate (other roles)."""
        if peer.role == JUDICATOR:
            return credentials.ca_key.exists()
        if not credentials.node_pem.exists():
            return False
        current = credentials.node_pem.read_bytes()
        holder = certificate_peer(current)
        matches_node = holder is not None and (holder.role, holder.name) == (peer.role, peer.name)
        return matches_node and self._clock.now() < validity_period(current)[1]

    def _rejoin(self, peer: Peer, credentials: Credentials) -> None:
        """Join again if the token is new to this node, whose certificate may have been revoked.

        If the token is refused, the node continues with its certificate. Raises the refusal instead
        if the token is for another cluster, owner or pool, because the node would otherwise silently keep
        working for the old one.
        """
        last_token_file = credentials.directory / _USED_TOKEN_FILE
        try:
            token = join_token.decode_unverified(read_join_token(self._settings))
        except Invalid as error:  # the file may have been deleted after use
            _log_rejoin_skipped(error)
            return
        if last_token_file.exists() and last_token_file.read_text(encoding="ascii") == token.name:
            return
        try:
            self._join(peer, credentials)
        except (Forbidden, NameTaken) as refusal:
            # A judicator whose CA was replaced by hand may still have its first token in its settings.
            if peer.role != JUDICATOR and is_token_foreign(token, credentials):
                raise
            _log_rejoin_skipped(refusal)
            reason = refusal.message.rstrip(".")
            self._notify(f"This node continues with its old certificate. {reason}")
            credentials.install({last_token_file: token.name.encode()})

    def _join(self, peer: Peer, credentials: Credentials) -> None:
        """Request the first certificate, retrying until it succeeds or a stop is requested."""
        token_text = read_join_token(self._settings)
        if not token_text:
            raise Invalid(
                _missing_token_message(
                    self._settings, had_certificate=credentials.node_pem.exists()
                )
            )

        token = join_token.decode_unverified(token_text)
        addresses = self._settings.node.judicators or token.judicators
        if not addresses:
            raise Invalid(
                "The join token has no address of a judicator. Give one: --node-judicators HOST:PORT"
            )

        key = _load_or_create_join_key(credentials)
        last_error = ""
        while not self._stop.is_set():
            try:
                certificates = _fetch_ca_certificates(addresses, token.authority)
                self._request_certificate(
                    peer, credentials, key, addresses, certificates, token_text
                )
            except Unavailable as error:
                if error.message != last_error:
                    last_error = error.message
                    tried = error.fields.get("tried")
                    extra = {"action": "waiting", "reason": last_error, "tried": tried}
                    _log.info("Waiting for a judicator", extra=extra)
                    self._notify(_unreachable_message(error, addresses))
            else:
                (credentials.directory / _JOIN_KEY_FILE).unlink()
                credentials.install({credentials.directory / _USED_TOKEN_FILE: token.name.encode()})
                _log.info("This node has joined", extra={"action": "joined"})
                return
            self._clock.wait_event(self._stop, JOIN_RETRY_SECONDS)

    def _request_certificate(
        self,
        peer: Peer,
        credentials: Credentials,
        key: bytes,
        addresses: Sequence[str],
        certificates: bytes = b"",
        token: str = "",
    ) -> None:
        """Send one certificate request and install the result."""
        trusted = certificates.decode()
        context = (
            (lambda: client_context_trusting(trusted)) if token else credentials.client_context
        )
        judicators = RemoteJudicator.for_addresses(lambda: addresses, dial=tls_dialer(context))

        try:
            response = judicators.issue_certificate(
                CertificateRequest(
                    role=peer.role,
                    name=peer.name,
                    csr=create_signing_request(key),
                    hosts=tuple(_certificate_hosts(self._settings))
                    if peer.role == JUDICATOR
                    else (),
                    token=token,
                )
            )
        finally:
            judicators.close()

        files = {
            **credentials.ca_files(response.ca_certificates),
            credentials.node_pem: key + response.certificate,
        }
        if response.ca_keys:
            authority = CertificateAuthority(response.ca_certificates, response.ca_keys)
            files[credentials.crl_pem] = authority.revocation_list({}, self._clock.now())
            files[credentials.ca_key] = response.ca_keys
        credentials.install(files)

        if token:  # after the join, the node's service maintains the addresses
            KnownNodes(judicators=tuple(addresses), etcd=response.etcd).save(credentials.directory)

    # -- renewing ------------------------------------------------------------------------

    def _renewal_loop(self) -> None:
        delay = 0.0
        while not self._clock.wait_event(self._stop, delay):
            try:
                delay = self.renew_if_due()
            except Exception:  # noqa: BLE001  # the certificate would expire without this thread
                _log.exception(
                    "The certificate could not be checked", extra={"action": "renewal_failed"}
                )
                delay = _MAX_RENEWAL_RETRY_SECONDS

    def renew_if_due(self) -> float:
        """Renew the certificate if it is due. Return the seconds until the next check."""
        credentials = self._credentials
        assert credentials is not None  # noqa: S101  # the thread only runs with TLS
        current = credentials.node_pem.read_bytes()
        remaining = _renewal_time(current) - self._clock.now()
        if remaining > 0:
            return min(remaining, MAX_RENEWAL_CHECK_SECONDS)

        peer = node_peer(self._settings)
        try:
            if peer.role == JUDICATOR:
                self._issue_own_certificate(peer, credentials)
            else:
                _check_writable(credentials, len(current))
                addresses = [member.address for member in self._judicators()]
                self._request_certificate(peer, credentials, generate_key(), addresses)
        except (AccordError, OSError) as error:
            _log.warning(
                "The certificate could not be renewed",
                extra={"action": "renewal_failed", "reason": str(error)},
            )
            if str(error) != self._last_renewal_error:
                self._last_renewal_error = str(error)
                self._notify(f"This node's certificate cannot be renewed: {str(error).rstrip('.')}")
            return min(
                _MAX_RENEWAL_RETRY_SECONDS,
                CERTIFICATE_DAYS * _SECONDS_PER_DAY / 20,
            )

        self._last_renewal_error = ""
        _log.info("The certificate was renewed", extra={"action": "renewed"})
        return 0.0


def _unreachable_message(error: Unavailable, addresses: Sequence[str]) -> str:
    """Return advice for the operator when no judicator accepts the join request."""
    if "certificate" in error.message or not isinstance(error, NoResponse):
        return error.message.rstrip(".")
    return (
        f"Nothing responds at {' or '.join(addresses)} yet. Check that Accord runs there, and that its "
        "firewall allows this port. This machine tries again until you stop it"
    )


_JOIN_KEY_FILE = "joining.key"
"""The file that holds the key of a joining node, so that a request whose response was lost is
retried with the same key.
"""
_USED_TOKEN_FILE = "joined"
"""The file that holds the id of the last join token used."""


def _log_rejoin_skipped(error: AccordError) -> None:
    extra = {"action": "rejoin_failed", "reason": error.message}
    _log.info("This node uses its old certificate", extra=extra)


def _fetch_ca_certificates(addresses: Sequence[str], expected_fingerprint: bytes) -> bytes:
    """Fetch the cluster's CA certificates and verify them against the token: the server is
    unauthenticated.
    """
    judicators = RemoteJudicator.for_addresses(
        lambda: addresses, dial=tls_dialer(unverified_client_context)
    )
    try:
        certificates = judicators.authority()
    finally:
        judicators.close()
    if ca_fingerprint(certificates) != expected_fingerprint:
        raise Forbidden(
            f"The join token is for another cluster than the one at {', '.join(addresses)}. Check the "
            "addresses. If they are right, the connection may have been intercepted."
        )
    return certificates


def _check_plaintext_allowed(settings: Settings) -> None:
    if settings.node.role and not is_loopback(settings.node.host):
        raise config_error(
            "node.tls can be off only if node.host is a loopback address. Otherwise, anyone who can "
            "reach the node's ports would have full access."
        )


def _import_ca(settings: Settings, credentials: Credentials) -> None:
    """On first start, copy the CA from the directory in ``node.authority``."""
    ca_dir = settings.node.authority
    if ca_dir and not credentials.ca_key.exists():
        authority = load_authority(Path(ca_dir))
        files = {**credentials.ca_files(authority.certificates), credentials.ca_key: authority.keys}
        credentials.install(files)


def read_join_token(settings: Settings) -> str:
    """Return the token in ``node.join``, or in the file that it names. Raises Invalid."""
    token_or_path = settings.node.join
    if not token_or_path or join_token.is_join_token(token_or_path):
        return token_or_path
    try:
        return Path(token_or_path).read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError):
        raise Invalid(
            # The value is not quoted: it may be a mistyped token, or another secret.
            "node.join must be a join token, or a file with a join token. It is not a token, and "
            "there is no such readable file."
        ) from None


def is_token_foreign(token: JoinToken, credentials: Credentials) -> bool:
    """Return whether the token is for another cluster, owner or pool than the node's existing certificate."""
    holder = certificate_peer(credentials.node_pem.read_bytes())
    return (
        holder is None
        or (holder.owner, holder.pool) != (token.owner, token.pool)
        or ca_fingerprint(credentials.ca_pem.read_bytes()) != token.authority
    )


def _missing_token_message(settings: Settings, *, had_certificate: bool) -> str:
    role = settings.node.role
    join_hint = (
        f"create a token on the machine of a judicator (accord token create --node {role}) and "
        "start this node with ACCORD_NODE_JOIN=TOKEN"
    )
    if had_certificate:
        return (
            "This node's certificate has expired, or is for another name. To let it "
            f"join again, {join_hint}."
        )
    if role == JUDICATOR:
        return (
            f"This node is not in a cluster yet. To start one: accord cluster init --data {settings.data}. "
            f"To join one, {join_hint}."
        )
    return f"This node is not in a cluster yet. To let it join, {join_hint}."


def _load_or_create_join_key(credentials: Credentials) -> bytes:
    path = credentials.directory / _JOIN_KEY_FILE
    if not path.exists():
        credentials.install({path: generate_key()})
    return path.read_bytes()


def _check_writable(credentials: Credentials, certificate_bytes: int) -> None:
    """Raise OSError unless a new certificate could be stored.

    A node may hold only a few valid certificates, and one that it failed to store counts too. Retries
    on a full disk would use them all up.
    """
    probe = credentials.directory / "probe"
    credentials.install({probe: bytes(certificate_bytes)})
    probe.unlink()


def _renewal_time(certificate: bytes) -> float:
    """Return when a certificate is due for renewal: after two thirds of its lifetime."""
    not_before, not_after = validity_period(certificate)
    not_before += BACKDATE_SECONDS
    return not_before + (not_after - not_before) * 2 / 3


def _certificate_hosts(settings: Settings) -> list[str]:
    """Return the names and addresses by which others reach this node."""
    host = settings.node.host.strip("[]")
    addresses: set[str] = set()
    with contextlib.suppress(socket.gaierror):  # the name may resolve only on other machines
        records = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        addresses = {str(address[0]) for *_, address in records}
    if settings.etcd.discover:
        inet = (socket.AF_INET, socket.AF_INET6)
        interfaces = psutil.net_if_addrs().values()
        addresses |= {
            entry.address for interface in interfaces for entry in interface if entry.family in inet
        }
    from accord.boot.etcd.paths import EtcdLocation, host_of

    # Peers use the old address until it is updated.
    previous = EtcdLocation.from_settings(settings).saved_member
    addresses |= {host_of(peer) for peer in previous.peers} if previous else set()
    return [host, *sorted({address.partition("%")[0] for address in addresses})]


def _with_known_etcd_members(settings: Settings) -> Settings:
    """Add the etcd members learned at enrollment, unless the settings already name some."""
    etcd = settings.etcd
    known_members = KnownNodes.read(node_directory(settings)).etcd
    if not known_members or etcd.members or etcd.join or etcd.discover:
        return settings
    return replace(settings, etcd=replace(etcd, join=known_members))
