"""The executor's connection to a zygote: a process that holds a range of uids, and forks for each job.

A job starts a container, or works on files that those uids own. ``guest.container.zygote`` implements the
process.
"""

from __future__ import annotations

import _socket
import contextlib
import json
import os
import select
import socket
import threading
from collections.abc import Sequence
from typing import Any

from accord.core.model.errors import Invalid, SandboxError
from accord.sandbox.accounting.container_cgroup import ContainerCgroup, open_entry_files
from accord.sandbox.container.id_ranges import IdRange, map_ids
from accord.sandbox.container.provider import ContainerHost
from accord.sandbox.guest.frames import MAX_FRAME_BYTES, ConnectionBroken, FrameSocket, SandboxFrame
from accord.sandbox.launch import code_bundle
from accord.system.syscalls import wait_for_exit

_ZYGOTE_MODULE = "accord.sandbox.guest.container.zygote"
_ENDED_MESSAGE = "Its sandbox has ended unexpectedly."
_MAX_ARGUMENTS_BYTES = MAX_FRAME_BYTES - 1024
"""The rest of a frame is for the request's name."""
_EXIT_TIMEOUT_SECONDS = 5.0
_STOP_CHECK_MS = 100


class JobFailed(SandboxError):
    """A job or a request has failed, and nothing proves that its input is at fault. It may be retried.

    Its container, if it has one, is intact. ``errno`` is 0 if it is unknown.
    """

    def __init__(self, message: str | None = None, errno: int = 0) -> None:
        super().__init__(message)
        self.errno = errno
        if errno:  # a task's failure is classified by it
            self.__cause__ = OSError(errno, os.strerror(errno))


class Zygote:
    """Runs jobs with a range of ids. The process starts on demand. Thread-safe.

    ``owner`` is the host uid that creates the user namespace. The kernel charges its limits to that uid.
    """

    def __init__(self, host: ContainerHost, ids: IdRange, owner: int) -> None:
        self.ids = ids
        self._host = host
        self._owner = owner
        self._lock = threading.Lock()
        self._connection: FrameSocket | None = None
        self._pidfd = -1

    def fork(self) -> FrameSocket:
        """Return a connection to a new fork, which waits for one job. Raises SandboxError or OSError."""
        own_end, other_end = socket.socketpair()
        with own_end, other_end, self._lock:
            # The kernel then attaches the sender's host pid to each frame.
            own_end.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            try:
                self._connect().send(b"fork", fds=[other_end.fileno()])
            except (ConnectionBroken, JobFailed) as error:
                raise JobFailed(
                    f"No user namespace can be created for containers: {error}"
                ) from error
            return FrameSocket(_socket.socket(fileno=own_end.detach()))

    def run(
        self,
        job: str,
        fds: Sequence[int] = (),
        cgroup: ContainerCgroup | None = None,
        stop: threading.Event | None = None,
        **arguments: object,
    ) -> Any:
        """Return a job's result. Raises Invalid if it refuses its input, and otherwise JobFailed.

        Setting ``stop`` kills it. It has ended when this raises, so its files can be deleted.
        """
        try:
            connection = self.fork()
            with contextlib.closing(connection.socket), open_entry_files(cgroup) as cgroup_fds:
                arguments["cgroup_count"] = len(cgroup_fds)
                arguments["is_stoppable"] = stop is not None
                response = send_request(connection, job, [*fds, *cgroup_fds], arguments, stop)
        except JobFailed:
            raise
        except (SandboxError, OSError) as error:  # only the job's own process has ended
            raise JobFailed(f"The executor's job {job!r} has failed: {error}") from error
        return json.loads(response.fields[0])

    def _connect(self) -> FrameSocket:
        if self._connection is not None and not wait_for_exit(self._pidfd, 0):
            return self._connection
        self._disconnect()

        interpreter = self._host.interpreter
        own_end, other_end = socket.socketpair()
        with (
            own_end,
            other_end,
            os.fdopen(code_bundle.compile_bundle(interpreter, _ZYGOTE_MODULE), "rb") as bundle,
        ):
            bundle.seek(0)
            argv = [*code_bundle.loader_command(interpreter), "@1", "@2", str(self._owner)]
            fds = [2, bundle.fileno(), other_end.fileno()]
            child = self._host.spawner.spawn(os.geteuid(), os.getegid(), argv, fds)
            self._pidfd = child.pidfd
            self._connection = connection = FrameSocket(_socket.socket(fileno=own_end.detach()))

        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self._disconnect)
            _check_response(connection.recv())
            map_ids(self._host.spawner, child.pid, self.ids)
            connection.send(b"mapped")
            on_failure.pop_all()
        return connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.socket.close()
            self._connection = None
            # If it outlived the spawner, which reaps it, a stopped executor would leave a process behind.
            wait_for_exit(self._pidfd, _EXIT_TIMEOUT_SECONDS)
            os.close(self._pidfd)

    def close(self) -> None:
        """End the process, which kills its remaining jobs and containers."""
        with self._lock:
            self._disconnect()


def send_request(
    connection: FrameSocket,
    name: str,
    fds: Sequence[int],
    arguments: object,
    stop: threading.Event | None = None,
    max_bytes: int = MAX_FRAME_BYTES,
) -> SandboxFrame:
    """Send a request to a fork of the zygote or to a container's pid 1, and return the response.

    Raises Invalid if the arguments' JSON exceeds ``max_bytes`` or a frame, or if that process refuses the
    request. Raises JobFailed if it fails, and SandboxError if it has ended.
    """
    encoded = json.dumps(arguments, ensure_ascii=False).encode()
    if len(encoded) > min(max_bytes, _MAX_ARGUMENTS_BYTES):
        raise Invalid("The request is too large for the container. Write its data to a file.")

    try:
        connection.send(name.encode(), encoded, fds=fds)
    except ConnectionBroken as error:
        raise SandboxError(_ENDED_MESSAGE) from error
    if stop is not None:
        _wait_or_shut_down(connection, stop)
    return receive_response(connection)


def _wait_or_shut_down(connection: FrameSocket, stop: threading.Event) -> None:
    """Wait until a response can be read. If ``stop`` is set first, ask the job to exit."""
    poll = select.poll()
    poll.register(connection.socket, select.POLLIN)
    while not poll.poll(_STOP_CHECK_MS):
        if stop.is_set():
            connection.socket.shutdown(socket.SHUT_WR)
            return


def receive_response(connection: FrameSocket) -> SandboxFrame:
    """Return the next response. Raises like ``send_request``."""
    try:
        return _check_response(connection.recv())
    except ConnectionBroken as error:
        raise SandboxError(_ENDED_MESSAGE) from error


def _check_response(response: SandboxFrame) -> SandboxFrame:
    """Return a successful response, or raise what ``guest.container.faults`` has encoded."""
    if response.verb == b"ok":
        return response

    response.close()
    reason = f"{response.fields[0].decode('utf-8', 'replace')}."
    if response.verb == b"refuse":
        raise Invalid(reason)
    raise JobFailed(reason, int(response.fields[1]))
