"""A language is offered only if its probe succeeds in a sandbox set up as for its tasks."""

from __future__ import annotations

import logging

import pytest

from accord.config import ToolchainSettings
from accord.core.model import languages
from accord.core.model.errors import SandboxError
from accord.core.model.languages import Preset
from accord.core.model.limits import MIB, Limits
from accord.core.model.spec import Requirements
from accord.executor.toolchains import (
    DEFAULT_PATH,
    Toolchains,
    add_runtime_flags,
    merge_presets,
    sandbox_env,
)
from accord.ports.sandbox import Command, Mount
from tests.support.builders import make_spec
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider

PRESETS = {
    name: Preset(name=name, title=name, file="main", run=("./main",), probe=(f"{name}c", "-v"))
    for name in ("good", "absent", "broken", "slow")
}
ACTS = {
    "goodc": ScriptedProgram(stdout=b"goodc 1.2\nmore\n"),
    "absentc": ScriptedProgram(stderr=b"absentc: not found\n", exit_code=127),
    "brokenc": ScriptedProgram(fails=SandboxError("The box broke.")),
    "slowc": ScriptedProgram(exit_code=0, limit="wall"),
}


def test_only_working_languages_are_offered_and_failures_are_logged(tmp_path, caplog):
    provider = ScriptedSandboxProvider(ACTS)
    toolchains = Toolchains((), tmp_path, PRESETS)
    with caplog.at_level(logging.INFO):
        toolchains.probe(provider, 2)
    assert toolchains.versions == {"good": "goodc 1.2"}
    reason = {r.language: r.reason for r in caplog.records if hasattr(r, "language")}
    assert reason["absent"] == "absentc -v exited with 127: absentc: not found"
    assert reason["broken"] == "The box broke."
    assert "limit wall" in reason["slow"]
    assert all(sandbox.closed for sandbox in provider.sandboxes)


@pytest.mark.parametrize(
    ("name", "is_writable", "is_cached"),
    [("data", True, True), ("data", False, False), ("bin", True, False)],
)
def test_versions_are_cached_unless_a_mount_may_hold_tools(
    tmp_path, monkeypatch, name, is_writable, is_cached
):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    mounts = [Mount(source=str(tmp_path / name), writable=is_writable)]
    for version in (b"1", b"2"):
        toolchains = Toolchains(
            mounts, tmp_path, {"bash": languages.PRESETS["bash"]}, use_cache=True
        )
        toolchains.probe(ScriptedSandboxProvider({"bash": ScriptedProgram(stdout=version)}), 1)
    assert toolchains.versions == {"bash": "1" if is_cached else "2"}


def test_a_version_on_stderr_counts(tmp_path):
    sandbox = ScriptedSandboxProvider({**ACTS, "goodc": ScriptedProgram(stderr=b"javac 17\n")})
    toolchains = Toolchains((), tmp_path, {"good": PRESETS["good"]})
    toolchains.probe(sandbox, 1)
    assert toolchains.versions == {"good": "javac 17"}


@pytest.fixture
def home_toolchains(tmp_path):
    (tmp_path / ".tool" / "bin").mkdir(parents=True)
    (tmp_path / ".other").mkdir()
    (tmp_path / ".shared" / "bin").mkdir(parents=True)
    preset = Preset(
        name="tool",
        title="Tool",
        file="main",
        run=("tool",),
        probe=("tool",),
        mounts=("~/.tool/bin", "~/.other", "~/.absent", "~"),
        env={"TOOL_HOME": "~/.tool", "CACHE": "/tmp/~x"},
    )
    mount = Mount(source=str(tmp_path / ".shared"), target="/opt/shared")
    return tmp_path, Toolchains((mount,), tmp_path, {"tool": preset})


def test_tilde_expands_to_home_and_missing_mounts_are_skipped(home_toolchains):
    home, toolchains = home_toolchains
    tool = toolchains.for_language("tool")
    sources = [mount.source for mount in tool.mounts]
    assert sources == [f"{home}/.tool/bin", f"{home}/.other", str(home)]
    assert (tool.env["TOOL_HOME"], tool.env["CACHE"]) == (f"{home}/.tool", "/tmp/~x")


