"""Keep a result's output files only if they fit into its user's storage quota."""

from __future__ import annotations

from accord.core.grading.cases import number_of_cases
from accord.core.lifecycle.blobs import record_release
from accord.core.model.output_files import drop_for_quota
from accord.core.model.result import Result, Verdict
from accord.core.model.task import Task
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from accord.judicator.context import JudicatorContext
from accord.judicator.records.blob_ledger import update_blob_records


def fit_into_quota(result: Result, task: Task, context: JudicatorContext) -> Result:
    """Return a new result of the task unchanged, or as ``output_limit`` without its files.

    A graded task always keeps them, because no grade or reward may depend on a quota. Raises the store's
    errors.
    """
    is_graded = task.spec.problem is not None or number_of_cases(task.spec) > 0
    if result.verdict is not Verdict.OK or is_graded:
        return result

    charges = {
        file.digest: max(file.size, MIN_CHARGED_FILE_BYTES)
        for file in result.output_files.values()
        if file.inline is None
    }
    if not charges or context.storage.has_room(task.user, sum(charges.values())):
        return result

    # The user may already pay for some, as for another replica's, or if the report is a repetition.
    new = [digest for digest in charges if task.user not in context.blobs.users(digest)]
    needed_bytes = sum(charges[digest] for digest in new)
    (usage,) = context.storage.storage(task.user).users
    free_bytes = max(0, usage.limit - usage.used)
    if needed_bytes <= free_bytes:
        return result

    # Nobody pays for these uploads, so they must not stay on the disk for a whole grace period.
    context.blobs.flush()
    now = context.store.now()
    update_blob_records(context.store, new, lambda r: record_release(r, task.user, 0.0, now))
    context.storage.observe_refusal(task.user, needed_bytes)
    return drop_for_quota(result, needed_bytes, free_bytes, usage.limit)
