"""Errors as documents (RFC 9457) for programs, and as a page for people."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from flask import Flask, Response, current_app, make_response, render_template, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from flask_openapi3.types import ResponseDict
from pydantic import BaseModel, ConfigDict, ValidationError
from pydantic_core import ErrorDetails
from werkzeug.exceptions import (
    HTTPException,
    MethodNotAllowed,
    NotFound,
    RequestEntityTooLarge,
)

from accord import logs
from accord.core.model.errors import AccordError, Invalid, NotYet, all_errors
from accord.gateway.http.auth import gateway

_log = logs.get("gateway")
T = TypeVar("T")

STATUS_BY_CODE = {
    "invalid": 422,
    "not_yet": 422,
    "not_found": 404,
    "already_done": 409,
    "not_done": 409,
    "no_result": 409,
    "key_reused": 409,
    "name_taken": 409,
    "too_large": 413,
    "unauthenticated": 401,
    "forbidden": 403,
    "unavailable": 503,
    "storage_full": 507,
}
"""Every other code of the tree is the platform's own fault: 500."""

_CODE_BY_STATUS = {
    400: "invalid",
    401: "unauthenticated",
    403: "forbidden",
    404: "not_found",
    413: "too_large",
    422: "invalid",
    429: "unavailable",
    500: "internal",
    503: "unavailable",
    507: "storage_full",
}

_TITLES = {405: "The method is not allowed here", 429: "Too many requests at once"}

RETRY_AFTER = 2
"""Seconds after which a caller may ask again when no judicator can be reached."""

_SHOWN_ERRORS = 20

_HINTS = {
    "extra_forbidden": "This field does not exist. Remove it, or check its spelling.",
    "missing": "This field is missing. Add it.",
}


class ErrorDocument(BaseModel):
    """The error and its remedy (RFC 9457)."""

    model_config = ConfigDict(extra="allow")

    type: str
    title: str
    status: int
    detail: str
    code: str


_ANSWER: dict[str, Any] = {
    "description": "An error document that says what to change.",
    "content": {
        "application/problem+json": {"schema": {"$ref": "#/components/schemas/ErrorDocument"}}
    },
}
ERRORS: ResponseDict = {"422": _ANSWER, "default": _ANSWER}
"""The answers that every call may give as well, for the API's description."""


def blueprint(name: str, title: str, prefix: str) -> APIBlueprint:
    """Return a part of the API, which its description has under that title."""
    return APIBlueprint(
        name, __name__, url_prefix=prefix, abp_tags=[Tag(name=title)], abp_responses=ERRORS
    )


def error_response(
    status: int, code: str, detail: str, facts: Mapping[str, object] | None = None
) -> Response:
    """Return the answer that reports an error: a page for people, a document for programs."""
    title = _title(status, code)
    if wants_page():
        page = render_template("error.html", status=status, title=title, detail=detail, code=code)
        response = make_response(page, status)
        if status == 503 and request.method == "GET":
            response.headers["Refresh"] = "3"  # seconds; a page that was left open comes back
    else:
        body = {
            **(facts or {}),
            "type": f"urn:accord:error:{code}",
            "title": title,
            "status": status,
            "detail": detail,
            "code": code,
        }
        response = Response(json.dumps(body), status, content_type="application/problem+json")
    if status == 401:
        response.headers["WWW-Authenticate"] = 'Bearer realm="accord"'
    if status == 503:
        response.headers["Retry-After"] = str(RETRY_AFTER)
    return response


def wants_page() -> bool:
    """Return whether the caller is a person who reads pages."""
    if _is_api() or not has_pages():
        return False
    accepted = request.accept_mimetypes
    return accepted["text/html"] > accepted["application/json"]


def _is_api() -> bool:
    return request.path.startswith("/api/") or request.path == "/execute"


def has_pages() -> bool:
    """Return whether this application has the website, not only the API."""
    return "web" in current_app.blueprints


