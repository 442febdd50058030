"""Detects that a remote function call looked for a file that exists only on the caller's machine.

The result of such a call may be wrong. The *mirror* is the sandbox's copy of the caller's project.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from accord.futures import joblib_cache
from accord.futures.calls import PickledCall
from accord.futures.project import read_change_time, to_local
from accord.futures.worker import plain, wire

_TOOL_NAMES = frozenset({".git", ".gitignore", ".hg", "__pycache__"})
"""The names whose absence is never reported, because libraries look for them but work without them."""
_MAX_REPORTED_PATHS = 1000
_MAX_REPORTED_PATTERNS = 100
_MAX_PATH_BYTES = 1024
_UNSENT_CHANGE_ADVICE = (
    "has changed since the project was sent. Create a new Executor, or list it in .gitignore if calls do "
    "not need it."
)


def parse_reads(line: bytes) -> wire.CallRecord:
    """Return the accesses in a line of ``wire.READS_OUTPUT``, or none if the line is malformed.

    Untrusted code or a single volunteer's machine can forge the line, so the number of paths is limited.
    """
    try:
        document = plain.decode(line)
        return {
            "reads": _parse_names(document.get("reads", [])),
            "found": _parse_names(document.get("found", [])),
            "scanned_reads": _parse_names(document.get("scanned_reads", [])),
            "temporary_files": _parse_names(document.get("temporary_files", [])),
            "missed": _parse_sandbox_paths(document.get("missed", [])),
            "stray_writes": _parse_sandbox_paths(document.get("stray_writes", [])),
            "listings": list(_parse_listings(document.get("listings", []))),
            "has_unknown_reads": bool(document.get("has_unknown_reads")),
            "uses_programs": bool(document.get("uses_programs")),
            "variables": _parse_variables(document.get("variables", {})),
        }
    except (ValueError, TypeError, LookupError, AttributeError):
        return {}


def _parse_names(names: Any) -> list[str]:
    return list(map(_check_path, names[:_MAX_REPORTED_PATHS]))


def _parse_sandbox_paths(paths: Any) -> list[wire.SandboxPath]:
    return [
        (_check_path(name), bool(is_mirrored)) for name, is_mirrored in paths[:_MAX_REPORTED_PATHS]
    ]


def _parse_variables(document: Any) -> wire.VariableReads:
    assigned = list(document.get("assigned", {}).items())[:_MAX_REPORTED_PATHS]
    return {
        "read": _parse_names(document.get("read", [])),
        "missed": _parse_names(document.get("missed", [])),
        "assigned": {_check_path(name): value for name, value in assigned if type(value) is int},
        "has_listed": bool(document.get("has_listed")),
    }


def _parse_listings(listings: Any) -> Iterator[wire.Listing]:
    patterns_left = _MAX_REPORTED_PATTERNS
    for (name, is_mirrored), patterns, entries in listings:
        if kept := list(map(_check_path, patterns[:patterns_left])):
            patterns_left -= len(kept)
            yield (_check_path(name), bool(is_mirrored)), kept, list(map(_check_path, entries))


def _check_path(name: object) -> str:
    """Return a path that system calls accept. Anything else is replaced by a path that cannot exist."""
    with suppress(UnicodeError):
        if isinstance(name, str) and "\0" not in name and len(os.fsencode(name)) <= _MAX_PATH_BYTES:
            return name
    return "/dev/null/invalid"


def explain_missed_files(call: PickledCall, record: wire.CallRecord) -> str:
    """Return which of the caller's files a call did not see, and what to do. Empty if it saw all."""
    for path, is_mirrored in _list_missed_paths(call, record):
        with suppress(OSError):  # the caller does not have the path either
            if explanation := _explain_missed_path(call, path, is_mirrored=is_mirrored):
                return explanation
    if deleted := list_deleted_paths(call, record):
        return f"The call saw {deleted[0]}, which you have deleted. Create a new Executor."
    project = call.template.project
    for portable in record.get("reads", ()):
        path = Path(to_local(portable))
        if joblib_cache.find_function_dir(path):
            continue
        with suppress(OSError):  # the file has just been deleted
            if path in project.files and project.has_changed(path) and _predates(path, call):
                return f"The call read an old version of {path}. Create a new Executor to send it."
    if unseen := list_unseen_changes(call, record):
        return f"The call may have needed {unseen[0]}, which {_UNSENT_CHANGE_ADVICE}"
    return ""


