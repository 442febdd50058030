"""Builds the bubblewrap arguments that define a sandbox's file system and namespaces."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

import msgspec

from accord.core.model.errors import SandboxError
from accord.ports.sandbox import ImageRoot, Mount, Preload
from accord.sandbox.guest import image_init

WORK_DIR = "/box"
_SCRATCH_DIR = "/sandbox"
"""One mount holds the work directory and /tmp, which are links into it: rename(2) cannot cross mounts."""
_MNT_DIR = "/mnt"
"""The directory where hosted code interpreters keep their files, so code from language models often
writes there. It is /tmp, unless something is mounted below it.
"""
RUNTIME_DIR = "/etc/accord/python"
"""The directory that holds the hooks that run inside programs: exception reports for Python, output
flushing for Node.js and Ruby. It also holds the code with which tests call a program's functions.
"""
HOST_RUNTIME_DIR = Path(__file__).parents[1] / "guest" / "runtime"
FUNCTION_TEST_FILES = (
    "accord_program.py",
    "accord_tester.py",
    *sorted(f"accord_isolation/{p.name}" for p in HOST_RUNTIME_DIR.glob("accord_isolation/*.py")),
)
STDIN_MEMFD_NAME = "/../dev/stdin"
"""The name of the memfd that holds a program's stdin. PHP resolves symlinks as strings, so it turns
/dev/stdin into "/memfd:NAME (deleted)". With this name, that path is a symlink back to the input.
"""
DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FORK_SERVER_ENV = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": WORK_DIR, "LANG": "C.UTF-8"}
"""The environment of the fork server."""
PACKAGES_MOUNT_POINT = "/env"
"""Where a task's Python packages are. It must match ``_PACKAGES_DIR`` in guest/fork_server.py."""
GUEST_UID = 1000
"""The uid and gid that the program sees.

On the host, it has the uid that the sandbox was started with.
"""

SYSTEM_DIRS = ("bin", "sbin", "lib", "lib64", "lib32", "libx32")
_INIT_ETC_PATTERNS = ("alternatives", "ld.so.cache")
_ETC_PATTERNS = (
    *_INIT_ETC_PATTERNS,
    "localtime",
    "ssl/certs",
    "ssl/openssl.cnf",
    # Not all of /etc/pki, which also holds the host's private keys.
    *("pki/ca-trust", "pki/java", "pki/trust", "pki/tls/cert*", "pki/tls/*.cnf"),
    "ca-certificates",
    "mime.types",
    "fonts",
    "protocols",
    "services",
    "java*",  # distribution JVMs do not start without it
    "mono",
    "php/*/cli",
    "php/*/mods-available",
    "R",
    "fpc*.cfg",
    "ldc2.conf",
    "nim",
    "racket",
)
"""What programs need from /etc. Nothing here may reveal the host's users, secrets or network."""


