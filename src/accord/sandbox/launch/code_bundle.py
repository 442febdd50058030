"""Bring code into processes that have no accord: the init of a box, and the spawner.

A bundle is an entry module with everything of ours that it imports, compiled by the interpreter that will
run it. ``guest.loader`` loads it. Where there is a C compiler, ``native_init.c`` travels too: a library that
runs programs and wipes for the init, and saves it a fork.
"""

from __future__ import annotations

import fcntl
import functools
import importlib.resources
import marshal
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from accord import logs
from accord.core.model.errors import SandboxError
from accord.sandbox import guest

_OWN_IMPORT = re.compile(r"^from (accord\.[\w.]+) import ", re.MULTILINE)
"""The only way in which bundled modules may import each other. Parsing them would slow every start."""

_COMPILE = """
import marshal, sys
parts = marshal.load(sys.stdin.buffer)
compiled = [(name, compile(text, name, "exec", optimize=2)) for name, text in parts]
marshal.dump(compiled, sys.stdout.buffer)
"""


_CACHE = """
import importlib.util, marshal, sys
told = {}
for path, text in marshal.load(sys.stdin.buffer).items():
    code = marshal.dumps(compile(text, path, "exec"))
    head = importlib.util.MAGIC_NUMBER + bytes([1]) + bytes(11)
    told[importlib.util.cache_from_source(path)] = head + code
marshal.dump(told, sys.stdout.buffer)
"""
"""The head says that nobody need look whether the source has changed (PEP 552)."""


def collect_sources(entry: str) -> dict[str, str]:
    """Return the sources of a module and of ours that it needs, by name, each after those it imports."""
    sources: dict[str, str] = {}

    def add(module: str) -> None:
        source = read_source(module)
        for imported in _OWN_IMPORT.findall(source):
            if imported not in sources:
                add(imported)
        sources[module] = source

    add(entry)
    return sources


def read_source(module: str) -> str:
    """Return the source of a module, given its full name, without importing it."""
    package, _, name = module.rpartition(".")
    return importlib.resources.files(package).joinpath(f"{name}.py").read_text(encoding="utf-8")


@functools.cache
def loader_command(interpreter: str) -> tuple[str, ...]:
    """Return the command that runs a bundle. Append the descriptors of the bundle and of a socket."""
    return (interpreter, "-I", "-S", "-c", read_source("accord.sandbox.guest.loader"))


def compiled(interpreter: str, entry: str) -> int:
    """Return a descriptor of the bundle of that module for that interpreter. Raises SandboxError."""
    parts = list(collect_sources(entry).items())
    fd = os.memfd_create("code", os.MFD_CLOEXEC)
    os.write(fd, _answer(interpreter, _COMPILE, parts))
    return fd


def cached(interpreter: str, sources: Mapping[str, str]) -> dict[str, bytes]:
    """Return the compiled cache files of these Python sources, by path. Raises SandboxError."""
    found: dict[str, bytes] = marshal.loads(  # noqa: S302 - it comes from a process of ours
        _answer(interpreter, _CACHE, {p: t for p, t in sources.items() if p.endswith(".py")})
    )
    return found


def _answer(interpreter: str, program: str, question: Any) -> bytes:
    argv = [interpreter, "-I", "-S", "-c", program]
    asked = marshal.dumps(question, 2)
    try:
        done = subprocess.run(
            argv, input=asked, capture_output=True, check=True, env={}, timeout=60
        )
    except (OSError, subprocess.SubprocessError) as error:
        stderr = getattr(error, "stderr", None) or b""
        last = stderr.decode("utf-8", "replace").strip().splitlines()[-1:] or [str(error)]
        raise SandboxError(
            f"The Python at {interpreter} cannot run the init of a box: {last[0]}"
        ) from error
    return done.stdout


def file_of(data: bytes) -> int:
    """Return a descriptor of these bytes. It is no pipe, since a user can use up the room of all pipes."""
    fd = os.memfd_create("data", os.MFD_CLOEXEC)
    with os.fdopen(os.dup(fd), "wb") as file:
        file.write(data)
        file.seek(0)
    return fd


def reopened(fd: int) -> int:
    """Return another descriptor of the same file for reading, from its beginning."""
    return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)


_TIMEOUT = 60.0
_FLAGS = ("-O2", "-shared", "-fPIC", "-s", "-x", "c", "-")
_SEALS = fcntl.F_SEAL_SEAL | fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_WRITE

_log = logs.get("sandbox.native_init")


def native_library() -> int | None:
    """Return a descriptor of the compiled native_init.c, or None; the caller closes it."""
    program = _compiled(shutil.which("cc"))
    if program is None:
        return None
    fd = os.memfd_create("native_init", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
    with os.fdopen(os.dup(fd), "wb") as file:
        file.write(program)
    os.fchmod(fd, 0o555)
    fcntl.fcntl(fd, fcntl.F_ADD_SEALS, _SEALS)
    return fd


@functools.cache
def _compiled(compiler: str | None) -> bytes | None:
    if compiler is None:
        return None
    try:
        with tempfile.TemporaryDirectory(prefix="accord-native-") as folder:
            return _compiled_in(compiler, Path(folder, "native_init"))
    except (OSError, subprocess.SubprocessError) as error:
        _log.info(
            "Programs are started the slow way, since the C compiler here is of no use for it",
            extra={"action": "no_native_init", "why": str(error)},
        )
        return None


def _compiled_in(compiler: str, target: Path) -> bytes:
    source = importlib.resources.files(guest).joinpath("native_init.c").read_bytes()
    argv = [compiler, "-o", str(target), *_FLAGS]
    subprocess.run(argv, input=source, capture_output=True, check=True, timeout=_TIMEOUT)
    return target.read_bytes()
