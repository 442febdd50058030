"""Requests to identity providers and learning management systems. Their libraries build on ``requests``."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter
from requests.utils import select_proxy

from accord import __version__
from accord.apps.sign_in.settings import is_secure_url
from accord.client.http.proxies import InvalidProxy, parse_proxy
from accord.core.model.errors import Unavailable

SIGN_IN_TIMEOUT_SECONDS = 4.0
"""The timeout for a request during a remote call, whose caller waits ten seconds."""


class _Adapter(HTTPAdapter):
    """Adds what the libraries leave out: a timeout, and HTTPS also after a redirect."""

    def __init__(self, timeout: float) -> None:
        super().__init__()
        self._timeout = timeout

    def send(self, request: Any, *_args: Any, **options: Any) -> requests.Response:
        host = urlsplit(request.url).netloc
        if not is_secure_url(request.url):
            raise Unavailable(
                f"Accord was told to call {host} without HTTPS. Correct its URL there."
            )

        try:
            if proxy := select_proxy(request.url, options.get("proxies")):
                parse_proxy(proxy, "https_proxy")
            options["timeout"] = self._timeout
            response = super().send(request, **options)
            _ = response.content  # reads the body, so that its errors are caught too
        except InvalidProxy as error:
            raise Unavailable(
                f"An administrator must correct the server's environment. {error}"
            ) from error
        except requests.exceptions.SSLError as error:
            raise Unavailable(
                f"The TLS connection to {host} failed. For a private CA, set REQUESTS_CA_BUNDLE."
            ) from error
        except requests.RequestException as error:
            raise Unavailable(f"{host} does not respond. Try again later.") from error
        return response


def open_session(timeout: float, session: requests.Session | None = None) -> requests.Session:
    """Return ``session`` or a new one, whose requests raise Unavailable unless they get a response.

    ``timeout`` is in seconds per socket operation. The caller closes the session.
    """
    session = session or requests.Session()
    session.headers["User-Agent"] = f"accord/{__version__}"
    for scheme in ("http://", "https://"):
        session.mount(scheme, _Adapter(timeout))
    return session


def fetch_json(url: str, access_token: str = "") -> dict[str, Any]:
    """Return the JSON object at a URL. Raises Unavailable."""
    headers = {"Authorization": f"Bearer {access_token}"} if access_token else {}
    with open_session(SIGN_IN_TIMEOUT_SECONDS) as session:
        response = session.get(url, headers={"Accept": "application/json", **headers})
    try:
        document = response.json() if response.ok else None
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise Unavailable(
            f"{url} returned no JSON object (status {response.status_code}). Try again later, or ask an "
            "administrator to check this URL."
        )
    return document
