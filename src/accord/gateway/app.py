"""Builds the gateway's WSGI application. Connections are opened on first use, in the uWSGI worker."""

from __future__ import annotations

import importlib
import os
import threading
from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from pathlib import Path

from flask import Response, request
from flask_bootstrap import Bootstrap5
from flask_openapi3.models.info import Info
from flask_openapi3.models.server import Server
from flask_openapi3.openapi import OpenAPI
from jinja2 import StrictUndefined
from pydantic import ValidationError
from werkzeug.routing import PathConverter

from accord import __version__
from accord.config import Settings, config_error
from accord.core.model.errors import AccordError, NotFound
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.core.model.user import UserStorage
from accord.gateway import web
from accord.gateway.api import (
    batches,
    blobs,
    cases,
    cluster,
    dead_letters,
    environments,
    events,
    execute,
    files,
    languages,
    metrics,
    pools,
    tasks,
)
from accord.gateway.api.intake.schemas import request_schemas
from accord.gateway.api.intake.uploaded_cases import UploadedCases
from accord.gateway.api.intake.uploads import UPLOADED_CASES_KEY, parse_cases_json
from accord.gateway.extension import EXTENSIONS_KEY, GatewayExtension
from accord.gateway.http import auth, errors, middleware, parsing, status, urls
from accord.gateway.http.deliveries import DeliveryReporter
from accord.gateway.http.overview import fetch_overview
from accord.gateway.http.parsing import Environ, StartResponse
from accord.gateway.web import docs, repeated_forms, site
from accord.gateway.web.commands import site_url
from accord.ports.clock import Clock, IdGenerator
from accord.ports.judicator import Judicator
from accord.system.clock import map_with_timeout

WsgiApp = Callable[[Environ, StartResponse], Iterable[bytes]]


class PortRouter:
    """WSGI application that routes by the server port, which no request header can spoof.

    Args:
        site: serves every port except ``debug_port``.
        debug_port: the port of the debug service, which serves the API with diagnostics.
        make_debug_app: builds the debug service on its first request.
    """

    def __init__(
        self, site: WsgiApp, debug_port: int, make_debug_app: Callable[[], WsgiApp]
    ) -> None:
        self._site = site
        self._debug_port = str(debug_port)
        self._make_debug_app = make_debug_app
        self._lock = threading.Lock()
        self._debug_app: WsgiApp | None = None

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        if environ["SERVER_PORT"] != self._debug_port:
            return self._site(environ, start_response)
        with self._lock:
            debug_app = self._debug_app = self._debug_app or self._make_debug_app()
        return debug_app(environ, start_response)


_OVERVIEW_TTL_SECONDS = 1.0
"""How long the cluster overview is cached. This limits the load that the home page causes, however
many people have it open.
"""
_STORAGE_WARNING_TTL_SECONDS = 10.0
_STORAGE_WARNING_TIMEOUT_SECONDS = 0.5


class _AnyPathConverter(PathConverter):
    """Matches any file name that a program can create, including names with newlines."""

    regex = r"[^/][\s\S]*?"


class GatewayApp(OpenAPI):
    """The Flask application, with strict request parsing."""

    request_class = parsing.Request
    jinja_options = {"undefined": StrictUndefined}  # noqa: RUF012  # Flask declares it so

    def generate_spec_json(self) -> None:
        """Build the schemas on the first request for the OpenAPI document, to keep startup fast."""
        self.components_schemas = (
            request_schemas(self.extensions[EXTENSIONS_KEY]) | self.components_schemas
        )
        super().generate_spec_json()  # type: ignore[no-untyped-call]  # untyped library


def make_app(
    judicator: Judicator,
    settings: Settings,
    clock: Clock,
    ids: IdGenerator,
    extensions: Sequence[GatewayExtension] = (),
) -> GatewayApp:
    """Build the application that serves the API and the website on top of ``judicator``.

    Raises Invalid if the settings name a compatible API that no extension provides, or a path prefix that
    is also a route.
    """
    app = make_api(GatewayApp, judicator, settings, clock, ids, extensions)
    repeated_forms.install(app)
    app.register_blueprint(site.blueprint)
    app.register_blueprint(docs.blueprint)

    extensions = app.extensions[EXTENSIONS_KEY]
    for extension in extensions:
        # Under "web", so that the site's error handler applies.
        for page_blueprint in (*extension.pages, *extension.public_pages):
            name = f"{site.blueprint.name}.{page_blueprint.name}"
            app.register_blueprint(page_blueprint, name=name)
            if page_blueprint in extension.public_pages:
                app.config["PUBLIC_BLUEPRINTS"].add(name)

    compat_apis = {api.name: api for extension in extensions for api in extension.compat_apis}
    for name in settings.gateway.compat_apis:
        if name not in compat_apis:
            raise config_error(f"gateway.compat_apis: no installed app provides {name!r}.")
    for api in compat_apis.values():
        app.register_blueprint(api)

    app.config["BROWSER_APIS"] = {
        api.name for extension in extensions for api in extension.browser_apis
    }
    disabled = compat_apis.keys() - settings.gateway.compat_apis
    app.before_request(partial(_reject_disabled_api, disabled))
    app.register_blueprint(metrics.blueprint)

    if settings.gateway.external_url:
        app.config["EXTERNAL_URL"] = settings.gateway.external_url
        app.after_request(urls.make_redirect_relative)
    for extension in extensions:
        if extension.wrap_wsgi:
            app.wsgi_app = extension.wrap_wsgi(app.wsgi_app, app.extensions["accord"])  # type: ignore[method-assign]  # as Flask documents
    if prefix := settings.gateway.path_prefix:
        urls.mount_at(app, prefix)
        app.spec.servers = [Server(url=prefix)]
    return app


