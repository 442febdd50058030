"""Store the progress and live output of replicas in MongoDB. Output is stored in the chunks in which it
arrived.

A chunk's ID is ``task/replica/stream/offset``, so a task's or replica's output is an ID range. Progress is
buffered in memory and written shortly afterwards, if it is still current.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Sequence

from bson import Regex
from pymongo import DeleteMany, UpdateOne

from accord.core.model.ids import TaskId
from accord.core.model.replica import STATUS_NEUTRAL_PHASES, Phase
from accord.core.model.serialization import Decoder, encode
from accord.ports.store import Chunk, OutputStore, ReplicaProgress
from accord.stores.common import ReplicaSelector, chunk_by_size
from accord.stores.mongodb.database import Database, Document

_read_progress = Decoder(ReplicaProgress)

MAX_CHUNK_BYTES = 512 << 10
REPLICAS_PER_DELETE = 500


def _prefix_range(*parts: object) -> Document:
    prefix = "/".join(map(str, parts))
    return {"$gte": f"{prefix}/", "$lt": f"{prefix}0"}  # 0 comes after /


def _chunk_id(task: TaskId, number: int, stream: str, start: int) -> str:
    return f"{task}/{number}/{stream}/{start:015d}"


class MongoOutputStore(OutputStore):
    """Progress and live output on MongoDB. ``flush_soon`` schedules a flush of ``progress``."""

    def __init__(
        self, database: Database, progress: ProgressBuffer, flush_soon: Callable[[], None]
    ) -> None:
        self._database = database
        self._chunks = database["output"]
        self._progress = progress
        self._flush_soon = flush_soon

    def put_progress(self, progress: Sequence[ReplicaProgress]) -> None:
        """Record replica progress. It is visible here at once, and to other judicators after the next
        flush.
        """
        if progress:
            self._progress.put(progress)
            self._flush_soon()

    def get_progress(self, task: TaskId) -> dict[int, ReplicaProgress]:
        return self._progress.get(task)

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        self._progress.drop([(task, number)])
        self._flush_soon()

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        if any(self._progress.is_dropped(chunk.task, chunk.number) for chunk in chunks):
            self._progress.flush()  # otherwise the pending delete would remove the new output too
        stream_sizes: dict[tuple[TaskId, int, str], int] = {}
        for chunk in chunks:
            stream = (chunk.task, chunk.number, chunk.stream)
            if stream not in stream_sizes:
                stream_sizes[stream] = self._stream_size(*stream)
            while chunk.offset <= stream_sizes[stream] < chunk.offset + len(chunk.data):
                stream_sizes[stream] = self._append(chunk, stream_sizes[stream])

    def _append(self, chunk: Chunk, stored_size: int) -> int:
        """Store one more chunk and return the stream's new size."""
        data = chunk.data[stored_size - chunk.offset :][:MAX_CHUNK_BYTES]
        query = {"_id": _chunk_id(chunk.task, chunk.number, chunk.stream, stored_size)}
        update = {"$setOnInsert": {"stop": stored_size + len(data), "data": data}}
        result = self._database.write(lambda: self._chunks.update_one(query, update, upsert=True))
        if result.upserted_id is None:  # lost a race with another append
            return self._stream_size(chunk.task, chunk.number, chunk.stream)
        return stored_size + len(data)

    def _stream_size(self, task: TaskId, number: int, stream: str) -> int:
        last = self._last_chunk(_prefix_range(task, number, stream))
        return last["stop"] if last else 0

    def _last_chunk(self, id_range: Document) -> Document | None:
        """Return the last chunk in an ID range, without its data."""
        return self._database.read(
            lambda: self._chunks.find_one({"_id": id_range}, {"stop": 1}, sort=[("_id", -1)])
        )

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        if self._progress.is_dropped(task, number):
            return b""
        begin, stop = (
            _chunk_id(task, number, stream, position) for position in (offset, offset + size)
        )
        first = self._last_chunk({"$gte": _chunk_id(task, number, stream, 0), "$lte": begin})
        if first is None or size <= 0:
            return b""
        query = {"_id": {"$gte": first["_id"], "$lt": stop}}
        chunks = self._database.read(lambda: list(self._chunks.find(query).sort("_id")))
        skipped = offset - int(first["_id"].rpartition("/")[2])
        return b"".join(chunk["data"] for chunk in chunks)[skipped : skipped + size]

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        if self._progress.is_dropped(task, number):
            return {}
        id_range = _prefix_range(task, number)
        sizes = {}
        while last := self._last_chunk(id_range):
            stream = last["_id"].split("/")[2]
            sizes[stream] = last["stop"]
            id_range = {"$gte": id_range["$gte"], "$lt": f"{task}/{number}/{stream}/"}
        return sizes


