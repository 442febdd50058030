"""One generation of a workspace: its sandbox, its processes and its commits."""

from __future__ import annotations

import contextlib
import json
import math
import os
import signal
import tempfile
import threading
import zlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import IO, Any, Protocol

from accord.apps.workspaces import protocol
from accord.apps.workspaces.executor.process import Process, set_terminal_size
from accord.apps.workspaces.executor.sandbox import Sandbox
from accord.apps.workspaces.model import CommandRecord, Workspace, choose_merge, count_inline_bytes
from accord.apps.workspaces.protocol import End, ProcessInfo, Start, Update, Usage
from accord.core.model.errors import AccordError, NotFound, SandboxError, TooLarge
from accord.core.model.result import Content, inline_content
from accord.core.model.units import format_size
from accord.ports.clock import Clock
from accord.sandbox.accounting.procfs import count_oom_kills

_MAX_PROCESSES = 128
"""That were started by a call and whose output is kept. Their children do not count."""
_MAX_VISITORS = 32
_MEMORY_BYTES_PER_VISITOR = 16 << 20
_ENDED_PROCESS_TTL_SECONDS = 120.0
_MIN_MEASURE_INTERVAL_SECONDS, _MEASURE_BACKOFF_FACTOR = 1.0, 10.0
_MAX_TEXT_CHARS = 200
_MAX_INLINE_BYTES = 8 << 10
"""Of all the compressed layers in a document. Unlike blobs, they need no requests of their own."""
_MAX_UNCOMPRESSED_INLINE_BYTES = 128 << 10


class LayerStore(Protocol):
    """Makes commits durable. Both methods outlast outages until ``cancel`` is set, and raise AccordError."""

    def upload(self, file: IO[bytes], cancel: threading.Event) -> Content:
        """Store a file as a blob."""

    def commit(self, update: Update, cancel: threading.Event) -> None:
        """Store an update. Raises NotFound if the sandbox has been replaced."""


