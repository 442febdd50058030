"""Checkers by the protocols of published data sets. The problem: print two positive numbers with a sum."""

from __future__ import annotations

from typing import Any

import pytest

from accord.grader import Grader

TESTS = {"inputs": ["10\r\n", "7\r\n"], "outputs": ["1 9\r\n", "1 6\r\n"]}
REPLIES = [
    "print(2, int(input()) - 2)",
    "print(2, 8)",
    "print('2 5' if int(input()) == 7 else '?')",
    "print(0, 0)",
]
"""A right reply, two that pass one test, of which the second crashes the checker, and a wrong one."""
IS_RIGHT = """import sys
given, output = (open(path).read() for path in {paths})
a, b = map(int, output.split())
is_right = min(a, b) > 0 and a + b == int(given)
"""
OWN = IS_RIGHT.format(paths="sys.argv[1:3]")
OPEN_R1 = IS_RIGHT.format(paths="sys.argv[1::2]")
SCALEBOX = IS_RIGHT.format(paths="('stdin.txt', 'answer.txt')")
CPP = """#include <fstream>
int main() {
    int sum, a = 0, b = 0;
    std::ifstream("stdin.txt") >> sum;
    std::ifstream("answer.txt") >> a >> b;
    return !(a > 0 && b > 0 && a + b == sum);
}
"""


def grade(url: str, row: dict[str, Any], *replies: str, **options: Any) -> list[Any]:
    return Grader(url, **options).grade_batch([TESTS | row] * len(replies), replies)


@pytest.mark.parametrize(
    "row",
    [
        {"checker": f"{OWN}sys.exit(not is_right)"},
        {"checker": f"{OWN}assert is_right"},
        {"generated_checker": f"{OPEN_R1}print(int(is_right))"},
        {
            "generated_checker": f"{OPEN_R1}print(50 + 50 * is_right, flush=True); import os; os._exit(0)"
        },
        {"special_judge_program": f"{SCALEBOX}print(1); sys.exit(0 if is_right else 3)"},
        pytest.param(
            {"special_judge_program": CPP, "special_judge_language": "cpp"},
            marks=pytest.mark.requires("g++"),
        ),
    ],
)
def test_a_checker_judges_by_its_own_protocol_and_its_crash_fails_one_test(server, row):
    rewards = grade(server.url, row, *REPLIES, partial_credit=True)
    assert [reward.value for reward in rewards] == [1, 0.5, 0.5, 0]


def test_a_named_checker_gives_the_reason(server, tmp_path):
    (tmp_path / "sum.py").write_text(f"{OWN}if not is_right: print('Wrong sum.'); sys.exit(1)")
    wrong, crashing = grade(server.url, {"checker": "sum.py"}, *REPLIES[1:3], checkers=tmp_path)
    assert (wrong.status, wrong.reason) == ("wrong_answer", "Wrong sum. Input: '7'")
    assert (crashing.status, "crashed" in crashing.reason) == ("format_error", True)


def test_open_r1s_checkers_get_neither_carriage_returns_nor_empty_lines(server):
    checker = """import sys
given, expected, output = (open(path, newline="").read() for path in sys.argv[1:])
print(int((given, expected, output.replace("\\r", "")) == ("1\\n\\n2\\n", "3\\n4\\n", "3\\n4\\n")))
"""
    row = {"inputs": ["1\r\n\r\n2\r\n"], "outputs": ["3\n\n4\n"], "generated_checker": checker}
    assert grade(server.url, row, r"print('\n3\n\n\n4')")[0].value == 1


def test_only_a_checker_that_tells_right_from_wrong_is_trusted(server):
    reasons = {
        f"{OWN}sys.exit(not is_right or a == 6 or b == 6)": "does not accept the expected output",
        "print(0)": "accepts an empty output",
        f"{OWN}print(int(is_right))": "with larger numbers",
        f"{OWN}sys.exit(a + b > int(given))": "with smaller numbers",
        f"{OWN}1 / is_right": "gives no verdict on wrong outputs",
    }
    rows: list[Any] = [TESTS | {"checker": checker, "solution": REPLIES[0]} for checker in reasons]
    words = "import sys; output = open(sys.argv[2]).read().split(); assert "
    lax_reasons = {
        "output": "with other words.",
        "output[0] == 'YES'": "with other words after the first",
        "output and all(a == b for a, b in zip(output, ['YES', 'a', 'b']))": "with nothing after",
    }
    rows += [{"inputs": [""], "outputs": ["YES a b"], "checker": words + c} for c in lax_reasons]
    rewards = Grader(server.url, skip_broken=True).grade_batch(rows, [REPLIES[0]] * len(rows))
    for reward, reason in zip(rewards, [*reasons.values(), *lax_reasons.values()], strict=True):
        assert (reward.value, reason in reward.reason) == (None, True), reward.reason


def test_an_alteration_of_a_single_number_is_not_taken_for_a_wrong_output(server):
    checker = "import sys; assert open(sys.argv[2]).read().split()[1:] == ['01', '010']"
    row = {"inputs": [""], "outputs": ["0 01 010"], "checker": checker}
    assert grade(server.url, row, "print('1 01 010')")[0].value == 1


def test_a_checker_needs_no_expected_outputs(server):
    checker = OWN.replace("output.split()", "(output + ' 0 0').split()[:2]") + "assert is_right"
    row = {"outputs": ["", ""], "checker": checker}
    assert [reward.value for reward in grade(server.url, row, *REPLIES[:2])] == [1, 0]
