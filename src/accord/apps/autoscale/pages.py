"""The page of pools, and their summary on the page of executors."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.autoscale import api
from accord.core.model.user import Role
from accord.gateway.http.auth import caller
from accord.gateway.web.pages import forms

blueprint = Blueprint("pools", __name__, url_prefix="/pools", template_folder="templates")
blueprint.add_app_template_global(api.pools, "list_pools")


@blueprint.get("")
def index() -> str:
    """Show pools of executors, and the decisions about each."""
    return render_template("pools.html", pools=api.pools())


@blueprint.post("/<name>")
def fix(name: str) -> Response:
    """Keep a pool at a number of executors, or let it follow the work again."""
    caller().need(Role.ADMIN)
    number = None
    if not request.form.get("follow"):
        number = forms.whole_number(request.form.get("number", ""), "number")
    api.fix(name, number)
    return redirect(url_for(".index"), 303)
