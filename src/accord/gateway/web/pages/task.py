"""What the page of a task shows beside the task's document: its source, differences, and use of limits."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

import msgspec
from markupsafe import Markup

from accord.core.grading.checks import Asked
from accord.core.lifecycle import certificate
from accord.core.lifecycle.status import Reason, reason_of, result_of, shown_replica, shown_step
from accord.core.model.errors import NotFound
from accord.core.model.replica import Replica, Validity
from accord.core.model.result import CaseResult, Content, Result, StepResult, Verdict
from accord.core.model.spec import Case, type_of
from accord.core.model.task import Task, quorum_of
from accord.gateway.api.responses import API, cases_of, read_content, task_out, text_of
from accord.gateway.api.tasks import explained
from accord.gateway.http.auth import gateway
from accord.gateway.http.fairness import apart
from accord.gateway.web.widgets import diff
from accord.gateway.web.widgets.dependency_graph import before
from accord.gateway.web.widgets.diff import Comparison
from accord.gateway.web.widgets.highlight import coloured
from accord.gateway.web.widgets.images import pictures_of
from accord.gateway.web.widgets.timeline import timeline
from accord.ports.judicator import TaskView

_FILES = 5
"""Files of a program whose text is shown."""
_CASES = 10
"""Failed cases that are shown beside the expected output."""
_CASE = 16 << 10
"""Bytes that are compared of what one case printed."""
_INPUT = 1 << 10
"""Bytes of the input of a case that are shown."""
_COMPILED = re.compile(r"^([^\s:]+):(\d+):\d+: (?:fatal )?error", re.MULTILINE)


def values(view: TaskView) -> dict[str, Any]:
    """Return what the template of the page needs."""
    task, services = view.task, gateway()
    shown = task_out(view, services.judicator)
    return {
        "task": shown,
        "why": explained(view),
        "printed": _printed_so_far(view) if task.spec.live_input else "",
        "pictures": pictures_of(task),
        "certified": _certified(task),
        "sources": _sources(task, _faulty(shown)),
        "before": before(task.spec.after),
        "uses": _uses(task),
        "differences": dict(_differences(task)),
        "disagreement": _disagreement(task),
        "timeline": timeline(task, view.phases, services.clock.now()),
    }


def _printed_so_far(view: TaskView) -> str:
    """Return what a running program has printed, for browsers that cannot follow it."""
    if view.status.done:
        return ""
    news = gateway().judicator.follow(view.task.id, "", 0.0)
    return "".join(chunk.data.decode("utf-8", "replace") for chunk in news.chunks)


# -- the source ------------------------------------------------------------------------------


class SourceFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file of the program."""

    name: str
    lines: list[Markup]
    faulty: frozenset[int]
    """The numbers of lines in which something failed."""


def _sources(task: Task, faulty: frozenset[tuple[str, int]]) -> list[SourceFile]:
    files = task.spec.source.files if task.spec.source else {}
    found = []
    for name, content in list(files.items())[:_FILES]:
        text, _ = text_of(gateway().judicator, content)
        if text and "\0" not in text:
            bad = frozenset(line for file, line in faulty if file == name.rpartition("/")[2])
            found.append(SourceFile(name=name, lines=coloured(name, text), faulty=bad))
    return found


def _faulty(task: Any) -> frozenset[tuple[str, int]]:
    """Return the lines, by file, that an exception or the compiler names."""
    frames = task.exception.frames if task.exception else ()
    named = [(frame.file, frame.line) for frame in frames]
    named += [(file, int(line)) for file, line in _COMPILED.findall(task.compile_stderr or "")]
    return frozenset((file.rpartition("/")[2], line) for file, line in named)


# -- limits ----------------------------------------------------------------------------------


class Use(msgspec.Struct, frozen=True, kw_only=True):
    """What a run used of a limit."""

    name: str
    label: str
    used: float
    limit: float


_USED = {
    "wall": ("Time", "wall_time"),
    "cpu": ("CPU", "cpu_time"),
    "memory": ("Memory", "peak_memory"),
}


def _uses(task: Task) -> list[Use]:
    """Return what the run that came closest to each limit used of it: each case has the limits for itself."""
    result, replica = result_of(task), shown_replica(task)
    step = shown_step(result) if result else None
    if result is None or step is None or result.many or replica is None:
        return []
    runs = _runs(task, replica, result, step)
    found = []
    for name, (label, field) in _USED.items():
        used, limit = max(
            ((getattr(run, field), limits[name]) for run, limits in runs),
            key=lambda one: one[0] / one[1],
        )
        label = f"{label}, highest of {len(runs)} runs" if len(runs) > 1 else label
        found.append(Use(name=name, label=label, used=used, limit=limit))
    return found


