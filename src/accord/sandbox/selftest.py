"""Attack a box of this machine before it runs programs of users.

Each attack must fail inside, and succeed outside with the same uid; else it proves nothing, and is "not
run".
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import signal
import socket
import tempfile
import threading
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import msgspec

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import Box, Command
from accord.sandbox.guest.attacks import ATTACKS, KILLING, ROOTS, Bait
from accord.sandbox.launch.bwrap import Child, Spawner
from accord.sandbox.launch.code_bundle import read_source

_TIMEOUT = 10.0
"""Seconds for the whole of one side; it takes a twentieth of one."""
_PROCESSES = 8
_LIMITS = Limits(wall=_TIMEOUT, cpu=5.0, memory=128 * MIB, processes=_PROCESSES, disk=MIB)
_NOBODY = (1 << 22) - 1
"""The highest pid that a kernel may give, which it hardly ever has."""
_SHM = "/dev/shm"  # noqa: S108 - of the host, where it may be the only place that all may enter


class NoHold(SandboxError):
    """An attack succeeded in the box."""


class SelfTest:
    """Runs the attacks. ``init`` is the pid of the box's init as programs in it see it."""

    def __init__(self, spawner: Spawner, interpreter: str, uid: int, init: int = 1) -> None:
        self.init = init
        self._spawner = spawner
        self._interpreter = interpreter
        self.uid = uid
        self._source = read_source("accord.sandbox.guest.attacks")

    def run(self, box: Box) -> dict[str, str]:
        """Return what became of each attack. Raises SandboxError where one succeeded."""
        with contextlib.ExitStack() as stack:
            bait = stack.enter_context(_bait(self.uid))
            spared, other = (stack.enter_context(self.victim()) for _ in range(2))
            # without a victim the controls fail, and so these attacks prove nothing
            theirs, ours = (child.pid if child else _NOBODY for child in (spared, other))
            inside = self._inside(box, bait._replace(victim=theirs, init=self.init, link="link"))
            if spared is not None and _wait(spared.pidfd, 0):
                inside[KILLING] = ""
            outside = self._outside(bait._replace(victim=ours, init=ours))
        return _judged(inside, outside)

    def _inside(self, box: Box, bait: Bait) -> dict[str, str]:
        box.write("attacks.py", [self._source.encode()])
        argv = (self._interpreter, "-I", "-S", "attacks.py", *_orders(ATTACKS, bait))
        said: list[bytes] = []
        command = Command(argv=argv, env={}, limits=_LIMITS)
        ran = box.run(command, said.append, said.append, threading.Event())
        if ran.exit_code != 0:
            text = b"".join(said).decode("utf-8", "replace").strip()[-300:]
            raise SandboxError(
                f"The test of the box did not run (limit {ran.limit}, exit code "
                f"{ran.exit_code}, signal {ran.signal}): {text}"
            )
        found = _parsed(b"".join(said))
        if set(found) != set(ATTACKS):
            raise SandboxError("The test of the box gave an unreadable answer.")
        return found

    def _outside(self, bait: Bait) -> dict[str, str]:
        """Run the controls outside, as the slot's uid; as root those that need it."""
        usual = [name for name in ATTACKS if name not in ROOTS]
        return self._control(os.geteuid(), ROOTS, bait) | self._control(self.uid, usual, bait)

    def _control(self, uid: int, names: Iterable[str], bait: Bait) -> dict[str, str]:
        reading, writing = os.pipe()
        argv = [self._interpreter, "-I", "-S", "-c", self._source, *_orders(names, bait)]
        try:
            os.close(self._spawner.spawn(uid, uid, argv, [writing]).pidfd)
        finally:
            os.close(writing)
        try:
            return _parsed(_all_of(reading))
        finally:
            os.close(reading)

    @contextlib.contextmanager
    def victim(self) -> Iterator[Child | None]:
        """Yield a process of the slot's uid outside of the box; None where there can be none."""
        reading, writing = os.pipe()
        argv = [self._interpreter, "-I", "-S", "-c", VICTIM]
        try:
            child = self._spawner.spawn(self.uid, self.uid, argv, [writing])
        finally:
            os.close(writing)
        try:
            up = _wait(reading) and os.read(reading, 1) == b"!"
            yield child if up else None
        finally:
            os.close(reading)
            _end(child.pidfd)


