"""The executor's end of a workspace's tunnel, through which its programs reach ports of its client.

The client reads and writes its frames like the streams of a process, whose ID is ``TUNNEL_ID``.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import deque
from collections.abc import Callable

from accord.apps.workspaces.executor.shares import WorkspaceDescriptors
from accord.apps.workspaces.protocol import MAX_CHUNK_BYTES, Control, Output
from accord.core.model.errors import Invalid, SandboxError, TooLarge, Unavailable
from accord.ports.clock import Clock
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.system.tunnel import BadFrame, Tunnel

_MAX_BUFFERED_BYTES = 2 * MAX_CHUNK_BYTES
_MAX_BUFFERED_FRAMES = 1024
_LINGER_SECONDS = 0.001
"""How long a read waits after the first frame. A new connection's request then usually comes with it."""
_FLUSH_TIMEOUT_SECONDS = 2.0
_RESERVE_RETRY_SECONDS = 0.1


class WorkspaceTunnel:
    """Buffers the frames for the client, until a read from a later offset confirms them. Thread-safe.

    ``fail`` ends the container, if the executor cannot serve one of its connections.
    """

    def __init__(
        self,
        clock: Clock,
        throttle: CpuThrottle,
        descriptors: WorkspaceDescriptors,
        fail: Callable[[SandboxError], None],
    ) -> None:
        self._clock = clock
        self._descriptors = descriptors
        self._fail = fail
        self._closed = threading.Event()
        self._tunnel = Tunnel(self._buffer, lambda: throttle.pause(self._closed))

        self._changed = threading.Condition()
        self._frames: deque[bytes] = deque()
        self._first_offset = 0
        self._next_offset = 0
        self._shorten_count = 0

    def relay(self, connection: socket.socket) -> None:
        """Serve a program's connection to the client's machine, until it ends."""
        with contextlib.ExitStack() as stack:
            self._wait_for_descriptors(stack)
            try:
                self._tunnel.open(connection.getsockname()[1], connection)
            except (RuntimeError, MemoryError) as error:  # no thread can start
                # The program's error would otherwise pass for its own.
                self._fail(
                    SandboxError(f"Its executor has failed to forward a connection: {error}")
                )

    def _wait_for_descriptors(self, stack: contextlib.ExitStack) -> None:
        """One connection always has them, so the wait ends when the workspace's others have."""
        while not self._closed.is_set():
            try:
                stack.enter_context(self._descriptors.reserve_connection())
            except Unavailable:
                self._clock.wait_event(self._closed, _RESERVE_RETRY_SECONDS)
            else:
                return

    def _buffer(self, frame: bytes) -> None:
        with self._changed:
            while not self._closed.is_set() and (
                len(self._frames) >= _MAX_BUFFERED_FRAMES
                or self._next_offset - self._first_offset >= _MAX_BUFFERED_BYTES
            ):
                self._clock.wait(self._changed, None)

            if not self._closed.is_set():
                self._frames.append(frame)
                self._next_offset += len(frame)
                self._changed.notify_all()

    def read(self, offset: int, wait: float) -> Output:
        """Return whole frames from an offset on, after waiting for up to ``wait`` seconds for some.

        Raises TooLarge if they are gone, and SandboxError once the container has ended.
        """
        with self._changed:
            while self._frames and self._first_offset + len(self._frames[0]) <= offset:
                self._first_offset += len(self._frames.popleft())
            self._changed.notify_all()

            shorten_count = self._shorten_count
            was_empty = not self._frames
            self._wait_until(lambda: self._frames or self._shorten_count > shorten_count, wait)

        if was_empty and self._frames:
            self._clock.wait_event(self._closed, _LINGER_SECONDS)
        return self._slice(offset)

    def _slice(self, offset: int) -> Output:
        with self._changed:
            if self._closed.is_set():
                raise SandboxError("The tunnel has ended.")
            if offset != self._first_offset:
                raise TooLarge(
                    "The tunnel has no frame at this offset. Only one client can read it."
                )

            data = bytearray()
            for frame in self._frames:
                if len(data) >= MAX_CHUNK_BYTES:
                    break
                data += frame

        chunks = (("stdout", bytes(data)),) if data else ()
        return Output(chunks=chunks, next_offset=offset + len(data))

    def _wait_until(self, predicate: Callable[[], object], timeout: float) -> None:
        deadline = self._clock.monotonic() + timeout
        while not (predicate() or self._closed.is_set()):
            if (seconds := deadline - self._clock.monotonic()) <= 0:
                return
            self._clock.wait(self._changed, seconds)

    def control(self, control: Control) -> int:
        """Apply the client's frames, and return their size. Raises Invalid."""
        if control.terminal or control.closes_stdin or control.signal:
            raise Invalid("A tunnel has no terminal, takes no signal, and ends with its sandbox.")
        try:
            self._tunnel.receive(control.data)
        except BadFrame as error:
            raise Invalid(str(error)) from error

        if control.shortens_reads:
            self.shorten_reads()
        return len(control.data)

    def shorten_reads(self) -> None:
        """End the reads that are waiting."""
        with self._changed:
            self._shorten_count += 1
            self._changed.notify_all()

    def flush(self) -> None:
        """Wait a moment for the client to confirm the frames so far, so that no result overtakes them."""
        with self._changed:
            offset = self._next_offset
            self._wait_until(lambda: self._first_offset >= offset, _FLUSH_TIMEOUT_SECONDS)

    def close(self) -> None:
        with self._changed:
            self._closed.set()
            self._changed.notify_all()
        self._tunnel.close()
