"""The scalers for Kubernetes and Swarm keep the port's contract; then what only one of them promises."""

from __future__ import annotations

import json
from typing import Any

import docker
import pytest
import urllib3
import yaml
from kubernetes import client, config

from accord.apps.autoscale.scalers import kubernetes, swarm
from accord.apps.autoscale.scalers.kubernetes import CHEAP, COST, KubernetesScaler
from accord.apps.autoscale.scalers.swarm import SwarmScaler
from accord.clock import SystemIds
from accord.config import Pool
from accord.core.model.errors import Invalid, Unavailable
from tests.support.suites.scaler_suite import ScalerSuite
from tests.system.containers.test_deploy import DEPLOY
from tests.system.published import DOCKER, KUBERNETES, Answer, Operation, Server

# -- Kubernetes: a server that takes only what the published API describes --------------------------

RIGHTS = [
    rule
    for found in yaml.safe_load_all((DEPLOY / "kubernetes" / "scaling.yaml").read_text("utf-8"))
    for rule in found.get("rules", ())
]


def _check_right(asked: Operation) -> None:
    """Fail where the service account of ``deploy/`` may not do this."""
    below = asked.path.partition("/{namespace}/")[2]
    resource = below.replace("/{name}", "")
    verb = "list" if asked.verb == "get" and "{name}" not in below else asked.verb
    assert any(resource in r["resources"] and verb in r["verbs"] for r in RIGHTS), (verb, resource)


class Cluster:
    """Plays a Deployment, its pods and who looks after their number."""

    def __init__(self) -> None:
        self.replicas, self.version, self.made = 0, 1, 0
        self.pods: dict[str, dict[str, Any]] = {}
        self.faults: list[Answer | None] = []
        """Answers to the next requests that change something."""
        self.server = Server(KUBERNETES, self.play)

    def play(self, asked: Operation) -> Answer | None:
        _check_right(asked)
        if asked.verb != "get" and self.faults:
            return self.faults.pop(0)
        if asked.path.endswith("/pods"):
            assert asked.query["labelSelector"] == "app=lab"
            return 200, {"metadata": {}, "items": [self.pod(name) for name in self.pods]}
        name = asked.values["name"]
        if asked.path.endswith("/pods/{name}"):
            if name not in self.pods:
                return 404, {"reason": "NotFound"}
            self.pods[name]["cost"] = asked.body["metadata"]["annotations"][COST]
            return 200, self.pod(name)
        if (asked.values["namespace"], name) != ("labs", "lab"):
            return 404, {"reason": "NotFound"}
        if asked.verb == "patch":
            if asked.body["metadata"]["resourceVersion"] != str(self.version):
                return 409, {"reason": "Conflict"}
            self.replicas, self.version = asked.body["spec"]["replicas"], self.version + 1
        return 200, self.scale() if asked.path.endswith("/scale") else self.deployment()

    def about(self, name: str, **more: object) -> dict[str, Any]:
        return {"name": name, "namespace": "labs", "resourceVersion": str(self.version), **more}

    def scale(self) -> dict[str, Any]:
        return {"metadata": self.about("lab"), "spec": {"replicas": self.replicas}}

    def deployment(self) -> dict[str, Any]:
        template = {"metadata": {"labels": {"app": "lab"}}, "spec": {"containers": [{"name": "c"}]}}
        selector = {"matchLabels": {"app": "lab"}}
        spec = {"replicas": self.replicas, "selector": selector, "template": template}
        return {"metadata": self.about("lab"), "spec": spec}

    def pod(self, name: str) -> dict[str, Any]:
        pod = self.pods[name]
        costs = {"annotations": {COST: pod["cost"]}} if pod["cost"] else {}
        ready = {"type": "Ready", "status": str(pod["ready"])}
        placed = {"type": "PodScheduled", "status": str(not pod.get("lacks"))}
        if pod.get("lacks"):
            placed |= {"reason": "Unschedulable", "message": pod["lacks"]}
        status = {"phase": "Running" if pod["ready"] else "Pending", "conditions": [placed, ready]}
        spec = {"containers": [{"name": "c"}]}
        return {"metadata": self.about(name, **costs), "spec": spec, "status": status}

    def reconcile(self, *, ready: bool = True) -> None:
        """As a ReplicaSet does: who is not ready ends first, then who costs least."""
        while len(self.pods) > self.replicas:
            del self.pods[
                min(
                    self.pods, key=lambda n: (self.pods[n]["ready"], int(self.pods[n]["cost"] or 0))
                )
            ]
        for pod in self.pods.values():
            pod["ready"] = pod["ready"] or ready
        while len(self.pods) < self.replicas:
            self.made += 1
            self.pods[f"lab-7d4b9-{self.made}"] = {"ready": ready, "cost": ""}


