"""Definitions of all Prometheus metrics. The metrics reference is generated from their help texts."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from accord.core.model.limits import MIB
from accord.core.scheduling.matching import RequirementClass

MAX_REQUIREMENT_LABELS = 50
"""Limits the cardinality of the ``requirements`` label. Further requirement classes (combinations of
language, resources and tags that tasks need) are counted together.
"""
OVERFLOW_LABEL = "other"


class MetricKind(enum.StrEnum):
    """A Prometheus metric type."""

    GAUGE = "gauge"
    """A value that goes up and down."""
    COUNTER = "counter"
    """A value that only increases, and resets to 0 when the process restarts."""
    HISTOGRAM = "histogram"
    """Observations counted in buckets, with their sum and count."""


class MetricSource(enum.StrEnum):
    """The service that exports a metric."""

    GATEWAY = "gateway"
    JUDICATOR = "judicator"
    EXECUTOR = "executor"


class Metric(msgspec.Struct, frozen=True, kw_only=True):
    """The definition of a metric."""

    name: str
    kind: MetricKind = MetricKind.GAUGE
    source: MetricSource
    help: str
    """The meaning of a value, in a sentence, with its unit if the name has none."""
    labels: tuple[str, ...] = ()
    bounds: tuple[float, ...] = ()
    """A histogram's upper bucket bounds, ascending. The +Inf bucket is implicit."""


def _metric_factory(source: MetricSource) -> Callable[..., Metric]:
    """Return a function that defines a service's metrics, inferring the type from the name and bounds."""

    def define(name: str, help_text: str, *labels: str, bounds: tuple[float, ...] = ()) -> Metric:
        scalar_kind = MetricKind.COUNTER if name.endswith("_total") else MetricKind.GAUGE
        kind = MetricKind.HISTOGRAM if bounds else scalar_kind
        return Metric(
            name=name, kind=kind, source=source, help=help_text, labels=labels, bounds=bounds
        )

    return define


_gateway_metric, _judicator_metric, _executor_metric = map(_metric_factory, MetricSource)


class MetricSample(NamedTuple):
    """A value of a gauge or counter, for one set of labels."""

    metric: Metric
    value: float
    labels: tuple[str, ...] = ()


_CALL_BUCKETS_SECONDS = (0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0)
"""The histogram buckets for call durations, which range from an in-memory read to a call during
failover.
"""
_RUN_BUCKETS_SECONDS = (0.01, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0)
"""The histogram buckets for run times and queue waits."""

# -- cluster-wide, from any gateway ----------------------------------------------------------------

