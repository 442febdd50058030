"""Calls whose answers tell how they came about, for the debug service of a gateway.

Such a call is an ordinary one within the message ``observe``. A profile function finds the time in the
store.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable, Sequence
from types import FrameType
from typing import Any

from accord.core.model.errors import AccordError, NotYet, TooLarge
from accord.ports.clock import Clock
from accord.ports.tracing import Call
from accord.rpc import binary, codec
from accord.rpc.binary import Frame, Header, ThriftReader
from accord.rpc.codec import LONG_BYTES, WIRE
from accord.rpc.methods import answered, bounded
from accord.rpc.pool import ConnectionPool, Question, Unanswered, Unreached

NAME = "observe"
_ARGS = codec.record(WIRE.Observer.observe_args, (LONG_BYTES,), whole=True)
_OBSERVED = codec.record(WIRE.Observed, (LONG_BYTES, float, float, LONG_BYTES))
_RESULT = codec.record(WIRE.Observer.observe_result, (_OBSERVED, codec.FAULT))


class CallObserver:
    """Looks on while a call is answered.

    Args:
        clock: tells the time.
        store: the package of the store; time in it is told apart.
    """

    def __init__(self, clock: Clock, store: str = "") -> None:
        self._clock = clock
        self._store = store + "."

    def answer(
        self, header: Header, do: Callable[[Callable[[BaseException], None]], bytes]
    ) -> bytes:
        """Return the answer to an observed call. ``do`` answers the call itself, and tells of an error."""
        errors: list[BaseException] = []
        below = _Below(self._clock, self._store)
        before = sys.getprofile()
        began = self._clock.monotonic()
        sys.setprofile(below)
        try:
            answer = do(errors.append)
        finally:
            sys.setprofile(before)
        seconds = self._clock.monotonic() - began
        trace = "".join(traceback.format_exception(errors[0])) if errors else ""
        told = (answer, seconds, below.seconds, trace.encode(errors="replace") or None)
        try:
            return bounded(binary.write(NAME, binary.REPLY, header.sequence, _RESULT, (told, None)))
        except TooLarge as error:  # the answer alone just fits into a frame
            return failure(header.sequence, error)


class _Below:
    """A profile function: how long a thread is in the functions of a package, and all that they call."""

    def __init__(self, clock: Clock, package: str) -> None:
        self.seconds = 0.0
        self._clock = clock
        self._package = package
        self._depth = 0
        self._since = 0.0

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            if self._depth:
                self._depth += 1
            elif str(frame.f_globals.get("__name__")).startswith(self._package):
                self._depth, self._since = 1, self._clock.monotonic()
        elif event == "return" and self._depth:
            self._depth -= 1
            if not self._depth:
                self.seconds += self._clock.monotonic() - self._since


def call_within(reader: ThriftReader) -> bytes:
    """Return the message that an observed call holds. Raises Invalid."""
    found: bytes = reader.last(_ARGS)[0]
    return found


def failure(sequence: int, error: AccordError) -> bytes:
    """Return the answer to what holds no call."""
    return binary.write(NAME, binary.REPLY, sequence, _RESULT, (None, error))


class ObservedPool(ConnectionPool):
    """Connections by which every call is observed, as far as the judicator knows how.

    Args:
        clock: tells the time.
        note: told of each call when it is over, whatever its end.
        options: those of Pool.
    """

    def __init__(self, clock: Clock, note: Callable[[Call], None], *options: Any) -> None:
        super().__init__(*options)
        self._clock = clock
        self._note = note

    def call(self, address: str, method: Question, arguments: tuple[Any, ...], wait: float) -> Any:
        observed = _Observed(method)
        began, result, failure = self._clock.monotonic(), None, ""
        try:
            try:
                result = super().call(address, observed, arguments, wait)
            except NotYet as error:
                if error.fields.get("field") != NAME:
                    raise
                result = super().call(address, method, arguments, wait)
        except (AccordError, Unanswered, Unreached) as error:
            failure = str(error)
            raise
        finally:
            seconds = self._clock.monotonic() - began
            facts = {"name": method.name, "address": address, "error": failure, **observed.told}
            self._note(Call(seconds=seconds, result=result, **facts))
        return result


class _Observed:
    """A call within the message ``observe``."""

    def __init__(self, method: Question) -> None:
        self.name = method.name
        self._method = method
        self.told: dict[str, Any] = {}
        """The judicator's own account of the call."""

    def request(self, sequence: int, arguments: Sequence[Any]) -> bytes:
        call = self._method.request(sequence, arguments)
        return bounded(binary.write(NAME, binary.CALL, sequence, _ARGS, (call,)))

    def response(self, data: Frame, sequence: int) -> Any:
        answer, inside, store, trace = answered(NAME, sequence, _RESULT, data)[0]
        trace = (trace or b"").decode(errors="replace")
        self.told = {"inside": inside, "store": store, "traceback": trace}
        return self._method.response(answer, sequence)
