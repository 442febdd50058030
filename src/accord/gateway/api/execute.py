"""``/execute``: run some code now, wait for it, and answer with what it printed.

The answer is 200 once the program has run, whatever its verdict; the headers ``X-Accord-*`` tell how it
went. Where the wait ends first: 202 with the task's address. Where the task ends without a result: 503.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from flask import Request, Response, request
from flask_openapi3.types import ResponseDict
from pydantic import Field
from werkzeug.exceptions import BadRequest, MethodNotAllowed

from accord.core.lifecycle.status import result_of, status_of
from accord.core.model.errors import Forbidden, Invalid, TooLarge
from accord.core.model.result import Content, Result, Verdict, content
from accord.core.model.spec import Comparator, plain_types
from accord.core.model.user import Role
from accord.gateway.api.files import pieces
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.api.responses import API, read_content
from accord.gateway.api.tasks import add, at_end, shown
from accord.gateway.http.auth import caller, gateway, next_large, signed_in
from accord.gateway.http.errors import blueprint, error_response
from accord.gateway.http.parsing import Parameters, parameter
from accord.ports.judicator import Judicator, TaskView

MOST_BY_GET = 48 * 1024
"""Bytes of code that fit into a request's first line with all its encoding."""
_FORMS = frozenset({"application/x-www-form-urlencoded", "multipart/form-data"})

api = blueprint("execute", "Execute", "")


class ExecuteFields(Parameters):
    """The program and the form of the answer. With POST these may be form fields."""

    code: str | None = Field(
        default=None, description="The program's text; over 48 KiB only by POST."
    )
    language: str = "python"
    stdin: str | None = None
    quorum: int = Field(default=1, ge=1, le=100, description="Results that are to be compared.")
    comparator: Literal[*plain_types(Comparator)] = Field(  # type: ignore[valid-type]  # of the core
        default="default", description="When two of them agree."
    )
    distinct: Literal["executor", "owner", "none"] = Field(
        default="executor", description="Runs are on different executors, or owners' executors."
    )
    network: bool = Field(
        default=False, description="Whether it may use the network, where tasks may."
    )
    check: str | None = Field(
        default=None, description="The form of its output, in JSON as a task has it."
    )
    retry: str | None = Field(
        default=None, description="What is tried again, in JSON as a task has it."
    )
    wait: float = Field(default=60, ge=0, le=300, description="Seconds to wait for the end.")
    format: Literal["text", "json"] | None = Field(
        default=None,
        description="text is the output, json the whole task; else by the header Accept.",
    )


_ANSWERS: ResponseDict = {
    200: {
        "description": "The program has run: its output, or the task as JSON.",
        "content": {"text/plain": {"schema": {"type": "string"}}, "application/json": {}},
    },
    202: {
        "description": "It still runs: its address is in Location.",
        "content": {"text/plain": {"schema": {"type": "string"}}, "application/json": {}},
    },
}

