"""A problem, whichever layout its row had."""

from __future__ import annotations

import functools
import hashlib

import msgspec

from accord.grader.replies.extraction import Code
from accord.grader.tasks.files import RowFiles
from accord.grader.tasks.kinds.base import Tests
from accord.grader.tasks.packages import find_packages_of_tests

MAX_TRIED_SOLUTIONS = 3
"""A problem is broken if this many of its solutions fail. Scraped lists have some for Python 2."""


class Problem(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A row's tests, with what else judging needs."""

    id: str
    """Empty if the row has none."""
    difficulty: str
    language: str
    """The language of the replies."""
    tests: Tests
    files: RowFiles = RowFiles()
    solutions: tuple[Code, ...]
    solution_language: str
    solution_field: str
    missing_tests: str
    """Which of the problem's tests the row lacks, if it shows that. Wrong replies may then pass."""
    interaction: str
    """Which field says that the problem is interactive, if any does. Right replies may then fail."""

    @functools.cached_property
    def tests_digest(self) -> str:
        return hashlib.sha256(f"{self.tests!r}{self.files or ''}".encode()).hexdigest()

    @functools.cached_property
    def digest(self) -> str:
        """Covers everything from which the problem is found broken or sound."""
        parts = (
            self.tests_digest,
            self.language,
            self.solution_language,
            self.solutions[:MAX_TRIED_SOLUTIONS],
        )
        return hashlib.sha256(repr(parts).encode()).hexdigest()

    @functools.cached_property
    def packages(self) -> frozenset[str]:
        """Those of the packages that the grader provides which the tests or the row's files may import."""
        in_files = (file.packages for file in self.files.all.values())
        return find_packages_of_tests(*self.tests.list_sources()).union(*in_files)

    @property
    def languages(self) -> list[str]:
        """The languages of the replies, the solutions and the checker."""
        return sorted({self.language, self.solution_language, self.tests.checker_language} - {""})

    @property
    def name(self) -> str:
        return self.id or self.tests_digest[:12]
