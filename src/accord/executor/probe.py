"""Create the sandbox that the settings describe, and find the languages that work in it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from accord.clock import SystemClock
from accord.config import Settings
from accord.core.model.errors import SandboxError
from accord.executor.toolchains import Toolchains, presets_with
from accord.ports.sandbox import Sandbox
from accord.sandbox.linux import LinuxSandbox


def make_sandbox(settings: Settings) -> Sandbox:
    """Return the box that the settings ask for. Raises SandboxError."""
    _check_mounts(settings)
    return LinuxSandbox(
        settings.sandbox,
        SystemClock(),
        settings.executor.first_uid,
        folder=Path(settings.data) / "executor",
    )


def _check_mounts(settings: Settings) -> None:
    """Raise SandboxError where programs would see the data directory: without root they have our uid."""
    data = Path(settings.data).resolve()
    of_languages = [path for one in settings.executor.languages for path in one.mounts]
    for source in [*(mount.source for mount in settings.sandbox.mounts), *of_languages]:
        if data.is_relative_to(Path(source).expanduser().resolve()):
            raise SandboxError(
                f"Programs could read all data of Accord, because the mount {source!r} contains {data}. "
                "Mount a smaller folder, or choose another data directory."
            )


def probe_languages(settings: Settings) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return the versions of languages that answer in a box, and why others do not. Raises SandboxError."""
    sandbox = make_sandbox(settings)
    try:
        presets = presets_with(settings.executor.languages)
        toolchains = Toolchains(settings.sandbox.mounts, Path.home(), presets)
        toolchains.probe(sandbox, os.cpu_count() or 1)
    finally:
        sandbox.close()
    return toolchains.versions, toolchains.absent
