"""A client for the JSON API of etcd 3.4 and 3.5.

Each call is retried once on a new connection. Errors are identified by their gRPC code. In responses,
zero-valued fields are omitted and integers are encoded as strings.
"""

from __future__ import annotations

import math
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import msgspec
import urllib3

from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.tls.credentials import Credentials

GRPC_NOT_FOUND = 5
"""The lease or member does not exist."""
GRPC_UNAVAILABLE = 14
"""There is no leader, or the membership changed less than 5 s ago."""

_CONNECT_TIMEOUT_SECONDS = 1.0
"""The timeout for connecting to etcd. It is short, because a reachable host accepts at once."""
_MAX_IDLE_CONNECTIONS = 10


class EtcdRefused(Unavailable):
    """etcd responded with an error."""

    def __init__(self, message: str, grpc_code: int) -> None:
        super().__init__(f"etcd refused: {message}.")
        self.grpc_code = grpc_code
        """The gRPC status code, for example ``GRPC_NOT_FOUND``."""
        self.reason = message
        """etcd's error message."""


class EtcdEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A key's value and lease ID (0 if it has no lease)."""

    value: bytes
    lease: int


class EtcdStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A member's local view of its own state."""

    id: int
    cluster: int
    leader: int
    """The leader's ID, or 0 if the member knows of none."""
    term: int
    """etcd's Raft term, unrelated to Accord's leadership term."""
    applied_index: int
    """The last applied Raft log index, from which lag is computed."""
    size: int
    """Database size in bytes."""
    version: str
    learner: bool


class _Response(msgspec.Struct, frozen=True):
    body: Mapping[str, Any]
    retried: bool
    """True if the first attempt got no response, but may still have been applied."""


