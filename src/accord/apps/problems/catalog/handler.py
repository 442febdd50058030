"""The judicator's RPC handler for problems.

A problem is stored as key-value pairs: one immutable document per version, and an entry that points to the
active version and is updated by compare-and-swap.
"""

from __future__ import annotations

import functools
import itertools
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from accord.apps.problems.catalog.toolchains import (
    find_replaced_pins,
    list_choices,
    make_pinning_task,
    merge_toolchains,
)
from accord.apps.problems.courses.handler import CourseHandler
from accord.apps.problems.interface import ProblemCalls
from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.problem import (
    MIN_CONFIDENTIAL_ISOLATION,
    LanguageChoices,
    ProblemEntry,
    ProblemPage,
    ProblemQuery,
    ProblemVersion,
    build_entry,
    is_shared_with,
    judges_alike,
    scoped_name,
    short_name,
    summarize_entry,
)
from accord.core.grading.case_pack import PackReader, TestSet
from accord.core.model import ids
from accord.core.model.errors import Corrupt, Invalid, NameTaken, NotFound
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.languages import DEFAULT_SELECTOR
from accord.core.model.result import Content
from accord.core.model.serialization import Decoder, encode
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import own_executors, select_pool_executors
from accord.core.scheduling.pools import SHARED
from accord.judicator.context import JudicatorContext
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.store import KeyValue, KeyValueStore, ReferenceReaders, ValueReferences

ENTRY_PREFIX = "problem/"
VERSION_PREFIX = "problem-version/"
"""The key prefixes under which the store keeps problems' entries and versions."""
RESERVATION_PREFIX = "problem-reservation/"
PAGE_SIZE = 1000
MAX_VERSION_BYTES = 512 << 10
SMALL_ENTRY_BYTES = 1 << 10
MAX_EXCESS_BYTES_PER_OWNER = 2 << 20
"""Limits the bytes by which one owner's problem entries may exceed ``SMALL_ENTRY_BYTES`` in total,
because every user's listing reads all entries.
"""
_MAX_COMPARED_VERSIONS = 10

_read_version = Decoder(ProblemVersion)
_entry_reader = Decoder(ProblemEntry)
replace = msgspec.structs.replace


@functools.lru_cache(50_000)
def _read_searchable_entry(stored: bytes) -> tuple[str, ProblemEntry]:
    """Return an entry's search text and the entry. Cached, since every listing reads all entries."""
    entry = _entry_reader(stored)
    return f"{entry.name}\n{entry.title}".casefold(), entry


def _read_entry(stored: bytes) -> ProblemEntry:
    return _read_searchable_entry(stored)[1]


