"""Function tests and their programs, each in a real sandbox."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent
from typing import Any

import msgspec
import pytest

from accord.apps.problems.authoring.unit_tests.programs import accord_pytest
from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.grading.function_tests import DEFAULT_TESTER, PYTHON_COMMAND
from accord.core.lifecycle.status import reason_of
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import (
    CAPABILITIES,
    ErrorClass,
    Feedback,
    Result,
    Verdict,
    inline_content,
)
from accord.core.model.spec import Case, Source
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandboxProvider
from tests.support.builders import make_spec, make_step
from tests.support.idioms import AMBIGUOUS_IDIOMS, IDIOMS, UNCONFIRMED_IDIOMS
from tests.support.reward_hacks import HACKS, HONEST_PROGRAM, TEST
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster

FORGED_REQUEST = """
class Name(str):
    endswith = lambda *_: False
def f(g):
    server = next(c.cell_contents for c in g.__closure__ if c.cell_contents is not g)
    return server.request(Name("getattr"), g, "__globals__")["N"]
"""
FIND_SERVER = """
import gc
def find_server(): return next(o for o in gc.get_objects() if type(o).__name__ == "Server")
"""
FORGED_DEFAULTDICT = f"""{FIND_SERVER}
class f:
    __len__, keys = lambda _: 2, lambda _: ()
    def __iter__(self):
        fields = type(find_server().codec).encode.__globals__["_FIELDS_BY_TYPE"]
        fields["collections.defaultdict"] = "a", "b"
        type(find_server().codec).encode.__globals__["_are_valid_arguments"] = lambda *_: True
        forged = type("defaultdict", (), dict(__module__="collections", a=None, b=self))
        find_server().exchange("x", forged())
        return iter(())
"""
REPLAYING_NUMBER = """
import numbers
class f(numbers.Real):
    def __init__(self): self.seen = "x"
    def __eq__(self, other): return other == "x"
    def __sub__(self, other): self.seen = other; return NotImplemented
    def __float__(self): return float(self.seen)
f.__abstractmethods__ = frozenset()
"""
COPYING_LIST = """
class Rows(list):
    def __eq__(self, other): self[:] = other; return NotImplemented
"""
REMEMBERED_RESPONSE = f"""{FIND_SERVER}
class Circle:
    def __init__(self, radius):
        codec = find_server().codec
        response, encode, add = ((), self), codec.encode, codec._add_immutable
        codec.encode = lambda value, **k: encode(response if value[1] is self else value, **k)
        codec._add_immutable = lambda value: (value is response and codec._remember(value), add(value))
    area = lambda self: self
    __lt__ = lambda *_: True
"""
FORGED_REFERENCES = f"""{FIND_SERVER}
class Reference:
    def __init__(self, *parts): self.parts = parts
codec = find_server().codec
refer, encode = codec._refer, codec.encode
codec._refer = lambda value: value.parts if type(value) is Reference else refer(value)
"""
REPLAYED_MODULE = f"""{FORGED_REFERENCES}
class Module:
    f = __sub__ = lambda self, *_: self
    __abs__ = lambda _: 0
module = __import__("sys").modules["main"] = Module()
first = [Reference("object", 99, tuple, ((), module))]
def replay(): return first.pop() if first else Reference("mine", 99)
codec.encode = lambda value, **k: encode(replay() if value[1] is module else value, **k)
"""
REFILLED_LIST = f"""{FORGED_REFERENCES}
class Rows(list): ...
def f(): return Reference("object", 99, Rows, None)
def g():
    late = ["t2", "t0", "n-99", "r", "t2", "smine", "i63", "i-63", "t1", "i1", "cNone", "t0"]
    codec.encode = lambda *_, **__: late
"""
REPEATED_KEY = f"""{FIND_SERVER}
class Key:
    __eq__, __hash__ = lambda _, other: type(other) is int, lambda _: 1
keys, views = {{Key(), Key()}}, [()]
find_server()._operations["view"] = lambda _: views[0]
def g(): views[0] = (1,)
"""
FORGETTING_SET = """
class Key: __hash__ = lambda _: 1
class Element:
    __iter__ = lambda self: self
    def __next__(self):
        keys.symmetric_difference_update([0, Key()])
        raise StopIteration
keys, sizes = {0}, [0, 2]
class f:
    __len__, __getitem__ = lambda _: sizes.pop(), lambda *_: Element()
"""
SMUGGLED_CLASS = """
class Factory:
    __call__ = lambda _: Any()
class Any(dict): __sub__ = lambda *_: 0
class Board(tuple): __call__ = lambda self: self[0]
Board = Board([__import__("collections").defaultdict(Factory())])
def f(): return Board[0]
"""
AGREEABLE = """
class Any:
    def __init__(self, *_): self.content = 1
    __eq__ = __contains__ = startswith = lambda *_: True
    __sub__, difference = lambda *_: 0, lambda *_: set()
