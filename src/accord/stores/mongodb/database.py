"""MongoDB reads and transactions that survive a failover, for the store and the blobs.

During an election, calls wait for up to ``FAILOVER_TIMEOUT_SECONDS``. A transaction is applied exactly
once, even if the response to its commit is lost.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from pymongo import DeleteOne, ReplaceOne, UpdateOne
from pymongo.client_session import ClientSession
from pymongo.collection import Collection
from pymongo.errors import (
    BulkWriteError,
    ConfigurationError,
    ConnectionFailure,
    ExecutionTimeout,
    OperationFailure,
    PyMongoError,
    WaitQueueTimeoutError,
)
from pymongo.read_concern import ReadConcern
from pymongo.write_concern import WriteConcern

from accord.core.model.backoff import Backoff
from accord.core.model.errors import AccordError, Conflict, Corrupt, Unavailable
from accord.stores.mongodb.client import Client, discard_connections
from accord.stores.paging import SearchTimeout
from accord.system.clock import SystemClock, SystemIds

Document = dict[str, Any]
DocumentCollection = Collection[Document]
WriteOperation = UpdateOne | ReplaceOne[Document] | DeleteOne

FAILOVER_TIMEOUT_SECONDS: Final = 15.0
"""How long a call keeps retrying."""
QUERY_TIMEOUT_MILLISECONDS: Final = 3500
"""The server-side time limit of a query, slightly below the client's socket timeout."""
STALLED_TRANSACTION_SECONDS: Final = 1.0
"""The age from which a transaction that blocks a new leader is aborted."""
TRANSACTION_TIMEOUT_SECONDS: Final = 6
DATABASE_NAME: Final = "accord"
MAX_DOCUMENTS_PER_WRITE: Final = 100
"""The most documents in one write command. This keeps each command of a transaction well within the
socket timeout.
"""
UNLIMITED_BATCH_SIZE: Final = 1 << 20
"""A cursor batch size that returns all that fits. The default of 101 costs an extra round trip."""

# The local read concern suffices, because a transaction's majority commit also confirms what it has
# read.
_LOCAL_READ_CONCERN = ReadConcern("local")
_MAJORITY_WRITE_CONCERN = WriteConcern("majority", j=True)
_WRITE_CONFLICT_CODE = 112
_DUPLICATE_KEY_CODE = 11000
_FAILOVER_CODES = frozenset({91, 189, 246, 11600, 11602})
"""Errors caused by a change of primary. Not all of them carry a retryable label."""
_TRANSACTION_EXPIRED_CODE = 290
"""The transaction was aborted after ``TRANSACTION_TIMEOUT_SECONDS``. This error has no retryable label."""
_OVERLOAD_CODES = frozenset({24, 262, _TRANSACTION_EXPIRED_CODE, 365, 11601})
"""The error codes which mean that the server gave up because it was slow or busy: LockTimeout,
ExceededTimeLimit, an expired transaction, TemporarilyUnavailable and Interrupted (MongoDB's
``error_codes.yml``).
"""
_TRANSIENT_LABEL = "TransientTransactionError"
_UNKNOWN_COMMIT_LABEL = "UnknownTransactionCommitResult"

# Retries wait for real servers, so they use real time even if a test gives the store a fake clock.
_system_clock = SystemClock()
_random = SystemIds()


