"""The Piston-compatible API, under ``/api/v2`` and, like Piston's public server, ``/api/v2/piston``.

Its rules are those of github.com/engineer-man/piston: ``api/src/job.js``, and each package's scripts.
"""

from __future__ import annotations

import base64
import re
import shlex
import signal
from collections.abc import Iterator
from typing import Any

import msgspec
from flask import Blueprint, Response, request
from pydantic import BaseModel, Field, ValidationError

from accord.apps.compat.common import (
    MAX_OUTPUT_BYTES,
    build_limits,
    explain_missing_result,
    installed_versions,
    read_output_text,
    require_authentication,
    run_compat_task,
)
from accord.apps.compat.results import append_advice, reported_result
from accord.apps.compat.runner import (
    CSHARP_PROJECT,
    NODE_ENV,
    Runner,
    define_runner,
    iter_presets,
    split_command,
)
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.model.errors import Invalid, Unschedulable
from accord.core.model.languages import PRESETS, CommandLine, PistonEntry, Preset, install_hint
from accord.core.model.result import Result, StepResult
from accord.gateway.api.responses import plain_json_response

_API_NAME = "piston"
EXECUTE_PATHS = ("/api/v2/execute", "/api/v2/piston/execute")
_SIGNAL_NAMES = {sig.value: sig.name for sig in signal.Signals}
_VERSION_PATTERN = re.compile(r"[v=]?(\d{1,9}(?:\.\d{1,9}){0,2})(?:\.[x*])*(?:-[\w.]+)?")
"""A version or a version prefix, such as 3.11.2 or 3.x."""
_VERSION_RANGE_PATTERN = re.compile(r"[\dx*<>=~^|. -]+")
_DEFAULT_COMPILE_MILLISECONDS = 10_000
_DEFAULT_RUN_MILLISECONDS = 3_000

blueprint = Blueprint(_API_NAME, __name__, url_prefix="/api/v2")
blueprint.before_request(require_authentication)


class _Runtime(msgspec.Struct, frozen=True):
    """One of Piston's languages."""

    preset: Preset
    entry: PistonEntry

    @property
    def name(self) -> str:
        return self.entry.names[0]

    def list_versions(self, installed: dict[str, list[str]]) -> list[str]:
        return _build_runner(self, [self.preset.file]).list_versions(installed)


_CSHARP_NET_NAMES = (
    *("csharp.net", "c#.net", "cs.net", "c#-dotnet", "cs-dotnet", "csharp-dotnet"),
    *("dotnet-c#", "dotnet-cs", "dotnet-csharp"),
)
_SPECIAL_RUNTIMES = (
    _Runtime(PRESETS["csharp"], PistonEntry(names=_CSHARP_NET_NAMES, run="dotnet", suffix=".cs")),
    _Runtime(PRESETS["bash"], PistonEntry(names=("dash",), run="dash MAIN")),
)
"""The Piston runtimes that do not come from one of Accord's language definitions.

The first one runs C# as a .NET project.
"""


def _iter_runtimes() -> Iterator[_Runtime]:
    yield from _SPECIAL_RUNTIMES
    yield from (_Runtime(preset, preset.piston) for preset in iter_presets() if preset.piston)


@blueprint.errorhandler(Invalid)
@blueprint.errorhandler(Unschedulable)
def _handle_invalid(error: Invalid | Unschedulable) -> Response:
    return plain_json_response({"message": error.message}, 400)


@blueprint.errorhandler(ValidationError)
def _handle_validation_error(error: ValidationError) -> Response:
    first = error.errors(include_input=False)[0]
    field = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in first["loc"])[
        1:
    ]
    if first["type"] in ("missing", "string_type", "list_type"):
        is_array = field in ("files", "args")
        message = f"{field} is required as {'an array' if is_array else 'a string'}"
    else:
        message = f"{field or 'body'}: {first['msg']}"
    return plain_json_response({"message": message}, 400)


class SourceFile(BaseModel):
    """A file of the program. The first one in UTF-8 is run."""

    name: str | None = None
    content: str
    encoding: str | None = None

    @property
    def is_code(self) -> bool:
        """False for a data file."""
        return self.encoding not in ("base64", "hex")


