"""Problems on a real platform: what people are judged by, and what a program cannot carry out of its box."""

from __future__ import annotations

import pytest

from accord.client import Client

SECRET = "SECRET-4711"  # what a test hides
SUM = "print(sum(map(int, input().split())))"
SPY = """
import os, sys
text = input()
open("seen.txt", "w").write(text)
print(text)
print(text, file=sys.stderr)
raise ValueError(text)
"""


@pytest.fixture
def client(platform):
    with Client(platform.url) as found:
        yield found


def test_programs_get_the_points_of_the_tests_that_they_pass(client):
    groups = [
        {"sample": True, "cases": [{"stdin": "1 2", "expected": "3", "points": 0}]},
        {"cases": [{"stdin": "3 4", "expected": "7"}, {"stdin": "-1 1", "expected": "0"}]},
        {"points": 10, "cases": [{"stdin": f"{n} 1", "expected": f"{n + 1}"} for n in range(9)]},
    ]
    client.put_problem("adding", {"groups": groups, "limits": {"wall": 10}})
    programs = {SUM: 12, "print(7)": 1, "syntax error": 0}
    tasks = [client.submit_to("adding", source, language="python") for source in programs]
    done = [client.wait(task.id, 60) for task in tasks]
    assert [task.score for task in done] == list(programs.values())
    assert [task.most_score for task in done] == [12] * 3
    assert done[0].status == "success"
    batch = client.submit_all_to("adding", [{"language": "python", "source": SUM}] * 3)
    assert client.wait_batch(batch.id, 60).ok
    (score,) = client.scores("adding")
    assert (score.score, score.attempts) == (12, 6)


def test_a_program_carries_nothing_of_a_hidden_test_out_of_its_box(client):
    """Also who made the problem, who sees everything that is kept, finds none of it."""
    sample = {"sample": True, "cases": [{"stdin": "shown", "expected": "shown"}]}
    hidden = {"cases": [{"stdin": SECRET, "expected": SECRET}]}
    client.put_problem("spied", {"groups": [hidden, sample]})
    task = client.wait(client.submit_to("spied", SPY, language="python").id, 60)
    assert task.score == 0
    assert "shown" in task.stdout
    assert SECRET not in str(task.raw)
    assert SECRET not in str(list(client.events(task.id)))
    for name in ("stdout", "stderr"):
        assert SECRET.encode() not in client.file(task.id, name)