class ProgressBuffer:
    """Replica progress, with buffered writes and deletes."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._lock = threading.Lock()
        self._flush_lock = threading.Lock()
        self._unflushed: dict[tuple[TaskId, int], ReplicaProgress] = {}
        """Progress that is not written yet."""
        self._dropped: dict[ReplicaSelector, None] = {}
        """Replicas whose progress and output are still in the database and are to be deleted."""

    def put(self, updates: Sequence[ReplicaProgress]) -> None:
        with self._lock:
            self._unflushed.update(
                {(progress.task, progress.number): progress for progress in updates}
            )

    def drop(self, selectors: Sequence[ReplicaSelector]) -> None:
        with self._lock:
            for task, number in selectors:
                for key in [p for p in self._unflushed if p[0] == task and number in (None, p[1])]:
                    del self._unflushed[key]
                self._dropped[task, number] = None

    def is_dropped(self, task: TaskId, number: int) -> bool:
        with self._lock:
            return self._is_dropped(task, number)

    def _is_dropped(self, task: TaskId, number: int) -> bool:
        return (task, number) in self._dropped or (task, None) in self._dropped

    def flush(self) -> None:
        """Write the buffered progress and deletes. Raises Unavailable, leaving them buffered."""
        with self._flush_lock:
            with self._lock:
                unflushed = dict(self._unflushed)
                dropped = list(self._dropped)

            for group in chunk_by_size(dropped, lambda _: 1, REPLICAS_PER_DELETE):
                # MongoDB plans a list of prefixes once, but a list of ranges one by one.
                prefixes = [f"{task}/" if n is None else f"{task}/{n}/" for task, n in group]
                delete = DeleteMany({"_id": {"$in": [Regex(f"^{re.escape(n)}") for n in prefixes]}})
                for collection in ("output", "progress"):
                    self._write(collection, [delete])

            if unflushed:
                self._write(
                    "progress", [_progress_update(progress) for progress in unflushed.values()]
                )

            with self._lock:
                for selector in dropped:
                    self._dropped.pop(selector, None)
                for key, progress in unflushed.items():
                    # Progress that was replaced during the write stays buffered for the next flush.
                    if self._unflushed.get(key) is progress:
                        del self._unflushed[key]

    def _write(self, name: str, changes: Sequence[DeleteMany | UpdateOne]) -> None:
        self._database.write(lambda: self._database[name].bulk_write(changes, ordered=False))

    def get(self, task: TaskId) -> dict[int, ReplicaProgress]:
        entries = self._find({"_id": _prefix_range(task)})
        return {progress.number: progress for progress in entries if progress.task == task}

    def overriding_phases(self) -> dict[TaskId, dict[int, Phase]]:
        """Return replica phases of the tasks whose displayed status may differ from the stored one.

        The stored status is ``running`` even while a replica compiles or checks its output.
        """
        phases: dict[TaskId, dict[int, Phase]] = {}
        for progress in self._find({"compiling": True}):
            if progress.phase not in STATUS_NEUTRAL_PHASES:
                phases.setdefault(progress.task, {})[progress.number] = progress.phase
        return phases

    def _find(self, condition: Document) -> Iterator[ReplicaProgress]:
        """Yield stored progress that matches ``condition``, plus all unflushed progress."""
        # Copied first: a flush during the query empties the buffer, and the query may miss its writes.
        with self._lock:
            unflushed = dict(self._unflushed)
            dropped = set(self._dropped)
        documents = self._database.read(lambda: list(self._database["progress"].find(condition)))
        stored = (_read_progress(document["document"]) for document in documents)
        merged = {
            (progress.task, progress.number): progress
            for progress in stored
            if dropped.isdisjoint({(progress.task, progress.number), (progress.task, None)})
        } | unflushed
        yield from merged.values()


def _progress_update(progress: ReplicaProgress) -> UpdateOne:
    fields: Document = {
        "document": encode(progress),
        "compiling": progress.phase not in STATUS_NEUTRAL_PHASES,
    }
    return UpdateOne({"_id": f"{progress.task}/{progress.number}/"}, {"$set": fields}, upsert=True)
