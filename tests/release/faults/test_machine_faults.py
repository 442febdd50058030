"""A fault of the machine at any step of a container's path is never blamed on the user.

strace makes one system call of the executor and its children fail, for as long as it is attached.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from accord.client import Client, Task, Unavailable
from accord.client.workspaces import WorkspaceClient
from tests.e2e.test_languages import DEFINITION
from tests.support.command_line import accord
from tests.support.images import build_image, entry
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until
from tests.system.apps.problems.test_gradescope import write_package

pytestmark = pytest.mark.requires("root", "uid range", "strace", "skopeo", "umoci", "busybox")

ERRNOS = ("EIO", "ENOSPC", "ENOMEM", "EMFILE")
CALL_BY_STEP = {
    "download": "chmod:when=2+",  # the first is for the directory, and the second for the archive
    "unpack": "utimensat",
    "mount": "mount",
    "start": "pivot_root",
    "command": "fchown",
    "set-up": "setgroups",
    "exec": "execve",
    "inputs": "fchmod",
    "checkpoint": "lgetxattr",
    "restore": "lchown",
}
FETCH_STEPS = ("download", "unpack", "mount", "start")
AUTOGRADER = {
    "setup.sh": "true",
    "run_autograder": """#!/bin/sh\necho '{"score": 10}' > results/results.json""",
}


class Machine:
    """A server with the image, the autograder and the toolchain that the attempts use."""

    def __init__(self, server: RunningServer, client: Client) -> None:
        self.server = server
        self.client = client
        self.workspaces = WorkspaceClient(client)
        self._log = server.data.with_name("strace.log")

    def empty_caches(self) -> None:
        for layer in [*self.server.data.glob("executor/**/layers/*-*")]:
            shutil.rmtree(layer)

    @contextlib.contextmanager
    def fail(self, step: str, error: str) -> Iterator[None]:
        """Make a step fail during the block, and check that it has."""
        call, colon, when = CALL_BY_STEP[step].partition(":")
        executor = psutil.Process(self.server.pids()["executor"])
        processes = [executor, *executor.children(recursive=True)]
        argv = ["strace", "-qqf", f"-o{self._log}", f"-etrace={call}"]
        # By default strace replaces the call with an invalid one, for which seccomp kills the process.
        argv.append(f"-einject={call}:error={error}:syscall=getpid{colon}{when}")
        argv += [f"-p{process.pid}" for process in processes]

        with subprocess.Popen(argv) as strace:
            try:
                poll_until(lambda: all(map(is_traced, processes)))
                yield
            finally:
                strace.terminate()
        assert self.count_faults()

    def count_faults(self) -> int:
        return self._log.read_text().count("(INJECTED")

    def run(self, workspace: str, command: str) -> bytes:
        output = bytearray()
        process = self.workspaces.start(workspace, command)
        self.workspaces.wait(process, lambda _, data: output.extend(data))
        return bytes(output)

    @contextlib.contextmanager
    def open_workspace(self) -> Iterator[str]:
        workspace = self.workspaces.create("image").id
        try:
            yield workspace
        finally:
            self.workspaces.delete(workspace)
            poll_until(lambda: not any(self.server.data.glob("executor/workspaces/sandboxes/tmp*")))

    def submit_to_autograder(self) -> Task:
        return self.client.submit_to("homework", {"answer": "1"})

    def submit_with_image(self) -> Task:
        return self.client.submit(execute=["true"], environment="image")

    def submit_with_toolchain(self) -> Task:
        return self.client.submit("true", language="tiny")


def is_traced(process: psutil.Process) -> bool:
    """Return whether all threads are traced, or have ended."""
    try:
        texts = [path.read_text() for path in Path(f"/proc/{process.pid}").glob("task/*/status")]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return all("TracerPid:\t0\n" not in text or "(zombie)" in text for text in texts)


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    directory = tmp_path_factory.mktemp("machine")
    image = build_image(directory, [entry("usr/bin/bash", '#!/bin/sh\nexec sh "$@"', mode=0o755)])
    package = write_package(directory / "homework", AUTOGRADER)
    (directory / "files/bin").mkdir(parents=True)
    (directory / "files/bin/tiny").symlink_to("/bin/sh")
    (directory / "tiny.toml").write_text(DEFINITION)

    server = RunningServer(directory / "data", ["--slots", "1"])
    server.start()
    try:
        for argv in (
            ("env", "create", "image", "--image", image),
            ("problem", "push", package, "--points", "10", "--base-image", "image"),
            ("language", "install", f"{directory}/tiny.toml", "--directory", f"{directory}/files"),
        ):
            # The executor does not know this home, so it must download the toolchain.
            done = accord(server, *argv, XDG_DATA_HOME=str(directory / "home"))
            assert done.returncode == 0, done.stderr
        with Client(server.url) as client:
            yield Machine(server, client)
    finally:
        server.stop()


