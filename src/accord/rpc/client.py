"""The Thrift client with which gateways and executors call the judicators.

If a connection fails, the call fails over to the next judicator if its retry policy allows, and otherwise
raises Unavailable. A listing over 8 MiB is cut short, with a cursor for the rest. More than 100 tasks in a
call, or a task over 1 MiB, raise TooLarge.
"""

from __future__ import annotations

import concurrent.futures
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self, cast

import msgspec
from cachetools import LRUCache

from accord.core.model.errors import NoResponse, TooLarge, Unavailable
from accord.core.model.ids import Digest
from accord.ports.calls import TRY_NEXT_FIELD, Channel, RemoteCall, never, remote_call_of
from accord.ports.judicator import ClusterCalls, UploadCalls
from accord.ports.reports import BlobCalls, Report, ReportCalls, ReportResponse
from accord.ports.stub import JudicatorStub
from accord.rpc.methods import method_codec_for
from accord.rpc.pool import PLAINTEXT_DIALER, ConnectFailed, ConnectionPool, Dialer, ResponseLost
from accord.system.clock import call_in_thread

CONNECT_TIMEOUT_SECONDS = 2.0
RESPONSE_TIMEOUT_SECONDS = 10.0
"""The timeout for a response, in addition to the time for which a long poll may wait on the server."""
MAX_IDLE_CONNECTIONS = 8
"""The most idle connections that are kept to each judicator."""
_MAX_TRACKED_UPLOADS = 10_000
"""The most uploads whose judicator is remembered. A limit is needed because the client is not told
when an upload is abandoned.
"""
_MAX_HOLD_SECONDS = 60.0
"""The longest time for which a judicator lets a long poll wait."""
_replace = msgspec.structs.replace

_REPORT = remote_call_of(ReportCalls.report)
_WRITE_BLOB = remote_call_of(BlobCalls.write_blob)
_COMMIT_BLOB = remote_call_of(BlobCalls.commit_blob)
_PUT_BLOBS = remote_call_of(BlobCalls.put_blobs)
_UPLOAD_SIZE = remote_call_of(UploadCalls.upload_size)
_PROBLEMS = remote_call_of(ClusterCalls.problems)
_STATUS_CALLS = (_PROBLEMS, *map(remote_call_of, (ClusterCalls.judicators, ClusterCalls.servers)))
_HEDGE_DELAY_SECONDS = 0.5


