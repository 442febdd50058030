"""The NumPy values that function tests accept as plain. NumPy is only among the system tests' packages."""

from __future__ import annotations

import numpy as np
import pytest

from accord.sandbox.guest.runtime.accord_values import Codec, is_plain
from tests.unit.sandbox.test_values import Link


@pytest.mark.parametrize(
    "value", [np.float16(1), np.longdouble(1), np.timedelta64(1, "M")], ids=repr
)
def test_value_that_compares_too_loosely_is_refused(value):
    assert (is_plain(value), is_plain(np.float32(1))) == (False, True)
    with pytest.raises(ValueError, match=value.dtype.str[:3]):
        Codec.build("numpy.generic", (value.dtype.str, value.tobytes()))


@pytest.mark.parametrize(
    ("value", "other"),
    [(np.int64(1), (1,)), (np.float32(0.1), 0.1), (np.float64(2**60), 2**60 + 1)],
    ids=repr,
)
def test_value_is_compared_as_pythons_if_the_test_does_not_expect_numpy(value, other):
    assert Link().send(value) == other
    link = Link()
    link.far.excludes_numpy = True
    assert (link.send(value) == other, link.far.has_converted) == (False, True)
    with pytest.raises(ValueError, match="an array"):
        link.send(np.array([value]))


def test_single_precision_does_not_round_the_expected_value():
    link = Link()
    link.far.widens_floats = True
    assert link.send(np.float32(0.1)) != 0.1


def test_converted_value_can_be_sent_back_in_a_tuple():
    link = Link()
    link.near.excludes_numpy = link.far.excludes_numpy = True
    assert link.near.decode(link.far.encode((link.send(np.int64(700)),))) == (700,)
