"""Users, their tokens, and storage quotas."""

from __future__ import annotations

import enum
import hashlib

import msgspec

from accord.core.model.errors import Invalid, StorageFull
from accord.core.model.ids import TokenId, UserName
from accord.core.model.units import format_size

AUDIT_USER = UserName("accord-audits")
"""The user that owns audit tasks, so that they count against no real user. Their programs come from all
users.
"""
LOCAL_USER = UserName("local")
"""The user of loopback requests when no token is required."""
MAX_WEIGHT = 1000.0
"""The maximum fair-share weight of a user. The minimum weight is its reciprocal."""


class Role(enum.StrEnum):
    """The permissions of a token. Each role includes the ones after it."""

    ADMIN = "admin"
    TEACHER = "teacher"
    """A teacher creates problems and courses, and sees submissions to them, but no information
    about the cluster's machines.
    """
    SUBMITTER = "submitter"
    READER = "reader"

    def includes(self, other: Role) -> bool:
        order = list(Role)
        return order.index(self) <= order.index(other)


class User(msgspec.Struct, frozen=True, kw_only=True):
    """A person or program that submits tasks."""

    name: UserName
    created: float = 0.0
    weight: float = 1.0
    """The fair-share weight. Under contention, twice the weight gets twice the share of the executors."""
    storage: int | None = None
    """The storage quota in bytes. None for the default (``judicator.user_storage``)."""

    def check(self) -> None:
        """Raise Invalid if the weight or the storage quota is out of range."""
        if not 1 / MAX_WEIGHT <= self.weight <= MAX_WEIGHT:
            raise Invalid(
                f"The weight must be between {1 / MAX_WEIGHT:g} and {MAX_WEIGHT:g}.", field="weight"
            )
        if not 0 <= (self.storage or 0) <= 1 << 60:
            raise Invalid("The storage must be between 0 and a billion GiB.", field="storage")


class Token(msgspec.Struct, frozen=True, kw_only=True):
    """A bearer token. Only its SHA-256 is stored; the secret is shown once."""

    id: TokenId
    user: UserName
    role: Role
    hash: str
    created: float
    expires: float | None = None
    revoked: float | None = None
    note: str = ""
    group: str = msgspec.field(default="", name="course")  # stored documents have the old name
    """The group of users, such as a course, whose manager issued the token and so knows its secret.
    Empty if there is none.

    The app that defines the group confirms on each use that the user is still a member. Such a
    token gives no access to information about the cluster's machines.
    """
    student: bool = False
    """True if the token cannot see information about the cluster's machines, although no group
    issued it.
    """
    issuer: str = ""
    """For a single sign-on login, the identity provider or LMS that authenticated the user."""
    parent: TokenId | None = None
    """For a token that users created for themselves, the token of the login session in which they
    did so.
    """

    @property
    def can_see_machines(self) -> bool:
        """True if the token's user may see which machines run the programs, and how."""
        return self.role is not Role.TEACHER and not self.group and not self.student

    def is_valid(self, now: float) -> bool:
        """Return whether the token is neither revoked nor expired at ``now``."""
        return self.revoked is None and (self.expires is None or now < self.expires)


class Accounts(msgspec.Struct, frozen=True, kw_only=True):
    """A page of users, and their valid tokens without the hashes."""

    users: tuple[User, ...] = ()
    tokens: tuple[Token, ...] = ()
    more: bool = False
    """True if more users match."""


def hash_token(secret: str) -> str:
    """Return the hash under which a token's secret is stored."""
    return hashlib.sha256(secret.encode("utf-8", "surrogateescape")).hexdigest()