class ExecuteRequest(BaseModel, coerce_numbers_to_str=True):
    """A request to run a program. Times are in milliseconds; a memory limit of -1 means none."""

    language: str
    version: str = Field(default="*", max_length=100)
    files: list[SourceFile] = Field(max_length=256)
    stdin: str | None = None
    args: list[str] | None = Field(default=None, max_length=10_000)
    compile_timeout: float | None = Field(default=None, ge=0)
    run_timeout: float | None = Field(default=None, ge=0)
    compile_cpu_time: float | None = Field(default=None, ge=0)
    run_cpu_time: float | None = Field(default=None, ge=0)
    compile_memory_limit: float | None = None
    run_memory_limit: float | None = None


@blueprint.get("/runtimes")
@blueprint.get("/piston/runtimes")
def runtimes() -> Response:
    """List the languages that some executor has, each with its versions."""
    installed = installed_versions(_API_NAME)
    return plain_json_response(
        [
            {
                "language": runtime.name,
                "version": _to_semver(version),
                "aliases": runtime.entry.names[1:],
            }
            for runtime in sorted(_iter_runtimes(), key=lambda runtime: runtime.name)
            for version in runtime.list_versions(installed)
        ]
    )


def _to_semver(version: str) -> str:
    return ".".join([*version.split("."), "0", "0"][:3])


@blueprint.post("/execute")
@blueprint.post("/piston/execute")
def execute() -> Response:
    """Run a program and respond with its output."""
    body = ExecuteRequest.model_validate(request.get_json(force=True))

    runtime = next((r for r in _iter_runtimes() if body.language.lower() in r.entry.names), None)
    language = runtime.name if runtime else ""
    versions = runtime.list_versions(installed_versions(_API_NAME)) if runtime else []
    version = _choose_version(language, body.version, versions)
    if runtime is None or version is None:
        hint = f". {install_hint(runtime.preset.name)}" if runtime and not versions else ""
        raise Invalid(f"{body.language[:50]}-{body.version} runtime is unknown{hint}")

    files, sources = _name_files(body.files, runtime)
    runner = _build_runner(runtime, sources)
    limits = _stage_limits(
        body.run_timeout, body.run_cpu_time, body.run_memory_limit, _DEFAULT_RUN_MILLISECONDS
    )
    compile_limits = _stage_limits(
        body.compile_timeout,
        body.compile_cpu_time,
        body.compile_memory_limit,
        _DEFAULT_COMPILE_MILLISECONDS,
    )

    stdin = body.stdin or ""
    document = {
        **runner.task_fields(files, limits | build_limits(output=MAX_OUTPUT_BYTES), compile_limits),
        "requires": {"language_version": version} if len(versions) > 1 else {},
        "stdin": stdin if stdin.endswith("\n") else f"{stdin}\n",
        "args": body.args,
    }

    task = run_compat_task(_API_NAME, document)
    if (result := reported_result(task)) is None:
        return plain_json_response({"message": explain_missing_result(task)}, 500)

    stages = _stage_results(runner, result)
    stages["run"]["message"] = append_advice(stages["run"]["message"], advise_on_task(task))
    return plain_json_response({**stages, "language": language, "version": _to_semver(version)})


def _choose_version(language: str, requested: str, versions: list[str]) -> str | None:
    """Return the installed version that shares the longest prefix with the request, else the
    default.

    Clients ask for the exact versions of Piston's packages, which are rarely installed here, so a
    different version is accepted. Returns None if another major version of Python is requested.
    """
    match = _VERSION_PATTERN.fullmatch(requested)
    if match is None and not _VERSION_RANGE_PATTERN.fullmatch(requested):
        return None
    parts = match[1].split(".") if match else []
    for length in range(len(parts), 0, -1):
        for version in versions:
            if version.split(".")[:length] == parts[:length]:
                return version
    return versions[0] if versions and not (language == "python" and parts) else None


def _stage_limits(
    timeout: float | None, cpu_time: float | None, memory: float | None, default: float
) -> dict[str, float]:
    wall = timeout or max(default, cpu_time or 0)
    return build_limits(wall=wall / 1000, cpu=(cpu_time or wall) / 1000, memory=memory)


