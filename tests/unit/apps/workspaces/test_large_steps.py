"""What a user with thousands of workspaces meets in the gateway and the judicator. No sandbox runs here."""

import threading
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from werkzeug.exceptions import TooManyRequests

from accord.apps.workspaces.gateway import call_queue, services
from accord.apps.workspaces.gateway.call_queue import QueuedChannel
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.apps.workspaces.judicator import handler
from accord.apps.workspaces.model import Setup, Workspace, owner_key
from accord.config import gateway_sizing
from accord.core.model.errors import Invalid, NoResponse
from accord.core.model.ids import UserName
from accord.core.model.user import LOCAL_USER
from accord.gateway.http.fairness import IS_OVERLOADED_KEY
from accord.system.clock import call_in_thread
from tests.support.site import open_site
from tests.support.waiting import poll_until

IDS = [f"{owner_key(LOCAL_USER)}{number}" for number in range(5)]


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path, compat_apis=("e2b",)) as opened:
        yield opened


def create(site, workspace_id, **fields):
    workspace = Workspace(
        id=workspace_id, user=LOCAL_USER, template="base", setup=Setup(), **fields
    )
    site.judicator.channel.call(WorkspaceCalls.create_workspace, workspace)


@pytest.fixture
def filled(site):
    for number, workspace_id in enumerate(IDS):
        create(site, workspace_id, metadata={"parity": str(number % 2)})
    return site


def test_the_list_is_paged_and_filtered(filled):
    first = filled.get("/api/v1/workspaces?limit=2&metadata=parity:0").json
    last = filled.get(f"/api/v1/workspaces?limit=2&metadata=parity:0&cursor={first['next']}").json

    assert [item["id"] for item in first["items"] + last["items"]] == IDS[::-2]
    assert last["next"] is None


@pytest.mark.parametrize(("order", "expected"), [("asc", IDS), ("desc", IDS[::-1])])
def test_the_pages_of_e2b_have_each_sandbox_once(filled, order, expected):
    found, token = [], ""
    for _ in range(3):
        response = filled.get(f"/v2/sandboxes?limit=2&order={order}&nextToken={token}")
        found += [item["sandboxID"] for item in response.json]
        token = response.headers.get("X-Next-Token")

    assert found == expected
    assert not token


def test_the_number_of_workspaces_follows_from_the_storage_quota(site, monkeypatch):
    quota = site.judicator.storage(LOCAL_USER).users[0].limit
    monkeypatch.setattr(handler, "_MIN_WORKSPACES_PER_USER", 1)
    monkeypatch.setattr(handler, "_QUOTA_BYTES_PER_WORKSPACE", quota // 2)

    create(site, IDS[0])
    create(site, IDS[1])
    with pytest.raises(Invalid, match=r"2 workspaces.* storage quota"):
        create(site, IDS[2])


def test_one_users_streams_leave_room_for_another(site, monkeypatch):
    monkeypatch.setattr(gateway_sizing, "_MAX_STREAMS_PER_PROCESS", 8)
    with site.app.test_request_context(), ExitStack() as streams:
        for _ in range(6):
            streams.enter_context(services.hold_stream(UserName("ann")))

        with pytest.raises(TooManyRequests):
            streams.enter_context(services.hold_stream(UserName("ann")))
        streams.enter_context(services.hold_stream(UserName("bob")))


@pytest.mark.parametrize("path", ["/api/v1/workspaces", "/sandboxes"])
def test_creations_leave_streams_for_the_users_workspaces(site, monkeypatch, path):
    monkeypatch.setattr(gateway_sizing, "_MAX_STREAMS_PER_PROCESS", 8)
    with site.app.test_request_context(), ExitStack() as streams:
        for _ in range(4):
            streams.enter_context(services.hold_stream(LOCAL_USER, is_creating=True))

        response = site.post(path, json={"templateID": "base"} if path == "/sandboxes" else {})

        assert (response.status_code, response.headers["Retry-After"]) == (429, "2")
        streams.enter_context(services.hold_stream(LOCAL_USER))


@pytest.mark.parametrize(
    ("path", "headers"),
    [
        ("/api/v1/workspaces", {}),
        ("/sandboxes", {}),
        ("/files", {"E2B-Sandbox-Id": "box"}),
        ("/process.Process/Start", {"E2B-Sandbox-Id": "box"}),
    ],
)
def test_an_overloaded_gateway_says_when_to_try_again(site, path, headers):
    response = site.post(
        path, json={}, headers=headers, environ_overrides={IS_OVERLOADED_KEY: True}
    )

    assert (response.status_code, response.headers["Retry-After"]) == (429, "2")


def test_calls_that_wait_for_their_turn_fail_with_the_one_that_finds_no_judicator(monkeypatch):
    monkeypatch.setattr(call_queue, "_MAX_CONCURRENT_CALLS", 1)
    monkeypatch.setattr(call_queue, "_queues", {})
    sent, timed_out = [], threading.Event()

    def hang(_call, arguments):
        sent.append(arguments)
        timed_out.wait()
        raise NoResponse

    unreachable: Any = SimpleNamespace(
        judicator=SimpleNamespace(channel=SimpleNamespace(send=hang))
    )
    channel = QueuedChannel(unreachable, IDS[0])
    calls = [call_in_thread(partial(channel.call, WorkspaceCalls.get_workspace, i)) for i in IDS]
    poll_until(lambda: len(channel._queue.permits._waiters) == len(IDS) - 1)
    timed_out.set()

    assert all(isinstance(call.exception(), NoResponse) for call in calls)
    assert len(sent) == 1