def _reject_disabled_api(disabled: Container[str]) -> None:
    if (name := (request.blueprint or "").partition(".")[0]) in disabled:
        raise NotFound(
            f"The compatible API {name} is not enabled. Start the server with 'accord up --compat', or "
            f"add {name} to the setting gateway.compat_apis."
        )


def make_api[T: GatewayApp](
    app_class: type[T],
    judicator: Judicator,
    settings: Settings,
    clock: Clock,
    ids: IdGenerator,
    extensions: Sequence[GatewayExtension] = (),
) -> T:
    """Build an ``app_class`` application that serves only the API."""
    extensions = [extension for extension in extensions if extension.is_enabled(settings)]
    app = _make_base_app(app_class, settings)

    shared_dir = Path(path) if (path := os.environ.get(middleware.METRICS_DIR_VARIABLE)) else None
    app.extensions["accord"] = auth.Services(
        judicator=judicator,
        settings=settings,
        clock=clock,
        ids=ids,
        lookup_token=auth.TokenCache(judicator.authenticate, clock),
        storage_near_limit=auth.TtlCache(
            partial(_find_storage_near_limit, judicator), clock, _STORAGE_WARNING_TTL_SECONDS
        ),
        overview=auth.TtlCache(lambda _: fetch_overview(judicator), clock, _OVERVIEW_TTL_SECONDS),
        problems=auth.TtlCache(
            lambda _: status.fetch_problems(judicator), clock, _OVERVIEW_TTL_SECONDS
        ),
        backlog=auth.TtlCache(lambda _: judicator.backlog(), clock, _OVERVIEW_TTL_SECONDS),
        acquire_request_slot=auth.make_request_limiter(settings.gateway, shared_dir),
        acquire_upload_slot=auth.make_upload_limiter(settings.gateway, shared_dir, clock),
        request_bodies=auth.make_body_budget(settings.gateway),
        response_bodies=auth.make_body_budget(settings.gateway),
        deliveries=DeliveryReporter(judicator, clock),
        task_policies=[extension.task_policy for extension in extensions if extension.task_policy],
    )
    app.extensions[EXTENSIONS_KEY] = extensions
    app.extensions[UPLOADED_CASES_KEY] = UploadedCases(parse_cases_json)

    middleware.install(app)
    errors.install(app)

    for module in (
        tasks,
        files,
        blobs,
        cases,
        events,
        batches,
        execute,
        cluster,
        dead_letters,
        environments,
        languages,
        pools,
    ):
        app.register_api(module.api)
    for extension in extensions:
        for api in extension.apis:
            app.register_api(api)

    app.wsgi_app = parsing.RequestMiddleware(  # type: ignore[method-assign]  # as Flask documents
        app.wsgi_app,
        uwsgi_chunk_reader(),
        settings.gateway.max_body_bytes,
        clock,
        {path for extension in extensions for path in extension.large_body_paths},
        [pattern for extension in extensions for pattern in extension.upload_path_patterns],
    )
    return app


def _find_storage_near_limit(judicator: Judicator, user: str) -> UserStorage | None:
    """Return the storage of a user who is near the quota, or None.

    An error or a timeout also gives None, because a warning must never fail or stall a request.
    """
    try:
        (storage,) = map_with_timeout(judicator.storage, [user], _STORAGE_WARNING_TIMEOUT_SECONDS)
    except AccordError:
        return None
    return storage.users[0] if storage and storage.users[0].is_near_limit else None


def _make_base_app[T: GatewayApp](app_class: type[T], settings: Settings) -> T:
    web_dir = Path(web.__file__).parent
    app = app_class(
        __name__,
        info=Info(title="Accord", version=__version__),
        security_schemes={"token": {"type": "http", "scheme": "bearer"}},
        doc_prefix="/api",
        validation_error_model=errors.ErrorDocument,
        validation_error_callback=_raise_validation_error,
        template_folder=str(web_dir / "templates"),
        static_folder=str(web_dir / "static"),
    )

    app.config.update(
        MAX_CONTENT_LENGTH=settings.gateway.max_body_bytes,
        MAX_FORM_MEMORY_SIZE=parsing.MAX_DOCUMENT_BYTES,
        BOOTSTRAP_SERVE_LOCAL=True,
        EXTERNAL_URL="",  # for templates; the debug service is not published
        PUBLIC_BLUEPRINTS=set(),
        BROWSER_APIS=set(),
        SEND_FILE_MAX_AGE_DEFAULT=300,
        OPENAPI_HTML_STRING=web.API_HOME_TEMPLATE,
        SWAGGER_HTML_STRING=web.API_BROWSER_TEMPLATE,
    )

    app.url_map.converters["path"] = _AnyPathConverter
    app.url_map.merge_slashes = False  # an id with slashes gets 404, not a redirect

    Bootstrap5(app)
    warning = WEAK_ISOLATION_NOTICES["none"] if settings.allows_no_sandbox else ""
    app.jinja_env.globals["sandbox_warning"] = warning
    # The debug service shows /api/ without the website's blueprint.
    app.jinja_env.globals["viewer"] = None
    app.jinja_env.globals["site_url"] = site_url
    return app


def uwsgi_chunk_reader() -> Callable[[], bytes] | None:
    """Return uWSGI's function that reads a chunked body, or None outside of uWSGI."""
    try:
        read: Callable[[], bytes] = importlib.import_module("uwsgi").chunked_read
    except (ImportError, AttributeError):
        return None
    return read


def _raise_validation_error(error: ValidationError) -> Response:
    """Pass flask-openapi3's validation errors on to our own error handlers."""
    raise error
