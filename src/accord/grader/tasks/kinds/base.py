"""The interface of all kinds of tests. No code outside a kind's own file asks which kind it has."""

from __future__ import annotations

import enum
import functools
import importlib.resources
import math
from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import ClassVar

import msgspec

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, parse_language
from accord.core.model.result import MAX_REASON_CHARS, TestIsolation, Verdict
from accord.grader.errors import DataError
from accord.grader.options import TaskOptions
from accord.grader.replies.extraction import Code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks.contents import Content, ContentStore, Fields
from accord.grader.tasks.excerpts import PublicTest
from accord.grader.tasks.files import RowFiles

DATA_ISOLATION = TestIsolation(isolated=True, used_interface=())
"""How inputs and outputs are tested. They are only data, so no solution has to decide that."""
_MAX_INITIAL_TIMEOUTS = 3
"""A program that times out in this many tests before it passes any is taken to never answer."""

Files = dict[str, str]
"""Texts by their paths."""


class Stage(enum.Enum):
    """Which test cases a task has. ``credit.py`` says when each stage runs."""

    TOGETHER = enum.auto()
    """The tests as the data set has them, up to the first failure."""
    APART = enum.auto()
    """Each test by itself, the smallest first."""
    APART_AFTER_TIMEOUT = enum.auto()
    """The same, but the smallest test has timed out already. That timeout counts, and the test comes last."""
    APART_AFTER_SCRIPT = enum.auto()
    """Like ``APART``, but a script has run in its own order, and may have used up one time limit."""


class RunMode(msgspec.Struct, frozen=True, kw_only=True):
    """How a problem's tests run."""

    options: TaskOptions
    files: RowFiles = RowFiles()
    isolation: TestIsolation | None = None
    """None for the run of a solution that decides this.

    If isolated tests have no recorded interface, they get the one that their source shows.
    """
    results: Mapping[str, list[str]] = {}
    """Those of the problem's ``Recording``, if it has one."""
    stage: Stage = Stage.TOGETHER
    max_seconds: float = math.inf
    """A bound on the time limit, from the time of the problem's solution."""
    has_few_tasks: bool = False
    """True if so few tasks have these test cases that repeating small ones costs less than an upload."""


class Leniency(msgspec.Struct, frozen=True, kw_only=True):
    """How a program's answers may differ from the recorded ones."""

    has_checker: bool = False
    ignores_case: bool = False
    tolerance: float = 0.0
    """The absolute or relative error that a number may have."""


class CheckerTrials(msgspec.Struct, frozen=True, kw_only=True):
    """Python programs that print known outputs, to try a problem's checker."""

    tests: Tests
    """The problem's tests, which show these programs the expected outputs."""
    right: str | None
    """The program that prints the expected outputs, unless they are all empty."""
    empty: str
    wrong: Mapping[str, str]
    """Programs that alter the expected outputs, by what they put into them, such as "larger numbers"."""


class Recording(msgspec.Struct, frozen=True, kw_only=True):
    """What one run of a problem's solution has shown."""

    results: dict[str, list[str]]
    """For each test case by its name, a line about each expected result."""
    is_conclusive: bool
    """True if the solution would pass in isolation, and an empty program would fail."""


