"""A checker that accepts a JUnit XML report if it says that one test passed.

The arguments are the test's name, and the paths of the input, the report and the expected output.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

_DECLARATION_PATTERN = re.compile(rb"(\xef\xbb\xbf)?<\?xml[^<>]{0,200}\?>")
_MAX_REPORT_BYTES = 8 << 20
_MAX_REPORT_TAGS = 100_000
"""The most XML tags in a report. A student's report must not make this checker exceed its own limits."""
_MAX_MESSAGE_CHARS = 1000
_NO_RESULT_MESSAGE = "The program ended before the test had finished, or the report is too large."


class JunitTest(NamedTuple):
    """One ``testcase`` element."""

    class_name: str
    own_name: str
    outcome: str
    """``passed``, ``failed`` or ``skipped``."""
    message: str

    @property
    def name(self) -> str:
        return f"{self.class_name}::{self.own_name}" if self.class_name else self.own_name


def parse_report(data: bytes) -> list[JunitTest]:
    """Return the tests in any number of concatenated reports; none if they are too large or not XML.

    >>> report = b'<?xml version="1.0"?><testcase classname="A" name="b"><error message="no"/></testcase>'
    >>> [(test.name, test.outcome, test.message) for test in parse_report(report * 2)]
    [('A::b', 'failed', 'no'), ('A::b', 'failed', 'no')]
    """
    if len(data) > _MAX_REPORT_BYTES or data.count(b"<") > _MAX_REPORT_TAGS:
        return []
    # Wrapping the reports in an element makes any DOCTYPE a syntax error. So a report cannot
    # declare entities, which XML attacks rely on.
    document = b"<reports>" + _DECLARATION_PATTERN.sub(b"", data) + b"</reports>"
    try:
        root = ElementTree.fromstring(document.decode("utf-8", "replace"))  # noqa: S314
    except ElementTree.ParseError:
        return []
    return [_parse_test(element) for element in root.iter("testcase")]


def _parse_test(element: ElementTree.Element) -> JunitTest:
    names = element.get("classname", ""), element.get("name", "")
    for tag, outcome in (("failure", "failed"), ("error", "failed"), ("skipped", "skipped")):
        if (detail := element.find(tag)) is not None:
            text = detail.get("message") or (detail.text or "").strip().partition("\n")[0]
            message = " ".join(text[:_MAX_MESSAGE_CHARS].split())
            return JunitTest(*names, outcome, message or f"The test {outcome}.")
    # GoogleTest marks a disabled test only by this attribute, without a <skipped> element.
    return JunitTest(*names, "skipped" if element.get("status") == "notrun" else "passed", "")


def main() -> int:
    """Print the reason and return 1, unless the test passed each time that it is reported."""
    name = sys.argv[-4]
    report = Path(sys.argv[-2])
    with report.open("rb") as file:
        reported = parse_report(file.read(_MAX_REPORT_BYTES + 1))
    runs = [test for test in reported if test.name == name]
    failure = next((test for test in runs if test.outcome != "passed"), None)
    if runs and failure is None:
        return 0
    message = failure.message if failure else _NO_RESULT_MESSAGE
    sys.stdout.write(f"{message or 'The test was skipped.'}\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
