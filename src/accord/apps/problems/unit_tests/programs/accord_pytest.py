"""Runs the pytest test with the given node id, and fails with its message unless it passed.

Without an argument, it runs all tests and prints them as JUnit XML. pytest's own has no node ids.
"""

from __future__ import annotations

import os
import sys
from xml.etree import ElementTree

import pytest

_OPTIONS = ("-q", "--rootdir=.", "-p", "no:cacheprovider")


class _Outcomes:
    """A plugin that keeps each test's first outcome other than passed, and its message, by node id."""

    def __init__(self) -> None:
        self.by_id: dict[str, tuple[str, str]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed or report.when == "call":
            self._record(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._record(report)

    def _record(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if self.by_id.get(report.nodeid, ("passed",))[0] == "passed":
            lines = report.longreprtext.splitlines()
            errors = [line[1:].strip() for line in lines if line.startswith("E ")]
            # A failed import ends with its error, while an assertion starts with it.
            message = "; ".join(errors[-1:] if report.when == "collect" else errors[:2])
            self.by_id[report.nodeid] = (report.outcome, message or f"The test {report.outcome}.")


def _print_all_outcomes() -> None:
    outcomes, report, stdout = _Outcomes(), ElementTree.Element("testsuite"), os.dup(1)
    os.dup2(2, 1)
    pytest.main(list(_OPTIONS), plugins=[outcomes])
    for node_id, (outcome, message) in outcomes.by_id.items():
        case = ElementTree.SubElement(report, "testcase", name=node_id)
        if outcome != "passed":
            printable = "".join(filter(str.isprintable, message))
            ElementTree.SubElement(
                case, "failure" if outcome == "failed" else "skipped", message=printable
            )
    with os.fdopen(stdout, "wb") as file:
        file.write(ElementTree.tostring(report))


def _run_test(node_id: str) -> None:
    outcomes = _Outcomes()
    pytest.main([*_OPTIONS, node_id], plugins=[outcomes])
    for outcome, message in outcomes.by_id.values():
        if outcome != "passed":
            sys.exit(message)
    if node_id not in outcomes.by_id:
        sys.exit("The test did not run.")


if __name__ == "__main__":
    if sys.argv[1:]:
        _run_test(sys.argv[1])
    else:
        _print_all_outcomes()
