"""The check of ``accord doctor`` for the libraries that code benchmarks assume.

It runs as tasks, so it sees the toolchains that programs get, which need not be this machine's own.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import msgspec

from accord.cli.errors import CliError
from accord.cli.local_toolchains import list_local
from accord.cli.user import in_process
from accord.client import Client, NotFound
from accord.client.api import resolve_server
from accord.client.errors import AccordClientError
from accord.client.http.transport import Transport
from accord.config import Settings
from accord.core.model.errors import AccordError
from accord.core.model.languages import PRESETS
from accord.executor.probe import probe_languages
from accord.grader.trials.benchmark_libraries import (
    build_library_check,
    format_install_command,
    list_runnable_languages,
)
from accord.sandbox.diagnose import Diagnosis

_SUBJECT = "benchmarks"
_TIMEOUT_SECONDS = 60.0
_JEST = "Jest"
"""No toolchain can have Jest, because conda-forge lacks it and Debian's needs Debian's Node.js."""
_PROBES = {
    name: {**probes, **({_JEST: "command -v jest"} if name == "javascript" else {})}
    for name, preset in PRESETS.items()
    if (probes := preset.install.benchmark_libraries.probes)
}


def check_benchmark_libraries(settings: Settings) -> Iterator[Diagnosis]:
    """Yield the result of checking each available language, on the server or else on this machine."""
    try:
        yield _diagnose(settings)
    except (CliError, AccordError, TimeoutError) as error:
        yield Diagnosis(_SUBJECT, "warning", f"could not be checked: {error}", "Try again.")


def _diagnose(settings: Settings) -> Diagnosis:
    place = "on the server"
    environment = settings.gateway.compat_environment("sandboxfusion")
    try:
        environment = _ask_for_environment()
        place += f", in the environment {environment}" if environment else ""
        missing = _check_server(environment)
    except AccordClientError as error:
        if environment:
            remedy = (
                "Start the server, create the environment, and set ACCORD_URL and ACCORD_TOKEN."
            )
            detail = f"the environment {environment} could not be checked: {error}"
            return Diagnosis(_SUBJECT, "warning", detail, remedy)
        place = "on this machine"
        missing = _check_this_machine(settings)

    if not (names := [name for libraries in missing.values() for name in libraries]):
        return Diagnosis(
            _SUBJECT, "ok", f"the languages {place} have the libraries that they assume"
        )

    remedies = ["Only code benchmarks need them"]
    if environment:
        remedies.append("Add them to the environment")
    if languages := [name for name, libraries in missing.items() if set(libraries) - {_JEST}]:
        remedies.append(f"For toolchains: {format_install_command(languages)}")
    if _JEST in names:
        remedies.append("For Jest, run deploy/benchmark-libraries.sh as root")
    return Diagnosis(
        _SUBJECT, "warning", f"missing {place}: {', '.join(names)}", ". ".join(remedies)
    )


def _ask_for_environment() -> str | None:
    """Return the environment of the server's SandboxFusion API, if any. Raises AccordClientError."""
    with contextlib.closing(Transport(*resolve_server(None, None), _TIMEOUT_SECONDS)) as transport:
        try:
            name: str | None = transport.json("GET", "/v1/environment")["name"]
        except NotFound:  # the API is off
            return None
    return name


def _check_server(environment: str | None) -> dict[str, list[str]]:
    def run(fields: Mapping[str, Any]) -> str | None:
        task = client.run(**fields, environment=environment, timeout=_TIMEOUT_SECONDS)
        return task.stdout if task.ok else None

    with Client() as client:
        languages = list_runnable_languages(client, environment)
        return {name: _list_missing(name, run) for name in _PROBES if name in languages}


def _check_this_machine(settings: Settings) -> dict[str, list[str]]:
    installed = (local.installation.toolchain.language for local in list_local())
    languages = {*probe_languages(settings)[0], *installed}
    run = partial(_run_locally, settings)
    return {name: _list_missing(name, run) for name in _PROBES if name in languages}


def _run_locally(settings: Settings, fields: Mapping[str, Any]) -> str | None:
    overrides = {"sandbox": {"mounts": msgspec.to_builtins(settings.sandbox.mounts)}}
    with in_process.run_task(fields, lambda *_: None, overrides=overrides) as finished:
        return finished.file("", "stdout").decode() if finished and finished.task.ok else None


def _list_missing(language: str, run: Callable[[Mapping[str, Any]], str | None]) -> list[str]:
    """Return the libraries that a language lacks. ``run`` returns a task's output, or None if it fails.

    Raises CliError, and the errors of ``run``.
    """
    output = run(build_library_check(PRESETS[language], _PROBES[language]))
    if output is None:
        raise CliError(f"the check of {language} failed")
    return output.splitlines()
