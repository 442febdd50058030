"""Paces an executor's transfers to the speed of its link to the judicators.

A large blob travels in chunks, one per call, and small ones travel together. If the calls in flight carried
more than the link delivers in a few seconds, they would time out, and so would the reports behind them. So
all transfers in one direction share a ``TransferWindow``, which keeps about one second's worth of bytes in
flight.
"""

from __future__ import annotations

import bisect
import itertools
import math
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager

from accord.core.model.errors import AccordError, NoResponse
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock
from accord.ports.reports import MAX_UPLOAD_LEAD_BYTES
from accord.system.clock import call_in_thread

MIN_CHUNK_BYTES = 16 << 10
MAX_CHUNK_BYTES = 1 << 20
CHUNKS_IN_FLIGHT = MAX_UPLOAD_LEAD_BYTES // MAX_CHUNK_BYTES
"""This many chunks of one blob travel at once, so that the link does not idle for a round trip."""
MAX_CONCURRENT_CALLS = 16
"""The most calls in flight in one direction. Each needs a connection."""
INITIAL_LIMIT_BYTES = 128 << 10
MAX_WINDOW_BYTES = 4 << 20
"""A third of a judicator's memory for large messages, so that one executor cannot use all of it."""
TARGET_CALL_SECONDS = 1.0
"""How long a call should take, besides the link's round trip."""
MAX_ROUND_TRIP_SECONDS = 1.0
IDLE_RESET_SECONDS = 2.0
"""After this long without a transfer, the link's speed is measured again."""
_STOP_CHECK_INTERVAL_SECONDS = 0.1


