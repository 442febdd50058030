"""The protocols by which a user's program judges: how it is called, and what its end means.

* ``accord``: the paths of input, output and answer follow its own arguments. It exits with 0 if the output is
  right. With 1 the output is wrong, with 2 its form is, and either must be explained on standard output:
  a judge that crashes exits with 1 as well in many languages, and says nothing there.
* ``testlib``: called in the same way. It says its verdict on standard error, and the exit code has to fit.
* ``kattis``: an output validator of a problem package. It gets the paths of input, answer and a folder for
  feedback, then its own arguments, and the output on standard input. It exits with 42 or 43.

Whatever else a judge does is its own fault, never a wrong answer: Invalid.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping

import msgspec

from accord.core.grading.checks import (
    RESULTS,
    WHY,
    Asked,
    Ruling,
    disk_for,
    ending,
    first_line,
    last_line,
    output_of,
    wrong,
)
from accord.core.model.errors import Invalid
from accord.core.model.limits import MIB
from accord.core.model.result import Finding, StepResult, Verdict
from accord.core.model.spec import Interactor, ProgramAnswer, ProgramForm, Requires, Source, Spec

replace = msgspec.structs.replace

INPUT = f"{RESULTS}/stdin"
ANSWER = f"{RESULTS}/answer"
FEEDBACK = f"{RESULTS}/feedback/"
"""The folder in which an output validator may leave files."""
MESSAGE = f"{FEEDBACK}judgemessage.txt"
NEXT = f"{FEEDBACK}nextpass.in"
"""The input with which the program is to run once more."""
_SCORE = f"{FEEDBACK}score.txt"
_MULTIPLIER = f"{FEEDBACK}score_multiplier.txt"
MOST_FEEDBACK = 16 * MIB
"""Bytes of all files there."""

BROKE = "judge"
"""The check of a finding that is for the teacher: the judge of a problem broke."""

_NOT_RUN = (126, 127)
_EXPLAINED = {
    "accord": "It must exit with 0 if the output is right. If it is wrong, it must print the reason and "
    "exit with 1.",
    "testlib": "It must end by quitf or quitp of testlib, and not with _fail.",
    "kattis": "It must exit with 42 if the output is right, and with 43 if it is wrong.",
}
_REJECTED = {
    1: "wrong answer",
    2: "wrong output format",
    4: "wrong output format",
    8: "unexpected eof",
}
"""By testlib's exit code, the words with which it begins."""
_POINTS = 7
_FLOOD = 32 << 10
"""Bytes of half a pipe."""
_PARTLY = re.compile(r"partially correct \((\d+)\)(.*)")
_MADE = re.compile(r"points (\S+)(.*)")
_RIGHT, _WRONG = 42, 43


class JudgeAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a judge's run."""

    verdict: Verdict
    step: StepResult | None
    """The end of its run; None where it did not compile."""
    said: bytes
    """The beginning of its standard output."""
    complained: bytes
    """The beginning of its standard error, or of its compiler's."""
    left: Mapping[str, bytes] = {}
    """The files that it left in the folder for feedback."""


def call_of(program: ProgramForm, size: int) -> Spec:
    """Return the run of a user's judge on so many bytes."""
    step = program.execute
    args = (*step.args, INPUT, output_of(program), ANSWER)
    if program.protocol == "kattis":
        args = (INPUT, ANSWER, FEEDBACK, *step.args)
    limits = replace(step.limits, disk=max(step.limits.disk, disk_for(size)))
    return Spec(
        source=program.source or Source(),
        compile=program.compile,
        execute=replace(step, args=args, limits=limits),
        language=program.language,
        requires=Requires(),
        outputs=(f"{FEEDBACK}**",) if program.protocol == "kattis" else (),
    )


def call_of_interactor(checker: ProgramForm, size: int) -> Spec:
    """Return the run of an interactor. One with testlib writes an output, which a checker may look at."""
    call = call_of(checker, size)
    return call if call.outputs else replace(call, outputs=(output_of(checker),))


def folder_of(program: ProgramForm) -> dict[str, Callable[[], Iterable[bytes]]]:
    """Return the file by which the folder for feedback is there, where the program expects one."""
    return {MESSAGE: tuple} if program.protocol == "kattis" else {}


def ruling_of(one: Asked, program: ProgramForm, end: JudgeAnswer) -> Ruling | None:
    """Return what a user's judge has found; None where all is right. Raises Invalid where it broke."""
    if end.step is None:
        raise _not_compiled(one, end.complained)
    if end.step.exit_code in _NOT_RUN:
        raise Invalid(
            f"The program in {one.field} cannot be run{last_line(end.complained)}. Correct its command.",
            field=f"{one.field}.execute",
        )
    found: Ruling | bool = False
    if end.step.limit is None or end.verdict is Verdict.OK:
        found = _READ[program.protocol](one, end.step.exit_code, end)
    if found is False:
        raise Invalid(
            f"The program in {one.field} failed: it {ending(end.step)}{last_line(end.complained)}. "
            f"{_EXPLAINED[program.protocol]}",
            field=one.field,
        )
    return found if isinstance(found, Ruling) else None


def is_at_fault(error: Invalid) -> bool:
    """Return whether a judge that was once proved broke by itself, and not because it cannot be run here."""
    return not str(error.fields.get("field")).endswith((".compile", ".execute"))


