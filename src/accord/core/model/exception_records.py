"""Reads the record of a program's uncaught exception, truncates it and masks its secrets."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from accord.core.model.masking import mask_secrets
from accord.core.model.result import (
    ExceptionInfo,
    StackFrame,
)
from accord.core.model.spec import SECRET_MASK

_EXCEPTION_DECODER = msgspec.json.Decoder(ExceptionInfo)
_MAX_TYPE_CHARS = 200
_MAX_MESSAGE_CHARS = 2_000
_MAX_CLASSES = 12
_MAX_FRAMES = 20
_MAX_LOCALS = 12
_MAX_TEXT_CHARS = 100
_MAX_PATH_CHARS = 300
_SECRET_PREFIX_CHARS = 6
"""Secrets are recognized by a prefix, because the values of locals may be truncated."""


def parse_exception_info(data: bytes, secrets: Collection[str]) -> ExceptionInfo | None:
    """Parse a program's exception record, mask ``secrets`` and truncate it. Return None if it is
    malformed.
    """
    try:
        exception = _EXCEPTION_DECODER.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None
    prefixes = [
        _strip_backslashes(repr(secret)[1:-1])[:_SECRET_PREFIX_CHARS]
        for secret in secrets
        if secret
    ]
    message = mask_secrets(
        exception.message, secrets, truncated=len(exception.message) >= _MAX_MESSAGE_CHARS
    )
    frames = tuple(_mask_locals(frame, prefixes) for frame in exception.frames)
    return truncate_exception_info(
        msgspec.structs.replace(exception, message=message, frames=frames)
    )


def _mask_locals(frame: StackFrame, secret_prefixes: list[str]) -> StackFrame:
    masked_locals = {
        name: SECRET_MASK
        if any(prefix in _strip_backslashes(text) for prefix in secret_prefixes)
        else text
        for name, text in frame.locals.items()
    }
    return msgspec.structs.replace(frame, locals=masked_locals)


def _strip_backslashes(text: str) -> str:
    """Remove all backslashes from a string.

    Whether ``repr`` escapes a quote depends on the rest of the string, so compare without backslashes.
    """
    return text.replace("\\", "")


def truncate_exception_info(exception: ExceptionInfo) -> ExceptionInfo:
    """Limit the size of every part of an untrusted exception record."""
    return ExceptionInfo(
        type=exception.type[:_MAX_TYPE_CHARS],
        message=exception.message[:_MAX_MESSAGE_CHARS],
        classes=tuple(kind[:_MAX_TYPE_CHARS] for kind in exception.classes[:_MAX_CLASSES]),
        frames=tuple(
            StackFrame(
                file=frame.file[-_MAX_PATH_CHARS:],
                line=min(max(frame.line, 0), 1 << 31),
                function=frame.function[:_MAX_TEXT_CHARS],
                locals={
                    name[:_MAX_TEXT_CHARS]: text[:_MAX_TEXT_CHARS]
                    for name, text in list(frame.locals.items())[:_MAX_LOCALS]
                },
            )
            for frame in exception.frames[:_MAX_FRAMES]
        ),
    )
