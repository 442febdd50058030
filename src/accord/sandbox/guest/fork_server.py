"""The init as a fork server: each ``python3 main.py`` is a fork of an interpreter that is already running.

The sandbox starts ``python3 main.py``, which blocks in the import of ``runtime/usercustomize.py`` and
serves the executor from there. Each fork returns from that import, so Python itself goes on to run
main.py. A new interpreter takes three times as long to start.

No task data stays in the forked memory: only forks read the executor's requests.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import atexit
import gc
import io
import os
import resource
import sys
import time

from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.init import (
    WRITABLE_DIRS,
    RunRequest,
    main,
    redirect_std_fds,
    serve,
)
from accord.sandbox.guest.privileges import Confinement

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from typing import Any

    from accord.sandbox.guest.frames import FrameSocket

__all__ = ["main", "run_fork_server"]  # main is for sandboxes without a fork server

_PR_SET_DUMPABLE = 4
_SYS_CLOSE_RANGE = 436
_MODULES_TO_FINALIZE = ("sys", "builtins", "__main__")
_FIRST_UNTESTED_PYTHON = (3, 14)
"""``_main_ran_to_end`` relies on interpreter internals, and has not been verified from this version on."""


def run_fork_server(
    startup_modules: Collection[str], socket_fd: int, library_fd: int, preloaded_bytes: int
) -> None:
    """Serve until the executor disconnects. Returns only in a fork that is to run main.py.

    ``startup_modules`` stay imported for every program. ``preloaded_bytes`` is the extra memory that
    preloading took.
    """
    libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
    prctl, syscall = (_ctypes.dlsym(libc, name) for name in ("prctl", "syscall"))

    def freeze_heap() -> None:
        """Hide accord's modules and freeze the heap, so that forks do not copy pages just to collect
        garbage.
        """
        for name in [name for name in sys.modules if name not in startup_modules]:
            del sys.modules[name]
        gc.collect()
        fast_exit = _FastExit(
            [name for name in startup_modules if name not in _MODULES_TO_FINALIZE],
            _ctypes.dlsym(libc, "exit"),
        )
        os.register_at_fork(after_in_child=fast_exit)
        unpinned_ids = {id(obj) for obj in gc.get_referrers(fast_exit)} | {id(fast_exit)}
        pinned = [obj for obj in gc.get_objects() if id(obj) not in unpinned_ids]
        pinned.append(pinned)
        gc.freeze()
        atexit.register(fast_exit.prepare)
        _replace_main_module()

    try:
        connection = serve(
            socket_fd, WRITABLE_DIRS, library_fd, Confinement(), freeze_heap, preloaded_bytes
        )
        _become_program(connection, syscall)
    except ConnectionBroken:
        os._exit(1)  # also in a fork that handles a request
    except BaseException as error:  # noqa: BLE001 - otherwise the init would run main.py
        os.write(2, f"accord: the init has failed: {error!r}\n".encode())
        os._exit(1)
    # The init is not dumpable. There is no exec to reset that for the program.
    _ctypes.call_function(prctl, (_PR_SET_DUMPABLE, 1, 0, 0, 0))


def _become_program(connection: FrameSocket, syscall: int) -> None:
    """Set this fork up as the requested program. There is no exec, so descriptors must be closed
    explicitly.
    """
    request = RunRequest(connection.recv())
    os.setsid()
    redirect_std_fds(request)
    if request.recorded:
        os.dup2(request.fds[-1], 3)
    first_fd = 3 + request.recorded
    if _ctypes.call_function(syscall, (_SYS_CLOSE_RANGE, first_fd, 1 << 30, 0)):  # before Linux 5.9
        os.closerange(first_fd, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    os.umask(0o022)
    _signal.signal(_signal.SIGINT, _signal.default_int_handler)
    for number, soft, hard in request.rlimits:
        current_hard = resource.getrlimit(number)[1]
        if current_hard != resource.RLIM_INFINITY:
            soft, hard = min(soft, current_hard), min(hard, current_hard)
        resource.setrlimit(number, (soft, hard))
    _replace_environment(request.env)
    args = [os.fsdecode(arg) for arg in request.argv[1:]]
    sys.argv[:] = args
    if hasattr(sys, "orig_argv"):  # since Python 3.10
        sys.orig_argv[1:] = args
    _reopen_std_streams()
    _reinit_preloaded_modules()


def _replace_environment(env: dict[bytes, bytes]) -> None:
    for name in [*os.environb]:
        del os.environb[name]
    for name, value in env.items():
        os.environb[name] = value
    if b"TZ" in env:
        time.tzset()


def _replace_main_module() -> None:
    """Create a new ``__main__``. The frozen one would not be cleared at exit, so its objects would not be
    finalized.
    """
    frozen = sys.modules["__main__"]
    program = sys.modules["__main__"] = type(sys)("__main__")
    vars(program).update(vars(frozen))
    vars(program)["__annotations__"] = {}


def _reinit_preloaded_modules() -> None:
    """Repeat the import-time initialization that must differ between programs."""
    if "threading" in sys.modules:
        sys.modules["threading"].main_thread()._set_native_id()
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()


def _reopen_std_streams() -> None:
    """Open the standard streams as Python does at startup, now that their descriptors are final."""
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        old_stream = getattr(sys, name)
        mode = "w" if fd else "r"
        buffer: Any = open(fd, f"{mode}b", -1, closefd=False)  # noqa: SIM115 - it stays open
        raw = getattr(buffer, "raw", buffer)
        raw.name = f"<{name}>"
        line_buffering = fd == 2 or raw.isatty()
        stream = io.TextIOWrapper(
            buffer, old_stream.encoding, old_stream.errors, "\n", line_buffering
        )
        stream.mode = mode  # type: ignore[misc]
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


class _FastExit:
    """Skips the part of interpreter shutdown that only frees memory, which would copy every page of a
    fork.

    Python releases its at-fork hooks after all modules are finalized. This object is registered as such a
    hook (a no-op), so its ``__del__`` runs at that moment.
    """

    __call__ = int

    def __init__(self, modules: Collection[str], c_exit: int) -> None:
        self._modules = modules
        self._c_exit = c_exit
        self._exits_with_zero = False

    def prepare(self) -> None:
        """Hide the startup modules from finalization, and check whether the exit code will be 0."""
        for name in self._modules:
            sys.modules.pop(name, None)
        self._exits_with_zero = _main_ran_to_end() and _try_flush_streams()

    def __del__(self) -> None:
        if self._exits_with_zero:
            gc.callbacks.clear()
            gc.collect()
            _ctypes.call_function(self._c_exit, (0,))


def _main_ran_to_end() -> bool:
    """Return whether main.py ran to its last line.

    Python then deletes ``__file__`` and ``__cached__``, but not after ``sys.exit``. Nothing else reveals
    the exit code.
    """
    main_globals = getattr(sys.modules.get("__main__"), "__dict__", {})
    return (
        sys.version_info < _FIRST_UNTESTED_PYTHON
        and type(main_globals.get("__loader__")).__name__ == "SourceFileLoader"
        and not main_globals.keys() & {"__file__", "__cached__"}
        and not hasattr(sys, "last_type")
    )


def _try_flush_streams() -> bool:
    """Flush stdout and stderr, and return whether that worked. If not, the exit code may be 120."""
    try:
        for stream in (sys.stdout, sys.stderr):
            if type(stream) is not io.TextIOWrapper:
                return False
            stream.flush()
    except (AttributeError, OSError, ValueError):  # Python will hit and report the same error
        return False
    return True
