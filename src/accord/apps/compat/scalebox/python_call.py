"""Calls a function of ``solution.py`` and prints what it returns. Runs in a sandbox, as ``main.py``.

The expected value stays outside the sandbox: the gateway formats it with ``format_value`` too, and the
executor compares the texts. So exiting early or returning an object that equals everything gains nothing.
"""

from __future__ import annotations

import contextlib
import json
import numbers
import os
import sys
from typing import Any

SOLUTION_FILE = "solution.py"
_MAX_DECIMAL_BITS = 10_000
"""The largest integer, in bits, that is formatted in decimal. Python refuses to print much longer
integers in decimal.
"""
_STAR_MODULES = (
    "string re datetime collections heapq bisect copy math random statistics itertools functools "
    "operator io sys json"
)
"""The modules that ScaleBox imports for a LeetCode-style class, both by name and with ``*``."""
_RECURSION_LIMIT = 600_000


def format_value(value: Any) -> str:
    """Return a text that is the same for two plain values exactly if they are equal in Python.

    >>> format_value([True, 2.0, ("a",), {"b": None, 1: 0.5}]), format_value(range(3))
    ("[1, 2, ('a',), {'b': None, 1: 0.5}]", '<range>')
    >>> format_value([1j, 2j, 3 + 0j])
    '[complex(0, 1), complex(0, 2), 3]'
    """
    if value is None or isinstance(value, (str, bytes)):
        return ascii(str(value) if isinstance(value, str) else value)
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    if isinstance(value, tuple):
        trailing_comma = "," if len(value) == 1 else ""
        return f"({', '.join(map(format_value, value))}{trailing_comma})"
    if isinstance(value, dict):
        items = (f"{format_value(key)}: {format_value(item)}" for key, item in value.items())
        return f"{{{', '.join(sorted(items))}}}"
    if isinstance(value, (set, frozenset)):
        return f"set([{', '.join(sorted(map(format_value, value)))}])"
    return _format_number(value) or f"<{type(value).__name__}>"


def _format_number(value: Any) -> str:
    if getattr(value, "shape", None) == ():  # a scalar of NumPy
        value = value.item()
    if isinstance(value, complex):
        real = _format_number(value.real)
        return f"complex({real}, {_format_number(value.imag)})" if value.imag else real
    if not isinstance(value, numbers.Number):
        return ""
    number: Any = value
    if number % 1 == 0:
        whole = int(number)
        return str(whole) if whole.bit_length() < _MAX_DECIMAL_BITS else hex(whole)
    return repr(float(number)) if float(number) == number else ""


def _read_arguments(given: Any, names: dict[str, Any], *, is_json: bool) -> Any:
    """Return the arguments. A string is one JSON value per line, or else a Python expression."""
    if not isinstance(given, str):
        return given
    if is_json:
        with contextlib.suppress(ValueError):
            return [json.loads(line) for line in given.split("\n")]
    return eval(given, names)  # noqa: S307 - in a sandbox


def _call_solution() -> None:
    """Read [function name, arguments, json_input] from stdin."""
    name, given, is_json = json.load(sys.stdin)
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # what the solution prints is not its result
    with open(SOLUTION_FILE, encoding="utf-8") as file:  # noqa: PTH123 - pathlib is slow to import
        source = file.read()
    solution = sys.modules["__main__"] = type(sys)("__main__")
    names = vars(solution)
    if "class Solution" in source:
        modules = _STAR_MODULES.split()
        stars = "".join(f"from {module} import *\n" for module in (*modules, "builtins", "typing"))
        exec(f"{stars}import {', '.join(modules)}", names)  # noqa: S102 - in a sandbox
        sys.setrecursionlimit(_RECURSION_LIMIT)
        name = f"Solution().{name}"
    exec(compile(source, SOLUTION_FILE, "exec", dont_inherit=True), names)  # noqa: S102
    function = eval(name, names)  # noqa: S307 - in a sandbox
    output.write(format_value(function(*_read_arguments(given, names, is_json=is_json))))
    output.close()


if __name__ == "__main__":
    # Keep this module alive after the solution replaces it as __main__.
    _driver = sys.modules["__main__"]
    _call_solution()
