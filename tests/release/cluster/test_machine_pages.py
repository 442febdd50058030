"""An operator follows a cluster's machines in a browser: through a drain, a planned stop and a power cut."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.browser import launch_browser, open_page, sign_in
from tests.support.command_line import accord, run_accord
from tests.support.requirements import require
from tests.support.running_cluster import RunningCluster
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCluster]:
    require("uid range")
    directory = tmp_path_factory.mktemp("machines") / "nodes"
    running = RunningCluster(directory, judicators=1, executors=2, ACCORD_GATEWAY_TOKENS="true")
    try:
        running.start()
        yield running
    finally:
        running.stop()


@pytest.fixture(scope="module")
def token(cluster: RunningCluster) -> str:
    options = ("--user", "root", "--role", "admin", "--data", f"{cluster.directory}/judicator-1")
    return run_accord(None, "token", "create", *options).stdout.decode().strip()


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    yield from launch_browser()


@pytest.fixture
def page(browser: Browser, cluster: RunningCluster, token: str) -> Iterator[Page]:
    for opened in open_page(browser, cluster):
        sign_in(opened, token)
        yield opened


def start_endless_task(client: Client) -> str:
    task_id = client.submit(execute="sleep 500", limits={"wall": 600}).id
    poll_until(lambda: client.get(task_id).status == "running")
    return task_id


@pytest.mark.timeout(600)
def test_a_machine_is_followed_through_its_drain_and_its_loss(
    cluster: RunningCluster, token: str, page: Page
) -> None:
    def list_executors() -> str:
        return accord(cluster, "executor", "list", ACCORD_TOKEN=token).stdout.decode()

    card = page.locator(".card", has_text="executor-1")
    notice = page.locator("#lost")
    with Client(cluster.url, token) as client:
        # A planned stop is no loss. It also leaves one executor for all the work.
        nodes = LocalCluster(cluster.directory)
        nodes.stop([nodes.node("executor-2")])
        poll_until(lambda: "executor-2" not in list_executors(), 60)

        workspaces = WorkspaceClient(client)
        workspace = workspaces.create().id
        workspaces.start(workspace, "sleep 500")
        task = start_endless_task(client)

        page.goto("/executors")
        card.get_by_role("button", name="Drain").dblclick()
        expect(card.get_by_role("link")).to_have_text([task, workspace])
        assert "It still has 1 task and 1 workspace." in list_executors()
        card.get_by_role("link", name=workspace).click()
        expect(page.locator("#running")).to_contain_text("sleep 500")
        page.go_back()

        client.cancel(task)
        expect(card.get_by_role("link")).to_have_text([workspace])
        workspaces.delete(workspace)
        expect(card).to_contain_text("Safe to stop")
        assert "executor-1 is safe to stop." in list_executors()

        # It dies while it is draining and idle, and returns.
        page.goto("/")
        cluster.accord("kill", "executor-1")
        expect(notice).to_contain_text("executor-1 was lost while it was draining")
        cluster.accord("start", "executor-1")
        expect(notice).to_be_empty()

        # It dies while it is busy. No executor is left to run its task again.
        task = start_endless_task(client)
        cluster.accord("kill", "executor-1")
        notice.get_by_role("link", name="1 task").click()
        expect(page.locator("tbody a")).to_have_attribute("href", re.compile(task))

    page.go_back()
    notice.get_by_role("link", name="Executors").click()
    card.get_by_role("button", name="Forget").dblclick()
    expect(page.get_by_text("There is no executor")).to_be_visible()
    page.goto("/")
    expect(notice).to_be_empty()


def test_the_printed_commands_make_tokens_of_this_cluster(
    cluster: RunningCluster, page: Page
) -> None:
    def run_printed(path: str) -> str:
        page.goto(path)
        command = page.locator("pre", has_text="accord token create").inner_text()
        completed = run_accord(None, *shlex.split(command)[1:])
        assert completed.returncode == 0, completed.stderr
        return completed.stdout.decode().strip()

    assert run_printed("/executors")
    with Client(cluster.url, run_printed("/users")) as client:
        assert client.storage()["user"] == "grace"
