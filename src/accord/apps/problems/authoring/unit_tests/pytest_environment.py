"""Pack the pytest that is installed with Accord as an environment for a problem's tests.

Executors then do not need to have pytest installed.
"""

from __future__ import annotations

import functools
import gzip
import io
import tarfile
from importlib import metadata

from accord.client import Client

ENVIRONMENT_NAME = "accord-pytest"
_DISTRIBUTIONS = ("pytest", "iniconfig", "packaging", "pluggy", "pygments")
"""pytest and what it needs on Python 3.11 and newer. All are pure Python."""


def provide_pytest(client: Client) -> str:
    """Store an environment with pytest and return its name, or "" if pytest is not installed here."""
    try:
        archive = _build_archive()
    except metadata.PackageNotFoundError:
        return ""
    client.put_environment(ENVIRONMENT_NAME, io.BytesIO(archive))
    return ENVIRONMENT_NAME


@functools.cache
def _build_archive() -> bytes:
    """Return pytest as a .tar.gz without timestamps, so that every push yields the same blob."""
    buffer = io.BytesIO()
    with (
        gzip.GzipFile("", "wb", 1, buffer, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        for file in sorted(f for name in _DISTRIBUTIONS for f in metadata.files(name) or ()):
            # Paths with ".." are console scripts outside site-packages.
            if ".." not in file.parts and file.suffix != ".pyc":
                entry = tarfile.TarInfo(file.as_posix())
                content = file.read_binary()
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
