"""The section of an evaluation's batch page that groups its samples by problem."""

from __future__ import annotations

import itertools
import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import msgspec
from flask import Blueprint, request

from accord.apps.evaluation.outcomes import (
    BATCH_LABELS,
    FOLLOWS_LABEL,
    PROBLEM_LABEL,
    SAMPLE_LABEL,
    read_outcome,
)
from accord.client.model import UNFINISHED_STATUSES
from accord.core.lifecycle.batch import Batch, BatchQuery
from accord.core.model.ids import BatchId, UserName
from accord.gateway.api.batches import PAGE_SIZE
from accord.gateway.api.responses import BatchOut
from accord.gateway.http.auth import current_services

MAX_PAGE_SAMPLES = 1000

blueprint = Blueprint("evaluation", __name__, template_folder="templates")


class ProblemRow(msgspec.Struct, frozen=True, kw_only=True):
    """The samples of one problem."""

    name: str
    samples: int
    passed: int
    unfinished: int
    failures: list[tuple[str, list[tuple[str, str]]]]
    """The failed samples as (reason, [(sample, task id)]), the most common reason first."""


class ProblemsPage(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive problems of a batch."""

    rows: list[ProblemRow]
    next: str | None
    """The value of ``after`` for the next page."""
    later_batches: list[Batch]
    """The batches in which some samples were judged again."""


@blueprint.app_template_global()
def group_by_problem(batch: BatchOut) -> ProblemsPage | None:
    """Return the page that the request asks for, or None if the batch is not an evaluation.

    The caller must be allowed to see the batch. Raises Invalid for a malformed ``after``.
    """
    if not BATCH_LABELS.items() <= batch.labels.items():
        return None
    results = _read_results(BatchId(batch.id), request.args.get("after", ""))
    lines = list(itertools.islice(results, MAX_PAGE_SAMPLES + 1))
    by_problem = itertools.groupby(lines, lambda line: line["labels"].get(PROBLEM_LABEL, ""))
    groups = [(name, list(group)) for name, group in by_problem]
    has_more = len(lines) > MAX_PAGE_SAMPLES
    if has_more and len(groups) > 1:
        groups.pop()  # the last group may be incomplete
    query = BatchQuery(user=UserName(batch.user), labels={FOLLOWS_LABEL: batch.id})
    followers = current_services().judicator.batches(query).items
    return ProblemsPage(
        rows=[_build_row(name, group) for name, group in groups],
        next=groups[-1][1][-1]["id"] if has_more else None,
        later_batches=[view.batch for view in reversed(followers)],
    )


def _read_results(batch_id: BatchId, cursor: str | None) -> Iterator[dict[str, Any]]:
    while cursor is not None:
        page = current_services().judicator.results(batch_id, cursor, PAGE_SIZE)
        yield from map(json.loads, page.lines)
        cursor = page.next


def _build_row(name: str, lines: list[dict[str, Any]]) -> ProblemRow:
    finished = [line for line in lines if line["status"] not in UNFINISHED_STATUSES]
    failures = defaultdict(list)
    for line in finished:
        if not (outcome := read_outcome(line)).passed:
            failures[outcome.reason].append((line["labels"].get(SAMPLE_LABEL, "?"), line["id"]))
    return ProblemRow(
        name=name,
        samples=len(lines),
        passed=len(finished) - sum(map(len, failures.values())),
        unfinished=len(lines) - len(finished),
        failures=sorted(failures.items(), key=lambda item: -len(item[1])),
    )
