"""Serves E2B's requests for the processes, files and ports of one sandbox. They never reach the
website's application.

They name the sandbox by ``Host: PORT-ID.DOMAIN`` or by two headers, and carry its token instead of a user's.

Such a sandbox token belongs to a grant, which works only while the user's token that requested it does.
"""

from __future__ import annotations

import contextlib
import math
import re
import threading
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from typing import Any

import msgspec
from flask import Flask, Request, Response, g, request
from msgspec.structs import replace
from werkzeug.exceptions import HTTPException, Unauthorized

from accord.apps.workspaces.gateway import access
from accord.apps.workspaces.gateway import services as workspaces
from accord.apps.workspaces.gateway.call_queue import QueuedChannel
from accord.apps.workspaces.gateway.e2b import code, envd, ports
from accord.apps.workspaces.gateway.e2b.common import (
    CODE_PORT,
    ENVD_PORT,
    UPLOAD_PATH,
    UPLOADS_NAME,
    error_response,
    hold_until_request_ends,
    read_body,
    release_request,
)
from accord.apps.workspaces.gateway.session import Session
from accord.apps.workspaces.gateway.waiting_client import WaitingClient
from accord.apps.workspaces.grants import Grant, SignedAddress, is_same_secret
from accord.apps.workspaces.interface import GrantCalls, WorkspaceCalls
from accord.apps.workspaces.model import Setup
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.core.model.errors import AccordError, NotDone, NotFound, Unauthenticated, Unavailable
from accord.core.model.ids import UserName
from accord.gateway.api.blobs import BlobUpload
from accord.gateway.app import WsgiApp, uwsgi_chunk_reader
from accord.gateway.http.auth import IS_OTHER_ACCOUNT_KEY, Services
from accord.gateway.http.fairness import refuse_if_overloaded
from accord.gateway.http.middleware import disable_proxy_buffering
from accord.gateway.http.parsing import Environ, RequestMiddleware, StartResponse
from accord.gateway.http.slow_clients import LIFT_AUTH_TIMEOUT_KEY, MARK_AUTHENTICATED_KEY

_TARGET_KEY = "accord.sandbox"
"""The WSGI environ key of the sandbox's ID, its port, and whether the host name gave them."""
_MAX_UPLOAD_BYTES = 2 << 30
_MAX_PATH_CHARS = 4096
_REQUEST_TIMEOUT_SECONDS = 60.0
"""The default of E2B's ``request_timeout``, which limits the wait for a start. Clients do not send it."""
_search_lock = threading.Lock()
"""Allows one search at a time for the sandbox that signed a URL, since anyone can trigger such a search."""


class _AllPaths:
    def __contains__(self, _path: object) -> bool:
        return True


