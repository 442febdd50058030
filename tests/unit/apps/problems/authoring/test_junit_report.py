"""A student's code writes the JUnit XML report, so reading it must stay cheap."""

from __future__ import annotations

import pytest

from accord.apps.problems.authoring.unit_tests.programs.check_report import parse_report

PASSED = b'<testcase name="a"/>'


@pytest.mark.parametrize(
    "report",
    [
        b'<!DOCTYPE a [<!ENTITY b "c">]>' + PASSED,
        b'<!DOCTYPE a [<!ENTITY b SYSTEM "/etc/passwd">]><testcase name="&b;"/>',
        (b"<?xml" + b" " * 80) * 90_000,
        b"<a>" * 100_000 + PASSED + b"</a>" * 100_000,
        PASSED + b" " * (8 << 20),
    ],
    ids=["entity", "external entity", "unclosed declarations", "deep", "large"],
)
def test_a_bomb_reports_no_test(report: bytes) -> None:
    assert (len(parse_report(PASSED)), parse_report(report)) == (1, [])
