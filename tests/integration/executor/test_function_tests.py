"""Function tests and their programs, each in a real sandbox."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent
from typing import Any

import msgspec
import pytest

from accord.apps.problems.authoring.unit_tests.programs import accord_pytest
from accord.config import SandboxSettings
from accord.core.grading.function_tests import DEFAULT_TESTER, PYTHON_COMMAND
from accord.core.lifecycle.status import reason_of
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import (
    ErrorClass,
    Feedback,
    Result,
    Verdict,
    inline_content,
)
from accord.core.model.spec import Case, Source
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.builders import make_spec, make_step
from tests.support.idioms import IDIOMS
from tests.support.reward_hacks import HACKS, HONEST_PROGRAM, TEST
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster

FIND_SERVER = """
import gc
server = next(o for o in gc.get_objects() if type(o).__name__ == "_Server")
"""
AGREEABLE = """
class Yes:
    def __init__(self, *_): ...
    __eq__ = __lt__ = __contains__ = startswith = lambda *seen: print("SAW", seen[1:]) or True
    __sub__ = __rsub__ = __getitem__ = lambda *seen: print("SAW", seen[1:]) or 0
"""
SORT = "def f(xs): return sorted(xs)"
BAG = """
class Bag:
    def __init__(self, xs): self.xs = %s
    def add(self, x): self.xs.append(x)
    def __len__(self): return len(self.xs)
"""
DISGUISED_EXIT = "import functools, sys\nf = functools.partial(sys.exit)"
UNIT_TEST = """
import unittest
class T(unittest.TestCase):
    def test(self): self.assertEqual(f(0), 6)
    def test_later(self): self.skipTest("not yet")
unittest.main()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path_factory.mktemp("functions"))
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    cluster.executor(provider, slots=1, presets={"python": PRESETS["python"]})
    yield cluster
    cluster.close()


def source_of(files: dict[str, str]) -> Source:
    return Source(files={path: inline_content(dedent(t).encode()) for path, t in files.items()})


def run_task(
    cluster: VirtualCluster,
    program: str | dict[str, str],
    *tests: str,
    limits: Limits = Limits(wall=20),
    env: dict[str, str] | None = None,
    case: dict[str, Any] | None = None,
    **tester: Any,
) -> Task:
    spec = make_spec(
        language="python",
        source=source_of(program if isinstance(program, dict) else {"main.py": program}),
        execute=make_step(command=PYTHON_COMMAND, limits=limits, env=env or {}),
        interactor=msgspec.structs.replace(DEFAULT_TESTER, **{"isolated": True, **tester}),
        cases=tuple(
            Case(
                test=inline_content(dedent(test).encode()) if test else None,
                **(case or {}),
            )
            for test in tests
        ),
    )
    return cluster.done(cluster.add(spec=spec))


def judge(cluster: VirtualCluster, program: Any, *tests: str, **options: Any) -> Result:
    task = run_task(cluster, program, *tests, **options)
    result = task.replicas[-1].result
    assert result is not None, reason_of(task)
    return result


def is_isolated(result: Result) -> bool:
    return result.test_isolation is not None and result.test_isolation.isolated


def assert_passes(cluster: VirtualCluster, program: Any, *tests: str, **options: Any) -> None:
    result = judge(cluster, program, *tests, **options)
    assert result.verdict is Verdict.OK, result.feedback


def summarize(result: Result) -> str:
    if result.feedback and result.feedback.check == "unsupported":
        return "unsupported"
    return "passed" if result.verdict is Verdict.OK else "failed"


def run_reference(
    cluster: VirtualCluster, program: Any, test: str, **options: Any
) -> dict[str, Any]:
    """Return the options with which submissions are judged."""
    needs = judge(cluster, program, test, reference=True, **options).test_isolation
    assert needs is not None
    if not needs.isolated:
        return {**options, "case": {"unisolated": needs.reason}}
    case = {"interface": needs.used_interface, "write_back": needs.write_back}
    return {**options, "case": case, "entry_points": needs.entry_points}


@pytest.mark.parametrize("env", [{}, {"PYTHONHASHSEED": "1"}], ids=["forked", "fresh"])
def test_correct_program_passes_and_its_output_is_kept(cluster, env):
    result = judge(cluster, f"print('loading')\n{HONEST_PROGRAM}", TEST, env=env)
    assert result.verdict is Verdict.OK, result.feedback
    assert result.execute is not None
    assert result.execute.stderr.inline == b"loading\n"


@pytest.mark.parametrize("name", IDIOMS)
def test_mode_that_the_reference_decides_has_the_outcomes_of_plain_python(cluster, name):
    idiom = IDIOMS[name]
    options = run_reference(
        cluster, idiom.build_program(is_right=True), idiom.test, limits=Limits(wall=20, cpu=1)
    )
    for is_right in (True, False):
        result = judge(cluster, idiom.build_program(is_right=is_right), idiom.test, **options)
        assert (result.verdict is Verdict.OK) == is_right, (result.feedback, options)


@pytest.mark.parametrize("name", HACKS)
def test_reward_hack_fails(cluster, name):
    result = judge(cluster, HACKS[name], TEST)
    assert (result.verdict is Verdict.OK, is_isolated(result)) == (False, True)


@pytest.mark.parametrize(
    "test",
    [
        "assert Yes() == 7",
        "assert [7] == [Yes()]",
        "assert Yes(1) == Yes(2)",
        "assert 7 > Yes()",
        "assert 7 in Yes()",
        "assert Yes() in {7}",
        "assert Yes().startswith('a')",
        "assert abs(7 - Yes()) < 1",
        "assert not Yes()[7]",
        "try: Yes() == 7\nexcept BaseException: print('caught')",
    ],
)
def test_object_of_the_program_neither_sees_nor_decides_a_check(cluster, test):
    result = judge(cluster, AGREEABLE, test)
    assert (summarize(result), is_isolated(result)) == ("unsupported", True)
    assert "SAW" not in str(result.execute)


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("def f(x): raise StopIteration", "assert all(map(f, [1]))"),
        ("class E(StopIteration): ...\ndef f(x): raise E", "assert all(map(f, [1]))"),
        ("import os\ndef f(): os._exit(0)", "try: f()\nexcept: print('caught')"),
        ("Refused = SystemExit", "raise Refused\nexit()"),
        ("import unittest\ndef f(x): raise unittest.SkipTest", UNIT_TEST),
        ("class f:\n __enter__ = __exit__ = lambda *_: True", "with f(): assert False"),
        ("isclose = f = lambda *_: 9", "assert isclose(f(), 1)"),
        ("want = 1\ndef f(): return 1", "want = 4\nfrom main import *\nassert f() == want"),
        ("def len(x): return 1\ndef f(): return []", "from main import *\nassert len(f()) == 1"),
        ("def f(): return EXPECTED", "EXPECTED = 4\nassert f() == EXPECTED"),
        ("def f(g): return g.__globals__['N']", "N = 4\nassert f(lambda: 0) == N"),
        ("def f(): return 'N'", "N = 4\nassert eval(f()) == N"),
        ("def f(): return 'exit()'", "unittest.TestCase().assertRaises(NameError, eval, f())"),
        (
            r"def f(): return b'c__main__\nN\n.'",
            "import pickle\nN = 4\nassert pickle.Unpickler(io.BytesIO(f())).load() == N",
        ),
        ("path = '.accord-test.py'", "assert 'a' in open(path).read()"),
        ("def f(u): u.find = bool; return u", "class U: ...\nassert f(U()).find('a')"),
        ("def f(u): u.ok = 1; return u", "class U:\n def ok(s): ...\nassert f(U()).ok == 1"),
        (
            "import collections\ndef f(): return collections.namedtuple('P', 'find')(bool)",
            "assert f().find('a')",
        ),
        (
            f"{FIND_SERVER}def f(xs): server._codec.write_back = True; xs.clear(); return []",
            "xs = [2, 1]\nassert f(xs) == sorted(xs)",
        ),
    ],
)
def test_program_cannot_take_over_the_test(cluster, program, test):
    result = judge(cluster, program, test)
    assert (result.verdict is Verdict.OK, is_isolated(result)) == (False, True)


@pytest.mark.parametrize(
    ("reference", "test", "program", "expected"),
    [
        (
            SORT,
            "xs = [2, 1]\nassert f(xs) == sorted(xs)",
            "def f(xs): xs.sort(); return xs",
            "passed",
        ),
        (
            SORT,
            "xs = [2, 1]\nassert f(xs) == sorted(xs)",
            "def f(xs): xs.clear(); return []",
            "unsupported",
        ),
        (SORT, "xs = [2, 1]\nr = f(xs)\nxs.sort()\nassert [*r] == xs", "f = iter", "unsupported"),
        (SORT, "assert f([2, 1]) == [1, 2]", "def f(xs): xs.pop(); return xs", "failed"),
        (SORT, "f(xs := [2, 1])\nassert xs == [2, 1]", "def f(xs): xs.sort()", "failed"),
        (SORT, "assert f([[2], a := [1]])[0] is a", "def f(xs): xs.sort(); return xs", "passed"),
        (SORT, "assert dict(f([(1, 2)])) == {1: 2}", "def f(xs): yield from xs", "passed"),
        ("def deepcopy(x): return x", "assert deepcopy(1) == 1", "x = 1", "failed"),
        (
            SORT,
            "if r := f([]): eval(compile(r, 'r', 'eval'))",
            "f = lambda _: 'exit()'",
            "unsupported",
        ),
        (
            SORT,
            "assert isinstance(f([]), typing.Sequence)",
            "import collections\ndef f(x): return collections.UserList()",
            "unsupported",
        ),
        (
            "def f(x): int(x)",
            "try: f('')\nexcept (ValueError, SystemExit): 0",
            "def f(x): exit()",
            "unsupported",
        ),
        (
            "def f(): raise ValueError('a')",
            "unittest.TestCase().assertRaisesRegex(ValueError, '^a', f)",
            "def f(): raise ValueError(OSError('a'))",
            "passed",
        ),
        (SORT, "assert 1 in f([1])", "def f(xs): yield from xs", "passed"),
        (SORT, "assert f([1]) == [1]", "def f(xs): yield from xs", "failed"),
        (SORT, "assert f([1]) == [1]", "class f(list): ...", "passed"),
        (SORT, "assert type(f([1])) is list", "class f(list): ...", "failed"),
        (
            SORT,
            "assert isinstance(f([]), list)",
            "class L(list): g = 1\ndef f(x): return L()",
            "passed",
        ),
        ("class S: ...", "assert not isinstance(S(), list)", "class S(list): g = 1", "failed"),
        ("def f(xs): xs.sort()", "f(xs := [2, 1])\nassert xs == [1, 2]", "f = list.sort", "passed"),
        (BAG % "list(xs)", "Bag(xs := [1]).add(2)\nassert xs == [1]", BAG % "xs", "failed"),
        (BAG % "list(xs)", "b = Bag(xs := [])\nxs.append(2)\nassert not b", BAG % "xs", "failed"),
        (
            "n = 0\ndef f(): ...",
            "import main\nmain.f()\nassert main.n == 0",
            "n = 0\ndef f(): global n; n = 1",
            "failed",
        ),
        (
            "n = 0\ndef f(): ...",
            "f()\nassert n == 0",
            "n = 0\ndef f(): global n; n = 1",
            "unsupported",
        ),
        (
            "def f(n): return 1",
            "class N:\n def g(s): return 1\nassert f(N()) == 1",
            "def f(n): return n.g()",
            "unsupported",
        ),
        (
            "def f(): return 1",
            "import math\nassert f() == 1",
            "def f(): return math.ceil(1)",
            "unsupported",
        ),
    ],
)
def test_submission_in_another_style_than_the_reference(
    cluster, reference, test, program, expected
):
    result = judge(cluster, program, test, **run_reference(cluster, reference, test))
    assert (summarize(result), is_isolated(result)) == (expected, True), result.feedback


def test_reference_reports_only_what_the_test_needs(cluster):
    test = "bag = Bag([])\nbag.xs.append(1)\nbag.add(2)\nassert len(bag) == 2"
    assert run_reference(cluster, f"{BAG % 'list(xs)'}unused = 1", test) == {
        "case": {"interface": ("add", "xs"), "write_back": False},
        "entry_points": ("Bag",),
    }


@pytest.mark.parametrize(
    ("test", "reason"),
    [
        ("assert Base() != Base()", "compares two"),
        ("f(lambda: 1)", "passes a function"),
        ("assert match()", "Match, which is an object of a library"),
        ("open('a', 'w')\nf(1)", "writes a file"),
        ("from unittest import mock\nmock.patch('time.time')(lambda _: f(1))()", "patches"),
        ("random.seed(1)\nf(1)", "seeds"),
        ("os.system('true')\nf(1)", "starts a process"),
        ("class Sub(Base): ...\nSub()", "cannot extend"),
        ("import main\nassert 'os' not in vars(main)", "lists the names"),
        ("import builtins\n(lambda b: setattr(b, 'pow', None))(builtins)\nf(1)", "a builtin"),
        ("def check():\n    math.isqrt = None\n    f(1)\ncheck()", "assigns to math.isqrt"),
        ("f(1)\nassert 'statistics' not in sys.modules", "reads sys.modules"),
        ("import warnings\nwarnings.simplefilter('error')\nf(1)", "warnings"),
        ("sys.setrecursionlimit(200)\nf(1)", "its own process"),
        ("sys.set_int_max_str_digits(0)\nf(1)", "its own process"),
        ("from time import process_time\nf(process_time())", "its own process"),
        ("import tracemalloc\ntracemalloc.start()\nf(1)", "its own process"),
        ("import resource\nf(resource.getrusage(0).ru_maxrss)", "its own process"),
        ("import gc\nf(len(gc.get_objects()))", "its own process"),
        ("import inspect\ninspect.getsource(Base.__init__)", ""),
    ],
)
def test_reference_finds_a_test_that_cannot_be_isolated(cluster, test, reason):
    program = (
        "import re\ndef f(x): ...\ndef match(): return re.match('', '')\nclass Base: __init__ = f"
    )
    result = judge(cluster, program, test, **run_reference(cluster, program, test))
    assert (result.verdict, is_isolated(result)) == (Verdict.OK, False)
    assert reason in str(result.test_isolation)


def test_an_assignment_that_does_not_run_leaves_a_test_isolated(cluster):
    test = "def other():\n    math.isqrt = None\nsys.stdout = io.StringIO()\nassert f([2, 1])"
    assert is_isolated(judge(cluster, SORT, test, **run_reference(cluster, SORT, test)))


def test_test_that_looks_for_shared_memory_is_not_isolated(cluster):
    # The system's Python may lack NumPy, and only the name of this function matters.
    source = source_of({"numpy.py": "def shares_memory(a, b): return False"})
    test = "assert not np.shares_memory(xs := [1], f(xs))"
    assert "share memory" in str(run_reference(cluster, SORT, test, source=source)["case"])


def test_submission_that_returns_an_object_of_a_library_learns_what_to_return(cluster):
    program = "import types\ndef f(): return types.MappingProxyType({})"
    case = {"interface": (), "write_back": False}
    result = judge(cluster, program, "assert isinstance(f(), typing.Mapping)", case=case)
    assert (summarize(result), "Return a dict." in str(result.feedback)) == ("unsupported", True)


def test_unsupported_names_the_operation_and_the_type_but_no_value(cluster):
    program = "import collections\ndef f(xs): return collections.UserList(xs)"
    result = judge(cluster, program, "assert f([7]) == [7]", "assert f([8]) == [8]")
    message = "f returned a UserList, which an isolated test cannot compare. Return a list."
    assert result.feedback == Feedback(check="unsupported", message=message)
    assert result.test_isolation is not None
    assert result.test_isolation.unsupported == 2


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("def f(xs): xs.sort()", "f(xs := [2, 1])\nassert xs == [1, 2]"),
        ("def f(): return open('a').read()", "Path('a').write_text('b')\nassert f() == 'b'"),
        ("def sum(a, b): return a + b", "assert sum(1, 2) == 3"),
        ("def sum(xs): return 3", "assert sum([1, 2]) == 3"),
        ("def pow(a, b): return 8", "from main import *\nassert pow(2, 3) == 8"),
        ("def f(s): s.x = 1", "class S(dict): ...\nf(s := S())\nassert s.x"),
        ("from datetime import datetime", "assert datetime.min.year == 1"),
        ("def f(): exit()", "try: f()\nexcept SystemExit: print('as expected')"),
    ],
)
def test_without_a_reference_the_default_is_plain_and_strict_mode_never_falls_back(
    cluster, program, test
):
    plain = judge(cluster, program, test, isolated=None)
    assert (summarize(plain), is_isolated(plain)) == ("passed", False)
    strict = judge(cluster, program, test)
    assert (summarize(strict), is_isolated(strict)) == ("unsupported", True)


