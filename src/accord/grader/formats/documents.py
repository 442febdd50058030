"""Reads the records of a data set one at a time, from JSON lines, JSON, Parquet or Arrow."""

from __future__ import annotations

import gzip
import itertools
import json
import re
import zlib
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from accord.client.extras import format_install_command
from accord.client.files.nesting import parse_nested
from accord.client.files.text import BadText, read_lines, read_text
from accord.grader.errors import DataError, locate_errors
from accord.grader.formats.encodings import convert, load_json
from accord.grader.formats.fields import Document, Row

if TYPE_CHECKING:
    import pyarrow

_GZIP_MAGIC = b"\x1f\x8b"
_DATA_FILE_PATTERN = re.compile(
    r"[^.].*\.((jsonl?|jsonlines|ndjson)(\.gz|\.txt|(?P<packed>\.(zstd?|bz2|xz|zip|lz4)))?|parquet|arrow)",
    re.IGNORECASE,
)
_OTHER_FILE_PATTERN = re.compile(
    r".*\.results\.json(\.gz)?|dataset_(infos?|dict)\.json|state\.json"
)
"""MultiPL-E's harness and Hugging Face's ``save_to_disk`` put these files beside the data."""
_JSON_START_PATTERN = re.compile(rb'[\xbb\xbf\xef\xfe\xff\s\[]*\{\s*"')
_ROWS_PER_READ = 4
"""A row can have a hundred megabytes of tests."""
_PARQUET_BUFFER_BYTES = 1 << 20
GENERATIONS_FIELD = "generations"
"""bigcode-evaluation-harness saves a bare list for each problem, which becomes a record with this field."""
_APPS_QUESTION_PATTERN = "[0-9]*/question.txt"
"""The files by which a directory is recognized as a split of APPS."""
ROWS_ROLE = "rows"
"""The role of the field that lists the rows, in a file that is one JSON object."""


def read_documents(path: Path, rows_path: str | None = None) -> Iterator[tuple[str, Document]]:
    """Yield (place, row) for each row of a file, or of the data files below a directory.

    Only a file that is one JSON value is held in memory as a whole. Raises DataError or OSError.
    """
    if any(path.glob(_APPS_QUESTION_PATTERN)):
        yield from _read_apps_split(path)
        return
    is_empty = True
    for file in list_data_files(path):
        for place, value in _read_table(file) if is_table(file) else _read_json(file):
            if not isinstance(value, dict):
                raise _error(place, "it must be a JSON object.")
            for item in _unwrap(place, value, rows_path):
                is_empty = False
                yield item
    if is_empty:
        problem = "it has no JSON, Parquet or Arrow records." if path.is_dir() else "it is empty."
        raise _error(str(path), problem)


def is_table(path: Path) -> bool:
    return path.suffix.lower() in (".parquet", ".arrow")


def _unwrap(place: str, value: Document, rows_path: str | None) -> Iterator[tuple[str, Document]]:
    """Yield the rows in an object: those at a path, its values if it is keyed by id, or else itself."""
    if _is_data_frame(value):
        raise _error(
            place,
            'it has the columns of a table. Write it with to_json(orient="records", lines=True).',
        )
    if rows_path:
        with locate_errors(place):
            items = Row(value, {ROWS_ROLE: rows_path}).get(ROWS_ROLE)
            rows = convert(items, list[Document], rows_path)
        yield from ((f"{place}, item {number}", row) for number, row in enumerate(rows, 1))
    elif value and all(
        isinstance(row, dict) and not key.isidentifier() for key, row in value.items()
    ):
        yield from ((f"{place}, key {key}", {"id": key, **row}) for key, row in value.items())
    else:
        yield place, value


def _is_data_frame(value: Document) -> bool:
    """Return whether pandas has written an object in its default orientation, or as ``split``."""
    if value.keys() == {"columns", "index", "data"}:
        return True
    return len(value) > 1 and all(
        isinstance(column, dict) and column and all(map(str.isdigit, column))
        for column in value.values()
    )


def _read_apps_split(directory: Path) -> Iterator[tuple[str, Document]]:
    """Yield the problems in ``test`` or ``train`` of the archive that APPS publishes."""
    for question in sorted(directory.glob(_APPS_QUESTION_PATTERN)):
        row = {"id": question.parent.name.lstrip("0") or "0", "input_output": ""}
        for file in sorted(question.parent.iterdir()):
            if file.is_file() and not file.name.startswith("."):
                try:
                    row[file.stem] = read_text(file)
                except BadText as error:
                    raise DataError(str(error)) from error
        yield str(question.parent), row


def list_data_files(directory: Path) -> list[Path]:
    """Return the data files below a directory. For a file, return only that.

    Raises DataError for a file that begins like JSON, but is not named so.
    """
    if not directory.is_dir():
        return [directory]

    files = []
    for path in sorted(directory.rglob("*")):
        is_hidden = any(part.startswith(".") for part in path.relative_to(directory).parts)
        if is_hidden or _OTHER_FILE_PATTERN.fullmatch(path.name):
            continue
        if _DATA_FILE_PATTERN.fullmatch(path.name):
            files.append(path)
        elif (path.suffix in ("", ".txt") or ".json" in path.name) and _begins_like_json(path):
            raise _error(str(path), "it looks like JSON. Name it .jsonl, or move it elsewhere.")
    return files


