"""Serves the requests that go to one sandbox. They never reach the website's application.

They name the sandbox by ``Host: PORT-ID.DOMAIN`` or by two headers, and carry its token instead of a user's.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import hmac
import re
import tempfile
import threading
from collections.abc import Iterable
from functools import partial

from flask import Flask, Response, g, request
from msgspec.structs import replace
from werkzeug.exceptions import HTTPException, Unauthorized

from accord.apps.workspaces import services as workspaces
from accord.apps.workspaces.e2b import code, envd, ports
from accord.apps.workspaces.e2b.common import (
    CODE_PORT,
    ENVD_PORT,
    UPLOAD_PATH,
    UPLOADS_NAME,
    error_response,
)
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.session import Session
from accord.core.model.errors import AccordError, NotDone, NotFound
from accord.core.model.ids import UserName
from accord.disk import while_room
from accord.gateway.api.intake.contents import PendingBlobs, ThreadSharing
from accord.gateway.api.responses import plain_json_response
from accord.gateway.app import WsgiApp, uwsgi_chunk_reader
from accord.gateway.http.auth import Services, needs_tokens
from accord.gateway.http.fairness import run_in_thread, yield_to_others
from accord.gateway.http.parsing import Environ, RequestMiddleware, StartResponse

_TARGET_KEY = "accord.sandbox"
"""In the WSGI environ: the sandbox's ID, its port, and whether the host name gave them."""
_MAX_UPLOAD_BYTES = 2 << 30
_search_lock = threading.Lock()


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
    domain = services.settings.workspaces.domain.lower()
    host_pattern = re.compile(rf"(\d{{1,5}})-([^.]*)\.{re.escape(domain)}\.?(:\d+)?")

    def route(environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        path, match = (
            environ.get("PATH_INFO", ""),
            domain and host_pattern.fullmatch(environ.get("HTTP_HOST", "").lower()),
        )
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
            if needs_tokens(services.settings.gateway) and "HTTP_X_API_KEY" in environ:
                environ["HTTP_X_AUTH_TOKEN"] = environ["HTTP_X_API_KEY"]
            return website(environ, start_response)
        return sandboxes(environ, start_response)

    return route


def _make_app(services: Services) -> Flask:
    app = Flask(__name__, static_folder=None)
    app.config.update(MAX_CONTENT_LENGTH=_MAX_UPLOAD_BYTES, MAX_FORM_PARTS=10_000)
    app.before_request(partial(_open_session, services))
    app.teardown_request(lambda _: g.pop("stream", contextlib.ExitStack()).close())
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
    if request.path.startswith(("/process.", "/filesystem.")):
        return plain_json_response(envd.describe_connect_error(status, message), status)
    return error_response(status, message)


def _open_session(services: Services) -> Response | None:
    """Authenticate the request. Return the response if it is for a port of the workspace's own."""
    g.services, (sandbox_id, port_text, has_own_origin) = services, request.environ[_TARGET_KEY]
    if not sandbox_id and request.endpoint == "upload":
        return None
    workspace = workspaces.fetch_workspace(services, sandbox_id or _find_signer(services))
    port = int(port_text) if re.fullmatch(r"[0-9]{1,5}", port_text) else 0
    is_api = port in (ENVD_PORT, CODE_PORT)
    if (is_api and request.endpoint != "health") or (not is_api and workspace.has_private_ports):
        _authenticate(workspace, is_api=is_api)
    is_paused = workspace.is_paused(services.clock.now())
    if is_paused and (
        not workspace.resumes_on_request or (is_api and request.endpoint == "health")
    ):
        raise NotDone
    g.session, g.stream = Session(services, workspace), contextlib.ExitStack()
    # Anyone can call a public port, so such requests must not use up the owner's.
    g.stream.enter_context(
        workspaces.hold_stream(workspace.user if is_api else UserName(f"{workspace.user} ports"))
    )
    if not is_api:
        return ports.forward(g.session, min(port, 0xFFFF), has_own_origin=has_own_origin)
    if request.endpoint in (None, "upload"):
        return error_response(
            501, f"Accord does not support this call of E2B's API: {request.path[:100]}"
        )
    return None


def _is_same(given: str, wanted: str) -> bool:
    return hmac.compare_digest(given.encode("utf-8", "replace"), wanted.encode())


def _authenticate(workspace: Workspace, *, is_api: bool) -> None:
    """Raises Unauthorized."""
    get = request.headers.get
    if is_api and _is_same(get("X-Access-Token", ""), workspace.secret):
        return
    # Clients send only the ports' token to list, start and end code contexts.
    takes_port_token = not is_api or request.path.startswith("/contexts")
    if takes_port_token and _is_same(get("E2B-Traffic-Access-Token", ""), workspace.port_token):
        return
    if not (is_api and request.path == "/files" and _is_signed_by(workspace)):
        raise Unauthorized("The sandbox's access token is missing or wrong.")
    if request.args.get("signature_expiration", float("inf"), type=int) < g.services.clock.now():
        raise Unauthorized("signature is already expired")


def _is_signed_by(workspace: Workspace) -> bool:
    """Check the address of a file, as E2B's ``get_signature`` signs it."""
    get, operation = request.args.get, "write" if request.method == "POST" else "read"
    parts = [get("path", ""), operation, get("username", ""), workspace.secret]
    parts += request.args.getlist("signature_expiration")[:1]
    digest = hashlib.sha256(":".join(parts).encode("utf-8", "replace")).digest()
    return _is_same(
        get("signature", "").replace(" ", "+"),
        "v1_" + base64.b64encode(digest).decode().rstrip("="),
    )


def _find_signer(services: Services) -> str:
    """Without a wildcard name, a signed address names no sandbox.

    Anyone can ask, so one searches at a time.
    """
    if "signature" in request.args:
        with _search_lock:
            found = services.judicator.channel.call(WorkspaceCalls.list_all_workspaces).items
        for workspace in filter(_is_signed_by, found):
            return workspace.id
    raise Unauthorized("The address has no valid signature, and the request names no sandbox.")


def _store_upload(user: str, upload_id: str, secret: str) -> Response:
    """Store an archive for a build, at the address that ``control.offer_upload`` has made."""
    services: Services = g.services
    offers = workspaces.list_snapshots(services, UserName(user), UPLOADS_NAME)
    offer = next((o for o in offers if o.id == upload_id and _is_same(secret, o.tags[0])), None)
    if offer is None:
        raise NotFound("This address for an upload is not valid any more.")
    sharing = ThreadSharing(yield_to_others, run_in_thread)
    blobs = PendingBlobs(services.judicator, services.ids, offer.user, sharing, admin=False)
    with workspaces.hold_stream(offer.user), tempfile.TemporaryFile() as file:
        file.writelines(while_room(file.fileno(), iter(partial(request.stream.read, 1 << 20), b"")))
        file.seek(0)
        blobs.send_contents([archive := blobs.enqueue(file)])
    services.judicator.channel.call(
        WorkspaceCalls.put_snapshot, replace(offer, setup=Setup(layers=(archive,)))
    )
    return Response(status=200)
