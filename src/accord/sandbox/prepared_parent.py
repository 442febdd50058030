"""Starts and stops a prepared parent, from which the test cases of one Python program are forked.

``guest/prepared_parent.py`` is the other end. To the sandbox's init, the parent is one long command. To the
code that runs a test case, it is the init.
"""

from __future__ import annotations

import _socket
import contextlib
import functools
import os
import termios
from collections.abc import Sequence

import msgspec

from accord.core.model.limits import MIB
from accord.ports.sandbox import Command
from accord.sandbox.command.io import count_bytes
from accord.sandbox.command.protocol import encode_parent_header, parse_number
from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket
from accord.sandbox.guest.landlock_versions import SCOPE_VERSION
from accord.sandbox.launch.bwrap import Preparation, StartedSandbox
from accord.sandbox.launch.landlock import landlock_version

_TIMEOUT_SECONDS = 120.0
"""For a very busy machine. The kernel stops a parent that computes for long."""
_MAX_MEMORY_BYTES = 8 * MIB
_MAX_WALL_SHARE = 0.05
"""Each test case is charged the CPU time of the preparation, but not its wall time. So the preparation may
take only this share of the wall limit.
"""


@functools.cache
def can_protect_parent() -> bool:
    """Return whether the kernel can keep a test case from sending signals to its parent."""
    return landlock_version() >= SCOPE_VERSION


def start_parent(
    init: StartedSandbox, command: Command, argv_and_env: Sequence[bytes]
) -> StartedSandbox | None:
    """Return the sandbox as a new parent serves it, or None if the program cannot be prepared.

    Raises ConnectionBroken or SandboxError if the init fails.
    """
    own_end, parent_end = _socket.socketpair()
    own_end.setsockopt(_socket.SOL_SOCKET, _socket.SO_PASSCRED, 1)  # for the parent's pid
    connection = FrameSocket(own_end)
    connection.set_timeout(_TIMEOUT_SECONDS)

    with contextlib.ExitStack() as on_failure, contextlib.ExitStack() as stack:
        on_failure.callback(own_end.close)
        output, output_write = os.pipe()
        stack.callback(os.close, output)
        stack.callback(os.close, output_write)
        with contextlib.closing(parent_end):
            fds = [output_write, output_write, parent_end.fileno()]
            init.connection.send(b"fork", encode_parent_header(command), *argv_and_env, fds=fds)

        parent = _receive_parent(init, connection)
        # Each test case must show what the compiler has printed, such as a warning.
        if parent and _is_cheap(parent, command) and not count_bytes(output, termios.FIONREAD):
            on_failure.pop_all()
            return parent

    _await_exit(init)
    return None


def stop_parent(init: StartedSandbox, parent: StartedSandbox) -> None:
    """End the parent, and wait for that. Raises ConnectionBroken if the init fails."""
    parent.connection.socket.close()
    _await_exit(init)


def _receive_parent(init: StartedSandbox, connection: FrameSocket) -> StartedSandbox | None:
    try:
        frame = connection.recv()
    except ConnectionBroken:  # it has given up
        return None
    frame.close()
    if frame.verb != b"prepared" or len(frame.fields) != 3:
        raise ConnectionBroken("the parent's first frame is malformed")

    cpu_micros, memory_bytes, file_bytes = map(parse_number, frame.fields)
    preparation = Preparation(cpu_micros / 1e6, memory_bytes, file_bytes)
    return msgspec.structs.replace(
        init, connection=connection, pid=frame.pid, preparation=preparation
    )


def _is_cheap(parent: StartedSandbox, command: Command) -> bool:
    usage = parent.preparation
    return (
        usage.memory_bytes <= _MAX_MEMORY_BYTES
        and usage.cpu_seconds <= _MAX_WALL_SHARE * command.limits.wall
    )


def _await_exit(init: StartedSandbox) -> None:
    init.connection.set_timeout(_TIMEOUT_SECONDS)
    while True:
        frame = init.connection.recv()
        frame.close()
        if frame.verb != b"ready":
            break
    if frame.verb != b"done":
        raise ConnectionBroken("the end of the parent was expected")
