"""Checks of a program's output, the cases of a task, and what an executor's result is worth.

An executor checks what a program that ended well has put out, right after the run: its form first
(``Spec.check``), then the answer (``Spec.expected``). Small outputs it compares by itself; whatever
interprets a user's pattern, schema or program runs in a box of its own, in which nothing of the
program is left. There the outputs lie below ``results/``: ``stdin``, ``stdout``, ``answer`` and
``outputs/PATH``.

* The built-in judge is ``accord.checker``. It prints one JSON object.
* A user's judge is called and answers by one of the ``checker_protocols``.

What else a judge does is a mistake of whoever wrote it, never a wrong answer: Invalid, by which the
task fails as ``bad_input``. Only where the executor is to blame is it a SandboxError.

*Cases* are many runs of one program, compiled once. They make one result: its verdict is that of the
first case that failed, and its execute step is all runs together. So whatever compares, certifies or
shows results needs to know nothing of cases.

A judicator bounds the times of a result by what can be true (``bounded_result``): credit, statistics and
pages go by them, and they are the executor's own word.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from accord.core.grading.diff import SHOWN
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import (
    Content,
    Finding,
    StepResult,
    Verdict,
)
from accord.core.model.spec import (
    Answer,
    Form,
    Interactor,
    ProgramForm,
    Spec,
    Step,
    checks_of,
    type_of,
)

replace = msgspec.structs.replace

RESULTS = "results"
"""The folder of what is judged."""
ASKED = f"{RESULTS}/checks.json"
"""The file with the questions to the built-in judge."""
SAID = 64 << 10
"""Bytes that are read of what a judge says."""
WHY = 400
"""Characters of each part of a judge's word that are kept."""
SECONDS = 5.0
"""Of processor time for the built-in judge, and one more for each MiB that it reads."""
_DISK = 256 * MIB
_PASS = 60.0
"""Seconds for a program that runs once more for the same case."""


class Ruling(NamedTuple):
    """The word of a check on an output that is wrong, or not all right."""

    verdict: Verdict
    finding: Finding | None = None
    share: float = 1.0
    """The part of its points that a right output gets."""


class Asked(msgspec.Struct, frozen=True, kw_only=True):
    """One check of one run."""

    check: Form | Answer
    answers: bool = False
    """True if it is of the answer, not of the form."""
    answer: Content | None = None
    points: float = 1.0
    """The points of a right output."""
    talks: bool = False
    """True if it is an interactor, which has talked with the program."""

    @property
    def type(self) -> str:
        """Its type, as documents have it."""
        return "interactor" if self.talks else type_of(self.check)

    @property
    def field(self) -> str:
        """The field of the task that it is in."""
        return "interactor" if self.talks else "expected" if self.answers else "check"

    @property
    def options(self) -> Mapping[str, Any]:
        """The options that its type takes."""
        names = set(self.check.__struct_fields__) - {"file", "text"}
        given = {name: getattr(self.check, name) for name in sorted(names)}
        return {name: value for name, value in given.items() if value is not None}

    @property
    def program(self) -> ProgramForm | None:
        """The user's program that decides, where one does."""
        return self.check if isinstance(self.check, ProgramForm) else None


def asked_of(spec: Spec, points: float = 1.0) -> tuple[Asked, ...]:
    """The checks of a run in their order. An answer is only asked for where there is one to hold it
    against, or a program that knows.
    """
    found = [Asked(check=form) for form in spec.check]
    expected = spec.expected
    if spec.interactor is not None and not isinstance(expected, ProgramForm):
        return ()  # it knows the answer, and has judged
    if expected is not None and (expected.text is not None or isinstance(expected, ProgramForm)):
        found.append(Asked(check=expected, answers=True, answer=expected.text, points=points))
    return tuple(found)


def together(asked: Iterable[Asked]) -> list[tuple[Asked, ...]]:
    """Return the checks by judge: neighbours without a program go to the built-in one together."""
    numbers = itertools.count()
    grouped = itertools.groupby(asked, lambda one: next(numbers) if one.program else -1)
    return [tuple(group) for _, group in grouped]


def output_of(check: Form | Answer) -> str:
    """Return the path of the output that is checked, below the work directory of the judge."""
    return f"{RESULTS}/outputs/{check.file}" if check.file else f"{RESULTS}/stdout"


# -- what is run -------------------------------------------------------------------------


