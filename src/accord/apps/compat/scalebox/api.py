"""``POST /common_evaluate`` and ``/common_evaluate_batch``: all tests of a problem in one request."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import msgspec
from flask import Blueprint, Response, request
from pydantic import BaseModel, Field

from accord.apps.compat.common import explain_missing_result, read_output_text, run_compat_task
from accord.apps.compat.sandboxfusion.api import API_NAME, parse_part
from accord.apps.compat.sandboxfusion.runners import RequestLimits, build_program, check_language
from accord.apps.compat.scalebox import extraction
from accord.apps.compat.scalebox.assertions import (
    AssertTests,
    IsolationOptions,
    assert_program,
    check_with_stubs,
)
from accord.apps.compat.scalebox.functions import FunctionTest, function_suite
from accord.apps.compat.scalebox.stdio import build_special_judge, stdio_suite
from accord.apps.compat.scalebox.suites import Schedule, Suite, run_suite
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid, Unschedulable
from accord.core.model.result import Verdict
from accord.core.model.spec import MAX_CASES, YEAR_SECONDS
from accord.gateway.api.responses import plain_json_response
from accord.gateway.http.fairness import run_in_thread
from accord.gateway.http.parsing import parse_json_parameter

_EXTRACTION_PROGRAM = Path(extraction.__file__).read_text(encoding="utf-8")
_MAX_COMPLETION_CHARS = 1 << 20
_SHORT_COMPLETION_CHARS = 64 << 10

blueprint = Blueprint("scalebox", __name__)


class Test(BaseModel):
    """A test, or for ``/common_evaluate_batch`` all tests, with lists as input and output."""

    type: str | None = None
    fn_name: str | None = None
    input: Any
    output: Any
    json_input: bool | None = None


class ProvidedData(BaseModel):
    """The problem's tests, as the request provides them."""

    test_cases: dict[str, Any] | list[Any] | None = None
    test: list[Any] | str | None = None
    """SandboxFusion's form: ``{"input": {"stdin": …}, "output": {"stdout": …}}`` for each test."""

    def locate(self, index: int | None = None) -> list[str | int]:
        """Return where the tests are in the request, or the one with this index if they are a list."""
        name = "test" if self.test_cases is None and self.test is not None else "test_cases"
        position = [] if index is None or isinstance(self.test_cases, dict) else [index]
        return ["config", "provided_data", name, *position]

    def field_of(self, index: int | None = None, *names: str) -> str:
        """Return the dotted path of a test's field in the request, for an error message."""
        return ".".join(map(str, (*self.locate(index), *names)))


class Extra(IsolationOptions):
    """The options in a request's ``config.extra``."""

    run_all_cases: bool | None = None
    total_timeout: float | None = Field(default=None, gt=0)
    special_judge_program: str | None = None
    special_judge_language: str | None = None
    return_full_case: bool | None = None
    case_sensitive: bool | None = None
    """Accord's own option: letter case counts in ``stdin_stdout`` tests, as it does in all others."""


class Config(BaseModel):
    """A request's options for judging the program. A timeout of 0 means the default."""

    language: str
    compile_timeout: float | None = Field(default=None, ge=0)
    run_timeout: float | None = Field(default=None, ge=0, le=YEAR_SECONDS)
    memory_limit_mb: float | None = None
    mem_limit: float | None = None
    """The memory limit in KiB."""
    custom_extract_logic: str | None = None
    provided_data: ProvidedData
    extra: Extra = Extra()

    def resources(self, compile_seconds: float, run_seconds: float) -> RequestLimits:
        """Return the limits, with these defaults."""
        return RequestLimits(
            self.compile_timeout or compile_seconds,
            self.run_timeout or run_seconds,
            self.memory_limit_mb or (self.mem_limit or 0) / 1024,
        )


class EvaluateRequest(BaseModel):
    """A request to judge a model's completion."""

    id: int | str = 0
    completion: str = Field(max_length=_MAX_COMPLETION_CHARS)
    config: Config


