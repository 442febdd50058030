"""The executor tries real ports to prove that sandboxes with network cannot reach them."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError
from accord.core.model.policy import Policy
from accord.executor.network_guard import check_guarded
from accord.ports.sandbox import Command
from tests.support.scripted_sandbox import Act, ScriptedSandbox
from tests.support.virtual_platform import Platform
from tests.unit.executor.test_network import ACTS, WITH_NETWORK, unguarded

ON = SandboxSettings(network=True)
UIDS = range(200_000, 200_002)


@pytest.fixture
def platform(tmp_path) -> Iterator[Platform]:
    made = Platform(tmp_path, Policy(network_allowed=True))
    yield made
    made.close()


def test_a_task_with_network_runs_in_a_box_with_it_where_that_is_given(platform):
    platform.executor(ACTS, name="off", data="off")
    _, sandbox = platform.executor(ACTS, name="on", data="on", boxes=ON)
    task = platform.done(platform.add(spec=WITH_NETWORK))
    assert status_of(task) is Status.SUCCESS
    assert [r.executor for r in task.replicas] == ["on"]
    assert sandbox.boxes[-1].network


def test_a_task_without_network_runs_without_it_there_too(platform):
    _, sandbox = platform.executor(ACTS, boxes=ON)
    platform.done(platform.add())
    assert not sandbox.boxes[-1].network


def test_an_executor_whose_boxes_reach_the_loopback_does_not_start(platform):
    executor, _ = platform.executor(ACTS | {"python3": unguarded}, boxes=ON, start=False)
    with pytest.raises(SandboxError, match="reach this machine's loopback"):
        executor.start()
    assert platform.judicator.executors() == []


def test_what_cannot_be_tried_is_not_taken_for_guarded():
    with pytest.raises(SandboxError, match="python3 did not run"):
        check_guarded(ScriptedSandbox({"python3": Act(exit_code=127)}), (), UIDS)


def test_a_judicator_elsewhere_is_tried_too_and_only_while_it_answers():
    tried: list[str] = []

    def noting(command: Command) -> Act:
        tried.extend(command.argv[4:])
        return Act(stdout=b"tried\n")

    with socket.create_server(("0.0.0.0", 0)) as listener:  # noqa: S104  # an address that is no loopback
        address = f"0.0.0.0:{listener.getsockname()[1]}"
        check_guarded(ScriptedSandbox({"python3": noting}), (address, "127.0.0.1:7001"), UIDS)
        assert tried[1:] == [address]
        assert tried[0].startswith("127.0.0.1:")
    with pytest.raises(SandboxError, match="does not answer"):
        check_guarded(ScriptedSandbox({"python3": noting}), (address,), UIDS)
