"""Brings what a call did to the caller: its result or exception, its output, its warnings and its files."""

from __future__ import annotations

import codecs
import io
import linecache
import operator
import pickle
import re
import sys
import threading
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from accord.client import AccordClientError, Client, NotFound
from accord.futures.calls import Call, RemoteError, RemoteTraceback, TaskFailed
from accord.futures.project import Project, to_local
from accord.futures.worker import wire

_FRAME_WITHOUT_SOURCE = re.compile(r'^  File "(.+)", line (\d+), in .+\n(?!    )', re.MULTILINE)


def print_notice(text: str) -> None:
    sys.stderr.write(f"accord: {text}\n")


def split_records(client: Client, task_id: str) -> Iterator[memoryview]:
    """Yield the encoded records of a task, and its footer."""
    data = memoryview(client.file(task_id, f"outputs/{wire.RECORDS_OUTPUT}"))
    while len(data) >= (end := wire.LENGTH_BYTES + int.from_bytes(data[: wire.LENGTH_BYTES])):
        yield data[wire.LENGTH_BYTES : end]
        data = data[end:]


def fetch_records(client: Client, task_id: str) -> tuple[list[wire.Record], wire.Footer | None]:
    """Return the records of a task's calls that ran, and its footer unless the worker died."""
    records: list[wire.Record] = []
    for record in map(pickle.loads, split_records(client, task_id)):  # the code is trusted
        if "initializer_error" in record:
            return records, record
        records.append(record)
    return records, None


class OutputForwarder:
    """Copies a task's stdout and stderr to this process's, each byte once. Thread-safe."""

    def __init__(self, client: Client, task_id: str, escape: Callable[[str], str] = str) -> None:
        self._escape = escape
        self._client = client
        self._task_id = task_id
        self._lock = threading.Lock()
        self._offsets = {"stdout": 0, "stderr": 0}
        self._decoders = {
            s: codecs.getincrementaldecoder("utf-8")("replace") for s in self._offsets
        }

    def follow(self) -> None:
        """Copy the output while the task runs."""
        with suppress(AccordClientError):  # ``finish`` copies whatever is missing
            for event in self._client.events(self._task_id):
                if event.stream in self._offsets:
                    self._write(event.stream, event.offset, event.data)

    def finish(self, streams: Iterable[str]) -> None:
        """Copy the rest of these streams, once the task has a result."""
        for stream in streams:
            offset = self._offsets[stream]
            with suppress(NotFound):  # the task has written nothing
                self._write(stream, offset, self._client.file(self._task_id, stream, offset))

    def _write(self, stream: str, offset: int, data: bytes) -> None:
        with self._lock:
            data = data[max(0, self._offsets[stream] - offset) :]
            self._offsets[stream] += len(data)
            _write_text(getattr(sys, stream), self._escape(self._decoders[stream].decode(data)))


def _write_text(stream: Any, text: str) -> None:
    if text and stream is not None:
        encoding = getattr(stream, "encoding", None) or "utf-8"
        with suppress(OSError, ValueError):  # a closed stream must not cost the results
            stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
            stream.flush()


class _Unpickler(pickle.Unpickler):
    def persistent_load(self, pid: str) -> Any:
        if pid.startswith("/"):
            return to_local(pid)
        return operator.attrgetter(pid)(sys.modules["__main__"])


def _load(data: bytes) -> Any:
    return _Unpickler(io.BytesIO(data)).load()


