"""The init of a box as a Python that has started: each ``python3 main.py`` is a fork of it.

``python3 main.py`` is held up where it imports usercustomize.py (in ``runtime``), which serves the
executor. A fork returns from there, so Python itself goes on to run main.py. A new Python takes three times
as long. Nothing of a task stays in the memory that is forked: forks read what the executor sends.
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
from accord.sandbox.guest.init import PIDFD_OPEN, PLACES, Request, main, serve, take_fds
from accord.sandbox.guest.privileges import Confinement

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from typing import Any

    from accord.sandbox.guest.frames import FrameSocket

__all__ = ["begin", "main"]  # the second is for boxes whose init starts no programs by forks

_PR_SET_DUMPABLE = 4
_CLOSE_RANGE = 436
_CLEARED = ("sys", "builtins", "__main__")
_UNTRIED = (3, 14)
"""The first version of Python of which nobody has seen that ``_has_returned`` is right."""


def begin(before: Collection[str], fd: int, library: int, preloaded: int) -> None:
    """Serve until the executor is gone. Return in a fork that is to run main.py. ``before`` are the modules
    that every program finds; to have them took ``preloaded`` bytes more than usual.
    """
    libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
    prctl, syscall = (_ctypes.dlsym(libc, name) for name in ("prctl", "syscall"))

    def settle() -> None:
        """Hide our modules, and have no fork copy memory only to count or free what is there."""
        for name in [name for name in sys.modules if name not in before]:
            del sys.modules[name]
        gc.collect()
        end = _End([name for name in before if name not in _CLEARED], _ctypes.dlsym(libc, "exit"))
        os.register_at_fork(after_in_child=end)
        free = {id(one) for one in gc.get_referrers(end)} | {id(end)}
        kept = [one for one in gc.get_objects() if id(one) not in free]
        kept.append(kept)
        gc.freeze()
        atexit.register(end.begin)
        _renew_main()

    try:
        connection = serve(fd, PLACES, library, Confinement(), settle, preloaded)
        _become(connection, syscall)
    except ConnectionBroken:
        os._exit(1)  # also of a fork that answers for us
    except BaseException as error:  # noqa: BLE001 - else Python would go on to run main.py as the init
        os.write(2, f"accord: the init has failed: {error!r}\n".encode())
        os._exit(1)
    _ctypes.call_function(prctl, (_PR_SET_DUMPABLE, 1, 0, 0, 0))


def _become(connection: FrameSocket, syscall: int) -> None:
    """Take over all that makes a process that program. There is no exec, so nothing is closed by itself."""
    request = Request(connection.recv())
    os.setsid()
    if request.waits:
        own = _ctypes.call_function(syscall, (PIDFD_OPEN, os.getpid(), 0))
        connection.send(b"ready", fds=[own])
        connection.recv()
    take_fds(request)
    if request.recorded:
        os.dup2(request.fds[-1], 3)
    first = 3 + request.recorded
    if _ctypes.call_function(syscall, (_CLOSE_RANGE, first, 1 << 30, 0)):  # an old kernel
        os.closerange(first, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    os.umask(0o022)
    _signal.signal(_signal.SIGINT, _signal.default_int_handler)
    _signal.signal(_signal.SIGALRM, _signal.SIG_DFL)
    for number, soft, hard in request.rlimits:
        most = resource.getrlimit(number)[1]
        if most != resource.RLIM_INFINITY:
            soft, hard = min(soft, most), min(hard, most)
        resource.setrlimit(number, (soft, hard))
    _change_environment(request.env)
    words = [os.fsdecode(word) for word in request.argv[2:]]
    sys.argv[1:] = words
    if hasattr(sys, "orig_argv"):  # since Python 3.10
        sys.orig_argv[2:] = words
    _open_streams()
    _renew_preloaded()


def _change_environment(env: dict[bytes, bytes]) -> None:
    for name in [*os.environb]:
        del os.environb[name]
    for name, value in env.items():
        os.environb[name] = value
    if b"TZ" in env:
        time.tzset()


def _renew_main() -> None:
    """The module that is frozen would never be cleared at the end, and its objects not be finalized."""
    frozen = sys.modules["__main__"]
    program = sys.modules["__main__"] = type(sys)("__main__")
    vars(program).update(vars(frozen))
    vars(program)["__annotations__"] = {}


def _renew_preloaded() -> None:
    """Do what these modules do when they are imported, and must do anew in each program."""
    if "threading" in sys.modules:
        sys.modules["threading"].main_thread()._set_native_id()
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()


def _open_streams() -> None:
    """Open them as Python does at its start: what they are to is known only now."""
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        before = getattr(sys, name)
        mode = "w" if fd else "r"
        buffer: Any = open(fd, f"{mode}b", -1, closefd=False)  # noqa: SIM115 - it stays open
        raw = getattr(buffer, "raw", buffer)
        raw.name = f"<{name}>"
        lines = fd == 2 or raw.isatty()
        stream = io.TextIOWrapper(buffer, before.encoding, before.errors, "\n", lines)
        stream.mode = mode  # type: ignore[misc]
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


class _End:
    """Spares a fork the part of Python's end that only frees memory: each page would be copied for it.

    Python lets go of the hooks for forks when all modules are gone. This is one, so it learns of that moment.
    """

    __call__ = int

    def __init__(self, modules: Collection[str], leave: int) -> None:
        self._modules = modules
        self._leave = leave
        self._succeeds = False

    def begin(self) -> None:
        """Take the modules that Python starts with out of its sight, and see if the exit code will be 0."""
        for name in self._modules:
            sys.modules.pop(name, None)
        self._succeeds = _has_returned() and _flushed()

    def __del__(self) -> None:
        if self._succeeds:
            gc.callbacks.clear()
            gc.collect()
            _ctypes.call_function(self._leave, (0,))


def _has_returned() -> bool:
    """Return True if main.py ran to its last line. Python then takes two names from it, but not after
    ``sys.exit``. Nothing else tells the exit code.
    """
    names = getattr(sys.modules.get("__main__"), "__dict__", {})
    return (
        sys.version_info < _UNTRIED
        and type(names.get("__loader__")).__name__ == "SourceFileLoader"
        and not names.keys() & {"__file__", "__cached__"}
        and not hasattr(sys, "last_type")
    )


def _flushed() -> bool:
    """Return True if all that was printed is written. Else the exit code may be 120."""
    try:
        for stream in (sys.stdout, sys.stderr):
            if type(stream) is not io.TextIOWrapper:
                return False
            stream.flush()
    except (AttributeError, OSError, ValueError):  # Python will find the same, and tell
        return False
    return True
