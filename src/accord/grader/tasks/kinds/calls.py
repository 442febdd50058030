"""Tests that are recorded calls of a function, as in LiveCodeBench and APPS."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, DEFAULT_MAX_LIMITS
from accord.core.model.result import TestIsolation
from accord.grader.guest.contest_suite import ABSOLUTE_TOLERANCE, CALLS_PATH
from accord.grader.replies.extraction import Code, Target, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks.contents import Content, ContentStore, Fields
from accord.grader.tasks.excerpts import PublicTest
from accord.grader.tasks.kinds.base import (
    DATA_ISOLATION,
    Files,
    Leniency,
    RunMode,
    choose_memory,
    read_guest_file,
)
from accord.grader.tasks.kinds.functions import (
    FIRST_SUITE_LINE,
    FunctionTests,
    build_chunked_tester,
    write_chunked_test,
    write_stubs,
)
from accord.grader.tasks.preludes import Prelude, build_prelude

_SUITE_MODULE = "contest_suite"


class CallTests(FunctionTests, frozen=True, kw_only=True):
    """Calls of a function, or of a method of the class ``Solution``, with their expected results."""

    starts_with_smallest: ClassVar[bool] = True

    prelude: Prelude
    order: tuple[int, ...]
    """The position in the row of each of the ``calls``."""
    public_tests: tuple[PublicTest, ...]
    """Those of the first ``calls``."""
    seconds: float
    """The time limit of one call."""
    memory_bytes: int
    function: str
    may_wrap: bool
    """True if an expected list of one item may also stand for that item."""
    calls: Content
    """The file that ``guest/contest_suite.py`` reads."""
    calls_bytes: int
    constant_result: bytes
    """The marshalled expected result of the shortest call."""

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        return extract_code(reply, Target(names=(self.function, "Solution")), tags)

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        return {
            "wall": self._choose_wall_seconds(mode, len(self.order)),
            **choose_memory(mode, self.memory_bytes),
        }

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        return {
            "main.py": code,
            "prelude.py": self.write_prelude(code),
            "caller.py": read_guest_file("caller.py"),
        }

    def build_tester(self, mode: RunMode, store: ContentStore) -> Fields:
        tester = build_chunked_tester(
            _SUITE_MODULE, self.function, {CALLS_PATH: self.calls}, self.choose_seconds(mode), store
        )
        disk_bytes = DEFAULT_EXECUTE_LIMITS.disk + self.calls_bytes
        return tester | {"limits": self.choose_tester_limits(mode) | {"disk": disk_bytes}}

    def list_whole_cases(self) -> list[Fields]:
        # Each public call is a line of its own. So no request has both a public and a hidden input, the
        # hidden ones are sent last, and the line of a failure tells whether any has been sent.
        public_count = len(self.public_tests)
        lines = [range(index, index + 1) for index in range(public_count)]
        hidden = range(public_count, len(self.order))
        return [{"test": self._write_test(*lines, *filter(None, [hidden]))}]

    def list_part_cases(self, mode: RunMode) -> list[Fields]:
        # This replaces the task's limit, so the total must bound it too.
        limits = {"wall": min(self._choose_wall_seconds(mode, 1), mode.options.total_timeout)}
        return [
            {"test": self._write_test(range(index, index + 1)), "limits": limits}
            for index in range(len(self.order))
        ]

    def list_part_positions(self) -> Sequence[int]:
        return self.order

    def count_tests(self) -> int:
        return len(self.order)

    def find_public_test(self, case_index: int, failed_line: int) -> PublicTest | None:
        index = max(failed_line - FIRST_SUITE_LINE, 0)  # a failed import fails the first call
        return self.public_tests[index] if failed_line and index < len(self.public_tests) else None

    @property
    def fixed_isolation(self) -> TestIsolation:
        return DATA_ISOLATION

    def list_empty_programs(self) -> list[str]:
        return [write_stubs([self.function], (), "None")]

    def write_constant_program(self) -> str:
        result = f"__import__('marshal').loads({self.constant_result!r})"
        return write_stubs([self.function], (), result)

    @property
    def leniency(self) -> Leniency:
        return Leniency(tolerance=ABSOLUTE_TOLERANCE)

    def write_prelude(self, code: str) -> str:
        return build_prelude(self.prelude, code, [self.function])

    def _choose_wall_seconds(self, mode: RunMode, call_count: int) -> float:
        """Return the time for a test case. Each call has its own timer, and so has the import."""
        return min(self.choose_seconds(mode) * (call_count + 1), DEFAULT_MAX_LIMITS.wall)

    def _write_test(self, *lines: range) -> str:
        suites = (
            f"ContestSuite({self.function!r}, {indexes}, may_wrap={self.may_wrap})"
            for indexes in lines
        )
        return write_chunked_test(_SUITE_MODULE, *suites)
