"""Precompiled libraries change the duration of a compile step, but not its result."""

from __future__ import annotations

import re
import threading

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.languages import HELPER_DIR, PRESETS
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS
from accord.executor.cache.precompiled import HEADER_LIST_FILE, LibraryCache
from accord.executor.toolchain_health import read_support_file
from accord.executor.toolchains import SandboxSetup, sandbox_env
from accord.ports.sandbox import Command, OutputFile
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.requirements import require
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(600)

PROGRAMS = {
    "cpp": "#include <bits/stdc++.h>\nint main() { std::map<int, std::string> m; std::cout << m.size(); }",
    "java": "import java.util.*;\nclass A { public static void main(String[] a) { new Random(1); } }",
}
LIBRARY_USED_MARKER = {"cpp": "! /", "java": "source: shared objects file (top)"}
"""What the compiler prints when it uses the library."""
COMPILER_FILE = {"cpp": "/cc1plus", "java": "/lib/modules"}
"""The file by which a new compiler is noticed."""
TRACE_OPTIONS = {"cpp": ("-H",), "java": ("-Xlog:class+load",)}


@pytest.mark.parametrize("language", PROGRAMS)
def test_precompiled_library_does_not_change_compiler_output(language, tmp_path):
    preset = PRESETS[language]
    require(preset.probe[0])
    assert preset.library is not None
    waiting = msgspec.structs.replace(preset.library, wait_for_build=True)
    preset = msgspec.structs.replace(preset, library=waiting)

    tmp_path.chmod(0o755)
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    try:
        libraries = LibraryCache(tmp_path / "libraries", provider, SystemClock())
        library_path = libraries.get_or_build(
            preset, preset.compile, SandboxSetup(), "1", threading.Event()
        )
        assert library_path is not None

        (watched,) = tmp_path.glob(f"libraries/*/{HEADER_LIST_FILE}")
        assert re.search(rf"{COMPILER_FILE[language]} \d+ \d+$", watched.read_text(), re.M)

        artifacts = []
        for prefix in ((), ("bash", "-c", waiting.wrapper_script, library_path)):
            sandbox = provider.open(0, DEFAULT_COMPILE_LIMITS.disk, libraries.mounts)
            sandbox.write(preset.file, [PROGRAMS[language].encode()])
            if preset.helper_file:
                sandbox.write(
                    f"{HELPER_DIR}/{preset.helper_file}", [read_support_file(preset.helper_file)]
                )

            argv = (*prefix, preset.compile[0], *TRACE_OPTIONS[language], *preset.compile[1:])
            command = Command(argv=argv, env=sandbox_env(), limits=DEFAULT_COMPILE_LIMITS)
            output = bytearray()
            assert (
                sandbox.run(command, output.extend, output.extend, threading.Event()).exit_code == 0
            ), output
            assert (LIBRARY_USED_MARKER[language] in output.decode()) == bool(prefix), output[:1000]

            files = sandbox.collect(("main", "*.class"), 10, 1 << 20)
            artifacts.append(
                {file.path: b"".join(file.chunks) for file in files if isinstance(file, OutputFile)}
            )
            sandbox.close()

        assert artifacts[0] == artifacts[1] != {}
    finally:
        provider.close()
