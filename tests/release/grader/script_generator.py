"""Generates scripts that combine many ways of writing tests. Each test checks that ``f`` doubles a number."""

from __future__ import annotations

import itertools
import random  # noqa: TID251 - always seeded
import textwrap
from dataclasses import dataclass

_IMPORTS = "import asyncio, sys, unittest\nfrom unittest import mock\n"
_CHECK = "assert f({n}) == 2 * {n}"
_CALLABLE_FUNCTIONS = [
    "def test_{n}(): {check}",
    "def test_{n}(n={n}): assert f(n) == 2 * n",
    "def test_{n}():\n 'A docstring.'\n {check}\n return True",
    "def test_{n}():\n if f({n}) != 2 * {n}: raise ValueError",
    "def test_{n}(): assert f(0) == 0\ndef test_{n}(): {check}",
    "def compare_{n}(n): assert f(n) == 2 * n\ndef test_{n}(): compare_{n}({n})",
    "@mock.patch('sys.stdout')\ndef test_{n}(out): {check}",
    "if sys.platform:\n def test_{n}(): {check}\nelse:\n def test_{n}(): assert not f({n})",
    "try:\n import json\n def test_{n}(): {check}\nexcept ImportError: pass",
    "with mock.patch('sys.stderr'):\n def test_{n}(): {check}",
]
_OTHER_DEFINITIONS = [
    "async def test_{n}():\n await asyncio.sleep(0)\n {check}",
    "if not sys.platform:\n def test_{n}(): {check}",
    "@unittest.skip('')\ndef test_{n}(): {check}",
    "class Tools{n}(object):\n def test_connection(self): print('unused')",
    "class Test{n}:\n def setup_method(self): self.n = {n}\n"
    " def test_a(self): assert f(self.n) == 2 * {n}\n"
    " @staticmethod\n def test_b(): assert f({m}) == 2 * {m}",
    "class Base{n}:\n def test(self): assert f(self.n) == 2 * self.n\n"
    "class Test{n}(Base{n}): n = {n}\nclass Test{m}(Base{n}): n = {m}",
]
_PYTEST_DEFINITIONS = [
    "@pytest.mark.parametrize('n', [{n}, {m}])\ndef test_{n}(n): assert f(n) == 2 * n",
    "ROWS{n} = [({n}, 2 * {n}), ({m}, 2 * {m})]\n"
    "@pytest.mark.parametrize('n, m', ROWS{n})\ndef test_{n}(n, m): assert f(n) == m",
    "@pytest.mark.parametrize('n', range({n}, {m} + 1))\ndef test_{n}(n): assert f(n) == 2 * n",
    "@pytest.mark.parametrize('a', [0, 1])\nclass Test{n}:\n"
    " @pytest.mark.parametrize('b', [{n}, {m}])\n def test(s, a, b): assert f(a + b) == 2 * (a + b)",
    "@pytest.mark.parametrize('n', [{n}, {m}])\ndef test_{n}(n):\n"
    " if n == {n}: pytest.skip()\n assert f(n) == 2 * n",
]
_METHODS = [
    "def test_{n}(self): self.assertEqual(f({n}), 2 * {n})",
    "def test_{n}(self, n={n}): assert f(n) == 2 * n",
    "def test_{n}(self): self.fail()\ndef test_{n}(self): {check}",
    "@unittest.skip('')\ndef test_{n}(self): {check}",
    "@unittest.skipIf(True, '')\ndef test_{n}(self): {check}",
    "@unittest.skipIf(False, '')\ndef test_{n}(self): {check}",
    "@unittest.skipUnless(sys.platform, '')\ndef test_{n}(self): {check}",
    "@unittest.skipUnless(sys.maxsize < 0, '')\ndef test_{n}(self): {check}",
    "def test_{n}(self):\n self.skipTest('')\n {check}",
    "def test_{n}(self):\n if {n} % 4 == 1: self.skipTest('')\n {check}",
    "@unittest.expectedFailure\ndef test_{n}(self): assert f({n}) == -1",
]
_CASES = [
    "class A{n}(unittest.TestCase):\n{a}\n{b}",
    "class M{n}:\n{a}\nclass A{n}(M{n}, unittest.TestCase):\n{b}",
    "class M{n}:\n{a}\nclass A{n}(M{n}, unittest.TestCase): pass\n"
    "class B{n}(M{n}, unittest.TestCase):\n{b}",
    "class M{n}:\n def test(self): self.fail()\n{a}\n"
    "class A{n}(M{n}, unittest.TestCase):\n def test(self): {check}",
    "class A{n}(unittest.TestCase):\n def test(self): {check}\n"
    "class B{n}(A{n}):\n def test(self): super().test(); assert f({m}) == 2 * {m}",
    "class A{n}(unittest.TestCase):\n{a}\nclass B{n}(A{n}):\n{b}\ndel A{n}",
    "class A{n}(unittest.TestCase):\n{a}\nclass A{n}(unittest.TestCase):\n{b}",
    "@unittest.skip('')\nclass A{n}(unittest.TestCase):\n{a}",
    "class A{n}(unittest.TestCase):\n def setUp(self): {check}\n{a}\n{b}",
    "class A{n}(unittest.TestCase):\n @classmethod\n def setUpClass(cls): {check}\n"
    " def test_a(self): assert f({m}) == 2 * {m}\n def test_b(self): assert f(0) == 0",
    "class A{n}(unittest.IsolatedAsyncioTestCase):\n async def test(self): {check}\n{a}",
    "class A{n}(unittest.TestCase):\n def runTest(self): {check}",
    "class A{n}(unittest.TestCase):\n{a}\nfor n in {n}, {m}:\n"
    " setattr(A{n}, f'test_row{{n}}', lambda self, n=n: self.assertEqual(f(n), 2 * n))",
]
_UNITTEST_ENDINGS = [
    "unittest.main()",
    "unittest.main(exit=False)",
    "suite = unittest.defaultTestLoader.loadTestsFromModule(sys.modules[__name__])\n"
    "result = unittest.TextTestRunner().run(suite)\nassert result.wasSuccessful()",
]
_COUNTING_RUNNER = """\
failed = 0
for function in [{names}]:
 try: function()
 except Exception: failed += 1
assert failed == 0"""


