"""Rows of published training sets get the verdicts of their own harnesses."""

from __future__ import annotations

import json
from typing import Any

from accord.grader import Grader
from tests.support.datasets import codeforces_problem

REVERSE = """class Solution:
    def reverse(self, head: Optional[ListNode]) -> Optional[ListNode]:
        return {}
"""
REVERSED = "head and ListNode(head.next.val, ListNode(head.val))"
CHECK_LIST = """def check(candidate):
    assert is_same_list(candidate(list_node([1, 2])), list_node([2, 1]))
check(Solution().reverse)"""
CHECK_TREE = (
    "assert is_same_tree(Solution().left(tree_node([1, 2, 5, None, 3])), tree_node([2, None, 3]))"
)
LEFT = "class Solution:\n    def left(self, root: TreeNode): return root.{}"


def verl_row(truth: object, **extra_info: str) -> dict[str, Any]:
    return {"reward_model": {"ground_truth": json.dumps(truth)}, "extra_info": extra_info}


def check_values(grader: Grader, cases: list[tuple[dict[str, Any], dict[str, float]]]) -> None:
    """Grade the replies to each row, and compare with their values."""
    rows, replies, values = zip(
        *((row, reply, value) for row, values in cases for reply, value in values.items()),
        strict=True,
    )
    rewards = grader.grade_batch(rows, replies)
    assert [reward.value for reward in rewards] == list(values), [r.reason for r in rewards]


def test_codeforces_rows_need_no_options(server):
    echo = [("ab\r\n", "ab\r\n")]
    copy = "open('output.txt', 'w').write(open('input.txt').read())"
    more = [{"input": "c\n", "output": "c\n"}]
    cases: list[tuple[dict[str, Any], dict[str, float]]] = [
        (codeforces_problem(echo), {"print(input()[-2:])": 1, "print('AB')": 0}),
        (codeforces_problem(echo, time_limit=0.3), {"import time; time.sleep(2); print('ab')": 0}),
        (codeforces_problem(echo, input_mode="file"), {copy: 1, "print(input())": 0}),
        (codeforces_problem(echo, generated_tests=more), {"print(input())": 1, "print('ab')": 0}),
        (codeforces_problem([("", "YES 0.5")]), {"print('yEs 0.5')": 1}),
        (codeforces_problem([("", "YES 0.5")]), {"print('YES 0.500001')": 0}),
        (codeforces_problem([("", "YES\r\nab")]), {"print('Yes ab')": 1, "print('YES AB')": 0}),
    ]
    check_values(Grader(server.url), cases)


def test_a_row_that_declares_a_flaw_is_graded_only_if_that_is_kept(server):
    rows = [
        codeforces_problem([("1", "2")], generated_tests=19),
        codeforces_problem([("1", "2")], interaction_format="Ask.", executable=False),
        codeforces_problem([("1", "2")], description="This is an interactive problem."),
    ]

    def grade(**options: Any) -> list[float | None]:
        rewards = Grader(server.url, skip_broken=True, **options).grade_batch(
            rows, ["print(2)"] * 3
        )
        return [reward.value for reward in rewards]

    assert grade() == [None, None, 1]
    assert grade(keep="missing_tests") == [1, None, 1]
    assert grade(keep=["missing_tests", "interactive"]) == [1, 1, 1]


def test_one_option_sets_the_comparison_of_all_problems_without_a_checker(server):
    row = {"inputs": [""], "outputs": ["Yes 2"]}
    exact = {**row, "checker": {"type": "tokens"}}
    cases: list[tuple[dict[str, Any], dict[str, float]]] = [
        (row, {"print('YES 2.0')": 1, "print('YES 2.1')": 0}),
        (exact, {"print('YES 2.0')": 0}),
    ]
    check_values(Grader(server.url, compare={"type": "numbers", "ignore_case": True}), cases)


def test_replies_get_the_names_that_their_harness_provides_but_not_the_solution(server):
    calls = {"fn_name": "gcd", "inputs": ["[4, 6]"], "outputs": ["2"]}
    cases: list[tuple[dict[str, Any], dict[str, float]]] = [
        (
            verl_row({"functional": CHECK_LIST}),
            {REVERSE.format(REVERSED): 1, REVERSE.format("head"): 0},
        ),
        (verl_row({"functional": CHECK_TREE}), {LEFT.format("left"): 1, LEFT.format("right"): 0}),
        (
            verl_row({"functional": "assert Solution().f() == 2"}, prefix="TWO = 2"),
            {"class Solution:\n    def f(self): return TWO": 1},
        ),
        (
            verl_row({"assert_case": ["assert factorial(3) == 6"]}),
            {"def factorial(n: Optional[int]): return prod(range(1, n + 1))": 1, "pass": 0},
        ),
        (
            {"verifier_metadata": {"unit_tests": calls}},
            {"def gcd(xs: List[int], _: TreeNode = None): return reduce(math.gcd, xs)": 1},
        ),
        ({"fn_name": "add", "inputs": [[1, 2]], "outputs": [3]}, {"pass": 0}),
        (
            verl_row({"type": "function_call", "fn_name": "f", "input": [[1]], "output": [[1]]}),
            {"def f(x): return x": 1, "def f(x): return [x]": 0},
        ),
    ]

    check_values(Grader(server.url), cases)
