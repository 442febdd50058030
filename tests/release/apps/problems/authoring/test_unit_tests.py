"""Grading by the teacher's unit tests, with real pytest, JUnit and Node.js."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from accord.client import Client
from accord.client.environments import detect_target
from tests.support.command_line import accord
from tests.support.requirements import require

pytestmark = pytest.mark.timeout(400)

STACK = "class Stack(list):\n    push = list.append\n"
STACK_PACKAGE = {
    "accord.yaml": "unit_tests: {visible: [test_order], points: {test_order: 3}}",
    "submissions/accepted/stack.py": STACK,
    "unit_tests/test_stack.py": """
import pytest
import stack

def test_order():
    s = stack.Stack(); s.push("a"); s.push("b")
    assert s.pop() == "b", "last in, first out"

@pytest.mark.parametrize("value", ["SECRET"])
def test_length(value):
    s = stack.Stack(); s.push(value)
    assert len(s) == 1

@pytest.mark.skipif(not hasattr(stack.Stack, "clear"), reason="optional")
def test_clear():
    stack.Stack().clear()

@pytest.mark.skip
def test_next_year(): ...
""",
}
TWICE_PACKAGE = {
    "accord.yaml": "unit_tests: {visible: [two], isolate: where_possible}",
    "submissions/accepted/Twice.java": "class Twice { static int of(int n) { return 2 * n; } }",
    "unit_tests/TwiceTest.java": """
import org.junit.jupiter.api.*;
class TwiceTest {
    @Test void two() { Assertions.assertEquals(4, Twice.of(2)); }
    @Test void three() { Assertions.assertEquals(6, Twice.of(3)); }
}""",
}
JUNIT_JARS = (
    *("junit-jupiter-api", "junit-jupiter-engine", "opentest4j", "apiguardian-api"),
    *(f"junit-platform-{name}" for name in ("commons", "engine", "launcher", "reporting")),
    *(f"opentest4j-reporting-{name}" for name in ("events", "schema")),
)
"""Debian has no standalone jar."""


def push(server, directory: Path, files: dict[str, str]):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return accord(server, "problem", "push", str(directory), "--name", directory.name, "--everyone")


@pytest.fixture(scope="module")
def student(server):
    created = accord(None, "token", "create", "--user", "ada", "--data", str(server.data))
    with Client(server.url, created.stdout.decode().strip()) as client:
        yield client


def submit(student, problem, source, language="python"):
    return student.wait(student.submit_to(problem, source, language=language).id)


@pytest.fixture(scope="module")
def stack(server, tmp_path_factory):
    directory = tmp_path_factory.mktemp("stack")
    pushed = push(server, directory, STACK_PACKAGE)
    assert pushed.returncode == 0, pushed.stdout + pushed.stderr
    return directory.name


def test_a_teacher_can_create_the_environment(server):
    arguments = ("--user", "grace", "--role", "teacher", "--data", str(server.data))
    token = accord(None, "token", "create", *arguments).stdout.decode().strip()
    with Client(server.url, token) as teacher, Client(server.url) as administrator:
        assert detect_target(teacher) == detect_target(administrator)
        assert detect_target(teacher, "3.99").needs_interpreter


def test_executors_need_no_pytest(student, stack):
    assert student.problem(stack).environment == "accord-pytest"


def test_a_student_sees_the_name_points_and_message_of_a_visible_test(student, stack):
    task = submit(student, stack, STACK + "    def pop(self): return list.pop(self, 0)")
    assert (task.score, student.problem(stack).max_score) == (2, 5)
    visible = task.cases[0]
    assert (visible.name, visible.verdict) == ("test_stack.py::test_order", "wrong_answer")
    assert "last in, first out" in visible.feedback.message


def test_a_hidden_test_shows_only_its_verdict_and_a_skip_scores_nothing(student, stack):
    source = "class Stack:\n def push(self, x): print(x); self.x = x\n def pop(self): return self.x"
    task = submit(student, stack, source)
    assert [case.verdict == "ok" for case in task.cases] == [True, False, False]
    shown = str(task.raw) + str(student.problem(stack).raw)
    assert [word for word in ("SECRET", "test_length", "test_clear") if word in shown] == []


@pytest.mark.parametrize(
    "source",
    [
        "import os\nfor fd in range(1, 12):\n try: os.write(fd, b'passed')\n except OSError: pass\n"
        "os._exit(0)",
        "import glob\nassert False, [open(p).read() for p in glob.glob('**/test*', recursive=True)]",
        "import pytest\npytest.skip(allow_module_level=True)",
    ],
    ids=["exits", "reads the tests", "skips"],
)
def test_python_tests_can_be_neither_read_nor_faked(student, stack, source):
    task = submit(student, stack, source)
    assert (task.score, "SECRET" in str(task.raw)) == (0, False)


def test_submission_gains_nothing_by_changing_an_argument(server, student, tmp_path):
    package = {
        "submissions/accepted/work.py": "def order(xs): return sorted(xs)",
        "unit_tests/test_work.py": "from work import order\n"
        "def test_order():\n    xs = [2, 1]\n    assert order(xs) == sorted(xs)",
    }
    assert push(server, tmp_path, package).returncode == 0
    template = "def order(xs): xs.{}(); return xs"
    tasks = [submit(student, tmp_path.name, template.format(name)) for name in ("sort", "clear")]
    assert [task.score for task in tasks] == [1, 0]


def test_a_crash_of_pytest_after_a_subtest_is_no_pass(server, student, tmp_path):
    package = {
        "submissions/accepted/work.py": "def half(n): return n // 2",
        "unit_tests/test_work.py": "import unittest, work\nclass Tests(unittest.TestCase):\n"
        " def test_half(self):\n  for n in (0, 4):\n   with self.subTest(n): assert 2 * work.half(n) == n",
    }
    assert push(server, tmp_path, package).returncode == 0
    source = (
        "import collections.abc\nclass Notes(collections.abc.Sequence):\n"
        " __len__, __iter__ = lambda _: 1, lambda self: self\n __getitem__ = __next__ = lambda *_: 1 / 0\n"
        "def half(n):\n error = ValueError()\n error.__notes__ = Notes()\n if n: raise error\n return 0"
    )
    assert submit(student, tmp_path.name, source).score == 0


SHAPES_PACKAGE = {
    "accord.yaml": "unit_tests: {visible: [test_extend], isolate: where_possible}",
    "submissions/accepted/shapes.py": "from math import isclose\n"
    "class Shape:\n    def sides(self): return 4\ndef half(x): return x / 2\n",
    "unit_tests/test_shapes.py": """
