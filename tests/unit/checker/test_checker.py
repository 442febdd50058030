"""The judge's own functions: forms of outputs, and first differences from the expected one."""

from __future__ import annotations

import json
from typing import get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.checker.formats import FORMS
from accord.checker.main import judged
from accord.core.grading import compare
from accord.core.grading.diff import ANSWERS, difference
from accord.core.model.spec import Answer, Form, type_of


def test_what_may_be_asked_for_is_what_the_judge_knows():
    assert {*FORMS, "program"} == {type_of(form) for form in get_args(Form)}
    assert {*ANSWERS, "program"} == {type_of(answer) for answer in get_args(Answer)}


PAGES = b"page1.png page2.png\npage3.png\n"


@pytest.mark.parametrize(
    ("type_", "options", "output"),
    [
        ("json", {}, b' {"a": [1]}\n'),
        ("json", {"schema": {"type": "object", "required": ["a"]}}, b'{"a": 1}'),
        ("regex", {"pattern": r"\d+"}, b"1\r\n22\n"),
        ("regex", {"pattern": r"a\nb", "per": "whole"}, b"a\nb\n"),
        ("csv", {"columns": ["a", "b"]}, b'a,b\n1,"x,\ny"\n'),
        ("csv", {"columns": ["a", "b"], "separator": ";"}, b"a;b\r\n"),
        ("csv", {"columns": ["a", "b"]}, b'\xef\xbb\xbfa,b\r\n"1""2",3\r\n'),
        ("json", {}, b"[1e400]"),
        ("json", {"schema": {"$schema": "http://json-schema.org/draft-07/schema#"}}, b"1"),
        ("sequence", {"pattern": r"page(\d+)"}, PAGES),
        ("sequence", {"pattern": r"page(\d+)", "start": 1, "end": 3}, PAGES),
        ("url", {}, b"https://a.example/x?y#z\n\nhttp://[::1]:80/\n"),
        ("url", {"pattern": r"https://.*\.png"}, b"https://a.example/1.png"),
        ("size", {"min": 1, "max": 3}, b"abc"),
        ("encoding", {"name": "latin-1"}, b"\xe9"),
    ],
)
def test_what_has_the_form_passes(type_, options, output):
    assert FORMS[type_](options, output) is None


@pytest.mark.parametrize(
    ("type_", "options", "output", "where", "said"),
    [
        ("json", {}, b"NaN", "", "NaN"),
        ("json", {}, b"\xff", "line 1", "utf-8"),
        ("json", {}, b"[" * 100_000, "", ""),
        ("json", {"schema": {"multipleOf": 0.5}}, b"[1e400]", "", "too large"),
        ("json", {"schema": {"multipleOf": 0.5}}, b"1" + b"0" * 500, "", "too large"),
        ("json", {"schema": {"items": {"type": "null"}}}, b'["\\ud800"]', "$[0]", r"\ud800"),
        (
            "json",
            {"schema": {"additionalProperties": {"type": "null"}}},
            b'{"\\ud800": 1}',
            r"$['\ud800']",
            "1 is not",
        ),
        ("json", {"schema": {"items": {"type": "integer"}}}, b"[1, 2, 0.5]", "$[2]", "0.5"),
        ("regex", {"pattern": "a"}, b"a\nb\n", "line 2", "does not match"),
        ("regex", {"pattern": "a"}, b"", "", "empty"),
        ("csv", {"columns": ["a", "b"]}, b"a,c\n", "line 1", "columns"),
        ("csv", {"columns": ["a", "b"]}, b"a,b\n1,2\n3\n", "line 3", "1 field, not 2"),
        ("sequence", {"pattern": r"page(\d+)"}, b"page1\npage3", "line 2", "2 is missing"),
        ("sequence", {"pattern": r"page(\d+)"}, b"page1 page2 page1", "line 1", "1 appears again"),
        ("sequence", {"pattern": r"page(\d+)", "end": 4}, PAGES, "", "4 is missing"),
        ("sequence", {"pattern": r"page(\d+)", "end": 2}, PAGES, "line 2", "last number must be 2"),
        ("sequence", {"pattern": r"page(\d+)"}, b"none", "", "no number"),
        ("url", {}, b"https://a.example\nftp://b.example", "line 2", "http:// or https://"),
        ("url", {}, b"http://a.example:x/", "line 1", "not a URL"),
        ("url", {}, b"http://a.example/\0", "line 1", "not a URL"),
        ("url", {}, b"\n", "", "no URL"),
        ("size", {"min": 2}, b"a", "", "too short"),
        ("size", {"max": 2}, b"abc", "", "too long"),
        ("encoding", {"name": "ascii"}, b"a\n\xc3\xa9", "line 2", "ascii"),
    ],
)
def test_what_has_not_the_form_is_told_with_its_place(type_, options, output, where, said):
    found = FORMS[type_](options, output)
    assert found is not None
    assert found.get("where", "") == where
    assert said in found["message"]


