"""Runs cells of Python code with shared state, as a notebook does. It runs on the workspace's own Python.

Each line of standard input is a request in JSON: ``id``, ``code`` and ``env``. Each line of standard output
is an event with that ``id``, and a ``type``: ``count``, ``stdout``, ``stderr``, ``result``, ``error``, and
last ``end``.

IPython runs the cells if the workspace has it. Otherwise they run as plain Python, which starts far sooner,
until a cell needs IPython. The only event of that request is ``needs_ipython``. The gateway then uploads
Accord's copy of IPython, and repeats the request with that zip file's path as ``ipython_archive``.
"""

from __future__ import annotations

import sys

# Keep files in the working directory, such as a token.py, from shadowing the modules imported
# below. The path is restored for the cells.
if "" in sys.path:
    sys.path.remove("")

import ast
import base64
import codecs
import contextlib
import functools
import importlib.util
import inspect
import io
import json
import linecache
import os
import re
import select
import signal
import site
import threading
import traceback
import warnings

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_FORMAT_BY_MEDIA_TYPE = {
    "text/html": "html",
    "text/markdown": "markdown",
    "image/svg+xml": "svg",
    "image/png": "png",
    "image/jpeg": "jpeg",
    "application/pdf": "pdf",
    "text/latex": "latex",
    "application/json": "json",
    "application/javascript": "javascript",
}
_IPYTHON_USE_PATTERN = re.compile(r"\b(?:from|import) +IPython\b|\bget_ipython\(")
_IPYTHON_COPY_DIR = os.path.expanduser("~/.cache/accord/ipython")
_MIN_PYTHON_FOR_COPY = (3, 11)
_COMPILE_FLAGS = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT


class EventWriter:
    """Writes the events. It takes over the standard streams, to see what child processes print too."""

    def __init__(self) -> None:
        self.request_id = ""
        self._file = os.fdopen(os.dup(1), "wb")
        self._lock = threading.RLock()
        self._streams: dict[int, tuple[str, codecs.IncrementalDecoder]] = {}
        for fd, name in ((1, "stdout"), (2, "stderr")):
            read_fd, write_fd = os.pipe()
            os.dup2(write_fd, fd)
            os.set_blocking(read_fd, False)
            self._streams[read_fd] = name, codecs.getincrementaldecoder("utf-8")("replace")
        # Clients show each event as a line, so a print must not write its text and its newline apart.
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(line_buffering=True, write_through=False)
        threading.Thread(target=self._forward_forever, daemon=True).start()

    def emit(self, kind: str, **fields: Any) -> None:
        """Write an event, after everything that has been printed so far."""
        self.flush()
        self._write(kind, **fields)

    def emit_result(self, data: dict[str, Any], *, is_main: bool = False) -> None:
        """Write a value, given as its representation for each media type."""
        text = data.get("text/plain")
        if text and text[0] == text[-1] and text[0] in "'\"":  # E2B removes a string's quotes
            text = text[1:-1]
        formats = {"text": text}
        for media_type, name in _FORMAT_BY_MEDIA_TYPE.items():
            value = data.get(media_type)
            if isinstance(value, bytes):
                value = base64.b64encode(value).decode()
            if value is not None:
                formats[name] = value
        self.emit("result", is_main_result=is_main, **formats)

    def emit_error(self, error: BaseException, traceback_text: str) -> None:
        self.emit("error", name=type(error).__name__, value=str(error), traceback=traceback_text)

    def flush(self) -> None:
        for stream in (sys.__stdout__, sys.__stderr__):
            if stream is not None and not stream.closed:
                stream.flush()
        self._forward_output()

    def _write(self, kind: str, **fields: Any) -> None:
        with self._lock:
            event = {"id": self.request_id, "type": kind, **fields}
            self._file.write(json.dumps(event, default=repr).encode() + b"\n")
            self._file.flush()

    def _forward_forever(self) -> None:
        while select.select([*self._streams], [], []):
            self._forward_output()

    def _forward_output(self) -> None:
        with self._lock:
            for fd, (name, decoder) in self._streams.items():
                with contextlib.suppress(BlockingIOError):  # nothing is left
                    self._write(name, text=decoder.decode(os.read(fd, 1 << 20)))


