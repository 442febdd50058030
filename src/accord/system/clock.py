"""The system clock and random IDs, plus helpers for polling and background loops.

No other module reads the machine's time or randomness directly.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextvars import copy_context
from datetime import UTC, datetime
from functools import partial

from accord.core.model.backoff import exponential_delay
from accord.core.model.ids import BatchId, TaskId, TokenId, encode_ulid
from accord.ports.clock import Clock
from accord.system import logs

_MIN_POLL_SECONDS = 0.02
_MAX_POLL_SECONDS = 0.2
"""The bounds of the polling interval, which grows with the time waited, since some polls are expensive."""
_BATCH_MEMBER_BITS = 35
"""The low bits of an ID, which distinguish the tasks of a batch."""


class SystemClock:
    """The ``Clock`` implementation that uses real time."""

    def now(self) -> float:
        """Return seconds since the epoch; may jump when the machine's clock is set."""
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(max(0.0, seconds))

    def wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        """Wait on a condition whose lock is held. Return False on timeout."""
        return condition.wait(timeout)

    def wait_event(self, event: threading.Event, timeout: float | None) -> bool:
        """Wait for an event, and return whether it is set."""
        return event.wait(timeout)


class SystemIds:
    """Generates IDs from the time and the kernel's randomness. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last_task = 0
        self._last_batch = 0

    def new_task_id(self, now: float) -> TaskId:
        """Return a new ULID, greater than all earlier task IDs from this process."""
        candidate = (int(now * 1000) << 80) | secrets.randbits(80)
        with self._lock:
            self._last_task = max(candidate, self._last_task + 1)
            value = self._last_task
        return TaskId(encode_ulid(value))

    def new_batch_id(self, now: float) -> BatchId:
        """Return a new ULID whose prefix differs from that of every other batch."""
        candidate = (int(now * 1000) << 80) | secrets.randbits(80)
        with self._lock:
            self._last_batch = max(candidate, self._last_batch + (1 << _BATCH_MEMBER_BITS))
            value = self._last_batch
        return BatchId(encode_ulid(value))

    def random_string(self) -> str:
        """Return 128 random bits in hex."""
        return secrets.token_hex(16)

    def new_token(self) -> tuple[TokenId, str]:
        """Return a token's id (64 random bits) and its secret (256 random bits, safe in a URL)."""
        secret = secrets.token_urlsafe(32)
        while secret.startswith("-"):  # a spreadsheet would read it as a formula
            secret = secrets.token_urlsafe(32)
        return TokenId(secrets.token_hex(8)), secret

    def jitter(self) -> float:
        """Return a random number in [0, 1) with 53 bits of precision."""
        return secrets.randbits(53) / (1 << 53)


def map_with_timeout[Item, T](
    function: Callable[[Item], T], items: Sequence[Item], timeout: float
) -> list[T | None]:
    """Call ``function`` on all items concurrently. A call that exceeds ``timeout`` seconds yields None.

    Such calls are abandoned, not stopped: a DNS lookup for a vanished host has no timeout and cannot be
    interrupted.
    """
    futures = [call_in_thread(partial(function, item)) for item in items]
    wait(futures, timeout)
    return [future.result() if future.done() else None for future in futures]


def call_in_thread[T](function: Callable[[], T], name: str = "ask") -> Future[T]:
    """Call ``function`` in a new thread. Unlike a pool's thread, it does not delay the process's exit."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001  # raised to whoever asks for the result
            future.set_exception(error)

    threading.Thread(target=copy_context().run, args=(run,), name=name, daemon=True).start()
    return future


INITIAL_BACKOFF_SECONDS = 0.1
MAX_LOOP_BACKOFF_SECONDS = 5.0

_log = logs.get_logger("loop")


class BackgroundLoop:
    """A thread that repeatedly calls ``step``, which returns the seconds until the next call.

    Exceptions are logged, and the step is retried with exponential backoff.
    """

    def __init__(self, name: str, step: Callable[[], float], clock: Clock) -> None:
        self.name = name
        self.passes = 0
        self.failures = 0
        self._step = step
        self._clock = clock
        self._condition = threading.Condition()
        self._thread: threading.Thread | None = None
        self._stopped = False
        self._wake_requested = False

    def start(self) -> None:
        with self._condition:
            if self._thread is None and not self._stopped:
                self._thread = threading.Thread(target=self._run, name=self.name, daemon=True)
                self._thread.start()

    def stop(self) -> None:
        with self._condition:
            self._stopped = True
            self._condition.notify_all()
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def wake(self) -> None:
        """Run the next step immediately."""
        with self._condition:
            self._wake_requested = True
            self._condition.notify_all()

    def _run(self) -> None:
        consecutive_failures = 0
        while not self._stopped:
            try:
                pause = self._step()
                self.passes += 1
                consecutive_failures = 0
            except Exception as error:  # noqa: BLE001  # the loop must survive any failed step
                self.failures += 1
                consecutive_failures += 1
                pause = exponential_delay(
                    consecutive_failures, INITIAL_BACKOFF_SECONDS, MAX_LOOP_BACKOFF_SECONDS
                )
                self._log_failure(error, pause)
            self._sleep(pause)

    def _log_failure(self, error: Exception, pause: float) -> None:
        extra = {"action": "step_failed", "loop": self.name, "retry_delay": pause}
        _log.warning("A step failed and will be repeated", extra=extra, exc_info=error)

    def _sleep(self, seconds: float) -> None:
        with self._condition:
            if seconds > 0 and not self._wake_requested and not self._stopped:
                self._clock.wait(self._condition, seconds)
            self._wake_requested = False


def format_timestamp(seconds: float) -> str:
    """Format seconds since the epoch as ISO 8601 in UTC, to the second.

    >>> format_timestamp(1_700_000_000.25)
    '2023-11-14T22:13:20+00:00'
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")


def poll_until[T](
    probe: Callable[[], T | None],
    seconds: float = 20.0,
    description: str = "",
    clock: Clock = SystemClock(),
) -> T:
    """Call ``probe`` until it returns a truthy value, and return that.

    Raises TimeoutError, mentioning ``description``, after ``seconds``.
    """
    started = clock.monotonic()
    while True:
        result = probe()
        if result:
            return result
        waited = clock.monotonic() - started
        if waited >= seconds:
            raise TimeoutError(f"not within {seconds:g} s: {description or probe}")
        pause = min(max(_MIN_POLL_SECONDS, waited / 20), _MAX_POLL_SECONDS)
        clock.sleep(pause)
