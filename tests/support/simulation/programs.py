"""The simulated programs, and the files that they read and write."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from accord.core.model.result import Content, Result, StepResult, Verdict, inline_content
from accord.core.model.task import Task
from tests.support.judicator_helpers import make_result

OUTPUT_PATH = "output"
_BYTES_PER_FILE_NUMBER = 5_000


def make_file(number: int) -> bytes:
    """Return the bytes of a file. Each has another size, so that a wrong charge shows in the sum."""
    return b"x" * (_BYTES_PER_FILE_NUMBER * number)


def describe_file(number: int) -> Content:
    return replace(inline_content(make_file(number)), inline=None)


def identify_file(content: Content) -> int:
    return content.size // _BYTES_PER_FILE_NUMBER


class Program(NamedTuple):
    """What a task does. The task's name carries it to the executor."""

    seconds: float
    """Infinity for a program that only a cancellation ends."""
    exit_code: int = 0
    output: int = 0
    """The number of the file that it writes, or 0."""

    @classmethod
    def of(cls, task: Task) -> Program:
        seconds, exit_code, output = task.name.split()
        return cls(float(seconds), int(exit_code), int(output))

    @property
    def task_name(self) -> str:
        return " ".join(map(repr, self))

    def make_result(self) -> Result:
        return make_result(
            verdict=Verdict.RUNTIME_ERROR if self.exit_code else Verdict.OK,
            execute=StepResult(exit_code=self.exit_code, wall_time=0.5),
            output_files={OUTPUT_PATH: describe_file(self.output)} if self.output else {},
        )
