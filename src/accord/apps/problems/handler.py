"""Problems as teachers and submitters see them: put, read, list, point to a version, delete, scores.

A problem is a few kept values of the store: an entry that points to the version that is used, and a document
for each version. The entry is changed by compare-and-set, and a version never.
"""

from __future__ import annotations

import functools
import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from operator import attrgetter

import msgspec

from accord.apps.problems.course_handler import CourseBook
from accord.apps.problems.course_model import Course
from accord.apps.problems.interface import ProblemCalls
from accord.apps.problems.model import (
    Audience,
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    Rejudged,
    Score,
    Scores,
    Version,
    entry_of,
    is_visible,
    judged_by,
    scores_of,
    to_judge,
)
from accord.apps.problems.scoreboard import Verdicts
from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import result_of
from accord.core.model import ids
from accord.core.model.errors import Invalid, NameTaken, NotFound
from accord.core.model.ids import BatchId, Digest, TaskId, UserName
from accord.core.model.serialization import Reader, encode
from accord.core.model.task import Task
from accord.judicator.context import Shared
from accord.judicator.handlers.batches import BatchService
from accord.judicator.handlers.tasks import MOST_TASKS, retried
from accord.judicator.state.versioned import update_value
from accord.ports.store import KeptValue, KeyValueStore, ScoresQuery

ENTRIES, VERSIONS = "problem/", "problem-version/"
"""Where the store keeps them."""
PORTION = 1000
"""Entries that are read at once."""
LARGEST = 512 << 10
"""Bytes of the document of a version."""

_read_version, _reader = Reader(Version), Reader(ProblemEntry)
replace = msgspec.structs.replace


@functools.lru_cache(50_000)
def _read_listed(stored: bytes) -> tuple[str, ProblemEntry]:
    """Return the words of an entry, and the entry. Lists read all again and again, and few have changed."""
    entry = _reader(stored)
    return f"{entry.name}\n{entry.title}".casefold(), entry


def _read_entry(stored: bytes) -> ProblemEntry:
    return _read_listed(stored)[1]


