"""Removes secrets from this process's command line, which every user of the machine can read."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

_SECRET_PATTERN = re.compile(
    rb"(?<=\0--token[=\0])[^\0]+|(?<=[=\0])accord-node-[^\0]+|(?<=://)[^\0/]+(?=@)"
)
"""Matches an API token, a join token, or the credentials in a URL."""
_ARG_START_FIELD = 45
"""The index of the field ``arg_start`` in /proc/PID/stat, counted from the field after the name."""


def mask_secrets(command_line: bytes) -> bytes:
    r"""Return a command line of the same length without its secrets.

    >>> mask_secrets(b"a\0--token\0ab\0--token=c\0accord-node-d\0http://e:f@g/@").split(b"\0")
    [b'a', b'--token', b'**', b'--token=*', b'*************', b'http://***@g/@']
    """
    return _SECRET_PATTERN.sub(lambda match: b"*" * len(match[0]), command_line)


def hide_secret_arguments() -> None:
    """Overwrite the secrets in the process list. ``sys.argv`` is a copy, and keeps them."""
    with suppress(OSError):  # only Linux has these files
        shown = Path("/proc/self/cmdline").read_bytes()
        if (masked := mask_secrets(shown)) != shown:
            fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
            if address := int(fields[_ARG_START_FIELD]):  # 0 in an emulated /proc
                with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
                    memory.seek(address)
                    memory.write(masked)
