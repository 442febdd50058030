"""The judicator's RPC handler for courses and their members' tokens.

Each course is one key-value pair, updated by compare-and-swap. A token issued by a course works as
long as its user belongs to that course. A user's *creator* is the owner of the course that issued
their first token; no other teacher's course ever issues one for them. The creator can sign in as
that user. That user must therefore never gain access to another teacher's course. If another
teacher enrolls the same name, a separate user ``NAME@TEACHER`` is enrolled instead (``resolve_names``).
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from accord.apps.problems.interface import CourseCalls
from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.course import (
    Course,
    CourseChange,
    Courses,
    Enrollment,
    Member,
    Members,
    accept_invitation,
    add_members,
    apply_course_change,
    revise_contest,
)
from accord.apps.problems.model.deadlines import Adjustments
from accord.apps.problems.model.roster import (
    MAX_ROSTER_BYTES,
    Roster,
    check_address_unchanged,
    merge_rosters,
    update_profile,
)
from accord.apps.problems.settings import CourseSettings
from accord.apps.sign_in.settings import verifies_addresses
from accord.config import Settings
from accord.core.model import ids
from accord.core.model.errors import AccordError, Invalid, NameTaken, NotFound
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, check_constraints, encode
from accord.core.model.units import format_size
from accord.core.model.user import (
    AUDIT_USER,
    DEFAULT_QUOTA_DIVISOR,
    LOCAL_USER,
    Role,
    Token,
    User,
    hash_token,
)
from accord.judicator.extension import Kernel
from accord.judicator.records.pools import read_assignments
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.clock import IdGenerator
from accord.ports.store import KeyValueStore, Store

COURSE_PREFIX = "course/"
ROSTER_PREFIX = "course-roster/"
ADJUSTMENTS_PREFIX = "course-adjustments/"
"""The key prefix of the stored adjustments: students' extensions, extra attempts and manual points.

The rest of a key identifies the assignment, and begins with the name of its course.
"""
CREATOR_PREFIX = "course-user/"
USER_COUNT_PREFIX = "course-user-count/"
"""The key prefixes that map a user to the teacher who created them, and a teacher to the number of
users that they created.
"""
MAX_COURSES = 1000
MAX_TOTAL_BYTES = 6 << 20
"""The size limit of all courses together, which must fit in one RPC response."""
TOKEN_TTL_SECONDS = 365 * 24 * 3600.0

_course_reader = Decoder(Course)
_read_roster = Decoder(Roster)
_read_course = functools.lru_cache(MAX_COURSES)(_course_reader)
"""Decodes a stored course. The result is cached, since every token check and problem listing reads
the courses, and they rarely change.
"""
_adjustments_reader = Decoder(Adjustments)


@functools.lru_cache(100)
def decode_adjustments(stored: bytes | None) -> Adjustments:
    """Decode an assignment's adjustments. Cached, since every submission and scoreboard reads them."""
    return _adjustments_reader(stored) if stored else Adjustments()


def find_adjustments(store: KeyValueStore, key: str) -> Adjustments:
    """Return the extensions, extra attempts and manual points in an assignment."""
    return decode_adjustments(store.get_value(ADJUSTMENTS_PREFIX + key))