def built_in(python: str, judge: str, size: int) -> Spec:
    """The run of the built-in judge on so many bytes."""
    limits = Limits(
        wall=60.0 + 4 * size / MIB,
        cpu=SECONDS + size / MIB,
        memory=1024 * MIB,
        disk=disk_for(size),
    )
    return Spec(execute=Step(command=(python, "-I", "-S", judge, ASKED), limits=limits))


def asking(asked: Sequence[Asked]) -> bytes:
    """Return the file that the built-in judge reads."""
    return msgspec.json.encode(
        [
            {
                "type": one.type,
                "options": one.options,
                "output": output_of(one.check),
                **({"answer": answer_at(number)} if one.answer is not None else {}),
            }
            for number, one in enumerate(asked)
        ]
    )


def answer_at(number: int) -> str:
    """Return the path of a check's answer for the built-in judge."""
    return f"{RESULTS}/answer-{number}"


def disk_for(size: int) -> int:
    """Return the bytes of disk for what is judged. Boxes of one size are kept for each other's sake."""
    return _DISK if size < _DISK // 2 else 2 * size


def time_for(spec: Spec) -> float:
    """Seconds that checking one run may take, for the deadline of the whole."""
    own = judging_time(checks_of(spec), spec.interactor)
    return own + (spec.tests.judging if spec.tests else 0.0)


def judging_time(checks: Sequence[Form | Answer], interactor: Interactor | None = None) -> float:
    """Return the seconds that these checks of one run may take, and an interactor after its program."""
    if not checks and interactor is None:
        return 0.0
    programs: list[ProgramForm | Interactor] = [c for c in checks if isinstance(c, ProgramForm)]
    built_in_too = 60.0 if len(programs) < len(checks) else 0.0
    programs += [interactor] if interactor else []
    steps = [step for p in programs for step in (p.compile, *(p.execute,) * p.passes) if step]
    built_in_too += sum(_PASS * (p.passes - 1) for p in programs)
    return built_in_too + sum(step.limits.wall for step in steps)


# -- what is said ------------------------------------------------------------------------


def heard(
    asked: Sequence[Asked], step: StepResult, said: bytes, complained: bytes
) -> Ruling | None:
    """Return what the built-in judge has found; None where all is well. Raises Invalid, SandboxError."""
    names = ", ".join(dict.fromkeys(one.type for one in asked))
    if step.limit == "wall" or (step.limit is None and step.exit_code != 0):
        last = last_line(complained)
        raise SandboxError(f"The judge of the check {names} {ending(step)}{last}.")
    if step.limit is not None:
        raise Invalid(
            f"The check {names} was stopped at its limit {step.limit}. Use a simpler pattern or "
            "schema, or make the output smaller.",
            field="check",
        )
    try:
        word: dict[str, Any] = msgspec.json.decode(said, type=dict[str, Any])
        if not word:
            return None
        one = asked[word.pop("check")]
        return _told(one, word)
    except (msgspec.MsgspecError, LookupError, TypeError) as error:
        raise SandboxError(
            f"The judge of the check {names} gave no valid answer: {error}."
        ) from error


def _told(one: Asked, word: Mapping[str, str]) -> Ruling:
    if "invalid" in word:
        raise Invalid(f"The check {one.type} does not work: {word['invalid']}", field=one.field)
    if "unable" in word:
        raise SandboxError(word["unable"])
    finding = Finding(check=one.type, **{name: text[:WHY] for name, text in word.items()})
    return Ruling(wrong(one), finding)


def missing(one: Asked) -> Ruling:
    """The file that is to be checked was not kept."""
    message = f"The file {one.check.file} is missing. The program must write it, and outputs must name it."
    return Ruling(wrong(one), Finding(check=one.type, message=message))


def wrong(one: Asked) -> Verdict:
    """Return the verdict of an output that fails the check."""
    return Verdict.WRONG_ANSWER if one.answers else Verdict.FORMAT_ERROR


def last_line(complained: bytes) -> str:
    """Return the last line of what a judge complained of, in brackets."""
    last = first_line(complained[-SHOWN * 8 :].strip().rpartition(b"\n")[2])
    return f" ({last})" if last else ""


def first_line(said: bytes) -> str:
    """Return the first line of what was said, cut short."""
    lines = said[: 8 * WHY].decode("utf-8", "replace").strip().splitlines()
    return lines[0][:WHY] if lines else ""


def ending(step: StepResult) -> str:
    """Return how a run ended, as the end of a sentence that begins with it."""
    if step.limit is not None:
        return f"was stopped at its limit {step.limit}"
    if step.signal is not None:
        return f"was ended by signal {step.signal}"
    return f"ended with exit code {step.exit_code}"
