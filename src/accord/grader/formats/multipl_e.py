"""Reads MultiPL-E's problems."""

from __future__ import annotations

import msgspec

from accord.grader.errors import DataError
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import Document
from accord.grader.formats.sources import ProblemSource
from accord.grader.tasks.kinds.multipl_e import COMMANDS, LANGUAGE_BY_ALIAS, MultiplETests

_OWN_FIELDS = frozenset(("name", "language", "prompt", "tests"))


def is_multipl_e(fields: Document) -> bool:
    """Return whether a row is MultiPL-E's. Other data sets have a field ``tests`` too."""
    tests = fields.get("tests")
    if not isinstance(tests, str) or tests.startswith(("[", "{")):
        return False
    return "stop_tokens" in fields or (
        fields.keys() >= _OWN_FIELDS and fields["language"] != "python"
    )


def read_multipl_e(source: ProblemSource) -> MultiplETests:
    """Read a problem, or the problem in a file of completions. Raises DataError."""
    row = source.row
    named = {role: row.get(role) for role in ("language", "prompt", "tests") if role in row.paths}
    problem = convert(row.fields | named, MultiplETests)
    if problem.language not in LANGUAGE_BY_ALIAS:
        raise DataError(
            f"MultiPL-E's language {problem.language[:50]!r} is not supported. "
            f"There are: {', '.join(COMMANDS)}.",
        )
    if not problem.tests.strip():
        raise DataError("It has no tests, so any program would pass.")
    return msgspec.structs.replace(problem, language=LANGUAGE_BY_ALIAS[problem.language])
