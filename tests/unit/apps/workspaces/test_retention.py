"""How long workspaces are kept. No sandbox runs here."""

import pytest

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator.handler import DeleteExpired
from accord.apps.workspaces.model import DeadlineChange, Expiry, Setup, Workspace, owner_key
from accord.core.model.user import LOCAL_USER

BOX = f"{owner_key(LOCAL_USER)}box"
YEAR_SECONDS = 365 * 86400


@pytest.mark.parametrize("on_expiry", Expiry)
def test_a_paused_workspace_stays_and_its_page_says_so(site, on_expiry):
    call = site.judicator.channel.call
    call(
        WorkspaceCalls.create_workspace,
        Workspace(id=BOX, user=LOCAL_USER, template="base", setup=Setup()),
    )
    call(WorkspaceCalls.move_workspace_deadline, BOX, DeadlineChange(seconds=60, pause=on_expiry))
    is_killed = on_expiry is Expiry.KILL
    assert ("it will be deleted on" in site.get(f"/workspaces/{BOX}").text) == is_killed

    (job,) = (j for j in site.judicator.extensions.leader_jobs if isinstance(j, DeleteExpired))
    job.run(site.store.now() + YEAR_SECONDS)
    assert site.get(f"/workspaces/{BOX}").status_code == (404 if is_killed else 200)
