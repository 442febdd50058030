"""Builds a container's namespaces and file system, as Docker does by default.

The root is an overlay. From top to bottom it consists of the upper directory on the executor's disk, a
*scaffold* with the mount points, the image's layers, and *defaults* for what the image lacks. The scaffold
hides whatever the image has at a mount point, so no mount follows a link of the image.

bubblewrap cannot do this job, because it always sets no_new_privs, which disables sudo.
"""

from __future__ import annotations

import _socket
import contextlib
import fcntl
import os
import shutil
import struct

from accord.sandbox.guest.container.accounts import DEFAULT_USER_ID
from accord.sandbox.guest.container.agent import MAX_TERMINALS, set_dumpable
from accord.sandbox.guest.container.faults import find_mode, is_directory
from accord.sandbox.guest.container.id_map import list_id_blocks
from accord.sandbox.guest.container.network import MISSING_NETWORK_MESSAGE, RouterNamespace
from accord.sandbox.guest.image_init import MS_RECURSIVE_BIND, call_libc, pivot_root
from accord.system.linux_constants import O_PATH
from accord.system.syscalls import attach_mount, restrict_mounts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

BUILD_DIR = "/tmp"
"""A private tmpfs covers this directory while a root is being built."""
HOST_BIN_DIR = "/opt/accord/bin"
"""The directory for additional commands if /usr is the host's, and therefore read-only."""
_ROOT = f"{BUILD_DIR}/root"
_SCAFFOLD = f"{BUILD_DIR}/scaffold"
_DEFAULTS = f"{BUILD_DIR}/defaults"
_EMPTY = f"{BUILD_DIR}/empty"
_CLONE_FLAGS = {
    "mount": 0x2_0000,
    "cgroup": 0x200_0000,
    "uts": 0x400_0000,
    "ipc": 0x800_0000,
    "user": 0x1000_0000,
    "pid": 0x2000_0000,
    "net": 0x4000_0000,
}
_MS_RDONLY = 1
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_NOEXEC = 8
_MS_RECURSIVE_PRIVATE = 0x4000 | 0x4_0000
_DATA_ONLY = _MS_NOSUID | _MS_NODEV | _MS_NOEXEC
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1
_DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
_DEVICE_LINKS = {
    "fd": "/proc/self/fd",
    "stdin": "/proc/self/fd/0",
    "stdout": "/proc/self/fd/1",
    "stderr": "/proc/self/fd/2",
    "ptmx": "pts/ptmx",
}
_MASKED_PATHS = (
    "/proc/acpi",
    "/proc/asound",
    "/proc/diskstats",
    "/proc/fs",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/partitions",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/swaps",
    "/proc/timer_list",
    "/proc/zoneinfo",
)
"""The paths that are hidden from the container.

They are those that Docker hides; the page cache's statistics, which could tell what a hidden test
case has read; and the disks' statistics, which tell what other users have written.
"""
_CPU_SYS_PATH = "/sys/devices/system/cpu"
_VISIBLE_SYS_PATHS = (
    _CPU_SYS_PATH,
    "/sys/class/net",
    "/sys/devices/virtual/net",
    "/sys/kernel/mm/transparent_hugepage",
)
"""The parts of /sys that programs read. The rest describes the host, including other users' volumes."""
_CPUSET_FILES = ("cpuset.cpus", "cpuset.mems", "cpuset.effective_cpus", "cpuset.effective_mems")
_BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
_VMSTAT_TEXT = "pswpin 0\npswpout 0\n"
"""All that the container sees of /proc/vmstat, which has the page cache's statistics too.

``vmstat`` fails if the file is empty, and psutil warns without these counters.
"""
_DEFAULT_DIRECTORIES = {"/tmp": 0o1777, "/var/tmp": 0o1777, "/run": 0o755, "/root": 0o700}
_DEFAULT_FILES = {
    "/etc/passwd": "root:x:0:0::/root:/bin/bash\n",
    "/etc/group": "root:x:0:\n",
    # The container's pid 1 writes these files. If a user deletes one, the overlay records that only if
    # a lower layer has a copy.
    "/etc/hosts": "",
    "/etc/resolv.conf": "",
}
_SUDO_SCRIPT = f"""#!/bin/sh
# The host's sudo has no privileges in a workspace. This one uses a setuid copy of setpriv.
user=root
while [ $# -gt 0 ]; do
    case $1 in
        -u) user=$2; shift 2 ;;
        -E|-H|-n|-s) shift ;;
        --) shift; break ;;
        -*) echo "sudo: $1 is not supported here. Use an image that has sudo." >&2; exit 1 ;;
        *) break ;;
    esac
done
[ $# -gt 0 ] || set -- "${{SHELL:-/bin/sh}}"
group=$(id -g "$user") || exit 1
exec {HOST_BIN_DIR}/.setpriv --reuid "$user" --regid "$group" --init-groups \\
    env HOME="$(getent passwd "$user" | cut -d: -f6)" USER="$user" LOGNAME="$user" "$@"
"""
_PIP_SCRIPT = """#!/usr/bin/env python3
# A host without pip still has the copy that it puts into virtual environments.
import glob, importlib.util, os, runpy, sys
if importlib.util.find_spec("pip") is None:
    for directory in ("/usr/share/python-wheels", os.path.dirname(os.__file__) + "/ensurepip/_bundled"):
        sys.path += glob.glob(directory + "/pip-*.whl")
if importlib.util.find_spec("pip") is None:
    sys.exit("The executor's Python has no pip. Install it there, or use an image.")
runpy.run_module("pip", run_name="__main__")
"""


