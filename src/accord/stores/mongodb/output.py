"""Live output, kept in pieces as it came, and what replicas are at.

A piece is named by its place, so what belongs to a task or a replica is a range of names. What replicas are
at is noted here first, and written a moment later if it still holds.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Sequence

from bson import Regex
from pymongo import DeleteMany, UpdateOne

from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase
from accord.core.model.serialization import Reader, encode
from accord.ports.store import Chunk, OutputStore, Running
from accord.stores.common import PLAIN, Dropped, portions
from accord.stores.mongodb.database import Database, Document

_read_running = Reader(Running)

LARGEST = 512 << 10
"""Bytes of a piece."""
DROPPED = 500
"""Replicas whose output one command deletes."""


def _below(*names: object) -> Document:
    beginning = "/".join(map(str, names))
    return {"$gte": f"{beginning}/", "$lt": f"{beginning}0"}  # 0 comes after /


def _place(task: TaskId, number: int, stream: str, start: int) -> str:
    return f"{task}/{number}/{stream}/{start:015d}"


class MongoOutput(OutputStore):
    """Progress and live output in one database. ``flush_soon`` has ``progress`` written a moment later."""

    def __init__(
        self, database: Database, progress: Progress, flush_soon: Callable[[], None]
    ) -> None:
        self._database = database
        self._pieces = database["output"]
        self._progress = progress
        self._flush_soon = flush_soon

    def put_running(self, running: Sequence[Running]) -> None:
        """Note what replicas are at; seen here at once, by other judicators a moment later."""
        if running:
            self._progress.put(running)
            self._flush_soon()

    def running(self, task: TaskId) -> dict[int, Running]:
        return self._progress.of(task)

    def drop_output(self, task: TaskId, number: int | None = None) -> None:
        self._progress.drop([(task, number)])
        self._flush_soon()

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        if any(self._progress.is_dropped(chunk.task, chunk.number) for chunk in chunks):
            self._progress.write()  # else it would take the new along with the old
        kept: dict[tuple[TaskId, int, str], int] = {}
        for chunk in chunks:
            stream = (chunk.task, chunk.number, chunk.stream)
            if stream not in kept:
                kept[stream] = self._size(*stream)
            while chunk.offset <= kept[stream] < chunk.offset + len(chunk.data):
                kept[stream] = self._append(chunk, kept[stream])

    def _append(self, chunk: Chunk, kept: int) -> int:
        """Keep one more piece; how much of the stream is kept then."""
        data = chunk.data[kept - chunk.offset :][:LARGEST]
        name = {"_id": _place(chunk.task, chunk.number, chunk.stream, kept)}
        piece = {"$setOnInsert": {"stop": kept + len(data), "data": data}}
        done = self._database.write(lambda: self._pieces.update_one(name, piece, upsert=True))
        if done.upserted_id is None:  # another appended at the same time
            return self._size(chunk.task, chunk.number, chunk.stream)
        return kept + len(data)

    def _size(self, task: TaskId, number: int, stream: str) -> int:
        last = self._last(_below(task, number, stream))
        return last["stop"] if last else 0

    def _last(self, names: Document) -> Document | None:
        """Return the last piece in a range of names, without its data."""
        return self._database.read(
            lambda: self._pieces.find_one({"_id": names}, {"stop": 1}, sort=[("_id", -1)])
        )

    def output(self, task: TaskId, number: int, stream: str, offset: int, size: int) -> bytes:
        if self._progress.is_dropped(task, number):
            return b""
        begin, stop = (_place(task, number, stream, at) for at in (offset, offset + size))
        first = self._last({"$gte": _place(task, number, stream, 0), "$lte": begin})
        if first is None or size <= 0:
            return b""
        wanted = {"_id": {"$gte": first["_id"], "$lt": stop}}
        pieces = self._database.read(lambda: list(self._pieces.find(wanted).sort("_id")))
        skipped = offset - int(first["_id"].rpartition("/")[2])
        return b"".join(piece["data"] for piece in pieces)[skipped : skipped + size]

    def output_sizes(self, task: TaskId, number: int) -> dict[str, int]:
        if self._progress.is_dropped(task, number):
            return {}
        names, found = _below(task, number), {}
        while last := self._last(names):
            stream = last["_id"].split("/")[2]
            found[stream] = last["stop"]
            names = {"$gte": names["$gte"], "$lt": f"{task}/{number}/{stream}/"}
        return found


class Progress:
    """The progress of running replicas."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._lock = threading.Lock()
        self._writing = threading.Lock()
        self._notes: dict[tuple[TaskId, int], Running] = {}
        """Progress that is not written yet."""
        self._dropped: dict[Dropped, None] = {}
        """Replicas whose progress and output are still in the database and are to be deleted."""

    def put(self, running: Sequence[Running]) -> None:
        with self._lock:
            self._notes.update({(note.task, note.number): note for note in running})

    def drop(self, dropped: Sequence[Dropped]) -> None:
        with self._lock:
            for task, number in dropped:
                for place in [p for p in self._notes if p[0] == task and number in (None, p[1])]:
                    del self._notes[place]
                self._dropped[task, number] = None

    def is_dropped(self, task: TaskId, number: int) -> bool:
        with self._lock:
            return self._is_dropped(task, number)

    def _is_dropped(self, task: TaskId, number: int) -> bool:
        return (task, number) in self._dropped or (task, None) in self._dropped

    def write(self) -> None:
        """Write what was noted and dropped since. Raises Unavailable; then nothing is lost yet."""
        with self._writing:
            with self._lock:
                notes, dropped = dict(self._notes), list(self._dropped)
            for some in portions(dropped, lambda _: 1, DROPPED):
                # MongoDB plans one list of beginnings once, and a list of ranges range by range.
                names = [f"{task}/" if n is None else f"{task}/{n}/" for task, n in some]
                gone = DeleteMany({"_id": {"$in": [Regex(f"^{re.escape(n)}") for n in names]}})
                for name in ("output", "running"):
                    self._write(name, [gone])
            if notes:
                self._write("running", [_written(note) for note in notes.values()])
            with self._lock:
                for one in dropped:
                    self._dropped.pop(one, None)
                for place, note in notes.items():
                    if self._notes.get(place) is note:
                        del self._notes[place]

    def _write(self, name: str, changes: Sequence[DeleteMany | UpdateOne]) -> None:
        self._database.write(lambda: self._database[name].bulk_write(changes, ordered=False))

    def of(self, task: TaskId) -> dict[int, Running]:
        found = self._found({"_id": _below(task)})
        return {note.number: note for note in found if note.task == task}

    def unusual(self) -> dict[TaskId, dict[int, Phase]]:
        """Return the phases of tasks that may show another status than their document alone."""
        phases: dict[TaskId, dict[int, Phase]] = {}
        for note in self._found({"compiling": True}):
            if note.phase not in PLAIN:
                phases.setdefault(note.task, {})[note.number] = note.phase
        return phases

    def _found(self, condition: Document) -> Iterator[Running]:
        """The notes that a condition finds, and all that are not written yet."""
        documents = self._database.read(lambda: list(self._database["running"].find(condition)))
        with self._lock:
            found = [_read_running(document["document"]) for document in documents]
            found = [note for note in found if not self._is_dropped(note.task, note.number)]
            there = {(note.task, note.number): note for note in found} | self._notes
        yield from there.values()


def _written(note: Running) -> UpdateOne:
    fields: Document = {"document": encode(note), "compiling": note.phase not in PLAIN}
    return UpdateOne({"_id": f"{note.task}/{note.number}/"}, {"$set": fields}, upsert=True)
