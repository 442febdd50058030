"""Makes a sandbox's first process a fork server: each ``python3 main.py`` is a fork of an interpreter
that is already running.

The sandbox starts ``python3 main.py``. Just before it would open that file, Python asks its path hooks
whether it is a zip file, and a hook of ``runtime/usercustomize.py`` serves the executor from there. Each fork
returns from that hook, so Python itself goes on to run main.py. A new interpreter takes four times as long.

Most of a fork's time goes into copying the pages of the objects that it touches. So as much as
possible is done before the fork, or in native_init.c.

No task data stays in the forked memory: only forks read the executor's requests.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _thread
import atexit
import gc
import io
import os
import posix
import sys
import time

from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.init import WRITABLE_DIRS, main, serve
from accord.sandbox.guest.module_cache import REINITIALIZERS, ModuleCache, list_module_names
from accord.sandbox.guest.privileges import Confinement

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from types import FrameType
    from typing import Any

__all__ = ["ModuleCache", "main", "run_fork_server"]  # main is for sandboxes without a fork server

_MAX_FRAME_BYTES = 65600
_HAS_OTHER_STREAMS = 1
_MAY_BE_ARCHIVE = 2
"""The frame size and the two flags above must match native_init.c."""
_PACKAGES_DIR = "/env"
_MODULES_TO_FINALIZE = ("sys", "builtins", "__main__")
_CAN_EXIT_FAST = (3, 10) <= sys.version_info < (3, 16)
"""``_FastExit`` relies on the order of interpreter shutdown, which was verified for these versions."""
_RETURN_OPCODE = compile("", "", "exec").co_code[-2]
"""The instruction with which a module ends."""


class _Char(_ctypes._SimpleCData):  # type: ignore[type-arg]  # not generic before Python 3.9
    _type_ = "c"


def run_fork_server(
    startup_modules: Collection[str],
    cache: ModuleCache,
    socket_fd: int,
    library_fd: int,
    preloaded_bytes: tuple[int, int],
    on_fork: Callable[[], None],
) -> bool:
    """Serve until the executor disconnects. Returns only in a fork that is to run main.py: True if that
    may be a zip file or a directory.

    ``startup_modules`` stay imported for every program. ``preloaded_bytes`` is the memory of the imported
    and of the cached modules. Each fork calls ``on_fork`` once it has its arguments and environment.
    """
    watch_main: Any = None

    def prepare_forks() -> bool:
        nonlocal watch_main
        fast_exit = _FastExit(
            [name for name in startup_modules if name not in _MODULES_TO_FINALIZE],
            cache,
            _ctypes.dlsym(library, "exit_program"),
        )
        cache.install()
        has_fork_hooks = _freeze_heap(startup_modules, fast_exit)
        watch_main = fast_exit.watch_main
        _replace_main_module()
        _open_usual_streams()
        os.environb.clear()
        return not has_fork_hooks and not _thread._count()

    try:
        library = _ctypes.dlopen(f"/proc/self/fd/{library_fd}", 0)
        become_program = _ctypes.dlsym(library, "become_program")
        words: Any = (_Char * _MAX_FRAME_BYTES).from_address(
            _ctypes.dlsym(library, "program_words")
        )
        traits = (*preloaded_bytes, _can_add_packages(startup_modules))
        work_fd = serve(socket_fd, WRITABLE_DIRS, library_fd, Confinement(), prepare_forks, traits)

        length = _ctypes.call_function(become_program, (socket_fd, work_fd))
        may_be_archive = _update_interpreter(words[:length].split(b"\0"))
        on_fork()
    except ConnectionBroken:
        os._exit(1)  # also in a fork that handles a request
    except BaseException as error:  # noqa: BLE001 - otherwise the init would run main.py
        os.write(2, f"accord: the init has failed: {error!r}\n".encode())
        os._exit(1)

    if _CAN_EXIT_FAST and _PACKAGES_DIR not in sys.path:  # packages may have exit handlers in C
        sys.settrace(watch_main)
    # This stack frame is never freed, and must not keep ``fast_exit`` alive.
    watch_main = None
    return may_be_archive


def _can_add_packages(startup_modules: Collection[str]) -> bool:
    """Return whether Python would have started in the same way with the task's packages on its path."""
    try:
        names = list_module_names(_PACKAGES_DIR)
    except OSError:
        return False
    has_interpreter = os.path.lexists(f"{_PACKAGES_DIR}/.python/bin/python3")
    return not has_interpreter and names.isdisjoint(("sitecustomize", *startup_modules))


