"""Runs cells of Python code with shared state, as a notebook does. It runs on the workspace's own Python.

Each line of standard input is a request in JSON: ``id``, ``code`` and ``env``. Each line of standard output
is an event with that ``id``, and a ``type``: ``count``, ``stdout``, ``stderr``, ``result``, ``error``, and
last ``end``.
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
import importlib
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

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_FORMATS = ("html", "markdown", "svg", "png", "jpeg", "pdf", "latex", "json", "javascript")
_SHELL_LINE_PATTERN = re.compile(r"^([ \t]*)(?:!|%(?=pip ))(.*)$", re.MULTILINE)


class CellRunner:
    """Takes over the standard streams, so that it also sees what child processes print."""

    def __init__(self) -> None:
        self.requests = os.fdopen(os.dup(0), "rb")
        self._events = os.fdopen(os.dup(1), "wb")
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        self._lock = threading.RLock()
        self._request_id = ""
        self._count = 0
        self._streams: dict[int, tuple[str, codecs.IncrementalDecoder]] = {}
        for fd, name in ((1, "stdout"), (2, "stderr")):
            read_fd, write_fd = os.pipe()
            os.dup2(write_fd, fd)
            os.set_blocking(read_fd, False)
            self._streams[read_fd] = name, codecs.getincrementaldecoder("utf-8")("replace")
        threading.Thread(target=self._forward_forever, daemon=True).start()
        self._module = sys.modules["__main__"] = type(sys)("__main__")
        vars(self._module)["display"] = self._display
        vars(self._module)["__run_shell__"] = _run_shell

    def _emit(self, kind: str, **fields: Any) -> None:
        with self._lock:
            event = {"id": self._request_id, "type": kind, **fields}
            self._events.write(json.dumps(event, default=repr).encode() + b"\n")
            self._events.flush()

    def _forward_forever(self) -> None:
        while select.select([*self._streams], [], []):
            self._forward_output()

    def _forward_output(self) -> None:
        with self._lock:
            for fd, (name, decoder) in self._streams.items():
                with contextlib.suppress(BlockingIOError):  # nothing is left
                    self._emit(name, text=decoder.decode(os.read(fd, 1 << 20)))

    def _display(self, value: Any, *, is_main: bool = False) -> None:
        formats = {"text": repr(value)}
        for name in _FORMATS if not isinstance(value, type) else ():
            method = getattr(value, f"_repr_{name}_", None)
            data = method() if callable(method) else None
            data = data[0] if isinstance(data, tuple) else data
            if data is not None:
                formats[name] = base64.b64encode(data).decode() if isinstance(data, bytes) else data
        self._flush()
        self._emit("result", is_main_result=is_main, **formats)

    def _display_figures(self) -> None:
        pyplot: Any = sys.modules.get("matplotlib.pyplot")
        for number in pyplot.get_fignums() if pyplot else ():
            figure = pyplot.figure(number)
            image = io.BytesIO()
            figure.savefig(image, format="png", bbox_inches="tight")
            png = base64.b64encode(image.getvalue()).decode()
            self._emit("result", is_main_result=False, text=repr(figure), png=png)
            pyplot.close(figure)

    def _flush(self) -> None:
        for stream in (sys.__stdout__, sys.__stderr__):
            if stream is not None and not stream.closed:
                stream.flush()
        self._forward_output()

    def run(self, request: dict[str, Any]) -> None:
        """Run one cell. The request's environment variables apply only to this cell."""
        self._flush()
        self._request_id = request["id"]
        self._count = self._count + 1
        self._emit("count", execution_count=self._count)
        previous = {name: os.environ.get(name) for name in request["env"]}
        try:
            os.environ.update(request["env"])
            signal.signal(signal.SIGINT, signal.default_int_handler)
            try:
                self._execute(request["code"], f"<cell {self._count}>")
            finally:
                signal.signal(signal.SIGINT, lambda *_: None)
            self._display_figures()
        except BaseException as error:  # noqa: BLE001 - the cell's result
            self._report(error)
        for name, value in previous.items():
            os.environ.pop(name, None)
            os.environ.update({} if value is None else {name: value})
        self._flush()
        self._emit("end")

    def _execute(self, code: str, name: str) -> None:
        _find_new_packages()
        linecache.cache[name] = len(code), None, code.splitlines(True), name
        flags = ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        try:
            tree = compile(code, name, "exec", flags | ast.PyCF_ONLY_AST, dont_inherit=True)
        except SyntaxError:  # notebooks have lines such as "!ls"
            code = _SHELL_LINE_PATTERN.sub(lambda m: f"{m[1]}__run_shell__({m[2]!r})", code)
            tree = compile(code, name, "exec", flags | ast.PyCF_ONLY_AST, dont_inherit=True)
        body: Any = getattr(tree, "body", [])
        last = body.pop().value if body and isinstance(body[-1], ast.Expr) else None
        self._evaluate(compile(tree, name, "exec", flags, dont_inherit=True))
        if last is not None:
            value = self._evaluate(
                compile(ast.Expression(last), name, "eval", flags, dont_inherit=True)
            )
            if value is not None:
                vars(self._module)["_"] = value
                self._display(value, is_main=True)

    def _evaluate(self, code: Any) -> Any:
        value = eval(code, vars(self._module))  # noqa: S307 - this is the sandbox
        if not code.co_flags & inspect.CO_COROUTINE:
            return value
        if not hasattr(self, "_loop"):
            self._loop = __import__("asyncio").new_event_loop()
        return self._loop.run_until_complete(value)

    def _report(self, error: BaseException) -> None:
        frames = error.__traceback__
        while frames and not frames.tb_frame.f_code.co_filename.startswith("<cell"):
            frames = frames.tb_next
        text = "".join(traceback.format_exception(type(error), error, frames))
        self._flush()
        self._emit("error", name=type(error).__name__, value=str(error), traceback=text)


def _run_shell(command: str) -> None:
    os.system(command)  # noqa: S605 - this is the sandbox
    _find_new_packages()


def _find_new_packages() -> None:
    """Let a cell import what pip has just installed.

    Python leaves the user's site-packages out of ``sys.path`` if that directory did not exist at
    startup.
    """
    directory = site.getusersitepackages()
    if site.ENABLE_USER_SITE and directory not in sys.path:
        system = [sys.path.index(path) for path in site.getsitepackages() if path in sys.path]
        sys.path.insert(min(system, default=len(sys.path)), directory)
    importlib.invalidate_caches()


if __name__ == "__main__":
    _script = sys.modules["__main__"]  # keeps this module's globals alive
    os.environ.setdefault("MPLBACKEND", "agg")
    signal.signal(signal.SIGINT, lambda *_: None)
    kernel = CellRunner()
    sys.path.insert(0, "")
    for line in kernel.requests:
        kernel.run(json.loads(line))
