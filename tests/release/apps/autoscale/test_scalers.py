"""The port's contract for the Kubernetes and Swarm scalers, and the behavior specific to each."""

from __future__ import annotations

import functools
import json
from typing import Any

import docker
import pytest
import urllib3
from kubernetes import client, config

from accord.apps.autoscale.scalers import kubernetes, swarm
from accord.apps.autoscale.scalers.kubernetes import (
    DELETION_COST_ANNOTATION,
    LOW_COST,
    KubernetesScaler,
)
from accord.apps.autoscale.scalers.swarm import SwarmScaler
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import Invalid, Unavailable
from accord.system.clock import SystemIds
from tests.release.published import DOCKER, KUBERNETES, FakeApiServer, Operation, Response
from tests.support.helm import render_chart
from tests.support.suites.scaler_suite import ScalerSuite

# -- Kubernetes: a server that takes only what the published API describes --------------------------


@functools.cache
def _read_rbac_rules() -> list[dict[str, Any]]:
    chart = render_chart({"executors": {"autoscaling": {"enabled": True}}})
    return list(chart["Role/judicator"]["rules"])


def _assert_permitted(operation: Operation) -> None:
    """Fail where the chart's service account may not do this."""
    subpath = operation.path.partition("/{namespace}/")[2]
    resource = subpath.replace("/{name}", "")
    verb = "list" if operation.verb == "get" and "{name}" not in subpath else operation.verb
    assert any(resource in r["resources"] and verb in r["verbs"] for r in _read_rbac_rules()), (
        verb,
        resource,
    )


class FakeKubernetes:
    """Simulates a Deployment, its pods and its ReplicaSet controller."""

    def __init__(self) -> None:
        self.replicas, self.version, self.pods_created = 0, 1, 0
        self.pods: dict[str, dict[str, Any]] = {}
        self.faults: list[Response | None] = []
        """Responses to the next mutating requests."""
        _read_rbac_rules()  # now, because a request would time out meanwhile
        self.server = FakeApiServer(KUBERNETES, self.handle)

    def handle(self, operation: Operation) -> Response | None:
        _assert_permitted(operation)
        if operation.verb != "get" and self.faults:
            return self.faults.pop(0)

        if operation.path.endswith("/pods"):
            assert operation.query["labelSelector"] == "app=lab"
            return 200, {"metadata": {}, "items": [self.pod(name) for name in self.pods]}

        name = operation.values["name"]
        if operation.path.endswith("/pods/{name}"):
            if name not in self.pods:
                return 404, {"reason": "NotFound"}
            self.pods[name]["cost"] = operation.body["metadata"]["annotations"][
                DELETION_COST_ANNOTATION
            ]
            return 200, self.pod(name)

        if (operation.values["namespace"], name) != ("labs", "lab"):
            return 404, {"reason": "NotFound"}
        if operation.verb == "patch":
            if operation.body["metadata"]["resourceVersion"] != str(self.version):
                return 409, {"reason": "Conflict"}
            self.replicas, self.version = operation.body["spec"]["replicas"], self.version + 1
        return 200, self.scale() if operation.path.endswith("/scale") else self.deployment()

    def metadata(self, name: str, **extra: object) -> dict[str, Any]:
        return {"name": name, "namespace": "labs", "resourceVersion": str(self.version), **extra}

    def scale(self) -> dict[str, Any]:
        return {"metadata": self.metadata("lab"), "spec": {"replicas": self.replicas}}

    def deployment(self) -> dict[str, Any]:
        template = {"metadata": {"labels": {"app": "lab"}}, "spec": {"containers": [{"name": "c"}]}}
        selector = {"matchLabels": {"app": "lab"}}
        spec = {"replicas": self.replicas, "selector": selector, "template": template}
        return {"metadata": self.metadata("lab"), "spec": spec}

    def pod(self, name: str) -> dict[str, Any]:
        pod = self.pods[name]
        costs = {"annotations": {DELETION_COST_ANNOTATION: pod["cost"]}} if pod["cost"] else {}
        ready = {"type": "Ready", "status": str(pod["ready"])}
        placed = {"type": "PodScheduled", "status": str(not pod.get("lacks"))}
        if pod.get("lacks"):
            placed |= {"reason": "Unschedulable", "message": pod["lacks"]}
        status = {"phase": "Running" if pod["ready"] else "Pending", "conditions": [placed, ready]}
        spec = {"containers": [{"name": "c"}]}
        return {"metadata": self.metadata(name, **costs), "spec": spec, "status": status}

    def reconcile(self, *, ready: bool = True) -> None:
        """Like a ReplicaSet: delete unready pods first, then those with the lowest deletion cost."""
        while len(self.pods) > self.replicas:
            del self.pods[
                min(
                    self.pods, key=lambda n: (self.pods[n]["ready"], int(self.pods[n]["cost"] or 0))
                )
            ]
        for pod in self.pods.values():
            pod["ready"] = pod["ready"] or ready
        while len(self.pods) < self.replicas:
            self.pods_created += 1
            self.pods[f"lab-7d4b9-{self.pods_created}"] = {"ready": ready, "cost": ""}


