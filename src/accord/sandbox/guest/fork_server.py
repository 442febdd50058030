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

from accord.sandbox.guest.fast_exit import CAN_EXIT_FAST, FastExit
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.guest.init import WRITABLE_DIRS, main, serve
from accord.sandbox.guest.module_cache import REINITIALIZERS, ModuleCache, list_module_names
from accord.sandbox.guest.prepared_parent import PreparedParent
from accord.sandbox.guest.privileges import Confinement

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from typing import Any

__all__ = ["ModuleCache", "main", "run_fork_server"]  # main is for sandboxes without a fork server

_MAX_FRAME_BYTES = 65600
_HAS_OTHER_STREAMS = 1
_MAY_BE_ARCHIVE = 2
_IS_PARENT = 4
"""The frame size and the three flags above must match native_init.c."""
_PACKAGES_DIR = "/env"
_SCRIPT_WITH_OWN_STREAMS = b"/accord_program.py"


class _Char(_ctypes._SimpleCData):  # type: ignore[type-arg]  # not generic before Python 3.9
    _type_ = "c"


def run_fork_server(
    startup_modules: Collection[str],
    cache: ModuleCache,
    socket_fd: int,
    library_fd: int,
    preloaded_bytes: tuple[int, int],
    on_fork: Callable[[], None],
    on_case: Callable[[], object],
) -> bool:
    """Serve until the executor disconnects. Returns only in a fork that is to run main.py: True if that
    may be a zip file or a directory.

    ``startup_modules`` stay imported for every program. ``preloaded_bytes`` is the memory of the imported
    and of the cached modules. Each fork calls ``on_fork`` once it has its arguments and environment. If it
    is a prepared parent, each of its own forks calls ``on_case``.
    """
    watch_main: Any = None

    def prepare_forks() -> bool:
        nonlocal watch_main
        fast_exit = FastExit(startup_modules, cache, library)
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
        flags = _update_interpreter(words[:length].split(b"\0"))
        if flags & _IS_PARENT and flags & _MAY_BE_ARCHIVE:
            os._exit(0)
        parent = PreparedParent(library, cache, on_case) if flags & _IS_PARENT else None
        on_fork()
    except ConnectionBroken:
        os._exit(1)  # also in a fork that handles a request
    except BaseException as error:  # noqa: BLE001 - otherwise the init would run main.py
        os.write(2, f"accord: the init has failed: {error!r}\n".encode())
        os._exit(1)

    if not CAN_EXIT_FAST or _PACKAGES_DIR in sys.path:  # packages may have exit handlers in C
        watch_main = None
    if parent:
        parent.start(watch_main)
    else:
        sys.settrace(watch_main)
    # This stack frame is never freed, and must not keep ``fast_exit`` alive.
    watch_main = None
    return bool(flags & _MAY_BE_ARCHIVE)


def _can_add_packages(startup_modules: Collection[str]) -> bool:
    """Return whether Python would have started in the same way with the task's packages on its path."""
    try:
        names = list_module_names(_PACKAGES_DIR)
    except OSError:
        return False
    has_interpreter = os.path.lexists(f"{_PACKAGES_DIR}/.python/bin/python3")
    return not has_interpreter and names.isdisjoint(("sitecustomize", *startup_modules))


def _freeze_heap(startup_modules: Collection[str], fast_exit: FastExit) -> bool:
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


def _update_interpreter(words: list[bytes]) -> int:
    """Apply the program's arguments and environment, as native_init.c has encoded them, to this
    interpreter. Return the flags.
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

    if flags & _HAS_OTHER_STREAMS and not words[3].endswith(_SCRIPT_WITH_OWN_STREAMS):
        _reopen_std_streams()
    for module in REINITIALIZERS:
        if module in sys.modules:
            REINITIALIZERS[module](sys.modules[module])
    return flags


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
