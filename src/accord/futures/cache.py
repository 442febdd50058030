"""Finds the function calls that earlier runs of a script have finished or left running.

There is no separate storage: results are read from those runs' batches on the server.
"""

from __future__ import annotations

import json
import os
import posixpath
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from accord.client import Client, NotFound
from accord.client.function_calls import FUNCTIONS_LABEL, fetch_call_summaries
from accord.client.model import UNFINISHED_STATUSES
from accord.futures.calls import PickledCall
from accord.futures.fingerprint import hash_parts
from accord.futures.outcomes import fetch_records, print_notice
from accord.futures.project import to_local
from accord.futures.task_template import MANIFEST_FILE, TaskTemplate
from accord.futures.worker import wire

CACHE_LABEL = "accord.cache"
_DOWNLOAD_THREADS = 4
_MAX_NAMED_FILES = 3


@dataclass(frozen=True)
class EarlierTask:
    """A task of an earlier run."""

    id: str
    batch: str
    position: int
    """The task's index in the batch."""
    project: str
    """The digest of the manifest of the task's project files."""
    is_done: bool


@dataclass(frozen=True)
class EarlierCall:
    """A call that has returned a result, or whose task has not ended."""

    task: EarlierTask
    position: int
    """The call's index among the calls of its task."""
    code: str


@dataclass(frozen=True)
class _Changes:
    """The paths that differ between two states of a project."""

    edits: list[str]
    outputs: set[str]
    """The changed files that remote calls wrote, and their directories.

    ``edits`` has all other changes.
    """


class ResultCache:
    """The calls of the caller's batches with one cache name, as of now. Not thread-safe."""

    def __init__(self, client: Client, name: str, *, ignores_edits: bool) -> None:
        self._client = client
        self._name = name
        self._ignores_edits = ignores_edits
        self._calls: dict[str, list[EarlierCall]] = {}
        self._written_files: set[str] = set()
        """Files that calls wrote. They are results, so a change to one invalidates only the calls
        that read it.
        """
        self._occurrences: Counter[str] = Counter()
        self._changes: dict[tuple[str, TaskTemplate], _Changes] = {}
        self._records: dict[str, dict[int, wire.CallRecord]] = {}
        self._has_explained_miss = False

        user = client.storage().get("user")  # administrators would see everybody's batches
        tasks = [
            (batch.id, result)
            for batch in client.batches(label=f"{CACHE_LABEL}:{name}", user=user)
            for result in reversed(list(client.batch_results(batch.id)))
        ]

        with ThreadPoolExecutor(_DOWNLOAD_THREADS, "accord-cache") as pool:
            summaries = pool.map(self._fetch_summaries, (result for _, result in tasks))
            for (batch_id, result), task_summaries in zip(tasks, summaries, strict=True):
                self._add_task(batch_id, result, task_summaries)

    def _fetch_summaries(self, result: Mapping[str, Any]) -> list[dict[str, Any]]:
        if result["status"] not in UNFINISHED_STATUSES and not result["files"]:
            return []
        try:
            return fetch_call_summaries(self._client, result)
        except NotFound:  # the task has just been deleted
            return []

    def _add_task(self, batch: str, result: Mapping[str, Any], calls: list[dict[str, Any]]) -> None:
        is_done = result["status"] not in UNFINISHED_STATUSES
        project = result["labels"].get(FUNCTIONS_LABEL, "")
        task = EarlierTask(result["id"], batch, result["index"], project, is_done)
        for position, summary in enumerate(calls):
            self._written_files.update(summary.get("files", ()))
            if "key" in summary and ("result" in summary or not is_done):
                call = EarlierCall(task, position, summary["code"])
                self._calls.setdefault(summary["key"], []).append(call)

    def number(self, key: str) -> str:
        """Return the cache key for the next occurrence of a call.

        Equal calls get different keys, because their results may be random.
        """
        self._occurrences[key] += 1
        return hash_parts(key, self._occurrences[key])

    def find(self, call: PickledCall) -> EarlierCall | None:
        """Return the newest earlier run of a call whose code and files are unchanged.

        A finished run is preferred.
        """
        candidates = self._calls.pop(call.summary["key"], [])
        valid = [c for c in candidates if not self._describe_edits(c, call)]
        if not valid and self._ignores_edits:
            valid = candidates
            call.has_old_code = bool(candidates)
        if candidates and not valid and not self._has_explained_miss:
            self._has_explained_miss = True
            edits = self._describe_edits(candidates[0], call)
            print_notice(
                f"The cache {self._name!r} has {call.summary['call']}, but {edits} "
                "changed since, so calls run again. To keep their results, pass cache_ignores_edits=True."
            )
            if not (task := candidates[0].task).is_done:
                print_notice(
                    f"The earlier calls still run. To stop them: accord cancel {task.batch}"
                )
        return max(valid, key=lambda c: c.task.is_done, default=None)

    def _describe_edits(self, earlier: EarlierCall, call: PickledCall) -> str:
        """Return what differs between the two runs of a call; empty if nothing does."""
        if changed := self._compare_projects(earlier.task, call.template).edits:
            names = ", ".join(
                os.path.relpath(to_local(path)) for path in changed[:_MAX_NAMED_FILES]
            )
            return names + (" and more" if len(changed) > _MAX_NAMED_FILES else "")
        return "" if earlier.code == call.summary["code"] else "its code or your packages"

    def _compare_projects(self, task: EarlierTask, template: TaskTemplate) -> _Changes:
        key = task.project, template
        if task.project == template.fields["labels"][FUNCTIONS_LABEL]:
            return _Changes([], set())
        if key not in self._changes:
            before = json.loads(self._client.file(task.id, f"source/{MANIFEST_FILE}"))
            changed = {path for path, _ in before.items() ^ template.manifest.items()}
            outputs = {path for path in changed & self._written_files if not path.endswith(".py")}
            self._changes[key] = _Changes(
                sorted(changed - outputs), outputs | set(map(posixpath.dirname, outputs))
            )
        return self._changes[key]

    def fetch(self, earlier: EarlierCall, call: PickledCall) -> wire.CallRecord | None:
        """Return the record of a finished call, or None if it is gone or has read a file that calls
        have rewritten since.
        """
        task_id = earlier.task.id
        try:
            if task_id not in self._records:
                self._records[task_id] = dict(enumerate(fetch_records(self._client, task_id)[0]))
        except NotFound:
            return None
        record = self._records[task_id].pop(earlier.position, None)
        if record is None or self._ignores_edits:
            return record
        outputs = self._compare_projects(earlier.task, call.template).outputs
        return record if outputs.isdisjoint(record.get("reads", ())) else None
