"""Students and teachers get from each call only what its declaration allows."""

from typing import Any

import msgspec
import pytest

from accord.core.model.errors import Forbidden
from accord.gateway.http.restricted_view import REDACTORS, RestrictedChannel
from accord.ports.calls import HIDDEN, REDACTED, VISIBLE, Channel, RemoteCall, remote_call_of
from accord.ports.judicator import TaskCalls
from tests.support.wire import CALLS


class LeakyChannel(Channel):
    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        return "ran on box1"


CHANNEL = RestrictedChannel(LeakyChannel())


def test_the_calls_about_machines_are_hidden():
    assert {call.name for call in CALLS if call.visibility is HIDDEN} == {
        *(
            "activity",
            "backlog",
            "charge_usage",
            "record_transfers",
            "credit",
            "put_toolchain",
            "delete_toolchain",
            "cluster_stats",
            "judicators",
            "problems",
            "servers",
            "drains",
            "drain_executor",
            "quarantine_executor",
            "release_executor",
            "forget_executor",
            "change_pool_assignment",
            "open_pool",
        ),
        *("list_pools", "pin_pool_size"),
        *(
            "report",
            "read_input",
            "put_token",
            "tokens",
            "registered_judicators",
            "authority",
            "issue_certificate",
        ),
    }


def test_a_hidden_call_is_refused_and_a_visible_one_passes():
    for call in CALLS:
        if call.visibility is HIDDEN:
            with pytest.raises(Forbidden):
                CHANNEL.send(call, ())
        elif call.visibility is VISIBLE:
            assert CHANNEL.send(call, ()) == "ran on box1"


def test_exactly_the_redacted_calls_have_a_redactor():
    assert set(REDACTORS) == {call for call in CALLS if call.visibility is REDACTED}


def test_a_redacted_call_without_a_redactor_is_refused():
    call = msgspec.structs.replace(remote_call_of(TaskCalls.counts), visibility=REDACTED)
    with pytest.raises(Forbidden):
        CHANNEL.send(call, ())
