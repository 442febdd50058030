"""What a run works with: the slot's components, a way to stop it, and an observer of its progress."""

from __future__ import annotations

import enum
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import msgspec

from accord.config import SandboxSettings
from accord.core.grading.case_pack import PackReader
from accord.core.grading.checker_protocols import InteractionResult
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.result import Content, StepResult, Verdict
from accord.core.model.spec import Environment, Spec
from accord.executor.cache.compiled import CompileCache
from accord.executor.cache.inputs import InputFetcher
from accord.executor.cache.precompiled import LibraryCache
from accord.executor.cache.unpacked import EnvironmentSource
from accord.executor.spool import OutputCapture
from accord.executor.stopping import Stopped
from accord.executor.toolchains import Toolchains
from accord.ports.clock import Clock
from accord.ports.reports import AssignedReplica
from accord.ports.sandbox import ImageRoot, MemoryBudget, Sandbox, SandboxProvider

if TYPE_CHECKING:
    from accord.sandbox.container.runtime import Runtime  # slow to import, and rarely needed

NO_CASE_CUTOFF = sys.maxsize


class ContainerSource(Protocol):
    """Provides a slot with what it needs to start containers."""

    def acquire(self, requested: Environment, user: str) -> tuple[Runtime, ImageRoot]:
        """Return the slot's runtime, and an image that stays cached until the run ends.

        Raises SandboxError if the executor can run no containers, and like ``EnvironmentCache.acquire``.
        """


class TesterSource(Protocol):
    """Provides a slot's resident tester."""

    def interact(
        self,
        run: Run,
        spec: Spec,
        tester: Spec,
        run_program: Callable[[tuple[int, int]], tuple[StepResult, Verdict]],
    ) -> InteractionResult | None:
        """See ``TesterHolder.interact``."""

    def stop(self, run: Run) -> bool:
        """See ``TesterHolder.stop``."""


class RunContext(msgspec.Struct, frozen=True, kw_only=True):
    """The components that every run uses."""

    sandbox_provider: SandboxProvider
    inputs: InputFetcher
    compile_cache: CompileCache
    toolchains: Toolchains
    libraries: LibraryCache
    environments: EnvironmentSource
    settings: SandboxSettings
    clock: Clock
    open_live_input: Callable[[TaskId], AbstractContextManager[int]]
    """A function that returns a context with the read end of a pipe that carries the input which a user
    sends while the task runs.
    """
    containers: ContainerSource | None = None
    tester: TesterSource | None = None
    """Both are None for a run without a server."""


class StopReason(enum.Enum):
    """Why a run was stopped externally."""

    CANCELLED = "cancelled"
    HANDED_BACK = "stopping"


class RunControl:
    """Stops a run, or only its later test cases, and kills their sandboxes. Thread-safe."""

    def __init__(self) -> None:
        self.stop = threading.Event()
        """An event that is set if the run is stopped, and while it runs a test case that is no
        longer needed.
        """
        self.stop_reason: StopReason | None = None
        self.case_cutoff = NO_CASE_CUTOFF
        """Test cases from this index on are no longer needed."""
        self._lock = threading.Lock()
        self._sandboxes: list[Sandbox] = []
        self._case_index = -1

    def cancel(self, reason: StopReason) -> None:
        """Stop the whole run. The first reason counts."""
        with self._lock:
            self.stop_reason = self.stop_reason or reason
            self._kill()

    def cancel_cases_from(self, index: int) -> None:
        """Drop the test cases from ``index`` on, and kill the running one if it is among them."""
        with self._lock:
            self.case_cutoff = min(self.case_cutoff, index)
            if self._case_index >= index:
                self._kill()

    def _kill(self) -> None:
        self.stop.set()
        for sandbox in self._sandboxes:
            sandbox.kill()

    def needs_case(self, index: int) -> bool:
        return self.stop_reason is None and index < self.case_cutoff

    @contextmanager
    def running_case(self, index: int) -> Iterator[None]:
        """Mark the test case that runs during the block."""
        with self._lock:
            self._case_index = index
            if not self.needs_case(index):
                self.stop.set()
        try:
            yield
        finally:
            with self._lock:
                self._case_index = -1
                if self.stop_reason is None:
                    self.stop.clear()

    def attach(self, sandbox: Sandbox) -> None:
        """Register a sandbox, so that a stop kills its processes."""
        with self._lock:
            self._sandboxes.append(sandbox)

    def detach(self, sandbox: Sandbox) -> None:
        """Unregister a sandbox. Call this before closing it."""
        with self._lock:
            self._sandboxes.remove(sandbox)