def unshare(*namespaces: str) -> None:
    call_libc("unshare", sum(_CLONE_FLAGS[name] for name in namespaces))


def unshare_mounts() -> None:
    """Enter a mount namespace that no later mount of the host reaches."""
    unshare("mount")
    call_libc("mount", None, b"/", None, _MS_RECURSIVE_PRIVATE, None)


def become_root() -> None:
    """Switch to the user namespace's root, which may be unable to reach the executor's directories."""
    with contextlib.suppress(PermissionError):  # a namespace with a single uid forbids it
        os.setgroups([])
    os.setresgid(0, 0, 0)
    os.setresuid(0, 0, 0)
    set_dumpable(True)


def open_path(path: str) -> str:
    """Open a file or directory, and return a short path to it that later mounts cannot cover."""
    return f"/proc/self/fd/{os.open(path, O_PATH)}"


def read_file(path: str) -> str:
    with open(path, "rb") as file:
        return os.fsdecode(file.read())


def write_file(path: str, text: str) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(text.encode())


def mount(file_system: str, target: str, options: str = "", flags: int = _DATA_ONLY) -> None:
    os.makedirs(target, exist_ok=True)
    kind = file_system.encode()
    call_libc("mount", kind, os.fsencode(target), kind, flags, os.fsencode(options))


def bind(source: str, target: str, *, is_read_only: bool = True) -> None:
    _bind_with_devices(source, target)
    restrict_mounts(target, is_read_only=is_read_only)


def _bind_with_devices(source: str, target: str) -> None:
    call_libc("mount", os.fsencode(source), os.fsencode(target), None, MS_RECURSIVE_BIND, None)


