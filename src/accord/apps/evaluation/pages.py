"""The list of evaluations, the comparison of two, and the batch page of an evaluation or a grader's call."""

from __future__ import annotations

import itertools
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from cachetools import LRUCache
from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from markupsafe import Markup
from pydantic import Field

from accord.apps.evaluation.calls import CallSummary, count_copies, count_replies, is_call
from accord.apps.evaluation.comparison import compare
from accord.apps.evaluation.labels import BATCH_LABELS
from accord.apps.evaluation.summaries import (
    LABEL_FILTERS,
    Overview,
    StoredEvaluation,
    Summary,
    find_code_path,
    is_evaluation,
    summarize,
)
from accord.client.model import UNFINISHED_STATUSES, Batch
from accord.core.lifecycle.batch import BatchQuery
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import BatchId, UserName
from accord.gateway.api.batches import PAGE_SIZE, BatchListQuery, get_batch, to_batch_query
from accord.gateway.api.responses import BatchOut, batch_out, read_text_preview
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import QueryModel
from accord.gateway.web.widgets.highlight import highlight_lines
from accord.grader.labels import FOLLOWS_LABEL, PROBLEM_LABEL, SAMPLE_LABEL
from accord.grader.verdicts.outcomes import SampleResult, read_outcome

MAX_PAGE_SAMPLES = 1000
MAX_PAGE_EVALUATIONS = 25
MAX_PAGE_CHANGES = 50
MAX_LIST_RESULTS = 20_000
"""Once a view of the list has read this many results, it leaves the remaining scores to the next view."""
_MAX_CODE_LINES = 1000
_MAX_FOLLOW_UPS = 1000
_MAX_CACHED_PROBLEMS = 50_000
_MAX_CACHED_OVERVIEWS = 10_000

blueprint = Blueprint("evaluation", __name__, template_folder="templates")


class ProblemRow(msgspec.Struct, frozen=True, kw_only=True):
    """The samples of one problem."""

    name: str
    samples: int
    passed: int
    unfinished: int
    failures: list[tuple[str, list[tuple[str, str, int]]]]
    """The failed samples as (reason, [(sample, task id, copies)]), the most common reason first."""