def _runs(
    task: Task, replica: Replica, result: Result, step: StepResult
) -> list[tuple[StepResult | CaseResult, Mapping[str, float]]]:
    """Return each run with its limits."""
    spec = task.spec
    of_step = spec.execute if step is result.execute or not spec.compile else spec.compile
    limits = msgspec.structs.asdict(of_step.limits)
    if of_step is spec.execute:
        limits["memory"] = max(limits["memory"], replica.memory)
    if not result.cases:
        return [(step, limits)]
    own = [case.limits for case in cases_of(spec, gateway().judicator)]
    return [
        (case, msgspec.structs.asdict(given) if (given := _at(own, _place(case, n))) else limits)
        for n, case in enumerate(result.cases)
    ]


def _place(case: CaseResult, number: int) -> int:
    return number if case.place is None else case.place


def _at(found: list[Any], place: int) -> Any:
    return found[place] if place < len(found) else None


# -- differences -----------------------------------------------------------------------------


def _differences(task: Task) -> Iterator[tuple[int, Comparison]]:
    """Yield what was printed beside what was expected: by the number of the case, or 0 without cases."""
    result, expected = result_of(task), task.spec.expected
    if result is None or result.execute is None or result.verdict is not Verdict.WRONG_ANSWER:
        return
    if expected is not None and (expected.file or type_of(expected) == "program"):
        return
    rule = (type_of(expected), Asked(check=expected).options) if expected else ("lines", {})
    printed = result.execute.stdout
    if not result.cases and expected and expected.text:
        found = _compare(_text(expected.text, 0, _CASE), _text(printed, 0, _CASE), *rule)
        yield from [(0, found)] if found else []
    for place, case, ran in _failed(task, result):
        begin, end = ran.stdout
        text = _text(printed, begin, min(end - begin, _CASE))
        if case.expected and (found := _compare(_text(case.expected, 0, _CASE), text, *rule)):
            stdin = case.stdin or task.spec.execute.stdin
            shown = _text(stdin, 0, _INPUT) if stdin else ""
            yield place + 1, msgspec.structs.replace(found, stdin=shown)


def _compare(*texts: Any, **titles: Any) -> Comparison | None:
    """Compare two texts, which can take a second, while others are answered."""
    return apart(partial(diff.compare, *texts, **titles))


def _failed(task: Task, result: Result) -> list[tuple[int, Case, CaseResult]]:
    """Return the first cases with a wrong output, where the reader may know what is right."""
    given = cases_of(task.spec, gateway().judicator)
    ran = [(_place(case, n), case) for n, case in enumerate(result.cases)]
    wrong = [(at, case) for at, case in ran if case.verdict is Verdict.WRONG_ANSWER]
    return [(at, given[at], case) for at, case in wrong[:_CASES] if at < len(given)]


def _text(content: Content, start: int, size: int) -> str:
    try:
        data = read_content(gateway().judicator, content, start, size) if size else b""
    except NotFound:  # files of old tasks are deleted
        return ""
    return data.decode("utf-8", "replace")


def _disagreement(task: Task) -> Comparison | None:
    """Return the outputs of two runs that do not agree, side by side."""
    runs = [r for r in task.replicas if r.result and r.result.execute]
    differ = any(r.validity in {Validity.INVALID, Validity.INCONCLUSIVE} for r in runs)
    if not runs or not (differ or reason_of(task) is Reason.NO_CONSENSUS):
        return None
    one = next((r for r in runs if r.number == task.canonical), runs[0])
    other = next((r for r in runs if _printed(r) != _printed(one)), None)
    if other is None:
        return None
    texts = [text_of(gateway().judicator, _printed(r))[0] for r in (one, other)]
    titles = [
        f"Replica {r.number}{(r.executor and f' on {r.executor}') or ''}" for r in (one, other)
    ]
    return _compare(texts[0], texts[1], titles=(titles[0], titles[1]))


def _printed(replica: Replica) -> Content:
    return replica.result.execute.stdout  # type: ignore[union-attr]  # of those that ran


# -- the certificate -------------------------------------------------------------------------


class CertificateSummary(msgspec.Struct, frozen=True):
    """The summary of a certificate on the page of a task."""

    agreed: int
    runs: int
    majority: int
    executors: tuple[str, ...]
    judged_by: str | None
    href: str


def _certified(task: Task) -> CertificateSummary | None:
    """None where there is nothing to certify."""
    agreed = certificate.agreed_by(task)
    if not agreed:
        return None
    return CertificateSummary(
        agreed=len(agreed),
        runs=sum(r.sent_time is not None for r in task.replicas),
        majority=quorum_of(task) // 2 + 1,
        executors=tuple(dict.fromkeys(r.executor for r in agreed if r.executor)),
        judged_by=task.judged_by,
        href=f"{API}/tasks/{task.id}/certificate",
    )
