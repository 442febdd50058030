"""Lists the descendants of a process, on the host and in sandboxes without namespaces."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


def descendants(pid: int) -> Iterator[int]:
    """Yield the pids of all descendants, parents first. For an init, this includes adopted orphans."""
    # gVisor, and Linux without CONFIG_PROC_CHILDREN, do not list a thread's children.
    lists_children = os.access("/proc/thread-self/children", os.F_OK)
    children_by_parent = None if lists_children else _scan_parents()
    pending = [pid]
    while pending:
        parent = pending.pop()
        if children_by_parent is None:
            children = _read_children(parent)
        else:
            children = children_by_parent.pop(parent, [])
        pending.extend(children)
        yield from children


def _read_children(pid: int) -> list[int]:
    try:
        threads = os.listdir(f"/proc/{pid}/task")  # noqa: PTH208 - pathlib is slow to import
    except OSError:  # the process has exited
        return []
    files = (_read(f"/proc/{pid}/task/{thread}/children") for thread in threads)
    return [int(word) for text in files for word in text.split()]


def _scan_parents() -> dict[int, list[int]]:
    """Return the children of every process. This takes time for each process of the machine."""
    children_by_parent: dict[int, list[int]] = {}
    for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208
        if fields := _read(f"/proc/{name}/stat").rpartition(b")")[2].split():
            children_by_parent.setdefault(int(fields[1]), []).append(int(name))
    return children_by_parent


def _read(path: str) -> bytes:
    """Return a file of /proc, or nothing if its process has exited."""
    try:
        with open(path, "rb") as file:  # noqa: PTH123
            return file.read()
    except OSError:
        return b""