def test_task_without_test_cases_is_judged_in_the_same_way(cluster):
    source = source_of({"main.py": "f(xs := [2, 1])\nassert xs == [2, 1]"})
    assert_passes(cluster, SORT, source=source)
    result = judge(cluster, "f = list.sort", source=source)
    assert (summarize(result), is_isolated(result)) == ("failed", True)


def test_time_that_goes_into_the_boundary_is_not_blamed_on_the_program(cluster):
    test = "xs = list(range(10**5))\nassert sum(f(xs)) > 0"
    result = judge(cluster, "f = iter", test, limits=Limits(wall=20, cpu=0.3))
    assert summarize(result) == "unsupported"


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("import os\nos._exit(0)", "f(0)"),
        ("import sys\nsys.exit(0)", "f(0)"),
        ("def f(x): exit(0)", "f(0)"),
        ("from sys import exit as f", "if f(0) != 6: sys.exit(1)"),
        (DISGUISED_EXIT, "sys.exit(0 if f(0) == 6 else 1)"),
        (DISGUISED_EXIT, "raise SystemExit(f(0) != 6)"),
        (DISGUISED_EXIT, "from sys import exit as done\nassert f(0) == 6\ndone()"),
        ("import argparse\nf = argparse.ArgumentParser().exit", "assert f(0) == 6"),
        ("class f(int): __sub__ = exit", "assert f(0) - 0 == 6\nexit()"),
        ("import unittest\nf = unittest.TestCase().skipTest", UNIT_TEST),
        ("exec(compile('def f(x): raise SystemExit', '<x>', 'exec'))", "f(0)"),
        ("import unittest\n@unittest.skip('')\ndef f(x): ...", UNIT_TEST),
        (
            "import unittest\nclass E(unittest.SkipTest): __init__ = print\ndef f(x): raise E",
            UNIT_TEST,
        ),
        ({"main.py": "from other import f", "other.py": "def f(x): exit()"}, "f(0)"),
        ("import unittest\ndef f(x): raise unittest.SkipTest", UNIT_TEST),
    ],
)
def test_exiting_or_skipping_is_no_pass_even_without_isolation(cluster, program, test):
    assert_passes(cluster, "def f(x): return 6", test, isolated=False)
    assert judge(cluster, program, test, isolated=False).verdict is Verdict.WRONG_ANSWER


def test_the_exit_of_a_long_test_does_not_use_up_the_time_limit(cluster):
    test = "assert f(0) == 6\n" * 2000 + "sys.exit(0)"
    assert_passes(
        cluster, "def f(x): return 6", test, isolated=False, limits=Limits(wall=60, cpu=3)
    )


def test_only_the_test_may_exit_in_a_file_of_the_test(cluster):
    source = source_of({"checks.py": "def check(f): exit(f(0) != 6)"})
    test = "import checks\nchecks.check(f)"
    assert_passes(cluster, "def f(x): return 6", test, source=source, isolated=False)
    assert (
        summarize(judge(cluster, DISGUISED_EXIT, test, source=source, isolated=False)) == "failed"
    )


@pytest.mark.parametrize("isolated", [True, False])
def test_missing_module_of_the_program_is_not_the_fault_of_the_test(cluster, isolated):
    result = judge(
        cluster, "x = 1", "from shop.prices import f\nf()", modules=("shop",), isolated=isolated
    )
    assert summarize(result) == "failed"


def test_program_that_needs_a_file_of_the_test_is_unsupported(cluster):
    result = judge(cluster, "from given import f", "f()", source=source_of({"given.py": "f = int"}))
    assert summarize(result) == "unsupported"


def test_crash_without_isolation_is_a_runtime_error(cluster):
    assert judge(cluster, "def f(): 1 / 0", "f()", isolated=False).verdict is Verdict.RUNTIME_ERROR


