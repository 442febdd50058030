"""Keeps a slot's tester alive between the isolated function tests of one user.

To the sandbox, a resident tester is one long command with a lap for each test. It decides by itself whether
it may stay after a test (``accord_isolation/resident.py``). This module decides which tests it gets, and the
slot when it must stop (``slots/slot.py``).
"""

from __future__ import annotations

import marshal
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager

from msgspec.structs import replace

from accord.core.grading.cases import number_of_cases
from accord.core.grading.checker_protocols import CheckerOutput, InteractionResult
from accord.core.grading.checks import MAX_CHECKER_OUTPUT_BYTES
from accord.core.grading.function_tests import HELPERS_PATH, TEST_PATH
from accord.core.model.errors import SandboxError
from accord.core.model.languages import FIXED_HASH_ENV
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import StepResult, Verdict
from accord.core.model.spec import Spec
from accord.core.model.task import Task, quorum_of
from accord.core.model.user import AUDIT_USER
from accord.executor.run.checker_runner import FIRST_CHECKER_SLOT
from accord.executor.run.context import Run
from accord.executor.run.interactor import Pipe, Pipes
from accord.executor.run.machine_faults import note_interruption
from accord.executor.run.preload import TESTER_PRELOAD
from accord.executor.run.program_runner import ProgramRunner, StepOutcome
from accord.executor.run.step import step_result, verdict_of
from accord.ports.sandbox import Command, CommandResult, LapStarter

_ACCEPTED = b"accepted"
_MAX_JOB_BYTES = 128 << 10
"""Both must match the guest's resident.py. A larger test takes longer to compile than a tester to start."""
_MAX_KEPT_BYTES = 16 * MIB
"""A tester that holds more memory after a test is replaced, because the next one would have less."""
_MAX_KEPT_SECONDS = 5.0
"""The CPU time after which a tester is replaced. The kernel's own limit counts its whole life."""
_IDLE_LIMITS = Limits(cpu=1.0, wall=120.0)
"""The limits between two tests. The slot stops an idle tester sooner."""

_MIN_LIMITS = {"output": MIB, "file": MIB, "open_files": 64}
"""A test with a lower limit could notice the socket, through which a resident tester reports."""

RunProgram = Callable[[Pipes], StepOutcome]


class TesterOutOfMemory(Exception):
    """A tester has hit its memory limit after earlier tests, which may have fragmented its heap.

    The test must run again, and then gets a new tester. No answer was wrong, so that is no second guess.
    """


def tester_key(task: Task) -> object:
    """Return what tasks must have in common to run beside one idle tester, or None if this one must not."""
    spec = task.spec
    is_compared = max(spec.redundancy.min_quorum, quorum_of(task)) > 1
    # An audit runs programs of any user, and a course's submissions have hidden tests.
    if (
        task.user == AUDIT_USER
        or spec.problem
        or is_compared
        or spec.environment
        or spec.warm_worker
    ):
        return None
    return task.user, spec.toolchain


class TesterHolder:
    """Holds a slot's resident tester between tests."""

    def __init__(self) -> None:
        self._tester: _ResidentTester | None = None

    @property
    def has_tester(self) -> bool:
        return self._tester is not None

    def interact(
        self, run: Run, spec: Spec, tester: Spec, run_program: RunProgram
    ) -> InteractionResult | None:
        """Run the program of ``spec`` against its test. Raises like ``ProgramRunner.execute``.

        Return None, without having started the program, if the test needs a tester of its own. Also raises
        TesterOutOfMemory, but only in a task with test cases.
        """
        job = _encode_job(run, spec, tester)
        if job is None:
            return None

        limits = tester.execute.limits
        step = replace(tester.execute, args=("--resident",), limits=replace(limits, wall=1, cpu=1))
        general = replace(tester, source=None, execute=step)
        key = tester_key(run.assignment.task), general, run.cpu_count, run.memory_budget
        result = None
        try:
            if self._tester and self._tester.can_serve(key, limits):
                result = self._tester.interact(run, job, limits, run_program)
                if result and result.interactor_output.verdict is Verdict.MEMORY_LIMIT:
                    raise TesterOutOfMemory
            if result is None:
                self.stop(run)
                self._tester = _ResidentTester(run, general, limits, key)
                result = self._tester.interact(run, job, limits, run_program)
        finally:
            if not (result and self._tester and self._tester.is_reusable):
                self.stop(run)
        return result

    def stop(self, run: Run | None = None) -> bool:
        """Kill the tester, if there is one. Return False if its sandbox could not be cleaned up.

        That failure is also noted in ``run``.
        """
        tester, self._tester = self._tester, None
        error = tester and tester.close()
        if error and run:
            run.cleanup_error = error
        return not error


def _encode_job(run: Run, spec: Spec, tester: Spec) -> bytes | None:
    """Return the message for a resident tester, or None unless it may have this test."""
    task = run.assignment.task
    limits = tester.execute.limits
    is_tight = any(getattr(limits, name) < lowest for name, lowest in _MIN_LIMITS.items())
    if is_tight or tester_key(task) is None or not number_of_cases(task.spec):
        return None

    source = tester.source
    helpers = source.files if source else {}
    has_files = (source and source.zip) or helpers.keys() - {HELPERS_PATH} or spec.checker_files
    test = spec.execute.stdin
    if test is None or has_files or tester.execute.env not in ({}, FIXED_HASH_ENV):
        return None

    contents = {TEST_PATH: test, **helpers}
    if sum(content.size for content in contents.values()) > _MAX_JOB_BYTES:
        return None
    files = {path: b"".join(run.read(content)) for path, content in contents.items()}
    job = marshal.dumps((tester.execute.args, files), 2)
    return job if len(job) <= _MAX_JOB_BYTES else None


class _ResidentTester:
    """One tester, and the thread that supervises it. ``limits`` are those of its first test."""

    def __init__(self, run: Run, spec: Spec, limits: Limits, key: object) -> None:
        self._run = run
        self._key = key
        self._max_seconds = limits.cpu + _MAX_KEPT_SECONDS
        self._used_seconds = 0.0
        """The CPU time that it may use in its life, and has used until the last test ended."""
        self.is_reusable = False

        self._stderr = bytearray()
        self._stop = threading.Event()
        self._start_lap: Future[LapStarter | None] = Future()
        self._exit: Future[CommandResult] = Future()
        self._pipe_lock = threading.Lock()
        self._program_output: Pipe | None = None

        with ExitStack() as resources:
            slot = run.slot + FIRST_CHECKER_SLOT
            self._runner = ProgramRunner(run, spec, slot=slot, preload=TESTER_PRELOAD)
            resources.enter_context(self._runner).open()
            self._socket, tester_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
            command = replace(
                self._runner.build_command(spec.execute, None),
                limits=replace(limits, cpu=self._max_seconds),
                responses=tester_end.fileno(),
                on_start=tester_end.close,
                on_running=self._start_lap.set_result,
                processors=run.cpu_count,
                shares_cpus=True,
                is_last=True,
            )

            thread = threading.Thread(target=self._supervise, args=(command,), daemon=True)
            resources.enter_context(tester_end)
            resources.enter_context(self._socket)
            thread.start()
            resources.callback(thread.join)
            resources.callback(self._socket.shutdown, socket.SHUT_RDWR)  # an idle tester exits
            resources.callback(self._stop.set)
            self._resources = resources.pop_all()

    def can_serve(self, key: object, limits: Limits) -> bool:
        return key == self._key and self._used_seconds + limits.cpu <= self._max_seconds

    def interact(
        self, run: Run, job: bytes, limits: Limits, run_program: RunProgram
    ) -> InteractionResult | None:
        """Run a test. Return None if the tester has ended without accepting it."""
        self.is_reusable = False
        self._run = run
        self._runner.hand_over(run)
        run.raise_if_stopped()
        start_lap = self._start_lap.result()
        if start_lap is None:
            return None

        with Pipe() as to_program, Pipe() as to_tester:
            with self._drain_after_exit(to_tester):
                pipes = to_tester.read_fd, to_program.write_fd
                try:
                    is_alive = start_lap(limits, pipes, is_exact=False)
                    is_accepted = is_alive and self._offer(job, pipes)
                finally:
                    to_program.close_write_end()
                if not is_accepted:
                    return None
                step, verdict = run_program((to_program.read_fd, to_tester.write_fd))

            to_program.drain()
            report = self._receive()
            usage = start_lap(_IDLE_LIMITS, is_exact=False) if report else None
            output = self._stay(usage, report) if usage else self._wait_for_exit()

        # The tester's report says who has failed, so the order of the exits does not matter.
        return InteractionResult(
            step=step,
            verdict=verdict,
            program_exited_first=True,
            unread_bytes=0,
            interactor_output=output,
        )

    def close(self) -> str | None:
        """Kill the tester. Return why its sandbox could not be cleaned up, if so."""
        self._resources.close()
        return self._run.cleanup_error

    @contextmanager
    def _drain_after_exit(self, program_output: Pipe) -> Iterator[None]:
        """Keep the program from blocking if the tester exits first. Send the tester EOF at the end."""
        self._program_output = program_output
        try:
            yield
        finally:
            program_output.close_write_end()
            with self._pipe_lock:
                self._program_output = None

    def _offer(self, job: bytes, pipes: Pipes) -> bool:
        self._stderr.clear()
        try:
            socket.send_fds(self._socket, [job], pipes)
        except ConnectionError:
            return False
        return self._receive() == _ACCEPTED

    def _receive(self) -> bytes:
        """Return the tester's next message, or nothing once it has exited."""
        try:
            return self._socket.recv(MAX_CHECKER_OUTPUT_BYTES)
        except ConnectionError:
            return b""

    def _stay(self, usage: CommandResult, report: bytes) -> CheckerOutput:
        note_interruption(self._run, usage)
        self._used_seconds = usage.cpu_time
        self.is_reusable = usage.peak_memory <= _MAX_KEPT_BYTES
        step = StepResult(exit_code=0)
        return CheckerOutput(verdict=Verdict.OK, step=step, stdout=b"", stderr=report)

    def _wait_for_exit(self) -> CheckerOutput:
        result = self._exit.result()
        if result.killed:
            self._run.raise_if_stopped()
            raise SandboxError("Another program on the machine killed the run.")
        note_interruption(self._run, result)
        return CheckerOutput(
            verdict=verdict_of(result, Verdict.RUNTIME_ERROR),
            step=step_result(result, ()),
            stdout=b"",
            stderr=bytes(self._stderr[:MAX_CHECKER_OUTPUT_BYTES]),
        )

    def _supervise(self, command: Command) -> None:
        sandbox = self._runner.sandbox
        try:
            self._exit.set_result(sandbox.run(command, _discard, self._stderr.extend, self._stop))
        except Exception as error:  # noqa: BLE001 - it is raised in the task's thread
            self._exit.set_exception(error)
        if not self._start_lap.done():
            self._start_lap.set_result(None)
        with self._pipe_lock:
            if self._program_output:
                self._program_output.drain()


def _discard(_: bytes) -> None:
    """The sink for the tester's standard output, which each test replaces with a file."""
