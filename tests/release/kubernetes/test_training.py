"""A training run gets every reward right while the cluster is maintained, and no container is killed."""

from __future__ import annotations

import json
import os
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from accord.system.clock import SystemClock, call_in_thread
from tests.release.kubernetes.installation import SETTLE_TIMEOUT_SECONDS, Installation
from tests.release.kubernetes.training import Training
from tests.support.waiting import poll_until

TRAINING_SECONDS = 60 * float(os.environ.get("TESTS_TRAINING_MINUTES", "20"))
"""The run takes longer if its disruptions do."""
MAX_EXECUTORS = 3
VALUES = {
    "judicators": {"replicas": 3},
    "executors": {
        "slots": 1,
        "autoscaling": {
            "enabled": True,
            "minimum": 1,
            "maximum": MAX_EXECUTORS,
            "cooldownSeconds": 20,
        },
    },
}
WORKLOADS = ("deployment/gateway", "deployment/executor-default", "statefulset/judicator")

pytestmark = pytest.mark.timeout(TRAINING_SECONDS + 3600)


def test_no_reward_is_wrong_and_no_container_is_killed(installation: Installation):
    installation.values = dict(VALUES)
    installation.install()
    installation.sign_in()
    installation.wait_for_voters(3)
    clock = SystemClock()
    check_judicators_only_annotate_pods(installation)
    disruptions = (scale_up, roll_every_role, drain_a_node, delete_the_leader, scale_down_and_up)
    with forbid_kills(installation), Training(installation, threads_per_client=2) as training:
        started = clock.monotonic()
        for number, disrupt in enumerate(disruptions, 1):
            print(f"{clock.monotonic() - started:.0f} s: {disrupt.__name__}", flush=True)
            disrupt(installation)
            training.wait_for_rewards()
            while clock.monotonic() - started < TRAINING_SECONDS * number / len(disruptions):
                training.wait_for_rewards()
    wait_for_executors(installation, 1)  # without tasks, the pool shrinks by itself

    # A gateway that dies fails the requests to /run_code that it holds. Only the grader resumes them.
    with Training(installation, uses_verl=False, threads_per_client=2) as training:
        training.wait_for_rewards()
        with cut_power_of_the_leader(installation):
            training.wait_for_rewards()


def wait_for_executors(installation: Installation, count: int) -> None:
    poll_until(
        lambda: len(installation.list_pods("executor")) == count,
        SETTLE_TIMEOUT_SECONDS,
        f"there are {count} executors",
    )
    installation.wait_for_rollout("deployment/executor-default")


def check_judicators_only_annotate_pods(installation: Installation) -> None:
    """The right to patch pods, which autoscaling needs, must not let a judicator run its code in them."""
    name, pod = next(iter(installation.list_pods("gateway").items()))
    # Unlike kubectl patch, this needs no right to get the pod.
    patch = (
        "from kubernetes import client, config; import json, sys; config.load_incluster_config(); "
        "client.CoreV1Api().patch_namespaced_pod(sys.argv[1], 'accord', json.loads(sys.argv[2]))"
    )
    argv = [
        "kubectl",
        "--namespace=accord",
        "exec",
        "judicator-0",
        "--",
        "python",
        "-c",
        patch,
        name,
    ]

    installation.cluster.run(*argv, json.dumps({"metadata": {"annotations": {"test": "1"}}}))

    container = {"name": pod["spec"]["containers"][0]["name"], "image": "other:1"}
    result = installation.cluster.try_run(*argv, json.dumps({"spec": {"containers": [container]}}))
    assert "neither the spec nor the labels" in result.stderr


def scale_up(installation: Installation) -> None:
    """The queue makes the pool grow, and an upgrade leaves it as it is."""
    wait_for_executors(installation, MAX_EXECUTORS)
    installation.upgrade()
    managers = installation.kubectl(
        "get", "deployment/executor-default", "--show-managed-fields", "--output=json"
    )
    for entry in json.loads(managers)["metadata"]["managedFields"]:
        assert entry["manager"] != "helm" or "f:replicas" not in entry["fieldsV1"]["f:spec"]


