"""Check what must hold of a platform's history, whatever harm came to it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

FINAL = {"success", "compile_failed", "run_failed", "failed", "cancelled"}


@dataclass
class History:
    """The tasks that were sent, the answers, and the programs that really ran."""

    acknowledged: dict[str, str] = field(default_factory=dict)
    """Idempotency key to the id that was answered with 201."""
    unsure: set[str] = field(default_factory=set)
    """Keys that were sent but never answered."""
    tasks: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The final state of every task, by id."""
    ledger: list[tuple[str, int]] = field(default_factory=list)
    """(task, replica) of each program that ran, written by the program itself."""
    reads: list[tuple[str, str]] = field(default_factory=list)
    """(task, status) as it was read while things happened, in order."""
    claims: list[tuple[str, int, str]] = field(default_factory=list)
    """(task, replica, executor) of each claim that a judicator stored."""
    taken: list[tuple[str, int]] = field(default_factory=list)
    """(task, replica) of each result that a judicator stored."""
    terms: list[tuple[int, str]] = field(default_factory=list)
    """(term, judicator) of each term that began."""

    def add(self, later: History) -> None:
        """Go on with what a later one tells of other tasks."""
        self.acknowledged |= later.acknowledged
        self.unsure |= later.unsure
        self.tasks |= later.tasks
        self.ledger += later.ledger
        self.reads += later.reads
        self.claims += later.claims
        self.taken += later.taken
        self.terms = sorted({*self.terms, *later.terms})  # each tells of all terms so far

    def read_again(self, now: Mapping[str, str]) -> None:
        """Go on with the statuses that all tasks have now: what was told before must still be so."""
        self.reads += [(id_, task["status"]) for id_, task in self.tasks.items()]
        self.tasks = {
            id_: {**task, "status": now[id_]} for id_, task in self.tasks.items() if id_ in now
        }


def violations(history: History) -> list[str]:
    """Everything that is wrong with it, in words; empty where nothing is."""
    runs = Counter(history.ledger)
    return [
        *_lost(history),
        *_failed(history),
        *_added_twice(history),
        *_ran_twice(runs),
        *_unknown_runs(history, runs),
        *_results_without_a_run(history, runs),
        *_changed_its_end(history),
        *_claimed_twice(history),
        *_taken_twice(history),
        *_two_leaders(history),
    ]


def _lost(history: History) -> list[str]:
    found = []
    for key, id_ in history.acknowledged.items():
        task = history.tasks.get(id_)
        if task is None:
            found.append(f"lost: {id_} (key {key}) was acknowledged and is not there")
        elif task["status"] not in FINAL:
            found.append(f"stuck: {id_} is still {task['status']}")
    return found


def _failed(history: History) -> list[str]:
    """Return the programs of the load cannot fail by themselves."""
    return [
        f"failed: {id_} ended as {task['status']}"
        for id_, task in history.tasks.items()
        if task["status"] in FINAL - {"success"}
    ]


def _added_twice(history: History) -> list[str]:
    known = set(history.acknowledged.values())
    extra = [id_ for id_ in history.tasks if id_ not in known]
    if len(extra) > len(history.unsure):
        return [
            f"added twice: {len(extra)} tasks that nobody was told of, {len(history.unsure)} unanswered"
        ]
    return []


def _ran_twice(runs: Counter[tuple[str, int]]) -> list[str]:
    return [
        f"ran twice: replica {n} of {id_} ran {count} times"
        for (id_, n), count in runs.items()
        if count > 1
    ]


def _unknown_runs(history: History, runs: Counter[tuple[str, int]]) -> list[str]:
    found = []
    for id_, number in runs:
        numbers = {r["number"] for r in history.tasks.get(id_, {}).get("replicas", [])}
        if number not in numbers:
            found.append(f"unnoticed: replica {number} of {id_} ran and is not on record")
    return found


def _results_without_a_run(history: History, runs: Counter[tuple[str, int]]) -> list[str]:
    found = []
    for id_, task in history.tasks.items():
        accepted = [r["number"] for r in task["replicas"] if r["outcome"] == "success"]
        chosen = [r["number"] for r in task["replicas"] if r["canonical"]]
        if task["status"] == "success" and (len(chosen) != 1 or chosen[0] not in accepted):
            found.append(f"wrong result: {id_} is a success by replicas {chosen}, of {accepted}")
        found += [
            f"invented: replica {n} of {id_} has a result and never ran"
            for n in accepted
            if (id_, n) not in runs
        ]
    return found


def _changed_its_end(history: History) -> list[str]:
    found: list[str] = []
    ends: dict[str, str] = {}
    for id_, status in [*history.reads, *((i, t["status"]) for i, t in history.tasks.items())]:
        end = ends.setdefault(id_, status) if status in FINAL else ends.get(id_, status)
        if end != status:
            found.append(f"changed: {id_} was read as {end} and later as {status}")
    return found


def _claimed_twice(history: History) -> list[str]:
    counted = Counter((id_, number) for id_, number, _ in history.claims)
    return [f"claimed twice: replica {n} of {id_}" for (id_, n), c in counted.items() if c > 1]


def _taken_twice(history: History) -> list[str]:
    counted = Counter(history.taken)
    return [
        f"taken twice: the result of replica {n} of {i}" for (i, n), c in counted.items() if c > 1
    ]


def _two_leaders(history: History) -> list[str]:
    leaders: dict[int, set[str]] = {}
    for term, name in history.terms:
        leaders.setdefault(term, set()).add(name)
    return [f"two leaders: {sorted(n)} in term {t}" for t, n in leaders.items() if len(n) > 1]
