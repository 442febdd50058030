"""Builds ``guest/native_init.c`` ahead of time, for executors that have no C compiler.

``python -m accord.sandbox.launch.native_library`` builds it for this machine, and stores it beside its
source. ``make setup`` and the image do that. With ``--portable``, it is built for every supported machine,
as the wheel needs it. Only executors use the library, so that wheel still installs anywhere.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from accord.system.disk import open_replacement

SOURCE = Path(__file__).parents[1] / "guest" / "native_init.c"
CC_FLAGS = ("-O2", "-shared", "-fPIC", "-s", "-Wl,-z,now")
MACHINES = ("x86_64", "aarch64")
BUILD_COMMAND = (sys.executable, "-m", "accord.sandbox.launch.native_library")
_CC_TIMEOUT_SECONDS = 60.0
_ZIG_TIMEOUT_SECONDS = 600.0
_ZIG_REQUIREMENT = "ziglang==0.15.2"
_MIN_GLIBC_VERSION = "2.28"


def locate_prebuilt(machine: str) -> Path:
    """Return the path of the library for a machine such as ``x86_64``. It may not exist.

    The name has a digest of the source, so a library that was built before an update is never used.
    """
    digest = hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:16]
    return SOURCE.with_name(f"native_init-{machine}-{digest}.so")


def compile_library(compiler: Sequence[str], timeout: float = _CC_TIMEOUT_SECONDS) -> bytes:
    """Return the library that a command such as ``cc`` builds. Raises OSError or SubprocessError."""
    with tempfile.TemporaryDirectory(prefix="accord-native-") as directory:
        target = Path(directory, "native_init.so")
        argv = [*compiler, "-o", str(target), *CC_FLAGS, str(SOURCE)]
        subprocess.run(argv, capture_output=True, check=True, timeout=timeout)
        return target.read_bytes()


def _compile_with_zig(machines: Sequence[str]) -> dict[str, bytes]:
    """Return the library for each machine. The compiler takes 400 MB, so it is deleted afterwards."""
    # Imported here, because an executor loads this module, and does not need the client.
    from accord.client.extras import find_installer

    with tempfile.TemporaryDirectory(prefix="accord-zig-") as directory:
        options = ["--no-cache-dir", "--no-compile", "--target", directory]
        pip = [*find_installer(), *options, _ZIG_REQUIREMENT]
        subprocess.run(pip, capture_output=True, check=True, timeout=_ZIG_TIMEOUT_SECONDS)
        caches = [f"ZIG_{scope}_CACHE_DIR={directory}/cache" for scope in ("GLOBAL", "LOCAL")]
        zig = ["env", *caches, f"{directory}/ziglang/zig", "cc", "-target"]
        return {
            machine: compile_library(
                [*zig, f"{machine}-linux-gnu.{_MIN_GLIBC_VERSION}"], _ZIG_TIMEOUT_SECONDS
            )
            for machine in machines
        }


def _compile_for_this_machine() -> dict[str, bytes]:
    machine = os.uname().machine
    try:
        return {machine: compile_library(["cc"])}
    except (OSError, subprocess.SubprocessError):  # there is none, or it lacks libc's headers
        return _compile_with_zig([machine])


def _store(machine: str, library: bytes) -> None:
    for old in SOURCE.parent.glob(f"native_init-{machine}-*.so"):
        old.unlink()
    with open_replacement(locate_prebuilt(machine)) as file:
        os.fchmod(file.fileno(), 0o644)  # an executor may run as another user
        file.write(library)


def main(arguments: list[str]) -> None:
    """Build and store the library. Exits with a message if that fails."""
    if arguments not in ([], ["--portable"]):
        sys.exit("The only option is --portable.")
    try:
        libraries = _compile_with_zig(MACHINES) if arguments else _compile_for_this_machine()
        for machine, library in libraries.items():
            _store(machine, library)
    except (OSError, subprocess.SubprocessError) as error:
        output = getattr(error, "stderr", None) or b""
        sys.exit(
            f"The native init was not built: {output.decode(errors='replace')[-1000:] or error}"
        )


if __name__ == "__main__":
    main(sys.argv[1:])
