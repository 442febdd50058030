"""The API of problems: put, read, list, submit, scores, judge anew.

A submission is a task like any other; what is special about it is that its tests are not its own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from flask import Response, request
from flask_openapi3.blueprint import APIBlueprint
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, Field

from accord.apps.problems.client import problem_client
from accord.apps.problems.intake import ProblemIntake
from accord.apps.problems.model import (
    GroupOutline,
    ProblemEntry,
    ProblemQuery,
    ProblemSubmission,
    Score,
    Version,
    judged_by,
)
from accord.apps.problems.policy import teaches_problem
from accord.core.lifecycle.status import Query
from accord.core.model.errors import AlreadyDone, Forbidden, Invalid, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.ids import name as checked_name
from accord.core.model.result import Content
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Role
from accord.gateway.api.batches import create_for, created_batch
from accord.gateway.api.intake.task import Intake
from accord.gateway.api.intake.uploads import idempotency_key, key_parameter, pending_blobs
from accord.gateway.api.responses import (
    API,
    ApiDocument,
    BatchOut,
    OptionalTime,
    PageOut,
    TaskOut,
    Time,
    answer,
    text_of,
)
from accord.gateway.api.tasks import created
from accord.gateway.http.auth import Caller, caller, gateway
from accord.gateway.http.errors import ERRORS
from accord.gateway.http.parsing import LINES, NoQuery, Parameters
from accord.ports.store import ScoresQuery

SUBMITTED = ProblemSubmission.__struct_fields__

api = APIBlueprint(
    "problems",
    __name__,
    url_prefix=f"{API}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERRORS,
)


class ProblemPath(BaseModel):
    """The problem that is meant."""

    problem: str = Field(description="Its name.")


class SampleOut(BaseModel):
    """A test that everybody sees."""

    name: str
    stdin: str | None
    expected: str | None


class GroupOut(ApiDocument):
    """Tests that count together."""

    SOURCES = (GroupOutline,)

    name: str
    sample: bool
    points: float = Field(description="Of all its tests together.")
    number: int = Field(description="Of its tests.")


class ProblemOut(ApiDocument):
    """A problem as the caller may see it."""

    SOURCES = (Version,)
    COMPUTED = frozenset(
        {
            "title",
            "version",
            "statement",
            "samples",
            "most_score",
            "limits",
            "language_limits",
            "audience",
            "links",
        }
    )

    name: str
    title: str
    owner: str
    version: int
    created: Time
    statement: str = Field(description="Markdown.")
    samples: list[SampleOut]
    groups: list[GroupOut]
    most_score: float
    languages: list[str] = Field(description="Those that are allowed; empty: all.")
    limits: dict[str, Any]
    language_limits: dict[str, dict[str, Any]]
    show: str
    opens: OptionalTime
    closes: OptionalTime
    attempts: int | None = Field(
        description="Submissions that count of one user; null: any number."
    )
    counts: str
    audience: dict[str, Any] | None = Field(description="For whom it is; null for submitters.")
    links: dict[str, str]


class EntryOut(ApiDocument):
    """A problem as a list shows it."""

    SOURCES = (ProblemEntry,)
    COMPUTED = frozenset({"title", "most_score", "tests"})

    name: str
    title: str
    owner: str
    version: int
    most_score: float
    tests: int
    opens: OptionalTime
    closes: OptionalTime


class ProblemsOut(BaseModel):
    """One page of problems, by name."""

    items: list[EntryOut]
    next: str | None


class ProblemsQuery(Parameters):
    """The filters of a list of problems."""

    text: str = Field(default="", max_length=200, description="A part of the name or title.")
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str = Field(default="", description="The 'next' of the page before.")


class ReadQuery(Parameters):
    """Which version."""

    version: int = Field(default=0, ge=0, description="By default the one that is used.")


class SubmissionsQuery(Parameters):
    """The filters of a list of submissions."""

    user: str | None = Field(default=None, description="Only for teachers of the problem.")
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The 'next' of the page before.")


class ScoreOut(ApiDocument):
    """What counts of one user's submissions."""

    SOURCES = (Score,)
    COMPUTED = frozenset({"versions"})

    user: str
    score: float | None
    task: str = Field(description="The submission that counts.")
    version: int = Field(description="The version that judged it.")
    attempts: int
    versions: dict[str, float] = Field(description="The score by each version alone.")


class ScoresOut(BaseModel):
    """The scores in a problem, by user."""

    problem: str
    version: int = Field(description="The version that is used.")
    most_score: float
    items: list[ScoreOut]


class UseIn(BaseModel):
    """The version to use."""

    version: int = Field(ge=1)


class RejudgeIn(BaseModel):
    """Whose submissions are judged anew."""

    user: str | None = Field(default=None, description="By default everybody's.")


