"""``GET /metrics``: the whole in numbers, as a judicator tells it, and what this gateway has answered.

Each process of uWSGI counts in files under ``PROMETHEUS_MULTIPROC_DIR``, and any of them adds them up.
"""

from __future__ import annotations

from collections import Counter as Multiset
from collections.abc import Sequence

from flask import Blueprint, Response, request

from accord.core.lifecycle.status import Status
from accord.core.model.errors import AccordError
from accord.core.scheduling.executor import ExecutorState
from accord.gateway.api.cluster import needs_seen
from accord.gateway.extension import current_extensions
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.middleware import answered
from accord.metrics import catalog
from accord.metrics.catalog import Sample
from accord.metrics.endpoint import Samples, Together, page
from accord.ports.judicator import Figures, Judicator, Pong, Server

blueprint = Blueprint("metrics", __name__)


@blueprint.get("/metrics")
def show() -> Response:
    """Tell Prometheus."""
    caller().need_machines()
    judicator = gateway().judicator
    found = Together(Samples(lambda: of_the_whole(judicator)), answered().all)
    body, kind = page(found, request.headers.get("Accept", ""))
    return Response(body, content_type=kind)


def of_the_whole(judicator: Judicator) -> list[Sample]:
    """Return the figures of the platform. If no judicator answers, the only figure says so."""
    try:
        figures, judicators = judicator.figures(), judicator.judicators()
        servers = judicator.servers()
        of_apps = [sample for app in current_extensions() for sample in app.metrics()]
    except AccordError:
        return [Sample(catalog.JUDICATOR_REACHABLE, 0)]
    return [
        Sample(catalog.JUDICATOR_REACHABLE, 1),
        *_of_figures(figures),
        *_of_judicators(judicators),
        *(sample for server in servers for sample in _of_server(server)),
        *of_apps,
    ]


def _of_figures(figures: Figures) -> list[Sample]:
    tasks, executors = figures.tasks, figures.executors
    return [
        *(Sample(catalog.TASKS, tasks.get(s, 0), (s,)) for s in Status if s != Status.COMPILING),
        *(
            Sample(catalog.QUEUE, number, (needs,))
            for needs, number in needs_seen(figures.waiting).items()
        ),
        *(Sample(catalog.EXECUTORS, executors.get(s, 0), (s,)) for s in ExecutorState),
        Sample(catalog.SLOTS, figures.slots),
        Sample(catalog.STALLED, figures.stalled),
    ]


def _of_judicators(judicators: Sequence[Pong]) -> list[Sample]:
    states = Multiset("silent" if pong.trouble else "working" for pong in judicators)
    leaders = [pong for pong in judicators if pong.leader and not pong.trouble]
    terms = [pong.term for pong in leaders if pong.term is not None]
    return [
        *(Sample(catalog.JUDICATORS, states[s], (s,)) for s in ("working", "silent")),
        Sample(catalog.LEADERS, len(leaders)),
        *(Sample(catalog.TERM, max(terms)) for _ in terms[:1]),
        *(
            Sample(metric, size, (pong.name,))
            for pong in judicators
            for metric, size in (
                (catalog.DISK_FREE, pong.disk_free),
                (catalog.DISK_SIZE, pong.disk_size),
            )
            if size is not None
        ),
    ]


def _of_server(server: Server) -> list[Sample]:
    member = server.name or server.address
    found = [Sample(catalog.MEMBER_UP, server.works, (server.kind, member))]
    if server.lag is not None:
        lag = catalog.MONGODB_LAG if server.kind == "mongodb" else catalog.ETCD_LAG
        found.append(Sample(lag, server.lag, (member,)))
    return found
