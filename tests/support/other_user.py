"""Probes what another, unprivileged account on this machine can access."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.unprivileged import UID, find_python

_PROGRAM = """
import os, socket, sys
path = sys.argv[2]
try:
    if sys.argv[1] == "connect":
        folder = os.open(os.path.dirname(path), os.O_PATH)
        socket.socket(socket.AF_UNIX).connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
    elif os.path.isdir(path):
        os.listdir(path)
    else:
        open(path, "rb").close()
except OSError as error:
    print(type(error).__name__)
"""


def try_as_other_user(action: str, path: Path) -> str:
    """``connect`` to or ``open`` a path as another user. Return the error's name, or "" on success."""
    argv = [find_python(), "-I", "-S", "-c", _PROGRAM, action, str(path)]
    completed = subprocess.run(
        argv,
        capture_output=True,
        text=True,
        check=True,
        cwd="/",
        user=UID,
        group=UID,
        extra_groups=[],
    )
    return completed.stdout.strip()


def connect_as(uid: int, host: str, port: int) -> socket.socket:
    """Return a TCP connection that belongs to an account, as if its program had made it. Needs root."""
    connection = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    os.fchown(connection.fileno(), uid, -1)
    connection.settimeout(60)
    connection.connect((host, port))
    return connection


@contextmanager
def public_directory() -> Iterator[Path]:
    """Yield a directory that every account can enter, unlike pytest's own."""
    with tempfile.TemporaryDirectory(prefix="accord-tests-", dir="/tmp") as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)
