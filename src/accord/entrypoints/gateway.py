"""Entry point of the gateway, loaded by uWSGI. Imports are inside functions, because gevent must
patch the standard library before other modules load.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from accord.config import Settings
    from accord.ports.judicator import Judicator

CONFIG_ENV_VAR = "ACCORD_CONFIG"
"""The environment variable that holds the path of the settings file."""
_MAX_IDLE_CONNECTIONS = 64
"""The most idle connections that are kept to each judicator. Each waiting request holds a
connection, and many often finish at once.
"""
_ANNOUNCE_RETRY_SECONDS = 5.0
_GIL_SWITCH_INTERVAL_SECONDS = 0.001
"""Python's thread switch interval. It is short, because request handling waits this long for the
GIL whenever a worker thread holds it.
"""


def application() -> Any:
    """Return the WSGI application of the website and, if enabled, the debug service."""
    import gc

    gc.disable()  # imports create many objects and little garbage
    _patch_standard_library()
    import os
    import sys
    import threading
    from functools import partial
    from pathlib import Path

    import gevent
    import uwsgi

    from accord.boot.uwsgi import STOPPING_FILE_NAME
    from accord.config import debug_service_settings, load
    from accord.entrypoints import settings as app_settings
    from accord.entrypoints.gateway_apps import APPS
    from accord.gateway.app import PortRouter, make_app
    from accord.gateway.client_info import read_client_info
    from accord.gateway.http.auth import IS_OTHER_ACCOUNT_KEY
    from accord.gateway.http.chunking import send_streams_in_chunks
    from accord.gateway.http.fairness import (
        IS_OVERLOADED_KEY,
        RequestQueue,
        admission,
        find_credential,
    )
    from accord.gateway.http.slow_clients import (
        ARRIVED_AT_KEY,
        IS_DISCONNECTED_KEY,
        IS_STOPPING_KEY,
        LIFT_AUTH_TIMEOUT_KEY,
        MARK_AUTHENTICATED_KEY,
        MARK_STREAM_KEY,
        WAIT_WRITABLE_KEY,
        SlowClientReaper,
        accept_queue_length,
        is_disconnected,
        listening_sockets,
        wait_writable,
    )
    from accord.rpc.discovery import connect
    from accord.system import logs, syscalls
    from accord.system.clock import BackgroundLoop, SystemClock, SystemIds

    syscalls.keep_freed_buffers()
    sys.setswitchinterval(_GIL_SWITCH_INTERVAL_SECONDS)
    app_settings.register()
    settings = load(Path(os.environ[CONFIG_ENV_VAR]), {}, {})
    logs.configure("gateway", settings.log_level)
    threading.excepthook = logs.exit_on_thread_error  # uWSGI starts a new worker

    judicator = connect(settings, max_idle=_MAX_IDLE_CONNECTIONS)
    app: Any = make_app(judicator, settings, SystemClock(), SystemIds(), APPS)
    if settings.node.role:
        threading.Thread(target=_announce, args=(judicator,), daemon=True).start()
    debug = debug_service_settings(settings.gateway)
    if debug:
        app = PortRouter(app, debug.port, lambda: _debug_application(settings))
    if settings.gateway.uses_proxy:
        app = partial(send_streams_in_chunks, app)

    ports = [settings.gateway.port, *([debug.port] if debug else [])]
    clock = SystemClock()
    reaper = SlowClientReaper(ports, settings.gateway.concurrency, clock)
    BackgroundLoop("reaper", reaper.step, clock).start()
    queue = RequestQueue(settings.gateway.concurrency, settings.gateway.max_open_requests)

    gc.freeze()  # objects loaded so far are permanent, and scanning them is slow
    gc.set_threshold(50_000, 20, 100)
    gc.enable()

    multi_user = settings.gateway.needs_tokens
    uses_proxy = settings.gateway.uses_proxy
    if multi_user:
        admission.accept_queue_length = partial(accept_queue_length, listening_sockets())

    def is_stopping() -> bool:
        return Path(STOPPING_FILE_NAME).stat().st_size > 0

    def handle_request(environ: dict[str, Any], start_response: Any) -> Any:
        fd = uwsgi.connection_fd()
        arrived_at = clock.monotonic()
        open_request = reaper.add_request(fd)
        gevent.getcurrent().rawlink(lambda _: reaper.remove_request(open_request))

        credential = find_credential(environ)
        client_info = read_client_info(fd, checks_account=not multi_user)
        host = client_info.host or environ.get("REMOTE_ADDR", "")
        free_slot = None
        if multi_user:
            client = admission.identify_client(credential, host)
            # A refusal must not wait, or the refused requests could take all of uWSGI's slots.
            free_slot = queue.enter(client, partial(admission.wait_for_turn, client))
            if is_disconnected(fd):  # the client disconnected while it was queued
                return []
        open_request.start_auth_timeout()

        def on_authenticated(user: str) -> None:
            open_request.lift_auth_timeout()
            if multi_user:
                admission.mark_valid(credential, user)

        connection = {
            "REMOTE_ADDR": host,
            IS_OTHER_ACCOUNT_KEY: not client_info.is_owner,
            ARRIVED_AT_KEY: arrived_at,
            IS_OVERLOADED_KEY: multi_user and free_slot is None,
            MARK_AUTHENTICATED_KEY: on_authenticated,
            LIFT_AUTH_TIMEOUT_KEY: open_request.lift_auth_timeout,
            MARK_STREAM_KEY: free_slot or (lambda: None),
            IS_DISCONNECTED_KEY: partial(is_disconnected, fd),
            WAIT_WRITABLE_KEY: partial(wait_writable, fd),
            IS_STOPPING_KEY: is_stopping,
        }
        return app(environ | connection, start_response)

    _refuse_connections_while_draining(is_stopping)
    if not uses_proxy:  # while a proxy drains, it still needs the workers
        _repeat_missed_drain_signal(is_stopping)
    return handle_request


def _refuse_connections_while_draining(is_stopping: Callable[[], bool]) -> None:
    """Close the listeners when uWSGI stops gracefully. It only stops accepting, so new clients would wait."""
    import signal
    import socket
    from contextlib import suppress

    import gevent

    from accord.gateway.http.slow_clients import listening_sockets

    def close_listeners() -> None:
        if not is_stopping():  # this worker is being replaced, and its successor needs them
            return
        for listener in listening_sockets():
            with listener, suppress(OSError):  # another worker was first
                listener.shutdown(socket.SHUT_RD)  # unlike close, this affects all processes

    # This must wait until uWSGI has started its event loop. Before that, it resets all signal handlers.
    gevent.spawn(gevent.signal_handler, signal.SIGHUP, close_listeners)


def _repeat_missed_drain_signal(is_stopping: Callable[[], bool]) -> None:
    """Stop this worker if a drain began while it was loading.

    uWSGI signals each worker once, and waits for it without a timeout. A worker ignores that signal
    until its event loop runs.
    """
    import signal

    import gevent

    def signal_if_stopping() -> None:
        if is_stopping():
            signal.raise_signal(signal.SIGHUP)

    gevent.spawn(signal_if_stopping)


def _announce(judicator: Judicator) -> None:
    """Make one call to the judicator at startup, and retry until it succeeds.

    After its first call, the RPC client contacts the judicators periodically. Without that, they
    would log a gateway that gets no requests as down.
    """
    from contextlib import suppress

    from accord.core.model.errors import AccordError
    from accord.system.clock import SystemClock

    while True:
        with suppress(AccordError):  # the health check reports an unreachable judicator
            judicator.registered_judicators()
            return
        SystemClock().sleep(_ANNOUNCE_RETRY_SECONDS)


def _patch_standard_library() -> None:
    from gevent import events, monkey

    # gevent would search all installed packages for plugins, twice for each module that it patches. That
    # takes a fifth of the gateway's start, and Accord has none.
    events.notify_and_call_entry_points = events.notify
    monkey.patch_all()


def _debug_application(settings: Settings) -> Any:
    from functools import partial

    from accord.entrypoints.gateway_apps import APPS
    from accord.gateway.debug import make_debug_app, record_call
    from accord.rpc.discovery import connect
    from accord.rpc.tracing import ObservedPool
    from accord.system.clock import SystemClock, SystemIds

    clock = SystemClock()
    observed = connect(settings, pool=partial(ObservedPool, clock, record_call))
    return make_debug_app(observed, settings, clock, SystemIds(), APPS)
