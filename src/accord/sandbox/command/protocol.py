"""The frames with which the executor asks an init to run a command, and learns how it ended.

The init shares the sandbox with untrusted code, so its replies are validated. ``guest/init.py`` and
``guest/native_init.c`` are the other end; keep the three in sync.
"""

from __future__ import annotations

import enum
import functools
import math
import os
import resource
from collections.abc import Mapping

import msgspec

from accord.core.model.errors import SandboxError
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command
from accord.sandbox.guest.frames import FrameSocket, SandboxFrame
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT, RUNTIME_DIR
from accord.sandbox.launch.spawner import MAX_STACK_BYTES

_CPU_BACKSTOP_FACTOR = 2
"""RLIMIT_CPU is this multiple of the CPU limit, so it only stops a program that this process fails
to stop. It counts timer ticks, which on a busy machine run ahead of the precise CPU time.
"""
_DONE_FIELDS = 7
_INVALID_NUMBERS_MESSAGE = "The sandbox init reported invalid measurements."
_MAX_NUMBER_DIGITS = 15
"""The maximum length of the numbers that the init reports (microseconds, KiB or bytes)."""
_PER_USER_RLIMITS = {resource.RLIMIT_SIGPENDING: 1024, resource.RLIMIT_MSGQUEUE: 200_000}
"""Queued signals and POSIX message queues are counted per uid, so all sandboxes of an unprivileged
executor share them.
"""
_RUNTIME_SCRIPTS = (f"{RUNTIME_DIR}/accord_program.py", f"{RUNTIME_DIR}/accord_tester.py")
"""The scripts that the fork server can run instead of main.py."""
_STARTUP_ENV_PREFIXES = (
    "PATH",
    "HOME",
    "PYTHON",
    "LANG",
    "LC_",
    "LD_",
    "MALLOC_",
    "GLIBC_",
    "OMP_",
    "OPENBLAS_",
    "MKL_",
    "NPY_",
)
"""Environment variables that are read at startup by Python, or by numpy, which may be preloaded."""


class Wipe(enum.IntEnum):
    """Which files the init may delete after the command."""

    NOTHING = 0
    EVERYTHING = 1
    ALL_BUT_WORK_DIR = 2


class DoneFrame(msgspec.Struct, frozen=True, kw_only=True):
    """The init's untrusted report that a command's last process has exited. Times are in seconds."""

    wait_status: int
    cpu_time: float
    max_rss_bytes: int
    wiped: bool
    """True if the init has deleted the files that ``Wipe`` allowed."""
    started_at: float
    ended_at: float
    leader_active: float
    """The total time that the main process ran or waited for a CPU."""

    def exit_code(self) -> int:
        """Return the exit code, or the negated signal number. Raises SandboxError if it is neither."""
        try:
            return os.waitstatus_to_exitcode(self.wait_status)
        except (ValueError, OverflowError) as error:
            raise SandboxError(_INVALID_NUMBERS_MESSAGE) from error


def parse_done_frame(frame: SandboxFrame) -> DoneFrame:
    """Parse a ``done`` frame. Raises SandboxError for any other, or if a number is invalid."""
    if frame.verb != b"done" or len(frame.fields) != _DONE_FIELDS:
        raise SandboxError("The sandbox init sent an invalid response.")
    status, cpu_micros, max_rss_kib, wiped, started_at, ended_at, leader_active = frame.fields
    return DoneFrame(
        wait_status=parse_number(status),
        cpu_time=parse_number(cpu_micros) / 1e6,
        max_rss_bytes=parse_number(max_rss_kib) * 1024,
        wiped=wiped == b"1",
        started_at=parse_number(started_at) / 1e6,
        ended_at=parse_number(ended_at) / 1e6,
        leader_active=parse_number(leader_active) / 1e6,
    )


def encode_run_header(command: Command, wipe: Wipe, quick_exit_ms: int) -> bytes:
    """Return the first field of a ``run`` or ``fork`` frame.

    The init sends no ``ready`` frame for a program that exits within ``quick_exit_ms``.
    """
    has_fd_3 = command.record_crash or command.responses is not None or bool(command.watchdog)
    counts = (len(command.argv), len(command.env))
    return b"%d %d %d %d %d %d 0" % (*counts, wipe, has_fd_3, quick_exit_ms, command.limits.file)


