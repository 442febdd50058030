"""Builds a workspace's root: an overlay whose upper directory is on the executor's disk."""

from __future__ import annotations

import os

from accord.sandbox.guest.image_init import (
    CLONE_NEWNS,
    LAYERS_DIR,
    MNT_DETACH,
    MS_RECURSIVE_BIND,
    NEW_ROOT,
    SCAFFOLD_DIR,
    add_to_scaffold,
    call_libc,
    mount_overlay,
    pivot_to_new_root,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

STATE_DIR = b"/.image/state"
"""bubblewrap mounts the workspace's directory here."""
_EMPTY_DIR = STATE_DIR + b"/empty"
_MS_RDONLY_NOSUID_NODEV, _MS_REMOUNT_BIND_NOEXEC = 7, 0x1028
HOST_BIN_DIR = "/opt/accord/bin"
"""For additional commands if /usr is the host's, and so read-only."""
_SUDO_SCRIPT = """#!/bin/sh
# Every process of a workspace is root already.
while [ $# -gt 0 ]; do
    case $1 in -u|-g) shift 2 ;; --) shift; break ;; -*) shift ;; *) break ;; esac
done
[ $# -gt 0 ] || set -- "${SHELL:-/bin/sh}"
exec env "$@"
"""
_APT_SETTINGS = 'APT::Sandbox::User "root";\n'
"""apt would notice that it cannot really change its user."""
_DEFAULT_FILES = {
    "/etc/hosts": "127.0.0.1 localhost box\n::1 localhost\n",
    "/etc/passwd": "root:x:0:0::/root:/bin/bash\n",
    "/etc/group": "root:x:0:\n",
}


def enter_root(layers: Sequence[bytes], kept_paths: Sequence[bytes]) -> tuple[int, bool]:
    """Make the overlay the root. Return a descriptor of its upper directory, and whether inotify is safe.

    ``layers`` are names in ``LAYERS_DIR``, the lowest first. ``kept_paths`` are mounts and links to keep.
    """
    call_libc("unshare", CLONE_NEWNS)
    call_libc("mount", b"tmpfs", SCAFFOLD_DIR, b"tmpfs", 0, b"mode=755")
    mounts = [path for path in kept_paths if add_to_scaffold(path, path)]
    lower_dirs = [SCAFFOLD_DIR, *(LAYERS_DIR + b"/" + layer for layer in reversed(layers))]
    for fd in mount_overlay(lower_dirs, STATE_DIR + b"/overlay"):
        os.close(fd)
    # From a detached mount of its own, ".." leads nowhere: not to the layers of other users.
    upper = STATE_DIR + b"/overlay/upper"
    call_libc("mount", upper, SCAFFOLD_DIR, None, MS_RECURSIVE_BIND, None)
    upper_fd = os.open(SCAFFOLD_DIR, os.O_RDONLY | os.O_DIRECTORY)
    call_libc("umount2", SCAFFOLD_DIR, MNT_DETACH)
    os.mkdir(_EMPTY_DIR)
    exposed = [path for path in mounts if not _mount_privately(path)]
    # Root owns the agent's files there, and could make it the first to be killed for memory.
    agent = NEW_ROOT + b"/proc/1"
    call_libc("mount", agent, agent, None, MS_RECURSIVE_BIND, None)
    call_libc("mount", None, agent, None, _MS_REMOUNT_BIND_NOEXEC | _MS_RDONLY_NOSUID_NODEV, None)
    pivot_to_new_root()
    return upper_fd, not exposed


def _mount_privately(path: bytes) -> bool:
    """Mount a path in the new root. Return False if a watch on it would show which files others use.

    Events do not pass through an overlay. But a directory that has mounts below it cannot be a layer.
    """
    is_shared = path not in (b"/proc", b"/dev") and os.path.isdir(path)
    if is_shared and os.statvfs(path).f_flag & os.ST_RDONLY:
        options = b"lowerdir=%s:%s" % (path, _EMPTY_DIR)
        try:
            call_libc(
                "mount", b"overlay", NEW_ROOT + path, b"overlay", _MS_RDONLY_NOSUID_NODEV, options
            )
        except OSError:
            is_shared = True
        else:
            return True
    call_libc("mount", path, NEW_ROOT + path, None, MS_RECURSIVE_BIND, None)
    return not is_shared


def add_defaults(*, has_image: bool) -> None:
    """Create what commands expect, unless the image has it. An unusual image may end up without some."""
    bin_dir = "/usr/local/sbin" if has_image else HOST_BIN_DIR
    for directory in ("/tmp", "/var/tmp", "/run", "/root", "/home/user", "/etc", bin_dir):
        if not os.path.lexists(directory):
            _attempt(os.makedirs, directory)
            _attempt(os.chmod, directory, 0o1777 if directory.endswith("tmp") else 0o755)
    files = {**_DEFAULT_FILES, f"{bin_dir}/sudo": _SUDO_SCRIPT}
    if has_image:
        files["/etc/apt/apt.conf.d/00accord"] = _APT_SETTINGS
    elif not os.path.exists("/usr/bin/python"):
        _attempt(os.symlink, "/usr/bin/python3", f"{bin_dir}/python")
    for path, text in files.items():
        _attempt(_create_file, path, text)
    # With "x" as the password, PAM would look for it in /etc/shadow, and su would fail.
    _attempt(_add_account, "/etc/passwd", b"user:*:1000:1000::/home/user:/bin/bash\n")
    _attempt(_add_account, "/etc/group", b"user:x:1000:\n")


def _attempt(function: object, *arguments: object) -> None:
    try:
        function(*arguments)  # type: ignore[operator]  # typing is slow to import
    except OSError:  # the image has something else there
        return


def _create_file(path: str, text: str) -> None:
    if os.path.isfile(path) and not os.path.getsize(path):  # Docker leaves an empty /etc/hosts
        os.unlink(path)
    mode = 0o755 if text.startswith("#!") else 0o644
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        file.write(text.encode())


def _add_account(path: str, line: bytes) -> None:
    if os.path.islink(path) or not os.path.isfile(path):  # it could lead into /proc/self
        return
    with open(path, "rb") as file:
        accounts = b"\n" + file.read(1 << 20)
    if b"\nuser:" not in accounts:
        with open(path, "ab") as file:
            file.write(line if accounts.endswith(b"\n") else b"\n" + line)
