"""CSV parameter tables are validated before anything is submitted."""

from __future__ import annotations

import io

import pytest

from accord.core.model.errors import Invalid
from accord.gateway.api.intake.batch import open_table


def test_a_row_that_no_task_could_hold_is_refused_with_its_line() -> None:
    text = "a,b\n1,2\n" + f"{'x' * 40_000},{'y' * 40_000}\n"
    with pytest.raises(Invalid, match="line 3") as caught, open_table(io.BytesIO(text.encode())):
        pass
    assert caught.value.fields == {"field": "csv", "line": 3}


def test_long_values_that_fit_in_a_task_are_accepted() -> None:
    text = f"a,b\n{'x' * 30_000},{'y' * 30_000}\n"
    with open_table(io.BytesIO(text.encode())) as table:
        assert table.row_count == 1
