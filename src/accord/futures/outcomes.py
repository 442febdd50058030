"""Delivers the outcome of a remote function call: its result or exception, output, warnings and files.

This runs on the caller's machine. The warm worker returns one record for each call.
"""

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
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from accord.client import AccordClientError, Client, NotFound
from accord.futures.calls import (
    FileNotShared,
    PickledCall,
    RemoteError,
    RemoteTraceback,
    TaskFailed,
    VariableNotShared,
)
from accord.futures.joblib_cache import delete_outdated_results, find_function_dir
from accord.futures.lost_files import explain_lost_files, may_come_back
from accord.futures.missed_files import explain_missed_files, parse_reads, share_scanned_reads
from accord.futures.project import Project, to_local
from accord.futures.worker import wire

_FRAME_WITHOUT_SOURCE = re.compile(r'^  File "(.+)", line (\d+), in .+\n(?!    )', re.MULTILINE)
_DEPENDENT_WRITES = ("create", "initialize", "modify")
"""The kinds of file write that depend on the file's absence or earlier content, and so can conflict."""
_CONFLICT_ADVICE = (
    "Calls do not share a file system. Return the data and write it in your script, give each call a "
    "new file of its own, or use a database server."
)


def print_notice(text: str) -> None:
    sys.stderr.write(f"accord: {text}\n")


def split_records(client: Client, task_id: str) -> Iterator[memoryview]:
    """Yield a task's encoded records (the outcome of each call), and the footer that marks their end."""
    data = memoryview(client.file(task_id, f"outputs/{wire.RECORDS_OUTPUT}"))
    while len(data) >= (end := wire.LENGTH_BYTES + int.from_bytes(data[: wire.LENGTH_BYTES])):
        yield data[wire.LENGTH_BYTES : end]
        data = data[end:]


def fetch_records(client: Client, task_id: str) -> tuple[list[wire.CallRecord], wire.Footer | None]:
    """Return the records of a task's calls that ran, and its footer unless the worker died."""
    records: list[wire.CallRecord] = []
    footer = None
    for record in map(pickle.loads, split_records(client, task_id)):  # the code is trusted
        if "initializer_error" in record:
            footer = record
            break
        records.append(record)
    complete_accesses(client, task_id, records)
    return records, footer