class ByteLimit:
    """The bytes that a link delivers in ``TARGET_CALL_SECONDS``, learned from calls. Not thread-safe.

    Like TCP's congestion window, it starts small and at most doubles in each round trip:

    >>> limit = ByteLimit(MAX_WINDOW_BYTES)
    >>> limit.record_call(limit.size, seconds=0.01)
    >>> limit.size // INITIAL_LIMIT_BYTES
    2
    """

    def __init__(self, max_bytes: int) -> None:
        self.size = INITIAL_LIMIT_BYTES
        self._max_bytes = max_bytes
        self._round_trip = MAX_ROUND_TRIP_SECONDS

    def record_call(self, size: int, seconds: float, other_bytes: int = 0) -> None:
        """Record a call that carried ``size`` bytes, while others delivered ``other_bytes``."""
        self._round_trip = min(self._round_trip, seconds)
        target = TARGET_CALL_SECONDS + self._round_trip
        estimate = int((size + other_bytes) * target / max(seconds, 1e-6))
        if seconds > target:
            self.size = max(min(self.size, estimate), self.size // 2, MIN_CHUNK_BYTES)
        else:
            self.size = min(max(self.size, min(self.size + size, estimate)), self._max_bytes)

    def record_failure(self) -> None:
        """Record a failed call, which may have been too large to arrive in time."""
        self.size = max(MIN_CHUNK_BYTES, min(self.size, INITIAL_LIMIT_BYTES) // 4)


class TransferWindow:
    """Limits the bytes in flight in one direction. Callers take turns. Thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._limit = ByteLimit(MAX_WINDOW_BYTES)
        self._waiters: deque[threading.Condition] = deque()
        self._call_count = 0
        self._bytes_in_flight = 0
        self._delivered_bytes = 0
        self._last_call_at = -math.inf

    @contextmanager
    def reserve(self, wanted: int) -> Iterator[int]:
        """Wait for room, and yield how many of the ``wanted`` bytes one call may carry.

        Make the call inside the context, which measures it.
        """
        with self._lock:
            size = self._acquire(wanted)
        with self._measure_call(size):
            yield size

    @contextmanager
    def reserve_whole(self, sizes: Sequence[int]) -> Iterator[int]:
        """Like ``reserve``, but yield how many of the first blobs of these sizes one call may carry.

        If that is 0, make no call: the link is too slow for the first one, which must travel in chunks.
        """
        with self._lock:
            allowed = self._acquire(sum(sizes))
            count = bisect.bisect_right([*itertools.accumulate(sizes)], allowed)
            size = sum(sizes[:count])
            self._bytes_in_flight -= allowed - size
        with self._measure_call(size):
            yield count

    @contextmanager
    def _measure_call(self, size: int) -> Iterator[None]:
        """Learn from a call that has acquired ``size`` bytes, and release them."""
        with self._lock:
            delivered_before = self._delivered_bytes

        started_at = self._clock.monotonic()
        try:
            yield
        except AccordError as error:
            with self._lock:
                if isinstance(error, NoResponse):
                    self._limit.record_failure()
            raise
        else:
            with self._lock:
                seconds = self._clock.monotonic() - started_at
                if size:  # otherwise there may have been no call
                    self._limit.record_call(size, seconds, self._delivered_bytes - delivered_before)
                self._delivered_bytes += size
        finally:
            with self._lock:
                self._call_count -= 1
                self._bytes_in_flight -= size
                self._last_call_at = self._clock.monotonic()
                self._wake_next()

    def _acquire(self, wanted: int) -> int:
        is_idle = self._clock.monotonic() - self._last_call_at > IDLE_RESET_SECONDS
        if is_idle and not self._call_count and self._limit.size > INITIAL_LIMIT_BYTES:
            self._limit = ByteLimit(MAX_WINDOW_BYTES)
        turn = threading.Condition(self._lock)
        self._waiters.append(turn)
        while self._waiters[0] is not turn or not (size := self._find_room(wanted)):
            self._clock.wait(turn, None)
        self._waiters.popleft()
        self._call_count += 1
        self._bytes_in_flight += size
        self._wake_next()
        return size

    def _find_room(self, wanted: int) -> int:
        """Return the size of the next call, or 0 if it must wait."""
        # A few large calls use the link as well as many small ones, and cost less CPU time.
        share = self._limit.size // min(self._call_count + len(self._waiters), CHUNKS_IN_FLIGHT)
        size = max(1, min(wanted, MAX_CHUNK_BYTES, max(share, MIN_CHUNK_BYTES)))
        fits = self._bytes_in_flight + size <= self._limit.size
        return size if fits and self._call_count < MAX_CONCURRENT_CALLS else 0

    def _wake_next(self) -> None:
        if self._waiters:
            self._waiters[0].notify()


def run_ahead[Item](calls: Sequence[Callable[[], Item]], stop: threading.Event) -> Iterator[Item]:
    """Yield the calls' results in order, with ``CHUNKS_IN_FLIGHT`` running. Raises Stopped."""
    if len(calls) == 1:
        yield calls[0]()
        return
    running: deque[Future[Item]] = deque()
    for call in calls:
        running.append(call_in_thread(call, "transfer"))
        if len(running) == CHUNKS_IN_FLIGHT:
            yield _wait_for_result(running.popleft(), stop)
    while running:
        yield _wait_for_result(running.popleft(), stop)


def _wait_for_result[Item](call: Future[Item], stop: threading.Event) -> Item:
    while not wait([call], _STOP_CHECK_INTERVAL_SECONDS).done:
        if stop.is_set():
            raise Stopped
    return call.result()


def run_concurrently[Item](
    function: Callable[[Item], object], items: Iterable[Item], max_threads: int
) -> None:
    """Call ``function`` for each item, in this thread and others.

    After an error no further call starts, and the first error is raised once all calls have ended.
    """
    remaining = deque(items)
    lock = threading.Lock()
    errors: list[Exception] = []

    def work() -> None:
        while True:
            with lock:
                if errors or not remaining:
                    return
                item = remaining.popleft()
            try:
                function(item)
            except Exception as error:  # noqa: BLE001 - raised in the caller's thread
                errors.append(error)

    helpers = [call_in_thread(work, "transfer") for _ in range(1, min(max_threads, len(remaining)))]
    work()
    for helper in helpers:
        helper.result()
    if errors:
        raise errors[0]
