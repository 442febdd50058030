"""Submit to a problem, and rejudge, as the caller. The API and the pages share this."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from accord.apps.problems.catalog.model import ProblemSubmission, ProblemVersion, apply_problem
from accord.apps.problems.catalog.services import (
    caller_teaches_problem,
    get_editable_problem,
    get_visible_problem,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.submissions.source import adapt_source, check_source_size
from accord.core.lifecycle.status import TaskPage, TaskQuery
from accord.core.model.errors import AlreadyDone, Forbidden, Invalid
from accord.core.model.ids import BatchId
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_caller, current_services

SUBMISSION_FIELDS = ProblemSubmission.__struct_fields__


def add_submission(problem: str, document: object, key: str | None = None) -> Task:
    """Submit a program to a problem as the caller. Also used by the web pages."""
    who = current_caller()
    intake = TaskParser(
        current_services().settings, new_pending_blobs(who.user), who.user, admin=who.admin
    )
    new_task = submission_factory(problem)(intake)(document)
    new_task = msgspec.structs.replace(new_task, key=key)
    intake.blobs.send([new_task])
    return current_services().judicator.add([new_task])[0]


def submission_factory(problem: str) -> Callable[[TaskParser], Callable[[object], NewTask]]:
    """Return a factory that, given an intake, returns a converter from documents to submission tasks.

    Raises NotFound or Forbidden. The judicator enforces the deadline and the attempt limit.
    """
    who, version = current_caller(), get_visible_problem(problem)
    who.require_role(Role.SUBMITTER)
    if caller_teaches_problem(
        version
    ):  # so that it need not be kept apart from the caller's other runs
        case_pack = msgspec.structs.replace(version.case_pack, reader=who.user)
        version = msgspec.structs.replace(version, case_pack=case_pack)
    return lambda intake: partial(_build_submission, intake, version)


def _build_submission(intake: TaskParser, version: ProblemVersion, document: object) -> NewTask:
    if not isinstance(document, dict):
        raise Invalid('A submission is a JSON object, such as {"language": …, "source": …}.')
    for name in document:
        if name not in SUBMISSION_FIELDS:
            raise Invalid(
                f"{name[:100]} cannot be set: the problem decides it. There are: "
                f"{', '.join(SUBMISSION_FIELDS)}.",
                field=name[:100],
            )
    document, source_name = adapt_source(document, version)
    new_task = intake.parse(document)
    allowed = version.languages
    if new_task.spec.language is None or (allowed and new_task.spec.language not in allowed):
        hint = f" It takes {', '.join(allowed)}." if allowed else ""
        raise Invalid(f"Name a language that this problem takes.{hint}", field="language")
    check_source_size(new_task.spec, version)
    case_pack = msgspec.structs.replace(version.case_pack, source_name=source_name)
    spec = apply_problem(msgspec.structs.replace(new_task.spec, case_pack=case_pack), version)
    return msgspec.structs.replace(new_task, spec=spec)


def list_visible_submissions(
    version: ProblemVersion, user: str | None, limit: int, cursor: str | None = None
) -> TaskPage:
    """Return a page of submissions, newest first. Only teachers can choose ``user``, or get everyone's.

    Raises Forbidden if a student names another user.
    """
    query = TaskQuery(problem=version.name, user=current_caller().user, limit=limit, cursor=cursor)
    if caller_teaches_problem(version):
        query = msgspec.structs.replace(query, user=user or None)
    elif user not in {None, query.user}:
        raise Forbidden("You can list only your own. Remove 'user'.")
    return current_services().judicator.search(query)


def start_rejudge(name: str, user: str) -> BatchId:
    """Rejudge the submissions of ``user`` ("": all users) as the caller, and return the batch.

    Raises NotFound, Forbidden, or AlreadyDone if there is nothing to rejudge.
    """
    version = get_editable_problem(name)
    progress = problem_client().rejudge(version.name, user, "", "")
    if (batch := progress.batch) is None:
        raise AlreadyDone(f"Version {version.number} has judged everything that was submitted.")
    while progress.next:
        progress = problem_client().rejudge(version.name, user, batch, progress.next)
    return batch
