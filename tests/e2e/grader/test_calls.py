"""How a grader's calls run on a real server, and what a trainer and the website see of them."""

from __future__ import annotations

import copy
import html
import multiprocessing
import re
from concurrent.futures import ProcessPoolExecutor
from typing import Any

import httpx
import pytest

from accord.client import Client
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


@pytest.mark.parametrize(
    "option", ["partial_credit", "skip_broken", "allow_unisolated", "starts_in_reasoning"]
)
def test_a_string_does_not_switch_an_option_on(option):
    options: dict[str, Any] = {option: "false"}
    with pytest.raises(TypeError, match=f"{option} must be True or False, without quotes"):
        Grader("http://localhost", **options)


def read_page(server, path: str) -> str:
    page = httpx.get(server.url + path).raise_for_status().text
    return " ".join(html.unescape(re.sub("<.*?>", " ", page)).split())


def test_the_page_of_a_call_agrees_with_its_rewards(server, client):
    first, second = {**ROW, "id": "first"}, {**ROW, "id": "second"}
    rows: list[Any] = [first, second, first, first, first, first, {"tests": ["assert ("]}]
    replies = [RIGHT, RIGHT, HALF_RIGHT, HALF_RIGHT, RIGHT, "No idea.", RIGHT]
    rewards = Grader(server.url, name="on-page", skip_broken=True).grade_batch(rows, replies)
    assert [reward.value for reward in rewards] == [1, 1, 0, 0, 1, 0, None]
    page = read_page(server, f"/batches/{client.get(rewards[0].task_id).batch}")
    assert "Passed all tests 50.0% 3 of 6 replies Not counted 1 reply" in page
    assert "Wrong answer 2 No code 1" in page
    assert f"first 2 of 5 {rewards[2].reason} Wrong answer: replies 2 = 3" in page
    assert "No code: reply 5 Passed: replies 0 = 4 second 1 of 1" in page
    assert f"{rewards[6].reason} Skipped: reply 6" in page
    assert "on-page" not in read_page(server, "/evaluations")


def test_no_page_offers_to_retry_a_wrong_reply_or_an_empty_program(server, client):
    rows = [{"tests": [f"assert add({n}, 5) == {n + 5}"], "id": "unretried"} for n in (71, 72)]
    Grader(server.url).grade_batch(rows, [HALF_RIGHT] * 2)
    tasks = {task.batch: task.id for task in client.list(label=["problem:unretried"])}
    assert len(tasks) == 2
    for batch_id, task_id in tasks.items():
        for path in (f"/batches/{batch_id}", f"/tasks?batch={batch_id}", f"/tasks/{task_id}"):
            assert not re.search(r"\bRetry\b|with failed tasks", read_page(server, path))


def test_a_resubmitted_reply_counts_once_on_the_page_of_its_call(server, client, monkeypatch):
    grader = Grader(server.url, name="resubmitted")
    grader.grade(ROW, "")  # tries the problem
    read_results = Client.batch_results
    monkeypatch.setattr(
        Client, "batch_results", lambda *args, **options: list(read_results(*args, **options))[:1]
    )
    grader.grade_batch([ROW] * 3, [HALF_RIGHT, RIGHT, RIGHT])
    later, first = client.batches(label=["grader:resubmitted"])
    assert re.search("in 2 runs.*2 of 3 replies", read_page(server, f"/batches/{first.id}"))
    assert httpx.get(f"{server.url}/batches/{later.id}").headers["Location"].endswith(first.id)


def test_the_batch_for_partial_credit_has_the_reason_of_each_reply(server, client):
    row = {"id": "add", "tests": ["assert add(1, 1) == 2", "assert add(1, 2) == 3"]}
    replies = [f"def add(a, b):\n    return {value}" for value in (3, 4, 3)]
    Grader(server.url, name="staged", partial_credit=True).grade_batch([row] * 3, replies)
    stage, _ = client.batches(label=["grader:staged"])
    page = read_page(server, f"/batches/{stage.id}")
    assert "returned 3, expected 2. Wrong answer: replies 0 = 2" in page
    assert "returned 4, expected 2. Wrong answer: reply 1" in page
