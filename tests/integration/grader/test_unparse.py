"""Tests that the grader has rewritten mean the same to the machine's Python, which may be older."""

import subprocess

import pytest

from accord.grader import python_source
from accord.sandbox.launch.bwrap import find_interpreter

VARIABLES = "d = {'a': 1.5, 'width': 6}; items = ['x', 'y']\n"


@pytest.mark.parametrize(
    "expression",
    [
        """f"bad {d['a']}" """,
        """f"{'\t'.join(items)}" """,
        """f"{'\N{NO-BREAK SPACE}'.join(items)!a}" """,
        """f"{{{d['a']!r:>{d['width']}}}} {1:{d['width']}}" """,
        """f"{d['a'] = } {b'x'}" """,
        """f"{f'{items}':.4} {items} {items.pop() + 'z'}" """,
        """f"it's \\n" f'"{d["a"]}"' """,
    ],
)
def test_an_f_string_keeps_its_value(expression):
    source = f"{VARIABLES}print(ascii({expression}))"
    rewritten = python_source.unparse(python_source.parse(source))
    python, _ = find_interpreter()

    outputs = [subprocess.check_output([python, "-c", code]) for code in (source, rewritten)]

    assert outputs[0] == outputs[1]