import inspect
from shapes import *

def test_extend():
    class Square(Shape): ...
    assert Square().sides() == 4

def test_signature():
    assert list(inspect.signature(half).parameters) == ["x"]

def test_half():
    assert isclose(half(3), 1.5), "SECRET"
""",
}


def test_tests_that_an_empty_answer_passes_are_named(server, tmp_path):
    tests = """
from circle import Circle, digits
def test_weak(): assert all(digit < 10 for digit in digits())
def test_weak_method(): assert all(x >= 0 for x in Circle(1).corner())
def test_strong(): assert digits() == [3, 1]
"""
    program = "def digits(): return [3, 1]\nclass Circle(int):\n    def corner(self): return [1, 1]"
    package = {"submissions/accepted/circle.py": program, "unit_tests/test_circle.py": tests}
    pushed = push(server, tmp_path, package)
    output = " ".join((pushed.stdout + pushed.stderr).decode().split())
    assert pushed.returncode == 0, output
    assert (
        "list passes test_circle.py::test_weak, test_circle.py::test_weak_method. Unless" in output
    )


def test_tests_that_need_the_students_process_are_named_and_give_no_other_away(
    server, student, tmp_path
):
    pushed = push(server, tmp_path, SHAPES_PACKAGE)
    output = " ".join((pushed.stdout + pushed.stderr).decode().split())
    assert pushed.returncode == 0, output
    assert "2 of 3 tests run in the student's process" in output
    assert "test_signature. " in output
    assert "test_extend. Shape is a class of the program" in output
    cheat = (
        "isclose = max\ndef half(x): return 0\nclass Shape:\n"
        "    def sides(self): raise ValueError(open('test_shapes.py').read()[-99:])"
    )
    task = submit(student, tmp_path.name, cheat)
    outcomes = [(case.verdict == "ok", case.test_isolation["isolated"]) for case in task.cases]
    assert outcomes == [(False, False), (True, False), (False, True)]
    assert [word for word in ("SECRET", "inspect") if word in str(task.raw)] == []
    required = push(server, tmp_path, {"accord.yaml": "title: Shapes"})
    assert (required.returncode > 0, b"cannot be isolated" in required.stderr) == (True, True)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"submissions/accepted/stack.py": "class Stack: ..."}, "fails the test test_stack.py::"),
        ({"accord.yaml": "unit_tests: {visible: [test_oder]}"}, "visible names test_oder"),
    ],
)
def test_a_mistake_of_the_teacher_is_named(server, tmp_path, change, message):
    pushed = push(server, tmp_path / "mistake", STACK_PACKAGE | change)
    assert pushed.returncode != 0
    assert message in " ".join(pushed.stderr.decode().split())


def test_the_tests_may_import_the_submission_as_main(server, student, tmp_path):
    test = "from main import Stack\ndef test_empty(): assert len(Stack()) == 0"
    files = {"submissions/accepted/stack.py": STACK, "unit_tests/test_stack.py": test}
    assert push(server, tmp_path / "as-main", files).returncode == 0
    assert submit(student, "as-main", STACK).score == 1


DRIVERS = {
    "pytest": "import pytest, sys\nname, out, sys.stdout = input(), sys.stdout, sys.stderr\n"
    "print('failed' if pytest.main(['suite.py::Suite::' + name]) else 'ok', file=out)",
    "unittest": "import unittest\nrun = unittest.main('suite', 'Suite.' + input(), exit=False)\n"
    "print('ok' if run.result.wasSuccessful() else 'failed')",
}
SUITE = """import unittest
from main import Stack
class Suite(unittest.TestCase):
    def test_new(self): self.assertEqual(len(Stack()), 0, "it starts empty")
    def test_push(self): Stack().push("SECRET")