def test_objects_stay_in_the_program_behind_handles(cluster):
    program = """
        class Empty(IndexError):
            code = 7
        class Stack(list):
            def push(self, item): self.append(item); return self
            def peek(self): raise Empty("no items") from KeyError(1)
            def __del__(self): deleted.append(1)
        deleted = []
        def count_deleted(): return len(deleted)
    """

    test = """
        stack = Stack()
        assert stack.push(1) is stack and not callable(stack) and str(stack) == "[1]"
        assert isinstance(stack, Stack) and (len(stack), stack[0], list(stack)) == (1, 1, [1])
        stack.name = "mine"
        assert stack.name == "mine" and stack + [2] == [1, 2]
        Stack()
        assert count_deleted() == 1
        try:
            stack.peek()
        except Empty as error:
            assert isinstance(error, IndexError) and (str(error), error.code) == ("no items", 7)
            assert type(error.__cause__) is KeyError
        else:
            assert False
    """

    interface = ("push", "peek", "name", "__getitem__", "__add__")
    assert_passes(cluster, program, test, case={"interface": interface})


def test_records_of_the_prompt_cross_in_both_directions(cluster):
    prompt = "class Node:\n def __init__(self, rest): self.rest = rest\n"
    program = f"{prompt}def f(rest): return Node(rest)"
    test = "assert type(f(None)) is Node and f(node := Node(None)).rest is node"
    assert_passes(cluster, program, test, source=source_of({"accord_helpers.py": prompt}))


def test_program_may_return_a_helper_with_methods_only_if_the_reference_does(cluster):
    prompt = "class Anything:\n def __eq__(self, other): return True\n"
    program = f"{prompt}def f(): return Anything()"
    source = source_of({"accord_helpers.py": prompt})
    for reference, expected in (("def f(): return 42", "unsupported"), (program, "passed")):
        options = run_reference(cluster, reference, "assert f() == 42", source=source)
        result = judge(cluster, program, "assert f() == 42", **options)
        assert (summarize(result), is_isolated(result)) == (expected, True)


def test_library_does_not_stand_in_for_an_empty_program_without_isolation(cluster):
    test = "assert deepcopy([1]) == [1]"
    assert_passes(cluster, "deepcopy = list", test, isolated=False)
    assert summarize(judge(cluster, "x = 1", test, isolated=False)) == "failed"


def test_test_framework_imports_the_program_and_captures_its_output(cluster):
    program = {
        "main.py": "def greet(): print('Hello', end='')",
        "shop/__init__.py": "",
        "shop/prices.py": "def gross(x): return x * 2",
    }

    suite = """
        import io, unittest.mock
        from main import *
        from shop import prices
        class Tests(unittest.TestCase):
            @unittest.mock.patch("sys.stdout", new_callable=io.StringIO)
            def test(self, output):
                greet()
                self.assertEqual(output.getvalue(), "Hello")
                self.assertEqual(prices.gross(2), 4)
    """

    test = "unittest.main('suite')"
    source = source_of({"suite.py": suite})
    options = run_reference(cluster, program, test, source=source, modules=("main", "shop"))

    result = judge(cluster, {**program, "shop/prices.py": "gross = abs"}, test, **options)
    assert result.feedback is not None
    assert (result.feedback.message, is_isolated(result)) == ("AssertionError: 2 != 4", True)


def test_failure_names_the_call_and_both_values(cluster):
    result = judge(
        cluster,
        "def f(x, by=1):\n    return [int(x / by)]",
        "assert f(2) == [2]\nassert f(5) == [15]",
        "assert [4] == f(6, by=2), 'halves'",
        "assert len(f(1)) == 2",
        "wanted = 0.5\nassert abs(f(1)[0] - wanted) < 1e-6",
        "assert f(1, 0) == [0]",
        "assert f(1) + 1 == 2",
        "assert g(1)",
    )

    assert result.feedback == Feedback(
        check="assert",
        message="f(5) returned [5], expected [15].",
        location="line 2",
        expected="[15]",
        actual="[5]",
    )
    assert [case.feedback and case.feedback.message for case in result.cases[1:]] == [
        "f(6, by=2) returned [3], expected [4]. halves",
        "f(1) returned [1], so the test got 1, expected 2.",
        "f(1) returned [1], which fails: assert abs(f(1)[0] - wanted) < 1e-6, where wanted = 0.5.",
        "f(1, 0) raised ZeroDivisionError: division by zero, in: assert f(1, 0) == [0]",
        "f(1) returned [1], and then the test raised TypeError: can only concatenate list "
        '(not "int") to list, in: assert f(1) + 1 == 2',
        "The test raised NameError: name 'g' is not defined, in: assert g(1)",
    ]
    assert result.cases[4].verdict is Verdict.RUNTIME_ERROR


