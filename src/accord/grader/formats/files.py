"""Reads the files that a row brings, and uploads them."""

from __future__ import annotations

import base64
import os
import re
from pathlib import Path
from typing import IO, Any

import msgspec

from accord.client.http.json_values import encode_text
from accord.core.lifecycle.admission import check_paths, normalize_path
from accord.core.model.errors import Invalid
from accord.core.model.languages import HELPER_DIR, PRESETS
from accord.grader.errors import DataError
from accord.grader.formats.fields import USUAL_NAMES, Row, advise_option
from accord.grader.guest.sql_runner import DATABASE_PATH
from accord.grader.options import ReadOptions
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.files import MAX_COPIED_BYTES, RowFile, RowFiles
from accord.grader.tasks.packages import find_packages
from accord.grader.tasks.script_analysis import list_named_entry_points

_MAX_FILES = 240
"""A task has at most 256, and Accord adds some of its own."""
_MAX_SHOWN_CHARS = 200
_CLASS_PATTERN = re.compile(r"^class ", re.MULTILINE)
_FORMS = 'its text, its bytes, {"base64": …} or {"path": …}'


def read_files(row: Row, store: ContentStore, options: ReadOptions) -> RowFiles:
    """Return a row's files, without the one that the reply replaces. Raises DataError, and like ``store``."""
    program, tests = (_list_files(row, role) for role in ("files", "test_files"))
    if twice := min(program.keys() & tests.keys(), default=""):
        raise DataError(
            f"Both its files and its test_files have {twice}. The tests get both kinds."
        )
    if database := _find_database(row, options):
        if DATABASE_PATH in (*program, *tests):
            raise DataError(f"It has a database, and a file {DATABASE_PATH}. Rename the file.")
        program[DATABASE_PATH] = database

    reply_path = read_reply_path(row)
    for values in (program, tests):
        values.pop(reply_path, None)
    _check_names([*program, *tests])

    def read_all(values: dict[str, Any]) -> dict[str, RowFile]:
        return {
            name: _read_file(name, values[name], store, options, reply_path)
            for name in sorted(values)
        }

    return RowFiles(program=read_all(program), tests=read_all(tests))


def read_reply_path(row: Row) -> str:
    """Return the path that a row gives its replies, or an empty string. Raises DataError."""
    if path := normalize_path(row.get_text("reply_file")):
        _check_names([path])
    return path


def is_sql(row: Row, options: ReadOptions) -> bool:
    """Return whether a row's replies are SQL."""
    name = options.language or row.get_text("language").lower()
    return name.partition("@")[0] in ("sql", *PRESETS["sql"].aliases)


def _list_files(row: Row, role: str) -> dict[str, Any]:
    # An empty file is not blank, so the usual search would miss it.
    value = row.get(role) if role in row.paths else row.fields.get(USUAL_NAMES[role][0])
    value = row.decode(value) or {}
    if not (isinstance(value, dict) and all(isinstance(name, str) for name in value)):
        raise DataError(
            f"Its {role} must be an object with the name of each file and {_FORMS}. If the field means "
            f"something else, give it an empty path. {advise_option(role)}"
        )

    # A table gives each row the names of all rows, with null for those that it lacks.
    present = {name: item for name, item in value.items() if _drop_nulls(item) not in (None, {})}
    files = {normalize_path(name): item for name, item in present.items()}
    if len(files) < len(present):
        raise DataError(f"Two of its {role} have the same name. Rename one.")
    return files


def _drop_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: item for name, item in value.items() if item is not None}
    return value


def _find_database(row: Row, options: ReadOptions) -> Any:
    """Return the database of an SQL row, as a file is given. Other rows may mean anything by that field."""
    if not is_sql(row, options):
        if row.paths.get("database") and row.get("database"):
            raise DataError(
                "It has a database, but its language is not sql. Put it among its files."
            )
        return None

    value = row.decode(row.get("database"))
    if isinstance(value, str | os.PathLike):
        value = {"path": value}
    match value:
        case {"path": str() | os.PathLike() as name}:
            log = Path(f"{_find_path(os.fspath(name), options)}-wal")
            if log.exists() and log.stat().st_size:
                raise DataError(
                    f"A part of its database is still in {log}. Close the programs that use it, or run "
                    "PRAGMA wal_checkpoint(TRUNCATE)."
                )
    return value


def _check_names(names: list[str]) -> None:
    if len(names) > _MAX_FILES:
        raise DataError(f"It has {len(names):,} files. A row can have {_MAX_FILES}.")
    try:
        check_paths(names, "files")
    except Invalid as error:
        raise DataError(error.message) from error
    if own := next((name for name in names if name.startswith(HELPER_DIR)), ""):
        raise DataError(f"It has a file {own}, but Accord needs that name. Rename it.")


def _read_file(
    name: str, value: Any, store: ContentStore, options: ReadOptions, reply_path: str
) -> RowFile:
    match _drop_nulls(value):
        case str(text):
            data = encode_text(text)
        case bytes():
            data = value
        case {"base64": str(text), **others} if not others:
            try:
                data = base64.b64decode(text, validate=True)
            except ValueError as error:
                raise DataError(f"Its file {name} is not valid base64: {error}.") from error
        case {"path": str() | os.PathLike() as path, **others} if not others:
            with _open_file(_find_path(os.fspath(path), options)) as file:
                if os.fstat(file.fileno()).st_size > MAX_COPIED_BYTES:
                    return RowFile(store.add_file(file), is_large=True)
                data = file.read()
        case _:
            raise DataError(f"Its file {name} must be {_FORMS}.")

    row_file = RowFile(store.add_shared(data), is_large=len(data) > MAX_COPIED_BYTES)
    if row_file.is_large or not name.endswith(".py"):
        return row_file
    return _describe_module(row_file, data.decode("utf-8-sig", "replace"), reply_path)


def _describe_module(file: RowFile, code: str, reply_path: str) -> RowFile:
    module = reply_path.removesuffix(".py").replace("/", ".")
    names = list_named_entry_points(code, module) if module and module in code else ()
    return msgspec.structs.replace(
        file,
        packages=tuple(sorted(find_packages(code))),
        has_classes=bool(_CLASS_PATTERN.search(code)),
        reply_names=tuple(sorted(names)),
    )


def _open_file(path: Path) -> IO[bytes]:
    try:
        return path.open("rb")
    except OSError as error:
        raise DataError(f"It names {path}, which cannot be read: {error.strerror}.") from error


def _find_path(name: str, options: ReadOptions) -> Path:
    """Return the regular file that a row names. A data set must not upload any other file of this machine."""
    shown = repr(name[:_MAX_SHOWN_CHARS])
    if (directory := options.files) is None:
        raise DataError(
            f"It names the file {shown}. Give the directory that has it with --files, or in Python "
            "with files=."
        )

    try:
        path = Path(os.path.realpath(directory / name))
    except ValueError as error:
        raise DataError(f"It names the file {shown}, which is not a path.") from error
    if not path.is_relative_to(directory):
        raise DataError(
            f"It names the file {shown}, which is outside {directory}, or a link out of it."
        )
    if not path.is_file():
        raise DataError(f"It names the file {shown}, but {directory} has no such file.")
    return path
