"""Checks of a program's output, the cases of a task, and what an executor's result is worth.

An executor checks what a program that ended well has put out, right after the run: its form first
(``Spec.check``), then the answer (``Spec.expected``). Small outputs it compares by itself; whatever
interprets a user's pattern, schema or program runs in a box of its own, in which nothing of the
program is left. There the outputs lie below ``results/``: ``stdin``, ``stdout``, ``answer`` and
``outputs/PATH``.

* The built-in judge is ``accord.checker``. It prints one JSON object.
* A user's judge is called and answers by one of the ``protocols``.

What else a judge does is a mistake of whoever wrote it, never a wrong answer: Invalid, by which the
task fails as ``bad_input``. Only where the executor is to blame is it a SandboxError.

*Cases* are many runs of one program, compiled once. They make one result: its verdict is that of the
first case that failed, and its execute step is all runs together. So whatever compares, certifies or
shows results needs to know nothing of cases.

A judicator bounds the times of a result by what can be true (``bounded_result``): credit, statistics and
pages go by them, and they are the executor's own word.
"""

from __future__ import annotations

import hashlib
import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from accord.core.grading.diff import SHOWN
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.failures import bounded_record
from accord.core.model.globs import matcher
from accord.core.model.ids import Digest
from accord.core.model.limits import MIB, Limits
from accord.core.model.replica import (
    CaseResult,
    Content,
    Finding,
    ManyCases,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.serialization import encode
from accord.core.model.task import (
    CASES_INLINE,
    Answer,
    Case,
    Form,
    Interactor,
    ProgramAnswer,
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


# -- cases -------------------------------------------------------------------------------


_FINDINGS = 16 << 10
"""Characters of all that is said of outputs that were wrong; of what comes after, only the verdict."""
_FINDINGS_OF_MANY = 1 << 20
"""The same for the file of many cases."""


def spec_for(spec: Spec, case: Case) -> Spec:
    """Return the description of a task that has only this case."""
    step, expected = spec.execute, spec.expected
    step = replace(step, stdin=case.stdin or step.stdin, limits=case.limits or step.limits)
    if expected is not None and case.expected is not None:
        expected = replace(expected, text=case.expected)
    interactor = spec.interactor
    if case.judge_args:
        interactor = interactor and _with_args(interactor, case.judge_args)
        if isinstance(expected, ProgramAnswer):
            expected = _with_args(expected, case.judge_args)
    return replace(spec, execute=step, expected=expected, interactor=interactor, cases=())


Judge = TypeVar("Judge", ProgramAnswer, Interactor)


def _with_args(judge: Judge, more: tuple[str, ...]) -> Judge:
    step: Step = judge.execute
    return replace(judge, execute=replace(step, args=(*step.args, *more)))


def passes_of(spec: Spec) -> int:
    """Return how often the program runs at most for one case."""
    return max(getattr(spec.expected, "passes", 1), getattr(spec.interactor, "passes", 1))


def number_of_cases(spec: Spec) -> int:
    """Return how many cases a task has, wherever they lie; 0 where it is run once."""
    return spec.tests.number if spec.tests else len(spec.cases)


def limits_of(spec: Spec) -> tuple[Limits, ...]:
    """The limits of each run of the execute step; of cases that lie apart, the most that they can be."""
    if spec.tests:
        usual, own = spec.execute.limits, spec.tests.limits
        return (largest((usual, own)) if own else usual,) * spec.tests.number
    if not spec.cases:
        return (spec.execute.limits,)
    return tuple(case.limits or spec.execute.limits for case in spec.cases)


def largest(limits: Sequence[Limits]) -> Limits:
    """Return the largest of each limit."""
    fields = Limits.__struct_fields__
    return Limits(**{name: max(getattr(one, name) for one in limits) for name in fields})


def name_of(spec: Spec, index: int) -> str:
    """Return the name of a case, by its place from 0."""
    named = spec.cases[index].name if index < len(spec.cases) else ""
    return named or str(index + 1)


def points_of(spec: Spec, result: Result) -> tuple[float, ...]:
    """Return the points of each case that was run."""
    pairs = zip(spec.cases, result.cases, strict=False)  # some were not run
    return tuple(points_for(case, run) for case, run in pairs)


def points_for(case: Case, run: CaseResult) -> float:
    """Return the points of a case that was run."""
    return case.points * run.share * (run.verdict is Verdict.OK)


def score_of(spec: Spec, result: Result | None) -> tuple[float, float] | None:
    """The points that were made, and those that could be; None where there are no cases."""
    if spec.tests:
        return (result.points or 0.0) if result else 0.0, spec.tests.points
    if not spec.cases:
        return None
    made = sum(points_of(spec, result)) if result else 0.0
    return made, sum(case.points for case in spec.cases)


def points_text(points: float) -> str:
    """Points for people.

    >>> points_text(10.0), points_text(2.5), points_text(0.1 + 0.2)
    ('10', '2.5', '0.3')
    """
    return f"{points:.10g}"


def decisive(cases: Sequence[CaseResult]) -> int:
    """The place of the first that failed, else of the last."""
    failed = (n for n, case in enumerate(cases) if case.verdict is not Verdict.OK)
    return next(failed, len(cases) - 1)


def result_of_case(
    result: Result, share: float, stdout: tuple[int, int], stderr: tuple[int, int]
) -> CaseResult:
    """Return the result of a case that was run by itself. It gets that share of its points, and its outputs
    lie there in those of all.
    """
    step = result.execute or StepResult()
    return CaseResult(
        verdict=result.verdict,
        exit_code=step.exit_code,
        signal=step.signal,
        limit=step.limit,
        wall_time=step.wall_time,
        cpu_time=step.cpu_time,
        peak_memory=step.peak_memory,
        stdout=stdout,
        stderr=stderr,
        finding=result.finding,
        share=share,
    )


def result_of_cases(
    compiled: StepResult | None,
    cases: Sequence[CaseResult],
    steps: Sequence[StepResult],
    stdout: Content,
    stderr: Content,
) -> Result:
    """The one result of all that were run, of which there is at least one. ``steps`` are their runs,
    ``stdout`` and ``stderr`` what all of them printed.
    """
    first = decisive(cases)
    execute = StepResult(
        exit_code=steps[first].exit_code,
        signal=steps[first].signal,
        limit=steps[first].limit,
        raised=steps[first].raised,
        wall_time=sum(step.wall_time for step in steps),
        cpu_time=sum(step.cpu_time for step in steps),
        peak_memory=max(step.peak_memory for step in steps),
        processes=max(step.processes for step in steps),
        written=sum(step.written for step in steps),
        stdout=stdout,
        stderr=stderr,
        stdout_truncated=any(step.stdout_truncated for step in steps),
        stderr_truncated=any(step.stderr_truncated for step in steps),
    )
    return Result(
        verdict=cases[first].verdict,
        compile=compiled,
        execute=execute,
        finding=cases[first].finding,
        cases=with_few_findings(cases),
    )


def counted(result: Result) -> tuple[int, int]:
    """Return how many cases were run, and how many of them were right."""
    if result.many:
        return result.many.ran, result.many.right
    return len(result.cases), sum(case.verdict is Verdict.OK for case in result.cases)


def place_of(cases: Sequence[CaseResult], index: int) -> int:
    """Return the place of a result's case among those of the task, from 0."""
    place = cases[index].place
    return index if place is None else place


def file_of_cases(cases: Sequence[CaseResult]) -> bytes:
    """Return the file with the results of all cases."""
    return encode(with_few_findings(cases, _FINDINGS_OF_MANY))


def without_most(result: Result, cases: Sequence[CaseResult], file: Content) -> Result:
    """Return a result whose cases lie in that file. Only some of them remain in it, the failed ones first."""
    placed = [replace(case, place=place) for place, case in enumerate(cases)]
    shown = sorted(placed, key=lambda case: case.verdict is Verdict.OK)[:CASES_INLINE]
    verdicts = hashlib.sha256(" ".join(case.verdict for case in cases).encode())
    many = ManyCases(
        ran=len(cases),
        right=sum(case.verdict is Verdict.OK for case in cases),
        verdicts=Digest(verdicts.hexdigest()),
        file=file,
    )
    return replace(result, cases=with_few_findings(shown), many=many)


def with_few_findings(cases: Sequence[CaseResult], most: int = _FINDINGS) -> tuple[CaseResult, ...]:
    """The cases with no more characters of findings than that; by default, than a document should hold."""
    sizes = itertools.accumulate(_size(case.finding) for case in cases)
    return tuple(
        case if size <= most else replace(case, finding=None)
        for case, size in zip(cases, sizes, strict=True)
    )


def short_finding(finding: Finding | None) -> Finding | None:
    """A finding as an executor tells it, where it is not longer than any should be."""
    return finding if _size(finding) <= _FINDINGS else None


def _size(finding: Finding | None) -> int:
    if finding is None:
        return 0
    texts = (finding.message, finding.where, finding.expected, finding.found)
    return sum(len(text) for text in texts if text)


# -- what is believed of a result --------------------------------------------------------


Found = TypeVar("Found", StepResult, CaseResult, StepResult | None)

_OF_CHECKS = (Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR)

LATE = 10.0
"""Seconds for which a run may last beyond its wall limit: until a loaded machine has ended it."""
OVERRUN = 1.0
"""Seconds for which each core may have run before a limit was noticed or a clock began."""


def bounded_result(result: Result, spec: Spec, cores: int, passed: float) -> Result:
    """Return the result with times that a machine of so many cores can have taken for these steps: wall time
    by the wall limit and by the seconds that have ``passed`` since it was sent, processor time by the wall
    time on all cores and by its own limit.

    What is negative or no number is 0; so it is for each case, of which there are no more than were
    asked for, and none where the program was not run. A compile step and files that were not asked for
    are left out. What was found amiss is bounded too, and so is where the output of each case lies.
    """
    runs = limits_of(spec)
    compiled = None
    if spec.compile and result.compile:
        since = math.inf if result.compile.cached else passed  # its times are of an earlier run
        limits = (spec.compile.limits,)
        compiled = _with_short_record(_bounded(result.compile, limits, cores, since))
    at_once = min(len(runs), max(1, cores))  # cases run beside each other, and their times add up
    each = -(-cores // at_once)  # cores for one of them
    executed = _with_short_record(_bounded(result.execute, runs, each, passed * at_once))
    told = _amiss(result)
    kept = _asked_for(result.kept, spec)
    points = _within(result.points or 0.0, spec.tests.points) if spec.tests else None
    many = _many(result.many, len(runs))
    same = (
        points == result.points
        and many is result.many
        and compiled is result.compile
        and executed is result.execute
        and told is result.finding
        and kept is result.kept
    )
    if same and not result.cases:
        return result
    ran = result.cases[:CASES_INLINE] if number_of_cases(spec) and executed else ()
    found = zip(ran, runs, strict=False)
    cases = with_few_findings(
        [_placed(_bounded(case, (limits,), cores, passed), executed) for case, limits in found]
    )
    return replace(
        result,
        compile=compiled,
        execute=executed,
        finding=told,
        cases=cases,
        kept=kept,
        points=points,
        many=many,
    )


def _many(told: ManyCases | None, cases: int) -> ManyCases | None:
    """Return the numbers of cases as far as they can be true."""
    if told is None or cases <= CASES_INLINE:
        return None
    sound = 0 <= told.right <= told.ran <= cases
    return told if sound else replace(told, ran=cases, right=0)


def _asked_for(kept: Mapping[str, Content], spec: Spec) -> Mapping[str, Content]:
    """Return the files that match ``outputs``; those of a case lie in a folder of its own."""
    if not kept:
        return kept
    asked = matcher(spec.outputs)
    apart = number_of_cases(spec) > 0
    found = {p: c for p, c in kept.items() if asked(p.partition("/")[2] if apart else p)}
    return kept if len(found) == len(kept) else found


def _amiss(ended: Result | CaseResult) -> Finding | None:
    """Return what a check found, if the verdict is that of a check, or only a part is right. An interactor
    also says why a program has hit its time limit.
    """
    partly = isinstance(ended, CaseResult) and ended.share < 1
    waited = ended.verdict is Verdict.TIME_LIMIT
    return short_finding(ended.finding) if partly or waited or ended.verdict in _OF_CHECKS else None


def _placed(case: CaseResult, step: StepResult | None) -> CaseResult:
    """Return the case with its output within that of all of them, and only such a finding."""
    if step is None:
        return case
    stdout, stderr = (
        _within_stream(case.stdout, step.stdout),
        _within_stream(case.stderr, step.stderr),
    )
    share = case.share if 0 <= case.share <= 1 else 0.0  # it may be no number
    place = None if case.place is None else max(0, case.place)
    return replace(
        case, stdout=stdout, stderr=stderr, finding=_amiss(case), share=share, place=place
    )


def _within_stream(part: tuple[int, int], whole: Content) -> tuple[int, int]:
    begin = min(max(part[0], 0), whole.size)
    return begin, min(max(part[1], begin), whole.size)


def _with_short_record(step: StepResult | None) -> StepResult | None:
    """Return the step with a record of its exception that is no larger than any should be."""
    if step is None or step.raised is None:
        return step
    return replace(step, raised=bounded_record(step.raised))


def _bounded(found: Found, runs: Sequence[Limits], cores: int, passed: float) -> Found:
    """Return the times of one or several runs of a step, each with its limits."""
    if found is None:
        return found
    wall = _within(found.wall_time, min(passed, sum(limits.wall + LATE for limits in runs)))
    busy = min(passed, wall + OVERRUN * len(runs))
    cpu = _within(found.cpu_time, _most_cpu(busy, runs, cores))
    if wall == found.wall_time and cpu == found.cpu_time:
        return found
    return replace(found, wall_time=wall, cpu_time=cpu)


def _most_cpu(busy: float, runs: Sequence[Limits], cores: int) -> float:
    """Return the most processor time that can be true. The number of cores is the executor's word too; of
    its processes we know.
    """
    at_once = [max(1, min(cores, limits.processes)) for limits in runs]
    allowed = sum(limits.cpu + OVERRUN * n for limits, n in zip(runs, at_once, strict=True))
    return min(busy * max(at_once), allowed)


def _within(seconds: float, most: float) -> float:
    return min(seconds, most) if seconds > 0 else 0.0
