"""Keeps the tests that are compiled with a submission out of the compiler's messages."""

from __future__ import annotations

import re
from collections.abc import Collection

REPORT_FILE = "accord-report.xml"
"""The output file that is checked if JUnit or a teacher's command runs the tests beside the submission."""
_PLACE = r"(?P<path>[^\s:(]{1,300}\.\w+)(?::\d+:|:\(|: In |\(\d+,\d+\):)"
"""How a message names its file. A quoted line of code, such as ``a.b(1)``, must not match."""
_PLACE_PATTERN = re.compile(_PLACE)
_MESSAGE_START_PATTERN = re.compile(
    rf"^(?={_PLACE.replace('P<path>', ':')}|error(?::|\[E)|warning:|In file included |\d+ errors?$)",
    re.MULTILINE,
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


def hide_tests(output: str, test_files: Collection[str]) -> str:
    r"""Return a compiler's output, in which only missing symbols remain of its messages about these files.

    >>> hide_tests("ATest.go:5:2: undefined: half\na.go:1:1: unused x\n", ["ATest.go"])
    'a.go:1:1: unused x\nThe tests need what your program lacks, or declares differently: half\n'
    """
    names = "|".join(re.escape(path.rpartition("/")[2]) for path in test_files)
    mention = re.compile(rf"(?<![\w.-])(?:{names})\b")
    if not mention.search(output):
        return output

    hidden = ""
    kept = ""
    for message in _MESSAGE_START_PATTERN.split(output):
        place = _PLACE_PATTERN.match(message)
        if mention.search(place["path"] if place else message):
            hidden += message
        # A message about a library's header may quote the values with which a test uses it.
        elif not message.startswith("/"):
            kept += message
        elif mention.search(message):  # the linker's
            hidden += message

    symbols = list(dict.fromkeys(_MISSING_SYMBOL_PATTERN.findall(hidden)))[:_MAX_NAMED_SYMBOLS]
    if not hidden:
        return output
    if symbols:
        note = (
            f"The tests need what your program lacks, or declares differently: {', '.join(symbols)}"
        )
    else:
        note = "Messages about the problem's own files are hidden. Check your names and types."
    return f"{kept.rstrip()}\n{note}\n".lstrip("\n")
