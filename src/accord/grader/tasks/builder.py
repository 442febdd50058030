"""Turns a program and its problem into the task that judges it. ``kinds`` has what depends on the tests."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from accord.core.model.languages import FIXED_HASH_ENV
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.result import TestIsolation
from accord.core.model.spec import YEAR_SECONDS
from accord.core.model.units import format_size
from accord.grader import labels
from accord.grader.memo import Memo
from accord.grader.options import TaskOptions
from accord.grader.replies.extraction import Code
from accord.grader.tasks.contents import Content, ContentStore, Fields
from accord.grader.tasks.files import FileTree, place_files
from accord.grader.tasks.kinds.base import RunMode, Stage
from accord.grader.tasks.packages import find_packages
from accord.grader.tasks.problem import Problem

_MIN_WALL_SECONDS = 1.0
"""A lower limit from a solution bounds only CPU time, which a busy machine measures more exactly."""
_MAX_LABEL_CHARS = 128
_MAX_CACHED_SUITES = 1024
_MAX_CACHED_COUNTS = 200_000
_HASH_ENV_BY_LANGUAGE = {"perl": {"PERL_HASH_SEED": "0"}, "python": FIXED_HASH_ENV}
"""With random hashes, copies of a reply that prints a set would get different rewards."""

ChooseEnvironment = Callable[[str, Collection[str]], str | None]
"""Returns the environment of a task, given its language and the provided packages that it may import."""


class ProgramToJudge(msgspec.Struct, frozen=True, kw_only=True):
    """A program to judge. ``RunMode`` explains the fields that it shares."""

    problem: Problem
    code: Code
    language: str
    name: str
    """The name that distinguishes this program from the problem's others."""
    isolation: TestIsolation | None
    results: Mapping[str, list[str]] = {}
    stage: Stage = Stage.TOGETHER
    max_seconds: float = math.inf
    total_seconds: float = math.inf
    """What is left of a reply's ``total_timeout``. Trials have none."""
    has_few_tasks: bool = False


