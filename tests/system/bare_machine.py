"""A minimal Debian with only what the README asks for, and a fresh clone that an ordinary user owns.

It is entered with ``pivot_root``, because the kernel refuses user namespaces, and so sandboxes, in a chroot.
It shares the host's kernel and network.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.requirements import require
from tests.support.uids import FIRST_UID
from tests.system.debian import CERTIFICATES, bootstrap_debian

_UID = FIRST_UID + 300
_HOME = "/home/user"
_CLONE = f"{_HOME}/accord"
_NETWORK_VARIABLES = (
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "pip_index_url",
    "pip_default_timeout",
)
_ENTER_SCRIPT = f"""
mount --bind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount --rbind /sys sys
mount --rbind /dev dev
mount -t tmpfs shm dev/shm
/sbin/pivot_root . mnt
cd {_CLONE}
umount --lazy /mnt
setpriv --reuid={_UID} --regid={_UID} --clear-groups bash -ec "$1"
exit  # keeps this shell as the init process, which reaps orphans
"""


class BareMachine:
    """A root file system in the directory ``root``."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def run(self, script: str, **variables: str) -> str:
        """Run a Bash script in the clone as the user, and return its stdout and stderr. It must succeed."""
        env = {k: v for k, v in os.environ.items() if k.lower() in _NETWORK_VARIABLES}
        env |= {"PATH": "/opt/python/bin:/usr/bin:/bin", "HOME": _HOME, "USER": "user"}
        env |= {"PIP_CERT": str(CERTIFICATES), "SSL_CERT_FILE": str(CERTIFICATES)}
        unshare = ["unshare", "--mount", "--pid", "--ipc", "--kill-child"]
        completed = subprocess.run(
            [*unshare, "sh", "-ec", _ENTER_SCRIPT, self.root, script],
            env=env | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        print(completed.stdout)  # noqa: T201  # pytest shows it in full if the test fails
        assert completed.returncode == 0, f"{script} failed"
        return completed.stdout

    def install(self, suite: str, python_prefix: Path | None) -> None:
        """Install the system, the user and the clone. See ``open_bare_machine``."""
        packages = ["make", "git"] if python_prefix else ["make", "git", "python3-venv"]
        bootstrap_debian(suite, self.root, packages)
        if python_prefix:
            shutil.copytree(python_prefix, self.root / "opt/python", symlinks=True)
        shutil.copy("/etc/hosts", self.root / "etc")
        add_user = ["useradd", "--no-log-init", "--create-home", f"--uid={_UID}", "user"]
        subprocess.run(["chroot", self.root, *add_user], check=True, capture_output=True)
        self._clone_checkout()

    def _clone_checkout(self) -> None:
        """Clone this checkout, with its uncommitted changes to tracked files."""
        clone = f"{self.root}{_CLONE}"
        subprocess.run(["git", "clone", "--quiet", "--no-hardlinks", ROOT, clone], check=True)
        if changes := subprocess.check_output(["git", "diff", "--binary", "HEAD"], cwd=ROOT):
            subprocess.run(["git", "apply", "--index"], input=changes, cwd=clone, check=True)
        subprocess.run(["chown", "-R", f"{_UID}:{_UID}", clone], check=True)


@contextmanager
def open_bare_machine(suite: str, python_prefix: Path | None = None) -> Iterator[BareMachine]:
    """Yield a machine with a Debian release, such as ``trixie``, and delete it afterwards.

    If ``python_prefix`` is given, that installation is copied to ``/opt/python`` and is the only Python.
    """
    require("mounts", "mmdebstrap", "git")
    with tempfile.TemporaryDirectory(prefix="accord-bare-") as directory:
        machine = BareMachine(Path(directory, "system"))
        machine.install(suite, python_prefix)
        yield machine
