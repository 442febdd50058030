"""Runs a warm worker, and passes it the tasks that have the same ``warm_worker``.

To the sandbox, a warm worker is one long command, so its limits are enforced between tasks too. A task is
a request on its stdin and a response on its descriptor 3; docs/reference/warm-workers.md has the
protocol. The slot decides when the worker must stop (``slots/slot.py``).
"""

from __future__ import annotations

import json
import os
import re
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import IO

import msgspec

from accord.core.model.errors import SandboxError
from accord.core.model.masking import SecretMasker
from accord.core.model.output_files import DroppedFile, DropReason, KeptFiles
from accord.core.model.replica import Phase
from accord.core.model.result import Content, Result, Verdict
from accord.core.model.spec import Spec, secrets_of
from accord.core.model.task import Task
from accord.core.model.user import AUDIT_USER
from accord.executor.run.context import Run
from accord.executor.run.machine_faults import note_interruption
from accord.executor.run.outputs import Outputs
from accord.executor.run.program_runner import ProgramRunner
from accord.executor.run.step import step_result, verdict_of
from accord.ports.sandbox import Command, CommandResult, LapStarter, OutputSink
from accord.system.disk import write_all

_IDLE_CPU_SECONDS = 2.0
"""The CPU time that a worker may use between two tasks, mostly to store the next one's files.
Nobody is charged for it.
"""
_IDLE_WALL_SECONDS = 120.0
"""The wall time limit between two tasks, for a worker that does not read its request. The slot
stops an idle one sooner.
"""
_CHUNK_BYTES = 1 << 20
_MAX_KEPT_INPUT_FILES = 1_000
_MAX_LINE_BYTES = 200
_FILE_LINE = re.compile(rb"file (\d{1,15}) (\w[\w.-]{0,99})\n")
_DONE_LINE = re.compile(rb"done (1?\d?\d|2[0-4]\d|25[0-5])\n")
_BAD_RESPONSE_MESSAGE = b"accord: the response on descriptor 3 is not that of a warm worker\n"

replace = msgspec.structs.replace


def warm_key(task: Task) -> object:
    """Return what tasks must have in common to share a worker, or None if this task's worker is
    never kept.
    """
    spec = task.spec
    # Audits run programs of any user, so they share no worker.
    if not spec.warm_worker or task.user == AUDIT_USER:
        return None
    return task.user, replace(spec, source=spec.source and replace(spec.source, files={}))


class WarmWorkerHolder:
    """Holds a slot's warm worker between tasks. A task with another ``warm_key`` gets a new one."""

    def __init__(self) -> None:
        self._worker: _WarmWorker | None = None
        self._key: object = None

    @property
    def has_worker(self) -> bool:
        return self._worker is not None

    def run(self, run: Run, outputs: Outputs, *, keep: bool) -> Result:
        """Run a task on the worker, or on a new one if that has died.

        Raises Invalid, Stopped, SandboxError or OSError if it cannot be run.
        """
        key = warm_key(run.assignment.task)
        try:
            # The slot has compared the keys too, but this check keeps users apart whatever its state.
            is_own = key is not None and key == self._key
            result = self._worker.serve(run, outputs) if self._worker and is_own else None
            if result is None:
                self.stop()
                self._worker = _WarmWorker(run)
                self._key = key
                result = self._worker.start(outputs)
        except BaseException:
            self.stop()
            raise
        if not (keep and self._worker and self._worker.is_reusable):
            self.stop()
        return result

    def stop(self) -> bool:
        """Kill the worker, if there is one. Return False if its sandbox could not be cleaned up."""
        worker, self._worker = self._worker, None
        return worker is None or worker.close()


