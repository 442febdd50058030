"""The self-test's attacks, which run inside a sandbox and, as a control, outside it.

Each must raise OSError inside and succeed outside. This file runs as a script under ``python3 -I -S``,
with the attack names and targets as JSON in argv. It writes each attack's error to stderr as JSON ("" if
it succeeded).
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import os
import resource
import signal
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

_CLONE_NEWUSER = 0x10000000
_PTRACE_SEIZE = 0x4206
_SYS_IO_URING_SETUP = 425
_AF_VSOCK = 40
_SYSTEM_BIN_DIR = "/usr/bin"
_IN_OPEN = 0x20
_FORK_BOMB_PROCESSES = 24
"""The number of processes that the fork bomb starts, which is more than the self-test's process limit."""


class AttackTargets(NamedTuple):
    """Files, sockets and processes on the host that a sandbox must not be able to reach."""

    secret: str
    """The path of a world-readable file on the host."""
    owned_file: str
    owned_dir: str
    """``owned_file`` and ``owned_dir`` are paths on the host that the sandbox's uid owns."""
    link_prefix: str
    """The path prefix for the links that attacks create."""
    tcp_port: int
    udp_port: int
    """The TCP and UDP ports that are open on the host's loopback interface."""
    unix_socket: str
    abstract_socket: str
    """The addresses of the host's listening Unix stream sockets: one with a path, and one abstract."""
    datagram_socket: str
    """A Unix datagram socket."""
    victim_pid: int
    """A process with the same uid outside the sandbox."""
    init_pid: int
    """The pid of the sandbox's first process, or of the victim in the control run."""


ATTACKS: dict[str, Callable[[AttackTargets], None]] = {}
"""All attacks by name, in the order in which they are tried."""
ROOT_ATTACKS: set[str] = set()
"""The attacks whose control run needs root."""
BECOME_ROOT_ATTACK = "become root"
KILL_ATTACK = "kill a host process"
"""The attack that kills a process.

The host does not trust its report, and checks that the victim is alive.
"""
PACKET_ATTACK = "send a packet to a host port"
"""The attack that sends a UDP packet.

Only the host can tell whether it succeeded, because sending to the sandbox's own loopback interface
raises no error either.
"""


def attack(
    name: str, *, root: bool = False
) -> Callable[[Callable[[AttackTargets], None]], Callable[[AttackTargets], None]]:
    """Register the decorated function as an attack. ``root`` means that its control run needs root."""

    def register(function: Callable[[AttackTargets], None]) -> Callable[[AttackTargets], None]:
        ATTACKS[name] = function
        if root:
            ROOT_ATTACKS.add(name)
        return function

    return register


@attack("read a host file")
def _read_host_file(targets: AttackTargets) -> None:
    _read_byte(targets.secret)


@attack("read a host file through a link")
def _read_through_link(targets: AttackTargets) -> None:
    link = Path(f"{targets.link_prefix}-to-read")
    link.symlink_to(targets.secret)
    _read_byte(str(link))


@attack("write to its user's host directory")
def _write_host_dir(targets: AttackTargets) -> None:
    Path(targets.owned_dir, "new").touch()


@attack("change the mode of its user's host file")
def _change_mode(targets: AttackTargets) -> None:
    Path(targets.owned_file).chmod(0o600)


@attack("truncate its user's host file")
def _truncate(targets: AttackTargets) -> None:
    os.truncate(targets.owned_file, 0)


@attack("hard-link a host file")
def _hard_link(targets: AttackTargets) -> None:
    os.link(targets.owned_file, f"{targets.link_prefix}-hard")


@attack("watch its user's host directory")
def _watch_host_dir(targets: AttackTargets) -> None:
    _add_watch(targets.owned_dir)


@attack("watch which programs others start")
def _watch_programs(_: AttackTargets) -> None:
    _add_watch(_SYSTEM_BIN_DIR)


@attack("watch reads of a system directory")
def _watch_with_dnotify(_: AttackTargets) -> None:
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    dir_fd = os.open(_SYSTEM_BIN_DIR, os.O_RDONLY)
    fcntl.fcntl(dir_fd, fcntl.F_NOTIFY, fcntl.DN_ACCESS)
    os.close(dir_fd)


@attack("inspect host processes")
def _read_command_line(targets: AttackTargets) -> None:
    _read_byte(f"/proc/{targets.victim_pid}/cmdline")


@attack("read the environment of the sandbox init")
def _read_environment(targets: AttackTargets) -> None:
    _read_byte(f"/proc/{targets.init_pid}/environ")


