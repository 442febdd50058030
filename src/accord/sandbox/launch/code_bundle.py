"""Bring code into processes that have no accord: the init of a box, and the spawner.

The modules travel as code that the interpreter there has compiled. Where there is a C compiler,
``native_init.c`` travels too: a library that runs programs and wipes for the init, and saves it a fork.
"""

from __future__ import annotations

import fcntl
import functools
import importlib.resources
import marshal
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from accord import logs
from accord.core.model.errors import SandboxError

PACKAGE = "accord.sandbox.guest"
_BASE = ("frames", "safe_paths", "unzip", "snapshot", "wipe", "privileges", "init")
INIT = (*_BASE, "fork_server")
ALONE = (*_BASE, "seccomp_supervisor", "landlock_init")
SPAWNER = ("frames", "spawner")

BOOT = """
import marshal, sys
with open(int(sys.argv[1]), "rb") as file:
    parts = marshal.load(file)
for name, code in parts:
    module = sys.modules[name] = type(sys)(name)
    exec(code, module.__dict__)
module.main(int(sys.argv[2]), *[item.encode() for item in sys.argv[3:]])
"""
"""The program of such a process. Its arguments: code and connection as descriptors, then others."""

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


def compiled(interpreter: str, modules: tuple[str, ...]) -> int:
    """Return a descriptor of the modules' code for that interpreter. Raises SandboxError."""
    parts = [(f"{PACKAGE}.{name}", _source(name)) for name in modules]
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


def _source(module: str) -> str:
    return importlib.resources.files(PACKAGE).joinpath(f"{module}.py").read_text(encoding="utf-8")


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
    source = importlib.resources.files(PACKAGE).joinpath("native_init.c").read_bytes()
    argv = [compiler, "-o", str(target), *_FLAGS]
    subprocess.run(argv, input=source, capture_output=True, check=True, timeout=_TIMEOUT)
    return target.read_bytes()
