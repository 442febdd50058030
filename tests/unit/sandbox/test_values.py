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

from accord.sandbox.guest.runtime.accord_values import Codec

KEYS = st.none() | st.booleans() | st.integers() | st.binary() | st.text(st.characters())
SCALARS = st.one_of(
    KEYS, st.floats(), st.complex_numbers(), st.fractions(), st.decimals(), st.datetimes()
)
VALUES = st.recursive(
    SCALARS,
    lambda items: st.lists(items) | st.lists(items).map(tuple) | st.dictionaries(KEYS, items),
    max_leaves=12,
)


class Link:
    """Two sides, which name any object that is not plain."""

    def __init__(self) -> None:
        self.near, self.far = (
            Codec(
                lambda other: (type(other).__name__,),
                "<{}>".format,
                lambda _: False,
                lambda _: None,
                sign,
            )
            for sign in (1, -1)
        )

    def send(self, value: Any = None) -> Any:
        return self.far.decode("\n".join(self.near.encode(value)).split("\n"))

    def answer(self) -> None:
        self.near.decode(self.far.encode(None))


def send(value: Any) -> Any:
    return Link().send(value)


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


def test_changes_reach_the_other_side_for_as_long_as_both_have_the_container():
    link, rows = Link(), [[1]]
    copy = link.send(rows)
    rows[0].append(2)
    link.send()
    copy.append([3])
    link.answer()
    assert rows == copy == [[1, 2], [3]]
    del copy
    link.far.overwritten.clear()
    link.answer()
    rows[0].clear()
    assert link.near.encode(None) == Link().near.encode(None)


def test_objects_are_sent_as_references():
    assert send([object(), print]) == ["<object>", "<builtin_function_or_method>"]


@pytest.mark.parametrize(
    "tokens",
    [
        ["obuiltins.eval", "t1", "s1"],
        ["oos.system", "t1", "strue"],
        ["otype", "t1", "seval"],
        ["otype", "t1", "stype"],
        ["onumpy.ndarray", "t2", "sO", "t0"],
        ["odatetime.timezone", "t1", "odatetime.timedelta", "t3", "i0", "i0", "i1", "cNone", "t0"],
    ],
)
def test_only_listed_types_are_built(tokens):
    built = []
    with contextlib.suppress(ImportError, KeyError, ValueError, TypeError):
        built.append(Link().far.decode([*tokens, "cNone", "t0"]))
    assert not built
