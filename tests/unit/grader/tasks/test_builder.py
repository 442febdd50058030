"""The task that judges a program."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, DEFAULT_MAX_LIMITS, MIB
from accord.grader.replies.extraction import Code
from accord.grader.tasks.kinds.base import Stage, make_unisolated
from tests.support.datasets import codeforces_problem
from tests.unit.grader.builders import ASSERTIONS, CALLS, STDIN, build_task, make_program


def test_the_output_limit_grows_with_the_largest_expected_output():
    size = 2 * DEFAULT_EXECUTE_LIMITS.output
    row = {"inputs": ["1", "2"], "outputs": ["1", "x" * size]}

    limit = build_task(make_program(row))["limits"]["output"]

    assert 2 * size < limit <= DEFAULT_MAX_LIMITS.output


@pytest.mark.parametrize("row", [STDIN, ASSERTIONS])
def test_the_users_limits_replace_those_of_the_data_set(row):
    limits = build_task(make_program(row), wall=1.5, memory=64 * MIB)["limits"]
    assert (limits["wall"], limits["memory"]) == (1.5, 64 * MIB)


def test_the_import_and_each_call_get_the_time_limit():
    task = build_task(make_program(CALLS), wall=2)
    assert (task["interactor"]["watchdog"], task["limits"]["wall"]) == (2, 6)


def test_a_solutions_limit_below_a_second_bounds_only_cpu_time():
    limits = build_task(make_program(STDIN, max_seconds=0.25))["limits"]
    assert (limits["cpu"], limits["wall"]) == (0.25, 1)


def test_only_partial_credit_goes_on_after_a_failure():
    whole = build_task(make_program(STDIN))
    apart = build_task(make_program(STDIN, stage=Stage.APART), max_timeouts=5)

    assert whole["stop_at_failure"]
    assert "stop_at_failure" not in apart
    assert (apart["max_initial_timeouts"], apart["max_timeouts"]) == (3, 5)


def test_assertions_run_together_or_each_by_itself():
    whole = build_task(make_program(ASSERTIONS))
    apart = build_task(make_program(ASSERTIONS, stage=Stage.APART))

    assert [case["test"] for case in whole["cases"]] == ["\n".join(ASSERTIONS["tests"])]
    assert [case["test"] for case in apart["cases"]] == ASSERTIONS["tests"]


@pytest.mark.parametrize(
    "row",
    [
        {"inputs": ["secret"], "outputs": ["secret"]},
        {"fn_name": "f", "inputs": [["secret"]], "outputs": ["secret"]},
        {"tests": ["assert f() == 'secret'"]},
    ],
)
def test_the_programs_files_have_no_test(row):
    assert "secret" not in repr(build_task(make_program(row))["source"])


def test_a_task_says_why_its_tests_are_not_isolated():
    task = build_task(make_program(ASSERTIONS, isolation=make_unisolated("It uses a mock.")))
    assert task["labels"]["unisolated"] == task["cases"][0]["unisolated"] == "It uses a mock."


def test_a_reply_without_code_fails_without_running():
    task = build_task(replace(make_program(STDIN), code=Code("Sorry.", refusal="No code.")))
    assert (task["execute"], "cases" in task) == ({"command": ["false"]}, False)


def test_a_problem_with_files_gives_the_input_and_collects_the_output():
    task = build_task(make_program(codeforces_problem([("1", "2")], input_mode="file")))

    assert task["cases"][0]["files"] == {"input.txt": "1"}
    assert (task["outputs"], task["expected"]["file"]) == (["output.txt"], "output.txt")


@pytest.mark.parametrize(
    ("row", "language", "is_cpp17"),
    [
        (codeforces_problem([("1", "2")]), "cpp", True),
        (codeforces_problem([("1", "2")]), "cpp@13", True),
        ({"tests": {**STDIN, "type": "stdin_stdout"}}, "cpp", True),
        (codeforces_problem([("1", "2")]), "c", False),
        (STDIN, "cpp", False),
    ],
)
def test_a_layouts_cpp_has_the_standard_of_its_own_harness(row, language, is_cpp17):
    command = build_task(make_program(row, language=language)).get("compile", {}).get("command", [])
    assert [word for word in command if "-std" in word] == ["-std=c++17"] * is_cpp17


@pytest.mark.parametrize("row", [STDIN, CALLS, ASSERTIONS])
def test_the_total_timeout_also_bounds_each_test_case_but_no_trial(row):
    task = build_task(make_program(row, total_seconds=2))
    assert (task["total_timeout"], task["limits"]["wall"]) == (2, 2)
    assert "total_timeout" not in build_task(make_program(row), total_timeout=2)


def test_the_total_timeout_also_bounds_a_call_that_runs_by_itself():
    program = make_program(CALLS, stage=Stage.APART, total_seconds=2)
    cases = build_task(program, total_timeout=2)["cases"]
    assert [case["limits"]["wall"] for case in cases] == [2, 2]


def test_a_program_with_its_tests_inside_gets_the_total_timeout_as_its_wall_limit():
    row = {"name": "f", "language": "js", "prompt": "function f() {", "tests": "f()"}
    task = build_task(make_program(row, total_seconds=2))
    assert ("total_timeout" in task, task["limits"]["wall"]) == (False, 2)


@pytest.mark.parametrize(
    ("assertions", "has_few_tasks", "is_uploaded"),
    [(50, False, True), (50, True, False), (999, True, True)],
)
def test_small_tests_are_uploaded_only_for_many_tasks(assertions, has_few_tasks, is_uploaded):
    row = {"tests": [f"assert f({n}) == 1" for n in range(assertions)]}
    task = build_task(make_program(row, has_few_tasks=has_few_tasks))
    assert ("sha256" in task["cases"]) is is_uploaded
