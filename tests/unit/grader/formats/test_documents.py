"""Data sets and samples as other tools write them."""

import gzip
import json

import pytest

from accord.grader.errors import DataError
from accord.grader.formats.documents import read_documents

ROWS = [
    {"task_id": "a", "completion": "é", "meta": {"n": [{}]}},
    {"task_id": "b", "completion": "2"},
]
LINES = "".join(f"{json.dumps(row, ensure_ascii=False)}\r\n" for row in ROWS)


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("s.ndjson", LINES.encode()),
        ("S.JSONL", LINES.encode("utf-8-sig")),
        ("s.jsonl.txt", LINES.encode("utf-16")),
        ("s.ndjson.gz", gzip.compress(LINES.encode("utf-16"), mtime=0)),
        ("jq.json", "".join(f"{json.dumps(row, indent=2)}\n" for row in ROWS).encode()),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_form_in_a_directory_gives_the_same_rows(tmp_path, name, data):
    (tmp_path / name).write_bytes(data)

    assert [row for _, row in read_documents(tmp_path)] == ROWS


@pytest.mark.parametrize(
    ("name", "data", "message"),
    [
        ("s.jsonl", LINES.encode("cp1252"), "s.jsonl, line 1: this is not UTF-8"),
        ("s.jsonl.zst", b"", "Unpack it"),
        ("s.json", b'{"task_id": {"0": "a"}, "completion": {"0": "1"}}', 'orient="records"'),
        ("s.json", b'{"columns": ["task_id"], "index": [0], "data": [["a"]]}', 'orient="records"'),
    ],
    ids=["code page", "zstd", "pandas", "pandas split"],
)
def test_any_other_is_refused_with_what_to_change(tmp_path, name, data, message):
    (tmp_path / name).write_bytes(data)

    with pytest.raises(DataError, match=message):
        [*read_documents(tmp_path)]
