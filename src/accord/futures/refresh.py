"""Sends the caller's files again when remote function calls need a newer version.

In a local process pool, a call sees every file that was written before its submission. Remote calls
see a copy, which can be out of date.

Sending the caller's files again restarts the workers. So edits, such as those of a log, and the *outputs* of
other calls are sent only if a call turns out to need them. That cannot wait for files that the script adds or
deletes, because a C library looks for a file without leaving a trace.
"""

from __future__ import annotations

import time
import weakref
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from accord.futures.calls import PickledCall
from accord.futures.joblib_cache import RESULT_FILE, find_function_dir
from accord.futures.missed_files import (
    drop_cleared_results,
    list_deleted_paths,
    list_unseen_changes,
)
from accord.futures.outcomes import print_notice
from accord.futures.project import Project, ProjectTooLarge, read_change_time, to_local
from accord.futures.task_template import TaskTemplate, TemplateBuilder
from accord.futures.worker import wire

_MAX_WATCHED_FILES = 20
"""The most files that are checked for changes. Each costs a system call for every submission."""
_ANY_TIME_NS = 1 << 63


@dataclass(frozen=True)
class _Check:
    """The result of comparing a template with the caller's files. It holds for all earlier submissions."""

    checked_ns: int
    original: TaskTemplate
    renewed: TaskTemplate
    unsent_changes: set[Path]


