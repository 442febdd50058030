"""Grading a program by test cases, and by the checkers on the page of checks as they stand there."""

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
"""As much of testlib as the example needs. It answers as the real one does."""


def judged(platform, folder: Path, program: str, *options: str, given: str, answer: str) -> str:
    """Return the status and what was wrong, as the command line tells them."""
    tests = folder / "tests"
    tests.mkdir(exist_ok=True)
    (tests / "1.in").write_text(given)
    (tests / "1.out").write_text(answer)
    submitted = ("submit", "-", "-l", "python", "--cases", str(tests), "--wait", *options)
    done = accord(platform, *submitted, stdin=program.encode(), COLUMNS="200")
    return " ".join((done.stdout + done.stderr).decode().split())


def test_a_program_of_ones_own_judges(platform, tmp_path):
    (tmp_path / "same_words.py").write_text(SAME_WORDS)
    how = ("--checker", str(tmp_path / "same_words.py"))
    cases = {"given": "", "answer": "a b"}
    assert "success 1 of 1" in judged(platform, tmp_path, "print('b a')", *how, **cases)
    assert "these are not the same 2 words" in judged(platform, tmp_path, "", *how, **cases)


@pytest.mark.parametrize("protocol", ["testlib", "kattis"])
def test_checkers_that_exist_already_judge(platform, tmp_path, protocol):
    folder = tmp_path / "sum"
    folder.mkdir()
    if protocol == "testlib":
        (folder / "checker.cpp").write_text(TESTLIB_CHECKER)
        (folder / "testlib.h").write_text(TESTLIB)
    else:
        (folder / "validator.py").write_text(VALIDATOR)
    how = ("--checker", str(folder), "--protocol", protocol)
    cases = {"given": "7", "answer": ""}
    assert "success 1 of 1" in judged(platform, tmp_path, "print(3, 4)", *how, **cases)
    said = {
        "testlib": "3 and 5 make 8, not 7",
        "kattis": "these are not two numbers that make 7",
    }
    assert said[protocol] in judged(platform, tmp_path, "print(3, 5)", *how, **cases)


def test_a_program_and_an_interactor_talk(platform, tmp_path):
    (tmp_path / "interactor.py").write_text(INTERACTOR)
    how = ("--interactor", str(tmp_path / "interactor.py"))
    cases = {"given": "7", "answer": "37"}
    assert "success 1 of 1" in judged(platform, tmp_path, GUESSING, *how, **cases)
    asking = "for _ in range(7): print(1, flush=True), input()"
    said = judged(platform, tmp_path, asking, *how, **cases)
    assert "wrong_answer 0 of 1" in said
    assert "the number was not found in 7 attempts" in said


def test_cases_of_a_folder_are_judged_and_shown_with_their_points(platform, tmp_path):
    for name, text in {"1.in": "1 2", "1.out": "3", "2.in": "2 2", "2.out": "5"}.items():
        (tmp_path / name).write_text(text)
    source = b"print(sum(map(int, input().split())))"
    submitted = ("submit", "-", "-l", "python", "--cases", str(tmp_path), "--wait")
    done = accord(platform, *submitted, stdin=source)
    assert b"wrong_answer 1 of 2 points" in done.stdout, done.stderr
    assert b"Line 1 differs: expected 5, got 4." in b" ".join(done.stdout.split())
    assert done.returncode == 1


def test_an_output_of_another_form_exits_1_and_says_where(platform):
    check = '{"type": "sequence", "pattern": "page(\\\\d+)"}'
    done = accord(platform, "run", "-", "-l", "bash", "--check", check, stdin=b"echo page1 page3")
    assert done.returncode == 1
    assert b"accord: format error: 2 is missing" in done.stderr


NUMBER = 120


WRONG = 115


def test_a_folder_with_many_tests_is_judged_and_the_failed_ones_come_first(
    platform, tmp_path: Path
) -> None:
    for number in range(NUMBER):
        (tmp_path / f"{number}.in").write_text(f"{number}\n")
        (tmp_path / f"{number}.ans").write_text("?" if number == WRONG else f"{number}\n")
    submitted = ("submit", "-", "-l", "bash", "--cases", str(tmp_path), "--wait")
    done = accord(platform, *submitted, stdin=b"cat", COLUMNS="200")
    said = done.stdout.decode()
    assert f"wrong_answer {NUMBER - 1} of {NUMBER} points" in said, done.stderr
    assert f"100 of {NUMBER} cases" in said
    with Client(platform.url) as client:
        task = client.get(said.split()[0])
        assert task.cases[0].name == str(WRONG)
        assert [case.name for case in client.cases(task.id)] == [str(n) for n in range(NUMBER)]
        assert [case.name for case in client.cases(task.id, failed=True)] == [str(WRONG)]
        assert client.file(task.id, f"cases/{NUMBER}/stdin") == b"%d\n" % (NUMBER - 1)
