"""A fork of the fork server that prepares one Python program, and then forks each of its test cases.

It starts ``main.py`` like any other fork, but with a trace function. That lets Python compile the program
and run its prelude (see prelude.py), and then serves the executor in place of the init. Each test case
returns from the trace function, so Python goes on as if it had never stopped.

The parent runs no code of the task, and never has a test case's input. It exits, without a message, if
anything is unusual. The executor then starts each test case from the init, where the same work counts
against the limits and shows its errors.

Its socket is descriptor 3. There it sends ``prepared cpu_micros memory_bytes file_bytes``, and takes
``fork`` requests. It ends after any other.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import builtins
import os
import resource
import stat
import sys

from accord.sandbox.guest.frames import FrameSocket
from accord.sandbox.guest.init import WRITABLE_DIRS, answer_largest
from accord.sandbox.guest.module_cache import REINITIALIZERS, ModuleCache
from accord.sandbox.guest.prelude import USED_BUILTINS, is_call, is_source_text, list_prelude_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType
    from typing import Any, NoReturn

_SOCKET_FD = 3
_MAX_FILES = 8
"""Must match ``MAX_KEPT_FILES`` in native_init.c."""
_MAX_FILE_BYTES = 64 << 10
_MAX_CPU_SECONDS = 0.05
"""The kernel kills the parent if preparing takes longer. That also bounds the memory that it can take."""


class PreparedParent:
    """Create it in the new fork, before the hooks of ``usercustomize`` are installed.

    ``library`` is the handle of native_init.c. Each test case first calls ``on_case``.
    """

    def __init__(self, library: int, cache: ModuleCache, on_case: Callable[[], object]) -> None:
        _signal.setitimer(_signal.ITIMER_PROF, _MAX_CPU_SECONDS)
        self._library = library
        self._cache = cache
        self._on_case = on_case
        self._socket_fd = os.dup(_SOCKET_FD)
        os.dup2(2, _SOCKET_FD)  # a pipe, as a test case has for the record of an exception

        self._files = _read_files()
        source, _ = self._files[b"main.py"]
        if not is_source_text(source):
            _give_up()
        self._prelude = list_prelude_lines(source, cache.is_loaded)
        self._main_globals = vars(sys.modules["__main__"])
        self._main_frame: FrameType | None = None
        self._watch_main: Callable[[FrameType, str, object], None] | None = None

    def start(self, watch_main: Callable[[FrameType, str, object], None] | None) -> None:
        """Follow Python from now on. ``watch_main`` is the trace function that a test case would have."""
        self._watch_main = watch_main
        self._cache.on_miss = _give_up  # a file of the task could pose as any module
        self._cache.install()
        self._itself = self  # no test case frees it, which would copy its pages
        sys.settrace(self._trace)

    def _trace(self, frame: FrameType, event: str, _argument: object) -> Any:
        if frame.f_globals is not self._main_globals:  # part of an import
            return None
        if event in ("exception", "return"):
            _give_up()
        if self._main_frame is None:
            self._main_frame = frame
            return self._trace

        try:
            if event == "line" and self._may_run(frame.f_lineno):
                return self._trace
            self._serve(self._main_frame)
        except BaseException:  # noqa: BLE001 - Python would stop tracing, and raise it in the program
            _give_up()
        return None

    def _may_run(self, line_number: int) -> bool:
        if not 1 <= line_number <= len(self._prelude):
            return False
        if not is_call(self._prelude[line_number - 1]):
            return True
        usual = vars(builtins)
        return all(self._main_globals.get(n, usual[n]) is usual[n] for n in USED_BUILTINS)

    def _serve(self, main_frame: FrameType) -> None:
        """Fork a test case for each request. Returns only in those forks."""
        sys.settrace(None)
        main_frame.f_trace = self._main_frame = self._cache.on_miss = None
        self._main_globals = {}  # a test case must be able to free them
        if self._watch_main:
            self._watch_main(main_frame, "call", None)
            self._watch_main = None

        root_fds = [os.open(path, os.O_RDONLY | os.O_DIRECTORY) for path in WRITABLE_DIRS]
        for name, (data, mode) in self._files.items():
            self._call("keep_file", name, data, len(data), mode)
        if not self._call("become_parent"):
            _give_up()
        _signal.setitimer(_signal.ITIMER_PROF, 0)
        self._report_usage()

        modules = [(REINITIALIZERS[n], sys.modules[n]) for n in REINITIALIZERS if n in sys.modules]
        if not self._call("serve_cases", self._socket_fd, *root_fds):
            connection = FrameSocket(_socket.socket(fileno=self._socket_fd))
            if (frame := connection.recv()).verb == b"largest":
                answer_largest(connection, frame, root_fds[:2])
            _give_up()

        self._on_case()
        for reinitialize, module in modules:
            reinitialize(module)

    def _call(self, function: str, *arguments: Any) -> int:
        return int(_ctypes.call_function(_ctypes.dlsym(self._library, function), arguments))

    def _report_usage(self) -> None:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        numbers = (
            int((usage.ru_utime + usage.ru_stime) * 1e6),
            usage.ru_minflt * resource.getpagesize(),  # each page that it has ever taken
            sum(len(data) for data, _ in self._files.values()),
        )
        socket = _socket.socket(fileno=self._socket_fd)
        FrameSocket(socket).send(b"prepared", *[b"%d" % number for number in numbers])
        socket.detach()


def _read_files() -> dict[bytes, tuple[bytes, int]]:
    """Return the content and mode of each file in the work directory, if there are only a few small ones."""
    names = os.listdir(b".")  # noqa: PTH208 - pathlib is slow to import
    if len(names) > _MAX_FILES or b"main.py" not in names:
        _give_up()

    files = {}
    for name in names:
        status = os.lstat(name)
        if not stat.S_ISREG(status.st_mode) or status.st_size > _MAX_FILE_BYTES:
            _give_up()
        fd = os.open(name, os.O_RDONLY)
        files[name] = os.read(fd, status.st_size), stat.S_IMODE(status.st_mode)
        os.close(fd)
    return files


def _give_up() -> NoReturn:
    os._exit(0)
