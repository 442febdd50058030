"""``accord doctor``: what this machine can do, what is missing, and what to do about it."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import msgspec
import typer

from accord.boot.child_server import ETCD, MONGOD, ServerProgram, find_program
from accord.boot.uwsgi import try_port
from accord.cli.connection import load_settings
from accord.cli.options import Config, Data, Json
from accord.cli.output import print_json, printable
from accord.clock import SystemClock
from accord.core.model.errors import Unavailable
from accord.core.model.units import format_size

if TYPE_CHECKING:
    from accord.config import Settings

LITTLE_SPACE = 1 << 30
_SIGNS = {"ok": "✓", "missing": "·", "bad": "✗"}
_COLOURS = {"ok": "green", "missing": "yellow", "bad": "red"}


State = Literal["ok", "missing", "bad"]


class MachineCheck(msgspec.Struct, frozen=True):
    """The result of one check."""

    subject: str
    state: State
    """``missing``: Accord works without it; ``bad``: it does not."""
    detail: str
    remedy: str = ""


def doctor(json: Json = False, data: Data = None, config: Config = None) -> None:
    """Check what works on this machine, and how to fix the rest.

    The exit code is 1 if Accord cannot run here.
    """
    found = []
    for finding in examine(config, data):
        found.append(finding)
        if not json:
            _print(finding)
    if json:
        print_json([msgspec.to_builtins(finding) for finding in found])
    raise typer.Exit(1 if any(f.state == "bad" for f in found) else 0)


def _print(finding: MachineCheck) -> None:
    sign = _SIGNS[finding.state]
    if sys.stdout.isatty():
        sign = typer.style(sign, fg=_COLOURS[finding.state])
    print(f"{sign} {finding.subject:12} {printable(finding.detail)}")
    if finding.remedy:
        print(f"  {'':12} → {finding.remedy}", flush=True)


def examine(config: Path | None, data: Path | None) -> Iterator[MachineCheck]:
    """Look at everything, cheapest first. Raises Invalid for a bad configuration."""
    settings = load_settings(config, data, {})
    yield _python()
    yield _disk(Path(settings.data))
    yield _port(settings.gateway.host, settings.gateway.port, "site")
    yield _program(ETCD, settings.etcd.program)
    yield _program(MONGOD, settings.mongodb.program)
    yield from _box(settings)


def _program(program: ServerProgram, configured: str) -> MachineCheck:
    try:
        return MachineCheck(program.name, "ok", str(find_program(program, configured)))
    except Unavailable as error:
        why = f"not there; only judicators of a cluster need {program.name}"
        return MachineCheck(program.name, "missing", why, error.message.partition(". ")[2])


def _python() -> MachineCheck:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.platform != "linux":
        return MachineCheck(
            "system", "bad", f"this is {sys.platform}", "Accord runs on Linux only."
        )
    return MachineCheck("python", "ok", f"{version} on Linux {os.uname().release}")


def _disk(data: Path) -> MachineCheck:
    remedy = "Choose another directory with --data."
    there = next(path for path in (data, *data.parents) if os.access(path, os.F_OK))
    if not os.access(there, os.W_OK):
        return MachineCheck("disk", "bad", f"{there} cannot be written", remedy)
    free = shutil.disk_usage(there).free
    if free < LITTLE_SPACE:
        detail = f"only {format_size(free)} free for {data}"
        return MachineCheck("disk", "missing", detail, f"Make room. {remedy}")
    return MachineCheck("disk", "ok", f"{format_size(free)} free for {data}")


def _port(host: str, port: int, what: str) -> MachineCheck:
    try:
        try_port(host, port)
    except OSError as error:
        remedy = "If Accord does not run already, choose another port: accord up --port 7100"
        return MachineCheck("port", "missing", f"{port} for the {what}: {error.strerror}", remedy)
    return MachineCheck("port", "ok", f"{port} for the {what} is free")


def _box(settings: Settings) -> Iterator[MachineCheck]:
    """Check the sandbox, and then each language in a box."""
    from accord.sandbox.diagnose import diagnose

    works = True
    for found in diagnose(settings.sandbox, SystemClock(), settings.executor.first_uid):
        works = works and found.ok
        state: State = "bad" if not found.ok else "missing" if found.open else "ok"
        yield MachineCheck(found.what, state, found.detail, found.remedy)
    if works:
        yield from _languages(settings)


def _languages(settings: Settings) -> Iterator[MachineCheck]:
    from accord.core.model.languages import PRESETS
    from accord.executor.probe import probe_languages

    versions, absent = probe_languages(settings)
    for name in (*PRESETS, *(one.name for one in settings.executor.languages)):
        if name in versions:
            yield MachineCheck(name, "ok", versions[name])
        else:
            remedy = (
                f"On Debian: apt-get install {PRESETS[name].package}" if name in PRESETS else ""
            )
            why = absent.get(name, "its test did not answer")
            yield MachineCheck(name, "missing", why, remedy)
