"""Turns a row into a problem, whichever layout it has."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from accord.client.files.nesting import MAX_DEPTH
from accord.grader import python_source
from accord.grader.errors import DataError
from accord.grader.formats import contests
from accord.grader.formats.comparisons import parse_compare_option
from accord.grader.formats.encodings import MAX_PARSED_CHARS, convert, decode_text
from accord.grader.formats.fields import Row
from accord.grader.formats.files import is_sql, read_files, read_reply_path
from accord.grader.formats.interaction import describe_interaction
from accord.grader.formats.layouts import find_layout
from accord.grader.formats.pairs import has_outputs
from accord.grader.formats.sources import ProblemSource
from accord.grader.options import ReadOptions, TaskOptions
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags, add_own_tags
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.files import place_files
from accord.grader.tasks.kinds.base import RunMode, Tests, read_language
from accord.grader.tasks.problem import MAX_TRIED_SOLUTIONS, Problem

_MAX_ID_CHARS = 100
_CODECONTESTS_PYTHON = (3, "PYTHON3")


def build_read_options(
    task: TaskOptions,
    checkers: str | os.PathLike[str] | None,
    compare: str | Mapping[str, Any] | None,
    language: str | None,
    *,
    files: str | os.PathLike[str] | None = None,
    starts_in_reasoning: bool,
    reasoning_tags: Sequence[str] | None,
) -> ReadOptions:
    """Check the user's options, so that a wrong one is not taken for a broken problem. Raises ValueError."""
    for name, directory in {"checkers": checkers, "files": files}.items():
        if directory is not None and not Path(directory).is_dir():
            raise ValueError(f"{name}: {directory} is not a directory.")
    try:
        language = language and read_language(language)
    except DataError as error:
        raise ValueError(str(error)) from error
    return ReadOptions(
        task=task,
        checkers=None if checkers is None else Path(checkers).absolute(),
        files=None if files is None else Path(files).resolve(),
        compare={} if compare is None else parse_compare_option(compare),
        language=language or "",
        starts_in_reasoning=starts_in_reasoning,
        reasoning_tags=USUAL_TAGS if reasoning_tags is None else _read_tags(reasoning_tags),
    )


def _read_tags(pair: Sequence[str]) -> ReasoningTags:
    if isinstance(pair, str) or len(pair) != 2 or not all(isinstance(tag, str) for tag in pair):
        raise ValueError('reasoning_tags takes two texts, such as ("<think>", "</think>").')
    return add_own_tags(*pair)


def read_problem(
    row: Row,
    store: ContentStore,
    options: ReadOptions,
    *,
    default_id: str = "",
    max_solutions: int | None = MAX_TRIED_SOLUTIONS,
) -> Problem:
    """Read a problem, and upload its tests. Raises DataError, and the errors of ``store``."""
    try:
        name, value = row.find_tests()
        if not has_outputs(value) and row.expanded_chars > MAX_PARSED_CHARS:
            raise DataError("A compressed field expands to too much code. Store it as plain text.")
        solution_field, solutions = _find_solutions(row)
        source = ProblemSource(
            row=row,
            name=name,
            value=value,
            solutions=solutions,
            files=read_files(row, store, options),
            store=store,
            options=options,
        )
        layout = find_layout(source)
        tests = layout.read(source)
    except RecursionError as error:
        raise DataError(f"It is nested too deeply. The limit is {MAX_DEPTH} levels.") from error

    if row.get("checker") and not tests.supports_checker:
        raise DataError(
            "It has a checker, but its tests are not inputs and outputs of a program. Write them "
            "as code that accepts each right answer."
        )

    language, solution_language = _choose_languages(source, tests)
    _check_files(source, tests, language)
    codes = (tests.extract_code(text, solution_language) for text in solutions[:max_solutions])
    return Problem(
        id=layout.format_id(read_id(row) or default_id, language),
        difficulty=contests.read_difficulty(row),
        language=language,
        tests=tests,
        files=source.files,
        solutions=tuple(code for code in codes if not code.refusal),
        solution_language=solution_language,
        solution_field=solution_field,
        missing_tests=layout.describe_missing_tests(source),
        # Tests that are code can play the other side, as for LeetCode's problems with that tag.
        interaction=describe_interaction(row) if tests.output_name else "",
    )


def _check_files(source: ProblemSource, tests: Tests, language: str) -> None:
    """Raise DataError if a row's files, or the name of its reply, would have no effect or replace others."""
    if source.files.tests and not tests.reads_files:
        raise DataError(
            "It has test_files, but nothing could read them. Add a checker, or give them to the program "
            "as files."
        )
    if read_reply_path(source.row) and not tests.names_reply:
        raise DataError(
            "It has a reply_file, which only tests that are code or a command use. Remove it."
        )
    if source.row.get("success_text") and source.name != "test_command":
        raise DataError("It has a success_text, but no test_command. Add that, or remove the text.")
    if tests.output_name and source.row.get("database") and not is_sql(source.row, source.options):
        raise DataError(
            'It has a database, but its language is not sql. Set that, or pass fields={"database": None}.'
        )
    place_files(tests.write_program("", language, RunMode(options=TaskOptions())), source.files.all)


def _choose_languages(source: ProblemSource, tests: Tests) -> tuple[str, str]:
    """Return the language of the replies, and that of the solutions. Raises DataError."""
    name = source.row.get_text("language")
    own_language = tests.choose_language(name)
    language = source.options.language or own_language
    if tests.choose_language(language) != language:
        raise DataError(f"Its tests are in {own_language}, so its replies cannot be in {language}.")
    if language == own_language or not source.solutions:
        return language, language
    # A row without a language has its solutions either in Python, or in the language of the replies.
    first = tests.extract_code(source.solutions[0], own_language)
    is_own = name or not (first.refusal or python_source.find_syntax_error(first.text))
    return language, own_language if is_own else language


def read_id(row: Row, role: str = "id") -> str:
    """Return a problem's id in a form that fits into a label, or an empty string."""
    is_taco_name = "input_output" in row.fields and row.list_names(role) == ["name"]
    value = row.get(role)
    if value is None or (is_taco_name and role not in row.paths):  # most of them have no name
        return ""
    text = str(value)
    if text.isprintable() and len(text) <= _MAX_ID_CHARS:
        return text
    return hashlib.sha256(ascii(text).encode()).hexdigest()[:12]


def _find_solutions(row: Row) -> tuple[str, list[str]]:
    """Return the name of the field with the problem's own solutions, and their texts."""
    name = next(iter(row.list_names("solution")), "")
    value = row.get("solution")
    is_leetcode = str(row.get("entry_point")).startswith("Solution")
    if is_leetcode and not name and "solution" not in row.paths:
        name = "completion"
        value = row.fields.get("completion")

    match value := decode_text(value):
        case None:
            value = []
        case str():
            value = [value]
        case {"language": list(languages), "solution": list(texts)}:
            pairs = zip(languages, texts, strict=False)
            value = [text for language, text in pairs if language in _CODECONTESTS_PYTHON]
        case [{"language": _, "solution": _}, *_]:
            items = convert(value, list[dict[str, Any]], name)
            value = [i.get("solution") for i in items if i.get("language") in _CODECONTESTS_PYTHON]
        case {"python": text}:
            value = [text]

    if not isinstance(value, list) or not all(isinstance(text, str) for text in value):
        raise DataError(str(row.explain_missing("solution", f"Its field {name} is not code.")))
    return name, value
