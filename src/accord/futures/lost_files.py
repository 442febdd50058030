"""Decides which files of a remote function call come back, and which of the others are a loss.

Temporary files and caches are none.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from accord.futures.calls import PickledCall
from accord.futures.project import Project, to_local
from accord.futures.worker import wire

_TEMP_DIRS = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108  # only looked at
_IMPORTED_NS = time.time_ns()  # noqa: TID251  # it is compared with the times of files


def may_come_back(path: Path, project: Project) -> bool:
    """Return whether a path is in the project or the working directory, and is not hidden."""
    for root in (project.cwd, *project.roots):
        if path.is_relative_to(root):
            return not any(part.startswith(".") for part in path.relative_to(root).parts)
    return False


def explain_lost_files(call: PickledCall, record: wire.CallRecord) -> str:
    """Return which file a call has written outside the project, and what to do. Empty if there is none."""
    project = call.template.project
    written = [name for name, how, _ in record.get("files", ()) if how != "mkdir"]
    written += record.get("oversized", ())

    lost = [to_local(name) for name in written if _is_outside(Path(to_local(name)), project)]
    for name, is_mirrored in record.get("stray_writes", ()):
        if not is_mirrored:
            lost.append(name)
        elif not may_come_back(Path(to_local(name)), project):
            lost.append(to_local(name))
    lost += filter(None, map(_find_awaited_path, record.get("temporary_files", ())))

    if not lost:
        return ""
    return (
        f"The call wrote {lost[0]}, which cannot come back, because it is hidden or outside the project. "
        "Use a path inside the project, or return the data. For a temporary file, use tempfile."
    )


def _is_outside(path: Path, project: Project) -> bool:
    is_cache = any(part.startswith(".") and part not in project.cwd.parts for part in path.parts)
    return not (is_cache or project.contains(path) or path.is_relative_to(project.cwd))


def _find_awaited_path(name: str) -> str:
    """Return where the script would look for a file in the sandbox's temporary directory, if anywhere.

    It would if this machine has the file's first directory too, or if the script has created the file.
    """
    first, _, rest = name.partition("/")
    if not first or first.startswith("."):
        return ""

    for directory in _TEMP_DIRS:
        path = Path(directory, first)
        with suppress(OSError):  # this machine does not have it
            if path.is_dir() if rest else path.stat().st_mtime_ns >= _IMPORTED_NS:
                return f"{directory}/{name}"
    return ""