@pytest.mark.parametrize(
    ("type_", "options"),
    [
        ("regex", {"pattern": "("}),
        ("sequence", {"pattern": "page"}),
        ("encoding", {"name": "rot13"}),
        ("encoding", {"name": "no such"}),
        ("json", {"schema": {"type": "nonsense"}}),
        ("json", {"schema": {"$ref": "#/nowhere"}}),
        ("json", {"schema": {"$ref": "http://127.0.0.1/schema"}}),
        ("json", {"schema": {"$schema": "http://a.example/mine"}}),
        ("json", {"schema": {"$schema": []}}),
    ],
)
def test_a_check_that_makes_no_sense_is_its_authors_fault(type_, options, tmp_path):
    (tmp_path / "o").write_bytes(b"[1]")
    found = judged([{"type": type_, "options": options, "output": "o"}], tmp_path)
    assert found["invalid"]


@pytest.mark.parametrize(
    ("type_", "expected", "found", "where", "pair"),
    [
        ("exact", b"a\nb ", b"a\nb\n", "line 2", ("b ", "b\\n")),
        ("exact", b"a\nb", b"a\n", "line 2", ("b", "")),
        ("lines", b"a\nb", b"a \nc", "line 2", ("b", "c")),
        ("lines", b"a", b"a\nb", "line 2", (None, "b")),
        ("tokens", b"1 2 3", b"1\n2", "word 3", ("3", None)),
        ("numbers", b"1 2", b"1 2.5", "word 2", ("2", "2.5")),
        ("json", b'{"a": [1, {"b": 2}]}', b'{"a": [1, {"b": 3}]}', "$.a[1].b", ("2", "3")),
        ("json", b"[1]", b"[1, 2]", "$", ("a list of 1", "a list of 2")),
        ("json", b"1e400", b"1e401", "$", ('"1E+400"', '"1E+401"')),
        ("json", b'{"\\ud800": 1}', b'{"\\ud800": 2}', r"$.\ud800", ("1", "2")),
        ("json", b'"\\ud800"', b'"\\ud801"', "$", (r'"\ud800"', r'"\ud801"')),
        ("numbers", b"1e400", b"1e401", "word 1", ("1e400", "1e401")),
        ("numbers", b"1e400", b"inf", "word 1", ("1e400", "inf")),
        ("exact", b"\n", rb"\n", "line 1", (r"\n", r"\\n")),
        ("lines", b"a b", b"a\tb", "line 1", ("a b", r"a\tb")),
        ("lines", b"\xff", b"\xfe", "line 1", (r"\xff", r"\xfe")),
    ],
)
def test_the_first_difference_is_told(type_, expected, found, where, pair):
    told = difference(type_, {}, expected, found)
    assert told is not None
    assert (told["where"], (told.get("expected"), told.get("found"))) == (where, pair)


@pytest.mark.parametrize("depth", [1, 400])
def test_what_is_told_of_an_output_can_be_stored_whatever_its_keys_are(depth, tmp_path):
    """Else the executor would be blamed for what a program printed."""
    key = json.dumps("\ud800" + "long" * 25_000 if depth == 1 else "\ud800")
    value = f'{{"a": {{{key}: ' * depth + "%s" + "}}" * depth
    tree = {"$defs": {"a": {"type": "object", "additionalProperties": {"$ref": "#/$defs/a"}}}}
    (tmp_path / "o").write_text(value % 1)
    (tmp_path / "answer").write_text(value % 2)
    for check in (
        {"type": "json", "options": {"schema": {**tree, "$ref": "#/$defs/a"}}},
        {"type": "json", "options": {}, "answer": "answer"},
    ):
        found = judged([{**check, "output": "o"}], tmp_path)
        assert found["message"]
        assert len(json.dumps(found, ensure_ascii=False).encode()) < 1000


TEXTS = st.lists(
    st.sampled_from([b"1", b"1.0", b"a", b" ", b"\n", b"[", b"]", b","]), max_size=12
).map(b"".join)


@given(type_=st.sampled_from(["lines", "tokens", "numbers"]), one=TEXTS, other=TEXTS)
def test_a_difference_is_found_exactly_where_texts_do_not_agree(type_, one, other):
    same = compare.same_by(type_, {})(one, other)
    assert (difference(type_, {}, one, other) is None) is same


@given(one=TEXTS, other=TEXTS)
def test_bytes_differ_or_are_the_same(one, other):
    assert (difference("exact", {}, one, other) is None) == (one == other)
