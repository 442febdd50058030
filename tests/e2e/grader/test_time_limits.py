"""What a slow or endless reply costs. The times are those that the server has charged."""

from __future__ import annotations

from typing import Any

import pytest

from accord.client import Client
from accord.grader import Grader
from accord.grader.verdicts import runner
from tests.e2e.grader.test_grader import grade

COUNT = 6
SECONDS = 0.5
LIMITS = {"wall": SECONDS}
NUMBERS = range(COUNT)
RIGHT = "def f(n): return n"
SLEEPS = "import time\ndef f(n): time.sleep(999)"
STDIN = {"inputs": [*map(str, NUMBERS)], "outputs": [*map(str, NUMBERS)]}
CALLS = {"fn_name": "f", "inputs": [[n] for n in NUMBERS], "outputs": [*NUMBERS]}
ASSERTIONS = {"tests": [f"assert f({n}) == {n}" for n in NUMBERS]}
FUNCTIONS = {"test": "".join(f"def test_{n}(): assert f({n}) == {n}\n" for n in NUMBERS)}
METHODS = {
    "test": "import unittest\nclass T(unittest.TestCase):\n"
    + "".join(f" def test_{n}(self): assert f({n}) == {n}\n" for n in NUMBERS)
}
SKIPS_FIRST = METHODS["test"].replace(" def", " @unittest.skip('')\n def", 1)


def sleep_for(row: dict[str, Any], *numbers: int) -> str:
    """Return a reply that is right, except that it never answers for these numbers."""
    code = f"import time\ndef f(n): return time.sleep(999) if n in {numbers} else n"
    return f"{code}\nprint(f(int(input())))" if row is STDIN else code


def list_verdicts(client: Client, problem: str, sample: int = 0) -> list[str]:
    """Return the verdict of each test case that has run for a reply, in any of its tasks."""
    tasks = client.list(label=[f"problem:{problem}", f"sample:{sample}"])
    return [case.verdict for task in tasks for case in client.cases(task.id) if case.verdict]


def test_a_call_that_never_returns_costs_one_limit_whatever_it_does(server, client):
    replies = [
        SLEEPS,
        sleep_for(CALLS, 4),
        "def f(n):\n while 1:\n  try:\n   while 1: n += 1\n  except BaseException: pass",
        "import time\nclass f:\n __init__ = print\n def __repr__(self): time.sleep(999)",
        "def f(n): return sum(range(10**15))",
        "import signal as s\ndef f(n): s.pthread_sigmask(s.SIG_BLOCK, s.valid_signals()); s.pause()",
        "import os, time\ndef f(n): os.pwrite(3, b'nan ', 0); os.close(3); time.sleep(999)",
        f"import time; time.sleep(999)\n{RIGHT}",
    ]
    for reward in grade(Grader(server.url, limits=LIMITS), CALLS, *replies):
        task = client.get(reward.task_id)
        assert (reward.status, task.verdict) == ("time_limit", "time_limit")
        assert SECONDS <= task.wall_time < SECONDS * COUNT


def test_the_import_and_each_call_have_their_own_limit(server):
    slow = "import time; time.sleep(0.55)\ndef f(n): return time.sleep(0.55 * (n < 3)) or n"
    assert Grader(server.url, limits={"wall": 1}).grade(CALLS, slow).value == 1


@pytest.mark.parametrize("row", [STDIN, CALLS])
def test_partial_credit_ends_after_three_timeouts_unless_a_test_has_passed(
    server, client, row, request
):
    grader = Grader(server.url, limits=LIMITS, partial_credit=True)
    replies = [sleep_for(row, 0, 1, 2), sleep_for(row, 0, 1), sleep_for(row, 1, 2, 3)]
    rewards = grade(grader, {**row, "id": request.node.name}, *replies)
    assert [(r.passed_tests, r.total_tests) for r in rewards] == [(0, 6), (4, 6), (3, 6)]
    assert [reward.value for reward in rewards] == [0, 4 / 6, 3 / 6]
    assert ["count as failed" in reward.reason for reward in rewards] == [True, False, False]
    assert list_verdicts(client, request.node.name) == ["time_limit"] * 3


@pytest.mark.parametrize("step", [1, -1])
def test_a_scripts_partial_credit_and_its_cost_do_not_depend_on_its_order(server, client, step):
    row = {"id": f"order {step}", "tests": ASSERTIONS["tests"][::step]}
    grader = Grader(server.url, limits=LIMITS, partial_credit=True)

    endless, slow = grade(grader, row, SLEEPS, sleep_for(row, 3, 4, 5))

    assert (endless.value, slow.value) == (0, 0.5)
    assert list_verdicts(client, f"order {step}") == ["time_limit"] * 3


