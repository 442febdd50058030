"""Hooks that run on every request: access checks, memory limits, headers, the access log and metrics."""

from __future__ import annotations

import functools
import logging
import os
from pathlib import Path

import msgspec
from flask import Flask, Request, Response, current_app, g, request
from prometheus_client import CollectorRegistry, Histogram, disable_created_metrics, values
from prometheus_client import Counter as Count
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import Collector
from werkzeug.exceptions import TooManyRequests

from accord.config import GatewaySettings
from accord.core.model.result import Result
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.model.user import Role
from accord.gateway.buffers import MemoryBudget, OverBudget
from accord.gateway.http.auth import (
    acquire_upload_slot,
    current_caller,
    current_services,
    release_request_body,
    trade_upload_slot,
)
from accord.gateway.http.csrf import SAFE_METHODS, check_csrf, has_named_origin
from accord.gateway.http.fairness import refuse_if_overloaded
from accord.gateway.http.parsing import (
    check_query,
    has_long_body,
    is_body_streamed,
    limit_body_size,
    unwrap_proxy,
)
from accord.gateway.http.status import check_before_status_request
from accord.metrics import catalog
from accord.system import logs
from accord.system.disk import open_replacement

WARNING_HEADER = "Accord-Warning"
"""The response header that warns a submitter who is close to the storage limit."""
METRICS_DIR_VARIABLE = "PROMETHEUS_MULTIPROC_DIR"
"""The environment variable that names the directory where the uWSGI processes share their metrics and
each user's count of open requests.
"""
_METRICS_FILE_BYTES = 1 << 20
"""The preallocated size of a metrics file, which is enough for all routes."""
_PUBLIC_ENDPOINTS = frozenset({None, "web.submit_sign_in", "web.sign_out"})
"""Endpoints that accept unsafe methods without a role. None stands for a URL that matched no route."""
_MAX_PUBLIC_BODY_BYTES = 64 * 1024
"""The body size limit for requests that anonymous clients can send, such as GET requests."""
_SMALL_RESPONSE_BYTES = 64 * 1024
"""A response of at most this size does not count against its user's budget."""
_STREAMED_RESPONSE_BYTES = 256 * 1024
"""A streamed response counts as this much, which is one chunk of a download."""
_MIN_CONCURRENT_RESPONSES = 4
"""A user's budget has room for this many responses, however large they are."""
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'{style}; img-src 'self' data:; "
    "font-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'"
)
_MAX_LOGGED_CHARS = 200
_HTTP_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"})
_CORS_EXPOSE_HEADERS = (
    "Location, Retry-After, Content-Range, Accord-Warning, X-Accord-Task, X-Accord-Status, "
    "X-Accord-Isolation, Mcp-Session-Id"
)
_log = logs.get_logger("access")


# -- every request --------------------------------------------------------------------------


def install(app: Flask) -> None:
    """Register the hooks on ``app``."""
    app.before_request(_before_request)
    app.after_request(_after_request)  # the first hook to be registered runs last
    app.after_request(disable_proxy_buffering)
    app.teardown_request(release_request_body)


def _before_request() -> None:
    current_request = unwrap_proxy(request)
    services = unwrap_proxy(current_app).extensions["accord"]
    unwrap_proxy(g).started = services.clock.monotonic()

    refuse_if_overloaded()
    check_before_status_request(current_request.endpoint, services)

    config = unwrap_proxy(current_app).config
    is_public = current_request.blueprint in config["PUBLIC_BLUEPRINTS"]
    if not is_public:
        is_browser_api = not config["BROWSER_APIS"].isdisjoint(current_request.blueprints)
        check_csrf(current_request, services.settings.gateway, is_browser_api=is_browser_api)

    limit_body_size(current_request)
    check_query(current_request)
    if is_public or current_request.method in SAFE_METHODS:
        current_request.max_content_length = _MAX_PUBLIC_BODY_BYTES
    elif current_request.endpoint not in _PUBLIC_ENDPOINTS:
        current_caller().require_role(Role.SUBMITTER)  # before anything reads the body
        if has_long_body(current_request):
            acquire_upload_slot()
            if is_body_streamed(current_request):
                trade_upload_slot()


