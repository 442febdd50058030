"""Pools of executors over HTTP, on a page and for Prometheus."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.apps.autoscale.client import PoolStub
from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.planner import PoolRecord, RemovalPhase, ScalingDecision
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.ids import ExecutorName
from accord.core.model.user import Role
from tests.support.site import Site, open_site

LAB = PoolRecord(
    pool=PoolSettings(name="lab", maximum=4),
    desired_size=2,
    removal_phases={ExecutorName("lab-1"): RemovalPhase.DRAINING},
    error="No <room> is left.",
    decisions=(
        ScalingDecision(
            at=1_700_000_000.0,
            previous_size=0,
            desired_size=3,
            reason="Tasks wait.",
            start=3,
            pending={"any": 5},
        ),
        ScalingDecision(
            at=1_700_000_100.0,
            previous_size=3,
            desired_size=2,
            reason="Enough.",
            drain=(ExecutorName("lab-1"),),
        ),
    ),
)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A gateway with a pool about which nothing more is decided."""
    with open_site(tmp_path, pools=[LAB.pool]) as test_site:
        yield site_with_pool(test_site)


@pytest.fixture
def auth_site(tmp_path: Path) -> Iterator[Site]:
    """The same, where tokens are needed."""
    with open_site(tmp_path, pools=[LAB.pool], tokens=True) as test_site:
        yield site_with_pool(test_site)


def site_with_pool(site: Site) -> Site:
    site.judicator.leader.extension_runners[0].stop()
    current = PoolStub(site.judicator.channel).list_pools().get("lab")
    assert PoolHandler(site.store, ["lab"]).replace_if_unchanged(LAB, current)
    return site


def test_pool_reports_its_desired_size_and_decisions(site: Site) -> None:
    pool = site.get("/api/v1/pools/lab").json or {}
    assert (pool["desired_size"], pool["maximum"], pool["removal_phases"]) == (
        2,
        4,
        {"lab-1": "draining"},
    )
    latest, first = pool["decisions"]
    assert (latest["reason"], latest["drain"], latest["at"]) == (
        "Enough.",
        ["lab-1"],
        "2023-11-14T22:15:00.000000Z",
    )
    assert (first["start"], first["pending"]) == (3, {"any": 5})
    assert site.get("/api/v1/pools/attic").status_code == 404


def test_only_an_administrator_pins_the_pool_size(auth_site: Site) -> None:
    site = auth_site
    reader, admin = (site.token("ada", role) for role in (Role.READER, Role.ADMIN))
    path = "/api/v1/pools/lab/pinned-size"
    for verb, url in (("PUT", f"{path}/3"), ("DELETE", path), ("POST", "/pools/lab")):
        assert site.call(verb, url, token=reader).status_code == 403, verb
    assert (site.call("PUT", f"{path}/3", token=admin).json or {})["pinned_size"] == 3
    refused = site.call("PUT", f"{path}/5", token=admin)
    assert refused.status_code == 422
    assert "maximum, 4" in refused.text
    assert (site.call("DELETE", path, token=admin).json or {})["pinned_size"] is None


def test_page_shows_decisions_and_errors(site: Site) -> None:
    page = site.get("/pools").text
    for text in ("Tasks wait.", "drain lab-1", "5 any", "No &lt;room&gt; is left."):
        assert text in page
    assert "lab needs 2 executors (maximum 4)" in site.get("/executors").text
    site.call("POST", "/pools/lab", data={"number": "1"})
    assert PoolStub(site.judicator.channel).list_pools().items[0].pinned_size == 1
    for number in ("", "-1", "1.5", "9" * 5000):
        assert site.call("POST", "/pools/lab", data={"number": number}).status_code == 422
    site.call("POST", "/pools/lab", data={"number": "1", "unpin": "1"})
    assert PoolStub(site.judicator.channel).list_pools().items[0].pinned_size is None


def test_metrics_export_the_desired_size(site: Site) -> None:
    metrics = site.get("/metrics").text
    assert 'accord_pool_desired_executors{pool="lab"} 2.0' in metrics
    assert 'accord_pool_failing{pool="lab"} 1.0' in metrics