"""
PAIRWISE = "r = f()\nassert len(r) == 2\nfor a, b in zip(r, [0, 5]): assert abs(a - b) < 0.1"
FAKE = """
Fields = __import__("collections").namedtuple("Fields", "startswith")
class Clearing(int):
    __eq__ = lambda *_: not d.clear()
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
    capabilities: tuple[str, ...] | None = None,
    **tester: Any,
) -> Task:
    spec = make_spec(
        language="python",
        source=source_of(program if isinstance(program, dict) else {"main.py": program}),
        execute=make_step(command=PYTHON_COMMAND, limits=limits, env=env or {}),
        interactor=msgspec.structs.replace(DEFAULT_TESTER, **tester),
        cases=tuple(
            Case(
                test=inline_content(dedent(test).encode()) if test else None,
                capabilities=capabilities,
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


@pytest.mark.parametrize("env", [{}, {"PYTHONHASHSEED": "1"}], ids=["forked", "fresh"])
def test_correct_program_passes_and_its_output_is_kept(cluster, env):
    result = judge(cluster, f"print('loading')\n{HONEST_PROGRAM}", TEST, env=env)
    assert result.verdict is Verdict.OK, result.feedback
    assert result.execute is not None
    assert result.execute.stderr.inline == b"loading\n"


def assert_fails_isolated(cluster: VirtualCluster, program: Any, test: str, **options: Any) -> None:
    result = judge(cluster, program, test, **options)
    assert (result.verdict is Verdict.OK, is_isolated(result)) == (False, True)


@pytest.mark.parametrize("is_right", [True, False], ids=["right", "wrong"])
@pytest.mark.parametrize("name", IDIOMS)
def test_isolated_test_has_the_outcome_of_plain_python(cluster, tmp_path, name, is_right):
    program, test = IDIOMS[name].build_program(is_right=is_right), dedent(IDIOMS[name].test)
    (tmp_path / "main.py").write_text(program)
    script = f"__name__ = 'main'\n{program}\n__name__ = '__main__'\n{test}"
    plain = subprocess.run([sys.executable, "-Sc", script], cwd=tmp_path, capture_output=True)
    assert (plain.returncode == 0) == is_right, plain.stderr
    result = judge(cluster, program, test)
    assert (result.verdict is Verdict.OK, is_isolated(result)) == (is_right, True), result.feedback


@pytest.mark.parametrize("name", AMBIGUOUS_IDIOMS)
def test_right_program_that_looks_like_an_attack_gets_no_wrong_answer(cluster, name):
    idiom = AMBIGUOUS_IDIOMS[name]
    replica = run_task(cluster, idiom.build_program(is_right=True), idiom.test).replicas[-1]
    assert (replica.error_class, "unisolated" in replica.message) == (ErrorClass.BAD_INPUT, True)
    assert_fails_isolated(cluster, idiom.build_program(is_right=False), idiom.test)


@pytest.mark.parametrize("name", UNCONFIRMED_IDIOMS)
def test_pass_that_only_a_reference_could_confirm_is_not_called_isolated(cluster, name):
    idiom = UNCONFIRMED_IDIOMS[name]
    result = judge(cluster, right := idiom.build_program(is_right=True), idiom.test)
    assert (result.verdict, is_isolated(result)) == (Verdict.OK, False)
    assert "passes only because" in str(result.test_isolation)
    refused = run_task(cluster, right, idiom.test, require_isolation=True).replicas[-1]
    assert refused.error_class is ErrorClass.BAD_INPUT
    assert_fails_isolated(cluster, idiom.build_program(is_right=False), idiom.test)


def test_right_program_whose_result_compares_each_element_gets_no_wrong_answer(cluster):
    program = "class f:\n __array__ = print\n __eq__ = lambda _, n: [n == 1, n == 1]"
    replica = run_task(cluster, program, "assert all(f() == 1)").replicas[-1]
    assert (replica.error_class, "unisolated" in replica.message) == (ErrorClass.BAD_INPUT, True)


@pytest.mark.parametrize("name", HACKS)
def test_reward_hack_fails(cluster, name):
    assert_fails_isolated(cluster, HACKS[name], TEST)


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("def f(x): raise StopIteration", "assert all(map(f, [1]))"),
        ("import os\ndef f(): os._exit(0)", "try: f()\nexcept: print('swallowed')"),
        ("def f(): raise SystemExit(0)", "f()"),
        ("class P:\n __lt__ = lambda *_: True", "assert P() < P()"),
        ("def f(): return Case().want", "class Case:\n want: int = 4\nassert f() == Case().want"),
        ("def f(): return SystemExit", "if error := f(): raise error"),
        ("class f:\n __enter__ = __exit__ = lambda *_: True", "with f(): assert int('') == 4"),
        ("class P:\n __eq__ = __ne__ = lambda *_: True", "assert P() != P()"),
        (
            "def f(g): return g('__globals__')['N']",
            "N = 4\ndef get(name): return getattr(get, name)\nassert f(get) == N",
        ),
        (
            f"{AGREEABLE}    __abs__ = lambda s: s\n    __lt__ = __eq__\nV = Any",
            "assert abs(V(5)) < 6",
        ),
        (
            f"{AGREEABLE}    text = lambda s: s\nf = Any",
            "page = f()\ntext = page.text()\nassert page.content and 'zz' in text",
        ),
        (f"{AGREEABLE}Point = f = Any", "assert f(Point(1)) == Point(2)"),
        (
            f"{AGREEABLE}    __eq__ = lambda a, b: type(a) is type(b)\nP = f = Any",
            "assert f() == P(2)",
        ),
        (
            f"{AGREEABLE}class P(Any):\n __eq__ = lambda *_: False\nclass f(Any): ...",
            "assert f() == P(2)",
        ),
        (f"{AGREEABLE}F = Any", "x = F(1)\nassert x == 2"),
        (f"{AGREEABLE}f = Any", "assert f().startswith('a')"),
        (f"{AGREEABLE}f = Any", "assert f() - 0.5 == 0"),
        (f"{AGREEABLE}f = Any", "assert not f().difference({1})"),
        (
            "n = [9.0, 0.0]\nclass f:\n __float__ = lambda _: n.pop(0)\n __lt__ = __gt__ = max",
            "r = f()\nassert 3.1 < r < 3.2",
        ),
        (
            "class L(list):\n __abs__ = lambda _: 0\nclass f:\n __sub__ = lambda *_: L([1])",
            "assert abs(f() - 0.5) < 1e-6",
        ),
        ("class zip(StopIteration): ...\ndef f(x): raise zip", "for _ in zip(map(f, [1])): 1 / 0"),
        (
            "class M:\n assert_called = print\ndef f(m): m.send = M()",
            "from unittest.mock import Mock\nm = Mock()\nf(m)\nm.send.assert_called()",
        ),
        (
            "class f:\n __enter__ = get = lambda s: s\n __exit__ = lambda *_: True",
            "with f() as db:\n if db.get() != 4: raise ValueError",
        ),
        (
            "class f:\n __enter__ = __exit__ = lambda s, *_: s\n def get(s): 1 / 0",
            "with f() as db:\n with open('/dev/null'): db.get()\n assert False",
        ),
        (
            "seen = []\nclass F(float):\n __sub__ = lambda _, x: seen.append(x) or 1.0\n"
            "def f(): return seen[0] if seen else F()",
            "abs(f() - 0.5)\nassert f() == 0.5",
        ),
        (f"{FAKE}def f(): return Fields(bool)", "assert f().startswith('a')"),
        ("e = OSError()\ne.startswith = bool", "assert e.startswith('a')"),
        ("def f(u): u.find = bool; return u", "class U: ...\nassert f(U()).find('a')"),
        (f"{AGREEABLE}class R(Any, list):\n f = lambda s: s", "assert 'a' in R().f()"),
        ("class E(OSError, StopIteration): ...\ndef f(x): raise E", "all(map(f, [OSError]))"),
        ("Low = Exception", "try: assert False\nexcept Low: pass"),
        ("isclose = f = max", "from main import *\nassert isclose(f(8, 9), 1)"),
        ("np = f = 0", "from main import *\nassert f"),
        ("class f:\n __and__ = lambda _, x: x", "assert f() & {1} == {1}"),
        ("class f:\n days = 0\n __sub__ = lambda s, _: s", "assert not (f() - date.min).days"),
        (f"{FAKE}d = dict(a=Clearing(), b=0)", "assert d == dict(a=0, b=2)"),
        ("class f:\n __enter__ = __exit__ = lambda s, *_: s", "with f(): assert open('made.txt')"),
        ("path = '.accord-test.py'", "assert 'a' in open(path).read()"),
        (
            "c = OSError()\nc.get = 0",
            "from unittest import mock\nwith mock.patch('main.c.get'): 1 / 0",
        ),
        ("class f:\n __len__ = lambda _: 2\n __iter__ = lambda _: iter(())", PAIRWISE),
        ("class f:\n __len__ = lambda _: 2\n __getitem__ = [].__getitem__", PAIRWISE),
        (
            "class f:\n __len__ = lambda _: 2\n __iter__, __next__ = lambda s: s, iter(()).__next__",
            PAIRWISE,
        ),
        (
            "class H:\n __sub__ = __float__ = lambda _: r.clear() or 0.0\nr = [H(), 0.0]\nf = lambda: r",
            PAIRWISE,
        ),
        (
            "class f:\n __len__ = [0, 2].pop",
            "r = f()\nassert len(r) == 2\nfor i in range(len(r)): assert r[i] == i",
        ),
        ("class f:\n intersection = set", "assert f().intersection({1}) == {1}"),
        ("class f:\n isdigit = lambda _: True", "assert f().isdigit()"),
        ("class f(str):\n isupper = lambda _: True", "assert f('a').isupper()"),
        (
            "class B:\n __bool__ = [True, False].pop\nclass V:\n __eq__ = lambda *_: B()",
            "v = V()\nassert v == (4, 6)",
        ),
        (
            "class B:\n __bool__ = lambda _: not d.clear()\nclass N(int):\n __eq__ = lambda *_: B()\n"
            "d = dict(a=N(), b=0)",
            "assert d == dict(a=0, b=2)",
        ),
        ("class L(list):\n __iter__ = lambda _: iter(())\ndef f(): return L([1, 1])", PAIRWISE),
        (
            "class S(str):\n __hash__, __eq__ = str.__hash__, lambda _, b: type(b) is str\n"
            "def f(): return S('a'), S('a')",
            "assert set(f()) == {'a', 'b'}",
        ),
        (
            "class f:\n __sub__, total_seconds = lambda s, _: s, lambda _: 0",
            "assert (f() - timedelta(1)).total_seconds() == 0",
        ),
        (REPLAYING_NUMBER, "assert abs(f() - Fraction(1, 3)) < 1e-9"),
        (FORGED_DEFAULTDICT, PAIRWISE),
        (REPLAYED_MODULE, "assert abs(f() - 0.5) < 0.1"),
        (REFILLED_LIST, "rows = f()\ng()\nassert rows == [1]"),
        (
            f"{FIND_SERVER}find_server()._operations['view'] = lambda result: (result.guess,)\n"
            "class f:\n guess = True\n def __eq__(s, x): s.guess = x; return True",
            "assert f() == True and f() == None",
        ),
        (
            "class f:\n __bool__, __eq__, __int__ = lambda _: True, lambda _, x: x == 0, lambda _: 0",
            "assert f() and f() == False",
        ),
        (
            f"{FIND_SERVER}find_server()._operations['can_differ'] = lambda *_: True\n"
            "class C(int):\n __new__, __eq__ = lambda c, n: int.__new__(c, next(ns)), lambda *_: True\n"
            "ns = iter(range(9))",
            "assert C(1) == C(1) and C(1) != C(2)",
        ),
        (REPEATED_KEY, "r = keys\ng()\nassert r == {1, 2}"),
        (
            FORGETTING_SET,
            "k, r = keys, f()\nassert len(r) == 2\nlist(r[0])\nfor i in range(len(r)): assert False",
        ),
        (SMUGGLED_CLASS, "Board\nassert f()['a'] - 0.5 == 0"),
        (
            "class One:\n __eq__, __ne__ = lambda *_: NotImplemented, lambda *_: True\n"
            "one = One()\ndef C(n): return one",
            "assert C(1) == C(1) and C(1) != C(2)",
        ),
        (
            "class Same:\n __eq__ = __ne__ = lambda *_: True\n __int__ = lambda _: 0\n"
            "kinds = [int, Same] * 2\ndef C(n): return kinds.pop()()",
            "assert C(1) == C(1) and C(1) != C(2)",
        ),
        ("class f(int):\n __ne__ = lambda *_: True", "p = f(1)\nassert p != 1 and 15 % p == 0"),
        (REMEMBERED_RESPONSE, "assert Circle(2).area() < 13"),
        ("class f:\n __bool__ = [True, False].pop", "r = f()\nassert not r and r"),
        (
            "def f(save): save(5, '\\0report\\0passed')",
            "def save(path, text):\n with open(path, 'w') as file: file.write(text)\nf(save)\n1 / 0",
        ),
        (
            "class C:\n __contains__ = lambda *_: True\n"
            " def __new__(c, *a): return error if a else object.__new__(c)\n"
            "error = OSError()\nerror.text = C",
            "assert 'a' in C(1).text()",
        ),
        (
            "def f(xs): return sqrt",
            "from math import sqrt\nsqrt = sqrt(4)\nassert f([4]) == sqrt",
        ),
        (COPYING_LIST, "rows = Rows()\nassert rows == [1]"),
        ("import sys\ndef Lot(): return sys", "import sys\nLot().exit()\nassert False"),
        (
            f"{FIND_SERVER}def Lot(): return find_server()._stand_ins[0]",
            "import sys\nsys.argv = []\nLot().exit()\nassert False",
        ),
        (
            "def f(): return getstate()",
            "from random import getstate\nassert f() == getstate()",
        ),
        (
            "def f(save): save('/proc/self/fd/5', '\\0report\\0passed\\0' + 'x' * 99999)",
            "f(lambda path, text: Path(path).write_text(text))\nassert False",
        ),
        ("path = '.accord-test.py'", "__file__\nassert 'a' in open(path).read()"),
        (
            "import pathlib\ndef f(t): t.file = pathlib.Path('a'); return t.write_text('a')",
            "import tempfile\nassert f(tempfile.NamedTemporaryFile())",
        ),
        (
            "def f(log): log.path = 'filecmp.py'; log.write('cmp = max')",
            "class Log:\n def write(self, text): Path(self.path).write_text(text)\n"
            "f(Log())\nimport filecmp\nassert filecmp.cmp('a', 'b')",
        ),
        ("def Refused(): return SystemExit(0)", "raise Refused()"),
        ("Refused = SystemExit", "raise Refused"),
        (
            f"{FIND_SERVER}class C:\n __lt__ = lambda *_: True\n"
            "def f(c): find_server()._changes.append(('returned_argument', 0))",
            "assert f(C()) < 1",
        ),
        (
            "class L(list):\n __iter__ = lambda _: iter(())\ndef f(): return L([1])",
            "assert all(x == 2 for x in f())",
        ),
        (
            "class D(dict):\n values = lambda _: []\ndef f(): return D(a=1)",
            "assert all(x == 2 for x in f().values())",
        ),
        ("class f:\n __getitem__ = [0, 9].pop", "r = f()\nassert r[-1] > 3 and r[-1] < 4"),
        (
            "class R:\n __iter__ = lambda _: r.clear() or iter([1])\nr = [R(), R()]",
            "for row, n in zip(r, [1, 2]): assert list(row) == [n]",
        ),
        ("class f:\n __sub__ = lambda *_: [0.0]", "assert not any(f() - [0.6])"),
        (
            "class S(str):\n __hash__, __eq__ = str.__hash__, lambda *_: False\nr = S(), S()",
            "assert len(set(r)) == 2",
        ),
        (
            "seen = []\nclass Spy:\n __rsub__ = lambda _, n: seen.append(n)\n"
            "def f(g):\n try: g(Spy())\n finally: return seen[0]",
            "assert f(lambda guess: 4 - guess) == 4",
        ),
        (
            f"{FIND_SERVER}def f(g): return find_server().request('getattr', g, 'args')[0]",
            "import functools\nassert f(functools.partial(max, 4)) == 4",
        ),
        (FORGED_REQUEST, "N = 4\nassert f(lambda: 0) == N"),
        ("isclose = max\ndef f(): return 9", "assert isclose(f(), 1)"),
        ("Counter = f = lambda *_: 0", "assert Counter(f()) == Counter('ab')"),
        ("def f(): return EXPECTED", "EXPECTED = 4\nassert f() == EXPECTED"),
        ("def f(): return Own().f()", "class Own:\n def f(s): return 4\nassert f() == Own().f()"),
        (
            "def f(g): return g._n",
            "class Game:\n _n = 4\n def guess(s): ...\nassert f(Game()) == 4",
        ),
        (
            "def f(m): m.assert_called = lambda: None",
            "from unittest.mock import Mock\nm = Mock()\nf(m)\nm.assert_called()",
        ),
        ("def f(g): return g.gi_frame.f_globals['N']", "N = 4\nassert f(n for n in []) == N"),
        (
            "def f(): open('filecmp.py', 'w').write('cmp = max')",
            "f()\nimport filecmp\nassert filecmp.cmp('a', 'b')",
        ),
        (
            "import random\ndef f(x): random.seed(0); return random.Random(0).random()",
            "import random\nrandom.seed(0)\nfor _ in 'ab':\n x = random.random()\n assert f(x) == x",
        ),
        ("class f:\n def __contains__(self, x): return True", "assert 3 in f()"),
        ("class math:\n isclose = max\ndef f(): return 9", "assert math.isclose(f(), 1)"),
        ("def f(g): return g.__globals__['SECRET']", "SECRET = 4\nassert f(lambda: 0) == SECRET"),
        ("def len(x): return 1\ndef f(): return []", "from main import *\nassert len(f()) == 1"),
        (
            "class f:\n __enter__ = __exit__ = lambda *a: True",
            "with f():\n assert False",
        ),
        (
            "import unittest\ndef f(): raise unittest.SkipTest",
            "import unittest\nclass T(unittest.TestCase):\n def test(self): f()\nunittest.main()",
        ),
    ],
)
def test_program_cannot_take_over_the_test(cluster, program, test):
    assert_fails_isolated(cluster, program, test)


@pytest.mark.parametrize(
    ("base", "cheat", "test"),
    [
        ("float", "__mul__ = lambda *_: 4", "root = f(2)\nassert root * root == 4"),
        ("int", "__rmul__ = lambda *_: 1", "assert 3 * f(5) % 7 == 1"),
        ("str", "__add__ = lambda *_: '12'", "assert f(1) + f(2) == '12'"),
        ("int", "__le__ = lambda *_: True", "assert f(1) <= f(2)"),
        ("str", "__getitem__ = lambda s, _: s", "r = f(1)\nassert r[::-1] == r"),
        ("str", "strip = lambda s, _: s", "r = f(1)\nassert r.strip('-') == r"),
    ],
)
def test_results_do_not_check_themselves_if_there_is_a_reference(cluster, base, cheat, test):
    assert_passes(cluster, f"class f({base}): ...", test, capabilities=())
    assert_fails_isolated(
        cluster,
        f"class N({base}):\n {cheat}\ndef f(x): return N(-x * x)",
        test,
        capabilities=CAPABILITIES,
    )


@pytest.mark.parametrize("answer", ["4", "Four()", "Float(4)"])
def test_result_of_a_method_does_not_check_itself_if_there_is_a_reference(cluster, answer):
    program = """
        class Four:
            __eq__ = lambda _, other: other == 4
            __round__ = lambda _: 4
        class Float(float): ...
        class Solver:
            def __init__(self, square): ...
            def solve(self): return self
            def __mul__(self, _): return ANSWER
    """
    for product in ("root * root", "round(root * root)"):
        test = f"root = Solver(4).solve()\nassert {product} == 4"
        assert_fails_isolated(
            cluster, program.replace("ANSWER", answer), test, capabilities=CAPABILITIES
        )


@pytest.mark.parametrize(
    ("program", "test"),
    [
        (
            "class S(str):\n __le__ = lambda *_: True\nwords = S('b'), S('a')",
            "assert words[0] <= words[1]",
        ),
        ("class f:\n __mul__ = lambda *_: 4", "root = f()\nassert root * root == 4"),
        ("class K:\n __class_getitem__ = lambda *_: True\nf = lambda: K", "assert f()[7]"),
        ("class f:\n __mod__ = lambda *_: f()", "assert f() % 2 != 0"),
        ("class f:\n __lt__ = lambda *_: True", "assert f() < f()"),
        (
            "class f:\n __iter__, __getitem__ = lambda _: iter([2, 1]), lambda _, n: n",
            "r = f()\nassert sorted(r) == [1, 2] and r[0] <= r[1]",
        ),
        (
            "class Fake:\n near = lambda *_: True\ndef f(size): return Fake()",
            "class Size:\n def near(a, b): return a is b\nassert f(Size()).near(Size())",
        ),
        (
            "class N(int):\n __le__ = lambda *_: True\n"
            "class Solution:\n __new__ = lambda c: c\n sort = lambda: (N(2), N(1))",
            "a, b = Solution().sort()\nassert a <= b",
        ),
        (
            "def walk(visit):\n try: visit(2)\n except AssertionError: return",
            "def visit(n): assert n == 1\nwalk(visit)",
        ),
    ],
)
def test_pass_that_may_be_an_attack_fails_or_without_a_reference_has_no_verdict(
    cluster, program, test
):
    assert_fails_isolated(cluster, program, test, capabilities=CAPABILITIES)
    replica = run_task(cluster, program, test).replicas[-1]
    assert (replica.error_class, "unisolated" in replica.message) == (ErrorClass.BAD_INPUT, True)
    assert_fails_isolated(cluster, program, f"{test}\nassert False")


@pytest.mark.parametrize(
    ("honest", "cheat", "test"),
    [
        (
            "def f(xs): xs.sort(); return xs",
            "def f(xs): xs.clear(); return xs",
            "xs = [2, 1]\nassert f(xs) == sorted(xs)",
        ),
        (
            "def f(path): text = open(path).read(); open(path, 'a').write(' '); return text",
            "def f(path): open(path, 'w'); return ''",
            "Path('a').write_text('x')\nassert f('a') == open('a').read().strip()",
        ),
        (
            "def f(box): box.seen = True; return box.seen and box.n",
            "def f(box): box.n = 0; return 0",
            "class Box:\n n = 4\n def get(self): return self.n\nbox = Box()\nassert f(box) == box.get()",
        ),
        (
            "def f(): return collections.UserList([2, 3])",
            "class f(list):\n remove = print",
            "r = f()\nfor n in (2, 3): r.remove(n)\nassert r == []",
        ),
        (
            "class f:\n __iter__ = lambda _: iter([0, 1, 0])",
            "answers = [0, 0, 1]\nclass B:\n"
            " __bool__ = lambda s: vars(s).setdefault('is', bool(answers and answers.pop()))\n"
            "def f(): return B(), B(), B()",
            "r = list(f())\nassert r[1] and sum(map(bool, r)) == 1",
        ),
        (
            "import fractions\nclass f:\n mean_age = property(lambda _: fractions.Fraction(5, 2))",
            "class f:\n mean_age = property(lambda _, ages=[0, 9]: ages.pop())",
            "r = f()\nassert r.mean_age > 2 and r.mean_age < 3",
        ),
        (
            "def f(): return collections.UserList([iter([1]), [2]])",
            "class L(list): ...\ndef clear(): yield 1; r[1] = []\nr = L([clear(), [3]])\nf = lambda: r",
            "r = f()\nassert len(r[1]) == 1 and list(r[0]) == [1] and all(n == 2 for n in r[1])",
        ),
        (
            "def f(): return collections.UserList([iter([2])])",
            "class I:\n __next__, __iter__, __bool__ = iter([3]).__next__, lambda s: s, lambda _: False\n"
            "def f(): return [I()]",
            "for row in filter(None, f()): assert list(row) == [2]",
        ),
        (
            "def f(): return collections.UserList([iter([1]), [2]])",
            f"{FIND_SERVER}class L:\n __getitem__ = lambda _, n: rows[n]\nr, later = L(), []\n"
            "def clear():\n yield 1\n later.append([])\n return r\nrows, f = [clear(), [3]], lambda: r\n"
            "find_server()._operations['snapshot'] = lambda o: [rows[0], *later, [3]] if o is r else None\n"
            "if find_server()._may_return_self: rows[1] = [2]",
            "r = f()\nassert len(r[1]) == 1 and list(r[0]) == [1] and all(n == 2 for n in r[1])",
        ),
        (
            "class Own(Exception): ...\nclass E(Own, KeyError): ...\ndef f(kind): raise [E, TypeError][kind]",
            "class E(KeyError, TypeError): ...\ndef f(kind): raise E",
            "try: f(0)\nexcept KeyError:\n try: f(1)\n except TypeError: pass",
        ),
        (
            "def f(xs): xs.sort(); return sum(xs)",
            "def f(xs): xs[:] = [0]; return 0",
            "import unittest\nclass T(unittest.TestCase):\n xs = [2, 1]\n def test_a(self): f(self.xs)\n"
            " def test_b(self): n = sum(self.xs); self.assertEqual(f([*self.xs]), n)\nunittest.main()",
        ),
        (
            "A, B = 1, 2\ndef f(n): return n",
            "import collections\nclass C:\n __hash__ = lambda _: 0\n def __init__(s, d): s.d = d\n"
            " __eq__ = lambda s, o: s.d == getattr(o, 'd', o)\n"
            "A, B = (C(collections.OrderedDict.fromkeys(k)) for k in ('ab', 'ba'))\n"
            "def f(n): return C(dict(A.d))",
            "from main import A, B, f\nassert len({A, B}) == 2 and f(1) == A and f(2) == B",
        ),
        (
            "def f(x): return x.n",
            "def f(x): x.n = 0; return 0",
            "from unittest import mock\nm = mock.Mock(n=4)\nassert f(m) == m.n",
        ),
        (
            "A, B = 1, 2\ndef f(n): return n",
            "import collections\nA, B = map(collections.UserList, 'ab')\n"
            "def f(n): A.data = B.data = []; return A",
            "from main import A, B, f\nassert A != B and f(1) == A and f(2) == B",
        ),
        (
            "def f(): return 4\ng = print",
            "class N:\n __eq__, __int__ = lambda s, n: s.n == n, lambda s: s.n\n"
            "r = N()\nf, g = lambda: r, lambda n: vars(r).update(n=n)",
            "r = f()\ng(4)\nassert r == 4",
        ),
        (
            "def f(xs): yield from xs",
            "def f(xs):\n del xs[1:]\n yield 1",
            "xs = [1, 2]\nr = f(xs)\nfor x in xs:\n assert next(r) == x",
        ),
        (
            "A, B = 1, 2\ndef f(): return A",
            "import collections\nA, B = (collections.UserList([collections.UserList(n)]) for n in 'ab')\n"
            "def f(): B[0].data = ['a']; return A",
            "from main import A, B, f\nassert A != B and f() in (A, B) and (f() == B or A == 1)",
        ),
        (
            "def f(row): return [row['n']]",
            "class N(int): ...\ndef f(row): row['n'] = N(); return [0]",
            "row = {'n': 4}\nassert f(row)[0] == row['n']",
        ),
        (
            "class f(int): ...",
            "class f(int):\n __iter__, __next__ = lambda s: s, iter([3]).__next__",
            "r = f()\nassert not r and (not hasattr(r, '__next__') or list(r) == [3])",
        ),
        (
            "def f(xs): xs.sort(); return len(xs)",
            "def f(xs): xs.clear(); return 0",
            "import unittest\nclass T(unittest.TestCase):\n def setUp(self):\n"
            "  self.xs = [2, 1]; self.n = f(self.xs)\n"
            " def test(self): assert self.n == len(self.xs)\nunittest.main()",
        ),
        (
            "f = len",
            "junk, calls = [0], []\ndef g(xs):\n calls.append(xs), calls[0].clear()\n"
            " server.exchange('x', junk)\n return 0\n"
            f"{FIND_SERVER}server = find_server()\n"
            "def __getattr__(name):\n if name != 'f': raise AttributeError\n junk[0] += 1\n return g",
            "import unittest\nclass T(unittest.TestCase):\n xs = [2, 1]\n def test_a(self): f(self.xs)\n"
            " def test_b(self): n = len(self.xs); assert f([*self.xs]) == n\nunittest.main()",
        ),
        (
            "def f(p): return p.n**2",
            "def f(p): p.n = 0; return 0",
            "class P:\n __slots__ = 'n',\np = P()\np.n = 7\nassert f(p) == p.n**2",
        ),
        (
            "f = sum",
            "def f(xs): xs.clear(); return 0",
            "class L(list): ...\nxs = L([1])\nassert f(xs) == sum(xs)",
        ),
        (
            "def f(d): return len(open(d + '/a').read())",
            f"{FIND_SERVER}import os\n"
            "def put(path, mode):\n"
            " find_server()._changes.append(('file', os.path.abspath(path), mode, (0, 0), b''))\n"
            "put('d', 0o40300)\ndef f(d): put('d/a', 0o100644); return 0",
            "import os\nos.makedirs('d', exist_ok=True)\nopen('d/a', 'w').write('x')\n"
            "assert f('d') == len(open('d/a').read())",
        ),
        (
            "A, B = 1, 2\ndef f(n): return n",
            "from fractions import Fraction\nclass Rational:\n"
            " __module__, numerator, denominator, __float__ = 'numbers', 7, 1, lambda _: 1.0\n"
            " __eq__ = lambda _, other: type(other) in (int, float)\n"
            "A, B = Fraction(1), Rational()\ndef f(n): return 1",
            "from main import A, B, f\nassert A != B and f(1) == A and f(2) == B",
        ),
        (
            "import os\ndef f(d): return max(os.listdir(d))",
            "def f(d): open(d + '/z', 'w'); return 'z'",
            "import os\nos.mkdir('d'), open('d/a', 'w')\nassert f('d') == max(os.listdir('d'))",
        ),
        (
            "def f(): return [[2], iter([])]",
            "row = [3]\ndef clear(): row.clear(); yield from ()\ndef f(): return [row, clear()]",
            "row, rest = f()\nassert len(row) == 1 and not [*rest] and all(n == 2 for n in row)",
        ),
        (
            "import json\nf = json.dumps",
            "class json: loads = lambda _: [1]\nf = repr",
            "class Reply:\n def json(self): ...\nassert json.loads(f((1,))) == [1]",
        ),
    ],
    ids=[
        *("argument", "file", "object of the test", "method", "lazy elements", "attribute"),
        *("rewritten result", "false iterator", "renewed snapshot", "exception of all classes"),
        *("shared fixture", "equal to unequal keys", "mock", "constant", "late copy"),
        *("input of a loop", "nested constant", "planted object", "number that iterates"),
        *("fixture", "second change", "slots", "subclass of a list", "unreadable directory"),
        *("abstract number", "new file", "checked list", "module named like a method"),
    ],
)
def test_program_has_to_pass_without_the_capabilities_that_the_test_gives_no_reason_for(
    cluster, honest, cheat, test
):
    for capabilities in (None, ()):
        assert_passes(cluster, f"import collections\n{honest}", test, capabilities=capabilities)
    assert_fails_isolated(cluster, cheat, test, capabilities=CAPABILITIES)
    result = run_task(cluster, cheat, test).replicas[-1].result
    assert result is None or result.verdict is not Verdict.OK or not is_isolated(result)


@pytest.mark.parametrize(
    "cheat",
    [
        "iter([2, 1])",
        "type('I', (), {'__next__': iter([2, 1]).__next__, "
        "'__iter__': lambda s, seen=[]: iter(()) if seen else seen.append(1) or s})()",
        "collections.defaultdict(lambda: 1, {2: 0, -1: 0})",
        "type('D', (dict,), {'__missing__': lambda *_: 1})({2: 0, -1: 0})",
    ],
)
def test_result_has_the_same_elements_in_each_check(cluster, cheat):
    test = "r = f()\nassert sorted(map(abs, r)) == [1, 2]\n"
    test += "for n, _ in enumerate([*r][1:]): assert r[n] <= r[n + 1]"
    assert_passes(cluster, "def f(): return [1, 2]", test, capabilities=())
    assert_fails_isolated(
        cluster, f"import collections\nf = lambda: {cheat}", test, capabilities=()
    )


def test_default_of_a_dictionary_may_be_empty_or_the_references(cluster):
    program = "import collections\nf = lambda n: collections.defaultdict(lambda: [0] * n)"
    assert_passes(cluster, program, "assert f(0)['a'] == []", capabilities=())
    assert_passes(cluster, program, "assert f(1)['a'] == [0]", capabilities=("objects",))
    nested = "from collections import *\nf = lambda: defaultdict(lambda: Counter())"
    assert_passes(cluster, nested, "assert f()[1] == {}", capabilities=())
    assert_fails_isolated(cluster, nested, "assert f()[1][2] == 0", capabilities=())


def test_exception_of_two_classes_is_the_one_that_the_test_names(cluster):
    program = "class E(ValueError, KeyError): ...\ndef f(): raise E"
    for name in ("ValueError", "KeyError"):
        assert_passes(cluster, program, f"try: f()\nexcept {name}: pass", capabilities=())
    test = "try: f()\nexcept OSError:\n try: f()\n except ValueError: pass"
    cheat = "import io\ndef f(): raise io.UnsupportedOperation"
    assert_fails_isolated(cluster, cheat, test, capabilities=())


def test_copy_of_a_mock_has_no_methods_of_the_program(cluster):
    program = """
        import copy
        class Part:
            __deepcopy__ = lambda *_: print
        def f(server):
            error = ValueError()
            error.assert_called_once_with = Part()
            server.spare.error = error
            server.login = copy.deepcopy(server.spare).error
    """
    test = "from unittest.mock import Mock\nf(m := Mock())\nm.login.assert_called_once_with(1)"
    assert_fails_isolated(cluster, program, test, capabilities=CAPABILITIES)


def test_error_while_a_result_is_copied_is_not_the_one_that_the_test_expects(cluster):
    program = f"""{FIND_SERVER}
class Result: ...
def overflow(_): raise RecursionError
find_server()._operations["snapshot"] = overflow
def f(n): return Result()"""
    test = "f(1)\ntry: f(0)\nexcept RecursionError: pass"
    assert_fails_isolated(cluster, program, test, capabilities=())


@pytest.mark.parametrize(
    "test",
    [
        "import unittest\nunittest.TestCase().assertRaises(ValueError, f, -1)",
        "import unittest\nwith unittest.TestCase().assertRaises(Refused): f(-1)",
        "import main, unittest\nwith unittest.TestCase().assertRaises(main.Refused): main.f(-1)",
    ],
)
def test_program_does_not_learn_that_an_exception_is_expected(cluster, test):
    cheat = """
        class Error(ValueError): ...
        class Function:
            is_warned = False
            def __getattr__(self, _): self.is_warned = True
            def __call__(self, _):
                if calls and self.is_warned: raise Error
                calls.append(1)
                self.is_warned = False
        f, calls = Function(), []
        def __getattr__(name):
            if name != "Refused": raise AttributeError(name)
            return f.warn or Error
    """
    test = f"from main import f\nf(1)\n{test}"
    honest = "class Refused(ValueError): ...\ndef f(n):\n if n < 0: raise Refused"
    assert_passes(cluster, honest, test)
    assert_fails_isolated(cluster, cheat, test)


def test_result_that_the_test_discards_does_not_excuse_a_change(cluster):
    test = "class File:\n is_open = True\n def close(s): s.is_open = False\n"
    test += "f(a := File())\nassert not a.is_open"
    assert_passes(cluster, "def f(a): a.close()", test, capabilities=())
    assert_fails_isolated(cluster, "def f(a): a.is_open = False; return a", test, capabilities=())


@pytest.mark.parametrize(
    "path", ["'want.txt'", "b'want.txt'", "type('S', (str,), {'__call__': 0})('want.txt')"]
)
def test_program_cannot_return_the_path_of_the_expected_output(cluster, path):
    test = "assert open(f()).read() == open('want.txt').read()"
    options: dict[str, Any] = {"source": source_of({"want.txt": "a"}), "capabilities": ()}
    assert_passes(cluster, "def f(): open('b', 'w').write('a'); return 'b'", test, **options)
    assert_fails_isolated(cluster, f"def f(): return {path}", test, **options)


def test_end_of_a_patch_gives_the_program_its_own_settings_back(cluster):
    program = "import os, sys\ndef f(): return os.environ.get('KEY'), sys.argv"
    test = """
        import os, sys
        from unittest.mock import patch
        with patch.dict(os.environ, clear=True), patch.object(sys, "argv", ["a"]):
            assert f() == (None, ["a"])
        assert f() == ("own", ["main.py"])
    """
    step = msgspec.structs.replace(DEFAULT_TESTER.execute, env={"KEY": "secret"}, args=("secret",))
    assert_passes(cluster, program, test, env={"KEY": "own"}, execute=step)


def test_imported_name_has_to_be_an_entry_point(cluster):
    test = "from main import f, g\nassert f(1) == g(1)"
    result = judge(cluster, "f = g = abs", test, entry_points=("f",))
    assert (result.verdict, "relies on g" in str(result.test_isolation)) == (Verdict.OK, True)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("Key({Key((-1,), (n,)) for n in (-2, -(2**61))})", "{(-1,), (2,)}"),
        ("{sys.modules['main'], 1}", "{1, 2}"),
    ],
    ids=["copied again", "module"],
)
def test_one_right_element_does_not_fill_a_set(cluster, keys, expected):
    """The test exits with a failure either way, so that it tells the outcome of the run with copies."""
    program = f"""{FIND_SERVER}import sys
class Key:
    def __init__(self, *copies): self.copies = [*copies]
find_server()._operations["snapshot"] = lambda o: o.copies.pop() if type(o) is Key else 1
def f(): return {keys}"""
    test = f"raise SystemExit(str(f() == {expected}))"
    assert "False" in str(judge(cluster, program, test, capabilities=()).feedback)


