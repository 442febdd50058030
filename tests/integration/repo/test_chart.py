"""The Helm chart renders valid objects and valid settings. ``tests/release/kubernetes`` installs it."""

from __future__ import annotations

import functools
import json
import os
import re
import subprocess
from typing import Any

import kubernetes_validate
import pytest
import yaml

from accord import __version__
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import Settings, load
from tests.support.helm import CHART, GUIDE, find_example, install_helm, render_chart, run_helm

PLACEMENT = {
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "busy", "operator": "Exists"}],
    "affinity": {"podAntiAffinity": {}},
    "runtimeClassName": "other",
    "priorityClassName": "important",
}
ADDITIONS = find_example("extraVolumes")["judicators"]
CUSTOM_KINDS = ("HTTPRoute", "PrometheusRule", "ServiceMonitor")
"""Their schemas are not built in."""
ROUTE = find_example("httpRoute")["httpRoute"]
EXAMPLES = [
    yaml.safe_load(block)
    for block in re.findall(r"```yaml\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)
]
EXAMPLES.remove(find_example("additionalArguments"))  # for Traefik's chart
REGISTRY_EXAMPLE = find_example("registries")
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
    "platform": {
        "image": {"tag": f"1.0@sha256:{'0' * 64}"},
        "settings": {"workspaces": {"domain": "boxes.example"}},
        "judicators": {**ADDITIONS, "podSecurityContext": {"runAsUser": 1000680000}},
        "gateways": {**ADDITIONS, "podSecurityContext": {"runAsUser": None}},
        "executors": {**ADDITIONS, "podSecurityContext": {"runAsUser": 2000}, "uidRange": False},
        "httpRoute": {**ROUTE, "path": "/accord"},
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
        if item["kind"] not in CUSTOM_KINDS and not is_checked:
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
    assert list_ports("executor-exam", "egress") == [{judicator.port}, {53}, {5353}]
    assert list_ports("executor-exam", "ingress") == [{executor.metrics_port}]
    assert list_ports("judicator", "ingress")[1:] == [{judicator.port}, {judicator.metrics_port}]


def test_executors_reach_resolvers_that_are_no_pods_of_kube_system():
    _, usual, openshift = render("default")["NetworkPolicy/executor-default"]["spec"]["egress"]
    assert {"ipBlock": {"cidr": "169.254.0.0/16"}} in usual["to"]
    assert "openshift-dns" in json.dumps(openshift["to"])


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


def test_a_drain_leaves_a_gateway_and_the_defaults_fit_a_small_node():
    objects = render("default")
    evicted = objects["PodDisruptionBudget/gateway"]["spec"]["maxUnavailable"]
    assert objects["Deployment/gateway"]["spec"]["replicas"] > evicted
    requests = [
        find_pod("default", name)["containers"][0]["resources"]["requests"]
        for name, item in objects.items()
        for _ in range(item.get("spec", {}).get("replicas", 0))
    ]
    sizes = [request["memory"] for request in requests]
    assert sum(int(request["cpu"].removesuffix("m")) for request in requests) <= 1000
    assert sum(int(size[:-2]) * {"Mi": 1, "Gi": 1024}[size[-2:]] for size in sizes) <= 2048


def test_every_role_takes_variables_volumes_and_another_uid():
    for workload, uid in (
        ("StatefulSet/judicator", 1000680000),
        ("Deployment/gateway", None),
        ("Deployment/executor-default", 2000),
    ):
        pod = find_pod("platform", workload)
        (container,) = pod["containers"]
        assert ADDITIONS["extraEnv"][0] in container["env"]
        assert ADDITIONS["extraVolumeMounts"][0] in container["volumeMounts"]
        assert ADDITIONS["extraVolumes"][0] in pod["volumes"]
        assert pod["securityContext"].get("runAsUser") == uid
        assert pod["securityContext"]["runAsNonRoot"]


def test_objects_and_pods_have_the_standard_labels_and_selectors_do_not():
    standard = {
        "app.kubernetes.io/instance": "accord",
        "app.kubernetes.io/version": "1.0",
        "app.kubernetes.io/managed-by": "Helm",
        "helm.sh/chart": f"accord-{__version__}",
    }
    of_pods = standard | ADDITIONS["podLabels"]
    for name, item in render("platform").items():
        spec = item.get("spec", {})
        assert standard.items() <= item["metadata"]["labels"].items(), name
        assert not any(label in json.dumps(spec.get("selector")) for label in of_pods), name
        if "template" in spec or item["kind"] == "Pod":
            assert of_pods.items() <= spec.get("template", item)["metadata"]["labels"].items(), name


def test_a_route_sets_the_url_and_workspaces_get_their_whole_hosts(load_settings):
    url = load_settings("platform", "gateway").gateway.external_url
    assert url == "https://accord.example.org/accord"
    for name, host, path in (
        ("gateway", "accord.example.org", "/accord"),
        ("workspaces", "*.boxes.example", "/"),
    ):
        route = render("platform")[f"HTTPRoute/{name}"]["spec"]
        assert route["hostnames"] == [host]
        assert route["rules"][0]["matches"] == [{"path": {"type": "PathPrefix", "value": path}}]


def test_the_alerts_read_only_the_series_of_their_own_namespace():
    alerts = render("guide")["PrometheusRule/alerts"]
    assert alerts["metadata"]["labels"]["release"] == "prometheus"
    queries = [rule["expr"] for group in alerts["spec"]["groups"] for rule in group["rules"]]
    assert len(queries) == (CHART / "alerts.yml").read_text("utf-8").count("- alert:")
    for query in queries:
        assert not re.search(r'\b(up|accord_\w+)\b(?!{namespace="accord")', query)


def test_the_packaged_chart_names_the_given_image(tmp_path):
    helm = install_helm()
    env = os.environ | {"PATH": f"{helm.parent}:{os.environ['PATH']}"}
    script = CHART.with_name("package.sh")
    subprocess.run([script, "registry.example/team/accord", tmp_path], env=env, check=True)
    argv = [str(helm), "template", f"{tmp_path}/accord-{__version__}.tgz", "--kube-version=1.33.0"]
    images = re.findall(r'image: "(.*)"', subprocess.check_output(argv, text=True))
    assert set(images) == {f"registry.example/team/accord:{__version__}"}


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
        ({"httpRoute": {**ROUTE, "host": ""}}, "needs httpRoute.host"),
        ({"httpRoute": {**ROUTE, "parentRefs": []}}, "needs httpRoute.parentRefs"),
        ({"httpRoute": ROUTE, "ingress": {"enabled": True, "host": "a"}}, "has one URL"),
        ({"gateways": {"replicas": 0}}, "/gateways/replicas"),
        ({"gateways": {"podLabels": {"app.kubernetes.io/name": "a"}}}, "selects by the label"),
        ({"gateways": {"extraEnv": [{"name": "ACCORD_DATA"}]}}, "to settings or secrets"),
        ({"executors": {"podSecurityContext": {"runAsUser": 2000}}}, "set uidRange to false"),
        ({"executors": {"podSecurityContext": {"fsGroup": 1000680000}}}, "end at 65535"),
        ({"settings": {"workspaces": {"registries": ["a"]}}}, "to executors.registries.allowed"),
        ({"executors": {"registries": {"allowed": ["a"]}}}, "Allow them in egress"),
        ({"executors": {"storageClassName": "fast"}}, "Set its size in storage"),
    ],
)
def test_values_that_would_be_ignored_or_unsafe_are_refused(values, reason):
    result = run_helm(values, "template", "accord")
    assert result.returncode
    assert reason in result.stderr
