"""Scores three replies with each of verl's reward managers, for a sound problem and for a broken one."""

import json
import sys
from functools import partial
from pathlib import Path

import numpy as np
import torch
import verl
from hydra import compose, initialize_config_dir
from transformers import AutoTokenizer
from verl.trainer.ppo.metric_utils import process_validation_metrics
from verl.trainer.ppo.reward import get_custom_reward_fn, load_reward_manager
from verl.workers.reward_manager import get_reward_manager_cls

from accord.grader import BrokenProblem

REPLIES = [
    "<think>Add them.</think>\n```python\nprint(sum(map(int, input().split())))\n```",
    "```python\nprint(3)\n```",
    "I do not know.",
]
SOUND = {"inputs": ["1 2", "2 2"], "outputs": ["3", "4"]}
BROKEN = {**SOUND, "solution": "print(0)"}


def build_batch(tokenizer, tests):
    prompts = tokenizer(["Add two numbers."] * len(REPLIES), return_tensors="pt")
    responses = tokenizer(REPLIES, return_tensors="pt", padding=True, padding_side="right")
    columns = {
        "data_source": "code",
        "reward_model": {"style": "rule", "ground_truth": json.dumps(tests)},
        "extra_info": {"index": 0},
    }
    return verl.DataProto.from_dict(
        tensors={
            "prompts": prompts.input_ids,
            "responses": responses.input_ids,
            "attention_mask": torch.cat([prompts.attention_mask, responses.attention_mask], 1),
        },
        non_tensors={name: np.array([v] * len(REPLIES), object) for name, v in columns.items()},
    )


def run_one_by_one(manager, batch):
    calls = (manager.run_single(batch[n : n + 1]) for n in range(len(batch)))
    return [manager.loop.run_until_complete(call) for call in calls]


def score_one_by_one(manager, batch):
    return [result["reward_score"] for result in run_one_by_one(manager, batch)]


def score_together(manager, batch):
    return manager(batch).sum(1).tolist()


def compute_validation_metrics(manager, batch):
    """Return what verl's trainers log, by data source. The trainers themselves need GPUs."""
    infos = [result["reward_extra_info"] for result in run_one_by_one(manager, batch)]
    columns = {key: [info[key] for info in infos] for key in infos[0]}
    sources = batch.non_tensor_batch["data_source"]
    return process_validation_metrics(sources, ["problem"] * len(batch), columns)


def try_scoring(score, batch):
    try:
        return score(batch)
    except BrokenProblem:
        return "raised"


def main() -> None:
    model, *settings = sys.argv[1:]
    tokenizer = AutoTokenizer.from_pretrained(model)
    with initialize_config_dir(f"{verl.__path__[0]}/trainer/config", version_base=None):
        config = compose("ppo_trainer", settings)
    default_manager = load_reward_manager(config, tokenizer)
    metrics = compute_validation_metrics(default_manager, build_batch(tokenizer, SOUND))
    scorers = {}
    for name in ("naive", "dapo", "rate_limited"):
        config.reward.reward_manager.name = name
        scorers[name] = partial(score_one_by_one, load_reward_manager(config, tokenizer))
    for name in ("naive", "batch", "prime"):
        manager = get_reward_manager_cls(name)(tokenizer, 0, get_custom_reward_fn(config))
        scorers[f"older {name}"] = partial(score_together, manager)
    results = {
        name: [try_scoring(score, build_batch(tokenizer, tests)) for tests in (SOUND, BROKEN)]
        for name, score in scorers.items()
    }
    Path("result.json").write_text(json.dumps([results, metrics]))


if __name__ == "__main__":
    main()