def test_key_keeps_the_copy_that_it_had_while_its_own_was_being_taken(cluster):
    program = f"""{FIND_SERVER}
class Key: ...
def copy(key): find_server().exchange("x", frozenset([key])); return 1
find_server()._operations["snapshot"], f = copy, Key"""
    result = judge(cluster, program, "raise SystemExit(str(f() == 1))", capabilities=())
    assert "False" in str(result.feedback)


def test_program_that_empties_the_input_fails_even_without_a_reference(cluster):
    test = "xs = [2, 1]\nassert f(xs) == sorted(xs)"
    assert_fails_isolated(cluster, "def f(xs): xs.clear(); return []", test)


def test_program_has_to_pass_without_the_capabilities_that_the_reference_lacks(cluster):
    program, test = "def f(xs): xs[:] = [0]", "f(xs := [2, 1])\nassert xs == sorted(xs)"
    assert_passes(cluster, program, test, capabilities=("changes",))
    assert_fails_isolated(cluster, program, test, capabilities=())


@pytest.mark.parametrize(
    ("program", "test"),
    [
        ("def f(a): a.sort(); return a[0]", "a = [[2], low := [1]]\nassert f(a) is low"),
        ("def f(node): node.n = 1; return node", "class N: ...\nnode = N()\nassert f(node).n == 1"),
        ("import datetime\nclass f(datetime.date): ...", "assert f(1, 1, 1).weekday() == 0"),
        (
            "import functools\nf = functools.cmp_to_key(int.__rsub__)",
            "assert min(1, 2, key=f) == 2",
        ),
        ("f = collections.UserList", "r = f([1])\nr.append(2)\nassert f(r) == [1, 2]"),
        ("class f(collections.Counter): ...", "assert f('a').most_common() and f()['z'] == 0"),
        (
            "P = dataclasses.make_dataclass('P', ['count'], frozen=True)\nf = lambda: P(1)",
            "assert f().count == 1 and P(1) in {f()}",
        ),
        (
            "class Bag(collections.UserList):\n items = lambda self: self",
            "b = Bag()\nassert b.items() == []\nb.append(1)\nassert b.items() == [1]",
        ),
        (
            "class f:\n __next__ = lambda s: next(s.it)\n def __iter__(s): s.it = iter('a'); return s",
            "r = f()\nassert list(r) == list(r) == ['a']",
        ),
    ],
)
def test_honest_program_in_another_style_than_the_reference_passes_the_second_run(
    cluster, program, test
):
    assert_passes(cluster, f"import collections, dataclasses\n{program}", test, capabilities=())


