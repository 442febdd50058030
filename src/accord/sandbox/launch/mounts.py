"""The file system that a program sees in its box, as arguments of bubblewrap."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Sequence
from pathlib import Path, PurePosixPath

import msgspec

from accord.core.model.errors import SandboxError
from accord.ports.sandbox import Mount

WORK = "/box"
RECORDER = "/etc/accord/python"
"""The folder of the code that runs within programs: for exceptions of Python, output of Node.js and Ruby."""
STDIN = "/../dev/stdin"
"""The name of the file in memory that holds the input. PHP follows links by their text, so for /dev/stdin it
reads "/memfd:NAME (deleted)". With this name, that is a link which leads to the input."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PYTHON_ENV = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": WORK, "LANG": "C.UTF-8"}
"""The variables with which the first process starts where Python programs are forks of it."""
INSIDE_ID = 1000
"""The uid and gid that the program sees as its own; outside it is the slot's."""

TOP = ("bin", "sbin", "lib", "lib64", "lib32", "libx32")
_ETC = (
    "alternatives",
    "ld.so.cache",
    "localtime",
    "ssl/certs",
    "ssl/openssl.cnf",
    "pki",
    "ca-certificates",
    "mime.types",
    "fonts",
    "protocols",
    "services",
    "java*",  # without which no Java of a distribution starts
    "mono",
    "php/*/cli",
    "php/*/mods-available",
    "R",
)
"""Patterns of what programs look up in /etc; nothing that names the host's users, secrets or network."""


