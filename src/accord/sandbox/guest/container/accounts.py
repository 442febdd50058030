"""Looks up users in a container's /etc/passwd and /etc/group, as ``docker exec --user`` does.

This code runs in the agent, the container's pid 1. It avoids the C library's lookup functions, which
would load the image's untrusted NSS modules into that process.
"""

from __future__ import annotations

import os
import stat

from accord.sandbox.guest.container.id_map import describe_ids, list_id_blocks
from accord.sandbox.guest.unpack_layer import ID_COUNT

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

    Creating it raises OSError if the container has no such user or group among its ``id_count`` ids.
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
        home = self.home if os.path.isdir(self.home) else "/"
        return os.path.normpath(os.path.join(home, path[1:].lstrip("/")))


def find_single_account(name: str, *, is_default: bool) -> UnixAccount:
    """Return root, the only account of a container with a single uid. Raises OSError for any other.

    Root stands in for the default user, unless a request has named that user.
    """
    if name == DEFAULT_USER and is_default:
        os.makedirs(DEFAULT_HOME, exist_ok=True)
        account = UnixAccount("root")
        account.home = DEFAULT_HOME
        return account
    if not set(name.split(":")) <= {"root", "0"}:
        raise PermissionError(
            f"Nothing can run as {name}, because this workspace has only the user root. Ask an "
            "administrator to switch off workspaces.single_user"
        )
    return UnixAccount("root")


def _parse_id(text: str, kind: str, id_count: int) -> int:
    if not (text.isascii() and text.isdigit()):
        raise OSError(
            f"The workspace has no {kind} {text!r}. Create it first, for example with {kind}add"
        )
    if len(text) > 5 or not any(int(text) in block for block in list_id_blocks(id_count)):
        raise OSError(
            f"The {kind} {text} cannot be used, because this workspace has only the ids "
            f"{describe_ids(id_count)}"
        )
    return int(text)


def open_regular_file(path: str, flags: int, mode: int = 0o644) -> int:
    """Open a file without ever blocking the agent. Raises OSError for a pipe or a device."""
    fd = os.open(path, flags | os.O_NONBLOCK | os.O_NOCTTY, mode)
    status = os.fstat(fd)
    if not stat.S_ISREG(status.st_mode) or status.st_dev == os.stat("/proc").st_dev:
        os.close(fd)
        raise OSError(f"{path} is not a regular file")
    return fd


def _read_entries(path: str) -> list[list[str]]:
    try:
        with open(open_regular_file(path, os.O_RDONLY), "rb") as file:
            text = os.fsdecode(file.read(min(os.fstat(file.fileno()).st_size, _MAX_FILE_BYTES)))
    except OSError:  # treat it as empty, so that root can still run commands and repair the file
        return []
    return [line.split(":") for line in text.splitlines() if line.count(":") >= 3]


def _find_entry(path: str, name_or_id: str) -> list[str]:
    """Return the fields of the first line with this name or number; none if there is no such line."""
    return next((entry for entry in _read_entries(path) if name_or_id in (entry[0], entry[2])), [])


def append_line(path: str, line: str, mode: int = 0o644) -> None:
    """Add a line to a file, which is created if necessary. Raises OSError."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(open_regular_file(path, os.O_RDWR | os.O_CREAT, mode), "ab") as file:
        if file.tell() and os.pread(file.fileno(), 1, file.tell() - 1) != b"\n":
            file.write(b"\n")
        file.write(f"{line}\n".encode())


def _create_default_user() -> None:
    """Add the default user, who may use sudo without a password, as at E2B."""
    name = DEFAULT_USER
    os.makedirs(DEFAULT_HOME, exist_ok=True)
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
