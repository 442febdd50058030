"""Judges whether a program's output has the form, and is the answer, that was asked for.

``core.grading.checks`` says what is asked and answered. Small texts are compared in this process; everything
else is judged in a box (``accord.checker`` is the built-in judge). The run whose output is judged hands in
how a box is run.
"""

from __future__ import annotations

import functools
import importlib.util
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from accord.core.grading import checker_protocols, checks
from accord.core.grading.checker_protocols import JudgeAnswer
from accord.core.grading.checks import Asked, Ruling
from accord.core.grading.diff import ANSWERS, difference
from accord.core.model.errors import Invalid
from accord.core.model.result import Content, Finding, StepResult, Verdict, content
from accord.core.model.spec import Interactor, ProgramForm, Spec
from accord.core.model.task import INLINE_STREAM
from accord.core.scheduling.executor import MOST_SLOTS
from accord.executor.run.interactor import Pipes, talked
from accord.ports.sandbox import Mount

FIRST_SLOT = MOST_SLOTS
"""Judges have boxes of their own, in slots from here on, where no program that is judged ever was."""

_SHOWN = "/accord"
"""The folder of the built-in judge in its box."""
_JUDGE = f"{_SHOWN}/accord/checker/main.py"
_PARTS = (
    "accord",
    "jsonschema",
    "jsonschema_specifications",
    "referencing",
    "attr",
    "attrs",
    "typing_extensions",
)

Bytes = Callable[[], Iterable[bytes]]
"""Some bytes, as often as they are asked for."""


def _unnoticed() -> None:
    return


def _once(data: bytes) -> tuple[bytes]:
    return (data,)


class RunOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of one run."""

    stdin: Content | None
    stdout: Bytes
    size: int
    """Bytes of stdout."""
    kept: Mapping[str, Content]


class JudgeRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A run of a judge."""

    spec: Spec
    files: Mapping[str, Bytes]
    """The files that are judged, by their path in the work directory."""
    stdin: Bytes | None = None
    """Its standard input, of at most ``size`` bytes."""
    size: int = 0
    pipes: Pipes | None = None
    """The pipes of an interactor, in the place of stdin and stdout."""
    begins: Callable[[], None] = _unnoticed
    """Called right before it begins."""
    mounts: tuple[Mount, ...] = ()


