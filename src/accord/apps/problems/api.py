"""The HTTP API for problems, submissions, scores and rejudging.

A submission is an ordinary task whose test cases come from the problem.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any
from urllib.parse import quote

import msgspec
from flask import Response, request
from flask_openapi3.models.tag import Tag
from flask_openapi3.types import ResponseDict
from pydantic import BaseModel, Field

from accord.apps.problems.client import problem_client
from accord.apps.problems.intake import ProblemIntake
from accord.apps.problems.model import (
    MIN_CONFIDENTIAL_ISOLATION,
    GroupSummary,
    ProblemEntry,
    ProblemQuery,
    ProblemSubmission,
    ProblemVersion,
    apply_problem,
)
from accord.apps.problems.policy import teaches_problem
from accord.apps.problems.scores import Score
from accord.apps.problems.statement import RenderedStatement, render_statement
from accord.apps.problems.submitted_source import adapt_source, check_source_size
from accord.core.lifecycle.status import TaskQuery
from accord.core.model.errors import AlreadyDone, Forbidden, Invalid, NotFound
from accord.core.model.ids import BatchId, ProblemName, UserName
from accord.core.model.ids import validate_name as checked_name
from accord.core.model.result import Content
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.core.scheduling.executor import ExecutorState, own_executors
from accord.gateway.api.batches import batch_created_response, create_custom_batch
from accord.gateway.api.files import BINARY_RESPONSES, Download, download_response
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploads import (
    idempotency_key,
    idempotency_key_openapi,
    new_pending_blobs,
)
from accord.gateway.api.responses import (
    API_PREFIX,
    MAX_INLINE_OUTPUT_BYTES,
    ApiDocument,
    BatchOut,
    OptionalTime,
    PageOut,
    TaskOut,
    Time,
    json_response,
    read_content,
    read_text_preview,
)
from accord.gateway.api.tasks import task_created_response
from accord.gateway.http.auth import Caller, current_caller, current_services
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.fairness import run_in_thread
from accord.gateway.http.parsing import NDJSON_TYPE, NoQuery, QueryModel
from accord.gateway.http.routing import LazyApiBlueprint
from accord.gateway.http.urls import site_path
from accord.ports.store import ScoresQuery

SUBMISSION_FIELDS = ProblemSubmission.__struct_fields__
_DISPLAYED_TYPES = {
    "gif": "image/gif",
    "jpeg": "image/jpeg",
    "jpg": "image/jpeg",
    "pdf": "application/pdf",
    "png": "image/png",
    "svg": "image/svg+xml",
    "webp": "image/webp",
}
"""By suffix. A problem's other files are only ever sent as bytes to download."""
_FILE_RESPONSES: ResponseDict = BINARY_RESPONSES | {
    200: {
        "description": "The exact bytes.",
        "content": {"*/*": {"schema": {"type": "string", "format": "binary"}}},
    }
}

api = LazyApiBlueprint(
    "problems",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)


class ProblemPath(BaseModel):
    """The path parameters that identify a problem."""

    problem: str = Field(description="Its name.")


class ProblemFilePath(ProblemPath):
    """A picture or an attachment of a problem."""

    name: str = Field(description="pictures/NAME or attachments/NAME")


class SampleOut(BaseModel):
    """A sample test case."""

    name: str
    stdin: str | None
    expected: str | None


class GroupOut(ApiDocument):
    """Test cases that are scored together."""

    SOURCES = (GroupSummary,)

    name: str
    parent: str = Field(
        description="The name of the group that contains it; empty if there is none."
    )
    sample: bool = Field(description="Whether submitters can see these test cases.")
    points: float = Field(description="The group's total.")
    case_count: int = Field(description="The number of its own test cases.")


