"""Tasks with network: asked for where that is allowed, run where it is given, never unguarded."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import Invalid
from accord.core.model.policy import Policy
from accord.core.model.result import ErrorClass
from accord.ports.sandbox import Command
from tests.support.builders import a_spec
from tests.support.scripted_sandbox import Act
from tests.support.virtual_platform import Platform

WITH_NETWORK = a_spec(network=True)


def guarded(command: Command) -> Act:
    """The box tries what it is to try, and reaches nothing."""
    return Act(stdout=b"tried\n")


def unguarded(command: Command) -> Act:
    return Act(stdout=b"".join(a.encode() + b"\n" for a in command.argv[4:]) + b"tried\n")


ACTS = {"/bin/echo": Act(stdout=b"hello\n"), "python3": guarded}


@pytest.fixture
def platform(tmp_path) -> Iterator[Platform]:
    made = Platform(tmp_path, Policy(network_allowed=True))
    yield made
    made.close()


def test_nobody_may_ask_for_the_network_by_default(tmp_path):
    platform = Platform(tmp_path)
    with (
        contextlib.closing(platform),
        pytest.raises(Invalid, match="may not use the network") as no,
    ):
        platform.add(spec=WITH_NETWORK)
    assert no.value.fields["field"] == "network"


def test_while_no_executor_gives_it_the_task_waits_and_says_for_what(platform):
    platform.executor(ACTS)
    id_ = platform.add(spec=WITH_NETWORK)
    assert platform.judicator.get(id_).status is Status.PENDING
    assert "No executor has network" in platform.judicator.explain(id_)


def test_an_executor_without_network_gives_none_whatever_it_is_sent(platform):
    polls = platform.line()

    def altered(report, orders):
        sent = tuple(
            msgspec.structs.replace(
                a,
                task=msgspec.structs.replace(
                    a.task, spec=msgspec.structs.replace(a.task.spec, network=True)
                ),
            )
            for a in orders.assign
        )
        return msgspec.structs.replace(orders, assign=sent)

    polls.altered = altered
    _, sandbox = platform.executor(ACTS, polls=polls)
    id_ = platform.add(spec=a_spec())
    sandbox.wait_for(lambda _: True)
    polls.wait_for(lambda: bool(platform.judicator.get(id_).task.replicas[0].outcome))
    replica = platform.judicator.get(id_).task.replicas[0]
    assert replica.error_class is ErrorClass.INTERNAL_FAIL
    assert "the network is off on this executor" in replica.message
    assert not any(box.network for box in sandbox.boxes)


# -- the guard ---------------------------------------------------------------------------


def test_it_starts_where_the_administrator_says_so_all_the_same(platform):
    boxes = SandboxSettings(network=True, network_unguarded=True)
    platform.executor(ACTS | {"python3": unguarded}, boxes=boxes)
    assert status_of(platform.done(platform.add(spec=WITH_NETWORK))) is Status.SUCCESS
