"""Time and chance of this machine, which nothing else reads, and threads that repeat a step."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import UTC, datetime
from typing import TypeVar

from accord import logs
from accord.core.model.failures import doubled
from accord.core.model.ids import BatchId, TaskId, TokenId, ulid
from accord.ports.clock import Clock

_Asked = TypeVar("_Asked")
_Answer = TypeVar("_Answer")
_MIN_POLL_SECONDS, _MAX_POLL_SECONDS = 0.02, 0.2
"""Bounds of the pause in ``until``. It grows with the time waited, since some polls are expensive."""
_OF_MEMBERS = 35
"""Bits of an id in which the tasks of a batch differ (``core.model.ids.member``)."""


class SystemClock:
    """The clock of this machine (port ``Clock``)."""

    def now(self) -> float:
        """Return seconds since the epoch; may jump when the machine's clock is set."""
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    def wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        """Wait on a held condition. False where time ran out."""
        return condition.wait(timeout)

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        """Wait for an event. Whether it is set."""
        return event.wait(timeout)


class SystemIds:
    """Names made of time and the kernel's randomness (port ``Ids``)."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0
        self._last_batch = 0

    def task(self, now: float) -> TaskId:
        """Return a new ULID, greater than all before it of this process."""
        fresh = (int(now * 1000) << 80) | secrets.randbits(80)
        with self._lock:
            self._last = max(fresh, self._last + 1)
            value = self._last
        return TaskId(ulid(value))

    def batch(self, now: float) -> BatchId:
        """Return a new ULID that begins otherwise than those of all other batches."""
        fresh = (int(now * 1000) << 80) | secrets.randbits(80)
        with self._lock:
            self._last_batch = max(fresh, self._last_batch + (1 << _OF_MEMBERS))
            value = self._last_batch
        return BatchId(ulid(value))

    def random(self) -> str:
        """Return 128 random bits, as text."""
        return secrets.token_hex(16)

    def token(self) -> tuple[TokenId, str]:
        """Return a token's id (64 random bits) and its secret (256 random bits, safe in a URL)."""
        return TokenId(secrets.token_hex(8)), secrets.token_urlsafe(32)

    def jitter(self) -> float:
        """Return a random number from 0 up to 1, 53 bits of it."""
        return secrets.randbits(53) / (1 << 53)


def ask_all(
    ask: Callable[[_Asked], _Answer], those: Sequence[_Asked], patience: float
) -> list[_Answer | None]:
    """Ask all at once, and return their answers; None for each that takes longer than ``patience`` seconds.

    Looking up the name of a machine that is gone has no time limit of its own, and cannot be stopped.
    """
    threads = ThreadPoolExecutor(max_workers=max(1, len(those)), thread_name_prefix="ask")
    try:
        asked = [threads.submit(ask, one) for one in those]
        wait(asked, patience)
        return [one.result() if one.done() else None for one in asked]
    finally:
        threads.shutdown(wait=False)


FIRST_PAUSE = 0.1
LONGEST_PAUSE = 5.0
"""Seconds between two attempts of a step that fails: the first pause, doubled up to the longest."""

_log = logs.get("loop")


class Loop:
    """A thread that repeats a step, which returns the seconds until the next one. Errors are logged."""

    def __init__(self, name: str, step: Callable[[], float], clock: Clock) -> None:
        self.name = name
        self.passes = 0
        self.failures = 0
        self._step = step
        self._clock = clock
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self._kicked = False

    def start(self) -> None:
        with self._changed:
            if self._thread is None and not self._stopped:
                self._thread = threading.Thread(target=self._run, name=self.name, daemon=True)
                self._thread.start()

    def stop(self) -> None:
        with self._changed:
            self._stopped = True
            self._changed.notify_all()
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def kick(self) -> None:
        """Let the next step begin at once."""
        with self._changed:
            self._kicked = True
            self._changed.notify_all()

    def _run(self) -> None:
        failed = 0
        while not self._stopped:
            try:
                pause = self._step()
                self.passes += 1
                failed = 0
            except Exception as error:  # noqa: BLE001  # the one supervised place: see the module
                self.failures += 1
                failed += 1
                pause = doubled(failed, FIRST_PAUSE, LONGEST_PAUSE)
                self._complain(error, pause)
            self._pause(pause)

    def _complain(self, error: Exception, pause: float) -> None:
        extra = {"action": "step_failed", "loop": self.name, "pause": pause}
        _log.warning("A step failed and will be repeated", extra=extra, exc_info=error)

    def _pause(self, seconds: float) -> None:
        with self._changed:
            if seconds > 0 and not self._kicked and not self._stopped:
                self._clock.wait(self._changed, seconds)
            self._kicked = False


def format_timestamp(seconds: float) -> str:
    """Format seconds since the epoch as ISO 8601 in UTC, to the second.

    >>> format_timestamp(1_700_000_000.25)
    '2023-11-14T22:13:20+00:00'
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")


def until(
    question: Callable[[], _Answer | None],
    seconds: float = 20.0,
    what: str = "",
    clock: Clock = SystemClock(),
) -> _Answer:
    """Return the first true answer. Raises TimeoutError where none came in time; ``what`` was waited for."""
    began = clock.monotonic()
    while True:
        answer = question()
        if answer:
            return answer
        waited = clock.monotonic() - began
        if waited >= seconds:
            raise TimeoutError(f"not within {seconds:g} s: {what or question}")
        pause = min(max(_MIN_POLL_SECONDS, waited / 20), _MAX_POLL_SECONDS)
        clock.wait_event(threading.Event(), pause)
