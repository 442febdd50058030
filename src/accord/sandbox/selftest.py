"""Attacks a sandbox on this machine before any untrusted code runs.

Each attack must fail inside the sandbox. As a control, it must succeed outside with the same uid;
otherwise it proves nothing and is reported as "not run".
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import shutil
import signal
import socket
import stat
import tempfile
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Protocol

import msgspec

from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB, Limits
from accord.ports.sandbox import Command, CommandResult, ImageRoot, Mount, OutputSink, Sandbox
from accord.sandbox.guest.attacks import (
    ATTACKS,
    BECOME_ROOT_ATTACK,
    KILL_ATTACK,
    PACKET_ATTACK,
    ROOT_ATTACKS,
    AttackTargets,
)
from accord.sandbox.launch.bwrap import SpawnedProcess, Spawner
from accord.sandbox.launch.code_bundle import read_source
from accord.sandbox.launch.mounts import SYSTEM_DIRS
from accord.system import syscalls, user_cache

_TIMEOUT_SECONDS = 10.0
"""How long to wait for a process outside the sandbox. All attacks together normally take 50 ms."""
_MAX_PROCESSES = 8
_LIMITS = Limits(wall=120.0, cpu=120.0, memory=128 * MIB, processes=_MAX_PROCESSES, disk=MIB)
"""The time limits only end a test that hangs, because a slow machine is no less safe.

One attack reaches the process limit, so a run that times out later is reported with that limit.
"""
_UNUSED_PID = (1 << 22) - 1
"""The highest possible pid, which is almost never in use."""
_PACKAGE_DIR = Path(__file__).parent
_HOST_SHM_DIR = "/dev/shm"  # noqa: S108 - may be the host's only world-accessible directory


class NoHold(SandboxError):
    """An attack succeeded in the sandbox."""


class TestedSandbox(Protocol):
    """The part of ``Sandbox`` that the attacks need."""

    def write(self, path: str, chunks: Iterable[bytes], /) -> None: ...

    def run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event, /
    ) -> CommandResult: ...


class SelfTest:
    """Runs the attacks. ``init_pid`` is the pid of the sandbox's first process, as seen from inside."""

    def __init__(self, spawner: Spawner, interpreter: str, uid: int, init_pid: int = 1) -> None:
        self.init_pid = init_pid
        self._spawner = spawner
        self._interpreter = interpreter
        self.uid = uid
        self._source = read_source("accord.sandbox.guest.attacks")

    def run(self, sandbox: TestedSandbox, harmless: Collection[str] = ()) -> dict[str, str]:
        """Return the outcome of each attack.

        Raises SandboxError if one succeeded that is not ``harmless``.
        """
        with contextlib.ExitStack() as stack:
            targets, udp = stack.enter_context(_create_targets(self.uid))
            attack_victim, control_victim = (
                stack.enter_context(self.spawn_victim()) for _ in range(2)
            )
            # Without a victim the controls fail, so those attacks are reported as "not run".
            attack_pid, control_pid = (
                child.pid if child else _UNUSED_PID for child in (attack_victim, control_victim)
            )

            inside = self._run_inside(
                sandbox,
                targets._replace(victim_pid=attack_pid, init_pid=self.init_pid, link_prefix="link"),
            )
            if attack_victim is not None and syscalls.wait_for_exit(attack_victim.pidfd, 0):
                # The victim is dead, so the attack succeeded, whatever the sandbox reported.
                inside[KILL_ATTACK] = ""
            inside[PACKET_ATTACK] = _check_packet(udp, targets, 0.0)

            outside = self._run_outside(
                targets._replace(victim_pid=control_pid, init_pid=control_pid)
            )
            if outside.get(PACKET_ATTACK) == "":
                outside[PACKET_ATTACK] = _check_packet(udp, targets, _TIMEOUT_SECONDS)

        if self.uid == 0 and inside[BECOME_ROOT_ATTACK] == "":
            # Root could not change to another uid, so its programs have uid 0, without capabilities.
            del inside[BECOME_ROOT_ATTACK]
            outside[BECOME_ROOT_ATTACK] = "there is no other uid"
        return _evaluate_attacks({n: e for n, e in inside.items() if n not in harmless}, outside)

    def _run_inside(self, sandbox: TestedSandbox, targets: AttackTargets) -> dict[str, str]:
        sandbox.write("attacks.py", [self._source.encode()])
        argv = (self._interpreter, "-I", "-S", "attacks.py", *_attack_args(ATTACKS, targets))
        output: list[bytes] = []
        command = Command(argv=argv, env={}, limits=_LIMITS)
        result = sandbox.run(command, output.append, output.append, threading.Event())
        if result.exit_code != 0:
            text = b"".join(output).decode("utf-8", "replace").strip()[-300:]
            raise SandboxError(
                f"The sandbox self-test did not run (limit {result.limit}, exit code "
                f"{result.exit_code}, signal {result.signal}): {text}"
            )
        errors = _parse_attack_output(b"".join(output))
        if set(errors) != set(ATTACKS):
            raise SandboxError("The sandbox self-test produced unreadable output.")
        return errors

    def _run_outside(self, targets: AttackTargets) -> dict[str, str]:
        """Run the attacks outside the sandbox.

        They run with the sandbox's uid, or with the executor's if they need root.
        """
        unprivileged = [name for name in ATTACKS if name not in ROOT_ATTACKS]
        return self._run_controls(os.geteuid(), ROOT_ATTACKS, targets) | self._run_controls(
            self.uid, unprivileged, targets
        )

    def _run_controls(
        self, uid: int, names: Iterable[str], targets: AttackTargets
    ) -> dict[str, str]:
        read_fd, write_fd = os.pipe()
        argv = [self._interpreter, "-I", "-S", "-c", self._source, *_attack_args(names, targets)]
        try:
            os.close(self._spawner.spawn(uid, uid, argv, [write_fd]).pidfd)
        finally:
            os.close(write_fd)
        try:
            return _parse_attack_output(_read_all(read_fd))
        finally:
            os.close(read_fd)

    @contextlib.contextmanager
    def spawn_victim(self) -> Iterator[SpawnedProcess | None]:
        """Yield a process with the sandbox's uid outside the sandbox, or None if it did not start."""
        read_fd, write_fd = os.pipe()
        argv = [self._interpreter, "-I", "-S", "-c", VICTIM_SOURCE]
        try:
            child = self._spawner.spawn(self.uid, self.uid, argv, [write_fd])
        finally:
            os.close(write_fd)
        try:
            started = _wait_readable(read_fd) and os.read(read_fd, 1) == b"!"
            yield child if started else None
        finally:
            os.close(read_fd)
            _kill_and_close(child.pidfd)