@pytest.mark.parametrize("error", ERRNOS)
@pytest.mark.parametrize(
    ("attempt", "step"),
    [
        *(
            (Machine.submit_to_autograder, step)
            for step in (*FETCH_STEPS, "inputs", "command", "exec")
        ),
        *((Machine.submit_with_image, step) for step in (*FETCH_STEPS, "exec")),
        *((Machine.submit_with_toolchain, step) for step in FETCH_STEPS),
    ],
)
def test_a_task_is_not_blamed_for_a_fault_and_its_retry_works(
    machine: Machine, attempt: Callable[[Machine], Task], step: str, error: str
) -> None:
    machine.empty_caches()
    with machine.fail(step, error):
        task_id = attempt(machine).id
        poll_until(lambda: any(r.outcome for r in machine.client.get(task_id).replicas))

    task = machine.client.wait(task_id)
    assert task.raw["replicas"][0]["error"] not in (None, "bad_input")
    assert task.verdict == "ok"


@pytest.mark.parametrize("attempt", [Machine.submit_to_autograder, Machine.submit_with_image])
def test_failures_with_an_image_never_quarantine_an_executor_whose_sandboxes_work(
    machine: Machine, attempt: Callable[[Machine], Task]
) -> None:
    machine.empty_caches()
    with machine.fail("unpack", "EIO"):
        submitted = [attempt(machine) for _ in range(3)]
        tasks = [machine.client.wait(task.id) for task in submitted]

    assert {task.verdict for task in tasks} == {None}
    assert {r["error"] for task in tasks for r in task.raw["replicas"]} == {"environment_fail"}
    assert machine.server.get("/api/v1/health")[1]["status"] == "ok"
    assert machine.client.wait(attempt(machine).id, timeout=30).verdict == "ok"


@pytest.mark.parametrize("error", ERRNOS)
@pytest.mark.parametrize("step", FETCH_STEPS)
def test_a_workspace_fails_to_start_as_unavailable_and_then_starts(
    machine: Machine, step: str, error: str
) -> None:
    machine.empty_caches()
    with machine.fail(step, error), pytest.raises(Unavailable):
        machine.workspaces.create("image")

    with machine.open_workspace() as workspace:
        assert machine.run(workspace, "echo ran") == b"ran\n"


def test_a_request_makes_three_attempts_to_start_a_workspace(machine: Machine) -> None:
    with machine.fail("start", "EIO"), pytest.raises(Unavailable, match="failed to start"):
        machine.workspaces.create("image")
    assert machine.count_faults() == 3


@pytest.mark.parametrize("error", ERRNOS)
@pytest.mark.parametrize("step", ["command", "set-up"])
def test_a_command_fails_to_start_as_unavailable_and_loses_nothing(
    machine: Machine, step: str, error: str
) -> None:
    with machine.open_workspace() as workspace:
        machine.run(workspace, "echo kept > /tmp/file")
        with machine.fail(step, error), pytest.raises(Unavailable):
            machine.run(workspace, "rm /tmp/file")

        assert machine.run(workspace, "cat /tmp/file") == b"kept\n"


@pytest.mark.parametrize("error", ERRNOS)
def test_a_checkpoint_fails_as_unavailable_and_loses_nothing(machine: Machine, error: str) -> None:
    with machine.open_workspace() as workspace:
        machine.run(workspace, "echo kept > /tmp/file")
        with machine.fail("checkpoint", error), pytest.raises(Unavailable):
            machine.workspaces.fork(workspace)

        fork = machine.workspaces.fork(workspace).id
        assert machine.run(fork, "cat /tmp/file") == b"kept\n"
        machine.workspaces.delete(fork)


@pytest.mark.parametrize("error", ERRNOS)
def test_a_restore_fails_as_unavailable_and_then_has_the_files(
    machine: Machine, error: str
) -> None:
    with machine.open_workspace() as workspace:
        machine.run(workspace, "echo kept > /tmp/file")
        machine.workspaces.create_snapshot(workspace, "saved")
        with machine.fail("restore", error), pytest.raises(Unavailable):
            machine.workspaces.create("saved")

        restored = machine.workspaces.create("saved").id
        assert machine.run(restored, "cat /tmp/file") == b"kept\n"
        machine.workspaces.delete(restored)
