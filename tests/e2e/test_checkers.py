"""The programs on the page of checks, run as they stand there."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.e2e.test_cli import accord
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
