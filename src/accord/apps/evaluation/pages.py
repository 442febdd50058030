"""The list of evaluations, the comparison of two, and the batch page of an evaluation or a grader's call."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec
from cachetools import LRUCache
from flask import (
    Blueprint,
    Response,
    redirect,
    render_template,
    request,
    stream_with_context,
    url_for,
)
from flask.typing import ResponseReturnValue
from markupsafe import Markup
from pydantic import Field

from accord.apps.evaluation.comparison import compare
from accord.apps.evaluation.groups import find_group, list_parts
from accord.apps.evaluation.problem_table import ProblemsPage, ProblemsQuery, select_problems
from accord.apps.evaluation.reports import Report, build_report, classify, count_unread, read_entry
from accord.apps.evaluation.summaries import (
    LABEL_FILTERS,
    Overview,
    StoredEvaluation,
    Summary,
    find_code_path,
    is_evaluation,
    merge_results,
    summarize,
)
from accord.client.model import Batch
from accord.core.lifecycle.batch import BatchView
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import BatchId
from accord.gateway.api.batches import PAGE_SIZE, BatchListQuery, get_batch, to_batch_query
from accord.gateway.api.responses import BatchOut, batch_out, read_text_preview
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_caller, current_services, make_token_check
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import NDJSON_TYPE, QueryModel
from accord.gateway.web.widgets.highlight import highlight_lines
from accord.grader.verdicts.outcomes import SampleResult, read_outcome

MAX_PAGE_SAMPLES = 1000
MAX_PAGE_EVALUATIONS = 25
MAX_PAGE_CHANGES = 50
MAX_LIST_RESULTS = 20_000
"""Once a view of the list has read this many results, it leaves the remaining scores to the next view."""
_MAX_CODE_LINES = 1000
_MAX_CACHED_SAMPLES = 100_000
_MAX_CACHED_PROBLEMS = 50_000
_MAX_CACHED_OVERVIEWS = 10_000

blueprint = Blueprint("evaluation", __name__, template_folder="templates")


class EvaluationPage(msgspec.Struct, frozen=True, kw_only=True):
    """What the page of an evaluation, or of a grader's batch, shows."""

    query: ProblemsQuery
    report: Report
    problems: ProblemsPage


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
_reports: LRUCache[str, Report] = LRUCache(
    _MAX_CACHED_SAMPLES, lambda report: min(1 + len(report.entries), _MAX_CACHED_SAMPLES)
)


@blueprint.get("/evaluations")
def index() -> str:
    """List evaluations, newest first. Those chosen as ``a`` and ``b`` appear on every page."""
    query = BatchListQuery(
        label=LABEL_FILTERS, limit=MAX_PAGE_EVALUATIONS, cursor=request.args.get("cursor")
    )
    page = current_services().judicator.batches(to_batch_query(query, current_caller()))
    listed = [_load_evaluation(view) for view in page.items if is_evaluation(view.batch.labels)]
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


@blueprint.get("/evaluations/<batch_id>/results.jsonl")
def download(batch_id: str) -> Response:
    """Stream one line for each sample, from all the batches of an evaluation or a call."""
    group = find_group(get_batch(batch_id))
    if group is None:
        raise NotFound("This batch is not an evaluation. Download its results from its own page.")
    evaluation = _combine([batch_out(part) for part in group.parts])
    check_token = make_token_check()

    def write_lines() -> Iterator[str]:
        for index, line in enumerate(merge_results(evaluation, _read_results)):
            if index % PAGE_SIZE == 0:
                check_token()
            counted_as = classify(line, read_outcome(line))
            yield json.dumps({**line, "index": index, "counted_as": counted_as}) + "\n"

    slot = current_services().acquire_request_slot(current_caller().user)
    response = Response(stream_with_context(write_lines()), content_type=NDJSON_TYPE)
    response.call_on_close(slot.close)
    return response


@blueprint.app_template_global()
def load_evaluation_page(whole: BatchOut, parts: Sequence[BatchOut]) -> EvaluationPage:
    """Return what the request asks for of a group of batches, which the caller must be allowed to see."""
    query = ProblemsQuery.model_validate(request.args.to_dict())
    evaluation = _combine(parts)
    lines = merge_results(evaluation, _read_results)

    # A page that updates itself must not read all results of a large evaluation each time.
    if not evaluation.is_done and whole.total > MAX_PAGE_SAMPLES:
        entries = (read_entry(line, read_outcome(line)) for line in lines)
        return EvaluationPage(
            query=query,
            report=Report(counts=count_unread(whole.counts, whole.total)),
            problems=select_problems(entries, query, MAX_PAGE_SAMPLES),
        )

    report = _reports.get(evaluation.cache_key) or build_report(evaluation, lines, whole.total)
    if evaluation.is_done:
        _reports[evaluation.cache_key] = report
    problems = select_problems(report.entries, query, MAX_PAGE_SAMPLES)
    return EvaluationPage(query=query, report=report, problems=problems)


def _get_evaluation(reference: str) -> StoredEvaluation:
    """Return an evaluation that the caller may see. Raises NotFound."""
    view = get_batch(reference)
    if not is_evaluation(view.batch.labels):
        raise NotFound("This batch is not an evaluation. Choose one from the list of evaluations.")
    return _load_evaluation(view)


def _load_evaluation(view: BatchView) -> StoredEvaluation:
    return _combine([batch_out(part) for part in list_parts(view)])


def _combine(parts: Sequence[BatchOut]) -> StoredEvaluation:
    first, *later = (Batch.from_json(part.model_dump(mode="json")) for part in parts)
    return StoredEvaluation(first, later[::-1])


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
