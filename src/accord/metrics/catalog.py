"""Every metric that Accord offers to Prometheus, described once; the reference is made from these texts."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec

from accord.core.model.limits import MIB
from accord.core.scheduling.matching import RequirementClass

CLASSES = 50
"""The highest number of different needs. Tasks with other needs count as ``OTHER``."""
OTHER = "other"


class MetricKind(enum.StrEnum):
    """Prometheus' name of the type."""

    GAUGE = "gauge"
    """Goes up and down."""
    COUNTER = "counter"
    """Only rises, and begins at 0 with its process."""
    HISTOGRAM = "histogram"
    """Counts of values below each bound, with their sum and number."""


class MetricSource(enum.StrEnum):
    """The services that offer a metric."""

    GATEWAY = "gateway"
    JUDICATOR = "judicator"
    EXECUTOR = "executor"


class Metric(msgspec.Struct, frozen=True, kw_only=True):
    """One metric."""

    name: str
    kind: MetricKind = MetricKind.GAUGE
    source: MetricSource
    help: str
    """The meaning of a value, in a sentence, with its unit if the name has none."""
    labels: tuple[str, ...] = ()
    bounds: tuple[float, ...] = ()
    """The upper bounds of a histogram in rising order. There is one more bucket above the last one."""


def _of(source: MetricSource) -> Callable[..., Metric]:
    """Return what describes a metric of that service. Names follow Prometheus, so they tell the kind."""

    def describe(name: str, text: str, *labels: str, bounds: tuple[float, ...] = ()) -> Metric:
        counter = MetricKind.COUNTER if name.endswith("_total") else MetricKind.GAUGE
        kind = MetricKind.HISTOGRAM if bounds else counter
        return Metric(name=name, kind=kind, source=source, help=text, labels=labels, bounds=bounds)

    return describe


_gateway, _judicator, _executor = map(_of, MetricSource)


class Sample(NamedTuple):
    """A value of a metric, for one set of labels."""

    metric: Metric
    value: float
    """The sum, if the metric is a histogram."""
    labels: tuple[str, ...] = ()
    buckets: tuple[int, ...] = ()
    """The number of values in each bucket of a histogram, with the one above the last bound."""


_CALLS = (0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0)
"""Seconds of a call: from a read in memory to a call during a fail-over."""
_RUNS = (0.01, 0.1, 1.0, 10.0, 60.0, 600.0, 3600.0)
"""Seconds of a program's run or of its wait."""

# -- of the whole, by any gateway -----------------------------------------------------------------

JUDICATOR_REACHABLE = _gateway(
    "accord_judicator_reachable",
    "1 if this gateway reaches a working judicator, else 0. If it is 0, the metrics of the "
    "platform are missing.",
)
TASKS = _gateway(
    "accord_tasks",
    "Stored tasks by status. Tasks that are being compiled count as `running`.",
    "status",
)
QUEUE = _gateway(
    "accord_queue_tasks",
    "Waiting tasks by what they need of an executor, such as `python 1GiB +gpu`. If there are "
    "more than 50 different needs, the rarest are `other`. At most 500 queues are counted. Each"
    " user has one queue for each need and priority. Only administrators see tags that no "
    "executor has; for others they are `unknown`.",
    "needs",
)
EXECUTORS = _gateway("accord_executors", "Known executors by state.", "state")
STALLED = _gateway(
    "accord_stalled_executors",
    "Online executors that have been idle for at least a minute, although tasks wait that they "
    "can run.",
)
POOL_WANTED = _gateway(
    "accord_pool_wanted_executors",
    "The number of executors that the pool should have for the waiting and running tasks.",
    "pool",
)
POOL_FAILING = _gateway(
    "accord_pool_failing",
    "1 if the scaler of the pool fails to start or stop executors, else 0.",
    "pool",
)
SLOTS = _gateway("accord_slots", "Slots of all online executors.")
JUDICATORS = _gateway(
    "accord_judicators",
    "Judicators by state: `working`, or `silent` if they do not answer.",
    "state",
)
LEADERS = _gateway(
    "accord_leaders",
    "The number of leaders. It is always 1, except for some seconds when the leader changes.",
)
TERM = _gateway(
    "accord_leader_term",
    "The number of the leader's term. It rises with each new leader. It is missing if there is "
    "no leader.",
)
DISK_FREE = _gateway(
    "accord_judicator_disk_free_bytes",
    "Free space on the disk with the judicator's data, which include those of MongoDB and etcd.",
    "judicator",
)
DISK_SIZE = _gateway("accord_judicator_disk_size_bytes", "The size of this disk.", "judicator")
MEMBER_UP = _gateway(
    "accord_member_up", "1 if the member of etcd or MongoDB works, else 0.", "kind", "member"
)
MONGODB_LAG = _gateway(
    "accord_mongodb_lag_seconds", "How far the member of MongoDB is behind the primary.", "member"
)
ETCD_LAG = _gateway(
    "accord_etcd_lag_entries",
    "How many log entries the member of etcd is behind the newest one.",
    "member",
)

# -- of a gateway itself --------------------------------------------------------------------------

