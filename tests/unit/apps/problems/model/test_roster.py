"""What a course keeps of its class lists, and exports again."""

from __future__ import annotations

import re

import pytest

from accord.apps.problems.model.roster import Profile, build_roster, check_address_unchanged
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.serialization import encode
from accord.core.model.spreadsheets import escape_formulas

AL = UserName("al")


@pytest.mark.parametrize(
    "secrets",
    [{"token": "secret"}, {" Token": "secret"}, {"URL": "https://a.example/sign-in#secret"}],
)
def test_tokens_are_never_kept(secrets):
    roster = build_roster({AL: {"name": "Al Li", "link": "https://al.example", **secrets}})

    assert b"secret" not in encode(roster)
    assert roster.columns == ("name", "link")


def test_a_profile_comes_from_moodles_headings_in_other_languages():
    roster = build_roster({AL: {"Nombre": "Al", "Apellido(s)": "Li", "Grupos": "B"}})

    assert roster.profile_of(AL) == Profile("Al Li", "B")


def test_an_altered_address_is_noticed_in_any_column():
    user = UserName("a-b@uni.example")

    with pytest.raises(Invalid, match="may be somebody else"):
        check_address_unchanged(build_roster({user: {"name": "Al", "x": "a+b@uni.example"}}), user)


@pytest.mark.parametrize("start", ["", " ", "Sam;", 'Sam;"', "Sam\r", "Sam\n", "\t"])
@pytest.mark.parametrize("formula", ["=A1", "@SUM(A1)", "+cmd|x", "-1+f()"])
def test_no_spreadsheet_finds_a_formula_in_a_name(start, formula):
    cells = re.split("[;\t\r\n]", escape_formulas(start + formula))
    assert [cell for cell in cells if cell.lstrip(' "').startswith(formula)] == []