DEFAULT_QUOTA_DIVISOR = 4
"""The default storage quota is the disk size divided by this."""
MIN_CHARGED_FILE_BYTES = 16 << 10
"""Every file counts as at least this size, because a typical disk has one inode per 16 KiB."""
DEFAULT_RESERVE_DIVISOR = 20
MAX_DEFAULT_RESERVE_BYTES = 1 << 30
"""The reserve is the disk space that new tasks and uploads must leave free. The default reserve is
the disk size divided by ``DEFAULT_RESERVE_DIVISOR``, up to this limit.
"""
FLOOR_DIVISOR = 64
MAX_FLOOR_BYTES = 32 << 20
"""The floor is the disk space that only the database may use. It is the disk size divided by
``FLOOR_DIVISOR``, up to this limit.
"""
FLOOR_INODES = 50
RESERVE_INODES = 200
MAX_EVICTABLE_IDS = 1000
"""The most tasks and batches that one call marks as evictable."""
QUOTA_WARNING_RATIO = 0.8
QUOTA_HOLD_RATIO = 1.25
"""Streams and graded results may exceed the quota by a quarter. Beyond that, the user's tasks are not sent
to executors.
"""
_STORAGE_HINT = "To see what holds the space, and how to free it: accord user storage"


class DiskSpace(msgspec.Struct, frozen=True, kw_only=True):
    """The free and total bytes of the data disk."""

    free: int
    """The free bytes, including free space inside the store's own files."""
    size: int
    free_inodes: int | None = None
    """The number of free inodes. None if the file system has no limit, or the number is unknown."""

    @property
    def floor(self) -> int:
        """The bytes that only the database may use, so that cancel and purge still work."""
        return min(self.size // FLOOR_DIVISOR, MAX_FLOOR_BYTES)

    def lacks_inodes(self, count: int) -> bool:
        return self.free_inodes is not None and self.free_inodes < count

    def has_room(self, size: int = 0) -> bool:
        """Return whether a file of ``size`` bytes fits without using the space that is kept for the
        database.
        """
        return self.free - size >= self.floor and not self.lacks_inodes(FLOOR_INODES)

    @property
    def has_room_for_runs(self) -> bool:
        """True if an executor may start tasks.

        Their outputs need space beyond what is kept for the database.
        """
        return self.free >= 2 * self.floor and not self.lacks_inodes(RESERVE_INODES // 2)

    def reserve(self, configured: int = 0) -> int:
        """Return the bytes that new tasks must leave free: ``configured``, or the default if that is 0."""
        return configured or min(self.size // DEFAULT_RESERVE_DIVISOR, MAX_DEFAULT_RESERVE_BYTES)


class StorageStep(msgspec.Struct, frozen=True):
    """A command that helps to free storage. ``purpose`` leads up to it, as in "To list them"."""

    purpose: str
    command: str


class StoragePart(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes that one kind of thing, such as workspaces, takes of a user's quota."""

    kind: str
    size: int
    steps: tuple[StorageStep, ...] = ()


class UserStorage(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes that one user has stored."""

    user: UserName
    tasks: int = 0
    """The bytes of task and batch documents, including small inputs and results."""
    files: int = 0
    """The bytes of large inputs and results. Each counts once, however many tasks use it."""
    uploads: int = 0
    """The bytes of unfinished uploads."""
    limit: int = 0
    parts: tuple[StoragePart, ...] = ()
    """The same bytes by what holds them, the largest first. Empty unless that was measured."""

    @property
    def used(self) -> int:
        return self.tasks + self.files + self.uploads

    @property
    def is_near_limit(self) -> bool:
        return self.used >= QUOTA_WARNING_RATIO * self.limit

    @property
    def summary(self) -> str:
        """A sentence that says how much the user has stored, and what holds it."""
        parts = ", ".join(f"{format_size(part.size)} in {part.kind}" for part in self.parts)
        usage = f"You have stored {self._describe_usage()}"
        return f"{usage}: {parts}." if parts else f"{usage}."

    @property
    def warning(self) -> str:
        """A warning if the user is near the quota, otherwise an empty string."""
        return f"{self.summary} {_STORAGE_HINT}" if self.is_near_limit else ""

    def _describe_usage(self) -> str:
        return f"{format_size(self.used)} of the {format_size(self.limit)} that you can store"

    @property
    def hold_reason(self) -> str:
        """Why the user's tasks are not being sent, or an empty string if they are."""
        if self.used <= QUOTA_HOLD_RATIO * self.limit:
            return ""
        used = format_size(self.used)
        limit = format_size(self.limit)
        return f"Its user has stored {used} of {limit}. It stays pending until space is freed."

    def check(self, extra_bytes: int) -> None:
        """Raise StorageFull if ``extra_bytes`` would exceed the quota."""
        if self.used + extra_bytes > self.limit:
            detail = (
                f", and this needs at least {format_size(extra_bytes)} more"
                if self.used < self.limit
                else ""
            )
            raise StorageFull(
                f"You have stored {self._describe_usage()}{detail}. {_STORAGE_HINT}",
                used=self.used,
                limit=self.limit,
            )


class Storage(msgspec.Struct, frozen=True, kw_only=True):
    """What users have stored, and the disk that holds it."""

    users: tuple[UserStorage, ...] = ()
    """The users' storage, sorted by usage, largest first."""
    space: DiskSpace
    reserve: int
    """Bytes that new tasks and uploads leave free."""


def disk_hold_reason(space: DiskSpace, reserve: int) -> str:
    """Return why no tasks are sent to executors, or an empty string if they are. Sending stops once
    half of the reserve is used.
    """
    if space.free >= reserve // 2 and not space.lacks_inodes(RESERVE_INODES // 2):
        return ""
    return "The disk of the server is full. It stays pending until space is freed."


def check_space(space: DiskSpace, reserve: int, extra_bytes: int) -> None:
    """Raise StorageFull if ``extra_bytes`` would cut into the reserve."""
    if space.lacks_inodes(RESERVE_INODES):
        raise StorageFull(
            f"The disk of the server is nearly full: {space.free_inodes} inodes are free. New tasks are "
            "rejected until files are deleted. Free up inodes, or delete stored data. "
            "See: accord user storage",
            free=space.free,
            reserve=reserve,
        )
    if space.free - extra_bytes < reserve:
        raise StorageFull(
            f"The disk of the server is nearly full: {format_size(max(0, space.free))} are free, and "
            f"{format_size(reserve)} are reserved for results. New tasks are rejected until space is freed. "
            "Free up disk space, or delete stored data. See: accord user storage",
            free=space.free,
            reserve=reserve,
        )


_DELETED_SUFFIX = "+deleted"
_HIDDEN_SUFFIX = "+hidden"
_UPLOADS_SUFFIX = "+uploads"
"""No user's name has a plus sign."""


NO_USER = UserName("")
"""Stands for the owner of what belongs to no user."""


def name_hidden_account(user: UserName) -> UserName:
    """Return the name that holds the blobs which count toward a user's quota, but which they may not read."""
    return UserName(user + _HIDDEN_SUFFIX)


def name_deleted_account(user: UserName) -> UserName:
    """Return the name that is charged for a user's deleted blobs until they have left the disk."""
    return UserName(user + _DELETED_SUFFIX)


def name_upload_account(pool: str) -> UserName:
    """Return the name that holds the blobs which the executors of a pool, or of none, have uploaded."""
    return UserName(f"pool-{pool}{_UPLOADS_SUFFIX}")


def strip_account_suffix(name: UserName) -> str:
    """Return the plain name from which the name of one of these accounts was made."""
    return (
        name.removesuffix(_HIDDEN_SUFFIX)
        .removesuffix(_UPLOADS_SUFFIX)
        .removesuffix(_DELETED_SUFFIX)
    )


def find_payer(name: UserName) -> UserName:
    """Return the user toward whose quota the blobs of this name count.

    >>> find_payer(name_hidden_account("ann")), find_payer("ann")
    ('ann', 'ann')
    """
    return (
        NO_USER if name.endswith(_UPLOADS_SUFFIX) else UserName(name.removesuffix(_HIDDEN_SUFFIX))
    )
