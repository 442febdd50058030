"""Both sides of an isolated test's boundary in one process, and a fuzzer for the tester's decoder."""

from __future__ import annotations

import contextlib
import io
import json
import random  # noqa: TID251 - always seeded
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from accord.sandbox.guest.runtime.accord_isolation.connection import (
    ProgramConnection,
    ProgramEnded,
    is_program_error,
)
from accord.sandbox.guest.runtime.accord_isolation.loader import WorkDir
from accord.sandbox.guest.runtime.accord_isolation.program import ProgramCodec
from accord.sandbox.guest.runtime.accord_isolation.values import Unsupported

_ODD_NODES: list[Any] = [
    *(0, 1, 2, -1, -2, 10**9, 1 << 70, 0.5, float("nan"), None, True, "", "\0", "\ud800", [], {}),
    *("SystemExit", "StopIteration", "builtins.eval", "os.system", "__class__", "record", "|V8"),
    *(["shared", 1], ["shared", 2], ["shared", 3], ["builtins.range", 0, 10**12, 1]),
]


class Node:
    """A record."""

    def __init__(self, rest: Any = None) -> None:
        self.rest = rest


class _ThisModule(WorkDir):
    def has_module(self, name: object) -> bool:
        return name == __name__


class _ScriptedChannel:
    def __init__(self, reply: bytes) -> None:
        self._reply = reply
        self.requests: list[bytes] = []

    def send(self, message: bytes) -> None:
        self.requests.append(message)

    def receive(self) -> bytes:
        return self._reply


def connect(reply: bytes = b"", *, write_back: bool = False) -> Any:
    """Return a tester's connection, each of whose requests gets this reply."""
    channel: Any = _ScriptedChannel(reply)
    return ProgramConnection(channel, _ThisModule(), (), write_back=write_back)


def create_program(*, write_back: bool = False) -> ProgramCodec:
    return ProgramCodec(_ThisModule(), write_back=write_back)


def send(sender: Any, receiver: Any, value: Any = None) -> Any:
    return receiver.decode(sender.encode([value]))[0]


def _list_places(node: Any) -> Iterator[tuple[list[Any], int]]:
    for index, child in enumerate(node if type(node) is list else ()):
        yield node, index
        yield from _list_places(child)


def _mutate(generator: random.Random, reply: bytes, donors: Sequence[Any]) -> bytes:
    document = json.loads(reply)
    for _ in range(generator.randint(1, 3)):
        node, index = generator.choice(list(_list_places(document)))
        donor = json.loads(json.dumps(generator.choice(generator.choice([donors, _ODD_NODES]))))
        node[index : index + 1] = generator.choice([[donor], [donor], [], [donor, node[index]]])
    data = bytearray(json.dumps(document).encode())
    if generator.random() < 0.1:
        data[generator.randrange(len(data))] = generator.randrange(256)
    return bytes(data)


def fuzz_decoder(replies: Sequence[tuple[str, Any]], rounds: int, seed: int) -> Counter[str]:
    """Mutate these (status, value) replies, check what the tester makes of them, and count the outcomes."""
    generator = random.Random(seed)
    seeds = [create_program().encode([*reply, "", ""]) for reply in replies]
    seeds.append(b'[[],["return",["new",-1,2],"",""],[[-1,["rest",["shared",1]]]],[3],false]')
    donors = [node[index] for data in seeds for node, index in _list_places(json.loads(data))]

    outcomes: Counter[str] = Counter()
    for _ in range(rounds):
        reply = _mutate(generator, generator.choice(seeds), donors)
        connection = connect(reply)
        argument, record = [1], Node()
        error = None

        try:
            with (
                contextlib.redirect_stdout(io.StringIO()),
                contextlib.redirect_stderr(io.StringIO()),
            ):
                connection.request("call", argument, record)
        except BaseException as raised:  # noqa: BLE001 - checked below
            error = raised

        if isinstance(error, ProgramEnded | Unsupported):
            assert connection.failure is error, reply
            outcomes["rejected"] += 1
        else:
            assert error is None or is_program_error(error), reply
            assert not isinstance(error, SystemExit | KeyboardInterrupt | StopIteration), reply
            outcomes["accepted"] += 1

        assert (argument, vars(record)) == ([1], {"rest": None}), reply
        assert len(connection._channel.requests) == 1, reply

    return outcomes