def _freeze_heap(startup_modules: Collection[str], fast_exit: _FastExit) -> bool:
    """Hide accord's modules and freeze the heap, so that forks do not copy pages just to collect garbage.

    Returns whether a module has registered a hook for the child of ``os.fork``, as ``random`` does.
    """
    for name in [name for name in sys.modules if name not in startup_modules]:
        del sys.modules[name]
    gc.collect()
    os.register_at_fork(after_in_child=fast_exit)
    referrers = gc.get_referrers(fast_exit)
    unpinned_ids = {id(obj) for obj in (fast_exit, referrers, *referrers)}
    pinned = [obj for obj in gc.get_objects() if id(obj) not in unpinned_ids]
    pinned.append(pinned)
    gc.freeze()
    atexit.register(fast_exit.prepare)
    return [len(obj) for obj in referrers if isinstance(obj, list)] != [1]


def _update_interpreter(words: list[bytes]) -> bool:
    """Apply the program's arguments and environment, as native_init.c has encoded them, to this
    interpreter. Return whether main.py may be a zip file or a directory.
    """
    flags = int(words[0])
    env_start = 2 + int(words[1])
    _signal.signal(_signal.SIGINT, _signal.default_int_handler)

    for variable in words[env_start:]:
        name, _, value = variable.partition(b"=")
        posix.environ[name] = value  # the dict behind os.environ
    if posix.environ.get(b"PYTHONPATH", b"").endswith(_PACKAGES_DIR.encode()):
        sys.path.insert(1, _PACKAGES_DIR)  # after the runtime directory
    if b"TZ" in posix.environ:
        time.tzset()

    if words[3:env_start] != [b"main.py"]:
        sys.argv[:] = [os.fsdecode(word) for word in words[3:env_start]]
        if hasattr(sys, "orig_argv"):  # since Python 3.10
            sys.orig_argv[1:] = sys.argv

    if flags & _HAS_OTHER_STREAMS:
        _reopen_std_streams()
    for module in REINITIALIZERS:
        if module in sys.modules:
            REINITIALIZERS[module](sys.modules[module])
    return bool(flags & _MAY_BE_ARCHIVE)


def _replace_main_module() -> None:
    """Create a new ``__main__``. The frozen one would not be cleared at exit, so its objects would not be
    finalized.
    """
    frozen = sys.modules["__main__"]
    program = sys.modules["__main__"] = type(sys)("__main__")
    vars(program).update(vars(frozen))
    if "__annotations__" in vars(frozen):  # before Python 3.14
        vars(program)["__annotations__"] = {}


def _open_usual_streams() -> None:
    """Create ``sys.stdin``, ``sys.stdout`` and ``sys.stderr`` in advance, so that forks need not.

    They suit the usual case: stdin is a file, and the outputs are pipes.

    Call this after ``gc.freeze``. Frozen streams would never flush what a finalizer prints.
    """
    os.dup2(2, 1)  # stdin is /dev/null, and stderr a pipe
    _reopen_std_streams()


def _reopen_std_streams() -> None:
    """Open the standard streams as Python does at startup.

    This is needed when their descriptors change, because a stream caches properties such as whether
    it can seek.
    """
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        old_stream = getattr(sys, name)
        mode = "w" if fd else "r"
        buffer: Any = open(fd, f"{mode}b", -1, closefd=False)  # noqa: SIM115 - it stays open
        raw = getattr(buffer, "raw", buffer)
        raw.name = f"<{name}>"
        line_buffering = (fd == 2 and sys.version_info >= (3, 9)) or raw.isatty()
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

    def __init__(self, modules: Collection[str], cache: ModuleCache, c_exit: int) -> None:
        self._cache = cache
        self._modules = modules
        self._c_exit = c_exit
        self._exits_with_zero = False
        self._has_called_c = False
        self._main_frame: FrameType | None = None

    def watch_main(self, frame: FrameType, _event: str, _argument: object) -> None:
        """A trace function that keeps the frame of main.py, and removes itself before its first line."""
        if frame.f_globals.get("__name__") == "__main__":
            self._main_frame = frame
            sys.settrace(None)

    def prepare(self) -> None:
        """Hide the startup modules from finalization, and check whether the exit code will be 0."""
        frame, self._main_frame = self._main_frame, None
        has_returned = frame is not None and _has_returned(frame)
        self._has_called_c = "_ctypes" in sys.modules
        for name in self._modules:
            sys.modules.pop(name, None)
        self._cache.prepare_exit()
        self._exits_with_zero = has_returned and _try_flush_streams()

    def __del__(self) -> None:
        if self._exits_with_zero:
            gc.callbacks.clear()
            gc.collect()
            _ctypes.call_function(self._c_exit, (self._has_called_c,))


def _has_returned(main: FrameType) -> bool:
    """Return whether main.py has ended without an exception. Nothing else reveals that the exit code is 0.

    A debugger can raise an exception at the last instruction. Python then sets ``sys.last_type``,
    or, for SystemExit and before 3.13, keeps ``__file__``.
    """
    return (
        main.f_code.co_code[main.f_lasti] == _RETURN_OPCODE
        and not hasattr(sys, "last_type")
        and "__file__" not in main.f_globals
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
