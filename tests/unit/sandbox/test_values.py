"""The format of the values that function tests and their programs exchange."""

from __future__ import annotations

import collections
import contextlib
import datetime
from pathlib import PosixPath
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.sandbox.guest.runtime.accord_values import Decoder, Encoder

Point = collections.namedtuple("Point", "x y")
KEYS = st.none() | st.booleans() | st.integers() | st.binary() | st.text(st.characters())
SCALARS = st.one_of(
    KEYS, st.floats(), st.complex_numbers(), st.fractions(), st.decimals(), st.datetimes()
)
VALUES = st.recursive(
    SCALARS,
    lambda items: st.lists(items) | st.lists(items).map(tuple) | st.dictionaries(KEYS, items),
    max_leaves=12,
)


def send(value: Any) -> Any:
    encoder = Encoder(lambda other: (type(other).__name__,))
    encoder.add(value)
    return Decoder("\n".join(encoder.tokens).split("\n"), "<{}>".format).read()


@given(VALUES)
def test_plain_values_arrive_unchanged(value):
    assert repr(send(value)) == repr(value)


@pytest.mark.parametrize(
    "value",
    [
        "\\n\n\\b\\",
        list(range(-9, 9)),
        [True] * 9,
        {1},
        frozenset({(1, 2)}),
        bytearray(b"ab"),
        range(1, 9, 2),
        {1: 2}.items(),
        collections.Counter("aab"),
        collections.OrderedDict(a=1),
        collections.defaultdict(list, a=[1]),
        collections.deque([1], 3),
        datetime.datetime(2020, 1, 2, tzinfo=datetime.UTC),
        PosixPath("a/b"),
        Point(1, 2),
        int,
        KeyError,
    ],
    ids=repr,
)
def test_standard_types_keep_their_type(value):
    assert repr(send(value)) == repr(value)


def test_shared_and_cyclic_containers_stay_so():
    row: list[Any] = []
    row.append(row)
    first, second = send((row, row))
    assert first is second is first[0]


def test_subclass_loses_its_behavior():
    class Agreeable(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other: object) -> bool:
            return True

    assert send([Agreeable("no")]) != ["yes"]
    assert send([object(), print]) == ["<object>", "<builtin_function_or_method>"]


@pytest.mark.parametrize(
    "tokens",
    [
        ["obuiltins.eval", "t1", "s1"],
        ["oos.system", "t1", "strue"],
        ["otype", "t1", "seval"],
        ["otype", "t1", "stype"],
        ["onamedtuple", "t3", "sP", "t1", "sx=print()", "t1", "i1"],
    ],
)
def test_only_listed_types_are_built(tokens):
    built = []
    with contextlib.suppress(KeyError, ValueError, TypeError):
        built.append(Decoder(tokens, print).read())
    assert not built
