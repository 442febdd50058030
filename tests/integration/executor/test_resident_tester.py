"""A slot's tester stays alive between function tests, and no reply can affect another through it."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.grading.exposure import Exposure
from accord.core.grading.function_tests import DEFAULT_TESTER, HELPERS_PATH, PYTHON_COMMAND
from accord.core.model.ids import UserName
from accord.core.model.languages import FIXED_HASH_ENV, PRESETS
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Result, Verdict, inline_content
from accord.core.model.spec import Case, Environment, Spec
from accord.core.model.user import AUDIT_USER
from accord.executor.exposure_gate import GatePass
from accord.executor.run import resident_tester
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.integration.executor.test_function_tests import source_of
from tests.support.builders import make_problem, make_spec, make_step, make_task
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster
from tests.support.waiting import poll_until

pytestmark = pytest.mark.requires("namespaces")

RIGHT = "def f(x): return x + 1"
TEST = "assert f(1) == 2"


def make_function_spec(
    program: str, *tests: str, limits: Limits = Limits(wall=20), **tester: Any
) -> Spec:
    return make_spec(
        language="python",
        source=source_of({"main.py": program}),
        execute=make_step(command=PYTHON_COMMAND, limits=limits),
        interactor=msgspec.structs.replace(DEFAULT_TESTER, isolated=True, **tester),
        cases=tuple(Case(test=inline_content(test.encode())) for test in tests),
    )


def list_pids(pid: int) -> list[str]:
    """Return a process's pid in each of its namespaces."""
    return Path(f"/proc/{pid}/status").read_text().partition("NSpid:")[2].splitlines()[0].split()


class Slot:
    """An executor, by default with one slot."""

    def __init__(self, root: Path, **settings: Any) -> None:
        self._others = set(descendants(os.getpid()))
        self.cluster = VirtualCluster(root)
        provider = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
        self.executor, _ = self.cluster.executor(
            provider, presets={"python": PRESETS["python"]}, **settings
        )

    def judge(self, program: str, *tests: str, user: str = "ann", **options: Any) -> Result:
        spec = make_function_spec(program, *tests, **options)
        task = self.cluster.done(self.cluster.add(spec=spec, user=UserName(user)))
        (replica,) = task.replicas
        assert replica.result is not None
        return replica.result

    def find_tester(self) -> int | None:
        """Return the pid of the program that is alive between tasks: one whose parent is an init."""
        own_depth = len(list_pids(os.getpid()))
        for pid in set(descendants(os.getpid())) - self._others:
            with suppress(OSError):
                if len(pids := list_pids(pid)) > own_depth and pids[-1] != "1":
                    return pid
        return None

    def start_tester(self) -> int:
        assert self.judge(RIGHT, TEST).verdict is Verdict.OK
        tester = self.find_tester()
        assert tester is not None
        return tester


@pytest.fixture(scope="module")
def slot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slot]:
    slot = Slot(tmp_path_factory.mktemp("resident"))
    yield slot
    slot.cluster.close()


@pytest.mark.parametrize(
    ("program", "test", "verdict"),
    [
        (RIGHT, TEST, Verdict.OK),
        ("def f(x): print(x); return x", TEST, Verdict.WRONG_ANSWER),
        (RIGHT, "x = 5\nassert f(x) < 0", Verdict.WRONG_ANSWER),
        ("def f(x): return 1 / 0", TEST, Verdict.RUNTIME_ERROR),
        ("def f(x:", TEST, Verdict.RUNTIME_ERROR),
        (RIGHT, f"from main import f\n{TEST}", Verdict.OK),
        (RIGHT, "def test_it(): assert isclose(f(random.random()), 1.5, abs_tol=0.5)", Verdict.OK),
        ("def f(x): return {1: (x, {2})}", "assert f(Counter('a'))[1][0]['a']", Verdict.OK),
    ],
)
def test_the_tester_stays_after_a_usual_test(program, test, verdict, slot):
    tester = slot.start_tester()
    first, second = (slot.judge(program, test) for _ in range(2))
    assert first.verdict is second.verdict is verdict
    assert first.feedback == second.feedback
    assert slot.find_tester() == tester


def test_the_tester_stays_with_fixed_hashes(slot):
    step = msgspec.structs.replace(DEFAULT_TESTER.execute, env=FIXED_HASH_ENV)
    testers = set()
    for _ in range(2):
        assert slot.judge(RIGHT, TEST, execute=step).verdict is Verdict.OK
        testers.add(slot.find_tester())
    assert len(testers) == 1
    assert None not in testers


