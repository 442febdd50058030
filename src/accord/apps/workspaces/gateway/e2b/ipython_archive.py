"""Packs the IPython that is installed with Accord, for workspaces whose own Python has none."""

from __future__ import annotations

import functools
import io
import zipfile
from importlib import metadata

_DISTRIBUTIONS = (
    "asttokens",
    "executing",
    "ipython",
    "ipython-pygments-lexers",
    "matplotlib-inline",
    "pexpect",
    "prompt-toolkit",
    "ptyprocess",
    "pure-eval",
    "pygments",
    "stack-data",
    "traitlets",
    "typing-extensions",
    "wcwidth",
)
"""IPython and what it needs to run code. All of them work without compiled modules."""


@functools.cache
def build_ipython_archive() -> bytes:
    """Return a zip archive of packages that any Python from version 3.11 on can import."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for name in _DISTRIBUTIONS:
            for file in metadata.files(name) or ():
                is_script = ".." in file.parts
                if not is_script and file.suffix not in (".pyc", ".so"):
                    archive.writestr(file.as_posix(), file.read_binary())
    return buffer.getvalue()
