"""Fetches Python for Linux from conda-forge: ``python fetch_python.py 3.12 x86_64 FOLDER``.

It is a program, since py-rattler is large and is installed only when it is needed (``environments.create``).
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

_SYSTEM = {"__unix": "0", "__linux": "4.18", "__glibc": "2.28"}
"""The oldest executors on which it must run, as for wheels."""
_UNUSED = ("__pycache__", "config-*", "ensurepip", "idlelib", "lib2to3", "test", "turtledemo")


async def _install(version: str, machine: str, folder: str) -> None:
    import rattler as conda  # type: ignore[import-not-found]  # see the top

    system = [
        conda.GenericVirtualPackage(
            conda.PackageName(name), conda.Version(number), conda.BuildString("0")
        )
        for name, number in _SYSTEM.items()
    ]
    platform = conda.Subdir(f"linux-{machine.removeprefix('x86_')}")
    packages = await conda.solve(
        ["conda-forge"],
        [f"python {version}.*"],
        platforms=[platform, "noarch"],
        virtual_packages=system,
    )
    await conda.install(
        packages,
        folder,
        platform=platform,
        execute_link_scripts=False,
        show_progress=False,
        alternative_target_prefix="/env/.python",  # where it looks for time zones and certificates
    )


def _copy(version: str, source: Path, target: Path) -> None:
    """Copy what programs need. Links become files, because an environment has no links."""
    for part in (f"lib/python{version}", "share/zoneinfo", "ssl"):
        shutil.copytree(source / part, target / part, ignore=shutil.ignore_patterns(*_UNUSED))
    for library in source.glob("lib/*.so.*"):
        if not library.name.startswith("libpython"):  # the program has it built in
            shutil.copy(library, target / "lib")
    (target / "bin").mkdir()
    shutil.copy(source / "bin/python3", target / "bin")
    (target / "bin/python").write_bytes(b'#!/bin/sh\nexec "$0"3 "$@"\n')


def main(version: str, machine: str, target: str) -> None:
    """Put that Python into the folder ``target``."""
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(_install(version, machine, folder))
        _copy(version, Path(folder), Path(target))


if __name__ == "__main__":
    sys.tracebacklimit = 0  # the reason is enough for the user
    main(*sys.argv[1:])
