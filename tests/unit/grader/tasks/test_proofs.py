"""A trial is skipped only if the source shows how it would end."""

from __future__ import annotations

import pytest

from accord.grader.tasks import proofs
from tests.unit.grader.builders import make_problem

CHECK = "def check(g):\n    {}\n    assert g(1) == 2\n"


@pytest.mark.parametrize(
    "script",
    [
        "assert f(1) == -2",
        "import math\nassert True\nassert not f(0)\nassert f(1)",
        f"METADATA = {{}}\n{CHECK.format('x = 1')}check(f)",
    ],
)
def test_a_plain_assertion_on_a_result_needs_one(script):
    assert proofs.needs_result(script, "f")


@pytest.mark.parametrize(
    "script",
    [
        "assert f(1) == None",
        "assert f(1) != 2",
        "assert f(1) == f(2)",
        "assert f(1) == 2 or True",
        "assert other(1) == 2",
        "f = abs\nassert f(1) == 1",
        "from math import *\nassert f(1) == 1",
        "if False: assert f(1) == 1",
        "try: assert f(1) == 1\nexcept AssertionError: pass",
        "while not f(1): pass\nassert f(1) == 1",
        "def wait():\n    while not f(1): pass\nwait()\nassert f(1) == 1",
        "exec('f = abs')\nassert f(1) == 1",
        "exit(0)\nassert f(1) == 1",
        "from sys import exit as stop\nstop(0)\nassert f(1) == 1",
        CHECK.format("pass"),
        f"{CHECK.format('return')}check(f)",
        f"{CHECK.format('yield')}check(f)",
        f"{CHECK.format('g = lambda n: 2')}check(f)",
        f"{CHECK.format('pass')}check(other)",
        f"{CHECK.format('pass')}check = print\ncheck(f)",
        f"@skip\n{CHECK.format('pass')}check(f)",
    ],
)
def test_other_tests_show_nothing(script):
    assert not proofs.needs_result(script, "f")


@pytest.mark.parametrize(
    ("program", "function"),
    [
        ("", "sum"),
        ("from math import gcd", "gcd"),
        ("from math import *", "gcd"),
        ("@solve\ndef f(): pass", "f"),
        ("def f(): pass\nf = abs", "f"),
    ],
)
def test_an_empty_program_may_get_its_function_from_elsewhere(program, function):
    assert not proofs.gives_no_result(program, function)


@pytest.mark.parametrize(
    "program",
    [
        "def f():\n    import time",
        "from os import getpid",
        "f = set",
        "f = lambda: open('a')",
        "f = lambda d: [*d.keys() - [1]]",
        "assert __name__ != 'main'",
    ],
)
def test_a_solution_that_may_depend_on_its_process_is_not_deterministic(program):
    assert not proofs.is_deterministic(program)


@pytest.mark.parametrize(("body", "is_shown"), [("'Add one.'", True), ("return n + 1", False)])
def test_the_prompt_is_part_of_the_empty_program(body, is_shown):
    row = {"prompt": f"def f(n):\n    {body}\n", "entry_point": "f", "test": CHECK.format("pass")}
    assert make_problem(row).tests.rejects_empty_programs() is is_shown
