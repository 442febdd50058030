"""The chart in the namespace ``accord``, operated with the commands of the guide."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

from accord.client import Client
from tests.release.kubernetes.cluster import Cluster
from tests.support.helm import GUIDE
from tests.support.paths import ROOT
from tests.support.waiting import poll_until

SETTLE_TIMEOUT_SECONDS = 600
_GUIDE_BLOCKS = re.findall(r"```sh\n(.*?)```", GUIDE.read_text("utf-8"), re.DOTALL)


def find_commands(text: str) -> str:
    """Return the guide's only block of commands that contains this text."""
    (block,) = (block for block in _GUIDE_BLOCKS if text in block)
    return str(block)


class Installation:
    """Runs the guide's commands in ``directory``, with ``values`` as the file ``values.yaml``."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.values: dict[str, Any] = {}
        self.token = ""
        self.ingress_url = ""
        for name in ("deploy", "examples"):
            (directory / name).symlink_to(ROOT / name)

    def try_script(self, script: str) -> subprocess.CompletedProcess[str]:
        (self.directory / "values.yaml").write_text(json.dumps(self.values))
        prelude = f"cd {self.directory}; export ACCORD_TOKEN={self.token}\n"
        return self.cluster.try_run("bash", "-eo", "pipefail", "-c", prelude + script)

    def run_script(self, script: str) -> str:
        """Run commands and return their stdout. Fails the test with their output on error."""
        result = self.try_script(script)
        assert result.returncode == 0, f"{script}{result.stdout[-4000:]}{result.stderr[-4000:]}"
        return result.stdout

    def set_uid(self, uid: int) -> None:
        """Add the values that run every role as this user and group."""
        ids = {"runAsUser": uid, "runAsGroup": uid, "fsGroup": uid}
        for role in ("judicators", "gateways", "executors"):
            self.values.setdefault(role, {})["podSecurityContext"] = ids

    def install(self) -> str:
        """Install the chart and run its test. Return what Helm prints."""
        return self.run_script(find_commands("helm install"))

    def upgrade(self, **values: Any) -> None:
        self.values |= values
        self.run_script(find_commands("helm upgrade"))

    def sign_in(self) -> None:
        self.token = self.run_script(find_commands("token create") + "echo $ACCORD_TOKEN").strip()

    def kubectl(self, *arguments: str) -> str:
        return self.cluster.run("kubectl", "--namespace=accord", *arguments)

    def find_url(self) -> str:
        """Return the URL of the Ingress, or else of the Service. Both outlive the pods."""
        if self.ingress_url:
            return self.ingress_url
        return f"http://{self.kubectl('get', 'service/gateway', '-o=jsonpath={.spec.clusterIP}')}"

    def connect(self) -> Client:
        return Client(self.find_url(), self.token)

    def list_pods(self, *components: str) -> dict[str, Any]:
        """Return these components' pods by name, including those that are stopping."""
        selector = f"--selector=app.kubernetes.io/component in ({','.join(components)})"
        pods = json.loads(self.kubectl("get", "pods", selector, "--output=json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def list_uids(self, *components: str) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.list_pods(*components).values()}

    def wait_for_rollout(self, *workloads: str) -> None:
        for workload in workloads:
            self.kubectl("rollout", "status", workload, f"--timeout={SETTLE_TIMEOUT_SECONDS}s")

    def wait_for_voters(self, count: int) -> None:
        """Wait until etcd and MongoDB each have this many healthy voting members."""

        def count_voters() -> int:
            states = [server["state"] for server in client.status()["servers"]]
            return sum(state in ("leader", "follower", "primary", "secondary") for state in states)

        with self.connect() as client:
            poll_until(lambda: count_voters() == 2 * count, SETTLE_TIMEOUT_SECONDS, "all vote")

    def find_leader(self) -> str:
        """Return the name of the leading judicator's pod."""
        with self.connect() as client:
            leader = poll_until(
                lambda: next((j.name for j in client.judicators() if j.leader), None),
                SETTLE_TIMEOUT_SECONDS,
                "there is a leader",
            )
        return str(leader)

    def print_state(self) -> None:
        """Print what explains a failure."""
        script = """
            kubectl --namespace accord get pods,events --output wide | cut -c -250 | tail -n 80
            kubectl --namespace accord logs --selector app.kubernetes.io/name=accord --all-containers \\
                --prefix --ignore-errors --tail 300 | grep -Ev '"level": "info"|"raw":' | cut -c -500
        """
        print(self.cluster.try_run("bash", "-c", script).stdout)

    def delete_namespace(self) -> None:
        """Delete everything that an installation creates, without waiting for drains."""
        script = """
            kubectl --namespace accord delete statefulsets,deployments,jobs --all
            kubectl --namespace accord delete replicasets --all
            kubectl --namespace accord delete pods --all --grace-period 1
            kubectl delete namespace accord --ignore-not-found
            kubectl delete priorityclass,validatingadmissionpolicy,validatingadmissionpolicybinding \\
                accord-accord accord-accord-pods --ignore-not-found
        """
        self.cluster.run("bash", "-ec", script)
