"""What the gateway refuses before a workspace gets a sandbox."""

import pytest

from accord.apps.workspaces.gateway.builds import Build, Recipe
from accord.apps.workspaces.gateway.services import list_snapshots
from accord.apps.workspaces.model import Snapshot
from accord.core.model.errors import NotFound
from accord.core.model.user import LOCAL_USER
from accord.gateway.http.auth import current_services
from tests.support.site import open_site


def test_a_build_does_not_bring_back_its_deleted_template(site):
    with site.app.test_request_context():
        services = current_services()
    deleted = Snapshot(user=LOCAL_USER, name="deleted", id="1")
    recipe = Recipe(image="", template="missing", steps=(), start_commands=())
    with pytest.raises(NotFound):
        Build(services, deleted, recipe, "").start()
    assert not list_snapshots(services, LOCAL_USER, "deleted")


def test_a_workspace_gets_no_more_memory_than_a_task(site):
    response = site.post("/api/v1/workspaces", json={"memory": site.settings.caps.memory + 1})
    assert "caps.memory" in response.text


def test_fields_that_would_be_ignored_or_look_like_a_restart_are_refused(tmp_path):
    with open_site(tmp_path, compat_apis=("e2b",)) as site:
        for fields in ({"autoResume": {"policy": True}}, {"metadata": {"accord.restarts": "1"}}):
            response = site.post("/sandboxes", json={"templateID": "missing", **fields})
            assert response.status_code == 400
