"""A task as a line of results: what ``GET …/results`` streams, a finishing task finds in its data,
and an assimilator is told.
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterator, Mapping
from typing import IO, Any

import msgspec

from accord.core.grading.cases import score_of
from accord.core.grading.redaction import disclosed
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import (
    LONGEST,
    error_of,
    reason_of,
    result_of,
    shown_replica,
    shown_step,
    status_of,
)
from accord.core.model.errors import NotFound
from accord.core.model.failures import failure_of
from accord.core.model.ids import TaskId, place
from accord.core.model.result import Content, Result
from accord.core.model.task import Task
from accord.ports.blobs import Blobs
from accord.ports.store import BatchStore

STDOUT = 64 * 1024
"""Bytes of a task's stdout in its line."""

_encoder = msgspec.json.Encoder()
MOST_FILES = 10_000
"""Kept files in the archive; an executor takes no more than twice that many."""
DEEPEST = 30
"""Folders of a kept file's path: two more lead to it in the archive, of which a box takes 32."""
PAGE = 100
_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The oldest time that a zip can hold, so that the same results make the same bytes."""


def line_of(task: Task, blobs: Blobs, places: Mapping[str, str] | None = None) -> dict[str, Any]:
    """The fields. ``places`` says where kept files lie, by their paths; None where nowhere."""
    task = disclosed(task)
    shown, result = shown_replica(task), result_of(task)
    step = shown_step(result) if result else None
    text, cut = _stdout(result, blobs)
    score = score_of(task.spec, result)
    failure = failure_of(task.spec, shown) if shown else None
    return {
        "id": task.id,
        "index": place(task.id)[0] if task.batch else None,
        "parameters": task.parameters,
        "name": task.name,
        "labels": task.labels,
        "status": status_of(task),
        "reason": reason_of(task),
        "verdict": result.verdict if result else None,
        "score": score[0] if score and result else None,
        "error": error_of(failure, shown)[:LONGEST] if failure and shown else None,
        "error_class": failure.fails_as if failure else None,
        "error_code": failure.code if failure else None,
        "exit_code": step.exit_code if step else None,
        "signal": step.signal if step else None,
        "wall_time": step.wall_time if step else None,
        "cpu_time": step.cpu_time if step else None,
        "peak_memory": step.peak_memory if step else None,
        "executor": shown.executor if shown else None,
        "stdout": text,
        "stdout_truncated": cut,
        "files": {
            path: _file(content, (places or {}).get(path))
            for path, content in (result.kept if result else {}).items()
        },
    }


def encoded(line: Mapping[str, Any]) -> bytes:
    return _encoder.encode(line)


def _file(content: Content, where: str | None) -> dict[str, Any]:
    told: dict[str, Any] = {"size": content.size, "sha256": content.digest}
    return told if where is None else {**told, "path": where}


def _stdout(result: Result | None, blobs: Blobs) -> tuple[str, bool]:
    step = result.execute if result else None
    if step is None:
        return "", False
    try:
        data = b"".join(read(step.stdout, blobs, STDOUT))
    except NotFound:  # deleted by its age: the line goes without it
        data = b""
    cut = step.stdout.size > len(data) or step.stdout_truncated
    return data.decode("utf-8", "ignore" if cut else "replace"), cut


def read(content: Content, blobs: Blobs, size: int | None = None) -> Iterator[bytes]:
    """The bytes of some content, at most ``size`` of them, in chunks. NotFound."""
    if content.inline is not None:
        yield content.inline[:size]
    else:
        yield from blobs.read(content.digest, 0, size)


class _Drain(io.RawIOBase):
    """A file that can only be written, of which what was written is taken away."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        piece = bytes(data)  # type: ignore[call-overload]  # any buffer, as the base class has it
        self._pieces.append(piece)
        return len(piece)

    def taken(self) -> bytes:
        """Return what was written since the last call."""
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)


class Archive:
    """The archive of one batch; ``chunks`` is iterated once, ``omitted`` is right after that."""

    def __init__(self, store: BatchStore, blobs: Blobs, batch: Batch, room: int) -> None:
        self._store = store
        self._blobs = blobs
        self._batch = batch
        self._room_for_lines = room // 2
        self._room = room - self._room_for_lines
        """Bytes of files that may still go in. Lines have their own half, whatever comes first."""
        self._files: list[tuple[str, Content]] = []
        self.omitted = 0

    def chunks(self) -> Iterator[bytes]:
        drain = _Drain()
        with zipfile.ZipFile(drain, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            with archive.open(_entry("results.jsonl"), "w") as lines:
                yield from self._write_lines(lines, drain)
            for name, content in self._files:
                with archive.open(_entry(name), "w") as file:
                    yield from self._copy(content, file, drain)
            if self.omitted:
                told = msgspec.json.encode({"omitted": self.omitted})
                archive.writestr(_entry("omitted.json"), told)
        yield drain.taken()

    def _write_lines(self, lines: IO[bytes], drain: _Drain) -> Iterator[bytes]:
        for task in self._tasks():
            places = self._take_files(task)
            line = encoded(line_of(task, self._blobs, places)) + b"\n"
            if self._room_for_lines < len(line):
                self.omitted += 1
                continue
            self._room_for_lines -= len(line)
            lines.write(line)
            if piece := drain.taken():
                yield piece

    def _tasks(self) -> Iterator[Task]:
        after: TaskId | None = None
        while found := self._store.batch_tasks(self._batch.id, (), after, PAGE):
            yield from map(disclosed, found)
            after = found[-1].id

    def _take_files(self, task: Task) -> dict[str, str]:
        """Choose what of a task's kept files goes in; where it will lie."""
        result = result_of(task)
        kept = result.kept if result else {}
        places: dict[str, str] = {}
        for path, content in kept.items():
            if len(self._files) >= MOST_FILES or content.size > self._room or not _passes(path):
                self.omitted += 1
                continue
            self._room -= content.size
            places[path] = f"files/{place(task.id)[0]}/{path}"
            self._files.append((places[path], content))
        return places

    def _copy(self, content: Content, file: IO[bytes], drain: _Drain) -> Iterator[bytes]:
        try:
            for chunk in read(content, self._blobs):
                file.write(chunk)
                if piece := drain.taken():
                    yield piece
        except NotFound:  # purged since: the archive names it, and it is empty
            self.omitted += 1


def _passes(path: str) -> bool:
    """Return whether a box takes an archive with that name. Programs may name their files as they like."""
    parts = path.split("/")
    return (
        "\\" not in path
        and len(parts) <= DEEPEST
        and all(len(part.encode("utf-8", "surrogatepass")) <= 255 for part in parts)
    )


def _entry(name: str) -> zipfile.ZipInfo:
    entry = zipfile.ZipInfo(name, _EPOCH)
    entry.compress_type = zipfile.ZIP_DEFLATED
    entry.external_attr = 0o644 << 16
    return entry
