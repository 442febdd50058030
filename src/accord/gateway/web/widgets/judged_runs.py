"""The input of a task or of its failed test cases, and where their outputs differ from the expected ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import msgspec

from accord.core.grading.cases import number_of_cases, spec_index_of
from accord.core.grading.checks import Check
from accord.core.grading.text_files import normalize_chunks
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Corrupt, NotFound
from accord.core.model.result import Content, Feedback, Verdict
from accord.core.model.spec import CustomChecker, ExpectedLines
from accord.core.model.task import Task
from accord.gateway.api.responses import load_case_pack, load_cases, read_content
from accord.gateway.http.auth import current_services
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.gateway.web.widgets import diff

_MAX_CASES = 10
_MAX_INPUT_BYTES = 4 << 10
_MAX_COMPARED_BYTES = 1 << 20
"""Up to this size, outputs are compared again if their test case's feedback was not kept."""
_CHUNK_BYTES = 1 << 20


class JudgedRun(msgspec.Struct, frozen=True, kw_only=True):
    """What a page shows about one run of a program."""

    stdin: str
    """The start of the input."""
    is_stdin_cut: bool
    difference: diff.SideBySideDiff | None


def describe_runs(task: Task) -> dict[int, JudgedRun]:
    """Return the first failed test cases by their number from 1, or as number 0 a task that has none.

    ``task`` must be redacted for the reader. There are none if a file cannot be read.
    """
    with suppress(NotFound, Corrupt):  # a table would show the file as empty
        runs = _RunReader(task).iter_runs()
        return {number: run for number, run in runs if run.stdin or run.difference}
    return {}


def list_unchecked_cases(task: Task) -> set[int]:
    """Return the numbers, from 1, of the test cases whose output nothing checks."""
    spec = task.spec
    expected = spec.expected
    has_checker = spec.interactor or spec.check or isinstance(expected, CustomChecker)
    if has_checker or spec.problem or (expected and expected.text) or result_of(task) is None:
        return set()
    cases = load_cases(spec, current_services().judicator)
    return {number for number, case in enumerate(cases, 1) if not (case.expected or case.test)}


class _RunReader:
    """Reads a task's files, which may be in its case pack, a part at a time."""

    def __init__(self, task: Task) -> None:
        self._spec = task.spec
        self._result = result_of(task)
        self._judicator = current_services().judicator
        self._pack = load_case_pack(task.spec, self._judicator) if self._result else None

    def iter_runs(self) -> Iterator[tuple[int, JudgedRun]]:
        spec = self._spec
        result = self._result
        default_expected = spec.expected.text if spec.expected else None
        if not number_of_cases(spec):
            difference = None
            if result and result.execute and result.verdict is Verdict.WRONG_ANSWER:
                span = 0, result.execute.stdout.size
                difference = self._compare(default_expected, span, result.feedback, "")
            yield 0, self._describe(spec.execute.stdin, difference)
            return
        if result is None:
            return

        cases = load_cases(spec, self._judicator)
        outcomes = ((spec_index_of(result.cases, n), c) for n, c in enumerate(result.cases))
        failed = [(i, c) for i, c in outcomes if c.verdict is not Verdict.OK and i < len(cases)]
        for index, outcome in failed[:_MAX_CASES]:
            case = cases[index]
            difference = None
            if outcome.verdict is Verdict.WRONG_ANSWER:
                expected = case.expected or default_expected
                difference = self._compare(
                    expected, outcome.stdout, outcome.feedback, f"{index + 1}/"
                )
            yield index + 1, self._describe(case.stdin or spec.execute.stdin, difference)

    def _describe(self, stdin: Content | None, difference: diff.SideBySideDiff | None) -> JudgedRun:
        size = stdin.size if stdin else 0
        start = b"".join(self._read(stdin, 0, min(size, _MAX_INPUT_BYTES))) if stdin else b""
        text = start.decode("utf-8", "replace")
        return JudgedRun(stdin=text, is_stdin_cut=size > len(start), difference=difference)

    def _compare(
        self,
        expected: Content | None,
        span: tuple[int, int],
        feedback: Feedback | None,
        prefix: str,
    ) -> diff.SideBySideDiff | None:
        """Return a run's table, or None unless a built-in comparison has read its output.

        ``span`` is its part of stdout, and ``prefix`` starts the paths of its output files.
        """
        tests = self._pack.tests if self._pack else None
        config = (tests and tests.expected) or self._spec.expected or ExpectedLines()
        has_interactor = self._spec.interactor or (tests and tests.interactor)
        result = self._result
        if not (expected and result and result.execute) or has_interactor:
            return None
        actual = (
            result.output_files.get(prefix + config.file) if config.file else result.execute.stdout
        )
        if actual is None:
            return None
        if config.file:
            span = 0, actual.size

        check = Check(config=config)
        if check.program or (feedback and feedback.check != check.type):
            return None

        read_expected = partial(self._read, expected, 0, expected.size)
        read_actual = partial(self._read, actual, *span)
        if not (feedback and feedback.location):
            if max(expected.size, span[1] - span[0]) > _MAX_COMPARED_BYTES:
                return None
            texts = b"".join(read_expected()), b"".join(read_actual())
            feedback = run_in_thread(
                partial(diff.find_difference, check.type, check.options, *texts)
            )
        if feedback is None:
            return None

        expected_chunks = normalize_chunks(read_expected(), keep_plain_crlf=True)
        return diff.build_table(expected_chunks, read_actual(), check.type, check.options, feedback)

    def _read(self, content: Content, start: int, end: int) -> Iterator[bytes]:
        for offset in range(start, min(end, content.size), _CHUNK_BYTES):
            yield_to_others()
            size = min(_CHUNK_BYTES, end - offset)
            if self._pack and content.inline is None and content in self._pack:
                yield self._pack.read_range(content, offset, size)
            else:
                yield read_content(self._judicator, content, offset, size)