JUDICATOR_REACHABLE = _gateway_metric(
    "accord_judicator_reachable",
    "1 if this gateway reaches a working judicator, else 0. While it is 0, the cluster-wide metrics "
    "are missing.",
)
PROBLEM = _gateway_metric(
    "accord_problem",
    "1 while this [problem](../howto/administration/monitoring.md#is-it-working) affects users, else 0.",
    "problem",
)
TASKS = _gateway_metric(
    "accord_tasks",
    "Stored tasks by status. Tasks that are being compiled count as `running`. "
    "Only administrators get the statuses that are verdicts.",
    "status",
)
QUEUE_TASKS = _gateway_metric(
    "accord_queue_tasks",
    "Pending tasks by their requirements, such as `python 1GiB +gpu`. Beyond 50 distinct "
    "requirements, the rarest are counted as `other`. At most 500 queues are counted; each user has "
    "one queue per requirement and priority. Tags that no executor has are shown only to "
    "administrators, and as `unknown` to others.",
    "requirements",
)
EXECUTORS = _gateway_metric("accord_executors", "Known executors by state.", "state")
POOL_DESIRED_EXECUTORS = _gateway_metric(
    "accord_pool_desired_executors",
    "The desired number of executors in the pool, given the pending and running tasks.",
    "pool",
)
POOL_FAILING = _gateway_metric(
    "accord_pool_failing",
    "1 if the scaler of the pool fails to start or stop executors, else 0.",
    "pool",
)
WORKSPACES = _gateway_metric(
    "accord_workspaces", "Workspaces that are running, idle, paused or lost.", "state"
)
WORKSPACE_MEMORY = _gateway_metric(
    "accord_workspace_memory_bytes", "Memory that the running workspaces reserve."
)
WORKSPACES_RESTARTED = _gateway_metric(
    "accord_workspaces_restarted", "Existing workspaces that have lost a sandbox at least once."
)
SLOTS = _gateway_metric("accord_slots", "Slots of all online executors.")
JUDICATORS = _gateway_metric(
    "accord_judicators",
    "Judicators by state: `healthy`, or `unreachable` if they do not respond.",
    "state",
)
LEADERS = _gateway_metric(
    "accord_leaders",
    "The number of leaders. It is always 1, except for some seconds when the leader changes.",
)
LEADER_TERM = _gateway_metric(
    "accord_leader_term",
    "The number of the leader's term. It rises with each new leader. It is missing if there is "
    "no leader.",
)
JUDICATOR_DISK_FREE = _gateway_metric(
    "accord_judicator_disk_free_bytes",
    "Free space on the disk with the judicator's data, which include those of MongoDB and etcd.",
    "judicator",
)
JUDICATOR_DISK_SIZE = _gateway_metric(
    "accord_judicator_disk_size_bytes", "The size of the judicator's data disk.", "judicator"
)
MEMBER_UP = _gateway_metric(
    "accord_member_up", "1 if the etcd or MongoDB member is healthy, else 0.", "kind", "member"
)
MONGODB_LAG = _gateway_metric(
    "accord_mongodb_lag_seconds", "How far the MongoDB member is behind the primary.", "member"
)
ETCD_LAG = _gateway_metric(
    "accord_etcd_lag_entries",
    "How many log entries the etcd member is behind the newest one.",
    "member",
)

# -- per gateway -----------------------------------------------------------------------------------

HTTP_REQUESTS = _gateway_metric(
    "accord_http_requests_total",
    "Completed requests by method and HTTP status.",
    "method",
    "status",
)
HTTP_SECONDS = _gateway_metric(
    "accord_http_request_duration_seconds",
    "Time from a request to the start of its response, by route. Requests with `wait` are not "
    "counted. For `/execute`, this is mostly the time of the program.",
    "route",
    bounds=_CALL_BUCKETS_SECONDS,
)

# -- per judicator ---------------------------------------------------------------------------------

IS_LEADER = _judicator_metric(
    "accord_judicator_is_leader", "1 if this judicator is the leader, else 0."
)
CLOCK_OFFSET = _judicator_metric(
    "accord_judicator_clock_offset_seconds",
    "How far the clock of this machine is ahead of the time in the store.",
)
CLAIMS = _judicator_metric("accord_claims_total", "Replicas that were sent to executors.")
REPLICA_WAIT_SECONDS = _judicator_metric(
    "accord_replica_wait_seconds",
    "How long replicas waited for an executor.",
    bounds=_RUN_BUCKETS_SECONDS,
)
REPLICA_RUN_SECONDS = _judicator_metric(
    "accord_replica_run_seconds",
    "How long programs ran, with the compile step, as reported by executors.",
    bounds=_RUN_BUCKETS_SECONDS,
)
REPLICAS = _judicator_metric("accord_replicas_total", "Replicas that ended, by outcome.", "outcome")
REPLICA_FAILURES = _judicator_metric(
    "accord_replica_failures_total",
    "Replicas that failed because of an infrastructure error, by error class.",
    "error_class",
)
STORE_SECONDS = _judicator_metric(
    "accord_store_duration_seconds",
    "Duration of store operations. `commit` includes making the change durable.",
    "operation",
    bounds=_CALL_BUCKETS_SECONDS,
)
RPC_SECONDS = _judicator_metric(
    "accord_rpc_duration_seconds",
    "Duration of RPCs from executors and gateways, excluding time spent waiting for new tasks. Other "
    "long polls are not counted.",
    "method",
    bounds=_CALL_BUCKETS_SECONDS,
)
PERIODIC_JOB_FAILURES = _judicator_metric(
    "accord_periodic_job_failures_total",
    "Failed runs of periodic jobs, by job. Failed runs are retried.",
    "job_name",
)

# -- per executor ----------------------------------------------------------------------------------

