"""The main loop of a worker, which stays alive to serve many tasks, each a group of function calls.

It returns each call's outcome, and a footer at the end of each task. docs/reference/warm-workers.md has the
protocol.
"""

from __future__ import annotations

import json
import logging
import os
import pickle
import sys
import time
import traceback
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import FunctionType
from typing import IO, Any

from . import plain, wire
from .programs import ProgramWatcher
from .read_files import ReadFiles
from .read_variables import ReadVariables
from .serialization import Serializer
from .stray_writes import StrayWrites
from .written_files import WrittenFiles

_RESPONSE_FD = 3
_CHUNK_BYTES = 1 << 20
_MAX_GROUP_OUTPUT_BYTES = 16 << 20
"""A task starts no more calls once its output exceeds this, so that each may use almost all of the
executor's limit.
"""
_OUTPUT_RESERVE_BYTES = 64 << 10
"""The part of the output limit that is kept for an error message, a summary and the footer."""
_MAX_WARNINGS_PER_CALL = 100
_C_LINE_BUFFERED = 1


def main() -> None:
    # Calls, and the processes that they start, must not see the protocol's descriptors.
    requests = os.fdopen(os.dup(0), "rb")
    responses = os.fdopen(os.dup(_RESPONSE_FD), "wb")
    os.close(_RESPONSE_FD)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    work_dir = Path.cwd()
    worker = None
    while line := requests.readline():
        request = json.loads(line)
        _receive_files(request, requests, work_dir)
        responses.write(b"start\n")
        responses.flush()
        os.environ["ACCORD_TASK"] = request["task"]
        worker = worker or FunctionWorker(work_dir, responses)
        exit_code = worker.run_group(request["max_output_bytes"])
        worker.flush_output()
        if worker.is_used_up:
            os._exit(exit_code)
        responses.write(b"done %d\n" % exit_code)
        responses.flush()


def _receive_files(request: dict[str, Any], requests: IO[bytes], work_dir: Path) -> None:
    for name in request["remove"]:
        (work_dir / name).unlink(missing_ok=True)
    for name, size in request["files"].items():
        (work_dir / name).parent.mkdir(parents=True, exist_ok=True)
        with (work_dir / name).open("wb") as file:
            for offset in range(0, size, _CHUNK_BYTES):
                file.write(requests.read(min(_CHUNK_BYTES, size - offset)))
    requests.read(1)


def _buffer_c_output_by_line() -> Callable[[None], object]:
    """Make C's stdout line-buffered, and return C's ``fflush``.

    A worker never exits normally, so what C extensions print would otherwise stay in the buffer.
    """
    try:
        import ctypes
    except ImportError:  # this Python was built without it
        return id
    libc = ctypes.CDLL(None)
    libc.setvbuf(ctypes.c_void_p.in_dll(libc, "stdout"), None, _C_LINE_BUFFERED, ctypes.c_size_t(0))
    return libc.fflush


def _read_clock() -> float:
    return time.monotonic()  # noqa: TID251 - no Clock in the sandbox


