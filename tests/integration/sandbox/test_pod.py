"""Containers in a pod that is not root, which has 65,536 ids in all."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from tests.support.other_user import public_directory
from tests.support.pod import POD_UID, enter_pod
from tests.support.unprivileged import find_python, install_server

pytestmark = pytest.mark.requires("root", "mounts", "namespaces", "newuidmap")

PROGRAM = """
import contextlib, json, sys, tempfile, threading
from pathlib import Path
from accord.config import Settings
from accord.core.model.limits import Limits
from accord.executor.containers import try_containers
from accord.ports.sandbox import Command
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.self_test import _TestedContainer
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock

def run(sandbox, script):
    output = bytearray()
    command = Command(argv=("/bin/sh", "-c", script), env={}, limits=Limits(memory=64 << 20))
    sandbox.run(command, output.extend, output.extend, threading.Event())
    return output.decode()

settings, clock = Settings(), SystemClock()
with contextlib.closing(LinuxSandboxProvider(settings.sandbox, clock)) as provider:
    provider.isolation()
    support = try_containers(settings, Path(tempfile.mkdtemp()), provider, clock)
    spec = ContainerSpec(user="ann", memory_bytes=64 << 20, disk_bytes=1 << 20)
    with contextlib.closing(Container(support.runtime, spec, clock)) as container:
        print(json.dumps({
            "features": support.list_features(has_route=False),
            "reason": support.reason,
            "maps": [Path(f"/proc/{container.pid}/{k}id_map").read_text().split() for k in "ug"],
            "container": run(_TestedContainer(container), sys.argv[1]),
            "task": run(provider.open(0, 1 << 20), sys.argv[2]),
        }))
    support.runtime.close()
"""
ADVICE_PROGRAM = """
import json
from accord.core.model.errors import SandboxError
from accord.sandbox.container.id_ranges import find_id_range
try:
    find_id_range()
except SandboxError as error:
    print(json.dumps(error.message))
"""
CONTAINER_SCRIPT = """
touch f
for id in 7 10001 46997 47000 57000 65534 65536; do chown $id:$id f 2>/dev/null && stat -c %u:%g f; done
"""
TASK_SCRIPT = "grep -E 'NoNewPrivs|CapPrm' /proc/self/status"


@pytest.fixture(scope="module")
def run_in_pod():
    with public_directory() as directory:
        os.chown(directory, POD_UID, POD_UID)
        env = {"PATH": os.environ["PATH"], "TMPDIR": str(directory), **install_server(directory)}

        def run(*options, program=PROGRAM, **ranges):
            argv = [find_python(), "-c", program, CONTAINER_SCRIPT, TASK_SCRIPT]
            prefix = enter_pod(directory, *options, **ranges)
            return json.loads(subprocess.check_output([*prefix, *argv], env=env))

        yield run


def test_containers_have_users_but_never_the_executors_and_tasks_gain_nothing(run_in_pod):
    result = run_in_pod(ranges=("1878982656:65536", "0:65536"))
    assert result["reason"] == ""
    assert "a range of uids" in result["features"]
    for numbers in result["maps"]:
        assert numbers == ["0", "10002", "46998", "57000", "57000", "8536"]
    assert result["container"].split() == [f"{n}:{n}" for n in (7, 10001, 46997, 57000, 65534)]
    assert result["task"].split() == ["CapPrm:", "0" * 16, "NoNewPrivs:", "1"]


@pytest.mark.parametrize(
    ("options", "ranges", "advice"),
    [
        (["--no-new-privs"], ("10002:55532",), "allowPrivilegeEscalation"),
        (["--bounding-set=-all"], ("10002:55532",), "SETUID and SETGID"),
        ([], ("1000000:65536",), "has only the uids 0-65535"),
    ],
)
def test_the_advice_names_only_what_the_pod_lacks(run_in_pod, options, ranges, advice):
    reason = run_in_pod(*options, program=ADVICE_PROGRAM, ranges=ranges)
    assert advice in reason
    assert "usermod" not in reason
    assert ("no-new-privileges" in reason) == bool(options)


def test_a_range_that_does_not_work_is_not_offered(run_in_pod):
    # Only trying shows that a setuid newuidmap needs more capabilities than these.
    result = run_in_pod("--bounding-set=-all,+setuid,+setgid")
    assert result["features"] == ["containers"]
    assert "setcap cap_setuid=ep" in result["reason"]
