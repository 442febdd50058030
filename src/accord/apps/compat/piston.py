"""The API of Piston, below ``/api/v2`` and, as at its public server, ``/api/v2/piston``."""

from __future__ import annotations

import re
import signal
from typing import Any

from flask import Blueprint, Response, request
from pydantic import BaseModel, Field

from accord.apps.compat.common import check_caller, ended, limits_of, submitted, text, why_no_result
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, preset
from accord.core.model.result import StepResult, Verdict
from accord.gateway.api.responses import json_answer
from accord.gateway.http.auth import gateway

_LONGEST = 300.0
"""Seconds for which a request is held."""
_SIGNALS = {one.value: one.name for one in signal.Signals}
_VERSION = re.compile(r"\d+(\.\d+)*")
_RANGE = re.compile(r"(\d+(?:\.\d+)*)?(?:\.?[x*])*")
"""A version or its beginning, such as 3.11.2, 3.x and ``*``."""

door = Blueprint("piston", __name__, url_prefix="/api/v2")
door.before_request(check_caller)


@door.errorhandler(Invalid)
def _refused(error: Invalid) -> Response:
    return json_answer({"message": error.message}, 400)


class File(BaseModel):
    """A file of the program. The first one is run."""

    name: str | None = None
    content: str
    encoding: str = "utf8"


class Execute(BaseModel):
    """A request to run a program. Times are in milliseconds, and limits of -1 are none."""

    language: str
    version: str = Field(default="*", max_length=100)
    files: list[File] = Field(max_length=256)
    stdin: str = ""
    args: list[str] = Field(default=[], fail_fast=True)
    compile_timeout: float = 10_000
    run_timeout: float = 3_000
    compile_memory_limit: int = -1
    run_memory_limit: int = -1


@door.get("/runtimes")
@door.get("/piston/runtimes")
def runtimes() -> Response:
    """List the languages that some executor has, each with its versions."""
    return json_answer(
        [
            {"language": name, "version": version, "aliases": list(PRESETS[name].aliases)}
            for name, version in _runtimes()
        ]
    )


def _runtimes() -> list[tuple[str, str]]:
    """Return languages with their versions: first the usual ones, which executors prefer."""
    found = set()
    for executor in gateway().judicator.executors():
        for name, told in executor.info.languages.items():
            version = _VERSION.search(told)
            found.add(("@" in name, name.partition("@")[0], version[0] if version else "0"))
    return list(dict.fromkeys((name, version) for _, name, version in sorted(found)))


@door.post("/execute")
@door.post("/piston/execute")
def execute() -> Response:
    """Run a program, and answer with what it printed."""
    asked = Execute.model_validate(request.get_json(force=True))
    chosen = preset(asked.language)
    wanted = _RANGE.fullmatch(asked.version)
    wish = (wanted[1] or "") if wanted else asked.version
    known = [version for name, version in _runtimes() if name == chosen.name]
    version = next((v for v in known if f"{v}.".startswith(wish and f"{wish}.")), "")
    if not wanted or not version:
        there = ", ".join(known) or "none"
        raise Invalid(
            f"There is no version {asked.version[:50]} of {chosen.name}. There are: {there}.",
            field="version",
        )
    if not asked.files:
        raise Invalid("files must have at least one file.", field="files")
    document: dict[str, Any] = {
        "language": chosen.name,
        "requires": {"language_version": wish} if wish else {},
        "source": {"files": _files(asked.files, chosen.file)},
        "stdin": asked.stdin,
        "args": asked.args,
        "limits": limits_of(asked.run_timeout / 1000, asked.run_memory_limit),
    }
    if chosen.compile:
        limits = limits_of(asked.compile_timeout / 1000, asked.compile_memory_limit)
        document["compile"] = {"limits": limits}
    task = ended(submitted("piston", document), _LONGEST)
    result = result_of(task)
    if result is None:
        return json_answer({"message": why_no_result(task)}, 500)
    found: dict[str, Any] = {"language": chosen.name, "version": version}
    if result.compile:
        found["compile"] = _stage(result.compile, result.verdict)
    return json_answer({**found, "run": _stage(result.execute or StepResult(), result.verdict)})


def _files(given: list[File], main: str) -> dict[str, Any]:
    """Return the files by name. The first one gets the name that the language runs."""
    found: dict[str, Any] = {}
    for number, file in enumerate(given):
        name = file.name if number and file.name else f"file{number}" if number else main
        if name in found:
            raise Invalid(f"Two files are called {name}. Rename one.", field="files")
        found[name] = _content(file)
    return found


def _content(file: File) -> str | dict[str, str]:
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


def _stage(step: StepResult, verdict: Verdict) -> dict[str, Any]:
    stdout, stderr = text(step.stdout), text(step.stderr)
    late = verdict is Verdict.TIME_LIMIT and step.limit is not None
    number = signal.SIGKILL.value if late else step.signal
    return {
        "stdout": stdout,
        "stderr": stderr,
        "output": stdout + stderr,
        "code": None if number else step.exit_code,
        "signal": _SIGNALS.get(number, f"SIG{number}") if number else None,
    }