class ProjectRefresher:
    """Gives a call a newer task template if its own lacks something that it reads. Thread-safe.

    Changes in ``output_dir`` never count. Without ``has_ordered_calls``, outputs count only if Python code
    reads them.
    """

    def __init__(
        self,
        templates: TemplateBuilder,
        *,
        is_enabled: bool,
        output_dir: Path | None,
        has_ordered_calls: bool,
    ) -> None:
        self._is_enabled = is_enabled
        """False for untrusted calls, which must not be able to ask for the files of other calls."""
        self._templates = templates
        self._watched: set[Path] = set()
        """Files that earlier calls have read, so that later ones probably do."""
        self._cached_functions: set[Path] = set()
        """The directories of the functions that calls have looked up in a ``joblib.Memory``."""
        self._submitted: deque[weakref.ref[Future[Any]]] = deque()
        """The futures of the calls, from the oldest one that may be unfinished."""
        self._output_dir = output_dir
        self._has_ordered_calls = has_ordered_calls
        self._outputs: dict[Path, int] = {}
        """When each output, and each directory above it, first came back, in nanoseconds."""
        self._last_check: _Check | None = None
        self._uses_programs = False
        """True once a call has started a program, so that later ones probably do."""
        self._has_reported_rerun = False
        self._has_reported_failure = False

    def choose_template(
        self, template: TaskTemplate, future: Future[Any], submitted_ns: int
    ) -> TaskTemplate:
        """Return the template for a new call: a newer one if a watched file has changed."""
        with self._templates.lock:
            while self._submitted and _is_done(self._submitted[0]()):
                self._submitted.popleft()
            # A cache grows with every call, so it is sent again only when no worker is busy.
            paths = self._watched if self._submitted else self._watched | self._cached_functions
            self._submitted.append(weakref.ref(future))
            return self._refresh(template, paths, submitted_ns) or template

    def renew(self, calls: Sequence[PickledCall]) -> TaskTemplate:
        """Bring the template of calls that are about to be sent together up to date, and return it."""
        template = calls[0].template
        submitted_ns = max(call.submitted_ns for call in calls)
        with self._templates.lock:
            check = self._last_check
            if not (
                check
                and check.checked_ns > submitted_ns
                and template in (check.original, check.renewed)
            ):
                check = self._last_check = self._check(template)
            unsent_changes = self._drop_later_outputs(check.unsent_changes, submitted_ns)

        # These calls would fail instead of running again, so a later change must not count.
        if not self._is_enabled:
            unsent_changes = frozenset(p for p in unsent_changes if not _is_later(p, submitted_ns))

        for call in calls:
            call.template = check.renewed
            call.unsent_changes = unsent_changes
        return check.renewed

    def _check(self, template: TaskTemplate) -> _Check:
        now_ns = _read_clock()
        project = template.project
        changes = self._list_changes(project)

        urgent = {
            path
            for path in self._drop_later_outputs(changes, now_ns)
            if not project.is_edit(path) and (self._uses_programs or path not in self._outputs)
        }
        if self._is_enabled and (newer := self._refresh(template, urgent, _ANY_TIME_NS)):
            return _Check(now_ns, template, newer, self._list_changes(newer.project))
        return _Check(now_ns, template, template, changes)

    def _list_changes(self, project: Project) -> set[Path]:
        changes = {path for path in project.list_changes() if not find_function_dir(path)}
        if (output_dir := self._output_dir) is None:
            return changes
        return {p for p in changes if not (p.is_relative_to(output_dir) or p in output_dir.parents)}

    def _drop_later_outputs(self, changes: set[Path], submitted_ns: int) -> frozenset[Path]:
        """Return the changes except for the outputs that a call with this submission time need not see."""
        cutoff_ns = submitted_ns if self._has_ordered_calls else 0
        return frozenset(path for path in changes if self._outputs.get(path, 0) <= cutoff_ns)

    def _note_outcome(self, call: PickledCall, record: wire.CallRecord) -> None:
        now_ns = _read_clock()
        with self._templates.lock:
            self._uses_programs |= record.get("uses_programs", False)
            for name, _, _ in record.get("files", ()):
                output = Path(to_local(name))
                for path in (output, *output.parents):
                    self._outputs.setdefault(path, now_ns)

            # A call from the cache was not sent. The others' reads are known, and are checked one by one.
            if call.unsent_changes is None and (
                record.get("uses_programs") or record.get("has_unknown_reads")
            ):
                changes = self._list_changes(call.template.project)
                call.unsent_changes = self._drop_later_outputs(changes, call.submitted_ns)

    def find_outdated(
        self, records: Mapping[PickledCall, wire.CallRecord]
    ) -> dict[PickledCall, TaskTemplate]:
        """Return a newer template for each call that has failed to find a file or read its old content."""
        outdated = {}
        for call, record in records.items():
            self._note_outcome(call, record)
            missed = [path for path, is_mirrored in record.get("missed", ()) if is_mirrored]
            missed += [
                path for path, how, _ in record.get("files", ()) if how in ("create", "initialize")
            ]
            paths = {Path(to_local(path)) for path in (*record.get("reads", ()), *missed)}
            if self._is_enabled:
                paths = drop_cleared_results(self._watch_joblib_caches(paths), record)
            unseen = list_unseen_changes(call, record)
            paths.update(list_deleted_paths(call, record), unseen)
            if call.has_run_again or not paths or not self._is_enabled:
                continue

            project = call.template.project
            with self._templates.lock:
                files = sorted(p for p in paths if p in project.files and not find_function_dir(p))
                self._watched.update(files[: _MAX_WATCHED_FILES - len(self._watched)])
                # A file may have changed once more since the submission, which hides the earlier time.
                before_ns = _ANY_TIME_NS if unseen else call.submitted_ns
                if template := self._refresh(call.template, paths, before_ns):
                    outdated[call] = template
                    self._report_rerun(call)
        return outdated

    def _watch_joblib_caches(self, paths: set[Path]) -> set[Path]:
        """Note the cached functions that have files in ``paths``. Return the paths that are worth a rerun.

        Of a cache, only the results that the caller has are.
        """
        function_dirs = {path: found for path in paths if (found := find_function_dir(path))}
        with self._templates.lock:
            self._cached_functions.update(function_dirs.values())
        results = {path for path in function_dirs if path.name == RESULT_FILE and path.exists()}
        return paths.difference(function_dirs) | results

    def _report_rerun(self, call: PickledCall) -> None:
        if not self._has_reported_rerun:
            self._has_reported_rerun = True
            print_notice(
                f"{call.summary['call']} needs files that have changed since the project was sent. "
                "Such calls run again."
            )

    def _refresh(self, template: TaskTemplate, paths: set[Path], at_ns: int) -> TaskTemplate | None:
        if not paths or self._has_reported_failure:
            return None
        try:
            return self._templates.refresh(template, paths, at_ns)
        except (ProjectTooLarge, OSError) as error:
            self._has_reported_failure = True
            print_notice(f"Calls do not see the files that have changed since the first. {error}")
            return None


def _is_later(path: Path, time_ns: int) -> bool:
    try:
        return read_change_time(path.stat()) > time_ns
    except OSError:  # the time of a deletion is not recorded
        return False


def _read_clock() -> int:
    return time.time_ns()  # noqa: TID251  # it is compared with the times of submissions


def _is_done(future: Future[Any] | None) -> bool:
    """Return whether a future is done. One that has been garbage-collected is."""
    return future is None or future.done()
