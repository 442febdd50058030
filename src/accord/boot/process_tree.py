"""Find a node's processes. Separate from data_dir.py because psutil is slow to import."""

from __future__ import annotations

import psutil

from accord.boot.data_dir import LocalNode


def list_processes(node: LocalNode, service: str = "boot") -> list[psutil.Process]:
    """Return the process of a service (by default the supervisor, ``boot``), followed by its
    descendants.
    """
    identity = node.layout.pid_file(service).read_if_alive()
    if identity is None:
        return []
    try:
        root = psutil.Process(identity.pid)
        return [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []
