"""The streams and output files of a task, a test case or a checker, while they are on this executor."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec

from accord.core.model.ids import Digest
from accord.core.model.replica import Phase
from accord.core.model.result import EMPTY_CONTENT, Content, StepResult
from accord.executor.cache.disk import read_fd_chunks
from accord.executor.run.context import Run
from accord.executor.spool import OutputCapture
from accord.system import disk

STREAM_NAMES = ("stdout", "stderr")
COMPILE_PREFIX = "compile_"
"""The prefix of the names of the compile step's streams."""

ContentReader = Callable[[Content], Iterator[bytes]]


class Outputs:
    """The captured streams and the files in the replica's directory, whose names start with ``prefix``.

    Outputs with an empty prefix belong to the task itself, and users can watch them live.
    ``read_input`` yields the bytes of an input, and defaults to ``run.read``.
    """

    def __init__(self, run: Run, prefix: str = "", read_input: ContentReader | None = None) -> None:
        self._run = run
        self._read_input = read_input or run.read
        self._prefix = prefix
        self.is_live = not prefix
        self.streams: dict[str, OutputCapture] = {}
        self.blob_paths: dict[Digest, Path] = {}
        """The files that hold the contents that are too long to inline."""

    def enter_phase(self, phase: Phase) -> None:
        """Report the phase if these are the task's own outputs."""
        if self.is_live:
            self._run.enter_phase(phase)

    def open_streams(self, step_prefix: str = "") -> tuple[OutputCapture, OutputCapture]:
        """Return new captures for a step's stdout and stderr."""
        return self._open_stream(f"{step_prefix}stdout"), self._open_stream(f"{step_prefix}stderr")

    def _open_stream(self, name: str) -> OutputCapture:
        observer = self._run.observer
        on_output = observer.notify_output if self.is_live else _ignore_output
        capture = OutputCapture(self._run.directory, self._prefix + name, on_output)
        self.streams[name] = capture
        if self.is_live:
            observer.add_stream(name, capture)
        return capture

    def finish_stream(self, name: str) -> Content:
        """Make a stream durable and return its content. Raises OSError."""
        content, path = self.streams[name].finish()
        if path is not None:
            self.blob_paths[content.digest] = path
        return content

    def with_streams(self, step: StepResult, step_prefix: str = "") -> StepResult:
        """Finish a step's streams, and return its result with them."""
        stdout, stderr = (self.finish_stream(step_prefix + name) for name in STREAM_NAMES)
        return msgspec.structs.replace(step, stdout=stdout, stderr=stderr)

    def save_file(self, name: str, chunks: Iterable[bytes]) -> Content:
        """Write and fsync a file, and return its digest and size. Raises OSError."""
        content = self.write_file(name, chunks)
        self.sync_files([content])
        return content

    def sync_files(self, contents: Iterable[Content]) -> None:
        """Make files from ``write_file`` durable. Raises OSError."""
        paths = {self.blob_paths[content.digest] for content in contents if content.inline is None}
        disk.sync_all(paths, self._run.directory)

    def write_file(self, name: str, chunks: Iterable[bytes]) -> Content:
        """Write a file, and return its digest and size. ``sync_files`` makes it durable. Raises OSError."""
        self._run.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = self._run.directory / (self._prefix + name)
        digest = hashlib.sha256()
        size = 0
        with path.open("wb") as file:
            for chunk in disk.while_room(file.fileno(), chunks):
                file.write(chunk)
                digest.update(chunk)
                size += len(chunk)
        if not size:
            return EMPTY_CONTENT
        content = Content(digest=Digest(digest.hexdigest()), size=size)
        self.blob_paths[content.digest] = path
        return content

    def read(self, content: Content) -> Iterator[bytes]:
        """Yield the bytes of an input, or of a file that was saved here."""
        path = self.blob_paths.get(content.digest)
        if path is None:
            yield from self._read_input(content)
            return
        with path.open("rb", buffering=0) as file:
            yield from read_fd_chunks(file.fileno())

    def discard(self) -> None:
        """Delete all streams and files."""
        for capture in self.streams.values():
            capture.remove()
        for path in self.blob_paths.values():
            path.unlink(missing_ok=True)
        self.streams.clear()
        self.blob_paths.clear()


def _ignore_output() -> None:
    """The callback for streams that are not reported live."""
