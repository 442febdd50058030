"""Reads from a test's source what it needs of a program.

A run of the problem's own solution knows better, and overrides most of this. Many problems have none.
"""

from __future__ import annotations

import ast
import builtins
import keyword
import re
from collections.abc import Collection, Iterable

import msgspec

from accord.core.grading.program_usage import (
    OPERATOR_OBSTACLE,
    PASSED_FUNCTION_OBSTACLE,
    ProgramUsage,
)
from accord.core.grading.syntax_trees import list_nodes, list_read_names
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.tasks.preludes import find_usual_import
from accord.sandbox.guest.runtime.accord_isolation.module_use import find_module_uses
from accord.sandbox.guest.runtime.accord_isolation.script import USUAL_MODULES

PROGRAM_MODULES = ("solution", "main")
"""The names under which tests import the program, unless their row names another."""
_PATCHED_MODULE_PATTERN = re.compile(r"""\bpatch\(\s*["'](\w+)\.""")
_DATETIME_CLASS_PATTERN = re.compile(r"(?<!\.)\bdatetime\.(?:now|today|utc|strptime|from|combine)")
_THIRD_PARTY_IMPORTS = {"np": "numpy as np", "pd": "pandas as pd", "pytest": "pytest"}
_TESTING_AIDS = frozenset(
    (
        "isclose",
        "inf",
        "pi",
        "deepcopy",
        "Counter",
        "OrderedDict",
        "defaultdict",
        "deque",
        "Decimal",
    )
)
"""Beside other unknown names, these are the standard library's. A name such as gcd may be under test."""


class Needs(msgspec.Struct, frozen=True, kw_only=True):
    """How a test uses the program."""

    module: str
    """The name under which it imports the program, or empty."""
    interface: tuple[str, ...]
    write_back: bool
    obstacle: str
    """Why it cannot be isolated, or empty."""


def read_entry_name(entry_point: str) -> str:
    """Return the global name in an entry point: Solution for ``Solution().add``. Raises DataError."""
    name = re.split(r"[.(]", entry_point)[0].strip()
    if not name.isidentifier() or keyword.iskeyword(name):
        raise DataError(
            "entry_point must be the name of a function, or a method such as Solution().add, "
            f"not {entry_point[:50]!r}."
        )
    return name


def has_uncalled_check(test: str) -> bool:
    """Return whether a test leaves the call of ``check`` to the harness, as HumanEval's do."""
    tree = python_source.parse(test)
    others = [node for node in tree.body if "check" not in python_source.list_bound_names(node)]
    is_called = any("check" in list_read_names(node) for node in others)
    return len(others) < len(tree.body) and not is_called


def find_program_module(test: str) -> str:
    """Return the usual name under which a test imports the program, or an empty string."""
    imported = python_source.list_imports(python_source.parse(test))
    imported.update(_PATCHED_MODULE_PATTERN.findall(test))
    return next((name for name in PROGRAM_MODULES if name in imported), "")


def list_foreign_imports(sources: Iterable[str]) -> set[str]:
    """Return the modules that some code imports, apart from the program itself."""
    trees = map(python_source.parse, sources)
    modules = set[str]().union(*map(python_source.list_imports, trees))
    return modules - {"__main__", *PROGRAM_MODULES}


def list_named_entry_points(test: str, own_module: str = "") -> set[str]:
    r"""Return the names that a test imports from the program or passes to ``check``, and ``Solution``.

    >>> sorted(list_named_entry_points("from solution import f\ndef check(c): helper(c)\ncheck(g)"))
    ['f', 'g']
    """
    tree = python_source.parse(test)
    undefined = python_source.list_undefined_names(test)
    names = undefined & {"Solution"}
    modules = (own_module,) if own_module else PROGRAM_MODULES
    module_aliases = set()
    for node in list_nodes(tree):
        match node:
            case ast.ImportFrom(module=module, names=aliases) if module in modules:
                names |= {alias.name for alias in aliases} - {"*"}
            case ast.Import(names=aliases):
                module_aliases |= {a.asname or a.name for a in aliases if a.name in modules}
            case ast.Attribute(value=ast.Name(id=owner), attr=name) if owner in module_aliases:
                names.add(name)
            case ast.Call(func=ast.Name(id="check"), args=[ast.Name(id=name)]):
                names |= undefined & {name}
    return names


