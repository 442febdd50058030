"""Tests of a program that reads an input and prints an output, as in programming contests."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import ClassVar

import msgspec
from msgspec.structs import replace

from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, DEFAULT_MAX_LIMITS
from accord.core.model.result import TestIsolation
from accord.grader.errors import DataError
from accord.grader.guest import replay, sql_runner
from accord.grader.replies.extraction import Code, Target, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks.contents import Cases, Content, ContentStore, Fields
from accord.grader.tasks.excerpts import PublicTest
from accord.grader.tasks.kinds.base import (
    DATA_ISOLATION,
    CheckerTrials,
    Files,
    Leniency,
    RunMode,
    Stage,
    Tests,
    build_cpp_step,
    choose_memory,
    choose_stop_rules,
    read_guest_file,
    read_language,
)
from accord.grader.tasks.preludes import Prelude, build_prelude
from accord.sandbox.guest.prelude import RUN_SOLUTION

_MAX_SAMPLED_WORDS = 200
_MIN_CHANGED_WORDS = 2
_MIN_CHANGED_SHARE = 0.25


class Replay(msgspec.Struct, frozen=True):
    """What it takes to try a checker on the expected outputs."""

    cases: Cases
    """The test cases, each with its expected output as a file."""
    alterations: list[str]
    """Those of ``replay.ALTERATIONS`` that change enough of the outputs."""
    has_outputs: bool


def plan_replay(cases: list[Fields], outputs: Sequence[str], store: ContentStore) -> Replay:
    """Return the plan for these test cases. They are uploaded now, so that it need not keep their texts."""
    with_answers = [
        case | {"files": {**case.get("files", {}), replay.EXPECTED_PATH: case["expected"]}}
        for case in cases
    ]

    samples = [text.split(maxsplit=_MAX_SAMPLED_WORDS)[:_MAX_SAMPLED_WORDS] for text in outputs]
    names_by_result: dict[str, str] = {}
    for name, alter in replay.ALTERATIONS.items():
        results = [alter(" ".join(words)).split() for words in samples]
        if alter is replay.change_words or _is_clearly_different(samples, results):
            names_by_result.setdefault(repr(results), name)
    alterations = list(names_by_result.values())
    return Replay(store.add_cases(with_answers), alterations, has_outputs=any(samples))


def _is_clearly_different(outputs: list[list[str]], results: list[list[str]]) -> bool:
    """Return whether enough words differ. A few changed ones can well make another right answer."""
    changed_count = total = 0
    for words, altered in zip(outputs, results, strict=True):
        if words != altered:
            changed_count += sum(old != new for old, new in itertools.zip_longest(words, altered))
            total += len(words)
    return changed_count >= max(_MIN_CHANGED_WORDS, total * _MIN_CHANGED_SHARE)


class SqlSetup(msgspec.Struct, frozen=True, kw_only=True):
    """What is particular to a row whose replies are SQL."""

    inputs: Content
    """The JSON list of the scripts that run before a reply."""
    compares_rows: bool
    """True if the expected outputs are sets of rows, as ``sql_runner.format_rows`` writes them."""
    has_database: bool


class StdinTests(Tests, frozen=True, kw_only=True):
    """Inputs with their expected outputs."""

    is_always_isolated: ClassVar[bool] = True
    supports_checker: ClassVar[bool] = True

    prelude: Prelude
    order: tuple[int, ...]
    """The position in the row of each of the ``cases``."""
    quoted_inputs: tuple[str, ...]
    public_tests: tuple[PublicTest, ...]
    """Those of the first ``cases``."""
    seconds: float
    """The time limit of one test."""
    memory_bytes: int
    cases: Cases
    comparison: Fields
    """The ``expected`` of its tasks."""
    cpp_standard: str | None
    """None for that of Accord's own command."""
    max_output_chars: int
    shortest_output: str
    """The expected output of the shortest test."""
    replay: Replay | None
    """Only for a checker that comes from the row, and so is not trusted yet."""
    sql: SqlSetup | None = None

    def choose_language(self, name: str) -> str:
        if (language := read_language(name)).startswith("sql@"):
            raise DataError(
                "SQL replies run on the SQLite of the server's Python. Leave the version out."
            )
        return language

    def choose_runtime(self, language: str) -> str:
        return "python" if language == "sql" else language

    @property
    def reads_files(self) -> bool:
        return self.replay is not None

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        return extract_code(reply, Target(language=language), tags)

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        # A right output may have more digits or whitespace than the expected one.
        output_bytes = DEFAULT_EXECUTE_LIMITS.output + 4 * self.max_output_chars
        return {
            "wall": self.choose_seconds(mode),
            "output": min(output_bytes, DEFAULT_MAX_LIMITS.output),
            **choose_memory(mode, self.memory_bytes),
        }

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        preset = PRESETS[language.partition("@")[0]]
        if preset.name == "sql":
            call = f"run_reply(compares_rows={bool(self.sql and self.sql.compares_rows)})"
            return {sql_runner.REPLY_PATH: code, "main.py": _write_sql_runner(call)}
        if preset.name != "python":
            return {preset.file: code}
        return {"solution.py": code, preset.file: f"{self.write_prelude(code)}{RUN_SOLUTION}\n"}

    def choose_compile_step(self, language: str) -> Fields:
        if self.cpp_standard and language.partition("@")[0] == "cpp":
            return {"compile": build_cpp_step(self.cpp_standard)}
        return {}

    def build_suite(self, mode: RunMode, store: ContentStore) -> Fields:
        fields: Fields = {
            "cases": self.cases,
            "expected": self.comparison,
            **choose_stop_rules(mode),
        }
        if output_file := self.comparison.get("file"):
            fields["outputs"] = [output_file]
        if mode.files and self.comparison.get("type") == "program":
            fields["checker_files"] = {path: file.content for path, file in mode.files.all.items()}
        return fields

    def count_cases(self) -> int:
        return len(self.order)

    @property
    def may_award_points(self) -> bool:
        return self.comparison.get("protocol") in ("testlib", "kattis")

    def list_positions(self, stage: Stage) -> Sequence[int]:
        return self.order

    def get_quoted_input(self, case_index: int) -> str:
        return self.quoted_inputs[case_index]

    def find_public_test(self, case_index: int, failed_line: int) -> PublicTest | None:
        # Each test case has its own process.
        return self.public_tests[case_index] if case_index < len(self.public_tests) else None

    @property
    def output_name(self) -> str:
        return self.comparison.get("file") or "stdout"

    @property
    def fixed_isolation(self) -> TestIsolation:
        return DATA_ISOLATION

    def list_empty_programs(self) -> list[str]:
        return [] if self.replay else [""]  # a checker's trials include an empty output

    def write_constant_program(self) -> str | None:
        # With a database, one test is usual, and a query can know its answer only from that.
        return (
            None
            if self.sql and self.sql.has_database
            else self._write_printer(self.shortest_output)
        )

    def write_setup_check(self) -> Mapping[str, Content] | None:
        if self.sql is None:
            return None
        return {
            "main.py": _write_sql_runner("check_inputs()"),
            sql_runner.INPUTS_PATH: self.sql.inputs,
        }

    @property
    def leniency(self) -> Leniency:
        comparison = self.comparison
        # These ignore case by default. So does open-r1's comparison, for the words that may have any.
        is_folding_type = comparison.get("type") in ("lenient", "kattis", "program")
        tolerances = map(comparison.get, ("abs", "rel"))  # the server has not checked them yet
        return Leniency(
            has_checker=self.replay is not None,
            ignores_case=comparison.get("ignore_case", is_folding_type),
            tolerance=max((t for t in tolerances if isinstance(t, int | float)), default=0),
        )

    def plan_checker_trials(self) -> CheckerTrials | None:
        if self.replay is None:
            return None

        tests = replace(
            self,
            cases=self.replay.cases,
            prelude="none",
            seconds=DEFAULT_EXECUTE_LIMITS.wall,
            memory_bytes=max(self.memory_bytes, DEFAULT_EXECUTE_LIMITS.memory),
            replay=None,
        )

        return CheckerTrials(
            tests=tests,
            right=self._write_replay("") if self.replay.has_outputs else None,
            empty=self._write_printer(""),
            wrong={name: self._write_replay(name) for name in self.replay.alterations},
        )

    @property
    def checker_language(self) -> str:
        language = str(self.comparison.get("language"))
        return language if language in PRESETS else ""  # the server may know others

    def write_prelude(self, code: str) -> str:
        return build_prelude(self.prelude, code)

    def _write_printer(self, output: str) -> str:
        path = self.comparison.get("file", 1)
        return f"with open({path!r}, 'w') as file: file.write({output!a})"

    def _write_replay(self, alteration: str) -> str:
        call = f"main({alteration!r}, {self.comparison.get('file', '')!r})"
        return f"{read_guest_file('replay.py')}\n{call}"


def _write_sql_runner(call: str) -> str:
    return f"{read_guest_file('sql_runner.py')}\n{call}\n"