class Problems(ProblemCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared, batches: BatchService, courses: CourseBook) -> None:
        self._batches = batches
        self._courses = courses
        self._store = shared.store
        self._blobs = shared.blobs
        self._storage = shared.storage
        self._scores: dict[ScoresQuery, tuple[object, list[Score]]] = {}
        """The scores in single problems, each with what they follow from."""

    def put_problem(self, new: Version) -> Version:
        """See the port."""
        ids.name(new.name)
        size = len(encode(new))
        self._check(new, size)
        self._courses.check_shown(new.owner, new.audience.courses)
        self._storage.take(new.owner, size)

        def add_version(stored: bytes | None) -> tuple[bytes, Version]:
            former = _read_entry(stored) if stored else None
            # also if it was deleted: submissions and courses still name it
            if former and former.owner != new.owner:
                raise NameTaken(
                    f"There is or was a problem {new.name} of somebody else. Take another name.",
                    name=new.name,
                )
            version = self._kept(new, former.newest + 1 if former else 1)
            return encode(entry_of(version, former, size)), version

        version = update_value(self._store, ENTRIES + new.name, add_version, subject="problem")
        self._courses.include(new.name, new.owner, new.audience.courses)
        return version

    def _check(self, new: Version, size: int) -> None:
        """Check its names and size, and renew the grace of its blobs. Raises NotFound, Invalid."""
        for name in (*new.audience.users, *new.audience.courses):
            ids.name(name, "audience")
        for digest in entry_of(new, None).blobs:
            if self._blobs.size_for(digest, new.owner) is None:
                raise NotFound(f"There is no blob {digest}. Upload it first.", digest=digest)
        if size > LARGEST:
            raise Invalid(
                "The problem's document is too large. Shorten its rules, or send long texts as blobs."
            )

    def _kept(self, new: Version, number: int) -> Version:
        """Keep it under the first number from there on that is free: a crash may have left one behind."""
        for free in itertools.count(number):
            tests = replace(
                new.tests, problem=new.name, version=free, owner=new.owner, show=new.show
            )
            version = replace(new, number=free, created=self._store.now(), tests=tests)
            document = encode(version)
            if self._store.keep(version_key(new.name, free), document) == document:
                return version
        raise AssertionError  # count has no end

    def problem(self, name: str, version: int, user: str) -> Version:
        """See the port."""
        entry = self._entry(name)
        if not is_visible(entry, *self._seer(user), self._store.now()):
            raise _unknown(name)
        return self._version(name, version or entry.version)

    def _seer(self, user: str) -> tuple[UserName | None, tuple[Course, ...]]:
        """Return who looks, and the courses that they are in or teach."""
        return (UserName(user), self._courses.courses(user).items) if user else (None, ())

    def _entry(self, name: str) -> ProblemEntry:
        stored = self._store.kept(ENTRIES + name)
        if stored is None:
            raise _unknown(name)
        return _read_entry(stored)

    def _version(self, name: str, number: int) -> Version:
        stored = self._store.kept(version_key(name, number))
        if stored is None:
            raise NotFound(f"The problem {name} has no version {number}.", name=name)
        return _read_version(stored)

    def problems(self, query: ProblemQuery) -> ProblemPage:
        """See the port."""
        if not 1 <= query.limit <= PORTION:
            raise Invalid(f"limit must lie between 1 and {PORTION}.", field="limit")
        user, courses = self._seer(query.user or "")
        now, text = self._store.now(), query.text.casefold()
        matching = (
            entry
            for words, entry in self._asked(query)
            if text in words and is_visible(entry, user, courses, now)
        )
        found = tuple(itertools.islice(matching, query.limit + 1))
        items = tuple(replace(one, audience=Audience(), blobs=()) for one in found[: query.limit])
        return ProblemPage(items=items, next=items[-1].name if len(found) > len(items) else None)

    def _asked(self, query: ProblemQuery) -> Iterator[tuple[str, ProblemEntry]]:
        """Yield the problems among which is searched, each with its words."""
        if query.names:
            found = (self._store.kept(ENTRIES + name) for name in query.names)
            return (_read_listed(stored) for stored in found if stored)
        return _listed(self._store, query.cursor)

    def use_problem(self, name: str, version: int) -> ProblemEntry:
        """See the port."""

        def switch(stored: bytes | None) -> tuple[bytes, ProblemEntry]:
            entry = _require_entry(name, stored)
            changed = entry_of(self._version(name, version), entry)
            return encode(changed), changed

        return update_value(self._store, ENTRIES + name, switch, subject="problem")

    def delete_problem(self, name: str) -> None:
        """See the port. What stays of it is the entry, so that no number is given twice."""

        def clear(stored: bytes | None) -> tuple[bytes, None]:
            entry = _require_entry(name, stored)
            left = ProblemEntry(name=entry.name, owner=entry.owner, version=0, newest=entry.newest)
            return encode(left), None

        update_value(self._store, ENTRIES + name, clear, subject="problem")
        for kept in _below(self._store, f"{VERSIONS}{name}/"):
            self._store.exchange(kept.name, None, kept.value)

    # -- scores --------------------------------------------------------------------------

    def scores(self, query: ScoresQuery) -> Scores:
        """See the port."""
        marks = self._store.attempt_marks(query.problems)
        found = [
            score
            for name in query.problems
            if name in marks
            for score in self._scores_in(replace(query, problems=(name,)), marks[name])
        ]
        return Scores(items=tuple(sorted(found, key=_by_user)))

    def _scores_in(self, query: ScoresQuery, mark: object) -> list[Score]:
        """Return the scores in one problem; they are worked out again only when something has changed."""
        stored = self._store.kept(ENTRIES + query.problems[0])
        if stored is None:
            return []
        known = self._scores.get(query)
        if known is None or known[0] != (mark, stored):
            if len(self._scores) >= PORTION:
                self._scores.clear()
            attempts = self._store.attempts(query)
            scores = scores_of(attempts, _read_entry(stored), versions=query.versions)
            known = self._scores[query] = (mark, stored), scores
        return known[1]

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        """See the port."""
        if len(tasks) > MOST_TASKS:
            raise Invalid(f"At most {MOST_TASKS} submissions are read at once.", field="tasks")
        found = self._store.get(list(tasks))
        results = {id_: result_of(task) for id_, task in found.items()}
        return Verdicts(
            items={
                id_: tuple(one.verdict for one in result.cases)
                for id_, result in results.items()
                if result and not result.many
            }
        )

    def rejudge(self, name: str, user: str, batch: str, after: str) -> Rejudged:
        """See the port. What a submission needs may have been deleted by its age: then its score stays."""
        version = self._version(name, self._entry(name).version)
        wanted = ScoresQuery(problems=(version.name,), user=UserName(user) if user else None)
        waiting = [t for t in to_judge(self._store.attempts(wanted), version.number) if t > after]
        if not waiting and not batch:
            return Rejudged()
        id_ = BatchId(batch) if batch else self._new_batch(version)
        now, more = waiting[:PORTION], len(waiting) > PORTION
        for begin in range(0, len(now), MOST_TASKS):
            found = self._store.get(now[begin : begin + MOST_TASKS]).values()
            again = [
                replace(retried(task, task.id), spec=judged_by(task.spec, version))
                for task in found
                if self._has_files(task)
            ]
            self._batches.extend_batch(id_, -1, again, False)
        if not more:
            self._batches.extend_batch(id_, -1, [], True)
        return Rejudged(batch=id_, next=now[-1] if more else None)

    def _has_files(self, task: Task) -> bool:
        found = replace(task.spec, tests=None).contents
        blobs = (content.digest for content in found if content.inline is None)
        return all(self._blobs.size_for(digest, task.user) is not None for digest in blobs)

    def _new_batch(self, version: Version) -> BatchId:
        name = f"{version.name}, version {version.number}"
        new = NewBatch(user=version.owner, source=BatchSource.STREAM, name=name)
        return self._batches.create_batch(new).id


