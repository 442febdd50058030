"""Each part of a script runs one of its tests. ``tests/release/grader`` compares many more with pytest.

The tester runs in a child process instead of a sandbox, because the system's Python may lack pytest.
"""

from __future__ import annotations

import textwrap
from collections import Counter
from pathlib import Path

import pytest

from accord.grader.tasks.splitting import split_scripts
from tests.integration.sandbox.test_defined_tests import run_tester

RIGHT = "def f(n): return 2 * n"
WRONG_FOR_3 = "def f(n): return 2 * n if n != 3 else -1"
A, B, C = (f"def test_{n}(): assert f({n}) == {2 * n}\n" for n in (1, 2, 3))
CASE = "class T(unittest.TestCase):\n" + "".join(
    f" def test_{n}(self): assert f({n}) == {2 * n}\n" for n in (1, 2)
)
THIRD_METHOD = " def test_3(self): assert f(3) == 6\n"
TWO_OF_THREE = {
    "default argument": A + B + "def test_3(n=3): assert f(n) == 6",
    "main guard": "if __name__ == '__main__':\n" + textwrap.indent(A + B + C + "test_3()", " "),
    "runner": A
    + C.replace("3) == 6", "2) == 4")
    + "def test_all(): test_1(); assert f(3) == 6\ntest_all()",
    "raises": A + B + "def test_3():\n if f(3) != 6: raise ValueError\ntest_3()",
    "mixin": f"class M:\n{THIRD_METHOD}" + CASE.replace("T(", "T(M, ") + "unittest.main()",
    "skips": f"{CASE} @unittest.skipIf(False, '')\n{THIRD_METHOD}"
    " @unittest.skip('')\n def test_4(s): s.fail()\n"
    " @unittest.expectedFailure\n def test_5(s): s.fail()",
    "unrelated class": CASE + THIRD_METHOD + "class Tools(object):\n def test(self): print()",
    "parametrize": "import pytest\n@pytest.mark.parametrize('n', [1, 2, 3])\n"
    "def test(n): assert f(n) == 2 * n\npytest.main()",
    "rows that grow": "import pytest\nrows = [1]\nrows += [2, 3]\n"
    "@pytest.mark.parametrize('n', rows)\ndef test(n): assert f(n) == 2 * n",
    "assigned method": CASE + "T.test_3 = lambda self: self.assertEqual(f(3), 6)",
    "called lambda": A + B + "test_3 = lambda: f(3)\nassert test_3() == 6 == f(3)",
    "assertion after tests": A + B + "assert f(3) == 6",
    "assertion before tests": "r = f(3)\nassert r == 6\n" + A + B,
    "precondition": "assert callable(f)\n" + A + B + C,
    "check beside a test": A + "def check(g):\n assert g(2) == 4\n assert g(3) == 6\ncheck(f)",
    "calls of a helper": "def test(n): assert f(n) == 2 * n\ntest(3)\ntest(1)\n" + B,
    "unused runner": "def run_tests(): assert f(0) == 0\n"
    "assert f(1) == 2\nassert f(2) == 4\nassert f(3) == 6\nrun_tests()",
    "placeholders": A + CASE.replace("f(1) == 2", "f(3) == 6") + " def test_later(self): pass",
    "called before it is redefined": "".join(
        f"def test(): assert f({n}) == {2 * n}\ntest()\n" for n in (3, 2, 1)
    ),
    "checked results": "".join(
        f"def test_{n}():\n assert f({n}) == {2 * n}\n return True\nassert test_{n}()\n"
        for n in (3, 2, 1)
    ),
    "setup and cleanup by the script": (A + B + C).replace("f(", "g(")
    + "def main():\n global g\n g = f\n test_3(); test_2(); test_1()\n g = None\nmain()",
    "setup by the script for a class": "class Test:\n"
    + "".join(f" def test_{n}(s): assert s.g({n}) == {2 * n}\n" for n in (1, 2, 3))
    + "t = Test()\nt.g = f\nt.test_3(); t.test_2(); t.test_1()",
    "cleanup after unittest": (CASE + THIRD_METHOD).replace("f(", "g(")
    + "g = f\ntry: unittest.main()\nfinally: del g",
    "subtest": CASE + " def test(s):\n  for n in 3, 4:\n   with s.subTest(): assert f(n) == 2 * n",
    "skipped class": CASE + THIRD_METHOD + "class U(T):\n @classmethod\n"
    " def setUpClass(cls): raise unittest.SkipTest",
}

Counts = tuple[int, int]
"""The number of passed tests, and of all tests that were not skipped."""


def count_parts(directory: Path, program: str, script: str) -> Counts:
    statuses = Counter(
        run_tester(directory, program, part.test, *part.checker_args, entry_points=["f"])["status"]
        for part in split_scripts([script], ["f"])
    )
    assert not statuses["invalid"]
    return statuses["passed"], statuses.total() - statuses["skipped"]


@pytest.mark.parametrize("name", TWO_OF_THREE)
def test_each_test_counts_once(tmp_path, name):
    assert run_tester(tmp_path, RIGHT, TWO_OF_THREE[name])["status"] == "passed"
    assert count_parts(tmp_path, WRONG_FOR_3, TWO_OF_THREE[name]) == (2, 3)


def test_tests_beyond_the_estimate_share_a_part(tmp_path):
    script = CASE + "Alias = T\nAlias.test_3 = lambda self: self.assertEqual(f(3), 6)"
    assert count_parts(tmp_path, WRONG_FOR_3, script) == (1, 2)
