"""Metrics follow Prometheus naming conventions, and alerts and dashboards query only existing series."""

import json
import re

import pytest
import yaml

from accord.config import Settings
from accord.gateway.app import _OVERVIEW_TTL_SECONDS
from accord.judicator.handlers.health import _SILENT_LEASE_FRACTION
from accord.judicator.records.executors import CACHE_MAX_AGE_SECONDS
from accord.metrics.catalog import METRICS, MetricKind
from tests.support.paths import ROOT

ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yml"
GROUPS = yaml.safe_load(ALERTS.read_text(encoding="utf-8"))["groups"]
DASHBOARD = ROOT / "deploy" / "grafana" / "accord.json"
HOWTO = (ROOT / "docs" / "howto" / "administration" / "monitoring.md").read_text(encoding="utf-8")
HISTOGRAM_SUFFIXES = ("_bucket", "_sum", "_count")
PROMETHEUS_LABELS = {"job", "instance", "namespace", "le"}
"""Labels that Prometheus adds."""


def alert_rules():
    """The alerts."""
    return [rule for group in GROUPS for rule in group["rules"]]


def queries():
    """Yield (alert or panel name, expression, annotation or legend) for every query."""
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    yield from ((rule["alert"], rule["expr"], str(rule["annotations"])) for rule in alert_rules())
    for panel in panels:
        for target in panel.get("targets", ()):
            yield panel["title"], target["expr"], target["legendFormat"]


def series():
    """Yield the name and labels of every series that Prometheus stores."""
    for metric in METRICS:
        parts = HISTOGRAM_SUFFIXES if metric.kind is MetricKind.HISTOGRAM else ("",)
        yield from ((metric.name + part, set(metric.labels)) for part in parts)


SERIES = dict(series())


@pytest.mark.parametrize("metric", METRICS, ids=lambda m: m.name)
def test_a_metric_is_named_by_the_conventions(metric):
    assert re.fullmatch(r"accord(_[a-z]+)+", metric.name)
    assert metric.name.endswith("_total") == (metric.kind is MetricKind.COUNTER)
    assert metric.name.endswith("_seconds") or metric.kind is not MetricKind.HISTOGRAM
    assert not re.search(r"_(ms|millis|minutes|hours|kb|mb|percent)\b", metric.name)
    assert bool(metric.bounds) == (metric.kind is MetricKind.HISTOGRAM)
    assert list(metric.bounds) == sorted(set(metric.bounds))
    assert len(metric.labels) <= 2
    assert metric.help.endswith(".")


def test_metric_names_are_unique():
    assert len({metric.name for metric in METRICS}) == len(METRICS)


@pytest.mark.parametrize(
    ("location", "query", "text"), list(queries()), ids=[location for location, _, _ in queries()]
)
def test_alerts_and_dashboard_query_only_existing_series_and_labels(location, query, text):
    metric_names = re.findall(r"\baccord_\w+", query)
    assert metric_names or re.search(r"\b(up|process_\w+){", query), location
    for name in metric_names:
        assert name in SERIES, f"{location}: there is no {name}"
    labels = PROMETHEUS_LABELS.union(*(SERIES[name] for name in metric_names))
    queried = re.findall(r"(\w+)\s*(?:=~|!=|!~|=)\s*\"", query)
    queried += [label for by in re.findall(r"by \(([^)]*)\)", query) for label in by.split(", ")]
    displayed = re.findall(r"\$labels\.(\w+)", text) + re.findall(r"{{(\w+)}}", text)
    assert {*queried, *displayed} <= labels, location


@pytest.mark.parametrize("rule", alert_rules(), ids=lambda r: r["alert"])
def test_every_alert_is_documented(rule):
    assert f"`{rule['alert']}`" in HOWTO


@pytest.mark.parametrize("rule", alert_rules(), ids=lambda r: r["alert"])
def test_no_alert_aggregates_over_several_installations(rule):
    assert not re.search(r"\b(sum|min|max|avg|count|group)\b(?! by \(namespace\b)", rule["expr"])


def test_the_slowest_problem_fires_its_alert_within_15_seconds():
    jobs = yaml.safe_load(ALERTS.with_name("prometheus.yml").read_bytes())["scrape_configs"]
    (scrape,) = (job["scrape_interval"] for job in jobs if job["job_name"] == "accord-problems")
    rule, evaluation = GROUPS[0]["rules"][0], GROUPS[0]["interval"]
    assert (rule["alert"], rule.get("for")) == ("AccordNotServing", None)
    silence = _SILENT_LEASE_FRACTION * Settings().judicator.lease
    caches = CACHE_MAX_AGE_SECONDS + _OVERVIEW_TTL_SECONDS
    assert silence + caches + sum(int(t.removesuffix("s")) for t in (scrape, evaluation)) < 15
