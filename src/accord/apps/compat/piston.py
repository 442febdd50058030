"""The Piston-compatible API, under ``/api/v2`` and, like Piston's public server, ``/api/v2/piston``."""

from __future__ import annotations

import re
import signal
from typing import Any

from flask import Blueprint, Response, request
from pydantic import BaseModel, Field

from accord.apps.compat.common import (
    build_limits,
    explain_missing_result,
    read_output_text,
    require_authentication,
    submit_compat_task,
    wait_for_result,
)
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, get_preset
from accord.core.model.result import StepResult, Verdict
from accord.core.scheduling.executor import own_executors
from accord.gateway.api.responses import plain_json_response
from accord.gateway.http.auth import current_services

_WAIT_TIMEOUT_SECONDS = 300.0
_SIGNAL_NAMES = {sig.value: sig.name for sig in signal.Signals}
_VERSION_PATTERN = re.compile(r"\d+(\.\d+)*")
_VERSION_RANGE_PATTERN = re.compile(r"(\d+(?:\.\d+)*)?(?:\.?[x*])*")
"""A version or a version prefix, such as 3.11.2, 3.x or ``*``."""

blueprint = Blueprint("piston", __name__, url_prefix="/api/v2")
blueprint.before_request(require_authentication)


@blueprint.errorhandler(Invalid)
def _handle_invalid(error: Invalid) -> Response:
    return plain_json_response({"message": error.message}, 400)


class SourceFile(BaseModel):
    """A file of the program. The first one is run."""

    name: str | None = None
    content: str
    encoding: str = "utf8"


class ExecuteRequest(BaseModel):
    """A request to run a program. Times are in milliseconds; a memory limit of -1 means the default."""

    language: str
    version: str = Field(default="*", max_length=100)
    files: list[SourceFile] = Field(max_length=256)
    stdin: str = ""
    args: list[str] = Field(default=[], fail_fast=True)
    compile_timeout: float = 10_000
    run_timeout: float = 3_000
    compile_memory_limit: int = -1
    run_memory_limit: int = -1


@blueprint.get("/runtimes")
@blueprint.get("/piston/runtimes")
def runtimes() -> Response:
    """List the languages that some executor has, each with its versions."""
    return plain_json_response(
        [
            {"language": name, "version": version, "aliases": list(PRESETS[name].aliases)}
            for name, version in _available_runtimes()
        ]
    )


def _available_runtimes() -> list[tuple[str, str]]:
    """Return (language, version) pairs, with each executor's default versions first."""
    entries = set()
    for executor in own_executors(current_services().judicator.executors()):
        for name, reported in executor.info.languages.items():
            version = _VERSION_PATTERN.search(reported)
            entries.add(("@" in name, name.partition("@")[0], version[0] if version else "0"))
    return list(
        dict.fromkeys((name, version) for _, name, version in sorted(entries) if name in PRESETS)
    )


@blueprint.post("/execute")
@blueprint.post("/piston/execute")
def execute() -> Response:
    """Run a program and respond with its output."""
    body = ExecuteRequest.model_validate(request.get_json(force=True))
    language = get_preset(body.language)
    range_match = _VERSION_RANGE_PATTERN.fullmatch(body.version)
    prefix = (range_match[1] or "") if range_match else body.version
    versions = [version for name, version in _available_runtimes() if name == language.name]
    version = next((v for v in versions if f"{v}.".startswith(prefix and f"{prefix}.")), "")
    if not range_match or not version:
        choices = ", ".join(versions) or "none"
        raise Invalid(
            f"There is no version {body.version[:50]} of {language.name}. There are: {choices}.",
            field="version",
        )
    if not body.files:
        raise Invalid("files must have at least one file.", field="files")
    document: dict[str, Any] = {
        "language": language.name,
        "requires": {"language_version": prefix} if prefix else {},
        "source": {"files": _source_files(body.files, language.file)},
        "stdin": body.stdin,
        "args": body.args,
        "limits": build_limits(body.run_timeout / 1000, body.run_memory_limit),
    }
    if language.compile:
        limits = build_limits(body.compile_timeout / 1000, body.compile_memory_limit)
        document["compile"] = {"limits": limits}
    task = wait_for_result(submit_compat_task("piston", document), _WAIT_TIMEOUT_SECONDS)
    result = result_of(task)
    if result is None:
        return plain_json_response({"message": explain_missing_result(task)}, 500)
    response: dict[str, Any] = {"language": language.name, "version": version}
    if result.compile:
        response["compile"] = _stage_result(result.compile, result.verdict)
    return plain_json_response(
        {**response, "run": _stage_result(result.execute or StepResult(), result.verdict)}
    )


def _source_files(files: list[SourceFile], main_file: str) -> dict[str, Any]:
    """Return the files by name. The first is renamed to the language's main file."""
    by_name: dict[str, Any] = {}
    for index, file in enumerate(files):
        name = file.name if index and file.name else f"file{index}" if index else main_file
        if name in by_name:
            raise Invalid(f"Two files are called {name}. Rename one.", field="files")
        by_name[name] = _file_content(file)
    return by_name


def _file_content(file: SourceFile) -> str | dict[str, str]:
    if file.encoding == "base64":
        return {"base64": file.content}
    if file.encoding == "hex":
        try:
            return bytes.fromhex(file.content).decode()
        except ValueError as error:
            raise Invalid(
                "A file in hex must be text. Send it in base64.", field="files"
            ) from error
    return file.content


def _stage_result(step: StepResult, verdict: Verdict) -> dict[str, Any]:
    stdout, stderr = read_output_text(step.stdout), read_output_text(step.stderr)
    timed_out = verdict is Verdict.TIME_LIMIT and step.limit is not None
    signal_number = signal.SIGKILL.value if timed_out else step.signal
    return {
        "stdout": stdout,
        "stderr": stderr,
        "output": stdout + stderr,
        "code": None if signal_number else step.exit_code,
        "signal": _SIGNAL_NAMES.get(signal_number, f"SIG{signal_number}")
        if signal_number
        else None,
    }
