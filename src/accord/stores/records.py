"""Store the small records of both databases: executors with their reliability and credit, users, tokens,
key-value pairs and the records of blobs.

These small records are read and written whole. ``RecordStore`` encodes them, and each database
supplies a few row operations.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.lifecycle.blobs import BlobRecord
from accord.core.model.ids import Digest, TokenId, UserName
from accord.core.model.serialization import Decoder, encode, preserve_unknown_fields
from accord.core.model.user import NO_USER, Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import (
    AccountStore,
    BlobIndex,
    ExecutorStore,
    KeyValue,
    KeyValueStore,
    Record,
    RecordKind,
    ReferenceReaders,
    ValueReferences,
    Writes,
)

Key = tuple[str, ...]
Row = tuple[Any, ...]
"""A record's values in the order of ``Table.columns``."""

_MAX_PAGE_BYTES = 4 << 20
_MAX_CHARACTER = "\U0010ffff"

_read_executor = Decoder(Executor)
_read_reliability = Decoder(Reliability)
_read_user = Decoder(User)
_read_token = Decoder(Token)
read_blob_record = Decoder(BlobRecord)


class Table(msgspec.Struct, frozen=True):
    """A table of SQLite, or a collection of MongoDB."""

    name: str
    key: Key
    values: tuple[str, ...]
    order: tuple[str, ...] = ()
    """The columns by which a scan sorts before it sorts by the key."""

    @property
    def columns(self) -> tuple[str, ...]:
        return self.key + self.values


EXECUTORS = Table("executors", ("name",), ("last_report", "document"))
RELIABILITY = Table("reliability", ("executor", "task_class"), ("document",))
CREDIT = Table("credit", ("kind", "name"), ("amount",))
USERS = Table("users", ("name",), ("document",))
TOKENS = Table("tokens", ("id",), ("hash", "created", "user", "document"), order=("created",))
KEY_VALUES = Table("key_values", ("name",), ("value",))
BLOB_RECORDS = Table("blob_records", ("digest",), ("check_at", "document"))
FILE_BYTES = Table("file_bytes", ("user",), ("bytes",))