class ProblemOut(ApiDocument):
    """A problem as the caller may see it."""

    SOURCES = (ProblemVersion,)
    COMPUTED = frozenset(
        {
            "title",
            "version",
            "statement",
            "warnings",
            "attachments",
            "samples",
            "max_score",
            "limits",
            "language_limits",
            "audience",
            "environment",
            "links",
        }
    )

    name: str
    title: str
    owner: str
    version: int
    created: Time
    statement: str = Field(description="Markdown.")
    warnings: list[str] = Field(
        description="For its teachers: a risk to its hidden test cases, and what the website cannot show "
        "of the statement."
    )
    attachments: dict[str, str] = Field(description="The URL path of each attachment, by name.")
    samples: list[SampleOut]
    groups: list[GroupOut]
    max_score: float
    languages: list[str] = Field(description="The allowed languages. Empty allows all.")
    environment: str | None = Field(
        description="The name of the environment that submissions run in."
    )
    limits: dict[str, Any] = Field(description="The resource limits per test case.")
    language_limits: dict[str, dict[str, Any]] = Field(
        description="Overrides of the limits, by language."
    )
    show: str = Field(
        description="What submitters see: score (only the score), tests (also each test case's verdict) or "
        "differences (also the first difference)."
    )
    opens: OptionalTime = Field(
        description="When submitters can first see the problem; null if immediately."
    )
    closes: OptionalTime = Field(
        description="The submission deadline, for a student their own; null if there is none."
    )
    late_days: float = Field(description="For how many days late submissions are accepted.")
    late_penalty: float = Field(description="The percentage of points lost per day of lateness.")
    max_attempts: int | None = Field(
        description="The maximum number of submissions per user; null if unlimited."
    )
    scoring_submission: str = Field(description="The submission whose score counts: best or last.")
    exam: bool = Field(description="Whether hidden test cases run apart from all other programs.")
    audience: dict[str, Any] | None = Field(
        description="The users who may see the problem; null for submitters."
    )
    links: dict[str, str] = Field(description="The URL paths of related resources.")


class EntryOut(ApiDocument):
    """A problem summary in a listing."""

    SOURCES = (ProblemEntry,)
    COMPUTED = frozenset({"title", "max_score"})

    name: str
    title: str
    owner: str
    version: int
    max_score: float
    case_count: int
    opens: OptionalTime = Field(
        description="When submitters can first see the problem; null if immediately."
    )
    closes: OptionalTime = Field(description="The submission deadline; null if there is none.")