def guess_entry_points(test: str, setup: str, solution: str) -> set[str]:
    """Return the names of which any could be the one that the problem asks for, because it does not say.

    It does not matter how the solution binds a name: it may import the function that it is asked for.
    """
    undefined = python_source.list_undefined_names(test) - _THIRD_PARTY_IMPORTS.keys()
    undefined -= python_source.list_bound_names(python_source.parse(setup))
    bound = python_source.list_bound_names(python_source.parse(solution), with_modules=False)
    if solution and "*" not in bound:
        return undefined & bound
    names = undefined - (python_source.list_standard_modules(python_source.parse(test)) - bound)
    if solution:  # import * can bind any name, also that of a builtin
        return names
    unknown = names - vars(builtins).keys()
    return unknown - _TESTING_AIDS or unknown or names


def collect_helpers(test: str, own_code: str, entry_points: Collection[str]) -> str:
    """Return code that defines the test's other names. ``own_code`` is the scaffold with the solution."""
    tree = python_source.parse(own_code)
    unchanged_builtins = vars(builtins).keys() - python_source.list_bound_names(tree)
    wanted = python_source.list_undefined_names(test) - unchanged_builtins
    imports = _find_imports(test, own_code, entry_points).values()
    helpers = python_source.extract_helpers(tree, wanted, entry_points)
    return "\n".join(filter(None, [*imports, helpers]))


def _find_imports(test: str, own_code: str, entry_points: Collection[str]) -> dict[str, str]:
    """Return an import for each name that the test uses and nothing defines. It is empty if none is known."""
    bound = python_source.list_bound_names(python_source.parse(own_code))
    names = python_source.list_undefined_names(test) - {*bound, *entry_points, *vars(builtins)}
    standard_modules = python_source.list_standard_modules(python_source.parse(test))
    if _DATETIME_CLASS_PATTERN.search(test):
        standard_modules -= {"datetime"}
    modules = {name: name for name in standard_modules} | _THIRD_PARTY_IMPORTS
    return {
        name: f"import {modules[name]}" if name in modules else find_usual_import(name)
        for name in sorted(names)
    }


def find_needs(
    test: str,
    own_code: str,
    entry_points: Collection[str],
    interface: Iterable[str],
    *,
    is_declared: bool,
    has_solution: bool,
    own_module: str = "",
    fixed_files: Collection[str] = (),
    class_modules: Collection[str] = (),
) -> Needs:
    """Return what a test needs.

    ``is_declared`` says whether the row names the entry points, and ``own_module`` is the name that it gives
    the program. ``fixed_files`` are the paths of its files that the program cannot change, and
    ``class_modules`` those of the program's other modules that define classes.
    """
    tree = python_source.parse(test)
    usage = ProgramUsage(tree, entry_points)
    module = own_module or find_program_module(test)

    obstacle = ""
    if len(entry_points) > 1 and not (is_declared or list_named_entry_points(test, own_module)):
        obstacle = (
            "The problem names no entry point, so a sample could replace a helper among "
            f"{', '.join(entry_points)}."
        )
    elif not has_solution and (shared := list_foreign_imports([test]).intersection(class_modules)):
        # Each sandbox has its own copy, so the test could not catch their errors, for example.
        obstacle = f"The test shares the classes of {min(shared)}, and there is no solution to try that with."
    elif not has_solution:
        imports = _find_imports(test, own_code, entry_points)
        uses = find_module_uses(tree, [module or "main"], USUAL_MODULES)
        obstacle = uses[min(uses)] if uses else _find_obstacle(usage, imports, fixed_files)

    return Needs(
        module=module,
        interface=tuple(sorted(usage.members.union(interface))),
        write_back=usage.expects_changes(),
        obstacle=obstacle,
    )


def _find_obstacle(
    usage: ProgramUsage, imports: dict[str, str], fixed_files: Collection[str]
) -> str:
    if usage.applies_operator():
        return OPERATOR_OBSTACLE
    if unknown := [name for name, statement in imports.items() if not statement]:
        return f"The test uses {', '.join(unknown)}, which the problem does not define."
    if used := usage.list_unisolated_calls(fixed_files):
        return f"The test uses {min(used)}, and there is no solution to try that with."
    return PASSED_FUNCTION_OBSTACLE if usage.passes_function() else ""