class EtcdClient:
    """A client of the etcd member at ``address`` (``host:port``).

    ``timeout`` is in seconds per attempt, so a call takes at most twice that. Without ``credentials`` it
    uses plain HTTP. Every call raises Unavailable if there is no response, or its subclass EtcdRefused if
    etcd returns an error. Thread-safe, but not fork-safe.
    """

    def __init__(
        self, address: str, timeout: float = 2.0, credentials: Credentials | None = None
    ) -> None:
        self.address = address
        self.credentials = credentials
        self._timeout = timeout
        self._http = create_pool_manager(credentials)

    def close(self) -> None:
        self._http.clear()

    def get(self, key: str) -> bytes | None:
        entry = self.get_entry(key)
        return None if entry is None else entry.value

    def get_entry(self, key: str) -> EtcdEntry | None:
        return self._range({"key": _to_base64(key)}).get(key)

    def list(self, prefix: str) -> dict[str, bytes]:
        return {key: entry.value for key, entry in self._range(_prefix_range(prefix)).items()}

    def put(self, key: str, value: bytes, lease: int | None = None) -> None:
        """Set ``key``, attached to ``lease`` if given. Raises EtcdRefused if the lease has expired."""
        self._call("kv/put", _put_request(key, value, lease))

    def create(self, key: str, value: bytes, lease: int | None = None) -> bool:
        """Set ``key`` if it is absent, and return whether it was set.

        After a retry, a key with this value and lease counts as set by the first attempt, so competing
        writers should use distinct values.
        """
        return self.transact([if_absent(key)], [put_operation(key, value, lease)])

    def delete(self, key: str, value: bytes | None = None) -> bool:
        """Delete ``key`` (only if it has ``value``, when given), and return whether it was deleted."""
        condition = _if_present(key) if value is None else if_equal(key, value)
        return self.transact([condition], [{"request_delete_range": {"key": _to_base64(key)}}])

    def transact(
        self, only_if: Sequence[Mapping[str, Any]], then: Sequence[Mapping[str, Any]]
    ) -> bool:
        """Atomically apply ``then`` if all of ``only_if`` hold, and return whether it was applied."""
        # On failure, read the keys back: a retry fails if the first attempt was in fact applied.
        reads = [{"request_range": {"key": _operation_key(operation)}} for operation in then]
        request = {"compare": list(only_if), "success": list(then), "failure": reads}
        response = self._call("kv/txn", request)
        if response.body.get("succeeded"):
            return True
        return response.retried and _was_applied(then, response.body.get("responses", ()))

    def grant_lease(self, ttl: float) -> int:
        """Create a lease and return its ID. ``ttl`` is in seconds, rounded up and at least 2."""
        return int(self._call("lease/grant", {"TTL": math.ceil(ttl)}).body["ID"])

    def renew_lease(self, lease: int) -> bool:
        """Reset the lease's TTL. Return False if it has already expired."""
        result = self._call("lease/keepalive", {"ID": lease}).body.get("result", {})
        return int(result.get("TTL", 0)) > 0

    def revoke_lease(self, lease: int) -> None:
        """Revoke a lease and delete its keys. Idempotent."""
        try:
            self._call("lease/revoke", {"ID": lease})
        except EtcdRefused as refused:
            if refused.grpc_code != GRPC_NOT_FOUND:
                raise

    def members(self) -> Sequence[EtcdMember]:
        return _parse_members(self._call("cluster/member/list", {}).body)

    def add_learner(self, peer: str) -> Sequence[EtcdMember]:
        """Add a learner at the URL ``peer`` and return all members.

        Raises EtcdRefused while another member is new or unresponsive.
        """
        request = {"peerURLs": [peer], "isLearner": True}
        return _parse_members(self._call("cluster/member/add", request).body)

    def promote(self, member: int) -> None:
        """Make a learner a voting member. Raises EtcdRefused until it has caught up."""
        self._call("cluster/member/promote", {"ID": member})

    def update_peer_url(self, member: int, peer: str) -> None:
        """Change the URL at which the other members reach this member."""
        self._call("cluster/member/update", {"ID": member, "peerURLs": [peer]})

    def transfer_leadership(self, member: int) -> None:
        """Make that member the leader. Must be sent to the current leader."""
        self._call("maintenance/transfer-leadership", {"targetID": member})

    def remove_member(self, member: int) -> None:
        try:
            self._call("cluster/member/remove", {"ID": member})
        except EtcdRefused as refused:
            if refused.grpc_code != GRPC_NOT_FOUND:
                raise

    def status(self) -> EtcdStatus:
        body = self._call("maintenance/status", {}).body
        header = body.get("header", {})
        return EtcdStatus(
            id=int(header.get("member_id", 0)),
            cluster=int(header.get("cluster_id", 0)),
            leader=int(body.get("leader", 0)),
            term=int(body.get("raftTerm", 0)),
            applied_index=int(body.get("raftAppliedIndex", 0)),
            size=int(body.get("dbSize", 0)),
            version=str(body.get("version", "")),
            learner=bool(body.get("isLearner")),
        )

    def _range(self, request: Mapping[str, str]) -> dict[str, EtcdEntry]:
        kvs = self._call("kv/range", request).body.get("kvs", ())
        return {b64decode(kv["key"]).decode(): _parse_entry(kv) for kv in kvs}

    def _call(self, path: str, request: Mapping[str, Any]) -> _Response:
        with suppress(urllib3.exceptions.HTTPError):  # the second attempt reports its error
            return _Response(self._post(path, request), retried=False)
        try:
            return _Response(self._post(path, request), retried=True)
        except urllib3.exceptions.HTTPError as error:
            raise Unavailable(
                f"etcd at {self.address} does not respond ({type(error).__name__}). Is it running?"
            ) from error

    def _post(self, path: str, request: Mapping[str, Any]) -> Mapping[str, Any]:
        timeout = urllib3.Timeout(
            connect=min(_CONNECT_TIMEOUT_SECONDS, self._timeout), read=self._timeout
        )
        try:
            response = self._http.request("POST", self._url(path), json=request, timeout=timeout)
        except urllib3.exceptions.HTTPError:
            self._http.clear()  # the other connections may lead to the same hung member
            raise
        if response.status != HTTPStatus.OK:
            raise _parse_error(response)
        try:
            body: Mapping[str, Any] = response.json()
        except ValueError as error:
            raise urllib3.exceptions.ProtocolError("The response is not JSON.") from error
        return body

    def _url(self, path: str) -> str:
        return f"{'https' if self.credentials else 'http'}://{self.address}/v3/{path}"


def create_pool_manager(credentials: Credentials | None) -> urllib3.PoolManager:
    """Return an HTTP client for etcd that does not retry. Each connection rereads the certificate files."""
    return urllib3.PoolManager(
        maxsize=_MAX_IDLE_CONNECTIONS,
        retries=False,
        cert_file=str(credentials.node_pem) if credentials else None,
        ca_certs=str(credentials.nodes_ca_pem) if credentials else None,
    )


