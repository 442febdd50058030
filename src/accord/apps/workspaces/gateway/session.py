"""How a gateway uses a workspace: it finds the executor, and repeats a call only where that is safe."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import math
import operator
import posixpath
import signal
from collections.abc import Callable, Generator, Iterable, Mapping
from concurrent import futures
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from accord.apps.workspaces import protocol
from accord.apps.workspaces.gateway.call_queue import QueuedChannel
from accord.apps.workspaces.gateway.heartbeats import (
    MIN_PING_INTERVAL_SECONDS,
    Heartbeats,
    OutageMeter,
)
from accord.apps.workspaces.gateway.waiting_client import WaitingClient, describe_failed_start
from accord.apps.workspaces.interface import SERVICE, RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import DeadlineChange, Workspace
from accord.apps.workspaces.protocol import (
    MAX_CHUNK_BYTES,
    MAX_COMMAND_BYTES,
    MAX_TEXT_CHARS,
    Call,
    CallState,
    Cell,
    Commands,
    Control,
    End,
    FileInfo,
    NoRoom,
    Output,
    ProcessInfo,
    Reply,
    Start,
)
from accord.core.model.backoff import Backoff
from accord.core.model.errors import (
    AccordError,
    Invalid,
    NameTaken,
    NotDone,
    NotFound,
    StorageFull,
    TooLarge,
    Unavailable,
    errors_by_code,
)
from accord.gateway.buffers import REQUEST_MEMORY, Buffer, MemoryBudget, OverBudget
from accord.gateway.http.auth import Services
from accord.rpc.codec import load_service
from accord.sandbox.guest.container.faults import MACHINE_ERRNOS
from accord.system.clock import call_in_thread

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race

_REPLY_SECONDS = 1.0
"""The time for a call's way to the executor and back."""
_RELAY_WAIT_SECONDS = protocol.READ_WAIT_SECONDS + _REPLY_SECONDS
_PING_WAIT_SECONDS = 2.0
_HEARTBEATS = Heartbeats()
_MAX_SILENT_SECONDS = 2 * protocol.READ_WAIT_SECONDS
"""A long read ends soon if its executor has been silent for longer, so that the client learns of that."""
OUTAGE_TIMEOUT_SECONDS = 45.0
"""How long a call waits for a judicator, or for an executor with room."""
_NO_ROOM_DELAY_FACTOR = 4
"""Calls that wait for room are repeated less often, because a step may have thousands of them."""
_MAX_FAILED_STARTS = 3
"""How often a call has its sandbox started, each time on the executor that has failed least recently."""
_MAX_HELPER_OUTPUT_BYTES = 16 << 20
_MAX_HELPER_ERROR_BYTES = 1000
_SMALL_TRANSFER_BYTES = 16 << 10
_TRANSFER_MEMORY = MemoryBudget(16 << 20)
"""The budget for the chunks that larger transfers have in flight.

Beyond it, input waits for its turn. Output goes on in small chunks, because clients that do not read can hold
the budget for long.
"""
_TRANSFER_POLL_SECONDS = 0.05
_INPUT_TURN_TIMEOUT_SECONDS = 300.0
_MAX_ARGUMENT_BYTES = 128 << 10
"""Linux's limit on one argument of a program (MAX_ARG_STRLEN), including the final NUL."""
_ARGUMENT_OVERHEAD_BYTES = 9
"""Linux also counts the final NUL of an argument or a variable, and the pointer to it."""
_MAX_CWD_CHARS = 4096
"""Linux's limit on a path (PATH_MAX)."""
_SIZE_DIGITS = 20
_READING_HELPERS = ("read", "stat", "list", "pack")
_ERRORS_BY_ERRNO: dict[int, type[AccordError]] = {
    errno.ENOENT: NotFound,
    errno.EEXIST: NameTaken,
    errno.EFBIG: TooLarge,
    errno.ENOSPC: StorageFull,
    **dict.fromkeys(MACHINE_ERRNOS, Unavailable),
}


