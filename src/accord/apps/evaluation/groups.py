"""Finds the batches that belong together, because the later ones judge what the first has left unjudged."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from accord.apps.evaluation.labels import BATCH_LABELS, SAMPLE_COUNT_LABEL
from accord.apps.evaluation.summaries import is_evaluation, read_numbers
from accord.core.lifecycle.batch import BatchQuery, BatchStatus, BatchView
from accord.core.lifecycle.status import Status
from accord.core.model.errors import NotFound
from accord.core.model.ids import BatchId, parse_task_id
from accord.gateway.extension import BatchGroup
from accord.gateway.http.auth import current_services
from accord.grader.labels import FOLLOWS_LABEL, GRADER_LABELS

_APP_LABEL = "app"
_APPS = (BATCH_LABELS[_APP_LABEL], GRADER_LABELS[_APP_LABEL])
_MAX_FOLLOW_UPS = 1000
_REPEATED_STATUSES = (Status.CANCELLED, Status.FAILED)
"""The next batch repeats the tasks with these statuses."""


def find_group(view: BatchView) -> BatchGroup | None:
    """Return the group of an evaluation's or a grader's batch, or None for another batch."""
    if view.batch.labels.get(_APP_LABEL) not in _APPS:
        return None
    parts = list_parts(_find_first(view))
    return BatchGroup(
        parts=parts,
        whole=_merge(parts),
        template="evaluation.html",
        keeps_tasks=is_evaluation(parts[0].batch.labels),
    )


def may_have_parts(view: BatchView) -> bool:
    """Return False for a grader's first batch that has left nothing to repeat, as nearly all have."""
    labels = view.batch.labels
    is_complete = view.counters.counts.keys().isdisjoint(_REPEATED_STATUSES)
    return FOLLOWS_LABEL in labels or is_evaluation(labels) or not is_complete


def list_parts(first: BatchView) -> list[BatchView]:
    """Return a batch and those that follow it, oldest first."""
    batch = first.batch
    labels = {FOLLOWS_LABEL: batch.id, _APP_LABEL: batch.labels[_APP_LABEL]}
    query = BatchQuery(user=batch.user, labels=labels, since=batch.created, limit=_MAX_FOLLOW_UPS)
    return [first, *reversed(current_services().judicator.batches(query).items)]


def _find_first(view: BatchView) -> BatchView:
    """Return the batch that this one follows, or else this one."""
    labels = view.batch.labels
    first_id = parse_task_id(labels.get(FOLLOWS_LABEL, ""))
    if first_id is None:
        return view
    try:
        first = current_services().judicator.batch(BatchId(first_id))
    except NotFound:  # it has expired, or an earlier release has deleted only that one
        return view

    # Anyone may have set the label to anything.
    is_related = (
        first.batch.user == view.batch.user
        and first.batch.labels.get(_APP_LABEL) == labels[_APP_LABEL]
        and FOLLOWS_LABEL not in first.batch.labels
    )
    return first if is_related else view


def _merge(parts: Sequence[BatchView]) -> BatchView:
    """Return the first part with the state of the whole group, in which each sample counts once."""
    first = parts[0]
    last = parts[-1]
    counts = Counter(last.counters.counts)
    for part in parts[:-1]:
        for key, count in part.counters.counts.items():
            if key not in _REPEATED_STATUSES:
                counts[key] += count

    status = next((part.status for part in reversed(parts) if not part.status.done), last.status)
    is_first = FOLLOWS_LABEL not in first.batch.labels
    declared = read_numbers(first.batch.labels, SAMPLE_COUNT_LABEL) if is_first else []
    total = max([first.batch.total, counts.total(), *declared])
    if status.done and (missing := total - counts.total()):
        counts[Status.CANCELLED if status is BatchStatus.CANCELLED else Status.FAILED] += missing

    pauses = sum(
        later.batch.created - (part.batch.done or later.batch.created) + later.batch.idle_seconds
        for part, later in itertools.pairwise(parts)
    )
    batch = replace(
        first.batch,
        total=total,
        generated=total,
        done=last.batch.done if status.done else None,
        idle_seconds=first.batch.idle_seconds + pauses,
        toolchains={key: pin for part in parts for key, pin in part.batch.toolchains.items()},
    )
    counters = replace(last.counters, counts=counts)
    return replace(first, batch=batch, counters=counters, status=status)
