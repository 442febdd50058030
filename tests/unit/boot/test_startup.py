"""The cause of a failed start is found in each form of output that services produce."""

import json

import pytest

from accord.boot.startup import find_failure_cause

INFO = {"level": "info", "message": "Stopping"}
WARNING = {"level": "warning", "message": "A report failed", "reason": "No judicator"}
ERROR = {"level": "error", "message": "A newer Accord wrote the store."}
CRASH = {"level": "critical", "message": "A thread failed", "exception": "Traceback\nKeyError: 1"}
UWSGI_IMPORT_ERROR = [
    "*** Starting uWSGI ***",
    "Traceback (most recent call last):",
    '  File "gateway.py", line 1, in <module>',
    "ImportError: no flask",
    "unable to load app 0",
    "*** no app loaded. GAME OVER ***",
    "goodbye to uWSGI.",
]


@pytest.mark.parametrize(
    ("entries", "cause"),
    [
        ([INFO], ""),
        ([ERROR, WARNING, INFO], "A newer Accord wrote the store"),
        ([ERROR, CRASH], "A thread failed: KeyError: 1"),
        ([WARNING, WARNING, INFO], "A report failed: No judicator"),
        ([{"raw": line} for line in UWSGI_IMPORT_ERROR], "ImportError: no flask"),
        ([{"raw": line} for line in ("a", "b", "c", "bind(): denied")], "b; c; bind(): denied"),
    ],
)
def test_the_cause_is_the_last_error_or_else_the_last_hints(entries, cause):
    assert find_failure_cause(json.dumps(entry).encode() for entry in entries) == cause


def test_a_line_that_is_not_json_is_quoted():
    assert find_failure_cause([b"7", b"Killed \xff"]) == "7; Killed \ufffd"
