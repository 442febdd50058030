"""Call a judicator in another process, over Thrift.

When a connection fails, the call goes to the next judicator if its retry policy allows that; otherwise it
fails with Unavailable. A list beyond 8 MiB ends early, with its cursor there. TooLarge is raised beyond 100
tasks, or 1 MiB for one.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, cast

import msgspec

from accord.core.model.errors import TooLarge, Unavailable
from accord.core.model.ids import Digest
from accord.ports.calls import Channel, RemoteCall, call_of
from accord.ports.judicator import UploadCalls
from accord.ports.reports import BlobCalls, Orders, Report, ReportCalls
from accord.ports.stub import JudicatorStub
from accord.rpc.methods import method_of
from accord.rpc.pool import PLAIN, ConnectionPool, Dial, Unanswered, Unreached

CONNECT = 2.0
"""Seconds to open a connection."""
PATIENCE = 10.0
"""Seconds for an answer, beyond those for which the call asked to be held."""
KEEP = 8
"""Idle connections that are kept for each judicator."""
_UPLOADS = 10_000
"""Uploads that are remembered; of one that was given up nobody tells."""
_LONGEST = 60.0
"""Seconds for which a judicator holds any call at most."""
_replace = msgspec.structs.replace

_REPORT = call_of(ReportCalls.report)
_WRITE_BLOB = call_of(BlobCalls.write_blob)
_COMMIT_BLOB = call_of(BlobCalls.commit_blob)
_UPLOAD_SIZE = call_of(UploadCalls.upload_size)


class ThriftChannel(Channel):
    """See the module's docstring. Any thread may call it; each call has a connection to itself.

    Args:
        addresses: the judicators' ``host:port`` as they are known now, asked at each call.
        keep: idle connections that are kept for each of them.
        connect: seconds to open one.
        patience: seconds for an answer beyond those that the call is held.
        dial: how connections are opened, by default in plain text.
        failed: told of each address that did not answer. Whoever is told orders the addresses, and
            they are asked in that order; else the one that answered last is asked first.
        pool: makes what holds the connections.
    """

    def __init__(
        self,
        addresses: Callable[[], Sequence[str]],
        keep: int = KEEP,
        connect: float = CONNECT,
        patience: float = PATIENCE,
        dial: Dial = PLAIN,
        failed: Callable[[str], None] | None = None,
        pool: Callable[[int, float, float, Dial], ConnectionPool] = ConnectionPool,
    ) -> None:
        self._addresses = addresses
        self._failed = failed
        self._pool = pool(keep, connect, patience, dial)
        self._last = ""
        """The one that answered last: it is asked first."""
        self._uploads: OrderedDict[str, str] = OrderedDict()
        """The judicator that has the beginning of each upload: the rest must go there too."""
        self._senders: dict[RemoteCall, Callable[..., Any]] = {
            _REPORT: self._report,
            _WRITE_BLOB: self._write_blob,
            _COMMIT_BLOB: self._commit_blob,
            _UPLOAD_SIZE: self._upload_size,
        }
        """Calls that may take several messages, or must reach one particular judicator."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if sender := self._senders.get(call):
            return sender(*arguments)
        return self._reach(call, arguments, arguments[-1] if call.waits else 0.0)[1]

    def close(self) -> None:
        """Close idle connections; may be called twice, and a later call opens anew."""
        self._pool.close()

    def reset(self, address: str | None = None) -> None:
        """Close every connection, or each to that address, also under a call."""
        self._pool.reset(address)

    def _report(self, report: Report) -> Orders:
        """A push that is too large goes in parts; assignments beyond 8 MiB wait for the next poll."""
        try:
            return cast(Orders, self._reach(_REPORT, (report,), report.wait)[1])
        except TooLarge:
            if report.poll or len(report.complete) <= 1:
                raise
        half = len(report.complete) // 2
        first = _replace(report, complete=report.complete[:half], progress=(), output=())
        return _joined(
            self._report(first), self._report(_replace(report, complete=report.complete[half:]))
        )

    def _write_blob(self, upload: str, offset: int, data: bytes) -> None:
        """See the port. Unavailable where the judicator that has the beginning is gone: begin anew."""
        there = self._uploads.get(upload) if offset else None
        there, _ = self._reach(_WRITE_BLOB, (upload, offset, data), only=there)
        if not offset:
            self._uploads[upload] = there
            if len(self._uploads) > _UPLOADS:
                self._uploads.popitem(last=False)

    def _upload_size(self, upload: str) -> int:
        """See the port. Every judicator is asked, since another gateway may have begun it."""
        largest = 0
        for address in self._addresses():
            try:
                there, size = self._reach(_UPLOAD_SIZE, (upload,), only=address)
            except Unavailable:
                continue  # what it has cannot be gone on with
            if size > largest:
                largest, self._uploads[upload] = size, there
        return largest

    def _commit_blob(self, upload: str, user: str, expected: str) -> tuple[Digest, int]:
        """See the port. Storing a large one may take longer than this waits: ask again then."""
        there = self._uploads.get(upload)
        arguments = (upload, user, expected)
        return cast(tuple[Digest, int], self._reach(_COMMIT_BLOB, arguments, _LONGEST, there)[1])

    def _reach(
        self,
        call: RemoteCall,
        arguments: tuple[Any, ...],
        wait: float = 0.0,
        only: str | None = None,
    ) -> tuple[str, Any]:
        """Call the judicators in turn, or ``only`` that one. Return who answered, and what."""
        method, failures = method_of(call), []
        held = min(max(wait, 0.0), _LONGEST)
        distrusted = ""
        addresses = [only] if only else self._candidates()
        for address in addresses:
            try:
                result = self._pool.call(address, method, arguments, held)
            except Unreached as error:
                self._note_failed(address)
                failures.append(str(error))
                distrusted = failures[-1] if error.distrust else distrusted
            except Unanswered as error:
                self._note_failed(address)
                failures.append(f"{address}: {error}")
                distrusted = failures[-1] if error.distrust else distrusted
                if not error.distrust and not call.retry(*arguments):
                    raise _unknown(call.name, failures) from error
                if len(addresses) == 1 and not (error.late or error.distrust):
                    addresses.append(address)  # it may just have been restarted
            except Unavailable:  # it lives and cannot work; the next call had better go elsewhere
                self._note_failed(address)
                raise
            else:
                self._note_answered(address)
                return address, result
        message = f"No judicator can be reached. {distrusted}." if distrusted else None
        raise Unavailable(message, tried="; ".join(failures) or "there is no address")

    def _candidates(self) -> list[str]:
        addresses = self._addresses()
        if self._failed is not None:
            return list(addresses)
        return sorted(addresses, key=lambda address: address != self._last)

    def _note_failed(self, address: str) -> None:
        if self._failed is not None:
            self._failed(address)

    def _note_answered(self, address: str) -> None:
        last, self._last = self._last, address
        if last not in ("", address):
            self._pool.close(last)  # so that the other sees that we have gone


class RemoteJudicator(JudicatorStub):
    """The kernel's calls over a new ThriftChannel, which takes the same arguments."""

    def __init__(self, addresses: Callable[[], Sequence[str]], **options: Any) -> None:
        self._thrift = ThriftChannel(addresses, **options)
        super().__init__(self._thrift)

    def close(self) -> None:
        """See ``ThriftChannel.close``."""
        self._thrift.close()

    def reset(self, address: str | None = None) -> None:
        """See ``ThriftChannel.reset``."""
        self._thrift.reset(address)


def _joined(first: Orders, second: Orders) -> Orders:
    return _replace(
        second, stored=first.stored + second.stored, cancel=first.cancel + second.cancel
    )


def _unknown(name: str, failures: list[str]) -> Unavailable:
    return Unavailable(
        f"The judicator was asked to {name}, and the connection broke before it answered: it may or "
        "may not have been done. Look before you ask again.",
        tried="; ".join(failures),
        done="unknown",
    )
