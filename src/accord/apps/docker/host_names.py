"""Gives a container the names that Docker's DNS would resolve to it, such as that of its Compose service."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable

from accord.apps.docker import archives
from accord.apps.docker.config import HOSTNAME
from accord.apps.docker.container import Container

_OWN_ADDRESS = "127.0.1.1"
"""Like a container's address in Docker, it does not reach a server that listens only on localhost."""
_LOCALHOST_LINES = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"


def write_host_names(container: Container, names: Iterable[str]) -> None:
    """Replace the container's /etc/hosts, once the cluster has room. Raises DaemonError."""
    # The present file is not read, because a recovery would find another modification time in that copy.
    own_lines = "".join(f"{_OWN_ADDRESS}\t{name}\n" for name in (HOSTNAME, *names))
    content = (_LOCALHOST_LINES + own_lines).encode(errors="replace")
    entry = tarfile.TarInfo("hosts")
    entry.size = len(content)
    entry.mtime = int(container.created_at)

    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.addfile(entry, io.BytesIO(content))
    archive.seek(0)

    with container.calls.track("start"), container.use_workspace():
        archives.write_archive(container.recovery, "/etc", archive, owner="", keep_types=False)
