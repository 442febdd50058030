"""``accord doctor``: check this machine's prerequisites and suggest fixes."""

from __future__ import annotations

import os
import pkgutil
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import typer

from accord.boot.uwsgi import check_can_bind
from accord.cli.connection import load_settings
from accord.cli.local_sandbox import ACCEPT_LANDLOCK
from accord.cli.local_toolchains import list_local, to_installations
from accord.cli.options import Config, Data, Json
from accord.cli.output import escape_unprintable, print_json
from accord.core.model.errors import SandboxError, Unavailable
from accord.core.model.languages import PRESETS, install_hint
from accord.core.model.units import format_size
from accord.executor.containers import try_containers
from accord.executor.probe import create_sandbox_provider, probe_languages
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
from accord.sandbox.container.provider import ContainerProvider
from accord.sandbox.diagnose import Diagnosis, diagnose
from accord.sandbox.guest.container.id_map import describe_ids
from accord.sandbox.launch.code_bundle import find_native_library
from accord.sandbox.launch.native_library import BUILD_COMMAND
from accord.system.clock import SystemClock

if TYPE_CHECKING:
    from accord.config import Settings

LOW_DISK_BYTES = 1 << 30
_STATE_SYMBOLS = {"ok": "✓", "warning": "!", "error": "✗"}
_STATE_COLORS = {"ok": "green", "warning": "yellow", "error": "red"}


def doctor(
    context: typer.Context, json: Json = False, data: Data = None, config: Config = None
) -> None:
    """Check what works on this machine, and how to fix the rest.

    The exit code is 1 if accord run cannot run a program here.
    """
    checks = []
    for check in run_checks(config, data, context.obj):
        checks.append(check)
        if not json:
            _print_check(check)
    if json:
        print_json([msgspec.to_builtins(check) for check in checks])
    raise typer.Exit(1 if any(check.state == "error" for check in checks) else 0)


def _print_check(check: Diagnosis) -> None:
    symbol = _STATE_SYMBOLS[check.state]
    if sys.stdout.isatty():
        symbol = typer.style(symbol, fg=_STATE_COLORS[check.state])
    print(f"{symbol} {check.subject:12} {escape_unprintable(check.detail)}")
    if check.remedy:
        print(f"  {'':12} → {check.remedy}", flush=True)


def run_checks(
    config: Path | None, data: Path | None, app_checks: Sequence[str]
) -> Iterator[Diagnosis]:
    """Run all checks, cheapest first. Raises Invalid for a bad configuration.

    ``app_checks`` name functions as ``module:attribute``. If sandboxes work, each gets the settings and
    yields its checks.
    """
    settings = load_settings(config, data, {}, ACCEPT_LANDLOCK)
    yield _check_python()
    yield _check_disk(Path(settings.data))
    yield _check_port(settings.gateway.host, settings.gateway.port, "site")
    yield _check_program(ETCD, settings.etcd.program)
    yield _check_program(MONGOD, settings.mongodb.program)
    yield _check_skopeo()
    yield from _check_sandbox(settings, app_checks)


def _check_program(program: SystemProgram, configured: str) -> Diagnosis:
    try:
        path = find_program(program, configured)
    except Unavailable as error:
        if configured:
            return Diagnosis(program.name, "warning", error.message, "Change the setting.")
        detail = f"not found; only a cluster needs {program.name}"
        return Diagnosis(program.name, "warning", detail, install_advice(program))
    version = read_version(path)
    if defect := describe_defect(program, version):
        return Diagnosis(program.name, "warning", f"{path}: {defect}", install_advice(program))
    return Diagnosis(program.name, "ok", f"{format_version(version)} at {path}")


def _check_skopeo() -> Diagnosis:
    if path := shutil.which("skopeo"):
        return Diagnosis("skopeo", "ok", f"at {path}")
    detail = "not found; only accord env create --image needs skopeo"
    remedy = "On Debian: apt-get install skopeo. Without root: conda install -c conda-forge skopeo"
    return Diagnosis("skopeo", "warning", detail, remedy)


def _check_python() -> Diagnosis:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.platform != "linux":
        return Diagnosis("system", "error", f"this is {sys.platform}", "Accord runs on Linux only.")
    return Diagnosis("python", "ok", f"{version} on Linux {os.uname().release}")


def _find_nearest_existing(data: Path) -> Path:
    return next(path for path in (data, *data.parents) if os.access(path, os.F_OK))


