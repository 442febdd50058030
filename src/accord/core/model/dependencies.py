"""Task dependencies: when a dependent task starts, when it fails, and which files it receives.

A task does not run until all its dependencies are done. It copies their outcomes into its own document, so
that it no longer needs them. An outcome has the output files, or names a shared list of them.
Dependencies are immutable and must exist before the task does, so there can be no cycles.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.ids import ExecutorName
from accord.core.model.replica import Stage
from accord.core.model.result import Content
from accord.core.model.spec import Dependency, Source, Spec
from accord.core.model.task import DependencyOutcome, Task

FIRST_RECHECK_SECONDS = 2.0
"""A new task rechecks its dependencies soon, because one may have ended while it was being stored."""
RECHECK_INTERVAL_SECONDS = 86400.0
"""The time between later checks of a task's dependencies. They are only a safety net, because a
dependency notifies its dependents when it ends.
"""
MAX_DEPENDENCY_FILES_BYTES = 512 << 10
"""The maximum total size of the dependencies' file entries of one task. With them, the task must
fit into one RPC message.
"""
_FILE_ENTRY_OVERHEAD_BYTES = 100
TOO_MANY_FILES = "one that kept too many files"
"""The failure recorded for a dependency whose file entries do not fit in the dependent task."""
NOTIFY_DEPENDENTS_HOLDER = ExecutorName("after:")
"""The marker under which the store indexes done tasks that must still notify their dependents.

The store can look up tasks by the executor that runs them. A marker is a made-up executor name, so
that the same index also serves dependencies.
"""


def is_blocked(task: Task) -> bool:
    """Return whether the task is waiting for a dependency."""
    return bool(task.spec.after) and not task.error_mask and bool(unfinished_dependencies(task))


def unfinished_dependencies(task: Task) -> list[Dependency]:
    """Return the dependencies whose outcome the task has not recorded yet."""
    ended = {outcome.id for outcome in task.dependency_outcomes}
    return [dependency for dependency in task.spec.after if dependency.id not in ended]


def failed_dependency(task: Task) -> DependencyOutcome | None:
    """Return the first outcome that prevents the task from ever starting, or None."""
    must_succeed = {dependency.id for dependency in task.spec.after if dependency.on == "success"}
    failed = (outcome for outcome in task.dependency_outcomes if outcome.failed)
    return next(
        (
            outcome
            for outcome in failed
            if outcome.id in must_succeed or outcome.failed == TOO_MANY_FILES
        ),
        None,
    )


def count_entry_bytes(files: Mapping[str, Content]) -> int:
    """Return about how many bytes these files add to a task. The contents of blobs do not count."""
    return sum(
        len(path.encode()) + len(file.inline or b"") + _FILE_ENTRY_OVERHEAD_BYTES
        for path, file in files.items()
    )


def count_shared_bytes(task: Task) -> int:
    """Return about how many bytes a task's shared lists of files add to it when it is sent."""
    return sum(o.shared_files.entry_bytes for o in task.dependency_outcomes if o.shared_files)


def fit_outcomes(outcomes: Iterable[DependencyOutcome]) -> tuple[DependencyOutcome, ...]:
    """Fit outcomes into a task. One whose files do not fit loses them and counts as failed."""
    fitted = []
    remaining_bytes = MAX_DEPENDENCY_FILES_BYTES
    for outcome in outcomes:
        shared = outcome.shared_files
        size = shared.entry_bytes if shared else count_entry_bytes(outcome.files)
        if size > remaining_bytes:
            outcome = DependencyOutcome(id=outcome.id, failed=TOO_MANY_FILES)
        else:
            remaining_bytes -= size
        fitted.append(outcome)
    return tuple(fitted)


def dependency_holder(dependency_id: str) -> ExecutorName:
    """Return the marker under which the store indexes the dependents of a task or batch.

    No executor has this name.
    """
    return ExecutorName(f"{NOTIFY_DEPENDENTS_HOLDER}{dependency_id}")


def file_list_holder(key: str) -> ExecutorName:
    """Return the marker under which the store indexes the tasks that need a shared list of files."""
    return ExecutorName(f"files:{key}")


def dependency_holders(task: Task, *, done: bool) -> set[ExecutorName]:
    """Return the dependency markers under which the store indexes the task, in place of executors'
    names.
    """
    holders: set[ExecutorName] = set()
    if task.dependency_outcomes and task.file_delete_state is not Stage.DONE:
        lists = (outcome.shared_files for outcome in task.dependency_outcomes)
        holders.update(file_list_holder(shared.key) for shared in lists if shared)
    if done and task.has_dependents:
        holders.add(NOTIFY_DEPENDENTS_HOLDER)
    if not done and is_blocked(task):
        holders.update(dependency_holder(d.id) for d in unfinished_dependencies(task))
    return holders


def spec_with_dependency_files(task: Task) -> Spec:
    """Return the spec with its dependencies' output files added. The task's own files take precedence.

    Shared lists must have been read into the outcomes' ``files``.
    """
    if not task.spec.after:
        return task.spec
    directories = {dependency.id: dependency.directory.strip("/") for dependency in task.spec.after}
    files: dict[str, Content] = {}
    for outcome in task.dependency_outcomes:
        directory = directories.get(outcome.id, "")
        files |= {
            f"{directory}/{path}" if directory else path: file
            for path, file in outcome.files.items()
        }
    source = task.spec.source or Source()
    if files:
        source = msgspec.structs.replace(source, files=files | dict(source.files))
    return msgspec.structs.replace(
        task.spec, after=(), source=source if files else task.spec.source
    )
