"""Downloads Python for Linux from conda-forge: ``python fetch_python.py 3.12 x86_64 DIRECTORY``.

This is a separate script because py-rattler is large and installed only on demand.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

_MIN_SYSTEM_VERSIONS = {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"}
"""The oldest executor system supported, the same as for wheels."""
_EXCLUDED_PATTERNS = (
    "__pycache__",
    "config-*",
    "ensurepip",
    "idlelib",
    "lib2to3",
    "test",
    "turtledemo",
)


async def _install(version: str, machine: str, directory: str) -> None:
    import rattler as conda

    virtual_packages = [
        conda.GenericVirtualPackage(
            conda.PackageName(name), conda.Version(min_version), conda.BuildString("0")
        )
        for name, min_version in _MIN_SYSTEM_VERSIONS.items()
    ]
    platform = conda.Subdir(f"linux-{machine.removeprefix('x86_')}")
    packages = await conda.solve(
        ["conda-forge"],
        [f"python {version}.*"],
        platforms=[platform, "noarch"],
        virtual_packages=virtual_packages,
    )

    await conda.install(
        packages,
        directory,
        platform=platform,
        execute_link_scripts=False,
        show_progress=False,
        # Python looks for time zones and certificates under this prefix.
        alternative_target_prefix="/env/.python",
    )


def _copy_runtime(version: str, source: Path, target: Path) -> None:
    """Copy the files needed at run time. Symlinks are dereferenced, because environments cannot have any."""
    for part in (f"lib/python{version}", "share/zoneinfo", "ssl"):
        shutil.copytree(
            source / part, target / part, ignore=shutil.ignore_patterns(*_EXCLUDED_PATTERNS)
        )
    for library in source.glob("lib/*.so.*"):
        if not library.name.startswith("libpython"):  # statically linked into the binary
            shutil.copy(library, target / "lib")
    (target / "bin").mkdir()
    shutil.copy(source / "bin/python3", target / "bin")
    (target / "bin/python").write_bytes(b'#!/bin/sh\nexec "$0"3 "$@"\n')


def main(version: str, machine: str, target: str) -> None:
    """Install that Python version into the directory ``target``."""
    with tempfile.TemporaryDirectory() as temp_dir:
        asyncio.run(_install(version, machine, temp_dir))
        _copy_runtime(version, Path(temp_dir), Path(target))


if __name__ == "__main__":
    sys.tracebacklimit = 0  # the reason is enough for the user
    main(*sys.argv[1:])
