"""Programs that allocate without end get a verdict before their executor's cgroup runs out of memory."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from accord.client import Client
from tests.support.memory_hogs import HOGS
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

MEMORY_ROOT = Path("/sys/fs/cgroup/memory")
pytestmark = [
    pytest.mark.requires("root", "gcc", "cgroup v1"),
    pytest.mark.timeout(600),
]


@contextmanager
def serve_in_cgroup(data: Path, mebibytes: int, *options: str) -> Iterator[RunningServer]:
    """Yield a server without cgroups for its sandboxes. Afterwards, assert that the kernel killed nothing."""
    own = Path("/proc/self/cgroup").read_text().partition(":memory:/")[2].partition("\n")[0]
    cgroup = MEMORY_ROOT / own / f"hogs-{os.getpid()}"
    cgroup.mkdir()
    (cgroup / "memory.limit_in_bytes").write_text(f"{mebibytes}M")
    server = RunningServer(data, ["--compat", *options], ACCORD_SANDBOX_CGROUP="poll")
    server.python = ("sh", "-c", f'echo $$ > {cgroup}/tasks && exec "$@"', "sh", sys.executable)
    try:
        server.start()
        server.restore()
        yield server
        assert "oom_kill 0" in (cgroup / "memory.oom_control").read_text()
    finally:
        counters = ("max_usage_in_bytes", "failcnt", "oom_control")
        print([(cgroup / f"memory.{name}").read_text() for name in counters])  # noqa: T201
        server.stop()
        poll_until(lambda: not (cgroup / "tasks").read_text(), description="the cgroup is empty")
        cgroup.rmdir()


def run_code(server: RunningServer, language: str, code: str) -> str:
    request = {"language": language, "code": code, "run_timeout": 60, "compile_timeout": 60}
    _, answer = server.post("/run_code", request)
    return f"{answer['status']} {answer['message']}".strip()


# A standalone server takes 256 MiB more than an executor alone.
@pytest.mark.parametrize(("mebibytes", "slots"), [(1024, 1), (1280, 1), (2304, 4)])
def test_hogs_get_memory_limit_and_their_neighbours_succeed(tmp_path, mebibytes, slots):
    hogs = {name: hog for name, hog in HOGS.items() if mebibytes > 1024 or hog[0] == "python"}
    with serve_in_cgroup(tmp_path / "data", mebibytes, "--slots", str(slots)) as server:
        programs = {**hogs, "honest": ("python", "bytearray(b'x') * (100 << 20)")}
        with ThreadPoolExecutor(slots) as pool:
            answers = pool.map(lambda program: run_code(server, *program), programs.values())
            assert dict(zip(programs, answers, strict=True)) == {
                **dict.fromkeys(hogs, "Failed memory limit"),
                "honest": "Success",
            }


def test_compilers_that_do_not_fit_together_run_again_alone(tmp_path):
    with (
        serve_in_cgroup(tmp_path / "data", 2304, "--slots", "2") as server,
        Client(server.url) as client,
    ):
        needy = "import time; kept = bytearray(b'x') * (1100 << 20); time.sleep(3) # {}"
        tasks = [
            client.submit(compile={"command": ["python3", "-c", needy.format(n)]}, execute=["true"])
            for n in range(2)
        ]
        tasks = [client.wait(task.id, timeout=200) for task in tasks]
        assert [task.status for task in tasks] == ["success", "success"]
        assert "memory_shortage" in {replica.error for task in tasks for replica in task.replicas}