class TestKubernetesScaler(ScalerSuite):
    pool = PoolSettings(name="lab", maximum=8, scaler="kubernetes", target="labs/lab")

    def setup_method(self):
        self.cluster = FakeKubernetes()
        super().setup_method()

    def teardown_method(self):
        super().teardown_method()
        self.cluster.server.close()
        assert self.cluster.server.refused == []

    def open_scaler(self, pool):
        settings = client.Configuration(host=self.cluster.server.url)
        settings.retries = False
        return KubernetesScaler(pool, lambda: (client.ApiClient(settings), "default"))

    def settle(self):
        self.cluster.reconcile()

    def test_pods_that_start_slowly_are_counted_and_drained_ones_wait_for_them(self):
        drained, _ = self.grow_to(2)
        self.scaler.grow(3)
        assert self.scaler.list_machines()[-1] == ""
        self.cluster.reconcile(ready=False)
        with pytest.raises(Unavailable, match="starting or ending"):
            self.scaler.remove([drained])
        self.settle()
        self.scaler.remove([drained])
        self.settle()
        assert drained not in self.scaler.list_machines()

    def test_a_pod_that_never_starts_can_be_removed(self):
        (working,) = self.grow_to(1)
        self.scaler.grow(2)
        self.cluster.reconcile(ready=False)
        self.scaler.remove([name for name in self.scaler.list_machines() if name != working])
        self.settle()
        assert self.scaler.list_machines() == [working]

    def test_concurrent_scaling_conflicts_and_next_attempt_succeeds(self):
        self.cluster.faults = [(409, {"reason": "Conflict"})]
        with pytest.raises(Unavailable, match="Conflict"):
            self.scaler.grow(1)
        assert self.grow_to(1)

    def test_unresponsive_server_times_out(self, monkeypatch):
        monkeypatch.setattr(kubernetes, "TIMEOUT_SECONDS", (0.2, 0.2))
        scaler = self.open_scaler(self.pool)
        self.cluster.faults = [None]
        with pytest.raises(Unavailable, match="does not respond"):
            scaler.grow(1)
        scaler.close()

    def test_interrupted_removal_deletes_the_same_pods_on_retry(self):
        first, second = self.grow_to(2)
        self.cluster.faults = [(200, self.cluster.pod(second)), (500, {"reason": "Internal"})]
        with pytest.raises(Unavailable):
            self.scaler.remove([second])
        assert set(self.scaler.list_machines()) == {first, second}
        self.scaler.remove([second])
        self.settle()
        assert self.scaler.list_machines() == [first]

    def test_pod_back_in_service_after_interrupted_removal_is_kept(self):
        first, second = self.grow_to(2)
        self.cluster.pods[first]["cost"] = LOW_COST
        self.scaler.remove([second])
        self.settle()
        assert self.scaler.list_machines() == [first]

    def test_pods_blocked_by_quota_do_not_block_removal(self):
        first, second = self.grow_to(2)
        self.scaler.grow(5)
        self.scaler.remove([first])
        self.settle()
        assert self.scaler.list_machines() == [second]

    def test_unschedulable_pod_does_not_block_removal(self):
        first, second = self.grow_to(2)
        self.scaler.grow(3)
        self.cluster.reconcile(ready=False)
        third = next(reversed(self.cluster.pods))
        self.cluster.pods[third]["lacks"] = "0/2 nodes are available: 2 Insufficient memory."
        assert third in self.scaler.list_machines()
        assert f"no room for pod {third}: 0/2 nodes are available" in self.scaler.last_error()
        self.scaler.remove([first])
        self.settle()
        assert self.scaler.list_machines() == [second]
        assert self.scaler.last_error() == ""

    def test_it_does_not_grow_while_that_would_keep_removed_pods(self):
        first, second = self.grow_to(2)
        self.scaler.remove([first])
        with pytest.raises(Unavailable, match="are ending"):
            self.scaler.grow(2)
        self.settle()
        assert second in self.grow_to(2)
        assert first not in self.cluster.pods

    def test_missing_deployment_is_named_in_the_error(self):
        scaler = self.open_scaler(PoolSettings(name="lab", scaler="kubernetes", target="attic"))
        with pytest.raises(Invalid, match="no Deployment attic in namespace default"):
            scaler.list_machines()


