"""The judicator's RPC handler for problems and rejudging.

A problem is stored as key-value pairs: one immutable document per version, and an entry that points to the
active version and is updated by compare-and-swap.
"""

from __future__ import annotations

import functools
import itertools
import math
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from accord.apps.problems.catalog.model import (
    MIN_CONFIDENTIAL_ISOLATION,
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    ProblemVersion,
    RejudgeProgress,
    access_end,
    apply_problem,
    build_entry,
    is_visible,
    summarize_entry,
    teaches,
)
from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.courses.model import Course
from accord.apps.problems.interface import ProblemCalls
from accord.apps.problems.scoring.deadlines import (
    DAY_SECONDS,
    Adjustments,
    Deadline,
    Schedule,
    ScheduleChange,
    changed_fields,
    check_schedule,
    compute_deadline,
    schedule_of,
)
from accord.apps.problems.scoring.model import select_for_rejudge
from accord.apps.problems.scoring.scoreboard import Verdicts
from accord.core.grading.cases import spec_index_of
from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import result_of
from accord.core.model import ids
from accord.core.model.errors import Invalid, NameTaken, NotFound
from accord.core.model.ids import BatchId, Digest, TaskId, UserName
from accord.core.model.result import CaseResult, Verdict
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import ISOLATION_LEVELS, MAX_CASES
from accord.core.model.task import Task
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.batches import BatchHandler
from accord.judicator.handlers.tasks import MAX_TASKS_PER_CALL, copy_for_retry
from accord.judicator.state.versioned import scan_all, update_value
from accord.ports.store import KeyValueStore, ScoresQuery, Store

ENTRY_PREFIX, VERSION_PREFIX = "problem/", "problem-version/"
"""Where the store keeps them."""
RESERVATION_PREFIX = "problem-reservation/"
ADJUSTMENTS_PREFIX = "problem-adjustments/"
PAGE_SIZE = 1000
MAX_VERSION_BYTES = 512 << 10
SMALL_ENTRY_BYTES, MAX_EXCESS_BYTES_PER_OWNER = 1 << 10, 2 << 20
"""Every user's listing reads all entries, so their bytes beyond a small one's are limited."""

_read_version, _entry_reader = Decoder(ProblemVersion), Decoder(ProblemEntry)
_adjustments_reader = Decoder(Adjustments)
replace = msgspec.structs.replace


@functools.lru_cache(50_000)
def _read_searchable_entry(stored: bytes) -> tuple[str, ProblemEntry]:
    """Return an entry's search text and the entry. Cached, since every listing reads all entries."""
    entry = _entry_reader(stored)
    return f"{entry.name}\n{entry.title}".casefold(), entry


def _read_entry(stored: bytes) -> ProblemEntry:
    return _read_searchable_entry(stored)[1]


@functools.lru_cache(100)
def decode_adjustments(stored: bytes | None) -> Adjustments:
    """Decode a problem's adjustments. Cached, since every submission and scoreboard reads them."""
    return _adjustments_reader(stored) if stored else Adjustments()


