"""``/execute``: run code, wait for it, and respond with its output.

The status is 200 once the program has run, whatever the verdict; the ``X-Accord-*`` headers give the
outcome. It is 202 with the task's URL if the wait times out, and 503 if the task ends without a result.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from flask import Request, Response, request
from flask_openapi3.types import ResponseDict
from pydantic import Field
from werkzeug.exceptions import BadRequest, MethodNotAllowed

from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Forbidden, Invalid, TooLarge
from accord.core.model.result import Content, Result, Verdict, inline_content
from accord.core.model.spec import Comparator, shorthand_types
from accord.core.model.units import format_size
from accord.core.model.user import Role
from accord.gateway.api.files import iter_chunks
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.api.responses import API_PREFIX, read_content
from accord.gateway.api.tasks import check_schedulable, parse_task, submit_and_wait, task_response
from accord.gateway.http.auth import (
    current_caller,
    current_services,
    uses_cookie_auth,
)
from accord.gateway.http.errors import api_blueprint, error_response
from accord.gateway.http.middleware import report_isolation
from accord.gateway.http.parsing import QueryModel, parse_json_parameter
from accord.gateway.http.urls import site_path
from accord.ports.judicator import Judicator, TaskView

MAX_GET_CODE_BYTES = 48 * 1024
"""The maximum size of the code in a GET request. This much fits in the request line even when
percent-encoded.
"""
_FORM_TYPES = frozenset({"application/x-www-form-urlencoded", "multipart/form-data"})

api = api_blueprint("execute", "Execute", "")


class ExecuteFields(QueryModel):
    """The program and the response format. With POST these may also be form fields."""

    code: str | None = Field(default=None, description="The source code. Use POST above 48 KiB.")
    language: str = "python"
    stdin: str | None = None
    quorum: int = Field(default=1, ge=1, le=100, description="How many results to compare.")
    comparator: Literal[*shorthand_types(Comparator)] = Field(  # type: ignore[valid-type]  # dynamic
        default="default", description="How to decide whether two results agree."
    )
    distinct: Literal["executor", "owner", "none"] = Field(
        default="executor",
        description="Whether replicas need different executors or different owners.",
    )
    network: bool = Field(
        default=False, description="Allow network access, if the server permits it."
    )
    check: str | None = Field(
        default=None, description="The output format check, as JSON like a task's 'check'."
    )
    retry: str | None = Field(
        default=None, description="The retry rules, as JSON like a task's 'retry'."
    )
    wait: float = Field(
        default=60, ge=0, le=300, description="Seconds to wait for the program to finish."
    )
    format: Literal["text", "json"] | None = Field(
        default=None,
        description="'text' returns the output, 'json' the whole task. By default the Accept header decides.",
    )


_RESPONSES_OPENAPI: ResponseDict = {
    200: {
        "description": "The program has run: its output, or the task as JSON.",
        "content": {"text/plain": {"schema": {"type": "string"}}, "application/json": {}},
    },
    202: {
        "description": "The task is not done yet. Location has its URL.",
        "content": {"text/plain": {"schema": {"type": "string"}}, "application/json": {}},
    },
}

_POST_OPENAPI = {
    "requestBody": {
        "content": {
            "application/x-www-form-urlencoded": {
                "schema": {
                    "type": "object",
                    "properties": {
                        "code": {"type": "string"},
                        "language": {"type": "string"},
                        "stdin": {"type": "string"},
                        "quorum": {"type": "integer"},
                        "comparator": {"type": "string"},
                        "distinct": {"type": "string"},
                        "network": {"type": "boolean"},
                        "check": {"type": "string"},
                        "retry": {"type": "string"},
                    },
                }
            },
            "text/plain": {"schema": {"type": "string", "description": "The code itself."}},
        }
    }
}


@api.get("/execute", responses=_RESPONSES_OPENAPI, operation_id="execute_get")
def execute_get(query: ExecuteFields) -> Response:
    """Run the code in the query, and respond with its output."""
    if request.method == "HEAD":  # Flask routes HEAD to this view, but it must not run code
        raise MethodNotAllowed(["GET", "POST"])
    if uses_cookie_auth():  # an <img> on any page of this host would send the cookie too
        raise Forbidden(
            "A browser that is signed in cannot run code by GET. Use the website, or send the token as "
            "'Authorization: Bearer TOKEN'."
        )
    if len((query.code or "").encode()) > MAX_GET_CODE_BYTES:
        raise TooLarge(
            f"Code over {format_size(MAX_GET_CODE_BYTES)} is too long for a URL. Send it with POST.",
            field="code",
        )
    return _execute(query)


@api.post(
    "/execute",
    responses=_RESPONSES_OPENAPI,
    openapi_extensions=_POST_OPENAPI,
    operation_id="execute_post",
)
def execute_post(query: ExecuteFields) -> Response:
    """Run the code in the form field 'code' or in a text/plain body, and respond with its output."""
    return _execute(_merge_query_and_body(request, query))


def _merge_query_and_body(request: Request, query: ExecuteFields) -> ExecuteFields:
    query_fields = query.model_dump(exclude_unset=True)
    body_fields = _body_fields(request)
    for name in body_fields:
        if name in query_fields:
            raise Invalid(
                "This field is both in the URL and in the body. Send it once.", field=name
            )
    return ExecuteFields.model_validate(query_fields | body_fields)


def _body_fields(request: Request) -> dict[str, str]:
    if request.mimetype in _FORM_TYPES:
        for name in request.files:
            raise Invalid("Send the code as a field, not as a file.", field=name)
        return {name: _single_value(name, request.form.getlist(name)) for name in request.form}
    if request.mimetype in {"text/plain", ""}:
        body = _body_text(request)
        return {"code": body} if body else {}
    raise Invalid(
        "Send the code in the form field 'code', or as a text/plain body.", field="Content-Type"
    )


def _single_value(name: str, values: list[str]) -> str:
    if len(values) > 1:
        raise Invalid("This field appears twice. Send it once.", field=name)
    return values[0]


def _body_text(request: Request) -> str:
    try:
        return request.get_data().decode("utf-8")
    except UnicodeError as error:
        raise BadRequest("The body is not valid UTF-8. Encode the code as UTF-8.") from error


def _execute(fields: ExecuteFields) -> Response:
    caller = current_caller()
    caller.require_role(Role.SUBMITTER)
    if not fields.code:
        raise Invalid("The code is missing. Send it as 'code'.", field="code")

    redundancy = fields.model_dump(include={"comparator", "distinct"})
    document = {
        "language": fields.language,
        "source": fields.code,
        "stdin": fields.stdin,
        "redundancy": {"min_quorum": fields.quorum, **redundancy},
        "network": fields.network,
        "check": parse_json_parameter(fields.check, "check") if fields.check else None,
        "retry": parse_json_parameter(fields.retry, "retry") if fields.retry else None,
    }

    new_task = parse_task(caller, document, idempotency_key(request))
    view = submit_and_wait(new_task, fields.wait, is_synchronous=True)
    check_schedulable(view)

    response = _result_response(view, as_json=_wants_json(fields))
    response.headers["X-Accord-Task"] = view.task.id
    response.headers["X-Accord-Status"] = view.status
    return response


def _wants_json(fields: ExecuteFields) -> bool:
    if fields.format is not None:
        return fields.format == "json"
    accepted = request.accept_mimetypes
    return accepted["application/json"] > accepted["text/plain"]


def _result_response(view: TaskView, *, as_json: bool) -> Response:
    task = view.task
    if not view.status.done:
        return _accepted_response(view, as_json=as_json)
    result = result_of(task)
    if result is None:
        explanation = current_services().judicator.explain(task.id)
        return error_response(503, view.status, explanation, {"task": task.id})
    response = task_response(view) if as_json else _output_response(result)
    step = result.execute or result.compile
    report_isolation(result)
    response.headers["X-Accord-Verdict"] = result.verdict
    if step is not None and step.exit_code is not None:
        response.headers["X-Accord-Exit-Code"] = str(step.exit_code)
    return response


def _accepted_response(view: TaskView, *, as_json: bool) -> Response:
    task_url = site_path(f"{API_PREFIX}/tasks/{view.task.id}")
    if as_json:
        response = task_response(view, 202)
    else:
        text = f"Task {view.task.id} is {view.status}. Read it at {task_url}?wait=30\n"
        response = Response(text, 202, content_type="text/plain; charset=utf-8")
    response.headers["Location"] = task_url
    return response


def _output_response(result: Result) -> Response:
    """Return stdout as plain text, followed by the error output and the feedback if the run was not OK."""
    parts = [result.execute.stdout] if result.execute else []
    if result.verdict is not Verdict.OK:
        step = result.execute or result.compile
        if step is result.compile and step is not None:
            parts.append(step.stdout)
        parts += [step.stderr] if step else []
    if result.feedback is not None:
        parts.append(inline_content(f"\n{result.feedback.message}\n".encode()))
    response = Response(
        _stream_contents(current_services().judicator, parts),
        content_type="text/plain; charset=utf-8",
    )
    response.content_length = sum(part.size for part in parts)
    response.headers["Content-Security-Policy"] = "sandbox; default-src 'none'"
    return response


def _stream_contents(judicator: Judicator, contents: list[Content]) -> Iterator[bytes]:
    for part in contents:
        yield from iter_chunks(lambda s, n, c=part: read_content(judicator, c, s, n))  # type: ignore[misc]  # binds the loop variable
