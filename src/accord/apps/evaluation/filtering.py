"""Writes a data set again, without some of its rows."""

from __future__ import annotations

import gzip
import itertools
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import IO, TYPE_CHECKING

from accord.cli.errors import EXIT_USAGE, CliError
from accord.grader.formats.documents import (
    is_table,
    list_data_files,
    read_documents,
    read_parquet_batches,
)
from accord.grader.formats.fields import Document
from accord.system.disk import open_replacement

if TYPE_CHECKING:
    import pyarrow

_JSON_SUFFIXES = (".jsonl", ".json", ".jsonl.gz", ".json.gz")
_MAX_GROUP_ROWS = 1024
_MAX_GROUP_BYTES = 8 << 20
"""A row group of the output is held in memory. It ends once it has this size."""


def check_formats(source: Path, output: Path) -> None:
    """Raise CliError unless ``write_rows`` can write this output."""
    is_parquet = all(file.suffix == ".parquet" for file in (output, *list_data_files(source)))
    if not (is_parquet or output.name.endswith(_JSON_SUFFIXES)):
        raise CliError(
            f"--output must end in {', '.join(_JSON_SUFFIXES)}, or for Parquet files in .parquet.",
            EXIT_USAGE,
        )
    if source.exists() and not (source.is_file() or source.is_dir()):
        raise CliError("With --output, the data set is read twice. Save it as a file.", EXIT_USAGE)
    if not output.parent.is_dir():
        raise CliError(f"There is no directory {output.parent}. Create it first.", EXIT_USAGE)


def write_rows(source: Path, rows_path: str | None, is_kept: Sequence[bool], output: Path) -> None:
    """Write the rows that are kept, in the format of the output's suffix. Raises DataError or OSError."""
    with open_replacement(output, durable=False) as file:
        if is_table(output):
            _write_parquet(list_data_files(source), is_kept, file)
            return
        rows = itertools.compress((row for _, row in read_documents(source, rows_path)), is_kept)
        with gzip.open(file, "wb") if output.suffix == ".gz" else nullcontext(file) as stream:
            stream.writelines(_encode_json(rows, is_list=".jsonl" not in output.suffixes[-2:]))


def _encode_json(rows: Iterable[Document], *, is_list: bool) -> Iterable[bytes]:
    yield b"[" if is_list else b""
    for number, row in enumerate(rows):
        separator = "," if is_list and number else ""
        yield f"{separator}{json.dumps(row, default=str)}\n".encode()  # tables may have dates
    yield b"]\n" if is_list else b""


def _write_parquet(files: Sequence[Path], is_kept: Sequence[bool], file: IO[bytes]) -> None:
    """Filter the tables themselves, so that the columns keep their types."""
    import pyarrow.parquet

    schema = pyarrow.parquet.read_schema(files[0])
    for path in files:
        if pyarrow.parquet.read_schema(path) != schema:
            raise CliError(f"{path} has other columns than {files[0]}. Write a .jsonl file.")

    with pyarrow.parquet.ParquetWriter(file, schema) as writer:
        for group in _group_batches(_filter_batches(files, iter(is_kept))):
            writer.write_table(pyarrow.Table.from_batches(group))


def _filter_batches(
    files: Sequence[Path], is_kept: Iterator[bool]
) -> Iterator[pyarrow.RecordBatch]:
    for path in files:
        with path.open("rb") as file:
            for batch in read_parquet_batches(file):
                if any(flags := list(itertools.islice(is_kept, len(batch)))):
                    yield batch if all(flags) else batch.filter(flags)


def _group_batches(batches: Iterable[pyarrow.RecordBatch]) -> Iterator[list[pyarrow.RecordBatch]]:
    """Yield the batches of each row group."""
    group = []
    row_count = size = 0
    for batch in batches:
        group.append(batch)
        row_count += len(batch)
        size += batch.nbytes
        if row_count >= _MAX_GROUP_ROWS or size >= _MAX_GROUP_BYTES:
            yield group
            group = []
            row_count = size = 0
    if group:
        yield group
