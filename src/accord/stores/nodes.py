"""The nodes of a platform (port ``Nodes``): certificates, used tokens and revocations.

A cluster has them in etcd, a platform of one machine among the kept values of its store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

import msgspec

from accord.core.cluster import join_token, node_identity
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import EXECUTOR, JUDICATOR, PUBLIC, Peer, shut_out
from accord.core.model.errors import Forbidden, NameTaken, NotFound
from accord.ports.clock import Clock
from accord.ports.nodes import Admission, Application, Nodes, Renewal
from accord.ports.store import KeyValueStore
from accord.tls.authority import (
    Authority,
    fingerprint,
    listed_in,
    print_of,
    requested_print,
    serial_of,
    validity,
)
from accord.tls.credentials import Credentials

_PREFIX = "accord/nodes/"
"""Below it, by authority: one that takes another's place begins anew."""
_ENDED = b"revoked"
PAUSE = 2.0
"""Seconds between two looks at what was revoked."""
MOST = 10
"""Certificates of one node that may hold at once: two, and more where answers were lost."""
_MARGIN = 86400.0
"""Seconds by which it is known for longer that something was used or revoked: clocks differ."""


class IssuedCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate that a node has."""

    serial: str
    until: float
    """The time at which it expires, in seconds since the epoch."""
    key: str
    """The fingerprint of its key."""
    token: JoinToken | None = None
    """By which the node joined."""


class CertifiedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node and its certificates that hold, the newest last."""

    role: str
    name: str
    given: tuple[IssuedCertificate, ...]

    @property
    def owner(self) -> str:
        """The owner, if that is somebody else."""
        token = self.given[-1].token
        return token.owner if token else ""


_decoder = msgspec.json.Decoder(CertifiedNode)


class Entries(Protocol):
    """Values by key that end at a time, in seconds since the epoch. All calls raise Unavailable."""

    def get(self, key: str) -> bytes | None:
        """Return the value, None where there is none."""

    def list(self, prefix: str) -> Mapping[str, bytes]:
        """Return all whose keys begin with ``prefix``."""

    def put(self, key: str, value: bytes, until: float) -> None:
        """Set a value, whatever was there."""

    def exchange(
        self, key: str, value: bytes | None, expected: bytes | None, until: float = 0.0
    ) -> bool:
        """Set a value if the present one is ``expected`` (None: there is none), and return whether it was.
        None as the value removes it.
        """


