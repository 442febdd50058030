"""The built-in checker: output format checks, and the first difference from the expected output."""

from __future__ import annotations

import json
from typing import get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.checker.formats import FORMAT_CHECKERS
from accord.checker.main import run_checks
from accord.core.grading import compare
from accord.core.grading.diff import DIFF_FUNCTIONS, first_difference
from accord.core.model.spec import ExpectedOutput, FormatCheck, type_tag


def test_checker_implements_every_check_type_in_the_spec():
    assert {*FORMAT_CHECKERS, "program"} == {
        type_tag(format_type) for format_type in get_args(FormatCheck)
    }
    assert {*DIFF_FUNCTIONS, "program"} == {
        type_tag(expected_type) for expected_type in get_args(ExpectedOutput)
    }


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
def test_well_formed_output_passes(type_, options, output):
    assert FORMAT_CHECKERS[type_](options, output) is None


@pytest.mark.parametrize(
    ("type_", "options", "output", "location", "message"),
    [
        ("json", {}, b"NaN", "", "NaN"),
        ("json", {}, b"\xff", "line 1", "utf-8"),
        ("json", {}, b"[" * 100_000, "", ""),
        ("json", {"schema": {"multipleOf": 0.5}}, b"[1e400]", "", "too large"),
        ("json", {"schema": {"maximum": 0.5}}, b"1" + b"0" * 500, "$", "does not match"),
        ("json", {"schema": {"items": {"$ref": "#"}}}, b"[" * 201 + b"]" * 201, "", "nested"),
        (
            "json",
            {"schema": {"items": {"type": "null"}}},
            b'["\\ud800"]',
            "",
            "cannot be validated",
        ),
        (
            "json",
            {"schema": {"additionalProperties": False}},
            b'{"\\ud800": 1}',
            "",
            "cannot be validated",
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
def test_malformed_output_is_reported_with_its_location(type_, options, output, location, message):
    feedback = FORMAT_CHECKERS[type_](options, output)
    assert feedback is not None
    assert feedback.get("location", "") == location
    assert message in feedback["message"]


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
def test_invalid_check_is_blamed_on_its_author(type_, options, tmp_path):
    (tmp_path / "o").write_bytes(b"[1]")
    feedback = run_checks([{"type": type_, "options": options, "output": "o"}], tmp_path)
    assert feedback["invalid"]


@pytest.mark.parametrize(
    ("type_", "expected", "actual", "location", "pair"),
    [
        ("exact", b"a\nb ", b"a\nb\n", "line 2", ("b ", "b\\n")),
        ("exact", b"a\nb", b"a\n", "line 2", ("b", "")),
        ("lines", b"a\nb", b"a \nc", "line 2", ("b", "c")),
        ("lines", b"a", b"a\nb", "line 2", (None, "b")),
        ("lenient", b"YES\n0.25\n3", b"\n yes \n.2500001", "line 3", ("3", None)),
        ("lenient", b"7\n1000000", b"07\n1000001", "line 2", ("1000000", "1000001")),
        ("lenient", b"0.5 1", b"0.50 1", "line 1", ("0.5 1", "0.50 1")),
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
def test_first_difference_is_reported(type_, expected, actual, location, pair):
    feedback = first_difference(type_, {}, expected, actual)
    assert feedback is not None
    assert (feedback["location"], (feedback.get("expected"), feedback.get("actual"))) == (
        location,
        pair,
    )


@pytest.mark.parametrize("depth", [1, 400])
def test_feedback_is_small_and_encodable_for_any_json_keys(depth, tmp_path):
    """Otherwise the executor would be blamed for what a program printed."""
    key = json.dumps("\ud800" + "long" * 25_000 if depth == 1 else "\ud800")
    value = f'{{"a": {{{key}: ' * depth + "%s" + "}}" * depth
    tree = {"$defs": {"a": {"type": "object", "additionalProperties": {"$ref": "#/$defs/a"}}}}
    (tmp_path / "o").write_text(value % 1)
    (tmp_path / "answer").write_text(value % 2)
    for check in (
        {"type": "json", "options": {"schema": {**tree, "$ref": "#/$defs/a"}}},
        {"type": "json", "options": {}, "expected": "answer"},
    ):
        feedback = run_checks([{**check, "output": "o"}], tmp_path)
        assert feedback["message"]
        assert len(json.dumps(feedback, ensure_ascii=False).encode()) < 1000


OUTPUTS = st.lists(
    st.sampled_from([b"1", b"1.0", b"a", b" ", b"\n", b"[", b"]", b","]), max_size=12
).map(b"".join)


@given(type_=st.sampled_from(["lines", "tokens", "numbers"]), one=OUTPUTS, other=OUTPUTS)
def test_difference_is_reported_exactly_when_the_comparator_disagrees(type_, one, other):
    same = compare.get_comparator(type_, {})(one, other)
    assert (first_difference(type_, {}, one, other) is None) is same


@given(one=OUTPUTS, other=OUTPUTS)
def test_exact_check_is_byte_equality(one, other):
    assert (first_difference("exact", {}, one, other) is None) == (one == other)