@blueprint.post("/common_evaluate")
@blueprint.post("/common_evaluate_batch")
def evaluate() -> Response:
    """Judge the code in a completion against the tests in the request."""
    body = EvaluateRequest.model_validate(request.get_json(force=True))
    try:
        return _evaluate(body)
    # Respond with an HTTP error, since a training job would use any regular response as a reward.
    except Unschedulable as error:
        raise Invalid(error.message, field="config") from error
    except Invalid as error:
        # The task's field "language" is called "config.language" in this API.
        if error.fields.get("field") != "language":
            raise
        raise Invalid(error.message, field="config.language") from error


def _evaluate(body: EvaluateRequest) -> Response:
    config = body.config
    tests = body.config.provided_data.test_cases
    language = "nodejs" if config.language in ("javascript", "js") else config.language
    check_language(language, "config.language")
    if isinstance(tests, dict) and tests.get("type") == "assert":
        assertions = parse_part(AssertTests, tests, *config.provided_data.locate())
        fields = _run_assertions(language, body.completion, assertions, config)
    else:
        code = _extract_code(body.completion, language, config)
        fields = {"extracted_code": code, "tests": run_suite(*_plan(language, code, config))}
    return plain_json_response(
        {
            "id": body.id,
            "accepted": all(test["passed"] for test in fields["tests"]),
            **dict.fromkeys(("full_code", "test_code", "extracted_type", "extra")),
            **fields,
        }
    )


def _check_isolation(language: str, extra: Extra) -> None:
    """Raise Invalid if an option for running tests in a separate sandbox would have no effect."""
    if extra.isolated and language != "python":
        raise Invalid("Only Python assertions can be isolated.", field="config.extra.isolated")
    for name in ("entry_points", "interface", "write_back"):
        if getattr(extra, name) is not None and (language != "python" or extra.isolated is False):
            raise Invalid(
                f"{name} applies only to isolated Python assertions. Leave it out.",
                field=f"config.extra.{name}",
            )


def _run_assertions(
    language: str, completion: str, tests: AssertTests, config: Config
) -> dict[str, Any]:
    """Run tests of the type ``assert``, and return the response's fields. Raises Invalid."""
    _check_isolation(language, config.extra)
    resources = config.resources(20, 20)
    code, full_code, suite = assert_program(language, completion, tests, resources, config.extra)
    (test,) = run_suite(suite, Schedule())
    extra = test.pop("extra", None)
    if extra and "unsupported" in extra and config.extra.isolated is None:
        check_with_stubs(tests, resources, config.extra)
    return {"extracted_code": code, "full_code": full_code, "tests": [test], "extra": extra}


def _extract_code(completion: str, language: str, config: Config) -> str:
    """Return the code to run. Raises Invalid if the request's ``custom_extract_logic`` fails."""
    if config.custom_extract_logic is None:
        if len(completion) > _SHORT_COMPLETION_CHARS:
            return run_in_thread(lambda: extraction.extract_code(completion, language))
        return extraction.extract_code(completion, language)
    fields = build_program("python", _EXTRACTION_PROGRAM, RequestLimits()).fields
    stdin = json.dumps([completion, language, config.custom_extract_logic])
    task = run_compat_task(API_NAME, {**fields, "stdin": stdin})
    result = result_of(task)
    if result is None or result.execute is None:
        reason = explain_missing_result(task)
    elif result.verdict is Verdict.OK:
        return read_output_text(result.execute.stdout)
    else:
        reason = read_output_text(result.execute.stderr)[-1000:] or result.verdict
    raise Invalid(f"The logic failed. Correct it: {reason}", field="config.custom_extract_logic")


