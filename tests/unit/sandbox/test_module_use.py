"""Which lines of a test rely on sharing their modules with the program."""

from __future__ import annotations

import ast

import pytest

from accord.sandbox.guest.runtime.accord_isolation.module_use import find_module_uses


def find(source: str) -> list[str]:
    return list(find_module_uses(ast.parse(source), ["main"], ["math", "sys", "time"]).values())


@pytest.mark.parametrize(
    ("source", "use"),
    [
        ("math.isqrt = None", "assigns to math.isqrt"),
        ("def test():\n import heapq as h\n del h.heapify", "assigns to heapq.heapify"),
        ("from os import path\npath.exists, x = None, 1", "assigns to os.path.exists"),
        ("setattr(math, 'isqrt', None)", "assigns to math.isqrt"),
        ("for name in names: delattr(math, name)", "assigns to math"),
        ("vars(math)['isqrt'] = None", "assigns to math.isqrt"),
        ("math.__dict__.update(isqrt=None)", "assigns to math"),
        ("m = importlib.import_module('re')\nm.sub = None", "assigns to re.sub"),
        ("__builtins__['sorted'] = None", "assigns to __builtins__.sorted"),
        ("sys.stdin = text", "assigns to sys.stdin"),
        ("assert 'numpy' not in sys.modules", "reads sys.modules"),
        ("from sys import modules as m\nm['numpy'] = None", "reads sys.modules"),
        ("sys.meta_path.insert(0, Blocker())", "reads sys.meta_path"),
    ],
)
def test_a_use_of_modules_is_named(source: str, use: str) -> None:
    assert find(source) == [f"The test {use}."]


@pytest.mark.parametrize(
    "source",
    [
        "sys.stdout, sys.stderr = a, b",
        "from sys import stdout\nsys.stdout = stdout",
        "a = head\na.next = a",
        "def test(time):\n time.hour = 1",
        "import numpy as np\na = np.zeros(4)\na.shape = 2, 2\na[0] = 1",
        "import main\nfrom main import Stack\nmain.LIMIT = Stack.limit = 1",
        "import unittest\nunittest.TestCase.maxDiff = None",
        "load(sys.modules[__name__])",
        "sys.path.insert(0, '.')",
    ],
)
def test_other_assignments_leave_a_test_isolated(source: str) -> None:
    assert find(source) == []
