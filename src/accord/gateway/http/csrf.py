"""Refuses requests that pages of other websites make a browser send.

Browsers send the sign-in cookie from pages of other ports too, so it changes something only together with a
header that names a page of ours. Without tokens the Host must be a loopback name (DNS rebinding), and
Sec-Fetch-Site, Origin and Referer must not be foreign (cross-site requests).
"""

from __future__ import annotations

import functools
import re
from urllib.parse import urlsplit

from flask import Request

from accord.config import GatewaySettings, is_loopback
from accord.core.model.errors import Forbidden
from accord.gateway.http.auth import bearer_token, needs_tokens, signed_in

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_ORIGINS = ("HTTP_ORIGIN", "HTTP_REFERER")
"""The headers by which browsers name the page that a request comes from."""


def check_site(request: Request, settings: GatewaySettings) -> None:
    """Raise Forbidden if the request may have been forged by another website."""
    if not needs_tokens(settings):
        _check_host(request, settings.port)
        _check_same_origin(request)
    elif signed_in() and request.method in SAFE_METHODS:
        _check_same_origin(request, "HTTP_ORIGIN")  # a link on another page may lead here
    elif signed_in():
        _check_same_origin(request)
        _check_says_origin(request)
    elif bearer_token(request) is None and request.method not in SAFE_METHODS:
        _check_same_origin(request)


def _check_host(request: Request, port: int) -> None:
    if _local_port(request.environ.get("HTTP_HOST", "")) != port:
        raise Forbidden(
            f"Without tokens this gateway answers only as localhost:{port} or 127.0.0.1:{port}. "
            "Use that address, or turn tokens on (gateway.tokens)."
        )


@functools.lru_cache(maxsize=16)
def _local_port(host: str) -> int | None:
    """Return the port of a header Host that names this machine, else None."""
    try:
        parts = urlsplit(f"//{host}")
        return parts.port or 80 if is_loopback(parts.hostname or "") else None
    except ValueError:  # an unclosed bracket, or a port that is no number
        return None


def _check_same_origin(request: Request, *headers: str) -> None:
    """Refuse what a page of another site sends. ``headers`` are the ones that count; all if none is given."""
    said = request.environ.get
    foreign = said("HTTP_SEC_FETCH_SITE", "none") not in {"same-origin", "none"}
    for name in headers or _ORIGINS:
        page = said(name)
        foreign = foreign or (page is not None and _host_of(page) != said("HTTP_HOST"))
    if foreign:
        raise Forbidden(
            "This request comes from another website, so it is not allowed. "
            "Open the page itself, or call the API with a token."
        )


def _host_of(page: str) -> str:
    """Return the host of an address, with its port.

    >>> _host_of("http://lab:7000/tasks?text=a"), _host_of("null")
    ('lab:7000', '')
    """
    return re.split("[/?#]", page.partition("://")[2], maxsplit=1)[0]


def _check_says_origin(request: Request) -> None:
    if request.headers.get("Sec-Fetch-Site") != "same-origin" and not any(
        name in request.environ for name in _ORIGINS
    ):
        raise Forbidden(
            "With a cookie, a request must say from which page it comes, as browsers do. Use the "
            "website, or send the token as 'Authorization: Bearer TOKEN'."
        )
