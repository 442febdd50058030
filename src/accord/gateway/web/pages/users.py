"""The administrator's page of users: their roles, tokens and quotas. A gateway cannot make their tokens."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.core.model.errors import Invalid
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import AUDITOR, Role, User
from accord.gateway.http.auth import caller, gateway
from accord.gateway.web.pages import forms

_SHOWN = 100
"""Users on the page. The others are found by their names."""
_GIB = 1 << 30

blueprint = Blueprint("users", __name__, url_prefix="/users")


@blueprint.before_request
def _admit() -> None:
    caller().need(Role.ADMIN)


@blueprint.get("")
def index(error: str = "") -> str:
    """Show the users who have or had a token, or have stored something."""
    judicator, text = gateway().judicator, request.args.get("text", "")
    accounts = judicator.accounts(text, _SHOWN)
    stored = {one.user: one for one in judicator.storage("").users}
    users = {one.name: one for one in accounts.users}
    if not accounts.more:
        users = {name: User(name=name) for name in stored if text.lower() in name.lower()} | users
    return render_template(
        "users.html",
        users=[users[name] for name in sorted(users) if name != AUDITOR],
        accounts=accounts,
        stored=stored,
        text=text,
        error=error,
    )


@blueprint.post("/<name>")
def change(name: str) -> Response | tuple[str, int]:
    """Set the weight of a user, and how much they can store."""
    size = request.form.get("storage")
    try:
        weight = forms.number(request.form.get("weight") or "1", "weight")
        storage = round(forms.number(size, "storage") * _GIB) if size else None
        user = User(name=UserName(name), weight=weight, storage=storage)
        user.check()  # a huge number could not be sent
        gateway().judicator.set_quotas(user)
    except Invalid as wrong:
        return index(wrong.message), 422
    return _back("saved")


@blueprint.post("/tokens/<token_id>/revoke")
def revoke(token_id: str) -> Response:
    """End a token."""
    gateway().judicator.revoke_token(TokenId(token_id))
    return _back("revoked")


def _back(done: str) -> Response:
    return redirect(url_for(".index", text=request.args.get("text") or None, done=done), 303)