class ProblemHandler(ProblemCalls):
    """Implements ``ProblemCalls`` on the key-value store."""

    def __init__(
        self, context: JudicatorContext, batches: BatchHandler, courses: CourseHandler
    ) -> None:
        self._batches = batches
        self._courses = courses
        self._store = context.store
        self._blobs = context.blobs
        self._storage = context.storage
        self._min_isolation = context.settings.min_isolation

    def put_problem(self, new: ProblemVersion) -> ProblemVersion:
        ids.validate_name(new.name)
        users = self._courses.resolve_names(new.owner, new.audience.users, "audience")
        new = replace(new, audience=replace(new.audience, users=tuple(users.values())))
        if new.exam and not new.requires.isolation:
            new = replace(new, requires=replace(new.requires, isolation=self._exam_isolation()))
        size = len(encode(new))
        self._validate(new, size)
        self._courses.check_audience(new.owner, new.audience.courses)
        self._check_entry_size(build_entry(new, find_entry(self._store, new.name)))
        self._storage.charge(new.owner, size)

        def add_version(stored: bytes | None) -> tuple[bytes, tuple[ProblemVersion, Schedule]]:
            previous = _read_entry(stored) if stored else None
            # A deleted problem keeps its name: submissions and courses still reference it.
            if previous and previous.owner != new.owner:
                raise NameTaken(
                    f"The problem name {new.name} belongs to another user. Choose another name.",
                    name=new.name,
                )
            version = self._store_version(new, previous.latest_version + 1 if previous else 1)
            entry = build_entry(version, previous, size)
            return encode(entry), (version, schedule_of(entry))

        version, schedule = update_value(
            self._store, ENTRY_PREFIX + new.name, add_version, subject="problem"
        )
        self._courses.add_problem(new.name, new.owner, new.audience.courses)
        return replace(version, **msgspec.structs.asdict(schedule))

    def _check_entry_size(self, entry: ProblemEntry) -> None:
        """Raise Invalid if the owner's entries would be too large together."""
        if (excess := len(encode(entry)) - SMALL_ENTRY_BYTES) <= 0:
            return
        excess += sum(
            len(record.value) - SMALL_ENTRY_BYTES
            for record in scan_all(self._store, ENTRY_PREFIX)
            if len(record.value) > SMALL_ENTRY_BYTES
            and (other := _read_entry(record.value)).owner == entry.owner
            and other.name != entry.name
        )
        if excess > MAX_EXCESS_BYTES_PER_OWNER:
            raise Invalid(
                "Your problems name too many users and files together. Show them to courses instead of "
                "single users, or delete problems that have many versions."
            )

    def _exam_isolation(self) -> str:
        """Return an exam's default isolation level. Raises Invalid if there are only weaker executors.

        The teacher must learn that now, and not from pending submissions during the exam.
        """
        rank = ISOLATION_LEVELS.index
        levels = [e.info.isolation.level for e in self._store.executors() if not e.info.public]
        best = max(levels, key=rank, default=MIN_CONFIDENTIAL_ISOLATION)
        if rank(best) < rank(MIN_CONFIDENTIAL_ISOLATION):
            raise Invalid(
                "No executor uses cgroups, so a submission could leave hidden test cases in the page "
                "cache for a later run to print. Ask the administrator to enable cgroups (accord doctor "
                f'says how). To accept the risk, add "requires": {{"isolation": "{best}"}}.',
                field="exam",
            )
        return max(MIN_CONFIDENTIAL_ISOLATION, self._min_isolation, key=rank)

    def _validate(self, new: ProblemVersion, size: int) -> None:
        """Validate names and size, and renew the blobs' grace period. Raises NotFound or Invalid."""
        check_schedule(schedule_of(new))
        for name in (*new.audience.users, *new.audience.courses):
            ids.validate_name(name, "audience")
        for digest in build_entry(new, None).blobs:
            if self._blobs.size_for(digest, new.owner) is None:
                raise NotFound(f"There is no blob {digest}. Upload it first.", digest=digest)
        if size > MAX_VERSION_BYTES:
            raise Invalid(
                "The problem's document is too large. Shorten its settings, or upload long strings as blobs."
            )

    def _store_version(self, new: ProblemVersion, number: int) -> ProblemVersion:
        """Store the version under the first free number from ``number``. A crash may have left orphans."""
        for candidate in itertools.count(number):
            tests = replace(
                new.case_pack, problem=new.name, version=candidate, owner=new.owner, show=new.show
            )
            version = replace(new, number=candidate, created=self._store.now(), case_pack=tests)
            document = encode(version)
            if self._store.put_if_absent(version_key(new.name, candidate), document) == document:
                return version
        raise AssertionError  # count has no end

    def get_problem(self, name: str, version: int, user: str) -> ProblemVersion:
        entry, viewer = self._get_entry(name), UserName(user)
        courses = self._courses.list_courses(user).items
        if not is_visible(entry, viewer, courses, self._store.now(), self._courses.may_list):
            raise problem_not_found(name)
        if version not in (0, entry.version) and not teaches(entry, viewer, courses):
            raise NotFound(f"Only its teachers can see other versions of {name}.", name=name)
        return self._with_schedule(self._personalize(entry, viewer, courses), version)

    def get_any_problem(self, name: str, version: int) -> ProblemVersion:
        entry = _require_entry(name, self._store.get_value(ENTRY_PREFIX + name))
        return self._with_schedule(entry, version)

    def _with_schedule(self, entry: ProblemEntry, version: int) -> ProblemVersion:
        """Return a version (0: the active one) with the schedule of ``entry``."""
        stored = self._get_version(entry.name, version or entry.version)
        return replace(stored, **msgspec.structs.asdict(schedule_of(entry)))

    def _personalize(
        self, entry: ProblemEntry, user: UserName, courses: Sequence[Course]
    ) -> ProblemEntry:
        """Return the entry with a student's own deadline."""
        if teaches(entry, user, courses):
            return entry
        due, cutoff = find_deadline(self._store, self._courses, entry, user, courses)
        if math.isinf(due):
            return entry
        return replace(entry, closes=due, late_days=round((cutoff - due) / DAY_SECONDS, 6))

    def change_schedule(self, name: str, change: ScheduleChange) -> ProblemEntry:

        def apply(stored: bytes | None) -> tuple[bytes, ProblemEntry]:
            updated = replace(_require_entry(name, stored), **changed_fields(change))
            check_schedule(schedule_of(updated))
            return encode(updated), updated

        return update_value(self._store, ENTRY_PREFIX + name, apply, subject="problem")

    def _get_entry(self, name: str) -> ProblemEntry:
        entry = find_entry(self._store, name)
        if entry is None:
            raise problem_not_found(name)
        return entry

    def _get_version(self, name: str, number: int) -> ProblemVersion:
        stored = self._store.get_value(version_key(name, number))
        if stored is None:
            raise NotFound(f"The problem {name} has no version {number}.", name=name)
        return _read_version(stored)

    def list_problems(self, query: ProblemQuery, user: str) -> ProblemPage:
        viewer, courses = UserName(user), self._courses.list_courses(user).items
        now, may_list = self._store.now(), self._courses.may_list
        visible = (
            self._personalize(entry, viewer, courses)
            for entry in self._search(query)
            if is_visible(entry, viewer, courses, now, may_list)
        )
        return _first_page(visible, query.limit)

    def list_all_problems(self, query: ProblemQuery) -> ProblemPage:
        return _first_page(self._search(query), query.limit)

    def _search(self, query: ProblemQuery) -> Iterator[ProblemEntry]:
        """Return the entries that match, without those of deleted problems."""
        wanted = query.search.casefold()
        return (
            entry for text, entry in self._candidates(query) if entry.version and wanted in text
        )

    def _candidates(self, query: ProblemQuery) -> Iterator[tuple[str, ProblemEntry]]:
        """Return the entries to filter, each with its search text."""
        if query.names:
            documents = (self._store.get_value(ENTRY_PREFIX + name) for name in query.names)
            return (_read_searchable_entry(stored) for stored in documents if stored)
        return _scan_entries(self._store, query.cursor)

    def activate_version(self, name: str, version: int) -> ProblemEntry:

        def switch(stored: bytes | None) -> tuple[bytes, ProblemEntry]:
            entry = _require_entry(name, stored)
            updated = build_entry(self._get_version(name, version), entry)
            return encode(updated), updated

        return update_value(self._store, ENTRY_PREFIX + name, switch, subject="problem")

    def delete_problem(self, name: str) -> None:
        """Delete all versions, but leave a tombstone entry so that version numbers are never reused."""

        def clear(stored: bytes | None) -> tuple[bytes, None]:
            entry = _require_entry(name, stored)
            tombstone = ProblemEntry(
                name=entry.name, owner=entry.owner, version=0, latest_version=entry.latest_version
            )
            return encode(tombstone), None

        update_value(self._store, ENTRY_PREFIX + name, clear, subject="problem")
        update_value(
            self._store, ADJUSTMENTS_PREFIX + name, lambda _: (None, None), subject="problem"
        )
        for prefix in (VERSION_PREFIX, RESERVATION_PREFIX):
            for record in scan_all(self._store, f"{prefix}{name}/"):
                self._store.compare_and_swap(record.name, None, record.value)

    # -- submissions ---------------------------------------------------------------------

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        if len(tasks) > MAX_TASKS_PER_CALL:
            raise Invalid(
                f"At most {MAX_TASKS_PER_CALL} submissions are read at once.", field="tasks"
            )
        tasks_by_id = self._store.get(list(tasks))
        results = {task_id: result_of(task) for task_id, task in tasks_by_id.items()}
        return Verdicts(
            items={
                task_id: _verdicts_by_index(result.cases)
                for task_id, result in results.items()
                if result and not result.spilled_cases
            }
        )

    def rejudge(self, name: str, user: str, batch: str, after: str) -> RejudgeProgress:
        """Rejudge one page. A submission whose files have expired is skipped and keeps its score."""
        version = self._get_version(name, self._get_entry(name).version)
        query = ScoresQuery(problems=(version.name,), user=UserName(user) if user else None)
        remaining = [
            t for t in select_for_rejudge(self._store.attempts(query), version.number) if t > after
        ]
        if not remaining and not batch:
            return RejudgeProgress()
        batch_id = BatchId(batch) if batch else self._create_rejudge_batch(version)
        page, has_more = remaining[:PAGE_SIZE], len(remaining) > PAGE_SIZE
        for start in range(0, len(page), MAX_TASKS_PER_CALL):
            tasks = self._store.get(page[start : start + MAX_TASKS_PER_CALL]).values()
            new_tasks = [
                replace(copy_for_retry(task, task.id), spec=apply_problem(task.spec, version))
                for task in tasks
                if self._has_files(task)
            ]
            self._batches.extend_batch(batch_id, -1, new_tasks, False)
        if not has_more:
            self._batches.extend_batch(batch_id, -1, [], True)
        return RejudgeProgress(batch=batch_id, next=page[-1] if has_more else None)

    def _has_files(self, task: Task) -> bool:
        contents = replace(task.spec, case_pack=None, environment=None).contents
        blobs = (content.digest for content in contents if content.inline is None)
        return all(self._blobs.size_for(digest, task.user) is not None for digest in blobs)

    def _create_rejudge_batch(self, version: ProblemVersion) -> BatchId:
        name = f"{version.name}, version {version.number}"
        new = NewBatch(user=version.owner, source=BatchSource.STREAM, name=name)
        return self._batches.create_batch(new).id


