"""Recognize the unit tests among a problem's files."""

from __future__ import annotations

import re

from accord.client.programs import SUFFIXES_BY_LANGUAGE

REPORT_FILE = "accord-report.xml"
"""The output file that is checked if JUnit or a teacher's command runs the tests beside the submission."""
_SOURCE_SUFFIXES = tuple(
    suffix for suffixes in SUFFIXES_BY_LANGUAGE.values() for suffix in suffixes
)
_TEST_PATTERN = re.compile(
    rb"^[ \t]*(?:import[ \t][^\n#]{0,200}|from[ \t]+)\b(?:pytest|unittest|doctest)\b|^def test_"
    rb"|\borg\.(?:junit|testng)\b|node:test|gtest/gtest\.h|catch2/|(?:catch|doctest)\.h",
    re.MULTILINE,
)


def is_source_file(name: str) -> bool:
    """Return whether a file name has the suffix of a known language."""
    return name.endswith(_SOURCE_SUFFIXES)


def has_unit_tests(source: bytes) -> bool:
    """Return whether source code uses a well-known test framework."""
    return _TEST_PATTERN.search(source) is not None
