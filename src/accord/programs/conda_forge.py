"""Installs packages from conda-forge into a directory, without root and without conda.

The installer, py-rattler, runs in a child process. That way it has its own umask, Ctrl-C ends it at
once, and the memory of the package index is freed when it exits.
"""

from __future__ import annotations

import fcntl
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from accord.core.model.errors import Unavailable
from accord.programs.proxies import require_valid_proxies

CHANNEL = "conda-forge"
_MIN_LINUX_VERSION = "4.18"


def install_packages(specs: Sequence[str], prefix: Path) -> None:
    """Create ``prefix`` with the packages, such as ``mongodb 8.0.*``, and their dependencies.

    Programs end up in ``prefix/bin``, and every user may read them. The directory appears atomically. If it
    already exists, nothing is done. Concurrent calls wait for each other. Raises Unavailable.
    """
    if prefix.exists():
        return
    _run_child(specs, prefix, str(prefix.absolute()), "", stderr=subprocess.STDOUT)


def install_portable_packages(
    specs: Sequence[str], prefix: Path, mount_point: str, glibc_version: str
) -> None:
    """Create ``prefix`` for use at ``mount_point`` on any machine of this architecture with that glibc.

    Progress goes to stderr. Raises Unavailable.
    """
    _run_child(specs, prefix, mount_point, glibc_version, stderr=None)


def _run_child(
    specs: Sequence[str], prefix: Path, target: str, glibc_version: str, stderr: int | None
) -> None:
    require_valid_proxies()

    completed = subprocess.run(
        [sys.executable, "-P", "-m", __name__, prefix.absolute(), target, glibc_version, *specs],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=stderr,
        text=True,
        errors="replace",
        umask=0o022,
        check=False,
    )
    if not prefix.exists():
        reason = " ".join(completed.stdout.split())[-600:] or f"exit code {completed.returncode}"
        raise Unavailable(
            f"Cannot install {', '.join(specs)} from {CHANNEL} into {target}: {reason.rstrip('.')}."
        )


def _create_prefix(prefix: Path, target: str, glibc_version: str, specs: Sequence[str]) -> None:
    import asyncio

    prefix.parent.mkdir(parents=True, exist_ok=True)
    staging = prefix.with_name(f".{prefix.name}.partial")
    with prefix.with_name(f".{prefix.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if prefix.exists():
            return
        shutil.rmtree(staging, ignore_errors=True)  # left by an interrupted installation
        try:
            asyncio.run(_solve_and_install(specs, staging, target, glibc_version))
            (staging / "prefix").rename(prefix)
        finally:
            shutil.rmtree(staging, ignore_errors=True)


async def _solve_and_install(
    specs: Sequence[str], staging: Path, target: str, glibc_version: str
) -> None:
    import rattler

    client = rattler.Client.default_client()  # retries failed downloads
    system = [package.into_generic() for package in rattler.VirtualPackage.detect()]
    if glibc_version:  # nothing may depend on this machine's CPU model or GPU
        versions = {"__unix": "0", "__linux": _MIN_LINUX_VERSION, "__glibc": glibc_version}
        system = [
            rattler.GenericVirtualPackage(
                rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
            )
            for name, version in versions.items()
        ]
        archspec = rattler.PackageName("__archspec")
        system.append(
            rattler.GenericVirtualPackage(
                archspec, rattler.Version("1"), rattler.BuildString(platform.machine())
            )
        )

    records = await rattler.solve(
        [CHANNEL],
        specs,
        gateway=rattler.Gateway(cache_dir=staging / "index", client=client),
        virtual_packages=system,
    )

    if glibc_version:
        megabytes = sum(record.size or 0 for record in records) / 1e6
        os.write(2, f"Downloading {len(records)} packages ({megabytes:.0f} MB).\n".encode())
    await rattler.install(
        records,
        staging / "prefix",
        cache_dir=staging / "packages",
        client=client,
        execute_link_scripts=False,
        show_progress=os.isatty(2),
        alternative_target_prefix=Path(target),
    )


if __name__ == "__main__":
    sys.tracebacklimit = 0  # the reason is enough for the user
    sys.stderr = sys.stdout  # the parent reports it, while progress goes to descriptor 2
    _create_prefix(Path(sys.argv[1]), sys.argv[2], sys.argv[3], sys.argv[4:])
