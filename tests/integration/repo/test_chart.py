"""The Helm chart renders valid objects and valid settings. ``tests/release/kubernetes`` installs it."""

from __future__ import annotations

import functools
import json
import re
from typing import Any

import kubernetes_validate
import pytest
import yaml

from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import Settings, load
from tests.support.helm import GUIDE, render_chart, run_helm

PLACEMENT = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "busy", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {}},
    "runtimeClassName": "other",
    "priorityClassName": "important",
}
EXAMPLES = [
    yaml.safe_load(block)
    for block in re.findall(r"```yaml\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)
]
(REGISTRY_EXAMPLE,) = (item for item in EXAMPLES if "registries" in item.get("executors", {}))
EXAMPLES.remove(REGISTRY_EXAMPLE)
VALUES: dict[str, Any] = {
    "default": {},
    "guide": {key: value for example in EXAMPLES[:-1] for key, value in example.items()},
    "restricted": EXAMPLES[-1],
    "registries": {
        **REGISTRY_EXAMPLE,
        "pools": {
            "own": {
                "registries": {"allowed": ["own.example"], "pullSecret": "1", "caConfigMap": "2"},
                "storageClassName": "fast",
            },
            "none": {"registries": {"allowed": [], "pullSecret": ""}, "egress": [], "storage": ""},
        },
    },
    "unusual": {
        "image": {"tag": "1.0", "pullSecrets": ["registry"]},
        "settings": {"workspaces": {"domain": "boxes.example"}, "caps": {"disk": 1 << 34}},
        "compatApis": [],
        "judicators": {**PLACEMENT, "storageClassName": "fast", "podAnnotations": {"a": "1"}},
        "gateways": {**PLACEMENT, "drainSeconds": 1_000_000},
        "executors": {**PLACEMENT, "autoscaling": {"enabled": True}},
        "pools": {
            "default": None,
            "no": {"replicas": 0, "uidRange": False, "autoscaling": {"enabled": False}},
            "y": {
                "settings": {"sandbox": {"allowed_hosts": ["mirror.example"]}},
                "egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.5/32"}}]}],
            },
        },
        "ingress": {"enabled": True, "host": "example.org", "path": "/accord"},
    },
}


@functools.cache
def render(name: str) -> dict[str, Any]:
    return render_chart(VALUES[name])


def find_pod(values: str, workload: str) -> Any:
    return render(values)[workload]["spec"]["template"]["spec"]


@pytest.fixture
def load_settings(tmp_path, monkeypatch):
    monkeypatch.setattr("importlib.util.find_spec", lambda _: object())  # Kubernetes' client

    def load_config_map(values: str, name: str) -> Settings:
        path = tmp_path / "settings.json"
        path.write_text(render(values)[f"ConfigMap/{name}"]["data"]["settings.json"])
        return load(path, {}, {})

    return load_config_map


def test_the_chart_passes_helms_lint():
    result = run_helm(VALUES["guide"], "lint", "--strict")
    assert result.returncode == 0, result.stdout


@pytest.mark.parametrize("values", VALUES)
def test_objects_fit_the_schema_of_kubernetes(values):
    for name, item in render(values).items():
        is_checked = values != "default" and render("default").get(name) == item
        if item["kind"] != "ServiceMonitor" and not is_checked:  # its schema is not built in
            kubernetes_validate.validate(item, "1.33.0", strict=True)


@pytest.mark.parametrize("values", VALUES)
def test_each_pod_has_valid_settings_their_ports_and_time_to_drain(values, load_settings):
    for name, item in render(values).items():
        if item["kind"] not in ("Deployment", "StatefulSet"):
            continue
        settings = load_settings(values, item["metadata"]["name"])
        pod = find_pod(values, name)
        (container,) = pod["containers"]
        assert container["args"][:3] == ["node", "run", settings.node.role]
        assert pod["enableServiceLinks"] is False
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        probed = ports[container["readinessProbe"]["httpGet"]["port"]]
        if settings.node.role == "gateway":
            assert probed == settings.gateway.port
            drain = settings.gateway.shutdown_delay + settings.gateway.drain
        else:
            assert probed == settings.node.probe_port
            drain = settings.executor.drain
        assert pod["terminationGracePeriodSeconds"] >= drain + 45


def test_an_executor_gets_no_secret_but_its_pools_token():
    for pool in ("default", "exam"):
        pod = find_pod("guide", f"Deployment/executor-{pool}")
        secrets = [v["secret"]["secretName"] for v in pod["volumes"] if "secret" in v]
        assert secrets == [f"join-executor-{pool}"]
        assert "secretKeyRef" not in json.dumps(pod)
        assert pod["automountServiceAccountToken"] is False