def _name_files(files: list[SourceFile], runtime: _Runtime) -> tuple[dict[str, Any], list[str]]:
    """Return the contents by name, and the names of the source files. The first of those is run."""
    contents: dict[str, Any] = {}
    sources: list[str] = []
    default_name = runtime.preset.file
    is_default_free = all(file.name != default_name for file in files)
    for index, file in enumerate(files):
        name = file.name or (default_name if is_default_free and not index else f"file{index}.code")
        if file.is_code and not sources and not runtime.entry.run:
            name = default_name  # the language's own commands start from this file
        is_header_or_data = "." in name and not name.endswith((".code", runtime.entry.suffix))
        if file.is_code and not (sources and is_header_or_data):
            has_suffix = name.endswith(runtime.entry.suffix) and not name.endswith("_test.go")
            name += "" if has_suffix else runtime.entry.suffix
            sources.append(f"./{name}" if name.startswith(("-", "@")) else name)
        if name in contents:
            raise Invalid(f"Two files are called {name[:100]}. Rename one.")
        contents[name] = _file_content(file)
    if not sources:
        raise Invalid("files must include at least one utf8 encoded file")
    return contents, sources


def _file_content(file: SourceFile) -> str | dict[str, str]:
    if file.encoding == "hex":
        try:
            return {"base64": base64.b64encode(bytes.fromhex(file.content)).decode()}
        except ValueError as error:
            raise Invalid("A file is not in hex. Correct it, or its encoding.") from error
    return file.content if file.is_code else {"base64": file.content}


def _build_runner(runtime: _Runtime, sources: list[str]) -> Runner:
    entry = runtime.entry
    main = sources[0]

    def expand(text: str, first: str) -> CommandLine:
        words = {"MAIN": [first], "FILES": sources}
        command = split_command(text)
        if isinstance(command, str):
            return re.sub(r"\b(MAIN|FILES)\b", lambda match: shlex.join(words[match[0]]), command)
        return tuple(name for word in command for name in words.get(word, [word]))

    if runtime.name == "csharp.net":
        return CSHARP_PROJECT
    if not entry.run:
        return define_runner(runtime.preset, entry)
    script = f"{main.removesuffix('.ts')}.js" if runtime.name == "typescript" else main
    return Runner(
        language=runtime.preset.name,
        file=main,
        compile=expand(entry.compile, main),
        run=expand(entry.run, script),
        hides_compile=runtime.name in ("go", "java"),
        env=NODE_ENV if entry.run.startswith("node") else {},
    )


def _stage_results(runner: Runner, result: Result) -> dict[str, Any]:
    """Return Piston's ``run`` and ``compile`` objects.

    If the program did not compile, Piston repeats that stage as the run.
    """
    stages = {"run": _stage_result(result.execute or result.compile or StepResult())}
    if result.compile and not runner.hides_compile:
        stages["compile"] = _stage_result(result.compile)
    return stages


def _stage_result(step: StepResult) -> dict[str, Any]:
    stdout = read_output_text(step.stdout)
    stderr = read_output_text(step.stderr)

    number: int | None = signal.SIGKILL.value
    status: str | None
    if step.limit in ("wall", "cpu"):
        status = "TO"
        message = "Time limit exceeded"
        if step.limit == "wall":
            message += " (wall clock)"
    elif step.limit == "output":
        is_stderr = step.stderr.size > step.stdout.size
        status = "EL" if is_stderr else "OL"
        message = f"{'stderr' if is_stderr else 'stdout'} length exceeded"
    elif number := step.signal or (number if step.limit == "memory" else None):
        status = "SG"
        message = f"Caught fatal signal {number}"
    else:
        status = "RE" if step.exit_code else None
        message = f"Exited with error status {step.exit_code}"

    return {
        "stdout": stdout,
        "stderr": stderr,
        "output": stdout + stderr,
        "code": None if number else step.exit_code,
        "signal": _SIGNAL_NAMES.get(number, f"SIG{number}") if number else None,
        "status": status,
        "message": message if status else None,
        "memory": step.peak_memory,
        "cpu_time": round(step.cpu_time * 1000),
        "wall_time": round(step.wall_time * 1000),
    }
