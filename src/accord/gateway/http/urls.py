"""The URLs of a gateway that a reverse proxy publishes at ``gateway.external_url``.

The setting alone decides the path prefix. Headers such as X-Forwarded-Prefix do not, because any client
can send them. The prefix becomes WSGI's SCRIPT_NAME, which ``url_for`` puts in front of every route.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from urllib.parse import urlsplit

from flask import Flask, Response, request

from accord.config import config_error
from accord.gateway.http.parsing import Environ, StartResponse


def site_path(path: str) -> str:
    """Return the path at which the client of the current request finds the route ``path``."""
    return request.script_root + path


def mount_at(app: Flask, prefix: str) -> None:
    """Serve ``app``, which has all its routes, below ``prefix``, such as ``/accord``.

    Paths without the prefix are served too: a proxy may remove it, and local clients bypass the proxy.
    Raises Invalid if that makes a path ambiguous.
    """
    for rule in app.url_map.iter_rules():
        if _can_start_with(rule.rule, prefix):
            raise config_error(
                f"gateway.external_url: Accord already uses the path {prefix}. Choose another, "
                "such as /accord."
            )
    serve: Callable[[Environ, StartResponse], Iterable[bytes]] = app.wsgi_app

    def serve_below_prefix(environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        if f"{path}/".startswith(f"{prefix}/"):
            environ["PATH_INFO"] = path.removeprefix(prefix)
        environ["SCRIPT_NAME"] = prefix
        return serve(environ, start_response)

    app.wsgi_app = serve_below_prefix  # type: ignore[method-assign]  # as Flask documents


def _can_start_with(rule: str, prefix: str) -> bool:
    """Return whether a path that matches a URL rule can begin with the segments of ``prefix``.

    >>> [_can_start_with("/tasks/<id>", p) for p in ("/tasks", "/tasks/a", "/tasks/a/b", "/task")]
    [True, True, False, False]
    """
    patterns = rule.split("/")
    segments = prefix.split("/")
    return (len(segments) <= len(patterns) or "<path:" in rule) and all(
        pattern == segment or pattern.startswith("<")
        for pattern, segment in zip(patterns, segments, strict=False)
    )


def make_redirect_relative(response: Response) -> Response:
    """Remove the scheme and host from Werkzeug's own redirects. Behind a proxy, both may be wrong."""
    if response.status_code == 308 and response.location:
        response.location = urlsplit(response.location)._replace(scheme="", netloc="").geturl()
        response.set_data(b"")  # the body repeats the URL
    return response
