"""The pages on which users create and revoke their own tokens, and approve ``accord user login``."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.oidc.client import oidc_client
from accord.apps.oidc.interface import (
    DEFAULT_TOKEN_DAYS,
    LINK_PART_DIGITS,
    MAX_NOTE_CHARS,
    MAX_TOKEN_DAYS,
    join_token_hash,
)
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import TokenId
from accord.core.model.user import hash_token
from accord.gateway.http.auth import current_caller, current_services, request_secret
from accord.gateway.web.pages import forms

blueprint = Blueprint("tokens", __name__, url_prefix="/tokens", template_folder="templates")


@blueprint.get("")
def index(secret: str = "", error: str = "") -> str:
    """List the caller's tokens. ``secret`` is that of a token which was just created."""
    return render_template(
        "own_tokens.html",
        tokens=oidc_client().list_own_tokens(_login_hash()).tokens,
        secret=secret,
        error=error,
        days=DEFAULT_TOKEN_DAYS,
        max_days=MAX_TOKEN_DAYS,
        max_note_chars=MAX_NOTE_CHARS,
    )


@blueprint.post("")
def create() -> str | tuple[str, int]:
    """Create a token and show its secret, once."""
    _, secret = current_services().ids.new_token()
    try:
        days = forms.parse_integer(request.form.get("days", ""), "days")
        days = max(0, min(days, MAX_TOKEN_DAYS + 1))  # a huge number could not be serialized
        note = request.form.get("note", "").strip()
        oidc_client().create_own_token(_login_hash(), hash_token(secret), note, days)
    except Invalid as error:
        return index(error=error.message), 422
    return index(secret)


@blueprint.post("/<token_id>/revoke")
def revoke(token_id: str) -> Response:
    """Revoke one of the caller's tokens."""
    if all(token.id != token_id for token in oidc_client().list_own_tokens(_login_hash()).tokens):
        raise NotFound("You have no such token. It may have been revoked already.")
    current_services().judicator.revoke_token(TokenId(token_id))
    return redirect(url_for(".index"), 303)


@blueprint.route("/approve/<link_part>", methods=["GET", "POST"])
def approve(link_part: str) -> str | tuple[str, int]:
    """Turn the secret that ``accord user login`` has generated into a valid token.

    The browser sees only the secret's hash: one part is in the link, and the other is a code that
    the command prints.

    The user must type the code, so that a link from somebody else is not approved with one click.
    """
    login_hash = _login_hash()
    if len(link_part) != LINK_PART_DIGITS:
        raise Invalid(
            "This link is incomplete, or comes from an older version. Upgrade accord, "
            "and run 'accord user login' again."
        )
    state = {"days": DEFAULT_TOKEN_DAYS, "error": "", "is_approved": False}
    if request.method != "POST":
        return render_template("approve_login.html", **state)
    if (token_hash := join_token_hash(link_part, request.form.get("code", ""))) is None:
        state["error"] = "This is not the code that your terminal shows. Type it again."
        return render_template("approve_login.html", **state), 422
    oidc_client().create_own_token(login_hash, token_hash, "accord user login", DEFAULT_TOKEN_DAYS)
    return render_template("approve_login.html", **state | {"is_approved": True})


def _login_hash() -> str:
    current_caller()
    return hash_token(request_secret() or "")