class Deliverer:
    """Completes the futures of one executor. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._warning_registry: dict[Any, Any] = {}
        self._printed_notices: set[str] = set()
        self._written: dict[Path, tuple[int, int]] = {}
        """The size and modification time of the files that calls have sent back."""

    def escape(self, text: str) -> str:
        """Return text from a call as it may be shown."""
        return text

    def fetch_records(
        self, client: Client, task_id: str
    ) -> tuple[list[wire.Record], wire.Footer | None]:
        return fetch_records(client, task_id)

    def save_files(
        self, call: Call, record: wire.Record, task_id: str, *, is_cached: bool = False
    ) -> None:
        """Write the files that a call wrote. Those of a cached call are only restored if they are missing."""
        with self._lock:
            notices = list(record.get("notices", ()))
            for portable, how, data in record.get("files", ()):
                path = Path(to_local(portable))
                if is_cached and path.exists() and path not in self._written:
                    continue
                try:
                    notices += self._save_file(call.template.project, path, how, data, task_id)
                except OSError as error:
                    notices.append(f"wrote {path}, which cannot be saved here: {error.strerror}")
            for notice in notices:
                if notice not in self._printed_notices:
                    self._printed_notices.add(notice)
                    print_notice(f"{call.summary['call']} {notice}.")

    def _save_file(
        self, project: Project, path: Path, how: str, data: bytes, task_id: str
    ) -> list[str]:
        """Return a notice if the file does not end up where the call wrote it."""
        root = next((r for r in (project.cwd, *project.roots) if path.is_relative_to(r)), None)
        if root is None or any(part.startswith(".") for part in path.relative_to(root).parts):
            return [
                f"wrote {path}, which stays in the sandbox: it is hidden or outside the project"
            ]
        if how == "mkdir":
            path.mkdir(parents=True, exist_ok=True)
            return []
        notices = []
        # The call never saw what is in the file now, and did not mean to replace all of it.
        if how == "modify" and path.exists() and _read_state(path) != project.files.get(path):
            copy = path.with_name(f"{path.stem}.{task_id}{path.suffix}")
            notices.append(
                f"changed {path}, which has other content here. Its version is {copy.name}"
            )
            path = copy
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab" if how == "append" else "wb") as file:
            file.write(data)
        self._written[path] = _read_state(path)
        return notices

    def resolve(self, call: Call, record: wire.Record, task_id: str) -> None:
        """Issue a call's warnings, and complete its future."""
        call.future.task = task_id
        call.future.resolve(lambda: self._load_outcome(record, call.template.project))

    def _load_outcome(
        self, record: wire.Record, project: Project
    ) -> tuple[Any, BaseException | None]:
        try:
            for warning in record.get("warnings", ()):
                self._warn(*warning)
            return _decode(record, project)
        except Exception as failure:  # noqa: BLE001  # from unpickling, or a warning that is an error here
            return None, failure

    def _warn(self, pickled_category: bytes, message: str, filename: str, line: int) -> None:
        try:
            category = _load(pickled_category)
            warning = category(message)
        except Exception:  # noqa: BLE001  # the class is missing here, or takes other arguments
            category = UserWarning
            warning = UserWarning(message)
        # The worker's filters have let it pass, as in a local pool. Filters by module do not apply.
        warnings.warn_explicit(
            warning, category, filename, line, "__main__", self._warning_registry
        )


def _read_state(path: Path) -> tuple[int, int]:
    info = path.stat()
    return info.st_size, info.st_mtime_ns


def _decode(record: wire.Record, project: Project) -> tuple[Any, BaseException | None]:
    if "error" not in record:
        return _load(record["value"]), None
    if "traceback" not in record:
        return None, TaskFailed(record["error"])
    error: BaseException
    try:
        error = _load(record["value"])
    except Exception:  # noqa: BLE001  # unpickling can raise anything
        error = RemoteError(record["error"])
    error.__cause__ = RemoteTraceback(
        _FRAME_WITHOUT_SOURCE.sub(_add_source_line, record["traceback"])
    )
    if note := _explain_missing_file(error, project):
        error.add_note(note)
    return None, error


def _add_source_line(frame: re.Match[str]) -> str:
    """Complete a frame whose source only the caller has, as that of a notebook's cell."""
    line = linecache.getline(frame[1], int(frame[2])).strip()
    return f"{frame[0]}    {line}\n" if line else frame[0]


def _explain_missing_file(error: BaseException, project: Project) -> str:
    candidates = []
    if isinstance(error, FileNotFoundError) and isinstance(error.filename, str | Path):
        if Path(error.filename).is_absolute() and Path(error.filename) in project.files:
            return (
                f"Accord sent {error.filename}, but to another path. Pass the path as an argument, or "
                "make it relative to __file__ or to the working directory."
            )
        candidates = [project.cwd / error.filename]
    elif isinstance(error, ModuleNotFoundError) and error.name:
        paths = [entry.joinpath(*error.name.split(".")) for entry in project.sys_path]
        candidates = [*paths, *(path.with_suffix(".py") for path in paths)]
    return next(filter(None, map(project.explain_missing, candidates)), "")
