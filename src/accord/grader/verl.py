"""The reward function for verl: ``reward.custom_reward_function.path=pkg://accord.grader.verl``."""

from __future__ import annotations

from typing import Any

from accord.grader.api import Grader
from accord.grader.memo import Memo
from accord.grader.metrics import compute_shares
from accord.grader.rewards import Reward

_SAMPLE_ARGUMENTS = ("data_source", "solution_str", "ground_truth", "extra_info")
_REWARD_MODEL_ARGUMENTS = ("reward_router_address", "reward_model_tokenizer")
_MAX_GRADERS = 16

_graders: Memo[Grader] = Memo(_MAX_GRADERS)


def compute_score(*args: Any, **keywords: Any) -> float | dict[str, Any] | list[dict[str, Any]]:
    """Grade replies for any of verl's reward managers. Raises what ``Grader.grade_batch`` raises.

    Most managers pass ``data_source``, ``solution_str``, ``ground_truth`` and ``extra_info``, and get a
    dictionary with ``score``, ``acc``, ``isolated``, ``time_limit``, ``error``, ``no_code``, ``skipped`` and
    ``reason``. The manager ``batch`` passes lists under the plural names, and gets a list. The manager
    ``prime`` passes the four by position, and gets only the score, because it would turn a dictionary into 0.

    Other keywords, from ``reward_kwargs``, are the arguments of ``Grader``. Each reply to a skipped problem
    gets 0, because verl needs a number.
    """
    keywords.update(zip(_SAMPLE_ARGUMENTS, args, strict=False))
    is_batch = "solution_strs" in keywords
    sources, replies, truths, infos = (
        keywords.pop(f"{name}s") if is_batch else [keywords.pop(name, None)]
        for name in _SAMPLE_ARGUMENTS
    )
    # These have the layout of verl's files, so that a path means the same here as in an audit.
    rows = [
        {"data_source": source, "reward_model": {"ground_truth": truth}, "extra_info": info}
        for source, truth, info in zip(sources, truths, infos, strict=True)
    ]
    options = {key: value for key, value in keywords.items() if key not in _REWARD_MODEL_ARGUMENTS}
    grader = _graders.get(repr(options), lambda: Grader(**options))
    scores = list(map(_describe, grader.grade_batch(rows, replies)))
    if is_batch:
        return scores
    return float(scores[0]["score"]) if args else scores[0]


def _describe(reward: Reward) -> dict[str, Any]:
    return {
        "score": reward.value or 0.0,
        "acc": float(reward.value == 1),
        "isolated": float(reward.isolated),
        **compute_shares([reward]),
        "reason": reward.reason,
    }
