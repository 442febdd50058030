"""Check the invariants that a cluster's history must satisfy under any fault."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec

FINAL_STATUSES = {"success", "compile_failed", "run_failed", "failed", "cancelled"}


class Violation(Exception):
    """A fault's own check has failed."""


class History(msgspec.Struct):
    """The submissions, responses and actual program runs that were observed."""

    acknowledged: dict[str, str] = msgspec.field(default_factory=dict)
    """The task ID that a 201 response returned, by idempotency key."""
    unacknowledged: set[str] = msgspec.field(default_factory=set)
    """Idempotency keys that were sent but got no response."""
    tasks: dict[str, dict[str, Any]] = msgspec.field(default_factory=dict)
    """The final state of every task, by id."""
    ledger: list[tuple[str, int]] = msgspec.field(default_factory=list)
    """(task, replica) of each program that ran, written by the program itself."""
    reads: list[tuple[str, str]] = msgspec.field(default_factory=list)
    """(task, status) of each read during the run, in order."""
    claims: list[tuple[str, int, str]] = msgspec.field(default_factory=list)
    """(task, replica, executor) of each claim that a judicator stored."""
    stored_results: list[tuple[str, int]] = msgspec.field(default_factory=list)
    """(task, replica) of each result that a judicator stored."""
    terms: list[tuple[int, str]] = msgspec.field(default_factory=list)
    """(term, judicator) of each term that began."""

    def merge(self, later: History) -> None:
        """Add a later history, which covers other tasks."""
        self.acknowledged |= later.acknowledged
        self.unacknowledged |= later.unacknowledged
        self.tasks |= later.tasks
        self.ledger += later.ledger
        self.reads += later.reads
        self.claims += later.claims
        self.stored_results += later.stored_results
        self.terms = sorted({*self.terms, *later.terms})  # each history lists all terms so far

    def update_statuses(self, statuses: Mapping[str, str]) -> None:
        """Record the tasks' current statuses, keeping the previous ones as reads to compare with."""
        self.reads += [(task_id, task["status"]) for task_id, task in self.tasks.items()]
        self.tasks = {
            task_id: {**task, "status": statuses[task_id]}
            for task_id, task in self.tasks.items()
            if task_id in statuses
        }


def find_violations(history: History) -> list[str]:
    """Return a description of each violated invariant."""
    runs = Counter(history.ledger)
    return [
        *_find_lost_tasks(history),
        *_find_failed_tasks(history),
        *_find_duplicate_tasks(history),
        *_find_duplicate_runs(runs),
        *_find_unrecorded_runs(history, runs),
        *_find_invalid_results(history, runs),
        *_find_changed_statuses(history),
        *_find_duplicate_claims(history),
        *_find_duplicate_results(history),
        *_find_split_brain(history),
    ]


def _find_lost_tasks(history: History) -> list[str]:
    messages = []
    for key, task_id in history.acknowledged.items():
        task = history.tasks.get(task_id)
        if task is None:
            messages.append(f"lost: {task_id} (key {key}) was acknowledged and is not there")
        elif task["status"] not in FINAL_STATUSES:
            messages.append(f"stuck: {task_id} is still {task['status']}")
    return messages


def _find_failed_tasks(history: History) -> list[str]:
    """The workload's programs always succeed, so any other final status is a violation."""
    return [
        f"failed: {task_id} ended as {task['status']}"
        for task_id, task in history.tasks.items()
        if task["status"] in FINAL_STATUSES - {"success"}
    ]


def _find_duplicate_tasks(history: History) -> list[str]:
    acknowledged = set(history.acknowledged.values())
    extra = [task_id for task_id in history.tasks if task_id not in acknowledged]
    if len(extra) > len(history.unacknowledged):
        return [
            f"added twice: {len(extra)} tasks that nobody was told of, "
            f"{len(history.unacknowledged)} unanswered"
        ]
    return []


def _find_duplicate_runs(runs: Counter[tuple[str, int]]) -> list[str]:
    return [
        f"ran twice: replica {n} of {task_id} ran {count} times"
        for (task_id, n), count in runs.items()
        if count > 1
    ]


def _find_unrecorded_runs(history: History, runs: Counter[tuple[str, int]]) -> list[str]:
    messages = []
    for task_id, number in runs:
        numbers = {r["number"] for r in history.tasks.get(task_id, {}).get("replicas", [])}
        if number not in numbers:
            messages.append(f"unnoticed: replica {number} of {task_id} ran and is not on record")
    return messages


def _find_invalid_results(history: History, runs: Counter[tuple[str, int]]) -> list[str]:
    messages = []
    for task_id, task in history.tasks.items():
        accepted = [r["number"] for r in task["replicas"] if r["outcome"] == "success"]
        canonical = [r["number"] for r in task["replicas"] if r["canonical"]]
        if task["status"] == "success" and (len(canonical) != 1 or canonical[0] not in accepted):
            messages.append(
                f"wrong result: {task_id} is a success by replicas {canonical}, of {accepted}"
            )
        messages += [
            f"invented: replica {n} of {task_id} has a result and never ran"
            for n in accepted
            if (task_id, n) not in runs
        ]
    return messages


def _find_changed_statuses(history: History) -> list[str]:
    messages: list[str] = []
    final_statuses: dict[str, str] = {}
    for task_id, status in [*history.reads, *((i, t["status"]) for i, t in history.tasks.items())]:
        expected = (
            final_statuses.setdefault(task_id, status)
            if status in FINAL_STATUSES
            else final_statuses.get(task_id, status)
        )
        if expected != status:
            messages.append(f"changed: {task_id} was read as {expected} and later as {status}")
    return messages


def _find_duplicate_claims(history: History) -> list[str]:
    counts = Counter((task_id, number) for task_id, number, _ in history.claims)
    return [
        f"claimed twice: replica {n} of {task_id}" for (task_id, n), c in counts.items() if c > 1
    ]


def _find_duplicate_results(history: History) -> list[str]:
    counts = Counter(history.stored_results)
    return [
        f"taken twice: the result of replica {n} of {i}" for (i, n), c in counts.items() if c > 1
    ]


def _find_split_brain(history: History) -> list[str]:
    leaders: dict[int, set[str]] = {}
    for term, name in history.terms:
        leaders.setdefault(term, set()).add(name)
    return [f"two leaders: {sorted(n)} in term {t}" for t, n in leaders.items() if len(n) > 1]
