"""Turns the bytes of a user's file into text. A byte order mark decides, and anything else must be UTF-8.

Nothing is guessed, because a wrong guess gives wrong names without an error. Lines end with LF afterwards.
"""

from __future__ import annotations

import codecs
import errno
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

_ENCODING_BY_MARK = {
    codecs.BOM_UTF32_LE: "UTF-32-LE",  # before the UTF-16 mark, which is its start
    codecs.BOM_UTF32_BE: "UTF-32-BE",
    codecs.BOM_UTF16_LE: "UTF-16-LE",
    codecs.BOM_UTF16_BE: "UTF-16-BE",
}
_CHUNK_BYTES = 1 << 16
MAX_TEXT_SIZE = 1 << 30
"""The most characters in a line, and the most bytes in a file that is read as a whole."""


class BadText(ValueError):
    """A user's file cannot be read. The message names the file and the line, and says what to change."""

    def __init__(self, name: str, line: int, problem: str) -> None:
        super().__init__(f"{name}, line {line}: {problem}")
        self.line = line


class _Stream(Protocol):
    def read1(self, size: int, /) -> bytes: ...


class TextDecoder:
    """Decodes one file as it arrives. ``name`` is how errors call it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._start = b""
        self._encoding = "UTF-8"
        self._decoder: io.IncrementalNewlineDecoder | None = None
        self._line = 1

    def decode(self, data: bytes, *, is_last: bool) -> str:
        """Return the text of the next bytes, as far as they are complete. Raises BadText."""
        is_first = self._decoder is None
        if self._decoder is None:
            data = self._start = self._start + data
            marks = (codecs.BOM_UTF8, *_ENCODING_BY_MARK)
            if not is_last and any(mark.startswith(data) and mark != data for mark in marks):
                return ""

            marked = (name for mark, name in _ENCODING_BY_MARK.items() if data.startswith(mark))
            self._encoding = next(marked, self._encoding)
            decoder = codecs.getincrementaldecoder(self._encoding)()
            self._decoder = io.IncrementalNewlineDecoder(decoder, translate=True)

        try:
            text = self._decoder.decode(data, is_last)
        except UnicodeDecodeError as error:
            before = error.object[: error.start].decode(self._encoding)
            raise self._refuse(before.replace("\r\n", "\n").replace("\r", "\n")) from error
        if "\0" in text:  # as in UTF-16 without a mark
            raise self._refuse(text.partition("\0")[0])

        self._line += text.count("\n")
        return text.removeprefix("\N{BYTE ORDER MARK}") if is_first else text

    def _refuse(self, text_before: str) -> BadText:
        return BadText(
            self._name,
            self._line + text_before.count("\n"),
            f"this is not {self._encoding} text. Save the file as UTF-8, or in a spreadsheet as "
            '"CSV UTF-8".',
        )


def decode_text(data: bytes, name: str) -> str:
    r"""Return a whole file's text. Raises BadText.

    >>> decode_text("\u0141ucja\r\n".encode("utf-16"), "class.csv") == "\u0141ucja\n"
    True
    """
    return TextDecoder(name).decode(data, is_last=True)


def read_text(path: Path) -> str:
    """Raises BadText or OSError."""
    if path.stat().st_size > MAX_TEXT_SIZE:
        raise OSError(errno.EFBIG, f"It has over {MAX_TEXT_SIZE:,} bytes. Split it.", str(path))
    return decode_text(path.read_bytes(), str(path))


def read_lines(stream: _Stream, name: str, max_chars: int = MAX_TEXT_SIZE) -> Iterator[str]:
    """Yield a file's lines with their ends, as soon as they have arrived. Raises BadText or OSError."""
    decoder = TextDecoder(name)
    parts: list[str] = []
    size = 0
    number = 1
    is_last = False
    try:
        while not is_last:
            data = stream.read1(_CHUNK_BYTES)
            is_last = not data
            for part in io.StringIO(decoder.decode(data, is_last=is_last)):
                parts.append(part)
                if (size := size + len(part)) > max_chars:
                    raise BadText(
                        name, number, f"it has over {max_chars:,} characters. Shorten it."
                    )

                if part.endswith("\n"):
                    line = "".join(parts)
                    parts.clear()
                    size = 0
                    number += 1
                    yield line
        if parts:
            yield "".join(parts)
    except MemoryError as error:
        parts.clear()
        raise BadText(
            name,
            number,
            f"it does not fit into memory. A line can have {max_chars:,} characters if there is "
            "enough. Shorten it.",
        ) from error