class ThriftChannel(Channel):
    """Sends calls to judicators, with failover. Thread-safe.

    Args:
        addresses: returns the judicators' current ``host:port``; called for every RPC.
        max_idle: idle connections to keep per judicator.
        connect_timeout: seconds to open a connection.
        response_timeout: seconds to wait for a response, beyond a long poll's own wait.
        dial: opens connections; plain text by default.
        on_failure: called with each address that fails. If given, ``addresses`` sets the order
            of attempts; otherwise the judicator that responded last is tried first.
        leader: returns the leader's address, or None if it is unknown or should not be preferred.
        addresses_of: returns the addresses in the order that the node with a given name prefers.
        pool: creates the connection pool.
    """

    def __init__(
        self,
        addresses: Callable[[], Sequence[str]],
        max_idle: int = MAX_IDLE_CONNECTIONS,
        connect_timeout: float = CONNECT_TIMEOUT_SECONDS,
        response_timeout: float = RESPONSE_TIMEOUT_SECONDS,
        dial: Dialer = PLAINTEXT_DIALER,
        on_failure: Callable[[str], None] | None = None,
        leader: Callable[[], str | None] = lambda: None,
        addresses_of: Callable[[str], Sequence[str]] | None = None,
        pool: Callable[[int, float, float, Dialer], ConnectionPool] = ConnectionPool,
    ) -> None:
        self._addresses = addresses
        self._on_failure = on_failure
        self._leader = leader
        self._addresses_of = addresses_of
        self._pool = pool(max_idle, connect_timeout, response_timeout, dial)

        self._last_address = ""
        """The judicator that responded last."""
        self._report_address = ""
        """The judicator that received the last report."""
        self._upload_lock = threading.Lock()
        self._upload_addresses: LRUCache[str, str] = LRUCache(_MAX_TRACKED_UPLOADS)
        """The judicator that received the first chunk of each upload, and so must receive the rest."""

        self._senders: dict[RemoteCall, Callable[..., Any]] = {
            _REPORT: self._report,
            _WRITE_BLOB: self._write_blob,
            _COMMIT_BLOB: self._commit_blob,
            _PUT_BLOBS: self._put_blobs,
            _UPLOAD_SIZE: self._upload_size,
            **{call: partial(self._hedge, call) for call in _STATUS_CALLS},
        }
        """Calls that may take several messages, or must reach one particular judicator."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if sender := self._senders.get(call):
            return sender(*arguments)
        return self._call_with_failover(call, arguments, arguments[-1] if call.waits else 0.0)[1]

    def close(self) -> None:
        """Close idle connections. Idempotent; later calls reconnect."""
        self._pool.close()

    def reset(self, address: str | None = None) -> None:
        """Close all connections, or those to ``address``, failing the calls in flight."""
        self._pool.reset(address)

    def _report(self, report: Report) -> ReportResponse:
        """Send an executor's report, in several parts if its results do not fit into one message."""
        try:
            return cast(
                ReportResponse, self._call_with_failover(_REPORT, (report,), report.wait)[1]
            )
        except TooLarge:
            if len(report.finished) <= 1:
                raise

        half = len(report.finished) // 2
        first = self._report(
            _replace(
                report,
                finished=report.finished[:half],
                progress=(),
                output=(),
                held_replicas=None,
                vacant=0,
            )
        )
        second = self._report(_replace(report, finished=report.finished[half:]))
        return _replace(
            second,
            acknowledged=first.acknowledged + second.acknowledged,
            followed=first.followed + second.followed,
        )

    def _hedge(self, call: RemoteCall) -> Any:
        """Ask the other judicators too if the first is slow. A status query must not wait for one that
        hangs.
        """
        addresses = self._candidates()
        if len(addresses) <= 1:
            return self._call_with_failover(call, ())[1]
        answers = [call_in_thread(partial(self._call_with_failover, call, ()))]
        if not concurrent.futures.wait(answers, _HEDGE_DELAY_SECONDS).done:
            ask = partial(self._call_with_failover, call, (), 0.0)
            answers += [call_in_thread(partial(ask, address)) for address in addresses[1:]]
        first = next(
            (a for a in concurrent.futures.as_completed(answers) if not a.exception()), answers[0]
        )
        address, result = first.result()
        # Make later calls prefer the judicator that responded, because the health report describes
        # that one.
        if call is _PROBLEMS and address != addresses[0]:
            self._record_failure(addresses[0])
        return result

    def _write_blob(self, upload: str, offset: int, data: bytes) -> None:
        """Write a chunk of an upload.

        Raises Unavailable if the judicator that has the first chunk is gone; restart the upload then.
        """
        address = self._find_upload_address(upload) if offset else None
        address, _ = self._call_with_failover(_WRITE_BLOB, (upload, offset, data), only=address)
        if not offset:
            self._set_upload_address(upload, address)

    def _find_upload_address(self, upload: str) -> str | None:
        with self._upload_lock:
            return self._upload_addresses.get(upload)

    def _set_upload_address(self, upload: str, address: str) -> None:
        with self._upload_lock:
            self._upload_addresses[upload] = address

    def _upload_size(self, upload: str) -> int:
        """Return the bytes received for an upload.

        Every judicator is asked, because another gateway may have started the upload.
        """
        max_size = 0
        for address in self._addresses():
            try:
                responder, size = self._call_with_failover(_UPLOAD_SIZE, (upload,), only=address)
            except Unavailable:
                continue  # this judicator's part of the upload cannot be resumed
            if size > max_size:
                max_size = size
                self._set_upload_address(upload, responder)
        return max_size

    def _commit_blob(self, upload: str, user: str, expected: str) -> tuple[Digest, int]:
        """Commit an upload. Storing a large blob may exceed the timeout; call again in that case."""
        address = self._find_upload_address(upload)
        arguments = (upload, user, expected)
        return cast(
            tuple[Digest, int],
            self._call_with_failover(_COMMIT_BLOB, arguments, _MAX_HOLD_SECONDS, address)[1],
        )

    def _put_blobs(self, blobs: Sequence[bytes], user: str) -> None:
        """Store blobs. Like a commit, this may wait for a busy disk."""
        self._call_with_failover(_PUT_BLOBS, (blobs, user), _MAX_HOLD_SECONDS)

    def _call_with_failover(
        self,
        call: RemoteCall,
        arguments: tuple[Any, ...],
        wait: float = 0.0,
        only: str | None = None,
    ) -> tuple[str, Any]:
        """Try the judicators in turn, or ``only`` that one. Return the responder's address and the result."""
        method = method_codec_for(call)
        failures = []
        hold_seconds = min(max(wait, 0.0), _MAX_HOLD_SECONDS)
        trust_failure = ""

        if only:
            addresses = [only]
        elif call.affinity and self._addresses_of:
            addresses = list(self._addresses_of(call.affinity(*arguments)))
        else:
            addresses = self._candidates()

        needs_leader = call.needs_leader(*arguments)
        if needs_leader and (leader := self._leader()):
            addresses.sort(key=lambda address: address != leader)
        # A call that needs the leader only in order to wait otherwise reads the store, and so blocks.
        is_multiplexed = call.is_multiplexed and (needs_leader or call.needs_leader is never)

        for address in addresses:
            try:
                result = self._pool.call(
                    address, method, arguments, hold_seconds, is_multiplexed=is_multiplexed
                )
            except ConnectFailed as error:
                self._record_failure(address)
                failures.append(str(error))
                trust_failure = failures[-1] if error.certificate_rejected else trust_failure
            except ResponseLost as error:
                self._record_failure(address)
                failures.append(f"{address}: {error}")
                trust_failure = failures[-1] if error.certificate_rejected else trust_failure
                if not error.certificate_rejected and not call.retry(*arguments):
                    raise _outcome_unknown_error(call.name, failures) from error
                if len(addresses) == 1 and not (error.timed_out or error.certificate_rejected):
                    addresses.append(address)  # the judicator may just have been restarted
            except Unavailable as error:
                # This judicator is reachable but unhealthy, so prefer another one next time.
                self._record_failure(address)
                if not error.fields.get(TRY_NEXT_FIELD) or address == addresses[-1]:
                    raise
                failures.append(f"{address}: {error.message}")
            else:
                self._record_success(call, address)
                return address, result

        message = f"No judicator can be reached. {trust_failure}." if trust_failure else None
        raise NoResponse(message, tried="; ".join(failures) or "there is no address")

    def _candidates(self) -> list[str]:
        addresses = self._addresses()
        if self._on_failure is not None:
            return list(addresses)
        return sorted(addresses, key=lambda address: address != self._last_address)

    def _record_failure(self, address: str) -> None:
        if self._on_failure is not None:
            self._on_failure(address)

    def _record_success(self, call: RemoteCall, address: str) -> None:
        self._last_address = address
        if call is not _REPORT:
            return
        previous, self._report_address = self._report_address, address
        if previous not in ("", address):
            self._pool.close(previous)  # let the previous judicator see that the executor left


class RemoteJudicator(JudicatorStub):
    """A judicator client that creates its own ``ThriftChannel`` from the constructor's arguments."""

    def __init__(self, addresses: Callable[[], Sequence[str]], **options: Any) -> None:
        self._thrift = ThriftChannel(addresses, **options)
        super().__init__(self._thrift)

    @classmethod
    def for_addresses(cls, addresses: Callable[[], Sequence[str]], **options: Any) -> Self:
        """Return a client for the judicators at ``addresses()``. It connects at its first call."""
        return cls(addresses, **options)

    def close(self) -> None:
        """Close idle connections."""
        self._thrift.close()

    def reset(self, address: str | None = None) -> None:
        """Close all connections, or those to ``address``, failing the calls in flight."""
        self._thrift.reset(address)


def _outcome_unknown_error(name: str, failures: list[str]) -> NoResponse:
    return NoResponse(
        f"The connection to the judicator broke during {name}: it may or may not have been done. "
        "Check before you retry.",
        tried="; ".join(failures),
        done="unknown",
    )