class CellRunner:
    """Runs cells in a new ``__main__`` module, whose variables plain Python and IPython share."""

    def __init__(self, events: EventWriter) -> None:
        self._events = events
        self._count = 0
        self._module = sys.modules["__main__"] = type(sys)("__main__")
        vars(sys.modules["builtins"])["display"] = self._display
        self._shell: Any = None
        """IPython's interpreter, once it has been started."""

    def run(self, request: dict[str, Any]) -> None:
        """Run one cell. The request's environment variables apply only to this cell."""
        self._events.flush()
        self._events.request_id = request["id"]
        _find_new_packages()

        archive = request.get("ipython_archive", "")
        needs_copy = not _has_ipython() and not _is_plain_python(request["code"])
        can_use_copy = sys.version_info >= _MIN_PYTHON_FOR_COPY
        if needs_copy and can_use_copy and not archive and not os.path.isdir(_IPYTHON_COPY_DIR):
            self._events.emit("needs_ipython")
            return

        self._count += 1
        previous = {name: os.environ.get(name) for name in request["env"]}
        try:
            os.environ.update(request["env"])
            signal.signal(signal.SIGINT, signal.default_int_handler)
            try:
                self._events.emit("count", execution_count=self._count)
                if archive:
                    _unpack_ipython(archive)
                if needs_copy and can_use_copy:
                    sys.path.append(_IPYTHON_COPY_DIR)
                self._execute(request["code"])
            finally:
                signal.signal(signal.SIGINT, lambda *_: None)
            self._display_figures()
        except BaseException as error:  # noqa: BLE001 - the cell's result
            self._report(error)

        for name, value in previous.items():
            os.environ.pop(name, None)
            os.environ.update({} if value is None else {name: value})
        self._events.emit("end")

    def _execute(self, code: str) -> None:
        if self._shell is None and _has_ipython():
            self._shell = _start_ipython(self._module, self._events)
        if self._shell is None:
            self._execute_plain(code)
        else:
            self._shell.run_and_report(code, self._count)

    def _execute_plain(self, code: str) -> None:
        name = f"<cell {self._count}>"
        linecache.cache[name] = len(code), None, code.splitlines(True), name
        try:
            tree = _compile(code, name, "exec", ast.PyCF_ONLY_AST)
        except SyntaxError as error:
            error.msg += ". For lines with % or !, first run this command: pip install ipython"
            raise
        last = tree.body.pop().value if tree.body and isinstance(tree.body[-1], ast.Expr) else None
        self._evaluate(_compile(tree, name, "exec"))
        if last is not None:
            value = self._evaluate(_compile(ast.Expression(last), name, "eval"))
            is_hidden = code.rstrip().endswith(";")  # as in IPython
            if value is not None and not is_hidden:
                vars(sys.modules["builtins"])["_"] = value
                self._display(value, is_main=True)

    def _evaluate(self, code: Any) -> Any:
        value = eval(code, vars(self._module))  # noqa: S307 - this is the sandbox
        if not code.co_flags & inspect.CO_COROUTINE:
            return value
        return _run_coroutine(value)

    def _display(self, value: Any, *, is_main: bool = False) -> None:
        data = {"text/plain": repr(value)}
        for media_type, name in _FORMAT_BY_MEDIA_TYPE.items():
            method = getattr(value, f"_repr_{name}_", None)
            if callable(method) and not isinstance(value, type):
                shown = method()
                data[media_type] = shown[0] if isinstance(shown, tuple) else shown
        self._events.emit_result(data, is_main=is_main)

    def _display_figures(self) -> None:
        pyplot: Any = sys.modules.get("matplotlib.pyplot")
        for number in pyplot.get_fignums() if pyplot else ():
            figure = pyplot.figure(number)
            image = io.BytesIO()
            figure.savefig(image, format="png", bbox_inches="tight")
            self._events.emit_result({"text/plain": repr(figure), "image/png": image.getvalue()})
            pyplot.close(figure)

    def _report(self, error: BaseException) -> None:
        frames = error.__traceback__
        while frames and not frames.tb_frame.f_code.co_filename.startswith("<cell"):
            frames = frames.tb_next
        lines = traceback.format_exception(type(error), error, frames)
        self._events.emit_error(error, "".join(lines))


def _compile(source: Any, name: str, mode: str, flags: int = 0) -> Any:
    return compile(source, name, mode, _COMPILE_FLAGS | flags, dont_inherit=True)


@functools.lru_cache
def _get_event_loop() -> Any:
    return importlib.import_module("asyncio").new_event_loop()


def _run_coroutine(coroutine: Any) -> Any:
    """Run a cell that uses ``await``. All cells share one event loop."""
    return _get_event_loop().run_until_complete(coroutine)


def _is_plain_python(code: str) -> bool:
    """Return whether a cell is valid Python, and does not use IPython's API."""
    try:
        with warnings.catch_warnings():  # they are shown when the cell runs
            warnings.simplefilter("ignore")
            _compile(code, "", "exec", ast.PyCF_ONLY_AST)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return False
    return not _IPYTHON_USE_PATTERN.search(code)


