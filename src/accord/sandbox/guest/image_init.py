"""The init of a sandbox whose root is an image.

bubblewrap starts it on the host's /usr like any other init, so the image needs no Python or libc. It keeps
a few capabilities in its user namespace, with which it makes an overlay of the image's layers the root. It
then drops them and loads the seccomp filter, before it reads any request.

bubblewrap's own ``--overlay`` would not do: its upper directory cannot share the work directory's tmpfs,
whose size is the disk limit.
"""

from __future__ import annotations

import _ctypes
import encodings.cp437  # noqa: F401 - for zip files; see _forbid_imports
import os
import stat
import sys
import warnings  # noqa: F401 - for os.execvpe; see _forbid_imports

from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.init import WRITABLE_DIRS, serve
from accord.sandbox.guest.privileges import Confinement

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

LAYERS_DIR, SCAFFOLD_DIR, NEW_ROOT = b"/.image/layers", b"/.image/scaffold", b"/.image/root"
"""bubblewrap creates these. The scaffold is the top layer, and holds the sandbox's mount points."""
OVERLAY_INODES = 4
"""What an unused overlay takes on the tmpfs: its directory, ``upper``, ``work`` and ``work/work``."""
_MAX_ACCOUNTS_BYTES = 1 << 20
_CLONE_NEWNS = 0x20000
_MS_RDONLY, _MS_NOSUID, _MS_NODEV, _MS_NOATIME = 1, 2, 4, 0x400
_MS_RECURSIVE_BIND = 0x1000 | 0x4000
_MNT_DETACH = 2
_SYS_PIVOT_ROOT = {"x86_64": 155, "aarch64": 41}
_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, _PR_CAPBSET_DROP = 22, 2, 24
_BPF_INSTRUCTION_BYTES = 8
_CAPSET_HEADER = (0x2008_0522).to_bytes(4, "little") + bytes(4)


class _CharPointer(_ctypes._SimpleCData):  # type: ignore[type-arg]  # ctypes is slow to import
    _type_ = "z"


class _CFunction(_ctypes.CFuncPtr):
    _flags_ = _ctypes.FUNCFLAG_CDECL | _ctypes.FUNCFLAG_USE_ERRNO


def _call(name: str, *arguments: object) -> None:
    """Call a function of the C library. Raises OSError."""
    address = _ctypes.dlsym(_ctypes.dlopen(None, 0), name)  # type: ignore[arg-type]  # this process
    if _CFunction(address)(*arguments) != 0:
        code = _ctypes.get_errno()
        raise OSError(code, f"{name}{arguments[:3]}: {os.strerror(code)}")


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
    try:
        upper_fd = _enter_image(scratch_dir, layers.split(b":"), kept_paths)
        _drop_capabilities()
        _load_filter(int(filter_fd))
    except OSError as error:
        raise SystemExit(f"the init cannot mount an image: {error}") from None
    try:
        serve(socket_fd, WRITABLE_DIRS, int(library_fd), Confinement(), upper_fds=[upper_fd])
    except ConnectionBroken:
        os._exit(0)


def _forbid_imports() -> None:
    """Make later imports fail, because they would find the image's files."""
    sys.meta_path.clear()


def _enter_image(scratch_dir: bytes, layers: Sequence[bytes], kept_paths: Sequence[bytes]) -> int:
    """Make the image the root, and return a descriptor of the directory that receives its changes."""
    # bubblewrap's mount namespace belongs to an outer user namespace.
    _call("unshare", _CLONE_NEWNS)
    lower_dirs = [LAYERS_DIR + b"/" + layer for layer in reversed(layers)]
    _call("mount", b"tmpfs", SCAFFOLD_DIR, b"tmpfs", _MS_NOSUID | _MS_NODEV, b"mode=755")
    mount_points = [path for path in kept_paths if _add_to_scaffold(path, scratch_dir)]
    for path in (b"/etc/passwd", b"/etc/group"):
        _add_accounts(path, lower_dirs)
    overlay_dir = scratch_dir + b"/.overlay"
    upper_fd = _mount_overlay([SCAFFOLD_DIR, *lower_dirs], overlay_dir)
    for path in mount_points:
        _call("mount", path, NEW_ROOT + path, None, _MS_RECURSIVE_BIND, None)
    # Changing the upper directory behind the overlay's back is undefined.
    _call("mount", b"tmpfs", NEW_ROOT + overlay_dir, b"tmpfs", _MS_RDONLY, b"mode=555")
    os.chdir(NEW_ROOT)
    _call("syscall", _SYS_PIVOT_ROOT[os.uname().machine], b".", b".")
    _call("umount2", b".", _MNT_DETACH)
    os.chdir(b"/")
    return upper_fd