def _body(model: str) -> dict[str, Any]:
    schema = {"schema": {"$ref": f"#/components/schemas/{model}"}}
    return {"requestBody": {"required": True, "content": {"application/json": schema}}}


# -- reading ---------------------------------------------------------------------------------


def read(name: str, version: int = 0) -> Version:
    """Return a version of a problem that the caller may see. Raises NotFound."""
    who = caller()
    who.need(Role.READER)
    return problem_client().problem(name, version, "" if who.admin else who.user)


def teaches(version: Version) -> bool:
    """Return whether the caller sees all that is submitted to a problem."""
    return teaches_problem(caller(), version.name, version.owner)


def read_to_change(name: str) -> Version:
    """Return a problem that the caller may change. Raises NotFound, Forbidden."""
    version, who = read(name), caller()
    who.need(Role.TEACHER)
    if not (who.admin or version.owner == who.user):
        raise Forbidden(f"Only {version.owner} can do this: the problem is theirs.")
    return version


def problem_out(version: Version) -> ProblemOut:
    """Return a problem as the caller may see it."""
    home = f"{API}/problems/{version.name}"
    return ProblemOut.of(
        version,
        title=version.title or version.name,
        version=version.number,
        statement=_text(version.statement) or "",
        samples=[
            SampleOut(name=one.name, stdin=_text(one.stdin), expected=_text(one.expected))
            for one in version.samples
        ],
        most_score=version.tests.points,
        limits=msgspec.to_builtins(version.limits),
        language_limits=msgspec.to_builtins(version.language_limits),
        audience=msgspec.to_builtins(version.audience) if teaches(version) else None,
        links={
            "self": home,
            "page": f"/problems/{version.name}",
            "submissions": f"{home}/submissions",
            "scores": f"{home}/scores",
        },
    )


def _text(content: Content | None) -> str | None:
    return None if content is None else text_of(gateway().judicator, content)[0]


def entry_out(entry: ProblemEntry) -> EntryOut:
    """Return a problem as a list shows it."""
    title = entry.title or entry.name
    return EntryOut.of(entry, title=title, most_score=entry.points, tests=entry.number)


@api.get("", responses={200: ProblemsOut})
def index(query: ProblemsQuery) -> Response:
    """List the problems that you may see, by name."""
    who = caller()
    who.need(Role.READER)
    user = None if who.admin else who.user
    page = problem_client().problems(ProblemQuery(user=user, **query.model_dump()))
    return answer(ProblemsOut(items=[entry_out(one) for one in page.items], next=page.next))


@api.get("/<problem>", responses={200: ProblemOut})
def get(path: ProblemPath, query: ReadQuery) -> Response:
    """Read a problem: its statement, samples and rules."""
    return answer(problem_out(read(path.problem, query.version)))


# -- changing --------------------------------------------------------------------------------


