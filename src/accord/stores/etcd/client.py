"""A client of etcd 3.4 and 3.5, by the JSON that every member and every ``etcd gateway`` speaks.

Each call has one more attempt on a new connection. Errors are told by their gRPC code. A field that is
absent from an answer is zero; whole numbers come as strings.
"""

from __future__ import annotations

import math
import threading
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
import requests

from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.tls.credentials import Credentials

NOT_FOUND = 5
"""gRPC: there is no such lease, or no such member."""
UNAVAILABLE = 14
"""gRPC: not now; no leader, or members that changed less than 5 s ago."""

_CONNECT = 1.0
"""Seconds to connect: the machine is there or it is not."""


class EtcdRefused(Unavailable):
    """etcd answered, and refused."""

    def __init__(self, message: str, grpc: int) -> None:
        super().__init__(f"etcd refused: {message}.")
        self.grpc = grpc
        """The gRPC code, such as ``NOT_FOUND``."""
        self.reason = message
        """etcd's own words."""


class EtcdEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A key's value, and the lease that it ends with; 0: none."""

    value: bytes
    lease: int


class EtcdStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one member, as it tells it without asking others."""

    id: int
    cluster: int
    leader: int
    """The leader's id; 0: it knows none."""
    term: int
    """etcd's own, of its leader; not that of Accord's."""
    applied: int
    """The last entry of the log that it has applied: how far it lags behind others."""
    size: int
    """Bytes of its database."""
    version: str
    learner: bool


class _Answer(NamedTuple):
    body: Mapping[str, Any]
    repeated: bool
    """True if the first attempt got no answer; it may have been carried out all the same."""


