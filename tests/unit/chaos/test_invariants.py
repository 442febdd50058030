"""The invariant check detects each kind of violation in a hand-made history."""

from typing import Any

import pytest

from tests.support.chaos.invariants import History, find_violations


def replica(number=0, outcome="success", canonical=True) -> dict[str, Any]:
    return {"number": number, "outcome": outcome, "canonical": canonical}


def valid_history() -> History:
    lost_once = [replica(0, "no_reply", False), replica(1)]
    return History(
        acknowledged={"a": "A", "b": "B"},
        tasks={
            "A": {"status": "success", "replicas": [replica()]},
            "B": {"status": "success", "replicas": lost_once},
        },
        ledger=[("A", 0), ("B", 0), ("B", 1)],
        reads=[("A", "pending"), ("B", "running"), ("A", "success"), ("A", "success")],
        claims=[("A", 0, "e0"), ("B", 0, "e0"), ("B", 1, "e1")],
        stored_results=[("A", 0), ("B", 1)],
        terms=[(1, "j0"), (2, "j1"), (3, "j0")],
    )


def test_a_good_history_passes():
    assert find_violations(valid_history()) == []


def lose(h: History) -> None:
    del h.tasks["A"]
    h.ledger.remove(("A", 0))


def leave_stuck(h: History) -> None:
    h.tasks["A"] = {"status": "running", "replicas": [replica(0, None, False)]}


def fail(h: History) -> None:
    h.tasks["A"]["status"] = "run_failed"


def forget_later(h: History) -> None:
    h.update_statuses({"B": "success"})


def change_later(h: History) -> None:
    h.update_statuses({"A": "success", "B": "run_failed"})


def add_twice(h: History) -> None:
    h.tasks["C"] = {"status": "success", "replicas": [replica()]}
    h.ledger.append(("C", 0))


def run_twice(h: History) -> None:
    h.ledger.append(("B", 1))


def run_unnoticed(h: History) -> None:
    h.ledger.append(("A", 7))


def drop_from_ledger(h: History) -> None:
    h.ledger.remove(("A", 0))


def accept_two(h: History) -> None:
    h.tasks["B"]["replicas"] = [replica(0), replica(1)]


def succeed_without_result(h: History) -> None:
    h.tasks["A"]["replicas"] = [replica(0, "no_reply", False)]


def forget_the_end(h: History) -> None:
    h.reads.append(("A", "running"))


def change_the_end(h: History) -> None:
    h.reads.append(("B", "run_failed"))


def claim_twice(h: History) -> None:
    h.claims.append(("A", 0, "e1"))


def take_twice(h: History) -> None:
    h.stored_results.append(("B", 1))


def lead_together(h: History) -> None:
    h.terms.append((2, "j0"))


@pytest.mark.parametrize(
    ("spoil", "word"),
    [
        (lose, "lost"),
        (leave_stuck, "stuck"),
        (fail, "failed"),
        (forget_later, "lost"),
        (change_later, "changed"),
        (add_twice, "added twice"),
        (run_twice, "ran twice"),
        (run_unnoticed, "unnoticed"),
        (drop_from_ledger, "invented"),
        (accept_two, "wrong result"),
        (succeed_without_result, "wrong result"),
        (forget_the_end, "changed"),
        (change_the_end, "changed"),
        (claim_twice, "claimed twice"),
        (take_twice, "taken twice"),
        (lead_together, "two leaders"),
    ],
)
def test_each_violation_is_found(spoil, word):
    history = valid_history()
    spoil(history)
    assert any(violation.startswith(word) for violation in find_violations(history))


def test_late_result_beside_the_canonical_one_is_allowed():
    history = valid_history()
    history.tasks["B"]["replicas"] = [replica(0, canonical=False), replica(1)]
    assert find_violations(history) == []


def test_unacknowledged_submission_may_have_been_added_once():
    history = valid_history()
    add_twice(history)
    history.unacknowledged.add("c")
    assert find_violations(history) == []


def test_consecutive_histories_are_checked_as_one():
    history, later = valid_history(), valid_history()
    history.merge(History(acknowledged={"c": "C"}, terms=[*later.terms, (4, "j1")]))
    assert find_violations(history) == ["lost: C (key c) was acknowledged and is not there"]
    history.merge(
        History(tasks={"C": {"status": "success", "replicas": [replica()]}}, ledger=[("C", 0)])
    )
    history.update_statuses(dict.fromkeys("ABC", "success"))
    assert find_violations(history) == []
