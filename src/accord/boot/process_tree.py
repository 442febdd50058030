"""Find a node's processes. This is apart from data_dir.py, since psutil is slow to import."""

from __future__ import annotations

import psutil

from accord.boot.data_dir import LocalNode


def processes(node: LocalNode, service: str = "boot") -> list[psutil.Process]:
    """Return the running processes of a node, its Boot first, or those of one of its services."""
    running = node.layout.pid_file(service).running()
    if running is None:
        return []
    try:
        root = psutil.Process(running.pid)
        return [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []
