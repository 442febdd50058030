"""Runs a program and an interactor in separate sandboxes, connected by two pipes.

No data passes through this process, but it holds the pipe ends open, and lets one side see EOF only after
it has itself seen the other side exit. That makes it certain which side exited first, so neither is
blamed for a failure that the other's exit caused.
"""

from __future__ import annotations

import fcntl
import os
import termios
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from threading import Event
from types import TracebackType

from accord.core.grading.checker_protocols import CheckerOutput, InteractionResult
from accord.core.model.result import StepResult, Verdict

_INTERACTOR_GRACE_SECONDS = 0.2
"""Time for the interactor to exit after the program fails, because its verdict may explain the failure."""
_CHUNK_BYTES = 1 << 20

Pipes = tuple[int, int]
"""The file descriptors that a program reads from and writes to."""


class Pipe:
    """One direction of an interaction."""

    def __init__(self) -> None:
        self.read_fd, self.write_fd = os.pipe()
        # A separate open file description: the program can change the flags of the one it inherits.
        self._drain_fd = os.open(f"/proc/self/fd/{self.read_fd}", os.O_RDONLY | os.O_CLOEXEC)

    def __enter__(self) -> Pipe:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        os.close(self.read_fd)
        os.close(self._drain_fd)

    def unread_bytes(self) -> int:
        return int.from_bytes(fcntl.ioctl(self._drain_fd, termios.FIONREAD, bytes(4)), "little")

    def close_write_end(self) -> None:
        """Signal EOF to the reader after the writer has exited. Call once."""
        os.close(self.write_fd)

    def drain(self) -> None:
        """Discard data until EOF, so that the reader's exit neither blocks nor kills the writer."""
        devnull = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        try:
            while os.splice(self._drain_fd, devnull, _CHUNK_BYTES):
                pass
        finally:
            os.close(devnull)


def run_interaction(
    program: Callable[[Pipes], tuple[StepResult, Verdict]],
    interactor: Callable[[Pipes, Callable[[], None]], CheckerOutput],
    grace_seconds: float = _INTERACTOR_GRACE_SECONDS,
) -> InteractionResult:
    """Run both sides concurrently and return their outcomes. Exceptions from either side propagate.

    The program starts only when the interactor calls the callback that it is given.
    """
    with Pipe() as to_program, Pipe() as to_interactor, ThreadPoolExecutor(2, "interactor") as pool:
        started = Event()
        interactor_future = pool.submit(
            interactor, (to_interactor.read_fd, to_program.write_fd), started.set
        )
        interactor_future.add_done_callback(lambda _: started.set())

        def drain_after_interactor() -> None:
            wait([interactor_future])
            to_program.close_write_end()
            to_interactor.drain()

        pool.submit(drain_after_interactor)

        step = StepResult()
        verdict = Verdict.OK
        try:
            started.wait()
            if not _failed_to_start(interactor_future):
                step, verdict = program((to_program.read_fd, to_interactor.write_fd))
            if verdict is not Verdict.OK:
                wait([interactor_future], grace_seconds)
            program_first = not interactor_future.done()
            unread = to_interactor.unread_bytes()
        finally:
            to_interactor.close_write_end()
            to_program.drain()

        return InteractionResult(
            step=step,
            verdict=verdict,
            program_exited_first=program_first,
            unread_bytes=unread,
            interactor_output=interactor_future.result(),
        )


def run_with_report(
    program: Callable[[Pipes], tuple[StepResult, Verdict]],
) -> tuple[StepResult, Verdict, bytes]:
    """Run a program with empty input. Also return its output, which must fit into a pipe."""
    with Pipe() as to_program, Pipe() as from_program:
        to_program.close_write_end()
        try:
            step, verdict = program((to_program.read_fd, from_program.write_fd))
        finally:
            from_program.close_write_end()
        return step, verdict, os.read(from_program.read_fd, from_program.unread_bytes())


def _failed_to_start(interactor: Future[CheckerOutput]) -> bool:
    done = interactor.done()
    return done and (interactor.exception() is not None or interactor.result().step is None)
