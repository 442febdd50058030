"""The limits on a run's output files, and what becomes of a result that lacks one of them.

A run that would have succeeded gets the verdict ``output_limit`` instead, with feedback that says why. A run
that has failed anyway keeps its own verdict. Both list what they lack in ``dropped_output_files``.
"""

from __future__ import annotations

import enum

import msgspec

from accord.core.model.result import Content, Feedback, Result, Verdict
from accord.core.model.units import format_size

MAX_OUTPUT_FILES = 10_000
"""More would not fit into one report of an executor."""
MAX_OUTPUT_NAME_BYTES = 1 << 20
"""The maximum total size of the output files' paths, because the task document stores them."""
MAX_DROPPED_PATHS = 100
"""A result lists this many of the files that it lacks."""
OUTPUT_FILES_CHECK = "output_files"
"""The ``check`` of the feedback of a result that lacks an output file because of the executor's limits."""
STORAGE_QUOTA_CHECK = "storage_quota"
"""The ``check`` of the feedback of a result whose output files did not fit into its user's quota."""
_MAX_PATH_CHARS = 200

replace = msgspec.structs.replace


class DropReason(enum.Enum):
    """Why an output file cannot be kept."""

    COUNT = enum.auto()
    SIZE = enum.auto()
    NAMES = enum.auto()
    UNREADABLE = enum.auto()
    """It is no regular file, it cannot be opened, or its escaped name is that of another file."""
    UNLISTED = enum.auto()
    """A directory that may have matches could not be searched, so the path is unknown."""


class DroppedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A match of a task's ``outputs`` that cannot be kept."""

    path: str
    reason: DropReason


class KeptFiles:
    """Gathers the output files of a result within the limits, and remembers why the first one was dropped."""

    def __init__(self, max_files: int, max_bytes: int) -> None:
        self.contents: dict[str, Content] = {}
        self._max_files = max_files
        self._max_bytes = max_bytes
        self._size = 0
        self._name_bytes = 0
        self._dropped_paths: list[str] = []
        self.feedback: Feedback | None = None
        """Why the files are incomplete, or None if none was dropped."""

    def admit(self, path: str, size: int) -> bool:
        """Reserve room for a file, which the caller adds to ``contents``. If there is none, drop the file."""
        name_bytes = len(path.encode(errors="replace"))
        if len(self.contents) >= self._max_files:
            reason = DropReason.COUNT
        elif self._size + size > self._max_bytes:
            reason = DropReason.SIZE
        elif self._name_bytes + name_bytes > MAX_OUTPUT_NAME_BYTES:
            reason = DropReason.NAMES
        else:
            self._size += size
            self._name_bytes += name_bytes
            return True

        self.drop(DroppedFile(path=path, reason=reason))
        return False

    def drop(self, file: DroppedFile) -> None:
        self.list_as_dropped(file.path)
        if self.feedback is None:
            self.feedback = Feedback(check=OUTPUT_FILES_CHECK, message=self._explain(file))

    def list_as_dropped(self, path: str) -> None:
        """Add a path to the result's list, for a file whose loss is explained elsewhere."""
        if len(self._dropped_paths) < MAX_DROPPED_PATHS:
            self._dropped_paths.append(path[:_MAX_PATH_CHARS])

    def attach(self, result: Result) -> Result:
        """Return the result with these files. Its verdict is not ok if one was dropped."""
        result = replace(
            result, output_files=self.contents, dropped_output_files=tuple(self._dropped_paths)
        )
        return mark_incomplete(result, self.feedback)

    def _explain(self, file: DroppedFile) -> str:
        path = repr(file.path[:_MAX_PATH_CHARS])
        match file.reason:
            case DropReason.COUNT:
                return (
                    f"The task has more than the limit of {self._max_files:,} output files. To keep more, "
                    "let the program pack them into an archive, or split the task."
                )
            case DropReason.SIZE:
                return (
                    f"With {path}, the output files exceed the limit of {format_size(self._max_bytes)}. "
                    "Keep less, or ask the administrator to raise sandbox.max_output_bytes."
                )
            case DropReason.NAMES:
                return (
                    f"The paths of the output files exceed the limit of {format_size(MAX_OUTPUT_NAME_BYTES)} "
                    "in total. Shorten them, or let the program pack the files into an archive."
                )
            case DropReason.UNREADABLE:
                return (
                    f"{path} matches the task's outputs, but only regular, readable files can be kept. "
                    "Write a copy in place of a link, or use a pattern that leaves it out."
                )
            case DropReason.UNLISTED:
                return (
                    "The working directory could not be searched for all output files, because it has too "
                    "many entries, or a directory is unreadable or too deep. Write temporary files to /tmp."
                )


def mark_incomplete(result: Result, feedback: Feedback | None) -> Result:
    """Turn a success into ``output_limit``, if ``feedback`` says why it lacks an output file."""
    if feedback is None or result.verdict is not Verdict.OK:
        return result
    return replace(result, verdict=Verdict.OUTPUT_LIMIT, feedback=feedback)


def drop_for_quota(result: Result, needed_bytes: int, free_bytes: int, quota_bytes: int) -> Result:
    """Return a successful result as ``output_limit``, without the files that its user has no room for."""
    message = (
        f"The output files need {format_size(needed_bytes)}, but only {format_size(free_bytes)} of your "
        f"storage quota of {format_size(quota_bytes)} are free. Free some space (accord user storage), "
        "or ask the administrator to raise the quota (accord user set --storage), and retry."
    )
    dropped = tuple(path[:_MAX_PATH_CHARS] for path in [*result.output_files][:MAX_DROPPED_PATHS])
    result = replace(result, output_files={}, dropped_output_files=dropped)
    return mark_incomplete(result, Feedback(check=STORAGE_QUOTA_CHECK, message=message))


def explain_lost_files(result: Result) -> str | None:
    """Return why a result has ``output_limit`` for lack of an output file, or None if it has not."""
    feedback = result.feedback
    if feedback is None or feedback.check not in (OUTPUT_FILES_CHECK, STORAGE_QUOTA_CHECK):
        return None
    return feedback.message
