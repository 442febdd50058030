"""What is compiled ahead changes the time of a compile step, and nothing of its result."""

from __future__ import annotations

import re
import shutil
import threading

import msgspec
import pytest

from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.model.languages import AIDS, PRESETS
from accord.core.model.limits import COMPILE_DEFAULTS
from accord.executor.cache.precompiled import HEADERS, Libraries, aid
from accord.executor.toolchains import Toolchain, environment
from accord.ports.sandbox import Command, Kept
from accord.sandbox.linux import LinuxSandbox
from tests.support.absent import absent
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(600)

PROGRAMS = {
    "cpp": "#include <bits/stdc++.h>\nint main() { std::map<int, std::string> m; std::cout << m.size(); }",
    "java": "import java.util.*;\nclass A { public static void main(String[] a) { new Random(1); } }",
}
USED = {"cpp": "! /", "java": "source: shared objects file (top)"}
"""What the compiler says when it uses the library."""
COMPILER = {"cpp": "/cc1plus", "java": "/lib/modules"}
"""The file by which a new compiler is noticed."""
LOOK = {"cpp": ("-H",), "java": ("-Xlog:class+load",)}


@pytest.mark.parametrize("language", PROGRAMS)
def test_a_compiler_makes_the_same_with_what_was_compiled_ahead(language, tmp_path):
    preset = PRESETS[language]
    if shutil.which(preset.probe[0]) is None:
        absent(f"There is no {preset.probe[0]} here. make deps-system installs it.")
    assert preset.library is not None
    waiting = msgspec.structs.replace(preset.library, waits=True)
    preset = msgspec.structs.replace(preset, library=waiting)
    tmp_path.chmod(0o755)
    sandbox = LinuxSandbox(SandboxSettings(), SystemClock(), FIRST_UID)
    try:
        libraries = Libraries(tmp_path / "libraries", sandbox, SystemClock())
        place = libraries.of(preset, preset.compile, Toolchain(), "1", threading.Event())
        assert place is not None
        (watched,) = tmp_path.glob(f"libraries/*/{HEADERS}")
        assert re.search(rf"{COMPILER[language]} \d+ \d+$", watched.read_text())
        found = []
        for first in ((), ("bash", "-c", waiting.use, place)):
            box = sandbox.open(0, COMPILE_DEFAULTS.disk, libraries.mounts)
            box.write(preset.file, [PROGRAMS[language].encode()])
            if preset.aid:
                box.write(f"{AIDS}/{preset.aid}", [aid(preset.aid)])
            argv = (*first, preset.compile[0], *LOOK[language], *preset.compile[1:])
            command = Command(argv=argv, env=environment(), limits=COMPILE_DEFAULTS)
            said = bytearray()
            assert box.run(command, said.extend, said.extend, threading.Event()).exit_code == 0, (
                said
            )
            assert (USED[language] in said.decode()) == bool(first), said[:1000]
            kept = box.collect(("main", "*.class"), 10, 1 << 20)
            found.append({one.path: b"".join(one.chunks) for one in kept if isinstance(one, Kept)})
            box.close()
        assert found[0] == found[1] != {}
    finally:
        sandbox.close()
