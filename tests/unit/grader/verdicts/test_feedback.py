"""What the user and the model are told about a failure."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from accord.grader.options import TaskOptions
from accord.grader.tasks.builder import TaskBuilder
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.excerpts import PublicTest
from accord.grader.verdicts.feedback import write_feedback, write_reason
from accord.grader.verdicts.runs import CaseRun, PublicFailure, Run, find_public_case, summarize_run
from tests.support.datasets import codeforces_problem
from tests.unit.grader.builders import (
    ASSERTIONS,
    STDIN,
    build_task,
    make_outcome,
    make_program,
    refer,
)

PUBLIC = [{"input": "100", "output": "200"}]
HIDDEN = [{"input": "7", "output": "14"}]
CONTEST = {"public_tests": PUBLIC, "private_tests": HIDDEN}
CALLS = {**CONTEST, "fn_name": "f"}
COMPILER_OUTPUT = "main.cpp: In function 'main':\nmain.cpp:1: warning: x\nmain.cpp:2: error: y\n"


def summarize(
    row: dict[str, Any], verdict: str = "wrong_answer", code: str = "pass", **line: Any
) -> Run:
    builder = TaskBuilder(ContentStore(refer), TaskOptions())
    return summarize_run(make_program(row, code), make_outcome(verdict, **line), builder)


@pytest.mark.parametrize(
    ("row", "is_public"),
    [
        (CONTEST, [True, False]),
        ({"public_test_cases": PUBLIC, "private_test_cases": HIDDEN}, [True, False]),
        ({"public_tests": [], "private_tests": PUBLIC + HIDDEN}, [False, False]),
        ({"tests": PUBLIC + HIDDEN}, [False, False]),
        (codeforces_problem([("100", "200"), ("7", "14")]), [True, False]),
        (codeforces_problem([("100", "200"), ("7", "14")], examples=None), [False, False]),
    ],
)
def test_only_a_test_that_its_row_marks_is_public_and_it_runs_first(row, is_public):
    found = [find_public_case(summarize(row, score=passed)) for passed in (0, 1)]
    assert found == [(0, PublicTest("100", "200")) if public else None for public in is_public]


@pytest.mark.parametrize("row", [CONTEST, CALLS, ASSERTIONS])
def test_a_hidden_test_gives_only_its_verdict(row):
    passed = int(row is CONTEST)
    run = summarize(
        row, "runtime_error", score=passed, feedback="secret", feedback_location="line 3"
    )

    assert write_feedback(run) == "A hidden test fails: runtime error."
    assert "secret" in write_reason(run)


def test_a_public_call_ends_before_a_hidden_input_is_sent():
    _, first, second = build_task(make_program(CALLS))["cases"][0]["test"].splitlines()
    assert ("range(0, 1)" in first, "range(1, 2)" in second) == (True, True)

    shown = summarize(CALLS, feedback="f(100) returned 1.", feedback_location="line 2")
    assert write_feedback(shown) == (
        "A public test fails: wrong answer.\n\n"
        "Input:\nf(100)\n\nExpected output:\n200\n\nActual output:\nf(100) returned 1."
    )
    assert (
        write_feedback(summarize(CALLS, feedback="secret")) == "A hidden test fails: wrong answer."
    )


@pytest.mark.parametrize(
    "line", [{"isolation": "none"}, {"labels": {"unisolated": "One program."}}]
)
def test_without_isolation_there_is_only_the_verdict(line):
    failed = summarize(CALLS, feedback="secret", feedback_location="line 2", **line)
    uncompiled = summarize(CONTEST, "compile_error", status="compile_failed", **line)

    assert failed.public_failure is None
    assert write_feedback(failed) == "Wrong answer."
    assert write_feedback(replace(uncompiled, compiler_output="secret")) == "Compile error."


def test_an_unsupported_result_gets_fixed_advice_and_is_not_blamed_on_a_hidden_test():
    run = summarize(CALLS, feedback="secret", test_isolation={"isolated": True, "unsupported": 1})

    assert write_feedback(run).startswith("A test cannot judge this program. Return plain data")
    assert "secret" not in write_feedback(run)


def test_the_compilers_messages_are_shown_and_its_first_error_is_the_reason():
    run = summarize(STDIN, "compile_error", status="compile_failed")
    run = replace(run, compiler_output=COMPILER_OUTPUT)

    assert write_reason(run) == "Compile error. main.cpp:2: error: y"
    assert write_feedback(run) == f"The program does not compile:\n{COMPILER_OUTPUT.strip()}"


def test_a_syntax_error_comes_from_the_code_and_never_from_its_run():
    real, forged = (
        summarize(STDIN, "runtime_error", code, error="SyntaxError: secret")
        for code in ("print(1", "raise SyntaxError(input())")
    )
    assert "SyntaxError in line 1: '(' was never closed\nprint(1" in write_feedback(real)
    assert write_feedback(forged) == "A hidden test fails: runtime error."


def test_the_reason_names_the_failed_input():
    run = summarize({"inputs": ["2 5\n", "1"], "outputs": ["7", "1"]}, score=1, feedback="Wrong.")
    assert write_reason(run) == "Wrong. Input: '2 5'"


def test_the_feedback_is_bounded():
    long = "x" * 100_000
    case = CaseRun(position=0, verdict="wrong_answer", score=0)
    failure = PublicFailure(test=PublicTest(long, long), case=case, output=long, errors=long)
    uncompiled = summarize(STDIN, "compile_error", status="compile_failed")

    for run in (
        replace(summarize(CONTEST), public_failure=failure),
        replace(uncompiled, compiler_output=long),
    ):
        assert len(write_feedback(run)) <= 5000


def test_a_syntax_error_has_the_line_in_the_reply_and_not_in_the_prompt():
    row = {
        "tests": "assert f() == 1",
        "prompt": "import math\n\n\ndef f():\n",
        "setup": "import os",
    }
    feedback = write_feedback(summarize(row, "runtime_error", "    if math:\n    return 1\n"))
    assert (
        "IndentationError in line 2: expected an indented block after 'if' statement on line 1"
        in feedback
    )


@pytest.mark.parametrize(
    ("passed", "expected"), [(0, "Oops."), (1, "A hidden test fails: runtime error.")]
)
def test_an_import_error_is_shown_only_before_any_test_has_run(passed, expected):
    row = {"tests": [{"test": "assert f(1)"}, {"test": "assert f(2)"}]}
    run = summarize(row, "runtime_error", score=passed, feedback="Oops.", feedback_check="load")
    assert write_feedback(run) == expected


@pytest.mark.parametrize(
    ("fields", "code", "expected"),
    [
        ({"entry_point": "add"}, "def plus(a): return 1", "The program does not define add."),
        ({"entry_point": "add"}, "    return 2", "A hidden test fails: runtime error."),
        ({"entry_point": "add"}, "def add(a): return 2", "A hidden test fails: runtime error."),
        ({"entry_point": "add"}, "def add(a): ...\nreturn 2", "line 2: 'return' outside function"),
        (
            {"entry_point": "Solution().add", "prompt": None},
            "class Solution:\n    def plus(self, a): ...",
            "The program does not define add.",
        ),
    ],
)
def test_what_the_code_alone_shows_is_named(fields, code, expected):
    row = {
        "test": "def check(f): assert f(1) == 1",
        "prompt": 'def add(a):\n    """Add."""\n',
    } | fields
    assert expected in write_feedback(summarize(row, "runtime_error", code))