def list_unseen_changes(call: PickledCall, record: wire.CallRecord) -> list[Path]:
    """Return those of a call's ``unsent_changes`` on which its outcome may depend."""
    if not call.unsent_changes:
        return []
    if record.get("has_unknown_reads"):
        return sorted(call.unsent_changes)

    project = call.template.project
    unseen = set(
        call.unsent_changes.intersection(Path(to_local(n)) for n in record.get("reads", ()))
    )
    if record.get("uses_programs"):  # a program's search for a file leaves no trace
        unseen.update(path for path in call.unsent_changes if not project.is_edit(path))
    return sorted(unseen)


def share_scanned_reads(records: Sequence[wire.CallRecord]) -> None:
    """Give each of a task's records the reads that the next scan has found, or that no scan has followed."""
    reads: list[str] = []
    is_unknown = True
    for record in reversed(records):
        if "files" in record:
            reads = record.get("scanned_reads", [])
            is_unknown = record.get("has_unknown_reads", False)
        record["reads"] = [*record.get("reads", ()), *reads]
        record["has_unknown_reads"] = is_unknown


def list_deleted_paths(call: PickledCall, record: wire.CallRecord) -> list[Path]:
    """Return the paths that a call has read or found, but that the caller no longer has."""
    project = call.template.project
    paths = (Path(to_local(name)) for name in (*record.get("reads", ()), *record.get("found", ())))
    deleted = {
        path
        for path in paths
        if (path in project.files or path in project.directories) and not os.path.lexists(path)
    }
    return sorted(drop_cleared_results(deleted, record))


def drop_cleared_results(paths: set[Path], record: wire.CallRecord) -> set[Path]:
    """Return the paths except those of a joblib function whose code the call has stored.

    The call has deleted that function's results, so its outcome does not depend on them.
    """
    written = (Path(to_local(name)) for name, _, _ in record.get("files", ()))
    cleared = {path.parent for path in written if path.name == wire.JOBLIB_CODE_FILE}
    if not cleared:
        return paths
    return {path for path in paths if cleared.isdisjoint((path, *path.parents))}


def explain_untrusted_reads(
    call: PickledCall, record: wire.CallRecord, output_dir: Path | None
) -> str:
    """Return which path an untrusted call did not see as the caller does. Empty if there is none.

    The message may reach the author of the code, so it names only a path that the call itself has named.
    The files of other calls, in ``output_dir``, do not count.
    """
    searches: list[tuple[str, wire.CallRecord]] = [
        *((path[0], wire.CallRecord(missed=[path])) for path in record.get("missed", ())),
        *((item[0][0], wire.CallRecord(listings=[item])) for item in record.get("listings", ())),
    ]
    for name, search in searches:
        for path, is_mirrored in _list_missed_paths(call, search):
            is_output = output_dir and (
                path.is_relative_to(output_dir) or (is_mirrored and path in output_dir.parents)
            )
            with suppress(OSError):  # the caller does not have the path either
                if not is_output and _explain_missed_path(call, path, is_mirrored=is_mirrored):
                    return (
                        f"The call looked at {name}, where your machine has files that Accord did not "
                        "send. Pass their content as an argument or with Executor(files=...)."
                    )
    named: wire.CallRecord = {"reads": record.get("reads", []), "found": record.get("found", [])}
    if explanation := explain_missed_files(call, named):
        return explanation
    if list_unseen_changes(call, record):
        return f"The call may have needed a file that {_UNSENT_CHANGE_ADVICE}"
    return ""


def _list_missed_paths(call: PickledCall, record: wire.CallRecord) -> Iterator[tuple[Path, bool]]:
    """Yield each path that the sandbox lacked, and whether the call looked for it in the mirror."""
    # A path comes before its parents, which os.makedirs also looks for, but which tell the user less.
    for name, is_mirrored in sorted(record.get("missed", ()), reverse=True):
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
    if joblib_cache.find_function_dir(path):
        is_callers = path.exists() or joblib_cache.is_in_cache(path)
        return project.explain_unsent_cache(path) if is_callers else ""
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
    return read_change_time(path.stat()) <= call.submitted_ns