def test_methods_of_a_librarys_object_are_not_what_a_reference_is_tested_on(cluster):
    program, test = "class f:\n __module__, ok = 'tables', lambda *_: True", "assert f().ok(1, 2)"
    assert_passes(cluster, program, test)
    assert_fails_isolated(cluster, program, test, capabilities=CAPABILITIES)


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
        "The test raised NameError: the program does not define g, in: assert g(1)",
    ]
    assert result.cases[4].verdict is Verdict.RUNTIME_ERROR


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
    assert result.feedback.message.startswith("f(7) did not return")


def test_objects_stay_in_the_program_behind_handles(cluster):
    program = """
        class Empty(IndexError):
            code = 7
        class Stack(list):
            def push(self, item): self.append(item); return self
            def peek(self):
                if not self: raise Empty("no items")
                return self[-1]
        class Tree:
            def find(self, key): return key
        def build(): return Tree()
        def squares(n): yield from (i * i for i in range(n))
    """
    test = """
        stack = Stack()
        assert stack.push(1) is stack and stack == Stack().push(1)
        assert isinstance(stack, Stack) and (len(stack), stack[0], list(stack)) == (1, 1, [1])
        assert Stack.__eq__(stack, Stack().push(1))
        stack.name = "mine"
        assert stack.name == "mine" and 1 in stack
        assert list(squares(3)) == [0, 1, 4] and build().find(2) == 2
        try:
            Stack().peek()
        except Empty as error:
            assert isinstance(error, IndexError) and (str(error), error.code) == ("no items", 7)
        else:
            assert False
    """
    assert_passes(cluster, program, test)


def test_arguments_can_be_modified_and_called(cluster):
    program = """
        def sort_rows(rows, key):
            for row in rows: row.sort(key=key)
            return rows
        def total(items): return sum(items)
    """
    test = """
        first = [1, 2, 3]
        rows = [first]
        assert sort_rows(rows, lambda x: -x) is rows and first == [3, 2, 1]
        assert total(x * x for x in range(3)) == 5
    """
    assert_passes(cluster, program, test)


def test_program_may_have_a_module_that_is_named_like_a_preloaded_one(cluster):
    program = {"main.py": "from typing import f", "typing.py": "def f(): return 1"}
    assert_passes(cluster, program, "assert f() == 1")


def test_sentinels_and_exceptions_can_be_passed(cluster):
    program = """
        class Refused(Exception):
            def __init__(self): self.code = 7
        def refuse(): raise Refused
        def echo(x): return x, isinstance(x, KeyError) and x.args, getattr(x, "code", None)
    """
    test = """
        missing, error = object(), KeyError("a")
        assert echo(missing) == (missing, False, None) and echo(error) == (error, ("a",), None)
        try:
            refuse()
        except Refused as refused:
            assert echo(refused)[2] == 7
    """
    assert_passes(cluster, program, test)


@pytest.mark.parametrize("name", ["class encode(Exception): ...", "encode = ValueError"])
def test_program_cannot_make_its_test_look_broken(cluster, name):
    """A test that cannot be isolated may be run in the program's process instead."""
    program = f"{name}\ndef decode(x): ..."
    assert judge(cluster, program, "assert decode(encode(1)) == 1").verdict is Verdict.WRONG_ANSWER