class ProblemHandler(ProblemCalls):
    """Handles the remote calls for problems and their versions, which are in the key-value store."""

    def __init__(self, context: JudicatorContext, courses: CourseHandler) -> None:
        self._courses = courses
        self._store = context.store
        self._pools = context.pools
        self._blobs = context.blobs
        self._storage = context.storage
        self._toolchains = context.toolchains
        self._min_isolation = context.settings.min_isolation

    def put_problem(self, new: ProblemVersion) -> ProblemVersion:
        assignment_name = ids.validate_name(short_name(new.name, new.owner))
        courses = new.audience.courses
        new = replace(new, name=self._choose_name(new.name, new.owner))
        assignment = Assignment(name=assignment_name, problem=new.name)
        users = self._courses.resolve_names(new.owner, new.audience.users, "audience")
        new = replace(new, audience=replace(new.audience, users=tuple(users.values()), courses=()))

        if new.exam and not new.requires.isolation:
            isolation = self._exam_isolation(courses)
            new = replace(new, requires=replace(new.requires, isolation=isolation))

        chooser = self._toolchains.create_chooser()
        pins = self._toolchains.read_pins(new.name)
        replaced_pins = find_replaced_pins(new.toolchains, pins, chooser)
        resets = [name for name, value in new.toolchains.items() if value == DEFAULT_SELECTOR]
        entry = find_entry(self._store, new.name)
        active = find_version(self._store, new.name, entry.version) if entry else None
        new = merge_toolchains(new, active, chooser)

        size = len(encode(new))
        self._validate(new, size)
        for course in courses:
            ids.validate_name(course, "audience")
        self._courses.check_assignable(assignment, new.owner, courses)
        self._check_entry_size(build_entry(new, entry))
        self._storage.charge(new.owner, size)
        equivalent = self._find_equivalent(entry, new) if entry and not replaced_pins else None

        def add_version(stored: bytes | None) -> tuple[bytes, ProblemVersion]:
            previous = _read_entry(stored) if stored else None
            # A deleted problem keeps its name: submissions and courses still reference it.
            if previous and previous.owner != new.owner:
                raise NameTaken(
                    f"The problem name {new.name} belongs to another user. Choose another name.",
                    name=new.name,
                )
            if previous and previous.is_autograder != new.case_pack.is_autograder:
                raise Invalid(
                    f"{new.name} cannot change between an autograder and test cases, because its "
                    "submissions could not be rejudged. Choose another name.",
                    field="name",
                )

            version = self._store_version(new, previous.latest_version + 1 if previous else 1)
            updated = build_entry(version, previous, size)
            if equivalent:
                equivalents = {**updated.equivalents, version.number: equivalent}
                updated = replace(updated, equivalents=equivalents)
            if replaced_pins:
                updated = replace(updated, repinned_version=version.number)
            return encode(updated), version

        version = update_value(self._store, ENTRY_PREFIX + new.name, add_version, subject="problem")
        self._toolchains.delete_pins(new.name, replaced_pins)
        # The courses come first, because the executors of their pool decide the toolchain.
        self._courses.assign(assignment, new.owner, courses)
        for name in resets:
            self._toolchains.bind(make_pinning_task(version, name))
        return version

    def _find_equivalent(self, entry: ProblemEntry, new: ProblemVersion) -> int | None:
        """Return the first version that judged as ``new`` does, if the active or a recent one does."""
        numbers = range(max(1, entry.repinned_version), entry.latest_version + 1)
        for number in dict.fromkeys([entry.version, *reversed(numbers[-_MAX_COMPARED_VERSIONS:])]):
            earlier = find_version(self._store, entry.name, number)
            if earlier and self._judges_alike(earlier, new):
                return entry.find_first_equivalent(number)
        return None

    def _judges_alike(self, earlier: ProblemVersion, new: ProblemVersion) -> bool:
        def read_tests(pack: Content) -> TestSet:
            return PackReader(
                lambda start, size: b"".join(self._blobs.read(pack.digest, start, size))
            ).tests

        try:
            return judges_alike(earlier, new, read_tests)
        except (NotFound, Corrupt):  # a push must be able to replace damaged tests
            return False

    def _choose_name(self, name: ProblemName, owner: UserName) -> ProblemName:
        """Return the unique name of the problem that its owner calls ``name``. Raises Invalid."""
        existing = find_entry(self._store, name)
        if existing and existing.owner == owner:
            return name
        short = short_name(name, owner)
        if "@" in short:  # such a name could collide with another teacher's
            raise Invalid("A problem's name cannot contain @. Choose another name.", field="name")
        plain = find_entry(self._store, short)
        is_taken = plain is not None and plain.owner != owner
        return scoped_name(short, owner) if is_taken else ProblemName(short)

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

    def _exam_isolation(self, courses: Sequence[str]) -> str:
        """Return an exam's default isolation level. Raises Invalid if there are only weaker executors.

        The teacher must learn that now, and not from pending submissions during the exam. If ``courses``
        are named, the pool of each is checked by itself.
        """
        rank = ISOLATION_LEVELS.index
        executors = own_executors(self._store.executors())
        assigned = self._pools.read().courses
        pools = sorted({assigned.get(course, SHARED) for course in courses})
        for group in [select_pool_executors(executors, pool) for pool in pools] or [executors]:
            levels = [executor.info.isolation.level for executor in group]
            best = max(levels, key=rank, default=MIN_CONFIDENTIAL_ISOLATION)
            if rank(best) < rank(MIN_CONFIDENTIAL_ISOLATION):
                raise Invalid(
                    "No executor uses cgroups where this exam would run, so a submission could leave "
                    "hidden test cases in the page cache for a later run to print. Ask the administrator "
                    "to enable cgroups (accord doctor says how). To accept the risk, add "
                    f'"requires": {{"isolation": "{best}"}}.',
                    field="exam",
                )
        return max(MIN_CONFIDENTIAL_ISOLATION, self._min_isolation, key=rank)

    def _validate(self, new: ProblemVersion, size: int) -> None:
        """Validate names and size, and postpone the garbage collection of the version's blobs.

        Raises NotFound or Invalid.
        """
        for name in new.audience.users:
            ids.validate_name(name, "audience")
        for digest in build_entry(new, None).blobs:
            if self._blobs.size_for(digest, new.owner) is None:
                raise NotFound(f"There is no blob {digest}. Upload it first.", digest=digest)
        if size > MAX_VERSION_BYTES:
            raise Invalid(
                "The problem's document is too large. Shorten its settings, or upload long strings as blobs."
            )

    def _store_version(self, new: ProblemVersion, number: int) -> ProblemVersion:
        """Store the version under the first free number from ``number``.

        A number can be taken already if an earlier call crashed before it updated the entry.
        """
        for candidate in itertools.count(number):
            version = replace(new, number=candidate, created=self._store.now())
            document = encode(version)
            if self._store.put_if_absent(version_key(new.name, candidate), document) == document:
                return version
        raise AssertionError  # unreachable: the loop above is endless

    def get_any_problem(self, name: str, version: int) -> ProblemVersion:
        entry = _require_entry(name, self._store.get_value(ENTRY_PREFIX + name))
        return replace(self._get_version(name, version or entry.version), audience=entry.audience)

    def list_language_choices(self, name: str, version: int) -> LanguageChoices:
        pins = self._toolchains.read_pins(name)
        return list_choices(
            self._get_version(name, version), pins, self._toolchains.create_chooser()
        )

    def _get_version(self, name: str, number: int) -> ProblemVersion:
        if (version := find_version(self._store, name, number)) is None:
            raise NotFound(f"The problem {name} has no version {number}.", name=name)
        return version

    def list_problems(self, query: ProblemQuery, user: str) -> ProblemPage:
        viewer = UserName(user)
        now = self._store.now()
        assigned = {
            (assignment.problem, teacher)
            for course in self._courses.list_courses(user).items
            for assignment in course.assignments
            if course.has_staff(viewer)
            or (course.has_started(now) and assignment.is_published(now))
            for teacher in (course.owner, *course.teachers)
        }
        visible = (
            entry
            for entry in self._search(query)
            if entry.owner == viewer
            or (entry.name, entry.owner) in assigned
            or is_shared_with(entry, viewer, self._courses.may_list)
        )
        return _first_page(visible, query.limit)

    def list_all_problems(self, query: ProblemQuery) -> ProblemPage:
        return _first_page(self._search(query), query.limit)

    def _search(self, query: ProblemQuery) -> Iterator[ProblemEntry]:
        """Return the entries that match, without those of deleted and unlisted problems."""
        wanted = query.search.casefold()
        return (
            entry
            for text, entry in _scan_entries(self._store, query.cursor)
            if entry.version and not entry.unlisted and wanted in text
        )

    def activate_version(self, name: str, version: int) -> ProblemEntry:

        def switch(stored: bytes | None) -> tuple[bytes, ProblemEntry]:
            entry = _require_entry(name, stored)
            active = replace(self._get_version(name, version), audience=entry.audience)
            updated = build_entry(active, entry)
            return encode(updated), updated

        return update_value(self._store, ENTRY_PREFIX + name, switch, subject="problem")

    def delete_problem(self, name: str) -> None:
        """Delete all versions, but leave a tombstone entry so that version numbers are never reused."""

        def clear(stored: bytes | None) -> tuple[bytes, None]:
            entry = _require_entry(name, stored)
            tombstone = ProblemEntry(
                name=entry.name,
                owner=entry.owner,
                version=0,
                latest_version=entry.latest_version,
                is_autograder=entry.is_autograder,
                branches=entry.list_branches_after_push(),
                equivalents=entry.equivalents,
            )
            return encode(tombstone), None

        update_value(self._store, ENTRY_PREFIX + name, clear, subject="problem")
        self._toolchains.delete_pins(name, self._toolchains.read_pins(name))
        for prefix in (VERSION_PREFIX, RESERVATION_PREFIX):
            for record in scan_all(self._store, f"{prefix}{name}/"):
                self._store.compare_and_swap(record.name, None, record.value)