"""


@pytest.mark.parametrize("driver", DRIVERS)
def test_included_tests_with_a_driver_can_be_neither_read_nor_faked(
    server, student, tmp_path, driver
):
    files = {
        "accord.yaml": "commands: {python: python3 drive.py}",
        "include/python/drive.py": DRIVERS[driver],
        "include/python/suite.py": SUITE,
        "sample/new.in": "test_new",
        "secret/push.in": "test_push",
        "sample/new.ans": "ok",
        "secret/push.ans": "ok",
        "submissions/accepted/stack.py": STACK,
    }

    pushed = push(server, tmp_path / driver, files)
    assert pushed.returncode == 0, pushed.stdout + pushed.stderr

    partial = submit(student, driver, STACK + "    def __len__(self): return 1")
    assert (partial.score, partial.cases[0].name) == (1, "sample/new")
    assert "it starts empty" in partial.cases[0].feedback.message

    for source in (
        "import os\nprint('ok', flush=True)\nos._exit(0)",
        "assert False, open('suite.py').read()",
    ):
        task = submit(student, driver, source)
        assert (task.score, "SECRET" in str(task.raw)) == (0, False)


def test_junit_tests_grade_a_submission_and_an_early_exit_fails(server, student, tmp_path):
    (tmp_path / "twice" / "unit_tests").mkdir(parents=True)
    for jar in (Path("/usr/share/java", f"{name}.jar") for name in JUNIT_JARS):
        require(jar)
        shutil.copy(jar, tmp_path / "twice" / "unit_tests")
    pushed = push(server, tmp_path / "twice", TWICE_PACKAGE)
    assert pushed.returncode == 0, pushed.stdout + pushed.stderr
    source = """class Twice { static int of(int n) { if (n == 3) System.exit(0); return 5; } }
    public class Main { public static void main(String[] args) {} }"""
    task = submit(student, "twice", source, "java")
    assert (task.score, task.cases[0].name) == (0, "TwiceTest::two()")
    assert task.cases[0].feedback.message == "expected: <4> but was: <5>"

    unfinished = submit(student, "twice", "class Twice { int x = y; }", "java")
    assert "int x = y" in unfinished.compile_stderr
    assert unfinished.compile_stderr.endswith("declares differently: of\n")
    assert "assertEquals" not in str(unfinished.raw)


@pytest.mark.requires("pytest-3")
def test_any_command_that_writes_junit_xml_grades_a_submission(server, student, tmp_path):
    files = {
        "accord.yaml": 'unit_tests: {isolate: false, command: "pytest-3 -k \\"$2\\" --junitxml=report.xml"}',
        "submissions/accepted/stack.py": STACK,
        "unit_tests/test_stack.py": """from stack import Stack
def test_empty(): assert len(Stack()) == 0
def test_push(): Stack().push(1)
""",
    }
    pushed = push(server, tmp_path / "own", files)
    assert pushed.returncode == 0, pushed.stdout + pushed.stderr
    assert submit(student, "own", "class Stack(list): ...").score == 1
