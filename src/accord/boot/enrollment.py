"""Get a node's certificate, and renew it in time (see ``docs/explanation/nodes.md``)."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
import psutil

from accord import logs
from accord.config import Settings, is_loopback, misconfigured
from accord.core.cluster import join_token, node_identity
from accord.core.cluster.node_identity import EXECUTOR, JUDICATOR, Peer
from accord.core.model.errors import AccordError, Forbidden, Invalid, NameTaken, Unavailable
from accord.ports.clock import Clock
from accord.ports.nodes import Application
from accord.ports.registry import Member
from accord.rpc.client import RemoteJudicator
from accord.rpc.discovery import KnownNodes
from accord.rpc.pool import secured
from accord.tls.authority import (
    LENIENCE,
    Authority,
    authority_in,
    fingerprint,
    holder_of,
    make_authority,
    new_key,
    request_for,
    validity,
)
from accord.tls.credentials import Credentials, credentials_of, folder_of, trusting, unknown

_DAY = 86400.0
PAUSE = 0.2
"""Seconds between two attempts to join: the judicators may be starting too."""
LONGEST_PAUSE = 3600.0
"""Seconds between two looks whether a certificate is to be renewed."""
_RETRY = 60.0
"""Seconds after an attempt to renew that failed, at most."""

_log = logs.get("trust")
replace = msgspec.structs.replace


def certificate_of_machine(settings: Settings, clock: Clock) -> NodeCertificate:
    """Return the certificate by which other machines know ``accord up``, with an authority of its own."""
    folder = folder_of(settings)
    if not Credentials(folder).authority_key.exists():
        make_authority(folder, clock.now())
    host = settings.node.host or "localhost"
    node = replace(settings.node, role=JUDICATOR, name=settings.judicator.name, host=host)
    return NodeCertificate(replace(settings, node=node), clock, lambda: ())


def node_of(settings: Settings) -> Peer:
    """Return the role and name by which the others know a node. Raises Invalid."""
    node = settings.node
    return node_identity.peer(
        node.role, settings.executor.name if node.role == EXECUTOR else node.name
    )


class NodeCertificate:
    """The certificate of one node. ``judicators`` finds them once it has one; ``notify`` tells a person."""

    def __init__(
        self,
        settings: Settings,
        clock: Clock,
        judicators: Callable[[], Sequence[Member]],
        notify: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._judicators = judicators
        self._notify = notify
        self._credentials = credentials_of(settings)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._renew_in_time, name="trust", daemon=True)

    def begin(self) -> Settings:
        """Get a certificate; return the settings with what was learned. Raises Invalid, Forbidden."""
        settings, credentials = self._settings, self._credentials
        if credentials is None:
            _check_alone(settings)
            return settings
        peer = node_of(settings)
        if peer.role == JUDICATOR:
            _take_authority(settings, credentials)
        if not self._belongs(peer, credentials):
            self._join(peer, credentials)
        elif settings.node.join:
            self._join_again(peer, credentials)
        if self._stop.is_set():
            return settings
        if peer.role == JUDICATOR:
            self._certify_myself(peer, credentials)
        self._thread.start()
        return _told(settings)

    def stop(self) -> None:
        """End; may be called twice, and before ``begin``."""
        self._stop.set()
        if self._thread.ident is not None:
            self._thread.join()

    def ask_stop(self) -> None:
        self._stop.set()

    # -- judicators ----------------------------------------------------------------------

    def _certify_myself(self, peer: Peer, credentials: Credentials) -> None:
        """Make a new certificate, if the present one is not as it should be or ends soon."""
        authority, now = authority_in(credentials.folder), self._clock.now()
        hosts = _hosts(self._settings)
        if credentials.node.exists() and credentials.revoked.exists():
            there = credentials.node.read_bytes()
            if authority.vouches(peer, hosts, there) and now < _renewal(there):
                return
        key = new_key()
        lifetime = self._settings.node.certificate_days * _DAY
        request = request_for(key)
        certificate = authority.issue(peer, request, hosts, now, lifetime)
        files = dict(credentials.trust(authority.certificates))
        if not credentials.revoked.exists():
            files[credentials.revoked] = authority.revocation_list({}, now)
        credentials.install({**files, credentials.node: key + certificate})
        _log.info("This node has created its certificate", extra={"action": "certified"})

    # -- the others ----------------------------------------------------------------------

    def _belongs(self, peer: Peer, credentials: Credentials) -> bool:
        """Return whether it has what it needs: a judicator the authority, others a certificate that holds."""
        if peer.role == JUDICATOR:
            return credentials.authority_key.exists()
        if not credentials.node.exists():
            return False
        there = credentials.node.read_bytes()
        holder = holder_of(there)
        ours = holder is not None and (holder.role, holder.name) == (peer.role, peer.name)
        return ours and self._clock.now() < validity(there)[1]

    def _join_again(self, peer: Peer, credentials: Credentials) -> None:
        """Join by a token that is new to this node: its certificate may have been revoked."""
        used = credentials.folder / _JOINED
        try:
            name = join_token.read(token_in(self._settings)).name
        except Invalid as error:  # the file may have been removed once it had served
            _go_on(error)
            return
        if used.exists() and used.read_text(encoding="ascii") == name:
            return
        try:
            self._join(peer, credentials)
        except (Forbidden, NameTaken) as refused:
            _go_on(refused)
            credentials.install({used: name.encode()})

    def _join(self, peer: Peer, credentials: Credentials) -> None:
        """Get the first certificate; returns without one where it is to stop."""
        text = token_in(self._settings)
        if not text:
            raise Invalid(_no_token(self._settings, had_one=credentials.node.exists()))
        token = join_token.read(text)
        addresses = self._settings.node.judicators or token.judicators
        if not addresses:
            raise Invalid(
                "The join token has no address of a judicator. Give one: --node-judicators HOST:PORT"
            )
        key = _kept_key(credentials)
        said = ""
        while not self._stop.is_set():
            try:
                certificates = _authority_at(addresses, token.authority)
                self._ask(peer, credentials, key, addresses, certificates, text)
            except Unavailable as error:
                if error.message != said:
                    said = error.message
                    tried = error.fields.get("tried")
                    extra = {"action": "waiting", "why": said, "tried": tried}
                    _log.info("Waiting for a judicator", extra=extra)
                    self._notify(_unreached(error, addresses))
            else:
                (credentials.folder / _KEY).unlink()
                credentials.install({credentials.folder / _JOINED: token.name.encode()})
                _log.info("This node has joined", extra={"action": "joined"})
                return
            self._clock.wait_event(self._stop, PAUSE)

    def _ask(
        self,
        peer: Peer,
        credentials: Credentials,
        key: bytes,
        addresses: Sequence[str],
        certificates: bytes = b"",
        token: str = "",
    ) -> None:
        """One application, and what it gives written down."""
        trusted = certificates.decode()
        context = (lambda: trusting(trusted)) if token else credentials.client
        judicators = RemoteJudicator(lambda: addresses, dial=secured(context))
        try:
            given = judicators.certify(
                Application(
                    role=peer.role,
                    name=peer.name,
                    request=request_for(key),
                    hosts=tuple(_hosts(self._settings)) if peer.role == JUDICATOR else (),
                    token=token,
                )
            )
        finally:
            judicators.close()
        files = {**credentials.trust(given.authority), credentials.node: key + given.certificate}
        if given.keys:
            authority = Authority(given.authority, given.keys)
            files[credentials.revoked] = authority.revocation_list({}, self._clock.now())
            files[credentials.authority_key] = given.keys
        credentials.install(files)
        KnownNodes(judicators=tuple(addresses), etcd=given.etcd).keep(credentials.folder)

    # -- renewing ------------------------------------------------------------------------

    def _renew_in_time(self) -> None:
        pause = 0.0
        while not self._clock.wait_event(self._stop, pause):
            pause = self.look()

    def look(self) -> float:
        """Renew the certificate where it is time; seconds until the next look."""
        credentials = self._credentials
        assert credentials is not None  # noqa: S101  # else there is no thread
        there = credentials.node.read_bytes()
        left = _renewal(there) - self._clock.now()
        if left > 0:
            return min(left, LONGEST_PAUSE)
        peer = node_of(self._settings)
        try:
            if peer.role == JUDICATOR:
                self._certify_myself(peer, credentials)
            else:
                addresses = [member.address for member in self._judicators()]
                self._ask(peer, credentials, new_key(), addresses)
        except (AccordError, OSError) as error:
            _log.warning(
                "The certificate could not be renewed",
                extra={"action": "not_renewed", "why": str(error)},
            )
            return min(_RETRY, self._settings.node.certificate_days * _DAY / 20)
        _log.info("The certificate was renewed", extra={"action": "renewed"})
        return 0.0


def _unreached(error: Unavailable, addresses: Sequence[str]) -> str:
    """Return what a person can do if no judicator lets the node in now."""
    if "certificate" in error.message or "tried" not in error.fields:
        return error.message.rstrip(".")
    return (
        f"Nothing answers at {' or '.join(addresses)} yet. Check that Accord runs there, and that its "
        "firewall allows this port. This machine tries again until you stop it"
    )


_KEY = "joining.key"
"""The key of a node that is about to join: a lost answer is asked for again with the same one."""
_JOINED = "joined"
"""The id of the token by which it did."""


def _go_on(error: AccordError) -> None:
    extra = {"action": "not_joined_again", "why": error.message}
    _log.info("This node uses its old certificate", extra=extra)


def _authority_at(addresses: Sequence[str], expected: bytes) -> bytes:
    """Return the authority of the cluster there, which must fit the token: anybody may answer."""
    judicators = RemoteJudicator(lambda: addresses, dial=secured(unknown))
    try:
        found = judicators.authority()
    finally:
        judicators.close()
    if fingerprint(found) != expected:
        raise Forbidden(
            f"The join token is for another cluster than the one at {', '.join(addresses)}. Check the "
            "addresses. If they are right, somebody may intercept the connection."
        )
    return found


def _check_alone(settings: Settings) -> None:
    if settings.node.role and not is_loopback(settings.node.host):
        raise misconfigured(
            "node.tls can be off only if node.host is a loopback address. Otherwise, everybody who reaches "
            "the ports of a node could do everything."
        )


def _take_authority(settings: Settings, credentials: Credentials) -> None:
    """Copy the authority from where the settings say that it is, on the first start."""
    given = settings.node.authority
    if given and not credentials.authority_key.exists():
        found = authority_in(Path(given))
        files = {**credentials.trust(found.certificates), credentials.authority_key: found.keys}
        credentials.install(files)


def token_in(settings: Settings) -> str:
    """Return the join token that the settings have, or the file that they name. Raises Invalid."""
    given = settings.node.join
    if not given or join_token.is_join_token(given):
        return given
    try:
        return Path(given).read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise Invalid(
            f"node.join must be a join token, or a file with a join token, not {given}."
        ) from error


def _no_token(settings: Settings, *, had_one: bool) -> str:
    role = settings.node.role
    join = (
        f"create a token on the machine of a judicator (accord token create --node {role}) and "
        "start this node with --node-join TOKEN"
    )
    if had_one:
        return f"This node's certificate has expired, or is for another name. To let it join again, {join}."
    if role == JUDICATOR:
        return (
            f"This node is not in a cluster yet. To start one: accord cluster init --data {settings.data}. "
            f"To join one, {join}."
        )
    return f"This node is not in a cluster yet. To let it join, {join}."


def _kept_key(credentials: Credentials) -> bytes:
    path = credentials.folder / _KEY
    if not path.exists():
        credentials.install({path: new_key()})
    return path.read_bytes()


def _renewal(certificate: bytes) -> float:
    """Return the time at which a certificate is to be renewed: after two thirds of its life."""
    since, until = validity(certificate)
    since += LENIENCE
    return since + (until - since) * 2 / 3


def _hosts(settings: Settings) -> list[str]:
    """Return the names and addresses by which others reach this node."""
    host = settings.node.host.strip("[]")
    found: set[str] = set()
    with contextlib.suppress(socket.gaierror):  # others may know a name that this machine does not
        answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        found = {str(address[0]) for *_, address in answers}
    if settings.etcd.discover:
        inet = (socket.AF_INET, socket.AF_INET6)
        cards = psutil.net_if_addrs().values()
        found |= {one.address for card in cards for one in card if one.family in inet}
    from accord.boot.etcd.paths import EtcdLocation, host_of

    former = EtcdLocation.of(settings).former  # others look for it there until they are told
    found |= {host_of(peer) for peer in former.peers} if former else set()
    return [host, *sorted({address.partition("%")[0] for address in found})]


def _told(settings: Settings) -> Settings:
    """With the members of etcd that it heard of, where the settings name none."""
    etcd, known = settings.etcd, KnownNodes.read(folder_of(settings)).etcd
    if not known or etcd.members or etcd.join or etcd.discover:
        return settings
    return replace(settings, etcd=replace(etcd, join=known))