class FunctionWorker:
    """Sets the process up like the caller's, and runs calls in it."""

    def __init__(self, work_dir: Path, responses: IO[bytes]) -> None:
        self._work_dir = work_dir
        self._responses = responses
        self._pid = os.getpid()
        self._setup: wire.ProcessSetup = self._read_pickle(wire.SETUP_FILE)
        self._root = str(work_dir / wire.PROJECT_DIR)
        self._serializer = Serializer(self._root, work_dir / wire.BLOB_DIR)

        for directory in (self._setup["cwd"], *self._setup["directories"]):
            # the user has sent a file at this path
            with suppress(FileExistsError, NotADirectoryError):
                Path(self._root + directory).mkdir(parents=True, exist_ok=True)
        os.chdir(self._root + self._setup["cwd"])
        sys.path[:0] = [self._root + path for path in self._setup["sys_path"]]

        sys.dont_write_bytecode = True
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # so that a killed call's prints survive
        self._flush_c_output = _buffer_c_output_by_line()
        sys.modules["__main__"].__package__ = self._setup["main_package"] or None
        logging.getLogger().setLevel(self._setup["log_level"])
        logging.lastResort.setLevel(self._setup["log_level"])  # type: ignore[union-attr]  # it exists

        self._warnings: list[tuple[bytes, str, str, int]] = []
        if not self._setup["is_untrusted"]:
            warnings.showwarning = self._record_warning

        self._written_files = WrittenFiles(self._root)
        self._read_files = ReadFiles(self._root, self._written_files)
        self._read_files.is_paused = True
        self._stray_writes = StrayWrites(self._root, self._read_files.translate)
        self._read_files.is_paused = False
        self._read_variables = ReadVariables(self._root)
        self._programs = ProgramWatcher()

        self._function: tuple[wire.Payload | None, Any] = None, None
        self._initialized_globals: dict[str, Any] = {}
        """The names in ``__main__`` that the initializer uses. The caller's values must not replace them."""
        self._calls_left = self._setup["max_calls"] or sys.maxsize
        self._output_bytes = 0

        self._initializer_error = self._initialize()

    @property
    def is_used_up(self) -> bool:
        is_full = self._written_files.written_bytes > self._setup["max_written_bytes"]
        return not self._calls_left or is_full or bool(self._initializer_error)

    def flush_output(self) -> None:
        for stream in (sys.__stdout__, sys.__stderr__):
            with suppress(ValueError):  # a call has closed it
                stream.flush()  # type: ignore[union-attr]  # both exist
        self._flush_c_output(None)

    def _read_pickle(self, name: str) -> Any:
        return pickle.loads((self._work_dir / name).read_bytes())  # noqa: S301  # sandboxed

    def _initialize(self) -> str:
        """Run the initializers. Return the traceback if one fails."""
        try:
            for function, arguments in self._setup["initializers"]:
                args, kwargs = self._serializer.load_arguments(arguments)
                self._serializer.load(function)(*args, **kwargs)
        except BaseException as error:  # noqa: BLE001  # reported to the caller
            return self._format_traceback(error)
        self._initialized_globals = dict(vars(sys.modules["__main__"]))
        return ""

    def run_group(self, max_output_bytes: int) -> int:
        """Run the task's calls, sending each outcome at once so that it survives a crash of a later one.

        Returns the task's exit code: 1 if a call raised an exception.
        """
        group: wire.TaskCallList = self._read_pickle(wire.GROUP_FILE)
        summaries = json.loads((self._work_dir / wire.CALLS_FILE).read_bytes())
        self._serializer.main_names.update(group["main_names"])

        self._output_bytes = 0
        seconds = 0.0
        has_error = bool(self._initializer_error)
        for call, summary in zip(group["calls"], summaries, strict=True):
            if self._initializer_error:
                break

            self._read_files.is_paused = False
            record = self._run_call(*call, summary)
            self._read_files.is_paused = True
            self._calls_left -= 1
            if self._setup["is_replicated"]:
                del record["seconds"]

            uses_programs = self._programs.collect()
            seconds += record.get("seconds", 0.0)
            is_last = (
                summary is summaries[-1]
                or not self._calls_left
                or seconds > group["max_seconds"]
                or self._output_bytes + len(record.get("value", b"")) > _MAX_GROUP_OUTPUT_BYTES
            )

            accesses = self._collect_accesses(uses_programs=uses_programs)
            bytes_left = self._complete(record, summary, max_output_bytes)
            if is_last or uses_programs or self._written_files.has_changes:
                reads = self._collect_files(record, summary, bytes_left)
                self._read_files.collect_scanned(accesses, reads, uses_programs=uses_programs)
            self._report_accesses(record, accesses)

            has_error |= "error" in record
            self._send(wire.SUMMARY_OUTPUT, json.dumps(summary).encode(), b"\n")
            self._send_record(record)
            if is_last or self.is_used_up or self._output_bytes > _MAX_GROUP_OUTPUT_BYTES:
                break

        self._send_record(wire.Footer(initializer_error=self._initializer_error))
        return int(has_error)

    def _collect_accesses(self, *, uses_programs: bool) -> wire.CallRecord:
        """Return the paths and variables that the last call has accessed."""
        accesses = wire.CallRecord(uses_programs=uses_programs)
        self._read_files.collect(accesses)
        self._read_variables.collect(accesses)
        self._stray_writes.collect(accesses)
        return accesses

    def _report_accesses(self, record: wire.CallRecord, accesses: wire.CallRecord) -> None:
        if self._setup["is_replicated"] or self._setup["is_untrusted"]:
            self._send(wire.READS_OUTPUT, plain.encode(accesses), b"\n")
            record["has_separate_reads"] = True
        else:
            record.update(accesses)

    def _run_call(
        self, payload: wire.Payload, arguments: wire.Arguments, summary: wire.CallSummary
    ) -> wire.CallRecord:
        started_at = _read_clock()
        record: wire.CallRecord
        try:
            function, args, kwargs = self._load_call(payload, arguments)
            self._read_files.keep_for_later_calls()
            self._read_variables.keep_for_later_calls()
            started_at = _read_clock()  # imports are no part of the call's duration
            result = function(*args, **kwargs)
            record = {"value": self._dump_result(result)}
            summary["result"] = wire.summarize(result).replace(self._root, "")
        except BaseException as error:  # noqa: BLE001  # reported to the caller
            self._stray_writes.note_error(error)
            record = self._describe_error(error)
        if os.getpid() != self._pid:  # a child that the call has forked must not respond too
            os._exit(int("error" in record))
        record["seconds"] = _read_clock() - started_at
        self.flush_output()
        return record

    def _dump_result(self, result: object) -> bytes:
        if self._setup["is_untrusted"]:
            return plain.encode(result)
        try:
            return self._serializer.dump(result)
        except Exception as error:
            message = f"The result of the function cannot be pickled: {error}"
            raise pickle.PicklingError(message) from error

    def _load_call(self, payload: wire.Payload, arguments: wire.Arguments) -> tuple[Any, Any, Any]:
        main = vars(sys.modules["__main__"])
        initialized = {name: main[name] for name in self._initialized_globals if name in main}
        try:
            last_payload, function = self._function
            if payload != last_payload:
                function = self._serializer.load(payload)
                self._function = payload, function
            elif type(function) is not FunctionType or function.__closure__:
                # As in a process pool, each call gets a fresh copy of a closure or callable object, but
                # the globals keep their values.
                before = dict(main)
                function = self._serializer.load(payload)
                main.update(before)
            return function, *self._serializer.load_arguments(arguments)
        finally:
            main.update(initialized)

    def _describe_error(self, error: BaseException) -> wire.CallRecord:
        description = "".join(traceback.format_exception_only(error)).strip()
        record: wire.CallRecord = {
            "error": description.replace(self._root, ""),
            "traceback": self._format_traceback(error),
        }
        if not self._setup["is_untrusted"] and (data := self._serializer.dump_exception(error)):
            record["value"] = data
        return record

    def _format_traceback(self, error: BaseException) -> str:
        frames = error.__traceback__ and error.__traceback__.tb_next  # without the worker's own
        return "".join(traceback.format_exception(type(error), error, frames)).replace(
            self._root, ""
        )

    def _record_warning(
        self,
        message: Warning | str,
        category: type[Warning],
        filename: str,
        lineno: int,
        *_: Any,
        **__: Any,
    ) -> None:
        if os.getpid() != self._pid or len(self._warnings) >= _MAX_WARNINGS_PER_CALL:
            sys.stderr.write(warnings.formatwarning(message, category, filename, lineno))
        else:
            pickled = self._serializer.dump(category)
            self._warnings.append(
                (pickled, str(message), filename.removeprefix(self._root), lineno)
            )

    def _complete(
        self, record: wire.CallRecord, summary: wire.CallSummary, max_output_bytes: int
    ) -> int:
        """Add the call's warnings to its record, and keep that within the executor's limit.

        Return the bytes that are left for files.
        """
        bytes_left = max_output_bytes - self._output_bytes - _OUTPUT_RESERVE_BYTES
        if self._setup["is_untrusted"]:
            bytes_left = bytes_left * 3 // 4  # Base64 encodes 3 bytes as 4.
        if (size := len(record.get("value", b""))) > bytes_left:
            del record["value"]
            record.setdefault(
                "error",
                f"The pickled result has {size / (1 << 20):.4g} MiB, which exceeds the executor's limit "
                f"sandbox.max_output_bytes of {max_output_bytes / (1 << 20):.4g} MiB. "
                "Return less, or raise that limit.",
            )

        if "error" in record:
            summary.pop("result", None)
            summary["error"] = wire.shorten(record["error"])

        if self._warnings:
            record["warnings"], self._warnings = self._warnings, []
        return bytes_left - len(record.get("value", b""))

    def _collect_files(
        self, record: wire.CallRecord, summary: wire.CallSummary, max_bytes: int
    ) -> set[str] | None:
        """Add the written files to a call's record. Return as ``WrittenFiles.collect`` does."""
        reads = self._written_files.collect(record, max_bytes)
        if record["files"]:
            summary["files"] = [path for path, _, _ in record["files"]]
        return reads

    def _send_record(self, record: wire.CallRecord | wire.Footer) -> None:
        data = plain.encode(record) if self._setup["is_untrusted"] else pickle.dumps(record)
        self._send(wire.RECORDS_OUTPUT, len(data).to_bytes(wire.LENGTH_BYTES), data)
        self._responses.flush()

    def _send(self, name: str, *parts: bytes) -> None:
        size = sum(map(len, parts))
        self._responses.writelines([b"file %d %s\n" % (size, name.encode()), *parts])
        self._output_bytes += size
