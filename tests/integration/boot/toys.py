"""Toy services: small real processes for Boot to supervise, controlled through files."""

from __future__ import annotations

import sys
from pathlib import Path

from accord.boot.process import ServiceSpec

_PROGRAM = """
import os, pathlib, signal, sys, threading
name, folder = sys.argv[1], pathlib.Path(sys.argv[2])
end = threading.Event()
if not (folder / (name + ".deaf")).exists():
    signal.signal(signal.SIGTERM, lambda *_: end.set())
else:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
with (folder / "story").open("a") as story:
    story.write(f"{name} started\\n")
if (folder / (name + ".broken")).exists():
    print("I cannot work", flush=True)
    sys.exit(3)
print('{"message": "I speak JSON"}', "I do not", sep="\\n", flush=True)
(folder / (name + ".new")).write_text(str(os.getpid()))
(folder / (name + ".new")).rename(folder / (name + ".up"))  # so that no test reads it empty
end.wait()
with (folder / "story").open("a") as story:
    story.write(f"{name} stopped\\n")
"""


def toy(
    name: str, directory: Path, needs: tuple[str, ...] = (), *, stop_timeout: float = 10.0
) -> ServiceSpec:
    """A service that is ready when it has written its file."""
    up = directory / f"{name}.up"
    return ServiceSpec(
        name=name,
        argv=(sys.executable, "-c", _PROGRAM, name, str(directory)),
        env={},
        cwd=directory,
        ready=up.exists,
        prepare=lambda: up.unlink(missing_ok=True),
        depends_on=needs,
        stop_timeout=stop_timeout,
    )


def pid(name: str, directory: Path) -> int:
    """The pid of a toy that is up."""
    return int((directory / f"{name}.up").read_text())


def read_events(directory: Path) -> list[str]:
    """Return the start and stop events of the toy services, in order."""
    return (directory / "story").read_text().splitlines()