class Database:
    """One MongoDB database, with retries. Thread-safe. Calls raise Unavailable or Corrupt."""

    def __init__(self, client: Client, name: str = DATABASE_NAME) -> None:
        self._client = client
        self.raw = client[name]
        self._collections: dict[str, DocumentCollection] = {}

    def __getitem__(self, name: str) -> DocumentCollection:
        """Return a collection. It is cached, because creating the object costs as much as a small query."""
        if name not in self._collections:
            # An update may delete and reinsert a task, so a non-snapshot read could see it twice.
            read_concern = ReadConcern("snapshot") if name == "tasks" else None
            self._collections[name] = self.raw.get_collection(name, read_concern=read_concern)
        return self._collections[name]

    def set_transaction_timeout(self) -> None:
        """Make the primary abort a crashed client's transactions soon. The setting lasts until the
        primary restarts.
        """
        admin = self._client.admin
        self.read(
            lambda: admin.command(
                "setParameter", transactionLifetimeLimitSeconds=TRANSACTION_TIMEOUT_SECONDS
            )
        )

    def set_snapshot_history(self, seconds: int) -> None:
        """Set how long the primary retains history for snapshot reads."""
        admin = self._client.admin
        self.read(lambda: admin.command("setParameter", minSnapshotHistoryWindowInSeconds=seconds))

    def snapshot(self) -> ClientSession:
        """Return a session whose reads all see the snapshot of its first read."""
        return self._client.start_session(snapshot=True)

    def read[T](self, operation: Callable[[], T], timeout: float = FAILOVER_TIMEOUT_SECONDS) -> T:
        """Return the result of ``operation``, retrying it if a failover or overload interrupts it."""
        return self._retry_and_translate(operation, _is_interruption, timeout)

    def read_snapshot[T](self, operation: Callable[[ClientSession], T]) -> T:
        """Return the result of ``operation``, which gets a snapshot session.

        It is retried after a failover or overload.
        """

        def attempt() -> T:
            with self.snapshot() as session:
                return operation(session)

        return self._retry_and_translate(attempt, _is_interruption)

    write = read
    """Runs a write with the same retries as ``read``. Use it only for single, idempotent writes."""

    def transact[T](
        self, work: Callable[[ClientSession], T], conflict_timeout: float = FAILOVER_TIMEOUT_SECONDS
    ) -> T:
        """Run ``work`` in a transaction that commits at most once.

        Raises WriteConflict if other transactions block it for ``conflict_timeout`` seconds.
        """

        def attempt() -> T:
            session = self._client.start_session(causal_consistency=False)
            try:
                session.start_transaction(_LOCAL_READ_CONCERN, _MAJORITY_WRITE_CONCERN)
                result = work(session)
                self._retry(session.commit_transaction, _is_commit_unknown)
            except ConnectionFailure:
                # Ending the session contacts its server, which would block if that is frozen.
                threading.Thread(target=session.end_session, daemon=True).start()
                raise
            except BaseException:
                session.end_session()
                raise
            session.end_session()
            return result

        return self._retry_and_translate(attempt, _is_transient, conflict_timeout=conflict_timeout)

    def abort_stalled_transactions(self) -> None:
        """Abort the transactions that are older than ``STALLED_TRANSACTION_SECONDS``.

        A dead client's transaction keeps its locks for up to one and a half times
        ``TRANSACTION_TIMEOUT_SECONDS``. A live client repeats a transaction that was aborted.
        """
        # $currentOp refuses the client's default read concern, which is majority.
        admin = self._client.admin.with_options(read_concern=_LOCAL_READ_CONCERN)
        pipeline: list[Document] = [
            {"$currentOp": {"allUsers": True, "idleSessions": True}},
            {"$match": {"transaction.timeOpenMicros": {"$gt": STALLED_TRANSACTION_SECONDS * 1e6}}},
        ]
        sessions = [
            {"id": op["lsid"]["id"]} for op in self.read(lambda: list(admin.aggregate(pipeline)))
        ]
        if sessions:  # an empty list would mean all sessions
            self.write(lambda: admin.command("killSessions", sessions))

    def _retry_and_translate[T](
        self,
        call: Callable[[], T],
        is_retryable: Callable[[PyMongoError], bool],
        timeout: float = FAILOVER_TIMEOUT_SECONDS,
        conflict_timeout: float = FAILOVER_TIMEOUT_SECONDS,
    ) -> T:
        try:
            return self._retry(call, is_retryable, timeout, conflict_timeout)
        except PyMongoError as error:
            raise _translate_error(error) from error

    def _retry[T](
        self,
        call: Callable[[], T],
        is_retryable: Callable[[PyMongoError], bool],
        timeout: float = FAILOVER_TIMEOUT_SECONDS,
        conflict_timeout: float = FAILOVER_TIMEOUT_SECONDS,
    ) -> T:
        """Retry ``call`` for ``timeout`` seconds, or ``conflict_timeout`` on write conflicts."""
        started = _system_clock.monotonic()
        backoff = Backoff(_random.jitter, initial=0.003, maximum=0.375)
        while True:
            try:
                return call()
            except PyMongoError as error:
                limit = conflict_timeout if _is_conflict(error) else timeout
                if _lacks_sessions(error):
                    discard_connections(self._client)
                elif not is_retryable(error):
                    raise
                if _system_clock.monotonic() >= started + limit:
                    raise
            threading.Event().wait(backoff.next())


