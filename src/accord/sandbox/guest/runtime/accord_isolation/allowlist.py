"""Decides from a test's source whether it can change anything but its own variables.

An allowed test can assign to no attribute, and define no class. It can reach only the builtins, modules
and attributes that are listed here, none of which leads to a container that another test would see. So
whatever a program returns to such a test, nothing of it is left for the next one.

``type`` is missing because it defines classes, and the module ``copy`` because it sets attributes.
"""

from __future__ import annotations

import _ast
import builtins
import collections
import math

from .outline import list_nodes
from .script import USUAL_IMPORTS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from typing import Any

_STATEMENTS = (
    "Module Return Delete Assign AugAssign AnnAssign For While If Raise Try Assert Global Nonlocal Expr "
    "Pass Break Continue"
)
_EXPRESSIONS = (
    "BoolOp NamedExpr BinOp UnaryOp Lambda IfExp Dict Set ListComp SetComp DictComp GeneratorExp Compare "
    "Call FormattedValue JoinedStr Constant Subscript Starred List Tuple Slice comprehension arguments arg "
    "keyword"
)
_OPERATORS = (_ast.expr_context, _ast.boolop, _ast.operator, _ast.unaryop, _ast.cmpop)
_NODES = frozenset(getattr(_ast, name) for name in f"{_STATEMENTS} {_EXPRESSIONS}".split()).union(
    *(base.__subclasses__() for base in _OPERATORS)
)
"""The syntax that needs no further check. Names, attributes and imports get one."""
_BINDING_FIELDS = {_ast.FunctionDef: "name", _ast.ExceptHandler: "name", _ast.alias: "asname"}
"""The other syntax that binds a name. Binding ``__builtins__`` would open a module's private names."""

_FUNCTIONS = (
    "abs all any ascii bin bool bytearray bytes callable chr complex dict divmod enumerate filter float "
    "format frozenset hex int isinstance iter len list map max min next oct ord pow print range repr "
    "reversed round set slice sorted str sum tuple zip"
)
BUILTINS = frozenset(_FUNCTIONS.split()).union(
    name
    for name, value in vars(builtins).items()
    if isinstance(value, type) and issubclass(value, Exception)
)
_MEMBERS_BY_MODULE = {
    "bisect": "bisect bisect_left bisect_right insort",
    "cmath": "isclose phase polar rect sqrt",
    "collections": "Counter OrderedDict defaultdict deque",
    "functools": "reduce",
    "heapq": "heapify heappop heappush nlargest nsmallest",
    "itertools": "accumulate chain combinations groupby islice permutations product repeat",
    "math": " ".join(name for name in vars(math) if not name.startswith("_")),
    "random": "Random choice choices randint random randrange sample seed shuffle uniform",
    "string": "ascii_letters ascii_lowercase ascii_uppercase digits punctuation whitespace",
    "typing": "Any Callable Dict Iterable List Optional Set Tuple Union",
}
MEMBERS = {module: frozenset(names.split()) for module, names in _MEMBERS_BY_MODULE.items()}
"""The modules that a test may import, and what it may take from each."""
_DATA_CLASSES = (int, float, complex, str, bytes, tuple, list, dict, set)
ATTRIBUTES = frozenset(
    name
    for cls in (*_DATA_CLASSES, collections.Counter, collections.deque)
    for name in vars(cls)
    # The fields of a format string can name any attribute.
    if not name.startswith(("_", "format"))
).union(*MEMBERS.values())


class _NotAllowed(Exception):
    """The test does something that the allowlist lacks."""


def list_libraries(source: bytes, program_modules: Collection[str]) -> set[str] | None:
    """Return the modules of the standard library that a test needs, or None unless it is allowed.

    >>> list_libraries(b"assert isclose(f([1]).pop(), 1.5)", ["main"])
    {'math'}
    >>> list_libraries(b"f.calls = 0", ["main"]) is None
    True
    """
    libraries: set[str] = set()
    try:
        tree = compile(source, "<test>", "exec", _ast.PyCF_ONLY_AST, dont_inherit=True)
        for node in list_nodes(tree):
            if type(node) in _NODES:
                continue
            if type(node) is _ast.Attribute:
                _require(type(node.ctx) is _ast.Load and node.attr in ATTRIBUTES)
            elif type(node) in _BINDING_FIELDS:
                bound_name = getattr(node, _BINDING_FIELDS[type(node)]) or ""
                _require(not bound_name.startswith("__"))
            elif type(node) is _ast.Name:
                libraries.update(_check_name(node.id))
            else:
                libraries.update(_check_import(node, program_modules))
    except (_NotAllowed, SyntaxError, ValueError, RecursionError):
        return None
    return libraries


def _check_name(name: str) -> list[str]:
    """Return the module that the tester would import for a name, if there is one."""
    if name in USUAL_IMPORTS:
        module, member = USUAL_IMPORTS[name]
        _require(module in MEMBERS and (not member or member in MEMBERS[module]))
        return [module]
    is_own = name not in vars(builtins) and not name.startswith("__")
    _require(is_own or name in BUILTINS or name == "__name__")
    return []


def _check_import(node: Any, program_modules: Collection[str]) -> list[str]:
    """Return the libraries that a statement imports. Any other kind of node is not allowed."""
    _require(type(node) in (_ast.Import, _ast.ImportFrom))
    names = [alias.name for alias in node.names]
    if type(node) is _ast.Import:
        libraries = [name for name in names if name not in program_modules]
        _require(MEMBERS.keys() >= set(libraries))
        return libraries

    _require(not node.level)
    if node.module in program_modules:
        _require(not any(name.startswith("_") for name in names))
        return []
    is_all_of_math = (node.module, names) == ("math", ["*"])
    _require(is_all_of_math or MEMBERS.get(node.module, frozenset()).issuperset(names))
    return [node.module]


def _require(condition: bool) -> None:
    if not condition:
        raise _NotAllowed
