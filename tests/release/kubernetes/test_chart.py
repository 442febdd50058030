"""The chart on real kubelets, by the commands of the guide.

An installation takes minutes, so one test follows it through its life. Each step is a function.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from accord import __version__
from accord.cli.admin.launcher import find_free_ports
from tests.release.kubernetes.cluster import Cluster
from tests.release.kubernetes.installation import (
    SETTLE_TIMEOUT_SECONDS,
    Installation,
    find_commands,
)
from tests.release.kubernetes.prometheus import define_operator_kinds
from tests.release.kubernetes.training import Training
from tests.support.helm import CHART, find_example, render_chart
from tests.support.paths import ROOT
from tests.support.readme import JOBS, run_block
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(5400)

ROLES = ("judicator", "gateway", "executor")
NEXT_VERSION = "99.0.0"


def test_an_installation_from_its_first_day_to_a_reinstallation(installation: Installation):
    notes = installation.install()
    assert "The program printed 42." in notes
    installation.sign_in()
    follow_the_guide_and_the_notes(installation, notes)
    run_the_jobs_of_the_readme(installation)
    check_logs(installation)
    with installation.connect() as client:
        first_task = client.run("print('first')", language="python")
    check_invalid_settings_change_nothing(installation)
    grow_to_three(installation)
    check_shrinking_is_refused(installation)
    upgrade_within_the_version(installation)
    upgrade_to_the_next_version(installation)
    reinstall(installation)
    with installation.connect() as client:
        assert client.get(first_task.id).stdout == "first\n"


def follow_the_guide_and_the_notes(installation: Installation, notes: str) -> None:
    port = str(find_free_ports(1)[0])
    forward = find_commands("port-forward")
    assert forward in notes
    noted = re.findall(r"^  ((?:kubectl .* rollout|export|curl) .*\n)", notes, re.MULTILINE)
    argv = forward.replace("7000", port).split()
    with subprocess.Popen(argv, env=installation.cluster.env, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            assert b"Forwarding" in process.stdout.readline()
            for script in (find_commands("curl"), "".join(noted)):
                assert installation.run_script(script.replace("7000", port)).endswith("42\n")
        finally:
            process.kill()


def run_the_jobs_of_the_readme(installation: Installation) -> None:
    url = installation.find_url()
    (installation.directory / ".venv").symlink_to(sys.prefix)
    env = installation.cluster.env | {
        "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}",
        "ACCORD_URL": url,
        "ACCORD_TOKEN": installation.token,
    }
    # Unlike the README's local server, a cluster needs a token.
    authenticated = url.replace("//", f"//admin:{installation.token}@")
    for block in JOBS:
        script = block.script.replace("localhost:7000", authenticated)
        run_block(dataclasses.replace(block, script=script), installation.directory, env)


def check_logs(installation: Installation) -> None:
    lines = installation.run_script(find_commands("accord logs")).splitlines()
    services = {json.loads(line)["service"] for line in lines if line.startswith("{")}
    assert services >= {"boot", "etcd", "mongodb", *ROLES}
    in_files = installation.kubectl("exec", "judicator-0", "--", "sh", "-c", "cat ~/logs/*.log")
    assert set(in_files.splitlines()) <= set(
        installation.kubectl("logs", "judicator-0").splitlines()
    )


def check_invalid_settings_change_nothing(installation: Installation) -> None:
    pods = installation.list_uids(*ROLES)
    installation.values["settings"] = {"caps": {"memmory": "1G"}}
    result = installation.try_script(find_commands("helm upgrade"))
    assert result.returncode
    assert "There is no setting caps.memmory" in result.stdout + result.stderr
    assert installation.list_uids(*ROLES) == pods
    del installation.values["settings"]


def grow_to_three(installation: Installation) -> None:
    pods = installation.list_uids(*ROLES)
    installation.upgrade(judicators={"replicas": 3})
    installation.wait_for_voters(3)
    assert pods < installation.list_uids(*ROLES)
    judicators = installation.list_pods("judicator").values()
    assert len({pod["spec"]["nodeName"] for pod in judicators}) == 3
    (executor,) = installation.list_pods("executor").values()
    assert all(pod["spec"]["priority"] > executor["spec"]["priority"] for pod in judicators)


def check_shrinking_is_refused(installation: Installation) -> None:
    pods = installation.list_uids("judicator")
    installation.values["judicators"] = {"replicas": 1}
    rollback = "helm rollback accord 1 --namespace accord"
    dry_run = find_commands("helm template").strip() + " --dry-run=server"
    for script in (find_commands("helm upgrade"), dry_run, rollback):
        result = installation.try_script(script)
        assert result.returncode
        assert "judicators.replicas cannot shrink" in result.stdout + result.stderr
    assert installation.list_uids("judicator") == pods
    installation.values["judicators"] = {"replicas": 3}


def upgrade_within_the_version(installation: Installation) -> None:
    pods = installation.list_uids(*ROLES)
    with watch_judicators(installation) as history, Training(installation) as training:
        installation.upgrade(settings={"caps": {"wall": "30m"}})
        poll_until(
            lambda: not pods & installation.list_uids(*ROLES),
            SETTLE_TIMEOUT_SECONDS,
            "all pods are new",
        )
        training.wait_for_rewards()
    assert min(map(len, history)) == 2
    gateways = installation.list_pods("gateway").values()
    assert len({pod["spec"]["nodeName"] for pod in gateways}) == 2


def upgrade_to_the_next_version(installation: Installation) -> None:
    installation.cluster.load_image(NEXT_VERSION, write_next_version(installation.directory))
    installation.run_script(find_commands("admin backup"))
    assert tarfile.is_tarfile(installation.directory / "accord.tar.gz")
    with installation.connect() as client:
        running = client.submit("import time; time.sleep(45); print('ran')", language="python")
    with (
        watch_judicators(installation) as history,
        Training(installation, uses_verl=False) as training,
    ):
        installation.upgrade(image={"tag": NEXT_VERSION})
        training.wait_for_rewards()
    assert [versions for versions in history if len(set(versions)) > 1] == []
    assert history[-1] == [NEXT_VERSION] * 3
    with installation.connect() as client:
        assert {judicator.version for judicator in client.judicators()} == {NEXT_VERSION}
        assert client.wait(running.id, SETTLE_TIMEOUT_SECONDS).stdout == "ran\n"


def write_next_version(directory: Path) -> Path:
    """Return a copy of the package with another version, whose nodes refuse those of this one."""
    package = directory / "next"
    shutil.copytree(ROOT / "src" / "accord", package, ignore=shutil.ignore_patterns("__pycache__"))
    for name, old, new in (
        ("__init__.py", f'"{__version__}"', f'"{NEXT_VERSION}"'),
        ("ports/calls.py", "revision=", "revision=99"),
    ):
        text = (package / name).read_text()
        assert old in text
        (package / name).write_text(text.replace(old, new))
    return package


@contextmanager
def watch_judicators(installation: Installation) -> Iterator[list[list[str]]]:
    """Yield a list that gets the versions of all running judicators, after each change of their pods.

    The list is filled when the context ends.
    """
    fields = (
        "{.type} {.object.metadata.name} {.object.metadata.annotations.accord/version} "
        "{.object.status.containerStatuses[0].state.running.startedAt}"
    )
    argv = ["kubectl", "--namespace=accord", "get", "pods", "--watch", "--output-watch-events"]
    argv += ["--selector=app.kubernetes.io/component=judicator", f'-o=jsonpath={fields}{{"\\n"}}']

    history: list[list[str]] = []
    env = installation.cluster.env
    with subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        events = [process.stdout.readline() for _ in range(3)]  # the existing pods
        try:
            yield history
        finally:
            process.kill()
        events += process.stdout.readlines()

    running = {}
    for event in events:
        kind, name, version, *started = event.split()
        running[name] = version if started and kind != "DELETED" else ""
        if len(running) == 3:
            history.append([version for version in running.values() if version])


def reinstall(installation: Installation) -> None:
    installation.run_script(find_commands("helm uninstall"))
    poll_until(lambda: not installation.list_pods(*ROLES), SETTLE_TIMEOUT_SECONDS, "no pod is left")
    installation.values["judicators"] = {"replicas": 1}
    assert "cannot shrink" in installation.try_script(find_commands("helm install")).stderr
    installation.values["judicators"] = {"replicas": 3}
    installation.install()


def test_rendered_manifests_work_in_a_restricted_namespace(installation: Installation):
    installation.kubectl("create", "namespace", "accord")
    installation.kubectl(
        "label", "namespace", "accord", "pod-security.kubernetes.io/enforce=restricted"
    )
    installation.values = find_example("landlock") | find_example("serviceMonitor")
    installation.set_uid(1000680000)  # as OpenShift assigns them
    define_operator_kinds(installation.cluster)
    installation.run_script(find_commands("helm template"))
    installation.wait_for_rollout("deployment/gateway", "deployment/executor-default")
    installation.sign_in()
    secrets = read_secrets(installation)

    installation.values["pools"] = {"exam": {}}
    installation.run_script(find_commands("helm template"))
    installation.wait_for_rollout("deployment/executor-exam")
    assert secrets.items() < read_secrets(installation).items()
    with installation.connect() as client:
        assert client.run("print(6 * 7)", language="python").stdout == "42\n"
    nodes = json.loads(
        installation.kubectl("exec", "judicator-0", "--", "accord", "node", "list", "--json")
    )
    assert {node["pool"] for node in nodes if node["role"] == "executor"} == {"default", "exam"}

    token = base64.b64decode(secrets["api-tokens"]["prometheus.reader"]).decode()
    for name, pod in installation.list_pods(*ROLES).items():
        url = f"http://{pod['status']['podIP']}:{7000 if 'gateway' in name else 7011}/metrics"
        assert requests.get(url, timeout=60).status_code == 401
        response = requests.get(url, headers={"Authorization": f"Bearer {token}"}, timeout=60)
        assert "accord_" in response.text
        assert response.ok


def read_secrets(installation: Installation) -> dict[str, dict[str, str]]:
    secrets = json.loads(installation.kubectl("get", "secrets", "--output=json"))["items"]
    return {secret["metadata"]["name"]: secret["data"] for secret in secrets}


def test_judicators_that_share_a_node_are_not_upgraded(cluster: Cluster):
    """The chart of 0.5 allowed that. These pods need not start, because only their nodes matter."""
    workload = render_chart({"judicators": {"replicas": 3}})["StatefulSet/judicator"]
    workload["metadata"] = {"name": "judicator"}
    del workload["spec"]["volumeClaimTemplates"]
    workload["spec"]["template"]["spec"] = {
        "nodeName": "n1",
        "containers": [{"name": "judicator", "image": "absent", "imagePullPolicy": "Never"}],
    }
    namespace = "--namespace=crowded"
    cluster.run("kubectl", "create", "namespace", "crowded")
    try:
        cluster.run("kubectl", namespace, "create", "--filename=-", given=json.dumps(workload))
        has_pods = "--for=jsonpath={.status.replicas}=3"
        cluster.run("kubectl", namespace, "wait", has_pods, "statefulset/judicator")
        result = cluster.try_run(
            "helm", "template", CHART, namespace, "--dry-run=server", "--set=judicators.replicas=3"
        )
        assert "The judicators run on fewer than three nodes" in result.stderr
    finally:
        cluster.run("kubectl", "delete", "namespace", "crowded")
