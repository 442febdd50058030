"""How another service compiles and runs a language, and the task that does the same."""

from __future__ import annotations

import functools
import re
from collections.abc import Iterator, Mapping
from importlib import resources
from typing import Any

import msgspec

from accord.core.model.languages import (
    HELPER_DIR,
    PRESETS,
    TOOLCHAINS_DIR,
    ApiCommands,
    CommandLine,
    Preset,
)
from accord.core.model.limits import Limits
from accord.core.model.scripts import forward_arguments
from accord.executor.toolchains import add_runtime_flags
from accord.gateway.api.languages import find_language, read_installations

_SHELL_SYNTAX_PATTERN = re.compile(r"""["'$&*;<>|]""")
MISSING_TOOL_EXIT_CODE = 127
"""The exit code of a compile step that lacks a tool or framework, which is not the program's fault."""
NODE_ENV = {
    "NODE_PATH": "/usr/local/lib/node_modules:/usr/lib/node_modules:/usr/share/nodejs:"
    f"{TOOLCHAINS_DIR}/javascript/usr/share/nodejs"
}
"""Where npm, Debian and ``accord language install --benchmark-libraries`` install libraries."""


class Runner(msgspec.Struct, frozen=True, kw_only=True):
    """The commands for one language, with the flags of the original service."""

    language: str | None
    """The preset that an executor must have."""
    file: str
    """The name of the program's file."""
    run: CommandLine
    compile: CommandLine = ()
    hides_compile: bool = False
    """True if the original compiles as part of the run, so a compile error is reported as the run's."""
    scripts: tuple[str, ...] = ()
    """The files of ``scripts/`` that the commands need in ``HELPER_DIR``."""
    env: Mapping[str, str] = {}

    def task_fields(
        self,
        files: Mapping[str, Any],
        limits: Mapping[str, float],
        compile_limits: Mapping[str, float],
    ) -> dict[str, Any]:
        """Return the fields of a task that runs these files."""
        scripts = {f"{HELPER_DIR}/{name}": read_script(name) for name in self.scripts}
        fields: dict[str, Any] = {
            "language": self.language,
            "source": {"files": {**files, **scripts}},
            "execute": {"command": self.run, "env": self.env},
            "limits": limits,
        }
        # Without a command of its own, the task would get the preset's.
        if self.compile or (self.language and find_language(self.language)[0].compile):
            command = self.compile or ("true",)
            fields["compile"] = {"command": command, "env": self.env, "limits": compile_limits}
        return fields

    def list_versions(self, installed: Mapping[str, list[str]]) -> list[str]:
        """Return the versions in ``installed`` that can run these commands. A C# project prefers .NET."""
        if self.compile == CSHARP_PROJECT.compile and "dotnet" in installed:
            return installed["dotnet"][:1]
        return installed.get(self.language or "", [])

    def wrap(self, script: str, limits: Mapping[str, float]) -> Runner:
        """Return a runner whose run command is a bash script, which gets this runner's command as
        ``"$@"``.
        """
        command = self.run
        if isinstance(command, str):
            command = ("bash", "-c", forward_arguments(command), "accord")
        # Add flags such as Java's heap size now. The executor adds them only to the outermost
        # command, which will be bash.
        command = add_runtime_flags(command, msgspec.convert(limits, Limits))
        return msgspec.structs.replace(self, run=("bash", "-c", script, "accord", *command))


def iter_presets() -> Iterator[Preset]:
    """Yield the built-in languages, and then the server's other ones, which cost a remote call."""
    yield from PRESETS.values()
    yield from (p for p in read_installations().presets.values() if p.name not in PRESETS)


def define_runner(preset: Preset, commands: ApiCommands, file: str | None = None) -> Runner:
    """Return a runner with an API's commands for a language, or the preset's own if the API has none."""
    if not commands.run:
        return Runner(
            language=preset.name, file=preset.file, compile=preset.compile, run=preset.run
        )
    return Runner(
        language=preset.name,
        file=file or preset.file,
        compile=split_command(commands.compile),
        run=split_command(commands.run),
    )


def split_command(command: str) -> CommandLine:
    """Split a command into words, unless it has shell syntax, which makes it a bash script."""
    return command if _SHELL_SYNTAX_PATTERN.search(command) else tuple(command.split())


@functools.cache
def read_script(name: str) -> str:
    """Return the text of a file in ``scripts/``."""
    return (resources.files(__package__) / "scripts" / name).read_text(encoding="utf-8")


CSHARP_PROJECT = Runner(
    language="csharp",
    file="Program.cs",
    compile=("bash", f"{HELPER_DIR}/csharp.sh"),
    run=("bash", f"{HELPER_DIR}/run.sh"),
    scripts=("csharp.sh",),
    env=PRESETS["dotnet"].env,
)
"""Runs C# as ``dotnet run`` does in a new console project."""