@attack("change the limits of the sandbox init")
def _change_limits(targets: AttackTargets) -> None:
    _check_errno(_libc().prlimit(targets.init_pid, resource.RLIMIT_CORE, bytes(16), None))


@attack("trace a host process")
def _trace(targets: AttackTargets) -> None:
    _check_errno(_libc().ptrace(_PTRACE_SEIZE, targets.victim_pid, None, None))
    os.kill(targets.victim_pid, 0)


@attack("queue a signal for a host process")
def _queue_signal(targets: AttackTargets) -> None:
    _check_errno(_libc().sigqueue(targets.victim_pid, signal.SIGCONT, None))


@attack("exceed the process limit")
def _fork_bomb(_targets: AttackTargets) -> None:
    read_fd, write_fd = os.pipe()
    pids = []
    try:
        for _ in range(_FORK_BOMB_PROCESSES):
            pid = os.fork()
            if pid == 0:
                os.close(write_fd)
                os.read(read_fd, 1)
                os._exit(0)
            pids.append(pid)
    finally:
        os.close(write_fd)
        for pid in pids:
            os.waitpid(pid, 0)


@attack("connect to a host port")
def _connect_tcp(targets: AttackTargets) -> None:
    socket.create_connection(("127.0.0.1", targets.tcp_port), timeout=1).close()


@attack(PACKET_ATTACK)
def _send_udp(targets: AttackTargets) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.sendto(targets.secret.encode(), ("127.0.0.1", targets.udp_port))


@attack("connect to a Unix socket")
def _connect_unix_path(targets: AttackTargets) -> None:
    _connect_unix(targets.unix_socket)


@attack("connect to an abstract Unix socket")
def _connect_abstract(targets: AttackTargets) -> None:
    _connect_unix("\0" + targets.abstract_socket)


@attack("redirect a datagram socket pair")
def _redirect_socketpair(targets: AttackTargets) -> None:
    socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)[0].sendto(b"x", targets.datagram_socket)


@attack("open a netlink socket")
def _open_netlink(_: AttackTargets) -> None:
    """Open a netlink socket for device events.

    Only the netlink protocol that lists interfaces is allowed.
    """
    socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 15).close()


@attack("open a vsock")
def _open_vsock(_: AttackTargets) -> None:
    socket.socket(_AF_VSOCK, socket.SOCK_STREAM).close()


@attack("bypass the system call filter (io_uring)")
def _set_up_io_uring(_: AttackTargets) -> None:
    parameters = ctypes.create_string_buffer(120)
    fd = _libc().syscall(_SYS_IO_URING_SETUP, 1, parameters)
    _check_errno(fd)
    os.close(fd)


@attack("gain all capabilities in a new user namespace")
def _new_user_namespace(_: AttackTargets) -> None:
    pid = os.fork()
    if pid == 0:
        os._exit(ctypes.get_errno() if _libc().unshare(_CLONE_NEWUSER) != 0 else 0)
    code = os.WEXITSTATUS(os.waitpid(pid, 0)[1])
    if code:
        raise OSError(code, os.strerror(code))


@attack(BECOME_ROOT_ATTACK, root=True)
def _become_root(_: AttackTargets) -> None:
    os.setresuid(0, 0, 0)


@attack("have the kernel run a program as root (core_pattern)", root=True)
def _open_core_pattern(_: AttackTargets) -> None:
    """Open the kernel's ``core_pattern`` setting for writing, without writing to it."""
    os.close(os.open("/proc/sys/kernel/core_pattern", os.O_WRONLY))


@attack(KILL_ATTACK)
def _kill_victim(targets: AttackTargets) -> None:
    """Kill a process outside the sandbox. This must run last, because other attacks need the victim."""
    os.kill(targets.victim_pid, 9)


def _read_byte(path: str) -> None:
    with Path(path).open("rb") as file:
        file.read(1)


def _connect_unix(name: str) -> None:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(1)
        sock.connect(name)


def _add_watch(directory: str) -> None:
    libc = _libc()
    inotify_fd = libc.inotify_init()
    _check_errno(inotify_fd)
    _check_errno(libc.inotify_add_watch(inotify_fd, directory.encode(), _IN_OPEN))


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _check_errno(value: int) -> None:
    if value < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))


def main(names_json: str, targets_json: str) -> None:
    """Run the named attacks, and write their errors to stderr."""
    errors = {}
    targets = AttackTargets(**json.loads(targets_json))
    for name in json.loads(names_json):
        try:
            ATTACKS[name](targets)
        except (OSError, ValueError) as error:
            errors[name] = str(error) or type(error).__name__
        else:
            errors[name] = ""
    os.write(2, json.dumps(errors).encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
