"""Installs packages from conda-forge into a directory, without root and without conda.

py-rattler runs in a child process, which has its own umask, ends at once on Ctrl-C, and takes the package
index out of memory when it exits.
"""

from __future__ import annotations

import fcntl
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from accord.core.model.errors import Unavailable

CHANNEL = "conda-forge"


def install_packages(specs: Sequence[str], prefix: Path) -> None:
    """Create ``prefix`` with the packages, such as ``mongodb 8.0.*``, and their dependencies.

    Programs end up in ``prefix/bin``, and every user may read them. The directory appears atomically. If it
    already exists, nothing is done. Concurrent calls wait for each other. Raises Unavailable.
    """
    if prefix.exists():
        return
    completed = subprocess.run(
        [sys.executable, "-P", "-m", __name__, str(prefix.absolute()), *specs],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        umask=0o022,
        check=False,
    )
    if not prefix.exists():
        reason = " ".join(completed.stderr.split())[-600:] or f"exit code {completed.returncode}"
        raise Unavailable(
            f"Cannot install {', '.join(specs)} from {CHANNEL} into {prefix}: {reason.rstrip('.')}."
        )


def _create_prefix(prefix: Path, specs: Sequence[str]) -> None:
    import asyncio

    prefix.parent.mkdir(parents=True, exist_ok=True)
    staging = prefix.with_name(f".{prefix.name}.partial")
    with prefix.with_name(f".{prefix.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if prefix.exists():
            return
        shutil.rmtree(staging, ignore_errors=True)  # left by an interrupted installation
        try:
            asyncio.run(_solve_and_install(specs, staging, prefix))
            (staging / "prefix").rename(prefix)
        finally:
            shutil.rmtree(staging, ignore_errors=True)


async def _solve_and_install(specs: Sequence[str], staging: Path, prefix: Path) -> None:
    import rattler

    client = rattler.Client.default_client()  # retries failed downloads
    records = await rattler.solve(
        [CHANNEL],
        specs,
        gateway=rattler.Gateway(cache_dir=staging / "index", client=client),
        virtual_packages=rattler.VirtualPackage.detect(),
    )
    await rattler.install(
        records,
        staging / "prefix",
        cache_dir=staging / "packages",
        client=client,
        execute_link_scripts=False,
        show_progress=False,
        alternative_target_prefix=prefix,
    )


if __name__ == "__main__":
    sys.tracebacklimit = 0  # the reason is enough for the user
    _create_prefix(Path(sys.argv[1]), sys.argv[2:])
