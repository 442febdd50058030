"""Values of NumPy and pandas at the boundary of an isolated test."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import pandas as pd
import pytest

from accord.sandbox.guest.runtime.accord_isolation.connection import ProgramEnded
from accord.sandbox.guest.runtime.accord_isolation.values import Unsupported
from tests.support.boundary import connect, create_program, fuzz_decoder, send

FRAME = pd.DataFrame(
    {
        "number": [1.5, np.nan],
        "text": ["a", None],
        "object": [[1], "b"],
        "nullable": pd.array([1, None], "Int64"),
        "category": pd.Categorical(["b", "a"], ["b", "a"], ordered=True),
    },
    index=pd.date_range("2020-01-01", periods=2, name="day"),
)
DATA: list[Any] = [
    [np.int8(1), np.float32(0.1), np.True_, np.str_("a"), np.datetime64("2020-01-01")],
    [np.arange(6).reshape(2, 3).T, np.array(["ab", ""]), np.array(1j), np.zeros((0, 2))],
    np.array([[1], None], object),
    [pd.Timestamp("2020-01-01", tz="UTC"), pd.Timedelta(1), pd.NaT, pd.NA],
    [pd.RangeIndex(1, 9), pd.MultiIndex.from_tuples([(1, "a")], names=["x", None])],
    FRAME["text"],
    FRAME,
    pd.DataFrame(),
]


@pytest.mark.parametrize("value", DATA, ids=range(len(DATA)))
def test_data_arrives_unchanged(value):
    tester, program = connect(), create_program()
    received = send(program, tester, value)
    assert repr(received) == repr(value)
    assert send(tester, program, received) is value
    send(program, tester)
    assert not tester.has_withheld_changes


def test_changes_in_place_are_written_back():
    tester, program = connect(write_back=True), create_program(write_back=True)
    frame, array = FRAME.copy(), np.zeros(2)
    own_frame, own_array = send(tester, program, (frame, array))
    own_frame["new"] = 1
    own_array[1:] += 1
    send(program, tester)
    pd.testing.assert_frame_equal(frame, FRAME.assign(new=1))
    assert array.tolist() == [0, 1]


@pytest.mark.parametrize(("length", "dtype"), [(10**8, "<i8"), (1, "O,O"), (1, "|V8")])
def test_array_cannot_reserve_memory_or_hide_pointers(length, dtype):
    array = ["new", -1, "numpy.ndarray", ["builtins.tuple", length], dtype]
    reply = [[], ["return", array, "", ""], [[-1, [0, 0, 0]]], [], False]
    with pytest.raises(ProgramEnded):
        connect(json.dumps(reply).encode()).request("call")


@pytest.mark.parametrize("items", [{"startswith": len}, {"__array_interface__": {}}])
def test_label_cannot_act_as_a_method_or_a_pointer(items):
    with pytest.raises(Unsupported):
        send(create_program(), connect(), pd.Series(items))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("rounds", [5000, pytest.param(100_000, marks=pytest.mark.soak)])
def test_fuzzed_reply_is_data_or_a_noted_failure(rounds):
    outcomes = fuzz_decoder([("return", value) for value in DATA], rounds, seed=rounds)
    assert min(outcomes["accepted"], outcomes["rejected"]) > rounds / 100
