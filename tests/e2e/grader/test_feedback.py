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


@pytest.mark.parametrize("partial_credit", [False, True])
@pytest.mark.parametrize(
    "row",
    [
        {"tests": [f"assert f({SECRET}) == 1974", "assert f(1) == 2"]},
        {"tests": f"from solution import f\ndef test_f(): assert f({SECRET}) == 1974"},
        {"fn_name": "f", "inputs": [[987], [1]], "outputs": [1974, 2]},
    ],
    ids=["assertions", "test function", "calls"],
)
def test_an_error_at_the_first_import_is_shown(server, row, partial_credit):
    misnamed, unloadable, late = grade(
        Grader(server.url, partial_credit=partial_credit),
        row,
        "def g(n): return 2 * n",
        "def f(n): return 2 * n\nraise KeyError('early')",
        "def f(n): raise NameError(n)",
    )

    assert misnamed.feedback == "The program does not define f."
    assert unloadable.feedback == "Importing the program raised KeyError: 'early'."
    assert late.feedback == "A hidden test fails: runtime error."


def test_an_import_after_a_call_is_not_shown(server):
    test = f"import solution\nsolution.f({SECRET})\nimport solution.part\nassert solution.f(1) == 2"
    reply = (
        "import sys\nclass Finder:\n def find_spec(*_): raise ImportError(seen)\n__path__ = []\n"
        "def f(n):\n global seen\n seen = n\n sys.meta_path.insert(0, Finder())"
    )
    reward = Grader(server.url).grade({"tests": test}, reply)
    assert (SECRET in reward.reason, SECRET in reward.feedback) == (True, False)


@pytest.mark.parametrize("partial_credit", [False, True])
@pytest.mark.parametrize(
    "private", [[f"assert f({SECRET}) == 1974"], f"assert f({SECRET}) == 1974\nassert f(0) == 0"]
)
def test_only_public_assertions_are_shown(server, private, partial_credit):
    row = {"public_tests": ["assert f(10000) == 20000"], "private_tests": private}
    right, public, hidden = grade(
        Grader(server.url, partial_credit=partial_credit),
        row,
        "def f(n): return 2 * n",
        "def f(n): return n",
        "def f(n): return 20000",
    )

    assert right.value == 1
    assert (
        public.feedback
        == "A public test fails: wrong answer.\n\nf(10000) returned 10000, expected 20000."
    )
    assert hidden.feedback == "A hidden test fails: wrong answer."


def test_a_public_test_shows_where_long_outputs_differ_or_what_its_checker_says(server):
    long = {"input": "", "output": " ".join(map(str, range(900)))}
    row = {"public_tests": [long], "private_tests": [long | {"input": SECRET}]}
    reply = "print(*('oops' if n == 800 else n for n in range(900)))"
    checker = (
        "import sys\nif open(sys.argv[2]).read().split() != open(sys.argv[3]).read().split():\n"
        " print('Count on.'); sys.exit(1)"
    )

    grader = Grader(server.url)
    assert re.search(r"First difference:\n.*800.*oops", grader.grade(row, reply).feedback)
    assert grader.grade(row | {"checker": checker}, reply).feedback.endswith(
        "The checker says:\nCount on."
    )
