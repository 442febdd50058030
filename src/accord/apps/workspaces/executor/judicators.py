"""An executor's calls to the judicators, on behalf of its workspaces."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import IO, TypeVar

from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.model import Workspace
from accord.apps.workspaces.protocol import Call, Host, Leases, Reply, Update, Updates
from accord.core.model.errors import NotFound, StorageFull, Unavailable
from accord.core.model.failures import Backoff
from accord.core.model.result import Content
from accord.ports.clock import Clock, IdGenerator
from accord.ports.stub import JudicatorStub

T = TypeVar("T")
_OUTAGE_TIMEOUT_SECONDS = 60.0
_UPLOAD_CHUNK_BYTES = 1 << 20
_POLL_SECONDS = 3.0


class Judicators:
    """Implements ``instance.LayerStore``. All methods raise AccordError. Thread-safe."""

    def __init__(self, stub: JudicatorStub, name: str, clock: Clock, ids: IdGenerator) -> None:
        self._stub, self._channel, self._name = stub, stub.channel, name
        self._clock, self._ids = clock, ids
        self.stop = threading.Event()
        """Ends the retries."""

    def _outlast_outage(self, call: Callable[[], T]) -> T:
        deadline, backoff = (
            self._clock.monotonic() + _OUTAGE_TIMEOUT_SECONDS,
            Backoff(self._ids.jitter),
        )
        while True:
            try:
                return call()
            except Unavailable as error:
                is_over = isinstance(error, StorageFull) or self._clock.monotonic() > deadline
                if is_over or self._clock.wait_event(self.stop, backoff.next() / 4):
                    raise

    def poll(self, host: Host) -> Sequence[Call]:
        return self._channel.call(RelayCalls.poll_calls, self._name, host, _POLL_SECONDS).items

    def reply(self, reply: Reply) -> None:
        self._channel.call(RelayCalls.send_reply, self._name, reply)

    def open(self, workspace_id: str, generation: int) -> Workspace:
        arguments = self._name, workspace_id, generation
        return self._outlast_outage(
            lambda: self._channel.call(WorkspaceCalls.open_workspace, *arguments)
        )

    def update(self, *updates: Update) -> Leases:
        arguments = self._name, Updates(updates)
        return self._outlast_outage(
            lambda: self._channel.call(WorkspaceCalls.update_workspaces, *arguments)
        )

    def commit(self, update: Update) -> None:
        if update.workspace not in self.update(update).items:
            raise NotFound("The workspace has moved, or has been deleted.")

    def upload(self, file: IO[bytes]) -> Content:
        def send() -> Content:
            upload, offset = self._ids.random_string(), file.seek(0)
            while chunk := file.read(_UPLOAD_CHUNK_BYTES):
                self._stub.write_blob(upload, offset, chunk)
                offset += len(chunk)
            digest, size = self._stub.commit_blob(upload)
            return Content(digest=digest, size=size)

        return self._outlast_outage(send)