class RecordStore[Transaction](ExecutorStore, AccountStore, KeyValueStore, BlobIndex):
    """The base class of both databases' record stores.

    A subclass implements the abstract methods, ``touch``, and the queries of ``BlobIndex``.

    ``carry_unknown`` preserves fields that another version of Accord wrote into executor and reliability
    records, for databases that several versions share.
    """

    def __init__(self, *, carry_unknown: bool) -> None:
        self._carry_unknown = carry_unknown
        self._executor_cache: dict[bytes, Executor] = {}
        self._reference_readers: ReferenceReaders = {}

    @abstractmethod
    def now(self) -> float:
        """Return the store's time."""

    @abstractmethod
    def _index_value(
        self, tx: Transaction, name: str, references: ValueReferences, now: float
    ) -> None:
        """Replace the references of a key-value pair, and add a release if it has lost some."""

    @abstractmethod
    def _scan(self, table: Table) -> Iterable[Row]:
        """Return all rows, in the table's order."""

    @abstractmethod
    def _scan_values(self, start: str, skip: str, stop: str, limit: int) -> Iterable[Row]:
        """Return one page of key-value rows with ``start <= name < stop``, except the name ``skip``."""

    @abstractmethod
    def _find(self, table: Table, column: str, value: str) -> Row | None:
        """Return a row by an indexed column."""

    @abstractmethod
    def _find_all(self, table: Table, column: str, values: Collection[str]) -> Iterable[Row]:
        """Return the rows that have one of these values in an indexed column."""

    @abstractmethod
    def _transact[T](self, work: Callable[[Transaction], T]) -> T:
        """Run ``work`` atomically and durably. It may be run again after a rollback."""

    @abstractmethod
    def _get_rows(self, tx: Transaction, table: Table, keys: Collection[Key]) -> dict[Key, Row]:
        """Return the rows of those keys that exist."""

    @abstractmethod
    def _put_rows(
        self, tx: Transaction, table: Table, rows: Sequence[Row], *, replace: bool = True
    ) -> None:
        """Insert rows. On a key conflict, overwrite the stored row if ``replace`` is set, else skip."""

    @abstractmethod
    def _delete_rows(self, tx: Transaction, table: Table, first_keys: Collection[str]) -> None:
        """Delete the rows whose first key column has one of these values."""

    @abstractmethod
    def _add_credit(self, tx: Transaction, rows: Sequence[Row]) -> None:
        """Add the amounts in these rows of ``CREDIT`` to the stored ones."""

    def _merge_document(self, document: bytes, stored: bytes, read: Decoder[Any]) -> bytes:
        return (
            preserve_unknown_fields(document, stored, read)[0] if self._carry_unknown else document
        )

    def _get_row(self, tx: Transaction, table: Table, name: str) -> Row | None:
        return self._get_rows(tx, table, [(name,)]).get((name,))

    def executors(self) -> list[Executor]:
        # A judicator reads thousands each second, and usually only last_report has changed.
        cached = self._executor_cache
        decoded = {}
        for _, last_report, document in self._scan(EXECUTORS):
            executor = cached.get(document) or _read_executor(document)
            if executor.last_report != last_report:
                executor = msgspec.structs.replace(executor, last_report=last_report)
            decoded[document] = executor
        self._executor_cache = decoded
        return list(decoded.values())

    def _write_executors(self, tx: Transaction, writes: Writes) -> None:
        """Store the part of a commit that concerns executors, their reliability and credit."""
        if writes.forgotten_executors:
            self._delete_rows(tx, RELIABILITY, writes.forgotten_executors)
            self._delete_rows(tx, EXECUTORS, writes.forgotten_executors)
        if writes.executors:
            self._put_executors(tx, writes.executors)
        if writes.reliability:
            self._put_reliability(tx, writes.reliability)
        if rows := _credit_rows(writes.credit):
            self._add_credit(tx, rows)

    def _put_executors(self, tx: Transaction, executors: Sequence[Executor]) -> None:
        stored = self._get_rows(tx, EXECUTORS, [(executor.name,) for executor in executors])
        rows = []
        for executor in executors:
            last_report = executor.last_report
            document = encode(executor)
            if row := stored.get((executor.name,)):
                last_report = max(last_report, row[1])
                document = self._merge_document(document, row[-1], _read_executor)
            rows.append((executor.name, last_report, document))
        self._put_rows(tx, EXECUTORS, rows)

    def _put_reliability(self, tx: Transaction, records: Sequence[Reliability]) -> None:
        documents = {_reliability_key(record): encode(record) for record in records}
        stored = self._get_rows(tx, RELIABILITY, documents) if self._carry_unknown else {}
        for key, row in stored.items():
            documents[key] = self._merge_document(documents[key], row[-1], _read_reliability)
        self._put_rows(tx, RELIABILITY, [(*key, document) for key, document in documents.items()])

    def reliability(self) -> list[Reliability]:
        return sorted(
            (_read_reliability(row[-1]) for row in self._scan(RELIABILITY)), key=_reliability_key
        )

    def credit(self) -> Credit:
        return _sum_credit(self._scan(CREDIT))

    def put_token(self, token: Token, user: User) -> None:
        def work(tx: Transaction) -> None:
            self._put_rows(tx, USERS, [(user.name, encode(user))], replace=False)
            self._put_rows(
                tx, TOKENS, [(token.id, token.hash, token.created, token.user, encode(token))]
            )

        self._transact(work)

    def put_user(self, user: User) -> None:
        self._transact(lambda tx: self._put_rows(tx, USERS, [(user.name, encode(user))]))

    def users(self) -> list[User]:
        return [_read_user(row[-1]) for row in self._scan(USERS)]

    def tokens(self) -> list[Token]:
        return [_read_token(row[-1]) for row in self._scan(TOKENS)]

    def tokens_of(self, users: Collection[UserName]) -> list[Token]:
        return [_read_token(row[-1]) for row in self._find_all(TOKENS, "user", {*users})]

    def find_users(self, names: Collection[UserName]) -> list[User]:
        return [_read_user(row[-1]) for row in self._find_all(USERS, "name", {*names})]

    def token_by_hash(self, token_hash: str) -> Token | None:
        row = self._find(TOKENS, "hash", token_hash)
        return _read_token(row[-1]) if row else None

    def token_by_id(self, token_id: TokenId) -> Token | None:
        row = self._find(TOKENS, "id", token_id)
        return _read_token(row[-1]) if row else None

    def put_if_absent(self, name: str, value: bytes) -> bytes:
        references = self._read_references(name, value)

        def work(tx: Transaction) -> bytes:
            if row := self._get_row(tx, KEY_VALUES, name):
                return bytes(row[-1])
            self._write_value(tx, name, value, references)
            return value

        return self._transact(work)

    def get_value(self, name: str) -> bytes | None:
        row = self._find(KEY_VALUES, "name", name)
        return row[-1] if row else None

    def compare_and_swap(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        references = self._read_references(name, value)

        def work(tx: Transaction) -> bool:
            row = self._get_row(tx, KEY_VALUES, name)
            if (row[-1] if row else None) != expected:
                return False
            self._write_value(tx, name, value, references)
            return True

        return self._transact(work)

    def _write_value(
        self, tx: Transaction, name: str, value: bytes | None, references: ValueReferences | None
    ) -> None:
        if value is None:
            self._delete_rows(tx, KEY_VALUES, [name])
        else:
            self._put_rows(tx, KEY_VALUES, [(name, value)])
        if references is not None:
            self._index_value(tx, name, references, self.now())

    def _read_references(self, name: str, value: bytes | None) -> ValueReferences | None:
        """Return what a pair references, or None if its prefix is not indexed."""
        for prefix, read in self._reference_readers.items():
            if name.startswith(prefix):
                if value is None:
                    return ValueReferences(NO_USER, ())
                return read(KeyValue(name=name, value=value))
        return None

    def scan_prefix(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeyValue]:
        rows = self._scan_values(max(prefix, after), after, prefix + _MAX_CHARACTER, limit)
        return [KeyValue(name=name, value=value) for name, value in rows]

    def index_values(self, readers: ReferenceReaders) -> None:
        self._reference_readers = readers

    def blob_records(self, digests: Collection[Digest]) -> dict[Digest, BlobRecord]:
        rows = self._find_all(BLOB_RECORDS, "digest", digests)
        return {row[0]: read_blob_record(row[-1]) for row in rows}

    def replace_blob_records(
        self, records: Mapping[Digest, BlobRecord | None], expected: Mapping[Digest, BlobRecord]
    ) -> set[Digest]:
        changes = {d: record for d, record in records.items() if record != expected.get(d)}

        def work(tx: Transaction) -> set[Digest]:
            rows = self._get_rows(tx, BLOB_RECORDS, [(digest,) for digest in changes])
            stored = {row[0]: read_blob_record(row[-1]) for row in rows.values()}
            accepted = {d: r for d, r in changes.items() if stored.get(d) == expected.get(d)}
            written = [(d, r.check_at, encode(r)) for d, r in accepted.items() if r]
            self._put_rows(tx, BLOB_RECORDS, written)
            if deleted := [digest for digest, record in accepted.items() if record is None]:
                self._delete_rows(tx, BLOB_RECORDS, deleted)
            growth: Counter[UserName] = Counter()
            for digest, record in accepted.items():
                growth.update(record.charges if record else {})
                growth.subtract(stored[digest].charges if digest in stored else {})
            self._add_file_bytes(tx, {user: size for user, size in growth.items() if size})
            return changes.keys() - accepted.keys()

        return self._transact(work) if changes else set()

    def _add_file_bytes(self, tx: Transaction, growth: Mapping[UserName, int]) -> None:
        if growth:
            stored = self._get_rows(tx, FILE_BYTES, [(user,) for user in growth])
            totals = {row[0]: row[1] for row in stored.values()}
            rows = [(user, totals.get(user, 0) + size) for user, size in growth.items()]
            self._put_rows(tx, FILE_BYTES, rows)

    def file_bytes_by_user(self) -> dict[UserName, int]:
        return {user: size for user, size in self._scan(FILE_BYTES) if size}


def take_page(rows: Iterable[Row]) -> list[Row]:
    """Read key-value rows until their values fill a page, which bounds the memory of a scan."""
    page = []
    size = 0
    for row in rows:
        page.append(row)
        size += len(row[-1])
        if size >= _MAX_PAGE_BYTES:
            break
    return page


def dump_records(scan: Callable[[Table], Iterable[Row]]) -> Iterator[Record]:
    """Yield these records for ``Store.dump``. ``scan`` reads a table from the dump's snapshot."""
    for _, last_report, document in scan(EXECUTORS):
        executor = msgspec.structs.replace(_read_executor(document), last_report=last_report)
        yield Record(RecordKind.EXECUTOR, encode(executor))
    yield from (Record(RecordKind.RELIABILITY, row[-1]) for row in scan(RELIABILITY))
    yield Record(RecordKind.CREDIT, encode(_sum_credit(scan(CREDIT))))
    yield from (Record(RecordKind.USER, row[-1]) for row in scan(USERS))
    yield from (Record(RecordKind.TOKEN, row[-1]) for row in scan(TOKENS))
    for name, value in scan(KEY_VALUES):
        yield Record(RecordKind.KEY_VALUE, encode(KeyValue(name=name, value=value)))


def _credit_rows(credit: Credit) -> list[Row]:
    """Return credit as rows of ``CREDIT``."""
    parts = (("user", credit.users), ("owner", credit.owners))
    return [(kind, name, amount) for kind, part in parts for name, amount in part.items()]


def _sum_credit(rows: Iterable[Row]) -> Credit:
    sums: dict[str, dict[str, float]] = {"user": {}, "owner": {}}
    for kind, name, amount in rows:
        sums[kind][name] = amount
    return Credit(users=sums["user"], owners=sums["owner"])


def _reliability_key(record: Reliability) -> Key:
    return record.executor, record.task_class
