"""Source tree hygiene: no swallowed exceptions or unfinished code, plain pins, a documented client API."""

import logging
import re

import pytest

import accord.client
from accord.client import environments
from tests.support.paths import ROOT


@pytest.fixture(scope="module")
def sources():
    """The text of each source file, by its path in the repository."""
    return {
        str(path.relative_to(ROOT)): path.read_text("utf-8") for path in ROOT.glob("src/**/*.py")
    }


def find_files(sources, pattern):
    return [path for path, text in sources.items() if re.search(pattern, text)]


def test_no_exception_is_swallowed(sources):
    assert find_files(sources, r"except[^\n]*:\n\s+pass\b") == [], (
        "use contextlib.suppress, with a reason"
    )


def test_no_code_is_unfinished(sources):
    assert find_files(sources, r"\b(TODO|FIXME|XXX)\b|raise NotImplementedError") == []


def test_pins_are_names_and_versions_only():
    for line in (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines():
        assert (
            not line
            or line.startswith("#")
            or re.fullmatch(r"[A-Za-z0-9._-]+==[A-Za-z0-9.+!-]+( ;.*)?", line)
        ), line


def test_the_client_downloads_python_with_the_pinned_library():
    assert (
        environments._RATTLER_REQUIREMENT in (ROOT / "constraints.txt").read_text("utf-8").split()
    )


def test_every_public_client_name_is_documented():
    page = (ROOT / "docs" / "howto" / "development" / "python-client.md").read_text(
        encoding="utf-8"
    )
    for name in accord.client.__all__:
        assert name in page, f"docs/howto/development/python-client.md does not name {name}"


def test_log_fields_do_not_shadow_record_attributes(sources):
    """``logging`` raises KeyError for such a field, usually on an error path that few tests reach."""
    reserved = {*vars(logging.makeLogRecord({})), "message", "asctime"}
    for path, text in sources.items():
        for fields in re.findall(r'\{\s*"action":[^}]*\}', text):
            assert not reserved & set(re.findall(r'"(\w+)":', fields)), path
