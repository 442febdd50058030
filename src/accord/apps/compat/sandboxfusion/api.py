"""``POST /run_code``: SandboxFusion's endpoint that runs one program and returns its output.

Training jobs give a reward of 0 for any response that is not a result. So a request waits for its result,
and ``gateway.proxy`` holds it while the server is unavailable.
"""

from __future__ import annotations

import base64
import glob
import posixpath
import shlex
from collections.abc import Collection, Sequence
from typing import Any

from flask import Blueprint, Response, abort, request
from pydantic import BaseModel, Field, ValidationError

from accord.apps.compat.common import (
    explain_missing_result,
    read_output,
    read_output_text,
    run_compat_task,
)
from accord.apps.compat.results import append_advice, reported_result
from accord.apps.compat.runner import Runner
from accord.apps.compat.sandboxfusion.responses import (
    Json,
    command_result,
    error_response,
    run_response,
)
from accord.apps.compat.sandboxfusion.runners import RequestLimits, build_program, check_language
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.model.errors import Invalid, NotSupported, StorageFull, Unschedulable
from accord.core.model.languages import HELPER_DIR
from accord.core.model.output_files import STORAGE_QUOTA_CHECK
from accord.core.model.result import Result, StepResult, Verdict
from accord.gateway.api.responses import plain_json_response
from accord.gateway.http.auth import current_caller, current_services

API_NAME = "sandboxfusion"
_MAX_REPORTED_ERRORS = 20
_OUTSIDE_DIR = f"{HELPER_DIR}/outside"
"""The directory that holds copies of the files with absolute paths, since a task's files are all in
its work directory.
"""
_UNSUPPORTED_PATHS = frozenset(
    {
        "/list_datasets",
        "/list_ids",
        "/get_prompts",
        "/get_prompt_by_id",
        "/submit",
        "/get_metrics",
        "/get_metrics_function",
        "/run_jupyter",
    }
)


blueprint = Blueprint(API_NAME, __name__)


@blueprint.before_app_request
def _reject_unsupported_path() -> None:
    """Reject the SandboxFusion paths that Accord does not support.

    They are not Flask routes, because the website uses ``/submit`` for its form, which never sends
    JSON.
    """
    if request.path in _UNSUPPORTED_PATHS and (request.is_json or request.url_rule is None):
        raise NotSupported(
            f"Accord does not serve SandboxFusion's {request.path}, because it has no datasets or "
            "notebooks. Send a program to /run_code, or a completion with its tests to "
            "/common_evaluate_batch. For Accord's own tasks, use /api/v1/tasks."
        )


def parse_part[Model: BaseModel](model: type[Model], value: object, *location: str | int) -> Model:
    """Validate the part of the request's body at ``location``. Aborts with status 422 if it is invalid."""
    try:
        return model.model_validate(value)
    except ValidationError as error:
        abort(_handle_validation_error(error, location))


@blueprint.errorhandler(ValidationError)
def _handle_validation_error(
    error: ValidationError, location: Sequence[str | int] = ()
) -> Response:
    """Respond as FastAPI does."""
    problems = [
        {"type": item["type"], "loc": ["body", *location, *item["loc"]], "msg": item["msg"]}
        for item in error.errors(include_url=False, include_input=False)[:_MAX_REPORTED_ERRORS]
    ]
    return plain_json_response({"detail": problems}, 422)


@blueprint.errorhandler(Invalid)
def _handle_invalid(error: Invalid) -> Response:
    parts = filter(None, str(error.fields.get("field", "")).split("."))
    location = ["body", *(int(part) if part.isdecimal() else part for part in parts)]
    problem = {"type": "value_error", "loc": location, "msg": error.message}
    return plain_json_response({"detail": [problem]}, 422)


class RunCodeRequest(BaseModel):
    """A request to run one program."""

    code: str
    language: str
    stdin: str | None = None
    compile_timeout: float = Field(default=10, gt=0)
    run_timeout: float = Field(default=10, gt=0)
    memory: float | None = Field(default=None, alias="memory_limit_MB")
    files: dict[str, str | None] = {}
    fetch_files: list[str] = Field(default=[], max_length=100)


@blueprint.get("/v1/ping")
def ping() -> Response:
    """Answer the health check of SandboxFusion's deployment scripts."""
    return plain_json_response("pong")


@blueprint.get("/v1/environment")
def environment() -> Response:
    """Name the environment in which this API runs programs. Only ``accord doctor`` asks for it."""
    current_caller()
    return plain_json_response(
        {"name": current_services().settings.gateway.compat_environment(API_NAME)}
    )


@blueprint.post("/run_code")
def run_code() -> Response:
    """Run a program and respond with its output."""
    body = RunCodeRequest.model_validate(request.get_json(force=True))
    files = {
        path: {"base64": data}
        for path, data in body.files.items()
        if data is not None and "IGNORE_THIS_FILE" not in path
    }
    runner, fields = build_program(
        check_language(body.language),
        body.code,
        RequestLimits(body.compile_timeout, body.run_timeout, body.memory or -1),
        {_task_path(path): content for path, content in files.items()},
        _copy_script(files, body.fetch_files),
    )

    outputs = [glob.escape(_task_path(path)) for path in body.fetch_files]
    try:
        task = run_compat_task(API_NAME, {**fields, "stdin": body.stdin, "outputs": outputs})
    except Unschedulable as error:
        # Respond with an HTTP error, since training jobs turn the status SandboxError into a reward of 0.
        raise Invalid(error.message, field="language") from error
    if (result := reported_result(task)) is None:
        return plain_json_response(error_response(explain_missing_result(task)))
    if result.feedback and result.feedback.check == STORAGE_QUOTA_CHECK:
        raise StorageFull(result.feedback.message)  # the program is not at fault

    fetched = {
        path: base64.b64encode(read_output(content)).decode()
        for path in body.fetch_files
        if (content := result.output_files.get(_task_path(path)))
    }
    response = _result_response(runner, result)
    message = append_advice(response["message"], advise_on_task(task))
    return plain_json_response({**response, "message": message, "files": fetched})


def _task_path(path: str) -> str:
    """Return where a file of the request is in the task's work directory."""
    path = posixpath.normpath(path)
    return f"{_OUTSIDE_DIR}/{path.lstrip('/')}" if path.startswith("/") else path


def _copy_script(given: Collection[str], fetched: Collection[str]) -> str:
    """Return the wrapper that copies files with absolute paths in and out; empty if there are none."""

    def copy(source: str, target: str) -> str:
        return shlex.join(("install", "-D", source, target))

    before = [f"{copy(_task_path(p), p)} || exit; " for p in given if p.startswith("/")]
    after = [f"{copy(p, _task_path(p))} 2>/dev/null; " for p in fetched if p.startswith("/")]
    return "".join((*before, '"$@"; code=$?; ', *after, "exit $code")) if before or after else ""


def _result_response(runner: Runner, result: Result) -> Json:
    def describe(step: StepResult | None, verdict: Verdict) -> dict[str, Any] | None:
        if step is None:
            return None
        return command_result(step, verdict, *map(read_output_text, (step.stdout, step.stderr)))

    compiled = describe(result.compile, Verdict.OK if result.execute else result.verdict)
    return run_response(runner, result.verdict, compiled, describe(result.execute, result.verdict))
