"""Error responses: problem details (RFC 9457) for API clients, an HTML page for browsers."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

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

from accord.core.model.errors import AccordError, DiskFull, Invalid, NotSupported, errors_by_code
from accord.core.model.units import format_size
from accord.gateway.http.auth import current_services
from accord.gateway.http.urls import site_path
from accord.system import disk, logs

_log = logs.get_logger("gateway")

STATUS_BY_CODE = {
    "invalid": 422,
    "not_supported": 422,
    "not_found": 404,
    "already_done": 409,
    "not_done": 409,
    "no_result": 409,
    "unschedulable": 409,
    "key_reused": 409,
    "name_taken": 409,
    "too_large": 413,
    "pull_failed": 424,
    "unauthenticated": 401,
    "forbidden": 403,
    "unavailable": 503,
    "storage_full": 507,
}
"""The HTTP status for each error code. Any other error code is a server error: 500."""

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

_TITLE_BY_STATUS = {405: "The method is not allowed here", 429: "Too many requests at once"}

RETRY_AFTER_SECONDS = 2
"""The value of the Retry-After header that is sent with 503, when no judicator can be reached."""

_MAX_FIELD_ERRORS = 20

_HINT_BY_ERROR_TYPE = {
    "extra_forbidden": "This field does not exist. Remove it, or check its spelling.",
    "missing": "This field is missing. Add it.",
}


class ErrorDocument(BaseModel):
    """An error and how to fix it, as problem details (RFC 9457)."""

    model_config = ConfigDict(extra="allow")

    type: str
    title: str
    status: int
    detail: str
    code: str


_ERROR_RESPONSE_SPEC: dict[str, Any] = {
    "description": "An error document that says what to change.",
    "content": {
        "application/problem+json": {"schema": {"$ref": "#/components/schemas/ErrorDocument"}}
    },
}
ERROR_RESPONSES: ResponseDict = {"422": _ERROR_RESPONSE_SPEC, "default": _ERROR_RESPONSE_SPEC}
"""The OpenAPI responses that every operation can also return."""


def api_blueprint(name: str, tag: str, url_prefix: str) -> APIBlueprint:
    """Create an API blueprint whose operations the OpenAPI document lists under ``tag``."""
    return APIBlueprint(
        name,
        __name__,
        url_prefix=url_prefix,
        abp_tags=[Tag(name=tag)],
        abp_responses=ERROR_RESPONSES,
    )


def error_response(
    status: int, code: str, detail: str, fields: Mapping[str, object] | None = None
) -> Response:
    """Build an error page for a browser, or otherwise problem details with ``fields`` as extra members."""
    title = _error_title(status, code)
    if wants_html():
        page = render_template("error.html", status=status, title=title, detail=detail, code=code)
        response = make_response(page, status)
        if status == 503 and request.method == "GET":
            response.headers["Refresh"] = "3"  # seconds; an open tab recovers by itself
    else:
        body = {
            **(fields or {}),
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
        response.headers["Retry-After"] = str(RETRY_AFTER_SECONDS)
    return response


def wants_html() -> bool:
    """Return whether the request is for the website and prefers HTML to JSON."""
    if _is_api_request() or not has_website():
        return False
    accepted = request.accept_mimetypes
    return accepted["text/html"] > accepted["application/json"]


def _is_api_request() -> bool:
    return request.path.startswith("/api/") or request.path == "/execute"


def has_website() -> bool:
    """Return whether this application has the website, not only the API."""
    return "web" in current_app.blueprints


def _error_title(status: int, code: str) -> str:
    if status in _TITLE_BY_STATUS:
        return _TITLE_BY_STATUS[status]
    error_class = errors_by_code().get(code)
    if error_class is not None:
        return (error_class.__doc__ or "").split(". ")[0].strip().rstrip(".")
    return code.replace("_", " ").capitalize()


def install(app: Flask) -> None:
    """Register the error handlers on ``app``."""
    app.register_error_handler(AccordError, _handle_accord_error)
    app.register_error_handler(ValidationError, _handle_validation_error)
    app.register_error_handler(HTTPException, handle_http_error)
    app.register_error_handler(Exception, _handle_unexpected_error)


def _handle_accord_error(error: AccordError) -> Response:
    status = STATUS_BY_CODE.get(error.code, 500)
    if status == 500:
        _log.error(
            "A call failed", extra={"action": "call_failed", "code": error.code}, exc_info=error
        )
    return error_response(status, error.code, error.message, error.fields)


def _handle_validation_error(error: ValidationError) -> Response:
    field_errors = _field_errors(error)
    return error_response(
        422,
        "invalid",
        _format_field_error(field_errors[0]),
        {"field": field_errors[0]["field"], "errors": field_errors[:_MAX_FIELD_ERRORS]},
    )


def call_with_field_prefix[T](prefix: str, function: Callable[[], T]) -> T:
    """Return ``function()``. If it raises Invalid or NotSupported, prepend ``prefix`` to the error's field
    path.
    """
    try:
        return function()
    except (Invalid, NotSupported) as error:
        raise with_field_prefix(error, prefix) from error


def with_field_prefix(error: AccordError, prefix: str) -> AccordError:
    """Return a copy of ``error`` with ``prefix`` prepended to its field path and message."""
    field = error.fields.get("field")
    fields = {**error.fields, "field": f"{prefix}.{field}" if field else prefix}
    return type(error)(f"{prefix}: {error.message}", **fields)


def _field_errors(error: ValidationError) -> list[dict[str, str]]:
    return [_field_error(e) for e in error.errors(include_url=False, include_context=False)]


def _format_field_error(error: dict[str, str]) -> str:
    return f"{error['field']}: {error['detail']}" if error["field"] else error["detail"]


def _field_error(error: ErrorDetails) -> dict[str, str]:
    hint = _HINT_BY_ERROR_TYPE.get(error["type"], error["msg"].removeprefix("Value error, ") + ".")
    return {"field": ".".join(_printable(part) for part in error["loc"]), "detail": hint}


def _printable(part: str | int) -> str:
    return str(part).encode("utf-8", "backslashreplace").decode()[:100]


def handle_http_error(error: HTTPException) -> Response:
    """Return the error document for one of Werkzeug's errors."""
    status = error.code or 500
    code = _CODE_BY_STATUS.get(status, error.name.lower().replace(" ", "_"))
    response = error_response(status, code, _http_error_detail(error))
    for name, value in error.get_headers():
        if name.lower() not in {"content-type", "content-length"}:
            response.headers[name] = value
    return response


