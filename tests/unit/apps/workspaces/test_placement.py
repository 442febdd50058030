"""Where a workspace runs, and what the loss of its executor means."""

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from accord.apps.workspaces.gateway.session import ContainerEnded, Session, WorkspaceLost
from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import Setup, Workspace
from accord.apps.workspaces.protocol import CallState, Reply, Start
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.core.model.user import LOCAL_USER
from accord.core.scheduling.executor import Isolation
from accord.ports.calls import remote_call_of
from tests.support.clock import FakeIds
from tests.support.workspaces import WorkspaceWorld


@pytest.fixture
def world(tmp_path):
    placed = WorkspaceWorld(tmp_path)
    placed.add_host()
    assert placed.place().executor == "e"
    return placed


def test_a_workspace_with_a_current_checkpoint_continues_elsewhere(world):
    world.pass_time(20)
    world.add_host("other")
    assert (world.place().executor, world.read().loss_count) == ("other", 0)


def test_any_other_is_lost_until_it_is_restored(world):
    world.update(sequence=1)
    world.add_host(session="next")
    assert world.read().is_lost
    assert not world.place().executor
    assert world.restore(loss_count=0).is_lost, "a late request must not hide a newer loss"
    assert not world.restore().is_lost
    assert world.place().generation == 2


def test_an_executor_without_a_lease_keeps_its_workspaces_only_while_it_polls(world):
    world.update(sequence=1)
    world.pass_time(20)
    world.offer()
    assert not world.read().is_lost
    world.clock.advance(5)
    assert world.read().is_lost


def test_an_earlier_sandbox_can_neither_start_nor_store_anything(world):
    world.update(is_release=True)
    world.place()
    assert world.update(generation=2, sequence=1)
    assert not world.update(generation=1, sequence=9, is_checkpoint_current=True)
    assert not world.read().is_checkpoint_current
    with pytest.raises(NotFound):
        world.judicator.channel.call(WorkspaceCalls.open_workspace, "e", "w", 1)


def test_a_late_checkpoint_does_not_hide_a_later_command(world):
    world.update(sequence=3)
    world.update(sequence=2, is_checkpoint_current=True)
    assert not world.read().is_checkpoint_current


def test_a_quarantined_executor_loses_its_workspaces_and_gets_no_others(world):
    world.update(sequence=1)
    world.judicator.quarantine_executor("e")
    assert world.read().losses[0].reason == "Its executor is quarantined."
    assert not world.update()
    world.restore()
    with pytest.raises(Invalid, match="quarantined"):
        world.place()


def test_only_a_workspace_with_a_network_avoids_an_executor_without_a_route(tmp_path):
    world = WorkspaceWorld(tmp_path)
    world.machine("e", "s", no_route_reason="Load veth.")
    world.offer()
    assert world.place().executor == "e"
    call = world.judicator.channel.call
    online = Workspace(id="n", user=LOCAL_USER, template="", setup=Setup(), network=True)
    call(WorkspaceCalls.create_workspace, online)
    with pytest.raises(Invalid, match=r"lacks a network\. Load veth"):
        call(WorkspaceCalls.place_workspace, "n")
    world.add_host("other")
    assert call(WorkspaceCalls.place_workspace, "n").executor == "other"


def test_the_minimum_isolation_applies(tmp_path):
    world = WorkspaceWorld(tmp_path, min_isolation="bwrap+cgv1")
    world.machine("e", "s", isolation=Isolation(level="bwrap+poll"))
    world.offer()
    with pytest.raises(Invalid, match="lacks isolation"):
        world.place()


def test_a_workspace_with_users_never_moves_to_an_executor_without_them(world):
    world.add_host(session="next", is_single_user=True)
    with pytest.raises(Invalid, match="single_user"):
        world.place()


@pytest.mark.parametrize(
    ("offer", "reason"),
    [
        ({"refusal": "It has its reasons."}, "its reasons"),
        ({"user_share": 0.25}, "at most 256"),
        ({"max_descriptors": 29}, "ulimit"),
    ],
)
def test_a_workspace_that_no_executor_would_take_is_refused_at_once(tmp_path, offer, reason):
    world = WorkspaceWorld(tmp_path)
    world.add_host(**offer)
    with pytest.raises(Invalid, match=reason):
        world.place()
    world.machine("starting")
    assert not world.place().executor


@pytest.mark.parametrize(("holder", "executor"), [(LOCAL_USER, ""), ("bob", "e")])
def test_only_the_user_who_holds_the_memory_has_to_wait(tmp_path, holder, executor):
    world = WorkspaceWorld(tmp_path)
    world.add_host(max_memory=4 << 30, user_share=0.75, memory_by_user={holder: 3 << 30})
    assert world.place().executor == executor


@pytest.mark.parametrize(("reserved", "executor"), [(69, "e"), (70, "")])
def test_a_workspace_waits_for_the_descriptors_that_its_commands_need(tmp_path, reserved, executor):
    world = WorkspaceWorld(tmp_path)
    world.add_host(max_descriptors=100, descriptors_by_user={LOCAL_USER: reserved})
    assert world.place().executor == executor


def send_through_a_loss(world, meanwhile, failure):
    """Start a command whose first attempt gets no reply. Return the generation that has answered."""
    channel = world.judicator.channel

    def send(call, arguments):
        if call is not remote_call_of(RelayCalls.relay_call):
            return channel.send(call, arguments)
        if (generation := arguments[0].generation) > 1:
            return Reply(id="", outcome=CallState.DONE, result=msgspec.msgpack.encode(generation))
        meanwhile()
        world.add_host(session="next")
        if failure == "connection":
            raise Unavailable(done="unknown")
        return Reply(id="", outcome=CallState.PENDING)

    clock = SimpleNamespace(
        now=world.clock.now,
        monotonic=world.clock.monotonic,
        sleep=world.clock.advance,
    )
    services: Any = SimpleNamespace(
        judicator=SimpleNamespace(channel=SimpleNamespace(send=send)), clock=clock, ids=FakeIds()
    )
    return Session(services, world.read()).call(Start(argv=("true",), cwd="/"), int)


@pytest.mark.parametrize("failure", ["connection", "timeout"])
class TestACallWithoutAReply:
    def test_moves_on_if_it_cannot_have_started(self, world, failure):
        assert send_through_a_loss(world, lambda: None, failure) == 2

    def test_is_not_repeated_if_it_may_be_in_the_checkpoint(self, world, failure):
        with pytest.raises(ContainerEnded, match="result is unknown"):
            send_through_a_loss(
                world, lambda: world.update(sequence=2, is_checkpoint_current=True), failure
            )

    def test_reports_the_loss(self, world, failure):
        with pytest.raises(WorkspaceLost):
            send_through_a_loss(world, lambda: world.update(sequence=1), failure)

    def test_reports_a_loss_that_another_client_has_restored(self, world, failure):
        def lose_and_restore():
            world.update(sequence=1, is_release=True)
            world.restore()

        with pytest.raises(WorkspaceLost):
            send_through_a_loss(world, lose_and_restore, failure)
