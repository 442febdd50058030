"""Finds the prelude of a ``main.py``: its first lines, which a prepared parent may run for all test cases.

None of these lines runs code of the task. The grader writes its preludes with the constants here, so this
module must work on any operating system.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

RAISE_RECURSION_LIMIT = "__import__('sys').setrecursionlimit(50_000)"
LIFT_DIGIT_LIMIT = "getattr(__import__('sys'), 'set_int_max_str_digits', int)(0)"
"""Contests' judges print numbers of any length."""
RUN_SOLUTION = 'exec(compile(open("solution.py", "rb").read(), "solution.py", "exec"))'
"""The end of the grader's main.py. The reply stays a file of its own, so it may import from ``__future__``.

A parent stops within this line, between compiling that file and running it.
"""
USED_BUILTINS = ("__import__", "compile", "exec", "getattr", "int", "open")
"""The three lines above are harmless only while no import has replaced one of these names."""
_CALL_LINES = (RAISE_RECURSION_LIMIT, LIFT_DIGIT_LIMIT, RUN_SOLUTION)


def is_source_text(source: bytes) -> bool:
    """Return whether Python reads a file as lines of text.

    It also runs bytecode under any name, and that need not report its lines. All bytecode has a NUL.
    """
    return b"\0" not in source


def list_prelude_lines(source: bytes, is_loaded: Callable[[str], bool]) -> list[str]:
    r"""Return the first lines of a valid program that are empty, comments, constants of this module, or
    imports of modules that are loaded already.

    >>> list_prelude_lines(b"import os, sys as s\n\nfrom os import *\nimport re", {"os", "sys"}.__contains__)
    ['import os, sys as s', '', 'from os import *']
    >>> list_prelude_lines(b"import os; os.fork()", {"os"}.__contains__)
    []
    """
    lines = source.decode("latin-1").split("\n")
    if any("coding" in line for line in lines[:2]):  # Python would read other lines than these
        return []

    prelude = []
    for line in lines:
        if not (line.isascii() and line.isprintable()):  # Python might end the line elsewhere
            break
        modules = _list_imported_modules(line)
        is_import = modules and all(map(is_loaded, modules))
        if not (is_import or line in _CALL_LINES or line[:1] in ("", "#")):
            break
        prelude.append(line)
    return prelude


def is_call(line: str) -> bool:
    """Return whether a line of a prelude uses one of ``USED_BUILTINS``."""
    return line in _CALL_LINES


def _list_imported_modules(line: str) -> list[str]:
    """Return the modules of a line that has one whole import statement and nothing else."""
    words = line.replace(",", " ").replace(".", " ").split(" ")
    if not all(word.isidentifier() or word in ("", "*") for word in words):
        return []
    keyword, _, rest = line.partition(" ")
    if keyword == "from":
        return rest.split()[:1]
    if keyword == "import":
        return [name.strip().partition(" ")[0] for name in rest.split(",")]
    return []