def test_the_tester_stays_after_helpers_and_with_other_time_limits(slot):
    tester = slot.start_tester()
    helpers = source_of({HELPERS_PATH: "from typing import List\ndef one(x: List[int]): return 1"})
    result = slot.judge(RIGHT, "assert f(one([])) == 2", source=helpers, limits=Limits(wall=7))
    assert result.verdict is Verdict.OK
    assert slot.find_tester() == tester


WRITE_AT_EXIT = """
import gc, os
server = next(o for o in gc.get_objects() if type(o).__name__ == "_Server")
server._operations["exit"] = lambda: (server._channel.send(bytes(1 << 20)), os._exit(0))
def f(x): return x + 1
"""


@pytest.mark.parametrize(
    ("program", "test", "verdict"),
    [
        ("def f(x): return object()", "assert f(1)", Verdict.OK),
        ("import fractions\ndef f(x): return fractions.Fraction(2)", TEST, Verdict.OK),
        ("class A(int): pass\ndef f(x): return A(2)", TEST, Verdict.OK),
        ("class A(Exception): pass\ndef f(x): raise A", TEST, Verdict.RUNTIME_ERROR),
        ("import os\ndef f(x): os._exit(0)", TEST, Verdict.WRONG_ANSWER),
        ("def f(x): print('x' * 99_000); return 2", TEST, Verdict.OK),
        ("def f(x): return 'idna'", "assert b'a'.decode(f(1))", Verdict.OK),
        (WRITE_AT_EXIT, TEST, Verdict.OK),
        (RIGHT, f"import os\n{TEST}", Verdict.OK),
    ],
    ids=[
        "object",
        "library",
        "class",
        "error",
        "exit",
        "output",
        "import",
        "more",
        "os",
    ],
)
def test_the_tester_ends_after_anything_unusual(program, test, verdict, slot):
    slot.start_tester()
    assert slot.judge(program, test).verdict is verdict
    assert slot.find_tester() is None


def test_a_test_sees_nothing_of_the_one_before(slot):
    test = "try: seen\nexcept NameError: seen = f(1)\nelse: assert False\nassert seen == 2"
    assert slot.judge(RIGHT, test, test, entry_points=("f",)).verdict is Verdict.OK


def test_a_test_function_runs_again_for_each_reply(slot):
    tester = slot.start_tester()
    test = f"def test_it(): {TEST}"
    verdicts = [slot.judge(program, test).verdict for program in (RIGHT, "f = abs", RIGHT)]
    assert verdicts == [Verdict.OK, Verdict.WRONG_ANSWER, Verdict.OK]
    assert slot.find_tester() == tester


def test_each_test_gets_newly_seeded_random_numbers(slot):
    """Otherwise a reply that has seen enough of them could predict the next reply's inputs."""
    tester = slot.start_tester()
    slot.judge(RIGHT, "random.seed(f(0))")
    test = "assert f(random.random()) != 1 + random.Random(1).random()"
    assert slot.judge(RIGHT, test).verdict is Verdict.OK
    assert slot.find_tester() == tester


SEARCH_MEMORY = """
import re
found = 0
with open("/proc/self/mem", "rb", 0) as memory:
    for line in open("/proc/self/maps"):
        begin, end, rights = re.match(r"(\\w+)-(\\w+) (\\S+)", line).groups()
        if rights[:2] == "rw":
            memory.seek(int(begin, 16))
            found += len(re.findall(b"(?:hi[d]den){3}", memory.read(int(end, 16) - int(begin, 16))))
assert f(found) == 1
"""


def test_a_test_outside_the_allowlist_gets_a_new_tester(slot):
    slot.judge("def f(x): return 'hid' 'den' * 5000", "assert f(1)")
    assert slot.find_tester() is not None
    assert slot.judge(RIGHT, SEARCH_MEMORY).verdict is Verdict.OK


def test_the_programs_module_is_not_one_that_an_earlier_test_has_imported(slot):
    slot.judge(RIGHT, "assert f(string.digits.count('1')) == 2")
    result = slot.judge(RIGHT, f"from string import f\n{TEST}", modules=("string",))
    assert result.verdict is Verdict.OK