def ruling_on_breaking(error: Invalid) -> Ruling:
    """Return the ruling on an output on which a proved judge broke on two executors."""
    why = f"The judge broke on this output, on two executors. Have a look at it. {error.message}"
    return Ruling(Verdict.WRONG_ANSWER, Finding(check=BROKE, message=why))


# -- interactors -----------------------------------------------------------------------------


class Talk(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a talk between a program and its interactor."""

    step: StepResult
    """The end of the program."""
    verdict: Verdict
    """The verdict by that end alone."""
    first: bool
    """True if the program ended first."""
    unread: int
    """Bytes that the program had written then, and the interactor had not read."""
    answer: JudgeAnswer
    """The end of the interactor."""


def checker_of(interactor: Interactor, wall: float) -> ProgramAnswer:
    """Return an interactor as a checker, which is called and answers alike. While a program of so many
    seconds of ``wall`` time may last, the interactor's own time does not pass.
    """
    step = interactor.execute
    limits = replace(step.limits, wall=step.limits.wall + wall)
    return ProgramAnswer(
        language=interactor.language,
        source=interactor.source,
        compile=interactor.compile,
        execute=replace(step, limits=limits),
        protocol=interactor.protocol,
        passes=interactor.passes,
    )


def ruling_of_talk(one: Asked, program: ProgramForm, talk: Talk) -> Ruling:
    """Return the verdict of a talk. Whoever ended first without being right is at fault. Raises Invalid where
    that is the interactor.
    """
    if talk.first and talk.verdict is not Verdict.OK:
        return Ruling(talk.verdict, _waited(one, talk))
    found = ruling_of(one, program, talk.answer) or Ruling(Verdict.OK)
    if found.verdict is Verdict.OK and talk.verdict is not Verdict.OK:
        return Ruling(talk.verdict)
    return found


def _waited(one: Asked, talk: Talk) -> Finding | None:
    """Return who has waited for whom, where a program has hit its time limit without working. Raises Invalid
    where it had answered, and the interactor was to go on.
    """
    step = talk.step
    other = talk.answer.step or StepResult()
    if step.limit != "wall" or step.cpu_time > step.wall_time / 2:
        return None
    if talk.unread > _FLOOD:
        why = "The program prints more than the interactor reads."
    elif talk.unread or other.cpu_time > step.wall_time / 2:
        raise Invalid(
            f"The interactor did not answer the program for {step.wall_time:.1f} s. Make it faster, or "
            "check whether it reads all that the program prints.",
            field=one.field,
        )
    else:
        why = (
            "The program and the interactor waited for each other. The program must print what the "
            "interactor waits for, and flush its output after each line."
        )
    return Finding(check=one.type, message=why)


# -- each protocol: the ruling, True where all is right, or False where the judge broke --------------------


def _accord(one: Asked, code: int | None, end: JudgeAnswer) -> Ruling | bool:
    why = first_line(end.said)
    if code in (1, 2) and why:
        verdict = Verdict.FORMAT_ERROR if code == 2 else wrong(one)
        return Ruling(verdict, Finding(check=one.type, message=why))
    return code == 0


def _testlib(one: Asked, code: int | None, end: JudgeAnswer) -> Ruling | bool:
    said = end.complained.decode("utf-8", "replace")
    if code is not None and (partly := _PARTLY.search(said)):
        return _with_share(one, int(partly[1]) / 100, partly[2])
    if code == _POINTS and (made := _MADE.search(said)):
        return _with_share(one, _part(_number(made[1]), one.points), made[2])
    word = _REJECTED.get(code or 0)
    if word is None or word not in said:
        return code == 0
    why = said.partition(word)[2].partition("\n")[0].strip()[:WHY]
    verdict = Verdict.FORMAT_ERROR if word != _REJECTED[1] else wrong(one)
    return Ruling(verdict, Finding(check=one.type, message=why or f"The checker says: {word}."))


def _kattis(one: Asked, code: int | None, end: JudgeAnswer) -> Ruling | bool:
    why = first_line(end.left.get(MESSAGE, b"")) or first_line(end.complained)
    if code == _WRONG:
        why = why or "The output validator rejected the output."
        return Ruling(wrong(one), Finding(check=one.type, message=why))
    if code != _RIGHT:
        return False
    read = {
        path: _number(end.left[path].decode("ascii", "replace"))
        for path in end.left
        if path in _SCORES
    }
    if not read:
        return True
    shares = (_part(read[path], 1.0 if path == _MULTIPLIER else one.points) for path in read)
    return _with_share(one, min(shares), why)


_SCORES = (_SCORE, _MULTIPLIER)
_READ = {"accord": _accord, "testlib": _testlib, "kattis": _kattis}


def _with_share(one: Asked, share: float, why: str) -> Ruling | bool:
    """Return the ruling on an output that gets a part of the points: none is a wrong answer."""
    if math.isnan(share):
        return False
    if share >= 1:
        return True
    why = why.strip()[:WHY] or f"The output gets {share:.0%} of the points."
    verdict = Verdict.OK if share > 0 else wrong(one)
    return Ruling(verdict, Finding(check=one.type, message=why), max(share, 0.0))


def _part(points: float, most: float) -> float:
    return points / most if most else 1.0


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return math.nan


# -- its own fault ---------------------------------------------------------------------------


def _not_compiled(one: Asked, complained: bytes) -> Invalid:
    first = first_line(complained)
    return Invalid(
        f"The program in {one.field} does not compile{f': {first}' if first else ''}.",
        field=f"{one.field}.compile",
    )
