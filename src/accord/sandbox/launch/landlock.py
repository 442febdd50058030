"""Start boxes where no namespace can be had: a folder, Landlock, the filter and a uid."""

from __future__ import annotations

import ctypes
import os
import platform
import shutil
import socket
import stat
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount
from accord.sandbox.accounting.disk import CountedDisk
from accord.sandbox.guest.seccomp_supervisor import SUPERVISED_CALLS
from accord.sandbox.launch import code_bundle, seccomp
from accord.sandbox.launch.bwrap import (
    Spawner,
    StartedBox,
    find_interpreter,
    greeted,
    machine,
    open_to_all,
)
from accord.sandbox.launch.mounts import PYTHON, TOP, check, looked_up

_CREATE_RULESET, _ASK_VERSION = 444, 1
OLDEST_LANDLOCK = 6
"""The first that keeps signals within a domain: Linux 6.12."""
_PREFIX = "accord-box-"
_OWN = ("/box/", "/tmp/")  # noqa: S108 - names within a box
_SHARED = stat.S_ISVTX | stat.S_IWOTH
_DEVICES = ("null", "zero", "full", "random", "urandom")
_PROC = ("cpuinfo", "meminfo", "stat", "uptime", "loadavg", "version", "filesystems", "sys")
_PASSWD = ("/etc/passwd", "/etc/group", "/etc/nsswitch.conf", "/etc/hosts")
"""Files that every user of the machine may read, and libraries look up."""


def landlock_version() -> int:
    libc = ctypes.CDLL(None, use_errno=True)
    return max(0, int(libc.syscall(_CREATE_RULESET, None, ctypes.c_size_t(0), _ASK_VERSION)))


class LandlockLauncher:
    """See box_kinds.BoxLauncher. Raises SandboxError where the kernel cannot do it."""

    def __init__(
        self, spawner: Spawner, scratch: str, *, uncounted_memory: bool, bare: bool = False
    ) -> None:
        found = landlock_version()
        if not bare and found < OLDEST_LANDLOCK:
            raise SandboxError(
                f"This kernel has {f'version {found} of Landlock' if found else 'no Landlock'}; boxes "
                f"without namespaces need version {OLDEST_LANDLOCK}, which is in Linux 6.12."
            )
        if not bare:
            machine()
        self._spawner = spawner
        self._bare = bare
        self._scratch = _scratch(scratch)
        self._in_memory = _is_tmpfs(self._scratch, Path("/proc/self/mountinfo").read_text())
        self._uncounted_memory = uncounted_memory
        self.interpreter, shown = find_interpreter()
        self._shown = [mount.source for mount in shown]
        self._code = code_bundle.compiled(self.interpreter, "accord.sandbox.guest.landlock_init")
        there = str(PYTHON)
        reached = os.geteuid() != 0 or open_to_all(there)
        self.recorder = there if reached and not there.startswith(_OWN) else ""
        """Programs see the machine's own files: these only where any user may read them."""
        if self.recorder:
            self._shown.append(self.recorder)

    def start(
        self,
        uid: int,
        disk: int,
        mounts: Sequence[Mount],
        *,
        network: bool = False,
        preloads: str = "",  # noqa: ARG002 - its init starts no programs by forks
    ) -> StartedBox:
        """Start a box. ``disk`` is watched, not enforced. Raises SandboxError."""
        top = self._folder(uid)
        ours, theirs = socket.socketpair()
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        err_in, err_out = os.pipe()
        mine = [err_out, code_bundle.reopened(self._code)]
        argv = [*code_bundle.loader_command(self.interpreter), "@2", "@1", top]
        try:
            passed = [err_out, theirs.fileno(), mine[1]]
            if self._bare:
                argv += ["", ""]
            else:
                known = machine()
                counted = self._uncounted_memory
                filters = [
                    seccomp.program(
                        known, uncounted_memory=counted, namespaces=False, network=network
                    ),
                    seccomp.telling(known, SUPERVISED_CALLS[platform.machine()]),
                ]
                mine += map(code_bundle.file_of, filters)
                passed += mine[-2:]
                argv += ["@3", "@4", *_rules(self._shown, mounts, network=network)]
            child = self._spawner.spawn(uid, uid, argv, passed)
        except BaseException:
            ours.close()
            os.close(err_in)
            Path(top).rmdir()
            raise
        finally:
            theirs.close()
            for fd in mine:
                os.close(fd)
        try:
            return greeted(
                ours,
                child,
                err_in,
                uid,
                lambda init: CountedDisk(init, disk, in_memory=self._in_memory),
            )
        except SandboxError:
            shutil.rmtree(top, ignore_errors=True)  # in which no program has been
            raise

    def _folder(self, uid: int) -> str:
        try:
            top = tempfile.mkdtemp(prefix=_PREFIX, dir=self._scratch)
            if uid != os.geteuid():
                os.chown(top, uid, uid)
        except OSError as error:
            raise SandboxError(
                f"Cannot create a folder for a box in {self._scratch}: {error.strerror}. Change "
                "sandbox.scratch."
            ) from error
        return top

    def close(self) -> None:
        """Release its files; may be called twice."""
        if self._code >= 0:
            os.close(self._code)
            self._code = -1


def _scratch(setting: str) -> str:
    """Return where boxes have their folders: as set, else where temporary files go."""
    places = [setting] if setting else [tempfile.gettempdir(), "/var/tmp", "/dev/shm"]  # noqa: S108
    for place in map(os.path.realpath, places):
        if os.access(place, os.W_OK) and (os.geteuid() != 0 or _for_all(place)):
            return place
    raise SandboxError(
        f"Boxes cannot use {' or '.join(places)}, because not every user can create folders there. "
        "Change sandbox.scratch, or its mode: chmod 1777."
    )


def _for_all(place: str) -> bool:
    return open_to_all(place) and Path(place).stat().st_mode & _SHARED == _SHARED


def _is_tmpfs(path: str, mounts: str) -> bool:
    about = Path(path).stat().st_dev
    device = f"{os.major(about)}:{os.minor(about)}"
    lines = (line.split(" - ") for line in mounts.splitlines())
    return any(left.split()[2] == device and right.startswith("tmpfs ") for left, right in lines)


def _rules(shown: Sequence[str], mounts: Sequence[Mount], *, network: bool) -> Iterator[str]:
    """Yield what programs may reach of the machine. Raises SandboxError for what cannot be shown."""
    for name in ("usr", *TOP):
        if Path("/", name).is_dir():
            yield f"read:/{name}"
    for path in (*looked_up(), *_PASSWD, *shown):
        if Path(path).exists():
            yield f"read:{path}"
    if network:
        yield "network"
        if Path("/etc/resolv.conf").exists():
            yield "read:/etc/resolv.conf"
    yield from (f"device:/dev/{name}" for name in _DEVICES)
    yield from (f"look:/proc/{name}" for name in _PROC)
    for mount in mounts:
        check(mount)
        if mount.target not in ("", mount.source):
            raise SandboxError(
                f"Boxes on this machine cannot show the mount {mount.source!r} at another path than its own. "
                "Leave its target empty."
            )
        if os.geteuid() == 0 and not open_to_all(os.path.realpath(mount.source)):
            raise SandboxError(
                f"Programs in boxes cannot read the mount {mount.source!r}, because only its owner can "
                "open the folders above it. Move it, or change their mode with chmod."
            )
        yield f"{'write' if mount.writable else 'read'}:{mount.source}"