class _WarmWorker:
    """One program, and the thread that supervises it."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._spec = run.assignment.task.spec
        self._runner = ProgramRunner(run, self._spec)
        self._resources = ExitStack()
        self._resources.enter_context(self._runner)
        self._files = _source_files(self._spec)
        """The source files that the worker has received and not been told to remove."""
        self._sinks: tuple[OutputSink, OutputSink] = (_discard, _discard)
        self._stop = threading.Event()
        self._start_lap: Future[LapStarter] = Future()
        self._exit: Future[CommandResult] = Future()
        self._before = CommandResult(wall_time=0.0, cpu_time=0.0, peak_memory=0)
        """The worker's usage when the current task began."""
        self.is_reusable = False

    def start(self, outputs: Outputs) -> Result:
        """Start the program, and run its first task."""
        self._runner.open()
        self._runner.prepare(outputs)

        stdin, self._requests = os.pipe()
        requests = self._resources.enter_context(os.fdopen(self._requests, "wb", buffering=0))
        response_fd, responses = os.pipe()
        self._reader = self._resources.enter_context(os.fdopen(response_fd, "rb"))

        command = replace(
            self._runner.build_command(self._spec.execute, stdin),
            responses=responses,
            record_crash=False,
            on_running=self._start_lap.set_result,
            processors=self._run.cpu_count,
        )
        thread = threading.Thread(target=self._supervise, args=(command,), daemon=True)

        with self._capture_output(outputs):
            thread.start()
            self._resources.callback(thread.join)
            self._resources.callback(requests.close)  # closing it wakes the thread
            self._resources.callback(self._stop.set)
            # The program has exited, and that exit is the task's result.
            with suppress(BrokenPipeError):
                write_all(self._requests, self._encode_header({}, []) + b"\n")
            return self._finish_task(outputs, self._reader.readline(_MAX_LINE_BYTES))

    def serve(self, run: Run, outputs: Outputs) -> Result | None:
        """Run another task. Return None if the program ended before it accepted the task."""
        self._run = run
        self._runner.hand_over(run)
        run.raise_if_stopped()
        try:
            self._send_files(_source_files(run.assignment.task.spec))
            # Start measuring only now, so that the program is not charged for fetching the task's
            # files.
            before = self._start_lap.result()(self._spec.execute.limits)
            if before is None:
                return None
            self._before = before
            with self._capture_output(outputs):
                write_all(self._requests, b"\n")
                first_line = self._reader.readline(_MAX_LINE_BYTES)
                return self._finish_task(outputs, first_line) if first_line == b"start\n" else None
        except BrokenPipeError:
            return None

    def close(self) -> bool:
        self._resources.close()
        return self._run.cleanup_error is None

    def _supervise(self, command: Command) -> None:
        stdout, stderr = (partial(self._write_output, index) for index in (0, 1))
        try:
            self._exit.set_result(self._runner.sandbox.run(command, stdout, stderr, self._stop))
        except Exception as error:  # noqa: BLE001 - it is raised in the task's thread
            self._exit.set_exception(error)
        finally:  # wakes the task's thread
            for fd in (command.stdin, command.responses):
                os.close(fd)  # type: ignore[arg-type]  # both are set

    def _write_output(self, index: int, data: bytes) -> None:
        self._sinks[index](data)

    @contextmanager
    def _capture_output(self, outputs: Outputs) -> Iterator[None]:
        """Redirect the program's output to the streams of the current task."""
        secrets = secrets_of(self._spec.execute)
        stdout, stderr = (stream.append for stream in outputs.open_streams())
        if secrets:
            stdout = SecretMasker(secrets, stdout)
            stderr = SecretMasker(secrets, stderr)
        self._sinks = stdout, stderr
        outputs.enter_phase(Phase.RUNNING)
        self._run.started = True
        try:
            yield
        finally:
            self._sinks = _discard, _discard

    # -- the request ---------------------------------------------------------------------

    def _send_files(self, needed: Mapping[str, Content]) -> None:
        """Send a request with the files that the worker lacks, except for the final newline.

        That newline starts the task. Files of earlier tasks are kept while they take little room.
        """
        new = {path: item for path, item in needed.items() if self._files.get(path) != item}
        self._files |= new
        limits = self._spec.execute.limits
        is_crowded = (  # the files of a sandbox count as its memory too
            4 * sum(item.size for item in self._files.values()) > min(limits.disk, limits.memory)
            or len(self._files) > _MAX_KEPT_INPUT_FILES
        )
        unused = [path for path in self._files if path not in needed] if is_crowded else []
        for path in unused:
            del self._files[path]
        write_all(self._requests, self._encode_header(new, unused))
        for content in new.values():
            for chunk in self._run.read(content):
                write_all(self._requests, chunk)

    def _encode_header(self, files: Mapping[str, Content], unused: list[str]) -> bytes:
        header = {
            "task": self._run.assignment.task.id,
            "max_output_bytes": self._run.context.settings.max_output_bytes,
            "remove": unused,
            "files": {path: content.size for path, content in files.items()},
        }
        return json.dumps(header).encode() + b"\n"

    # -- the response --------------------------------------------------------------------

    def _finish_task(self, outputs: Outputs, line: bytes) -> Result:
        """Read the response that starts with ``line``, and return the task's result."""
        with ExitStack() as stack:
            files = _ResponseFiles(self._run, stack)
            if line == b"start\n":
                while match := _FILE_LINE.fullmatch(line := self._reader.readline(_MAX_LINE_BYTES)):
                    files.append(match[2].decode(), int(match[1]), self._reader.read)

            done = _DONE_LINE.fullmatch(line)
            is_malformed = bool(line) and not done
            ended = self._end_lap(int(done[1]) if done else None, kill=is_malformed)

            sinks, self._sinks = self._sinks, (_discard, _discard)
            for sink in sinks:
                if isinstance(sink, SecretMasker):
                    sink.end(truncated=ended.stdout_truncated or ended.stderr_truncated)

            if not is_malformed:  # otherwise it was killed here
                note_interruption(self._run, ended, outputs.streams["stderr"])
            elif not ended.limit:
                outputs.streams["stderr"].append(_BAD_RESPONSE_MESSAGE)
            result = Result(
                verdict=verdict_of(ended, Verdict.RUNTIME_ERROR),
                execute=outputs.with_streams(step_result(ended, ())),
            )
            return files.save(outputs).attach(result)

    def _end_lap(self, exit_code: int | None, *, kill: bool) -> CommandResult:
        """Return the usage of the current task. Without ``exit_code``, wait until the program has ended."""
        limits = self._spec.execute.limits
        total = None
        if exit_code is not None:
            idle_limits = replace(limits, cpu=_IDLE_CPU_SECONDS, wall=_IDLE_WALL_SECONDS)
            total = self._start_lap.result()(idle_limits)

        # The kernel limits the CPU time of the worker's whole life to twice the task's limit. The
        # worker is kept only while enough of that remains for another full task.
        self.is_reusable = total is not None and total.cpu_time < limits.cpu - _IDLE_CPU_SECONDS
        if total is None:
            if kill:
                self._stop.set()
            total = self._exit.result()
            self._run.raise_if_stopped()
            if total.killed and not kill:
                raise SandboxError("Another program on the machine killed the run.")

        if exit_code is not None and not total.limit:
            total = replace(total, exit_code=exit_code, signal=None)
        return replace(
            total,
            wall_time=max(0.0, total.wall_time - self._before.wall_time),
            cpu_time=max(0.0, total.cpu_time - self._before.cpu_time),
        )


class _ResponseFiles:
    """The output files of one response, within the executor's limits."""

    def __init__(self, run: Run, stack: ExitStack) -> None:
        self._temp_dir = str(run.directory.parent)
        self._max_files = run.context.settings.max_output_files
        self._bytes_left = run.context.settings.max_output_bytes
        self._stack = stack
        self._files: dict[str, IO[bytes]] = {}
        self._dropped_names: set[str] = set()
        self._kept = KeptFiles(self._max_files, self._bytes_left)

    def append(self, name: str, size: int, read: Callable[[int], bytes]) -> None:
        """Read ``size`` bytes into a file. A file that exceeds a limit is dropped whole."""
        is_too_many = name not in self._files and len(self._files) >= self._max_files
        if is_too_many or size > self._bytes_left:
            self._drop(name, DropReason.COUNT if is_too_many else DropReason.SIZE)
        elif name not in self._files and name not in self._dropped_names:
            file = tempfile.SpooledTemporaryFile(_CHUNK_BYTES, dir=self._temp_dir)  # noqa: SIM115 - the stack closes it
            self._files[name] = self._stack.enter_context(file)

        while size and (chunk := read(min(size, _CHUNK_BYTES))):
            size -= len(chunk)
            if name in self._files:
                self._bytes_left -= self._files[name].write(chunk)

    def _drop(self, name: str, reason: DropReason) -> None:
        self._files.pop(name, None)
        if name in self._dropped_names:
            return
        self._kept.drop(DroppedFile(path=name, reason=reason))
        if len(self._dropped_names) < self._max_files:
            self._dropped_names.add(name)
        else:  # no more names can be remembered, so no new file may begin
            self._max_files = 0

    def save(self, outputs: Outputs) -> KeptFiles:
        for number, (name, file) in enumerate(sorted(self._files.items())):
            if self._kept.admit(name, file.tell()):
                file.seek(0)
                chunks = iter(partial(file.read, _CHUNK_BYTES), b"")
                self._kept.contents[name] = outputs.write_file(f"kept-{number}", chunks)
        outputs.sync_files(self._kept.contents.values())
        return self._kept


def _source_files(spec: Spec) -> dict[str, Content]:
    return dict(spec.source.files) if spec.source else {}


def _discard(_: bytes) -> None:
    """The sink for output between tasks."""