class ProblemsPage(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive problems of a batch."""

    rows: list[ProblemRow]
    next: str | None
    """The value of ``after`` for the next page."""
    later_batches: list[Batch]
    """The batches in which some samples were judged again."""
    is_call: bool


class Listing(msgspec.Struct, frozen=True):
    """The highlighted start of a sample's code."""

    lines: list[Markup]
    is_truncated: bool


class ComparisonQuery(QueryModel):
    """The parameters of the comparison page."""

    a: str
    b: str
    k: int = Field(default=1, ge=1)
    problem: str | None = None
    start: int = Field(default=0, ge=0)


_summaries: LRUCache[str, Summary] = LRUCache(
    _MAX_CACHED_PROBLEMS, lambda summary: min(1 + len(summary.problems), _MAX_CACHED_PROBLEMS)
)
"""A summary reads every result, so it is kept until one of its batches changes."""
_overviews: LRUCache[str, Overview] = LRUCache(_MAX_CACHED_OVERVIEWS)
"""Overviews are small, so they outlast their summaries."""
_call_summaries: LRUCache[str, CallSummary] = LRUCache(_MAX_CACHED_OVERVIEWS)


@blueprint.get("/evaluations")
def index() -> str:
    """List evaluations, newest first. Those chosen as ``a`` and ``b`` appear on every page."""
    query = BatchListQuery(
        label=LABEL_FILTERS, limit=MAX_PAGE_EVALUATIONS, cursor=request.args.get("cursor")
    )
    page = current_services().judicator.batches(to_batch_query(query, current_caller()))
    listed = [
        _load_evaluation(batch_out(view)) for view in page.items if is_evaluation(view.batch.labels)
    ]
    chosen = [_get_evaluation(request.args[side]) for side in "ab" if request.args.get(side)]
    by_id = {evaluation.batch.id: evaluation for evaluation in (*chosen, *listed)}
    rows = list(_load_overviews(by_id.values()))
    return render_template("evaluations.html", rows=rows, cursor=page.next)


@blueprint.get("/evaluations/compare")
def show_comparison() -> ResponseReturnValue:
    """Compare two evaluations, and show the code of one problem."""
    if not request.args:
        return redirect(url_for(".index"))

    query = ComparisonQuery.model_validate(request.args.to_dict())
    try:
        comparison = compare(
            _get_evaluation(query.a), _get_evaluation(query.b), query.k, _load_summary
        )
        if query.problem is None:
            problem = next(iter(comparison.gained or comparison.lost), None)
        else:
            problem = comparison.get_problem(query.problem)
    except Invalid as invalid:  # shown with the form
        return render_template("comparison.html", query=query, error=invalid.message), 422

    return render_template(
        "comparison.html",
        query=query,
        error=None,
        comparison=comparison,
        problem=problem,
        listings=[_read_code(sample) for sample in problem.examples] if problem else [],
        page_size=MAX_PAGE_CHANGES,
    ), 200


@blueprint.app_template_global()
def group_by_problem(batch: BatchOut) -> ProblemsPage | None:
    """Return the page that the request asks for, or None if the batch is not an evaluation or a call.

    The caller must be allowed to see the batch. Raises Invalid for a malformed ``after``.
    """
    if not (BATCH_LABELS.items() <= batch.labels.items() or is_call(batch.labels)):
        return None
    results = _read_results(batch.id, request.args.get("after", ""))
    lines = list(itertools.islice(results, MAX_PAGE_SAMPLES + 1))
    by_problem = itertools.groupby(lines, lambda line: line["labels"].get(PROBLEM_LABEL, ""))
    groups = [(name, list(group)) for name, group in by_problem]
    has_more = len(lines) > MAX_PAGE_SAMPLES
    if has_more and len(groups) > 1:
        groups.pop()  # the last group may be incomplete
    return ProblemsPage(
        rows=[_build_row(name, group) for name, group in groups],
        next=groups[-1][1][-1]["id"] if has_more else None,
        later_batches=_load_evaluation(batch).batches[1:],
        is_call=is_call(batch.labels),
    )


@blueprint.app_template_global()
def summarize_evaluation(batch: BatchOut) -> Summary | None:
    """Return the summary of an evaluation, or None if the batch only judges samples again.

    The caller must be allowed to see the batch.
    """
    return _load_summary(_load_evaluation(batch)) if is_evaluation(batch.labels) else None


@blueprint.app_template_global()
def summarize_call(batch: BatchOut) -> CallSummary | None:
    """Return the summary of a call, or None if it is unfinished or this is not its first batch.

    The caller must be allowed to see the batch.
    """
    if FOLLOWS_LABEL in batch.labels or not (call := _load_evaluation(batch)).is_done:
        return None
    summary = _call_summaries.get(call.cache_key) or count_replies(call, _read_results)
    _call_summaries[call.cache_key] = summary
    return summary


def _get_evaluation(reference: str) -> StoredEvaluation:
    """Return an evaluation that the caller may see. Raises NotFound."""
    batch = batch_out(get_batch(reference))
    if not is_evaluation(batch.labels):
        raise NotFound("This batch is not an evaluation. Choose one from the list of evaluations.")
    return _load_evaluation(batch)


def _load_evaluation(batch: BatchOut) -> StoredEvaluation:
    query = BatchQuery(
        user=UserName(batch.user), labels={FOLLOWS_LABEL: batch.id}, limit=_MAX_FOLLOW_UPS
    )
    views = current_services().judicator.batches(query).items
    follow_ups = [_to_client_batch(batch_out(view)) for view in views]
    return StoredEvaluation(_to_client_batch(batch), follow_ups)


def _to_client_batch(batch: BatchOut) -> Batch:
    return Batch.from_json(batch.model_dump(mode="json"))


def _load_summary(evaluation: StoredEvaluation) -> Summary:
    key = evaluation.cache_key
    summary = _summaries.get(key) or summarize(evaluation, _read_results)
    _summaries[key] = summary
    _overviews[key] = summary.overview
    return summary


def _load_overviews(
    evaluations: Iterable[StoredEvaluation],
) -> Iterator[tuple[StoredEvaluation, Overview | None]]:
    """Yield each evaluation with its overview, or with None if that is left to the next view."""
    results_read = 0
    for evaluation in evaluations:
        overview = _overviews.get(evaluation.cache_key)
        if overview is None and results_read < MAX_LIST_RESULTS:
            overview = _load_summary(evaluation).overview
            if evaluation.is_done:
                results_read += sum(batch.total for batch in evaluation.batches)
        yield evaluation, overview


def _read_code(sample: SampleResult) -> Listing | None:
    """Return a sample's code, or None if it was deleted or is damaged."""
    try:
        source = get_task(sample.task_id).task.spec.source
    except NotFound:
        return None
    if source is None or (path := find_code_path(sample, source.files)) is None:
        return None
    preview = read_text_preview(current_services().judicator, source.files[path])
    if preview.text is None:
        return None
    lines = highlight_lines(path, preview.text)
    return Listing(lines[:_MAX_CODE_LINES], preview.truncated or len(lines) > _MAX_CODE_LINES)


def _read_results(batch_id: str, cursor: str | None = "") -> Iterator[dict[str, Any]]:
    while cursor is not None:
        page = current_services().judicator.results(BatchId(batch_id), cursor, PAGE_SIZE)
        yield from map(json.loads, page.lines)
        cursor = page.next
        yield_to_others()


def _build_row(name: str, lines: list[dict[str, Any]]) -> ProblemRow:
    samples = passed = unfinished = 0
    failures = defaultdict(list)
    for line in lines:
        copies = count_copies(line["labels"])
        samples += copies
        if line["status"] in UNFINISHED_STATUSES:
            unfinished += copies
        elif (outcome := read_outcome(line)).passed:
            passed += copies
        else:
            sample = line["labels"].get(SAMPLE_LABEL, "?")
            failures[outcome.reason].append((sample, line["id"], copies))

    return ProblemRow(
        name=name,
        samples=samples,
        passed=passed,
        unfinished=unfinished,
        failures=sorted(
            failures.items(), key=lambda item: -sum(copies for _, _, copies in item[1])
        ),
    )
