"""Print what an untrusted program has written, without letting it send commands to the terminal.

Escape sequences can rewrite earlier lines, set the clipboard, or make a terminal type into the shell. A file
or a pipe gets the exact bytes.
"""

from __future__ import annotations

import codecs
import re
import sys
from typing import Literal

from accord.cli.output import escape_unprintable

_CONTROL = r"(?P<control>[\x00-\x08\x0b-\x1f\x7f-\x9f])"
_CONTROL_PATTERN = re.compile(rf"\r\n|{_CONTROL}")
_CONTROL_EXCEPT_STYLES_PATTERN = re.compile(rf"\r|\x1b\[[0-9;]*m|\x1b\[[012]?K|{_CONTROL}")


def escape_controls(text: str, *, keeps_styles: bool = False) -> str:
    r"""Return text with visible escapes in place of control characters, except line breaks and tabs.

    With ``keeps_styles``, the text may still set colors and redraw its current line, as a progress bar does.

    >>> print(escape_controls("\x1b[31ma\rb"))
    \x1b[31ma\rb
    >>> escape_controls("\x1b[31ma\x1b[2J", keeps_styles=True)
    '\x1b[31ma\\x1b[2J'
    """
    pattern = _CONTROL_EXCEPT_STYLES_PATTERN if keeps_styles else _CONTROL_PATTERN
    return pattern.sub(lambda m: escape_unprintable(m[0]) if m["control"] else m[0], text)


class ProgramOutput:
    """This process's stdout or stderr, as the destination of one stream of a program.

    ``keeps_styles`` is for a program that the user has just started. See ``escape_controls``.
    """

    def __init__(self, name: Literal["stdout", "stderr"], *, keeps_styles: bool) -> None:
        self._file = (sys.stdout if name == "stdout" else sys.stderr).buffer
        self._keeps_styles = keeps_styles
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self.is_terminal = self._file.isatty()

    def write(self, data: bytes, *, is_last: bool = False) -> None:
        """Write and flush. Unless ``is_last``, the next call may complete the last character."""
        if self.is_terminal:
            text = self._decoder.decode(data, final=is_last)
            data = escape_controls(text, keeps_styles=self._keeps_styles).encode()
        self._file.write(data)
        self._file.flush()
