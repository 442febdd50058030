"""Recognizes the unit tests among a problem's files, and keeps them out of a compiler's messages.

The reader of packages runs this module in a sandbox, so it uses only the standard library.
"""

from __future__ import annotations

import re
from collections.abc import Collection

REPORT_FILE = "accord-report.xml"
"""The output file that is checked if JUnit or a teacher's command runs the tests beside the submission."""
_MAX_SEARCHED_BYTES = 16 << 10
"""How much of the start of a source file is searched for a test framework."""
_TEST_PATTERN = re.compile(
    rb"^[ \t]*(?:import[ \t][^\n#]{0,200}|from[ \t]+)\b(?:pytest|unittest|doctest)\b|^def test_"
    rb"|\borg\.(?:junit|testng)\b|node:test|gtest/gtest\.h|catch2/|(?:catch|doctest)\.h",
    re.MULTILINE,
)
_MESSAGE_START_PATTERN = re.compile(
    r"^(?=[^\s:(]{1,300}\.\w+[:(]|error[\[:]|warning:|In file included |\d+ errors?$)", re.MULTILINE
)
_MISSING_SYMBOL_PATTERN = re.compile(
    r"(?:^ +symbol: +\w+ |error: (?:method|constructor|package) |no suitable \w+ found for "  # Java
    r"|no member named |undefined reference to |undeclared identifier "  # C and C++
    r"|no matching function for call to |error: (?=.\w+. (?:was not declared|is not a member))"
    r"|undefined: |cannot find \w+ |no method named |[Uu]nresolved reference:? "  # Go, Rust, Kotlin
    r"|a definition for )"  # C#
    r"['`\u2018]?([A-Za-z_]\w{0,99}(?:(?:::|\.)\w{1,99}){0,9})",
    re.MULTILINE,
)
_MAX_NAMED_SYMBOLS = 20


def has_unit_tests(source: bytes) -> bool:
    """Return whether source code uses a well-known test framework."""
    return _TEST_PATTERN.search(source, endpos=_MAX_SEARCHED_BYTES) is not None


def hide_tests(output: str, test_files: Collection[str]) -> str:
    r"""Return a compiler's output, in which only missing symbols remain of its messages about these files.

    >>> hide_tests("ATest.go:5:2: undefined: half\na.go:1:1: unused x\n", ["ATest.go"])
    'a.go:1:1: unused x\nThe tests need what your program lacks, or declares differently: half\n'
    """
    names = "|".join(re.escape(path.rpartition("/")[2]) for path in test_files)
    mention = re.compile(rf"(?<![\w.-])(?:{names})\b")
    if not mention.search(output):
        return output

    messages = _MESSAGE_START_PATTERN.split(output)
    hidden = "".join(message for message in messages if mention.search(message))
    # A message about a library's header may quote the values with which a test uses it.
    kept = "".join(m for m in messages if not (mention.search(m) or m.startswith("/")))

    symbols = list(dict.fromkeys(_MISSING_SYMBOL_PATTERN.findall(hidden)))[:_MAX_NAMED_SYMBOLS]
    if symbols:
        note = (
            f"The tests need what your program lacks, or declares differently: {', '.join(symbols)}"
        )
    else:
        note = (
            "Messages about the tests are hidden. Compare your names and types with the statement."
        )
    return f"{kept.rstrip()}\n{note}\n".lstrip("\n")