def test_executors_reach_only_the_judicators_port_and_dns_and_prometheus_reaches_them(
    load_settings,
):
    def list_ports(name: str, direction: str) -> list[set[int]]:
        rules = render("guide")[f"NetworkPolicy/{name}"]["spec"][direction]
        return [{port["port"] for port in rule["ports"]} for rule in rules]

    judicator = load_settings("guide", "judicator").judicator
    executor = load_settings("guide", "executor-exam").executor
    assert list_ports("executor-exam", "egress") == [{judicator.port}, {53}]
    assert list_ports("executor-exam", "ingress") == [{executor.metrics_port}]
    assert list_ports("judicator", "ingress")[1:] == [{judicator.port}, {judicator.metrics_port}]


def test_a_pool_overrides_the_defaults_also_with_zero_and_false(load_settings):
    objects = render("unusual")
    assert "Deployment/executor-default" not in objects
    assert objects["Deployment/executor-no"]["spec"]["replicas"] == 0
    (container,) = find_pod("unusual", "Deployment/executor-no")["containers"]
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert load_settings("unusual", "gateway").policy.network_allowed
    assert not load_settings("unusual", "executor-no").sandbox.has_network


def test_each_pool_has_its_own_registries_and_only_executors_get_credentials(load_settings):
    mirror = ("docker.io=mirror.example:5000",)
    for name, registries, secrets in (
        ("executor-default", mirror, ["registry"]),
        ("executor-own", ("own.example",), ["1"]),
        ("executor-none", (), []),
        ("gateway", mirror, []),
    ):
        settings = WorkspaceSettings.of(load_settings("registries", name))
        volumes = find_pod("registries", f"Deployment/{name}")["volumes"]
        assert settings.registries == registries
        assert bool(settings.registry_credentials) == bool(secrets)
        assert [v["secret"]["secretName"] for v in volumes if v["name"] == "pull-secret"] == secrets


def test_only_pools_with_an_egress_rule_reach_the_registry():
    (rule,) = REGISTRY_EXAMPLE["executors"]["egress"]
    assert rule in render("registries")["NetworkPolicy/executor-default"]["spec"]["egress"]
    assert rule not in render("registries")["NetworkPolicy/executor-none"]["spec"]["egress"]


def test_the_cache_is_sized_by_the_disk_only_on_a_volume_of_its_own(load_settings):
    volume = find_pod("registries", "Deployment/executor-own")["volumes"][0]
    claim = volume["ephemeral"]["volumeClaimTemplate"]["spec"]
    assert claim["resources"]["requests"] == {"storage": "500Gi"}
    assert claim["storageClassName"] == "fast"
    assert load_settings("registries", "executor-own").executor.environment_bytes == 0
    assert find_pod("registries", "Deployment/executor-none")["volumes"][0]["emptyDir"] == {}
    assert load_settings("registries", "executor-none").executor.environment_bytes == 20 << 30


def test_every_role_is_placed_as_asked():
    for workload in ("StatefulSet/judicator", "Deployment/gateway", "Deployment/executor-y"):
        assert PLACEMENT.items() <= find_pod("unusual", workload).items()


def test_an_upgrade_does_not_reset_the_size_of_an_autoscaled_pool():
    assert "replicas" not in render("guide")["Deployment/executor-default"]["spec"]


def test_more_judicators_do_not_restart_the_first_and_two_releases_share_no_object():
    grown = render_chart({"judicators": {"replicas": 3}})["StatefulSet/judicator"]
    assert grown["spec"] == {**render("default")["StatefulSet/judicator"]["spec"], "replicas": 3}
    for name, item in render_chart({}, "second").items():
        assert item["metadata"].get("namespace") == "second" or name not in render("default")


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"judicator": {}}, "'judicator' not allowed"),
        ({"pools": {"a": {"replica": 1}}}, "'replica' not allowed"),
        ({"judicators": {"replicas": 2}}, "must be one of 1, 3, 5"),
        ({"image": {"tag": "latest"}}, "must name one version"),
        ({"settings": {"executor": {"slots": 4}}}, "The chart sets executor.slots"),
        ({"settings": {"oidc": {"client_secret": "x"}}}, "as ACCORD_OIDC_CLIENT_SECRET"),
        ({"pools": {"a": {"replicas": 2, "autoscaling": {"enabled": True}}}}, "is autoscaled"),
        ({"executors": {"resources": {"limits": None}}}, "needs resources.limits.memory"),
        ({"ingress": {"enabled": True}}, "needs ingress.host"),
        ({"settings": {"workspaces": {"registries": ["a"]}}}, "to executors.registries.allowed"),
        ({"executors": {"registries": {"allowed": ["a"]}}}, "Allow them in egress"),
        ({"executors": {"storageClassName": "fast"}}, "Set its size in storage"),
    ],
)
def test_values_that_would_be_ignored_or_unsafe_are_refused(values, reason):
    result = run_helm(values, "template", "accord")
    assert result.returncode
    assert reason in result.stderr
