"""Data sets as Hugging Face publishes them, read with the real PyArrow."""

from __future__ import annotations

import tracemalloc

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from accord.apps.evaluation.filtering import write_rows
from accord.grader.errors import DataError
from accord.grader.formats.documents import read_documents
from accord.grader.formats.encodings import to_builtins

ROWS = [{"name": f"p{n}", "public_tests": {"input": ["1"], "output": [str(n)]}} for n in range(9)]


def test_shards_are_read_in_order(tmp_path):
    pq.write_table(pa.Table.from_pylist(ROWS[:6]), tmp_path / "test-0.parquet")
    rest = pa.Table.from_pylist(ROWS[6:])
    with pa.ipc.new_stream(str(tmp_path / "test-1.arrow"), rest.schema) as writer:
        writer.write_table(rest)
    assert [document for _, document in read_documents(tmp_path)] == ROWS


def test_damaged_table_is_refused(tmp_path):
    (tmp_path / "test.parquet").write_text("version 1")
    with pytest.raises(DataError, match="cannot be read"):
        list(read_documents(tmp_path))


def test_a_filtered_table_keeps_its_types(tmp_path):
    table = pa.table({"id": pa.array(range(100), pa.int8())})
    pq.write_table(table, tmp_path / "all.parquet")
    is_kept = [n in (0, 99) for n in range(100)]
    write_rows(tmp_path / "all.parquet", None, is_kept, tmp_path / "clean.parquet")
    assert pq.read_table(tmp_path / "clean.parquet") == table.take([0, 99])


def test_a_row_of_pandas_becomes_plain_data():
    assert to_builtins(pa.Table.from_pylist(ROWS).to_pandas().iloc[0]) == ROWS[0]


def test_a_null_of_pandas_is_none():
    column = pa.array([1, None]).to_pandas().astype("Int64")
    assert to_builtins(column.tolist()) == [1, None]


def test_large_rows_of_parquet_are_read_and_written_a_few_at_a_time(tmp_path):
    source, output = tmp_path / "all.parquet", tmp_path / "clean.parquet"
    texts = [f"{n:<1000000}" for n in range(40)]
    pq.write_table(pa.table({"tests": texts}), source, row_group_size=1, compression="none")

    tracemalloc.start()  # PyArrow reads a Python file into Python's memory
    assert sum(1 for _ in read_documents(source)) == len(texts)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    write_rows(source, None, [True] * len(texts), output)

    assert peak_bytes < 20 << 20
    assert pq.read_metadata(output).row_group(0).num_rows < 16
    assert pq.read_table(output)["tests"].to_pylist() == texts
