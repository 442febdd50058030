"""An executor's calls to the judicators, on behalf of its workspaces."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import IO

from msgspec.structs import replace

from accord.apps.workspaces.fair_semaphore import FairSemaphore
from accord.apps.workspaces.interface import RelayCalls, WorkspaceCalls
from accord.apps.workspaces.protocol import Call, Host, Leases, Placement, Reply, Update, Updates
from accord.core.model.backoff import Backoff
from accord.core.model.errors import SandboxError, StorageFull, Unavailable
from accord.core.model.result import Content
from accord.executor.stopping import Stopped
from accord.executor.uploads import BlobSender
from accord.ports.calls import Channel
from accord.ports.clock import Clock, IdGenerator
from accord.ports.stub import JudicatorStub

_OUTAGE_TIMEOUT_SECONDS = 60.0
_POLL_SECONDS = 3.0
_MAX_CONCURRENT_REPLIES = 8
"""Each reply in flight takes a connection, and hundreds of commands may end at the same moment."""
_MAX_CONCURRENT_STORE_CALLS = 8
"""The most concurrent calls that store state. Further calls wait on the executor.

If they were all sent, they would time out at a busy judicator, and their retries would add to its
load.
"""


class Judicators:
    """Sends the calls, and retries them during an outage. All methods raise AccordError. Thread-safe.

    ``relay`` polls for gateways' calls and replies to them, and ``store`` saves workspaces' state. The
    two must fail over separately, because a reply is lost unless it goes to the judicator that was
    polled.
    """

    def __init__(
        self, relay: Channel, store: JudicatorStub, name: str, clock: Clock, ids: IdGenerator
    ) -> None:
        self._relay = relay
        self._store = store
        self._sender = BlobSender(store, clock, ids)
        self._name = name
        self._store_permits = FairSemaphore(_MAX_CONCURRENT_STORE_CALLS, clock)
        self._upload_permits = FairSemaphore(_MAX_CONCURRENT_STORE_CALLS, clock)
        """Uploads have permits of their own, because a large layer would hold up every other call."""
        self._reply_permits = FairSemaphore(_MAX_CONCURRENT_REPLIES, clock)
        self._clock = clock
        self._ids = ids
        self.stop = threading.Event()
        """Setting this event ends all retries, except those of uploads, which end with their workspace."""

    def _outlast_outage[T](self, call: Callable[[], T], cancel: threading.Event | None = None) -> T:
        """Retry a call while the judicators are unavailable.

        Retries end when ``cancel`` is set or, if it is None, after a timeout.
        """
        deadline = self._clock.monotonic() + _OUTAGE_TIMEOUT_SECONDS
        backoff = Backoff(self._ids.jitter)
        while True:
            try:
                with self._store_permits:
                    return call()
            except Unavailable as error:
                is_late = self._clock.monotonic() > deadline
                if isinstance(error, StorageFull) or (cancel.is_set() if cancel else is_late):
                    raise
                if self._clock.wait_event(self.stop, backoff.next() / (1 if is_late else 4)):
                    raise

    def poll(self, host: Host) -> Sequence[Call]:
        host = replace(host, sent_at=self._clock.monotonic())
        return self._relay.call(RelayCalls.poll_calls, self._name, host, _POLL_SECONDS).items

    def reply(self, reply: Reply) -> None:
        with self._reply_permits:
            self._relay.call(RelayCalls.send_reply, self._name, reply)

    def open(self, workspace_id: str, generation: int) -> Placement:
        arguments = self._name, workspace_id, generation
        return self._outlast_outage(
            lambda: self._store.channel.call(WorkspaceCalls.open_workspace, *arguments),
        )

    def update(self, *updates: Update, cancel: threading.Event | None = None) -> Leases:
        arguments = self._name, Updates(updates)
        return self._outlast_outage(
            lambda: self._store.channel.call(WorkspaceCalls.update_workspaces, *arguments),
            cancel,
        )

    def store(self, update: Update, cancel: threading.Event) -> None:
        """Store an update durably.

        Raises SandboxError if it is from a container that the workspace no longer uses.
        """
        if update.workspace not in self.update(update, cancel=cancel).items:
            raise SandboxError("The server has rejected its checkpoint.")

    def upload(self, file: IO[bytes], cancel: threading.Event) -> Content:
        """Upload a layer, outlasting any outage. Raises SandboxError once ``cancel`` is set."""
        try:
            with self._upload_permits:
                return self._sender.send(file, cancel)
        except Stopped:
            raise SandboxError("Its sandbox has ended.") from None
