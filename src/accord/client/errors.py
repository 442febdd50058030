"""Exceptions for the API's error responses. ``retryable`` says whether an unchanged retry can succeed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar


def hide_password(url: str) -> str:
    """Return a URL, even a malformed one, without its credentials, for use in messages.

    >>> hide_password("https://ann:p@ss/word@lab:7000/api"), hide_password("http://lab")
    ('https://***@lab:7000/api', 'http://lab')
    """
    credentials, at, rest = url.rpartition("@")
    if not at:
        return url

    scheme, separator, _ = credentials.partition("://")
    prefix = scheme + separator if separator else ""
    return f"{prefix}***@{rest}"


class AccordClientError(Exception):
    """Base class of all errors that the client raises."""

    retryable: ClassVar[bool] = False

    def __init__(
        self,
        message: str,
        *,
        code: str = "",
        status: int = 0,
        field: str | None = None,
        document: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.status = status
        """The HTTP status, or 0 if there was no response."""
        self.field = field
        """The request field that caused the error, if any."""
        self.document = document or {}
        """The full error response. For a streamed request, it says how much was received."""


class Unreachable(AccordClientError):
    """The gateway does not respond at this URL."""

    retryable = True


class Unavailable(AccordClientError):
    """The gateway currently cannot reach a judicator, or a proxy cannot reach the gateway."""

    retryable = True


class Invalid(AccordClientError):
    """The request is not valid; ``field`` says what to change."""


class NotSupported(Invalid):
    """The request uses a feature that this version does not support yet."""


class TooLarge(Invalid):
    """The request exceeds a size limit."""


class StorageFull(AccordClientError):
    """Storage is full. ``Client.storage`` says what holds the space."""


class NotFound(AccordClientError):
    """No resource has this ID."""


class Conflict(AccordClientError):
    """The task's state does not allow the operation, or the idempotency key is already in use."""


class Unschedulable(AccordClientError):
    """No known executor or pool can run the task. The message says what is missing.

    ``document["id"]`` is the task or batch. It stays queued: start a suitable executor and wait again.
    """


class Unauthenticated(AccordClientError):
    """A valid token is needed."""


class Forbidden(AccordClientError):
    """The token's role does not allow the operation."""


_ERROR_BY_CODE: dict[str, type[AccordClientError]] = {
    "invalid": Invalid,
    "not_supported": NotSupported,
    "too_large": TooLarge,
    "not_found": NotFound,
    "already_done": Conflict,
    "not_done": Conflict,
    "no_result": Conflict,
    "key_reused": Conflict,
    "unschedulable": Unschedulable,
    "unauthenticated": Unauthenticated,
    "forbidden": Forbidden,
    "unavailable": Unavailable,
    "storage_full": StorageFull,
}

_ERROR_BY_STATUS: dict[int, type[AccordClientError]] = {
    400: Invalid,
    401: Unauthenticated,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    413: TooLarge,
    422: Invalid,
    502: Unavailable,
    503: Unavailable,
    504: Unavailable,
    507: StorageFull,
}


def parse_error(status: int, document: Mapping[str, Any]) -> AccordClientError:
    """Return the exception for an error response. Accepts any mapping.

    >>> parse_error(404, {"code": "not_found", "detail": "There is no such task."})
    NotFound('There is no such task.')
    """
    code = str(document.get("code", ""))
    cls = _ERROR_BY_CODE.get(code) or _ERROR_BY_STATUS.get(status, AccordClientError)
    message = str(document.get("detail") or document.get("title") or f"HTTP status {status}")
    field = document.get("field")
    field = str(field) if field else None
    return cls(message, code=code, status=status, field=field, document=document)
