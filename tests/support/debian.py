"""Builds minimal Debian systems from packages, so that tests need no image registry."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.support.requirements import skip_missing_dependency

CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")
_SLIM_DPKG_OPTIONS = (
    "force-unsafe-io",
    *(f"path-exclude=/usr/share/{name}/*" for name in ("doc", "info", "locale", "man")),
)
"""As in the published slim image: skip documentation and locales, and do not fsync."""


def bootstrap_debian(suite: str, target: Path, packages: Sequence[str], *arguments: str) -> None:
    """Create a directory or a tar file with Debian's required packages and ``packages``.

    The system trusts the same certificate authorities as the host. ``arguments`` are passed to mmdebstrap.
    """
    argv = ["mmdebstrap", "--variant=minbase"]
    argv += [f"--include={package}" for package in ("ca-certificates", *packages)]
    argv += [f"--dpkgopt={option}" for option in _SLIM_DPKG_OPTIONS]
    argv += [f"--customize-hook=copy-in {CERTIFICATES} {CERTIFICATES.parent}"]
    # In a mount namespace, so that a killed mmdebstrap cannot leave the host's /dev mounted in the target.
    subprocess.run(
        ["unshare", "--mount", *argv, suite, target, *arguments],
        stdin=subprocess.DEVNULL,
        check=True,
    )


def unpack_packages(suite: str, architecture: str, target: Path, *packages: str) -> None:
    """Extract packages and their dependencies into ``target``, and run none of their scripts."""
    argv = ["mmdebstrap", "--variant=extract", f"--architectures={architecture}"]
    argv += ["--skip=check/qemu"]  # it would look for a way to run the packages' scripts
    argv += [f"--include={package}" for package in packages]
    completed = subprocess.run(
        [*argv, suite, target], stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if completed.returncode != 0:
        skip_missing_dependency(f"Cannot download {', '.join(packages)}: {completed.stderr}")