class TestKubernetesScaler(ScalerSuite):
    pool = Pool(name="lab", maximum=8, scaler="kubernetes", target="labs/lab")

    def setup_method(self):
        self.cluster = Cluster()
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
        drained, _ = self.grown(2)
        self.scaler.grow(3)
        assert self.scaler.machines()[-1] == ""
        self.cluster.reconcile(ready=False)
        with pytest.raises(Unavailable, match="starting or ending"):
            self.scaler.remove([drained])
        self.settle()
        self.scaler.remove([drained])
        self.settle()
        assert drained not in self.scaler.machines()

    def test_a_pod_that_never_starts_can_be_removed(self):
        (working,) = self.grown(1)
        self.scaler.grow(2)
        self.cluster.reconcile(ready=False)
        self.scaler.remove([name for name in self.scaler.machines() if name != working])
        self.settle()
        assert self.scaler.machines() == [working]

    def test_where_somebody_else_scaled_meanwhile_nothing_happens_until_the_next_time(self):
        self.cluster.faults = [(409, {"reason": "Conflict"})]
        with pytest.raises(Unavailable, match="Conflict"):
            self.scaler.grow(1)
        assert self.grown(1)

    def test_a_server_that_does_not_answer_is_waited_for_in_vain_only_briefly(self, monkeypatch):
        monkeypatch.setattr(kubernetes, "TIMEOUT", (0.2, 0.2))
        scaler = self.open_scaler(self.pool)
        self.cluster.faults = [None]
        with pytest.raises(Unavailable, match="does not answer"):
            scaler.grow(1)
        scaler.close()

    def test_a_removal_that_was_cut_off_ends_the_same_pods_when_it_is_repeated(self):
        first, second = self.grown(2)
        self.cluster.faults = [(200, self.cluster.pod(second)), (500, {"reason": "Internal"})]
        with pytest.raises(Unavailable):
            self.scaler.remove([second])
        assert set(self.scaler.machines()) == {first, second}
        self.scaler.remove([second])
        self.settle()
        assert self.scaler.machines() == [first]

    def test_a_pod_whose_removal_was_cut_off_and_that_works_again_outlives_the_others(self):
        first, second = self.grown(2)
        self.cluster.pods[first]["cost"] = CHEAP
        self.scaler.remove([second])
        self.settle()
        assert self.scaler.machines() == [first]

    def test_pods_that_a_quota_forbids_keep_no_others_from_being_removed(self):
        first, second = self.grown(2)
        self.scaler.grow(5)
        self.scaler.remove([first])
        self.settle()
        assert self.scaler.machines() == [second]

    def test_a_pod_for_which_there_is_no_room_keeps_no_other_from_being_removed(self):
        first, second = self.grown(2)
        self.scaler.grow(3)
        self.cluster.reconcile(ready=False)
        third = next(reversed(self.cluster.pods))
        self.cluster.pods[third]["lacks"] = "0/2 nodes are available: 2 Insufficient memory."
        assert third in self.scaler.machines()
        assert f"no room for pod {third}: 0/2 nodes are available" in self.scaler.trouble()
        self.scaler.remove([first])
        self.settle()
        assert self.scaler.machines() == [second]
        assert self.scaler.trouble() == ""

    def test_it_does_not_grow_while_that_would_keep_removed_pods(self):
        first, second = self.grown(2)
        self.scaler.remove([first])
        with pytest.raises(Unavailable, match="are ending"):
            self.scaler.grow(2)
        self.settle()
        assert second in self.grown(2)
        assert first not in self.cluster.pods

    def test_a_deployment_that_is_not_there_is_named(self):
        lost = self.open_scaler(Pool(name="lab", scaler="kubernetes", target="attic"))
        with pytest.raises(Invalid, match="no Deployment attic in namespace default"):
            lost.machines()


# -- Docker Swarm, alike --------------------------------------------------------------------------

MODEL: dict[str, Any] = {
    "Name": "lab_executor",
    "Labels": {"com.docker.stack.namespace": "lab", "team": "one"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "accord:1",
            "Args": ["accord", "node", "executor"],
            "Env": ["ACCORD_ETCD_JOIN=j1:2379", "ACCORD_NODE_NAME=model"],
        },
        "Networks": [{"Target": "n1"}],
    },
    "Mode": {"Replicated": {"Replicas": 0}},
}


