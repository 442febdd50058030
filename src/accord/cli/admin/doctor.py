"""``accord doctor``: check this machine's prerequisites and suggest fixes."""

from __future__ import annotations

import os
import pkgutil
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import msgspec
import typer

from accord.boot.uwsgi import check_can_bind
from accord.cli.connection import load_settings
from accord.cli.local_toolchains import list_local, to_installations
from accord.cli.options import Config, Data, Json
from accord.cli.output import escape_unprintable, print_json
from accord.clock import SystemClock
from accord.core.model.errors import SandboxError, Unavailable
from accord.core.model.languages import install_hint
from accord.core.model.units import format_size
from accord.programs.locate import (
    ETCD,
    MONGOD,
    SystemProgram,
    describe_defect,
    find_program,
    format_version,
    install_advice,
    read_version,
)

if TYPE_CHECKING:
    from accord.config import Settings

LOW_DISK_BYTES = 1 << 30
_STATE_SYMBOLS = {"ok": "✓", "warning": "·", "error": "✗"}
_STATE_COLORS = {"ok": "green", "warning": "yellow", "error": "red"}


CheckState = Literal["ok", "warning", "error"]


class MachineCheck(msgspec.Struct, frozen=True):
    """The result of one check."""

    subject: str
    state: CheckState
    """``error`` means that Accord cannot run."""
    detail: str
    remedy: str = ""


def doctor(
    context: typer.Context, json: Json = False, data: Data = None, config: Config = None
) -> None:
    """Check what works on this machine, and how to fix the rest.

    The exit code is 1 if Accord cannot run here.
    """
    checks = []
    for check in run_checks(config, data, context.obj):
        checks.append(check)
        if not json:
            _print_check(check)
    if json:
        print_json([msgspec.to_builtins(check) for check in checks])
    raise typer.Exit(1 if any(check.state == "error" for check in checks) else 0)


def _print_check(check: MachineCheck) -> None:
    symbol = _STATE_SYMBOLS[check.state]
    if sys.stdout.isatty():
        symbol = typer.style(symbol, fg=_STATE_COLORS[check.state])
    print(f"{symbol} {check.subject:12} {escape_unprintable(check.detail)}")
    if check.remedy:
        print(f"  {'':12} → {check.remedy}", flush=True)


def run_checks(
    config: Path | None, data: Path | None, app_checks: Sequence[str]
) -> Iterator[MachineCheck]:
    """Run all checks, cheapest first. Raises Invalid for a bad configuration.

    ``app_checks`` name functions as ``module:attribute``. If sandboxes work, each gets the settings and
    yields its checks.
    """
    settings = load_settings(config, data, {})
    yield _check_python()
    yield _check_disk(Path(settings.data))
    yield _check_port(settings.gateway.host, settings.gateway.port, "site")
    yield _check_program(ETCD, settings.etcd.program)
    yield _check_program(MONGOD, settings.mongodb.program)
    yield _check_skopeo()
    yield from _check_sandbox(settings, app_checks)


def _check_program(program: SystemProgram, configured: str) -> MachineCheck:
    try:
        path = find_program(program, configured)
    except Unavailable as error:
        if configured:
            return MachineCheck(program.name, "warning", error.message, "Change the setting.")
        detail = f"not found; only a cluster needs {program.name}"
        return MachineCheck(program.name, "warning", detail, install_advice(program))
    version = read_version(path)
    if defect := describe_defect(program, version):
        return MachineCheck(program.name, "warning", f"{path}: {defect}", install_advice(program))
    return MachineCheck(program.name, "ok", f"{format_version(version)} at {path}")


def _check_skopeo() -> MachineCheck:
    if path := shutil.which("skopeo"):
        return MachineCheck("skopeo", "ok", f"at {path}")
    detail = "not found; only accord env create --image needs skopeo"
    remedy = "On Debian: apt-get install skopeo. Without root: conda install -c conda-forge skopeo"
    return MachineCheck("skopeo", "warning", detail, remedy)


