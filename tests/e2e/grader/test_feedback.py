"""What a reward tells the model, and what a reply that tries to read the hidden tests gets."""

from __future__ import annotations

import re

import pytest

from accord.grader import GradedTest, Grader
from tests.e2e.grader.test_grader import grade
from tests.support.datasets import codeforces_problem
from tests.support.paths import ROOT

SECRET = "987"
PUBLIC = [{"input": "10000", "output": "20000"}, {"input": "20000", "output": "40000"}]
STDIN = {"public_tests": PUBLIC, "private_tests": [{"input": SECRET, "output": "1974"}]}
CALLS = {**STDIN, "fn_name": "f"}


@pytest.mark.parametrize("partial_credit", [False, True])
def test_a_public_test_shows_its_own_output_and_no_other(server, partial_credit):
    echoes = (
        "import sys\nn = input()\nprint('é', n, file=sys.stderr)\n"
        "print(20000 if n == '10000' else 'é' + n)"
    )

    reward = Grader(server.url, partial_credit=partial_credit).grade(STDIN, echoes)

    assert reward.feedback == (
        "A public test fails: wrong answer.\n\nInput:\n20000\n\nExpected output:\n40000\n\n"
        "Actual output:\né20000\n\nStandard error:\né 20000"
    )
    assert reward.tests[:2] == (GradedTest(0, "ok", 1), GradedTest(1, "wrong_answer", 0))
    assert len(reward.tests) == 2 + partial_credit


def test_a_public_tests_output_may_be_a_file(server):
    row = codeforces_problem([("1", "2"), (SECRET, "3")], input_mode="file")
    wrote, silent = grade(
        Grader(server.url), row, "open('output.txt', 'w').write(input())", "print(2)"
    )

    assert wrote.feedback.endswith("Actual output:\n1")
    assert silent.feedback.endswith("Actual output:")


@pytest.mark.parametrize("partial_credit", [False, True])
@pytest.mark.parametrize(("row", "ending"), [(STDIN, "print(f(int(input())))"), (CALLS, "")])
def test_a_reply_cannot_copy_a_hidden_input_into_its_feedback(server, row, ending, partial_credit):
    leaks = [
        "return n",
        "raise SyntaxError(n)",
        "raise SystemExit(str(n))",
        "__import__('os')._exit(n % 256)",
    ]
    replies = [f"def f(n):\n if n >= 10000: return 2 * n\n {leak}\n{ending}" for leak in leaks]

    for reward in grade(Grader(server.url, partial_credit=partial_credit), row, *replies):
        assert reward.feedback == f"A hidden test fails: {reward.status.replace('_', ' ')}."


def test_a_public_call_is_made_before_its_process_has_any_hidden_input(server):
    spy = (
        "import marshal, sys\ndef f(n):\n if n == 10000: return 2 * n\n"
        " request = sys._getframe(2).f_locals['request']\n"
        " return [marshal.loads(arguments) for arguments, _ in marshal.loads(request)]"
    )
    feedback = Grader(server.url).grade(CALLS, spy).feedback
    assert "f(20000) returned [[20000]], expected 40000." in feedback


@pytest.mark.requires("g++")
def test_a_compile_error_is_quoted(server):
    reward = Grader(server.url, language="cpp").grade(STDIN, "int main() { missing(); }")

    assert re.match(r"Compile error\. main.cpp:1:14: error: .missing", reward.reason)
    assert ("missing();" in reward.feedback, reward.tests) == (True, ())


def test_the_guides_loop_prints_what_it_shows(server, monkeypatch, capsys):
    guide = (ROOT / "docs/howto/training/rewards.md").read_text(encoding="utf-8")
    section = guide.partition("## Several turns")[2]
    code, output, *_ = re.findall(r"^```\w+\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    monkeypatch.setenv("ACCORD_URL", server.url)

    exec(code, {})  # noqa: S102 - our own guide

    assert capsys.readouterr().out == output