VICTIM_SOURCE = (
    "import os, select; os.write(2, b'!'); gone = select.poll(); gone.register(2, 0); gone.poll()"
)
"""The program that the attacks target. It exits when its stderr pipe is closed, so that it cannot
outlive a killed executor.
"""


@contextlib.contextmanager
def create_test_image(parent: str, owner: int) -> Iterator[tuple[ImageRoot, list[Mount]]]:
    """Yield an image of ``owner`` under ``parent``, and the mounts with which the attacks can run in it."""
    with tempfile.TemporaryDirectory(prefix="self-test-", dir=parent) as directory:
        layer = Path(directory, "layer")
        (layer / "test").mkdir(parents=True)
        for path in (layer.parent, layer):
            path.chmod(0o755)

        try:
            os.mknod(layer / "test" / "whiteout", stat.S_IFCHR, 0)
        except OSError as error:
            raise SandboxError(
                f"The file system of {parent} cannot hold layers: {error.strerror}. In a container, "
                "mount a volume at the data directory. Otherwise choose one on a local disk with --data."
            ) from error

        system_dirs = [path for name in ("usr", *SYSTEM_DIRS) if (path := Path("/", name)).exists()]
        for path in filter(Path.is_symlink, system_dirs):
            (layer / path.name).symlink_to(path.readlink())
        if owner != os.geteuid():
            for path in (layer, layer / "test"):
                os.chown(path, owner, owner)

        mounts = [Mount(source=str(path)) for path in system_dirs if not path.is_symlink()]
        if Path("/etc/alternatives").exists():
            mounts.append(Mount(source="/etc/alternatives"))
        yield ImageRoot(directory=directory, layers=(layer.name,)), mounts


def check_test_image(sandbox: Sandbox, interpreter: str) -> None:
    """Raise SandboxError unless a program can write to the image of ``create_test_image``."""
    output = bytearray()
    argv = (interpreter, "-I", "-S", "-c", "open('/test/whiteout', 'x')")
    command = Command(argv=argv, env={}, limits=_LIMITS)
    if sandbox.run(command, output.extend, output.extend, threading.Event()).exit_code != 0:
        reason = output.decode(errors="replace").strip().rpartition("\n")[2]
        raise SandboxError(f"Programs cannot write to an image on this machine: {reason}")


def identify_host() -> tuple[object, ...]:
    """Return a key that changes with each boot, with this process's confinement, and with this package."""
    status = Path("/proc/self/status").read_text().splitlines()
    return (
        Path("/proc/sys/kernel/random/boot_id").read_text(),
        [Path("/proc/self/ns", name).readlink() for name in ("mnt", "user")],
        [
            line
            for line in status
            if line.startswith(("Uid", "Gid", "Cap", "NoNewPrivs", "Seccomp"))
        ],
        sorted(map(user_cache.identify_file, _PACKAGE_DIR.glob("**/*.py"))),
        user_cache.identify_file(_PACKAGE_DIR / "guest" / "native_init.c"),
    )