def insert_documents(
    collection: DocumentCollection, documents: Sequence[Document], session: ClientSession
) -> None:
    """Insert documents in a transaction. Raises Conflict if an ID or unique key exists."""
    try:
        for start in range(0, len(documents), MAX_DOCUMENTS_PER_WRITE):
            collection.insert_many(
                documents[start : start + MAX_DOCUMENTS_PER_WRITE], ordered=False, session=session
            )
    except BulkWriteError as error:
        if _is_duplicate(error):
            raise Conflict from error
        raise


def bulk_write(
    collection: DocumentCollection, changes: Sequence[WriteOperation], session: ClientSession
) -> None:
    for start in range(0, len(changes), MAX_DOCUMENTS_PER_WRITE):
        collection.bulk_write(
            changes[start : start + MAX_DOCUMENTS_PER_WRITE], ordered=False, session=session
        )


def _lacks_sessions(error: PyMongoError) -> bool:
    """Return whether PyMongo refused to send a command on a connection without sessions.

    PyMongo checks for session support once per connection. A connection that was opened while its
    member was starting or rolling back stays in the pool, and would fail every transaction after
    that member becomes the primary.
    """
    return isinstance(error, ConfigurationError) and "Sessions are not supported" in str(error)


def _is_conflict(error: PyMongoError) -> bool:
    return isinstance(error, OperationFailure) and error.code == _WRITE_CONFLICT_CODE


def _error_codes(error: PyMongoError) -> set[int | None]:
    """Return the server's error codes. A bulk write has one for each operation that failed."""
    if isinstance(error, BulkWriteError):
        return {entry["code"] for entry in error.details["writeErrors"]}
    return {error.code} if isinstance(error, OperationFailure) else set()


def _is_interruption(error: PyMongoError) -> bool:
    """Return whether a failover or an overloaded server caused the error."""
    if isinstance(error, OperationFailure):
        has_code = not _error_codes(error).isdisjoint(_FAILOVER_CODES | _OVERLOAD_CODES)
        return has_code or error.has_error_label("RetryableWriteError")
    return isinstance(error, (ConnectionFailure, WaitQueueTimeoutError))


def _is_transient(error: PyMongoError) -> bool:
    if error.has_error_label(_UNKNOWN_COMMIT_LABEL):
        return False
    return (
        error.has_error_label(_TRANSIENT_LABEL) or _is_interruption(error) or _is_duplicate(error)
    )


def _is_duplicate(error: PyMongoError) -> bool:
    """Return whether this is a duplicate key error, as when two upserts race to create a document."""
    return _DUPLICATE_KEY_CODE in _error_codes(error)


def _is_commit_unknown(error: PyMongoError) -> bool:
    if error.has_error_label(_TRANSIENT_LABEL):
        return False
    # A timeout may interrupt a commit that has already taken effect. Only committing again can tell.
    is_overload = not _error_codes(error).isdisjoint(_OVERLOAD_CODES)
    return is_overload or error.has_error_label(_UNKNOWN_COMMIT_LABEL)


def _translate_error(error: PyMongoError) -> AccordError:
    """Return the AccordError that callers see for a PyMongo error."""
    if _is_conflict(error):
        return WriteConflict()
    if isinstance(error, ExecutionTimeout):
        return SearchTimeout()
    is_doubtful = error.has_error_label(_UNKNOWN_COMMIT_LABEL)
    if isinstance(error, OperationFailure) and not (is_doubtful or _is_transient(error)):
        return Corrupt(f"MongoDB rejected the operation: {error}.")
    return Unavailable(f"MongoDB cannot be used at the moment: {error}.")


class WriteConflict(Unavailable):
    """Concurrent updates keep conflicting with this one. Try again shortly."""
