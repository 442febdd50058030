"""Which tests let the program choose the expected value."""

from __future__ import annotations

import ast
import builtins
import re
from typing import Any

import pytest

from accord.sandbox.guest.runtime.accord_flow import ExpectedValues, find_untested_names

NAMES = {"f", "g", "LETTERS", "Point", "pytest"}


@pytest.mark.parametrize(
    ("test", "names"),
    [
        ("assert f(1) == g(1)", "f g"),
        ("assert f(1) == 2\nassert abs(f(2) - g(2)) < 1", "g"),
        ("assert f(0)\nassert all(c in LETTERS for c in f(1))", "LETTERS"),
        ("for c in LETTERS: assert f(c) == 1", "LETTERS"),
        ("want = []\nwant.append(g(1))\nassert [f(1)] == want", "f g"),
        ("def verify(r): assert r in LETTERS\nverify(f())", "LETTERS f"),
        ("def want(): return g(1)\nassert f() == want()", "f g"),
        ("def check(h): assert h() == len(list(Point(1)))\ncheck(f)", "Point f"),
        (
            "class T:\n def test(self): self.assertEqual(f(), self.n)\n def setUp(self): self.n = g()",
            "f g",
        ),
        ("f(mock)\nassert send.call_count == g()", "g"),
        ("f(mock)\nsend.assert_called_with(g())", "g"),
        ("assert f(0)\nwant = sum(LETTERS > 'a')\nassert f(1) == want", "LETTERS"),
        ("f(os.curdir)\npage = Point('a')\nassert page.text == 'a'", "Point"),
        ("class T(TestCase):\n def test(self): self.assertIsInstance(f(g(1)), Point)", "Point"),
        ("assert isinstance(f(), Point)", ""),
        ("assert LETTERS == 'a' and f(1) == LETTERS", ""),
        ("p = Point(1)\nassert f(p) == p.x", ""),
        ("f(xs)\nassert xs == g(ys)", "f g"),
        ("f()\nassert os.listdir(LETTERS)", "LETTERS"),
        ("pytest.fail(f(1))", "pytest"),
        ("f(1)\nassert len(g) == g.size == 1", ""),
        ("assert f(g(1)) == 1", ""),
        ("assert f(1) == 1 and g(2) == 2\nassert f(3) == g(3)", ""),
        ("assert (f(1), g(1)) == (1, 2)", ""),
        ("p = Point(2)\nassert [f(Point(1))] == [p] and isinstance(f(p), Point)", ""),
        ("assert f(LETTERS) == Point.ORIGIN", ""),
        ("print(f(), g())", ""),
    ],
)
def test_names_that_are_only_compared_with_each_other_are_untested(test, names):
    assert (
        sorted(find_untested_names(ast.parse(test), NAMES & {*re.findall(r"\w+", test)}))
        == names.split()
    )


def is_expected_value_changed(test: str) -> bool:
    """Run a test without its assertions' effect. Its program's ``f`` claims to change its first argument."""
    tree, changed = ast.parse(test), []
    values = ExpectedValues({"<test>": tree}.get, lambda kind: kind.__module__ == "test")
    values.program_names = {"f"}

    def f(argument: Any, *_: Any) -> None:
        is_path = isinstance(argument, str)
        changed.append(
            values.depend_on_files() if is_path else values.select_dependencies([argument])
        )
        raise EOFError

    names = {"__builtins__": {**vars(builtins), "f": f}, "__name__": "test"}
    with pytest.raises(EOFError):
        exec(compile(tree, "<test>", "exec"), names)  # noqa: S102
    return bool(changed[0])


@pytest.mark.parametrize(
    "test",
    [
        "assert f(xs) == sorted(xs)",
        "rows = {1: [xs]}\nr = f(xs)\nwant = sum(rows[1][0])\nassert abs(r - want) < 1",
        "r = f(xs)\nfor x in xs: assert x in r",
        "r = f(xs)\nfor i in range(len(xs)): assert r[i] == 0",
        "r = f(xs)\nassert len(xs) == 1\nassert r == max(xs)",
        "assert f(xs).issuperset(xs)",
        "assert eval(f(xs)) == xs",
        "def run(**options): return f(xs)\nassert run(**{}) == xs[:1]",
        "WANT = xs\nassert f([xs][0]) == WANT",
        "f('a', 'b')\nassert filecmp.cmp('a', 'b')",
        "row = {'a': 1}\nassert f(row)['a'] == row['a']",
        "f(xs, 'a')\nassert json.load(open('a')) == xs",
        "f(xs)\nsend.assert_called_once_with(len(xs))",
        "f(xs)\nassert out.getvalue() == str(xs)",
        "f('a', 'b')\nassert open('a').read() == open('b').read()",
        "def run(items): return f(items)\nassert run(xs) == xs[::-1]",
        "def verify(r): assert r == xs[0]\nverify(f(xs))",
        "assert all(f(ys) == len(ys) for ys in [xs])",
        "class T:\n rows = xs\n def test(self): self.assertEqual(f(self.rows), self.rows[:1])\n"
        "T.assertEqual = 0\nT().test()",
        "r = f('a')\nwith open('a') as file: assert r == file.read()",
        "assert f(xs) == [x for x in xs if x == 1]",
        "r = f(xs)\nassert sum(xs) % 2 == 1 and r == len(xs)",
        "r, n = f(xs), 0\nfor x in xs:\n if x > 0: n += 1\nassert r == n",
        "f(xs)\nfor name in xs: assert os.path.exists(name)",
        "n = f('a')\nassert open('b').read() == 'text' and n == len(open('a').read())",
        "from unittest import mock\nm = mock.NonCallableMock(rows=xs)\nassert f(m.rows) == sum(m.rows)",
        "ys = [2]; r = f(ys); assert r == len(ys)",
        "r = f(xs)\nfor _ in xs: assert next(r) == 1",
        "for k in range(2):\n want = xs[:k]\n assert f(xs, k) == want",
        "from unittest.mock import Mock\nm = Mock()\nm.rows.return_value = xs\n"
        "assert f(m.rows()) == sum(m.rows.return_value)",
    ],
)
def test_expected_value_depends_on_the_changed_argument(test):
    assert is_expected_value_changed(f"xs = [1]\n{test}")


@pytest.mark.parametrize(
    "test",
    [
        "f(xs)\nassert xs == sorted(xs)",
        "want = sorted(xs)\nassert f(xs) == want",
        "assert f(xs) is xs",
        "case = {'in': xs, 'out': 1}\nassert f(case['in']) == case['out']",
        "n = f(xs)\nassert n == 1 and sum(xs) == n",
        "for n in [5]: assert f(xs, n) == n",
        "n = f(xs)\nassert n == len(xs) and xs[:n] == [1]",
        "def verify(n, items): assert items == [1] and n == len(items)\nverify(f(xs), xs)",
        "f(xs)\nxs = [2]\nassert f(xs) == sorted(xs)",
        "for given, n in [(xs, 1)]:\n want = given[:]\n assert (f(given), given) == (n, want)",
        "if f(xs) is None: assert xs == [1]",
        "assert open(f('a')).read() == 'text'",
    ],
)
def test_expected_value_does_not_depend_on_the_changed_argument(test):
    assert not is_expected_value_changed(f"xs = [1]\n{test}")