_FIELDS_BODY = {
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


@api.get("/execute", responses=_ANSWERS)
def execute_get(query: ExecuteFields) -> Response:
    """Run the code in the query and answer with its output."""
    if request.method == "HEAD":  # which the framework answers by GET: it must not run code
        raise MethodNotAllowed(["GET", "POST"])
    if signed_in():  # a picture on any page of this host would send the cookie too
        raise Forbidden(
            "A browser that is signed in cannot run code by GET. Use the website, or send the token as "
            "'Authorization: Bearer TOKEN'."
        )
    if len((query.code or "").encode()) > MOST_BY_GET:
        raise TooLarge(
            f"Code over {MOST_BY_GET} bytes is too long for an address. Send it with POST.",
            field="code",
        )
    return _execute(query)


@api.post("/execute", responses=_ANSWERS, openapi_extensions=_FIELDS_BODY)
def execute_post(query: ExecuteFields) -> Response:
    """Run the code in the form field 'code', or in a text/plain body, and answer alike."""
    return _execute(_posted(request, query))


def _posted(request: Request, query: ExecuteFields) -> ExecuteFields:
    given = query.model_dump(exclude_unset=True)
    fields = _body_fields(request)
    for name in fields:
        if name in given:
            raise Invalid(
                "This field is both in the address and in the body. Send it once.", field=name
            )
    return ExecuteFields.model_validate(given | fields)


def _body_fields(request: Request) -> dict[str, str]:
    if request.mimetype in _FORMS:
        for name in request.files:
            raise Invalid("Send the code as a field, not as a file.", field=name)
        return {name: _once(name, request.form.getlist(name)) for name in request.form}
    if request.mimetype in {"text/plain", ""}:
        body = _text(request)
        return {"code": body} if body else {}
    raise Invalid(
        "Send the code in the form field 'code', or as a text/plain body.", field="Content-Type"
    )


def _once(name: str, values: list[str]) -> str:
    if len(values) > 1:
        raise Invalid("This field appears twice. Send it once.", field=name)
    return values[0]


def _text(request: Request) -> str:
    try:
        return request.get_data().decode("utf-8")
    except UnicodeError as error:
        raise BadRequest("The body is not valid UTF-8. Encode the code as UTF-8.") from error


def _execute(fields: ExecuteFields) -> Response:
    who = caller()
    who.need(Role.SUBMITTER)
    if not fields.code:
        raise Invalid("The code is missing. Send it as 'code'.", field="code")
    redundancy = fields.model_dump(include={"comparator", "distinct"})
    wanted = {
        "language": fields.language,
        "source": fields.code,
        "stdin": fields.stdin,
        "redundancy": {"min_quorum": fields.quorum, **redundancy},
        "network": fields.network,
        "check": parameter(fields.check, "check") if fields.check else None,
        "retry": parameter(fields.retry, "retry") if fields.retry else None,
    }
    task = add(who, wanted, idempotency_key(request))
    next_large()
    view = at_end(TaskView(task=task, status=status_of(task)), fields.wait)
    response = _answer(view, as_json=_as_json(fields))
    response.headers["X-Accord-Task"] = task.id
    response.headers["X-Accord-Status"] = view.status
    return response


def _as_json(fields: ExecuteFields) -> bool:
    if fields.format is not None:
        return fields.format == "json"
    accepted = request.accept_mimetypes
    return accepted["application/json"] > accepted["text/plain"]


def _answer(view: TaskView, *, as_json: bool) -> Response:
    task = view.task
    if not view.status.done:
        return _later(view, as_json=as_json)
    result = result_of(task)
    if result is None:
        why = gateway().judicator.explain(task.id)
        return error_response(503, view.status, why, {"task": task.id})
    response = shown(view) if as_json else _output(result)
    step = result.execute or result.compile
    response.headers["X-Accord-Verdict"] = result.verdict
    if step is not None and step.exit_code is not None:
        response.headers["X-Accord-Exit-Code"] = str(step.exit_code)
    return response


def _later(view: TaskView, *, as_json: bool) -> Response:
    where = f"{API}/tasks/{view.task.id}"
    if as_json:
        response = shown(view, 202)
    else:
        text = f"Task {view.task.id} is {view.status}. Read it at {where}?wait=30\n"
        response = Response(text, 202, content_type="text/plain; charset=utf-8")
    response.headers["Location"] = where
    return response


def _output(result: Result) -> Response:
    shown_contents = [result.execute.stdout] if result.execute else []
    if result.verdict is not Verdict.OK:
        step = result.execute or result.compile
        if step is result.compile and step is not None:
            shown_contents.append(step.stdout)
        shown_contents += [step.stderr] if step else []
    if result.finding is not None:
        shown_contents.append(content(f"\n{result.finding.message}\n".encode()))
    response = Response(
        _bytes(gateway().judicator, shown_contents), content_type="text/plain; charset=utf-8"
    )
    response.content_length = sum(one.size for one in shown_contents)
    response.headers["Content-Security-Policy"] = "sandbox; default-src 'none'"
    return response


def _bytes(judicator: Judicator, contents: list[Content]) -> Iterator[bytes]:
    for one in contents:
        yield from pieces(lambda s, n, c=one: read_content(judicator, c, s, n))  # type: ignore[misc]  # the default binds the loop's value
