"""The administrator's decisions for all tasks; a submitter's are in ``task.Redundancy``."""

from __future__ import annotations

import msgspec


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for all tasks. Times are in seconds."""

    retry_first: float = 1.0
    """The pause before the second attempt after a failure of a machine. It doubles each time."""
    retry_most: float = 60.0
    """The longest pause between two attempts."""
    retry_jitter: float = 0.0
    """A random part that is added to each pause, so that failed tasks do not all return at the same
    moment."""
    grace: float = 60.0
    """Extra time for an executor to report the result, in addition to the limits of the task."""
    unsendable_after: float = 3600.0
    """A task fails as unsendable if no executor can run it for so long."""
    overtaken_for: float = 600.0
    """A task with a low priority gets a turn after this time, even if tasks with a higher priority wait.
    This holds for one task in 20. 0: it always waits."""
    delete_delay: float = 30 * 86400.0
    """The files of a done task are deleted after this time."""
    purge_after: float = 0.0
    """A done task is deleted after this time, when its files are deleted too (D2). 0: never. Tasks of a
    batch are deleted with their batch."""
    priority_on_over: int = 0
    """Replicas that replace another one get a priority that is higher by this number (T11)."""
    priority_on_over_except_error: int = 0
    """The same, but only if no replica of the task failed. No effect if ``priority_on_over`` is set."""
    judging_bound: float = 600.0
    """The time limit for a program that compares results."""
    judging_attempts: int = 3
    """The number of times that Accord tries to run a program that compares results. If all attempts fail, the
    results count as different."""
    network_allowed: bool = False
    """Allow tasks to ask for the network. Executors also need ``sandbox.network``."""
