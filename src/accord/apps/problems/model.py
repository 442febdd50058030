"""A problem: tests that stay on the platform, and programs that are judged against them.

A teacher writes a ``Problem``. It is stored as a ``Version``: a small document, and one immutable blob
with everything that judges (``core.grading.case_pack``). A submission is a task whose ``Spec.tests`` names
that blob, so it stays pinned to the version that judged it. Nothing of the tests lies in the task's document,
and ``core.grading.redaction`` says what of the rest is shown.

A ``ProblemEntry`` points to the version that is used. Judging submissions anew makes new tasks, so old scores
stay, and to point back is enough to see them again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Annotated

import msgspec

from accord.apps.problems.course_model import Course, shares
from accord.core.model.ids import BatchId, Digest, ProblemName, TaskId, UserName
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import Content
from accord.core.model.serialization import bound
from accord.core.model.spec import (
    Answer,
    Case,
    Form,
    Interactor,
    Labels,
    LinesAnswer,
    Name,
    Redundancy,
    Requires,
    Source,
    Spec,
    Tests,
)
from accord.ports.store import Attempt

replace = msgspec.structs.replace

Command = str | tuple[str, ...]


class Group(msgspec.Struct, frozen=True, kw_only=True):
    """Tests that count together."""

    name: Annotated[str, bound(maxLength=128)] = ""
    """The name that people see, such as "small numbers"."""
    sample: bool = False
    """Show these tests to everybody, with their answers."""
    points: Annotated[float | None, bound(minimum=0, maximum=1_000_000)] = None
    """Points for passing all tests of the group. By default each test counts by itself."""
    cases: tuple[Case, ...]
    """The tests."""


class Audience(msgspec.Struct, frozen=True, kw_only=True):
    """The people who may see a problem and submit to it."""

    everybody: bool = False
    """Everybody who can sign in."""
    users: Annotated[tuple[UserName, ...], bound(maxItems=1_000)] = ()
    """Users by name."""
    courses: Annotated[tuple[str, ...], bound(maxItems=100)] = ()
    """The people of these courses."""


class Rules(msgspec.Struct, frozen=True, kw_only=True):
    """All of a problem that a submitter may know, but for the statement."""

    title: Annotated[str, bound(maxLength=200)] = ""
    """The title. By default the name."""
    languages: Annotated[tuple[str, ...], bound(maxItems=64)] = ()
    """The languages that are allowed. By default all."""
    limits: Limits = Limits()
    """The limits of each test. Tests may have their own."""
    language_limits: Annotated[Mapping[str, Limits], bound(maxProperties=64)] = {}
    """Other limits for some languages."""
    commands: Annotated[Mapping[str, Command], bound(maxProperties=64)] = {}
    """The command that runs a submission, by language: a file of the problem may call it."""
    show: Annotated[str, bound(enum=("score", "tests", "differences"))] = "tests"
    """A submitter sees the score, also the verdict of each test, or also the first difference."""
    opens: float | None = None
    """The time from which submitters see it, in seconds since the epoch. By default at once."""
    closes: float | None = None
    """The time from which nothing more can be submitted. By default never."""
    audience: Audience = Audience()
    """The people who may see it. By default only those who may change it."""
    attempts: Annotated[int | None, bound(minimum=1, maximum=1_000_000)] = None
    """The number of submissions that one user has. By default any."""
    counts: Annotated[str, bound(enum=("best", "last"))] = "best"
    """The submission whose score counts."""
    stop_at_failure: bool = False
    """Run no more tests after the first that fails."""
    requires: Requires = Requires()
    """The needs that an executor must meet."""
    redundancy: Redundancy = Redundancy()
    """The number of runs, and the rule by which their results agree."""


class Problem(Rules, frozen=True, kw_only=True):
    """A problem as its teacher writes it."""

    statement: Content | None = None
    """The text of the task, as Markdown."""
    groups: Annotated[tuple[Group, ...], bound(minItems=1, maxItems=1_000)]
    """The tests, at most 10,000 in all groups together."""
    check: Annotated[tuple[Form, ...], bound(maxItems=10)] = ()
    """The form that each output must have."""
    expected: Answer = LinesAnswer()
    """The rule by which an output is compared with the answer, or a checker program."""
    interactor: Interactor | None = None
    """A program that talks with the submission through pipes and decides."""
    files: Annotated[Mapping[str, Content], bound(maxProperties=256)] = {}
    """Files that lie beside the submission, by relative path."""


class ProblemSubmission(msgspec.Struct, frozen=True, kw_only=True):
    """A program that is submitted to a problem, which decides everything else."""

    source: Source
    """A text, files by path, or a zip."""
    language: str
    """Its language."""
    name: Name = ""
    """A name for people."""
    labels: Labels = {}
    """By which it can be found."""


class GroupOutline(msgspec.Struct, frozen=True, kw_only=True):
    """A group without its tests."""

    name: str = ""
    sample: bool = False
    points: float
    """All together."""
    number: int
    """Of its tests."""


class Version(Rules, frozen=True, kw_only=True):
    """A problem as it is stored. Another version never changes this one."""

    name: ProblemName
    """Unique."""
    number: int
    """From 1, rising."""
    owner: UserName
    created: float
    """Seconds since the epoch."""
    statement: Content | None = None
    samples: tuple[Case, ...] = ()
    """The tests that everybody sees, as far as they are short."""
    groups: tuple[GroupOutline, ...]
    tests: Tests
    """The blob with everything that judges. Submitters never get its digest."""


# -- what there is ---------------------------------------------------------------------------


class ProblemEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A problem as lists need it."""

    name: ProblemName
    owner: UserName
    title: str = ""
    version: int
    """The number of the version that is used; 0: it was deleted."""
    newest: int
    """The number of the newest version. No number is given twice."""
    number: int = 0
    """Of its tests."""
    points: float = 0.0
    opens: float | None = None
    closes: float | None = None
    audience: Audience = Audience()
    attempts: int | None = None
    counts: str = "best"
    blobs: tuple[Digest, ...] = ()
    """The blobs that its versions name. They stay as long as it does."""
    size: int = 0
    """Bytes of the documents of its versions."""


