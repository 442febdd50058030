"""Grading with test cases, and with the example checkers exactly as the docs show them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from accord.client import Client
from tests.support.command_line import accord
from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/checks.md"
SAME_WORDS, VALIDATOR, INTERACTOR, GUESSING = re.findall(
    r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL
)
(TESTLIB_CHECKER,) = re.findall(r"```cpp\n(.*?)```", PAGE.read_text(), re.DOTALL)

TESTLIB = r"""
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
enum { _ok, _wa };
struct Stream {
    FILE* file;
    int readInt() {
        int found;
        if (fscanf(file, "%d", &found) == 1) return found;
        fprintf(stderr, "wrong output format Expected integer\n");
        exit(2);
    }
} inf, ouf, ans;
void registerTestlibCmd(int, char* argv[]) {
    inf.file = fopen(argv[1], "r"), ouf.file = fopen(argv[2], "r"), ans.file = fopen(argv[3], "r");
}
void quitf(int code, const char* format, ...) {
    va_list words;
    va_start(words, format);
    fprintf(stderr, code ? "wrong answer " : "ok ");
    vfprintf(stderr, format, words);
    exit(code);
}
"""
"""The part of testlib that the example needs. It behaves like the real one."""


def grade(server, directory: Path, program: str, *options: str, given: str, expected: str) -> str:
    """Grade a program on one test case. Return the status and feedback that the CLI prints."""
    tests = directory / "tests"
    tests.mkdir(exist_ok=True)
    (tests / "1.in").write_text(given)
    (tests / "1.out").write_text(expected)
    submitted = ("submit", "-", "-l", "python", "--cases", str(tests), "--wait", *options)
    result = accord(server, *submitted, stdin=program.encode(), COLUMNS="200")
    return " ".join((result.stdout + result.stderr).decode().split())


def test_custom_checker_decides_the_verdict(server, tmp_path):
    (tmp_path / "same_words.py").write_text(SAME_WORDS)
    options = ("--checker", str(tmp_path / "same_words.py"))
    cases = {"given": "", "expected": "a b"}
    assert "success 1 of 1" in grade(server, tmp_path, "print('b a')", *options, **cases)
    assert "these are not the same 2 words" in grade(server, tmp_path, "", *options, **cases)


@pytest.mark.parametrize(
    "protocol", [pytest.param("testlib", marks=pytest.mark.requires("g++")), "kattis"]
)
def test_testlib_and_kattis_checkers_work(server, tmp_path, protocol):
    directory = tmp_path / "sum"
    directory.mkdir()
    if protocol == "testlib":
        (directory / "checker.cpp").write_text(TESTLIB_CHECKER)
        (directory / "testlib.h").write_text(TESTLIB)
    else:
        (directory / "validator.py").write_text(VALIDATOR)
    options = ("--checker", str(directory), "--set", f"expected.protocol={protocol}")
    cases = {"given": "7", "expected": ""}
    assert "success 1 of 1" in grade(server, tmp_path, "print(3, 4)", *options, **cases)
    feedback = {
        "testlib": "3 and 5 make 8, not 7",
        "kattis": "these are not two numbers that make 7",
    }
    assert feedback[protocol] in grade(server, tmp_path, "print(3, 5)", *options, **cases)


def test_program_communicates_with_interactor(server, tmp_path):
    (tmp_path / "interactor.py").write_text(INTERACTOR)
    options = ("--interactor", str(tmp_path / "interactor.py"))
    cases = {"given": "7", "expected": "37"}
    assert "success 1 of 1" in grade(server, tmp_path, GUESSING, *options, **cases)
    querying_program = "for _ in range(7): print(1, flush=True), input()"
    output = grade(server, tmp_path, querying_program, *options, **cases)
    assert "wrong_answer 0 of 1" in output
    assert "the number was not found in 7 attempts" in output


def test_cases_from_a_directory_are_graded_with_points(server, tmp_path):
    for name, text in {"1.in": "1 2", "1.out": "3", "2.in": "2 2", "2.out": "5"}.items():
        (tmp_path / name).write_text(text)
    source = b"print(sum(map(int, input().split())))"
    submitted = ("submit", "-", "-l", "python", "--cases", str(tmp_path), "--wait")
    result = accord(server, *submitted, stdin=source)
    assert b"wrong_answer 1 of 2 points" in result.stdout, result.stderr
    assert b"Line 1 differs: expected 5, got 4." in b" ".join(result.stdout.split())
    assert result.returncode == 1


def test_format_error_exits_1_and_names_the_position(server):
    check = '{"type": "sequence", "pattern": "page(\\\\d+)"}'
    result = accord(
        server, "run", "-", "-l", "bash", "--set", f"check={check}", stdin=b"echo page1 page3"
    )
    assert result.returncode == 1
    assert b"accord: format error: 2 is missing" in result.stderr


CASE_COUNT = 120


FAILING_CASE = 115


def test_many_cases_are_graded_and_failures_listed_first(server, tmp_path: Path) -> None:
    for number in range(CASE_COUNT):
        (tmp_path / f"{number}.in").write_text(f"{number}\n")
        (tmp_path / f"{number}.ans").write_text("?" if number == FAILING_CASE else f"{number}\n")
    submitted = ("submit", "-", "-l", "bash", "--cases", str(tmp_path), "--wait")
    result = accord(server, *submitted, stdin=b"cat", COLUMNS="200")
    output = result.stdout.decode()
    assert f"wrong_answer {CASE_COUNT - 1} of {CASE_COUNT} points" in output, result.stderr
    assert f"100 of {CASE_COUNT} cases" in output
    with Client(server.url) as client:
        task = client.get(output.split()[0])
        assert task.cases[0].name == str(FAILING_CASE)
        assert [case.name for case in client.cases(task.id)] == [str(n) for n in range(CASE_COUNT)]
        assert [case.name for case in client.cases(task.id, failed=True)] == [str(FAILING_CASE)]
        assert client.file(task.id, f"cases/{CASE_COUNT}/stdin") == b"%d\n" % (CASE_COUNT - 1)


def test_a_test_case_can_expect_an_exit_code(client):
    def run(*cases):
        return client.run("echo usage; eval $1", language="bash", cases=list(cases))

    right = {"args": ["exit 1"], "expected": "usage", "exit_code": 1}
    task = run(right)
    assert (task.status, task.exit_code, task.cases[0].exit_code) == ("success", 0, 1)

    task = run(
        right,
        right | {"exit_code": 0},
        right | {"exit_code": 2},
        right | {"args": ["exit 0"]},
        right | {"expected": "other"},
        right | {"args": ["kill -HUP $$"]},
    )
    verdicts = ["ok", *["runtime_error"] * 2, *["wrong_answer"] * 2, "runtime_error"]
    assert [case.verdict for case in task.cases] == verdicts
    assert task.cases[3].feedback.message == "The exit code differs: expected 1, got 0."