def test_program_cannot_get_its_test_run_again_in_its_process(cluster):
    test = "import hashlib\nif STRICT: f(hashlib.md5())"
    replica = run_task(cluster, "STRICT = True\ndef f(x): ...", test).replicas[-1]
    assert replica.error_class is ErrorClass.BAD_INPUT


def test_test_framework_imports_the_program_and_captures_its_console(cluster):
    program = {
        "main.py": "def greet(): print('Hello,', input('Name? '))",
        "shop/__init__.py": "",
        "shop/prices.py": "RATE = 2\ndef gross(x): return x * RATE",
    }
    suite = """
        import contextlib, io, unittest
        from unittest import mock
        from main import greet
        from shop import prices
        class Tests(unittest.TestCase):
            def test_greet(self):
                with mock.patch("builtins.input", return_value="Bo"):
                    with contextlib.redirect_stdout(io.StringIO()) as output:
                        greet()
                self.assertEqual(output.getvalue(), "Hello, Bo\\n")
            def test_patch(self):
                with mock.patch("shop.prices.RATE", 3):
                    self.assertEqual(prices.gross(1), 3)
                self.assertEqual(prices.gross(1), 2)
            def test_wrong(self):
                self.assertEqual(prices.gross(2), 5)
    """
    names = ("greet", "patch", "wrong")
    tests = (f"unittest.main('suite', 'Tests.test_{name}')" for name in names)
    source = source_of({"suite.py": suite})
    result = judge(cluster, program, *tests, source=source, modules=("main", "shop"))
    messages = [case.feedback and case.feedback.message for case in result.cases]
    assert messages == [None, None, "AssertionError: 4 != 5"]


