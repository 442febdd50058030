"""Lets an installed Python toolchain be a sandbox's fork server, as the host's Python is.

Bytecode is specific to a version of Python, so the toolchain must compile Accord's guest code itself. It
does that in a sandbox, and the host only passes the bytes on to other sandboxes with the same toolchain.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable, Iterable
from contextlib import closing

import msgspec

from accord.core.model.errors import Starved
from accord.core.model.languages import TOOLCHAINS_DIR
from accord.core.model.limits import Limits
from accord.ports.sandbox import Command, Mount, Sandbox
from accord.sandbox.launch import code_bundle, mounts
from accord.system import user_cache

MOUNT_POINT = f"{TOOLCHAINS_DIR}/python"
FORK_SERVER_ENV = mounts.FORK_SERVER_ENV | {
    "PATH": f"{MOUNT_POINT}/bin:{mounts.FORK_SERVER_ENV['PATH']}"
}
DISK_BYTES = 3 << 20
"""The size of the sandbox in which the code is compiled."""
_PYC_PATH_PATTERN = re.compile(rf"{mounts.RUNTIME_DIR}/(\w+/)?__pycache__/[\w.-]{{1,100}}\.pyc")
_COMPILE_SCRIPT = """
import base64, importlib.util, json, marshal, sys
modules, files = json.load(open("sources.json"))
bundle = b""
is_supported = sys.implementation.name == "cpython" and (3, 9) <= sys.version_info < (3, 16)
if is_supported and importlib.util.find_spec("_ctypes"):
    bundle = marshal.dumps([(name, compile(text, name, "exec", optimize=2)) for name, text in modules])
head = importlib.util.MAGIC_NUMBER + bytes([1]) + bytes(11)
pycs = {
    importlib.util.cache_from_source(path): head + marshal.dumps(compile(text, path, "exec"))
    for path, text in files.items()
}
json.dump({"bundle": bundle, "pycs": pycs}, sys.stdout, default=lambda b: base64.b64encode(b).decode())
"""


class GuestCode(msgspec.Struct, frozen=True):
    """Accord's guest code, compiled by one Python toolchain."""

    bundle: bytes = b""
    """The fork server's bytecode. It is empty for a Python that cannot run it, such as PyPy."""
    pycs: dict[str, bytes] = {}
    """The bytecode of the runtime directory, by path."""


def find_source(extra_mounts: Iterable[Mount]) -> str:
    """Return the host directory of the Python toolchain among these mounts, or an empty string."""
    return next((m.source for m in extra_mounts if m.target == MOUNT_POINT and not m.writable), "")


def compile_guest_code(source: str, open_sandbox: Callable[[Mount], Sandbox]) -> GuestCode:
    """Compile the guest code with the toolchain in the directory ``source``.

    The result is empty if that Python cannot compile it. Programs then start without a fork server.
    """
    modules = list(code_bundle.collect_sources("accord.sandbox.guest.fork_server").items())
    files = {path: text for path, text in mounts.runtime_files().items() if path.endswith(".py")}

    def run_compiler() -> bytes:
        argv = (f"{MOUNT_POINT}/bin/python3", "-I", "-S", "-c", _COMPILE_SCRIPT)
        command = Command(argv=argv, env={}, limits=Limits())
        output = bytearray()
        with closing(open_sandbox(Mount(source=source, target=MOUNT_POINT))) as sandbox:
            sandbox.write("sources.json", [json.dumps([modules, files]).encode()])
            result = sandbox.run(command, output.extend, lambda _: None, threading.Event())
        if result.exit_code is None:  # this must not be cached as the toolchain's answer
            raise Starved("The installed Python was stopped while it compiled Accord's code.")
        return bytes(output)

    # The directory identifies the toolchain's contents, because its name is never reused.
    key = (source, _COMPILE_SCRIPT, modules, files)
    try:
        output = user_cache.get_or_compute("bytecode", key, run_compiler)
        code = msgspec.json.decode(output, type=GuestCode)
    except msgspec.MsgspecError:  # this Python is too old for the code
        return GuestCode()
    if len(code.pycs) > len(files) or not all(map(_PYC_PATH_PATTERN.fullmatch, code.pycs)):
        return GuestCode()
    return code
