"""The pages that list workspaces, and show one with what runs in it, its history and its losses."""

from __future__ import annotations

import math

from flask import Blueprint, redirect, render_template, request, url_for
from werkzeug.wrappers import Response

from accord.apps.workspaces.gateway import access, services
from accord.apps.workspaces.gateway.api import WorkspacesQuery, live_workspace_out, workspace_out
from accord.apps.workspaces.gateway.session import WorkspaceGone
from accord.gateway.http.auth import current_caller

blueprint = Blueprint(
    "workspaces", __name__, url_prefix="/workspaces", template_folder="../templates"
)
_PAGE_SIZE = 100


@blueprint.get("")
def index() -> str | tuple[str, int]:
    """List the caller's workspaces, or for an administrator everyone's. The filter is the API's."""
    metadata = [text.strip() for text in request.args.getlist("metadata") if text.strip()]
    if not all(":" in text for text in metadata):
        error = "Write metadata as key:value, such as rollout:17."
        return render_template("workspaces.html", metadata=metadata, error=error), 422

    query = WorkspacesQuery(cursor=request.args.get("cursor", ""), metadata=metadata)
    page = services.list_workspace_page(
        query.cursor,
        _PAGE_SIZE,
        metadata=query.split_metadata(),
        has_all_users=current_caller().admin,
    )
    return render_template(
        "workspaces.html",
        workspaces=[(workspace_out(item), math.isfinite(item.deleted_at)) for item in page.items],
        metadata=metadata,
        error=None,
        next=page.next and url_for(".index", cursor=page.next, metadata=metadata),
    )


@blueprint.get("/<workspace_id>")
def show(workspace_id: str) -> str:
    """Show a workspace."""
    try:
        session = services.open_session(workspace_id, is_reading=True)
    except WorkspaceGone:
        if not services.could_be_visible(workspace_id):
            raise
        # An open page would take an error for an outage, and go on showing the last state.
        return render_template("workspace.html", workspace_id=workspace_id, workspace=None)

    workspace = session.workspace
    return render_template(
        "workspace.html",
        workspace_id=workspace_id,
        workspace=live_workspace_out(session),
        can_restore=access.may_use_workspaces(),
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
