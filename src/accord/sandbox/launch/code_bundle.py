"""Packages code for processes that cannot import accord: the init, and the helper process that starts
sandboxes.

A bundle is an entry module plus the accord modules that it imports, compiled by the interpreter that
will run it. ``guest.loader`` loads it. If it can be had, the compiled ``native_init.c`` is sent too: a
library that runs programs and deletes their files on the init's behalf, which saves a fork.
"""

from __future__ import annotations

import ctypes
import functools
import importlib.resources
import marshal
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from typing import Any

from accord.core.model.errors import SandboxError
from accord.sandbox.launch import native_library
from accord.system import logs, syscalls, user_cache
from accord.system.syscall_numbers import SYSCALL_NUMBERS

_ACCORD_IMPORT_PATTERN = re.compile(r"^from (accord\.[\w.]+) import ", re.MULTILINE)
"""Matches the only form of import that bundled modules may use for each other.

A pattern is used because parsing the modules would slow down every start.
"""

_COMPILE_BUNDLE_SCRIPT = """
import marshal, sys
parts = marshal.load(sys.stdin.buffer)
compiled = [(name, compile(text, name, "exec", optimize=2)) for name, text in parts]
marshal.dump(compiled, sys.stdout.buffer)
"""


_COMPILE_PYC_SCRIPT = """
import importlib.util, marshal, sys
pycs = {}
for path, text in marshal.load(sys.stdin.buffer).items():
    code = marshal.dumps(compile(text, path, "exec"))
    head = importlib.util.MAGIC_NUMBER + bytes([1]) + bytes(11)
    pycs[importlib.util.cache_from_source(path)] = head + code
marshal.dump(pycs, sys.stdout.buffer)
"""
"""A script that compiles sources to .pyc files. The header marks an unchecked hash-based pyc (PEP
552), so Python does not compare it with the source.
"""


def collect_sources(entry: str) -> dict[str, str]:
    """Return the sources of a module and its accord dependencies, by name, in dependency order."""
    sources: dict[str, str] = {}

    def add(module: str) -> None:
        if module == "accord.system.syscall_numbers":  # a sandbox lacks the package that it imports
            sources[module] = f"SYSCALL_NUMBERS = {SYSCALL_NUMBERS!r}"
            return
        source = read_source(module)
        for imported in _ACCORD_IMPORT_PATTERN.findall(source):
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


def compile_bundle(interpreter: str, entry: str) -> int:
    """Compile the bundle of ``entry`` with that interpreter, and return a memfd of it. Raises
    SandboxError.
    """
    modules = list(collect_sources(entry).items())
    fd = syscalls.memfd_create("code")
    os.write(fd, _run_script(interpreter, _COMPILE_BUNDLE_SCRIPT, modules))
    return fd


def compile_pycs(interpreter: str, sources: Mapping[str, str]) -> dict[str, bytes]:
    """Return the .pyc files for these sources, by path. Raises SandboxError."""
    pycs: dict[str, bytes] = marshal.loads(  # noqa: S302 - from our own subprocess
        _run_script(
            interpreter,
            _COMPILE_PYC_SCRIPT,
            {p: t for p, t in sources.items() if p.endswith(".py")},
        )
    )
    return pycs


def _run_script(interpreter: str, script: str, payload: Any) -> bytes:
    stdin = marshal.dumps(payload, 2)
    key = (user_cache.identify_file(interpreter), script, stdin)
    return user_cache.get_or_compute(
        "bytecode", key, lambda: _run_python(interpreter, script, stdin)
    )


def _run_python(interpreter: str, script: str, stdin: bytes) -> bytes:
    argv = [interpreter, "-I", "-S", "-c", script]
    try:
        process = subprocess.run(
            argv, input=stdin, capture_output=True, check=True, env={}, timeout=60
        )
    except (OSError, subprocess.SubprocessError) as error:
        stderr = getattr(error, "stderr", None) or b""
        last_line = stderr.decode("utf-8", "replace").strip().splitlines()[-1:] or [str(error)]
        raise SandboxError(
            f"The Python at {interpreter} cannot run the sandbox init: {last_line[0]}"
        ) from error
    return process.stdout


def create_memfd(data: bytes) -> int:
    """Return a memfd that contains ``data``.

    A pipe is not used, because a program can exhaust its user's pipe quota.
    """
    fd = syscalls.memfd_create("data")
    with os.fdopen(os.dup(fd), "wb") as file:
        file.write(data)
        file.seek(0)
    return fd


def reopen_readonly(fd: int) -> int:
    """Return a new read-only descriptor of the same file, with its own offset at 0."""
    return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_CLOEXEC)


_log = logs.get_logger("sandbox.native_init")


def find_native_library() -> bytes | None:
    """Return the compiled native_init.c, or None if it cannot be built and no prebuilt copy loads."""
    # The machine's compiler comes first, because a checkout may have been set up with another libc.
    if library := _build_native_library(shutil.which("cc")):
        return library
    prebuilt = native_library.locate_prebuilt(os.uname().machine)
    try:
        ctypes.CDLL(str(prebuilt))  # a fork server that cannot load it would not start
        return prebuilt.read_bytes()
    except OSError:
        return None


def open_native_library() -> int | None:
    """Return a sealed memfd of ``find_native_library``, or None if there is none. The caller closes it."""
    library = find_native_library()
    if library is None:
        return None
    fd = syscalls.memfd_create("native_init")
    with os.fdopen(os.dup(fd), "wb") as file:
        file.write(library)
    os.fchmod(fd, 0o555)
    syscalls.seal(fd)
    return fd


@functools.cache
def _build_native_library(compiler: str | None) -> bytes | None:
    if compiler is None:
        return None
    source = native_library.SOURCE.read_bytes()
    system = (os.uname().machine, user_cache.identify_file("/etc/ld.so.cache"))  # changes with libc
    key = (user_cache.identify_file(compiler), system, native_library.CC_FLAGS, source)
    try:
        return user_cache.get_or_compute(
            "native", key, lambda: native_library.compile_library([compiler])
        )
    except (OSError, subprocess.SubprocessError) as error:
        _log.info(
            "Could not compile the native init",
            extra={"action": "no_native_init", "reason": str(error)},
        )
        return None
