"""Executors with their reliability and credit, users, tokens and kept values: few rows, written whole."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence

from accord.core.model.ids import ExecutorName, TokenId
from accord.core.model.serialization import Reader, encode
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import KeptValue
from accord.stores.common import (
    LAST,
    ExecutorReader,
    credit_entries,
    credit_of,
    executor_of,
    same_executor,
)
from accord.stores.sqlite.database import Readers
from accord.stores.sqlite.writer import WritingConnection

_read_user = Reader(User)
_read_token = Reader(Token)
_read_reliability = Reader(Reliability)

EXECUTORS = "SELECT document, last_report FROM executors ORDER BY name"
EXECUTOR = "SELECT document, last_report FROM executors WHERE name = ?"
TOKENS = "SELECT document FROM tokens INDEXED BY tokens_created ORDER BY created, id"
TOKEN_BY_HASH = "SELECT document FROM tokens WHERE hash = ?"  # noqa: S105  # a query, no secret
TOKEN_BY_ID = "SELECT document FROM tokens WHERE id = ?"  # noqa: S105  # as above
USERS = "SELECT document FROM users ORDER BY name"
KEPT = "SELECT value FROM kept WHERE name = ?"
KEPT_BELOW = (
    "SELECT name, value FROM kept WHERE name >= ? AND name != ? AND name < ? ORDER BY name LIMIT ?"
)
RECORDS = "SELECT document FROM reliability ORDER BY executor, class"
RECORD = "SELECT document FROM reliability WHERE executor = ? AND class = ?"
CREDIT = "SELECT kind, name, amount FROM credit ORDER BY kind, name"


class SqliteAccounts:
    """The part of the store that keeps them."""

    def __init__(self, writer: WritingConnection, readers: Readers) -> None:
        self._writer = writer
        self._readers = readers
        self._known = ExecutorReader()

    def executors(self) -> list[Executor]:
        with self._readers.one() as db:
            return self._known.executors(db.execute(EXECUTORS))

    def put_executor(self, executor: Executor, expected: Executor | None) -> bool:
        def work(db: sqlite3.Connection) -> bool:
            row = db.execute(EXECUTOR, (executor.name,)).fetchone()
            stored = executor_of(*row) if row else None
            if not same_executor(stored, expected):
                return False
            seen = max(executor.last_report, stored.last_report if stored else 0.0)
            db.execute(
                "INSERT OR REPLACE INTO executors (name, last_report, document) VALUES (?, ?, ?)",
                (executor.name, seen, encode(executor)),
            )
            return True

        return self._writer.do(work)

    def forget_executor(self, name: ExecutorName) -> bool:
        def work(db: sqlite3.Connection) -> bool:
            db.execute("DELETE FROM reliability WHERE executor = ?", (name,))
            return db.execute("DELETE FROM executors WHERE name = ?", (name,)).rowcount == 1

        return self._writer.do(work)

    def touch(self, seen: Mapping[ExecutorName, float]) -> None:
        if seen:
            change = "UPDATE executors SET last_report = ?1 WHERE name = ?2 AND last_report < ?1"
            values = [(time, name) for name, time in seen.items()]
            self._writer.do(lambda db: db.executemany(change, values))

    def reliability(self) -> list[Reliability]:
        return [_read_reliability(document) for document in self._documents(RECORDS)]

    def put_reliability(
        self, records: Sequence[tuple[Reliability, Reliability | None]]
    ) -> list[bool]:
        if not records:
            return []
        return self._writer.do(lambda db: [_put(db, record, old) for record, old in records])

    def add_credit(self, earned: Credit) -> None:
        change = (
            "INSERT INTO credit (kind, name, amount) VALUES (?, ?, ?) "
            "ON CONFLICT DO UPDATE SET amount = amount + excluded.amount"
        )
        self._writer.do(lambda db: db.executemany(change, credit_entries(earned)))

    def credit(self) -> Credit:
        with self._readers.one() as db:
            return credit_of(db.execute(CREDIT))

    def put_token(self, token: Token, user: User) -> None:
        def work(db: sqlite3.Connection) -> None:
            db.execute(
                "INSERT OR REPLACE INTO tokens (id, hash, created, document) VALUES (?, ?, ?, ?)",
                (token.id, token.hash, token.created, encode(token)),
            )
            values = (user.name, encode(user))
            db.execute("INSERT OR IGNORE INTO users (name, document) VALUES (?, ?)", values)

        self._writer.do(work)

    def put_user(self, user: User) -> None:
        change = "INSERT OR REPLACE INTO users (name, document) VALUES (?, ?)"
        self._writer.do(lambda db: db.execute(change, (user.name, encode(user))))

    def users(self) -> list[User]:
        return [_read_user(document) for document in self._documents(USERS)]

    def tokens(self) -> list[Token]:
        return [_read_token(document) for document in self._documents(TOKENS)]

    def token_by_hash(self, hash_: str) -> Token | None:
        return next(map(_read_token, self._documents(TOKEN_BY_HASH, hash_)), None)

    def token_by_id(self, id_: TokenId) -> Token | None:
        return next(map(_read_token, self._documents(TOKEN_BY_ID, id_)), None)

    def _documents(self, query: str, *values: object) -> list[bytes]:
        return [document for (document,) in self._readers.rows(query, *values)]

    def keep(self, name: str, value: bytes) -> bytes:
        def work(db: sqlite3.Connection) -> bytes:
            db.execute("INSERT OR IGNORE INTO kept (name, value) VALUES (?, ?)", (name, value))
            return _kept(db, name) or b""

        return self._writer.do(work)

    def kept(self, name: str) -> bytes | None:
        with self._readers.one() as db:
            return _kept(db, name)

    def exchange(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        def work(db: sqlite3.Connection) -> bool:
            if _kept(db, name) != expected:
                return False
            if value is None:
                db.execute("DELETE FROM kept WHERE name = ?", (name,))
            else:
                db.execute("INSERT OR REPLACE INTO kept (name, value) VALUES (?, ?)", (name, value))
            return True

        return self._writer.do(work)

    def kept_below(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeptValue]:
        with self._readers.one() as db:
            found = db.execute(KEPT_BELOW, (max(prefix, after), after, prefix + LAST, limit))
            return [KeptValue(name=name, value=value) for name, value in found]


def _kept(db: sqlite3.Connection, name: str) -> bytes | None:
    row = db.execute(KEPT, (name,)).fetchone()
    return row[0] if row else None


def _put(db: sqlite3.Connection, record: Reliability, expected: Reliability | None) -> bool:
    key = (record.executor, record.task_class)
    row = db.execute(RECORD, key).fetchone()
    if (_read_reliability(row[0]) if row else None) != expected:
        return False
    db.execute(
        "INSERT OR REPLACE INTO reliability (executor, class, document) VALUES (?, ?, ?)",
        (*key, encode(record)),
    )
    return True