class CourseHandler(CourseCalls):
    """Handles the remote calls for courses and their members, which are in the key-value store."""

    def __init__(
        self,
        store: Store,
        ids: IdGenerator,
        max_users_per_teacher: int,
        charge: Callable[[UserName, int], None],
        *,
        verifies_addresses: bool = False,
    ) -> None:
        """``charge`` counts bytes towards a user's storage quota, and raises StorageFull above it.

        ``verifies_addresses`` says whether single sign-on names accounts after email addresses.
        """
        self._verifies_addresses = verifies_addresses
        self._charge = charge
        self._max_users_per_teacher = max_users_per_teacher
        self._store = store
        self._ids = ids
        self._independent_users: set[UserName] = set()
        """The users known to have a token from an administrator. A user never loses this status."""

    def list_courses(self, user: str) -> Courses:
        return Courses(
            items=tuple(
                course
                for course in self.list_all_courses().items
                if course.is_taught_by(UserName(user))
                or (user in course.members and self.may_list(course.owner, UserName(user)))
            )
        )

    def list_all_courses(self) -> Courses:
        records = scan_all(self._store, COURSE_PREFIX)
        return Courses(items=tuple(_read_course(record.value) for record in records))

    def find_course(self, name: str) -> Course | None:
        stored = self._store.get_value(COURSE_PREFIX + name)
        return _read_course(stored) if stored else None

    def get_course(self, name: str) -> Course:
        """Return a course. Raises NotFound."""
        if (course := self.find_course(name)) is None:
            raise _course_not_found(name)
        return course

    def may_list(self, owner: UserName, user: UserName) -> bool:
        """Return whether the teacher ``owner`` can give this user rights, such as membership of a course.

        That is so unless another teacher can sign in as the user.
        """
        return self._creator_of(user) in (None, owner) or self._is_independent(user)

    def _is_independent(self, user: UserName) -> bool:
        """Return whether an administrator gave the user a token.

        That revokes the tokens that courses issued to the user, so no teacher can sign in as them.
        """
        if user not in self._independent_users:
            self._independent_users |= self._select_independent([user])
        return user in self._independent_users

    def _select_independent(self, users: Collection[UserName]) -> set[UserName]:
        return {token.user for token in self._store.tokens_of(users) if not token.group}

    def _signs_in_elsewhere(self, user: UserName) -> bool:
        """Return whether the name is an email address whose owner signs in through single sign-on.

        No course creates or renames such a user.
        """
        return self._verifies_addresses and ids.is_email_name(user)

    def _lower_addresses(self, names: Iterable[UserName]) -> dict[UserName, UserName]:
        """Map each name to the user name to use.

        Email addresses are lowercased, as single sign-on does, unless a user with the original
        spelling exists.
        """
        users = {name: name for name in names}
        if mixed := {name for name in users if name != name.lower()}:
            mixed -= {user.name for user in self._store.find_users(mixed)}
        return users | {n: UserName(n.lower()) for n in mixed if self._signs_in_elsewhere(n)}

    def resolve_names(
        self, owner: UserName, names: Iterable[UserName], field: str
    ) -> dict[UserName, UserName]:
        """Return the user that each name in a teacher's list stands for.

        That is ``NAME@OWNER`` if another teacher created ``NAME``. Raises Invalid if that is unusable too.
        """
        users = self._lower_addresses(names)
        foreign = [name for name in users if self._creator_of(name) not in (None, owner)]
        foreign = [name for name in foreign if not self._signs_in_elsewhere(name)]
        qualified_names = {name: UserName(f"{name}@{owner}") for name in foreign}
        independent = self._select_independent([*foreign, *qualified_names.values()])
        for name, qualified in qualified_names.items():
            creator = self._creator_of(qualified)
            if name in independent and creator != owner:
                continue
            is_taken = creator != owner and (creator is not None or qualified in independent)
            if is_taken or len(qualified) > ids.MAX_NAME_CHARS:
                raise Invalid(
                    f"The user name {name} belongs to another teacher's course, and {qualified} is not "
                    "available. Choose another name.",
                    field=field,
                )
            users[name] = qualified
        return users

    def check_token(self, token: Token) -> Token | None:
        """Return None for a course's token whose user is not in that course. Other tokens are unchanged."""
        if not token.group:
            return token
        stored = self._store.get_value(COURSE_PREFIX + token.group)
        return token if stored and token.user in _read_course(stored).members else None

    def change_course(self, name: str, user: str, change: CourseChange) -> Course:
        if change.teachers:
            teachers = tuple(self._lower_addresses(change.teachers).values())
            change = msgspec.structs.replace(change, teachers=teachers)

        def apply(course: Course) -> Course:
            if change.accepts_invitation:
                course = accept_invitation(course, UserName(user))

            resolved = change
            if change.contest and course.contest:
                contest = revise_contest(course.contest, change.contest, self._store.now())
                resolved = msgspec.structs.replace(resolved, contest=contest)
            if change.students is not None:
                added = {*change.students} - {*course.members}
                users = self.resolve_names(course.owner, added, "students")
                students = tuple(users.get(student, student) for student in change.students)
                resolved = msgspec.structs.replace(resolved, students=students)
            return apply_course_change(course, resolved)

        course = self._update(name, UserName(user), apply)
        if change.students is not None:
            self._update_roster(course, Roster())
        return course

    def create_course(self, course: Course) -> Course:
        """Store a new course. Raises NameTaken, or Invalid above the quota."""

        def create(existing: Course | None) -> Course:
            if existing:
                raise NameTaken(f"There is already a course {course.name}. Choose another name.")
            return course

        return self._write(course.name, create)

    def update_course(self, name: str, change: Callable[[Course], Course]) -> Course:
        """Change an existing course atomically. Raises NotFound, or Invalid above the quota."""

        def update(existing: Course | None) -> Course:
            if existing is None:
                raise _course_not_found(name)
            return change(existing)

        return self._write(name, update)

    def _update(self, name: str, user: UserName, change: Callable[[Course], Course]) -> Course:
        new = Course(name=name, owner=user, created=self._store.now())
        return self._write(name, lambda existing: change(existing or new))

    def _write(self, name: str, change: Callable[[Course | None], Course]) -> Course:
        key = COURSE_PREFIX + ids.validate_name(name)

        def apply(stored: bytes | None) -> tuple[bytes, Course]:
            current = _read_course(stored) if stored else None
            course = change(current)
            document = encode(course)
            if len(document) > len(stored or b""):
                self._check_quota(key, course.owner, len(document))
            # Revoke the course's tokens of users who leave or join. For a user who rejoins, a token
            # from the earlier membership would otherwise become valid again.
            self._revoke_tokens(name, {*(current.members if current else ())} ^ {*course.members})
            return document, course

        return update_value(self._store, key, apply, subject="course")

    def _check_quota(self, key: str, owner: UserName, size: int) -> None:
        """Raise Invalid if a course of ``size`` bytes exceeds the total quota, or its owner's quarter of
        it.
        """
        others = [k.value for k in scan_all(self._store, COURSE_PREFIX) if k.name != key]
        owned = [document for document in others if _read_course(document).owner == owner]
        for holder, documents, divisor in (
            (owner, owned, DEFAULT_QUOTA_DIVISOR),
            ("The server", others, 1),
        ):
            if (
                len(documents) >= MAX_COURSES // divisor
                or size + sum(map(len, documents)) > MAX_TOTAL_BYTES // divisor
            ):
                raise Invalid(
                    f"{holder} can have {MAX_COURSES // divisor} courses, with "
                    f"{format_size(MAX_TOTAL_BYTES // divisor)} of names "
                    "in them. Delete a course first.",
                    field="name",
                )

    def check_assignable(self, new: Assignment, owner: UserName, names: Collection[str]) -> None:
        """Raise Invalid unless ``assign`` can add the problem to these courses."""
        for course in self.list_all_courses().items:
            if course.name in names:
                _with_problem(course, new, owner)

    def assign(self, new: Assignment, owner: UserName, names: Collection[str]) -> None:
        """Append an assignment to each named course that lacks its problem, creating courses as needed."""
        for name in names:
            self._update(name, owner, lambda course: _with_problem(course, new, owner))

    def delete_course(self, name: str) -> None:
        # A pool belongs to the name, so whoever took that name next would get the pool.
        if pool := read_assignments(self._store).courses.get(name):
            raise Invalid(
                f"The course {name} still has the pool {pool}. An administrator must first run: "
                f"accord executor pool unassign {pool} --course {name}"
            )

        def delete(stored: bytes | None) -> tuple[None, None]:
            if stored is None:
                raise _course_not_found(name)
            self._revoke_tokens(name, {*_read_course(stored).members})
            return None, None

        update_value(self._store, ROSTER_PREFIX + name, lambda _: (None, None), subject="course")
        update_value(self._store, COURSE_PREFIX + name, delete, subject="course")
        for record in scan_all(self._store, f"{ADJUSTMENTS_PREFIX}{name}/"):
            self._store.compare_and_swap(record.name, None, record.value)

    # -- students ----------------------------------------------------------------------------

    def roster(self, name: str) -> Roster:
        stored = self._store.get_value(ROSTER_PREFIX + name)
        return _read_roster(stored) if stored else Roster()

    def _update_roster(self, course: Course, new: Roster) -> None:
        """Add the rows of a class list, and drop those of users who have left the course."""

        def merge(stored: bytes | None) -> tuple[bytes | None, None]:
            roster = merge_rosters(
                _read_roster(stored) if stored else Roster(), new, course.members
            )
            return encode(roster) if roster.rows or roster.profiles else None, None

        update_value(self._store, ROSTER_PREFIX + course.name, merge, subject="course")

    def _check_roster(self, name: str, owner: UserName, new: Roster) -> None:
        """Raise Invalid or StorageFull unless these rows can be added."""
        old = self.roster(name)
        size = len(
            encode(merge_rosters(old, new, {*old.rows, *old.profiles, *new.rows, *new.profiles}))
        )
        if size > MAX_ROSTER_BYTES:
            raise Invalid(
                f"The class lists of a course can have {format_size(MAX_ROSTER_BYTES)}. Remove columns.",
                field="students",
            )
        self._charge(owner, max(0, size - len(encode(old))))

    def count_bytes(self) -> Counter[UserName]:
        """Return the total size of class lists and adjustments in bytes, by the owner of the course."""
        usage: Counter[UserName] = Counter()
        owners = {course.name: course.owner for course in self.list_all_courses().items}
        for prefix in (ROSTER_PREFIX, ADJUSTMENTS_PREFIX):
            for record in scan_all(self._store, prefix, page_size=20):
                if owner := owners.get(record.name.split("/")[1]):
                    usage[owner] += len(record.value)
        return usage

    def set_members(self, name: str, members: Members) -> Course:
        check_constraints(members)
        course = self.get_course(name)
        old = self.roster(name)
        added = {member.user for member in members.items} - {*course.members}
        names = [UserName(ids.validate_name(user, "user")) for user in added]
        users = self.resolve_names(course.owner, names, "user")
        items = [msgspec.structs.replace(m, user=users.get(m.user, m.user)) for m in members.items]
        new = Roster(profiles={m.user: update_profile(old.profile_of(m.user), m) for m in items})
        self._check_roster(name, course.owner, new)
        course = self.update_course(name, lambda current: add_members(current, items))
        self._update_roster(course, new)
        return course

    def remove_members(self, name: str, users: Sequence[UserName]) -> Course:
        removed = {*users}

        def remove(course: Course) -> Course:
            return msgspec.structs.replace(
                course,
                students=tuple(user for user in course.students if user not in removed),
                assistants=tuple(user for user in course.assistants if user not in removed),
            )

        course = self.update_course(name, remove)
        self._update_roster(course, Roster())
        return course

    def enroll(
        self,
        name: str,
        user: str,
        students: Sequence[UserName],
        reissue: bool,  # noqa: FBT001  # Thrift is positional
        roster: Roster,
    ) -> Enrollment:
        names = [UserName(ids.validate_name(student, "students")) for student in students]
        stored = self._store.get_value(COURSE_PREFIX + ids.validate_name(name))
        owner = _read_course(stored).owner if stored else UserName(user)
        users = self.resolve_names(owner, names, "students")
        members = tuple(dict.fromkeys(users.values()))

        existing = {
            LOCAL_USER,
            AUDIT_USER,
            *(known.name for known in self._store.find_users(members)),
        }
        creators = {member: self._creator_of(member) for member in members}
        new_users = [m for m in members if m not in existing and creators[m] is None]
        new_users = [member for member in new_users if not self._signs_in_elsewhere(member)]
        for listed in filter(self._signs_in_elsewhere, names):
            if creators[users[listed]] != owner:
                check_address_unchanged(roster, listed)

        # The course issues tokens only to users whom its owner has created, and who have no token from
        # outside a course. A co-teacher gets none for the students of courses that they do not teach.
        managed = {member for member in members if creators[member] == owner}
        managed -= self._select_independent(managed)
        if stored and user in _read_course(stored).teachers:
            managed -= self._students_of_others(UserName(user), managed)

        if reissue and (foreign := {*members} - managed - {*new_users}):
            raise Invalid(
                f"You cannot replace the token of {min(foreign)}, who does not belong only to your "
                "courses. Ask the course's owner or an administrator for a new one.",
                field="students",
            )

        def join(course: Course) -> Course:
            if course.owner != owner:
                raise NameTaken(f"The course {name} belongs to another user. Choose another name.")
            return add_members(course, (Member(user=member) for member in members))

        rows = {users[listed]: row for listed, row in roster.rows.items() if listed in users}
        roster = Roster(columns=roster.columns, rows=rows)

        self._check_roster(name, owner, roster)
        # Charge the quota first, so that a course that exceeds it gets no new members.
        self._count_users(owner, len(new_users))
        try:
            course = self._update(name, UserName(user), join)
        except AccordError:
            self._count_users(owner, -len(new_users))
            raise
        self._update_roster(course, roster)

        for member in new_users:  # of two teachers who create a user at once, only one gets a token
            creator = self._store.put_if_absent(CREATOR_PREFIX + member, owner.encode()).decode()
            if creator == owner:
                managed.add(member)

        return Enrollment(
            course=course,
            tokens=self._issue_tokens(name, [m for m in members if m in managed], reissue=reissue),
            expires=self._store.now() + TOKEN_TTL_SECONDS,
            renamed={listed: member for listed, member in users.items() if listed != member},
        )

    def _students_of_others(self, teacher: UserName, users: set[UserName]) -> set[UserName]:
        """Return those users who attend, or ever had a token of, a course that the teacher does not teach."""
        courses = self.list_all_courses().items
        taught = {course.name for course in courses if course.is_taught_by(teacher)}
        return users & {
            *(token.user for token in self._store.tokens_of(users) if token.group not in taught),
            *(user for course in courses if course.name not in taught for user in course.members),
        }

    def _creator_of(self, user: UserName) -> UserName | None:
        stored = self._store.get_value(CREATOR_PREFIX + user)
        return UserName(stored.decode()) if stored else None

    def _count_users(self, owner: UserName, count: int) -> None:
        """Add to the number of users that a teacher has created. Raises Invalid above the quota."""

        def add(stored: bytes | None) -> tuple[bytes, None]:
            total = int(stored or 0) + count
            if count > 0 and total > self._max_users_per_teacher:
                raise Invalid(
                    f"The courses of {owner} can create {self._max_users_per_teacher:,} users, and this "
                    f"would make {total:,}. Ask an administrator to raise courses.max_users_per_teacher.",
                    field="students",
                )
            return str(total).encode(), None

        if count:
            update_value(self._store, USER_COUNT_PREFIX + owner, add, subject="course")

    def _issue_tokens(
        self, course: str, users: Sequence[UserName], *, reissue: bool
    ) -> dict[UserName, str]:
        """Issue a token to each user who has none that works, or with ``reissue`` replace everyone's."""
        if reissue:
            self._revoke_tokens(None, {*users})
        now = self._store.now()
        equipped = {
            token.user
            for token in self._store.tokens_of(users)
            if token.is_valid(now) and self.check_token(token)
        }
        return {user: self._issue_token(user, course) for user in users if user not in equipped}

    def _revoke_tokens(self, course: str | None, users: Collection[UserName]) -> None:
        """Revoke the tokens that a course (None: any course) issued to these users."""
        for token in self._store.tokens_of(users):
            is_match = token.group and course in (None, token.group)
            if is_match and token.revoked is None:
                revoked = msgspec.structs.replace(token, revoked=self._store.now())
                self._store.put_token(revoked, User(name=token.user))

    def _issue_token(self, user: UserName, course: str) -> str:
        token_id, secret = self._ids.new_token()
        now = self._store.now()
        token = Token(
            id=token_id,
            user=user,
            role=Role.SUBMITTER,
            hash=hash_token(secret),
            created=now,
            expires=now + TOKEN_TTL_SECONDS,
            note=f"course {course}",
            group=course,
        )
        self._store.put_token(token, User(name=user, created=now))
        return secret


def make_course_handler(settings: Settings, kernel: Kernel) -> CourseHandler:
    """Build a handler. A judicator may have several, because all state is in the store."""
    return CourseHandler(
        kernel.context.store,
        kernel.ids,
        CourseSettings.of(settings).max_users_per_teacher,
        kernel.context.storage.charge,
        verifies_addresses=verifies_addresses(settings),
    )


def _course_not_found(name: str) -> NotFound:
    return NotFound(f"There is no course {name[:100]}. Check its name, or create it first.")


def _with_problem(course: Course, new: Assignment, owner: UserName) -> Course:
    if not course.is_taught_by(owner):
        raise Invalid(f"{owner} does not teach the course {course.name}.", field="audience")
    if any(assignment.problem == new.problem for assignment in course.assignments):
        return course
    if course.find(new.name):
        raise Invalid(
            f"The course {course.name} has an assignment {new.name} with another problem. Store the "
            "problem without the course, then assign it under another name.",
            field="audience",
        )
    return course.with_assignment(new)
