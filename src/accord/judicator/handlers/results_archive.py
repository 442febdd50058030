"""The input of a reduce task: a zip file with the whole stdout and all output files of a batch's tasks."""

from __future__ import annotations

import codecs
import re
from collections.abc import Generator, Iterator

import msgspec

from accord.core.grading.redaction import redact_without_cases
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Corrupt, Invalid, NotFound, describe_unreadable
from accord.core.model.ids import TaskId, index_and_attempt
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.task import Task
from accord.core.model.units import format_size
from accord.judicator.handlers.result_export import encode_record, read_content, result_record
from accord.ports.blobs import BlobStore
from accord.ports.store import BatchStore
from accord.system.zip_stream import stream_zip

MAX_ARCHIVE_BYTES = 512 << 20
"""The most bytes before compression. By default, an executor unpacks no more."""
MAX_ARCHIVE_FILES = 10_000
"""The most files in an archive of results. An executor unpacks at most twice this many."""
MAX_PATH_DEPTH = 30
"""The deepest path of an output file that is archived. A sandbox accepts 32 levels, and the archive
adds two (``files/INDEX/``).
"""
TASK_PAGE_SIZE = 100
_ESCAPED_BYTE = re.compile("[\udc80-\udcff]")
_DOWNLOAD_HINT = "Or combine them on your own machine: accord batch results, and accord get."


class ResultsArchive:
    """A zip file of one batch's results, for a reduce task that may use ``disk_bytes`` of disk space."""

    def __init__(self, store: BatchStore, blobs: BlobStore, batch: Batch, disk_bytes: int) -> None:
        self._store = store
        self._blobs = blobs
        self._batch = batch
        self._max_bytes = min(MAX_ARCHIVE_BYTES, disk_bytes // 2)  # the task needs room to work too
        self._size = 0
        self._files: dict[str, tuple[TaskId, Content]] = {}
        """The files that the lines have named, by their paths in the archive."""

    def chunks(self) -> Iterator[bytes]:
        """Yield the zip file, once. Raises Invalid, with a message for the user, if it cannot be whole."""
        entries = ((name, map(self._count_bytes, chunks)) for name, chunks in self._iter_entries())
        return stream_zip(entries, compress=True)

    def _iter_entries(self) -> Iterator[tuple[str, Iterator[bytes]]]:
        yield (
            "results.jsonl",
            (part for task in self._iter_tasks() for part in self._encode_line(task)),
        )
        for name, (task_id, content) in self._files.items():
            yield name, self._read(task_id, content)

    def _iter_tasks(self) -> Iterator[Task]:
        cursor: TaskId | None = None
        while page := self._store.batch_tasks(self._batch.id, (), cursor, TASK_PAGE_SIZE):
            yield from map(redact_without_cases, page)
            cursor = page[-1].id

    def _encode_line(self, task: Task) -> Iterator[bytes]:
        """Yield a task's line in parts, because its stdout may be too long to hold in memory."""
        result = result_of(task)
        step = (result.execute if result else None) or StepResult()
        if result is not None:
            _check_whole(task.id, result, step)

        record = result_record(task, self._blobs)
        del record["stdout"]
        record["stdout_truncated"] = step.stdout_truncated
        index = index_and_attempt(task.id)[0]
        for path, content in (result.output_files if result else {}).items():
            _check_extractable(task.id, path)
            record["files"][path]["path"] = self._add_file(
                f"files/{index}/{path}", task.id, content
            )

        yield b'{"stdout":"'
        is_text = yield from _escape_as_json(self._read(task.id, step.stdout))
        if not is_text:  # JSON cannot hold these bytes
            record["stdout_path"] = self._add_file(f"stdout/{index}", task.id, step.stdout)
        yield b'",' + encode_record(record).removeprefix(b"{") + b"\n"

    def _add_file(self, name: str, task_id: TaskId, content: Content) -> str:
        if len(self._files) >= MAX_ARCHIVE_FILES:
            raise Invalid(
                f"The batch has more output files than the limit of {MAX_ARCHIVE_FILES:,} for a reduce "
                f"task. Let each task pack its files into an archive. {_DOWNLOAD_HINT}"
            )
        self._files[name] = task_id, content
        return name

    def _count_bytes(self, chunk: bytes) -> bytes:
        self._size += len(chunk)
        if self._size <= self._max_bytes:
            return chunk

        if self._max_bytes < MAX_ARCHIVE_BYTES:
            remedy = "That is half of its limits.disk, so submit the batch again with a larger one."
        else:
            remedy = "Split the batch."
        raise Invalid(
            f"The batch's results exceed the limit of {format_size(self._max_bytes)} for its reduce task. "
            f"{remedy} {_DOWNLOAD_HINT}"
        )

    def _read(self, task_id: TaskId, content: Content) -> Iterator[bytes]:
        try:
            yield from read_content(content, self._blobs)
        except (NotFound, Corrupt) as error:
            raise Invalid(
                f"An output of task {task_id} is {describe_unreadable(error)} on the server. Submit the "
                "batch again."
            ) from error


def _escape_as_json(chunks: Iterator[bytes]) -> Generator[bytes, None, bool]:
    """Yield the inside of a JSON string with this text, and return whether the text was valid UTF-8."""
    decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
    is_text = True
    for chunk in chunks:
        text = decoder.decode(chunk)
        if _ESCAPED_BYTE.search(text):
            is_text = False
            text = _ESCAPED_BYTE.sub("\N{REPLACEMENT CHARACTER}", text)
        yield msgspec.json.encode(text)[1:-1]

    if decoder.decode(b"", final=True):  # it ends within a character
        yield "\N{REPLACEMENT CHARACTER}".encode()
        return False
    return is_text


def _check_whole(task_id: TaskId, result: Result, step: StepResult) -> None:
    """Raise Invalid for a success that lacks something, such as a volunteer's unconfirmed file."""
    if result.verdict is Verdict.OK and (result.dropped_output_files or step.stdout_truncated):
        raise Invalid(
            f"Task {task_id} has succeeded, but a part of its output is not available. See accord show "
            f"{task_id}."
        )


def _check_extractable(task_id: TaskId, path: str) -> None:
    """Raise Invalid unless a sandbox accepts this path in an archive. Untrusted code chooses these names."""
    parts = path.split("/")
    is_too_long = any(len(part.encode("utf-8", "surrogatepass")) > 255 for part in parts)
    if "\\" in path or len(parts) > MAX_PATH_DEPTH or is_too_long:
        raise Invalid(
            f"The output file {path[:200]!r} of task {task_id} cannot be passed to a reduce task. Use no "
            f"backslash, at most {MAX_PATH_DEPTH} levels, and at most 255 bytes for each."
        )
