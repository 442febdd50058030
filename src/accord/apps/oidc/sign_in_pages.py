"""The pages that send a browser to the OpenID Connect provider, and receive it back."""

from __future__ import annotations

from urllib.parse import quote, unquote

from flask import Blueprint, redirect, render_template, request
from werkzeug.wrappers import Response

from accord.apps.oidc.client import oidc_client
from accord.apps.oidc.interface import derive
from accord.core.model.errors import AccordError, Forbidden, Unavailable
from accord.core.model.user import hash_token
from accord.gateway.http.auth import current_services
from accord.gateway.web.site import enter_site, safe_redirect_target

_SIGN_IN_TTL_SECONDS = 1800
_MAX_NEXT_CHARS = 3000
"""The maximum percent-encoded length of the URL to return to after signing in. Browsers drop a
cookie of over 4,096 bytes, and the sign-in would fail.
"""

blueprint = Blueprint("oidc", __name__, url_prefix="/oidc", template_folder="templates")


@blueprint.errorhandler(Forbidden)
@blueprint.errorhandler(Unavailable)
def _show_error(error: AccordError) -> tuple[str, int]:
    page = render_template("sign_in.html", next=safe_redirect_target(None), error=error.message)
    return page, 403 if isinstance(error, Forbidden) else 503


@blueprint.get("/start")
def start() -> Response:
    """Send the browser to the provider. A cookie binds the sign-in to this browser."""
    _, secret = current_services().ids.new_token()
    next_url = quote(safe_redirect_target(request.args.get("next")))
    if len(next_url) > _MAX_NEXT_CHARS:
        next_url = ""
    response = redirect(oidc_client().begin_sign_in(secret, _redirect_uri()), 303)
    response.set_cookie(
        _cookie_name(derive("state", secret)),
        f"{secret}:{next_url}",
        max_age=_SIGN_IN_TTL_SECONDS,
        httponly=True,
        samesite="Lax",
        secure=True,
    )
    return response


@blueprint.get("/callback")
def callback() -> Response:
    """Finish the sign-in that this browser began."""
    state = request.args.get("state", "")
    secret, _, next_url = request.cookies.get(_cookie_name(state), "").partition(":")
    if not secret or derive("state", secret) != state:
        raise Forbidden("This sign-in has expired, or began in another browser. Start again.")
    if not (code := request.args.get("code")):
        reason = request.args.get("error", "no reason given")[:100]
        raise Forbidden(f"The provider did not sign you in ({reason}). Start again.")
    _, login_secret = current_services().ids.new_token()
    oidc_client().finish_sign_in(secret, _redirect_uri(), code, hash_token(login_secret))
    response = enter_site(login_secret, unquote(next_url))
    response.delete_cookie(_cookie_name(state), secure=True)
    return response


def _cookie_name(state: str) -> str:
    """Return the name of the cookie for this ``state``.

    Each tab's sign-in has its own cookie. The prefix keeps sibling domains from setting it.
    """
    return f"__Host-accord_oidc_{state[:16]}"


def _redirect_uri() -> str:
    return f"{current_services().settings.gateway.external_url.rstrip('/')}/oidc/callback"
