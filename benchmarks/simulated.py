"""A server with simulated executors, which claim and report over Thrift but run nothing.

They isolate the scheduler path: HTTP, Thrift, the state machine and the durable store.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import psutil

from accord.client import Client
from accord.config import Settings, local_judicator_address
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.ports.reports import AssignedReplica, FinishedReplica, Report, ReportResponse
from accord.rpc.client import RemoteJudicator
from benchmarks.server import private_env

RESPONSE_TIMEOUT_SECONDS = 120.0
"""Long, because repeating a call on an overloaded machine would add to the measured CPU time."""
RESULT = Result(
    verdict=Verdict.OK,
    execute=StepResult(exit_code=0, wall_time=0.001, stdout=inline_content(b"1\n")),
)


class BenchmarkServer:
    """A temporary server whose real executor is drained."""

    def __init__(self, url: str, judicator: str, data: Path) -> None:
        self.url = url
        self.judicator = judicator
        self._data = data

    def pid_of(self, service: str) -> int:
        pid: int = json.loads((self._data / "run" / f"{service}.pid").read_bytes())["pid"]
        return pid

    def resident_mib(self, service: str) -> float:
        """Return the RSS of a service's largest process: uWSGI's master is small, but its worker is not."""
        process = psutil.Process(self.pid_of(service))
        family = [process, *process.children(recursive=True)]
        return max(p.memory_info().rss for p in family) / (1 << 20)


@contextmanager
def start_drained_server(parent_dir: str | None = None) -> Iterator[BenchmarkServer]:
    """Start a temporary server and drain its executor."""
    from accord.cli.admin.launcher import find_free_ports

    (port,) = find_free_ports(1)
    with tempfile.TemporaryDirectory(dir=parent_dir) as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--data", data]
        argv += ["--port", str(port)]
        process = subprocess.Popen(
            argv,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=private_env(data),
        )
        try:
            assert process.stdout is not None
            url = json.loads(process.stdout.readline())["url"]
            with Client(url) as client:
                for executor in client.executors():
                    client.control_executor(executor.name, "drain")
            yield BenchmarkServer(url, local_judicator_address(Settings(data=data)), Path(data))
        finally:
            process.terminate()
            process.wait()


def describe_executor(name: str, slots: int) -> ExecutorInfo:
    return ExecutorInfo(
        name=ExecutorName(name),
        instance_key=name,
        registration=RegistrationId(uuid.uuid4().hex),
        languages={"cpp": "g++", "python": "3", "c": "gcc"},
        cores=slots,
        memory=1 << 42,
        slots=slots,
        isolation=Isolation(level="bwrap+cgv2"),
    )


class SimulatedExecutor:
    """An executor that reports results without running anything, when it is told to."""

    def __init__(self, judicator: str, name: str, slots: int) -> None:
        self._judicator = RemoteJudicator(
            lambda: [judicator], response_timeout=RESPONSE_TIMEOUT_SECONDS
        )
        self._sequence = 0
        self._last_response = 0
        self._info = describe_executor(name, slots)
        self._report(hello=self._info, held_replicas=())

    def claim(self, free_slots: int, wait: float = 0.0) -> Sequence[AssignedReplica]:
        """Ask for work, wait up to ``wait`` seconds for some, and return the assignments."""
        return self._report(vacant=free_slots, wait=wait).assign

    def finish(self, assignments: Sequence[AssignedReplica], result: Result = RESULT) -> None:
        """Report assignments as done."""
        completions = tuple(
            FinishedReplica(
                task=a.task.id, number=a.number, registration=a.registration, end=result
            )
            for a in assignments
        )
        assert len(self._report(finished=completions).acknowledged) == len(completions)

    def _report(self, **fields) -> ReportResponse:
        self._sequence += 1
        report = Report(
            executor=self._info.name,
            registration=self._info.registration,
            sequence=self._sequence,
            last_response=self._last_response,
            **fields,
        )
        response = self._judicator.report(report)
        self._last_response = response.number
        return response
