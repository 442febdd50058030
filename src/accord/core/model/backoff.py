"""Computes the growing delays between attempts."""

from __future__ import annotations

from collections.abc import Callable

from accord.core.model.policy import Policy

MAX_RETRY_DELAY_SECONDS = 60.0
"""Caps the backoff between attempts, unless a task's retry rule sets ``max_delay``."""


HANDBACKS_BEFORE_BACKOFF = 3


def exponential_delay(count: int, initial: float, maximum: float) -> float:
    """Return the delay in seconds after ``count`` failures: ``initial``, then doubling up to ``maximum``.

    >>> [exponential_delay(n, 1.0, 5.0) for n in range(5)]
    [0.0, 1.0, 2.0, 4.0, 5.0]
    """
    if count == 0:
        return 0.0
    doublings = min(count - 1, 64)  # avoids float overflow; the cap applies long before
    return min(maximum, initial * 2.0**doublings)


def delay_after_failures(count: int, policy: Policy) -> float:
    """Return the delay in seconds after ``count`` failed attempts."""
    return exponential_delay(count, policy.initial_retry_delay, MAX_RETRY_DELAY_SECONDS)


def delay_after_handbacks(count: int, policy: Policy) -> float:
    """Return the delay in seconds after executors returned a task unstarted ``count`` times in a
    row.

    >>> [delay_after_handbacks(n, Policy(initial_retry_delay=1.0)) for n in range(6)]
    [0.0, 0.0, 0.0, 1.0, 2.0, 4.0]
    """
    return delay_after_failures(max(0, count - HANDBACKS_BEFORE_BACKOFF + 1), policy)


class Backoff:
    """Exponential backoff with jitter, so that machines that failed together do not retry together."""

    def __init__(
        self, jitter: Callable[[], float], initial: float = 0.1, maximum: float = 3.0
    ) -> None:
        self._jitter = jitter
        self._initial = initial
        self._maximum = maximum
        self._failures = 0

    def next(self) -> float:
        """Return the next delay in seconds."""
        self._failures += 1
        ceiling = exponential_delay(self._failures, self._initial, self._maximum)
        return ceiling * (0.5 + 0.5 * self._jitter())

    def reset(self) -> None:
        """Return to the initial delay, after a success."""
        self._failures = 0