class ContainerEnded(Unavailable):
    """The sandbox that a request used has ended. What was running is not repeated."""


class WorkspaceLost(ContainerEnded):
    """The workspace has lost processes or files. Every call fails until its owner restores it."""


class _Unplaceable(Unavailable):
    """The workspace has run before, but gets no new sandbox, however long the request waits."""


class WorkspaceGone(NotFound):
    """The workspace was not found."""


class Session:
    """One request's use of a workspace, whose owner has been checked.

    Calls raise WorkspaceGone, NotDone if it is paused, NoRoom, ContainerEnded, or the operation's error.
    Once a call may have reached a sandbox, later ones are for that same sandbox. Only a call that refers to
    none of its processes follows the workspace to a new sandbox, and only if nothing was lost.
    """

    def __init__(self, services: Services, workspace: Workspace, generation: int = 0) -> None:
        self.workspace = workspace
        self._loss_count = workspace.loss_count
        self.file_user = ""
        """The account under which file operations run, or empty for the workspace's default."""
        self.payer = workspace.user
        """The user toward whose limits the request's memory counts."""
        self._channel = QueuedChannel(services, workspace.id)
        self._clock = services.clock
        self._ids = services.ids
        self.generation = generation
        """The serial number of the workspace's sandbox that this session uses, or 0 if it has none yet."""
        self.idempotency_key: str | None = None
        """With a key, an executor performs equal operations only once, even from different gateways."""
        self._was_read_empty = False
        self.on_pull: Callable[[str], None] = lambda _progress: None
        """Called every few seconds while a call waits for the workspace's image. It may raise."""
        self.client: WaitingClient | None = None
        """If there is one, nothing starts after it has stopped waiting."""
        self.outages = OutageMeter(services.clock)

    def call[T](self, operation: protocol.Operation, result_type: type[T]) -> T:
        """Perform an operation exactly once, or raise."""
        encoded = msgspec.msgpack.encode(operation)
        call_id = self._make_call_id(encoded)
        client = self._find_waiting_client(operation)
        is_checkpoint = isinstance(operation, protocol.Checkpoint)
        is_query = isinstance(operation, (protocol.ListProcesses, protocol.Measure))
        can_move = (
            is_query
            or isinstance(operation, Start)
            or operation == protocol.Checkpoint(merges_all=True)
        )
        max_wait = _RELAY_WAIT_SECONDS
        if isinstance(operation, protocol.Read):
            max_wait = max(max_wait, operation.wait + _REPLY_SECONDS)

        backoff = Backoff(self._ids.jitter, 0.02, 0.5)
        deadline = self._clock.monotonic() + OUTAGE_TIMEOUT_SECONDS
        failure = Unavailable()
        is_placed = self._is_ready()
        unsent = None
        may_have_started = False
        failed_starts = 0
        while self._clock.monotonic() < deadline and failed_starts < _MAX_FAILED_STARTS:
            # Only this loop can start the operation, so it is the place to notice a client's absence.
            if client and not client.is_waiting():
                break

            call_in_time = client.call_in_time if client else operator.call
            is_sent = False
            try:
                if not is_placed:
                    may_move = can_move and (is_query or not may_have_started)
                    call_in_time(
                        partial(self._place, unsent, may_be_paused=is_checkpoint, may_move=may_move)
                    )
                if not self.generation:
                    unsent = self.workspace
                is_sent = True
                sent_at = self._clock.monotonic()
                wait = min(max_wait, client.count_seconds_left() if client else math.inf)
                reply = call_in_time(partial(self._relay, call_id, encoded, wait))
            except (ContainerEnded, StorageFull, _Unplaceable):
                raise
            except Unavailable as error:
                failure = error
                may_have_started |= is_sent and error.fields.get("done") == "unknown"
            else:
                may_have_started |= reply.outcome is not CallState.NOT_STARTED
                if reply.has_begun or reply.outcome in (CallState.DONE, CallState.FAILED):
                    self.outages.note_answer()
                if client and (reply.has_begun or reply.outcome is CallState.DONE):
                    if _is_clients_own(operation):
                        client.note_start(sent_at)
                    client = None  # it is too late to give up

                if reply.outcome is CallState.DONE:
                    return msgspec.msgpack.decode(reply.result, type=result_type)
                if reply.outcome is CallState.FAILED:
                    # If it has run before, the request is not at fault.
                    if reply.has_failed_start and self.workspace.sequence:
                        raise _Unplaceable(reply.message)
                    raise rebuild_error(reply)

                if reply.outcome is CallState.PENDING or reply.is_moving:
                    deadline = self._clock.monotonic() + OUTAGE_TIMEOUT_SECONDS
                    if self.workspace.pull_progress:
                        self.on_pull(self.workspace.pull_progress)
                # If the executor has done the waiting, a pause would only delay the start.
                if self._clock.monotonic() > sent_at + wait / 4:
                    backoff.reset()
                if reply.has_failed_start:
                    failed_starts += 1
                failure = self._describe_delay(reply)

            is_placed = False
            delay = backoff.next()
            if isinstance(failure, NoRoom):
                delay *= _NO_ROOM_DELAY_FACTOR
            self._clock.sleep(delay)

        if client is None:
            raise failure
        # An earlier request with the same key may have started it.
        may_have_started |= self.idempotency_key is not None
        raise describe_failed_start(failure, may_have_started=may_have_started and not is_query)

    def _find_waiting_client(self, operation: protocol.Operation) -> WaitingClient | None:
        """Return the client, if the operation must be given up once that stops waiting.

        Signals also clean up after a client that has left, and half of an input would corrupt the next.
        """
        if self.client is None or isinstance(operation, Start):
            return self.client
        is_input = isinstance(operation, Control) and bool(operation.data)
        is_lookup = isinstance(operation, protocol.ListProcesses)
        return self.client if (is_input or is_lookup) and not self.client.has_started else None

    def _describe_delay(self, reply: Reply) -> Unavailable:
        if reply.lacks_room:
            return NoRoom(reply.message)
        # A pending call has no message. The document's progress is older, but names the pull.
        if reply.outcome is CallState.PENDING and self.workspace.pull_progress:
            return Unavailable(self.workspace.pull_progress)
        return Unavailable(reply.message or "The workspace's executor does not respond.")

    def _make_call_id(self, operation: bytes) -> str:
        if self.idempotency_key is None:
            return self._ids.random_string()
        scope = f"{self.workspace.id}\n{self.idempotency_key}\n"
        return hashlib.sha256(scope.encode() + operation).hexdigest()[:32]

    def _is_ready(self) -> bool:
        workspace = self.workspace
        is_current = self.generation in (0, workspace.generation)
        return (
            bool(workspace.executor) and is_current and not workspace.is_paused(self._clock.now())
        )

    def _place(
        self,
        unsent: Workspace | None = None,
        *,
        may_be_paused: bool = False,
        may_move: bool = False,
    ) -> None:
        """Read the document again, and raise unless the session's next call can go to its executor.

        ``unsent`` is the document from before the session's first call, while that call has no result.
        ``may_move`` says that the call is known to have had no effect, and suits a new sandbox.
        """
        is_paused = self.workspace.is_paused(self._clock.now())
        # Only a new request resumes a paused workspace. One in progress would otherwise undo every
        # pause, even the pause that is imposed when the owner loses access.
        may_resume = self.workspace.resumes_on_request and not self.generation
        try:
            if is_paused and may_resume and not may_be_paused:
                self.move_deadline(
                    DeadlineChange(seconds=self.workspace.timeout, only_extends=True)
                )
            self.workspace = self._channel.call(WorkspaceCalls.place_workspace, self.workspace.id)
        except NotFound as error:
            raise WorkspaceGone(error.message) from error
        except Invalid as error:
            if self.workspace.sequence:  # it has run before, so the request is not at fault
                raise _Unplaceable(error.message) from error
            raise

        self.check_not_lost()
        workspace = self.workspace
        if workspace.is_paused(self._clock.now()) and not (may_be_paused and workspace.executor):
            raise NotDone(f"The workspace {workspace.id} is paused. Resume it first.")

        if self.generation and (workspace.generation != self.generation or not workspace.executor):
            # The sandbox has ended. The call may go to a new one only if it had no effect. An
            # unchanged ``sequence`` proves that: before any effect, the executor marks a current
            # checkpoint as out of date, which increases ``sequence``.
            if not may_move and not (
                unsent and unsent.is_checkpoint_current and unsent.sequence == workspace.sequence
            ):
                raise ContainerEnded(
                    "The sandbox that this request used has ended, so its result is unknown. It may or may "
                    "not have had an effect. The workspace can be used again.",
                    restarts=workspace.loss_count,
                )
            self.generation = 0

        if not workspace.executor:
            raise NoRoom

    def expect_loss_count(self, count: int) -> None:
        """Raise WorkspaceLost, now or in a later call, if the workspace has been lost more often."""
        self._loss_count = count
        self.check_not_lost()

    def check_not_lost(self) -> None:
        """Raise WorkspaceLost if the workspace is lost, or has been lost and restored during this session."""
        workspace = self.workspace
        if workspace.is_lost or workspace.loss_count > self._loss_count:
            loss = workspace.losses[-1]
            # E2B's clients and Harbor keep only the message, so programs search it for the cause.
            raise WorkspaceLost(
                f"The workspace was lost. {loss.reason} [caused_by={loss.caused_by}] Its processes, and "
                "the file changes since its last checkpoint, are gone. Create a new one, or continue "
                f"from that checkpoint: accord workspace restore {workspace.id}",
                caused_by=loss.caused_by,
                restarts=workspace.loss_count,
                lost=True,
            )

    def _relay(self, call_id: str, operation: bytes, wait: float) -> Reply:
        call = _address(self.workspace, call_id, operation)
        try:
            reply = self._channel.call(RelayCalls.relay_call, call, wait)
        except Unavailable as error:
            if error.fields.get("done") == "unknown":
                self.generation = call.generation
            raise
        if reply.outcome is not CallState.NOT_STARTED:
            self.generation = call.generation
        return reply

    # -- the document ------------------------------------------------------------------------

    def move_deadline(self, deadline: DeadlineChange) -> None:
        """Change the timeout, pause or resume. A lost workspace raises WorkspaceLost."""
        self.check_not_lost()
        arguments = self.workspace.id, deadline
        self.workspace = self._channel.call(WorkspaceCalls.move_workspace_deadline, *arguments)
        self._notify_executor()

    def delete(self) -> None:
        self._channel.call(WorkspaceCalls.delete_workspace, self.workspace.id)
        self._notify_executor()

    def _notify_executor(self) -> None:
        """Tell the executor that the document has changed. Otherwise it notices within ten seconds."""
        if self.workspace.executor:
            refresh = msgspec.msgpack.encode(protocol.Refresh())
            call = _address(self.workspace, self._ids.random_string(), refresh)
            with contextlib.suppress(Unavailable):
                self._channel.call(RelayCalls.relay_call, call, _RELAY_WAIT_SECONDS)

    def checkpoint(self, *, merges_all: bool = False) -> None:
        """Store the workspace's files, even if it is paused, and reload its document."""
        if self.workspace.executor or merges_all:
            try:
                self.call(protocol.Checkpoint(merges_all=merges_all), type(None))
            except (ContainerEnded, NotDone):  # the sandbox has ended: its files are stored or lost
                if merges_all:
                    raise
        self.workspace = self._channel.call(WorkspaceCalls.get_workspace, self.workspace.id)
        self.check_not_lost()

    # -- processes ---------------------------------------------------------------------------

    def start(
        self,
        argv: Iterable[str],
        *,
        cwd: str = "",
        env: Mapping[str, str] = {},
        user: str = "",
        **options: Any,
    ) -> ProcessInfo:
        """Start a command. ``options`` are fields of ``Start``. Raises Invalid if it is too large."""
        start = Start(argv=(*argv,), cwd=self.resolve(cwd or "."), env=env, user=user, **options)
        _check_command(start)
        return self.call(replace(start, text=start.text[:MAX_TEXT_CHARS]), ProcessInfo)

    def list_processes(self) -> list[ProcessInfo]:
        """Return the running processes, without their arguments and variables. Raises OverBudget."""
        if (turn := self._wait_for_turn("lists", OUTAGE_TIMEOUT_SECONDS)) is None:
            raise OverBudget
        with turn:
            return self.call(protocol.ListProcesses(), list[ProcessInfo])

    def list_commands(self) -> Commands | None:
        """Return what runs in the workspace, without waking it. None if its executor does not respond."""
        if not self.workspace.executor:
            return Commands()
        result = self._ask_once(protocol.ListCommands())
        return None if result is None else msgspec.msgpack.decode(result, type=Commands)

    def resolve(self, path: str) -> str:
        """Return a path that is absolute, or starts with ``~``. Only the sandbox knows its users' homes."""
        if "\0" in path:
            raise Invalid("A path must not contain a NUL byte.", field="path")
        if path == "~" or path.startswith(("~/", "/")):
            return path
        return posixpath.join(self.workspace.setup.cwd or "~", path)

    def control(self, process: str | int, **fields: Any) -> int:
        """Act on a process, and return the bytes written. ``fields`` are those of ``Control``."""
        return self.call(Control(process=process, **fields), int)

    def write(
        self,
        process: str | int,
        chunks: Iterable[bytes],
        *,
        closes: bool = False,
        cell: Cell | None = None,
    ) -> None:
        """Send input of any size to a process. For a code context, ``cell`` says what the input is."""
        pending = b""
        turn = None
        with contextlib.ExitStack() as stack:
            for chunk in chunks:
                pending += chunk
                if turn is None and len(pending) > _SMALL_TRANSFER_BYTES:
                    if (turn := self._wait_for_turn("input", _INPUT_TURN_TIMEOUT_SECONDS)) is None:
                        raise OverBudget
                    stack.enter_context(turn)
                while len(pending) > MAX_CHUNK_BYTES:
                    self.control(process, data=pending[:MAX_CHUNK_BYTES])
                    pending = pending[MAX_CHUNK_BYTES:]
            self.control(process, data=pending, closes_stdin=closes, cell=cell)

    def read(
        self,
        process: str,
        offset: int,
        wait: float = protocol.READ_WAIT_SECONDS,
        should_stop: Callable[[], bool] = lambda: False,
    ) -> Output:
        """Return a process's output, or none after at most ``wait`` seconds.

        ``should_stop`` is asked every few seconds. If the workspace was paused during an empty read, the
        next one raises.
        """
        for output in self._poll_output(process, offset, wait):
            if output is not None:
                break
            if should_stop() or self.outages.count_silent_seconds() > _MAX_SILENT_SECONDS:
                with contextlib.suppress(AccordError):  # the read itself reports it
                    self.control(process, shortens_reads=True)
        return output or Output(chunks=(), next_offset=offset)

    def _poll_output(
        self, process: str, offset: int, wait: float, max_bytes: int | None = None
    ) -> Generator[Output | None]:
        """Yield None every few seconds while one read waits, and then its result."""
        if self._was_read_empty:
            self._place()
        wait = max(0.0, min(wait, self._count_seconds_to_cutoff()))
        operation = protocol.Read(process=process, offset=offset, wait=wait, max_bytes=max_bytes)
        read = partial(self.call, operation, Output)

        if wait <= protocol.READ_WAIT_SECONDS:
            output = read()
        else:
            reading = call_in_thread(read)
            interval = protocol.READ_WAIT_SECONDS
            while not _wait_until_done(reading, interval):
                if _HEARTBEATS.check(self.workspace.session, self._ping, self._clock):
                    self.outages.note_answer()
                    interval = protocol.READ_WAIT_SECONDS
                else:
                    interval = MIN_PING_INTERVAL_SECONDS
                yield None
            output = reading.result()

        self._was_read_empty = not output.chunks and output.end is None
        yield output

    def _ping(self) -> bool:
        """Return whether the workspace's executor responds."""
        return self._ask_once(protocol.Ping()) is not None

    def _ask_once(self, operation: protocol.Ping | protocol.ListCommands) -> bytes | None:
        """Return an operation's encoded result, or None unless the executor responds promptly."""
        call = _address(
            self.workspace, self._ids.random_string(), msgspec.msgpack.encode(operation)
        )
        try:
            reply = self._channel.call(RelayCalls.relay_call, call, _PING_WAIT_SECONDS)
        except Unavailable:
            return None
        return reply.result if reply.outcome is CallState.DONE else None

    def _count_seconds_to_cutoff(self) -> float:
        return self.client.cutoff_at - self._clock.monotonic() if self.client else math.inf

    def follow(self, process: ProcessInfo) -> Generator[Output]:
        """Yield a process's output until it exits, and an empty one every few seconds while there is none.

        Closing the iterator early kills a helper, but leaves a user's command running.
        """
        output = Output(chunks=(), next_offset=process.offset)
        try:
            while output.end is None:
                offset = output.next_offset
                # Most commands end within the first read, which is cheaper if it is short.
                wait = protocol.READ_WAIT_SECONDS
                if self._was_read_empty:
                    wait = protocol.LONG_READ_WAIT_SECONDS
                max_bytes = None if self._has_room_for_output() else _SMALL_TRANSFER_BYTES
                for result in self._poll_output(process.id, offset, wait, max_bytes):
                    if result is None:
                        yield Output(chunks=(), next_offset=offset)
                    else:
                        output = result

                if (turn := self._try_transfer("output", output.next_offset - offset)) is None:
                    # The executor keeps the rest. No variable may hold it while the client stalls.
                    output = result = output.truncate(_SMALL_TRANSFER_BYTES)
                with turn or contextlib.nullcontext():
                    yield output

                # The client would report the time that the start has taken as the program's timeout.
                if self.client and output.end is None and self._count_seconds_to_cutoff() <= 0:
                    self.abandon(process)
                    raise self.client.describe_late_start()
        except GeneratorExit:
            if output.end is None:
                self.abandon(process)
            raise

    def _has_room_for_output(self) -> bool:
        turn = self._try_transfer("output", 2 * MAX_CHUNK_BYTES)
        if turn is not None:
            turn.close()
        return turn is not None

    def _try_transfer(self, direction: str, size: int) -> contextlib.ExitStack | None:
        """Reserve memory for a chunk, or return None if the payer's other transfers have taken it."""
        try:
            charged = size if size > _SMALL_TRANSFER_BYTES else 0
            return _TRANSFER_MEMORY.reserve(f"{direction} of {self.payer}", charged)
        except OverBudget:
            return None

    def _wait_for_turn(self, direction: str, timeout: float) -> contextlib.ExitStack | None:
        """Reserve memory for the largest chunk, or return None after ``timeout`` seconds."""
        deadline = self._clock.monotonic() + timeout
        while (turn := self._try_transfer(direction, 2 * MAX_CHUNK_BYTES)) is None:
            if self._clock.monotonic() >= deadline:
                break
            self._clock.sleep(_TRANSFER_POLL_SECONDS)
        return turn

    def abandon(self, process: ProcessInfo) -> None:
        """Say that nobody reads a process's output any more."""
        with contextlib.suppress(AccordError):  # the process has ended, or will time out
            number = int(signal.SIGKILL) if process.start.is_helper else 0
            self.control(process.id, detaches=True, signal=number)

    def run(
        self,
        command: str,
        max_bytes: int,
        is_abandoned: Callable[[], bool] = lambda: False,
        **options: Any,
    ) -> tuple[End, bytes]:
        """Run a shell command. Return its exit status, and the last bytes of its output.

        ``is_abandoned`` is called every few seconds. If it returns True, the command is killed.
        """
        text = b""
        process = self.start(shell_argv(command), text=command, **options)
        for output in self.follow(process):
            text = b"".join([text, *(data for _, data in output.chunks)])[-max_bytes:]
            if output.end is None and is_abandoned():
                self.control(process.id, signal=int(signal.SIGKILL))
        return output.end or End(), text

    # -- helpers -----------------------------------------------------------------------------

    def start_helper(self, name: str, *arguments: object, **options: Any) -> ProcessInfo:
        """Start one of ``guest.helpers``. ``options`` are fields of ``Start``."""
        argv = name, json.dumps(arguments)
        start = Start(
            argv=argv,
            cwd="/",
            is_helper=True,
            is_read_only=name in _READING_HELPERS,
            user=self.file_user,
            **options,
        )
        return self.call(start, ProcessInfo)

    def stream_helper(self, helper: ProcessInfo) -> Generator[bytes]:
        """Yield a helper's output, and b"" while there is none. Raises the error with which it fails."""
        message = b""
        with contextlib.closing(self.follow(helper)) as outputs:
            for output in outputs:
                message += b"".join(data for stream, data in output.chunks if stream == "stderr")
                message = message[:_MAX_HELPER_ERROR_BYTES]
                data = b"".join(data for stream, data in output.chunks if stream == "stdout")
                if output.end is not None and output.end.exit_code != 0:
                    text = (
                        message.decode("utf-8", "replace")
                        or f"It ended with {output.end.describe()}"
                    )
                    raise _ERRORS_BY_ERRNO.get(output.end.exit_code or 0, Invalid)(f"{text}.")
                yield data

    def run_helper(
        self, name: str, *arguments: object, stdin: Iterable[bytes] | None = None
    ) -> list[FileInfo]:
        """Perform a file operation, and return the files that it describes."""
        helper = self.start_helper(name, *arguments, has_stdin=stdin is not None)
        try:
            text = self._communicate(helper, stdin)
        except ContainerEnded:
            raise
        except BaseException:
            self.abandon(helper)
            raise
        return [decode_line(line, FileInfo) for line in text.splitlines()]

    def _communicate(self, helper: ProcessInfo, stdin: Iterable[bytes] | None) -> bytes:
        try:
            if stdin is not None:
                self.write(helper.id, stdin, closes=True)
        except Invalid:  # the helper has failed or is stuck, and its output says which
            self.abandon(helper)
        buffer = Buffer(self.payer, _MAX_HELPER_OUTPUT_BYTES, "List fewer files at once.")
        with contextlib.closing(buffer):
            for data in self.stream_helper(helper):
                buffer.append(data)
            return buffer.take()

    def read_file(self, path: str) -> tuple[int, Generator[bytes]]:
        """Return a file's size in bytes and its content. The size is 0 if it is unknown, as in /proc.

        If the file cannot be opened, this raises at once. If it shrinks meanwhile, the content is short.
        """
        chunks = self.stream_helper(self.start_helper("read", path))
        head = b""
        while len(head) < _SIZE_DIGITS:
            head += next(chunks, b" " * _SIZE_DIGITS)

        def stream() -> Generator[bytes]:
            with contextlib.closing(chunks):
                yield head[_SIZE_DIGITS:]
                yield from chunks

        return decode_line(head[:_SIZE_DIGITS], int), stream()


