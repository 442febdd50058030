"""What the pages say about an executor that drains, stops or dies, and the commands that they print."""

from __future__ import annotations

import html
import re
from pathlib import Path

import pytest

from accord.core.model.user import Role
from tests.support.builders import make_result
from tests.support.judicator_harness import JudicatorHarness
from tests.support.site import Site, open_site
from tests.support.waiting import poll_until
from tests.unit.gateway.web.test_reruns import restart_executor


def lose_executor(site: Site, token: str) -> str:
    """Let the executor's lease run out, and return the home page's notice."""

    def find_notice() -> str:
        site.pass_time(2)
        notice = re.search(
            r'id="lost" data-fresh>(.*?)</div>', site.get("/", token=token).text, re.DOTALL
        )
        return notice[1] if notice else ""

    return poll_until(find_notice)


def follow_link(site: Site, notice: str, token: str) -> set[str]:
    (link,) = re.findall(r'href="(/tasks[^"]+)"', notice)
    page = site.get(html.unescape(link), token=token).text
    return set(re.findall(r'href="/tasks/(\w{26})"', page))


def test_a_draining_executor_lists_its_tasks_until_it_is_safe_to_stop(auth_site: Site) -> None:
    admin = auth_site.token("root", Role.ADMIN)
    bob = auth_site.token("bob", Role.SUBMITTER)
    task = auth_site.submit(admin)
    run = auth_site.executor.take()
    auth_site.post("/executors/box1/drain", token=admin)

    page = auth_site.get("/executors", token=admin).text
    assert "Do not stop it yet" in page
    assert f'href="/tasks/{task["id"]}"' in page
    assert task["id"] not in auth_site.get("/executors", token=bob).text

    auth_site.executor.finish(run, make_result())
    assert "Safe to stop" in auth_site.get("/executors", token=admin).text


def test_a_lost_executor_links_to_the_tasks_of_this_loss(auth_site: Site) -> None:
    admin = auth_site.token("root", Role.ADMIN)
    ada = auth_site.token("ada", Role.SUBMITTER)
    auth_site.submit(ada)
    auth_site.executor.take()
    restarted = restart_executor(auth_site)
    restarted.finish(restarted.take(), make_result())

    ids = [auth_site.submit(token)["id"] for token in (ada, admin)]
    for _ in ids:
        restarted.take()
    notice = lose_executor(auth_site, admin)
    assert "<strong>box1</strong> was lost" in notice
    assert ">2 tasks<" in notice
    assert follow_link(auth_site, notice, admin) == set(ids)

    notice = lose_executor(auth_site, ada)
    assert ">1 task of yours<" in notice
    assert follow_link(auth_site, notice, ada) == {ids[0]}


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("shuts_down", [False, True])
def test_only_a_complete_shutdown_is_not_a_loss(
    tmp_path: Path, is_drained: bool, is_busy: bool, shuts_down: bool
) -> None:
    world = JudicatorHarness(tmp_path)
    machine = world.machine()
    if is_busy:
        world.add()
        machine.take()
    if is_drained:
        world.judicator.drain_executor(machine.info.name)
    machine.poll(draining=shuts_down)

    world.pass_time(16)
    is_lost = is_busy or not shuts_down
    assert len(world.judicator.executors()) == is_lost

    world.clock.advance(31 * 86400)
    world.pass_time(1)
    assert len(world.judicator.executors()) == is_lost


def test_printed_commands_name_this_server(tmp_path: Path) -> None:
    with open_site(tmp_path, data="/srv/my accord") as site:
        for path in ("/users", "/executors", "/sign-in"):
            assert "--data '/srv/my accord'" in html.unescape(site.get(path).text), path
        for path in ("/workspaces", "/problems"):
            for url in ("http://127.0.0.1:7000", "http://localhost:7000"):
                assert f"--url {url}<" in site.client.get(path, base_url=url).text, path


def test_a_saved_quota_is_shown_as_it_was_typed(site: Site) -> None:
    site.token("ada", Role.SUBMITTER)
    site.post("/users/ada", data={"storage": "0.01"})
    assert 'value="0.01"' in site.get("/users").text


@pytest.mark.parametrize("role", list(Role))
def test_every_page_of_a_menu_opens(auth_site: Site, role: Role) -> None:
    token = auth_site.token("ada", role)
    header = auth_site.get("/tasks", token=token).text.partition("<main")[0]
    paths = set(re.findall(r'<a[^>]* href="(/(?!docs)\w[^"]*)"', header))

    assert {"/batches", "/workspaces"} <= paths
    for path in {*paths, "/evaluations", "/storage", "/api/start"}:
        assert auth_site.get(path, token=token).status_code == 200, path
