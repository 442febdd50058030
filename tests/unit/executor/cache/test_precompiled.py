"""Precompiled libraries are built once per machine and then reused."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import msgspec
import pytest

from accord.core.model.languages import PRESETS, PrebuiltLibrary
from accord.executor.cache import precompiled
from accord.executor.cache.precompiled import LibraryCache
from accord.executor.toolchains import SandboxSetup
from tests.support.clock import FakeClock
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.waiting import poll_until

LIBRARY = PrebuiltLibrary(
    command_pattern="cc",
    build_script="make it",
    wrapper_script="exec $@",
    flags_pattern="-O.",
    wait_for_build=True,
)
TOOLCHAIN = SandboxSetup(env={"PATH": "/bin"})


def library_path(
    root: Path,
    sandbox: ScriptedSandboxProvider,
    version: str = "1",
    command: str = "cc x",
    library: PrebuiltLibrary = LIBRARY,
) -> str | None:
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = LibraryCache(root, sandbox, FakeClock())
    return libraries.get_or_build(preset, command, TOOLCHAIN, version, threading.Event())


def test_built_once_per_version_and_flags_across_restarts(tmp_path):
    provider = ScriptedSandboxProvider({"make it": ScriptedProgram(files={"ab/x-d": b"fmt"})})
    old_umask = os.umask(0o077)  # as the executor has it
    first, again, other = (library_path(tmp_path, provider, version) for version in ("1", "1", "2"))
    os.umask(old_umask)
    assert first == again != other
    assert first is not None
    directory = tmp_path / Path(first).name
    # A sandbox that mounts a directory under /tmp is not reused.
    assert first == f"/libraries/{directory.name}"
    assert (directory / "ab" / "x-d").read_bytes() == b"fmt"
    assert {path.stat().st_mode & 0o777 for path in directory.rglob("*")} == {0o755, 0o644}
    assert len(provider.runs) == 2
    assert library_path(tmp_path, provider, command="cc -O2 -Wall x") != first
    assert provider.runs[-1][-2:] == ("make", "-O2")
    assert library_path(tmp_path, provider, command="clang x") is None


@pytest.mark.parametrize(
    "act",
    [
        ScriptedProgram(),
        ScriptedProgram(exit_code=1, stderr=b"no"),
        ScriptedProgram(exit_code=0, files={"x": bytes(1 << 10)}),
    ],
)
def test_no_library_if_the_build_fails_or_produces_nothing(tmp_path, act):
    path = library_path(tmp_path, ScriptedSandboxProvider({"make it": act}))
    assert (path is None) == (not act.files)


def test_rebuilt_when_a_header_changes(tmp_path):
    header = tmp_path / "stdio.h"
    header.write_text("int puts();")
    provider = ScriptedSandboxProvider(
        {"make it": ScriptedProgram(files={"headers": f"{header}\n".encode()})}
    )
    for text, builds in (("int puts();", 1), ("int puts(char *);", 2)):
        header.write_text(text) if builds > 1 else None
        for _ in range(2):
            assert library_path(tmp_path / "libraries", provider) is not None
        assert len(provider.runs) == builds


def test_rebuilt_when_the_bundled_files_change(tmp_path):
    libraries = LibraryCache(
        tmp_path,
        ScriptedSandboxProvider({"make it": ScriptedProgram(files={"x": b"x"})}),
        FakeClock(),
    )
    presets = (msgspec.structs.replace(PRESETS[name], library=LIBRARY) for name in ("java", "rust"))
    assert (
        len(
            {
                libraries.get_or_build(preset, "cc", TOOLCHAIN, "1", threading.Event())
                for preset in presets
            }
        )
        == 2
    )


def test_optional_library_is_built_in_the_background(tmp_path):
    release = threading.Event()
    provider = ScriptedSandboxProvider(
        {"make it": ScriptedProgram(files={"x": b"x"}, until=release)}
    )
    library = msgspec.structs.replace(LIBRARY, wait_for_build=False)
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = LibraryCache(tmp_path, provider, FakeClock())

    def lookup() -> str | None:
        return libraries.get_or_build(preset, "cc x", TOOLCHAIN, "1", threading.Event())

    assert [lookup() for _ in range(3)] == [None] * 3
    release.set()
    assert poll_until(lookup, description="the library")
    assert len(provider.runs) == 1


def test_least_recently_used_library_is_evicted(tmp_path, monkeypatch):
    monkeypatch.setattr(precompiled, "_MAX_LIBRARIES", 2)
    provider = ScriptedSandboxProvider({"make it": ScriptedProgram(files={"x": b"x"})})
    for number, version in enumerate(("1", "2", "1", "3")):
        path = library_path(tmp_path, provider, version)
        assert path is not None
        os.utime(tmp_path / Path(path).name, (number, number))
    assert library_path(tmp_path, provider, "1") is not None
    assert len(provider.runs) == 3
    assert len(list(tmp_path.iterdir())) == 2


def test_a_library_whose_file_has_changed_is_built_again(tmp_path):
    provider = ScriptedSandboxProvider({"make it": ScriptedProgram(files={"a b": b"good"})})
    for _ in range(2):
        file = tmp_path / Path(library_path(tmp_path, provider, "1") or "").name / "a b"
        assert file.read_bytes() == b"good"
        file.write_bytes(b"evil")


def test_background_builds_are_rate_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(precompiled, "_MAX_LIBRARIES", 1)
    provider, clock = (
        ScriptedSandboxProvider({"make it": ScriptedProgram(files={"x": b"x"})}),
        FakeClock(),
    )
    library = msgspec.structs.replace(LIBRARY, wait_for_build=False)
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = LibraryCache(tmp_path, provider, clock)

    def lookup(version: str) -> str | None:
        return libraries.get_or_build(preset, "cc x", TOOLCHAIN, version, threading.Event())

    assert poll_until(lambda: lookup("1"), description="the first library")
    assert [lookup("2") for _ in range(2)] == [None] * 2
    build_threads = lambda: [thread for thread in threading.enumerate() if thread.name == "library"]  # noqa: E731
    assert poll_until(lambda: not build_threads(), description="the end of the thread")
    clock.advance(3601)
    assert poll_until(lambda: lookup("3"), description="another one")
    assert len(provider.runs) == 2