def _check_python() -> MachineCheck:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.platform != "linux":
        return MachineCheck(
            "system", "error", f"this is {sys.platform}", "Accord runs on Linux only."
        )
    return MachineCheck("python", "ok", f"{version} on Linux {os.uname().release}")


def _find_nearest_existing(data: Path) -> Path:
    return next(path for path in (data, *data.parents) if os.access(path, os.F_OK))


def _check_disk(data: Path) -> MachineCheck:
    remedy = "Choose another directory with --data."
    nearest_existing = _find_nearest_existing(data)
    if not os.access(nearest_existing, os.W_OK):
        return MachineCheck("disk", "error", f"{nearest_existing} cannot be written", remedy)
    free = shutil.disk_usage(nearest_existing).free
    if free < LOW_DISK_BYTES:
        detail = f"only {format_size(free)} free for {data}"
        return MachineCheck("disk", "warning", detail, f"Free some space. {remedy}")
    return MachineCheck("disk", "ok", f"{format_size(free)} free for {data}")


def _check_port(host: str, port: int, purpose: str) -> MachineCheck:
    try:
        check_can_bind(host, port)
    except OSError as error:
        remedy = "If Accord does not run already, choose another port: accord up --port 7100"
        return MachineCheck(
            "port", "warning", f"{port} for the {purpose}: {error.strerror}", remedy
        )
    return MachineCheck("port", "ok", f"{port} for the {purpose} is free")


def _check_sandbox(settings: Settings, app_checks: Sequence[str]) -> Iterator[MachineCheck]:
    """Check the sandbox and, if it works, each language inside it."""
    from accord.sandbox.diagnose import diagnose

    all_ok = True
    for diagnosis in diagnose(settings.sandbox, SystemClock(), settings.executor.first_uid):
        all_ok = all_ok and diagnosis.ok
        state: CheckState = "ok"
        if not diagnosis.ok:
            state = "error"
        elif diagnosis.inconclusive:
            state = "warning"
        yield MachineCheck(diagnosis.topic, state, diagnosis.detail, diagnosis.remedy)
    if all_ok:
        yield _check_images(settings)
        yield from _check_languages(settings)
        for target in app_checks:
            yield from pkgutil.resolve_name(target)(settings)


def _check_images(settings: Settings) -> MachineCheck:
    """Repeat the self-test in an image on the data directory's file system, as an executor does."""
    from accord.executor.probe import create_sandbox_provider

    directory = _find_nearest_existing(Path(settings.data))
    with closing(create_sandbox_provider(settings)) as provider:
        try:
            reason = provider.check_images(str(directory))
        except SandboxError as error:
            return MachineCheck("images", "error", "are not safe here", error.message)
    if reason:
        return MachineCheck("images", "warning", "tasks in an image cannot run here", reason)
    return MachineCheck("images", "ok", f"tasks can run in images that are kept under {directory}")


def _check_languages(settings: Settings) -> Iterator[MachineCheck]:
    from accord.core.model.languages import PRESETS
    from accord.executor.probe import probe_languages

    versions, absent = probe_languages(settings)
    installed = to_installations(list_local()).toolchains
    for toolchain in installed:
        yield MachineCheck(toolchain.name, "ok", f"{toolchain.version} (installed)")
    configured = [language.name for language in settings.executor.languages]
    missing = []
    for name in (*PRESETS, *configured):
        reason = absent.get(name, "its probe returned no result")
        if name in versions:
            yield MachineCheck(name, "ok", versions[name])
        elif any(toolchain.language == name for toolchain in installed):
            continue
        elif name in configured or "exited with 127" not in reason:
            yield MachineCheck(name, "warning", reason, install_hint(name))
        else:
            missing.append(name)
    if missing:
        remedy = "To install one: accord language install NAME"
        yield MachineCheck("languages", "warning", f"not here: {' '.join(missing)}", remedy)
