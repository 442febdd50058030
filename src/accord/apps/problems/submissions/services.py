"""Submit to a problem and rejudge, with the access rights of the current caller.

The HTTP API and the website both use these functions.
"""

from __future__ import annotations

import hashlib
import io
import stat
import zipfile
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from accord.apps.problems.catalog.services import (
    caller_grades,
    get_graded_assignment,
    get_owned_target,
    get_target,
    get_version,
    list_language_choices,
    list_related_targets,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.courses.services import get_graded_course
from accord.apps.problems.gradescope import submission as gradescope
from accord.apps.problems.model.problem import (
    ProblemSubmission,
    ProblemVersion,
    apply_problem,
    hash_program,
    make_problem_ref,
    update_record,
)
from accord.apps.problems.model.submissions import Submission, SubmissionPage, SubmissionQuery
from accord.apps.problems.model.target import Target
from accord.apps.problems.submissions.source import adapt_source, check_source_size
from accord.apps.problems.submissions.syntax_check import add_syntax_check
from accord.apps.problems.submissions.visible_tests import select_visible_tests
from accord.core.model.errors import AlreadyDone, Forbidden, Invalid, NotFound
from accord.core.model.ids import BatchId, ProblemName, UserName, parse_task_id
from accord.core.model.serialization import encode
from accord.core.model.spec import ProblemRef, Spec
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.core.scheduling.toolchains import explain_missing_pin, pin_key
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_caller, current_services, read_request_courses
from accord.gateway.http.fairness import run_in_thread

_MAX_COMPARED_ZIP_BYTES = 4 << 20
"""The largest zip archive that is compared by its entries. Larger duplicates must match byte for byte."""
SUBMISSION_FIELDS = ProblemSubmission.__struct_fields__

Factory = Callable[[TaskParser], Callable[[object], NewTask]]


class Receipt(msgspec.Struct, frozen=True):
    """The stored task that stands for a submitted program."""

    task: Task
    is_duplicate: bool = False
    """True if the student had submitted this program before, so that nothing new was stored."""


def add_submission(
    reference: str, document: object, key: str | None = None, student: str | None = None
) -> Receipt:
    """Submit a program as the caller, or for a ``student`` of theirs. ``key`` is an idempotency key.

    Raises NotFound, Forbidden or Invalid.
    """
    who = current_caller()
    services = current_services()
    user = who.user if student is None else UserName(student)

    if user == who.user:
        target = get_target(reference)
        version = get_version(target)
        problem = _refer_as_caller(target, version)
        is_open = services.clock.now() < target.own_deadline.cutoff
        uses_attempt = bool(target.course) and is_open and not caller_grades(target)
    else:
        target = get_graded_assignment(reference)
        version = get_version(target)
        problem = _refer_for_student(target, version, user)
        uses_attempt = True

    new_task = _upload_program(target, version, problem, document, user)
    if uses_attempt:
        program = hash_program(new_task.spec, version)
        search = problem_client().find_duplicate(target.key, user, program)
        if search.duplicate:
            earlier = services.judicator.get(search.duplicate, 0.0).task
            return Receipt(earlier, is_duplicate=key is None or earlier.key != key)
        # Two equal requests at the same time get the same key, so the store keeps only one.
        key = key or hashlib.sha256(encode((new_task, search.latest))).hexdigest()

    if version.case_pack.is_autograder:
        new_task = gradescope.attach_metadata(new_task, target, version)
    (task,) = services.judicator.add([msgspec.structs.replace(new_task, key=key)])
    return Receipt(task)


def add_test_run(reference: str, document: object, key: str | None = None) -> Task:
    """Run the caller's program on the visible test cases. This uses no attempt and changes no score.

    Raises NotFound, Forbidden or Invalid.
    """
    target = get_target(reference)
    version = get_version(target)
    problem = msgspec.structs.replace(_refer_as_caller(target, version), is_test_run=True)
    new_task = _upload_program(
        target, select_visible_tests(version), problem, document, current_caller().user
    )
    new_task = msgspec.structs.replace(new_task, key=key, name=new_task.name or "Test run")
    return current_services().judicator.add([new_task])[0]


def _upload_program(
    target: Target, version: ProblemVersion, problem: ProblemRef, document: object, user: UserName
) -> NewTask:
    """Store the files of a submission, and return its task, which is yet to be added."""
    intake = TaskParser(
        current_services().settings, new_pending_blobs(user), user, admin=current_caller().admin
    )
    new_task = _build_submission(intake, target, version, problem, document)
    new_task = msgspec.structs.replace(new_task, courses=read_request_courses())
    intake.blobs.send([new_task])
    spec = new_task.spec
    archive = spec.source.zip if spec.source else None
    if archive is None or archive.size > _MAX_COMPARED_ZIP_BYTES or spec.problem is None:
        return new_task
    fingerprint = run_in_thread(partial(_fingerprint_zip, b"".join(intake.blobs.read(archive))))
    problem = update_record(spec.problem, zip_fingerprint=fingerprint)
    return msgspec.structs.replace(new_task, spec=msgspec.structs.replace(spec, problem=problem))


def _fingerprint_zip(data: bytes) -> str:
    """Return a digest of an archive's directory, or an empty string if it is unreadable.

    Nothing is unpacked. The CRCs in the directory can be forged, but the digest is only compared
    with the same student's earlier submissions.
    """
    try:
        with zipfile.ZipFile(io.BytesIO(data)) as archive:
            files = sorted(
                (
                    entry.filename,
                    entry.file_size,
                    entry.CRC,
                    (entry.external_attr >> 16) & stat.S_IXUSR,
                )
                for entry in archive.infolist()
            )
    except (zipfile.BadZipFile, NotImplementedError, OverflowError, ValueError):
        return ""
    return hashlib.sha256(encode(files)).hexdigest()


def submission_factory(reference: str) -> Factory:
    """Return a factory for the function that turns each document of a request into a submission's task.

    The factory takes the request's intake, which parses tasks and stores their files. Raises NotFound,
    Forbidden or Invalid. The judicator enforces the deadline and the attempt limit.
    """
    target = get_target(reference)
    version = get_version(target)
    problem = _refer_as_caller(target, version)
    if version.case_pack.is_autograder:
        raise Invalid("This problem has an autograder. Submit one program at a time.")
    return lambda intake: partial(_build_submission, intake, target, version, problem)


def _refer_as_caller(target: Target, version: ProblemVersion) -> ProblemRef:
    who = current_caller()
    who.require_role(Role.SUBMITTER)
    # A run of hidden test cases is normally kept apart from its submitter's other runs, to which it
    # could leak them. ``reader`` lifts that for staff, who may read them anyway.
    return _refer_to(target, version, reader=who.user if caller_grades(target) else "")


def _refer_for_student(target: Target, version: ProblemVersion, student: UserName) -> ProblemRef:
    if student not in get_graded_course(target.course).students:
        raise Invalid(
            f"{student[:100]} is not a student of the course {target.course}. Use the full user name "
            "from its scores.",
            field="user",
        )
    return update_record(_refer_to(target, version), submitted_by=current_caller().user)


def _refer_to(target: Target, version: ProblemVersion, reader: str = "") -> ProblemRef:
    assignment = target.key if target.course else ""
    return msgspec.structs.replace(make_problem_ref(version, reader), assignment=assignment)


def _build_submission(
    intake: TaskParser,
    target: Target,
    version: ProblemVersion,
    problem: ProblemRef,
    document: object,
) -> NewTask:
    if not isinstance(document, dict):
        raise Invalid('A submission is a JSON object, such as {"language": …, "source": …}.')
    for name in document:
        if name not in SUBMISSION_FIELDS:
            raise Invalid(
                f"{name[:100]} cannot be set: the problem decides it. There are: "
                f"{', '.join(SUBMISSION_FIELDS)}.",
                field=name[:100],
            )

    source_name = ""
    if version.case_pack.is_autograder:
        new_task = gradescope.build_task(intake, document)
    else:
        document, source_name = adapt_source(document, version)
        new_task = intake.parse(document)
        _check_language(new_task.spec, version)
    check_source_size(new_task.spec, version)

    problem = update_record(problem, variant=new_task.spec.requires.language_version)
    spec = apply_problem(new_task.spec, version, problem, source_name)
    if not version.case_pack.is_autograder:
        spec = add_syntax_check(spec, target, version)
    return msgspec.structs.replace(new_task, spec=spec)


def _check_language(spec: Spec, version: ProblemVersion) -> None:
    """Raise Invalid unless the problem allows the submission's language, and its variant if it names one."""
    variant = spec.requires.language_version
    name = pin_key(spec.language or "", variant)
    allowed = version.languages
    if spec.language is None or (allowed and name not in allowed):
        hint = f" It takes {', '.join(allowed)}." if allowed else ""
        raise Invalid(f"Name a language that this problem takes.{hint}", field="language")
    if variant:  # otherwise a submitter could get around the problem's toolchain
        offered = [choice.language for choice in list_language_choices(version)]
        if name not in offered:
            similar = [other for other in offered if other.partition("@")[0] == spec.language]
            raise Invalid(
                f"This problem does not offer {name}. Use {' or '.join(similar) or spec.language}. An "
                "administrator adds variants with: accord language install",
                field="language",
            )


def list_visible_submissions(
    target: Target, user: str | None, limit: int, cursor: str | None = None
) -> SubmissionPage:
    """Return a page of submissions, newest first. Only staff can choose ``user``, or get
    everyone's.

    A problem's owner also gets the submissions to its assignments. Raises Forbidden if a student
    names another user.
    """
    who = current_caller().user
    is_staff = caller_grades(target)
    if not is_staff and user not in {None, who}:
        raise Forbidden("You can list only your own. Remove 'user'.")
    if cursor is not None and parse_task_id(cursor) != cursor:
        raise Invalid("cursor must come from an earlier page.", field="cursor")
    chosen = UserName(user) if user else None
    query = SubmissionQuery(
        problems=tuple(related.key for related in list_related_targets(target)),
        user=chosen if is_staff else who,
        for_student=not is_staff,
        limit=limit,
        cursor=cursor,
    )
    return problem_client().search_submissions(query)


def find_submission(task: Task) -> Submission | None:
    """Return the submission that a task judges, which the caller may see. None for a test run, or if
    its assignment or problem is gone.
    """
    if task.spec.problem is None:
        return None
    query = SubmissionQuery(
        problems=(ProblemName(task.spec.problem.submitted_to),),
        user=task.user,
        task=task.id,
        for_student=not current_caller().may_see_hidden_cases(task),
    )
    return next((item for item, _ in problem_client().search_submissions(query).items), None)


def list_pinned_targets(targets: Sequence[Target]) -> list[Target]:
    """Return the assignments that keep another version than the active one of their common problem."""
    pinned = [target for target in targets if target.rules.version]
    if not pinned:
        return []
    active = problem_client().get_any_problem(pinned[0].entry.name, 0).number
    return [target for target in pinned if target.entry.version != active]


def _explain_pins(targets: Sequence[Target]) -> str:
    """Return sentences that name the pinned assignments and the way out, each after a space."""
    pinned = list_pinned_targets(targets)
    if not pinned:
        return ""
    kept = " ".join(f"{t.reference} keeps version {t.entry.version}." for t in pinned[:10])
    return (
        f" {kept} To give an assignment the active version, empty the field Version in its rules, or "
        f"run: accord course assignment set {pinned[0].reference} --problem-version none"
    )


def start_rejudge(reference: str, user: str) -> BatchId:
    """Rejudge the submissions of ``user`` ("": all users) as the caller, and return the batch.

    Rejudging a problem also rejudges the assignments that follow its active version. Raises
    NotFound, Forbidden, Invalid if those are in several courses, or AlreadyDone if there is nothing
    to rejudge. If the files of some submissions have expired, it starts the others and then raises
    NotFound.
    """
    target = get_owned_target(reference)
    version = target.entry.version
    related = list_related_targets(target)
    targets = [t for t in related if t.entry.version == version]
    if len({t.course for t in targets if t.course}) > 1:
        names = ", ".join(t.reference for t in targets[1:11])
        raise Invalid(
            f"This would change grades in several courses. Rejudge one at a time: {names}."
            + _explain_pins(related)
        )
    keys = [t.key for t in targets]

    for choice in list_language_choices(get_version(target)):
        # The toolchain is gone. The owner should replace it before any score changes.
        if not choice.available:
            raise Invalid(explain_missing_pin(target.entry.name, choice.toolchain))

    progress = problem_client().rejudge(keys, user, "", "")
    if (batch := progress.batch) is None:
        raise AlreadyDone(
            f"Version {version} has judged everything that was submitted, or is doing so."
            + _explain_pins(related)
        )

    expired = list(progress.expired)
    while progress.next:
        progress = problem_client().rejudge(keys, user, batch, progress.next)
        expired += progress.expired

    if expired:
        raise NotFound(
            f"The files of {len(expired)} of the submissions no longer exist, or "
            "their toolchain was removed (accord language install), so these "
            f"keep their old scores: {', '.join(expired[:10])}{' and more' if expired[10:] else ''}. Ask "
            f"for them again, or adjust the scores. All others are being rejudged in batch {batch}.",
            batch=batch,
        )
    return batch
