"""Protection against cross-site request forgery and DNS rebinding.

Browsers also send the sign-in cookie from pages on other ports, so a cookie authorizes a change only
together with a header that names one of our pages. Without tokens, Host must be a loopback name (DNS
rebinding), and Sec-Fetch-Site, Origin and Referer must not indicate another site.

An origin in ``gateway.origins`` is exempt from the latter only for the APIs that are made for web pages. It
never replaces a token.
"""

from __future__ import annotations

import functools
import re
from urllib.parse import urlsplit

from flask import Request

from accord.config import GatewaySettings, is_loopback
from accord.core.model.errors import Forbidden
from accord.gateway.http.auth import (
    bearer_token,
    explicit_compat_secret,
    is_plain_local_request,
    request_secret,
    uses_cookie_auth,
)

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_ORIGIN_HEADERS = ("HTTP_ORIGIN", "HTTP_REFERER")
"""The WSGI keys of the headers in which browsers name the requesting page."""


def check_csrf(request: Request, settings: GatewaySettings, *, is_browser_api: bool) -> None:
    """Raise Forbidden if the request may have been forged by another website.

    ``is_browser_api`` is true if the request is for one of an app's ``browser_apis``.
    """
    is_admitted = is_browser_api and has_named_origin(request, settings)
    if is_plain_local_request(settings):
        _check_host(request, settings.port)
        if not is_admitted:
            _check_same_origin(request, settings)
    elif is_admitted and (explicit_compat_secret(request) or not request_secret()):
        return  # authentication decides, with no credentials that the browser has added
    elif uses_cookie_auth() and request.method in SAFE_METHODS:
        # Check only the Origin header, because following a link from another site is legitimate.
        _check_same_origin(request, settings, "HTTP_ORIGIN")
    elif uses_cookie_auth():
        _check_same_origin(request, settings)
        _require_origin_header(request)
    elif bearer_token(request) is None and request.method not in SAFE_METHODS:
        _check_same_origin(request, settings)


def has_named_origin(request: Request, settings: GatewaySettings) -> bool:
    """Return whether the request comes from a page of one of ``gateway.origins``."""
    return request.environ.get("HTTP_ORIGIN") in settings.origins


def _check_host(request: Request, port: int) -> None:
    if _loopback_port(request.environ.get("HTTP_HOST", "")) != port:
        raise Forbidden(
            f"Without tokens this gateway accepts only localhost:{port} or 127.0.0.1:{port}. Use that "
            "address, or turn tokens on (gateway.tokens)."
        )


@functools.lru_cache(maxsize=16)
def _loopback_port(host: str) -> int | None:
    """Return the port in a Host header if it names a loopback host, otherwise None."""
    try:
        parts = urlsplit(f"//{host}")
        return parts.port or 80 if is_loopback(parts.hostname or "") else None
    except ValueError:  # an unclosed bracket, or a non-numeric port
        return None


def _check_same_origin(request: Request, settings: GatewaySettings, *headers: str) -> None:
    """Raise Forbidden for a cross-site request. Checks Sec-Fetch-Site and ``headers`` (default: both)."""
    get_header = request.environ.get
    is_cross_site = get_header("HTTP_SEC_FETCH_SITE", "none") not in {"same-origin", "none"}
    for name in headers or _ORIGIN_HEADERS:
        url = get_header(name)
        is_cross_site = is_cross_site or (
            url is not None
            and _host_of(url) != get_header("HTTP_HOST")
            and not _has_origin_of(url, settings.external_url)  # a proxy may replace Host
        )
    if is_cross_site:
        raise Forbidden(
            "This request comes from another website, so it is not allowed. "
            "Open the page itself, or call the API with a token. For a page that calls Judge0's or "
            "Piston's API, the administrator must name its origin in gateway.origins."
        )


def _has_origin_of(url: str, external_url: str) -> bool:
    """Return whether a URL from a browser has the scheme, host and port of ``external_url``.

    >>> [_has_origin_of(u, "https://Lab:443/a") for u in ("https://lab/b", "http://lab", "https://lab.x")]
    [True, False, False]
    """
    scheme = external_url.partition("://")[0]
    host = _host_of(external_url).lower().removesuffix(":443" if scheme == "https" else ":80")
    return bool(host) and f"{url}/".startswith(f"{scheme}://{host}/")


def _host_of(url: str) -> str:
    """Return the host and port of a URL.

    >>> _host_of("http://lab:7000/tasks?search=a"), _host_of("null")
    ('lab:7000', '')
    """
    return re.split("[/?#]", url.partition("://")[2], maxsplit=1)[0]


def _require_origin_header(request: Request) -> None:
    if request.headers.get("Sec-Fetch-Site") != "same-origin" and not any(
        name in request.environ for name in _ORIGIN_HEADERS
    ):
        raise Forbidden(
            "A request that authenticates with a cookie must have an Origin or Referer header. Use "
            "the website, or send the token as 'Authorization: Bearer TOKEN'."
        )
