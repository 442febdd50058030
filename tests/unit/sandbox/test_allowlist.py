"""Which tests a resident tester may run and outlive."""

import builtins
import importlib
from types import ModuleType

import pytest

from accord.sandbox.guest.runtime.accord_isolation.allowlist import (
    ATTRIBUTES,
    BUILTINS,
    MEMBERS,
    list_libraries,
)

HUMANEVAL_STYLE = """
METADATA = {"author": "someone"}
def check(candidate):
    import random
    numbers = random.Random(42)
    for _ in range(3):
        xs = [numbers.randint(1, 9) for _ in range(5)]
        assert math.fabs(candidate(xs.copy()) - sum(xs)) < 1e-4, f"{xs!r}"
if __name__ == "__main__":
    check(total)
"""


@pytest.mark.parametrize(
    ("test", "libraries"),
    [
        (HUMANEVAL_STYLE, {"random", "math"}),
        ("from solution import *\nassert sorted(f('a b').split()) == ['a', 'b']", set()),
        ("try: f(0)\nexcept ValueError: pass\nelse: assert False", set()),
        ("def helper(xs: List[int]): return Counter(xs).most_common()", {"typing", "collections"}),
    ],
)
def test_usual_tests_are_allowed(test, libraries, monkeypatch):
    monkeypatch.delattr(builtins, "_", raising=False)  # a doctest leaves its last value there
    assert list_libraries(test.encode(), ["solution"]) == libraries


@pytest.mark.parametrize(
    "test",
    [
        "math.pi = f()",
        "math.pi += 1",
        "del math.pi",
        "for math.pi in f(): pass",
        "f.__globals__",
        "random._inst",
        "random.setstate(f())",
        "'{0.__globals__}'.format(f)",
        "__builtins__['x'] = f()",
        "__import__('os')",
        "getattr(f, 'x')",
        "id(f)",
        "open('x', 'w')",
        "sys",
        "Decimal(1)",
        "import os",
        "import collections.abc",
        "from collections import namedtuple",
        "from typing import *",
        "from . import math",
        "from solution import __spec__",
        "class A: pass",
        "type('A', (), {})",
        "import copy",
        "deepcopy(f)",
        "import random as __builtins__",
        "from solution import f as __builtins__",
        "def __builtins__(): pass",
        "try: f()\nexcept ValueError as __builtins__: pass",
        "def g(): yield",
        "async def g(): pass",
        "with f(): pass",
        "match f():\n case int(real=x): pass",
        "if 0: import os",
        "def g(x=[lambda: vars()]): pass",
        "assert (",
    ],
)
def test_a_test_that_could_leave_something_behind_is_not_allowed(test):
    assert list_libraries(test.encode(), ["solution"]) is None


def test_no_allowed_name_leads_to_a_shared_container_or_another_module():
    values = [getattr(builtins, name) for name in BUILTINS]
    values += map(importlib.import_module, MEMBERS)
    seen: dict[int, object] = {}
    for _ in range(3):
        seen |= {id(value): value for value in values}
        values = [getattr(v, name) for v in values for name in ATTRIBUTES if hasattr(v, name)]
        values = [value for value in values if id(value) not in seen]
        assert not [value for value in values if isinstance(value, list | dict | set | ModuleType)]