@api.put("/<problem>", responses={201: ProblemOut}, openapi_extensions=_body("Problem"))
def put(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Store a problem, or the next version of one, which is used from now on.

    Upload large tests as blobs first, and name them by {"sha256": …}.
    """
    who = caller()
    who.need(Role.TEACHER)
    name, owner = ProblemName(checked_name(path.problem)), _owner(path.problem, who)
    services = gateway()
    intake = ProblemIntake(services, pending_blobs(owner), owner)
    stored = problem_client().put_problem(intake.version(name, request.get_json()))
    return answer(problem_out(stored), 201)


def _owner(name: str, who: Caller) -> UserName:
    """Return whose the problem is: an administrator may change that of another."""
    if not who.admin:
        return who.user
    try:
        return problem_client().problem(name, 0, "").owner
    except NotFound:
        return who.user


@api.patch("/<problem>", responses={200: ProblemOut})
def use(path: ProblemPath, query: NoQuery, body: UseIn) -> Response:  # noqa: ARG001  # as above
    """Use another version: for submissions from now on, and for the scores that are shown."""
    read_to_change(path.problem)
    problem_client().use_problem(path.problem, body.version)
    return answer(problem_out(read(path.problem)))


@api.delete("/<problem>", responses={204: None})
def delete(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # as above
    """Delete a problem. What was submitted to it stays."""
    read_to_change(path.problem)
    problem_client().delete_problem(path.problem)
    return Response(status=204)


# -- submissions -----------------------------------------------------------------------------

_SUBMIT: dict[str, Any] = {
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
            LINES: {"schema": {"type": "string", "description": "One submission a line."}},
        },
    },
    "parameters": [key_parameter("answers with the same task or batch")],
}


@api.post("/<problem>/submissions", responses={201: TaskOut}, openapi_extensions=_SUBMIT)
def submit(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # as above
    """Submit a program to a problem. A list, or NDJSON with a program a line, makes a batch."""
    make = submission_maker(path.problem)
    if request.mimetype == LINES:
        return create_for(path.problem, None, make)
    document = request.get_json()
    if isinstance(document, list):
        return create_for(path.problem, document, make)
    return created(add(path.problem, document, idempotency_key(request)))


def add(problem: str, document: object, key: str | None = None) -> Task:
    """Submit a program to a problem for the caller. The website uses this too."""
    who = caller()
    intake = Intake(gateway().settings, pending_blobs(who.user), who.user, admin=who.admin)
    new = submission_maker(problem)(intake)(document)
    new = msgspec.structs.replace(new, key=key)
    intake.blobs.send([new])
    return gateway().judicator.add([new])[0]


def submission_maker(problem: str) -> Callable[[Intake], Callable[[object], NewTask]]:
    """Return what makes the function by which documents become submissions. Raises NotFound, Forbidden."""
    who, version = caller(), read(problem)
    who.need(Role.SUBMITTER)
    closes, left = (None, None) if teaches(version) else (version.closes, _left(version, who.user))
    _check_open(closes)

    def maker(intake: Intake) -> Callable[[object], NewTask]:
        def make(given: object) -> NewTask:
            nonlocal left
            _check_open(closes)  # a stream may have begun long ago
            if left is not None:
                left -= 1
                if left < 0:
                    raise Forbidden(f"You can submit {version.attempts} programs to this problem.")
            return _submission(intake, version, given)

        return make

    return maker


def _check_open(closes: float | None) -> None:
    if closes is not None and gateway().clock.now() >= closes:
        raise Forbidden("This problem is closed: nothing more can be submitted to it.")


def _left(version: Version, user: UserName) -> int | None:
    """Return how many submissions the user has left; None: any number."""
    if version.attempts is None:
        return None
    found = problem_client().scores(ScoresQuery(problems=(version.name,), user=user)).items
    return version.attempts - sum(one.attempts for one in found)


def _submission(intake: Intake, version: Version, given: object) -> NewTask:
    if not isinstance(given, dict):
        raise Invalid('A submission is a JSON object, such as {"language": …, "source": …}.')
    for name in given:
        if name not in SUBMITTED:
            raise Invalid(
                f"{name[:100]} cannot be set: the problem decides it. There are: {', '.join(SUBMITTED)}.",
                field=name[:100],
            )
    new = intake.task(given)
    allowed = version.languages
    if new.spec.language is None or (allowed and new.spec.language not in allowed):
        known = f" It takes {', '.join(allowed)}." if allowed else ""
        raise Invalid(f"Name a language that this problem takes.{known}", field="language")
    return msgspec.structs.replace(new, spec=judged_by(new.spec, version))


@api.get("/<problem>/submissions", responses={200: PageOut})
def submissions(path: ProblemPath, query: SubmissionsQuery) -> Response:
    """List what was submitted to a problem, newest first: your own, or all if you teach it."""
    version, who = read(path.problem), caller()
    user = query.user if teaches(version) else who.user
    if query.user not in {None, user}:
        raise Forbidden("You can list only your own. Remove 'user'.")
    wanted = Query(
        problem=version.name,
        user=UserName(user) if user else None,
        limit=query.limit,
        cursor=query.cursor,
    )
    return answer(PageOut.of(gateway().judicator.search(wanted)))


# -- scores ----------------------------------------------------------------------------------


def scores_of(version: Version) -> tuple[Score, ...]:
    """Return the scores in a problem: the caller's own, or all for its teachers."""
    user = None if teaches(version) else caller().user
    wanted = ScoresQuery(problems=(version.name,), user=user, versions=True)
    return problem_client().scores(wanted).items


@api.get("/<problem>/scores", responses={200: ScoresOut})
def scores(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Read the scores by user: that which counts, and beside it those by each version of the problem."""
    version = read(path.problem)
    items = [
        ScoreOut.of(one, versions={str(n): points for n, points in one.versions.items()})
        for one in scores_of(version)
    ]
    found = ScoresOut(
        problem=version.name,
        version=version.number,
        most_score=version.tests.points,
        items=items,
    )
    return answer(found)


@api.post("/<problem>/rejudge", responses={201: BatchOut})
def rejudge(path: ProblemPath, query: NoQuery, body: RejudgeIn) -> Response:  # noqa: ARG001  # as above
    """Judge submissions anew by the version that is used: those that it has not judged yet.

    The new tasks are a batch. The old ones stay as they are, with their scores.
    """
    version = read_to_change(path.problem)
    user = body.user or ""
    found = problem_client().rejudge(version.name, user, "", "")
    if (batch := found.batch) is None:
        raise AlreadyDone(f"Version {version.number} has judged everything that was submitted.")
    while found.next:
        found = problem_client().rejudge(version.name, user, batch, found.next)
    return created_batch(batch)
