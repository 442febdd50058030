"""A stand-in for a Kubernetes pod: a user namespace with 65,536 ids, in which a command runs as uid 10001."""

from __future__ import annotations

import sys
from pathlib import Path

POD_UID = 10_001
IMAGE_RANGES = ("1878982656:65536", "10002:55532")
"""The ranges that deploy/Dockerfile grants."""
_ENTER_USER_NAMESPACE = """
import ctypes, os, sys
read_fd, write_fd = os.pipe()
if not os.fork():
    os.read(read_fd, 1)
    for kind in ("uid", "gid"):
        with open(f"/proc/{os.getppid()}/{kind}_map", "w") as file:
            file.write("0 0 65536")
    os._exit(0)
assert ctypes.CDLL(None).unshare(0x1000_0000) == 0
os.write(write_fd, b"!")
assert os.wait()[1] == 0
os.execvp(sys.argv[1], sys.argv[1:])
"""


def enter_pod(directory: Path, *options: str, ranges: tuple[str, ...] = IMAGE_RANGES) -> list[str]:
    """Return the prefix with which root runs a command in a pod. ``options`` are those of setpriv."""
    (directory / "subids").write_text("".join(f"accord:{text}\n" for text in ranges))
    (directory / "passwd").write_text(f"accord:x:{POD_UID}:{POD_UID}::/:/bin/sh\n")
    script = (
        f"for f in /etc/sub[ug]id; do mount --bind {directory}/subids $f; done; "
        f'mount --bind {directory}/passwd /etc/passwd; cd /; exec "$@"'
    )
    return [
        *("unshare", "-m", "sh", "-ec", script, "-"),
        *(sys.executable, "-ISc", _ENTER_USER_NAMESPACE),
        *("setpriv", f"--reuid={POD_UID}", f"--regid={POD_UID}", "--clear-groups", *options),
    ]