def _charge_response(response: Response, user: str, budget: MemoryBudget) -> Response:
    """Charge a large response to its user until it has been sent. Return it, or an error in its place."""
    size = response.content_length or 0
    if response.is_streamed:
        size = min(size or _STREAMED_RESPONSE_BYTES, _STREAMED_RESPONSE_BYTES)
    if size <= _SMALL_RESPONSE_BYTES or response.direct_passthrough:  # the latter is a static file
        return response
    size = min(size, budget.bytes_per_user // _MIN_CONCURRENT_RESPONSES)
    try:
        response.call_on_close(budget.reserve(user, size).close)
    except OverBudget as error:
        if request.method in SAFE_METHODS:
            response.close()
            refusal = TooManyRequests(error.message, retry_after=2)
            return current_app.make_response(current_app.handle_user_exception(refusal))
        # The request has had its effect, so it gets its response. The user's next large ones wait.
        if slot := g.pop("upload_slot", None):
            response.call_on_close(slot.close)
    return response


def report_isolation(result: Result | None) -> None:
    """Name a result's isolation level in a header of the response, for APIs that have no field for it.

    Of several results, the weakest level is named.
    """
    if result is not None and result.isolation in ISOLATION_LEVELS:
        levels = (result.isolation, g.get("isolation", result.isolation))
        g.isolation = min(levels, key=ISOLATION_LEVELS.index)


def _after_request(response: Response) -> Response:
    current_request = unwrap_proxy(request)
    services = current_services()
    request_state = vars(unwrap_proxy(g))
    user = request_state["caller"].user if "caller" in request_state else None
    if user:
        response = _charge_response(response, user, services.response_bodies)
    status = response.status_code
    # Warn submitters before they reach their storage limit.
    if status == 201 and user and (usage := services.storage_near_limit(user)):
        response.headers[WARNING_HEADER] = usage.warning
    if level := "none" if services.settings.allows_no_sandbox else request_state.get("isolation"):
        response.headers["X-Accord-Isolation"] = level
    _add_cors_headers(current_request, response, services.settings.gateway)
    _add_security_headers(current_request, response)
    seconds = services.clock.monotonic() - request_state["started"]
    user = user or request_state.get("login_user")
    changed = _changed_object(current_request, response)
    has_metrics = "metrics" in unwrap_proxy(current_app).blueprints

    # This function must not refer to the response: that cycle would keep both bodies until a garbage
    # collection.
    def record_request() -> None:
        _log_request(current_request, status, user, changed, seconds)
        if has_metrics:
            _record_metrics(current_request, status, seconds)

    if response.is_sequence:  # the client need not wait for the log
        response.call_on_close(record_request)
    else:  # a stream may last for hours
        record_request()
    if user:
        services.deliveries.observe_response(response, user)
    return response


def disable_proxy_buffering(response: Response) -> Response:
    """Tell a reverse proxy to pass on each part of a stream at once.

    A response of known length stays buffered, so that a slow client does not hold the gateway.
    """
    if response.is_streamed and "Content-Length" not in response.headers:
        response.headers["X-Accel-Buffering"] = "no"
    return response


def _add_security_headers(request: Request, response: Response) -> None:
    # Swagger's page styles its elements inline; it shows nothing that a user has written.
    style = " 'unsafe-inline'" if request.blueprint == "swagger" else ""
    header_names = {name.lower() for name, _ in response.headers}
    if "content-security-policy" not in header_names:
        response.headers.add(
            "Content-Security-Policy", _CONTENT_SECURITY_POLICY.format(style=style)
        )
    if "cache-control" not in header_names and not (request.endpoint or "").endswith("static"):
        response.headers.add("Cache-Control", "no-store")


# -- CORS -----------------------------------------------------------------------------------


def _add_cors_headers(request: Request, response: Response, settings: GatewaySettings) -> None:
    """Let the origins in the settings read the response. Browsers omit the cookie for them."""
    if has_named_origin(request, settings):
        response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
        response.headers["Access-Control-Allow-Methods"] = ", ".join(sorted(_HTTP_METHODS))
        # Pages that were written for other services send those services' headers.
        if requested := request.headers.get("Access-Control-Request-Headers"):
            response.headers["Access-Control-Allow-Headers"] = requested
        response.headers["Access-Control-Expose-Headers"] = _CORS_EXPOSE_HEADERS
        response.headers["Access-Control-Max-Age"] = "600"
        response.headers["Vary"] = "Origin"


# -- the access log -------------------------------------------------------------------------
# An entry has the route's pattern and ids. It never has the query, the body or a path that matched no
# route: these may contain a user's program.


def _log_request(
    request: Request, status: int, user: str | None, changed: str | None, seconds: float
) -> None:
    rule = request.url_rule
    forwarded_for = request.environ.get("HTTP_X_FORWARDED_FOR")
    # The service supervisor's health check asks for a static file every few seconds.
    is_routine = request.method == "GET" and (request.endpoint or "").endswith("static")

    _log.log(
        logging.DEBUG if is_routine else logging.INFO,
        "Request completed",
        extra={
            "action": "request",
            "method": _method_label(request),
            "route": rule.rule if rule else None,
            "task": (request.view_args or {}).get("task_id") if status < 400 else None,
            "object": changed,
            "user": user,
            "client": request.remote_addr,
            # The nearest proxy appends the last entry. The client can invent the others.
            "forwarded_for": forwarded_for and forwarded_for[-_MAX_LOGGED_CHARS:],
            "status": status,
            "ms": round(seconds * 1000, 1),
        },
    )


def _method_label(request: Request) -> str:
    """Return the request's method if it is a known one, or else a placeholder.

    A client can send 64 KiB of anything as the method.
    """
    return request.method if request.method in _HTTP_METHODS else catalog.OVERFLOW_LABEL


def _changed_object(request: Request, response: Response) -> str | None:
    """Return the path of what a successful request created, or else of what it changed."""
    if response.status_code >= 400:
        return None
    if response.status_code == 201 and response.location:
        return response.location
    if created := unwrap_proxy(g).get("changed_object"):
        return str(created)
    if request.method in SAFE_METHODS:
        return None
    # A form without an id in its URL redirects to what it created.
    path = response.location if response.location and not request.view_args else request.path
    return path.partition("?")[0][:_MAX_LOGGED_CHARS]


# -- counters -------------------------------------------------------------------------------


class RequestMetrics(msgspec.Struct, frozen=True):
    """The Prometheus metrics of HTTP requests."""

    requests: Count
    seconds: Histogram
    collector: Collector
    """Collects the totals over all processes."""


@functools.cache
def request_metrics() -> RequestMetrics:
    """Return this process's metrics, which all of its applications share."""
    disable_created_metrics()  # type: ignore[no-untyped-call]  # untyped
    multiprocess = bool(os.environ.get(METRICS_DIR_VARIABLE)) and _preallocate_metrics_files(
        Path(os.environ[METRICS_DIR_VARIABLE])
    )
    if not multiprocess:
        values.ValueClass = values.MutexValue
    registry = CollectorRegistry()
    count_spec = catalog.HTTP_REQUESTS
    duration_spec = catalog.HTTP_SECONDS
    requests = Count(count_spec.name, count_spec.help, count_spec.labels, registry=registry)
    seconds = Histogram(
        duration_spec.name,
        duration_spec.help,
        duration_spec.labels,
        registry=registry,
        buckets=duration_spec.bounds,
    )
    collector = MultiProcessCollector(None) if multiprocess else registry  # type: ignore[no-untyped-call]  # untyped
    return RequestMetrics(requests, seconds, collector)


def _preallocate_metrics_files(directory: Path) -> bool:
    """Write out this process's metrics files. Returns False if that fails, for example on a full disk.

    prometheus-client would mmap sparse files, and on a full disk a write to a hole kills the process.
    """
    for kind in ("counter", "histogram"):
        path = directory / f"{kind}_{os.getpid()}.db"
        try:
            with open_replacement(path, durable=False) as file:
                file.write(bytes(_METRICS_FILE_BYTES))
        except OSError:
            return False
    return True


def _record_metrics(request: Request, status: int, seconds: float) -> None:
    metrics = request_metrics()
    metrics.requests.labels(_method_label(request), str(status)).inc()
    # Long polls would distort the latency histogram.
    if request.url_rule is not None and not request.args.get("wait"):
        metrics.seconds.labels(request.url_rule.rule).observe(seconds)