def _has_ipython() -> bool:
    return "IPython" in sys.modules or importlib.util.find_spec("IPython") is not None


def _unpack_ipython(archive: str) -> None:
    """Install Accord's copy of IPython atomically, and delete its archive."""
    import shutil

    staging_dir = f"{_IPYTHON_COPY_DIR}.{os.getpid()}"
    try:
        shutil.unpack_archive(archive, staging_dir, "zip")
        os.rename(staging_dir, _IPYTHON_COPY_DIR)
    except OSError as error:
        if not os.path.isdir(_IPYTHON_COPY_DIR):  # another process may have installed it
            raise ImportError(
                f"This cell is not plain Python, and IPython could not be installed: {error}. "
                "Add the package ipython to the image."
            ) from error
    finally:
        shutil.rmtree(staging_dir, ignore_errors=True)
        os.unlink(archive)


def _start_ipython(module: Any, events: EventWriter) -> Any:
    """Return an IPython interpreter with E2B's settings, which keeps its variables in ``module``."""
    from IPython.core.displayhook import DisplayHook
    from IPython.core.displaypub import DisplayPublisher
    from IPython.core.interactiveshell import InteractiveShell
    from IPython.utils.process import system as run_command
    from traitlets.config import Config

    class ResultHook(DisplayHook):
        def write_output_prompt(self) -> None:
            """Print no ``Out[1]:``."""

        def write_format_data(self, data: dict[str, Any], _metadata: object = None) -> None:
            events.emit_result(data, is_main=True)

    class Publisher(DisplayPublisher):
        def publish(self, data: dict[str, Any], *_: object, **options: object) -> None:
            if not options.get("update"):  # E2B drops updates of an earlier display
                events.emit_result(data)

        def clear_output(self, *_: object, **_options: object) -> None:
            """Keep the output, because the client has already received it."""

    class Shell(InteractiveShell):
        def run_and_report(self, code: str, number: int) -> None:
            self.execution_count = number
            self._has_reported_error = False
            result = self.run_cell(code, store_history=True)
            for error in (result.error_before_exec, result.error_in_exec):
                if error is not None:  # some errors, such as an unknown magic, have no traceback
                    self._showtraceback(type(error), error, [])

        def _showtraceback(self, _type: type, error: BaseException, lines: list[str]) -> None:
            if not self._has_reported_error:
                self._has_reported_error = True
                events.emit_error(error, "\n".join(lines))

        def system(self, command: str) -> None:
            """Run a line that starts with ``!``. The rest of the cell can import what it installs."""
            # IPython refuses this too, because the process would end with the line.
            if command.rstrip().endswith("&"):
                raise OSError("A line with ! cannot run in the background. Use subprocess.Popen.")
            self.user_ns["_exit_code"] = run_command(self.var_expand(command, depth=1))
            _find_new_packages()

        def enable_gui(self, gui: str | None = None) -> None:
            """Start no event loop for ``%matplotlib``, because figures become images."""

        def ask_exit(self) -> None:
            raise SystemExit

    config = Config()
    config.HistoryManager.enabled = False
    config.PlainTextFormatter.max_seq_length = 0
    return Shell.instance(
        config=config,
        user_module=module,
        colors="nocolor",
        loop_runner=_run_coroutine,
        displayhook_class=ResultHook,
        display_pub_class=Publisher,
    )


def _add_import_directory(directory: str) -> None:
    """Search a directory after the standard library, but before the installed packages."""
    package_dirs = [site.getusersitepackages(), *site.getsitepackages()]
    positions = [sys.path.index(path) for path in package_dirs if path in sys.path]
    sys.path.insert(min(positions, default=len(sys.path)), directory)


def _find_new_packages() -> None:
    """Let a cell import what pip has just installed.

    Python leaves the user's site-packages out of ``sys.path`` if that directory did not exist at
    startup.
    """
    directory = site.getusersitepackages()
    if site.ENABLE_USER_SITE and directory not in sys.path:
        _add_import_directory(directory)
    importlib.invalidate_caches()


if __name__ == "__main__":
    _script = sys.modules["__main__"]  # keeps this module's globals alive
    os.environ.setdefault("MPLBACKEND", "agg")
    signal.signal(signal.SIGINT, lambda *_: None)
    requests = os.fdopen(os.dup(0), "rb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    runner = CellRunner(EventWriter())
    _add_import_directory("")  # the working directory, in the same place as in a notebook
    for line in requests:
        runner.run(json.loads(line))
