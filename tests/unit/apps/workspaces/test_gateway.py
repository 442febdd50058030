"""What the gateway refuses before a workspace gets a sandbox."""

import pytest

from accord.apps.workspaces.builds import Build, Recipe
from accord.apps.workspaces.model import Snapshot
from accord.apps.workspaces.services import list_snapshots
from accord.core.model.errors import NotFound
from accord.core.model.user import LOCAL_USER
from accord.gateway.http.auth import current_services


def test_a_build_does_not_bring_back_its_deleted_template(site):
    with site.app.test_request_context():
        services = current_services()
    deleted = Snapshot(user=LOCAL_USER, name="deleted", id="1")
    recipe = Recipe(image="", template="missing", steps=(), start_commands=())
    with pytest.raises(NotFound):
        Build(services, deleted, recipe).start()
    assert not list_snapshots(services, LOCAL_USER)


def test_a_workspace_gets_no_more_memory_than_a_task(site):
    response = site.post("/api/v1/workspaces", json={"memory": site.settings.caps.memory + 1})
    assert "caps.memory" in response.text
