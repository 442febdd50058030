"""Normalize test files that were saved on Windows: with a byte order mark, or with CRLF.

Without a mark, a file keeps its encoding. Unlike other files of users, test data may also be binary.

The built-in checker imports this module, so it must need only Python 3.8.
"""

from __future__ import annotations

import codecs
import itertools
import re
from collections.abc import Iterable, Iterator

_SNIFF_BYTES = 4096
_ENCODING_BY_MARK = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before the UTF-16 mark, which is its prefix
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_CODE_PAGE_TEXT_PATTERN = re.compile(rb"(?:[\t -\xff]*\r\n)+[\t -\xff]*\r?")
"""Matches lines in an unknown encoding such as Windows-1252, all of which end with CRLF."""
_BINARY_CHAR_PATTERN = re.compile("[\0-\x08\x0e-\x19\x1c-\x1f]")
_ASCII_TEXT_BYTES = b"\t\n\r" + bytes(range(0x20, 0x7F))


def normalize_chunks(chunks: Iterable[bytes], *, keep_plain_crlf: bool = False) -> Iterator[bytes]:
    r"""Yield a text file as UTF-8 with LF line endings and no byte order mark. Binary files are unchanged.

    The start of the file decides whether it is text or binary. With ``keep_plain_crlf``, a file
    that is already UTF-8 without a mark is unchanged too.

    >>> b"".join(normalize_chunks(["é\r\n".encode("utf-16")])).decode()
    'é\n'
    >>> list(normalize_chunks([b"\x89PNG\r\n\x1a\n"]))
    [b'\x89PNG\r\n\x1a\n']
    """
    remaining = iter(chunks)
    head = b""
    for chunk in remaining:
        head += chunk
        if len(head) >= _SNIFF_BYTES:
            break
    content = itertools.chain([head], remaining)
    encoding = _detect_encoding(head[:_SNIFF_BYTES])
    if encoding is None or (encoding == "utf-8" and keep_plain_crlf):
        return content
    return _convert_line_endings(content if encoding == "utf-8" else _transcode(content, encoding))


def _detect_encoding(head: bytes) -> str | None:
    """Return the encoding of a file that begins with ``head``, or None if it is not text."""
    if not head.translate(None, _ASCII_TEXT_BYTES):
        # This is the fast path for nearly every test file.
        return "utf-8"
    marked = (name for mark, name in _ENCODING_BY_MARK if head.startswith(mark))
    encoding = next(marked, "utf-8")
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(head)
    except UnicodeDecodeError:  # if it is text, only its line endings can be converted
        return "utf-8" if _CODE_PAGE_TEXT_PATTERN.fullmatch(head) else None
    return None if _BINARY_CHAR_PATTERN.search(text) else encoding


def _transcode(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    errors = "surrogateescape" if encoding == "utf-8-sig" else "replace"
    return (text.encode("utf-8", errors) for text in codecs.iterdecode(chunks, encoding, errors))


def _convert_line_endings(chunks: Iterable[bytes]) -> Iterator[bytes]:
    held = b""
    for chunk in chunks:
        data = held + chunk
        held = b"\r" if data.endswith(b"\r") else b""  # a final CR's LF may be in the next chunk
        yield data[: len(data) - len(held)].replace(b"\r\n", b"\n")
    yield held
