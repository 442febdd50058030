"""What the parts of the E2B API share: parsing, errors and times."""

from __future__ import annotations

import contextlib
import datetime

import msgspec
from flask import Response, g, request
from werkzeug.exceptions import HTTPException, TooManyRequests

from accord.apps.workspaces.gateway.services import reserve_memory
from accord.apps.workspaces.gateway.session import ContainerEnded
from accord.apps.workspaces.protocol import NoRoom
from accord.core.model.errors import AccordError, Invalid, PullFailed
from accord.gateway.api.responses import plain_json_response
from accord.gateway.buffers import Buffer, OverBudget
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import RETRY_AFTER_SECONDS, STATUS_BY_CODE

ENVD_VERSION = "0.6.13"
"""The version of E2B's sandbox daemon (envd) that Accord reports. Clients choose features by it."""
ENVD_PORT = 49983
CODE_PORT = 49999
UPLOAD_PATH = "/e2b-uploads/"
UPLOADS_NAME = ".uploads"
"""The reserved snapshot name under which archives that are uploaded for builds are stored.

Each such snapshot has two tags: the secret in the upload URL, and the SHA-256 of the token that
asked for it.
"""
_NO_CAPACITY_WORDS = "You have reached the maximum number of concurrent sandboxes."
_MAX_BODY_BYTES = 4 << 20
_COPIES_PER_BODY = 3
"""How many copies of a request's body count against the memory budget.

A body is decoded, and encoded again for the executor and for the judicator.
"""


class Body(msgspec.Struct, rename="camel", forbid_unknown_fields=True, kw_only=True):
    """A request's JSON. A field that Accord does not know could matter, so it is refused."""


def parse_body[T](body_type: type[T], data: bytes | None = None) -> T:
    """Return the request's body, or else ``data``. Raises Invalid."""
    data = read_body() if data is None else data
    try:
        return msgspec.json.decode(
            data if data.strip() not in (b"", b"null") else b"{}", type=body_type
        )
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Invalid(f"Accord does not support this request: {error}.") from error


def read_body() -> bytes:
    """Return the request's body, which counts against the user's memory budget until the request ends.

    Raises TooLarge or OverBudget.
    """
    payer = g.session.payer if "session" in g else current_caller().user
    with contextlib.closing(Buffer(payer, _MAX_BODY_BYTES, "Send large data as a file.")) as buffer:
        while chunk := request.stream.read(64 << 10):
            buffer.append(chunk)
        data = buffer.take()
    hold_until_request_ends(reserve_memory(payer, _COPIES_PER_BODY * len(data)))
    return data


def hold_until_request_ends(resource: contextlib.AbstractContextManager[object]) -> None:
    """Enter a context that ``release_request`` leaves, once the response has been streamed."""
    g.setdefault("e2b_resources", contextlib.ExitStack()).enter_context(resource)


def release_request(_error: BaseException | None) -> None:
    """Release what the request holds. Flask calls this at teardown."""
    g.pop("e2b_resources", contextlib.ExitStack()).close()


def format_time(seconds: float) -> str:
    """Format seconds since the epoch as RFC 3339."""
    moment = datetime.datetime.fromtimestamp(seconds, datetime.UTC)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")


def describe_error(error: AccordError | HTTPException) -> tuple[int, str]:
    """Return the status and the message for an error."""
    # Harbor, a client of E2B, waits for capacity if it finds these words. It repeats other 429s only once.
    if isinstance(error, TooManyRequests):
        return 429, f"{_NO_CAPACITY_WORDS} {error.description}"
    if isinstance(error, HTTPException):
        return error.code or 500, error.description or error.name
    if isinstance(error, NoRoom):
        return 429, f"{_NO_CAPACITY_WORDS} {error.message}"
    # Clients would report a 503 as a timeout of the command.
    if isinstance(error, ContainerEnded | PullFailed):
        return 500, error.message
    if isinstance(error, OverBudget):
        return 429, error.message
    status = STATUS_BY_CODE.get(error.code, 500)
    return 400 if status == 422 else status, error.message


def error_response(status: int, message: str) -> Response:
    response = plain_json_response({"code": status, "message": message}, status)
    if status == 429:
        response.headers["Retry-After"] = str(RETRY_AFTER_SECONDS)
    return response