def files(uid: int = INSIDE_ID) -> dict[str, str]:
    return {
        "/etc/passwd": f"root:x:0:0::/:/bin/sh\nbox:x:{uid}:{uid}::{WORK}:/bin/bash\n",
        "/etc/group": f"root:x:0:\nbox:x:{uid}:\n",
        "/etc/hosts": "127.0.0.1 localhost box\n::1 localhost\n",
        "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    }


@functools.cache
def recorder() -> dict[str, str]:
    """Return the files of the folder ``RECORDER``, by path."""
    names = ("usercustomize.py", "accord_exception.py", "output.js", "output.rb")
    return {f"{RECORDER}/{name}": (PYTHON / name).read_text(encoding="utf-8") for name in names}


PYTHON = Path(__file__).parents[1] / "guest" / "runtime"
_FORBIDDEN = ("/proc", "/dev", WORK)


class Features(msgspec.Struct, frozen=True, kw_only=True):
    """The abilities of this bubblewrap on this kernel."""

    disable_userns: bool = True
    user_namespace: bool = True
    """True if a box has one of its own. Without one, bubblewrap must be root."""


_COMMON = ("--die-with-parent", "--new-session", "--as-pid-1", "--clearenv", "--hostname", "box")
_NAMESPACES = ("ipc", "pid", "net", "uts", "cgroup-try")
_RIGHTS = ("CHOWN", "SETUID", "SETGID", "SETPCAP")
"""Capabilities that the init needs as root, for its first milliseconds (see privileges.py)."""


def isolation(features: Features) -> list[str]:
    """Return the arguments that isolate the box."""
    if not features.user_namespace:
        return [
            *(f"--unshare-{kind}" for kind in _NAMESPACES),
            *_COMMON,
            *("--cap-drop", "ALL"),
            *(word for right in _RIGHTS for word in ("--cap-add", f"CAP_{right}")),
        ]
    return [
        "--unshare-all",
        "--unshare-user",
        *(["--disable-userns"] if features.disable_userns else []),
        *_COMMON,
        *("--cap-drop", "ALL"),
        *("--uid", str(INSIDE_ID), "--gid", str(INSIDE_ID)),
    ]


def guarded() -> list[str]:
    """Return the arguments that cover the kernel's settings, which a program could change for the next."""
    return ["--ro-bind", "/proc/sys", "/proc/sys"]


def system() -> list[str]:
    """Return the arguments that show the system directories, read-only."""
    arguments = ["--dir", "/etc", "--ro-bind", "/usr", "/usr"]
    arguments += ["--symlink", "/usr/lib/os-release", "/etc/os-release"]
    for name in TOP:
        path = Path("/", name)
        if path.is_symlink():
            arguments += ["--symlink", str(path.readlink()), str(path)]
        elif path.is_dir():
            arguments += ["--ro-bind", str(path), str(path)]
    for place in looked_up():
        arguments += ["--ro-bind", place, place]
    return arguments


def looked_up() -> list[str]:
    """Return what every box shows of /etc."""
    return [str(path) for name in _ETC for path in sorted(Path("/etc").glob(name))]


def resolver() -> dict[str, str]:
    """Return the file by which a box with network finds names, as the machine has it now."""
    try:
        return {"/etc/resolv.conf": Path("/etc/resolv.conf").read_text()}
    except OSError:  # the machine finds names without it, or not at all
        return {}


def scratch(disk: int) -> list[str]:
    """Return the arguments for /box, /tmp and /dev/shm, each of at most ``disk`` bytes."""
    size = ["--size", str(disk)]
    return [
        *("--proc", "/proc", "--dev", "/dev"),
        *("--symlink", "stdin", "/dev/stdin (deleted)"),  # see STDIN
        *("--perms", "1777", *size, "--tmpfs", "/dev/shm"),  # noqa: S108 - paths in the box
        *("--mqueue", "/dev/mqueue"),  # where the init sees whether any is left
        *("--remount-ro", "/dev"),  # a tmpfs without a bound otherwise
        *("--remount-ro", "/dev/mqueue"),  # queues are made all the same
        *("--perms", "1777", *size, "--tmpfs", "/tmp"),  # noqa: S108
        *("--perms", "0755", *size, "--tmpfs", WORK),
        *("--dir", "/var", "--symlink", "/tmp", "/var/tmp", "--dir", "/run"),  # noqa: S108
        *("--setenv", "PATH", PATH, "--setenv", "LANG", "C.UTF-8"),
    ]


def warm_init(code: str, line: str, library: str, preloads: str) -> list[str]:
    """Return the arguments that start the init of which Python programs are forks (see fork_server.py). It
    gets these descriptors, and imports the module ``preloads``.
    """
    given = {"ACCORD_CODE": code, "ACCORD_LINE": line, "ACCORD_LIBRARY": library}
    given["ACCORD_PRELOADS"] = preloads
    env = {**PYTHON_ENV, "PYTHONPATH": RECORDER, **given}
    variables = [word for pair in env.items() for word in ("--setenv", *pair)]
    return [*variables, "--", "python3", "main.py"]


def more(mounts: Sequence[Mount], reached: Callable[[str], str]) -> list[str]:
    """Return the arguments for the administrator's mounts. Raises SandboxError for one that cannot be."""
    arguments: list[str] = []
    for mount in mounts:
        target = check(mount)
        option = "--bind" if mount.writable else "--ro-bind"
        arguments += [option, reached(mount.source), target]
    return arguments


def check(mount: Mount) -> str:
    """Return where a mount is seen in the box. Raises SandboxError where it cannot be."""
    target = os.path.normpath(mount.target or mount.source)
    if not mount.source.startswith("/") or not target.startswith("/") or target == "/":
        raise SandboxError(
            f"The paths of the mount {mount.source!r} at {target!r} must begin with /, and "
            "must not be / itself. "
            "Change sandbox.mounts."
        )
    own = any(PurePosixPath(target).is_relative_to(path) for path in _FORBIDDEN)
    if own or target == "/tmp":  # noqa: S108 - a path in the box
        raise SandboxError(
            f"The mount {mount.source!r} cannot be at {target!r}, because the box itself uses this path. "
            "Change sandbox.mounts."
        )
    if not Path(mount.source).exists():
        raise SandboxError(
            f"The mount {mount.source!r} does not exist on this machine. Change sandbox.mounts."
        )
    return target
