"""Reads ``HTTPS_PROXY`` and its relatives, whose values can have passwords.

HTTP libraries and programs quote a malformed URL in their errors, or take a part of its password for the
host. So a value is checked here before they use it, and no error quotes it.
"""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import os
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

from urllib3.util import Url, parse_url

from accord.client.errors import AccordClientError

_VARIABLES = ("http_proxy", "https_proxy", "all_proxy")


class InvalidProxy(AccordClientError):
    """A proxy variable cannot be used."""

    def __init__(self, variable: str) -> None:
        super().__init__(
            f"The variable {variable.lower()} or {variable.upper()} is not a valid proxy URL. Write it as "
            "http://USER:PASSWORD@HOST:PORT. Percent-encode special characters in the password, such as "
            "%23 for a number sign."
        )


def find_proxy(url: Url) -> Url | None:
    """Return the proxy for a URL, unless ``NO_PROXY`` exempts it. Raises InvalidProxy.

    This machine is always contacted directly, because a proxy could not reach it.
    """
    if _is_local(url.host or "") or proxy_bypass(url.netloc or ""):
        return None
    return read_http_proxy(url.scheme or "")


def read_http_proxy(scheme: str) -> Url | None:
    """Return the proxy for URLs with this scheme. Raises InvalidProxy unless it speaks HTTP."""
    if not (value := getproxies().get(scheme)):
        return None

    proxy = parse_proxy(value, f"{scheme}_proxy")
    if proxy.scheme not in ("http", "https"):
        raise InvalidProxy(f"{scheme}_proxy")
    return proxy


def check_proxy_variables() -> None:
    """Raise InvalidProxy if a child process could find a malformed proxy. It may support SOCKS."""
    for name, value in os.environ.items():
        if value and name.lower() in _VARIABLES:
            parse_proxy(value, name)


def parse_proxy(value: str, variable: str) -> Url:
    """Return a proxy's URL, whose scheme is ``http`` by default. Raises InvalidProxy."""
    url = value if "://" in value else f"http://{value}"
    with contextlib.suppress(ValueError):  # its text quotes the URL
        proxy = parse_url(url)

        # A "/", "?" or "#" in a password ends the authority early, and leaves the "@" behind it.
        rest = f"{proxy.path}{proxy.query}{proxy.fragment}"
        if proxy.host and "@" not in rest and urlsplit(url).hostname:
            return proxy
    raise InvalidProxy(variable)


def make_basic_auth(header: str, url: Url) -> dict[str, str]:
    """Return the header with a URL's user and password, or no header if it has none."""
    if not url.auth:
        return {}
    user, _, password = url.auth.partition(":")
    return {header: f"Basic {base64.b64encode(unquote(f'{user}:{password}').encode()).decode()}"}


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    return address.is_loopback or address.is_unspecified
