"""A tester that runs one isolated test after another, for as long as each leaves it as it was.

``executor/run/resident_tester.py`` is the other end of the socket on descriptor 3. It sends a job with the
tester's arguments, its files, and new pipes to a program. This process answers ``ACCEPTED``, runs the test,
cleans up, and sends the report.

It stays only after a test that ``allowlist`` allows, and a program that has kept the protocol and sent only
data. Otherwise it reports and exits as a tester for one test does. Any other test could search the memory for
what earlier programs have sent, so only a new tester accepts one.
"""

from __future__ import annotations

import _socket
import gc
import marshal
import os
import sys
from posix import _exit  # a test may patch that of os
from types import FunctionType, GeneratorType

from .allowlist import MEMBERS, list_libraries
from .collection import InvalidTest
from .connection import ProgramConnection
from .script import OUTPUT_PATH, Script
from .tester import IsolatedRun, Options, compile_test, encode_report, exit_with, run_test
from .watch import watch_test

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

ACCEPTED = b"accepted"
MAX_JOB_BYTES = 128 << 10
"""Both must match resident_tester.py."""
_SOCKET_FD = 3
_MAX_KEPT_SCRIPTS = 64
"""A trainer sends several replies to each problem, so compiled tests are kept."""
_MAX_OUTPUT_BYTES = 64 << 10
"""After more output, the executor must see the file, which may have filled the disk."""
_USUAL_STATUSES = ("passed", "skipped", "failed", "assertion_failed", "load_failed")
_LIVE_TYPES = frozenset((FunctionType, GeneratorType, ProgramConnection))
"""If no such object of a test is left, none of its code can run again."""


def main() -> NoReturn:
    """Run tests until the executor closes the socket, or this process may have changed."""
    try:
        _serve()
    finally:
        _exit(1)  # in a fork of the init, Python would go on to run main.py


def _serve() -> NoReturn:
    socket = _socket.socket(fileno=_SOCKET_FD)
    stderr_fd = os.dup(2)
    scripts: dict[bytes, Script] = {}
    is_new = True
    while True:
        job = _receive_job(socket)
        files: dict[str, bytes]
        sys.argv[1:], files = marshal.loads(job)  # noqa: S302 - from the executor
        options = Options()

        script = scripts.get(job) or _compile_if_allowed(files, options)
        if script:
            if len(scripts) == _MAX_KEPT_SCRIPTS:
                scripts.clear()
            scripts[job] = script
        elif not is_new:
            _exit(0)
        is_new = False

        _write_files(files)
        socket.send(ACCEPTED)
        if not script:
            socket.close()
        os.dup2(stderr_fd, 2)
        report, is_clean = _run_test(options, script)
        if not (is_clean and _collect_garbage()):
            exit_with(report, stderr_fd)
        socket.send(report)


def _receive_job(socket: _socket.socket) -> bytes:
    """Return the next job, and take its pipes as standard input and output."""
    job, ancillary, _, _ = socket.recvmsg(MAX_JOB_BYTES, _socket.CMSG_SPACE(8))
    if not job:
        _exit(0)
    for target, fd in enumerate(memoryview(ancillary[0][2]).cast("i")):
        os.dup2(fd, target)
        os.close(fd)
    return job


def _write_files(files: dict[str, bytes]) -> None:
    for path, content in files.items():
        with open(path, "xb") as file:
            file.write(content)


def _compile_if_allowed(files: dict[str, bytes], options: Options) -> Script | None:
    """Return a test if it and its helpers are allowed and valid, and import all that they need."""
    # What an import of the program finds must not depend on earlier tests.
    if any(name in sys.modules or name in MEMBERS for name in options.modules):
        return None
    libraries = {"heapq"}  # Counter imports it only when it needs it
    for source in files.values():
        if (needed := list_libraries(source, options.modules)) is None:
            return None
        libraries |= needed

    try:
        script = compile_test(files[options.path], options, None)
    except (InvalidTest, SyntaxError, ValueError, RecursionError):
        return None
    for name in libraries:
        __import__(name)
    watch_test(None)
    gc.freeze()  # so that only the objects of a run are new afterwards
    return script


def _run_test(options: Options, script: Script | None) -> tuple[bytes, bool]:
    """Return the test's report, and whether all that it has changed is undone."""
    main_module = sys.modules["__main__"]
    module_count = len(sys.modules)
    if "random" in sys.modules:
        sys.modules["random"].seed()

    run = IsolatedRun(options)
    report = run_test(run, options, script and script.copy_for(run.connection))
    encoded = encode_report(report)
    if not (script and report["status"] in _USUAL_STATUSES and run.connection.has_got_only_data):
        return encoded, False

    try:
        sys.stdout.flush()  # what cannot be written would stay in the buffer
        sys.stderr.flush()
        if os.path.getsize(OUTPUT_PATH) > _MAX_OUTPUT_BYTES or not run.close():
            return encoded, False
        for name in os.listdir():
            os.unlink(name)
    except OSError:
        return encoded, False
    sys.modules["__main__"] = main_module
    return encoded, len(sys.modules) == module_count


def _collect_garbage() -> bool:
    """Free the last test's objects. Return whether none of its code or connection is left."""
    for clear_cache in getattr(sys.modules.get("typing"), "_cleanups", ()):
        clear_cache()
    gc.collect()
    return _LIVE_TYPES.isdisjoint(map(type, gc.get_objects()))
