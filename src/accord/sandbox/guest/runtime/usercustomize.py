"""Runs before each Python program of a box whose end is to be recorded, and as the first process of a box
(see fork_server.py). Python finds it by its name.

The folder on PYTHONPATH and descriptor 3 are hidden from the program. What is seldom needed is in
accord_exception.py.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import marshal
import os
import stat
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_HERE = os.path.dirname(__file__)  # noqa: PTH120 - pathlib is slow to import
_GIVEN, _KEPT = 3, 99
_FLUSH, _KILL, _CPU = 63, 9, 24
"""Signals: the executor's at a time limit (FLUSH_SIGNAL), SIGKILL, and the kernel's SIGXCPU."""


def _arm() -> None:
    first, _, rest = os.environ.get("PYTHONPATH", "").partition(":")
    if first != _HERE:  # somebody else imports it
        return
    sys.path.remove(_HERE)
    if rest:
        os.environ["PYTHONPATH"] = rest
    else:
        del os.environ["PYTHONPATH"]
    try:
        pipe = os.fstat(_GIVEN)
        if not stat.S_ISFIFO(pipe.st_mode):  # a script has opened something of its own there
            return
        try:
            line = os.dup2(_GIVEN, _KEPT, False)
        finally:
            os.close(_GIVEN)
    except OSError:  # there is none, or no room for it
        return
    library, pid = sys.path[:], os.getpid()

    def hook(kind: type, value: Any, trace: Any) -> None:
        path, tell = sys.path[:], _printed
        try:
            ours = os.getpid() == pid and os.path.samestat(os.fstat(line), pipe)
            if ours and issubclass(kind, Exception):  # Python ends otherwise after an interrupt
                sys.path[:] = [_HERE, *library]  # whatever the program's own files are called
                import accord_exception  # type: ignore[import-not-found]  # beside this file

                tell = accord_exception.tell
        except BaseException:  # noqa: BLE001 - the program's own is to be printed, whatever happens
            tell = _printed
        sys.path[:] = path
        tell(line, library, kind, value, trace)

    sys.excepthook = hook
    _signal.signal(_FLUSH, _last_words)
    _signal.signal(_CPU, _last_words)


def _last_words(number: int, _frame: Any) -> None:
    """Write what was printed and is still held back, and end as the signal wants it."""
    for stream in (sys.stdout, sys.__stdout__):
        try:
            stream.flush()  # type: ignore[union-attr]  # whatever it is
        except BaseException:  # noqa: BLE001, S112 - it may be closed, another object, or just at this
            continue
    _signal.signal(number, _signal.SIG_DFL)
    os.kill(os.getpid(), _KILL if number == _FLUSH else number)


def _printed(_line: int, _library: list[str], kind: type, value: Any, trace: Any) -> None:
    """As ``accord_exception.tell``, without a record."""
    sys.__excepthook__(kind, value, trace)


def _preload(name: str) -> int:
    """Import a module. Return the bytes of memory that this took."""

    def held() -> int:
        with open("/proc/self/statm") as file:  # noqa: PTH123 - pathlib is slow to import
            numbers = file.read().split()
        return (int(numbers[1]) - int(numbers[2])) * os.sysconf("SC_PAGESIZE")

    before = held()
    try:
        if name:
            __import__(name)
    except Exception:  # noqa: BLE001 - as the program will find out
        return 0
    return max(0, held() - before)


def _serve() -> None:
    """Be the first process of a box. Return in a fork of it that is to run main.py."""
    preloaded = _preload(os.environ["ACCORD_PRELOADS"])
    before = frozenset(sys.modules)
    with open(int(os.environ["ACCORD_CODE"]), "rb") as file:  # noqa: PTH123 - as above
        parts = marshal.load(file)  # noqa: S302 - it is the executor's
    for name, code in parts:
        module: Any = type(sys)(name)
        sys.modules[name] = module
        exec(code, vars(module))  # noqa: S102 - as above
    line, library = (int(os.environ[name]) for name in ("ACCORD_LINE", "ACCORD_LIBRARY"))
    module.begin(before, line, library, preloaded)
    if os.environ.get("PYTHONPATH") != _HERE:
        sys.path.remove(_HERE)
        del sys.path_importer_cache[_HERE], sys.modules["__future__"]
        raise ImportError(name="usercustomize")  # which Python takes for "there is none"


if "ACCORD_CODE" in os.environ:
    _serve()
_arm()
