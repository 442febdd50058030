"""The parts of the in-memory store that do not involve tasks. They share the store's lock."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec

from accord.core.model.ids import ExecutorName, TaskId, TokenId, UserName
from accord.core.model.user import Token, User
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import (
    AccountStore,
    Chunk,
    ExecutorStore,
    KeyValue,
    OutputStore,
    ReplicaProgress,
    Writes,
)
from accord.stores.records import take_page
from tests.support.memory.blob_index import MemoryBlobIndex


class MemoryExecutors(ExecutorStore):
    def __init__(self, lock: threading.RLock) -> None:
        self._lock = lock
        self._executors: dict[ExecutorName, Executor] = {}
        self._reliability: dict[tuple[ExecutorName, str], Reliability] = {}
        self._credit = Credit()

    def executors(self) -> list[Executor]:
        with self._lock:
            return [self._executors[name] for name in sorted(self._executors)]

    def _write_executors(self, writes: Writes) -> None:
        for name in writes.forgotten_executors:
            self._executors.pop(name, None)
            self._reliability = {k: r for k, r in self._reliability.items() if k[0] != name}
        for executor in writes.executors:
            stored = self._executors.get(executor.name, executor)
            self._executors[executor.name] = msgspec.structs.replace(
                executor, last_report=max(executor.last_report, stored.last_report)
            )
        self._reliability.update(((r.executor, r.task_class), r) for r in writes.reliability)
        if writes.credit != Credit():
            self._credit = Credit(
                users=_sums(self._credit.users, writes.credit.users),
                owners=_sums(self._credit.owners, writes.credit.owners),
            )

    def touch(self, last_reports: Mapping[ExecutorName, float]) -> None:
        with self._lock:
            for name, time in last_reports.items():
                current = self._executors.get(name)
                if current is not None and time > current.last_report:
                    self._executors[name] = msgspec.structs.replace(current, last_report=time)

    def reliability(self) -> list[Reliability]:
        with self._lock:
            return [record for _, record in sorted(self._reliability.items())]

    def credit(self) -> Credit:
        with self._lock:
            return self._credit


class MemoryAccounts(AccountStore):
    def __init__(self, lock: threading.RLock) -> None:
        self._lock = lock
        self._tokens: dict[TokenId, Token] = {}
        self._users: dict[UserName, User] = {}

    def put_token(self, token: Token, user: User) -> None:
        with self._lock:
            self._tokens[token.id] = token
            self._users.setdefault(user.name, user)

    def put_user(self, user: User) -> None:
        with self._lock:
            self._users[user.name] = user

    def users(self) -> list[User]:
        with self._lock:
            return [self._users[name] for name in sorted(self._users)]

    def tokens(self) -> list[Token]:
        with self._lock:
            return sorted(self._tokens.values(), key=lambda t: (t.created, t.id))

    def tokens_of(self, users: Collection[UserName]) -> list[Token]:
        wanted = {*users}
        return [token for token in self.tokens() if token.user in wanted]

    def find_users(self, names: Collection[UserName]) -> list[User]:
        with self._lock:
            return [self._users[name] for name in {*names} if name in self._users]

    def token_by_hash(self, token_hash: str) -> Token | None:
        with self._lock:
            return next((t for t in self._tokens.values() if t.hash == token_hash), None)

    def token_by_id(self, token_id: TokenId) -> Token | None:
        with self._lock:
            return self._tokens.get(token_id)


class MemoryValues(MemoryBlobIndex):
    def __init__(self, lock: threading.RLock, read_time: Callable[[], float]) -> None:
        MemoryBlobIndex.__init__(self, lock)
        self._read_time = read_time
        self._values: dict[str, bytes] = {}

    def put_if_absent(self, name: str, value: bytes) -> bytes:
        with self._lock:
            MemoryValues.compare_and_swap(self, name, value, None)
            return self._values[name]

    def get_value(self, name: str) -> bytes | None:
        with self._lock:
            return self._values.get(name)

    def compare_and_swap(self, name: str, value: bytes | None, expected: bytes | None) -> bool:
        with self._lock:
            if self._values.get(name) != expected:
                return False
            self._index_value(name, value, self._read_time())
            if value is None:
                self._values.pop(name, None)
            else:
                self._values[name] = value
            return True

    def scan_prefix(self, prefix: str, after: str = "", limit: int = 1000) -> list[KeyValue]:
        with self._lock:
            names = sorted(n for n in self._values if n.startswith(prefix) and n > after)
            page = take_page((name, self._values[name]) for name in names[:limit])
            return [KeyValue(name=name, value=value) for name, value in page]


class MemoryOutput(OutputStore):
    def __init__(self, lock: threading.RLock) -> None:
        self._lock = lock
        self._running: dict[TaskId, dict[int, ReplicaProgress]] = {}
        self._output: dict[tuple[TaskId, int], dict[str, bytearray]] = {}

    def put_progress(self, progress: Sequence[ReplicaProgress]) -> None:
        with self._lock:
            for entry in progress:
                self._running.setdefault(entry.task, {})[entry.number] = entry

    def get_progress(self, task: TaskId) -> dict[int, ReplicaProgress]:
        with self._lock:
            return dict(self._running.get(task, {}))

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        with self._lock:
            for chunk in chunks:
                streams = self._output.setdefault((chunk.task, chunk.number), {})
                buffer = streams.setdefault(chunk.stream, bytearray())
                if chunk.offset <= len(buffer):
                    buffer += chunk.data[len(buffer) - chunk.offset :]

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        with self._lock:
            buffer = self._output.get((task, number), {}).get(stream, b"")
            return bytes(buffer[offset : offset + size])

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        with self._lock:
            streams = self._output.get((task, number), {})
            return {name: len(buffer) for name, buffer in streams.items() if buffer}

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        with self._lock:
            progress = self._running.get(task, {})
            for n in [n for n in progress if number in (None, n)]:
                del progress[n]
            if not progress:
                self._running.pop(task, None)
            for key in [k for k in self._output if k[0] == task and number in (None, k[1])]:
                del self._output[key]


def _sums(first: Mapping[str, float], second: Mapping[str, float]) -> dict[str, float]:
    return {
        name: first.get(name, 0.0) + second.get(name, 0.0) for name in sorted({*first, *second})
    }