# -- Docker Swarm, alike --------------------------------------------------------------------------

TEMPLATE_SERVICE: dict[str, Any] = {
    "Name": "lab_executor",
    "Labels": {"com.docker.stack.namespace": "lab", "team": "one"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "accord:1",
            "Args": ["accord", "node", "run", "executor"],
            "Env": ["ACCORD_ETCD_JOIN=j1:2379", "ACCORD_NODE_NAME=model"],
        },
        "Networks": [{"Target": "n1"}],
    },
    "Mode": {"Replicated": {"Replicas": 0}},
}


class FakeSwarm:
    """Simulates the services of a Swarm."""

    def __init__(self) -> None:
        self.services = {"lab_executor": TEMPLATE_SERVICE}
        self.faults: list[Response | None] = []
        self.server = FakeApiServer(DOCKER, self.handle)

    def handle(self, operation: Operation) -> Response | None:
        if operation.verb != "get" and self.faults:
            return self.faults.pop(0)

        if operation.path == "/services":
            label = json.loads(operation.query["filters"])["label"]
            assert label == ["accord.pool=lab"]
            services = [
                s for s in self.services.values() if s["Labels"].get("accord.pool") == "lab"
            ]
            return 200, [{"ID": s["Name"], "Spec": s} for s in services]

        if operation.path == "/services/create":
            if operation.body["Name"] in self.services:
                return 409, {"message": "name conflicts with an existing object"}
            self.services[operation.body["Name"]] = operation.body
            return 201, {"ID": operation.body["Name"]}

        name = operation.values["id"]
        if name not in self.services:
            return 404, {"message": f"service {name} not found"}
        if operation.verb == "delete":
            del self.services[name]
            return 200, None
        return 200, {"ID": name, "Spec": self.services[name]}