def complete_accesses(client: Client, task_id: str, records: list[wire.CallRecord]) -> None:
    """Add the accesses of a task's calls that the worker has sent separately, or with a later call."""
    if any(record.get("has_separate_reads") for record in records):
        with suppress(NotFound):  # only a worker that was tampered with leaves the file out
            data = client.file(task_id, f"outputs/{wire.READS_OUTPUT}")
            for record, line in zip(records, io.BytesIO(data), strict=False):
                record.update(parse_reads(line))
    share_scanned_reads(records)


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
        with suppress(OSError, ValueError):  # a closed stream must not fail the calls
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

    _IS_UNTRUSTED = False

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._warning_registry: dict[Any, Any] = {}
        self._printed_notices: set[str] = set()
        self._written: set[Path] = set()
        """The files that calls have sent back."""
        self._deleted: set[tuple[Path, int]] = set()
        """The files that calls have deleted in their sandboxes, each with its modification time here."""

    def escape(self, text: str) -> str:
        """Return text from a call as it may be shown."""
        return text

    def fetch_records(
        self, client: Client, task_id: str
    ) -> tuple[list[wire.CallRecord], wire.Footer | None]:
        return fetch_records(client, task_id)

    def deliver(
        self,
        records: Mapping[PickledCall, wire.CallRecord],
        task_id: str,
        *,
        is_cached: bool = False,
    ) -> None:
        """Save the files of a task's calls, which are in the order of their runs, and complete the futures.

        The files of a cached call are only restored if they are missing.
        """
        problems = {
            call: self._explain_missed_files(call, record) for call, record in records.items()
        }
        writers: list[PickledCall] = []
        for call, record in records.items():
            # Files written by C code are found only at the worker's next scan, so a conflict is blamed
            # on every call since the previous scan.
            writers.append(call)
            if conflict := self._save_files(call, record, task_id, is_cached=is_cached):
                problems |= dict.fromkeys(writers, conflict)
            if "files" in record:
                writers.clear()
        for call, record in records.items():
            call.future.task = task_id
            call.future.resolve(partial(self._choose_outcome, call, record, problems[call]))

    def _explain_missed_files(self, call: PickledCall, record: wire.CallRecord) -> str:
        return explain_missed_files(call, record)

    def _save_files(
        self, call: PickledCall, record: wire.CallRecord, task_id: str, *, is_cached: bool
    ) -> str:
        """Write the files that a call wrote. Return a description of the conflicts and losses, if any."""
        losses = [
            f"The call wrote {to_local(portable)}, which is too large to come back. Write it to /tmp if "
            "you do not need it, or ask the administrator to raise sandbox.max_output_bytes."
            for portable in record.get("oversized", ())
            if may_come_back(Path(to_local(portable)), call.template.project)
        ]

        with self._lock:
            conflicts = [] if is_cached else self._register_deletions(record)
            notices = list(record.get("notices", ()))

            # A cached function's new code comes first, because it deletes the results.
            files = record.get("files", ())
            for portable, how, data in sorted(files, key=_is_not_joblib_code):
                path = Path(to_local(portable))
                if (
                    is_cached
                    and path.exists()
                    and (how in _DEPENDENT_WRITES or path not in self._written)
                ):
                    continue
                if not may_come_back(path, call.template.project):
                    notices.append(
                        f"wrote {path}, which stays in the sandbox: it is hidden or outside the project"
                    )
                    continue

                base_checksum = record.get("base_checksums", {}).get(portable)
                try:
                    if path.name == wire.JOBLIB_CODE_FILE:
                        delete_outdated_results(path, data)
                    if self._has_conflict(path, how, data, base_checksum):
                        copy = path.with_name(f"{path.stem}.{task_id}{path.suffix}")
                        conflicts.append(
                            f"The call changed {path} without having seen its current version. That "
                            f"version is kept, and the call's is {copy.name}."
                        )
                        path = copy
                    _write_file(path, how, data)
                    self._written.add(path)
                except OSError as error:
                    losses.append(
                        f"The call wrote {path}, which cannot be saved here: {error.strerror}."
                    )

            for notice in notices:
                if notice not in self._printed_notices:
                    self._printed_notices.add(notice)
                    print_notice(f"{call.summary['call']} {notice}.")

        if conflicts:
            conflicts.append(_CONFLICT_ADVICE)
        return " ".join([*losses, *conflicts])

    def _register_deletions(self, record: wire.CallRecord) -> list[str]:
        """Return a conflict for each file that another call has deleted too, as when both claim a job."""
        conflicts = []
        for portable in record.get("deleted", ()):
            path = Path(to_local(portable))
            with suppress(OSError):  # only the sandbox had the file
                version = path, path.stat().st_mtime_ns
                if version in self._deleted:
                    conflicts.append(
                        f"The call deleted or renamed {path}, as another call already has."
                    )
                self._deleted.add(version)
        return conflicts

    def _has_conflict(self, path: Path, how: str, data: bytes, base_checksum: int | None) -> bool:
        if how not in _DEPENDENT_WRITES or not path.exists() or find_function_dir(path):
            return False
        if how == "initialize":
            return wire.read_checksum(path) != zlib.crc32(data)
        if how == "create":  # two calls may have chosen the same free name
            return path in self._written and wire.read_checksum(path) != zlib.crc32(data)
        return wire.read_checksum(path) != base_checksum

    def _choose_outcome(
        self, call: PickledCall, record: wire.CallRecord, file_problem: str
    ) -> tuple[Any, BaseException | None]:
        """Return a call's result or exception. A problem with its files or variables replaces the result."""
        result, error = self._load_outcome(record, call.template.project)
        name = call.summary["call"]
        loss = self.escape(explain_lost_files(call, record))
        variable_problem = call.unsent_variables.explain_reads(
            record, is_untrusted=self._IS_UNTRUSTED
        )

        # Most places outside the project cannot be written at all, which the function may have run into.
        if loss and (error is None or isinstance(error, OSError)):
            failure = FileNotShared(" ".join(filter(None, (f"{name}: {loss}", file_problem))))
            failure.__cause__ = error
            return None, failure
        if error is not None:
            for note in filter(None, (loss, file_problem, variable_problem)):
                if note not in getattr(error, "__notes__", ()):
                    error.add_note(note)
            return None, error

        if file_problem:
            return None, FileNotShared(f"{name}: {file_problem}")
        if variable_problem:
            return None, VariableNotShared(f"{name}: {variable_problem}")
        return result, None

    def _load_outcome(
        self, record: wire.CallRecord, project: Project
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
        # The warning has passed the worker's filters, as in a local pool. Filters by module do not
        # apply here.
        warnings.warn_explicit(
            warning, category, filename, line, "__main__", self._warning_registry
        )


def is_reusable(call: PickledCall, record: wire.CallRecord) -> bool:
    """Return whether a cached call had every file and variable that it needed, and has lost no write."""
    for portable, how, data in record.get("files", ()):
        path = Path(to_local(portable))
        is_dependent = how in _DEPENDENT_WRITES and not find_function_dir(path)
        if is_dependent and may_come_back(path, call.template.project):
            with suppress(OSError):  # a missing file is restored
                if wire.read_checksum(path) != zlib.crc32(data):
                    return False
    return not (
        record.get("oversized")
        or explain_missed_files(call, record)
        or explain_lost_files(call, record)
        or call.unsent_variables.explain_reads(record, is_untrusted=False)
    )


def _is_not_joblib_code(file: tuple[str, str, bytes]) -> bool:
    portable, _, _ = file
    return not portable.endswith(f"/{wire.JOBLIB_CODE_FILE}")


def _write_file(path: Path, how: str, data: bytes) -> None:
    if how == "mkdir":
        path.mkdir(parents=True, exist_ok=True)
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("ab" if how == "append" else "wb") as file:
        file.write(data)


def _decode(record: wire.CallRecord, project: Project) -> tuple[Any, BaseException | None]:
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
    """Add the source line to a frame of a remote traceback.

    The worker lacks some sources, such as a notebook's cells.
    """
    line = linecache.getline(frame[1], int(frame[2])).strip()
    return f"{frame[0]}    {line}\n" if line else frame[0]


def _explain_missing_file(error: BaseException, project: Project) -> str:
    candidates = []
    if isinstance(error, FileNotFoundError) and isinstance(error.filename, str | Path):
        candidates = [project.cwd / error.filename]
    elif isinstance(error, ModuleNotFoundError) and error.name:
        paths = [entry.joinpath(*error.name.split(".")) for entry in project.sys_path]
        candidates = [*paths, *(path.with_suffix(".py") for path in paths)]
    return next(filter(None, map(project.explain_missing, candidates)), "")