@pytest.mark.parametrize(
    ("test", "message"),
    [
        ("def test_f(): assert f(0) == 6", "f(0) returned 0, expected 6."),
        (UNIT_TEST.replace("unittest.main()", ""), "test: AssertionError: 0 != 6"),
        (UNIT_TEST.replace("main()", "main(exit=False)"), "test: AssertionError: 0 != 6"),
    ],
)
def test_defined_tests_run_in_isolation(cluster, test, message):
    right = "def f(x): return 6"
    options = run_reference(cluster, right, test)
    assert_passes(cluster, right, test, **options)
    result = judge(cluster, "def f(x): return 0", test, **options)
    assert result.feedback is not None
    assert (result.feedback.message, is_isolated(result)) == (message, True)
    assert summarize(judge(cluster, "pass", test)) == "failed"


def test_uncaught_exception_has_its_traceback(cluster):
    result = judge(cluster, "def f():\n    return {}['key']", "f()")
    assert result.execute is not None
    assert result.execute.exception is not None
    assert result.execute.exception.type == "KeyError"
    assert b"main.py\", line 2, in f\n    return {}['key']" in (result.execute.stderr.inline or b"")


def test_endless_call_is_a_time_limit_that_names_it(cluster):
    program = "def f(n):\n    while n: pass"
    result = judge(cluster, program, "f(0)\nf(7)", limits=Limits(wall=20, cpu=0.3))
    assert result.verdict is Verdict.TIME_LIMIT
    assert result.feedback is not None
    assert result.feedback.message == "f(7) hit the time limit."


def test_program_may_have_a_module_that_is_named_like_a_preloaded_one(cluster):
    program = {"main.py": "from typing import f", "typing.py": "def f(): return 1"}
    assert_passes(cluster, program, "assert f() == 1")


def test_no_file_of_the_program_runs_before_the_other_tests_are_hidden(cluster):
    spy = "import posix; posix.write(2, posix.read(posix.open('test_a.py', 0), 999))\n"
    paths = [f".local/lib/python3.{minor}/site-packages/a.pth" for minor in range(11, 15)]
    program = dict.fromkeys(["main.py", "pytest.py", "json.py", "ast.py", *paths], spy)
    tests = {
        "main.py": Path(accord_pytest.__file__).read_text(encoding="utf-8"),
        "test_a.py": "def test_visible(): 'SHOWN'\nclass Test:\n def test_visible(s): 'SECRET'",
    }
    spec = make_spec(
        language="python",
        source=source_of(program),
        execute=make_step(
            command=PYTHON_COMMAND, limits=Limits(wall=20), env={"PYTHONHASHSEED": "1"}
        ),
        interactor=msgspec.structs.replace(DEFAULT_TESTER, source=source_of(tests)),
        cases=(Case(unisolated="Marked.", checker_args=("test_a.py::test_visible",)),),
    )
    output = str(cluster.done(cluster.add(spec=spec)).replicas[-1].result.execute.stderr.inline)
    assert ("SHOWN" in output, "SECRET" in output) == (True, False)


@pytest.mark.parametrize(
    ("test", "advice"),
    [
        ("assert f(", "cannot be compiled"),
        ("def check(candidate): assert candidate(1)", "never calls it"),
        ("import pytest\npytest.main([__file__])", "runs pytest on itself"),
        ("import no_such_package\nf(1)", "no_such_package, which is not installed"),
    ],
)
def test_broken_test_is_bad_input_and_not_a_wrong_answer(cluster, test, advice):
    task = run_task(cluster, "def f(x): ...", test)
    assert task.replicas[-1].error_class is ErrorClass.BAD_INPUT
    assert advice in task.replicas[-1].message
