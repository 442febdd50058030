"""``GET /metrics`` of a gateway."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from prometheus_client import values
from prometheus_client.parser import text_string_to_metric_families

from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.config import Pool
from accord.core.model.errors import Unavailable
from accord.core.model.user import Role
from accord.entrypoints.gateway_apps import APPS
from accord.gateway.app import make_app
from accord.gateway.http.middleware import FILES, answered
from accord.metrics.catalog import METRICS, MetricKind, MetricSource
from accord.metrics.endpoint import page
from accord.ports.calls import Channel, RemoteCall
from accord.ports.judicator import Figures, Pong, Server
from accord.ports.stub import JudicatorStub
from tests.support.clock import FakeClock, FakeIds
from tests.support.site import BASE, Site

Found = dict[tuple[str, ...], float]


def read(text: str) -> Found:
    """Values by name and labels, as Prometheus reads the page."""
    return {
        (sample.name, *(sample.labels[name] for name in sorted(sample.labels))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


class Lab(Channel):
    """Responds to the one call of an app that the metrics make."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        assert call.name == "pools"
        lab = PoolRecord(pool=Pool(name="lab"), wanted=3, trouble="The quota is used up.")
        return Pools(all=(lab,))


class Cluster(JudicatorStub):
    """Of two judicators, of which one hangs."""

    def __init__(self) -> None:
        super().__init__(Lab())

    def figures(self) -> Figures:
        return Figures(
            tasks={"pending": 7}, waiting={"any": 5}, executors={"online": 2}, slots=8, stalled=1
        )

    def judicators(self) -> list[Pong]:
        leader = Pong(
            name="j1", version="1", now=5.0, leader=True, term=7, disk_free=5, disk_size=9
        )
        return [leader, Pong(name="j2", version="", now=5.0, leader=False, trouble="It hangs.")]

    def servers(self) -> list[Server]:
        common: dict[str, Any] = {"address": "h:1", "votes": True, "leads": False}
        return [
            Server(kind="mongodb", name="j1", state="secondary", works=True, lag=3.5, **common),
            Server(kind="etcd", name="j1", state="follower", works=True, lag=12.0, **common),
            Server(kind="etcd", name="", state="unreachable", works=False, **common),
        ]


def scraped(site: Site, judicator: Any) -> Found:
    """The second answer, so that there is a request to tell of."""
    client = make_app(judicator, site.settings, FakeClock(), FakeIds(), APPS).test_client()
    client.get("/metrics", base_url=BASE)
    response = client.get("/metrics", base_url=BASE)
    assert response.status_code == 200
    return read(response.text)


def test_a_gateway_tells_of_the_whole(shared: Site) -> None:
    found = scraped(shared, Cluster())
    expected = {
        ("accord_judicator_reachable",): 1,
        ("accord_tasks", "pending"): 7,
        ("accord_tasks", "running"): 0,
        ("accord_queue_tasks", "any"): 5,
        ("accord_executors", "online"): 2,
        ("accord_executors", "lost"): 0,
        ("accord_slots",): 8,
        ("accord_stalled_executors",): 1,
        ("accord_judicators", "working"): 1,
        ("accord_judicators", "silent"): 1,
        ("accord_leaders",): 1,
        ("accord_leader_term",): 7,
        ("accord_judicator_disk_free_bytes", "j1"): 5,
        ("accord_judicator_disk_size_bytes", "j1"): 9,
        ("accord_member_up", "mongodb", "j1"): 1,
        ("accord_member_up", "etcd", "h:1"): 0,
        ("accord_mongodb_lag_seconds", "j1"): 3.5,
        ("accord_etcd_lag_entries", "j1"): 12,
        ("accord_pool_wanted_executors", "lab"): 3,
        ("accord_pool_failing", "lab"): 1,
    }
    assert {key: found.get(key) for key in expected} == expected


def test_every_metric_of_a_gateway_is_there_and_none_besides(shared: Site) -> None:
    names = {name for name, *_ in scraped(shared, Cluster())}
    described = {m.name for m in METRICS if m.source is MetricSource.GATEWAY}
    histograms = {m.name for m in METRICS if m.kind is MetricKind.HISTOGRAM}
    parts = {f"{h}_{part}" for h in histograms & described for part in ("bucket", "sum", "count")}
    assert names == (described - histograms) | parts


class Gone(Channel):
    """A judicator that nobody reaches."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        raise Unavailable


def test_without_a_judicator_it_still_tells_of_itself(shared: Site) -> None:
    found = scraped(shared, JudicatorStub(Gone()))
    assert found["accord_judicator_reachable",] == 0
    assert not any(name == "accord_tasks" for name, *_ in found)
    assert found["accord_http_requests_total", "GET", "200"] > 0


def test_requests_are_counted_and_timed_save_those_that_wait(shared: Site) -> None:
    def counted() -> tuple[float, float]:
        found = read(shared.get("/metrics").text)
        route = ("accord_http_request_duration_seconds_count", "/api/v1/tasks/<task_id>")
        return found.get(("accord_http_requests_total", "GET", "404"), 0), found.get(route, 0)

    unknown = "/api/v1/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV"
    requests, timed = counted()
    shared.get(unknown)
    shared.get(f"{unknown}?wait=0.01")
    shared.call("BREW", "/")  # anybody may send any word
    assert counted() == (requests + 2, timed + 1)
    assert "BREW" not in shared.get("/metrics").text


def test_where_tokens_are_needed_any_will_do_and_none_will_not(guarded: Site) -> None:
    assert guarded.get("/metrics").status_code == 401
    reader = guarded.token("prometheus", Role.READER)
    assert guarded.get("/metrics", token=reader).status_code == 200


def test_whichever_process_is_asked_tells_of_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(FILES, str(tmp_path))
    for worker in ("11", "12"):  # as if there were two, each with its own files
        monkeypatch.setattr(values, "ValueClass", values.MultiProcessValue(lambda w=worker: w))
        counters = answered.__wrapped__()
        counters.requests.labels("GET", "200").inc()
        counters.seconds.labels("/").observe(0.01)
    found = read(page(counters.all, "")[0].decode())
    assert found["accord_http_requests_total", "GET", "200"] == 2
    assert found["accord_http_request_duration_seconds_count", "/"] == 2