@dataclass(frozen=True)
class GeneratedScript:
    """A script, and a program that fails some of its tests."""

    definitions: str
    """The tests without the code that runs them, for pytest or unittest to import."""
    script: str
    program: str
    has_only_test_cases: bool


def generate_script(seed: int) -> GeneratedScript:
    """Return a script of which a right program passes at least one test."""
    generator = random.Random(seed)
    numbers = itertools.count(1, 2)

    def write(template: str, **methods: str) -> tuple[str, int]:
        n = next(numbers)
        return template.format(n=n, m=n + 1, check=_CHECK.format(n=n), **methods), n

    def write_case(template: str) -> str:
        a, b = (textwrap.indent(write(generator.choice(_METHODS))[0], " ") for _ in range(2))
        return write(template, a=a, b=b)[0]

    def pick(templates: list[str], least: int) -> list[str]:
        return generator.choices(templates, k=generator.randint(least, 2))

    style = generator.choice(["functions", "unittest", "pytest", "mixed"])
    blocks, endings = [], [""]
    if style != "unittest":
        functions = list(map(write, pick(_CALLABLE_FUNCTIONS, 1)))
        names = [f"test_{n}" for _, n in functions]
        calls = "\n".join(f"{name}()" for name in names)
        blocks += [text for text, _ in [*functions, *map(write, pick(_OTHER_DEFINITIONS, 0))]]
        endings += [calls, _COUNTING_RUNNER.format(names=", ".join(names))]
        endings.append(f"def main():\n{textwrap.indent(calls, ' ')}\nmain()")
        if generator.random() < 0.2:
            blocks.append(f"def test_all():\n{textwrap.indent(calls, ' ')}")
            endings.append("test_all()")

    if style == "pytest":
        blocks += [write(template)[0] for template in pick(_PYTEST_DEFINITIONS, 1)]
        endings += ["pytest.main([__file__])", "sys.exit(pytest.main())"]
    if style in ("unittest", "mixed"):
        blocks.append(write("class A{n}(unittest.TestCase):\n def test(self): {check}")[0])
        blocks += map(write_case, pick(_CASES, 1))
        endings += _UNITTEST_ENDINGS

    generator.shuffle(blocks)
    imports = _IMPORTS + ("import pytest\n" if style == "pytest" else "")
    definitions, ending = "\n".join(blocks), generator.choice(endings)
    guard = "if __name__ == '__main__':\n"
    layouts = [f"{definitions}\n{ending}", f"{definitions}\n{guard} pass\n{_indent(ending)}"]
    if "\ndel " not in definitions:  # the tester sees a del only at the top level
        layouts.append(guard + _indent(layouts[0]))

    wrong, raising = (generator.sample(range(1, next(numbers)), k) for k in (2, 1))
    program = f"def f(n): return -1 if n in {wrong} else 2 * n // (n not in {raising})\n"
    return GeneratedScript(
        imports + definitions, imports + generator.choice(layouts), program, style == "unittest"
    )


def _indent(code: str) -> str:
    return textwrap.indent(code, " ")