class ProblemQuery(msgspec.Struct, frozen=True, kw_only=True):
    """The conditions of a list of problems."""

    user: UserName | None = None
    """Only those that this user may see. None: all."""
    names: tuple[ProblemName, ...] = ()
    """Only these, in this order and on one page."""
    text: str = ""
    """A part of the name or title, in any case."""
    limit: int = 50
    cursor: str = ""
    """The name after which the page begins."""


class ProblemPage(msgspec.Struct, frozen=True, kw_only=True):
    """One page of a list of problems, by name. Audiences and blobs are left out: they may be long."""

    items: tuple[ProblemEntry, ...] = ()
    next: str | None = None
    """The cursor of the next page, None on the last."""


def entry_of(version: Version, former: ProblemEntry | None, size: int = 0) -> ProblemEntry:
    """Return the entry that points to this version. ``former`` is the one that it replaces, and ``size`` the
    bytes of a version that is new.
    """
    tests = version.tests
    found = (
        version.statement,
        tests.pack,
        *(c for t in version.samples for c in (t.stdin, t.expected)),
    )
    blobs = {content.digest for content in found if content and content.inline is None}
    return ProblemEntry(
        name=version.name,
        owner=version.owner,
        title=version.title,
        version=version.number,
        newest=max(version.number, former.newest if former else 0),
        number=tests.number,
        points=tests.points,
        opens=version.opens,
        closes=version.closes,
        audience=version.audience,
        attempts=version.attempts,
        counts=version.counts,
        blobs=tuple(sorted(blobs | set(former.blobs if former else ()))),
        size=size + (former.size if former else 0),
    )


def is_visible(
    entry: ProblemEntry, user: UserName | None, courses: Collection[Course], now: float
) -> bool:
    """Return whether a user who is in these courses may see a problem now. None sees all.

    A course shows its problems if one of its teachers made them.
    """
    if not entry.version:
        return False
    if user is None or user == entry.owner or shares(courses, user, entry.name, entry.owner):
        return True
    to = entry.audience
    invited = (
        to.everybody
        or user in to.users
        or any(
            course.name in to.courses or entry.name in course.problems
            for course in courses
            if course.is_taught_by(entry.owner)
        )
    )
    return invited and (entry.opens is None or entry.opens <= now)


def judged_by(spec: Spec, version: Version) -> Spec:
    """Return the description of a submission as this version of a problem runs and judges it."""
    language = spec.language or ""
    usual = PRESETS[language].run if language in PRESETS else spec.execute.command
    step = replace(
        spec.execute,
        command=version.commands.get(language, usual),
        limits=version.language_limits.get(language, version.limits),
    )
    wished = spec.requires.language_version
    return replace(
        spec,
        execute=step,
        requires=replace(version.requires, language_version=wished) if wished else version.requires,
        redundancy=version.redundancy,
        stop_at_failure=version.stop_at_failure,
        tests=version.tests,
    )


