"""Runs of one program for several cases, on all slots that are free.

The program is compiled once. Each case has a box of its own, and finds there what was prepared. ``job_table``
says which slot runs which case. Results and outputs are put together in the order of the cases, so they do
not depend on who was quicker.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from accord.core.grading import checks
from accord.core.grading.case_pack import TestSet, expanded, points_made, samples_of
from accord.core.grading.cases import (
    file_of_cases,
    limits_of,
    number_of_cases,
    passes_of,
    result_of_case,
    result_of_cases,
    spec_for,
    without_most,
)
from accord.core.grading.checker_protocols import is_at_fault, ruling_on_breaking
from accord.core.grading.checks import Asked, Ruling
from accord.core.model.errors import Invalid, JudgeBroke, SandboxError
from accord.core.model.replica import Phase
from accord.core.model.result import (
    EMPTY,
    CaseResult,
    Content,
    ErrorClass,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import CASES_INLINE, Spec, Step, Tests
from accord.executor.job_table import Job, Part
from accord.executor.run.checked import JUDGES, CheckedRun, save_directory, unnoticed
from accord.executor.run.replica import NAMES, ReplicaRun, Tools, save
from accord.executor.spool import Capture
from accord.ports.reports import Assignment
from accord.ports.sandbox import Box, Kept
from accord.sandbox.guest.unzip import LARGEST_TEXT

_STREAMS = ("stdout", "stderr")
_MOST_OUTPUT = 1 << 30
"""Bytes that are kept of each stream of all cases together."""
_USED = ("wall_time", "cpu_time", "peak_memory")
_KEPT = 1_000_000
"""Apart lie the numbers of the files that two cases kept."""

_PROGRAM = "main.py"
_NUMPY = re.compile(rb"^[ \t]*(?:import|from)[ \t]+numpy\b", re.MULTILINE)
"""Within a line, else it would take hours for a program of empty lines."""
_WORTH_IT = 3
"""Cases for which a box is made that has a module already."""
_SMALL, _FEW = 64 << 10, 30
"""Up to these bytes and cases, to write a file for each case takes less time than to save and watch it."""

replace = msgspec.structs.replace


def preloads_of(spec: Spec, read: Callable[[Content], Iterable[bytes]]) -> str:
    """Return ``numpy`` if the program imports it and has some cases: that takes longer than most of them.
    All modules that come with it must be the machine's own, so no other file may be there. ``read`` gives
    the bytes of the program.
    """
    source = spec.source
    if source is None or source.zip or list(source.files) != [_PROGRAM]:
        return ""
    if source.files[_PROGRAM].size > LARGEST_TEXT:
        return ""
    if spec.compile or spec.environment or len(spec.cases) < _WORTH_IT:
        return ""
    return "numpy" if _NUMPY.search(b"".join(read(source.files[_PROGRAM]))) else ""


def _is_small(spec: Spec) -> bool:
    """Return whether a few cases need no more than one small file of the task."""
    if spec.compile or spec.data or (spec.source and spec.source.zip) or len(spec.cases) > _FEW:
        return False
    sizes = [file.size for file in spec.source.files.values()] if spec.source else []
    return len(sizes) <= 1 and sum(sizes) <= _SMALL


class CaseRun(CheckedRun):
    """The run of one case. ``ended`` is called once, then ``forget``."""

    def __init__(self, whole: CasesRun, part: Part, slot: int) -> None:
        task = whole.assignment.task
        case = task.spec.cases[part.place]
        task = replace(task, spec=spec_for(task.spec, case))
        super().__init__(whole.tools, slot, part, replace(whole.assignment, task=task))
        self._disk = whole.disk
        self._points = case.points
        self._saves_judges = len(whole.assignment.task.spec.cases) > 1
        self._saved = whole.prepared
        self.preloads = whole.preloads
        self._number = part.place
        self._hidden = part.place in whole.hidden
        self._proved = whole.of_problem
        self.stuck: str | None = None
        """The reason why a box could not be emptied; None where all could."""

    def _open(self) -> Box:
        self._box = box = super()._open()
        if self._saved is None:
            self._place(box)
        return box

    def ended(self, box: Box | None) -> Result:
        """Run it, in this box if there is one, where all is prepared. Raises what keeps it from running."""
        try:
            self._box = box
            if box is None:
                box = self._open()
            else:
                self._tools.jobs.attach(self._job, box)
            result = self._steps(box)
            while result.verdict is Verdict.OK and (wanted := self._judges.again):
                result = self._once_more(result, wanted)
            return result
        finally:
            self.stuck = self._emptied(self._box)

    def _once_more(self, before: Result, stdin: Content) -> Result:
        """Run it with another input in another box, as its judge wants it. Limits hold for each pass, so the
        result has the most that one of them used.
        """
        box, self._box = self._box, None
        if (stuck := self._emptied(box)) is not None:
            self._stuck = stuck
            raise SandboxError(stuck)
        self.forget()
        self._files.clear()
        box = self._open()
        self._spec = replace(self._spec, execute=replace(self._spec.execute, stdin=stdin))
        result = self._steps(box)
        one, other = before.execute, result.execute
        if one is None or other is None:
            return result
        most = {name: max(getattr(one, name), getattr(other, name)) for name in _USED}
        return replace(result, execute=replace(other, **most))

    def stream(self, name: str) -> Capture:
        """Return what it has printed."""
        return self._streams[name]

    def file(self, content: Content) -> Path | None:
        """Return the file that holds a content that was kept; None of an empty one."""
        return self._files.get(content.digest)

    def forget(self, used: Container[Path] = ()) -> None:
        """Remove its files, but for those that are still used."""
        for capture in self._streams.values():
            capture.remove()
        for path in self._files.values():
            if path not in used:
                path.unlink(missing_ok=True)

    def _prepare(self, box: Box) -> tuple[StepResult | None, Verdict]:  # noqa: ARG002 - all is there
        return None, Verdict.OK

    def _enter(self, phase: Phase) -> None:
        """The task as a whole is running."""

    def _is_recorded(self, step: Step) -> bool:
        return not self._hidden and super()._is_recorded(step)

    def _amiss(self, asked: Sequence[Asked], kept: Mapping[str, Content]) -> Ruling | None:
        try:
            return super()._amiss(asked, kept)
        except (Invalid, SandboxError) as error:
            if not self._hidden:
                raise
            why = f"The output of test {self._number + 1} could not be judged."
            raise type(error)(why) from error  # what a judge says may be of the hidden answer

    def _broken(self, error: Invalid) -> Ruling:
        """The judge of a problem was proved when that was made. So if it breaks, the first suspect is the
        machine, and the next is the output.
        """
        if not self._proved:
            raise error
        if not is_at_fault(error):
            raise SandboxError("The judge of the problem cannot be run here.") from error
        if not any(run.error_class is ErrorClass.JUDGE_FAIL for run in self._task.replicas):
            raise JudgeBroke(
                f"The judge broke on the output of test {self._number + 1}."
            ) from error
        return ruling_on_breaking(error)

    def _capture(self, name: str) -> Capture:
        """Keep its output apart until those of the cases before it are there."""
        file = f"case-{self._number}-{name}"
        capture = self._streams[name] = Capture(self._folder, file, unnoticed)
        return capture

    def _stored(self, capture: Capture) -> Content:  # noqa: ARG002 - it goes to the whole
        return EMPTY

    def _keep(self, item: Kept, number: int) -> Content:
        return super()._keep(item, number + _KEPT * self._number)


class _Ended(NamedTuple):
    run: CaseRun
    result: Result


class CasesRun(ReplicaRun):
    """The runs of a program for all cases of a task."""

    def __init__(self, tools: Tools, slot: int, job: Job, assignment: Assignment) -> None:
        super().__init__(tools, slot, job, assignment)
        self.tools, self.assignment = tools, assignment
        self.prepared: Path | None = None
        """All that a program finds in its work directory, if that is saved."""
        self.of_problem = False
        """True if the tests are those of a problem."""
        self.hidden: frozenset[int] = frozenset()
        """The places of the cases of which nobody may see what the program does with them."""
        self._tests: TestSet | None = None
        """The tests that lie apart."""
        self._stuck: str | None = None
        self._error: Exception | None = None
        """The first that kept a case from being run."""
        self._lock = threading.Lock()
        self._waiting: dict[int, _Ended] = {}
        """Those that wait for one before them, by place."""
        self._results: list[CaseResult] = []
        self._runs: list[StepResult] = []
        self._kept: dict[str, Content] = {}
        self._dropped: list[str] = []

    @property
    def disk(self) -> int:
        """Bytes of each work directory."""
        return self._disk

    def _open(self) -> Box:
        if self._spec.tests is not None:
            self._expand(self._spec.tests)
        self._disk = max(self._disk, *(limits.disk for limits in limits_of(self._spec)))
        self.preloads = preloads_of(self._spec, self._chunks)
        return super()._open()

    def _expand(self, tests: Tests) -> None:
        """Get the tests, and go on as if they stood in the task."""
        self._job.pack = self._tools.inputs.pack(tests.pack, self._job)
        self._tests = self._job.pack.tests
        self.of_problem = bool(tests.problem)
        if self.of_problem:
            self.hidden = frozenset(range(tests.number)) - samples_of(self._tests)
        self._spec = expanded(self._spec, self._tests)
        self._task = replace(self._task, spec=self._spec)
        self.assignment = replace(self.assignment, task=self._task)

    def _steps(self, box: Box) -> Result:
        compiled, verdict = self._prepare(box)
        if verdict is not Verdict.OK:
            return Result(verdict=verdict, compile=compiled, points=0.0 if self._tests else None)
        number = len(self._spec.cases)
        if number * passes_of(self._spec) > 1 and not _is_small(self._spec):
            self.prepared = self._folder / "prepared"
            save_directory(box, self.prepared, self._disk)
        streams = [self._capture(name) for name in _STREAMS]
        self._started = True
        self._enter(Phase.RUNNING)
        self._tools.jobs.split(self._job, number, self._run_part)
        while (part := self._tools.jobs.next_part(self._job)) is not None:
            self._run_part(part, self._slot)
        for ended in self._waiting.values():  # they come after the first that failed
            ended.run.forget()
        for path in filter(None, (self.prepared, *self._folder.glob(f"{JUDGES}*"))):
            path.unlink(missing_ok=True)
        if self._error is not None:
            raise self._error
        self._check_stop()
        printed = map(self._stored, streams)
        whole = result_of_cases(compiled, self._results, self._runs, *printed)
        if len(self._results) > CASES_INLINE:
            whole = without_most(whole, self._results, self._file_of_cases())
        points = points_made(self._tests, self._results) if self._tests else None
        return replace(whole, kept=self._kept, kept_dropped=tuple(self._dropped), points=points)

    def _file_of_cases(self) -> Content:
        """Return the file with all results."""
        path = self._folder / "cases"
        found = save([file_of_cases(self._results)], path)
        self._files[found.digest] = path
        return found

    def _run_part(self, part: Part, slot: int) -> bool:
        """Run a case on a slot. Return False where the slot must not be used again."""
        box = None
        if not part.helps and self._box is not None:
            box, self._box = self._box, None  # the first case goes on where all was prepared
            self._tools.jobs.detach(self._job, box)
        run, done = CaseRun(self, part, slot), False
        try:
            result = run.ended(box)
            with self._lock:
                self._waiting[part.place] = _Ended(run, result)
                self._put_together()
            if self._is_last(result.verdict):
                self._tools.jobs.cut(self._job, part.place + 1)
            done = True
        except Exception as error:  # noqa: BLE001 - it becomes the end of the whole run
            run.forget()
            if not part.stop.is_set():
                self._fail(error)
        finally:
            if run.stuck is not None:
                self._stuck = run.stuck
                self._fail(SandboxError(run.stuck))
            self._tools.jobs.end_part(part, done=done, reusable=run.stuck is None)
        return run.stuck is None

    def _is_last(self, verdict: Verdict) -> bool:
        return self._spec.stop_at_failure and verdict is not Verdict.OK

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self._tools.jobs.cut(self._job, 0)

    def _emptied(self, box: Box | None) -> str | None:
        return super()._emptied(box) or self._stuck

    def _put_together(self) -> None:
        """Add the results whose turn it is to those before them. The lock is held."""
        while not (self._results and self._is_last(self._results[-1].verdict)):
            if (ended := self._waiting.pop(len(self._results), None)) is None:
                break
            run, result = ended
            hidden, step = len(self._results) in self.hidden, result.execute or StepResult()
            places = {}
            for name in _STREAMS:
                whole, own = self._streams[name], run.stream(name)
                begin = whole.size
                if begin + own.size > _MOST_OUTPUT:
                    step = replace(step, **{f"{name}_truncated": True})
                elif not hidden:
                    for piece in own.pieces():
                        whole.append(piece)
                places[name] = begin, whole.size
            if not hidden:
                self._take(run, result)
            self._results.append(result_of_case(result, run.share, **places))
            self._runs.append(step)
            run.forget(frozenset(self._files.values()))

    def _take(self, run: CaseRun, result: Result) -> None:
        """Keep a case's files in a folder of its own, as long as all of them are within the caps."""
        caps, folder = self._tools.settings, f"{len(self._results) + 1}/"
        kept, dropped = self._kept, self._dropped
        found = (*result.kept.items(), *((path, None) for path in result.kept_dropped))
        if not found:
            return
        names = NAMES - sum(len(path.encode(errors="replace")) for path in (*kept, *dropped))
        size = sum(content.size for content in kept.values())
        for path, content in found:
            path = folder + path
            names -= len(path.encode(errors="replace"))
            if names < 0:
                return
            if (
                content is None
                or len(kept) >= caps.kept_files
                or size + content.size > caps.kept_bytes
            ):
                dropped.append(path)
                continue
            kept[path] = content
            size += content.size
            if (file := run.file(content)) is not None:
                self._files[content.digest] = file


def run_of(spec: Spec) -> type[ReplicaRun]:
    """Return the kind of run that a task needs."""
    if number_of_cases(spec):
        return CasesRun
    return CheckedRun if spec.interactor or checks.asked_of(spec) else ReplicaRun
