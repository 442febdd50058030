"""The manifests and the scaler against a real Kubernetes control plane. It has no nodes, so no pod runs."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from kubernetes import client

from accord.apps.autoscale.scalers.kubernetes import KubernetesScaler
from accord.apps.autoscale.settings import PoolSettings
from accord.cli.admin.launcher import find_free_ports
from accord.core.model.errors import Invalid
from accord.core.model.ids import ExecutorName
from tests.support.conda_programs import install_for_tests
from tests.support.etcd_server import EtcdServer
from tests.support.mongodb_server import launch_server
from tests.support.paths import ROOT
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

VERSION = "1.34"
TIMEOUT_SECONDS = 180
ADMIN_TOKEN = "admin"
CONTROLLERS = "deployment,replicaset,statefulset,serviceaccount"


class ControlPlane:
    """An API server and a controller manager, which ``cleanup`` stops."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self._bin = install_for_tests(
            f"kubernetes-{VERSION}",
            f"kubernetes-server {VERSION}.*",
            f"kubernetes-client {VERSION}.*",
        )
        self._directory = directory
        self._cleanup = cleanup
        self._kubeconfig = f"--kubeconfig={directory / 'kubeconfig'}"
        self._certificate = directory / "certificates" / "apiserver.crt"
        etcd = EtcdServer(directory)
        cleanup.callback(etcd.stop)
        (port,) = find_free_ports(1)
        self._url = f"https://127.0.0.1:{port}"
        self._start_api_server(etcd.address, port)
        self._start(
            "kube-controller-manager",
            self._kubeconfig,
            *("--leader-elect=false", "--secure-port=0", f"--controllers={CONTROLLERS}"),
        )

    def _start_api_server(self, etcd_address: str, port: int) -> None:
        key, tokens = self._directory / "key.pem", self._directory / "tokens.csv"
        key.write_bytes(
            ec.generate_private_key(ec.SECP256R1()).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.TraditionalOpenSSL,
                serialization.NoEncryption(),
            )
        )
        tokens.write_text(f"{ADMIN_TOKEN},admin,1,system:masters\n")
        cluster = {"server": self._url, "certificate-authority": str(self._certificate)}
        context = {"cluster": "test", "user": "admin", "namespace": "accord"}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": ADMIN_TOKEN}}],
            "contexts": [{"name": "test", "context": context}],
            "current-context": "test",
        }
        (self._directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        self._start(
            "kube-apiserver",
            f"--etcd-servers=http://{etcd_address}",
            *(f"--cert-dir={self._certificate.parent}", f"--secure-port={port}"),
            # It refuses to advertise a loopback address. Nothing uses this one.
            *("--bind-address=127.0.0.1", "--advertise-address=192.0.2.1"),
            *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.8.0.0/24"),
            *(f"--token-auth-file={tokens}", "--authorization-mode=RBAC"),
            *("--service-account-issuer=https://test", f"--service-account-key-file={key}"),
            f"--service-account-signing-key-file={key}",
        )
        poll_until(
            lambda: self._run_kubectl("get", "--raw=/readyz").returncode == 0,
            TIMEOUT_SECONDS,
            f"the API server is ready; see {self._directory}",
        )

    def _start(self, name: str, *options: str) -> None:
        process = launch_server([str(self._bin / name), *options], self._directory / f"{name}.log")
        self._cleanup.callback(process.wait)
        self._cleanup.callback(process.kill)

    def _run_kubectl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        options = [self._kubeconfig, f"--cache-dir={self._directory / 'cache'}"]
        return subprocess.run(
            [self._bin / "kubectl", *options, *arguments],
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    def kubectl(self, *arguments: str) -> str:
        """Run kubectl as the administrator, and return its output. Fails the test on an error."""
        completed = self._run_kubectl(*arguments)
        assert completed.returncode == 0, completed.stderr
        return completed.stdout.strip()

    def list_pods(self, component: str) -> list[str]:
        selector = f"--selector=app.kubernetes.io/component={component}"
        return sorted(
            self.kubectl("get", "pods", selector, "-o=jsonpath={.items[*].metadata.name}").split()
        )

    def wait_for_pods(self, component: str, count: int) -> list[str]:
        poll_until(
            lambda: len(self.list_pods(component)) == count,
            TIMEOUT_SECONDS,
            f"there are {count} pods of the {component}",
        )
        return self.list_pods(component)

    def open_scaler(self, service_account: str) -> KubernetesScaler:
        """Return the scaler of the executors, with the permissions of this service account."""
        configuration = client.Configuration(host=self._url, ssl_ca_cert=str(self._certificate))
        token = self.kubectl("create", "token", service_account)
        api = client.ApiClient(configuration, "Authorization", f"Bearer {token}")
        pool = PoolSettings(name="executors", scaler="kubernetes", target="executor")
        return KubernetesScaler(pool, lambda: (api, "accord"))


@pytest.fixture(scope="module")
def control_plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """A control plane that has accepted the manifests, under strict validation and without a warning."""
    with ExitStack() as cleanup:
        plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"), cleanup)
        manifests = f"--kustomize={ROOT / 'deploy' / 'kubernetes'}"
        plane.kubectl("apply", "--validate=strict", "--warnings-as-errors", manifests)
        yield plane


def test_the_pods_of_the_manifests_are_admitted(control_plane):
    assert control_plane.wait_for_pods("judicator", 3) == [f"judicator-{n}" for n in range(3)]
    control_plane.wait_for_pods("gateway", 2)


def test_the_judicators_account_grows_the_pool_and_removes_the_pod_that_it_names(control_plane):
    control_plane.wait_for_pods("executor", 2)
    with closing(control_plane.open_scaler("judicator")) as scaler:
        poll_until(
            lambda: (
                control_plane.kubectl("get", "deploy/executor", "-o=jsonpath={.status.replicas}")
                == "2"
            ),
            TIMEOUT_SECONDS,
            "the Deployment has settled",
        )
        oldest = control_plane.list_pods("executor")[0]  # Kubernetes itself would remove a new pod
        scaler.grow(4)
        pods = control_plane.wait_for_pods("executor", 4)
        assert scaler.list_machines() == pods
        ready = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "True"}]}})
        for pod in pods:  # as a kubelet would
            control_plane.kubectl("patch", "pod", pod, "--subresource=status", "--patch", ready)
        poll_until(
            lambda: (
                control_plane.kubectl(
                    "get", "deploy/executor", "-o=jsonpath={.status.readyReplicas}"
                )
                == "4"
            ),
            TIMEOUT_SECONDS,
            "the Deployment has seen that its pods are ready",
        )
        scaler.remove([ExecutorName(oldest)])
        assert control_plane.wait_for_pods("executor", 3) == [pod for pod in pods if pod != oldest]


def test_another_account_is_told_which_permissions_it_lacks(control_plane):
    control_plane.kubectl("create", "serviceaccount", "other")
    with (
        closing(control_plane.open_scaler("other")) as scaler,
        pytest.raises(Invalid, match="Its service account must get"),
    ):
        scaler.grow(4)