class ProblemsOut(BaseModel):
    """One page of problems, by name."""

    items: list[EntryOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class ProblemsQuery(QueryModel):
    """The filters of a list of problems."""

    search: str = Field(default="", max_length=200, description="A substring of the name or title.")
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str = Field(default="", description="The previous page's 'next' value.")


class ReadQuery(QueryModel):
    """The query parameters for reading a problem."""

    version: int = Field(
        default=0,
        ge=0,
        description="By default the active version. Others are only for its teachers.",
    )


class SubmissionsQuery(QueryModel):
    """The filters of a list of submissions."""

    user: str | None = Field(default=None, description="Only for teachers of the problem.")
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The previous page's 'next' value.")


class ScoreOut(ApiDocument):
    """One user's effective score."""

    SOURCES = (Score,)
    COMPUTED = frozenset({"versions"})

    user: str
    score: float | None = Field(
        description="With the late penalty and manual points. Null if there is no verdict yet."
    )
    task: str | None = Field(description="The submission that counts, if there is one.")
    version: int | None = Field(description="The version that judged it.")
    submitted: OptionalTime = Field(description="When it was submitted.")
    days_late: int = Field(description="The days that had begun since the user's deadline.")
    manual_points: float | None
    attempts: int = Field(description="The number of submissions. Rejudging does not increase it.")
    versions: dict[str, float] = Field(description="The unadjusted points under each version.")


class ScoresOut(BaseModel):
    """The scores in a problem, by user."""

    problem: str
    version: int = Field(description="The active version.")
    max_score: float
    items: list[ScoreOut]


class ActivateVersionIn(BaseModel):
    """The version to activate."""

    version: int = Field(ge=1)


class RejudgeIn(BaseModel):
    """Selects the submissions to rejudge."""

    user: str | None = Field(default=None, description="By default all users.")


def _request_body_schema(model: str) -> dict[str, Any]:
    schema = {"schema": {"$ref": f"#/components/schemas/{model}"}}
    return {"requestBody": {"required": True, "content": {"application/json": schema}}}


# -- reading ---------------------------------------------------------------------------------


def get_visible_problem(name: str, version: int = 0) -> ProblemVersion:
    """Return a version of a problem that the caller may see. Raises NotFound."""
    who = current_caller()
    who.require_role(Role.READER)
    return problem_client().get_problem(name, version, "" if who.admin else who.user)


def caller_teaches(version: ProblemVersion) -> bool:
    """Return whether the caller may see all submissions to the problem."""
    return teaches_problem(current_caller(), version.name, version.owner)


def caller_owns(version: ProblemVersion) -> bool:
    """Return whether the caller is the problem's owner or an administrator."""
    return current_caller().admin or version.owner == current_caller().user


def get_editable_problem(name: str) -> ProblemVersion:
    """Return a problem that the caller may change. Raises NotFound, Forbidden."""
    version = get_visible_problem(name)
    current_caller().require_role(Role.TEACHER)
    if not caller_owns(version):
        raise Forbidden(f"Only {version.owner} can do this: the problem is theirs.")
    return version


def problem_out(version: ProblemVersion) -> ProblemOut:
    """Return a problem as the caller may see it."""
    path = site_path(f"{API_PREFIX}/problems/{version.name}")
    teaches, statement = caller_teaches(version), _read_text(version.statement) or ""
    return ProblemOut.from_sources(
        version,
        title=version.title or version.name,
        version=version.number,
        statement=statement,
        warnings=[
            *version.unisolated_tests,
            *_isolation_warnings(version),
            *_statement_warnings(version, statement),
        ]
        if teaches
        else [],
        attachments={
            name.removeprefix("attachments/"): f"{path}/files/{quote(name)}"
            for name in version.public_files
            if name.startswith("attachments/")
        },
        samples=[
            SampleOut(
                name=sample.name,
                stdin=_read_text(sample.stdin),
                expected=_read_text(sample.expected),
            )
            for sample in version.samples
        ],
        max_score=version.case_pack.points,
        environment=version.environment.name if version.environment else None,
        limits=msgspec.to_builtins(version.limits),
        language_limits=msgspec.to_builtins(version.language_limits),
        audience=msgspec.to_builtins(version.audience) if teaches else None,
        links={
            "self": path,
            "page": site_path(f"/problems/{version.name}"),
            "submissions": f"{path}/submissions",
            "scores": f"{path}/scores",
        },
    )


def render_problem_statement(version: ProblemVersion, text: str) -> RenderedStatement:
    """Render a version's statement, whose Markdown is ``text``."""
    files_url = site_path(f"{API_PREFIX}/problems/{version.name}/files")
    return run_in_thread(lambda: render_statement(text, files_url, frozenset(version.public_files)))


def _isolation_warnings(version: ProblemVersion) -> list[str]:
    """Warn if hidden test cases may run without cgroups, unless the problem names its isolation itself."""
    if version.requires.isolation or version.case_pack.samples == version.case_pack.case_count:
        return []
    services, rank = current_services(), ISOLATION_LEVELS.index
    levels = {
        executor.info.isolation.level
        for executor in own_executors(services.judicator.executors())
        if executor.state is ExecutorState.ONLINE
        and rank(executor.info.isolation.level) >= rank(services.settings.judicator.min_isolation)
    }
    weak = [level for level in levels if rank(level) < rank(MIN_CONFIDENTIAL_ISOLATION)]
    if not weak:
        return []
    advice = (
        f"add requires: {{isolation: {MIN_CONFIDENTIAL_ISOLATION}}} to accord.yaml"
        if len(weak) < len(levels)
        else "ask the administrator to enable cgroups (accord doctor says how)"
    )
    return [f"An executor has no cgroups, so a student can extract hidden inputs: {advice}."]


def _statement_warnings(version: ProblemVersion, text: str) -> list[str]:
    warnings = list(render_problem_statement(version, text).warnings) if text else []
    if version.statement and version.statement.size > MAX_INLINE_OUTPUT_BYTES:
        warnings.append(
            f"Only the first {MAX_INLINE_OUTPUT_BYTES >> 10} KiB of the statement are shown."
        )
    return warnings


def _read_text(content: Content | None) -> str | None:
    return None if content is None else read_text_preview(current_services().judicator, content)[0]


def entry_out(entry: ProblemEntry) -> EntryOut:
    """Return the listing summary of a problem."""
    title = entry.title or entry.name
    return EntryOut.from_sources(entry, title=title, max_score=entry.points)


@api.get("", responses={200: ProblemsOut}, operation_id="list_problems")
def index(query: ProblemsQuery) -> Response:
    """List the problems that you may see, by name."""
    who = current_caller()
    who.require_role(Role.READER)
    user = None if who.admin else who.user
    page = problem_client().list_problems(ProblemQuery(user=user, **query.model_dump()))
    return json_response(
        ProblemsOut(items=[entry_out(entry) for entry in page.items], next=page.next)
    )


@api.get("/<problem>", responses={200: ProblemOut}, operation_id="get_problem")
def get(path: ProblemPath, query: ReadQuery) -> Response:
    """Read a problem: its statement, samples and rules."""
    return json_response(problem_out(get_visible_problem(path.problem, query.version)))


@api.get(
    "/<problem>/files/<path:name>", responses=_FILE_RESPONSES, operation_id="download_problem_file"
)
def download_file(path: ProblemFilePath, query: ReadQuery) -> Response:
    """Download a picture of a problem's statement, or an attachment."""
    content = get_visible_problem(path.problem, query.version).public_files.get(path.name)
    if content is None:
        raise NotFound(f"The problem {path.problem} has no such file.")
    media_type = _DISPLAYED_TYPES.get(path.name.rpartition(".")[2].lower())
    response = download_response(
        Download(
            name=path.name.rpartition("/")[2],
            size=content.size,
            etag=content.digest,
            read=partial(read_content, current_services().judicator, content),
            media_type=media_type or "application/octet-stream",
        )
    )
    response.headers["Cache-Control"] = "private, no-cache"
    if (
        media_type == "application/pdf"
    ):  # browsers isolate their viewer, which needs no sandbox policy
        response.headers["Content-Disposition"] = "inline"
        response.headers["Content-Security-Policy"] = "default-src 'none'; frame-ancestors 'none'"
    elif media_type == "image/svg+xml":  # it may style itself, but never runs a script
        response.headers["Content-Security-Policy"] = (
            "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:"
        )
    return response


# -- changing --------------------------------------------------------------------------------


@api.put(
    "/<problem>",
    responses={201: ProblemOut},
    openapi_extensions=_request_body_schema("Problem"),
    operation_id="put_problem",
)
def put(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Create a problem or a new version of it, and make that version active.

    Upload large test files as blobs first, and reference them as {"sha256": …}.
    """
    who = current_caller()
    who.require_role(Role.TEACHER)
    name, owner = ProblemName(checked_name(path.problem)), _resolve_owner(path.problem, who)
    services = current_services()
    intake = ProblemIntake(services, new_pending_blobs(owner), owner)
    stored = problem_client().put_problem(intake.build_version(name, request.get_json()))
    return json_response(problem_out(stored), 201)


def _resolve_owner(name: str, who: Caller) -> UserName:
    """Return the owner of the new version. An administrator's update keeps the existing owner."""
    if not who.admin:
        return who.user
    try:
        return problem_client().get_problem(name, 0, "").owner
    except NotFound:
        return who.user


@api.patch("/<problem>", responses={200: ProblemOut}, operation_id="activate_problem_version")
def activate_version(path: ProblemPath, query: NoQuery, body: ActivateVersionIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Activate another version, for new submissions and for scoring."""
    get_editable_problem(path.problem)
    problem_client().activate_version(path.problem, body.version)
    return json_response(problem_out(get_visible_problem(path.problem)))


@api.delete("/<problem>", responses={204: None}, operation_id="delete_problem")
def delete(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Delete a problem. Its submissions are kept."""
    get_editable_problem(path.problem)
    problem_client().delete_problem(path.problem)
    return Response(status=204)


# -- submissions -----------------------------------------------------------------------------

_SUBMIT_OPENAPI: dict[str, Any] = {
    "requestBody": {
        "required": True,
        "content": {
            "application/json": {
                "schema": {
                    "anyOf": [
                        {"$ref": "#/components/schemas/ProblemSubmission"},
                        {
                            "type": "array",
                            "items": {"$ref": "#/components/schemas/ProblemSubmission"},
                        },
                    ]
                }
            },
            NDJSON_TYPE: {"schema": {"type": "string", "description": "One submission per line."}},
        },
    },
    "parameters": [idempotency_key_openapi("returns the same task or batch")],
}


@api.post(
    "/<problem>/submissions",
    responses={201: TaskOut},
    openapi_extensions=_SUBMIT_OPENAPI,
    operation_id="submit_to_problem",
)
def submit(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Submit a program to a problem. A JSON array, or NDJSON with one program per line, creates a batch."""
    factory = submission_factory(path.problem)
    if request.mimetype == NDJSON_TYPE:
        return create_custom_batch(path.problem, None, factory)
    document = request.get_json()
    if isinstance(document, list):
        return create_custom_batch(path.problem, document, factory)
    return task_created_response(add_submission(path.problem, document, idempotency_key(request)))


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
    if caller_teaches(version):  # so that it need not be kept apart from the caller's other runs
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


@api.get("/<problem>/submissions", responses={200: PageOut}, operation_id="list_submissions")
def submissions(path: ProblemPath, query: SubmissionsQuery) -> Response:
    """List a problem's submissions, newest first: your own, or everyone's if you teach it."""
    version, who = get_visible_problem(path.problem), current_caller()
    user = query.user if caller_teaches(version) else who.user
    if query.user not in {None, user}:
        raise Forbidden("You can list only your own. Remove 'user'.")
    task_query = TaskQuery(
        problem=version.name,
        user=UserName(user) if user else None,
        limit=query.limit,
        cursor=query.cursor,
    )
    return json_response(PageOut.from_sources(current_services().judicator.search(task_query)))


# -- scores ----------------------------------------------------------------------------------


def visible_scores(version: ProblemVersion) -> tuple[Score, ...]:
    """Return the scores in a problem: the caller's own, or all for its teachers."""
    user = None if caller_teaches(version) else current_caller().user
    query = ScoresQuery(problems=(version.name,), user=user, versions=True)
    return problem_client().scores(query).items


@api.get("/<problem>/scores", responses={200: ScoresOut}, operation_id="list_problem_scores")
def scores(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read each user's effective score, and their score under each version of the problem."""
    version = get_visible_problem(path.problem)
    items = [
        ScoreOut.from_sources(
            score, versions={str(n): points for n, points in score.versions.items()}
        )
        for score in visible_scores(version)
    ]
    body = ScoresOut(
        problem=version.name,
        version=version.number,
        max_score=version.case_pack.points,
        items=items,
    )
    return json_response(body)


@api.post("/<problem>/rejudge", responses={201: BatchOut}, operation_id="rejudge_problem")
def rejudge(path: ProblemPath, query: NoQuery, body: RejudgeIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Rejudge the submissions that the active version has not judged yet.

    The new tasks form a batch. The old tasks and their scores are kept.
    """
    return batch_created_response(start_rejudge(path.problem, body.user or ""))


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
