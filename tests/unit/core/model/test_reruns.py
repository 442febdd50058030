"""A task counts as having survived a lost machine only if it ran again for that reason."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.model.replica import OUTCOME_LABELS, Outcome, Replica
from accord.core.model.reruns import find_survived_loss
from tests.support.builders import (
    NOW,
    make_finished_replica,
    make_replica,
    make_sent_replica,
    make_task,
)

LOST_AT = NOW + 10


def make_lost(outcome: Outcome = Outcome.NO_REPLY, **changes: Any) -> Replica:
    fields = {"executor_lost": True, "over_time": LOST_AT} | changes
    return make_finished_replica(0, outcome, **fields)


REPLACEMENT = make_sent_replica(1, ready_time=LOST_AT + 1, sent_time=LOST_AT + 2)


@pytest.mark.parametrize(
    "first",
    [
        make_lost(),
        make_lost(Outcome.DETACHED),
        make_lost(Outcome.SUCCESS, received_time=LOST_AT + 3),
    ],
    ids=["vanished", "restarted", "came back after the rerun began"],
)
def test_a_replacement_that_was_sent_counts(first: Replica) -> None:
    assert find_survived_loss(make_task(replicas=(first, REPLACEMENT))) == LOST_AT


OTHER_CAUSES = {
    "planned stop": (make_lost(Outcome.ABORTED, executor_lost=False), REPLACEMENT),
    "missed deadline": (make_lost(executor_lost=False), REPLACEMENT),
    "executor's error": (make_lost(Outcome.CLIENT_ERROR, executor_lost=False), REPLACEMENT),
    "not sent yet": (make_lost(), make_replica(1, ready_time=LOST_AT + 1)),
    "quorum": (make_lost(), make_sent_replica(1, ready_time=NOW, sent_time=LOST_AT + 2)),
    "came back in time": (make_lost(Outcome.SUCCESS, received_time=LOST_AT + 1), REPLACEMENT),
}


@pytest.mark.parametrize("cause", OTHER_CAUSES)
def test_other_replicas_do_not_count(cause: str) -> None:
    assert find_survived_loss(make_task(replicas=OTHER_CAUSES[cause])) is None


def test_every_outcome_has_plain_words() -> None:
    assert set(OUTCOME_LABELS) == set(Outcome)
