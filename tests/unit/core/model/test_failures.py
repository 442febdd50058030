"""Failure classification, and parsing of exception records."""

from __future__ import annotations

import json

import pytest

from accord.core.model import failures
from accord.core.model.exception_records import parse_exception_info
from accord.core.model.failures import classify_replica, classify_result
from accord.core.model.replica import Replica
from accord.core.model.result import ErrorClass, ExceptionInfo, Feedback, StepResult, Verdict
from tests.support.builders import make_result, make_spec

OSERROR = ("OSError", "Exception", "BaseException", "object")


def failed_result(verdict=Verdict.RUNTIME_ERROR, **step):
    return make_result(verdict=verdict, execute=StepResult(**step))


def result_with_exception(name, *bases, message=""):
    return failed_result(
        exit_code=1, exception=ExceptionInfo(type=name, message=message, classes=(name, *bases))
    )


@pytest.mark.parametrize(
    ("result", "fails_as", "code"),
    [
        (failed_result(exit_code=3), Verdict.RUNTIME_ERROR, "exit_code"),
        (failed_result(exit_code=127), Verdict.RUNTIME_ERROR, "command_not_found"),
        (failed_result(signal=11), Verdict.RUNTIME_ERROR, "segmentation_fault"),
        (failed_result(signal=40), Verdict.RUNTIME_ERROR, "signal"),
        (failed_result(Verdict.TIME_LIMIT, signal=9, limit="cpu"), Verdict.TIME_LIMIT, "cpu_limit"),
        (failed_result(exit_code=1, limit="processes"), Verdict.RUNTIME_ERROR, "process_limit"),
        (failed_result(Verdict.WRONG_ANSWER, exit_code=0), Verdict.WRONG_ANSWER, "wrong_answer"),
        (failed_result(Verdict.FORMAT_ERROR, exit_code=0), Verdict.FORMAT_ERROR, "format_error"),
        (
            result_with_exception("ZeroDivisionError", "ArithmeticError"),
            Verdict.RUNTIME_ERROR,
            "exception",
        ),
        (
            result_with_exception("ModuleNotFoundError", "ImportError"),
            Verdict.RUNTIME_ERROR,
            "import",
        ),
        (
            result_with_exception("ConnectionRefusedError", "ConnectionError", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "connection_refused",
        ),
        (
            result_with_exception("socket.gaierror", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "name_not_found",
        ),
        (
            result_with_exception("urllib.error.HTTPError", "urllib.error.URLError", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "http_status",
        ),
        (result_with_exception("urllib.error.URLError", *OSERROR), ErrorClass.NETWORK_FAIL, "http"),
        (
            result_with_exception(
                "__main__.Mine", "requests.exceptions.RequestException", *OSERROR
            ),
            ErrorClass.NETWORK_FAIL,
            "http",
        ),
        (
            result_with_exception("httpx.ConnectError", "httpx.TransportError"),
            ErrorClass.NETWORK_FAIL,
            "http",
        ),
        (
            result_with_exception("TimeoutError", *OSERROR, message="timed out"),
            ErrorClass.NETWORK_FAIL,
            "network_timeout",
        ),
        (result_with_exception("TimeoutError", *OSERROR), Verdict.RUNTIME_ERROR, "exception"),
        (
            result_with_exception(*OSERROR, message="[Errno 101] Network is unreachable"),
            ErrorClass.NETWORK_FAIL,
            "unreachable",
        ),
        (
            result_with_exception(
                "requests.exceptions.MissingSchema", "requests.exceptions.RequestException"
            ),
            Verdict.RUNTIME_ERROR,
            "bad_url",
        ),
    ],
)
def test_program_failure_is_classified(result, fails_as, code):
    cause = classify_result(result, network=True)
    assert cause is not None
    assert (cause.failure_class, cause.code) == (fails_as, code)


def test_successful_result_has_no_cause():
    assert classify_result(make_result(), network=True) is None


def test_compile_failure_is_classified_as_compile_error():
    for step in (StepResult(exit_code=1), StepResult(exit_code=1, limit="processes")):
        result = make_result(verdict=Verdict.COMPILE_ERROR, execute=None, compile=step)
        cause = classify_result(result, network=False)
        assert cause is not None
        assert (cause.failure_class, cause.code) == (Verdict.COMPILE_ERROR, "compile_error")


def test_connection_error_is_a_runtime_error_when_the_network_is_off():
    cause = classify_result(
        result_with_exception("ConnectionRefusedError", "ConnectionError"), network=False
    )
    assert cause is failures.NETWORK_OFF
    assert cause.failure_class is Verdict.RUNTIME_ERROR


def test_every_failure_class_is_in_the_table():
    assert {*ErrorClass, *Verdict} - {Verdict.OK} == failures.FAILURE_CLASSES


@pytest.mark.parametrize("error_class", ErrorClass)
def test_every_executor_error_class_has_a_cause(error_class):
    cause = classify_replica(make_spec(), Replica(number=0, error_class=error_class))
    assert cause is not None
    assert cause.failure_class is error_class


def exception_record(**changes):
    frame = {"file": "/box/main.py", "line": 3, "function": "f", "locals": {"x": "1"}}
    fields = {"type": "ValueError", "message": "no", "classes": ["ValueError"], "frames": [frame]}
    return json.dumps({**fields, **changes}).encode()


def test_a_record_is_read():
    exception = parse_exception_info(exception_record(), ())
    assert exception is not None
    assert (exception.type, exception.frames[0].locals) == ("ValueError", {"x": "1"})


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{",
        b"\xff",
        b"[]",
        exception_record(type=3),
        exception_record(frames=[{}]),
        exception_record() + b"x",
        b"[" * 60_000,
        b'{"type": "E", "more": ' + b"[" * 60_000,
    ],
)
def test_malformed_record_parses_as_none(data):
    assert parse_exception_info(data, ()) is None


def test_oversized_record_is_truncated():
    names = {f"n{n}" * 100: "v" * 9_000 for n in range(50)}
    frame = {"file": "f" * 9_000, "line": -5, "function": "g" * 9_000, "locals": names}
    data = exception_record(
        type="t" * 9_000, message="m" * 9_000, classes=["k" * 900] * 90, frames=[frame] * 90
    )
    exception = parse_exception_info(data, ())
    assert exception is not None
    assert len(exception.frames) == 20
    assert exception.frames[0].line == 0
    assert len(repr(exception)) < 80_000


def test_truncated_secrets_are_masked_too():
    frame = {
        "file": "m",
        "line": 1,
        "function": "f",
        "locals": {
            "a": "'Bearer hunter2-and-mo…",
            "b": "'else'",
            "c": repr('"it\'s-me"'),
        },
    }
    text = "no access for hunter2-and-more"
    exception = parse_exception_info(
        exception_record(message=text, frames=[frame]), ["hunter2-and-more", "it's-me"]
    )
    assert exception is not None
    assert exception.message == "no access for ***"
    assert exception.frames[0].locals == {"a": "***", "b": "'else'", "c": "***"}


def test_checker_feedback_takes_precedence_over_exit_status():
    feedback = Feedback(check="json", message="Not JSON.")
    result = make_result(
        verdict=Verdict.FORMAT_ERROR, execute=StepResult(exit_code=0), feedback=feedback
    )
    cause = classify_result(result, network=True)
    assert cause is not None
    assert cause.code == "format_error"
