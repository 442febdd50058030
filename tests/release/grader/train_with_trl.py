"""Runs four steps of GRPO on the last layer of a small model, and writes TRL's metrics."""

import json
import sys
from pathlib import Path

import torch
from datasets import Dataset
from transformers import AutoModelForCausalLM
from trl import GRPOConfig, GRPOTrainer

from accord.grader import Grader

TESTS = {
    "add(a, b) that returns the sum of a and b": ["assert add(1, 2) == 3", "assert add(2, 5) == 7"],
    "square(x) that returns x times x": ["assert square(3) == 9", "assert square(4) == 16"],
    "is_even(n) that returns whether n is even": ["assert is_even(2)", "assert not is_even(3)"],
    "one() that returns 1": ["assert ("],  # a broken problem
}


def main() -> None:
    model = AutoModelForCausalLM.from_pretrained(sys.argv[1], dtype=torch.float32)
    model.requires_grad_(False)
    model.model.layers[-1].requires_grad_(True)

    rows = [
        {
            "prompt": [{"role": "user", "content": f"Write a Python function {text}."}],
            "tests": tests,
        }
        for text, tests in TESTS.items()
    ]

    config = GRPOConfig(
        output_dir="output",
        use_cpu=True,
        bf16=False,
        gradient_checkpointing=False,
        max_steps=len(rows),
        per_device_train_batch_size=8,
        num_generations=8,
        max_completion_length=64,
        logging_steps=1,
        log_completions=True,
        save_strategy="no",
        report_to="none",
    )

    dataset = Dataset.from_list(rows)
    grader = Grader(name="tests", skip_broken=True)
    trainer = GRPOTrainer(model, reward_funcs=grader, train_dataset=dataset, args=config)
    trainer.train()

    steps = [entry for entry in trainer.state.log_history if "reward" in entry]
    Path("result.json").write_text(json.dumps(steps))


if __name__ == "__main__":
    main()
