"""The init of a sandbox whose root is a container image.

bubblewrap starts it on the host's /usr like any other init, so the image needs no Python or libc. It keeps
a few capabilities in its user namespace, with which it makes an overlay of the image's layers the root. It
then drops them and loads the seccomp filter, before it reads any request.

bubblewrap's own ``--overlay`` would not do: its upper directory cannot share the work directory's tmpfs,
whose size is the disk limit.
"""

from __future__ import annotations

import _ctypes
import encodings.cp437  # noqa: F401 - for zip files; see _forbid_imports
import errno
import os
import stat
import sys
import warnings  # noqa: F401 - for os.execvpe; see _forbid_imports

from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.init import WRITABLE_DIRS, load_native_serve, serve
from accord.sandbox.guest.privileges import Confinement
from accord.system.linux_constants import O_PATH
from accord.system.syscall_numbers import SYSCALL_NUMBERS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

LAYERS_DIR = b"/.image/layers"
SCAFFOLD_DIR = b"/.image/scaffold"
NEW_ROOT = b"/.image/root"
"""bubblewrap creates these three directories. The scaffold is the top layer, and holds the
sandbox's mount points.
"""
OVERLAY_INODES = 4
"""The inodes that an unused overlay takes on the tmpfs: its directory, ``upper``, ``work`` and
``work/work``.
"""
_ACCOUNT_FILES = (b"/etc/passwd", b"/etc/group")
_MAX_ACCOUNTS_BYTES = 1 << 20
_MAX_LOOKUP_STEPS = 255
_MAX_PATH_BYTES = 255
"""Limits on following an image's links, so that the image can neither delay the init nor make it fail."""
CLONE_NEWNS = 0x20000
_MS_RDONLY = 1
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_NOATIME = 0x400
MS_RECURSIVE_BIND = 0x1000 | 0x4000
MNT_DETACH = 2
_PR_SET_SECCOMP = 22
_SECCOMP_MODE_FILTER = 2
_PR_CAPBSET_DROP = 24
_BPF_INSTRUCTION_BYTES = 8
_MAX_CAPABILITIES = 64
_CAPSET_HEADER = (0x2008_0522).to_bytes(4, "little") + bytes(4)


class CharPointer(_ctypes._SimpleCData):  # type: ignore[type-arg]  # ctypes is slow to import
    """Like ``ctypes.c_char_p``."""

    _type_ = "z"


class _CFunction(_ctypes.CFuncPtr):
    _flags_ = _ctypes.FUNCFLAG_CDECL | _ctypes.FUNCFLAG_USE_ERRNO


def call_libc(name: str, *arguments: object) -> int:
    """Call a function of the C library, and return its result. Raises OSError."""
    address = _ctypes.dlsym(_ctypes.dlopen(None, 0), name)  # type: ignore[arg-type]  # this process
    if (result := _CFunction(address)(*arguments)) < 0:
        code = _ctypes.get_errno()
        raise OSError(code, f"{name}{arguments[:3]}: {os.strerror(code)}")
    return int(result)


def main(
    socket_fd: int,
    library_fd: bytes,
    filter_fd: bytes,
    scratch_dir: bytes,
    layers: bytes,
    *kept_paths: bytes,
) -> None:
    """Serve until the executor disconnects.

    ``layers`` are names in ``LAYERS_DIR``, the lowest first, joined by colons. ``kept_paths`` are the
    mounts and links that the image's root takes over. One of them is ``scratch_dir``, the tmpfs.
    """
    _forbid_imports()
    loaded_fd = _load_library(int(library_fd))
    try:
        overlay_fds = _enter_image(scratch_dir, layers.split(b":"), kept_paths)
        drop_capabilities()
        load_filter(int(filter_fd))
    except OSError as error:
        raise SystemExit(f"the init cannot mount an image: {error}") from None
    try:
        serve(socket_fd, WRITABLE_DIRS, loaded_fd, Confinement(), overlay_fds=overlay_fds)
    except ConnectionBroken:
        os._exit(0)


def _load_library(library_fd: int) -> int:
    """Load the native library now, or its dependencies would come from the untrusted image.

    Return its descriptor, or -1 if it cannot be loaded.
    """
    if library_fd >= 0 and not load_native_serve(library_fd):
        os.close(library_fd)
        return -1
    return library_fd


