"""What fails as what: the table, and the records of exceptions."""

from __future__ import annotations

import json

import pytest

from accord.core.model import failures
from accord.core.model.failures import cause_of, failure_of, read_record
from accord.core.model.replica import Replica
from accord.core.model.result import ErrorClass, Finding, Raised, StepResult, Verdict
from tests.support.builders import a_result, a_spec

OSERROR = ("OSError", "Exception", "BaseException", "object")


def failed(verdict=Verdict.RUNTIME_ERROR, **step):
    return a_result(verdict=verdict, execute=StepResult(**step))


def raising(name, *above, message=""):
    return failed(exit_code=1, raised=Raised(type=name, message=message, kinds=(name, *above)))


@pytest.mark.parametrize(
    ("result", "fails_as", "code"),
    [
        (failed(exit_code=3), Verdict.RUNTIME_ERROR, "exit_code"),
        (failed(exit_code=127), Verdict.RUNTIME_ERROR, "command_not_found"),
        (failed(signal=11), Verdict.RUNTIME_ERROR, "segmentation_fault"),
        (failed(signal=40), Verdict.RUNTIME_ERROR, "signal"),
        (failed(Verdict.TIME_LIMIT, signal=9, limit="cpu"), Verdict.TIME_LIMIT, "cpu_limit"),
        (failed(exit_code=1, limit="processes"), Verdict.RUNTIME_ERROR, "process_limit"),
        (failed(Verdict.WRONG_ANSWER, exit_code=0), Verdict.WRONG_ANSWER, "wrong_answer"),
        (failed(Verdict.FORMAT_ERROR, exit_code=0), Verdict.FORMAT_ERROR, "wrong_form"),
        (raising("ZeroDivisionError", "ArithmeticError"), Verdict.RUNTIME_ERROR, "exception"),
        (raising("ModuleNotFoundError", "ImportError"), Verdict.RUNTIME_ERROR, "import"),
        (
            raising("ConnectionRefusedError", "ConnectionError", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "connection_refused",
        ),
        (raising("socket.gaierror", *OSERROR), ErrorClass.NETWORK_FAIL, "name_not_found"),
        (
            raising("urllib.error.HTTPError", "urllib.error.URLError", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "http_status",
        ),
        (raising("urllib.error.URLError", *OSERROR), ErrorClass.NETWORK_FAIL, "http"),
        (
            raising("__main__.Mine", "requests.exceptions.RequestException", *OSERROR),
            ErrorClass.NETWORK_FAIL,
            "http",
        ),
        (raising("httpx.ConnectError", "httpx.TransportError"), ErrorClass.NETWORK_FAIL, "http"),
        (
            raising("TimeoutError", *OSERROR, message="timed out"),
            ErrorClass.NETWORK_FAIL,
            "network_timeout",
        ),
        (raising("TimeoutError", *OSERROR), Verdict.RUNTIME_ERROR, "exception"),
        (
            raising(*OSERROR, message="[Errno 101] Network is unreachable"),
            ErrorClass.NETWORK_FAIL,
            "unreachable",
        ),
        (
            raising("requests.exceptions.MissingSchema", "requests.exceptions.RequestException"),
            Verdict.RUNTIME_ERROR,
            "bad_address",
        ),
    ],
)
def test_a_program_fails_as(result, fails_as, code):
    known = cause_of(result, network=True)
    assert known is not None
    assert (known.fails_as, known.code) == (fails_as, code)


def test_what_ends_well_fails_by_nothing():
    assert cause_of(a_result(), network=True) is None


def test_a_step_that_does_not_compile():
    for step in (StepResult(exit_code=1), StepResult(exit_code=1, limit="processes")):
        result = a_result(verdict=Verdict.COMPILE_ERROR, execute=None, compile=step)
        known = cause_of(result, network=False)
        assert known is not None
        assert (known.fails_as, known.code) == (Verdict.COMPILE_ERROR, "compile_error")


def test_without_a_network_no_error_is_the_network_s():
    known = cause_of(raising("ConnectionRefusedError", "ConnectionError"), network=False)
    assert known is failures.NETWORK_OFF
    assert known.fails_as is Verdict.RUNTIME_ERROR


def test_every_class_has_a_row():
    assert {*ErrorClass, *Verdict} - {Verdict.OK} == failures.CLASSES


@pytest.mark.parametrize("error_class", ErrorClass)
def test_whatever_an_executor_fails_by_has_a_code(error_class):
    known = failure_of(a_spec(), Replica(number=0, error_class=error_class))
    assert known is not None
    assert known.fails_as is error_class


def record(**changes):
    frame = {"file": "/box/main.py", "line": 3, "function": "f", "locals": {"x": "1"}}
    told = {"type": "ValueError", "message": "no", "kinds": ["ValueError"], "frames": [frame]}
    return json.dumps({**told, **changes}).encode()


def test_a_record_is_read():
    found = read_record(record(), ())
    assert found is not None
    assert (found.type, found.frames[0].locals) == ("ValueError", {"x": "1"})


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{",
        b"\xff",
        b"[]",
        record(type=3),
        record(frames=[{}]),
        record() + b"x",
        b"[" * 60_000,
        b'{"type": "E", "more": ' + b"[" * 60_000,
    ],
)
def test_what_is_no_record_is_none(data):
    assert read_record(data, ()) is None


def test_a_record_that_lies_is_bounded():
    names = {f"n{n}" * 100: "v" * 9_000 for n in range(50)}
    frame = {"file": "f" * 9_000, "line": -5, "function": "g" * 9_000, "locals": names}
    data = record(
        type="t" * 9_000, message="m" * 9_000, kinds=["k" * 900] * 90, frames=[frame] * 90
    )
    found = read_record(data, ())
    assert found is not None
    assert len(found.frames) == 20
    assert found.frames[0].line == 0
    assert len(repr(found)) < 80_000


def test_secrets_are_masked_also_where_they_were_cut_short():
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
    text = "no door for hunter2-and-more"
    found = read_record(record(message=text, frames=[frame]), ["hunter2-and-more", "it's-me"])
    assert found is not None
    assert found.message == "no door for ***"
    assert found.frames[0].locals == {"a": "***", "b": "'else'", "c": "***"}


def test_a_finding_goes_before_how_the_program_ended():
    finding = Finding(check="json", message="Not JSON.")
    result = a_result(
        verdict=Verdict.FORMAT_ERROR, execute=StepResult(exit_code=0), finding=finding
    )
    known = cause_of(result, network=True)
    assert known is not None
    assert known.code == "wrong_form"