class OutputJudge:
    """Judges the outputs of one run. ``python`` is that of the boxes, ``read`` gives a content's bytes."""

    def __init__(
        self,
        python: str,
        read: Callable[[Content], Iterable[bytes]],
        run: Callable[[JudgeRequest], JudgeAnswer],
        broken: Callable[[Invalid], Ruling],
    ) -> None:
        self._python = python
        self._read = read
        self._run = run
        self._broken = broken
        """Says what an output gets on which a check is at fault itself, or raises."""
        self._feedback: dict[str, Bytes] = {}
        """The files that an output validator has left for its next pass."""
        self._passes = 0
        self.again: Content | None = None
        """The input with which the program is to run once more, if all else is right."""

    def found(self, asked: Sequence[Asked], output: RunOutput) -> Ruling | None:
        """Return the first thing that is wrong with an output; None where all is right.

        Raises Invalid where a check is at fault itself, and what running a box raises.
        """
        try:
            found = (
                self._lacking(group, output) or self._told(group, output)
                for group in checks.together(asked)
            )
            return next((one for one in found if one is not None), None)
        except Invalid as error:
            return self._broken(error)

    def talked(
        self,
        interactor: Interactor,
        points: float,
        spec: Spec,
        program: Callable[[Pipes], tuple[StepResult, Verdict]],
    ) -> tuple[StepResult, Ruling, bytes]:
        """Have a program and its interactor talk. Return the end of the program, the ruling, and the output
        that the interactor has written for a checker. Raises what ``found`` does.
        """
        stdin, answer = spec.execute.stdin, spec.expected.text if spec.expected else None
        checker = checker_protocols.checker_of(interactor, spec.execute.limits.wall)
        one = Asked(check=checker, answers=True, talks=True, points=points)
        files = {
            checker_protocols.INPUT: self._reader(stdin),
            checker_protocols.ANSWER: self._reader(answer),
        }
        files |= checker_protocols.folder_of(checker) | self._feedback
        size = sum(content.size for content in (stdin, answer) if content)
        call = checker_protocols.call_of_interactor(checker, size)

        def interact(pipes: Pipes, begins: Callable[[], None]) -> JudgeAnswer:
            return self._run(JudgeRequest(spec=call, files=files, pipes=pipes, begins=begins))

        talk = talked(program, interact)
        written = talk.answer.left.get(checks.output_of(checker), b"")
        try:
            ruling = checker_protocols.ruling_of_talk(one, checker, talk)
            if ruling.verdict is Verdict.OK:
                self._passed(one, checker, talk.answer)
        except Invalid as error:
            ruling = self._broken(error)
        return talk.step, ruling, written

    def _lacking(self, group: Sequence[Asked], output: RunOutput) -> Ruling | None:
        lacks = (one for one in group if one.check.file and one.check.file not in output.kept)
        first = next(lacks, None)
        return checks.missing(first) if first else None

    def _told(self, group: Sequence[Asked], output: RunOutput) -> Ruling | None:
        program = group[0].program
        if program is not None:
            return self._by_program(group[0], program, output)
        if len(group) == 1 and _small(group[0], output):
            return self._here(group[0], output)
        return self._built_in(group, output)

    def _here(self, one: Asked, output: RunOutput) -> Ruling | None:
        answer = b"".join(self._read(one.answer)) if one.answer else b""
        try:
            found = difference(one.type, one.options, answer, self._whole(one, output))
        except ValueError as error:
            raise Invalid(
                f"The check {one.type} cannot be made: {error}", field="expected"
            ) from error
        return Ruling(Verdict.WRONG_ANSWER, Finding(check=one.type, **found)) if found else None

    def _whole(self, one: Asked, output: RunOutput) -> bytes:
        kept = output.kept[one.check.file] if one.check.file else None
        return b"".join(output.stdout() if kept is None else self._read(kept))

    def _built_in(self, group: Sequence[Asked], output: RunOutput) -> Ruling | None:
        files = self._files(group, output)
        for number, one in enumerate(group):
            if one.answer is not None:
                files[checks.answer_at(number)] = self._reader(one.answer)
        question = checks.asking(group)
        files[checks.ASKED] = lambda: (question,)
        spec = checks.built_in(self._python, _JUDGE, _size(group, output))
        judged = self._run(JudgeRequest(spec=spec, files=files, mounts=_parts()))
        return checks.heard(group, judged.step or StepResult(), judged.said, judged.complained)

    def _by_program(self, one: Asked, program: ProgramForm, output: RunOutput) -> Ruling | None:
        files = self._files((one,), output, whole=True)
        files[checker_protocols.ANSWER] = self._reader(one.answer)
        files |= checker_protocols.folder_of(program) | self._feedback
        stdin = files[checks.output_of(program)] if program.protocol == "kattis" else None
        size = _size((one,), output)
        spec = checker_protocols.call_of(program, size)
        judged = self._run(JudgeRequest(spec=spec, files=files, stdin=stdin, size=size))
        found = checker_protocols.ruling_of(one, program, judged)
        self._passed(one, program, judged)
        return found

    def _passed(self, one: Asked, program: ProgramForm, judged: JudgeAnswer) -> None:
        """Take what a judge has left for the next pass. Raises Invalid where there may be none."""
        left = dict(judged.left)
        wanted = left.pop(checker_protocols.NEXT, None)
        self._feedback = {path: partial(_once, data) for path, data in left.items()}
        self._passes += 1
        self.again = None if wanted is None else content(wanted)
        if self.again and self._passes >= program.passes:
            raise Invalid(
                f"The program in {one.field} wants pass {self._passes + 1}. Set passes in {one.field}, or "
                "correct the program.",
                field=f"{one.field}.passes",
            )

    def _files(
        self, group: Sequence[Asked], output: RunOutput, *, whole: bool = False
    ) -> dict[str, Bytes]:
        """Return the outputs that the checks look at; for a user's judge the ``whole`` of them, with the
        input.
        """
        wanted = set(output.kept) if whole else {one.check.file for one in group if one.check.file}
        files = {
            f"{checks.RESULTS}/outputs/{path}": self._reader(output.kept[path]) for path in wanted
        }
        if whole or any(not one.check.file for one in group):
            files[f"{checks.RESULTS}/stdout"] = output.stdout
        if whole:
            files[checker_protocols.INPUT] = self._reader(output.stdin)
        return files

    def _reader(self, content: Content | None) -> Bytes:
        return (lambda: self._read(content)) if content else tuple


def _small(one: Asked, output: RunOutput) -> bool:
    """Return whether the check only compares texts that are short enough to lie in a document."""
    if one.type not in ANSWERS or not one.answers or one.answer is None:
        return False
    size = output.kept[one.check.file].size if one.check.file else output.size
    return max(size, one.answer.size) <= INLINE_STREAM


def _size(group: Sequence[Asked], output: RunOutput) -> int:
    """Return how many bytes the judge may read."""
    answers = sum(one.answer.size for one in group if one.answer)
    stdin = output.stdin.size if output.stdin else 0
    return output.size + answers + stdin + sum(content.size for content in output.kept.values())


@functools.cache
def _parts() -> tuple[Mount, ...]:
    """Return the mounts of the built-in judge and its libraries, from where they are installed."""
    places = (place for name in _PARTS for place in _places(name))
    return tuple(Mount(source=str(p), target=f"{_SHOWN}/{p.name}") for p in places)


def _places(name: str) -> Iterator[Path]:
    found = importlib.util.find_spec(name)
    if found is not None and found.submodule_search_locations:
        yield Path(found.submodule_search_locations[0])
    elif found is not None and found.origin:
        yield Path(found.origin)
