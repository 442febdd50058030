"""A judicator without threads: tests step its periodic jobs and advance its clock by hand."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.settings import PoolSettings
from accord.config import JudicatorSettings
from accord.core.lifecycle.status import Status
from accord.core.model.ids import ExecutorName
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import AuditPolicy, Reliability, TrustPolicy
from accord.judicator.extension import ExtensionFactory
from accord.judicator.scheduler.messages import FlushRecords
from accord.judicator.service import JudicatorService
from accord.ports.assimilator import Assimilator
from tests.support.apps import judicator_apps
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import FakeExecutor, make_task_request
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.store_writes import commit


class JudicatorHarness:
    """One judicator on an in-memory store."""

    def __init__(self, spool: Path, store: Any = None, **settings: Any) -> None:
        self.clock = FakeClock()
        self.store: Any = (store or MemoryStore)(self.clock)
        self.blobs = MemoryBlobs(self.clock)
        self.registry = MemoryRegistry(self.clock)
        self.ids = FakeIds()
        self.policy = Policy()
        self.trust = TrustPolicy()
        self.audits = AuditPolicy()
        self.handlers: dict[str, Assimilator] = {}
        self.pools: list[PoolSettings] = []
        self.scalers: dict[str, Scaler] = {}
        self._spool = spool
        self._settings = JudicatorSettings(**settings)
        self.judicator = self.new_judicator()

    def new_judicator(
        self, apps: list[ExtensionFactory] | None = None, **settings: Any
    ) -> JudicatorService:
        """Create another judicator on the same store, as after a restart. It has all apps by default."""
        fields = {f: getattr(self._settings, f) for f in JudicatorSettings.__struct_fields__}
        self.judicator = JudicatorService(
            store=self.store,
            blobs=self.blobs,
            registry=self.registry,
            clock=self.clock,
            ids=self.ids,
            spool=self._spool,
            settings=JudicatorSettings(**fields | settings),
            policy=self.policy,
            trust_policy=self.trust,
            audit_policy=self.audits,
            assimilators=self.handlers,
            apps=judicator_apps(self.pools, self.scalers) if apps is None else apps,
        )
        self.judicator.leadership.step()
        return self.judicator

    def machine(
        self, name: str = "e1", registration: str = "s1", **info_fields: Any
    ) -> FakeExecutor:
        """Return a registered fake executor."""
        machine = FakeExecutor(self.judicator, name, registration, **info_fields)
        machine.hello()
        return machine

    def add(self, **changes: Any) -> Task:
        """Add a task."""
        return self.judicator.add([make_task_request(**changes)])[0]

    def status(self, task: Task) -> Status:
        return self.judicator.get(task.id).status

    def executor(self, name: str = "e1") -> Executor:
        """The executor as it is listed."""
        return next(e for e in self.judicator.executors() if e.name == name)

    def seed_reliability(self, name: str, class_: str = "any", **fields: Any) -> None:
        """Store a reliability record for an executor and make the judicator load it."""
        record = Reliability(executor=ExecutorName(name), task_class=class_, **fields)
        self.judicator.context.loop.call(FlushRecords())
        commit(self.store, reliability=[record])
        self.reload()

    def reload(self) -> None:
        """Make the judicator read what a test has written to the store behind its back."""
        loop = self.judicator.context.loop
        token = loop.stop()
        assert token is not None
        loop.lead(token)
        self.judicator.context.executors.refresh()

    def pass_time(self, seconds: float, *alive: FakeExecutor) -> None:
        """Advance the clock in half-second steps, running all background work after each.

        The executors in ``alive`` report at every step. From five minutes on, the steps are whole seconds.
        """
        step_seconds = 0.5 if seconds < 300 else 1.0
        for _ in range(round(seconds / step_seconds)):
            self.clock.advance(step_seconds)
            for machine in alive:
                machine.report()
            self.work()

    def work(self) -> None:
        """Do what the background threads would do now."""
        leader = self.judicator.leader
        self.judicator.leadership.elector.step()
        self.judicator.leadership.step()
        self.judicator.context.loop.step()
        self.judicator.housekeeping.step()
        loops = (
            leader.pool_jobs,
            leader.task_jobs,
            leader.batch_jobs,
            leader.slow_jobs,
            leader.blob_jobs,
        )
        for loop in (leader.eviction_jobs, *leader.extension_runners):
            loop.step()
        while any([*(loop.step() == 0 for loop in loops), self.run_completion_jobs()]):
            pass

    def run_completion_jobs(self) -> int:
        """Call the assimilators and submit the reduce tasks that are due. Return the amount of work."""
        leader = self.judicator.leader
        leader.completion_jobs.step()
        return sum(workers.run_waiting() for workers in leader.workers)
