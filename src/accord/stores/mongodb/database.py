"""Reads and transactions on MongoDB that outlast a fail-over, for the store and the blobs.

Who asks while a primary is being elected waits, at most ``PATIENCE`` seconds. A transaction is done exactly
once, also where the answer to its commit was lost.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final, Generic, Protocol, TypeVar

from pymongo import DeleteOne, ReplaceOne, UpdateOne
from pymongo.client_session import ClientSession
from pymongo.collection import Collection
from pymongo.errors import (
    BulkWriteError,
    ConnectionFailure,
    ExecutionTimeout,
    OperationFailure,
    PyMongoError,
    WaitQueueTimeoutError,
)
from pymongo.read_concern import ReadConcern
from pymongo.write_concern import WriteConcern

from accord.clock import SystemClock, SystemIds
from accord.core.model.errors import AccordError, Corrupt, Unavailable
from accord.stores.mongodb.client import Client

T = TypeVar("T")
Document = dict[str, Any]
Documents = Collection[Document]
Change = UpdateOne | ReplaceOne[Document] | DeleteOne

PATIENCE: Final = 15.0
"""Seconds for which a call outlasts a fail-over."""
LONGEST: Final = 3500
"""Milliseconds after which the servers give up a search; a little before the client does."""
HURRY: Final = 0.3
"""Seconds for which a commit of many callers bears with others who write the same."""
LIFETIME: Final = 6
"""Seconds that a transaction may take."""
NAME: Final = "accord"
"""The name of the database."""
PORTION: Final = 100
"""Documents of one command of a transaction, so that each ends well within the socket's time-out."""
WHOLE: Final = 1 << 20
"""Documents of one answer: all that fit. MongoDB's own 101 cost another round trip."""

_LOCAL = ReadConcern("local")  # of a transaction: what it saw is of a majority once it is committed
_MAJORITY = WriteConcern("majority", j=True)
_CONFLICT = 112
_DUPLICATE = 11000
_PASSING = frozenset({91, 189, 246, 11600, 11602})
"""Codes of what a change of the primary broke off. Not all of them have a label that says so."""
_TRANSIENT = "TransientTransactionError"
_UNKNOWN = "UnknownTransactionCommitResult"

_time = SystemClock()  # the servers are real, whatever clock the store was given
_chance = SystemIds()


class Taken(Exception):
    """A document has an id or a key that another has already."""


class Database:
    """The collections of one database. Any thread may call it. It raises Unavailable and Corrupt."""

    def __init__(self, client: Client, name: str = NAME) -> None:
        self._client = client
        self.all = client[name]
        self._collections: dict[str, Documents] = {}

    def __getitem__(self, name: str) -> Documents:
        """Return a collection. It is made once, for that takes as long as a small call."""
        if name not in self._collections:
            # A changed task may be inserted anew. A read that is not of one moment could meet it twice.
            moment = ReadConcern("snapshot") if name == "tasks" else None
            self._collections[name] = self.all.get_collection(name, read_concern=moment)
        return self._collections[name]

    def bound_transactions(self) -> None:
        """Have the primary end transactions soon whose judicator died. It knows this while it runs."""
        admin = self._client.admin
        self.read(lambda: admin.command("setParameter", transactionLifetimeLimitSeconds=LIFETIME))

    def remember(self, seconds: int) -> None:
        """Have the primary keep so much of the past, for reads of one moment that take long."""
        admin = self._client.admin
        self.read(lambda: admin.command("setParameter", minSnapshotHistoryWindowInSeconds=seconds))

    def snapshot(self) -> ClientSession:
        """Return a session by which all that is read is of one moment, that of its first read."""
        return self._client.start_session(snapshot=True)

    def read(self, ask: Callable[[], T], patience: float = PATIENCE) -> T:
        """Return what ``ask`` returns. It is called again if a fail-over broke it off."""
        return _translated(ask, _is_fail_over, patience)

    def read_at_once(self, ask: Callable[[ClientSession], T]) -> T:
        """As ``read``; all that is read with the session is of one moment."""

        def asked() -> T:
            with self.snapshot() as session:
                return ask(session)

        return _translated(asked, _is_fail_over)

    write = read
    """For single writes that do no harm when they are repeated."""

    def transact(self, work: Callable[[ClientSession], T], *, hurried: bool = False) -> T:
        """Do all that ``work`` writes with the session, or nothing, exactly once. Raises Contended."""

        def attempt() -> T:
            session = self._client.start_session(causal_consistency=False)
            try:
                session.start_transaction(_LOCAL, _MAJORITY)
                result = work(session)
                _outlasting(session.commit_transaction, _is_commit_unknown)
            except ConnectionFailure:
                # the end of a transaction is told to its server, and a frozen one does not answer
                threading.Thread(target=session.end_session, daemon=True).start()
                raise
            except BaseException:
                session.end_session()
                raise
            session.end_session()
            return result

        return _translated(attempt, _is_transient, conflicts=HURRY if hurried else PATIENCE)


