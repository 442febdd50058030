"""Whether an example submission's results are those that its package expects."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.apps.problems.authoring.packages.package import read_package
from accord.apps.problems.authoring.trials import Trial, TrialRun, assess
from accord.client import Verdict
from accord.client.model import Case
from tests.support.packages import case_files, write_files

LEGACY, CURRENT = "type: scoring\n", "problem_format_version: 2025-09\ntype: scoring\n"
VERDICTS: dict[str, Verdict] = {
    "A": "ok",
    "W": "wrong_answer",
    "T": "time_limit",
    "M": "memory_limit",
}


def make_run(results: str, overall: str = "", seconds: float = 0.1, **fields: Any) -> TrialRun:
    cases = [
        (name, Case(number=1, verdict=VERDICTS[code], cpu_time=seconds))
        for name, code in zip(("a/1", "b/1"), results, strict=False)
    ]
    verdict = VERDICTS[overall or results.lstrip("A")[:1] or "A"]
    return TrialRun(verdict, verdict, cases, max_score=100, **fields)


def try_example(
    root: Path, meta: str, name: str, run: TrialRun, margin: TrialRun | None = None, rules: str = ""
) -> Trial:
    files = {
        "problem.yaml": meta,
        f"submissions/{name}/x.py": "",
        **case_files("secret/a/1", "secret/b/1"),
    }
    if meta != LEGACY:
        files |= {f"data/secret/{group}/test_group.yaml": "max_score: 50" for group in "ab"}
    files |= {"submissions/submissions.yaml": rules} if rules else {}
    package = read_package(write_files(root, files))
    return assess(
        package.programs[0],
        run,
        margin_run=margin,
        time_limit=1,
        timing=package.timing,
        score_ranges=package.score_ranges,
    )


@pytest.mark.parametrize(
    ("meta", "directory", "run", "passed"),
    [
        (LEGACY, "accepted", make_run("AW"), False),
        (LEGACY, "accepted", make_run("AW", "A"), True),
        (LEGACY, "partially_accepted", make_run("AA", score=20), True),
        (LEGACY, "partially_accepted", make_run("WW"), False),
        (LEGACY, "wrong_answer", make_run("WT"), True),
        (LEGACY, "run_time_error", make_run("M"), True),
        (LEGACY, "slow", make_run("T"), True),
        (LEGACY, "rejected", TrialRun("compile_error", "it does not compile"), False),
        (CURRENT, "accepted", make_run("AW", "A"), False),
        (CURRENT, "wrong_answer", make_run("WT"), False),
        (CURRENT, "time_limit_exceeded", make_run("TW"), False),
        (CURRENT, "brute_force", make_run("AM"), True),
        (CURRENT, "rejected", make_run("AA"), False),
        (CURRENT, "accepted", make_run("AA", group_points={"secret/a": 51}), False),
    ],
)
def test_each_version_has_its_own_rules_for_a_directory(tmp_path, meta, directory, run, passed):
    assert try_example(tmp_path, meta, directory, run).passed is passed


@pytest.mark.parametrize(
    ("rules", "passed"),
    [
        ("wrong_answer: {permitted: [WA, TLE]}", True),
        ("wrong_answer/*: {permitted: [WA, TLE]}", False),
        ("wrong_answer: {permitted: [WA, TLE], secret/b: {required: [WA]}}", False),
        ("wrong_answer: {permitted: [WA, TLE], 'secret/{a,c}': {required: [WA]}}", True),
        ("wrong_answer: {permitted: [WA, TLE], score: [10, 30]}", True),
        ("wrong_answer: {permitted: [WA, TLE], score: 21}", False),
        ("wrong_answer: {permitted: [WA, TLE], secret/b: {score: 20}}", False),
    ],
)
def test_submissions_yaml_replaces_or_adds_rules(tmp_path, rules, passed):
    run = make_run("WT", score=20, group_points={"secret/a": 20, "secret/b": 0})
    assert try_example(tmp_path, CURRENT, "wrong_answer", run, rules=rules).passed is passed


@pytest.mark.parametrize(("meta", "passed"), [(LEGACY, True), (CURRENT, False)])
def test_a_slow_program_must_miss_the_limit_by_the_margin(tmp_path, meta, passed):
    trial = try_example(tmp_path, meta, "time_limit_exceeded", make_run("AT"), make_run("AA"))
    assert trial.passed is passed
    assert "too close to the time limit" in (trial.warning if passed else trial.actual)


def test_a_legacy_program_may_need_extra_time_for_its_verdict(tmp_path):
    trial = try_example(tmp_path, LEGACY, "wrong_answer", make_run("T"), make_run("W"))
    assert (trial.passed, trial.warning) == (
        True,
        "it gets the expected verdict only with extra time",
    )


@pytest.mark.parametrize(("seconds", "passed"), [(0.4, True), (0.6, False)])
def test_a_given_time_limit_must_leave_the_margin(tmp_path, seconds, passed):
    meta = CURRENT + "limits: {time_limit: 1}\n"
    assert try_example(tmp_path, meta, "accepted", make_run("AA", seconds=seconds)).passed is passed


def test_a_program_that_was_not_tried_gets_no_check_mark():
    assert Trial("a.kt", "accepted", "not tried", passed=True, was_tried=False).mark == "?"