def _add_to_scaffold(path: bytes, scratch_dir: bytes) -> bool:
    """Copy a link, or create a mount point and return True. The image then cannot redirect either."""
    parent = os.path.dirname(path)
    if (os.path.realpath(parent) + b"/").startswith(scratch_dir + b"/"):
        return False  # it comes with that mount
    copy = SCAFFOLD_DIR + path
    os.makedirs(SCAFFOLD_DIR + parent, exist_ok=True)
    if os.path.islink(path):
        os.symlink(os.readlink(path), copy)
        return False
    if os.path.isdir(path):
        os.makedirs(copy, exist_ok=True)
    else:
        os.close(os.open(copy, os.O_CREAT, 0o644))
    return True


def _add_accounts(path: bytes, lower_dirs: Sequence[bytes]) -> None:
    """Give the scaffold the image's users or groups, followed by those of the sandbox that it lacks."""
    lines = _read_image_file(path, lower_dirs).splitlines()
    names = {line.partition(b":")[0] for line in lines}
    with open(path, "rb") as file:
        lines += [line for line in file.read().splitlines() if line.split(b":")[0] not in names]
    with open(SCAFFOLD_DIR + path, "wb") as file:
        file.write(b"\n".join(lines) + b"\n")


def _read_image_file(path: bytes, lower_dirs: Sequence[bytes]) -> bytes:
    """Return the start of a regular file in a top-level directory; empty if the image has none there."""
    for layer in lower_dirs:
        try:
            if not stat.S_ISDIR(os.lstat(layer + os.path.dirname(path)).st_mode):
                break
            if not stat.S_ISREG(os.lstat(layer + path).st_mode):
                break
        except FileNotFoundError:
            continue
        with open(layer + path, "rb") as file:
            return file.read(_MAX_ACCOUNTS_BYTES)
    return b""


def _mount_overlay(lower_dirs: Sequence[bytes], overlay_dir: bytes) -> int:
    upper, work = overlay_dir + b"/upper", overlay_dir + b"/work"
    for path in (overlay_dir, upper, work):
        os.mkdir(path, 0o755)
    # The options must fit into one page, so the layers are named by descriptor.
    lower_fds = [os.open(path, os.O_PATH | os.O_DIRECTORY) for path in lower_dirs]
    os.chdir(b"/proc/self/fd")
    lower = b":".join(b"%d" % fd for fd in lower_fds)
    options = b"lowerdir=%s,upperdir=%s,workdir=%s,userxattr" % (lower, upper, work)
    _call("mount", b"overlay", NEW_ROOT, b"overlay", _MS_NOSUID | _MS_NODEV | _MS_NOATIME, options)
    for fd in lower_fds:
        os.close(fd)
    return os.open(upper, os.O_RDONLY | os.O_DIRECTORY)


def _drop_capabilities() -> None:
    with open("/proc/sys/kernel/cap_last_cap", "rb") as file:
        for capability in range(int(file.read()) + 1):
            _call("prctl", _PR_CAPBSET_DROP, capability, 0, 0, 0)
    _call("capset", _CAPSET_HEADER, bytes(24))  # this also empties the ambient set


def _load_filter(filter_fd: int) -> None:
    with open(filter_fd, "rb") as file:
        code = file.read()
    length = (len(code) // _BPF_INSTRUCTION_BYTES).to_bytes(8, "little")
    sock_fprog = length + bytes(_CharPointer(code))
    _call("prctl", _PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, sock_fprog, 0, 0)