class KeptEntries:
    """Entries in the store of one machine. Their time stands before the value."""

    def __init__(self, store: KeyValueStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    def get(self, key: str) -> bytes | None:
        return self._read(self._store.kept(key))[1]

    def _read(self, kept: bytes | None) -> tuple[float, bytes | None]:
        until, _, value = (kept or b"0 ").partition(b" ")
        return float(until), value if float(until) > self._clock.now() else None

    def list(self, prefix: str) -> Mapping[str, bytes]:
        return {key: value for key, value, _ in self._below(prefix)}

    def _below(self, prefix: str) -> Iterator[tuple[str, bytes, float]]:
        """Yield keys, values and their ends. Remove what has ended."""
        after = ""
        while page := self._store.kept_below(prefix, after):
            for one in page:
                until, value = self._read(one.value)
                if value is None:
                    self._store.exchange(one.name, None, one.value)
                else:
                    yield one.name, value, until
            after = page[-1].name

    def copy(self, entries: Entries) -> None:
        """Tell a cluster who joined this platform, and who may not do so any more."""
        for key, value, until in self._below(_PREFIX):
            entries.put(key, value, until)

    def put(self, key: str, value: bytes, until: float) -> None:
        while not self.exchange(key, value, self.get(key), until):
            pass  # each time somebody else has changed it

    def exchange(
        self, key: str, value: bytes | None, expected: bytes | None, until: float = 0.0
    ) -> bool:
        kept = self._store.kept(key)
        new = None if value is None else b"%r %b" % (until, value)
        return self._read(kept)[1] == expected and self._store.exchange(key, new, kept)


class NodeRecords:
    """What is written down of nodes and tokens. Its calls raise Unavailable where the entries are."""

    def __init__(self, entries: Entries, authority: Authority, clock: Clock) -> None:
        self._entries = entries
        self._clock = clock
        whose = _PREFIX + fingerprint(authority.certificates).hex()[:16]
        self._certified = f"{whose}/certified/"
        """Below it, by role and name, what each node has."""
        self._revoked = f"{whose}/revoked/"
        """Below it, by the number of a certificate, when it was revoked."""
        self._tokens = f"{whose}/tokens/"
        """Below it, by its id, who used a token, or ``_ENDED``."""

    def nodes(self) -> list[CertifiedNode]:
        return [_decoder.decode(value) for value in self._entries.list(self._certified).values()]

    def revoked(self) -> Mapping[str, float]:
        """Return the numbers of revoked certificates, and when each was."""
        found = self._entries.list(self._revoked)
        return {key.removeprefix(self._revoked): float(value) for key, value in found.items()}

    def given(self, peer: Peer) -> tuple[IssuedCertificate, ...]:
        return self._holding(self._entries.get(self._key(peer)))

    def _holding(self, entry: bytes | None) -> tuple[IssuedCertificate, ...]:
        now = self._clock.now()
        return tuple(g for g in _decoder.decode(entry).given if g.until > now) if entry else ()

    def note(
        self,
        peer: Peer,
        certificate: bytes,
        key: str,
        *,
        token: JoinToken | None = None,
        former: str = "",
    ) -> None:
        """Write down that a node has this certificate; may be done twice.

        It is given for a join ``token``, or for the certificate with the number ``former``; a judicator makes
        its own for neither. Raises NameTaken where another node has the name, and Forbidden where the
        former one was revoked, or the node has too many.
        """
        serial, until = serial_of(certificate), validity(certificate)[1]
        entry = self._key(peer)
        # ``revoke`` writes its marks before it removes the entry, so these are read after it
        while True:
            before = self._entries.get(entry)
            given = self._holding(before)
            if any(one.serial == serial for one in given):
                return
            if token:
                _check_name(peer, given, key)
            if former and self._entries.get(self._revoked + former) is not None:
                raise shut_out(peer)
            if (token or former) and len(given) >= MOST:
                raise Forbidden(
                    f"The {peer.role} {peer.name} has {MOST} valid certificates, but needs only one. "
                    f"To end them all, so that it can join again: accord node revoke {peer.name}"
                )
            by = token or (given[-1].token if given else None)
            one = IssuedCertificate(serial=serial, until=until, key=key, token=by)
            now = CertifiedNode(role=peer.role, name=peer.name, given=(*given, one))
            if self._entries.exchange(entry, msgspec.json.encode(now), before, until):
                return

    def revoke(self, peer: Peer) -> Sequence[JoinToken]:
        """End all certificates of a node, and its own token. Return the tokens that still let it in."""
        now = self._clock.now()
        entry = self._key(peer)
        tokens: set[JoinToken] = set()
        while (before := self._entries.get(entry)) is not None:
            for one in _decoder.decode(before).given:
                mark = self._revoked + one.serial
                self._entries.put(mark, str(now).encode(), one.until + _MARGIN)
                if one.token and one.token.reusable:
                    tokens.add(one.token)
                elif one.token:
                    self.end(one.token)
            if self._entries.exchange(entry, None, before):  # else one was renewed meanwhile
                break
        return [
            token
            for token in tokens
            if now < token.expires and self._entries.get(self._tokens + token.name) != _ENDED
        ]

    def redeem(self, token: JoinToken, key: str) -> None:
        """Take note that the node with that key uses the token. Raises Forbidden where it may not."""
        entry = self._tokens + token.name
        used = self._entries.get(entry)
        if used is None and not token.reusable:
            if self._entries.exchange(entry, key.encode(), None, token.expires + _MARGIN):
                return
            used = self._entries.get(entry)  # by another, or by a call that the same node gave up
        if used == _ENDED:
            raise Forbidden(f"The join token {token.name} was revoked.")
        if token.reusable or used == key.encode():
            return
        raise Forbidden(
            f"Another node has joined with the token {token.name}, which works only once. "
            "Create one for each, or one with --reusable."
        )

    def end(self, token: JoinToken) -> None:
        self._entries.put(self._tokens + token.name, _ENDED, token.expires + _MARGIN)

    def _key(self, peer: Peer) -> str:
        return f"{self._certified}{peer.role}/{peer.name}"


class ClusterNodes(Nodes):
    """Gives certificates. ``days`` is for how long they are valid; ``members`` returns the addresses of
    etcd's members.
    """

    def __init__(
        self,
        authority: Authority,
        roll: NodeRecords,
        clock: Clock,
        days: float,
        members: Callable[[], Sequence[str]] = lambda: (),
    ) -> None:
        self._authority = authority
        self._roll = roll
        self._clock = clock
        self._members = members
        self._lifetime = days * 86400.0

    def authority(self) -> bytes:
        return self._authority.certificates

    def certify(self, application: Application) -> Admission:
        now = self._clock.now()
        peer = node_identity.peer(application.role, application.name)
        key = requested_print(application.request)
        renewal = application if isinstance(application, Renewal) else None
        former = renewal.serial if renewal else ""
        token = None if renewal else self._admit(peer, application.token, key, now)
        owner = renewal.owner if renewal else token.owner if token else ""
        peer = msgspec.structs.replace(peer, owner=owner)
        certificate = self._authority.issue(
            peer, application.request, application.hosts, now, self._lifetime
        )
        self._roll.note(peer, certificate, key, token=token, former=former)
        return Admission(
            certificate=certificate,
            authority=self._authority.certificates,
            keys=self._authority.keys if peer.role == JUDICATOR else b"",
            etcd=() if peer.role == EXECUTOR else tuple(self._members()),
        )

    def _admit(self, peer: Peer, text: str, key: str, now: float) -> JoinToken:
        token = join_token.check(text, self._authority.secret, now)
        if peer.role != (EXECUTOR if token.role == PUBLIC else token.role):
            raise Forbidden(
                f"This join token is for a node of the role {token.role}, not {peer.role}."
            )
        if token.owner and not peer.name.startswith(f"{token.owner}-"):
            raise Forbidden(  # else it could take the name of a machine that is off
                f"The name of this machine must begin with {token.owner}-. Use --node-name "
                f"{token.owner}-{peer.name}."
            )
        _check_name(peer, self._roll.given(peer), key)  # before the token is used up
        self._roll.redeem(token, key)
        return token


def _check_name(peer: Peer, given: Sequence[IssuedCertificate], key: str) -> None:
    """Raises NameTaken where a node with another key has these certificates."""
    if given and all(one.key != key for one in given):
        raise NameTaken(
            f"There is already a node {peer.name} ({peer.role}) with a valid certificate. Give this node "
            "another name (--node-name). If the old one does not exist any more: accord node revoke "
            f"{peer.name}"
        )


class RevocationWatcher:
    """Keeps the revocation lists of a judicator's node up to date. ``renewed`` is told of a new one."""

    def __init__(
        self,
        roll: NodeRecords,
        authority: Authority,
        credentials: Credentials,
        me: Peer,
        clock: Clock,
        renewed: Callable[[], None] = lambda: None,
    ) -> None:
        self._renewed = renewed
        self._roll = roll
        self._authority = authority
        self._credentials = credentials
        self._me = me
        self._clock = clock
        self._noted: object = None
        self.revoked: Mapping[str, float] = {}
        """The numbers of certificates that hold no more."""

    def look(self) -> float:
        """See what is new; seconds until it should look again. Raises Unavailable."""
        version = self._credentials.version
        if version != self._noted:
            own = self._credentials.node.read_bytes()
            self._roll.note(self._me, own, print_of(own))
            self._renewed()
            self._noted = version
        self.revoked = found = self._roll.revoked()
        if listed_in(self._credentials.revoked.read_bytes()) != found.keys():
            new = self._authority.revocation_list(found, self._clock.now())
            self._credentials.install({self._credentials.revoked: new})
        return PAUSE


def find(roll: NodeRecords, name: str) -> Peer:
    """Return the node that a person calls ``NAME`` or ``ROLE/NAME``. Raises NotFound."""
    known = [Peer(role=one.role, name=one.name) for one in roll.nodes()]
    found = [peer for peer in known if name in (peer.name, f"{peer.role}/{peer.name}")]
    if len(found) == 1:
        return found[0]
    there = ", ".join(f"{peer.role}/{peer.name}" for peer in (found or known)) or "none"
    what = "several nodes are" if found else "no node that has a certificate is"
    raise NotFound(f"{what.capitalize()} called {name}. Name one of: {there}.")