def _parse_error(response: urllib3.BaseHTTPResponse) -> EtcdRefused:
    try:
        body = response.json()
    except ValueError:
        return EtcdRefused(f"HTTP {response.status}", 0)
    error = body.get("error")
    if isinstance(error, dict):  # streaming calls nest the error
        body = error
    message = body.get("message") or error or f"HTTP {response.status}"
    return EtcdRefused(str(message), int(body.get("code") or body.get("grpc_code") or 0))


def _was_applied(then: Sequence[Mapping[str, Any]], responses: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the keys that were read back already reflect the operations in ``then``."""
    return all(
        _reflects_operation(operation, response.get("response_range", {}).get("kvs", ()))
        for operation, response in zip(then, responses, strict=True)
    )


def _reflects_operation(operation: Mapping[str, Any], kvs: Sequence[Mapping[str, Any]]) -> bool:
    put = operation.get("request_put")
    if put is None:
        return not kvs
    expected = EtcdEntry(value=b64decode(put["value"]), lease=put["lease"])
    return bool(kvs) and _parse_entry(kvs[0]) == expected


def _operation_key(operation: Mapping[str, Any]) -> str:
    (request,) = operation.values()
    return str(request["key"])


def parse_member(fields: Mapping[str, Any]) -> EtcdMember:
    return EtcdMember(
        id=int(fields["ID"] if "ID" in fields else fields["id"]),
        name=fields.get("name", ""),
        peers=tuple(fields.get("peerURLs", ())),
        clients=tuple(fields.get("clientURLs", ())),
        learner=bool(fields.get("isLearner")),
    )


def _parse_members(body: Mapping[str, Any]) -> Sequence[EtcdMember]:
    return [parse_member(fields) for fields in body.get("members", ())]


def if_absent(key: str) -> Mapping[str, Any]:
    """Return a transaction condition: the key does not exist."""
    return {"key": _to_base64(key), "target": "CREATE", "result": "EQUAL", "create_revision": 0}


def if_equal(key: str, value: bytes) -> Mapping[str, Any]:
    """Return a transaction condition: the key has this value."""
    return {
        "key": _to_base64(key),
        "target": "VALUE",
        "result": "EQUAL",
        "value": _to_base64(value),
    }


def put_operation(key: str, value: bytes, lease: int | None = None) -> Mapping[str, Any]:
    """Return a transaction operation that sets the key."""
    return {"request_put": _put_request(key, value, lease)}


def _if_present(key: str) -> Mapping[str, Any]:
    return {**if_absent(key), "result": "GREATER"}


def _put_request(key: str, value: bytes, lease: int | None) -> Mapping[str, Any]:
    return {"key": _to_base64(key), "value": _to_base64(value), "lease": lease or 0}


def _prefix_range(prefix: str) -> dict[str, str]:
    raw = prefix.encode()
    return {"key": _to_base64(raw), "range_end": _to_base64(raw[:-1] + bytes([raw[-1] + 1]))}


def _to_base64(value: str | bytes) -> str:
    return b64encode(value.encode() if isinstance(value, str) else value).decode()


def _parse_entry(kv: Mapping[str, Any]) -> EtcdEntry:
    return EtcdEntry(value=b64decode(kv.get("value", "")), lease=int(kv.get("lease", 0)))


class EtcdExpiringMap:
    """An ``ExpiringMap`` (see ``ports.store``) in etcd, with one lease per entry."""

    def __init__(self, etcd: EtcdClient, clock: Clock) -> None:
        self.get = etcd.get
        self.list = etcd.list
        self._etcd = etcd
        self._clock = clock

    def put(self, key: str, value: bytes, expires_at: float) -> None:
        self._etcd.put(key, value, self._grant_lease(expires_at))

    def compare_and_swap(
        self, key: str, value: bytes | None, expected: bytes | None, expires_at: float = 0.0
    ) -> bool:
        if value is None and expected is None:
            return self._etcd.get(key) is None
        if value is None:
            return self._etcd.delete(key, expected)
        lease = self._grant_lease(expires_at)
        only_if = if_absent(key) if expected is None else if_equal(key, expected)
        swapped = self._etcd.transact([only_if], [put_operation(key, value, lease)])
        if not swapped:
            self._etcd.revoke_lease(lease)
        return swapped

    def _grant_lease(self, expires_at: float) -> int:
        return self._etcd.grant_lease(max(2.0, expires_at - self._clock.now()))


def voting_member_addresses(etcd: EtcdClient) -> Sequence[str]:
    """Return the client addresses of the voting members, or nothing if etcd is unavailable."""
    try:
        members = etcd.members()
    except Unavailable:
        return ()
    return [url.partition("://")[2] for m in members for url in m.clients if not m.learner]
