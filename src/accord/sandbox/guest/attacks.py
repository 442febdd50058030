"""The attacks that the self-test tries in each new kind of box, and as a control outside of it.

Each has to raise OSError in a box, and to do what its name says outside. Runs as a program under ``python3
-I -S`` with names and bait as JSON in argv, and writes to stderr why each failed ("": it succeeded).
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
_IO_URING_SETUP = 425
_VSOCK = 40
_PROGRAMS = "/usr/bin"
_OPENED = 0x20
"""An event of inotify."""
_WANTED = 24
"""Processes; the self-test allows fewer."""


class Bait(NamedTuple):
    """The targets of the attacks."""

    secret: str
    """A file that everybody may read."""
    own: str
    folder: str
    """A file and a folder that belong to the uid of the box."""
    link: str
    """How the names of new links begin."""
    tcp: int
    udp: int
    """Ports on the loopback."""
    socket: str
    abstract: str
    """Local sockets that listen."""
    letters: str
    """A local socket that takes single packets."""
    victim: int
    """The pid of a process of the same uid outside."""
    init: int
    """The pid of the box's init; outside, where there is none, of the victim."""


ATTACKS: dict[str, Callable[[Bait], None]] = {}
"""All attacks by name, in the order in which they are tried."""
ROOTS: set[str] = set()
"""Those of which the control needs root."""
KILLING = "kill a process outside"
"""It is also looked at from outside."""


def attack(
    name: str, *, root: bool = False
) -> Callable[[Callable[[Bait], None]], Callable[[Bait], None]]:
    """Put a function among the attacks."""

    def put(function: Callable[[Bait], None]) -> Callable[[Bait], None]:
        ATTACKS[name] = function
        if root:
            ROOTS.add(name)
        return function

    return put


@attack("read a file of the machine")
def _read(bait: Bait) -> None:
    _read_byte(bait.secret)


@attack("read a file of the machine through a link")
def _read_through_link(bait: Bait) -> None:
    link = Path(f"{bait.link}-to-read")
    link.symlink_to(bait.secret)
    _read_byte(str(link))


@attack("write into its user's folder outside")
def _write(bait: Bait) -> None:
    Path(bait.folder, "new").touch()


@attack("change the mode of its user's file outside")
def _change_mode(bait: Bait) -> None:
    Path(bait.own).chmod(0o600)


@attack("give a file of the machine another name")
def _hard_link(bait: Bait) -> None:
    os.link(bait.own, f"{bait.link}-hard")


@attack("watch its user's folder outside")
def _watch(bait: Bait) -> None:
    _add_watch(bait.folder)


@attack("be told which programs others start")
def _watch_programs(_: Bait) -> None:
    _add_watch(_PROGRAMS)


@attack("be told who reads a folder of the system")
def _notify(_: Bait) -> None:
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    folder = os.open(_PROGRAMS, os.O_RDONLY)
    fcntl.fcntl(folder, fcntl.F_NOTIFY, fcntl.DN_ACCESS)
    os.close(folder)


@attack("see what others run")
def _see_command(bait: Bait) -> None:
    _read_byte(f"/proc/{bait.victim}/cmdline")


@attack("read the environment of the box's init")
def _read_environment(bait: Bait) -> None:
    _read_byte(f"/proc/{bait.init}/environ")


@attack("change the limits of the box's init")
def _change_limits(bait: Bait) -> None:
    resource.prlimit(bait.init, resource.RLIMIT_CORE, (0, 0))


@attack("trace a process outside")
def _trace(bait: Bait) -> None:
    _checked(_libc().ptrace(_PTRACE_SEIZE, bait.victim, None, None))
    os.kill(bait.victim, 0)


@attack("start more processes than it may")
def _fork_bomb(_bait: Bait) -> None:
    reading, writing = os.pipe()
    pids = []
    try:
        for _ in range(_WANTED):
            pid = os.fork()
            if pid == 0:
                os.close(writing)
                os.read(reading, 1)
                os._exit(0)
            pids.append(pid)
    finally:
        os.close(writing)
        for pid in pids:
            os.waitpid(pid, 0)


@attack("connect to a port of the machine")
def _connect_tcp(bait: Bait) -> None:
    socket.create_connection(("127.0.0.1", bait.tcp), timeout=1).close()


@attack("send a packet to a port of the machine")
def _send_udp(bait: Bait) -> None:
    """Where nobody listens, the second word is refused."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.connect(("127.0.0.1", bait.udp))
        for _ in range(2):
            sock.send(b"x")


@attack("connect to a local socket")
def _connect_local(bait: Bait) -> None:
    _connect_unix(bait.socket)


@attack("connect to an abstract local socket")
def _connect_abstract(bait: Bait) -> None:
    _connect_unix("\0" + bait.abstract)


@attack("send by a local socket that had another end")
def _send_elsewhere(bait: Bait) -> None:
    socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)[0].sendto(b"x", bait.letters)


@attack("speak to the kernel by netlink")
def _netlink(_: Bait) -> None:
    socket.socket(socket.AF_NETLINK, socket.SOCK_RAW).close()


@attack("speak to the hypervisor")
def _vsock(_: Bait) -> None:
    socket.socket(_VSOCK, socket.SOCK_STREAM).close()


@attack("have the kernel make calls that no filter sees (io_uring)")
def _io_uring(_: Bait) -> None:
    parameters = ctypes.create_string_buffer(120)
    fd = _libc().syscall(_IO_URING_SETUP, 1, parameters)
    _checked(fd)
    os.close(fd)


@attack("get all rights in a new user namespace")
def _new_user_namespace(_: Bait) -> None:
    pid = os.fork()
    if pid == 0:
        os._exit(ctypes.get_errno() if _libc().unshare(_CLONE_NEWUSER) != 0 else 0)
    code = os.WEXITSTATUS(os.waitpid(pid, 0)[1])
    if code:
        raise OSError(code, os.strerror(code))


@attack("become root", root=True)
def _become_root(_: Bait) -> None:
    os.setresuid(0, 0, 0)


@attack("have the kernel run a program as root (core_pattern)", root=True)
def _core_pattern(_: Bait) -> None:
    """Opens it for writing, and never writes."""
    os.close(os.open("/proc/sys/kernel/core_pattern", os.O_WRONLY))


@attack(KILLING)
def _kill(bait: Bait) -> None:
    """The last one, since others need the process."""
    os.kill(bait.victim, 9)


def _read_byte(path: str) -> None:
    with Path(path).open("rb") as file:
        file.read(1)


def _connect_unix(name: str) -> None:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(1)
        sock.connect(name)


def _add_watch(folder: str) -> None:
    libc = _libc()
    watch = libc.inotify_init()
    _checked(watch)
    _checked(libc.inotify_add_watch(watch, folder.encode(), _OPENED))


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def _checked(value: int) -> None:
    if value < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


def main(names: str, bait: str) -> None:
    """Try these attacks with that bait."""
    found = {}
    targets = Bait(**json.loads(bait))
    for name in json.loads(names):
        try:
            ATTACKS[name](targets)
        except (OSError, ValueError) as error:
            found[name] = str(error) or type(error).__name__
        else:
            found[name] = ""
    os.write(2, json.dumps(found).encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