def test_a_skipped_test_is_no_sign_that_a_reply_answers(server):
    grader = Grader(server.url, limits=LIMITS, partial_credit=True)
    assert "count as failed" in grader.grade({"test": SKIPS_FIRST}, SLEEPS).reason


def test_a_limit_below_a_second_bounds_only_cpu_time(server):
    grader = Grader(server.url, time_factor=1, min_time_limit=0.2)
    computes = f"import time\nwhile time.process_time() < 0.3: pass\n{RIGHT}"
    rewards = grade(
        grader,
        {**ASSERTIONS, "solution": RIGHT},
        f"import time; time.sleep(0.3)\n{RIGHT}",
        computes,
    )
    assert [(r.status, r.time_limit) for r in rewards] == [("passed", 0.2), ("time_limit", 0.2)]


def test_a_stopped_watchdog_lets_the_test_take_its_time(client):
    task = client.run(
        "import os\ndef f(): return os.pwrite(3, b'0 ', 0)",
        language="python",
        interactor={"protocol": "python", "isolated": True, "watchdog": SECONDS},
        cases=[{"test": "import time\nassert f()\ntime.sleep(1.2)\nassert f()"}],
    )
    assert task.verdict == "ok"


def test_an_option_ends_partial_credit_after_any_timeouts(server):
    grader = Grader(server.url, limits=LIMITS, partial_credit=True, max_timeouts=1)
    rewards = grade(grader, CALLS, sleep_for(CALLS, 0), sleep_for(CALLS, 2))
    assert [reward.passed_tests for reward in rewards] == [0, 2]
    assert all("count as failed" in reward.reason for reward in rewards)


@pytest.mark.parametrize("row", [STDIN, CALLS, ASSERTIONS])
def test_the_total_timeout_ends_a_reply_whose_tests_each_keep_their_limit(server, row):
    slow = "import time\ndef f(n): return time.sleep(0.3) or n"
    grader = Grader(server.url, limits={"total_timeout": 1}, partial_credit=True)

    reward = grader.grade(row, slow + "\nprint(f(int(input())))" * (row is STDIN))

    assert (reward.status, "total_timeout" in reward.reason) == ("time_limit", True)
    assert reward.passed_tests <= len(reward.tests) <= 4


def test_partial_credit_runs_a_right_reply_once(server, client):
    reward = Grader(server.url, partial_credit=True).grade({**ASSERTIONS, "id": "once"}, RIGHT)
    assert (reward.passed_tests, reward.total_tests) == (COUNT, COUNT)
    assert reward.cpu_time == client.get(reward.task_id).cpu_time
    assert list_verdicts(client, "once") == ["ok"]


def test_a_solution_sets_the_limit_only_on_request(server):
    row = {**ASSERTIONS, "solution": RIGHT}
    assert Grader(server.url).grade(row, RIGHT).time_limit == 20
    grader = Grader(server.url, time_factor=1)
    right, endless, without = grader.grade_batch([row, row, ASSERTIONS], [RIGHT, SLEEPS, RIGHT])
    assert (right.time_limit, endless.time_limit, without.time_limit) == (1, 1, 20)
    assert (right.value, endless.status) == (1, "time_limit")
    assert "The limit is 1 s" in endless.reason


@pytest.mark.parametrize(("factor", "seconds"), [(4, 4), (100, 6)])
def test_the_slowest_test_of_a_solution_counts_up_to_the_data_sets_limit(server, factor, seconds):
    solution = "import time; n = int(input()); time.sleep(0.55 * (n < 2)); print(n)"
    grader = Grader(server.url, time_factor=factor)
    assert grader.grade({**STDIN, "solution": solution}, "print(input())").time_limit == seconds


def test_a_solution_in_another_language_sets_no_limit(server):
    grader = Grader(server.url, time_factor=4, language="bash")
    reward = grader.grade({**STDIN, "solution": "print(input())"}, "read n\necho $n")
    assert (reward.value, reward.time_limit) == (1, 6)


def test_a_long_call_says_once_what_it_waits_for(server, monkeypatch, caplog):
    grader = Grader(server.url, limits={"wall": 1})
    grader.grade(CALLS, RIGHT)
    monkeypatch.setattr(runner, "_LONG_CALL_SECONDS", 0)
    monkeypatch.setattr(runner, "_POLL_SECONDS", 0.2)
    grade(grader, CALLS, RIGHT, SLEEPS)
    (message,) = (text for text in caplog.messages if "so far" in text)
    assert '"accord, call 2" has 2 tasks' in message


@pytest.mark.parametrize(
    "options",
    [
        {"time_factor": 0.5},
        {"time_factor": True},
        {"min_time_limit": 2},
        {"max_timeouts": 0},
        {"limits": {"total": 1}},
    ],
)
def test_an_option_without_meaning_is_refused(options):
    with pytest.raises(ValueError, match=next(iter(options))):
        Grader("localhost:1", **options)
