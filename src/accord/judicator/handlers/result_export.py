"""Export task results as JSON lines, for ``GET …/results``, a batch's final (reduce) task, and handlers
such as webhooks.
"""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterator, Mapping
from typing import IO, Any

import msgspec

from accord.core.grading.cases import score_of
from accord.core.grading.redaction import redact_without_cases
from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.status import (
    MAX_CAUSE_CHARS,
    displayed_replica,
    failure_message,
    measured_step,
    reason_of,
    result_of,
    status_of,
)
from accord.core.model.errors import Corrupt, NotFound, describe_unreadable
from accord.core.model.failures import classify_replica
from accord.core.model.ids import TaskId, index_and_attempt
from accord.core.model.result import Content, Result, is_damaged
from accord.core.model.task import Task
from accord.ports.blobs import BlobStore
from accord.ports.store import BatchStore

MAX_STDOUT_BYTES = 64 * 1024

_encoder = msgspec.json.Encoder()
MAX_ARCHIVE_FILES = 10_000
"""The most files in an archive of results. An executor unpacks at most twice this many."""
MAX_PATH_DEPTH = 30
"""The deepest path of an output file that is archived. A sandbox accepts 32 levels, and the archive
adds two (``files/INDEX/``).
"""
TASK_PAGE_SIZE = 100
_ZIP_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The earliest time that a zip file can hold. A fixed time makes the archive reproducible."""


def result_record(
    task: Task, blobs: BlobStore, archive_paths: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Return the fields of a task's JSON line, with hidden test cases redacted.

    ``archive_paths`` maps the paths of output files to their paths in the archive, if there is one.
    """
    task = redact_without_cases(task)
    replica = displayed_replica(task)
    result = result_of(task)
    step = measured_step(task, result)
    stdout, is_truncated, stdout_error = _read_stdout(result, blobs)
    score = score_of(task.spec, result)
    failure = classify_replica(task.spec, replica) if replica else None

    return {
        "id": task.id,
        "index": index_and_attempt(task.id)[0] if task.batch else None,
        "parameters": task.parameters,
        "name": task.name,
        "labels": task.labels,
        "status": status_of(task),
        "reason": reason_of(task),
        "verdict": result.verdict if result else None,
        "score": score[0] if score and result else None,
        "feedback": result.feedback.message if result and result.feedback else None,
        "feedback_check": result.feedback.check if result and result.feedback else None,
        "feedback_location": result.feedback.location if result and result.feedback else None,
        "test_isolation": result.test_isolation if result else None,
        "error": failure_message(failure, replica)[:MAX_CAUSE_CHARS]
        if failure and replica
        else None,
        "error_class": failure.failure_class if failure else None,
        "error_code": failure.code if failure else None,
        "exit_code": step.exit_code if step else None,
        "signal": step.signal if step else None,
        "wall_time": step.wall_time if step else None,
        "cpu_time": step.cpu_time if step else None,
        "peak_memory": step.peak_memory if step else None,
        "toolchain": result.toolchain if result else None,
        "isolation": result.isolation if result else None,
        "executor": replica.executor if replica else None,
        "stdout": stdout,
        "stdout_truncated": is_truncated,
        "stdout_error": stdout_error,
        "files": {
            path: _file_record(content, (archive_paths or {}).get(path))
            for path, content in (result.output_files if result else {}).items()
        },
    }


def encode_record(record: Mapping[str, Any]) -> bytes:
    return _encoder.encode(record)


def _file_record(content: Content, archive_path: str | None) -> dict[str, Any]:
    record: dict[str, Any] = {"size": content.size, "sha256": content.digest}
    return record if archive_path is None else {**record, "path": archive_path}


def _read_stdout(result: Result | None, blobs: BlobStore) -> tuple[str | None, bool, str | None]:
    """Return the start of the program's stdout, whether that is incomplete, and why it cannot be read."""
    step = result.execute if result else None
    if step is None:
        return "", False, None
    try:
        data = b"".join(read_content(step.stdout, blobs, MAX_STDOUT_BYTES))
    except (NotFound, Corrupt) as error:
        return None, True, describe_unreadable(error)
    is_truncated = step.stdout.size > len(data) or step.stdout_truncated
    return data.decode("utf-8", "ignore" if is_truncated else "replace"), is_truncated, None