def _first_page(entries: Iterator[ProblemEntry], limit: int) -> ProblemPage:
    if not 1 <= limit <= PAGE_SIZE:
        raise Invalid(f"limit must lie between 1 and {PAGE_SIZE}.", field="limit")
    items = tuple(map(summarize_entry, itertools.islice(entries, limit)))
    return ProblemPage(items=items, next=items[-1].name if next(entries, None) else None)


def _verdicts_by_index(cases: Sequence[CaseResult]) -> tuple[Verdict | None, ...]:
    """Return the verdicts up to the last test case that ran, with None for those that were skipped."""
    verdicts = {spec_index_of(cases, n): case.verdict for n, case in enumerate(cases)}
    return tuple(map(verdicts.get, range(min(MAX_CASES, max(verdicts, default=-1) + 1))))


def find_entry(store: KeyValueStore, name: str) -> ProblemEntry | None:
    """Return a problem's entry, which remains after deletion, or None if there never was one."""
    stored = store.get_value(ENTRY_PREFIX + name)
    return None if stored is None else _read_entry(stored)


def find_adjustments(store: KeyValueStore, name: str) -> Adjustments:
    """Return the extensions and manual points in a problem."""
    return decode_adjustments(store.get_value(ADJUSTMENTS_PREFIX + name))