def insert(into: Documents, found: Sequence[Document], session: ClientSession) -> None:
    """Insert documents in a transaction. Raises Taken."""
    try:
        for at in range(0, len(found), PORTION):
            into.insert_many(found[at : at + PORTION], ordered=False, session=session)
    except BulkWriteError as error:
        if _is_duplicate(error):
            raise Taken from error
        raise


def write(into: Documents, changes: Sequence[Change], session: ClientSession) -> None:
    for at in range(0, len(changes), PORTION):
        into.bulk_write(changes[at : at + PORTION], ordered=False, session=session)


def _translated(
    call: Callable[[], T],
    passes: Callable[[PyMongoError], bool],
    patience: float = PATIENCE,
    conflicts: float = PATIENCE,
) -> T:
    try:
        return _outlasting(call, passes, patience, conflicts)
    except PyMongoError as error:
        raise _translate(error) from error


def _outlasting(
    call: Callable[[], T],
    passes: Callable[[PyMongoError], bool],
    patience: float = PATIENCE,
    conflicts: float = PATIENCE,
) -> T:
    """Call until it succeeds: for ``patience`` seconds, and ``conflicts`` where others write the same."""
    began = _time.monotonic()
    pause = 0.002
    while True:
        try:
            return call()
        except PyMongoError as error:
            limit = conflicts if _is_conflict(error) else patience
            if not passes(error) or _time.monotonic() >= began + limit:
                raise
        threading.Event().wait(pause * (0.5 + _chance.jitter()))
        pause = min(2 * pause, 0.25)


def _is_conflict(error: PyMongoError) -> bool:
    return isinstance(error, OperationFailure) and error.code == _CONFLICT


def _is_fail_over(error: PyMongoError) -> bool:
    if isinstance(error, OperationFailure):
        return error.code in _PASSING or error.has_error_label("RetryableWriteError")
    return isinstance(error, (ConnectionFailure, WaitQueueTimeoutError))


def _is_transient(error: PyMongoError) -> bool:
    if error.has_error_label(_UNKNOWN):
        return False
    return error.has_error_label(_TRANSIENT) or _is_fail_over(error) or _is_duplicate(error)


def _is_duplicate(error: PyMongoError) -> bool:
    """Return whether another was quicker to make the document that an update makes."""
    if isinstance(error, BulkWriteError):
        return any(e["code"] == _DUPLICATE for e in error.details["writeErrors"])
    return isinstance(error, OperationFailure) and error.code == _DUPLICATE


def _is_commit_unknown(error: PyMongoError) -> bool:
    return error.has_error_label(_UNKNOWN) and not error.has_error_label(_TRANSIENT)


def _translate(error: PyMongoError) -> AccordError:
    """Return the error that callers see for a fault of MongoDB; the fault stays as its cause."""
    if _is_conflict(error):
        return Contended()
    if isinstance(error, ExecutionTimeout):
        return Unavailable("The search took too long. Ask for less: of a user, a batch, a status.")
    if isinstance(error, OperationFailure) and not _is_transient(error):
        return Corrupt(f"MongoDB refuses this: {error}.")
    return Unavailable(f"MongoDB cannot be used at the moment: {error}.")


