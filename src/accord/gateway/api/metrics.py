"""``GET /metrics``: cluster statistics from the scheduler (judicator), and this gateway's request metrics.

Each uWSGI process counts in files under ``PROMETHEUS_MULTIPROC_DIR``, and any process can sum them.
"""

from __future__ import annotations

from collections import Counter as Multiset
from collections.abc import Sequence

from flask import Blueprint, Response, request
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder

from accord.core.lifecycle.status import OPEN_STATUSES, Status
from accord.core.model.errors import AccordError
from accord.core.model.health import HEALTH_PROBLEM_SUMMARIES, is_outage
from accord.core.scheduling.executor import ExecutorState
from accord.gateway.api.cluster import redact_requirements
from accord.gateway.extension import current_extensions
from accord.gateway.http.auth import current_caller, current_services, is_token_required
from accord.gateway.http.middleware import request_metrics
from accord.gateway.http.status import current_members, current_problems
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample
from accord.metrics.counters import SampleCollector
from accord.ports.judicator import ClusterStats, Judicator, JudicatorStatus, ServerStatus

blueprint = Blueprint("metrics", __name__)


@blueprint.get("/metrics")
def show() -> Response:
    """Serve the metrics to Prometheus. ``?only=problems`` is cheap enough to scrape often."""
    problems = current_problems()
    registry = CollectorRegistry()
    codes = {problem.code for problem in problems}
    samples = [
        MetricSample(catalog.PROBLEM, code in codes, (code,)) for code in HEALTH_PROBLEM_SUMMARIES
    ]
    # The health problems need no token, because /api/v1/ready shows them to anyone.
    if request.args.get("only") != "problems":
        if is_outage(problems):  # no token can be checked now
            samples.append(MetricSample(catalog.JUDICATOR_REACHABLE, 0))
        else:
            current_caller().require_machine_access()
            samples += cluster_samples(current_services().judicator)
        if not (is_outage(problems) and is_token_required(current_services().settings.gateway)):
            registry.register(request_metrics().collector)
    registry.register(SampleCollector(lambda: samples))
    encode, content_type = choose_encoder(request.headers.get("Accept", ""))
    return Response(encode(registry), content_type=content_type)


def cluster_samples(judicator: Judicator) -> list[MetricSample]:
    """Return the cluster's samples. If no judicator responds, return only a sample that says so."""
    try:
        stats = judicator.cluster_stats()
        judicators, servers = current_members()
        app_samples = [sample for app in current_extensions() for sample in app.metrics()]
    except AccordError:
        return [MetricSample(catalog.JUDICATOR_REACHABLE, 0)]
    return [
        MetricSample(catalog.JUDICATOR_REACHABLE, 1),
        *_stats_samples(stats),
        *_judicator_samples(judicators),
        *(sample for server in servers for sample in _server_samples(server)),
        *app_samples,
    ]


def _stats_samples(stats: ClusterStats) -> list[MetricSample]:
    tasks = stats.tasks
    executors = stats.executors
    # Only administrators get counts by verdict. Others could watch them change, and so learn each
    # submission's verdict while a contest's scoreboard is frozen.
    shown = (
        {*Status} if current_caller().admin else {*OPEN_STATUSES, Status.FAILED, Status.CANCELLED}
    )
    return [
        *(
            MetricSample(catalog.TASKS, tasks.get(s, 0), (s,))
            for s in sorted(shown - {Status.COMPILING})
        ),
        *(
            MetricSample(catalog.QUEUE_TASKS, count, (needs,))
            for needs, count in redact_requirements(stats.pending).items()
        ),
        *(MetricSample(catalog.EXECUTORS, executors.get(s, 0), (s,)) for s in ExecutorState),
        MetricSample(catalog.SLOTS, stats.slots),
    ]


def _judicator_samples(judicators: Sequence[JudicatorStatus]) -> list[MetricSample]:
    states = Multiset("unreachable" if status.error else "healthy" for status in judicators)
    leaders = [status for status in judicators if status.leader and not status.error]
    terms = [status.term for status in leaders if status.term is not None]
    return [
        *(MetricSample(catalog.JUDICATORS, states[s], (s,)) for s in ("healthy", "unreachable")),
        MetricSample(catalog.LEADERS, len(leaders)),
        *(MetricSample(catalog.LEADER_TERM, max(terms)) for _ in terms[:1]),
        *(
            MetricSample(metric, size, (status.name,))
            for status in judicators
            for metric, size in (
                (catalog.JUDICATOR_DISK_FREE, status.disk_free),
                (catalog.JUDICATOR_DISK_SIZE, status.disk_size),
            )
            if size is not None
        ),
    ]


def _server_samples(server: ServerStatus) -> list[MetricSample]:
    member = server.name or server.address
    samples = [MetricSample(catalog.MEMBER_UP, server.healthy, (server.kind, member))]
    if server.lag is not None:
        lag_metric = catalog.MONGODB_LAG if server.kind == "mongodb" else catalog.ETCD_LAG
        samples.append(MetricSample(lag_metric, server.lag, (member,)))
    return samples
