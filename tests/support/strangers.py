"""What another account of this machine can do: one that owns nothing, in a process of its own."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.ordinary import UID, python

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another account")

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


def stranger(what: str, path: Path) -> str:
    """Let another account ``connect`` to a path, or ``open`` it. The name of its error, empty if it could."""
    argv = [python(), "-I", "-S", "-c", _PROGRAM, what, str(path)]
    done = subprocess.run(
        argv,
        capture_output=True,
        text=True,
        check=True,
        cwd="/",
        user=UID,
        group=UID,
        extra_groups=[],
    )
    return done.stdout.strip()


@contextmanager
def open_folder() -> Iterator[Path]:
    """A folder that every account can enter, as pytest's own are not."""
    with tempfile.TemporaryDirectory(prefix="accord-tests-", dir="/tmp") as folder:
        Path(folder).chmod(0o755)
        yield Path(folder)