def read_content(content: Content, blobs: BlobStore, size: int | None = None) -> Iterator[bytes]:
    """Yield up to ``size`` bytes of the content in chunks. Raises NotFound or Corrupt."""
    if is_damaged(content):
        raise Corrupt("An output is damaged. Run 'accord admin verify-store' on the server.")
    if content.inline is not None:
        yield content.inline[:size]
    else:
        yield from blobs.read(content.digest, 0, size)


class _WriteBuffer(io.RawIOBase):
    """A write-only file that is emptied as it fills, so that a zip file can be streamed."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        chunk = bytes(data)  # type: ignore[call-overload]  # the base class accepts any buffer
        self._chunks.append(chunk)
        return len(chunk)

    def drain(self) -> bytes:
        """Return what was written since the last call."""
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)


class ResultsArchive:
    """A zip file of one batch's results. Iterate over ``chunks`` once; ``omitted`` is valid after that."""

    def __init__(self, store: BatchStore, blobs: BlobStore, batch: Batch, max_bytes: int) -> None:
        self._store = store
        self._blobs = blobs
        self._batch = batch
        self._remaining_line_bytes = max_bytes // 2
        self._remaining_file_bytes = max_bytes - self._remaining_line_bytes
        """Files and lines each get half of the size limit, so neither can crowd out the other."""
        self._files: list[tuple[str, Content]] = []
        self.omitted = 0

    def chunks(self) -> Iterator[bytes]:
        buffer = _WriteBuffer()
        with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            with archive.open(_zip_entry("results.jsonl"), "w") as lines:
                yield from self._write_lines(lines, buffer)
            for name, content in self._files:
                with archive.open(_zip_entry(name), "w") as file:
                    yield from self._write_file(content, file, buffer)
            if self.omitted:
                summary = msgspec.json.encode({"omitted": self.omitted})
                archive.writestr(_zip_entry("omitted.json"), summary)
        yield buffer.drain()

    def _write_lines(self, lines: IO[bytes], buffer: _WriteBuffer) -> Iterator[bytes]:
        for task in self._iter_tasks():
            archive_paths = self._select_files(task)
            line = encode_record(result_record(task, self._blobs, archive_paths)) + b"\n"
            if self._remaining_line_bytes < len(line):
                self.omitted += 1
                continue
            self._remaining_line_bytes -= len(line)
            lines.write(line)
            if chunk := buffer.drain():
                yield chunk

    def _iter_tasks(self) -> Iterator[Task]:
        cursor: TaskId | None = None
        while page := self._store.batch_tasks(self._batch.id, (), cursor, TASK_PAGE_SIZE):
            yield from map(redact_without_cases, page)
            cursor = page[-1].id

    def _select_files(self, task: Task) -> dict[str, str]:
        """Select the task's output files that fit and are intact, and return their paths in the archive."""
        result = result_of(task)
        output_files = result.output_files if result else {}
        archive_paths: dict[str, str] = {}
        for path, content in output_files.items():
            if (
                len(self._files) >= MAX_ARCHIVE_FILES
                or content.size > self._remaining_file_bytes
                or not _is_extractable_path(path)
                or not self._is_intact(content)
            ):
                self.omitted += 1
                continue
            self._remaining_file_bytes -= content.size
            archive_paths[path] = f"files/{index_and_attempt(task.id)[0]}/{path}"
            self._files.append((archive_paths[path], content))
        return archive_paths

    def _write_file(
        self, content: Content, file: IO[bytes], buffer: _WriteBuffer
    ) -> Iterator[bytes]:
        """Write one output file into the archive.

        Raises NotFound or Corrupt for a file that was lost since it was selected.
        """
        for chunk in read_content(content, self._blobs):
            file.write(chunk)
            if compressed := buffer.drain():
                yield compressed

    def _is_intact(self, content: Content) -> bool:
        """Return whether a file can be read to its end.

        This is checked first, because its path is in ``results.jsonl`` before its entry is written.
        """
        try:
            return sum(map(len, read_content(content, self._blobs))) == content.size
        except (NotFound, Corrupt):
            return False


def _is_extractable_path(path: str) -> bool:
    """Return whether a sandbox accepts this path in an archive. Untrusted code chooses these names."""
    parts = path.split("/")
    return (
        "\\" not in path
        and len(parts) <= MAX_PATH_DEPTH
        and all(len(part.encode("utf-8", "surrogatepass")) <= 255 for part in parts)
    )


def _zip_entry(name: str) -> zipfile.ZipInfo:
    entry = zipfile.ZipInfo(name, _ZIP_EPOCH)
    entry.compress_type = zipfile.ZIP_DEFLATED
    entry.external_attr = 0o644 << 16
    return entry
