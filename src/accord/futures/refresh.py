"""Sends the caller's files again when remote function calls need a newer version.

In a local process pool, a call sees every file that was written before its submission. Remote calls
see a copy, which can be out of date.

Sending the caller's files again restarts the workers, so it is done only for files that calls turn out
to need.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from accord.futures.calls import PickledCall
from accord.futures.joblib_cache import RESULT_FILE, find_function_dir
from accord.futures.missed_files import drop_cleared_results, list_deleted_paths
from accord.futures.outcomes import print_notice
from accord.futures.project import ProjectTooLarge, to_local
from accord.futures.task_template import TaskTemplate, TemplateBuilder
from accord.futures.worker import wire

_MAX_WATCHED_FILES = 20
"""The most files that are checked for changes. Each costs a system call for every submission."""


class ProjectRefresher:
    """Gives a call a newer task template if its own lacks something that it reads. Thread-safe."""

    def __init__(self, templates: TemplateBuilder, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        """False for untrusted calls, which must not be able to ask for the files of other calls."""
        self._templates = templates
        self._watched: set[Path] = set()
        """Files that earlier calls have read, so that later ones probably do."""
        self._cached_functions: set[Path] = set()
        """The directories of the functions that calls have looked up in a ``joblib.Memory``."""
        self._submitted: deque[weakref.ref[Future[Any]]] = deque()
        """The futures of the calls, from the oldest one that may be unfinished."""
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

    def find_outdated(
        self, records: Mapping[PickledCall, wire.CallRecord]
    ) -> dict[PickledCall, TaskTemplate]:
        """Return a newer template for each call that has failed to find a file or read its old content."""
        outdated = {}
        for call, record in records.items():
            missed = [path for path, is_mirrored in record.get("missed", ()) if is_mirrored]
            missed += [
                path for path, how, _ in record.get("files", ()) if how in ("create", "initialize")
            ]
            paths = {Path(to_local(path)) for path in (*record.get("reads", ()), *missed)}
            if self._is_enabled:
                paths = drop_cleared_results(self._watch_joblib_caches(paths), record)
            paths.update(list_deleted_paths(call, record))
            if call.has_run_again or not paths or not self._is_enabled:
                continue

            project = call.template.project
            with self._templates.lock:
                files = sorted(p for p in paths if p in project.files and not find_function_dir(p))
                self._watched.update(files[: _MAX_WATCHED_FILES - len(self._watched)])
                if template := self._refresh(call.template, paths, call.submitted_ns):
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


def _is_done(future: Future[Any] | None) -> bool:
    """Return whether a future is done. One that has been garbage-collected is."""
    return future is None or future.done()
