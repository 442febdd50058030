"""Each reader refuses a huge or deeply nested file, and names the limit."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from werkzeug.exceptions import BadRequest

from accord.apps.problems.authoring.packages.settings import load_yaml
from accord.cli.errors import CliError
from accord.cli.user.batch_params import read_json_object
from accord.client.files.nesting import MAX_DEPTH, TooDeep, parse_nested
from accord.client.files.text import MAX_TEXT_SIZE, read_text
from accord.config import loading
from accord.core.model.errors import Invalid
from accord.core.model.languages import parse_definition
from accord.gateway.http.parsing import parse_json_blocking
from accord.grader.errors import DataError
from accord.grader.formats.documents import read_documents
from accord.grader.replies.extraction import Target, extract_code

READERS: dict[str, tuple[str, Callable[[Path], object]]] = {
    "settings.toml": ("a = %s", loading._read_file),
    "settings.json": ('{"a": %s}', loading._read_file),
    "accord.yaml": ("a: %s", load_yaml),
    "batch.json": ('{"a": %s}', lambda path: read_json_object(str(path))),
    "samples.jsonl": ('{"a": %s}', lambda path: [*read_documents(path)]),
    "request": ('{"a": %s}', lambda path: parse_json_blocking(path.read_bytes(), 10**6)),
}


def nest(depth: int) -> str:
    return "[" * depth + "]" * depth


@pytest.mark.parametrize("depth", [MAX_DEPTH, 5000])
@pytest.mark.parametrize("name", READERS)
def test_deep_document_is_refused_with_the_limit(tmp_path, name, depth):
    template, read = READERS[name]
    (tmp_path / name).write_text(template % nest(depth))
    errors = (ValueError, Invalid, CliError, DataError, BadRequest)
    with pytest.raises(errors, match="more than 200 levels"):
        read(tmp_path / name)


def test_deep_definition_of_a_language_is_refused():
    with pytest.raises(Invalid, match="nested too deeply"):
        parse_definition(f"a = {nest(5000)}", "language.toml")


@pytest.mark.parametrize(
    ("name", "text", "advice"),
    [
        ("b.txt", '{"completion": "x"}', "b.txt: it looks like JSON"),
        ("b.jsonlines", '{"completion": "x", "completion": "y"}', "completion is given twice"),
        ("b.json", "[{}]\n[{}]", "one record on each line"),
    ],
)
def test_samples_in_a_directory_are_read_or_refused(tmp_path, name, text, advice):
    (tmp_path / "a.json").write_text('{\n"a": {"b": 1, "b": 2}\n}\n\n{\n"a": 2\n}\n')
    assert len([*read_documents(tmp_path)]) == 2
    (tmp_path / name).write_text(text)
    with pytest.raises(DataError, match=advice):
        [*read_documents(tmp_path)]


def test_limit_on_nesting_is_exact():
    assert parse_nested(json.loads, nest(MAX_DEPTH))
    with pytest.raises(TooDeep):
        parse_nested(json.loads, nest(MAX_DEPTH + 1))


def test_huge_file_is_refused_unread(tmp_path):
    with (tmp_path / "f").open("wb") as file:
        file.truncate(MAX_TEXT_SIZE + 1)
    with pytest.raises(OSError, match="over 1,073,741,824 bytes"):
        read_text(tmp_path / "f")


@pytest.mark.parametrize("field", ["role", "type", "content", "tool_calls"])
def test_reply_of_any_depth_raises_nothing(field):
    value: list[object] = []
    for _ in range(200_000):
        value = [value]
    assert extract_code([{"content": "Sorry", field: value}], Target()).refusal
