"""Source code in colours.

Pygments can take very long over a text that was made for it. So it runs in a process of its own, one at a
time, and gets a second of a processor; without an answer, the page shows the code without colours.
"""

from __future__ import annotations

import functools
import subprocess
import sys
import threading

from markupsafe import Markup, escape
from pygments.lexers import find_lexer_class_for_filename

_PATIENCE = 5.0
"""Seconds for which a page waits for colours on a busy machine."""
_TURN = 0.1
"""Seconds for which a page waits for its turn: another one may have such a text."""
_LIMITED = ("/bin/sh", "-c", 'ulimit -t 1 && exec "$@"', "sh")
_KEPT = 64
"""Texts whose colours are remembered."""
_OPTIONS = "nowrap=True,stripnl=False,ensurenl=False,encoding=utf-8"
_turn = threading.Lock()


def coloured(name: str, text: str) -> list[Markup]:
    """Return the lines of a file as HTML, in the colours of the language that its name tells."""
    lexer = find_lexer_class_for_filename(name)
    html = _by_pygments(lexer.aliases[0], text) if lexer and lexer.aliases and text else None
    return (escape(text) if html is None else html).removesuffix("\n").split("\n")


def _by_pygments(lexer: str, text: str) -> Markup | None:
    try:
        return _remembered(lexer, text)
    except (subprocess.SubprocessError, OSError):
        return None


@functools.lru_cache(_KEPT)
def _remembered(lexer: str, text: str) -> Markup | None:
    """Return it as HTML, each line by itself; None if it takes too long. Raises SubprocessError, OSError.

    If the text of another page takes long, that raises too, so that it is not remembered of this one.
    """
    argv = [
        *_LIMITED,
        sys.executable,
        "-I",
        "-m",
        "pygments",
        "-l",
        lexer,
        "-f",
        "html",
        "-O",
        _OPTIONS,
    ]
    if not _turn.acquire(timeout=_TURN):
        raise TimeoutError
    try:
        done = subprocess.run(
            argv, input=text.encode(), capture_output=True, timeout=_PATIENCE, check=False
        )
    finally:
        _turn.release()
    return None if done.returncode else Markup(done.stdout.decode())  # noqa: S704  # Pygments escapes it