def _wait_until_done[T](future: futures.Future[T], timeout: float) -> bool:
    try:
        future.exception(timeout)
    except TimeoutError:
        return False
    return True


def decode_line[T](line: bytes | bytearray, line_type: type[T]) -> T:
    """Return a line of a helper's output, which a process of the workspace can have tampered with."""
    try:
        return msgspec.json.decode(line, type=line_type)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Invalid("A process of the workspace has disturbed the operation.") from error


def split_lines(chunks: Iterable[bytes], payer: str) -> Generator[bytes]:
    """Yield each line, and b"" for a chunk that completes none. Raises TooLarge or OverBudget."""
    pending = Buffer(payer, _MAX_HELPER_OUTPUT_BYTES, "Write a large result to a file.")
    with contextlib.closing(pending):
        for chunk in chunks:
            *lines, rest = chunk.split(b"\n")
            if lines:
                lines[0] = pending.take() + lines[0]
            pending.append(rest)
            with REQUEST_MEMORY.reserve(payer, sum(map(len, lines))):
                yield from lines or [b""]
            lines.clear()


def _check_command(start: Start) -> None:
    """Raise Invalid if Linux would refuse a command, or if it would not fit into a call."""
    check_variables(start.env)
    if any("\0" in argument for argument in start.argv):
        raise Invalid("A command must not contain a NUL byte.", field="command")
    if len(start.tag) > MAX_TEXT_CHARS or len(start.user) > MAX_TEXT_CHARS:
        raise Invalid(f"A tag or a user's name can have {MAX_TEXT_CHARS} characters.")
    if len(start.cwd) > _MAX_CWD_CHARS:
        raise Invalid(f"A working directory can have {_MAX_CWD_CHARS} characters.", field="cwd")

    words = [*start.argv, *(f"{name}={value}" for name, value in start.env.items())]
    sizes = [len(word.encode(errors="replace")) for word in words]
    if max(sizes, default=0) >= _MAX_ARGUMENT_BYTES:
        raise Invalid(
            "Linux limits a shell command, and any other argument or variable, to "
            f"{_MAX_ARGUMENT_BYTES >> 10} KiB. Write it to a file.",
            field="command",
        )
    if sum(sizes) + _ARGUMENT_OVERHEAD_BYTES * len(sizes) > MAX_COMMAND_BYTES:
        raise Invalid(
            f"Linux limits a command's arguments and variables to {MAX_COMMAND_BYTES >> 20} MiB "
            "in total. Write them to a file.",
            field="command",
        )