def _forbid_imports() -> None:
    """Make later imports fail, because they would find the image's files."""
    sys.meta_path.clear()


def _enter_image(
    scratch_dir: bytes, layers: Sequence[bytes], kept_paths: Sequence[bytes]
) -> list[int]:
    """Make the image the root, and return descriptors of the overlay's upper and work directory."""
    # bubblewrap's mount namespace belongs to an outer user namespace.
    call_libc("unshare", CLONE_NEWNS)
    lower_dirs = [LAYERS_DIR + b"/" + layer for layer in reversed(layers)]
    call_libc("mount", b"tmpfs", SCAFFOLD_DIR, b"tmpfs", _MS_NOSUID | _MS_NODEV, b"mode=755")

    # Skip paths inside another mount: the recursive bind mount includes them.
    kept_paths = [
        path
        for path in kept_paths
        if not _is_inside(path, kept_paths)
        and not _is_inside(os.path.realpath(os.path.dirname(path)) + b"/", [scratch_dir])
    ]

    account_files = [path for path in _ACCOUNT_FILES if not _is_inside(path + b"/", kept_paths)]
    targets = _choose_targets({*kept_paths, *account_files}, lower_dirs)
    mounts = [
        path for path in targets if path in kept_paths and _add_to_scaffold(path, targets[path])
    ]
    for path in account_files:
        _add_accounts(path, targets[path], lower_dirs)

    overlay_dir = scratch_dir + b"/.overlay"
    overlay_fds = _mount_overlay([SCAFFOLD_DIR, *lower_dirs], overlay_dir)
    for path in mounts:
        call_libc("mount", path, NEW_ROOT + targets[path], None, MS_RECURSIVE_BIND, None)
    # Hide the overlay's upper directory from programs: modifying it directly is undefined behavior
    # in overlayfs.
    call_libc("mount", b"tmpfs", NEW_ROOT + overlay_dir, b"tmpfs", _MS_RDONLY, b"mode=555")
    pivot_root(NEW_ROOT)
    return overlay_fds


def pivot_root(directory: bytes) -> None:
    """Make a mount the root, and detach the old one."""
    os.chdir(directory)
    call_libc("syscall", SYSCALL_NUMBERS["pivot_root"], b".", b".")
    call_libc("umount2", b".", MNT_DETACH)
    os.chdir(b"/")


def _is_inside(path: bytes, directories: Iterable[bytes]) -> bool:
    return any(path.startswith(directory + b"/") for directory in directories)