def roll_every_role(installation: Installation) -> None:
    old_pods = installation.list_uids("gateway", "executor", "judicator")
    for workload in WORKLOADS:
        installation.kubectl("rollout", "restart", workload)
        installation.wait_for_rollout(workload)
    poll_until(
        lambda: not old_pods & installation.list_uids("gateway", "executor", "judicator"),
        SETTLE_TIMEOUT_SECONDS,
        "the old pods are gone",
    )


def drain_a_node(installation: Installation) -> None:
    """Drain the node with the most roles."""
    pods = installation.list_pods("gateway", "executor", "judicator").values()
    placed = {
        (pod["spec"]["nodeName"], pod["metadata"]["labels"]["app.kubernetes.io/component"])
        for pod in pods
        if "nodeName" in pod["spec"]
    }
    node = Counter(node for node, _ in placed).most_common(1)[0][0]
    try:
        installation.kubectl(
            "drain",
            node,
            "--delete-emptydir-data",
            "--pod-selector=app.kubernetes.io/name=accord",
        )
    finally:
        installation.kubectl("uncordon", node)
    installation.wait_for_rollout(*WORKLOADS)
    judicators = installation.list_pods("judicator").values()
    assert len({pod["spec"]["nodeName"] for pod in judicators}) == 3


def delete_the_leader(installation: Installation) -> None:
    installation.kubectl("delete", "pod", installation.find_leader())
    installation.wait_for_rollout("statefulset/judicator")
    installation.wait_for_voters(3)


def scale_down_and_up(installation: Installation) -> None:
    """Remove executors although they are busy."""
    with installation.connect() as client:
        client.pin_pool_size("default", 1)
        wait_for_executors(installation, 1)
        client.pin_pool_size("default", None)
    wait_for_executors(installation, MAX_EXECUTORS)


@contextmanager
def cut_power_of_the_leader(installation: Installation) -> Iterator[None]:
    """Keep the leading judicator's node dead within the context."""
    node = installation.list_pods("judicator")[installation.find_leader()]["spec"]["nodeName"]
    pods = installation.list_pods("gateway", "executor", "judicator")
    print("Killing", [name for name, pod in pods.items() if pod["spec"].get("nodeName") == node])
    installation.cluster.control("cut_power", node.removeprefix("n"))
    try:
        yield
    finally:
        installation.cluster.control("start", node.removeprefix("n"))


@contextmanager
def forbid_kills(installation: Installation) -> Iterator[None]:
    """Assert that no container restarts within the context, and that the kernel kills nothing in a pod.

    With cgroup v1, the kernel kills one process and not the container, which Kubernetes may not report.
    """
    kills: set[str] = set()
    is_over = threading.Event()

    def inspect() -> None:
        for name, pod in installation.list_pods("gateway", "executor", "judicator").items():
            for status in pod["status"].get("containerStatuses", ()):
                if status["restartCount"] or "OOMKilled" in json.dumps(status):
                    kills.add(f"{name}: {status['state']} after {status['lastState']}")
            if any(read_kernel_kills(installation, pod)):
                kills.add(f"{name}: the kernel has killed a process")

    def watch() -> None:
        while not is_over.wait(2):
            inspect()

    assert read_kernel_kills(installation, installation.list_pods("judicator")["judicator-0"])
    watcher = call_in_thread(watch)
    try:
        yield
    finally:
        is_over.set()
        watcher.result()
    inspect()
    assert not kills


def read_kernel_kills(installation: Installation, pod: dict[str, Any]) -> list[int]:
    """Return, for each container of a pod, how many processes the kernel has killed for memory."""
    cgroups = (installation.cluster.directory / "state" / "cgroups").read_text().split()
    nodes = {Path(name) for name in cgroups if name.startswith("/sys/fs/cgroup/memory/")}
    pattern = f"kubepods/burstable/pod{pod['metadata']['uid']}/*/memory.oom_control"
    counts = []
    with suppress(OSError):  # the pod has just ended
        for node in nodes:
            for path in node.glob(pattern):
                counts.append(int(path.read_text().rpartition("oom_kill ")[2]))
    return counts
