"""Every remote call has one declaration, and what is not declared fails."""

import inspect
from typing import Any, Protocol

import pytest

from accord.apps.autoscale.client import PoolStub
from accord.core.model.errors import NotSupported
from accord.ports import method_names
from accord.ports.calls import (
    GATEWAYS,
    KERNEL_SERVICE,
    VISIBLE,
    Channel,
    HandlerChannel,
    RemoteCall,
    always,
    remote,
    remote_calls_of,
    rpc,
)
from accord.ports.stub import JudicatorStub
from tests.support.wire import CALLS, PROTOCOLS


@remote(KERNEL_SERVICE)
class EchoCalls(Protocol):
    @rpc(callers=GATEWAYS, retry=always, visibility=VISIBLE)
    def echo(self, text: str) -> str: ...


class EchoHandler(EchoCalls):
    def echo(self, text: str) -> str:
        return text


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_every_method_of_a_remote_protocol_is_declared(protocol):
    assert method_names(protocol) == {call.name for call in remote_calls_of(protocol)}


def test_a_method_without_a_declaration_fails_when_its_protocol_is_defined():
    class Forgetful(Protocol):
        def leak(self) -> str: ...

    with pytest.raises(TypeError, match=r"Forgetful\.leak needs an @rpc declaration"):
        remote(KERNEL_SERVICE)(Forgetful)


@pytest.mark.parametrize("name", ["callers", "retry", "visibility"])
def test_what_a_declaration_permits_has_no_default(name):
    assert inspect.signature(rpc).parameters[name].default is inspect.Parameter.empty


def test_a_handler_that_lacks_a_method_cannot_be_instantiated():
    class Incomplete(EchoCalls):
        pass

    with pytest.raises(TypeError, match="echo"):
        Incomplete()


def test_a_call_reaches_the_handler_that_inherits_its_protocol():
    assert HandlerChannel([EchoHandler()]).call(EchoCalls.echo, "hello") == "hello"


def test_a_call_of_an_absent_app_is_refused():
    with pytest.raises(NotSupported, match="pools"):
        PoolStub(HandlerChannel([EchoHandler()])).list_pools()


@pytest.mark.parametrize(
    ("handlers", "message"),
    [([object()], "inherits no"), ([EchoHandler(), EchoHandler()], "two handlers")],
)
def test_wrong_handlers_are_refused_at_once(handlers, message):
    with pytest.raises(TypeError, match=message):
        HandlerChannel(handlers)


class RecordingChannel(Channel):
    """Records what a stub sends."""

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        self.sent = call, arguments


def test_a_stub_sends_keyword_arguments_and_defaults_by_position():
    channel = RecordingChannel()
    JudicatorStub(channel).commit_blob("upload", expected="digest")
    call, arguments = channel.sent
    assert (call.name, arguments) == ("commit_blob", ("upload", "", "digest"))


def test_only_idempotent_calls_are_always_retried():
    assert {call.name for call in CALLS if call.retry is not always} == {
        "copy_course",
        "record_transfers",  # never
        *("retry_task", "purge", "purge_batch", "commit_blob", "enroll", "charge_usage"),  # never
        *("finish_sign_in", "accept_launch", "choose_assignment", "rotate_tool_key"),  # never
        *(
            "add",
            "submit",
            "create_batch",
            "extend_batch",
            "write_input",
        ),  # with a key or a position
    }
