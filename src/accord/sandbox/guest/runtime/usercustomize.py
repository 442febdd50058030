"""Python imports this module at startup. It installs the exception and flush hooks in sandboxed programs.

In a sandbox's first process, it also starts the fork server, which runs programs as forks of this
interpreter (see fork_server.py). This directory and descriptor 3 are hidden from the program. Rarely
needed code is in accord_exception.py, to keep startup fast.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import marshal
import os
import posix
import stat
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_RUNTIME_DIR = os.path.dirname(__file__)  # noqa: PTH120 - pathlib is slow to import
_INHERITED_RECORD_FD = 3
"""The program inherits the pipe for the record of an uncaught exception as this descriptor."""
_HIDDEN_RECORD_FD = 99
"""The record's pipe is moved to this descriptor, so that the program's first file gets the usual number."""
_FLUSH_SIGNAL = 63
"""The executor sends this signal at a time limit. It must match ``FLUSH_SIGNAL`` in command/program.py."""
_SIGKILL = 9
_SIGXCPU = 24

_record_pipe: list[Any] = []
"""The pid of the process that may write a record, and the status of its pipe."""


def _install_hooks() -> None:
    first, _, rest = os.environ.get("PYTHONPATH", "").partition(":")
    if first != _RUNTIME_DIR:  # not imported by the sandbox
        return

    sys.path.remove(_RUNTIME_DIR)
    if rest:
        os.environ["PYTHONPATH"] = rest
    else:
        del os.environ["PYTHONPATH"]

    if not _take_record_pipe():
        return
    original_path = sys.path[:]

    def excepthook(exc_type: type, value: Any, traceback: Any) -> None:
        program_path = sys.path[:]
        report = _print_exception
        try:
            # Skip the record in a forked child, or if the program has reused the descriptor.
            pid, pipe_stat = _record_pipe
            is_same_pipe = os.path.samestat(os.fstat(_HIDDEN_RECORD_FD), pipe_stat)
            # KeyboardInterrupt and the like are not errors of the program, and get no record.
            if os.getpid() == pid and is_same_pipe and issubclass(exc_type, Exception):
                sys.path[:] = [_RUNTIME_DIR, *original_path]  # so the program cannot shadow modules
                import accord_exception  # type: ignore[import-not-found]  # beside this file

                report = accord_exception.report_exception
        except BaseException:  # noqa: BLE001 - the program's exception must still be printed
            report = _print_exception
        sys.path[:] = program_path
        report(_HIDDEN_RECORD_FD, original_path, exc_type, value, traceback)

    sys.excepthook = excepthook
    _signal.signal(_FLUSH_SIGNAL, _flush_and_die)
    _signal.signal(_SIGXCPU, _flush_and_die)


def _take_record_pipe() -> bool:
    """Hide the pipe for this process's record. Return False if there is none."""
    try:
        pipe_stat = os.fstat(_INHERITED_RECORD_FD)
        if not stat.S_ISFIFO(pipe_stat.st_mode):  # a wrapper script uses descriptor 3 itself
            return False
        try:
            os.dup2(_INHERITED_RECORD_FD, _HIDDEN_RECORD_FD, False)
        finally:
            os.close(_INHERITED_RECORD_FD)
    except OSError:  # descriptor 3 is closed, or RLIMIT_NOFILE is too low
        return False
    _record_pipe[:] = os.getpid(), pipe_stat
    return True


def _flush_and_die(signum: int, _frame: Any) -> None:
    """Flush buffered output, then die from SIGXCPU, or from SIGKILL after the flush signal."""
    for stream in (sys.stdout, sys.__stdout__):
        try:
            stream.flush()  # type: ignore[union-attr]  # whatever it is
        except BaseException:  # noqa: BLE001, S112 - closed, replaced, or in the middle of a write
            continue
    _signal.signal(signum, _signal.SIG_DFL)
    os.kill(os.getpid(), _SIGKILL if signum == _FLUSH_SIGNAL else signum)


def _print_exception(
    _record_fd: int, _original_path: list[str], exc_type: type, value: Any, traceback: Any
) -> None:
    """The fallback for ``report_exception``: print the exception without a record."""
    sys.__excepthook__(exc_type, value, traceback)


def _read_private_bytes() -> int:
    with open("/proc/self/statm") as file:  # noqa: PTH123 - pathlib is slow to import
        pages = file.read().split()
    return (int(pages[1]) - int(pages[2])) * os.sysconf("SC_PAGESIZE")


def _preload(names: list[str]) -> int:
    """Import modules, and return the bytes of memory that this took."""
    before = _read_private_bytes()
    for name in names:
        try:
            __import__(name)
        except Exception:  # noqa: BLE001, S112 - the program's own import will report it
            continue
    return max(0, _read_private_bytes() - before)


def _run_as_init(path: str) -> None:
    """A path hook that serves as the sandbox's init once Python is about to run main.py.

    It returns only in a fork that is to run main.py. None tells Python that the file is source code, and
    after an ImportError it asks the other hooks.
    """
    if not path.endswith("main.py"):
        raise ImportError
    sys.path_hooks = _PATH_HOOKS[1:]  # a copy, because Python is iterating over the list
    imported_bytes = _preload(os.environ["ACCORD_PRELOADS"].split())
    startup_modules = frozenset(sys.modules)
    with open(int(os.environ["ACCORD_CODE"]), "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        modules = marshal.load(file)  # noqa: S302 - the executor compiled it
    for name, code in modules:
        module: Any = type(sys)(name)
        sys.modules[name] = module
        exec(code, vars(module))  # noqa: S102 - the executor compiled it
    socket_fd, library_fd = (int(os.environ[name]) for name in ("ACCORD_LINE", "ACCORD_LIBRARY"))
    before = _read_private_bytes()
    cache = module.ModuleCache(os.environ["ACCORD_CACHED"].split(), startup_modules)
    preloaded_bytes = imported_bytes, max(0, _read_private_bytes() - before)
    if module.run_fork_server(
        startup_modules,
        cache,
        socket_fd,
        library_fd,
        preloaded_bytes,
        _set_up_fork,
        _take_record_pipe,
    ):
        raise ImportError


def _set_up_fork() -> None:
    """Prepare a fork of the fork server to look like a newly started Python.

    It installs the hooks if this directory is on the program's PYTHONPATH, and otherwise removes all
    traces of this module.
    """
    if sys.argv[0] != "main.py":  # a script of this directory, whose main never returns
        script = __import__(sys.argv[0][len(_RUNTIME_DIR) + 1 : -len(".py")])
        _install_hooks()
        script.main()
    if posix.environ.get(b"PYTHONPATH", b"").startswith(_RUNTIME_DIR.encode()):
        _install_hooks()
    else:
        sys.path.remove(_RUNTIME_DIR)
        del sys.path_importer_cache[_RUNTIME_DIR], sys.modules["__future__"], sys.modules[__name__]


if "ACCORD_CODE" in os.environ:
    _PATH_HOOKS: list[Any] = sys.path_hooks
    _PATH_HOOKS.insert(0, _run_as_init)
else:
    _install_hooks()
