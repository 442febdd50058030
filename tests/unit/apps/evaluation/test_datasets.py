"""Reading problems and samples."""

from __future__ import annotations

import gzip
import json

import pytest

from accord.apps.evaluation.datasets import read_problems, read_samples
from accord.cli.errors import CliError

PROBLEM = {"task_id": "A/0", "prompt": "def f():\n", "entry_point": "f", "test": "check = print"}


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'{"task_id": "A/0", "completion": "x', "not JSON"),
        (b'"text"', "JSON object"),
        (b"\xff", "cannot be read"),
        (b'{"task_id": "A/9", "completion": ""}', "no problem A/9"),
        (b'{"task_id": "A/0", "text": ""}', "completion or a solution"),
        (b'{"task_id": "A/0", "completion": ["x"]}', "completion"),
        (b'{"completion": ""}', "task_id"),
    ],
)
def test_malformed_sample_is_reported_with_its_line(tmp_path, line, message):
    (tmp_path / "p").write_text(json.dumps(PROBLEM))
    (tmp_path / "s").write_bytes(b'{"task_id": "A/0", "completion": ""}\r\n\n' + line)
    with pytest.raises(CliError, match=f"s, line 3: .*{message}"):
        read_samples(tmp_path / "s", read_problems(tmp_path / "p"))


@pytest.mark.parametrize(
    ("problem", "message"),
    [
        (PROBLEM, "an earlier line"),
        ({**PROBLEM, "task_id": "A/1", "test": "assert ("}, "not valid Python"),
        ({**PROBLEM, "task_id": "A/1", "entry_point": "2 + f"}, "entry_point"),
        ({"task_id": 1, "test_list": ["assert 1"]}, "one data set"),
        ({"task_id": 1, "test_list": []}, "test_list"),
        ({"task_id": "A/0", "completion": ""}, "give the problems first"),
    ],
)
def test_malformed_problem_is_reported_with_its_line(tmp_path, problem, message):
    (tmp_path / "p").write_text(f"{json.dumps(PROBLEM)}\n{json.dumps(problem)}\n")
    with pytest.raises(CliError, match=f"p, line 2: .*{message}"):
        read_problems(tmp_path / "p")


def test_completion_follows_the_prompt_and_solution_replaces_it(tmp_path):
    (tmp_path / "p").write_bytes(gzip.compress(json.dumps([PROBLEM], indent=1).encode()))
    samples = [{"task_id": "A/0", "completion": " 1"}, {"task_id": "A/0", "solution": "f = 2"}]
    (tmp_path / "s").write_text("\n".join(map(json.dumps, samples)))
    loaded = read_samples(tmp_path / "s", read_problems(tmp_path / "p"))
    assert [(s.number, s.program) for s in loaded] == [(1, "def f():\n 1"), (2, "f = 2")]