def etc_files(uid: int = GUEST_UID) -> dict[str, str]:
    """Return the generated files in the sandbox's /etc, by path."""
    return {
        "/etc/passwd": f"root:x:0:0::/:/bin/sh\nbox:x:{uid}:{uid}::{WORK_DIR}:/bin/bash\n",
        "/etc/group": f"root:x:0:\nbox:x:{uid}:\n",
        "/etc/hosts": "127.0.0.1 localhost box\n::1 localhost\n",
        "/etc/nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    }


@functools.cache
def runtime_files() -> dict[str, str]:
    """Return the contents of ``RUNTIME_DIR``, by path."""
    names: tuple[str, ...] = ("usercustomize.py", "accord_exception.py", "output.js", "output.rb")
    names += FUNCTION_TEST_FILES
    return {
        f"{RUNTIME_DIR}/{name}": (HOST_RUNTIME_DIR / name).read_text(encoding="utf-8")
        for name in names
    }


_RESERVED_TARGETS = ("/proc", "/dev", WORK_DIR, _SCRATCH_DIR)


class BwrapFeatures(msgspec.Struct, frozen=True, kw_only=True):
    """The bubblewrap features that work on this kernel."""

    disable_userns: bool = True
    user_namespace: bool = True
    """True if each sandbox gets its own user namespace. Otherwise bubblewrap must run as root."""


_COMMON_ARGS = (
    "--die-with-parent",
    "--new-session",
    "--as-pid-1",
    "--clearenv",
    "--hostname",
    "box",
)
_NAMESPACES = ("ipc", "pid", "net", "uts", "cgroup-try")
_INIT_CAPABILITIES = ("CHOWN", "SETUID", "SETGID", "SETPCAP")
"""Without a user namespace, the init needs these capabilities until it drops them at startup (see
guest/privileges.py).
"""
_IMAGE_CAPABILITIES = ("SYS_ADMIN", "DAC_OVERRIDE", "FOWNER", "SETPCAP")
"""In its user namespace, the init needs these capabilities until it has mounted an image."""


def isolation_args(features: BwrapFeatures) -> list[str]:
    """Return the arguments for namespaces and capabilities."""
    if not features.user_namespace:
        return [
            *(f"--unshare-{kind}" for kind in _NAMESPACES),
            *_COMMON_ARGS,
            *("--cap-drop", "ALL"),
            *(
                word
                for capability in _INIT_CAPABILITIES
                for word in ("--cap-add", f"CAP_{capability}")
            ),
        ]
    return [
        "--unshare-all",
        "--unshare-user",
        *(["--disable-userns"] if features.disable_userns else []),
        *_COMMON_ARGS,
        *("--cap-drop", "ALL"),
        *("--uid", str(GUEST_UID), "--gid", str(GUEST_UID)),
    ]


def readonly_sysctl_args() -> list[str]:
    """Return the arguments that make /proc/sys read-only. Otherwise a program could change it for the next
    one.
    """
    return ["--ro-bind", "/proc/sys", "/proc/sys"]


def masked_proc_args() -> list[str]:
    """Return the arguments that hide the kernel's count of pages read again after an eviction. It would
    tell which pages a hidden test case read. They also hide how much other users write to their volumes.
    """
    paths = filter(os.path.exists, ("/proc/vmstat", "/proc/zoneinfo", "/proc/diskstats"))
    return [arg for path in paths for arg in ("--ro-bind", "/dev/null", path)]


def system_mount_args(*, init_only: bool = False) -> list[str]:
    """Return the arguments that mount the system directories read-only. With ``init_only``, /etc has
    only what the init needs.
    """
    arguments = ["--dir", "/etc", "--ro-bind", "/usr", "/usr"]
    arguments += ["--symlink", "/usr/lib/os-release", "/etc/os-release"]
    for name in SYSTEM_DIRS:
        path = Path("/", name)
        if path.is_symlink():
            arguments += ["--symlink", str(path.readlink()), str(path)]
        elif path.is_dir():
            arguments += ["--ro-bind", str(path), str(path)]
    for etc_path in exposed_etc_paths(_INIT_ETC_PATTERNS if init_only else _ETC_PATTERNS):
        arguments += _bind_args("--ro-bind", etc_path, etc_path)
    return arguments


def _bind_args(option: str, source: str, target: str) -> list[str]:
    """Return the arguments that bind ``source`` at ``target`` and create its parent directories.

    Bubblewrap would create missing parents with mode 0700. If it runs as root, that locks programs out.
    """
    parent = PurePosixPath(target).parent
    is_there = str(parent) in ("/", "/etc", "/tmp")  # noqa: S108 - a link in the sandbox
    return [*([] if is_there else ["--dir", str(parent)]), option, source, target]


def exposed_etc_paths(patterns: Sequence[str] = _ETC_PATTERNS) -> list[str]:
    """Return the paths in the host's /etc that every sandbox can read."""
    return [str(path) for name in patterns for path in sorted(Path("/etc").glob(name))]


def resolver_files() -> dict[str, str]:
    """Return the host's current resolv.conf, by path, for sandboxes with network access."""
    try:
        return {"/etc/resolv.conf": Path("/etc/resolv.conf").read_text()}
    except OSError:  # The host has no readable resolv.conf.
        return {}


def scratch_mount_args(disk: int, host_dir: str = "") -> list[str]:
    """Return the arguments for /proc, /dev and the writable directories.

    /box and /tmp share ``disk`` bytes, and /dev/shm has as many again. With ``host_dir``, /box and /tmp
    are in that directory instead of in memory, and the caller must enforce their limit.
    """
    size = ["--size", str(disk)]
    return [
        *("--proc", "/proc", "--dev", "/dev"),
        *("--symlink", "stdin", "/dev/stdin (deleted)"),  # see STDIN_MEMFD_NAME
        *("--perms", "1777", *size, "--tmpfs", "/dev/shm"),  # noqa: S108 - sandbox paths
        *("--mqueue", "/dev/mqueue"),  # lets the init detect leftover queues
        *("--remount-ro", "/dev"),  # otherwise a tmpfs without a size limit
        *("--remount-ro", "/dev/mqueue"),  # mq_open still works
        *(("--bind", host_dir) if host_dir else (*size, "--tmpfs")),
        _SCRATCH_DIR,
        *("--perms", "1777", "--dir", f"{_SCRATCH_DIR}/tmp"),  # noqa: S108
        *("--perms", "0755", "--dir", f"{_SCRATCH_DIR}{WORK_DIR}"),
        *("--chmod", "0555", _SCRATCH_DIR),
        # Relative, so that bubblewrap can follow them to mount something under /tmp.
        *("--symlink", f".{_SCRATCH_DIR}/tmp", "/tmp"),  # noqa: S108
        *("--symlink", f".{_SCRATCH_DIR}{WORK_DIR}", WORK_DIR),
        *("--dir", "/var", "--symlink", "/tmp", "/var/tmp", "--dir", "/run"),  # noqa: S108
        *("--setenv", "PATH", DEFAULT_PATH, "--setenv", "LANG", "C.UTF-8"),
    ]


def image_mount_args(layers_dir: str) -> list[str]:
    """Return the arguments that let the init mount an image (see guest/image_init.py)."""
    return [
        *("--ro-bind", layers_dir, os.fsdecode(image_init.LAYERS_DIR)),
        *("--dir", os.fsdecode(image_init.SCAFFOLD_DIR), "--dir", os.fsdecode(image_init.NEW_ROOT)),
        *(word for name in _IMAGE_CAPABILITIES for word in ("--cap-add", f"CAP_{name}")),
    ]


def image_init_args(image: ImageRoot, mounts: Sequence[Mount], files: Iterable[str]) -> list[str]:
    """Return the init's arguments for an image: the writable mount, the layers, and the sandbox's own
    paths that stay visible in the image, which include ``files``.
    """
    kept_paths = [*_RESERVED_TARGETS, "/tmp", RUNTIME_DIR, "/etc/hosts"]  # noqa: S108 - sandbox paths
    kept_paths += [*files, *map(validate_mount, mounts)]
    return [_SCRATCH_DIR, ":".join(image.layers), *kept_paths]


def fork_server_args(
    bundle_fd: str,
    socket_fd: str,
    library_fd: str,
    preload: Preload,
    startup_env: Mapping[str, str],
) -> list[str]:
    """Return the arguments that start the init as a fork server (see guest/fork_server.py)."""
    settings = {"ACCORD_CODE": bundle_fd, "ACCORD_LINE": socket_fd, "ACCORD_LIBRARY": library_fd}
    settings["ACCORD_PRELOADS"] = " ".join(preload.imported)
    settings["ACCORD_CACHED"] = " ".join(preload.cached)
    env = {**startup_env, "PYTHONPATH": RUNTIME_DIR, **settings}
    variables = [word for pair in env.items() for word in ("--setenv", *pair)]
    return [*variables, "--", "python3", "main.py"]


def extra_mount_args(mounts: Sequence[Mount], stage_path: Callable[[str], str]) -> list[str]:
    """Return the arguments for the configured mounts. Raises SandboxError for an invalid one."""
    arguments: list[str] = []
    for mount in mounts:
        target = validate_mount(mount)
        option = "--bind" if mount.writable else "--ro-bind"
        arguments += _bind_args(option, stage_path(mount.source), target)
    if not any(PurePosixPath(validate_mount(m)).is_relative_to(_MNT_DIR) for m in mounts):
        arguments += ["--symlink", "/tmp", _MNT_DIR]  # noqa: S108 - a sandbox path
    return arguments


def validate_mount(mount: Mount) -> str:
    """Return the mount's path in the sandbox. Raises SandboxError if the mount is invalid."""
    target = os.path.normpath(mount.target or mount.source)
    if not mount.source.startswith("/") or not target.startswith("/") or target == "/":
        raise SandboxError(
            f"The paths of the mount {mount.source!r} at {target!r} must begin with /, and must not "
            "be / itself. Change sandbox.mounts."
        )
    is_reserved = any(PurePosixPath(target).is_relative_to(path) for path in _RESERVED_TARGETS)
    if is_reserved or target == "/tmp":  # noqa: S108 - a sandbox path
        raise SandboxError(
            f"The mount {mount.source!r} cannot be at {target!r}, because the sandbox itself uses "
            "this path. Change sandbox.mounts."
        )
    if not Path(mount.source).exists():
        raise SandboxError(
            f"The mount {mount.source!r} does not exist on this machine. Change sandbox.mounts."
        )
    return target
