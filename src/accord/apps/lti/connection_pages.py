"""The page on which teachers see whether the LMS has their grades."""

from __future__ import annotations

import json
from collections.abc import Sequence

from flask import Blueprint, redirect, render_template, url_for
from werkzeug.wrappers import Response

from accord.apps.lti.client import lti_client
from accord.apps.lti.interface import ConnectionStatus
from accord.core.model.user import Role
from accord.gateway.http.auth import current_caller

blueprint = Blueprint("lms", __name__, url_prefix="/lms", template_folder="templates")


@blueprint.before_request
def _require_teacher() -> None:
    current_caller().require_role(Role.TEACHER)


@blueprint.app_template_global()
def list_lms_connections() -> Sequence[ConnectionStatus]:
    """Return the connections of the courses that the caller teaches."""
    caller = current_caller()
    is_teacher = caller.role.includes(Role.TEACHER)
    return lti_client().list_connections(caller.user).items if is_teacher else ()


@blueprint.get("")
def index() -> str:
    """Show the caller's connections, and to an administrator what an LMS needs to know."""
    keys = json.loads(lti_client().tool_keys())["keys"] if current_caller().admin else []
    return render_template("lms.html", connections=list_lms_connections(), keys=keys)


@blueprint.post("/<connection_id>/resync")
def resync(connection_id: str) -> Response:
    """Read the class list again, and send all grades again."""
    lti_client().resync_connection(connection_id, current_caller().user)
    return redirect(url_for(".index"), 303)


@blueprint.post("/<connection_id>/maximum/<assignment>")
def copy_maximum(connection_id: str, assignment: str) -> Response:
    """Set the maximum points of the LMS's gradebook column to those of its assignment."""
    lti_client().copy_maximum(connection_id, current_caller().user, assignment)
    return redirect(url_for(".index"), 303)


@blueprint.post("/<connection_id>/disconnect")
def disconnect(connection_id: str) -> Response:
    """Stop exchanging students and grades with an LMS course."""
    lti_client().delete_connection(connection_id, current_caller().user)
    return redirect(url_for(".index"), 303)


@blueprint.post("/rotate-key")
def rotate_key() -> Response:
    """Replace the key that signs Accord's messages."""
    current_caller().require_role(Role.ADMIN)
    lti_client().rotate_tool_key()
    return redirect(url_for(".index", _anchor="key"), 303)
