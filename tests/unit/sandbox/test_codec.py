"""The messages between an isolated test and its program."""

from __future__ import annotations

import collections
import datetime
import json
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple

import pytest

from accord.sandbox.guest.runtime.accord_isolation.codec import MAX_DEPTH
from accord.sandbox.guest.runtime.accord_isolation.connection import ProgramEnded
from accord.sandbox.guest.runtime.accord_isolation.handles import is_handle
from accord.sandbox.guest.runtime.accord_isolation.values import Unsupported
from tests.support.boundary import Node, connect, create_program, fuzz_decoder, send


class Point(NamedTuple):
    x: int


class Name(str):
    __slots__ = ()


class Stack(list[int]):
    def peek(self) -> int:
        return self[-1]


DATA = [
    [None, True, 1, -0.0, float("inf"), float("nan"), 2j, ..., NotImplemented, int],
    [1 << 200, -(1 << 63)],
    ("\ud83d\ude00", "😀\n\0", b"\xff", bytearray(b"a"), range(1, 9, 2), slice(None, 2)),
    {(1, ()): {2}, frozenset([3]): []},
    [{1: 2}.keys(), {1: 2}.values(), {1: [2]}.items(), collections.OrderedDict(a=1).keys()],
    [collections.deque([1], 3), collections.Counter("aab"), collections.OrderedDict(b=1, a=2)],
    [collections.defaultdict(list, a=[1]), collections.ChainMap({1: 2}, {})],
    [datetime.date.min, datetime.time(1, fold=1), datetime.timedelta(-1, 2, 3)],
    [datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC), Decimal("1.10"), Fraction(1, 3)],
    [Point(1), Name("a")],
]


@pytest.mark.parametrize("value", DATA, ids=range(len(DATA)))
def test_data_arrives_unchanged(value):
    assert repr(send(create_program(), connect(), value)) == repr(value)
    assert repr(send(connect(), create_program(), value)) == repr(value)


@pytest.mark.parametrize("value", [Point(1), Name("a")])
def test_subclass_without_methods_gets_its_own_class_back(value):
    tester, program = connect(), create_program()
    assert type(send(tester, program, send(program, tester, value))) is type(value)


@pytest.mark.parametrize("value", [Stack(), collections.UserList(), len, iter(()), object()])
def test_anything_else_is_a_handle_as_a_result_and_unsupported_as_an_argument(value):
    assert is_handle(send(create_program(), connect(), value))
    with pytest.raises(Unsupported, match="can pass only data"):
        send(connect(), create_program(), value)


def test_scalar_arguments_keep_their_identity():
    word, number = "word", 0.5
    received = send(
        connect(), create_program(), [word, "WORD".lower(), number, [number], number + 0]
    )
    assert (received[0] is word, received[1] is word) == (True, False)
    assert (received[2] is received[3][0], received[2] is received[4]) == (True, False)


def test_request_does_not_reveal_where_its_arguments_are_in_memory():
    first = [float("0.5"), "WORD".lower()]
    second = [float("0.5"), "WORD".lower()]
    assert connect().encode([first]) == connect().encode([second])


def test_sharing_cycles_and_long_chains_survive():
    head = tail = Node()
    for _ in range(5000):
        head = Node(head)
    tail.rest = head
    first, second = send(connect(), create_program(), [head, tail])
    assert second.rest is first


@pytest.mark.parametrize("write_back", [True, False])
def test_change_reaches_the_original_only_with_write_back(write_back):
    tester, program = connect(write_back=write_back), create_program(write_back=write_back)
    original = [([1],)]
    received = send(tester, program, original)
    received[0][0][0] = True
    returned = send(program, tester, received)
    assert repr(returned) == "[([True],)]"
    assert (returned is original) == (original[0][0][0] is True) == write_back
    assert tester.has_withheld_changes != write_back


def test_container_that_one_side_has_dropped_is_no_longer_shared():
    tester, program = connect(), create_program()
    received = send(tester, program, [[1]])
    send(tester, program)
    received[0].clear()
    send(program, tester)
    assert not tester.has_withheld_changes


def test_value_beyond_the_depth_limit_is_unsupported():
    value: Any = 1
    for _ in range(MAX_DEPTH):
        value = (value,)
    assert send(create_program(), connect(), value) == value
    with pytest.raises(Unsupported, match="too deeply nested"):
        send(create_program(), connect(), (value,))


def build_reply(value: Any, contents: Any = (), classes: Any = ()) -> bytes:
    return json.dumps([classes, ["return", value, "", ""], contents, [], False]).encode()


MALFORMED_REPLIES = {
    "deep JSON": b"[" * 1_000_000,
    "deep tuples": build_reply(json.loads('["builtins.tuple",' * 150 + "1" + "]" * 150)),
    "unknown type": build_reply(["builtins.eval", "1"]),
    "size instead of bytes": build_reply(["new", -1, "builtins.bytearray", 9], [[-1, [9]]]),
    "container without contents": build_reply(["new", -1, "builtins.list"]),
    "number of the tester": build_reply(["new", 5, "builtins.list"], [[5, []]]),
    "change without write-back": build_reply(None, [[1, [7]]]),
    "record class": build_reply(None, classes=[[-1, "Node", "record", []]]),
}


@pytest.mark.parametrize("name", MALFORMED_REPLIES)
def test_malformed_reply_ends_the_connection(name):
    assert connect(build_reply(7)).request("call", []) == 7
    with pytest.raises(ProgramEnded, match="cannot be read"):
        connect(MALFORMED_REPLIES[name]).request("call", [])


@pytest.mark.parametrize("rounds", [1500, pytest.param(300_000, marks=pytest.mark.soak)])
def test_fuzzed_reply_is_data_or_a_noted_failure(rounds):
    cause = (KeyError, (1,), "1", (), None)
    errors = [
        ("raise", (cls, ("a",), "a", (("detail", 1),), cause))
        for cls in (OSError, json.JSONDecodeError, SystemExit)
    ]
    values = [("return", value) for value in (*DATA, Stack, [Stack(), iter(())])]
    outcomes = fuzz_decoder([*values, *errors], rounds, seed=rounds)
    assert min(outcomes["accepted"], outcomes["rejected"]) > rounds / 50