def _plan(language: str, code: str, config: Config) -> tuple[Suite, Schedule]:
    """Return the suite for tests with inputs and outputs, with ScaleBox's default timeouts."""
    data = config.provided_data
    extra = config.extra
    tests = _read_tests(data)
    kind = tests[0].type or ("function_call" if tests[0].fn_name else "stdin_stdout")

    is_in_process = language == "python" and isinstance(config.provided_data.test_cases, dict)
    total_seconds = min(extra.total_timeout or (1000 if is_in_process else 300), YEAR_SECONDS)
    is_slow = kind == "stdin_stdout" and not is_in_process and language not in ("cpp", "go", "java")
    resources = config.resources(10, 20 if is_slow else 10)
    # ScaleBox uses whole seconds. A test need not run much longer than the total timeout.
    if is_in_process:
        seconds = min(max(1, int(resources.run_seconds)), total_seconds + 0.1)
        resources = msgspec.structs.replace(resources, run_seconds=seconds)

    if kind == "function_call":
        calls = [_function_test(test, data.field_of(n, "fn_name")) for n, test in enumerate(tests)]
        suite = function_suite(language, code, calls, resources)
    elif kind == "stdin_stdout":
        judge = None
        if extra.special_judge_program is not None:
            name = extra.special_judge_language or "python"
            check_language(name, "config.extra.special_judge_language")
            judge = build_special_judge(extra.special_judge_program, name)

        texts = [
            (
                _read_text(test.input, "stdin", data.field_of(n, "input")),
                _read_text(test.output, "stdout", data.field_of(n, "output")),
            )
            for n, test in enumerate(tests)
        ]
        # The ScaleBox worker's sys.stdin is a text file, which translates line endings.
        if is_in_process:
            texts = [(stdin.replace("\r\n", "\n").replace("\r", "\n"), out) for stdin, out in texts]

        program = build_program(language, code, resources)
        suite = stdio_suite(
            program,
            texts,
            judge,
            full_info=bool(extra.return_full_case),
            case_sensitive=bool(extra.case_sensitive),
        )
    else:
        raise Invalid(
            "type must be stdin_stdout, function_call or assert.", field=data.field_of(0, "type")
        )

    return suite, Schedule(bool(extra.run_all_cases), total_seconds, is_in_process)


def _read_tests(data: ProvidedData) -> list[Test]:
    """Return the tests of any form of request, at least one. Raises Invalid."""
    items: Any = data.test if data.test_cases is None else data.test_cases
    if isinstance(items, str):
        items = parse_json_parameter(items, "config.provided_data.test")
    elif isinstance(items, dict):
        inputs = items.get("input")
        outputs = items.get("output")
        if not (isinstance(inputs, list) and isinstance(outputs, list)) or len(inputs) > len(
            outputs
        ):
            raise Invalid("Give a list of inputs, and an output for each.", field=data.field_of())
        shared = {name: items.get(name) for name in ("type", "fn_name", "json_input")}
        pairs = zip(inputs[: MAX_CASES + 1], outputs, strict=False)
        items = [{**shared, "input": given, "output": expected} for given, expected in pairs]
    if not isinstance(items, list) or not 1 <= len(items) <= MAX_CASES:
        raise Invalid(f"Give 1 to {MAX_CASES} tests.", field=data.field_of())
    return [parse_part(Test, item, *data.locate(n)) for n, item in enumerate(items)]


def _function_test(test: Test, name_field: str) -> FunctionTest:
    if not test.fn_name:
        raise Invalid("Give the name of the function to call.", field=name_field)
    is_json = bool(test.json_input) and isinstance(test.input, str)
    return FunctionTest(test.fn_name, test.input, test.output, is_json)


def _read_text(value: object, stream: str, field: str) -> str:
    """Return an input or output as text. Some data sets have it as a list of lines."""
    if isinstance(value, dict) and stream in value:
        value = value[stream]
    if value is None or isinstance(value, dict):
        raise Invalid(f"Give the {stream} of each test as a string.", field=field)
    return "\n".join(map(str, value)) if isinstance(value, list) else str(value)