EXECUTOR_CONNECTED = _executor_metric(
    "accord_executor_connected", "1 if a judicator knows this executor, else 0."
)
EXECUTOR_SLOTS = _executor_metric(
    "accord_executor_slots",
    "Usable slots. If a sandbox cannot be cleaned, its slot is unused until the executor restarts.",
)
EXECUTOR_REPLICAS = _executor_metric(
    "accord_executor_replicas",
    "Replicas on this executor: `pending` (no slot yet), `running`, or `undelivered` if no "
    "judicator has stored the result yet.",
    "state",
)
EXECUTOR_RUN_SECONDS = _executor_metric(
    "accord_executor_run_seconds",
    "How long replicas used their slots: inputs, sandbox, compile step, run and checks.",
    bounds=_RUN_BUCKETS_SECONDS,
)
EXECUTOR_VERDICTS = _executor_metric(
    "accord_executor_verdicts_total",
    "Replicas that ran here, by verdict. That of a submission to a problem is `hidden`.",
    "verdict",
)
EXECUTOR_FAILURES = _executor_metric(
    "accord_executor_failures_total",
    "Replicas that could not run here, by error class.",
    "error_class",
)

EXECUTOR_DISK_FREE = _executor_metric(
    "accord_executor_disk_free_bytes",
    "Free space on the disk with this executor's inputs and results that are not stored yet.",
)
EXECUTOR_DISK_SIZE = _executor_metric(
    "accord_executor_disk_size_bytes", "The size of the executor's data disk."
)

METRICS: tuple[Metric, ...] = tuple(v for v in list(globals().values()) if isinstance(v, Metric))
"""All metrics, grouped by source."""


MIN_FREE_DISK_FRACTION = 0.1
"""The fraction of a disk that should stay free, because databases need space to clean up."""


def is_disk_low(free: int | None, size: int | None) -> bool:
    """Return whether a disk is nearly full; False if that is unknown.

    >>> is_disk_low(5, 100), is_disk_low(10, 100), is_disk_low(None, None)
    (True, False, False)
    """
    return free is not None and size is not None and free < MIN_FREE_DISK_FRACTION * size


def format_requirements(requirements: RequirementClass) -> str:
    """Format a requirement class for display, omitting its excluded executors.

    >>> format_requirements(
    ...     RequirementClass(language="python", version="3.12", memory=512 * MIB, tags=("gpu",))
    ... )
    'python@3.12 +gpu'
    >>> format_requirements(RequirementClass(memory=2048 * MIB, cpus=4, network=True))
    'any 4cpu 2GiB +network'
    """
    words = [requirements.language or "any"]
    if requirements.version:
        words[0] += f"@{requirements.version}"
    if requirements.pool:
        words.append(f"pool:{requirements.pool}")
    if requirements.cpus > 1:
        words.append(f"{requirements.cpus}cpu")
    if requirements.memory > 512 * MIB:
        words.append(f"{requirements.memory // (1024 * MIB)}GiB")
    extra = [
        *requirements.tags,
        *(["network"] if requirements.network else []),
        *([f"image:{requirements.image_architecture}"] if requirements.image_architecture else []),
        requirements.isolation,
        requirements.platform,
    ]
    return " ".join([*words, *(f"+{word}" for word in extra if word)])


def count_by_requirements(
    queues: Iterable[tuple[RequirementClass, int]], max_labels: int = MAX_REQUIREMENT_LABELS
) -> dict[str, int]:
    """Sum pending tasks by formatted requirements, merging all but the ``max_labels`` largest sums.

    >>> queues = [(RequirementClass(language=name), n) for name, n in (("c", 1), ("d", 3), ("e", 2))]
    >>> count_by_requirements(queues), count_by_requirements(queues, max_labels=1)
    ({'d': 3, 'e': 2, 'c': 1}, {'d': 3, 'other': 3})
    """
    totals: dict[str, int] = {}
    for requirements, count in queues:
        name = format_requirements(requirements)
        totals[name] = totals.get(name, 0) + count
    ranked = sorted(totals.items(), key=lambda item: -item[1])
    largest = dict(ranked[:max_labels])
    overflow = sum(count for _, count in ranked[max_labels:])
    return largest | {OVERFLOW_LABEL: overflow} if overflow else largest
