"""Runs an SQL reply on the row's database, or on the tables that a test's input creates.

This file runs in the program's sandbox. It uses Python's SQLite, as BIRD does. The program sqlite3 would
round numbers, take commands that are not SQL, and refuse strings in double quotes.
"""

from __future__ import annotations

import json
import os
import sqlite3
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

DATABASE_PATH = "database.sqlite"
REPLY_PATH = "main.sql"
INPUTS_PATH = "inputs.json"


def format_rows(rows: Iterable[Sequence[object]]) -> str:
    r"""Return a text that is the same for two results exactly if Python finds their sets of rows equal.

    >>> format_rows([(2.0, "a"), (None, b"1"), (2, "a")])
    '[2, "a"]\n[null, {"blob": "31"}]\n'
    """
    lines = {json.dumps(list(map(_to_json, row)), ensure_ascii=False) for row in rows}
    return "".join(f"{line}\n" for line in sorted(lines))


def _to_json(value: object) -> object:
    if isinstance(value, bytes):
        return {"blob": value.hex()}
    is_whole = isinstance(value, bool) or (isinstance(value, float) and value.is_integer())
    return int(value) if is_whole else value  # type: ignore[call-overload]  # it is a number


def _connect(setup: str) -> sqlite3.Connection:
    # An immutable database needs no locks, through which replies could hold each other up.
    uri = f"file:{DATABASE_PATH}?immutable=1" if os.path.exists(DATABASE_PATH) else ":memory:"
    connection = sqlite3.connect(uri, uri=True, isolation_level=None)
    # A large sort would exceed the limit on a file's size.
    connection.execute("PRAGMA temp_store = MEMORY")
    connection.executescript(setup)
    return connection


def _split_statements(script: str) -> Iterator[str]:
    """Yield each statement. A semicolon may also be in a string, a comment or a trigger."""
    statement = ""
    for part in script.split(";"):
        statement += f"{part};"
        if sqlite3.complete_statement(statement):
            yield statement
            statement = ""
    yield statement[:-1]


def _format_as_shell(connection: sqlite3.Connection, value: object) -> bytes:
    """Return a value as the program sqlite3 prints it."""
    if isinstance(value, float):
        (value,) = connection.execute("SELECT CAST(? AS TEXT)", [value]).fetchone()
    if value is None:
        return b""
    return value if isinstance(value, bytes) else str(value).encode()


def run_reply(*, compares_rows: bool) -> None:
    """Print the set of rows of the reply's one statement, or else the lines of all its statements."""
    sys.tracebacklimit = 0  # this file's lines would mean nothing to the model
    connection = _connect(sys.stdin.buffer.read().decode())
    with open(REPLY_PATH, encoding="utf-8", newline="") as file:
        reply = file.read()

    if compares_rows:
        sys.stdout.buffer.write(format_rows(connection.execute(reply)).encode())
        return
    for statement in _split_statements(reply):
        for row in connection.execute(statement):
            values = (_format_as_shell(connection, value) for value in row)
            sys.stdout.buffer.write(b"|".join(values) + b"\n")


def check_inputs() -> None:
    """Raise an error unless the database opens, and each test's input runs."""
    with open(INPUTS_PATH, encoding="utf-8") as file:
        for setup in json.load(file):
            _connect(setup).execute("SELECT * FROM sqlite_master").fetchall()
