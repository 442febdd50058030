"""The default installation, behind Traefik and watched by Prometheus, survives drains and a restore."""

from __future__ import annotations

import hashlib
import os
import threading
from collections.abc import Iterator

import pytest
import requests

from accord.client import NotFound
from tests.release.kubernetes.cluster import NODE_NUMBERS
from tests.release.kubernetes.installation import (
    SETTLE_TIMEOUT_SECONDS,
    Installation,
    find_commands,
)
from tests.release.kubernetes.prometheus import Prometheus, define_operator_kinds, run_prometheus
from tests.release.kubernetes.traefik import run_traefik
from tests.release.kubernetes.training import Training
from tests.support.helm import find_example
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(3600)

ROLES = ("judicator", "gateway", "executor")
UPLOAD_SECONDS = 70
"""Longer than Traefik allows by default."""
RERUN_TIMEOUT_SECONDS = 240
"""Well below the time for which an executor remembers a finished task."""
CRITICAL_ALERTS = 'ALERTS{alertstate="firing", severity="critical", namespace="accord"}'


def test_the_defaults_survive_drains_alert_and_are_restored(
    installation: Installation, monkeypatch
):
    define_operator_kinds(installation.cluster)
    installation.values = find_example("ingress:") | find_example("serviceMonitor")
    installation.values["ingress"]["host"] = "localhost"
    installation.run_script(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt "
        "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    )

    create_namespace(installation)
    with run_traefik(installation) as url:
        installation.ingress_url = url
        installation.install()
        installation.sign_in()

        with run_prometheus(installation) as prometheus:
            for variable in ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"):
                monkeypatch.setenv(variable, str(installation.directory / "ca.crt"))
            upload_slowly(installation)
            drain_every_node(installation)
            check_an_alert_fires_without_gateways(installation, prometheus)

        task_id = restore_in_place(installation)
        restore_into_a_customized_installation(installation, task_id)


def create_namespace(installation: Installation) -> None:
    installation.kubectl("create", "namespace", "accord")
    installation.run_script(
        "kubectl --namespace accord create secret tls accord-tls --cert ca.crt --key ca.key"
    )


def upload_slowly(installation: Installation) -> None:
    chunk = os.urandom(1 << 18)

    class SlowBody:
        def __len__(self) -> int:
            return len(chunk) * UPLOAD_SECONDS

        def __iter__(self) -> Iterator[bytes]:
            for _ in range(UPLOAD_SECONDS):
                threading.Event().wait(1)  # the pace of a slow network
                yield chunk

    digest = hashlib.sha256(chunk * UPLOAD_SECONDS).hexdigest()
    url = f"{installation.find_url()}/api/v1/blobs/{digest}"
    headers = {"Authorization": f"Bearer {installation.token}"}
    requests.put(url, SlowBody(), headers=headers, timeout=60).raise_for_status()


def drain_every_node(installation: Installation) -> None:
    """As in an upgrade of the nodes, only the disruption budgets delay the next drain."""
    pods = installation.list_uids(*ROLES)
    with Training(installation, threads_per_client=2) as training:
        training.wait_for_rewards()
        for number in NODE_NUMBERS:
            try:
                print(installation.run_script(f"NODE=n{number}\n{find_commands('kubectl drain')}"))
            finally:
                installation.kubectl("uncordon", f"n{number}")
        training.wait_for_rewards()
    assert not pods & installation.list_uids(*ROLES)


def check_an_alert_fires_without_gateways(
    installation: Installation, prometheus: Prometheus
) -> None:
    def wait_for(query: str, label: str, expected: list[str]) -> None:
        poll_until(
            lambda: prometheus.list_labels(query, label) == expected,
            SETTLE_TIMEOUT_SECONDS,
            f"{query} has {expected}",
        )

    def wait_until_healthy() -> None:
        jobs = ["executor", "gateway", "gateway", "judicator", "problems", "problems"]
        wait_for('up{namespace="accord"} == 1', "job", [f"accord-{job}" for job in jobs])
        wait_for(CRITICAL_ALERTS, "alertname", [])

    wait_until_healthy()
    installation.kubectl("scale", "deployment/gateway", "--replicas=0")
    wait_for(CRITICAL_ALERTS, "alertname", ["AccordGatewaysMissing"])
    assert prometheus.list_labels('up{job="accord-gateway"} == 1', "namespace") == ["other"]
    assert requests.get(installation.find_url(), timeout=60).status_code == 503
    installation.kubectl("scale", "deployment/gateway", "--replicas=2")
    installation.wait_for_rollout("deployment/gateway")
    wait_until_healthy()
    assert not prometheus.list_labels("prometheus_rule_evaluation_failures_total > 0", "rule_group")


def restore_in_place(installation: Installation) -> str:
    """Return the id of a task that is unfinished in the backup."""
    restore = find_commands("admin restore")
    with installation.connect() as client:
        program = "import time; time.sleep(30); print('ran')"
        unfinished = client.submit(program, language="python", limits={"wall": 60})
        installation.run_script(find_commands("admin backup"))
        assert not client.get(unfinished.id).done
        client.wait(unfinished.id, SETTLE_TIMEOUT_SECONDS)
        later = client.run("print('later')", language="python")

        installation.run_script("head --bytes=-1000 accord.tar.gz > cut.tar.gz")
        assert installation.try_script(restore.replace("accord.tar.gz", "cut.tar.gz")).returncode
        assert client.get(later.id).stdout == "later\n"

        print(installation.run_script(restore))
        assert client.wait(unfinished.id, RERUN_TIMEOUT_SECONDS).stdout == "ran\n"
        with pytest.raises(NotFound):
            client.get(later.id)
    return unfinished.id


def restore_into_a_customized_installation(installation: Installation, task_id: str) -> None:
    """The new one has other Secrets, another uid and a private authority, and gets only one node."""
    installation.delete_namespace()
    create_namespace(installation)
    installation.run_script(find_commands("create configmap"))
    installation.values |= find_example("extraVolumes") | {"executors": {"uidRange": False}}
    installation.set_uid(2000)
    for role in ROLES:
        installation.values[f"{role}s"]["nodeSelector"] = {"kubernetes.io/hostname": "n1"}
    installation.install()
    mounted = installation.kubectl(
        "exec", "judicator-0", "--", "sh", "-c", "id -u; cat $REQUESTS_CA_BUNDLE"
    )
    assert mounted.startswith("2000\n-----BEGIN CERTIFICATE")

    installation.run_script(find_commands("admin restore"))
    # The chart's new token works, and so does the user's old one.
    installation.run_script("helm test accord --namespace accord")
    with installation.connect() as client:
        assert client.wait(task_id, RERUN_TIMEOUT_SECONDS).stdout == "ran\n"
