"""The imports that the harnesses of contests put before a Python sample.

Each test runs in a new process, for which each imported name has a cost. So a sample gets only the imports
that define a name which occurs in it.
"""

from __future__ import annotations

import builtins
import functools
import importlib
import re
from collections.abc import Collection
from typing import Literal

from accord.grader import python_source
from accord.sandbox.guest.prelude import LIFT_DIGIT_LIMIT, RAISE_RECURSION_LIMIT

Prelude = Literal["LiveCodeBench", "APPS", "all", "none"]
"""The harness whose imports a sample gets. TACO's has those of APPS.

``all`` is for training sets, whose rows do not say by which of several harnesses they are run.
"""

_LIVECODEBENCH_MODULES = (
    *("string", "re", "datetime", "collections", "heapq", "bisect", "copy", "math", "random"),
    *("statistics", "itertools", "functools", "operator", "io", "sys", "json"),
)
_APPS_MODULES = ("collections", "fractions", "heapq", "itertools", "math", "random", "sys", "time")
_STATEMENTS: dict[Prelude, tuple[str, ...]] = {
    "LiveCodeBench": (
        *(f"from {module} import *" for module in (*_LIVECODEBENCH_MODULES, "builtins", "typing")),
        *(f"import {module}" for module in _LIVECODEBENCH_MODULES),
        RAISE_RECURSION_LIMIT,
    ),
    "APPS": (
        *(f"import {module}" for module in _APPS_MODULES),
        "from collections import ChainMap, Counter, OrderedDict, defaultdict, deque",
        "from functools import lru_cache",
        "from heapq import *",
        "from itertools import accumulate, combinations, permutations, product",
        "from math import ceil, cos, exp, fabs, floor, gcd, log, log2, sin, sqrt, tan",
        "from sys import stdin, stdout",
        "from typing import List, Tuple",
    ),
    "none": (),
}
_STATEMENTS["all"] = (*_STATEMENTS["LiveCodeBench"], *_STATEMENTS["APPS"], "import os")
_LEETCODE_NODES = """
class ListNode:
    def __init__(self, val=0, next=None):
        self.val, self.next = val, next

class TreeNode:
    def __init__(self, val=0, left=None, right=None):
        self.val, self.left, self.right = val, left, right

def list_node(values):
    head = None
    for value in reversed(values):
        head = ListNode(value, head)
    return head

def tree_node(values):
    nodes = [None if value is None else TreeNode(value) for value in values]
    children = iter(nodes[1:])
    for parent in filter(None, nodes):
        parent.left, parent.right = next(children, None), next(children, None)
    return nodes[0] if nodes else None

def is_same_list(first, second):
    while first and second and first.val == second.val:
        first, second = first.next, second.next
    return first is None and second is None

def is_same_tree(first, second):
    pairs = [(first, second)]
    for a, b in pairs:
        if a and b and a.val == b.val:
            pairs += [(a.left, b.left), (a.right, b.right)]
        elif a is not None or b is not None:
            return False
    return True
"""
"""The names that rLLM provides for LeetCode's problems. ``tree_node`` takes values in level order."""
_NODE_CLASSES = frozenset(("ListNode", "TreeNode"))
_USUAL_MODULES = (
    "math",
    "collections",
    "typing",
    "itertools",
    "functools",
    "copy",
    "datetime",
    "decimal",
    "fractions",
    "pathlib",
)
_FAST_MODULES = ("builtins", "heapq", "itertools", "math", "sys")
"""These are always imported, because the executor's Python may have names in them that this one lacks."""
_NUMPY_USE_PATTERN = re.compile(r"""^(?:[^#\n]|#["'])*?\bnp\.""", re.MULTILINE)
_VARIABLE_PATTERN = re.compile(r"(?<![\w.])\w+")
"""A name other than an attribute. Nearly every sample calls ``.split``, which does not need ``re``."""
_NP_VARIABLE_PATTERN = re.compile(r"\bnp *=(?!=)|\bfor np\b")


def build_prelude(prelude: Prelude, program: str, entry_points: Collection[str] = ()) -> str:
    """Return the code that runs before a Python sample. It never solves a problem such as ``gcd`` for it.

    >>> prelude = build_prelude("LiveCodeBench", "print(median(input().split()))")
    >>> "from statistics import *" in prelude, "from re import *" in prelude
    (True, False)
    >>> ["numpy" in build_prelude("all", code) for code in ("np.ones(1)", "np = []; np.sort()")]
    [True, False]
    """
    words = set(_VARIABLE_PATTERN.findall(program))
    statements = [
        statement
        for statement in _STATEMENTS[prelude]
        if (names := _list_bound_names(statement)) is None or not names.isdisjoint(words)
    ]
    uses_numpy = _NUMPY_USE_PATTERN.search(program) and not _NP_VARIABLE_PATTERN.search(program)
    if uses_numpy and prelude in ("APPS", "all"):
        statements.append("import numpy as np")
    if prelude == "all" and (classes := words & _NODE_CLASSES):
        statements.append(write_leetcode_nodes(classes))
    statements += [f"globals().pop({name!r}, None)" for name in entry_points if name not in words]
    return "".join(f"{statement}\n" for statement in (*statements, LIFT_DIGIT_LIMIT))


def write_leetcode_nodes(names: Collection[str], excluded: Collection[str] = ()) -> str:
    """Return the code that defines those of these names that belong to LeetCode's lists and trees."""
    return python_source.extract_helpers(python_source.parse(_LEETCODE_NODES), names, excluded)


def find_usual_import(name: str) -> str:
    """Return the import for a name that tests expect their harness to provide, or an empty string.

    >>> find_usual_import("isclose"), find_usual_import("ListNode")
    ('from math import isclose', '')
    """
    for module in map(importlib.import_module, _USUAL_MODULES):
        if name in getattr(module, "__all__", dir(module)):
            return f"from {module.__name__} import {name}"
    return ""


@functools.cache
def _list_bound_names(statement: str) -> frozenset[str] | None:
    """Return the names for which a sample needs a statement, or None if it always runs."""
    match statement.replace(",", "").split():
        case ["from", name, "import", "*"] if name not in _FAST_MODULES:
            module = importlib.import_module(name)
            return frozenset(getattr(module, "__all__", dir(module))).difference(vars(builtins))
        case ["import", *names] | ["from", _, "import", *names] if names != ["*"]:
            return frozenset(names)
    return None