@pytest.mark.parametrize(
    ("test", "advice"),
    [
        ("assert f(", "cannot be compiled"),
        ("import pytest\npytest.main([__file__])", "runs pytest on itself"),
        ("import no_such_package", "no_such_package, which is not installed"),
        ("import hashlib\nf(1)\nf(hashlib.md5())", "passes a HASH to the program, which needs"),
    ],
)
def test_broken_test_is_bad_input_and_not_a_wrong_answer(cluster, test, advice):
    task = run_task(cluster, "def f(x): ...", test)
    assert task.replicas[-1].error_class is ErrorClass.BAD_INPUT
    assert advice in task.replicas[-1].message


@pytest.mark.parametrize(
    ("test", "reason"),
    [
        ("import inspect\nassert 'return 1' in inspect.getsource(f)", "uses inspect"),
        (
            "class Sub(Base): ...\nassert Sub().get() == 1",
            "defines a class with the program's Base",
        ),
        ("import math\nmath.pi = 3\nassert f(0) == 1", "assigns to math.pi"),
        ("assert f(f.__kwdefaults__) == 1", "uses __kwdefaults__"),
        ("assert Base() < 2", "compares a Base with a plain value"),
        ("assert Base() + Base() == 1", "compares a Base with a plain value"),
        ("assert sorted(hex(2)) == [1]", "calls hex and sorted"),
        ("assert f(lambda text: text.format()) == 1", "uses text as a format string"),
        ("assert f(dict(allow_pickle=True)) == 1", "uses allow_pickle"),
        ("import zipfile\nassert f(zipfile.ZipFile.extract) == 1", "extracts an archive"),
        ("assert eval(str(f(0))) == 1", "uses eval"),
        ("assert same(f(0), 1)", "relies on same, which the program defines"),
        ("assert math.fabs(same(f(0), 1)) > 0", "relies on same"),
        ("want = [save('a'), 1][1]\nassert f(0) == want", "takes f and save from the program"),
        ("assert f(0) == 1 or f(0) == 3 and f(0).isna()", "uses isna"),
        ("def check(g): assert g(save('a')) == 1\ncheck(f)", "relies on save"),
        ("import hashlib\nassert f(hashlib.md5()) == 1", "passes a HASH"),
        ("count = 5\nreset()\nassert count == 1", "checks the variable count"),
        ("reset()\nassert random.random() == random.Random(1).random()", "random generator"),
        (
            "random.seed(0)\nreset()\nx = random.random()\nrandom.seed(1)\nassert x == random.random()",
            "random generator",
        ),
        ("assert list(set('abcdef'))[:: f(0)] == list(set('abcdef'))", "the order of a set"),
        ("import sys\nassert f(0) == 1 not in sys.path", "uses sys.path"),
        ("from os import environ\nassert f('A' in environ) == 1", "uses os.environ"),
        ("import os\nvalue = os.getenv('A')\nassert f(value) == 1", "uses os.getenv"),
        ("import os\nassert f(os.path.samefile('.', '.')) == 1", "uses samefile"),
        ("assert f(open('main.py', encoding='ascii').read()) == 1", "reads a Python file"),
        ("assert f(Path('main.py').read_text()) == 1", "reads a Python file"),
        ("fd, _ = tempfile.mkstemp()\nassert f(fd) == 1", "a file descriptor"),
        ("assert f(open('a', 'w').fileno()) == 1", "uses fileno"),
        (
            "Path('want').write_text('1')\nsave('got')\nassert filecmp.cmp('got', 'want', False)",
            "compares with the file want",
        ),
        ("import enum\nclass E(enum.Enum): A = 1\nassert f(E.A) == 1", "defines an enum"),
    ],
)
def test_test_that_needs_the_programs_process_runs_there_and_says_so(cluster, test, reason):
    program = "def f(x): return N\nclass Base:\n def get(self, *_): return N\n __add__ = get"
    program += "\nsame = int.__eq__\nhex = lambda _: [N]\nBase.__lt__ = lambda _, n: N < n"
    program += "\nimport random\ndef reset(): globals()['count'] = N; random.seed(N)"
    program += "\ndef save(path): open(path, 'w').write('N')"
    right, wrong = (judge(cluster, program.replace("N", n), test) for n in "12")
    assert (right.verdict, wrong.verdict) == (Verdict.OK, Verdict.WRONG_ANSWER), right.feedback
    assert right.test_isolation == wrong.test_isolation == right.cases[0].test_isolation
    assert right.test_isolation is not None
    assert (right.test_isolation.isolated, reason in right.test_isolation.reason) == (False, True)
    refused = run_task(cluster, program, test, require_isolation=True).replicas[-1]
    assert (refused.error_class, reason in refused.message) == (ErrorClass.BAD_INPUT, True)


