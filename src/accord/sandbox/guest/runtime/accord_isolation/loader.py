"""Imports the submitted program into this process, so that a test can call its functions.

It is used both when the test runs in another sandbox and when it runs in this process.
"""

from __future__ import annotations

import builtins
import io
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

RUNTIME_DIR = os.path.dirname(os.path.dirname(__file__))
_MAIN_FILE = "main.py"


class WorkDir:
    """The directory in which this process started. It holds this side's own code."""

    def __init__(self) -> None:
        self.path = os.getcwd()

    def has_file(self, path: str) -> bool:
        """Return whether the ``co_filename`` of some code is a file in this directory."""
        if path.startswith(RUNTIME_DIR) or not path.endswith(".py"):
            return False
        return not path.startswith("/") or path.startswith(f"{self.path}/")

    def has_module(self, name: object) -> bool:
        """Return whether the ``__module__`` of a class or function was loaded from this directory."""
        path = getattr(sys.modules.get(str(name)), "__file__", None)
        return isinstance(path, str) and self.has_file(path)


class Loader:
    """Imports the program. Creating it sends all that the process prints to standard error."""

    def __init__(self, work_dir: WorkDir) -> None:
        os.dup2(2, 1)
        self._directory = work_dir.path
        self._file_names = set(os.listdir())
        sys.path[:] = [work_dir.path, *(path for path in sys.path if path != RUNTIME_DIR)]
        sys.argv[0] = _MAIN_FILE
        sys.dont_write_bytecode = True
        for name in self._file_names - {"__main__.py"}:
            # The program's own module wins over one that this runtime happens to have imported.
            module = name[: -len(".py")] if name.endswith(".py") else name
            if module in sys.modules and module not in sys.builtin_module_names:
                del sys.modules[module]

    def provide_module(self, name: str) -> None:
        """Copy main.py to the module that the tests import, unless the program has that module."""
        if self._file_names.isdisjoint((name, f"{name}.py")) and _MAIN_FILE in self._file_names:
            with io.FileIO(f"{self._directory}/{name}.py", "w") as file:
                file.write(read_file(f"{self._directory}/{_MAIN_FILE}"))

    def load(self, name: str) -> Any:
        """Import and return a module of the program. Raises whatever its code raises."""
        if name == "main" and name not in sys.modules:
            self._run_main_file()  # the import system would list directories, which is slower
        else:
            __import__(name)
        return sys.modules[name]

    def _run_main_file(self) -> None:
        source = read_file(f"{self._directory}/{_MAIN_FILE}")
        code = compile(source, _MAIN_FILE, "exec", dont_inherit=True)
        module = sys.modules["main"] = type(sys)("main")
        vars(module).update(__file__=_MAIN_FILE, __builtins__=builtins)
        try:
            exec(code, vars(module))  # noqa: S102 - this is the sandbox
        except BaseException:
            del sys.modules["main"]
            raise


def read_file(path: str) -> bytes:
    with io.FileIO(path) as file:
        return file.readall()


def flush_streams() -> None:
    """Flush the process's original standard output and error."""
    for stream in (sys.__stdout__, sys.__stderr__):
        try:
            stream.flush()  # type: ignore[union-attr]  # a sandbox has both
        except (ValueError, OSError):  # the program has closed or detached it
            continue


def print_traceback(error: BaseException) -> None:
    """Print an exception as if it had not been caught, without the frames of this runtime."""
    traceback = error.__traceback__
    while traceback and traceback.tb_frame.f_code.co_filename.startswith(RUNTIME_DIR):
        traceback = traceback.tb_next
    sys.stderr = sys.__stderr__
    sys.excepthook(type(error), error.with_traceback(traceback), traceback)
