"""Syntax highlighting.

Crafted input can make Pygments very slow. So it runs in a subprocess, one at a time, limited to one second
of CPU time. If that fails, the code is shown without highlighting.
"""

from __future__ import annotations

import functools
import subprocess
import sys
import threading

from markupsafe import Markup, escape
from pygments.lexers import find_lexer_class_for_filename

_HIGHLIGHT_TIMEOUT_SECONDS = 5.0
"""The wall time limit for highlighting. It is longer than the CPU time limit, to allow for a busy
machine.
"""
_LOCK_TIMEOUT_SECONDS = 0.1
"""How long to wait for the highlighter to be free. It is short, because another request may be
highlighting crafted input.
"""
_CPU_LIMIT_WRAPPER = ("/bin/sh", "-c", 'ulimit -t 1 && exec "$@"', "sh")
_CACHE_SIZE = 64
_PYGMENTS_OPTIONS = "nowrap=True,stripnl=False,ensurenl=False,encoding=utf-8"
_pygments_lock = threading.Lock()


def highlight_lines(name: str, text: str) -> list[Markup]:
    """Return a file's lines as highlighted HTML. The language is inferred from the file name."""
    lexer = find_lexer_class_for_filename(name)
    html = _try_highlight(lexer.aliases[0], text) if lexer and lexer.aliases and text else None
    return (escape(text) if html is None else html).removesuffix("\n").split("\n")


def _try_highlight(lexer: str, text: str) -> Markup | None:
    try:
        return _run_pygments(lexer, text)
    except (subprocess.SubprocessError, OSError):
        return None


@functools.lru_cache(_CACHE_SIZE)
def _run_pygments(lexer: str, text: str) -> Markup | None:
    """Return HTML with self-contained lines, or None if Pygments fails or exceeds its CPU time.

    Raises SubprocessError or OSError on transient failures such as a busy lock, so that they are not
    cached.
    """
    argv = [
        *_CPU_LIMIT_WRAPPER,
        sys.executable,
        "-I",
        "-m",
        "pygments",
        "-l",
        lexer,
        "-f",
        "html",
        "-O",
        _PYGMENTS_OPTIONS,
    ]

    if not _pygments_lock.acquire(timeout=_LOCK_TIMEOUT_SECONDS):
        raise TimeoutError
    try:
        completed = subprocess.run(
            argv,
            input=text.encode(),
            capture_output=True,
            timeout=_HIGHLIGHT_TIMEOUT_SECONDS,
            check=False,
        )
    finally:
        _pygments_lock.release()
    return None if completed.returncode else Markup(completed.stdout.decode())  # noqa: S704  # Pygments escapes it
