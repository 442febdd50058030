"""Gets Debian packages and their dependencies for a root file system, without root.

This machine's apt downloads and verifies them, with a state directory of its own. The packages' installation
scripts do not run.
"""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from accord.core.model.errors import Unavailable
from accord.programs.proxies import require_valid_proxies

_BASE_PACKAGES = ("bash", "coreutils", "dash", "grep", "libc-bin", "sed")
"""The packages that are always included, because others use them without declaring a dependency."""
_APT_CONFIG = """
#clear APT::Update;
#clear DPkg::Post-Invoke;
Dir::State "{state}";
Dir::State::status "{state}/status";
Dir::Cache "{state}";
APT::Install-Recommends "false";
Acquire::Languages "none";
Acquire::Retries "3";
Debug::NoLocking "true";
"""
MERGE_USR_SCRIPT = (
    "for name in bin sbin lib lib64; do mkdir -p usr/$name; ln -s usr/$name $name; done"
)
"""This script prepares an empty root file system."""
EXTRACT_SCRIPT = """
set -o pipefail
for archive in *.deb; do
    dpkg-deb --fsys-tarfile "$archive" | tar -x --keep-directory-symlink
    rm "$archive"
done
"""
"""This script unpacks the downloaded packages.

It must run in a sandbox, because one package may create a symbolic link to an absolute path,
through which another would then write to the host.
"""


def download_packages(
    names: Sequence[str], root: Path, *, with_dependencies: bool = True
) -> list[str]:
    """Put the packages' archives into ``root``. Return each as ``NAME=VERSION``. Raises Unavailable."""
    if not shutil.which("apt-get"):
        raise Unavailable(
            f"The package {names[0]} comes from Debian, but this machine has no apt-get. Run the command "
            "on Debian or Ubuntu, or use --image."
        )

    root.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="accord-apt-") as directory:
        state = Path(directory)
        state.chmod(0o755)  # under root, apt downloads as a user of its own
        for name in ("lists", "archives"):
            (state / name / "partial").mkdir(parents=True)
        (state / "status").touch()
        (state / "apt.conf").write_text(_APT_CONFIG.format(state=state), encoding="utf-8")

        apt = ("apt-get", "-qq", "-c", state / "apt.conf")
        _run(*apt, "update")
        if with_dependencies:
            _run(*apt, "install", "--download-only", "--", *_BASE_PACKAGES, *names)
        else:
            _run(*apt, "download", "--", *names, directory=state / "archives")

        archives = sorted(state.glob("archives/*.deb"))
        for archive in archives:
            shutil.move(archive, root)

    # An archive is named NAME_VERSION_ARCHITECTURE.deb, with the colon of a version's epoch as %3a.
    return ["=".join(unquote(archive.name).split("_")[:2]) for archive in archives]


def _run(*argv: str | Path, directory: Path | None = None) -> None:
    require_valid_proxies()

    completed = subprocess.run(
        argv,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if completed.returncode:
        reason = " ".join(completed.stderr.split())[-600:].rstrip(".")
        raise Unavailable(
            f"Cannot get the packages from Debian: {reason}. Check their names and the network."
        )
