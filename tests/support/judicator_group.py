"""Several judicators without threads on one in-memory store. Each can lose its links, hang or stop."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from accord.config import JudicatorSettings
from accord.core.model.errors import NoResponse, Unavailable
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.service import JudicatorService
from accord.ports.calls import Channel, RemoteCall
from tests.support.apps import judicator_apps
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import FakeExecutor
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore

STEP_SECONDS = 0.5


class Link:
    """One judicator's access to a shared service. While ``error`` is set, the calls raise it."""

    def __init__(self, target: object) -> None:
        self.error: type[Unavailable] | None = None
        self._target = target

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(*arguments: object, **options: object) -> Any:
            if self.error and name != "now":  # a store tells the time without a request
                raise self.error
            return getattr(self._target, name)(*arguments, **options)

        return call


class Node(Channel):
    """A judicator with its links. As a channel, it is what the other judicators connect to."""

    def __init__(self, group: JudicatorGroup, name: str) -> None:
        self.name = name
        self.store: Any = Link(group.store)
        self.registry: Any = Link(group.registry)
        self.is_running = True
        """False if the process is dead or hung: it takes no steps, and answers no peer."""
        self.judicator = JudicatorService(
            store=self.store,
            blobs=group.blobs,
            registry=self.registry,
            clock=group.clock,
            ids=group.ids,
            spool=group.directory / name,
            settings=JudicatorSettings(name=name),
            address=name,
            connect_peer=lambda address: group.nodes[address],
            apps=judicator_apps(),
        )

    @property
    def is_leader(self) -> bool:
        """True if it believes that it leads."""
        return self.judicator.context.loop.is_leader

    @property
    def channel(self) -> Channel:
        return self

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        if not self.is_running:
            raise NoResponse(tried=self.name)
        return self.judicator.served.channel.send(call, arguments)

    def reset(self) -> None:
        """Do nothing, as there is no connection."""

    def step(self) -> None:
        """Do what the background threads would do now."""
        judicator = self.judicator
        leadership = judicator.leadership
        job_steps = (runner.step for runner in (judicator.housekeeping, *judicator.leader.runners))
        for step in (
            leadership.elector.step,
            leadership.step,
            judicator.context.loop.step,
            *job_steps,
            *(workers.run_waiting for workers in judicator.leader.workers),
        ):
            with suppress(Unavailable):  # a thread logs it, and tries again
                step()

    def stop(self) -> None:
        self.judicator.stop()
        self.is_running = False


class JudicatorGroup:
    """The judicators a, b and c. At first, a leads."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = FakeClock()
        self.store = MemoryStore(self.clock)
        self.blobs = MemoryBlobs(self.clock)
        self.registry = MemoryRegistry(self.clock)
        self.ids = FakeIds()
        self.nodes: dict[str, Node] = {}
        self.a, self.b, self.c = map(self.start, "abc")
        self.step()

    def start(self, name: str) -> Node:
        """Start a judicator, in place of any earlier one with this name."""
        node = self.nodes[name] = Node(self, name)
        node.step()
        return node

    def machine(self, node: Node, name: str = "e1") -> FakeExecutor:
        """Return a registered fake executor that reports to this judicator."""
        machine = FakeExecutor(node.judicator, name)
        machine.hello()
        return machine

    def executor_state(self, name: str = "e1") -> ExecutorState:
        return next(executor.state for executor in self.store.executors() if executor.name == name)

    def leadership(self) -> tuple[str, int]:
        """Return the holder of the fence, and its term."""
        fence = self.store.read_fence()
        return fence.holder, fence.term

    def step(self) -> None:
        for node in self.nodes.values():
            if node.is_running:
                node.step()

    def pass_time(self, seconds: float, *alive: FakeExecutor) -> None:
        """Advance the clock in steps. At each, all judicators work and the ``alive`` executors report."""
        for _ in range(round(seconds / STEP_SECONDS)):
            self.clock.advance(STEP_SECONDS)
            self.step()
            for machine in alive:
                machine.report()
