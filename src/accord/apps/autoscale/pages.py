"""The pools page, and the pool summary on the executors page."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.autoscale import api
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller
from accord.gateway.web.pages import forms

blueprint = Blueprint("pools", __name__, url_prefix="/pools", template_folder="templates")
blueprint.add_app_template_global(api.list_pools, "list_pools")


@blueprint.get("")
def index() -> str:
    """Show pools of executors, and the decisions about each."""
    return render_template("pools.html", pools=api.list_pools())


@blueprint.post("/<name>")
def pin(name: str) -> Response:
    """Fix a pool's size, or let it scale with demand again."""
    current_caller().require_role(Role.ADMIN)
    size = None
    if not request.form.get("unpin"):
        size = forms.parse_integer(request.form.get("number", ""), "number")
    api.pin_size(name, size)
    return redirect(url_for(".index"), 303)