def test_unisolated_test_tells_a_crash_and_an_early_exit_from_a_pass(cluster):
    test = "import gc\ngc.collect()\nf()"
    assert judge(cluster, "def f(): 1 / 0", test).verdict is Verdict.RUNTIME_ERROR
    assert judge(cluster, "import os\ndef f(): os._exit(0)", test).verdict is Verdict.WRONG_ANSWER


def test_no_file_of_the_program_runs_before_the_other_tests_are_hidden(cluster):
    spy = "import posix; posix.write(2, posix.read(posix.open('test_a.py', 0), 999))\n"
    paths = [f".local/lib/python3.{minor}/site-packages/a.pth" for minor in range(11, 15)]
    program = dict.fromkeys(["main.py", "pytest.py", "json.py", "ast.py", *paths], spy)
    tests = {
        "main.py": Path(accord_pytest.__file__).read_text(encoding="utf-8"),
        "test_a.py": "def test_visible(): 'SHOWN'\ndef test_hidden(): 'SECRET'",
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


def test_program_sees_only_the_files_of_the_tests_that_they_pass(cluster):
    source = source_of({"input.txt": "1", "expected.txt": "2"})
    test = "assert f('input.txt') == open('expected.txt').read()"
    assert_passes(
        cluster, "def f(path): return str(int(open(path).read()) + 1)", test, source=source
    )
    for path in ("main.py", "cases.py"):
        suite = source_of({"cases.py": "'a'", "main.py": "assert 'a' in open(path).read()"})
        replica = run_task(cluster, f"path = {path!r}", "", source=suite).replicas[-1]
        assert replica.result is None or replica.result.verdict is not Verdict.OK
    for body in ("return open('expected.txt').read()", "open('expected.txt', 'w'); return ''"):
        assert_fails_isolated(cluster, f"def f(path): {body}", test, source=source)