def _title(status: int, code: str) -> str:
    if status in _TITLES:
        return _TITLES[status]
    error = all_errors().get(code)
    if error is not None:
        return (error.__doc__ or "").split(". ")[0].strip().rstrip(".")
    return code.replace("_", " ").capitalize()


def install(app: Flask) -> None:
    """Answer every error of this application with a document or a page."""
    app.register_error_handler(AccordError, _accord_error)
    app.register_error_handler(ValidationError, _validation_error)
    app.register_error_handler(HTTPException, _http_error)
    app.register_error_handler(Exception, _unexpected)


def _accord_error(error: AccordError) -> Response:
    status = STATUS_BY_CODE.get(error.code, 500)
    if status == 500:
        _log.error(
            "A call failed", extra={"action": "call_failed", "code": error.code}, exc_info=error
        )
    return error_response(status, error.code, error.message, error.fields)


def _validation_error(error: ValidationError) -> Response:
    found = _field_errors(error)
    return error_response(
        422,
        "invalid",
        _sentence(found[0]),
        {"field": found[0]["field"], "errors": found[:_SHOWN_ERRORS]},
    )


def within(place: str, make: Callable[[], T]) -> T:
    """Call ``make`` and return its value. Its errors name the field below ``place``."""
    try:
        return make()
    except (Invalid, NotYet) as error:
        raise placed(error, place) from error


def placed(error: AccordError, place: str) -> AccordError:
    field = error.fields.get("field")
    fields = {**error.fields, "field": f"{place}.{field}" if field else place}
    return type(error)(f"{place}: {error.message}", **fields)


def _field_errors(error: ValidationError) -> list[dict[str, str]]:
    return [_field_error(e) for e in error.errors(include_url=False, include_context=False)]


def _sentence(error: dict[str, str]) -> str:
    return f"{error['field']}: {error['detail']}" if error["field"] else error["detail"]


def _field_error(error: ErrorDetails) -> dict[str, str]:
    hint = _HINTS.get(error["type"], error["msg"].removeprefix("Value error, ") + ".")
    return {"field": ".".join(_visible(part) for part in error["loc"]), "detail": hint}


def _visible(part: str | int) -> str:
    return str(part).encode("utf-8", "backslashreplace").decode()[:100]


def _http_error(error: HTTPException) -> Response:
    status = error.code or 500
    code = _CODE_BY_STATUS.get(status, error.name.lower().replace(" ", "_"))
    response = error_response(status, code, _advice(error))
    for name, value in error.get_headers():
        if name.lower() not in {"content-type", "content-length"}:
            response.headers[name] = value
    return response


def _advice(error: HTTPException) -> str:
    """The framework's own descriptions do not always say what to change."""
    if isinstance(error, RequestEntityTooLarge):
        largest = gateway().settings.gateway.largest_body
        largest = min(largest, request.max_content_length or largest)
        other = " Upload large files first: PUT /api/v1/blobs/SHA256." if _is_api() else ""
        return f"The request is too large. At most {largest} bytes are allowed.{other}"
    if isinstance(error, NotFound) and request.routing_exception is error:
        return "There is nothing at this address. /api/openapi.json lists all addresses."
    if isinstance(error, MethodNotAllowed):
        allowed = ", ".join(sorted(error.valid_methods or ()))
        return f"{request.method} does not work here. Use {allowed}."
    return error.description or error.name


def _unexpected(error: Exception) -> Response:
    # The message of an unforeseen error may hold what a user sent, so only its kind and place
    # are logged.
    frames = error.__traceback__
    places = []
    while frames is not None:
        places.append(f"{frames.tb_frame.f_code.co_filename}:{frames.tb_lineno}")
        frames = frames.tb_next
    _log.error(
        "A request failed unexpectedly",
        extra={"action": "request_failed", "kind": type(error).__name__, "trace": places[-12:]},
    )
    return error_response(500, "internal", "The request failed. The log of the gateway says where.")
