"""Cluster-wide task policy. A submitter's per-task policy is ``spec.Redundancy``.

Rule numbers such as T11 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import msgspec


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for all tasks. Times are in seconds."""

    initial_retry_delay: float = 1.0
    """The delay before the first retry after an infrastructure failure. It doubles with each retry, up
    to 60 seconds.
    """
    retry_jitter: float = 0.0
    """The maximum random fraction added to each delay, so that failed tasks do not all retry at once."""
    grace: float = 60.0
    """Extra time for an executor to report the result, in addition to the limits of the task."""
    min_transfer_rate: int = 16 << 10
    """While an executor's downloads and uploads advance by this many bytes per second, the time that tasks
    wait for them does not count towards their deadlines. Slower transfers earn part of that time.
    """
    max_transfer_delay: float = 6 * 3600.0
    """The most seconds that downloads and uploads can add to the deadline of one replica."""
    unsendable_after: float = 3600.0
    """A task fails as unsendable if no executor can run it for this long."""
    anti_starvation_after: float = 600.0
    """After this time a low-priority task may run ahead of higher-priority ones. This applies to one task
    in 20. 0 disables it.
    """
    delete_delay: float = 30 * 86400.0
    """The large outputs of a course's tasks, and of replicas whose result was not accepted, are deleted after
    this time. Inputs and other accepted results stay.
    """
    purge_after: float = 0.0
    """A done task is deleted with its files after this time. 0 means never. Tasks in a batch are deleted
    only with the batch.
    """
    priority_on_over: int = 0
    """The priority boost for a replica that replaces another one (rule T11)."""
    priority_on_over_except_error: int = 0
    """The priority boost for a replacement replica, applied only if no replica of the task failed.
    Ignored if ``priority_on_over`` is set.
    """
    comparison_timeout: float = 600.0
    """The time limit for a comparison run."""
    comparison_attempts: int = 3
    """The maximum attempts at a comparison run. If all fail, the results count as different."""
    network_allowed: bool = False
    """Allow tasks to ask for the network. In a cluster, set it on judicators and gateways."""