def _begins_like_json(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return _JSON_START_PATTERN.match(file.read(100).replace(b"\0", b"")) is not None


def _read_json(path: Path) -> Iterator[tuple[str, Any]]:
    if ".riegeli" in path.name:
        raise _error(str(path), "Riegeli cannot be read. Use the data set's Parquet files.")
    if (match := _DATA_FILE_PATTERN.fullmatch(path.name)) and match["packed"]:
        raise _error(str(path), "of the compressed formats, only gzip can be read. Unpack it.")
    with path.open("rb") as file:
        is_compressed = file.peek(len(_GZIP_MAGIC)).startswith(_GZIP_MAGIC)
        try:
            stream = gzip.GzipFile(fileobj=file) if is_compressed else file
            yield from _parse_lines(read_lines(stream, str(path)), path)
        except BadText as error:
            raise DataError(str(error)) from error
        except MemoryError as error:
            advice = "Write one record on each line, or give the process more memory."
            raise _error(str(path), f"it does not fit into memory. {advice}") from error
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise _error(str(path), f"it cannot be decompressed: {error}.") from error


def _parse_lines(file: Iterator[str], path: Path) -> Iterator[tuple[str, Any]]:
    """Yield the value of each line, or the items of one list, or objects that span several lines."""
    lines = ((number, line) for number, line in enumerate(file, 1) if not line.isspace())
    if (first := next(lines, None)) is None:
        return
    start = first[1][:100].strip()
    if start == "{":
        # jq prints each object on many lines, of which only the first is a brace without indentation.
        number = first[0]
        parts = [first[1]]
        for next_number, line in enumerate(file, first[0] + 1):
            if line == "{\n" and next(filter(str.strip, reversed(parts))) == "}\n":
                yield f"{path}, line {number}", _parse("".join(parts), path, number)
                number = next_number
                parts = []
            parts.append(line)
        place = str(path) if number == first[0] else f"{path}, line {number}"
        yield place, _parse("".join(parts), path, number)
    elif start.startswith("["):
        items = _parse("".join([first[1], *file]), path, first[0])
        for number, item in enumerate(items, 1):
            record = {GENERATIONS_FIELD: item} if isinstance(item, list) else item
            yield f"{path}, item {number}", record
    else:
        for number, line in itertools.chain([first], lines):
            yield f"{path}, line {number}", _parse(line.rstrip(), path, number)


def _parse(text: str, path: Path, first_line: int) -> Any:
    repeated: list[tuple[Document, str]] = []

    def build_object(pairs: list[tuple[str, Any]]) -> Document:
        if len(built := dict(pairs)) < len(pairs):
            repeated.append((built, Counter(key for key, _ in pairs).most_common(1)[0][0]))
        return built

    try:
        value = parse_nested(partial(load_json, build_object=build_object), text)
    except json.JSONDecodeError as error:
        place = f"{path}, line {first_line + error.lineno - 1}"
        advice = " Write one record on each line." if error.msg == "Extra data" else ""
        problem = f"it is not JSON: {error.msg}: column {error.colno}.{advice}"
        raise _error(place, problem) from error
    except ValueError as error:
        raise _error(f"{path}, line {first_line}", f"it cannot be read: {error}.") from error

    # Deeper objects are a test's data, which its own harness reads in the same way.
    records = set(map(id, value if repeated and isinstance(value, list) else [value]))
    for record, key in repeated:
        if id(record) in records:
            raise _error(f"{path}, line {first_line}", f"{key[:100]} is given twice. Remove one.")
    return value


def _read_table(path: Path) -> Iterator[tuple[str, Any]]:
    try:
        import pyarrow.ipc
    except ImportError as error:
        raise _error(
            str(path), f"reading it needs PyArrow: {format_install_command('parquet')}"
        ) from error

    with path.open("rb") as file:
        try:
            is_arrow = path.suffix.lower() == ".arrow"
            batches = pyarrow.ipc.open_stream(file) if is_arrow else read_parquet_batches(file)
            rows = (
                batch.slice(n, 1).to_pylist()[0] for batch in batches for n in range(len(batch))
            )
            yield from ((f"{path}, row {number}", row) for number, row in enumerate(rows, 1))
        except pyarrow.ArrowException as error:
            raise _error(str(path), f"it cannot be read: {error}.") from error


def read_parquet_batches(file: IO[bytes]) -> Iterator[pyarrow.RecordBatch]:
    """Yield a Parquet file's rows, a few at a time. Raises ImportError and PyArrow's errors."""
    import pyarrow.parquet

    # With pre_buffer, PyArrow keeps all that it has read. Each of its threads would keep freed memory.
    table = pyarrow.parquet.ParquetFile(file, buffer_size=_PARQUET_BUFFER_BYTES, pre_buffer=False)
    yield from table.iter_batches(_ROWS_PER_READ, use_threads=False)


def _error(place: str, problem: str) -> DataError:
    return DataError(f"{place}: {problem}")
