"""The pages of workspaces, and their place on the other pages. No sandbox runs here."""

import pytest

from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace, owner_key
from accord.core.model.ids import ExecutorName, UserName
from accord.core.model.result import Content
from accord.core.model.user import Role, User
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_task_request
from tests.support.workspaces import WorkspaceWorld

ADA = UserName("ada")
BOX = owner_key(ADA) + "0" * 24
MIB = 1 << 20


def create(site, workspace_id=BOX, **fields):
    workspace = Workspace(
        id=workspace_id, user=ADA, template="base", **{"setup": Setup(), **fields}
    )
    site.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)


def test_a_workspace_beyond_the_first_page_is_found_by_its_metadata(auth_site):
    token = auth_site.token("ada", Role.SUBMITTER)
    for number in range(102):
        create(auth_site, f"{owner_key(ADA)}{number:024}", metadata={"rollout": str(number)})

    assert BOX not in auth_site.get("/workspaces", token=token).text
    found = auth_site.get("/workspaces?metadata=rollout:0&metadata=", token=token).text
    assert (found.count("rollout:0</span>"), found.count('href="/workspaces/')) == (1, 1)
    assert auth_site.get("/workspaces?metadata=rollout", token=token).status_code == 422


@pytest.mark.parametrize("role", [Role.READER, Role.SUBMITTER, Role.TEACHER])
def test_only_those_who_may_delete_are_offered_it(auth_site, role):
    create(auth_site)
    page = auth_site.get(f"/workspaces/{BOX}", token=auth_site.token("ada", role)).text

    assert "Nothing is running" in page
    assert ("Delete…" in page) == (role is not Role.READER)


def test_only_its_owner_learns_that_a_workspace_was_deleted(auth_site):
    ada = auth_site.token("ada", Role.SUBMITTER)
    bob = auth_site.token("bob", Role.SUBMITTER)
    create(auth_site)
    assert auth_site.get(f"/workspaces/{BOX}", token=bob).status_code == 404

    auth_site.post(f"/workspaces/{BOX}/delete", token=ada)
    assert "was deleted" in auth_site.get(f"/workspaces/{BOX}", token=ada).text
    assert auth_site.get(f"/workspaces/{BOX}", token=bob).status_code == 404


def test_a_workspace_keeps_its_executor_from_being_safe_to_stop(tmp_path):
    world = WorkspaceWorld(tmp_path)
    world.add_host()
    world.place()
    name = ExecutorName("e")
    world.judicator.drain_executor(name)
    assert world.judicator.drains().by_executor[name].ids == {"workspace": ("w",)}

    world.update(is_release=True)
    assert not world.judicator.drains().by_executor[name].counts


def test_a_workspace_that_fills_the_quota_is_named(auth_site):
    token = auth_site.token("ada", Role.SUBMITTER)
    judicator = auth_site.judicator
    judicator.add([make_task_request(user=ADA)])
    judicator.set_quotas(User(name=ADA, storage=MIB))
    digest, size = judicator.context.blobs.put([bytes(MIB)], ADA)
    create(auth_site, setup=Setup(layers=(Content(digest=digest, size=size),)))
    judicator.context.storage.run(0.0)

    banner = auth_site.get("/tasks", token=token).text
    assert "that you can store: 1 MiB in workspaces, " in banner
    advice = auth_site.get("/storage", token=token).text
    assert "accord workspace delete ID --url http://" in advice
    assert "--done" not in banner + advice


def test_the_files_of_a_deleted_workspace_are_not_taken_for_tasks(tmp_path):
    world = JudicatorHarness(tmp_path)
    digest, size = world.judicator.context.blobs.put([bytes(MIB)], ADA)
    create(world, setup=Setup(layers=(Content(digest=digest, size=size),)))

    def find_largest_kind():
        world.clock.advance(2)
        return world.judicator.all_storage().users[0].parts[0].kind

    assert find_largest_kind() == "workspaces"

    # They stay charged until the collector has seen the deletion.
    world.judicator.channel.call(WorkspaceCalls.delete_workspace, BOX)
    assert find_largest_kind() == "changes of the last minute"
