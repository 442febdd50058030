"""Template context for the task page: source code, diffs and resource usage."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from accord.core.lifecycle.status import (
    Reason,
    displayed_replica,
    measured_step,
    reason_of,
    result_of,
)
from accord.core.model.replica import Outcome, Replica, Validity
from accord.core.model.result import CaseResult, Content, Result, StepResult, Verdict
from accord.core.model.task import Task, quorum_of
from accord.gateway.api.responses import (
    TaskOut,
    load_cases,
    read_text_preview,
    task_out,
)
from accord.gateway.api.tasks import explain_task
from accord.gateway.http.auth import current_services
from accord.gateway.web.widgets import diff
from accord.gateway.web.widgets.calls import read_calls
from accord.gateway.web.widgets.dependency_graph import build_graph
from accord.gateway.web.widgets.diff import SideBySideDiff
from accord.gateway.web.widgets.error_locations import Location, find_locations, split_at_locations
from accord.gateway.web.widgets.images import list_images
from accord.gateway.web.widgets.judged_runs import describe_runs, list_unchecked_cases
from accord.gateway.web.widgets.source_files import MAX_SOURCE_FILES, highlight_sources
from accord.gateway.web.widgets.timeline import build_timeline
from accord.gateway.web.widgets.verdict import describe_result, describe_status
from accord.ports.judicator import TaskView


def template_context(view: TaskView) -> dict[str, Any]:
    """Return the variables for ``task.html``."""
    task = view.task
    services = current_services()
    task_response = task_out(view, services.judicator)
    locations = _find_error_locations(task, task_response)
    errors = [at for found in locations.values() for at in found if at.severity == "error"]

    return {
        "task": task_response,
        "verdict": describe_result(task, task_response, errors)
        or describe_status(view.status, explain_task(view)),
        "messages": {
            name: list(split_at_locations(getattr(task_response, name) or "", found))
            for name, found in locations.items()
        },
        "live_output": _live_output(view) if task.spec.live_input else "",
        "expiry": services.judicator.expiry(task.id) if view.status.done else None,
        "calls": read_calls(task),
        "images": list_images(task),
        "agreement": _summarize_agreement(task),
        "sources": highlight_sources(task.spec, errors),
        "dependencies": build_graph(task.spec.after),
        "usages": _resource_usages(task),
        "runs": describe_runs(task),
        "unchecked": list_unchecked_cases(task),
        "edited": task.edited,
        "disagreement": _replica_diff(task),
        "timeline": build_timeline(task, view.phases, services.clock.now()),
    }


def _live_output(view: TaskView) -> str:
    """Return a running program's output so far, for browsers without JavaScript."""
    if view.status.done:
        return ""
    updates = current_services().judicator.follow(view.task.id, "", 0.0)
    return "".join(chunk.data.decode("utf-8", "replace") for chunk in updates.chunks)


# -- the source ------------------------------------------------------------------------------


def _find_error_locations(task: Task, shown: TaskOut) -> dict[str, list[Location]]:
    """Return the references to the displayed source files in each stream of messages."""
    files = list(task.spec.source.files if task.spec.source else ())[:MAX_SOURCE_FILES]
    failed_by_stream = {
        "compile_stderr": shown.verdict == Verdict.COMPILE_ERROR,
        "compile_stdout": shown.verdict == Verdict.COMPILE_ERROR,
        "stderr": shown.verdict == Verdict.RUNTIME_ERROR,
    }
    return {
        name: find_locations(getattr(shown, name) or "", files, failed=failed)
        for name, failed in failed_by_stream.items()
    }


# -- limits ----------------------------------------------------------------------------------


class ResourceUsage(msgspec.Struct, frozen=True, kw_only=True):
    """A run's use of one resource, and its limit."""

    name: str
    label: str
    used: float
    limit: float


_USAGE_FIELDS = {
    "wall": ("Time", "wall_time"),
    "cpu": ("CPU", "cpu_time"),
    "memory": ("Memory", "peak_memory"),
}


