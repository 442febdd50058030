"""Metrics are named as Prometheus wants it, and what goes by them asks for nothing that is not there."""

import json
import re

import pytest
import yaml

from accord.metrics.catalog import METRICS, MetricKind
from tests.support.paths import ROOT

ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yml"
DASHBOARD = ROOT / "deploy" / "grafana" / "accord.json"
HOWTO = (ROOT / "docs" / "howto" / "monitor.md").read_text(encoding="utf-8")
PARTS = ("_bucket", "_sum", "_count")
ADDED = {"job", "instance", "le"}
"""Labels that Prometheus adds."""


def rules():
    """The alerts."""
    (group,) = yaml.safe_load(ALERTS.read_text(encoding="utf-8"))["groups"]
    return group["rules"]


def queries():
    """Every expression, with where it stands."""
    panels = json.loads(DASHBOARD.read_text(encoding="utf-8"))["panels"]
    yield from ((rule["alert"], rule["expr"], str(rule["annotations"])) for rule in rules())
    for panel in panels:
        for target in panel.get("targets", ()):
            yield panel["title"], target["expr"], target["legendFormat"]


def series():
    """What Prometheus stores, by name, with its labels."""
    for metric in METRICS:
        parts = PARTS if metric.kind is MetricKind.HISTOGRAM else ("",)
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


def test_no_two_metrics_have_one_name():
    assert len({metric.name for metric in METRICS}) == len(METRICS)


@pytest.mark.parametrize(
    ("where", "query", "text"), list(queries()), ids=[where for where, _, _ in queries()]
)
def test_alerts_and_dashboard_ask_for_what_there_is(where, query, text):
    named = re.findall(r"\baccord_\w+", query)
    assert named or re.match(r"(rate\()?(up|process_\w+){", query), where
    for name in named:
        assert name in SERIES, f"{where}: there is no {name}"
    known = ADDED.union(*(SERIES[name] for name in named))
    asked = re.findall(r"(\w+)\s*(?:=~|!=|!~|=)\s*\"", query)
    asked += [label for by in re.findall(r"by \(([^)]*)\)", query) for label in by.split(", ")]
    shown = re.findall(r"\$labels\.(\w+)", text) + re.findall(r"{{(\w+)}}", text)
    assert {*asked, *shown} <= known, where


@pytest.mark.parametrize("rule", rules(), ids=lambda r: r["alert"])
def test_every_alert_says_what_to_do(rule):
    assert f"`{rule['alert']}`" in HOWTO