class TestSwarmScaler(ScalerSuite):
    pool = PoolSettings(name="lab", maximum=8, scaler="swarm", target="lab_executor")

    def setup_method(self):
        self.engine = FakeSwarm()
        super().setup_method()

    def teardown_method(self):
        super().teardown_method()
        self.engine.server.close()
        assert self.engine.server.refused == []

    def open_scaler(self, pool, timeout=5):
        url = self.engine.server.url.replace("http", "tcp")
        return SwarmScaler(
            pool, SystemIds(), lambda: docker.APIClient(url, version="1.41", timeout=timeout)
        )

    def test_each_executor_gets_a_renamed_copy_of_the_service(self):
        (name,) = self.grow_to(1)
        service = self.engine.services[name]
        container = service["TaskTemplate"]["ContainerSpec"]
        assert container["Hostname"] == name
        assert container["Env"] == [
            "ACCORD_ETCD_JOIN=j1:2379",
            f"ACCORD_NODE_NAME={name}",
        ]
        assert service["TaskTemplate"]["Networks"] == [{"Target": "n1"}]
        assert service["Labels"] == {"team": "one", swarm.POOL_LABEL: "lab"}
        assert service["Mode"] == {"Replicated": {"Replicas": 1}}

    def test_engine_error_is_reported_and_next_attempt_succeeds(self):
        self.engine.faults = [(503, {"message": "This node is not a swarm manager."})]
        with pytest.raises(Unavailable, match="not a swarm manager"):
            self.scaler.grow(2)
        assert self.grow_to(2)

    def test_unresponsive_engine_times_out(self):
        scaler = self.open_scaler(self.pool, timeout=0.2)
        self.engine.faults = [None]
        with pytest.raises(Unavailable, match="does not respond"):
            scaler.grow(1)
        scaler.close()

    def test_missing_template_service_is_named_in_the_error(self):
        scaler = self.open_scaler(PoolSettings(name="lab", scaler="swarm", target="attic"))
        with pytest.raises(Invalid, match="no service attic"):
            scaler.grow(1)
        scaler.close()


def test_fake_server_rejects_requests_outside_the_published_api():
    """Otherwise the tests above would prove nothing."""
    cluster = FakeKubernetes()
    api = client.ApiClient(client.Configuration(host=cluster.server.url))
    apps = client.AppsV1Api(api)
    with pytest.raises(client.ApiException):
        apps.patch_namespaced_deployment_scale("lab", "labs", {"spec": {"replica": 1}})
    deployment = f"{cluster.server.url}/apis/apps/v1/namespaces/labs/deployments/lab"
    assert urllib3.request("POST", f"{deployment}/scale", json={}, retries=False).status == 400
    assert urllib3.request("GET", f"{deployment}?deep=1", retries=False).status == 400
    field, verb, parameter = cluster.server.refused
    assert "has no field replica" in field
    assert "is not described" in verb
    assert "has no parameter ['deep']" in parameter
    cluster.server.close()
    api.close()


def test_missing_kubernetes_config_is_reported_at_startup(monkeypatch, tmp_path):
    monkeypatch.setattr(config.kube_config, "KUBE_CONFIG_DEFAULT_LOCATION", "/none")
    monkeypatch.setattr(kubernetes, "_NAMESPACE_FILE", tmp_path / "namespace")
    with pytest.raises(Invalid, match="neither a pod nor is there a kubeconfig"):
        KubernetesScaler(PoolSettings(name="lab"))


def test_a_kubeconfig_names_server_and_namespace(monkeypatch, tmp_path):
    """As the official client reads it."""
    cluster = FakeKubernetes()
    kubeconfig = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u", "namespace": "labs"}}],
        "clusters": [{"name": "k", "cluster": {"server": cluster.server.url}}],
        "users": [{"name": "u", "user": {"token": "t"}}],
    }
    (tmp_path / "config").write_text(json.dumps(kubeconfig))
    monkeypatch.setattr(kubernetes, "_NAMESPACE_FILE", tmp_path / "namespace")
    monkeypatch.setattr(
        config.kube_config, "KUBE_CONFIG_DEFAULT_LOCATION", str(tmp_path / "config")
    )
    scaler = KubernetesScaler(PoolSettings(name="lab"))
    scaler.grow(1)
    cluster.reconcile()
    assert scaler.list_machines() == ["lab-7d4b9-1"]
    scaler.close()
    cluster.server.close()