class Tests(msgspec.Struct, frozen=True, kw_only=True):
    """A problem's tests. Their ``repr`` covers everything that can change a verdict."""

    is_always_isolated: ClassVar[bool] = False
    """True if they cannot run in the program's process, even on request."""
    is_never_isolated: ClassVar[bool] = False
    """True if they are a part of the program, which therefore gets their files."""
    supports_checker: ClassVar[bool] = False
    names_reply: ClassVar[bool] = False
    """True if a row can choose the name of the reply's file."""
    broken_verdict: ClassVar[Verdict | None] = None
    """The verdict by which they say that they cannot run on this server."""
    has_base_inputs: ClassVar[bool] = False
    """True if their first test case has a score of its own, as in EvalPlus."""
    starts_with_smallest: ClassVar[bool] = False
    """True if tests that share a process run in the same order as they do by themselves."""

    # -- replies -----------------------------------------------------------------------------

    @abstractmethod
    def choose_language(self, name: str) -> str:
        """Return Accord's name for the language in which a row or a sample is. Raises DataError."""

    @abstractmethod
    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        """Return the code in a reply. Raises DataError if it is neither text nor chat messages.

        ``is_whole`` says whether bare code includes the prompt, if a file of samples tells that.
        """

    def check_copy(self, prompt: object, tests: object) -> None:
        """Raise DataError if a sample has its own copy of the problem, which must match but does not."""

    # -- tasks -------------------------------------------------------------------------------

    @property
    @abstractmethod
    def seconds(self) -> float:
        """The time limit of the data set's own harness."""

    def choose_seconds(self, mode: RunMode) -> float:
        return min(mode.options.wall or self.seconds, mode.max_seconds)

    def choose_runtime(self, language: str) -> str:
        """Return the language of the task that runs a program in this language."""
        return language

    @property
    def reads_files(self) -> bool:
        """True if some code of theirs could use a row's files."""
        return True

    @abstractmethod
    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        """Return a task's ``limits``."""

    @abstractmethod
    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        """Return a task's source files, the one with ``code`` first."""

    def choose_compile_step(self, language: str) -> Fields:
        """Return a task's field ``compile``, or nothing for the language's own."""
        return {}

    @abstractmethod
    def build_suite(self, mode: RunMode, store: ContentStore) -> Fields:
        """Return the rest of a task, and upload its files. Raises DataError, and the client's errors."""

    @abstractmethod
    def count_cases(self) -> int:
        """Return the number of test cases that decide whether a program passes."""

    def count_tests(self) -> int:
        """Return the number of tests for partial credit. A test case may have several."""
        return self.count_cases()

    @property
    def may_award_points(self) -> bool:
        """True if their checker's protocol can accept an output with less than the full score."""
        return False

    def list_positions(self, stage: Stage) -> Sequence[int]:
        """Return for each test case of a task where the row has its test, from 0."""
        return range(self.count_cases())

    # -- failures ----------------------------------------------------------------------------

    def list_required_names(self) -> Sequence[str]:
        """Return the functions and methods without which no code can pass, unless it continues a prompt."""
        return ()

    def get_quoted_input(self, case_index: int) -> str | None:
        """Return the start of a test case's input, unless the server's feedback names it already."""
        return None

    def find_public_test(self, case_index: int, failed_line: int) -> PublicTest | None:
        """Return the test that has failed in a program's first task, if the model may see it.

        The row must mark it as public, and the program's process must have received no hidden input.
        """
        return None

    @property
    def output_name(self) -> str | None:
        """``stdout`` or the path of the file that has a program's answer. None if that is a return value."""
        return None

    # -- trials ------------------------------------------------------------------------------

    @property
    @abstractmethod
    def fixed_isolation(self) -> TestIsolation | None:
        """How the tests run, or None if a solution must decide that."""

    def list_empty_programs(self) -> list[str]:
        """Return programs that do nothing, and so must fail."""
        return [""]

    def rejects_empty_programs(self) -> bool:
        """Return True if the tests' source shows that those fail, so that they need not run."""
        return False

    @abstractmethod
    def write_constant_program(self) -> str | None:
        """Return Python code that always gives the answer to one of the tests, if that can be written."""

    @property
    def leniency(self) -> Leniency | None:
        """None if the tests are code, which can accept any answer that it wants to."""
        return None

    def write_setup_check(self) -> Mapping[str, Content] | None:
        """Return a Python program that runs only what the row puts before a reply, if there is any."""
        return None

    def plan_checker_trials(self) -> CheckerTrials | None:
        """Return how to try the row's checker, if it has one. Raises as ``build_suite`` does."""
        return None

    def write_recorder(self) -> Files | None:
        """Return a Python program that computes expected results in advance, if a solution computes them.

        Its last line of output is the JSON of a ``Recording``.
        """
        return None

    # -- what the server needs ---------------------------------------------------------------

    @property
    def checker_language(self) -> str:
        """The language in which the tests' checker is written, or an empty string."""
        return ""

    def list_required_modules(self, solution: str) -> set[str]:
        """Return the Python modules that the prompt, the tests and this code of a solution import."""
        return set()

    def list_sources(self) -> Sequence[str]:
        """Return the tests' own code that may import Python packages, apart from what a program includes."""
        return ()

    def write_prelude(self, code: str) -> str:
        """Return the imports that a contest's harness puts before this Python code."""
        return ""

    def list_benchmark_libraries(self) -> list[str]:
        """Return those of the language's benchmark libraries that the tests use."""
        return []

    def build_canary(self, language: str) -> Fields:
        """Return the source and the commands of a correct program, to check a toolchain."""
        preset = PRESETS[language.partition("@")[0]]
        return {"source": {"files": {preset.file: preset.sample}}}


def read_language(name: str) -> str:
    """Return Accord's name for a language, by default Python. Raises DataError."""
    try:
        preset, variant = parse_language(name.lower() or "python")
    except Invalid as error:
        raise DataError(error.message) from error
    return f"{preset.name}@{variant}" if variant else preset.name


def build_cpp_step(standard: str) -> Fields:
    """Return the usual step that compiles C++, but for a standard such as ``c++17``."""
    words = PRESETS["cpp"].compile
    return {"command": [f"-std={standard}" if w.startswith("-std=") else w for w in words]}


def choose_memory(mode: RunMode, default_bytes: int | None) -> dict[str, float]:
    """Return the limit ``memory``, or nothing for the server's default."""
    memory_bytes = mode.options.memory or default_bytes
    return {"memory": memory_bytes} if memory_bytes else {}


def choose_stop_rules(mode: RunMode) -> Fields:
    """Return the fields that say when a task skips its remaining test cases."""
    if mode.stage is Stage.TOGETHER:
        return {"stop_at_failure": True}
    initial_count = _MAX_INITIAL_TIMEOUTS
    count = mode.options.max_timeouts
    if mode.stage is not Stage.APART:
        # This holds whether or not a script has timed out, because that depends on the order of its tests.
        initial_count -= 1
    if count and mode.stage is Stage.APART_AFTER_TIMEOUT:
        count -= 1
    return {"max_initial_timeouts": initial_count} | ({"max_timeouts": count} if count else {})


def make_unisolated(reason: str) -> TestIsolation:
    return TestIsolation(isolated=False, reason=" ".join(reason.split())[:MAX_REASON_CHARS])


@functools.cache
def read_guest_file(name: str) -> str:
    return (importlib.resources.files("accord.grader") / "guest" / name).read_text(encoding="utf-8")
