"""Submit to a problem, and rejudge, as the caller. The API and the pages share this."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from accord.apps.problems.catalog.services import (
    caller_grades,
    get_graded_assignment,
    get_owned_target,
    get_target,
    get_version,
    list_related_targets,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import get_graded_course
from accord.apps.problems.model.problem import ProblemSubmission, ProblemVersion, apply_problem
from accord.apps.problems.model.target import Target
from accord.apps.problems.submissions.source import adapt_source, check_source_size
from accord.core.lifecycle.status import TaskPage, TaskQuery
from accord.core.model.errors import AlreadyDone, Forbidden, Invalid
from accord.core.model.ids import BatchId, UserName
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_caller, current_services

SUBMISSION_FIELDS = ProblemSubmission.__struct_fields__

Factory = Callable[[TaskParser], Callable[[object], NewTask]]


def add_submission(
    reference: str, document: object, key: str | None = None, student: str | None = None
) -> Task:
    """Submit a program as the caller, or for a ``student`` of theirs. Also used by the web pages."""
    who = current_caller()
    user = who.user if student is None else UserName(student)
    factory = submission_factory(reference) if user == who.user else _factory_for(reference, user)
    intake = TaskParser(current_services().settings, new_pending_blobs(user), user, admin=who.admin)
    new_task = msgspec.structs.replace(factory(intake)(document), key=key)
    intake.blobs.send([new_task])
    return current_services().judicator.add([new_task])[0]


def submission_factory(reference: str) -> Factory:
    """Return a factory that, given an intake, returns a converter from documents to submission tasks.

    Raises NotFound, Forbidden or Invalid. The judicator enforces the deadline and the attempt limit.
    """
    who = current_caller()
    target = get_target(reference)
    who.require_role(Role.SUBMITTER)
    # If the submitter may read the hidden test cases, the submission need not be kept apart from their
    # other runs.
    return _make_factory(target, reader=who.user if caller_grades(target) else "")


def _factory_for(reference: str, student: UserName) -> Factory:
    target = get_graded_assignment(reference)
    if student not in get_graded_course(target.course).students:
        raise Invalid(
            f"{student[:100]} is not a student of the course {target.course}. Use the full user name "
            "from its scores.",
            field="user",
        )
    return _make_factory(target, submitted_by=current_caller().user)


def _make_factory(target: Target, **pack_fields: str) -> Factory:
    version = get_version(target)
    assignment = target.key if target.course else ""
    case_pack = msgspec.structs.replace(version.case_pack, assignment=assignment, **pack_fields)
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
    target: Target, user: str | None, limit: int, cursor: str | None = None
) -> TaskPage:
    """Return a page of submissions, newest first. Only staff can choose ``user``, or get everyone's.

    A problem's owner also gets those to its assignments. Raises Forbidden if a student names another user.
    """
    query = TaskQuery(user=current_caller().user, limit=limit, cursor=cursor)
    if caller_grades(target):
        query = msgspec.structs.replace(query, user=user or None)
    elif user not in {None, query.user}:
        raise Forbidden("You can list only your own. Remove 'user'.")
    keys = [related.key for related in list_related_targets(target)]
    search = current_services().judicator.search
    pages = [search(msgspec.structs.replace(query, problem=key)) for key in keys]
    items = sorted((t for page in pages for t in page.items), key=lambda t: t.id, reverse=True)
    has_next = len(items) > limit or any(page.next for page in pages)
    return TaskPage(
        items=tuple(items[:limit]),
        total=sum(page.total for page in pages),
        total_is_lower_bound=any(page.total_is_lower_bound for page in pages),
        next=items[:limit][-1].id if has_next else None,
    )


def start_rejudge(reference: str, user: str) -> BatchId:
    """Rejudge the submissions of ``user`` ("": all users) as the caller, and return the batch.

    A problem includes the assignments that follow its active version. Raises NotFound, Forbidden, Invalid
    if those are in several courses, or AlreadyDone if there is nothing to rejudge.
    """
    target = get_owned_target(reference)
    version = target.entry.version
    targets = [t for t in list_related_targets(target) if t.entry.version == version]
    if len({t.course for t in targets if t.course}) > 1:
        names = ", ".join(t.reference for t in targets[1:11])
        raise Invalid(
            f"This would change grades in several courses. Rejudge one at a time: {names}"
        )
    keys = [t.key for t in targets]
    progress = problem_client().rejudge(keys, user, "", "")
    if (batch := progress.batch) is None:
        hint = (
            " The assignment keeps that version: change it first." if target.rules.version else ""
        )
        raise AlreadyDone(f"Version {version} has judged everything that was submitted.{hint}")
    while progress.next:
        progress = problem_client().rejudge(keys, user, batch, progress.next)
    return batch
