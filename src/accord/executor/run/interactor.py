"""A program and an interactor that talk: each runs in a box of its own, and two pipes join them.

The pipes are the kernel's, and no byte of them goes through this process. But it holds their ends too, and
lets one side see that the other is over only once it knows that itself. So it is certain who ended first: no
program fails because its interactor was over, and no interactor misses an answer of a program that was not.
"""

from __future__ import annotations

import fcntl
import os
import termios
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from threading import Event
from types import TracebackType

from accord.core.grading.checker_protocols import JudgeAnswer, Talk
from accord.core.model.result import StepResult, Verdict

_GRACE = 0.2
"""Seconds for an interactor to end by itself after a program that failed: what it said may be the reason."""
_PIECE = 1 << 20

Pipes = tuple[int, int]
"""What a program reads, and what it writes to."""


class Pipe:
    """One direction of a talk."""

    def __init__(self) -> None:
        self.reads, self.writes = os.pipe()
        # opened anew, as a program can change how the one that it has is read
        self._rest = os.open(f"/proc/self/fd/{self.reads}", os.O_RDONLY | os.O_CLOEXEC)

    def __enter__(self) -> Pipe:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        os.close(self.reads)
        os.close(self._rest)

    def unread(self) -> int:
        """Return how many bytes were written and not read."""
        return int.from_bytes(fcntl.ioctl(self._rest, termios.FIONREAD, bytes(4)), "little")

    def end(self) -> None:
        """Let the reader see the end, as the writer is over. To be called once."""
        os.close(self.writes)

    def drop_rest(self) -> None:
        """Throw away all that comes until the writer is over. The reader is, and that shall neither hold
        up the writer nor end it.
        """
        nowhere = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        try:
            while os.splice(self._rest, nowhere, _PIECE):
                pass
        finally:
            os.close(nowhere)


def talked(
    program: Callable[[Pipes], tuple[StepResult, Verdict]],
    interactor: Callable[[Pipes, Callable[[], None]], JudgeAnswer],
) -> Talk:
    """Run both at once, and return how they ended. The interactor also gets what it calls when it begins:
    only then does the program. Raises what either raises.
    """
    with Pipe() as asks, Pipe() as answers, ThreadPoolExecutor(2, "interactor") as pool:
        begins = Event()
        other = pool.submit(interactor, (answers.reads, asks.writes), begins.set)
        other.add_done_callback(lambda _: begins.set())

        def follow() -> None:
            wait([other])
            asks.end()
            answers.drop_rest()

        pool.submit(follow)
        step, verdict = StepResult(), Verdict.OK
        try:
            begins.wait()
            if not _is_broken(other):
                step, verdict = program((asks.reads, answers.writes))
            if verdict is not Verdict.OK:
                wait([other], _GRACE)
            first, unread = not other.done(), answers.unread()
        finally:
            answers.end()
            asks.drop_rest()
        return Talk(step=step, verdict=verdict, first=first, unread=unread, answer=other.result())


def _is_broken(interactor: Future[JudgeAnswer]) -> bool:
    """Return whether it has ended before it could begin."""
    ended = interactor.done()
    return ended and (interactor.exception() is not None or interactor.result().step is None)