_by_user = attrgetter("user")


def version_key(name: str, number: int) -> str:
    """Return the name under which a version is kept."""
    return f"{VERSIONS}{name}/{number}"


def _require_entry(name: str, stored: bytes | None) -> ProblemEntry:
    """Decode an entry. Raises NotFound if there is none, or if its problem was deleted."""
    if stored is None or not (entry := _read_entry(stored)).version:
        raise _unknown(name)
    return entry


def _unknown(name: str) -> NotFound:
    return NotFound(f"There is no problem {name}, or you may not see it.", name=name)


def _below(store: KeyValueStore, prefix: str, after: str = "") -> Iterator[KeptValue]:
    while found := store.kept_below(prefix, after, PORTION):
        yield from found
        after = found[-1].name


def _listed(store: KeyValueStore, after: str = "") -> Iterator[tuple[str, ProblemEntry]]:
    """Yield all problems by name, those after ``after``, each with its words."""
    return (_read_listed(kept.value) for kept in _below(store, ENTRIES, ENTRIES + after))


def problem_bytes(store: KeyValueStore) -> Counter[UserName]:
    """Return the bytes of the documents of problems, by owner."""
    found: Counter[UserName] = Counter()
    for kept in _below(store, ENTRIES):
        entry = _read_entry(kept.value)
        found[entry.owner] += len(kept.value) + entry.size
    return found


def problem_blobs(store: KeyValueStore) -> Iterator[Digest]:
    """Yield the blobs that versions of problems name, which must not be swept."""
    for _, entry in _listed(store):
        yield from entry.blobs
