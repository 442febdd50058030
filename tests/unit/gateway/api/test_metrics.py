"""``GET /metrics`` of a gateway."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from prometheus_client import generate_latest, values
from prometheus_client.parser import text_string_to_metric_families

from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.apps.autoscale.settings import PoolSettings
from accord.apps.workspaces.model import WorkspaceCounts
from accord.core.model.errors import Unavailable
from accord.core.model.health import HealthProblem
from accord.core.model.user import Role
from accord.entrypoints.gateway_apps import APPS
from accord.gateway.app import make_app
from accord.gateway.http.middleware import METRICS_DIR_VARIABLE, request_metrics
from accord.metrics.catalog import METRICS, MetricKind, MetricSource
from accord.ports.calls import Channel, RemoteCall
from accord.ports.judicator import ClusterStats, JudicatorStatus, ServerStatus
from accord.ports.stub import JudicatorStub
from tests.support.clock import FakeClock, FakeIds
from tests.support.site import BASE_URL, Site

Samples = dict[tuple[str, ...], float]


def parse_metrics(text: str) -> Samples:
    """Values by name and labels, as Prometheus reads the page."""
    return {
        (sample.name, *(sample.labels[name] for name in sorted(sample.labels))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


class PoolChannel(Channel):
    """Responds to the calls of apps that the metrics make."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if call.name == "count_workspaces":
            return WorkspaceCounts()
        assert call.name == "list_pools"
        lab = PoolRecord(
            pool=PoolSettings(name="lab"), desired_size=3, error="The quota is used up."
        )
        return Pools(items=(lab,))


class Cluster(JudicatorStub):
    """A cluster of two judicators, one of which hangs."""

    def __init__(self) -> None:
        super().__init__(PoolChannel())

    def problems(self) -> list[HealthProblem]:
        return [HealthProblem(code="disk_full")]

    def cluster_stats(self) -> ClusterStats:
        return ClusterStats(
            tasks={"pending": 7}, pending={"any": 5}, executors={"online": 2}, slots=8
        )

    def judicators(self) -> list[JudicatorStatus]:
        leader = JudicatorStatus(
            name="j1", version="1", now=5.0, leader=True, term=7, disk_free=5, disk_size=9
        )
        return [
            leader,
            JudicatorStatus(name="j2", version="", now=5.0, leader=False, error="It hangs."),
        ]

    def servers(self) -> list[ServerStatus]:
        common: dict[str, Any] = {"address": "h:1", "voting": True, "leader": False}
        return [
            ServerStatus(
                kind="mongodb", name="j1", state="secondary", healthy=True, lag=3.5, **common
            ),
            ServerStatus(
                kind="etcd", name="j1", state="follower", healthy=True, lag=12.0, **common
            ),
            ServerStatus(kind="etcd", name="", state="unreachable", healthy=False, **common),
        ]


def scrape(site: Site, judicator: Any) -> Samples:
    """Return the second scrape, so that one request has been counted."""
    client = make_app(judicator, site.settings, FakeClock(), FakeIds(), APPS).test_client()
    client.get("/metrics", base_url=BASE_URL).close()  # which counts it
    response = client.get("/metrics", base_url=BASE_URL)
    assert response.status_code == 200
    return parse_metrics(response.text)


def test_gateway_exports_cluster_metrics(shared_site: Site) -> None:
    samples = scrape(shared_site, Cluster())
    expected = {
        ("accord_judicator_reachable",): 1,
        ("accord_tasks", "pending"): 7,
        ("accord_tasks", "running"): 0,
        ("accord_queue_tasks", "any"): 5,
        ("accord_executors", "online"): 2,
        ("accord_executors", "lost"): 0,
        ("accord_slots",): 8,
        ("accord_judicators", "healthy"): 1,
        ("accord_judicators", "unreachable"): 1,
        ("accord_leaders",): 1,
        ("accord_leader_term",): 7,
        ("accord_judicator_disk_free_bytes", "j1"): 5,
        ("accord_judicator_disk_size_bytes", "j1"): 9,
        ("accord_member_up", "mongodb", "j1"): 1,
        ("accord_member_up", "etcd", "h:1"): 0,
        ("accord_mongodb_lag_seconds", "j1"): 3.5,
        ("accord_etcd_lag_entries", "j1"): 12,
        ("accord_pool_desired_executors", "lab"): 3,
        ("accord_pool_failing", "lab"): 1,
    }
    assert {key: samples.get(key) for key in expected} == expected


def test_gateway_exports_exactly_the_declared_metrics(shared_site: Site) -> None:
    names = {name for name, *_ in scrape(shared_site, Cluster())}
    described = {m.name for m in METRICS if m.source is MetricSource.GATEWAY}
    histograms = {m.name for m in METRICS if m.kind is MetricKind.HISTOGRAM}
    parts = {f"{h}_{part}" for h in histograms & described for part in ("bucket", "sum", "count")}
    assert names == (described - histograms) | parts


class UnreachableChannel(Channel):
    """A channel to an unreachable judicator."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        raise Unavailable


def test_gateway_exports_its_own_metrics_without_a_judicator(shared_site: Site) -> None:
    samples = scrape(shared_site, JudicatorStub(UnreachableChannel()))
    assert samples["accord_judicator_reachable",] == 0
    assert not any(name == "accord_tasks" for name, *_ in samples)
    assert samples["accord_http_requests_total", "GET", "200"] > 0


def test_requests_are_counted_but_long_polls_are_not_timed(shared_site: Site) -> None:
    def counted() -> tuple[float, float]:
        samples = parse_metrics(shared_site.get("/metrics").text)
        route = ("accord_http_request_duration_seconds_count", "/api/v1/tasks/<task_id>")
        return samples.get(("accord_http_requests_total", "GET", "404"), 0), samples.get(route, 0)

    unknown = "/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV"
    requests, timed = counted()
    shared_site.get(unknown)
    shared_site.get(f"{unknown}?wait=0.01")
    shared_site.call("BREW", "/")  # anybody may send any word
    assert counted() == (requests + 2, timed + 1)
    assert "BREW" not in shared_site.get("/metrics").text


def test_metrics_require_a_token_but_a_reader_suffices(auth_site: Site) -> None:
    assert auth_site.get("/metrics").status_code == 401
    public = parse_metrics(auth_site.get("/metrics?only=problems").text)
    assert {name for name, *_ in public} == {"accord_problem"}
    reader = auth_site.token("prometheus", Role.READER)
    assert auth_site.get("/metrics", token=reader).status_code == 200


def test_any_worker_process_reports_the_totals_of_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(METRICS_DIR_VARIABLE, str(tmp_path))
    for worker in ("first", "second"):  # in place of pids, one of which could be our own
        monkeypatch.setattr(values, "ValueClass", values.MultiProcessValue(lambda w=worker: w))
        counters = request_metrics.__wrapped__()
        counters.requests.labels("GET", "200").inc()
        counters.seconds.labels("/").observe(0.01)
    samples = parse_metrics(generate_latest(counters.collector).decode())
    assert samples["accord_http_requests_total", "GET", "200"] == 2
    assert samples["accord_http_request_duration_seconds_count", "/"] == 2