HTTP_REQUESTS = _gateway(
    "accord_http_requests_total", "Answered requests by method and HTTP status.", "method", "status"
)
HTTP_SECONDS = _gateway(
    "accord_http_request_duration_seconds",
    "Time from a request to the start of its answer, by route. Requests with `wait` are not "
    "counted. For `/execute`, this is mostly the time of the program.",
    "route",
    bounds=_CALLS,
)

# -- of a judicator -------------------------------------------------------------------------------

LEADS = _judicator("accord_judicator_leads", "1 if this judicator is the leader, else 0.")
CLOCK_OFFSET = _judicator(
    "accord_judicator_clock_offset_seconds",
    "How far the clock of this machine is ahead of the time in the store.",
)
CLAIMS = _judicator("accord_claims_total", "Replicas that were sent to executors.")
WAIT = _judicator(
    "accord_replica_wait_seconds", "How long replicas waited for an executor.", bounds=_RUNS
)
RUN = _judicator(
    "accord_replica_run_seconds",
    "How long programs ran, with the compile step, as reported by executors.",
    bounds=_RUNS,
)
REPLICAS = _judicator("accord_replicas_total", "Replicas that ended, by outcome.", "outcome")
FAILURES = _judicator(
    "accord_replica_failures_total",
    "Replicas that failed because of the platform, by class of the error.",
    "error_class",
)
STORE_SECONDS = _judicator(
    "accord_store_duration_seconds",
    "How long calls of the store took. `apply` and `add` end when the change is safe on disk.",
    "operation",
    bounds=_CALLS,
)
RPC_SECONDS = _judicator(
    "accord_rpc_duration_seconds",
    "How long calls of executors and gateways took, without the time that they waited for new "
    "tasks. Other calls that ask to wait are not counted.",
    "method",
    bounds=_CALLS,
)
DUTY_FAILURES = _judicator(
    "accord_duty_failures_total",
    "Runs of background jobs that failed, by job. They are repeated.",
    "duty",
)

# -- of an executor -------------------------------------------------------------------------------

CONNECTED = _executor("accord_executor_connected", "1 if a judicator knows this executor, else 0.")
EXECUTOR_SLOTS = _executor(
    "accord_executor_slots",
    "Usable slots. If a box cannot be emptied, its slot is not used until the executor restarts.",
)
HELD = _executor(
    "accord_executor_replicas",
    "Replicas on this executor: `waiting` for a slot, `running`, or `undelivered` if no "
    "judicator has stored the result yet.",
    "state",
)
BUSY = _executor(
    "accord_executor_run_seconds",
    "How long replicas used their slots: inputs, box, compile step, run and checks.",
    bounds=_RUNS,
)
VERDICTS = _executor(
    "accord_executor_verdicts_total", "Replicas that ran here, by verdict.", "verdict"
)
BOX_FAILURES = _executor(
    "accord_executor_failures_total",
    "Replicas that could not run here, by class of the error.",
    "error_class",
)

EXECUTOR_DISK_FREE = _executor(
    "accord_executor_disk_free_bytes",
    "Free space on the disk with this executor's inputs and results that are not stored yet.",
)
EXECUTOR_DISK_SIZE = _executor("accord_executor_disk_size_bytes", "The size of this disk.")

METRICS: tuple[Metric, ...] = tuple(v for v in list(globals().values()) if isinstance(v, Metric))
"""All of them, by source."""


LOW = 0.1
"""The part of a disk that should stay free. Databases need this space to clean up."""


def is_low(free: int | None, size: int | None) -> bool:
    """Return whether a disk is nearly full; False if that is unknown.

    >>> is_low(5, 100), is_low(10, 100), is_low(None, None)
    (True, False, False)
    """
    return free is not None and size is not None and free < LOW * size


def told(needs: RequirementClass) -> str:
    """Return what a class of tasks needs, for a person, without the executors that it must not go to.

    >>> told(RequirementClass(language="python", version="3.12", memory=512 * MIB, tags=("gpu",)))
    'python@3.12 +gpu'
    >>> told(RequirementClass(memory=2048 * MIB, cpus=4, network=True))
    'any 4cpu 2GiB +network'
    """
    words = [needs.language or "any"]
    if needs.version:
        words[0] += f"@{needs.version}"
    if needs.cpus > 1:
        words.append(f"{needs.cpus}cpu")
    if needs.memory > 512 * MIB:
        words.append(f"{needs.memory // (1024 * MIB)}GiB")
    extra = [*needs.tags, *(["network"] if needs.network else []), needs.isolation, needs.platform]
    return " ".join([*words, *(f"+{word}" for word in extra if word)])


def gathered(queues: Iterable[tuple[RequirementClass, int]], most: int = CLASSES) -> dict[str, int]:
    """Return the number of waiting tasks by what they need: the longest queues, and the others together.

    >>> queues = [(RequirementClass(language=name), n) for name, n in (("c", 1), ("d", 3), ("e", 2))]
    >>> gathered(queues), gathered(queues, most=1)
    ({'d': 3, 'e': 2, 'c': 1}, {'d': 3, 'other': 3})
    """
    sums: dict[str, int] = {}
    for needs, number in queues:
        name = told(needs)
        sums[name] = sums.get(name, 0) + number
    ranked = sorted(sums.items(), key=lambda item: -item[1])
    found, rest = dict(ranked[:most]), sum(number for _, number in ranked[most:])
    return found | {OTHER: rest} if rest else found
