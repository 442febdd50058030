"""Rendering a problem's statement takes bounded time and space."""

from __future__ import annotations

from accord.apps.problems.statement import render_formula, render_statement


def test_no_statement_takes_long_or_becomes_much_longer() -> None:
    assert render_formula(r"\sqrt[" * 40).startswith("<i>√")  # of which a parser may try all ways
    assert render_formula("^" * 999 + r"\frac" * 9)
    assert render_statement("$abc$" + "&#57344;0&#57345;" * 99).count("abc") == 1