class TaskBuilder:
    """Builds tasks, and uploads their large files to ``store``. Thread-safe.

    Without ``choose_environment``, each task has the environment of the options.
    """

    def __init__(
        self,
        store: ContentStore,
        options: TaskOptions,
        choose_environment: ChooseEnvironment | None = None,
    ) -> None:
        self.store = store
        self.options = options
        self._choose_environment = choose_environment or (lambda *_: options.environment)
        self._suites: Memo[Fields] = Memo(_MAX_CACHED_SUITES)
        self._positions: Memo[Sequence[int]] = Memo(_MAX_CACHED_SUITES)
        self._test_counts: Memo[int] = Memo(_MAX_CACHED_COUNTS)

    def build(self, program: ProgramToJudge) -> Fields:
        """Return the task that judges a program. Raises DataError, and the client's errors."""
        tests = program.problem.tests
        mode = self._get_mode(program)
        row_files = mode.files.all if tests.is_never_isolated else mode.files.program

        if program.code.refusal:  # an evaluation has a task for each sample, which its pages count
            files = {"reply.txt": program.code.text}
            fields: Fields = {
                "execute": {"command": ["false"]},
                "source": self.store.add_source(files),
            }
        else:
            files = tests.write_program(program.code.text, program.language, mode)
            limits = tests.choose_limits(mode)
            if program.max_seconds < tests.choose_seconds(mode):
                limits["cpu"] = program.max_seconds
            fields = {
                **self._describe_runtime(
                    tests.choose_runtime(program.language), program.problem, files
                ),
                "limits": limits,
                **self._add_files(files, row_files),
                **tests.choose_compile_step(program.language),
                **self._get_suite(program),
            }
            fields = _fix_hashes(fields)

            if program.total_seconds < YEAR_SECONDS:
                # The server checks the total only between test cases, but one may have all tests.
                limits["wall"] = min(limits["wall"], program.total_seconds)
                if "cases" in fields:
                    fields["total_timeout"] = program.total_seconds

        return {
            "name": f"{program.problem.name}, sample {program.name}",
            "labels": _build_labels(program, mode, code_path=next(iter(files))),
            **fields,
        }

    def build_auxiliary(self, name: str, problem: Problem, files: Mapping[str, Content]) -> Fields:
        """Return a task that runs a Python program with a problem's limits and files, but not its tests."""
        fields = {
            "name": name,
            **self._describe_runtime("python", problem, files),
            "limits": problem.tests.choose_limits(RunMode(options=self.options)),
            **self._add_files(files, problem.files.program),
        }
        return _fix_hashes(fields)

    def _describe_runtime(
        self, language: str, problem: Problem, files: Mapping[str, Content]
    ) -> Fields:
        """Return a task's language, and the environment that a program with these files needs."""
        sources = (file for file in files.values() if isinstance(file, str))
        environment = self._choose_environment(language, problem.packages | find_packages(*sources))
        return {"language": language} | ({"environment": environment} if environment else {})

    def _add_files(self, own: Mapping[str, Content], row_files: FileTree) -> Fields:
        copied, linked = place_files(self.store.add_source(own)["files"], row_files)
        return {"source": {"files": copied}} | ({"read_only_files": linked} if linked else {})

    def count_tests(self, problem: Problem) -> int:
        return self._test_counts.get(problem.tests_digest, problem.tests.count_tests)

    def list_positions(self, program: ProgramToJudge) -> Sequence[int]:
        """Return for each test case of a program's task where the row has its test."""
        problem = program.problem
        return self._positions.get(
            f"{problem.tests_digest} {program.stage}",
            lambda: problem.tests.list_positions(program.stage),
        )

    def has_parts(self, problem: Problem) -> bool:
        """Return whether partial credit needs other test cases than those that decide."""
        return self.count_tests(problem) > problem.tests.count_cases()

    def choose_seconds(self, program: ProgramToJudge) -> float:
        return min(
            program.problem.tests.choose_seconds(self._get_mode(program)), program.max_seconds
        )

    def clear(self) -> None:
        """Forget what was uploaded."""
        self._suites.clear()

    def _get_mode(self, program: ProgramToJudge) -> RunMode:
        return RunMode(
            options=self.options,
            files=program.problem.files,
            isolation=program.isolation,
            results=program.results,
            stage=program.stage,
            max_seconds=max(program.max_seconds, _MIN_WALL_SECONDS),
            has_few_tasks=program.has_few_tasks,
        )

    def _get_suite(self, program: ProgramToJudge) -> Fields:
        problem = program.problem
        variant = (program.isolation, bool(program.results), program.stage, program.max_seconds)
        return self._suites.get(
            f"{problem.tests_digest} {variant} {program.has_few_tasks}",
            lambda: problem.tests.build_suite(self._get_mode(program), self.store),
        )


def _fix_hashes(task: Fields) -> Fields:
    """Return a task whose program and checker each have a fixed hash seed."""
    task = _add_hash_seed(task)
    return task | {"expected": _add_hash_seed(task["expected"])} if "expected" in task else task


def _add_hash_seed(program: Fields) -> Fields:
    """Return the fields of a program with the seed for its language. A row's own variables come first."""
    seed = _HASH_ENV_BY_LANGUAGE.get(str(program.get("language")).partition("@")[0])
    step = program.get("execute", {})
    has_own_form = "env" in program or not isinstance(step, dict)
    if seed is None or has_own_form or not isinstance(env := step.get("env") or {}, dict):
        return program
    return program | {"execute": step | {"env": seed | env}}


def _build_labels(program: ProgramToJudge, mode: RunMode, code_path: str) -> dict[str, str]:
    problem = program.problem
    tests = problem.tests
    memory = tests.choose_limits(mode).get("memory", DEFAULT_EXECUTE_LIMITS.memory)
    values = {
        labels.PROBLEM_LABEL: problem.name,
        labels.SAMPLE_LABEL: program.name,
        labels.LANGUAGE_LABEL: program.language,
        labels.DIFFICULTY_LABEL: problem.difficulty,
        labels.TESTS_LABEL: problem.tests_digest[:16],
        labels.LIMITS_LABEL: f"{tests.choose_seconds(mode):g} s, {format_size(memory)}",
        labels.REFUSAL_LABEL: program.code.refusal,
        labels.CODE_LABEL: code_path,
    }
    if tests.may_award_points:
        values[labels.MAX_POINTS_LABEL] = str(tests.count_cases())
    if program.isolation and not tests.is_always_isolated:
        reason = "".join(filter(str.isprintable, program.isolation.reason))
        values[labels.UNISOLATED_LABEL] = reason[:_MAX_LABEL_CHARS]
    return {name: value for name, value in values.items() if value}