def check_variables(env: Mapping[str, str]) -> None:
    """Raise Invalid unless a process can have these environment variables."""
    if any(not name or "=" in name or "\0" in name + value for name, value in env.items()):
        raise Invalid(
            "A variable needs a name without '=', and must not contain NUL bytes.", field="env"
        )


def shell_argv(command: str) -> tuple[str, ...]:
    """Return the argv that runs a command in bash, or in sh if the image has no bash."""
    return (
        "/bin/sh",
        "-c",
        '[ -x /bin/bash ] && exec /bin/bash -c "$0"; exec /bin/sh -c "$0"',
        command,
    )


def _is_clients_own(operation: protocol.Operation) -> bool:
    """Return whether an operation is what a client has asked for, and does not merely prepare that."""
    if isinstance(operation, Start):
        return not operation.is_internal
    return isinstance(operation, Control)


def _address(workspace: Workspace, call_id: str, operation: bytes) -> Call:
    return Call(
        id=call_id,
        executor=workspace.executor,
        session=workspace.session,
        workspace=workspace.id,
        generation=workspace.generation,
        operation=operation,
    )


def rebuild_error(reply: Reply) -> AccordError:
    if reply.error_code in ("sandbox", "corrupt"):  # the user can do nothing but try again
        return Unavailable(reply.message)
    return errors_by_code().get(reply.error_code, AccordError)(reply.message)
