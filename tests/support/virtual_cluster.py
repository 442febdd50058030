"""An in-memory judicator and executors with scripted sandboxes, joined by links that inject faults."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.config import ExecutorSettings, JudicatorSettings, SandboxSettings, Settings
from accord.core.model.errors import Unavailable
from accord.core.model.ids import Digest, TaskId
from accord.core.model.languages import Preset
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.executor.service import ExecutorService
from accord.executor.workers.launcher import ProcessLauncher
from accord.judicator.service import JudicatorService
from accord.ports.judicator import Judicator as JudicatorPort
from accord.ports.reports import Report, ReportResponse
from accord.sandbox.container.provider import ContainerProvider
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock, SystemIds
from tests.support.apps import judicator_apps
from tests.support.builders import make_new_task
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.thread_workers import ThreadLauncher

TIMEOUT_SECONDS = 30.0


class FaultyLink:
    """A connection to a judicator. ``lost`` selects the responses to drop."""

    def __init__(self, judicator: JudicatorService) -> None:
        self._judicator = judicator
        self._changed = threading.Condition()
        self.away = False
        self.lost: Callable[[Report, ReportResponse], bool] = lambda report, response: False
        self.twice = False
        self.exchanges: list[tuple[Report, ReportResponse]] = []
        """Reports with their responses, including dropped ones."""
        self.failed = 0
        self.sent: list[Report] = []
        self.cut: Callable[[Report], Report] = lambda report: report
        """Transforms a report before it reaches the judicator."""
        self.altered: Callable[[Report, ReportResponse], ReportResponse] = lambda report, response: (
            response
        )

    def report(self, report: Report) -> ReportResponse:
        with self._changed:
            self.sent.append(report)
            self._changed.notify_all()
        self._fail_if_down()
        response = self.altered(report, self._judicator.report(self.cut(report)))
        if self.twice:
            self._judicator.report(report)
        with self._changed:
            self.exchanges.append((report, response))
            self._changed.notify_all()
            if self.lost(report, response):
                raise Unavailable
        return response

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        self._fail_if_down()
        return self._judicator.read_blob(digest, offset, size)

    def read_blobs(self, digests: Sequence[Digest]) -> list[bytes]:
        self._fail_if_down()
        return self._judicator.read_blobs(digests)

    def put_blobs(self, blobs: Sequence[bytes]) -> None:
        self._fail_if_down()
        self._judicator.put_blobs(blobs)

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        self._fail_if_down()
        self._judicator.write_blob(upload, offset, data)

    def commit_blob(self, upload: str) -> tuple[Digest, int]:
        self._fail_if_down()
        return self._judicator.commit_blob(upload)

    def wait_for(self, predicate: Callable[[], bool]) -> None:
        """Wait for a predicate, which is checked after every response and failure."""
        with self._changed:
            assert self._changed.wait_for(predicate, TIMEOUT_SECONDS)

    def _fail_if_down(self) -> None:
        with self._changed:
            if self.away:
                self.failed += 1
                self._changed.notify_all()
                raise Unavailable


def once(
    predicate: Callable[[Report, ReportResponse], bool],
) -> Callable[[Report, ReportResponse], bool]:
    """Wrap a predicate so that it is true only for the first report that matches."""
    done = threading.Event()

    def first(report: Report, response: ReportResponse) -> bool:
        if done.is_set() or not predicate(report, response):
            return False
        done.set()
        return True

    return first


class VirtualCluster:
    """One judicator and any number of executors."""

    def __init__(self, root: Path, policy: Policy = Policy()) -> None:
        self.root = root
        self.clock = SystemClock()
        self.ids = SystemIds()
        self.store = MemoryStore(self.clock)
        self.blobs = MemoryBlobs(self.clock)
        self.judicator = JudicatorService(
            store=self.store,
            blobs=self.blobs,
            registry=MemoryRegistry(self.clock),
            clock=self.clock,
            ids=self.ids,
            apps=judicator_apps(),
            spool=root / "uploads",
            settings=JudicatorSettings(),
            policy=policy,
        )
        self.judicator.start()
        self._executors: list[ExecutorService] = []

    def executor(
        self,
        acts: Mapping[str, ScriptedProgram | Callable[[Any], ScriptedProgram]] | ContainerProvider,
        *,
        data: str = "e1",
        name: str = "e1",
        link: FaultyLink | None = None,
        start: bool = True,
        delivery: float = TIMEOUT_SECONDS,
        presets: Mapping[str, Preset] | None = None,
        sandbox_settings: SandboxSettings = SandboxSettings(),
        **settings: Any,
    ) -> tuple[ExecutorService, Any]:
        sandbox = ScriptedSandboxProvider(acts) if isinstance(acts, Mapping) else acts
        fields: dict[str, Any] = {"name": name, "slots": 1, "drain": 0.0} | settings

        executor = ExecutorService(
            Settings(executor=ExecutorSettings(**fields), sandbox=sandbox_settings),
            self.root / data,
            judicator=self._port(link),
            sandbox=sandbox,
            workers=ProcessLauncher(sandbox)
            if isinstance(sandbox, LinuxSandboxProvider)
            else ThreadLauncher(sandbox, self.clock, self.ids),
            clock=self.clock,
            ids=self.ids,
            home=self.root,
            presets=presets or {},
            delivery_timeout=delivery,
        )

        self._executors.append(executor)
        if start:
            executor.start()
        return executor, sandbox

    def line(self) -> FaultyLink:
        return FaultyLink(self.judicator)

    def add(self, **changes: Any) -> TaskId:
        return self.judicator.add([make_new_task(**changes)])[0].id

    def done(self, task_id: TaskId) -> Task:
        """Wait until the task is done and return it."""
        view = self.judicator.get(task_id, TIMEOUT_SECONDS)
        assert view.status.done, self.judicator.explain(task_id)
        return view.task

    def wait_handed_back(self, task_id: TaskId) -> None:
        """Wait until the task's first replica is returned unstarted and replaced."""
        cursor = ""
        while [r.number for r in self.judicator.get(task_id).task.replicas] == [0]:
            updates = self.judicator.follow(task_id, cursor, TIMEOUT_SECONDS)
            assert updates.cursor != cursor, "nothing more happened to the task"
            cursor = updates.cursor

    def close(self) -> None:
        for executor in self._executors:
            executor.stop()
        self.judicator.stop()
        self.store.close()

    def _port(self, line: FaultyLink | None) -> JudicatorPort:
        return line or self.judicator  # type: ignore[return-value]  # the part that an executor uses
