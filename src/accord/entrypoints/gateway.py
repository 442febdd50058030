"""The gateway's program, which uWSGI loads. All imports are in the functions: gevent patches first."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from accord.config import Settings

CONFIG = "ACCORD_CONFIG"
"""The variable of the environment that names the settings file."""
_KEEP = 64
"""Idle connections to a judicator. Each waiting request has one, and they often end together."""
_SWITCH = 0.001
"""Seconds for which whoever answers waits for other threads (``fairness.apart``) at each step."""


def application() -> Any:
    """Return the WSGI application of the site and, where it is on, of the debug service."""
    from gevent import monkey

    monkey.patch_all()
    import gc
    import os
    import sys
    import threading
    from functools import partial
    from pathlib import Path

    import uwsgi

    from accord import logs
    from accord.clock import SystemClock, SystemIds
    from accord.config import debug_service, load
    from accord.entrypoints.gateway_apps import APPS
    from accord.gateway.app import PortRouter, make_app
    from accord.gateway.http.auth import needs_tokens
    from accord.gateway.http.fairness import entrance
    from accord.gateway.http.slow_clients import (
        GREET,
        Doorman,
        client_of,
        is_over,
        listening,
        waiting,
    )
    from accord.rpc.discovery import connect

    sys.setswitchinterval(_SWITCH)
    settings = load(Path(os.environ[CONFIG]), {}, {})
    logs.set_up("gateway", settings.log_level)
    app: Any = make_app(connect(settings, keep=_KEEP), settings, SystemClock(), SystemIds(), APPS)
    debug = debug_service(settings.gateway)
    if debug:
        app = PortRouter(app, debug.port, lambda: _debug_application(settings))
    served = [settings.gateway.port, *([debug.port] if debug else [])]
    doorman = Doorman(served, settings.gateway.concurrency, SystemClock())
    threading.Thread(target=doorman.run, daemon=True).start()
    gc.freeze()  # what is loaded by now is no garbage, and to look at it takes long
    gc.set_threshold(50_000, 20, 100)

    many = needs_tokens(settings.gateway)
    if many:
        entrance.waiting = partial(waiting, listening())

    def answer(environ: dict[str, Any], start_response: Any) -> Any:
        fd = uwsgi.connection_fd()
        secret = environ.get("HTTP_AUTHORIZATION") or environ.get("HTTP_COOKIE", "")
        if many:
            entrance.enter(secret, environ.get("REMOTE_ADDR") or client_of(fd))
            if is_over(fd):  # it has waited for its turn, and nobody reads the answer
                return []

        def greet(user: str) -> None:
            doorman.greet(fd, user)
            if many:
                entrance.know(secret)

        return app(environ | {GREET: greet}, start_response)

    return answer


def _debug_application(settings: Settings) -> Any:
    from functools import partial

    from accord.clock import SystemClock, SystemIds
    from accord.entrypoints.gateway_apps import APPS
    from accord.gateway.debug import make_debug_app, note
    from accord.rpc.discovery import connect
    from accord.rpc.tracing import ObservedPool

    clock = SystemClock()
    observed = connect(settings, pool=partial(ObservedPool, clock, note))
    return make_debug_app(observed, settings, clock, SystemIds(), APPS)
