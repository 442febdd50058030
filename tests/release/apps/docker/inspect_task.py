"""Runs Inspect's agent in its Docker sandbox, with a right and a wrong scripted model.

It runs on Inspect's own Python, and writes what each model saw and scored to ``results.json``. Inspect uses
the ``compose.yaml`` of the working directory, or else generates one.
"""

import json
from pathlib import Path

import inspect_ai
from inspect_ai.agent import react
from inspect_ai.dataset import Sample
from inspect_ai.model import ModelOutput, get_model
from inspect_ai.scorer import CORRECT, INCORRECT, Score, accuracy, scorer
from inspect_ai.tool import bash
from inspect_ai.util import sandbox

MODEL = "mockllm/model"
OPERATORS = {"right": "+", "wrong": "*"}
SUMS = {"1 2": "3", "20 22": "42"}
BROKEN_PROGRAM = "echo $(($1 - $2))\n"


def make_model(operator):
    commands = [
        "pwd; id -u; echo $GREETING; cat add.sh; ls absent",
        "ip route | grep -c default",
        "echo reached > index.html; httpd -p 8080; wget -q -O - http://${SERVICE:-localhost}:8080",
        f"sed -i 's/ - / {operator} /' add.sh",
    ]

    def reply(messages, *_):
        step = sum(message.role == "assistant" for message in messages)
        if step < len(commands):
            return ModelOutput.for_tool_call(MODEL, "bash", {"command": commands[step]})
        return ModelOutput.for_tool_call(MODEL, "submit", {"answer": "done"})

    return get_model(MODEL, custom_outputs=reply, memoize=False)


@scorer(metrics=[accuracy()])
def run_program():
    async def score(state, target):
        result = await sandbox().exec(["sh", "add.sh", *state.input_text.split()])
        value = CORRECT if result.stdout.strip() == target.text else INCORRECT
        return Score(value=value, answer=await sandbox().read_file("add.sh"))

    return score


def evaluate(operator):
    samples = [
        Sample(input=terms, target=total, files={"add.sh": BROKEN_PROGRAM})
        for terms, total in SUMS.items()
    ]
    task = inspect_ai.Task(
        dataset=samples,
        solver=react(tools=[bash(timeout=60)]),
        scorer=run_program(),
        sandbox="docker",
    )
    (log,) = inspect_ai.eval(task, model=make_model(operator), display="plain")
    assert log.status == "success", log.error

    return [
        {
            "score": sample.scores["run_program"].value,
            "program": sample.scores["run_program"].answer,
            "outputs": [message.text for message in sample.messages if message.role == "tool"],
        }
        for sample in log.samples
    ]


if __name__ == "__main__":
    results = {name: evaluate(operator) for name, operator in OPERATORS.items()}
    Path("results.json").write_text(json.dumps(results))
