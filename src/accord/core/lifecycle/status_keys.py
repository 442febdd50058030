"""The keys by which stores index and count tasks. One key gives both a status and a verdict.

A key is the status, if that implies the verdict: ``run_failed`` stands for ``runtime_error``. Otherwise it
has both, as in ``run_failed:time_limit``. Keys come from a task's summary, so filters and counts reveal
no more than a list does.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from accord.core.lifecycle.status import Status, TaskSummary, display_status_of
from accord.core.model.result import LIMIT_VERDICTS, Verdict

_IMPLIED_VERDICTS = {
    Status.SUCCESS: Verdict.OK,
    Status.COMPILE_FAILED: Verdict.COMPILE_ERROR,
    Status.RUN_FAILED: Verdict.RUNTIME_ERROR,
    Status.WRONG_ANSWER: Verdict.WRONG_ANSWER,
    Status.FORMAT_ERROR: Verdict.FORMAT_ERROR,
}


def _build_key(status: Status, verdict: Verdict | None) -> str:
    return status.value if verdict is _IMPLIED_VERDICTS.get(status) else f"{status}:{verdict}"


_PAIRS = (
    *((status, _IMPLIED_VERDICTS.get(status)) for status in Status),
    *((Status.RUN_FAILED, verdict) for verdict in LIMIT_VERDICTS),
    *((Status.COMPILE_FAILED, verdict) for verdict in (Verdict.RUNTIME_ERROR, *LIMIT_VERDICTS)),
)
_PAIR_BY_KEY = {_build_key(*pair): pair for pair in _PAIRS}


def status_key_of(summary: TaskSummary) -> str:
    return _build_key(summary.status, summary.verdict)


def status_of_key(key: str) -> Status:
    status, _ = _PAIR_BY_KEY[key]
    return status


def select_status_keys(names: Collection[str]) -> list[str]:
    """Return the keys of the tasks that have one of these statuses or verdicts.

    >>> select_status_keys(["pending", "time_limit"])
    ['pending', 'run_failed:time_limit', 'compile_failed:time_limit']
    """
    return [
        key
        for key, (status, verdict) in _PAIR_BY_KEY.items()
        if status in names or verdict in names
    ]


def count_by_status(counts_by_key: Mapping[str, int]) -> dict[Status, int]:
    totals: Counter[Status] = Counter()
    for key, number in counts_by_key.items():
        totals[status_of_key(key)] += number
    return dict(totals)


def count_by_display_status(counts_by_key: Mapping[str, int]) -> dict[str, int]:
    totals: Counter[str] = Counter()
    for key, number in counts_by_key.items():
        totals[display_status_of(*_PAIR_BY_KEY[key])] += number
    return dict(totals)
