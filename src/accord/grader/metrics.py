"""What TRL and verl log beside the rewards."""

from __future__ import annotations

from collections.abc import Sequence

from accord.grader.rewards import Reward

_STATUS_METRICS = ("time_limit", "no_code", "skipped")
_ERROR_METRIC = "error"
_ANSWERED_STATUSES = ("passed", "partial_score", "wrong_answer", "format_error")


def compute_shares(rewards: Sequence[Reward]) -> dict[str, float]:
    """Return the share of the replies for each metric.

    A share of 0 is included, because a trainer averages each metric only over the calls that report it.
    """
    counts = dict.fromkeys([*_STATUS_METRICS, _ERROR_METRIC], 0)
    for reward in rewards:
        if reward.status not in _ANSWERED_STATUSES:
            counts[reward.status if reward.status in _STATUS_METRICS else _ERROR_METRIC] += 1
    return {metric: count / max(len(rewards), 1) for metric, count in counts.items()}