def _first_page(entries: Iterator[ProblemEntry], limit: int) -> ProblemPage:
    if not 1 <= limit <= PAGE_SIZE:
        raise Invalid(f"limit must lie between 1 and {PAGE_SIZE}.", field="limit")
    items = tuple(map(summarize_entry, itertools.islice(entries, limit)))
    return ProblemPage(items=items, next=items[-1].name if next(entries, None) else None)


def find_entry(store: KeyValueStore, name: str) -> ProblemEntry | None:
    """Return a problem's entry, which remains after deletion, or None if there never was one."""
    stored = store.get_value(ENTRY_PREFIX + name)
    return None if stored is None else _read_entry(stored)


def find_version(store: KeyValueStore, name: str, number: int) -> ProblemVersion | None:
    """Return a version of a problem, or None."""
    stored = store.get_value(version_key(name, number))
    return None if stored is None else _read_version(stored)


def version_key(name: str, number: int) -> str:
    """Return the store key of a problem version."""
    return f"{VERSION_PREFIX}{name}/{number}"


def _require_entry(name: str, stored: bytes | None) -> ProblemEntry:
    """Decode an entry. Raises NotFound if there is none, or if its problem was deleted."""
    if stored is None or not (entry := _read_entry(stored)).version:
        raise problem_not_found(name)
    return entry


def problem_not_found(name: str) -> NotFound:
    if "/" in name:
        return NotFound(f"There is no assignment {name[:200]}, or you may not see it.", name=name)
    return NotFound(
        f"There is no problem {name[:200]}, or you may not see it. See accord problem list, "
        "or upload it with accord problem push.",
        name=name,
    )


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
    return usage


def _read_references(pair: KeyValue) -> ValueReferences:
    entry = _read_entry(pair.value)
    return ValueReferences(entry.owner, entry.blobs, f"problem {entry.name}")


REFERENCE_READERS: ReferenceReaders = {ENTRY_PREFIX: _read_references}
"""A problem's entry lists the blobs of all its versions."""
