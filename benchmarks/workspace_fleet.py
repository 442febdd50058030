"""Executors that pretend to run workspaces. Judicators get the same calls from them as from real ones.

``echo 1`` ends at once, and ``sleep SECONDS; echo 1`` after that time. No other command is understood.
"""

from __future__ import annotations

import contextlib
import math
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import msgspec

from accord.apps.workspaces import protocol
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.model import CommandRecord
from accord.apps.workspaces.protocol import Call, CallState, Host, Reply, Update
from accord.config import Settings
from accord.core.model.errors import AccordError
from accord.rpc.discovery import connect
from accord.system.clock import BackgroundLoop, SystemClock, SystemIds
from benchmarks.fleet import Fleet

MEMORY_BYTES = 1 << 50
LEASE_INTERVAL_SECONDS = 10.0
UPDATES_PER_CALL = 20
THREADS = 4
_CLOCK = SystemClock()
_decode_operation = msgspec.msgpack.Decoder(protocol.Operation).decode


class _Workspace(msgspec.Struct):
    generation: int
    user: str
    memory: int
    is_stale: bool = False
    commands: list[CommandRecord] = []


class PretendHost:
    """The workspaces of one executor of the fleet. Its threads never end."""

    def __init__(self, fleet: Fleet, settings: Settings, name: str) -> None:
        self._fleet = fleet
        self._name = name
        self._session = fleet.add_executor(settings, name, 1).registration
        self._judicators = Judicators(
            connect(settings).channel, connect(settings), name, _CLOCK, SystemIds()
        )
        self._threads = ThreadPoolExecutor(THREADS)
        self._lock = threading.Lock()
        self._workspaces: dict[str, _Workspace] = {}
        self._ends_at: dict[str, float] = {}
        BackgroundLoop("calls", self._poll, _CLOCK).start()
        BackgroundLoop("leases", self._renew_leases, _CLOCK).start()

    def _poll(self) -> float:
        workspaces = [*self._workspaces.values()]
        offer = Host(
            name=self._name,
            session=self._session,
            max_memory=MEMORY_BYTES,
            memory_by_user={w.user: len(workspaces) * w.memory for w in workspaces[:1]},
            workspace_count=len(workspaces),
        )
        for call in self._judicators.poll(offer):
            self._threads.submit(self._serve, call)
        return 0.0

    def _serve(self, call: Call) -> None:
        match operation := _decode_operation(call.operation):
            case protocol.Measure():
                self._open(call)
                usage = protocol.Usage(
                    memory=0,
                    disk=0,
                    max_disk=0,
                    cpus=1,
                    cpu_load=0,
                    has_processes=False,
                    can_freeze=True,
                )
                self._reply(call, usage)
            case protocol.Start():
                self._reply(call, self._start(call, operation))
            case protocol.Read():
                self._read(call, operation)
            case protocol.Refresh():
                self._send_updates([call.workspace])
                self._reply(call, None)
            case _:
                self._reply(call, 0)

    def _open(self, call: Call) -> None:
        workspace = self._judicators.open(call.workspace, call.generation).workspace
        self._workspaces[workspace.id] = _Workspace(
            call.generation, workspace.user, workspace.setup.memory
        )

    def _start(self, call: Call, start: protocol.Start) -> protocol.ProcessInfo:
        workspace = self._workspaces[call.workspace]
        if not workspace.is_stale:
            self._judicators.update(
                Update(workspace=call.workspace, generation=call.generation, sequence=1)
            )
            workspace.is_stale = True

        sleep = re.match(r"sleep (\d+)", start.text)
        seconds = float(sleep[1]) if sleep else 0.0
        self._ends_at.setdefault(call.id, time.monotonic() + seconds)
        record = CommandRecord(
            id=call.id,
            text=start.text,
            started_at=time.time(),
            seconds=seconds,
            outcome="exit code 0",
        )
        with self._lock:
            workspace.commands.append(record)
        return protocol.ProcessInfo(id=call.id, pid=2, offset=0, start=start)

    def _read(self, call: Call, read: protocol.Read) -> None:
        seconds_left = self._ends_at.get(read.process, math.inf) - time.monotonic()
        output = protocol.Output(chunks=(), next_offset=0)
        if seconds_left <= read.wait:
            end = protocol.End(exit_code=0)
            output = protocol.Output(chunks=(("stdout", b"1\n"),), next_offset=2, end=end)

        if (seconds := min(seconds_left, read.wait)) <= 0:
            self._reply(call, output)
        else:
            self._fleet.call_later(seconds, partial(self._reply_soon, call, output))

    def _reply_soon(self, call: Call, result: object) -> None:
        self._threads.submit(self._reply, call, result)

    def _reply(self, call: Call, result: object) -> None:
        encoded = msgspec.msgpack.encode(result)
        with contextlib.suppress(AccordError):  # the gateway asks again
            self._judicators.reply(Reply(id=call.id, outcome=CallState.DONE, result=encoded))

    def _renew_leases(self) -> float:
        workspace_ids = [*self._workspaces]
        for start in range(0, len(workspace_ids), UPDATES_PER_CALL):
            self._send_updates(workspace_ids[start : start + UPDATES_PER_CALL])
        return LEASE_INTERVAL_SECONDS

    def _send_updates(self, workspace_ids: list[str]) -> None:
        updates = []
        with self._lock:
            for workspace_id in workspace_ids:
                if workspace := self._workspaces.get(workspace_id):
                    commands, workspace.commands = tuple(workspace.commands), []
                    updates.append(
                        Update(
                            workspace=workspace_id,
                            generation=workspace.generation,
                            commands=commands,
                        )
                    )

        leases = self._judicators.update(*updates).items
        for update in updates:
            if update.workspace not in leases:
                self._workspaces.pop(update.workspace, None)
