"""How a grader's calls run on a real server, and what a trainer and the website see of them."""

from __future__ import annotations

import copy
import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from accord.grader import Grader
from tests.e2e.grader.test_grader import HALF_RIGHT, RIGHT, ROW


def test_equal_code_for_one_problem_runs_once_in_a_call(server):
    grader = Grader(server.url)
    rows = [{**ROW, "id": "a"}, {"tests": ["assert add(1, 2) == 3"], "id": "a"}] * 2
    replies = [f"Answer {n}:\n```python\n{HALF_RIGHT}\n```" for n in range(4)]
    rewards = grader.grade_batch([*rows, rows[0]], [*replies, RIGHT])
    assert [reward.value for reward in rewards] == [0, 1, 0, 1, 1]
    assert rewards[:2] == rewards[2:4]
    assert grader.grade(rows[0], replies[0]).task_id != rewards[0].task_id


def test_each_process_numbers_the_calls_of_its_copies_of_a_grader(server, client):
    grader = Grader(server.url, name="numbered")
    rewards = [grader.grade(ROW, RIGHT), copy.deepcopy(grader).grade(ROW, RIGHT)]
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        rewards.append(pool.submit(grader.grade, ROW, RIGHT).result())
    rewards.append(grader.grade_batch([ROW] * 2, [RIGHT] * 2)[0])
    tasks = [client.get(reward.task_id) for reward in rewards]
    assert [task.labels["call"] for task in tasks] == ["1", "2", "1", "3"]
    assert tasks[0].labels["process"] != tasks[2].labels["process"]
    names = [batch.name for batch in client.batches(label=["grader:numbered"])]
    assert names == ["numbered, call 3"]


@pytest.mark.parametrize("name", ["", "a\nb", "a" * 65])
def test_a_name_that_does_not_fit_into_a_label_is_refused(name):
    with pytest.raises(ValueError, match="name must have"):
        Grader("http://localhost", name=name)
