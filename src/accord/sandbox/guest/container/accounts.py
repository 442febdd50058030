"""Looks up users in a container's /etc/passwd and /etc/group, as ``docker exec --user`` does.

This code runs in the agent, the container's pid 1. It avoids the C library's lookup functions, which
would load the image's untrusted NSS modules into that process.
"""

from __future__ import annotations

import contextlib
import os
import stat

from accord.sandbox.guest.container.faults import (
    Refusal,
    is_directory,
    make_directories,
    refuse_bad_input,
)
from accord.sandbox.guest.container.id_map import describe_ids, list_id_blocks
from accord.sandbox.guest.unpack_layer import ID_COUNT
from accord.system.linux_constants import O_PATH

DEFAULT_USER = "user"
"""The account that E2B's clients expect. If an image lacks it, it is created when it is first needed."""
DEFAULT_USER_ID = 60_100
"""The default user's uid.

It is above those that useradd assigns, so accounts that are added later get their usual numbers.
"""
DEFAULT_HOME = f"/home/{DEFAULT_USER}"
_MAX_FILE_BYTES = 4 << 20


class UnixAccount:
    """The identity of a process. ``name`` is ``USER`` or ``USER:GROUP``, each a name or a number.

    Creating it raises Refusal if the container has no such user or group among its ``id_count`` ids.
    """

    def __init__(self, name: str, id_count: int = ID_COUNT) -> None:
        user, _, group = name.partition(":")
        if user == DEFAULT_USER and not _find_entry("/etc/passwd", user):
            _create_default_user()
        entry = _find_entry("/etc/passwd", user)
        if len(entry) < 6:  # Docker runs a uid without an entry in the group 0
            entry = [user, "", "0" if user == "root" else user, "0", "", "/"]
        self.name = entry[0]
        self.home = entry[5] or "/"
        self.uid = _parse_id(entry[2], "user", id_count)
        if group:
            group_entry = _find_entry("/etc/group", group)
            self.gid = _parse_id(group_entry[2] if group_entry else group, "group", id_count)
            self.groups = [self.gid]
        else:
            self.gid = _parse_id(entry[3], "group", id_count)
            memberships = [e for e in _read_entries("/etc/group") if self.name in e[3].split(",")]
            gids = (_parse_id(e[2], "group", id_count) for e in memberships)
            self.groups = sorted({self.gid, *gids})

    def expand_home(self, path: str) -> str:
        """Replace a leading ``~`` with the home directory, or with / if that does not exist."""
        if not path.startswith("~"):
            return path
        home = self.home if is_directory(self.home) else "/"
        return os.path.normpath(os.path.join(home, path[1:].lstrip("/")))


def find_single_account(name: str, *, is_default: bool) -> UnixAccount:
    """Return root, the only account of a container with a single uid. Raises Refusal for any other.

    Root stands in for the default user, unless a request has named that user.
    """
    if name == DEFAULT_USER and is_default:
        make_directories(DEFAULT_HOME)
        account = UnixAccount("root")
        account.home = DEFAULT_HOME
        return account
    if not set(name.split(":")) <= {"root", "0"}:
        raise Refusal(
            f"Nothing can run as {name}, because this workspace has only the user root. Ask an "
            "administrator to switch off workspaces.single_user"
        )
    return UnixAccount("root")


def _parse_id(text: str, kind: str, id_count: int) -> int:
    if not (text.isascii() and text.isdigit()):
        raise Refusal(
            f"The workspace has no {kind} {text!r}. Create it first, for example with {kind}add"
        )
    if len(text) > 5 or not any(int(text) in block for block in list_id_blocks(id_count)):
        raise Refusal(
            f"The {kind} {text} cannot be used, because this workspace has only the ids "
            f"{describe_ids(id_count)}"
        )
    return int(text)


@refuse_bad_input()
def open_regular_file(path: str, flags: int) -> int:
    """Open a file that the container has stored, without ever blocking. Raises Refusal or OSError.

    A link may lead to a device or into /sys, where a failed call would look like a fault of the machine.
    So the file is examined before it is opened.
    """
    path_fd = os.open(path, O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(path_fd).st_mode) or not os.fstatvfs(path_fd).f_blocks:
            raise Refusal(f"{path} is not a regular file")
        return os.open(f"/proc/self/fd/{path_fd}", flags | os.O_NONBLOCK)
    finally:
        os.close(path_fd)


def _read_entries(path: str) -> list[list[str]]:
    try:
        with open(open_regular_file(path, os.O_RDONLY), "rb") as file:
            text = os.fsdecode(file.read(min(os.fstat(file.fileno()).st_size, _MAX_FILE_BYTES)))
    except Refusal:  # treat it as empty, so that root can still run commands and repair the file
        return []
    return [line.split(":") for line in text.splitlines() if line.count(":") >= 3]


def _find_entry(path: str, name_or_id: str) -> list[str]:
    """Return the fields of the first line with this name or number; none if there is no such line."""
    return next((entry for entry in _read_entries(path) if name_or_id in (entry[0], entry[2])), [])


@refuse_bad_input()
def append_line(path: str, line: str, mode: int = 0o644) -> None:
    """Add a line to a file, which is created if necessary. Raises Refusal or OSError."""
    make_directories(os.path.dirname(path))
    with contextlib.suppress(FileExistsError):
        os.mknod(path, stat.S_IFREG | mode)

    with open(open_regular_file(path, os.O_RDWR), "ab") as file:
        if file.tell() and os.pread(file.fileno(), 1, file.tell() - 1) != b"\n":
            file.write(b"\n")
        file.write(f"{line}\n".encode())


def _create_default_user() -> None:
    """Add the default user, who may use sudo without a password, as at E2B."""
    name = DEFAULT_USER
    make_directories(DEFAULT_HOME)
    os.lchown(DEFAULT_HOME, DEFAULT_USER_ID, DEFAULT_USER_ID)
    append_line(f"/etc/sudoers.d/{name}", f"{name} ALL=(ALL:ALL) NOPASSWD: ALL", 0o440)
    if not _find_entry("/etc/group", name):
        append_line("/etc/group", f"{name}:x:{DEFAULT_USER_ID}:")
    # With "x" as the password, PAM would look for it in /etc/shadow, and su would fail.
    append_line(
        "/etc/passwd", f"{name}:*:{DEFAULT_USER_ID}:{DEFAULT_USER_ID}::{DEFAULT_HOME}:/bin/bash"
    )


def read_names(path: str) -> dict[str, str]:
    """Return the names in /etc/passwd or /etc/group by their number, which is in decimal."""
    return {entry[2]: entry[0] for entry in reversed(_read_entries(path))}