class Score(msgspec.Struct, frozen=True, kw_only=True):
    """What counts of one user's submissions to one problem."""

    user: UserName
    problem: ProblemName
    score: float | None = None
    """None where nothing has a verdict yet."""
    task: TaskId
    """The submission that counts."""
    version: int
    """The version that judged it."""
    attempts: int = 1
    """The number of submissions, however often each was judged."""
    versions: Mapping[int, float] = {}
    """The score by each version alone, where it was asked for."""


class Scores(msgspec.Struct, frozen=True, kw_only=True):
    """By user, then in the order in which the problems were asked for."""

    items: tuple[Score, ...] = ()


FAILED = frozenset({"failed", "cancelled"})
"""Statuses of submissions that do not count as attempts: they were not judged."""


def scores_of(
    attempts: Iterable[Attempt], entry: ProblemEntry, *, versions: bool = False
) -> list[Score]:
    """Return the scores in one problem, by user. A submission that the version that is used has not judged
    counts as the version before it did, else the next.
    """
    ordered = sorted(attempts)
    by_version = _by_version(ordered, entry) if versions else {}
    found = []
    for user, chosen in _chosen(ordered, entry.version).items():
        judged = [run for run in chosen if run.status not in FAILED]
        best = _counting(judged[: entry.attempts] or chosen, entry)
        found.append(
            Score(
                user=user,
                problem=best.problem,
                score=best.points,
                task=best.task,
                version=best.version,
                attempts=len(judged),
                versions=by_version.get(user, {}),
            )
        )
    return found


def _chosen(ordered: Iterable[Attempt], used: int) -> dict[UserName, list[Attempt]]:
    """Return each user's submissions, oldest first: of those tasks that judged one, the one that tells."""
    rooted: dict[TaskId, TaskId] = {}
    found: defaultdict[UserName, dict[TaskId, Attempt]] = defaultdict(dict)
    for run in ordered:
        root, runs = _root(run, rooted), found[run.user]
        former = runs.get(root)
        if former is None or _rank(former, used) < _rank(run, used):
            runs[root] = run
    return {user: list(runs.values()) for user, runs in found.items()}


def _root(run: Attempt, rooted: dict[TaskId, TaskId]) -> TaskId:
    """Return the first task of the submission that this one judges. Those before it are in ``rooted``."""
    if run.retry_of is None:
        return run.task
    root = rooted[run.task] = rooted.get(run.retry_of, run.retry_of)
    return root


def _rank(run: Attempt, used: int) -> tuple[bool, bool, bool, int, TaskId]:
    before = run.version <= used
    nearest = run.version if before else -run.version
    return run.points is not None, run.status not in FAILED, before, nearest, run.task


_points = attrgetter("points")


def _counting(chosen: Sequence[Attempt], entry: ProblemEntry) -> Attempt:
    judged = [run for run in chosen if run.points is not None]
    if entry.counts == "last" or not judged:
        return (judged or chosen)[-1]
    return judged[0] if len(judged) == 1 else max(judged, key=_points)


def _by_version(
    ordered: Iterable[Attempt], entry: ProblemEntry
) -> dict[UserName, dict[int, float]]:
    judged: defaultdict[int, list[Attempt]] = defaultdict(list)
    for run in ordered:
        if run.points is not None:
            judged[run.version].append(run)
    found: defaultdict[UserName, dict[int, float]] = defaultdict(dict)
    for version, runs in sorted(judged.items()):
        for user, chosen in _chosen(runs, version).items():
            found[user][version] = _counting(chosen[: entry.attempts], entry).points or 0.0
    return found


def to_judge(attempts: Iterable[Attempt], version: int) -> list[TaskId]:
    """Return the submissions that this version has not judged and is not about to: the first task of each
    that is there, in order.
    """
    rooted: dict[TaskId, TaskId] = {}
    first: dict[TaskId, TaskId] = {}
    done = set()
    for run in sorted(attempts):
        root = _root(run, rooted)
        first.setdefault(root, run.task)
        if run.version == version and run.status not in FAILED:
            done.add(root)
    return [task for root, task in first.items() if root not in done]


class Rejudged(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the submissions that are judged anew."""

    batch: BatchId | None = None
    """The batch of the new tasks; None where there are none."""
    next: TaskId | None = None
    """The submission after which the next call begins; None: this was all."""
