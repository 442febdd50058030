"""A server with one workspace in memory, behind the interface of ``WorkspaceClient``.

``suites/workspace_suite.py`` holds it to the real one. A command is ``sleep SECONDS``, or ``sh -c`` with the
statements of ``_Sandbox.interpret``.
"""

from __future__ import annotations

import copy
import itertools
import threading
from collections.abc import Callable, Generator, Iterator
from types import SimpleNamespace
from typing import Any

from accord.client import Conflict, Invalid, NotFound
from accord.client.workspace_model import (
    Chunk,
    End,
    ImageConfig,
    Loss,
    Output,
    Process,
    SandboxEnded,
    WorkspaceLost,
)

RANDOM = "cat /proc/sys/kernel/random/uuid"
"""A statement that prints something else each time."""
RANDOM_EXIT = "exit $RANDOM"
_IMAGE = {
    **dict.fromkeys(("template", "digest", "user", "cwd", "stop_signal"), ""),
    "architecture": "amd64",
    "size": 0,
    "env": {},
    "entrypoint": [],
    "cmd": [],
}


class _Program:
    def __init__(self, *, is_idle: bool, has_input: bool) -> None:
        self.is_idle = is_idle
        self.input = b""
        self.has_input = has_input
        self.chunks: list[Chunk] = []
        self.end: End | None = None
        self.steps: Generator[None, None, int]


class _Sandbox:
    def __init__(
        self, generation: int, checkpoint: SimpleNamespace, numbers: Iterator[int]
    ) -> None:
        self.generation = generation
        self.files = dict(checkpoint.files)
        self.start_count = checkpoint.start_count
        self.started_keys = set(checkpoint.started_keys)
        self.programs: dict[str, _Program] = {}
        self.replies: dict[str, Any] = {}
        self._numbers = numbers

    @property
    def has_processes(self) -> bool:
        return any(not (each.end or each.is_idle) for each in self.programs.values())

    def interpret(self, program: _Program, script: str) -> Generator[None, None, int]:
        """Yield while the program waits, and return its exit code."""
        for statement in script.split("; "):
            match statement.split():
                case _ if statement == RANDOM:
                    program.chunks.append(Chunk("stdout", b"%d\n" % next(self._numbers)))
                case _ if statement == RANDOM_EXIT:
                    return next(self._numbers)
                case ["exit", code]:
                    return int(code)
                case ["echo", word]:
                    program.chunks.append(Chunk("stdout", f"{word}\n".encode()))
                case ["echo", word, ">&2"]:
                    program.chunks.append(Chunk("stderr", f"{word}\n".encode()))
                case ["echo", word, ">>", path]:
                    self.files[path] = self.files.get(path, b"") + f"{word}\n".encode()
                case ["cat", path]:
                    program.chunks.append(Chunk("stdout", self.files[path]))
                case ["cat", ">>", path]:
                    while program.has_input:
                        yield
                    self.files[path] = self.files.get(path, b"") + program.input
                case ["sleep", _]:
                    while True:
                        yield
                case _:
                    raise NotImplementedError(statement)
        return 0

    def advance(self, program: _Program) -> None:
        try:
            next(program.steps)
        except StopIteration as stop:
            self.finish(program, exit_code=stop.value)

    def finish(self, program: _Program, **status) -> None:
        program.end = End(**status)  # first, so that it does not count itself
        program.end = End(**status, has_other_processes=self.has_processes)


