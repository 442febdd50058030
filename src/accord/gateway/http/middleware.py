"""Every request passes here: it finds its caller, may be refused, and is logged and counted."""

from __future__ import annotations

import functools
import os
from pathlib import Path
from typing import NamedTuple

from flask import Flask, Request, Response, current_app, g, request
from prometheus_client import CollectorRegistry, Histogram, disable_created_metrics, values
from prometheus_client import Counter as Count
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import Collector

from accord import logs
from accord.config import GatewaySettings
from accord.core.model.user import Role
from accord.gateway.http.auth import caller, gateway, next_large, take_turn
from accord.gateway.http.csrf import SAFE_METHODS, check_site
from accord.gateway.http.parsing import check_length, check_query, is_large, unwrapped
from accord.metrics import catalog

WARNING = "Accord-Warning"
"""The header that warns who submits and has nearly no room left."""
FILES = "PROMETHEUS_MULTIPROC_DIR"
"""Names the folder in which the processes of uWSGI count for each other."""
_COUNTS = 1 << 20
"""Bytes of a file there: enough for all routes."""
_FOR_ALL = frozenset({None, "web.signed_in", "web.sign_out"})
"""The endpoints that people without a role may use to change something; None: there is nothing."""
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'{style}; img-src 'self' data:; "
    "font-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'"
)
_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
_SENT = (
    "Authorization, Content-Type, Idempotency-Key, Last-Event-ID, Range, "
    "X-Auth-Token, MCP-Protocol-Version, Mcp-Method, Mcp-Name"
)
_READ = "Location, Retry-After, Content-Range, Accord-Warning, X-Accord-Task, X-Accord-Status"
"""Headers that pages of other sites may send, and read."""
_log = logs.get("access")


# -- every request --------------------------------------------------------------------------


def install(app: Flask) -> None:
    """Have every request of this application pass here."""
    app.before_request(_admit)
    app.after_request(_finish)
    app.teardown_request(next_large)


def _admit() -> None:
    asked, services = unwrapped(request), gateway()
    unwrapped(g).started = services.clock.monotonic()
    check_site(asked, services.settings.gateway)
    check_length(asked)
    check_query(asked)
    if asked.method not in SAFE_METHODS and asked.endpoint not in _FOR_ALL:
        caller().need(Role.SUBMITTER)  # before anything reads the body
        if is_large(asked):
            take_turn()


def _finish(response: Response) -> Response:
    asked, services, notes = unwrapped(request), gateway(), vars(unwrapped(g))
    user = notes["caller"].user if "caller" in notes else None
    status = response.status_code
    # whoever has submitted something is told before there is no room for more
    if status == 201 and user and (warning := services.warning_of(user)):
        response.headers[WARNING] = warning
    _share(asked, response, services.settings.gateway)
    _secure(asked, response)
    seconds = services.clock.monotonic() - notes["started"]
    _write(asked, status, user, seconds)
    if "metrics" in unwrapped(current_app).blueprints:
        _count(asked, status, seconds)
    return response


def _secure(request: Request, response: Response) -> None:
    # Swagger's page styles its elements inline; it shows nothing that a user has written.
    style = " 'unsafe-inline'" if request.blueprint == "swagger" else ""
    own = {name.lower() for name, _ in response.headers}
    if "content-security-policy" not in own:
        response.headers.add("Content-Security-Policy", _POLICY.format(style=style))
    if "cache-control" not in own and not (request.endpoint or "").endswith("static"):
        response.headers.add("Cache-Control", "no-store")


# -- requests of other websites -------------------------------------------------------------


def _share(request: Request, response: Response, settings: GatewaySettings) -> None:
    """Let pages of the sites that the administrator named read the answer (CORS). They must send a token:
    browsers keep back the cookie.
    """
    origin = request.environ.get("HTTP_ORIGIN")
    if origin in settings.origins:
        response.headers["Access-Control-Allow-Origin"] = str(origin)
        response.headers["Access-Control-Allow-Methods"] = ", ".join(sorted(_METHODS))
        response.headers["Access-Control-Allow-Headers"] = _SENT
        response.headers["Access-Control-Expose-Headers"] = _READ
        response.headers["Access-Control-Max-Age"] = "600"
        response.headers["Vary"] = "Origin"


# -- the access log -------------------------------------------------------------------------
# A line holds the route's pattern and ids. It never holds the query, the body or a path that matched no
# route: these may contain a user's program.


def _write(request: Request, status: int, user: str | None, seconds: float) -> None:
    rule = request.url_rule
    _log.info(
        "A request was answered",
        extra={
            "action": "request",
            "method": request.method,
            "route": rule.rule if rule else None,
            "task": (request.view_args or {}).get("task_id") if status < 400 else None,
            "user": user,
            "status": status,
            "ms": round(seconds * 1000, 1),
        },
    )


# -- counters -------------------------------------------------------------------------------


class Answered(NamedTuple):
    """The counters of requests."""

    requests: Count
    seconds: Histogram
    all: Collector
    """As all processes have counted it."""


@functools.cache
def answered() -> Answered:
    """Return the counters of this process, however many applications it has."""
    disable_created_metrics()  # type: ignore[no-untyped-call]  # theirs
    in_files = bool(os.environ.get(FILES)) and _make_files(Path(os.environ[FILES]))
    if not in_files:
        values.ValueClass = values.MutexValue
    registry = CollectorRegistry()
    requested, time = catalog.HTTP_REQUESTS, catalog.HTTP_SECONDS
    requests = Count(requested.name, requested.help, requested.labels, registry=registry)
    seconds = Histogram(time.name, time.help, time.labels, registry=registry, buckets=time.bounds)
    shared = MultiProcessCollector(None) if in_files else registry  # type: ignore[no-untyped-call]  # theirs
    return Answered(requests, seconds, shared)


def _make_files(folder: Path) -> bool:
    """Make the files in which this process counts, and return whether there was room for them.

    The library would map files with holes. On a full disk, the kernel kills whoever writes into a hole.
    """
    for kind in ("counter", "histogram"):
        path = folder / f"{kind}_{os.getpid()}.db"
        new = path.with_suffix(".new")
        try:
            new.write_bytes(bytes(_COUNTS))
            new.replace(path)
        except OSError:
            new.unlink(missing_ok=True)
            return False
    return True


def _count(request: Request, status: int, seconds: float) -> None:
    counters = answered()
    method = request.method if request.method in _METHODS else catalog.OTHER
    counters.requests.labels(method, str(status)).inc()
    if request.url_rule is not None and not request.args.get("wait"):
        counters.seconds.labels(request.url_rule.rule).observe(seconds)