A = TypeVar("A")
R = TypeVar("R")
A_contra = TypeVar("A_contra", contravariant=True)
R_co = TypeVar("R_co", covariant=True)


class Contended(Unavailable):
    """Others are changing the same things all the time. Try again shortly."""


class Commit(Protocol[A_contra, R_co]):
    """Commits calls together."""

    def __call__(self, calls: Sequence[A_contra], /, *, alone: bool) -> Sequence[R_co]:
        """Return the answer to each. Raises Contended rather than wait for others, if it is not ``alone``."""


class _Call(Generic[A, R]):
    def __init__(self, argument: A) -> None:
        self.argument = argument
        self.result: R | None = None
        self.error: Exception | None = None
        self.is_over = False
        self.is_alone = False
        """True if it is to be committed by itself."""
        self.woken = threading.Lock()
        self.woken.acquire()


class GroupCommit(Generic[A, R]):
    """Commits calls of one kind together: what arrives while one commit is under way goes into the next.

    There is no thread of its own: of those that wait, the first commits for all. On an idle store that is the
    caller itself, who then waits for nobody. Where a commit is refused, or another judicator holds what it
    writes (one that died leaves that for some seconds), each of its calls is committed by itself, by its own
    thread, and the next ones go on.

    ``size`` says how much one is, and ``most`` how much is done at once.
    """

    def __init__(
        self,
        commit: Commit[A, R],
        size: Callable[[A], int],
        most: int,
    ) -> None:
        self._commit = commit
        self._size = size
        self._most = most
        self._changed = threading.Condition()
        self._waiting: list[_Call[A, R]] = []
        self._is_led = False
        self._alone = 0
        """Calls that are committed by themselves at the moment."""
        self._closed = False

    def do(self, argument: A) -> R:
        """Return the answer to this call, once it is committed. Raises what the commit raised."""
        call: _Call[A, R] = _Call(argument)
        with self._changed:
            if self._closed:
                raise Unavailable("The store is closed.")
            self._waiting.append(call)
            leads, self._is_led = not self._is_led, True
        if not leads:
            call.woken.acquire()
        if not call.is_over:  # it is this one's turn to commit
            self._lead()
        if call.is_alone:
            return self._by_itself(argument)
        if call.error is not None:
            raise call.error
        return call.result  # type: ignore[return-value]  # the commit has set it

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.wait_for(lambda: not self._is_led and not self._alone)

    def _lead(self) -> None:
        group = self._taken()
        try:
            self._answer(group)
        finally:
            self._hand_over(sum(call.is_alone for call in group))
            for call in group:
                call.is_over = True
                call.woken.release()

    def _taken(self) -> list[_Call[A, R]]:
        """Return the first that wait, at least one."""
        with self._changed:
            count, room = 0, self._most
            while count < len(self._waiting) and (room > 0 or not count):
                room -= self._size(self._waiting[count].argument)
                count += 1
            group, self._waiting = self._waiting[:count], self._waiting[count:]
            return group

    def _answer(self, group: Sequence[_Call[A, R]]) -> None:
        try:
            results = self._commit([call.argument for call in group], alone=False)
        except Exception as error:  # noqa: BLE001  # whatever it is belongs to the callers
            is_for_all = isinstance(error, Unavailable) or len(group) == 1
            for call in group:
                call.is_alone = isinstance(error, Contended) or not is_for_all
                call.error = _own(error)
            return
        for call, result in zip(group, results, strict=True):
            call.result = result

    def _by_itself(self, argument: A) -> R:
        try:
            return self._commit([argument], alone=True)[0]
        finally:
            with self._changed:
                self._alone -= 1
                self._changed.notify_all()

    def _hand_over(self, alone: int) -> None:
        with self._changed:
            self._alone += alone
            if self._waiting:
                self._waiting[0].woken.release()
                return
            self._is_led = False
            self._changed.notify_all()


def _own(error: Exception) -> Exception:
    """Return an error that one thread may raise while others raise theirs."""
    if not isinstance(error, AccordError):
        return error
    own = type(error)(error.message, **error.fields)
    own.__cause__ = error.__cause__
    return own