class CaseChunk(msgspec.Struct, frozen=True, kw_only=True):
    """Test cases that a run lends to another slot."""

    indexes: tuple[int, ...]
    snapshot: str | None
    """The path of the prepared work directory's snapshot; None if the source is written for each case."""


class CaseLender(Protocol):
    """The interface through which other slots borrow a run's test cases. Thread-safe."""

    @property
    def has_pending(self) -> bool:
        """True if there are test cases that no slot has started."""

    def lend(self, slots: int) -> CaseChunk | None:
        """Lend a chunk of the pending test cases, sized for sharing among ``slots`` slots; None if
        there are none.
        """

    def take_back(self, chunk: CaseChunk, report: bytes) -> None:
        """Take back lent test cases, given the encoded report of their results. Those that are missing
        from the report are pending again.
        """


class RunObserver:
    """Receives a run's progress events. This base class ignores them, so the run uses only its own slot."""

    def enter_phase(self, phase: Phase) -> None:
        """Note that the task has entered a phase."""

    def add_stream(self, name: str, capture: OutputCapture) -> None:
        """Note a stream that users may read while it grows."""

    def notify_output(self) -> None:
        """Note that a stream has grown. Called from any thread."""

    def offer_cases(self, lender: CaseLender) -> None:
        """Note that other slots may borrow test cases."""

    def cancel_cases_from(self, index: int) -> None:
        """Note that lent test cases from ``index`` on are no longer needed. Called from any thread."""

    def wait_for_privacy(self) -> bool:
        """Block until hidden test cases may start, because no run that could learn them is in progress.

        Return False if the replica must be returned to the judicator instead.
        """
        return True


class Run(msgspec.Struct, kw_only=True):
    """The part of one replica that runs on one slot."""

    context: RunContext
    assignment: AssignedReplica
    directory: Path
    """The directory for the replica's files. Its parent must exist; it is created when needed, and
    never removed.
    """
    slot: int = 0
    cpu_count: int = 0
    """The CPUs that the program may use; 0 for all."""
    memory_budget: MemoryBudget | None = None
    control: RunControl = msgspec.field(default_factory=RunControl)
    observer: RunObserver = msgspec.field(default_factory=RunObserver)
    pack: PackReader | None = None
    """The reader of the blob that bundles the task's test cases, once it is open."""
    is_confidential: bool = False
    """True once the run's sandboxes, including those of checkers, see test cases that its user may
    not read.
    """
    started: bool = False
    """True once a program has been started."""
    cleanup_error: str | None = None
    """Why a sandbox could not be cleaned up. The slot must not be used again then."""
    first_phase_at: float | None = None
    """When (monotonic) fetching ended."""
    specs: dict[object, Spec] = msgspec.field(default_factory=dict)
    """The programs that this run has executed, including checkers: one for each language and command."""
    interruption: str = ""
    """A description of an outside event, such as a signal or a pause, that may have disturbed a
    step. Empty if there was none.
    """
    started_at: float = 0.0
    """When the run was created, in seconds since the epoch."""

    def __post_init__(self) -> None:
        self.started_at = self.context.clock.now()

    def read(self, content: Content) -> Iterator[bytes]:
        """Yield the bytes of an input.

        Raises NotFound if its blob is gone, Corrupt if it is damaged, or Stopped if the run is stopped.
        """
        return self.context.inputs.chunks(content, self.control.stop, self.pack)

    def enter_phase(self, phase: Phase) -> None:
        if self.first_phase_at is None:
            self.first_phase_at = self.context.clock.monotonic()
        self.observer.enter_phase(phase)

    def raise_if_stopped(self) -> None:
        if self.control.stop.is_set():
            raise Stopped