def find_deadline(
    store: Store,
    handler: CourseHandler,
    entry: ProblemEntry,
    user: UserName,
    courses: Sequence[Course],
) -> Deadline:
    """Return the deadline of a student who belongs to ``courses``. Without access it is in the past."""
    end = access_end(entry, user, courses, store.now(), handler.may_list)
    if end is None:
        return Deadline(0.0, 0.0)
    has_deadline = entry.closes is not None or math.isfinite(end)
    extension = find_adjustments(store, entry.name).extension_of(user) if has_deadline else None
    return compute_deadline(schedule_of(entry), extension, end)


def version_key(name: str, number: int) -> str:
    """Return the store key of a problem version."""
    return f"{VERSION_PREFIX}{name}/{number}"


def _require_entry(name: str, stored: bytes | None) -> ProblemEntry:
    """Decode an entry. Raises NotFound if there is none, or if its problem was deleted."""
    if stored is None or not (entry := _read_entry(stored)).version:
        raise problem_not_found(name)
    return entry


def problem_not_found(name: str) -> NotFound:
    return NotFound(f"There is no problem {name}, or you may not see it.", name=name)


def _scan_entries(store: KeyValueStore, after: str = "") -> Iterator[tuple[str, ProblemEntry]]:
    """Yield the entries whose names sort after ``after``, each with its search text."""
    return (
        _read_searchable_entry(record.value)
        for record in scan_all(store, ENTRY_PREFIX, ENTRY_PREFIX + after)
    )


def problem_bytes(store: KeyValueStore) -> Counter[UserName]:
    """Return the total size of problem documents in bytes, by owner."""
    usage: Counter[UserName] = Counter()
    for record in scan_all(store, ENTRY_PREFIX):
        entry = _read_entry(record.value)
        usage[entry.owner] += len(record.value) + entry.size
    for record in scan_all(store, ADJUSTMENTS_PREFIX):
        if adjusted := find_entry(store, record.name.removeprefix(ADJUSTMENTS_PREFIX)):
            usage[adjusted.owner] += len(record.value)
    return usage


def problem_blobs(store: KeyValueStore) -> Iterator[Digest]:
    """Yield the blobs that problems reference, which the sweep must not delete."""
    for _, entry in _scan_entries(store):
        yield from entry.blobs