def wrap(website: WsgiApp, services: Services) -> WsgiApp:
    """Return an application that takes the requests for sandboxes away from the website."""
    if "e2b" not in services.settings.gateway.compat_apis:
        return website
    sandboxes = RequestMiddleware(
        _make_app(services), uwsgi_chunk_reader(), _MAX_UPLOAD_BYTES, services.clock, _AllPaths()
    )
    domain = WorkspaceSettings.of(services.settings).domain.lower()
    host_pattern = re.compile(rf"(\d{{1,5}})-([^.]*)\.{re.escape(domain)}\.?(:\d+)?")

    def route(environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        match = domain and host_pattern.fullmatch(environ.get("HTTP_HOST", "").lower())
        if match:
            environ[_TARGET_KEY] = match[2], match[1], True
        elif sandbox_id := environ.get("HTTP_E2B_SANDBOX_ID"):
            environ[_TARGET_KEY] = (
                sandbox_id,
                environ.get("HTTP_E2B_SANDBOX_PORT", str(ENVD_PORT)),
                False,
            )
        elif path == "/files" or path.startswith(UPLOAD_PATH):
            environ[_TARGET_KEY] = "", str(ENVD_PORT), False
        else:
            # Clients always send some key, so it counts only from those who need a token.
            needs_token = services.settings.gateway.needs_tokens or environ.get(
                IS_OTHER_ACCOUNT_KEY
            )
            if needs_token and "HTTP_X_API_KEY" in environ:
                environ["HTTP_X_AUTH_TOKEN"] = environ["HTTP_X_API_KEY"]
            return website(environ, start_response)
        return sandboxes(environ, start_response)

    return route


class _SandboxRequest(Request):
    """A request whose body, if a view reads it whole, is limited and counts against the user's memory."""

    @cached_property
    def _body(self) -> bytes:
        return read_body()

    def get_data(self, *_args: Any, **options: Any) -> Any:
        return self._body.decode(errors="replace") if options.get("as_text") else self._body


def _make_app(services: Services) -> Flask:
    app = Flask(__name__, static_folder=None)
    app.request_class = _SandboxRequest
    app.config.update(MAX_CONTENT_LENGTH=_MAX_UPLOAD_BYTES)
    app.before_request(partial(_open_session, services))
    app.after_request(disable_proxy_buffering)
    app.teardown_request(release_request)
    for error_type in (AccordError, HTTPException):
        app.register_error_handler(error_type, _handle_error)
    app.register_blueprint(envd.blueprint)
    app.register_blueprint(code.blueprint)
    app.add_url_rule("/health", "health", lambda: Response(status=204))
    app.add_url_rule(
        f"{UPLOAD_PATH}<user>/<upload_id>/<secret>", "upload", _store_upload, methods=["PUT"]
    )
    return app


def _handle_error(error: AccordError | HTTPException) -> Response:
    status, message = envd.describe_sandbox_error(error)
    response = error_response(status, message)
    if request.path.startswith(("/process.", "/filesystem.")):
        response.set_data(msgspec.json.encode(envd.describe_connect_error(status, message)))
    return response


def _open_session(services: Services) -> Response | None:
    """Authenticate the request.

    If it is for a program's port and not E2B's API, return that port's response.
    """
    g.services = services
    refuse_if_overloaded()
    # No body is read before the authentication, so only a slow judicator can delay that.
    request.environ.get(LIFT_AUTH_TIMEOUT_KEY, lambda: None)()

    sandbox_id, port_text, has_own_origin = request.environ[_TARGET_KEY]
    if not sandbox_id and request.endpoint == "upload":
        return None

    port = int(port_text) if re.fullmatch(r"[0-9]{1,5}", port_text) else 0
    is_api = port in (ENVD_PORT, CODE_PORT)
    if is_api:
        timeout = envd.read_timeout() or math.inf
        client = WaitingClient(services.clock, timeout, _REQUEST_TIMEOUT_SECONDS)
    else:
        client = WaitingClient(services.clock)

    sandbox_id = sandbox_id or _find_signer(services)
    workspace = client.look_up(partial(workspaces.fetch_workspace, services, sandbox_id))
    is_health_check = is_api and request.endpoint == "health"
    is_paused = workspace.is_paused(services.clock.now())
    if is_health_check and (is_paused or workspace.is_lost):
        raise NotDone
    if is_paused and not (workspace.resumes_on_request or workspace.is_lost):
        raise NotDone
    g.session = session = Session(services, workspace)
    session.client = client
    if is_health_check:
        return None

    channel = QueuedChannel(services, workspace.id)
    grants = client.look_up(partial(channel.call, GrantCalls.list_grants, workspace.id)).items
    presented = [grant for grant in grants if _is_presented(grant, is_api=is_api)]
    is_visitor = not presented and not is_api and not workspace.has_private_ports
    # A public port stays open only while at least one of the sandbox's grants is still valid.
    sources = [grant.source for grant in (grants if is_visitor else presented)]
    client.look_up(partial(_check_access, services, sources))
    g.check_access = partial(_recheck_access, services, sources)

    if is_visitor:
        session.payer = UserName(f"visitors of {workspace.user}")
    elif any(
        is_same_secret(request.headers.get("X-Access-Token", ""), grant.secret)
        for grant in presented
    ):
        request.environ.get(MARK_AUTHENTICATED_KEY, lambda _user: None)(workspace.user)
    hold_until_request_ends(workspaces.hold_session(session))
    if not is_api:
        return ports.forward(
            session, min(port, 0xFFFF), grants, has_own_origin=has_own_origin, is_visitor=is_visitor
        )
    if request.endpoint in (None, "upload"):
        return error_response(
            501, f"Accord does not support this call of E2B's API: {request.path[:100]}"
        )
    return None


def _check_access(services: Services, sources: Sequence[str]) -> None:
    """Raise Unauthenticated unless one of these tokens, given by its SHA-256, may still use workspaces."""
    if not any(access.has_permission(services, source) for source in sources):
        raise Unauthenticated(
            "The sandbox's access token is missing or wrong, or the token that obtained it is not valid "
            "any more. Connect to the sandbox again."
        )


def _recheck_access(services: Services, sources: Sequence[str]) -> None:
    """End an open stream whose token has become invalid. A judicator's outage does not end it."""
    with contextlib.suppress(Unavailable):
        _check_access(services, sources)


def _is_presented(grant: Grant, *, is_api: bool) -> bool:
    """Return whether the request has the grant's credential. Raises Unauthorized if that has expired."""
    if is_api and is_same_secret(request.headers.get("X-Access-Token", ""), grant.secret):
        return True
    # Clients send only the ports' token to list, start and end code contexts.
    if not is_api or request.path.startswith("/contexts"):
        return is_same_secret(request.headers.get("E2B-Traffic-Access-Token", ""), grant.port_token)
    address = _parse_signed_address()
    if address is None or not address.is_signed_by(grant):
        return False
    if request.args.get("signature_expiration", float("inf"), type=int) < g.services.clock.now():
        raise Unauthorized("signature is already expired")
    return True


def _parse_signed_address() -> SignedAddress | None:
    """Return what E2B's ``get_signature`` would have signed, or None if the request has no valid form.

    The signed text joins its fields with colons. It is unambiguous only if just the path can contain one.
    """
    query = request.args
    path = query.get("path", "")
    user = query.get("username", "")
    expiry = query.get("signature_expiration")
    signature = query.get("signature", "").replace(" ", "+")

    if request.path != "/files" or not signature.startswith("v1_"):
        return None
    if ":" in user or len(path) + len(user) > _MAX_PATH_CHARS:
        return None
    if expiry is not None and not re.fullmatch(r"-?[0-9]{1,20}", expiry):
        return None
    # The Authorization header would select a user that the signature does not cover.
    if request.authorization is not None and not user:
        return None

    operation = "write" if request.method == "POST" else "read"
    return SignedAddress(
        prefix=f"{path}:{operation}:{user}:",
        suffix="" if expiry is None else f":{expiry}",
        signature=signature.removeprefix("v1_"),
    )


def _find_signer(services: Services) -> str:
    """Return the ID of the sandbox whose token signed the request's URL. Raises Unauthorized.

    Without a wildcard domain, the URL does not name its sandbox.
    """
    if (address := _parse_signed_address()) is not None:
        with _search_lock:
            if sandbox_id := services.judicator.channel.call(GrantCalls.find_signer, address):
                return sandbox_id
    raise Unauthorized("The address has no valid signature, and the request names no sandbox.")


def _store_upload(user: str, upload_id: str, secret: str) -> Response:
    """Store an archive for a build. The secret in the URL authorizes the upload."""
    services: Services = g.services
    offer = workspaces.find_snapshot(services, UserName(user), UPLOADS_NAME, upload_id)
    if (
        offer is None
        or offer.is_expired(services.clock.now())
        or not is_same_secret(secret, offer.tags[0])
    ):
        raise NotFound("This address for an upload is not valid any more.")
    check_access = partial(_check_access, services, offer.tags[1:])
    check_access()
    upload = BlobUpload(services.judicator, offer.user, None, services.ids.random_string())
    with workspaces.hold_stream(offer.user), services.acquire_upload_slot(offer.user):
        upload.write(partial(request.stream.read, 64 << 10), 0, check_access)
        setup = Setup(layers=(upload.commit(),))
    services.judicator.channel.call(WorkspaceCalls.put_snapshot, replace(offer, setup=setup))
    return Response(status=200)