def encode_parent_header(command: Command) -> bytes:
    """Return the first field of the ``fork`` frame for a prepared parent. It gets no ``ready`` frame."""
    return b"%d %d %d 1 -1 0 1" % (len(command.argv), len(command.env), Wipe.NOTHING)


def ask_largest_file_size(connection: FrameSocket, max_bytes: int) -> int:
    """Return the size of the sandbox's largest file of at most ``max_bytes``."""
    connection.send(b"largest", b"%d" % max_bytes)
    response = connection.recv()
    response.close()
    return parse_number(response.fields[0]) if response.fields else 0


def parse_number(field: bytes) -> int:
    """Parse a number from the init. Raises SandboxError unless it is a decimal integer of plausible
    length.
    """
    if not field.isdigit() or len(field) > _MAX_NUMBER_DIGITS:
        raise SandboxError(_INVALID_NUMBERS_MESSAGE)
    return int(field)


def can_use_fork_server(
    command: Command, server_env: Mapping[str, str] | None, *, allows_packages: bool
) -> bool:
    """Return whether a fork of the running Python would behave like a new interpreter started for this
    command.
    """
    script = command.argv[1] if command.argv[0] == "python3" and command.argv[1:] else ""
    is_supported = script == "main.py" or script in _RUNTIME_SCRIPTS
    if not is_supported or command.fresh_interpreter:
        return False
    startup_env = {
        name: value for name, value in command.env.items() if name.startswith(_STARTUP_ENV_PREFIXES)
    }
    python_path = startup_env.pop("PYTHONPATH", RUNTIME_DIR)
    if allows_packages and python_path.removeprefix(f"{RUNTIME_DIR}:") == PACKAGES_MOUNT_POINT:
        path = startup_env.get("PATH", "").removeprefix(f"{PACKAGES_MOUNT_POINT}/.python/bin:")
        return startup_env | {"PATH": path} == server_env
    return python_path == RUNTIME_DIR and startup_env == server_env


@functools.lru_cache
def encode_rlimits(limits: Limits, *, has_cgroup: bool, own_processes: int) -> tuple[bytes, ...]:
    """Return ``number soft hard`` for each rlimit, with -1 for none. They apply to each process.

    ``own_processes`` is the number of Accord's processes in the sandbox.
    """
    cpu_seconds = math.ceil(limits.cpu * _CPU_BACKSTOP_FACTOR) + 1
    stack_bytes = min(limits.memory, MAX_STACK_BYTES)
    # The kernel caps a uid's in-flight descriptors (SCM_RIGHTS) at the sender's RLIMIT_NOFILE. Ours
    # must be higher than the program's, or the program could stop us from sending any.
    open_files = min(limits.open_files, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2)
    # The extra byte tells a truncated file from one that has exactly the allowed size.
    file_bytes = limits.file + 1 if limits.file else 0

    rlimits = {
        **{number: (limit, limit) for number, limit in _PER_USER_RLIMITS.items()},
        resource.RLIMIT_CPU: (cpu_seconds, cpu_seconds + 1),
        resource.RLIMIT_FSIZE: (file_bytes, file_bytes),
        resource.RLIMIT_NOFILE: (open_files, open_files),
        # Contest programs raise the soft limit. That is safe: the stack counts as memory.
        resource.RLIMIT_STACK: (stack_bytes, resource.getrlimit(resource.RLIMIT_STACK)[1]),
        resource.RLIMIT_CORE: (0, 0),
    }
    if not has_cgroup:  # a cgroup does this better: RLIMIT_NPROC also counts other containers
        processes = limits.processes + own_processes
        rlimits[resource.RLIMIT_NPROC] = (processes, processes)
    return tuple(
        b"%d %d %d" % (number, soft, -1 if hard == resource.RLIM_INFINITY else hard)
        for number, (soft, hard) in rlimits.items()
    )