class Engine:
    """Plays the services of a Swarm."""

    def __init__(self) -> None:
        self.services = {"lab_executor": MODEL}
        self.faults: list[Answer | None] = []
        self.server = Server(DOCKER, self.play)

    def play(self, asked: Operation) -> Answer | None:
        if asked.verb != "get" and self.faults:
            return self.faults.pop(0)
        if asked.path == "/services":
            label = json.loads(asked.query["filters"])["label"]
            assert label == ["accord.pool=lab"]
            found = [s for s in self.services.values() if s["Labels"].get("accord.pool") == "lab"]
            return 200, [{"ID": s["Name"], "Spec": s} for s in found]
        if asked.path == "/services/create":
            if asked.body["Name"] in self.services:
                return 409, {"message": "name conflicts with an existing object"}
            self.services[asked.body["Name"]] = asked.body
            return 201, {"ID": asked.body["Name"]}
        name = asked.values["id"]
        if name not in self.services:
            return 404, {"message": f"service {name} not found"}
        if asked.verb == "delete":
            del self.services[name]
            return 200, None
        return 200, {"ID": name, "Spec": self.services[name]}


class TestSwarmScaler(ScalerSuite):
    pool = Pool(name="lab", maximum=8, scaler="swarm", target="lab_executor")

    def setup_method(self):
        self.engine = Engine()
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

    def test_each_executor_has_a_service_that_is_a_copy_with_a_name_of_its_own(self):
        (name,) = self.grown(1)
        made = self.engine.services[name]
        container = made["TaskTemplate"]["ContainerSpec"]
        assert container["Hostname"] == name
        assert container["Env"] == [
            "ACCORD_ETCD_JOIN=j1:2379",
            f"ACCORD_EXECUTOR_NAME={name}",
            f"ACCORD_NODE_NAME={name}",
        ]
        assert made["TaskTemplate"]["Networks"] == [{"Target": "n1"}]
        assert made["Labels"] == {"team": "one", swarm.LABEL: "lab"}
        assert made["Mode"] == {"Replicated": {"Replicas": 1}}

    def test_what_the_engine_refuses_is_told_and_done_the_next_time(self):
        self.engine.faults = [(503, {"message": "This node is not a swarm manager."})]
        with pytest.raises(Unavailable, match="not a swarm manager"):
            self.scaler.grow(2)
        assert self.grown(2)

    def test_an_engine_that_does_not_answer_is_waited_for_in_vain_only_briefly(self):
        scaler = self.open_scaler(self.pool, timeout=0.2)
        self.engine.faults = [None]
        with pytest.raises(Unavailable, match="does not answer"):
            scaler.grow(1)
        scaler.close()

    def test_a_service_to_copy_that_is_not_there_is_named(self):
        lost = self.open_scaler(Pool(name="lab", scaler="swarm", target="attic"))
        with pytest.raises(Invalid, match="no service attic"):
            lost.grow(1)
        lost.close()


def test_what_the_published_apis_do_not_describe_is_refused():
    """Else the tests above would promise nothing."""
    cluster = Cluster()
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


def test_without_a_way_to_kubernetes_the_start_says_what_is_missing(monkeypatch, tmp_path):
    monkeypatch.setattr(config.kube_config, "KUBE_CONFIG_DEFAULT_LOCATION", "/none")
    monkeypatch.setattr(kubernetes, "_NAMESPACE", tmp_path / "namespace")
    with pytest.raises(Invalid, match="neither a pod nor is there a kubeconfig"):
        KubernetesScaler(Pool(name="lab"))


def test_a_kubeconfig_names_server_and_namespace(monkeypatch, tmp_path):
    """As the official client reads it."""
    cluster = Cluster()
    found = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u", "namespace": "labs"}}],
        "clusters": [{"name": "k", "cluster": {"server": cluster.server.url}}],
        "users": [{"name": "u", "user": {"token": "t"}}],
    }
    (tmp_path / "config").write_text(json.dumps(found))
    monkeypatch.setattr(kubernetes, "_NAMESPACE", tmp_path / "namespace")
    monkeypatch.setattr(
        config.kube_config, "KUBE_CONFIG_DEFAULT_LOCATION", str(tmp_path / "config")
    )
    scaler = KubernetesScaler(Pool(name="lab"))
    scaler.grow(1)
    cluster.reconcile()
    assert scaler.machines() == ["lab-7d4b9-1"]
    scaler.close()
    cluster.server.close()