def _check_disk(data: Path) -> Diagnosis:
    remedy = "Choose another directory with --data."
    nearest_existing = _find_nearest_existing(data)
    if not os.access(nearest_existing, os.W_OK):
        return Diagnosis("disk", "warning", f"a server cannot write to {nearest_existing}", remedy)
    free = shutil.disk_usage(nearest_existing).free
    if free < LOW_DISK_BYTES:
        detail = f"only {format_size(free)} free for {data}"
        return Diagnosis("disk", "warning", detail, f"Free some space. {remedy}")
    return Diagnosis("disk", "ok", f"{format_size(free)} free for {data}")


def _check_port(host: str, port: int, purpose: str) -> Diagnosis:
    try:
        check_can_bind(host, port)
    except OSError as error:
        remedy = "If Accord does not run already, choose another port: accord up --port 7100"
        return Diagnosis("port", "warning", f"{port} for the {purpose}: {error.strerror}", remedy)
    return Diagnosis("port", "ok", f"{port} for the {purpose} is free")


def _check_sandbox(settings: Settings, app_checks: Sequence[str]) -> Iterator[Diagnosis]:
    """Check the sandbox and, if it works, each language inside it."""
    checks = diagnose(
        settings.sandbox,
        SystemClock(),
        settings.executor.first_uid,
        settings.judicator.min_isolation,
    )
    yield from checks
    if any(check.state == "error" for check in checks):
        return

    try:
        provider = create_sandbox_provider(settings)
    except SandboxError as error:
        yield Diagnosis("mounts", "error", "are not safe", error.message)
        return

    with closing(provider):
        if provider.isolation().level.startswith("bwrap"):  # the others do not use it
            yield _check_native_init()
        yield (images := _check_images(settings, provider))
        if images.state == "ok":
            yield _check_containers(settings, provider)
        if settings.sandbox.allowed_hosts:
            yield _check_allowed_hosts(provider)
        yield from _check_languages(settings, provider.isolation().level)

    for target in app_checks:
        yield from pkgutil.resolve_name(target)(settings)


def _check_native_init() -> Diagnosis:
    if find_native_library():
        return Diagnosis("native init", "ok", "built")
    detail = "not built, so judging Python takes over three times as much CPU time"
    remedy = f"Install a C compiler, or run: {shlex.join(BUILD_COMMAND)}"
    return Diagnosis("native init", "warning", detail, remedy)


def _check_images(settings: Settings, provider: ContainerProvider) -> Diagnosis:
    """Repeat the self-test in an image on the data directory's file system, as an executor does."""
    directory = _find_nearest_existing(Path(settings.data))
    try:
        reason = provider.check_images(str(directory))
    except SandboxError as error:
        return Diagnosis("images", "warning", "are not safe here", error.message)
    if reason:
        return Diagnosis("images", "warning", "tasks in an image cannot run here", reason)
    return Diagnosis("images", "ok", f"tasks can run in images that are kept under {directory}")


def _check_containers(settings: Settings, provider: ContainerProvider) -> Diagnosis:
    """Try a container on the data directory's file system, as an executor does."""
    parent = _find_nearest_existing(Path(settings.data))
    with tempfile.TemporaryDirectory(prefix="self-test-", dir=parent) as directory:
        support = try_containers(settings, Path(directory), provider, SystemClock())
        if support.runtime is not None:
            support.runtime.close()
    if support.runtime is None:
        detail = "workspaces and autograders cannot run here"
    elif support.runtime.is_single_user:
        detail = "workspaces and autograders can have only the user root"
    else:
        detail = (
            f"workspaces and autograders have the ids {describe_ids(support.runtime.ids.count)}"
        )
    return Diagnosis("containers", "warning" if support.reason else "ok", detail, support.reason)


def _check_allowed_hosts(provider: ContainerProvider) -> Diagnosis:
    if reason := provider.check_allowed_hosts():
        return Diagnosis("network", "warning", "sandboxes cannot reach the allowed hosts", reason)
    return Diagnosis("network", "ok", "sandboxes get a route to the allowed hosts")


def _check_languages(settings: Settings, isolation: str) -> Iterator[Diagnosis]:
    versions, absent = probe_languages(settings)
    installed = to_installations(list_local()).toolchains
    for toolchain in installed:
        yield Diagnosis(toolchain.name, "ok", f"{toolchain.version} (installed)")
    configured = [language.name for language in settings.executor.languages]
    missing = []
    for name in (*PRESETS, *configured):
        reason = absent.get(name, "its probe returned no result")
        if name in versions:
            yield Diagnosis(name, "ok", versions[name])
        elif any(toolchain.language == name for toolchain in installed):
            continue
        elif name in configured or "exited with 127" not in reason:
            yield Diagnosis(name, "warning", reason, install_hint(name, isolation))
        else:
            missing.append(name)
    if missing:
        remedy = install_hint("NAME", isolation)
        yield Diagnosis("languages", "warning", f"not here: {' '.join(missing)}", remedy)
