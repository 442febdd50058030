"""Runs with checks of their output, and runs for several cases; all others are those of ``run``.

A judge in a box of its own (``judges``) looks at each output right after its run. The program's box is
still there then, but nothing runs in it.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from accord.core.grading import checks
from accord.core.grading.checker_protocols import FEEDBACK, MOST_FEEDBACK, NEXT, JudgeAnswer
from accord.core.grading.checks import Asked, Ruling
from accord.core.model.errors import Invalid
from accord.core.model.replica import Phase, is_judging
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.spec import Step
from accord.executor.cache.disk import pieces
from accord.executor.job_table import Job
from accord.executor.run.checker_runner import FIRST_SLOT, JudgeRequest, OutputJudge, RunOutput
from accord.executor.run.interactor import Pipes
from accord.executor.run.replica import ReplicaRun, Tools
from accord.executor.spool import Capture
from accord.ports.reports import Assignment
from accord.ports.sandbox import Box, Command, Kept

_PIECE = 1 << 20
_MOST_FILES = 100_000
"""Files and folders of a work directory that is saved."""
JUDGES = "judge-"
"""How files begin in which judges are saved once they are prepared."""

_FEEDBACK_FILES = 100

replace = msgspec.structs.replace


class CheckedRun(ReplicaRun):
    """A run whose output is checked."""

    def __init__(self, tools: Tools, slot: int, job: Job, assignment: Assignment) -> None:
        super().__init__(tools, slot, job, assignment)
        self._judges = OutputJudge(tools.sandbox.python, self._bytes_of, self._judge, self._broken)
        self._saves_judges = False
        """True if other cases have the same judges."""
        self._points = 1.0
        """The points of a right output."""
        self.share = 1.0
        """The part of them that it gets."""
        self._pipes: Pipes | None = None
        """The pipes through which the program talks with an interactor."""
        self._talk: Ruling | None = None
        """The word of the interactor."""
        self._written = b""
        """The output that the interactor has written for a checker."""
        self._stuck: str | None = None
        """The reason why the box of a judge could not be emptied; None where it could."""

    def _steps(self, box: Box) -> Result:
        result = super()._steps(box)
        if is_judging(self._assignment.number):
            return result
        ruling = self._talk or Ruling(result.verdict)
        asked = checks.asked_of(self._spec, self._points)
        if ruling.verdict is Verdict.OK and asked:
            self._enter(Phase.JUDGING)
            ruling = self._amiss(asked, result.kept) or ruling
        self.share = ruling.share
        return replace(result, verdict=ruling.verdict, finding=ruling.finding)

    def _step(self, box: Box, step: Step, phase: Phase, prefix: str) -> tuple[StepResult, Verdict]:
        interactor, run = self._spec.interactor, super()._step
        if interactor is None or step is not self._spec.execute:
            return run(box, step, phase, prefix)

        def program(pipes: Pipes) -> tuple[StepResult, Verdict]:
            self._pipes = pipes
            return run(box, replace(step, stdin=None), phase, prefix)

        ended, ruling, written = self._judges.talked(interactor, self._points, self._spec, program)
        self._talk, self._written = ruling, written
        return ended, ruling.verdict

    def _command(self, step: Step, stdin: int | None) -> Command:
        command = super()._command(step, stdin)
        return replace(command, pipes=self._pipes) if self._pipes else command

    def _amiss(self, asked: Sequence[Asked], kept: Mapping[str, Content]) -> Ruling | None:
        """Return the first thing that the checks find wrong with the output."""
        stdout, stdin = self._streams["stdout"], self._spec.execute.stdin
        output = RunOutput(stdin=stdin, stdout=stdout.pieces, size=stdout.size, kept=kept)
        if self._talk:
            output = replace(output, stdout=lambda: (self._written,), size=len(self._written))
        return self._judges.found(asked, output)

    def _broken(self, error: Invalid) -> Ruling:
        """Return the ruling on an output on which a check is at fault itself. Raises what that is."""
        raise error

    def _emptied(self, box: Box | None) -> str | None:
        return super()._emptied(box) or self._stuck

    def _bytes_of(self, content: Content) -> Iterator[bytes]:
        """Read a content, also one that the program has just left: that is not stored anywhere else yet."""
        path = self._files.get(content.digest)
        if path is None:
            yield from self._chunks(content)
            return
        with path.open("rb", buffering=0) as file:
            yield from pieces(file.fileno())

    def _judge(self, judging: JudgeRequest) -> JudgeAnswer:
        run = JudgeRun(self._tools, self._slot + FIRST_SLOT, self._job, self._assignment, judging)
        if judging.spec.source is not None and self._saves_judges:
            program = msgspec.json.encode((judging.spec.source, judging.spec.compile))
            run.copy = self._folder / f"{JUDGES}{hashlib.sha256(program).hexdigest()}"
        try:
            return run.judged()
        finally:
            self._stuck = self._stuck or run.stuck


class JudgeRun(ReplicaRun):
    """The run of a judge, for a run whose output it looks at; ``judged`` is called once."""

    def __init__(
        self, tools: Tools, slot: int, job: Job, assignment: Assignment, judging: JudgeRequest
    ) -> None:
        task = replace(assignment.task, spec=judging.spec)
        super().__init__(tools, slot, job, replace(assignment, task=task))
        mounts = (*self._toolchain.mounts, *judging.mounts)
        self._toolchain = replace(self._toolchain, mounts=mounts)
        self._judging = judging
        self._streams = {}
        self.copy: Path | None = None
        """The file by which the judge is prepared only once, though it judges several cases."""
        self.stuck: str | None = None
        """The reason why its box could not be emptied; None where it could."""

    def judged(self) -> JudgeAnswer:
        """Run it. Raises what keeps it from running."""
        try:
            if self.copy is not None and self.copy.exists():
                self._saved = self.copy
            self._box = self._open()
            return self._judged(self._box)
        finally:
            self.stuck = self._emptied(self._box)
            for capture in self._streams.values():
                capture.remove()

    def _judged(self, box: Box) -> JudgeAnswer:
        if self._saved is None:
            verdict = self._prepare(box)[1]
            if verdict is not Verdict.OK:
                complained = self._head("compile_stderr")
                return JudgeAnswer(verdict=verdict, step=None, said=b"", complained=complained)
            if self.copy is not None:
                save_directory(box, self.copy, self._disk)
        for path, chunks in self._judging.files.items():
            self._check_stop()
            box.write(path, chunks())
        self._judging.begins()
        step, verdict = self._step(box, self._spec.execute, Phase.JUDGING, "")
        return JudgeAnswer(
            verdict=verdict,
            step=step,
            said=self._head("stdout"),
            complained=self._head("stderr"),
            left=self._left(box),
        )

    def _command(self, step: Step, stdin: int | None) -> Command:
        command = super()._command(step, stdin)
        return (
            replace(command, pipes=self._judging.pipes) if step is self._spec.execute else command
        )

    def _left(self, box: Box) -> dict[str, bytes]:
        """Return the files that it was asked to leave, which are small."""
        if not self._spec.outputs:
            return {}
        found: dict[str, bytes] = {}
        for item in box.collect(self._spec.outputs, _FEEDBACK_FILES, MOST_FEEDBACK):
            if isinstance(item, Kept):
                found[item.path] = b"".join(item.chunks)
            elif item == NEXT:  # without it the program would be right too early
                raise Invalid(
                    f"The files in {FEEDBACK} are larger than {MOST_FEEDBACK >> 20} MiB together. "
                    "Write less.",
                    field="expected",
                )
        return found

    @contextmanager
    def _stdin(self, content: Content | None) -> Iterator[int | None]:
        given = self._judging.stdin
        if given is None:
            with super()._stdin(content) as fd:
                yield fd
            return
        fd = self._held(self._judging.size, given())
        try:
            yield fd
        finally:
            os.close(fd)

    def _head(self, name: str) -> bytes:
        return self._streams[name].read(0, checks.SAID)

    def _enter(self, phase: Phase) -> None:
        """Whatever it is at, the task is being judged."""

    def _is_recorded(self, step: Step) -> bool:  # noqa: ARG002 - of the class above
        """Return False: users do not see what a judge does."""
        return False

    def _capture(self, name: str) -> Capture:
        """Keep the judge's output apart from the program's: users do not see it."""
        capture = self._streams[name] = Capture(
            self._folder, f"judge_{self._slot}_{name}", unnoticed
        )
        return capture


def unnoticed() -> None:
    """Do nothing when output comes, as nobody follows it."""


def save_directory(box: Box, path: Path, disk: int) -> None:
    """Save a work directory for other cases. Raises Invalid where it has too many files, or more bytes than
    its ``disk`` holds: a file with holes can be of any length.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fd, beside = tempfile.mkstemp(dir=path.parent)  # another case may do the same
    with os.fdopen(fd, "wb") as file:
        for piece in box.save(_MOST_FILES, disk):
            file.write(piece)
    Path(beside).rename(path)