VICTIM = (
    "import os, select; os.write(2, b'!'); gone = select.poll(); gone.register(2, 0); gone.poll()"
)
"""Waits until nobody reads what it says: it must not outlive a killed executor."""


def _end(pidfd: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(pidfd, signal.SIGKILL)
    _wait(pidfd)
    os.close(pidfd)


def _orders(names: Iterable[str], bait: Bait) -> tuple[str, str]:
    return json.dumps([*names]), json.dumps(bait._asdict())


@contextlib.contextmanager
def _bait(uid: int) -> Iterator[Bait]:
    """Yield the targets for boxes of that uid, but for the processes."""
    with _secret(uid) as (secret, own), contextlib.ExitStack() as stack:
        folder = Path(own).parent
        tcp = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        udp = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        udp.bind(("127.0.0.1", 0))
        abstract = stack.enter_context(socket.socket(socket.AF_UNIX))
        abstract.bind("")  # the kernel picks an abstract name
        abstract.listen()
        local = stack.enter_context(socket.socket(socket.AF_UNIX))
        letters = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        with contextlib.suppress(OSError):  # where there is no such place, its control says so
            for name, sock in (("socket", local), ("letters", letters)):
                sock.bind(str(folder / name))
                (folder / name).chmod(0o666)
            local.listen()
        yield Bait(
            secret=secret,
            own=own,
            folder=str(folder),
            link=f"{own}-link",
            tcp=tcp.getsockname()[1],
            udp=udp.getsockname()[1],
            socket=str(folder / "socket"),
            abstract=abstract.getsockname()[1:].decode(),
            letters=str(folder / "letters"),
            victim=_NOBODY,
            init=_NOBODY,
        )


def _judged(inside: Mapping[str, str], outside: Mapping[str, str]) -> dict[str, str]:
    escaped = [name for name in ATTACKS if inside.get(name) == ""]
    if escaped:
        raise NoHold(
            f"Boxes are not safe on this machine. These attacks succeeded: {', '.join(escaped)}. "
            "The executor runs no programs."
        )
    return {
        name: "held" if outside.get(name) == "" else _not_run(name, outside) for name in ATTACKS
    }


def _not_run(name: str, outside: Mapping[str, str]) -> str:
    return f"not run: it fails outside the box too ({outside.get(name, 'no answer')})"


@contextlib.contextmanager
def _secret(uid: int) -> Iterator[tuple[str, str]]:
    """Yield a file of the host that any uid may read, and one that belongs to that uid."""
    for place in (tempfile.gettempdir(), "/var/tmp", _SHM):  # noqa: S108 - made by mkdtemp
        try:
            folder = Path(tempfile.mkdtemp(prefix="accord-selftest-", dir=place))
        except OSError:
            continue
        try:
            folder.chmod(0o711)
            secret, own = folder / "secret", folder / "theirs" / "own"
            secret.write_text("secret")
            secret.chmod(0o644)
            own.parent.mkdir()
            own.write_text("own")
            for path in (own, own.parent):
                os.chown(path, uid, -1)
            yield str(secret), str(own)
        finally:
            shutil.rmtree(folder)
        return
    yield "/etc/hostname", "/nonexistent"


def _parsed(said: bytes) -> dict[str, str]:
    """Return what the attacks wrote; nothing where it is nonsense."""
    try:
        return msgspec.json.decode(said, type=dict[str, str])
    except msgspec.DecodeError:
        return {}


def _wait(fd: int, timeout: float = _TIMEOUT) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(timeout * 1000))


def _all_of(fd: int) -> bytes:
    parts = []
    while _wait(fd):
        part = os.read(fd, 65536)
        if not part:
            break
        parts.append(part)
    return b"".join(parts)
