"""Source tree hygiene: no swallowed exceptions or unfinished code, plain pins, a documented client API."""

import logging
import re

import pytest

import accord.client
from tests.support.paths import ROOT

SOURCES = sorted((ROOT / "src").rglob("*.py"))


@pytest.mark.parametrize("module", SOURCES, ids=lambda p: str(p.relative_to(ROOT / "src")))
def test_no_swallowed_exceptions_or_todo_markers(module):
    text = module.read_text(encoding="utf-8")
    assert not re.search(r"except[^\n]*:\n\s+pass\b", text), (
        "say why nothing is to be done: contextlib.suppress with a reason"
    )
    assert not re.search(r"\b(TODO|FIXME|XXX)\b", text)
    if "testing" not in module.parts:  # there, a suite's subclass says how what it tests is made
        assert "raise NotImplementedError" not in text


def test_pins_are_names_and_versions_only():
    for line in (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines():
        assert (
            not line
            or line.startswith("#")
            or re.fullmatch(r"[A-Za-z0-9._-]+==[A-Za-z0-9.+!-]+( ;.*)?", line)
        ), line


def test_every_public_client_name_is_documented():
    page = (ROOT / "docs" / "howto" / "development" / "python-client.md").read_text(
        encoding="utf-8"
    )
    for name in accord.client.__all__:
        assert name in page, f"docs/howto/development/python-client.md does not name {name}"


@pytest.mark.parametrize("module", SOURCES, ids=lambda p: str(p.relative_to(ROOT / "src")))
def test_log_fields_do_not_shadow_record_attributes(module):
    """``logging`` raises KeyError for such a field, usually on an error path that few tests reach."""
    reserved = {*vars(logging.makeLogRecord({})), "message", "asctime"}
    for fields in re.findall(r'\{\s*"action":[^}]*\}', module.read_text(encoding="utf-8")):
        assert not reserved & set(re.findall(r'"(\w+)":', fields))