def _resource_usages(task: Task) -> list[ResourceUsage]:
    """For each limit, return the usage of the run that came closest to it. Limits apply per test case."""
    result = result_of(task)
    replica = displayed_replica(task)
    step = measured_step(task, result)
    if result is None or step is None or result.spilled_cases or replica is None:
        return []
    runs = _runs_with_limits(task, replica, result, step)
    usages = []
    for name, (label, field) in _USAGE_FIELDS.items():
        used, limit = max(
            ((getattr(run, field), limits[name]) for run, limits in runs),
            key=lambda pair: pair[0] / pair[1],
        )
        label = f"{label}, highest of {len(runs)} runs" if len(runs) > 1 else label
        usages.append(ResourceUsage(name=name, label=label, used=used, limit=limit))
    return usages


def _runs_with_limits(
    task: Task, replica: Replica, result: Result, step: StepResult
) -> list[tuple[StepResult | CaseResult, Mapping[str, float]]]:
    spec = task.spec
    step_spec = spec.execute if step is result.execute or not spec.compile else spec.compile
    limits = msgspec.structs.asdict(step_spec.limits)
    if step_spec is spec.execute:
        limits["memory"] = max(limits["memory"], replica.memory)
    if not result.cases:
        return [(step, limits)]
    case_limits = [case.limits for case in load_cases(spec, current_services().judicator)]
    return [
        (
            case,
            msgspec.structs.asdict(override)
            if (override := _get_or_none(case_limits, _case_index(case, n)))
            else limits,
        )
        for n, case in enumerate(result.cases)
    ]


def _case_index(case: CaseResult, position: int) -> int:
    return position if case.index is None else case.index


def _get_or_none(items: list[Any], index: int) -> Any:
    return items[index] if index < len(items) else None


# -- differences -----------------------------------------------------------------------------


def _replica_diff(task: Task) -> SideBySideDiff | None:
    """Return a diff of the outputs of two replicas that disagree, if any."""
    replicas = [r for r in task.replicas if r.result and r.result.execute]
    differ = any(r.validity in {Validity.INVALID, Validity.INCONCLUSIVE} for r in replicas)
    if not replicas or not (differ or reason_of(task) is Reason.NO_CONSENSUS):
        return None
    reference = next((r for r in replicas if r.number == task.canonical), replicas[0])
    other = next((r for r in replicas if _stdout_of(r) != _stdout_of(reference)), None)
    if other is None:
        return None
    texts = [
        read_text_preview(current_services().judicator, _stdout_of(r)).text
        for r in (reference, other)
    ]
    if None in texts:
        return None
    titles = [
        f"Replica {r.number}{(r.executor and f' on {r.executor}') or ''}"
        for r in (reference, other)
    ]
    left, right = (str(text).encode() for text in texts)
    feedback = diff.find_difference("exact", {}, left, right)
    return diff.build_table([left], [right], "exact", {}, feedback, titles) if feedback else None


def _stdout_of(replica: Replica) -> Content:
    return replica.result.execute.stdout  # type: ignore[union-attr]  # only replicas that ran


# -- the agreement -------------------------------------------------------------------------


class AgreementSummary(msgspec.Struct, frozen=True):
    """How many of a task's replicas agree on its result, and where they ran."""

    agreed: int
    runs: int
    majority: int
    executors: tuple[str, ...]
    compared_on: str | None


def _summarize_agreement(task: Task) -> AgreementSummary | None:
    """Summarize the valid replicas, or return None if the task has no accepted result."""
    agreeing = [
        r for r in task.replicas if r.outcome is Outcome.SUCCESS and r.validity is Validity.VALID
    ]
    if task.canonical is None or not agreeing:
        return None
    return AgreementSummary(
        agreed=len(agreeing),
        runs=sum(r.sent_time is not None for r in task.replicas),
        majority=quorum_of(task) // 2 + 1,
        executors=tuple(dict.fromkeys(r.executor for r in agreeing if r.executor)),
        compared_on=task.compared_by,
    )
