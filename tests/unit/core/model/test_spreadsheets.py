"""CSV has no formulas, and keeps its numbers."""

import pytest

from accord.core.model.spreadsheets import escape_formulas


@pytest.mark.parametrize("cell", ["-1", "-1.5e-3\n", "+2", "-inf", "-", "1\n-2\n-3,5\n", "a=b"])
def test_numbers_and_plain_text_are_unchanged(cell):
    assert escape_formulas(cell) == cell


@pytest.mark.parametrize("cell", ["=1+1", "-1+1", "+A1", "@f()", "-1\n*A1", " " * 50 + "=1"])
def test_a_formula_is_escaped(cell):
    assert escape_formulas(cell) == f"'{cell}"
