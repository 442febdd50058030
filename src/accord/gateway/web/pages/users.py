"""The admin page for users' roles, tokens and quotas. A gateway cannot create tokens."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.core.model.errors import Invalid
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import AUDIT_USER, Role, User
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.web.pages import forms

_MAX_USERS_SHOWN = 100
"""The most users that the page lists. The rest can be found by searching."""
_GIB = 1 << 30

blueprint = Blueprint("users", __name__, url_prefix="/users")


@blueprint.before_request
def _require_admin() -> None:
    current_caller().require_role(Role.ADMIN)


@blueprint.get("")
def index(error: str = "") -> str:
    """Show the users who have or had a token, or have stored something."""
    judicator = current_services().judicator
    search = request.args.get("search", "")
    accounts = judicator.accounts(search, _MAX_USERS_SHOWN)
    usage_by_user = {entry.user: entry for entry in judicator.all_storage().users}
    users = {entry.name: entry for entry in accounts.users}
    if not accounts.more:
        users = {
            name: User(name=name) for name in usage_by_user if search.lower() in name.lower()
        } | users
    return render_template(
        "users.html",
        users=[users[name] for name in sorted(users) if name != AUDIT_USER],
        accounts=accounts,
        stored=usage_by_user,
        pools=judicator.pool_assignments().users,
        search=search,
        error=error,
        format_gib=_format_gib,
    )


def _format_gib(size: int) -> str:
    """Return the shortest number of GiB that the form would save as these bytes.

    >>> [_format_gib(round(gib * _GIB)) for gib in (0.01, 0, 50, 1e-9)]
    ['0.01', '0', '50', '0.000000001']
    """
    for decimals in range(10):
        text = f"{size / _GIB:.{decimals}f}"
        if round(float(text) * _GIB) == size:
            return text
    return f"{size / _GIB:.10f}"  # a byte is more than the last of these digits


@blueprint.post("/<name>")
def update_quotas(name: str) -> Response | tuple[str, int]:
    """Set a user's scheduling weight and storage quota."""
    size_gib = request.form.get("storage")
    try:
        weight = forms.parse_number(request.form.get("weight") or "1", "weight")
        storage = round(forms.parse_number(size_gib, "storage") * _GIB) if size_gib else None
        user = User(name=UserName(name), weight=weight, storage=storage)
        user.check()  # a huge number could not be serialized
        current_services().judicator.set_quotas(user)
    except Invalid as error:
        return index(error.message), 422
    return _redirect_to_index(saved=name)


@blueprint.post("/tokens/<token_id>/revoke")
def revoke(token_id: str) -> Response:
    """Revoke a token."""
    current_services().judicator.revoke_token(TokenId(token_id))
    return _redirect_to_index(revoked=token_id)


def _redirect_to_index(*, saved: str | None = None, revoked: str | None = None) -> Response:
    """Redirect to the user list, which shows the stored state of the changed user or token."""
    return redirect(
        url_for(".index", search=request.args.get("search") or None, saved=saved, revoked=revoked),
        303,
    )