class Etcd:
    """Speaks to ``address`` (``host:port``): a member, or a gateway to them.

    ``timeout`` is the longest wait for an answer, in seconds; a call takes at most twice that.
    ``credentials`` are this node's; without them it speaks in plain text. Every call raises Unavailable
    where nothing answers, and Refused, which is one, where etcd declines.
    May be shared by threads, but not over a fork.
    """

    def __init__(
        self, address: str, timeout: float = 2.0, credentials: Credentials | None = None
    ) -> None:
        self.address = address
        self.credentials = credentials
        self._timeout = timeout
        self._lock = threading.Lock()
        self._session = new_session(credentials)

    def close(self) -> None:
        self._session.close()

    def get(self, key: str) -> bytes | None:
        found = self.entry(key)
        return None if found is None else found.value

    def entry(self, key: str) -> EtcdEntry | None:
        return self._range({"key": _sent(key)}).get(key)

    def list(self, prefix: str) -> dict[str, bytes]:
        return {key: entry.value for key, entry in self._range(_below(prefix)).items()}

    def put(self, key: str, value: bytes, lease: int | None = None) -> None:
        """Set ``key``; with a lease it ends with it. Refused (``NOT_FOUND``) where that has ended."""
        self._call("kv/put", _put(key, value, lease))

    def create(self, key: str, value: bytes, lease: int | None = None) -> bool:
        """Return whether ``key`` was absent and has been set.

        Where only the second attempt is answered, a key that holds this value by this lease counts as
        set by the first: rivals should write values that differ.
        """
        return self.transact([if_absent(key)], [to_put(key, value, lease)])

    def delete(self, key: str, value: bytes | None = None) -> bool:
        """Return whether ``key`` was there, with ``value`` where that is given, and is gone now."""
        there = _if_present(key) if value is None else if_equal(key, value)
        return self.transact([there], [{"request_delete_range": {"key": _sent(key)}}])

    def transact(
        self, only_if: Sequence[Mapping[str, Any]], then: Sequence[Mapping[str, Any]]
    ) -> bool:
        """Return whether all of ``only_if`` held, and so all of ``then`` was done, at once."""
        reads = [{"request_range": {"key": _written(done)}} for done in then]
        asked = {"compare": list(only_if), "success": list(then), "failure": reads}
        answer = self._call("kv/txn", asked)
        if answer.body.get("succeeded"):
            return True
        return answer.repeated and _is_done(then, answer.body.get("responses", ()))

    def grant(self, ttl: float) -> int:
        """Return a new lease of ``ttl`` seconds, rounded up, and at least 2; its id."""
        return int(self._call("lease/grant", {"TTL": math.ceil(ttl)}).body["ID"])

    def keep(self, lease: int) -> bool:
        """Return whether the lease still holds; it then has its whole time again."""
        answer = self._call("lease/keepalive", {"ID": lease}).body.get("result", {})
        return int(answer.get("TTL", 0)) > 0

    def revoke(self, lease: int) -> None:
        """End a lease and all keys under it; may be called twice."""
        try:
            self._call("lease/revoke", {"ID": lease})
        except EtcdRefused as refused:
            if refused.grpc != NOT_FOUND:
                raise

    def members(self) -> Sequence[EtcdMember]:
        return _members(self._call("cluster/member/list", {}).body)

    def add_learner(self, peer: str) -> Sequence[EtcdMember]:
        """Add the member at the URL ``peer``, and return all. Refused while another is new or silent."""
        asked = {"peerURLs": [peer], "isLearner": True}
        return _members(self._call("cluster/member/add", asked).body)

    def promote(self, member: int) -> None:
        """Give a learner its vote. Refused until it has caught up."""
        self._call("cluster/member/promote", {"ID": member})

    def move(self, member: int, peer: str) -> None:
        """From now on other members reach it at the URL ``peer``."""
        self._call("cluster/member/update", {"ID": member, "peerURLs": [peer]})

    def hand_over(self, member: int) -> None:
        """Make that member the leader; to be asked of the present one."""
        self._call("maintenance/transfer-leadership", {"targetID": member})

    def remove(self, member: int) -> None:
        try:
            self._call("cluster/member/remove", {"ID": member})
        except EtcdRefused as refused:
            if refused.grpc != NOT_FOUND:
                raise

    def status(self) -> EtcdStatus:
        found = self._call("maintenance/status", {}).body
        header = found.get("header", {})
        return EtcdStatus(
            id=int(header.get("member_id", 0)),
            cluster=int(header.get("cluster_id", 0)),
            leader=int(found.get("leader", 0)),
            term=int(found.get("raftTerm", 0)),
            applied=int(found.get("raftAppliedIndex", 0)),
            size=int(found.get("dbSize", 0)),
            version=str(found.get("version", "")),
            learner=bool(found.get("isLearner")),
        )

    def _range(self, asked: Mapping[str, str]) -> dict[str, EtcdEntry]:
        found = self._call("kv/range", asked).body.get("kvs", ())
        return {b64decode(kv["key"]).decode(): _entry(kv) for kv in found}

    def _call(self, path: str, asked: Mapping[str, Any]) -> _Answer:
        session = self._session
        try:
            return _Answer(self._post(session, path, asked), repeated=False)
        except requests.RequestException:
            self._replace(session)
        try:
            return _Answer(self._post(self._session, path, asked), repeated=True)
        except requests.RequestException as error:
            self._replace(self._session)
            raise self._unreachable(error) from error

    def _post(
        self, session: requests.Session, path: str, asked: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        limits = (min(_CONNECT, self._timeout), self._timeout)
        answer = session.post(self._url(path), json=asked, timeout=limits)
        if answer.status_code != requests.codes.ok:
            raise _refusal(answer)
        found: Mapping[str, Any] = answer.json()
        return found

    def _replace(self, failed: requests.Session) -> None:
        """Its other connections may lead to the same member that hangs."""
        with self._lock:
            if self._session is failed:
                self._session = new_session(self.credentials)
        failed.close()

    def _url(self, path: str) -> str:
        return f"{'https' if self.credentials else 'http'}://{self.address}/v3/{path}"

    def _unreachable(self, error: requests.RequestException) -> Unavailable:
        kind = type(error).__name__
        return Unavailable(f"etcd at {self.address} does not answer ({kind}). Is it running?")


def new_session(credentials: Credentials | None) -> requests.Session:
    """For requests to etcd. The files are read anew for each connection."""
    session = requests.Session()
    session.trust_env = False  # no proxy lies between nodes, whatever the environment says
    if credentials:
        session.cert, session.verify = str(credentials.node), str(credentials.inner)
    return session


def _refusal(answer: requests.Response) -> EtcdRefused:
    try:
        found = answer.json()
    except requests.JSONDecodeError:
        return EtcdRefused(f"HTTP {answer.status_code}", 0)
    inner = found.get("error")
    if isinstance(inner, dict):  # of a stream
        found = inner
    message = found.get("message") or inner or f"HTTP {answer.status_code}"
    return EtcdRefused(str(message), int(found.get("code") or found.get("grpc_code") or 0))


def _is_done(then: Sequence[Mapping[str, Any]], found: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the keys that were read hold what ``then`` would have made of them."""
    return all(
        _holds(done, answer.get("response_range", {}).get("kvs", ()))
        for done, answer in zip(then, found, strict=True)
    )


def _holds(done: Mapping[str, Any], kvs: Sequence[Mapping[str, Any]]) -> bool:
    wanted = done.get("request_put")
    if wanted is None:
        return not kvs
    wants = EtcdEntry(value=b64decode(wanted["value"]), lease=wanted["lease"])
    return bool(kvs) and _entry(kvs[0]) == wants


def _written(done: Mapping[str, Any]) -> str:
    (asked,) = done.values()
    return str(asked["key"])


def to_member(found: Mapping[str, Any]) -> EtcdMember:
    return EtcdMember(
        id=int(found["ID"] if "ID" in found else found["id"]),
        name=found.get("name", ""),
        peers=tuple(found.get("peerURLs", ())),
        clients=tuple(found.get("clientURLs", ())),
        learner=bool(found.get("isLearner")),
    )


def _members(answer: Mapping[str, Any]) -> Sequence[EtcdMember]:
    return [to_member(found) for found in answer.get("members", ())]


def if_absent(key: str) -> Mapping[str, Any]:
    """For ``Etcd.transact``: there is no such key."""
    return {"key": _sent(key), "target": "CREATE", "result": "EQUAL", "create_revision": 0}


def if_equal(key: str, value: bytes) -> Mapping[str, Any]:
    """For ``Etcd.transact``: the key has that value."""
    return {"key": _sent(key), "target": "VALUE", "result": "EQUAL", "value": _sent(value)}


def to_put(key: str, value: bytes, lease: int | None = None) -> Mapping[str, Any]:
    """For ``Etcd.transact``: set the key."""
    return {"request_put": _put(key, value, lease)}


def _if_present(key: str) -> Mapping[str, Any]:
    return {**if_absent(key), "result": "GREATER"}


def _put(key: str, value: bytes, lease: int | None) -> Mapping[str, Any]:
    return {"key": _sent(key), "value": _sent(value), "lease": lease or 0}


def _below(prefix: str) -> dict[str, str]:
    raw = prefix.encode()
    return {"key": _sent(raw), "range_end": _sent(raw[:-1] + bytes([raw[-1] + 1]))}


def _sent(value: str | bytes) -> str:
    return b64encode(value.encode() if isinstance(value, str) else value).decode()


def _entry(kv: Mapping[str, Any]) -> EtcdEntry:
    return EtcdEntry(value=b64decode(kv.get("value", "")), lease=int(kv.get("lease", 0)))


class EtcdEntries:
    """Entries that end at a time (see ``stores.nodes``), each under a lease of its own."""

    def __init__(self, etcd: Etcd, clock: Clock) -> None:
        self.get = etcd.get
        self.list = etcd.list
        self._etcd = etcd
        self._clock = clock

    def put(self, key: str, value: bytes, until: float) -> None:
        self._etcd.put(key, value, self._lease(until))

    def exchange(
        self, key: str, value: bytes | None, expected: bytes | None, until: float = 0.0
    ) -> bool:
        if value is None:
            return self._etcd.delete(key, expected)
        lease = self._lease(until)
        only_if = if_absent(key) if expected is None else if_equal(key, expected)
        done = self._etcd.transact([only_if], [to_put(key, value, lease)])
        if not done:
            self._etcd.revoke(lease)
        return done

    def _lease(self, until: float) -> int:
        return self._etcd.grant(max(2.0, until - self._clock.now()))


def members_of(etcd: Etcd) -> Sequence[str]:
    """Return the addresses of the members that serve clients; none if etcd does not answer."""
    try:
        members = etcd.members()
    except Unavailable:
        return ()
    return [url.partition("://")[2] for m in members for url in m.clients if not m.learner]
