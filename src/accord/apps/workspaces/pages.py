"""The pages that list workspaces, and show one with its commands and its losses of processes or files."""

from __future__ import annotations

import math

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.workspaces import services
from accord.apps.workspaces.api import workspace_out
from accord.gateway.http.auth import current_caller

blueprint = Blueprint("workspaces", __name__, url_prefix="/workspaces", template_folder="templates")
_PAGE_SIZE = 100


@blueprint.get("")
def index() -> str:
    """List the caller's workspaces, or for an administrator everyone's."""
    page = services.list_workspace_page(
        request.args.get("cursor", ""), _PAGE_SIZE, has_all_users=current_caller().admin
    )
    return render_template(
        "workspaces.html",
        workspaces=[*map(workspace_out, page.items)],
        next=page.next and url_for(".index", cursor=page.next),
    )


@blueprint.get("/<workspace_id>")
def show(workspace_id: str) -> str:
    """Show a workspace."""
    workspace = services.open_session(workspace_id, is_reading=True).workspace
    return render_template(
        "workspace.html",
        workspace=workspace_out(workspace),
        deleted_at=workspace.deleted_at if math.isfinite(workspace.deleted_at) else None,
    )


@blueprint.post("/<workspace_id>/restore")
def restore(workspace_id: str) -> Response:
    """Let a workspace that has lost processes or files continue from its last stored files."""
    session = services.open_session(workspace_id)
    with services.hold_session(session):
        services.restore(session)
    return redirect(url_for(".show", workspace_id=workspace_id), 303)


@blueprint.post("/<workspace_id>/delete")
def delete(workspace_id: str) -> Response:
    """Kill a workspace."""
    services.delete_workspace(workspace_id)
    return redirect(url_for(".index"), 303)