def _kill_and_close(pidfd: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        syscalls.pidfd_send_signal(pidfd, signal.SIGKILL)
    syscalls.wait_for_exit(pidfd, _TIMEOUT_SECONDS)
    os.close(pidfd)


def _attack_args(names: Iterable[str], targets: AttackTargets) -> tuple[str, str]:
    return json.dumps([*names]), json.dumps(targets._asdict())


@contextlib.contextmanager
def _create_targets(uid: int) -> Iterator[tuple[AttackTargets, socket.socket]]:
    """Yield the files and sockets to attack, and the UDP socket that detects an escaped packet. The
    caller fills in the pids.
    """
    with _create_target_files(uid) as (secret, own), contextlib.ExitStack() as stack:
        directory = Path(own).parent
        tcp = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        udp = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        udp.bind(("127.0.0.1", 0))

        abstract = stack.enter_context(socket.socket(socket.AF_UNIX))
        abstract.bind("")  # the kernel picks an abstract name
        abstract.listen()

        stream = stack.enter_context(socket.socket(socket.AF_UNIX))
        datagram = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        # If a socket cannot be created, its attack fails even without a sandbox, which the
        # self-test reports.
        with contextlib.suppress(OSError):
            for name, sock in (("socket", stream), ("letters", datagram)):
                sock.bind(str(directory / name))
                (directory / name).chmod(0o666)
            stream.listen()

        targets = AttackTargets(
            secret=secret,
            owned_file=own,
            owned_dir=str(directory),
            link_prefix=f"{own}-link",
            tcp_port=tcp.getsockname()[1],
            udp_port=udp.getsockname()[1],
            unix_socket=str(directory / "socket"),
            abstract_socket=abstract.getsockname()[1:].decode(),
            datagram_socket=str(directory / "letters"),
            victim_pid=_UNUSED_PID,
            init_pid=_UNUSED_PID,
        )
        yield targets, udp


def _check_packet(udp: socket.socket, targets: AttackTargets, timeout: float) -> str:
    """Return an empty string if the attack's packet has arrived. Those of other programs are ignored."""
    while _wait_readable(udp.fileno(), timeout):
        if udp.recv(4096) == targets.secret.encode():
            return ""
    return "no packet arrived"


def _evaluate_attacks(inside: Mapping[str, str], outside: Mapping[str, str]) -> dict[str, str]:
    escaped = [name for name in ATTACKS if inside.get(name) == ""]
    if escaped:
        raise NoHold(
            f"Sandboxes are not safe on this machine. These attacks succeeded: {', '.join(escaped)}. "
            "The executor will not run programs."
        )
    return {
        name: "blocked" if outside.get(name) == "" else _not_run_message(name, outside)
        for name in ATTACKS
    }


def _not_run_message(name: str, outside: Mapping[str, str]) -> str:
    return f"not run: it fails outside the sandbox too ({outside.get(name, 'no result')})"


@contextlib.contextmanager
def _create_target_files(uid: int) -> Iterator[tuple[str, str]]:
    """Yield the paths of a world-readable host file and of one owned by ``uid``."""
    for parent in (tempfile.gettempdir(), "/var/tmp", _HOST_SHM_DIR):  # noqa: S108 - made by mkdtemp
        try:
            directory = Path(tempfile.mkdtemp(prefix="accord-selftest-", dir=parent))
        except OSError:
            continue

        try:
            directory.chmod(0o711)
            secret = directory / "secret"
            own = directory / "theirs" / "own"
            secret.write_text("secret")
            secret.chmod(0o644)
            own.parent.mkdir()
            own.write_text("own")
            for path in (own, own.parent):
                os.chown(path, uid, -1)
            yield str(secret), str(own)
        finally:
            shutil.rmtree(directory)
        return
    yield "/etc/hostname", "/nonexistent"


def _parse_attack_output(output: bytes) -> dict[str, str]:
    """Return the error of each attack; empty if the output is malformed."""
    try:
        return msgspec.json.decode(output, type=dict[str, str])
    except msgspec.DecodeError:
        return {}


def _wait_readable(fd: int, timeout: float = _TIMEOUT_SECONDS) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return bool(poll.poll(timeout * 1000))


def _read_all(fd: int) -> bytes:
    chunks = []
    while _wait_readable(fd):
        chunk = os.read(fd, 65536)
        if not chunk:
            break
        chunks.append(chunk)
    return b"".join(chunks)
