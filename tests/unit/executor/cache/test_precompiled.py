"""What a compiler does the same for each program is done once on a machine, and nobody waits for it again."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import msgspec
import pytest

from accord.core.model.languages import PRESETS, Library
from accord.executor.cache import precompiled
from accord.executor.cache.precompiled import Libraries
from accord.executor.toolchains import Toolchain
from tests.support.clock import FakeClock
from tests.support.scripted_sandbox import Act, ScriptedSandbox
from tests.support.waiting import until

LIBRARY = Library(command="cc", make="make it", use="exec $@", flags="-O.", waits=True)
TOOLCHAIN = Toolchain(env={"PATH": "/bin"})


def asked(
    root: Path,
    sandbox: ScriptedSandbox,
    version: str = "1",
    command: str = "cc x",
    library: Library = LIBRARY,
) -> str | None:
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = Libraries(root, sandbox, FakeClock())
    return libraries.of(preset, command, TOOLCHAIN, version, threading.Event())


def test_it_is_made_once_for_each_version_and_its_flags_also_after_a_restart(tmp_path):
    sandbox = ScriptedSandbox({"make it": Act(files={"ab/x-d": b"fmt"})})
    before = os.umask(0o077)  # as the executor has it
    first, again, other = (asked(tmp_path, sandbox, version) for version in ("1", "1", "2"))
    os.umask(before)
    assert first == again != other
    assert first is not None
    place = tmp_path / Path(first).name
    assert (
        first == f"/libraries/{place.name}"
    )  # a box that shows a folder below /tmp is used only once
    assert (place / "ab" / "x-d").read_bytes() == b"fmt"
    assert {path.stat().st_mode & 0o777 for path in place.rglob("*")} == {0o755, 0o644}
    assert len(sandbox.runs) == 2
    assert asked(tmp_path, sandbox, command="cc -O2 -Wall x") != first
    assert sandbox.runs[-1][-2:] == ("make", "-O2")
    assert asked(tmp_path, sandbox, command="clang x") is None


@pytest.mark.parametrize(
    "act", [Act(), Act(exit_code=1, stderr=b"no"), Act(exit_code=0, files={"x": bytes(1 << 10)})]
)
def test_a_compiler_that_has_its_own_or_fails_is_used_as_it_is(tmp_path, act):
    made = asked(tmp_path, ScriptedSandbox({"make it": act}))
    assert (made is None) == (not act.files)


def test_it_is_made_again_when_a_header_has_changed(tmp_path):
    header = tmp_path / "stdio.h"
    header.write_text("int puts();")
    sandbox = ScriptedSandbox({"make it": Act(files={"headers": f"{header}\n".encode()})})
    for text, made in (("int puts();", 1), ("int puts(char *);", 2)):
        header.write_text(text) if made > 1 else None
        for _ in range(2):
            assert asked(tmp_path / "libraries", sandbox) is not None
        assert len(sandbox.runs) == made


def test_it_is_made_again_when_our_own_part_of_it_has_changed(tmp_path):
    libraries = Libraries(
        tmp_path, ScriptedSandbox({"make it": Act(files={"x": b"x"})}), FakeClock()
    )
    presets = (msgspec.structs.replace(PRESETS[name], library=LIBRARY) for name in ("java", "rust"))
    assert len({libraries.of(one, "cc", TOOLCHAIN, "1", threading.Event()) for one in presets}) == 2


def test_nobody_waits_for_what_only_saves_time(tmp_path):
    going = threading.Event()
    sandbox = ScriptedSandbox({"make it": Act(files={"x": b"x"}, until=going)})
    library = msgspec.structs.replace(LIBRARY, waits=False)
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = Libraries(tmp_path, sandbox, FakeClock())

    def found() -> str | None:
        return libraries.of(preset, "cc x", TOOLCHAIN, "1", threading.Event())

    assert [found() for _ in range(3)] == [None] * 3
    going.set()
    assert until(found, what="the library")
    assert len(sandbox.runs) == 1


def test_only_the_libraries_used_last_are_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(precompiled, "_MOST_LIBRARIES", 2)
    sandbox = ScriptedSandbox({"make it": Act(files={"x": b"x"})})
    for number, version in enumerate(("1", "2", "1", "3")):
        made = asked(tmp_path, sandbox, version)
        assert made is not None
        os.utime(tmp_path / Path(made).name, (number, number))
    assert asked(tmp_path, sandbox, "1") is not None
    assert len(sandbox.runs) == 3
    assert len(list(tmp_path.iterdir())) == 2


def test_who_asks_for_one_after_the_other_does_not_keep_a_processor_busy(tmp_path, monkeypatch):
    monkeypatch.setattr(precompiled, "_MOST_LIBRARIES", 1)
    sandbox, clock = ScriptedSandbox({"make it": Act(files={"x": b"x"})}), FakeClock()
    library = msgspec.structs.replace(LIBRARY, waits=False)
    preset = msgspec.structs.replace(PRESETS["c"], library=library)
    libraries = Libraries(tmp_path, sandbox, clock)

    def found(version: str) -> str | None:
        return libraries.of(preset, "cc x", TOOLCHAIN, version, threading.Event())

    assert until(lambda: found("1"), what="the first library")
    assert [found("2") for _ in range(2)] == [None] * 2
    making = lambda: [thread for thread in threading.enumerate() if thread.name == "library"]  # noqa: E731
    assert until(lambda: not making(), what="the end of the thread")
    clock.advance(3601)
    assert until(lambda: found("3"), what="another one")
    assert len(sandbox.runs) == 2