def _http_error_detail(error: HTTPException) -> str:
    """Return an actionable message; Werkzeug's descriptions do not always say what to change."""
    if isinstance(error, RequestEntityTooLarge):
        max_bytes = current_services().settings.gateway.max_body_bytes
        max_bytes = min(max_bytes, request.max_content_length or max_bytes)
        upload_hint = (
            " Upload large files first: PUT /api/v1/blobs/SHA256." if _is_api_request() else ""
        )
        return (
            f"The request is too large. At most {format_size(max_bytes)} are allowed.{upload_hint}"
        )
    if isinstance(error, NotFound) and request.routing_exception is error:
        return (
            f"There is nothing at this URL. {site_path('/api/openapi.json')} lists all endpoints."
        )
    if isinstance(error, MethodNotAllowed):
        allowed = ", ".join(sorted(error.valid_methods or ()))
        return f"{request.method} does not work here. Use {allowed}."
    return error.description or error.name


def _handle_unexpected_error(error: Exception) -> Response:
    if disk.is_full_error(error):  # large requests are buffered in temporary files
        return _handle_accord_error(DiskFull())
    # The message of an unexpected error may contain user data, so only its type and location
    # are logged.
    frame = error.__traceback__
    locations = []
    while frame is not None:
        locations.append(f"{frame.tb_frame.f_code.co_filename}:{frame.tb_lineno}")
        frame = frame.tb_next
    _log.error(
        "A request failed unexpectedly",
        extra={"action": "request_failed", "kind": type(error).__name__, "trace": locations[-12:]},
    )
    return error_response(500, "internal", "The request failed. The log of the gateway says where.")
