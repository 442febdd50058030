"""The NumPy values that function tests accept as plain. NumPy is only among the system tests' packages."""

from __future__ import annotations

import numpy as np
import pytest

from accord.sandbox.guest.runtime.accord_values import Codec, is_plain


@pytest.mark.parametrize(
    "value", [np.float16(1), np.longdouble(1), np.timedelta64(1, "M"), np.float32("inf")], ids=repr
)
def test_value_that_could_pass_for_several_numbers_is_refused(value):
    assert (is_plain(value), is_plain(np.float32(1))) == (False, True)
    with pytest.raises(ValueError, match=value.dtype.name[:5]):
        Codec.build("numpy.generic", (value.dtype.str, value.tobytes()))
