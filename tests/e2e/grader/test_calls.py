"""How a grader's calls run on a real server, and what a trainer and the website see of them."""

from __future__ import annotations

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