class MemoryServer:
    """The workspace, and what a test can do to its executor."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.sandbox: _Sandbox | None = None
        self.checkpoint = SimpleNamespace(files={}, start_count=0, started_keys=set())
        self.is_current = True
        self.is_lost = False
        self.is_deleted = False
        self.losses: list[Loss] = []
        self.restore_count = 0
        self.intercept: Callable[[Callable[[], object]], object] = lambda perform: perform()
        """Performs each request, apart from reads of an idle command. It may add faults."""
        self._generations = itertools.count(1)
        self._numbers = itertools.count(1)

    def take_checkpoint(self) -> None:
        """Store the files, unless the workspace has more."""
        with self.changed:
            sandbox = self.sandbox
            if sandbox is None or sandbox.has_processes:
                return
            if not any(path.startswith("/dev/shm/") for path in sandbox.files):
                self.checkpoint = SimpleNamespace(
                    files=dict(sandbox.files),
                    start_count=sandbox.start_count,
                    started_keys=set(sandbox.started_keys),
                )
                self.is_current = True

    def kill_executor(self) -> None:
        with self.changed:
            if self.sandbox and not self.is_current:
                self.is_lost = True
                self.losses.append(
                    Loss(reason="Its executor was lost.", caused_by="infrastructure")
                )
            self.sandbox = None
            self.changed.notify_all()

    def check(self, restart_count: int | None = None) -> None:
        if self.is_deleted:
            raise NotFound("The workspace was not found.")
        if self.is_lost or (restart_count is not None and len(self.losses) > restart_count):
            raise WorkspaceLost("The workspace was lost.", document={"caused_by": "infrastructure"})

    def place(self) -> _Sandbox:
        if self.sandbox is None:
            self.sandbox = _Sandbox(next(self._generations), self.checkpoint, self._numbers)
            self.is_current = True
        return self.sandbox

    def find(self, process: Process) -> tuple[_Sandbox, _Program]:
        self.check()
        if self.sandbox is None or self.sandbox.generation != process.generation:
            raise SandboxEnded("The sandbox that this request used has ended.")
        return self.sandbox, self.sandbox.programs[process.id]


class MemoryClient:
    """Has the methods of ``WorkspaceClient`` that containers and their commands need."""

    waited_seconds = 0.0

    def __init__(self, server: MemoryServer) -> None:
        self._server = server
        self._key: str | None = None
        self._restart_count: int | None = None
        self._own_keys = (f"request-{number}" for number in itertools.count())
        self._idle_processes: set[tuple[int, str]] = set()

    def copy_with_key(self, key, _extra_seconds, restart_count=None):
        other = copy.copy(self)
        other._key = key
        other._restart_count = restart_count
        return other

    def _send(self, perform):
        def perform_alone():
            with self._server.changed:
                result = perform()
                self._server.changed.notify_all()
                return result

        return self._server.intercept(perform_alone)

    # -- the workspace -------------------------------------------------------------------------

    def get_image(self, _name):
        return ImageConfig.from_json(_IMAGE)

    def create(self, _template, **_options):
        self._send(self._server.place)
        return self._describe()

    def get(self, _workspace):
        return self._send(self._describe)

    def _describe(self):
        server = self._server
        return SimpleNamespace(
            id="w",
            state="lost" if server.is_lost else "running",
            checkpoint_current=server.is_current,
            checkpoint_start_count=server.checkpoint.start_count,
            restart_count=len(server.losses),
            restarts=[*server.losses],
        )

    def restore(self, _workspace):
        def perform():
            if not self._server.is_lost:
                raise Invalid("The workspace is not lost.")
            self._server.is_lost = False
            self._server.restore_count += 1
            self._server.place()

        self._send(perform)

    def delete(self, _workspace):
        with self._server.changed:
            self._server.is_deleted = True
            self._server.changed.notify_all()

    # -- processes -----------------------------------------------------------------------------

    def start(self, workspace, command, *, stdin=False, idle=False, wait=0.0, **_options):
        key = self._key or next(self._own_keys)
        script = command[2].removeprefix("exec ") if command[0] == "sh" else " ".join(command)
        server = self._server

        def perform():
            server.check(self._restart_count)
            sandbox = server.place()
            if key not in sandbox.programs:
                if key in sandbox.started_keys:
                    raise Conflict("The command has run before the workspace moved.")
                launch(sandbox)

            program = sandbox.programs[key]
            return Process(
                workspace=workspace,
                id=key,
                pid=2,
                generation=sandbox.generation,
                start_number=sandbox.replies[key],
                checkpoint_start_count=server.checkpoint.start_count,
                first_output=_slice(program, 0) if wait else Output(),
            )

        def launch(sandbox):
            server.is_current = False
            sandbox.start_count += 1
            sandbox.replies[key] = sandbox.start_count
            if idle:
                self._idle_processes.add((sandbox.generation, key))
            else:
                sandbox.started_keys.add(key)

            program = sandbox.programs[key] = _Program(is_idle=idle, has_input=stdin)
            program.steps = sandbox.interpret(program, script)
            sandbox.advance(program)

        return self._send(perform)

    def read(self, process, offset, _wait=None):
        def perform():
            with self._server.changed:
                while True:
                    output = _slice(self._server.find(process)[1], offset)
                    if output.chunks or output.end:
                        return output
                    self._server.changed.wait()

        is_idle = (process.generation, process.id) in self._idle_processes
        return perform() if is_idle else self._send(perform)

    def _control(self, process, act):
        def perform():
            sandbox, program = self._server.find(process)
            if self._key is None or self._key not in sandbox.replies:
                sandbox.replies[self._key or ""] = act(sandbox, program)
            return sandbox.replies[self._key or ""]

        return self._send(perform)

    def write_some(self, process, data):
        def act(_sandbox, program):
            if program.end or not program.has_input:
                raise Invalid("The process's standard input is closed, or was never opened.")
            program.input += data
            return len(data)

        return self._control(process, act)

    def close_input(self, process):
        def act(sandbox, program):
            program.has_input = False
            if not program.end:
                sandbox.advance(program)

        self._control(process, act)

    def send_signal(self, process, number, scope="group"):
        def act(sandbox, program):
            for each in sandbox.programs.values() if scope == "workspace" else [program]:
                if not each.end:
                    sandbox.finish(each, signal=number)

        self._control(process, act)

    def shorten_reads(self, process):
        self._control(process, lambda *_: None)


def _slice(program: _Program, offset: int) -> Output:
    """Its offsets count chunks instead of bytes. Clients only pass them back."""
    return Output(
        chunks=program.chunks[offset:],
        next_offset=len(program.chunks),
        end=program.end,
        seconds=0.0,
    )