def test_mounted_bin_directories_come_first_on_the_path(home_toolchains):
    home, toolchains = home_toolchains
    assert (
        toolchains.for_language("tool").env["PATH"]
        == f"{home}/.tool/bin:/opt/shared/bin:{DEFAULT_PATH}"
    )


def test_task_without_a_language_gets_the_global_mounts(home_toolchains):
    _, toolchains = home_toolchains
    plain = toolchains.for_language(None)
    assert plain.mounts == ()  # the provider mounts them in every sandbox
    assert plain.env == {"PATH": f"/opt/shared/bin:{DEFAULT_PATH}"}


def test_probe_gets_the_task_environment(home_toolchains):
    home, toolchains = home_toolchains
    commands: list[Command] = []

    def tool(command: Command) -> ScriptedProgram:
        commands.append(command)
        return ScriptedProgram(stdout=b"1")

    toolchains.probe(ScriptedSandboxProvider({"tool": tool}), 1)
    assert commands[0].env == sandbox_env(toolchains.for_language("tool").env)
    assert commands[0].env["TOOL_HOME"] == f"{home}/.tool"


# -- several of a language ---------------------------------------------------------------


@pytest.fixture
def side_by_side(tmp_path):
    (tmp_path / "opt" / "bin").mkdir(parents=True)
    extra = ToolchainSettings(
        name="good@2", mounts=(f"{tmp_path}/opt",), env={"NEW": "1"}, probe=("good2", "-v")
    )
    presets = merge_presets([extra], {"good": PRESETS["good"]})
    toolchains = Toolchains((), tmp_path, presets)
    toolchains.probe(
        ScriptedSandboxProvider({**ACTS, "good2": ScriptedProgram(stdout=b"goodc 2.0.1")}), 2
    )
    return toolchains


def spec_requiring(version: str, language: str | None = "good"):
    return make_spec(language=language, requires=Requirements(language_version=version))


def test_toolchains_of_a_language_stand_side_by_side(side_by_side, tmp_path):
    assert side_by_side.versions == {"good": "goodc 1.2", "good@2": "goodc 2.0.1"}
    for version in ("", "1", "1.2"):
        assert side_by_side.for_task(spec_requiring(version)) == side_by_side.for_language("good")
    new = side_by_side.for_task(spec_requiring("2.0"))
    assert new.env == {"PATH": f"{tmp_path}/opt/bin:{DEFAULT_PATH}", "NEW": "1"}
    assert new.mounts == (Mount(source=f"{tmp_path}/opt"),)
    assert side_by_side.for_task(spec_requiring("", None)) == side_by_side.for_language(None)


def test_language_falls_back_to_its_only_working_toolchain(tmp_path):
    extra = ToolchainSettings(name="absent@2", probe=("good2", "-v"))
    toolchains = Toolchains((), tmp_path, merge_presets([extra], {"absent": PRESETS["absent"]}))
    toolchains.probe(ScriptedSandboxProvider({**ACTS, "good2": ScriptedProgram(stdout=b"2.0")}), 1)
    assert toolchains.versions == {"absent@2": "2.0"}
    assert toolchains.for_task(spec_requiring("", "absent")) == toolchains.for_language("absent@2")


# -- runtimes ----------------------------------------------------------------------------


def test_runtime_memory_flags_precede_the_command_arguments():
    limits = Limits(memory=400 * MIB)
    assert add_runtime_flags(("java", "-Xmx1g", "Main"), limits) == (
        *("java", "-Xmx300m", "-XX:NewRatio=11", "-Xss50m"),
        *("-Xmx1g", "Main"),
    )
    assert add_runtime_flags(("/usr/bin/node", "main.js"), limits, "/own") == (
        *("/usr/bin/node", "--max-old-space-size=300", "--stack-size=50000"),
        *("--require=/own/output.js", "main.js"),
    )
    assert add_runtime_flags(("./main", "java"), limits) == ("./main", "java")
