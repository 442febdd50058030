"""Asks a toolchain whether it has the libraries that code benchmarks assume.

Without one of them a correct program fails just as a wrong one does, and the score is silently too low.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping
from typing import Any

from accord.client import Client
from accord.core.model.languages import Preset


def build_library_check(preset: Preset, probes: Mapping[str, str]) -> dict[str, Any]:
    """Return the fields of a task that prints, one per line, each name whose bash command fails."""
    lines = (f"({probe}) &>/dev/null || echo {shlex.quote(name)}" for name, probe in probes.items())
    compile_step = {"compile": {"command": ["true"]}} if preset.compile else {}
    return {
        "name": f"libraries of {preset.name}",
        "language": preset.name,
        "execute": {"command": "\n".join(lines)},
        **compile_step,
    }


def list_runnable_languages(client: Client, environment: str | None) -> Collection[str]:
    """Return the languages of the environment's image if it has one, or else those of the server."""
    for found in client.environments(environment) if environment else ():
        if found["image"]:
            return list(found["image"]["languages"])
    return client.languages()


def format_install_command(languages: Collection[str]) -> str:
    """Return the command that installs languages with their benchmark libraries."""
    return f"accord language install {' '.join(sorted(languages))} --benchmark-libraries"
