"""Class lists as learning platforms and spreadsheets export them."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator

import pytest

from accord.apps.problems.model.roster import (
    decode_roster,
    extract_user_names,
    parse_roster,
)
from accord.core.model.errors import Invalid
from accord.core.model.spreadsheets import escape_formulas


@pytest.mark.parametrize(
    ("data", "users"),
    [
        (b"First name,Last name,ID number,Email address\nAl,Li,1,Al@u.example\n", ["al@u.example"]),
        (
            b'\xef\xbb\xbf"First name",Surname,Username,"Email address"\nAl,Li,ali,a@u.example',
            ["ali"],
        ),
        ("Vorname;Nachname;E-Mail-Adresse\r\nJö;Ü;j@u.example".encode("cp1252"), ["j@u.example"]),
        (
            "First name\tLast name\nSøren\tO'Neil\nSøren\tÅs".encode("utf-16"),
            ["soren.oneil", "soren.as"],
        ),
        (
            b"Student,ID,SIS User ID,SIS Login ID,Section,Quiz (1)\n,,,,,Manual Posting\n"
            b'    Points Possible,,,,,10\n"Li, Al",1,S1,ali,A,\n"Wu, Bo",2,,,A,\n"Student, Test",3,,f00,A,\n',
            ["ali", "wu.bo"],
        ),
        (b'name,note\nAl,"two\n\nlines"\n,\nBo,\n', ["al", "bo"]),
    ],
    ids=["Moodle", "Moodle 3", "Moodle in German", "Excel text", "Canvas", "line breaks"],
)
def test_each_student_of_an_export_gets_a_user_name(data: bytes, users: list[str]) -> None:
    assert extract_user_names(parse_roster(decode_roster(data))) == users


@pytest.fixture
def _default_field_limit() -> Iterator[None]:
    """The limit is global, and the CSV checker raises it when another test calls it in this process."""
    previous = csv.field_size_limit(128 << 10)
    yield
    csv.field_size_limit(previous)


@pytest.mark.usefixtures("_default_field_limit")
@pytest.mark.parametrize(
    ("data", "advice"),
    [
        (b"PK\x03\x04", "Export it as CSV"),
        (b"Al,al@u.example\nBo,bo@u.example", "no header row"),
        (b"name\nAl\nal", "would both be"),
        (b'name\n"' + b"x" * 200_000, "not valid CSV"),
    ],
    ids=["workbook", "no header", "duplicate", "endless cell"],
)
def test_unusable_list_is_refused_with_advice(data: bytes, advice: str) -> None:
    with pytest.raises(Invalid, match=advice):
        extract_user_names(parse_roster(decode_roster(data)))


@pytest.mark.parametrize("start", ["", " ", "Sam;", 'Sam;"', "Sam\r", "Sam\n", "\t"])
@pytest.mark.parametrize("formula", ["=A1", "@SUM(A1)", "+cmd|x", "-1+f()"])
def test_no_spreadsheet_finds_a_formula_in_a_name(start, formula):
    cells = re.split("[;\t\r\n]", escape_formulas(start + formula))
    assert [cell for cell in cells if cell.lstrip(' "').startswith(formula)] == []