def _choose_targets(paths: set[bytes], lower_dirs: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return where each path is in the image, whose links to directories (/etc, /lib) are followed.

    If those links would put one path at or inside another, directories replace them instead.
    """
    parents = {
        path: _resolve(path + b"/", lower_dirs)[0] for path in set(map(os.path.dirname, paths))
    }
    targets = {
        path: os.path.join(parents[os.path.dirname(path)], os.path.basename(path)) for path in paths
    }
    distinct = set(targets.values())
    if len(distinct) < len(paths) or any(_is_inside(path, distinct) for path in distinct):
        return {path: path for path in paths}
    return targets


def _resolve(path: bytes, lower_dirs: Sequence[bytes]) -> tuple[bytes, Sequence[bytes]]:
    """Follow a path in the image. Return it without links, and what ``_look_up`` finds there.

    If the links are endless, absurdly long or lead through a file, returns the path itself and nothing.
    """
    trail = [(b"/", lower_dirs)]
    pending = path.split(b"/")[::-1]
    for _ in range(_MAX_LOOKUP_STEPS):
        if not pending:
            return trail[-1]
        if trail[-1][1] and not os.path.isdir(trail[-1][1][0]):
            break

        name = pending.pop()
        if name in (b"", b".", b".."):
            trail = (trail[:-1] or trail) if name == b".." else trail
            continue

        child = os.path.join(trail[-1][0], name)
        if len(child) > _MAX_PATH_BYTES:
            break
        found = _look_up(name, trail[-1][1])
        if found and os.path.islink(found[0]):
            target = os.readlink(found[0])
            trail = trail[:1] if target.startswith(b"/") else trail
            pending += target.split(b"/")[::-1]
        else:
            trail.append((child, found))
    return path, []


def _look_up(name: bytes, directories: Sequence[bytes]) -> list[bytes]:
    """Return what overlayfs shows under a name: one file, or the directories that it merges, or nothing."""
    found: list[bytes] = []
    for path in (directory + b"/" + name for directory in directories):
        try:
            mode = os.lstat(path).st_mode
        except FileNotFoundError:
            continue
        if not stat.S_ISDIR(mode):
            # In overlayfs, a character device marks a deleted file.
            return found if found or stat.S_ISCHR(mode) else [path]
        found.append(path)
    return found


def _add_to_scaffold(path: bytes, target: bytes) -> bool:
    """Copy a link, or create a mount point and return True. Either replaces what the image has there."""
    copy = SCAFFOLD_DIR + target
    os.makedirs(os.path.dirname(copy), exist_ok=True)
    if os.path.islink(path):
        os.symlink(os.readlink(path), copy)
        return False
    if os.path.isdir(path):
        os.mkdir(copy)
    else:
        os.close(os.open(copy, os.O_CREAT, 0o644))
    return True


def _add_accounts(path: bytes, target: bytes, lower_dirs: Sequence[bytes]) -> None:
    """Write /etc/passwd or /etc/group into the top layer: the image's entries, followed by those of the
    sandbox that the image lacks.
    """
    found = _resolve(path, lower_dirs)[1]
    lines = []
    if found and os.path.isfile(found[0]):
        if os.path.getsize(found[0]) > _MAX_ACCOUNTS_BYTES:
            return  # the image's file stays as it is
        with open(found[0], "rb") as file:
            lines = file.read().splitlines()
    names = {line.partition(b":")[0] for line in lines}
    with open(path, "rb") as file:
        lines += [line for line in file.read().splitlines() if line.split(b":")[0] not in names]
    os.makedirs(os.path.dirname(SCAFFOLD_DIR + target), exist_ok=True)
    with open(SCAFFOLD_DIR + target, "wb") as file:
        file.write(b"\n".join(lines) + b"\n")


def _mount_overlay(lower_dirs: Sequence[bytes], overlay_dir: bytes) -> list[int]:
    """Mount an overlay on ``NEW_ROOT``, the top layer first. Return its upper and its work directory."""
    upper = overlay_dir + b"/upper"
    work = overlay_dir + b"/work"
    for path in (overlay_dir, upper, work):
        os.mkdir(path, 0o755)
    # The options must fit into one page, so the layers are named by descriptor.
    lower_fds = [os.open(path, O_PATH | os.O_DIRECTORY) for path in lower_dirs]
    os.chdir(b"/proc/self/fd")
    lower = b":".join(b"%d" % fd for fd in lower_fds)
    options = b"lowerdir=%s,upperdir=%s,workdir=%s,userxattr" % (lower, upper, work)
    call_libc(
        "mount", b"overlay", NEW_ROOT, b"overlay", _MS_NOSUID | _MS_NODEV | _MS_NOATIME, options
    )
    for fd in lower_fds:
        os.close(fd)
    os.chmod(work + b"/work", 0o500)  # an ordinary user could not watch it otherwise
    return [os.open(path, os.O_RDONLY | os.O_DIRECTORY) for path in (upper, work + b"/work")]


def drop_capabilities(kept: Sequence[int] = ()) -> None:
    """Give up all capabilities permanently, except for these numbers, which are below 32."""
    for capability in range(_MAX_CAPABILITIES):
        if capability in kept:
            continue
        try:
            call_libc("prctl", _PR_CAPBSET_DROP, capability, 0, 0, 0)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            break  # this kernel has no more capabilities
    set_capabilities(kept)


def set_capabilities(kept: Sequence[int]) -> None:
    """Make these numbers, which are below 32, the only effective and permitted capabilities."""
    mask = sum(1 << capability for capability in kept).to_bytes(4, "little")
    call_libc("capset", _CAPSET_HEADER, 2 * mask + bytes(16))  # this also empties the ambient set


def load_filter(filter_fd: int) -> None:
    """Load the seccomp filter in this file, and close it."""
    with open(filter_fd, "rb") as file:
        code = file.read()
    length = (len(code) // _BPF_INSTRUCTION_BYTES).to_bytes(8, "little")
    sock_fprog = length + bytes(CharPointer(code))
    call_libc("prctl", _PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, sock_fprog, 0, 0)