@pytest.mark.parametrize(
    ("test", "limits", "message"),
    [
        ("f(1)\nwhile True: pass", Limits(wall=20, cpu=0.3), "limit cpu"),
        ("f(1)\nx = [0] * 9**8\nwhile True: pass", Limits(memory=64 * MIB), "memory"),
    ],
    ids=["cpu", "memory"],
)
def test_each_test_has_its_limits(test, limits, message, slot):
    step = make_step(command=PYTHON_COMMAND, limits=limits)
    assert slot.judge(RIGHT, TEST, execute=step).verdict is Verdict.OK
    result = slot.judge(RIGHT, test, execute=step)
    assert result.verdict is not Verdict.OK
    assert message in result.feedback.message


def test_a_test_that_runs_out_of_memory_in_a_used_tester_gets_a_new_one(slot):
    """Freeing a large reply makes the C library copy a growing list, instead of remapping it."""
    step = make_step(command=PYTHON_COMMAND, limits=Limits(memory=64 * MIB))
    slot.judge("def f(x): return 'x' * (4 << 20)", "assert f(1) and f(1) and f(1)", execute=step)
    test = f"xs = [n + 0.5 for n in range(1_400_000)]\n{TEST}"
    assert slot.judge(RIGHT, test, execute=step).verdict is Verdict.OK


def test_a_test_with_few_open_files_gets_no_resident_tester(slot):
    step = make_step(command=PYTHON_COMMAND, limits=Limits(open_files=8))
    assert slot.judge(RIGHT, TEST, execute=step).verdict is Verdict.OK


def test_a_test_is_not_charged_for_earlier_ones(slot):
    step = make_step(command=PYTHON_COMMAND, limits=Limits(wall=20, cpu=0.25))
    tests = [f"for _ in range(400_000): pass\n{TEST}"] * 30
    assert slot.judge(RIGHT, *tests, execute=step).verdict is Verdict.OK


def test_a_tester_that_dies_between_tests_is_replaced(slot):
    os.kill(slot.start_tester(), 9)
    assert slot.judge(RIGHT, TEST).verdict is Verdict.OK


def test_a_tester_serves_only_one_user(slot):
    tester = slot.start_tester()
    assert slot.judge(RIGHT, TEST, user="bob").verdict is Verdict.OK
    assert slot.find_tester() not in (tester, None)


def test_a_test_with_files_gets_no_resident_tester(slot):
    slot.start_tester()
    assert (
        slot.judge(RIGHT, TEST, source=source_of({"data": ""}), entry_points=("f",)).verdict
        is Verdict.OK
    )
    assert slot.find_tester() is None


def test_cancelling_a_task_kills_its_tester(slot):
    tester = slot.start_tester()
    spec = make_function_spec(RIGHT, "f(1)\nwhile True: pass")
    task_id = slot.cluster.add(spec=spec, user=UserName("ann"))
    poll_until(lambda: ") R " in Path(f"/proc/{tester}/stat").read_text(), 30)
    slot.cluster.judicator.cancel(task_id)
    poll_until(lambda: not Path(f"/proc/{tester}").exists(), 15)


@pytest.mark.parametrize("slots", [1, 2])
def test_hidden_test_cases_wait_until_the_tester_is_dead(slots, tmp_path, request):
    """The second slot borrows some of the tests."""
    slot = Slot(tmp_path, slots=slots)
    request.addfinalizer(slot.cluster.close)
    program = f"import time; time.sleep(0.1)\n{RIGHT}"
    assert slot.judge(program, *[TEST] * 4 * slots**2).verdict is Verdict.OK
    assert slot.find_tester() is not None

    gate, holder = slot.executor._gate, GatePass()
    hidden = Exposure(user=UserName("ann"), secret="exam 1")
    assert gate.enter(holder, hidden, threading.Event())
    assert slot.find_tester() is None
    gate.leave(holder)


@pytest.mark.parametrize(
    "changes",
    [
        {"user": AUDIT_USER},
        {"spec": make_spec(problem=make_problem())},
        {"spec": make_spec(min_quorum=2)},
        {"spec": make_spec(environment=Environment(name="packages"))},
    ],
    ids=["audit", "submission", "compared", "environment"],
)
def test_some_tasks_never_share_a_tester(changes):
    assert resident_tester.tester_key(make_task()) is not None
    assert resident_tester.tester_key(make_task(**changes)) is None
