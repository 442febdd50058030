"""The gateway's WSGI application, put together. Connections are made on first use, in uWSGI's worker."""

from __future__ import annotations

import importlib
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

from flask import Response
from flask_bootstrap import Bootstrap5
from flask_openapi3.models.info import Info
from flask_openapi3.openapi import OpenAPI
from jinja2 import StrictUndefined
from pydantic import ValidationError
from werkzeug.routing import PathConverter

from accord import __version__
from accord.config import Settings, misconfigured
from accord.core.model.errors import AccordError
from accord.gateway import web
from accord.gateway.api import (
    batches,
    blobs,
    cases,
    certificates,
    cluster,
    dead_letters,
    environments,
    events,
    execute,
    files,
    metrics,
    tasks,
)
from accord.gateway.api.intake.schemas import schemas
from accord.gateway.extension import EXTENSIONS_KEY, GatewayExtension
from accord.gateway.http import auth, errors, middleware, parsing
from accord.gateway.http.overview import glance
from accord.gateway.http.parsing import Environ, StartResponse
from accord.gateway.web import site
from accord.ports.clock import Clock, Ids
from accord.ports.judicator import Judicator

Application = Callable[[Environ, StartResponse], Iterable[bytes]]


class PortRouter:
    """WSGI: answers each request by the port that it came to, which no header can change.

    Args:
        site: answers on every port but the one below.
        port: that of the debug service.
        make: makes the debug service when it is first asked.
    """

    def __init__(self, site: Application, port: int, make: Callable[[], Application]) -> None:
        self._site = site
        self._port = str(port)
        self._make = make
        self._lock = threading.Lock()
        self._debug: Application | None = None

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        if environ["SERVER_PORT"] != self._port:
            return self._site(environ, start_response)
        with self._lock:
            debug = self._debug = self._debug or self._make()
        return debug(environ, start_response)


_GLANCE_KEPT = 1.0
"""Seconds for which the first page shows the same, however many people look."""
_WARNING_KEPT = 10.0
"""Seconds for which a user's warning is cached."""


class _AnyPath(PathConverter):
    """A path with whatever a program may name a file by, line ends included."""

    regex = r"[^/][\s\S]*?"


class GatewayApp(OpenAPI):
    """The application: a Flask one whose requests are read strictly."""

    request_class = parsing.Request
    jinja_options = {"undefined": StrictUndefined}  # noqa: RUF012  # Flask declares it so

    def generate_spec_json(self) -> None:
        """Make the schemas when the API's document is first asked for, so that no start waits for them."""
        self.components_schemas = schemas(self.extensions[EXTENSIONS_KEY]) | self.components_schemas
        super().generate_spec_json()  # type: ignore[no-untyped-call]  # the library's


T = TypeVar("T", bound=GatewayApp)


def make_app(
    judicator: Judicator,
    settings: Settings,
    clock: Clock,
    ids: Ids,
    extensions: Sequence[GatewayExtension] = (),
) -> GatewayApp:
    """Return the application that speaks for ``judicator``: the API and the website. Raises Invalid if
    the settings name a compatible API that no extension provides.
    """
    app = make_api(GatewayApp, judicator, settings, clock, ids, extensions)
    app.register_blueprint(site.blueprint)
    for extension in extensions:
        for pages in extension.pages:  # under "web", so that the site's error handler applies
            app.register_blueprint(pages, name=f"{site.blueprint.name}.{pages.name}")
    compat_apis = {api.name: api for extension in extensions for api in extension.compat_apis}
    for name in settings.gateway.doors:
        if name not in compat_apis:
            raise misconfigured(f"gateway.doors: no installed app provides {name!r}.")
        app.register_blueprint(compat_apis[name])
    app.register_blueprint(metrics.blueprint)
    return app


def make_api(
    kind: type[T],
    judicator: Judicator,
    settings: Settings,
    clock: Clock,
    ids: Ids,
    extensions: Sequence[GatewayExtension] = (),
) -> T:
    """Return the API alone, as an application of that kind."""
    app = _bare(kind, settings)
    app.extensions["accord"] = auth.Services(
        judicator=judicator,
        settings=settings,
        clock=clock,
        ids=ids,
        token_of=auth.TokenCache(judicator.authenticate, clock),
        warning_of=auth.Cache(partial(_warning, judicator), clock, _WARNING_KEPT),
        glance=auth.Cache(lambda _: glance(judicator), clock, _GLANCE_KEPT),
        backlog=auth.Cache(lambda _: judicator.backlog(), clock, _GLANCE_KEPT),
        hold=auth.holder(settings.gateway),
        large=auth.turns(),
        task_policies=[one.task_policy for one in extensions if one.task_policy],
    )
    app.extensions[EXTENSIONS_KEY] = extensions
    middleware.install(app)
    errors.install(app)
    for module in (
        tasks,
        files,
        blobs,
        cases,
        certificates,
        events,
        batches,
        execute,
        cluster,
        dead_letters,
        environments,
    ):
        app.register_api(module.api)
    for extension in extensions:
        for api in extension.apis:
            app.register_api(api)
    app.wsgi_app = parsing.RequestMiddleware(  # type: ignore[method-assign]  # Flask's own way
        app.wsgi_app, chunk_reader(), settings.gateway.largest_body, clock
    )
    return app


def _warning(judicator: Judicator, user: str) -> str:
    """Return ``UserStorage.warning``. No request fails because of it."""
    try:
        return judicator.storage(user).users[0].warning
    except AccordError:
        return ""


def _bare(kind: type[T], settings: Settings) -> T:
    folder = Path(web.__file__).parent
    app = kind(
        __name__,
        info=Info(title="Accord", version=__version__),
        security_schemes={"token": {"type": "http", "scheme": "bearer"}},
        doc_prefix="/api",
        validation_error_model=errors.ErrorDocument,
        validation_error_callback=_refuse,
        template_folder=str(folder / "templates"),
        static_folder=str(folder / "static"),
    )
    app.config.update(
        MAX_CONTENT_LENGTH=settings.gateway.largest_body,
        MAX_FORM_MEMORY_SIZE=parsing.LARGEST_DOCUMENT,
        BOOTSTRAP_SERVE_LOCAL=True,
        SEND_FILE_MAX_AGE_DEFAULT=300,
        OPENAPI_HTML_STRING=web.API_HOME,
        SWAGGER_HTML_STRING=web.API_BROWSER,
    )
    app.url_map.converters["path"] = _AnyPath
    app.url_map.merge_slashes = False  # an id of dots and slashes is unknown, not elsewhere
    Bootstrap5(app)
    app.jinja_env.globals["viewer"] = None  # the debug service shows /api/ without the website
    return app


def chunk_reader() -> Callable[[], bytes] | None:
    """Return uWSGI's function that reads a chunked body, or None outside of uWSGI."""
    try:
        read: Callable[[], bytes] = importlib.import_module("uwsgi").chunked_read
    except (ImportError, AttributeError):
        return None
    return read


def _refuse(error: ValidationError) -> Response:
    raise error
