"""Detects that a remote function call looked for a file that exists only on the caller's machine.

The result of such a call may be wrong. The *mirror* is the sandbox's copy of the caller's project
files.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from accord.futures.calls import PickledCall
from accord.futures.project import to_local
from accord.futures.worker import wire

_TOOL_NAMES = frozenset({".git", ".gitignore", ".hg", "__pycache__"})
"""The names whose absence is never reported, because libraries look for them but work without them."""


def explain_missed_files(call: PickledCall, record: wire.CallRecord) -> str:
    """Return which of the caller's files a call did not see, and what to do. Empty if it saw all."""
    for path, is_mirrored in _list_missed_paths(call, record):
        with suppress(OSError):  # the caller does not have the path either
            if explanation := _explain_missed_path(call, path, is_mirrored=is_mirrored):
                return explanation
    project = call.template.project
    for portable in record.get("reads", ()):
        path = Path(to_local(portable))
        with suppress(OSError):  # the file has just been deleted
            if path in project.files and project.has_changed(path) and _predates(path, call):
                return f"The call read an old version of {path}. Create a new Executor to send it."
    return ""


def _list_missed_paths(call: PickledCall, record: wire.CallRecord) -> Iterator[tuple[Path, bool]]:
    """Yield each path that the sandbox lacked, and whether the call looked for it in the mirror."""
    for name, is_mirrored in record.get("missed", ()):
        yield _locate(name), is_mirrored
    for (name, is_mirrored), patterns, seen_names in record.get("listings", ()):
        directory = _locate(name)
        with suppress(OSError):  # the caller has no such directory
            for entry in sorted(set(os.listdir(directory)).difference(seen_names)):  # noqa: PTH208  # faster
                path = directory / entry
                if _matches(path, patterns) and not call.template.project.is_clutter(path):
                    yield path, is_mirrored


def _locate(name: str) -> Path:
    if name.startswith("~"):
        return Path(os.path.expanduser(name))  # noqa: PTH111  # Path.expanduser may raise
    return Path(to_local(name))


def _matches(path: Path, patterns: list[str]) -> bool:
    names = [path.name, f"{path.name}/"] if path.is_dir() else [path.name]
    return any(fnmatchcase(name, pattern) for name in names for pattern in patterns)


def _explain_missed_path(call: PickledCall, path: Path, *, is_mirrored: bool) -> str:
    project = call.template.project
    if not _TOOL_NAMES.isdisjoint(path.parts):
        return ""
    if not is_mirrored and (path in project.files or path in project.directories):
        return (
            f"Accord sent {path}, but to another path. Pass the path as an argument, or make it "
            "relative to __file__ or to the working directory."
        )
    # A file that was written after the call's submission is not reported. A local process pool
    # would not guarantee that the call sees it either.
    if is_mirrored and path not in project.skipped and not _predates(path, call):
        return ""
    return project.explain_missing(path)


def _predates(path: Path, call: PickledCall) -> bool:
    return path.stat().st_mtime_ns <= call.submitted_ns