class Instance:
    """Performs the operations of ``protocol``. Thread-safe.

    Args:
        variables: what every process gets.
        fail: ends the instance. It takes the reason, which completes "The workspace was restarted".
    """

    def __init__(
        self,
        workspace: Workspace,
        sandbox: Sandbox,
        store: LayerStore,
        clock: Clock,
        *,
        variables: Mapping[str, str],
        temp_dir: str,
        fail: Callable[[str], None],
    ) -> None:
        self.workspace, self.sandbox, self._store, self._clock = workspace, sandbox, store, clock
        self._variables, self._temp_dir, self._fail = variables, temp_dir, fail
        self._layers = [*workspace.setup.layers]
        self._loaded_count, self._commit_count = len(self._layers), workspace.commit_count
        self._lock, self._commit_lock = threading.Lock(), threading.Lock()
        self._processes: dict[str, Process] = {}
        self._commands: list[CommandRecord] = []
        self._disk_bytes = sum(layer.size for layer in self._layers)  # until it is measured
        self._process_count = 0
        self._cpu_sample, self._cpu_load = (clock.monotonic(), 0.0), 0.0
        self._measure_at = 0.0
        self.is_frozen = False
        self.is_stopping = False
        """Set before Accord kills its processes, whose ends then must not look like results."""
        self.cancel = threading.Event()
        """Set when its changes are given up, so that no commit waits any longer."""

    @property
    def is_busy(self) -> bool:
        """Whether any process may exist."""
        return bool(self._process_count or self._list_running())

    @property
    def has_processes(self) -> bool:
        """Whether any exists whose loss its user would notice: one that is not a helper."""
        running = self._list_running()
        helper_count = sum(process.start.is_helper for process in running)
        return len(running) > helper_count or self._process_count > helper_count

    def _list_running(self) -> list[Process]:
        return [process for process in [*self._processes.values()] if not process.has_exited]

    def perform(self, call_id: str, operation: protocol.Operation) -> Any:
        """Return the operation's result.

        Raises SandboxError if the sandbox is lost, or another AccordError.
        """
        match operation:
            case Start():
                return self._start(call_id, operation)
            case protocol.Read():
                return self._find(operation.process).read(operation.offset)
            case protocol.TakeLines():
                return self._find(operation.process).take_lines()
            case protocol.Control():
                return self._control(operation)
            case protocol.ListProcesses():
                return [p.describe() for p in self._list_running() if not p.start.is_helper]
            case protocol.Commit():
                if not self.commit(merges_all=operation.merges_all):
                    raise SandboxError("The files could not be stored.")
            case _:
                self.measure_disk()
        return self._describe_usage()

    # -- processes ---------------------------------------------------------------------------

    def _find(self, name: str | int) -> Process:
        running = (p for p in self._list_running() if p.pid == name and not p.start.is_helper)
        process = self._processes.get(name) if isinstance(name, str) else next(running, None)
        if process is None:
            raise NotFound(f"The process {name} was not found. It may have ended.")
        return process

    def _start(self, process_id: str, start: Start) -> ProcessInfo:
        oom_kills = count_oom_kills()
        with self._lock:
            if self.is_stopping:
                raise SandboxError("The workspace is stopping.")
            if process_id in self._processes:  # other calls have pushed its reply out of the cache
                return self._processes[process_id].describe(offset=0)
            for process in self._list_running() if start.tag else ():
                if process.start.tag == start.tag:
                    return process.describe()
            self._forget_ended()
            if start.is_visitor:
                self._admit_visitor()
            if len(self._processes) >= _MAX_PROCESSES:
                raise TooLarge(
                    f"The workspace runs {_MAX_PROCESSES} commands already. End some first."
                )
            process = self._processes[process_id] = self._spawn(process_id, start)
        kill = partial(self.signal, process.pid, signal.SIGKILL)
        threading.Thread(
            target=process.run,
            args=(kill, partial(self._finish, process, oom_kills)),
            name="process",
            daemon=True,
        ).start()
        return process.describe(offset=0)

    def _admit_visitor(self) -> None:
        """Raise TooLarge if anonymous clients already use their share of the processes and memory."""
        limit = min(_MAX_VISITORS, self.workspace.setup.memory // _MEMORY_BYTES_PER_VISITOR)
        if sum(process.start.is_visitor for process in self._list_running()) >= limit:
            raise TooLarge(f"The sandbox's public ports serve {limit} requests at a time.")

    def refuse_starts(self) -> None:
        """Set ``is_stopping``. This waits for a start in progress, whose process a kill would miss."""
        with self._lock:
            self.is_stopping = True

    def _forget_ended(self) -> None:
        # Visitors go first, so that they cannot push out a result that the owner has yet to read.
        ended = sorted(self._processes.values(), key=lambda p: (not p.start.is_visitor, p.ended_at))
        for process in ended:
            is_old = self._clock.monotonic() > process.ended_at + _ENDED_PROCESS_TTL_SECONDS
            if is_old or (len(self._processes) >= _MAX_PROCESSES and process.ended_at < math.inf):
                del self._processes[process.id]

    def _spawn(self, process_id: str, start: Start) -> Process:
        env = {**self._variables, **start.env}
        options = {"argv": start.argv, "cwd": start.cwd, "env": env, "is_helper": start.is_helper}
        with contextlib.ExitStack() as ours, contextlib.ExitStack() as theirs:
            sent_fds: list[int] = []

            def add_pipe(*, is_input: bool = False) -> int:
                own, other = os.pipe()[:: -1 if is_input else 1]
                ours.callback(os.close, own)
                theirs.callback(os.close, other)
                sent_fds.append(other)
                return own

            status_fd = add_pipe()
            if start.terminal is None:
                input_fd, streams = (
                    add_pipe(is_input=True),
                    {add_pipe(): "stdout", add_pipe(): "stderr"},
                )
            (pid,), received = self.sandbox.request("spawn", json.dumps(options), fds=sent_fds)
            if start.terminal is not None:
                (input_fd,), streams = received, {os.dup(received[0]): "terminal"}
                set_terminal_size(input_fd, *start.terminal)
            ours.pop_all()
        process = Process(
            process_id,
            pid,
            start,
            self._clock,
            status_fd=status_fd,
            input_fd=input_fd,
            streams=streams,
        )
        if not (start.has_stdin or start.terminal):
            process.close_input()
        return process

    def _control(self, control: protocol.Control) -> None:
        process = self._find(control.process)
        if control.terminal:
            process.resize(*control.terminal)
        process.write(control.data)
        if control.closes_stdin:
            process.close_input()
        if control.signal and not process.has_exited:
            self.signal(process.pid, control.signal)
        if control.detaches:
            process.detach()

    def signal(self, pid: int, number: int) -> None:
        """Send a signal to a process group, or with the pid -1 to all processes."""
        with contextlib.suppress(SandboxError):  # then they are dead
            self.sandbox.request("signal", pid, int(number))

    def _finish(self, process: Process, oom_kills_before: int, end: End) -> bool:
        """Commit, and return whether the process's end may be reported."""
        if self.is_stopping:
            return False
        was_killed = (
            signal.SIGKILL in (end.signal, (end.exit_code or 0) - 128) and not end.timed_out
        )
        if was_killed and count_oom_kills() > oom_kills_before and not self._has_exceeded_memory():
            self._fail("Its executor ran out of memory.")
            return False
        if text := process.start.text[:_MAX_TEXT_CHARS]:
            seconds = self._clock.now() - process.started_at
            record = CommandRecord(
                id=process.id,
                text=text,
                started_at=process.started_at,
                seconds=seconds,
                outcome=end.describe(),
            )
            with self._lock:
                self._commands = [*self._commands[-_MAX_PROCESSES:], record]
        if process.start.commits:
            return self.commit()
        if (
            not process.start.is_helper
        ):  # the limits must go on applying to children that it has left
            self.measure_disk()
        return not self.is_stopping

    def _has_exceeded_memory(self) -> bool:
        try:
            return self.sandbox.sample().out_of_memory
        except SandboxError:  # it has ended, so the commit fails
            return True

    # -- commits -----------------------------------------------------------------------------

    def make_update(self, **fields: Any) -> Update:
        """Return an update, with the commands that have ended since the last one."""
        with self._lock:
            commands, self._commands = tuple(self._commands), []
        return Update(
            workspace=self.workspace.id,
            generation=self.workspace.generation,
            commands=commands,
            **fields,
        )

    def commit(self, *, merges_all: bool = False) -> bool:
        """Store the file changes durably. If that fails, the instance ends, and this returns False.

        Nothing else would be safe: the agent counts the changes as saved once it has written them.
        """
        try:
            with self._commit_lock, tempfile.TemporaryFile(dir=self._temp_dir) as file:
                self._commit(file, merges_all=merges_all)
        except SandboxError as error:
            self._fail(error.message)
        except (AccordError, OSError) as error:
            reason = error.message if isinstance(error, AccordError) else f"{error.strerror}."
            self._fail(f"Its latest changes could not be stored. {reason}")
        else:
            return True
        return False

    def _commit(self, file: IO[bytes], *, merges_all: bool) -> None:
        sizes = [layer.size for layer in self._layers]
        first = 0 if merges_all else choose_merge(sizes, self._loaded_count, self._disk_bytes)
        request = ("save", len(sizes), -1 if merges_all else first)
        self._check_usage(*self.sandbox.request(*request, fds=[file.fileno()])[0])
        if not os.fstat(file.fileno()).st_size:
            return
        kept = self._layers[:first]
        # A build merges all layers, and adds the result to an image, whose layers are blobs.
        room = 0 if merges_all else _MAX_INLINE_BYTES - count_inline_bytes(kept)
        layers = (*kept, _compress_if_small(file, room) or self._store.upload(file, self.cancel))
        update = self.make_update(commit_count=self._commit_count + 1, layers=layers)
        self._store.commit(update, self.cancel)
        self._layers, self._commit_count = [*layers], self._commit_count + 1
        self._loaded_count = min(self._loaded_count, first)

    # -- limits ------------------------------------------------------------------------------

    def _check_usage(self, disk_bytes: int, process_count: int) -> None:
        self._disk_bytes, self._process_count = disk_bytes, process_count
        if disk_bytes > self.sandbox.limits.disk:
            raise SandboxError(
                f"Its files exceeded the limit of {format_size(self.sandbox.limits.disk)}, so the "
                "latest changes were dropped."
            )

    def check_memory(self) -> bool:
        """Kill a process if they exceed the limit, as a kernel would.

        Return whether ``measure_disk`` is due.
        """
        now, sample = self._clock.monotonic(), self.sandbox.sample()
        if sample.memory > self.sandbox.limits.memory:
            self.sandbox.kill_largest_process()
        sampled_at, cpu_seconds = self._cpu_sample
        if now >= sampled_at + _MIN_MEASURE_INTERVAL_SECONDS:
            self._cpu_sample, self._cpu_load = (
                (now, sample.cpu),
                (sample.cpu - cpu_seconds) / (now - sampled_at),
            )
        if now < self._measure_at:
            return False
        self._measure_at = math.inf
        return True

    def measure_disk(self) -> None:
        """End the instance if its files exceed the limit."""
        started_at = self._clock.monotonic()
        try:
            self._check_usage(*self.sandbox.request("measure")[0])
        except AccordError as error:
            self._fail(error.message)
        now = self._clock.monotonic()
        self._measure_at = now + max(
            _MIN_MEASURE_INTERVAL_SECONDS, _MEASURE_BACKOFF_FACTOR * (now - started_at)
        )

    def _describe_usage(self) -> Usage:
        cpus = len(os.sched_getaffinity(self.sandbox.pid))
        return Usage(
            memory=self.sandbox.sample().memory,
            disk=self._disk_bytes,
            max_disk=self.sandbox.limits.disk,
            cpus=cpus,
            cpu_load=min(1.0, self._cpu_load / cpus) if self.is_busy else 0.0,
            has_processes=self.has_processes,
        )


def _compress_if_small(file: IO[bytes], max_bytes: int) -> Content | None:
    """Return a layer as inline content, or None if that would exceed ``max_bytes``."""
    if (size := os.fstat(file.fileno()).st_size) > _MAX_UNCOMPRESSED_INLINE_BYTES:
        return None
    data = zlib.compress(os.pread(file.fileno(), size, 0))
    return inline_content(data) if len(data) <= max_bytes else None
