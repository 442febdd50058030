"""Checkers that award points. The problem: print a number up to the input, the larger the better."""

from __future__ import annotations

import json
from typing import Any

import pytest

from accord.grader import BrokenProblem, Grader
from tests.e2e.apps.evaluation.test_eval import evaluate
from tests.e2e.grader.test_grader import grade
from tests.support.command_line import accord

TESTLIB = """import sys
n, x = (float(open(path).read() or -1) for path in sys.argv[1:3])
is_valid = 0 < x <= n or x == 1000
print(f"points {x / n} Its ratio." if is_valid else "wrong answer Too large.", file=sys.stderr)
sys.exit(7 if is_valid else 1)
"""
KATTIS = """import sys
n, x = float(open(sys.argv[1]).read()), float(sys.stdin.read() or -1)
if not (0 < x <= n or x == 1000): sys.exit(43)
open(sys.argv[3] + "score.txt", "w").write(str(x / n))
sys.exit(42)
"""
REPLIES = ["print(input())", "print(1)", "print(8)", "print(0)"]
SCORES = [1, (1 / 4 + 1 / 16) / 2, (0 + 1 / 2) / 2, 0]
BEATS_THE_BEST = "print(1000)"


def make_row(protocol: str = "testlib") -> dict[str, Any]:
    source = {"testlib": TESTLIB, "kattis": KATTIS}[protocol]
    checker = {"type": "program", "language": "python", "source": source, "protocol": protocol}
    return {"inputs": ["16", "4"], "outputs": ["16", "4"], "checker": checker}


@pytest.mark.parametrize("protocol", ["testlib", "kattis"])
def test_partial_credit_is_the_mean_of_the_tests_scores(server, protocol):
    rewards = grade(Grader(server.url, partial_credit=True), make_row(protocol), *REPLIES)
    assert [reward.value for reward in rewards] == SCORES


def test_otherwise_only_full_marks_count_and_the_grader_says_so_once(server, caplog):
    rewards = grade(Grader(server.url), make_row(), *REPLIES[:2], "print(2)")

    assert [(r.value, r.status) for r in rewards] == [(1, "passed"), *[(0, "partial_score")] * 2]
    assert caplog.text.count("awards points") == 1


def test_a_solution_stands_in_for_expected_outputs_that_are_no_answers(server):
    row = {**make_row(), "outputs": ["99", "99"]}
    grader = Grader(server.url, partial_credit=True)

    with pytest.raises(BrokenProblem, match="add a solution"):
        grader.grade(row, REPLIES[0])
    assert grader.grade({**row, "solution": REPLIES[1]}, REPLIES[2]).value == SCORES[2]


def test_such_a_checker_may_fail_on_whatever_is_no_answer(server):
    row = {**make_row(), "outputs": ["best: 16", "best: 4"], "solution": REPLIES[1]}
    row["checker"]["source"] = TESTLIB.replace(" or -1", "")

    assert Grader(server.url, partial_credit=True).grade(row, REPLIES[2]).value == SCORES[2]


def test_a_score_above_1_makes_the_problem_broken(server):
    with pytest.raises(BrokenProblem, match="awards 250 points"):
        Grader(server.url).grade(make_row(), BEATS_THE_BEST)

    grader = Grader(server.url, skip_broken=True)
    rewards = grade(grader, make_row(), REPLIES[0], BEATS_THE_BEST, "")
    rewards.append(grader.grade(make_row(), REPLIES[0]))
    assert {reward.value for reward in rewards} == {None}


def test_an_evaluation_has_the_mean_score_and_counts_no_partial_one_as_a_pass(server, tmp_path):
    (path := tmp_path / "rollouts.json").write_text(
        json.dumps([{**make_row(), "responses": REPLIES}])
    )

    summary, lines = evaluate(server, [str(path)])

    assert (summary["pass@1"], summary["mean_score"]) == (0.25, sum(SCORES) / 4)
    assert [line["score"] for line in lines] == SCORES


def test_an_evaluation_has_no_score_if_one_is_above_1(server, tmp_path):
    (path := tmp_path / "rollouts.json").write_text(
        json.dumps([{**make_row(), "reply": BEATS_THE_BEST}])
    )
    process = accord(server, "eval", str(path))
    assert (process.returncode > 0, b"is broken" in process.stderr) == (True, True)