def enter_root(
    options: Mapping[str, Any], volume_fd: int | None, *, has_cgroup: bool
) -> tuple[bool, list[int]]:
    """Move this pid 1 into a new container. Raises OSError.

    ``volume_fd`` is a mount for the container's files. Without one, they are kept in a directory of the host.

    Return whether inotify is safe, because it would not show which of the host's files other sandboxes
    use; and the router's sockets, if the container has a network.
    """
    unshare_mounts()
    if volume_fd is not None:
        attach_mount(volume_fd, os.fsencode(options["state_dir"]))
    state_dir = open_path(options["state_dir"])
    layers = [open_path(path) for path in reversed(options["layers"])]
    mounts = [
        (open_path(source), target, is_writable)
        for source, target, is_writable in options["mounts"]
    ]

    become_root()
    unshare("net", "ipc", "uts", "cgroup")
    mount("tmpfs", BUILD_DIR)
    os.mkdir(_EMPTY)
    for link in (_SCAFFOLD, _DEFAULTS):
        directory = f"{state_dir}/{os.path.basename(link)}"
        os.mkdir(directory)
        os.symlink(directory, link)

    _create_scaffold(mounts, options["links"])
    _create_defaults(has_image=bool(layers), is_single_user=options["id_count"] == 1)
    _mount_overlay([open_path(_SCAFFOLD), *layers, open_path(_DEFAULTS)], state_dir)

    are_private = [_mount_host_path(*arguments) for arguments in mounts]
    mount("proc", f"{_ROOT}/proc")
    router_fds = (
        _create_network(is_optional=options["is_network_optional"])
        if options["has_network"]
        else []
    )

    _configure_namespaces(options["memory_bytes"], options["id_count"])
    _mount_devices(options["memory_bytes"] // 2)
    _mount_sys(has_cgroup=has_cgroup)
    _protect_kernel_files()
    pivot_root(os.fsencode(_ROOT))
    return all(are_private), router_fds


def _create_network(*, is_optional: bool) -> list[int]:
    """Turn this network namespace into a router, enter a new one behind it, and return its sockets."""
    try:
        router = RouterNamespace(f"{_ROOT}/proc")
        unshare("net")
        return router.connect()
    except OSError as error:
        if is_optional:
            unshare("net")  # the present namespace is partly configured
            return []
        raise OSError(MISSING_NETWORK_MESSAGE.format(reason=error.strerror)) from error


def _create_scaffold(mounts: Sequence[tuple[str, str, bool]], links: Mapping[str, str]) -> None:
    for path in ("/proc", "/sys", "/dev", "/tmp"):
        os.makedirs(_SCAFFOLD + path)
    os.chmod(f"{_SCAFFOLD}/tmp", _DEFAULT_DIRECTORIES["/tmp"])
    for source, target, _ in mounts:
        if is_directory(source):
            os.makedirs(_SCAFFOLD + target, exist_ok=True)
        else:
            write_file(_SCAFFOLD + target, "")
    for path, target in links.items():
        os.makedirs(os.path.dirname(_SCAFFOLD + path), exist_ok=True)
        os.symlink(target, _SCAFFOLD + path)


def _create_defaults(*, has_image: bool, is_single_user: bool) -> None:
    for path, mode in _DEFAULT_DIRECTORIES.items():
        os.makedirs(_DEFAULTS + path)
        os.chmod(_DEFAULTS + path, mode)
    for path, text in _DEFAULT_FILES.items():
        write_file(_DEFAULTS + path, text)
    if is_single_user:  # apt cannot switch to its own user for downloads
        write_file(f"{_DEFAULTS}/etc/apt/apt.conf.d/00accord", 'APT::Sandbox::User "root";\n')
    if has_image:
        return

    bin_dir = _DEFAULTS + HOST_BIN_DIR
    os.makedirs(bin_dir)
    if not shutil.which("python", path="/usr/local/bin:/usr/bin"):
        os.symlink("/usr/bin/python3", f"{bin_dir}/python")
    for name in ("pip", "pip3"):
        write_file(f"{bin_dir}/{name}", _PIP_SCRIPT)
        os.chmod(f"{bin_dir}/{name}", 0o755)  # noqa: S103 - a command

    if setpriv := shutil.which("setpriv"):
        write_file(f"{bin_dir}/sudo", _SUDO_SCRIPT)
        os.chmod(f"{bin_dir}/sudo", 0o755)  # noqa: S103 - a command
        shutil.copyfile(setpriv, f"{bin_dir}/.setpriv")
        os.chown(f"{bin_dir}/.setpriv", 0, 0 if is_single_user else DEFAULT_USER_ID)
        os.chmod(f"{bin_dir}/.setpriv", 0o4750)  # noqa: S103 - only for the default user


def _mount_overlay(lower_dirs: Sequence[str], state_dir: str) -> None:
    for name in ("upper", "work"):
        os.mkdir(f"{state_dir}/{name}")
    # The options must fit into one page, so the layers are named only by their descriptors.
    os.chdir("/proc/self/fd")
    lower = ":".join(map(os.path.basename, lower_dirs))
    # "volatile" skips syncing, which is safe because these files are never used after a reboot.
    # Without it, the container's end would sync the whole disk.
    options = (
        f"lowerdir={lower},upperdir={state_dir}/upper,workdir={state_dir}/work,userxattr,volatile"
    )
    # Without "xino", layers on several file systems make device and inode numbers inconsistent.
    if len({os.stat(path).st_dev for path in lower_dirs}) > 1:
        options += ",xino=on"
    mount("overlay", _ROOT, options, _MS_NODEV)


def _mount_host_path(source: str, target: str, is_writable: bool) -> bool:
    """Mount a path of the host.

    Return False if inotify on it would show which files other sandboxes use.
    """
    is_tree = is_directory(source)
    if is_tree and not is_writable:
        # An overlay hides the inotify events of other sandboxes. It fails for a directory with
        # mounts below it, which then gets a bind mount.
        with contextlib.suppress(OSError):
            mount(
                "overlay",
                _ROOT + target,
                f"lowerdir={source}:{_EMPTY}",
                _MS_RDONLY | _MS_NOSUID | _MS_NODEV,
            )
            return True
    bind(source, _ROOT + target, is_read_only=not is_writable)
    return not is_tree


def _configure_namespaces(memory_bytes: int, id_count: int) -> None:
    _socket.sethostname("box")
    with contextlib.closing(_socket.socket()) as sock:
        fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
    write_file(f"{_ROOT}/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")
    last_gid = list_id_blocks(id_count)[-1][-1]
    write_file(f"{_ROOT}/proc/sys/net/ipv4/ping_group_range", f"0 {last_gid}")
    # Limit System V messages and semaphores, because their memory is not counted without a cgroup.
    ipc_limits = {"msgmni": str(min(32_000, memory_bytes >> 22)), "sem": "32000 64000 500 1024"}
    for name, value in ipc_limits.items():
        with contextlib.suppress(PermissionError):  # older kernels allow it only to the host's root
            write_file(f"{_ROOT}/proc/sys/kernel/{name}", value)


def _mount_devices(shared_memory_bytes: int) -> None:
    mount("tmpfs", f"{_ROOT}/dev", "mode=755,size=1m,nr_inodes=256")
    for name in _DEVICES:
        write_file(f"{_ROOT}/dev/{name}", "")
        _bind_with_devices(f"/dev/{name}", f"{_ROOT}/dev/{name}")
    for name, target in _DEVICE_LINKS.items():
        os.symlink(target, f"{_ROOT}/dev/{name}")
    terminal_options = f"newinstance,ptmxmode=0666,mode=0620,max={MAX_TERMINALS}"
    mount("devpts", f"{_ROOT}/dev/pts", terminal_options, _MS_NOSUID | _MS_NOEXEC)
    mount(
        "tmpfs",
        f"{_ROOT}/dev/shm",
        f"size={shared_memory_bytes},nr_inodes={shared_memory_bytes // 4096}",
    )
    mount("mqueue", f"{_ROOT}/dev/mqueue")


def _mount_sys(*, has_cgroup: bool) -> None:
    read_only = _DATA_ONLY | _MS_RDONLY
    mount("tmpfs", f"{_ROOT}/sys", "mode=755")
    try:
        mount("sysfs", f"{BUILD_DIR}/sys", flags=read_only)
        sources = {path: BUILD_DIR + path for path in _VISIBLE_SYS_PATHS}
    except PermissionError:  # the executor's own container hides parts of /sys
        sources = {_CPU_SYS_PATH: _CPU_SYS_PATH}
    for path, source in sources.items():
        if is_directory(source):
            os.makedirs(_ROOT + path)
            bind(source, _ROOT + path)
    os.makedirs(f"{_ROOT}/sys/class/power_supply")  # psutil fails without it, even with no battery

    if has_cgroup:
        # Runtimes such as Java's and Go's size themselves by these limits.
        hierarchies = [line.split(":")[1] for line in read_file("/proc/self/cgroup").splitlines()]
        if "memory" in hierarchies:
            mount("tmpfs", f"{_ROOT}/sys/fs/cgroup", "mode=755")
            for names in hierarchies:
                if {"memory", "pids", "cpu", "cpuacct"}.intersection(names.split(",")):
                    mount("cgroup", f"{_ROOT}/sys/fs/cgroup/{names}", names, read_only)
                elif "cpuset" in names.split(","):
                    _mount_cpuset(names)
        else:
            mount("cgroup2", f"{_ROOT}/sys/fs/cgroup", flags=read_only)
    restrict_mounts(f"{_ROOT}/sys", is_read_only=True)


def _mount_cpuset(names: str) -> None:
    """Mount the cpuset hierarchy of cgroup v1. Java ignores all limits unless it is among the mounts.

    The container shares this cgroup with the executor, and its children may be anybody's. So it is
    covered with a copy of the files that runtimes read.
    """
    target = f"{_ROOT}/sys/fs/cgroup/{names}"
    mount("cgroup", target, names, _DATA_ONLY | _MS_RDONLY)
    paths = [f"{target}/{name}" for name in _CPUSET_FILES]
    texts = {path: read_file(path) for path in paths if find_mode(path)}

    mount("tmpfs", target, "mode=755")
    for path, text in texts.items():
        write_file(path, text)


def _protect_kernel_files() -> None:
    bind(f"{_ROOT}/proc/sys", f"{_ROOT}/proc/sys")

    texts = {_BOOT_ID_PATH: read_file("/proc/sys/kernel/random/uuid"), "/proc/vmstat": _VMSTAT_TEXT}
    for path, text in texts.items():
        if find_mode(_ROOT + path):
            write_file(BUILD_DIR + path, text)
            bind(BUILD_DIR + path, _ROOT + path)

    for path in _MASKED_PATHS:
        if is_directory(_ROOT + path):
            bind(_EMPTY, _ROOT + path)
        elif find_mode(_ROOT + path):
            _bind_with_devices("/dev/null", _ROOT + path)
