"""Users, the tokens by which they are known, and what they may store."""

from __future__ import annotations

import enum
import hashlib
from typing import Annotated

import msgspec

from accord.core.model.errors import Invalid, StorageFull
from accord.core.model.ids import TokenId, UserName
from accord.core.model.serialization import bound
from accord.core.model.units import format_size

AUDITOR = UserName("accord-audits")
"""The user of audits. No real user has them, so they count against none. Their programs are those of all."""
LOCAL_USER = UserName("local")
"""Whoever calls over loopback where no token is needed."""
HEAVIEST = 1000.0
"""The highest weight of a user. The lowest is one divided by it."""


class Role(enum.StrEnum):
    """The rights of a token; each includes the ones after it."""

    ADMIN = "admin"
    TEACHER = "teacher"
    """Makes problems and courses, and sees what is submitted to them. Sees nothing of the machines."""
    SUBMITTER = "submitter"
    READER = "reader"

    def may(self, needed: Role) -> bool:
        """Return whether this role includes ``needed``."""
        order = list(Role)
        return order.index(self) <= order.index(needed)


class User(msgspec.Struct, frozen=True, kw_only=True):
    """A person or program that submits."""

    name: UserName
    created: float = 0.0
    weight: float = 1.0
    """With twice the weight a user's tasks get twice as much of the executors, where others wait too."""
    storage: int | None = None
    """Bytes that the user can store; None: as many as all others (``judicator.user_storage``)."""

    def check(self) -> None:
        """Raise Invalid for a weight or a limit that nobody can have."""
        if not 1 / HEAVIEST <= self.weight <= HEAVIEST:
            raise Invalid(
                f"The weight must lie between {1 / HEAVIEST:g} and {HEAVIEST:g}.", field="weight"
            )
        if not 0 <= (self.storage or 0) <= 1 << 60:
            raise Invalid("The storage must lie between 0 and a billion GiB.", field="storage")


class Token(msgspec.Struct, frozen=True, kw_only=True):
    """A bearer token. Only its SHA-256 is kept; the secret is shown once."""

    id: TokenId
    user: UserName
    role: Annotated[Role, bound(enum=("admin", "submitter", "reader"))]
    """A teacher's is ``submitter``: the version before does not know teachers."""
    hash: str
    created: float
    expires: float | None = None
    revoked: float | None = None
    note: str = ""
    course: str = ""
    """The course that made it, or that its user is in. Whoever has it sees nothing of the machines."""
    teacher: bool = False
    """True for a submitter who is a teacher."""

    @property
    def allows(self) -> Role:
        """The role of whoever has it."""
        return Role.TEACHER if self.teacher else self.role

    @property
    def sees_machines(self) -> bool:
        """Return whether its user may know what runs the programs, and how."""
        return not self.teacher and not self.course

    def alive(self, now: float) -> bool:
        """Return whether it is accepted at ``now``."""
        return self.revoked is None and (self.expires is None or now < self.expires)


class Accounts(msgspec.Struct, frozen=True, kw_only=True):
    """Some users, and their valid tokens without the hashes."""

    users: tuple[User, ...] = ()
    tokens: tuple[Token, ...] = ()
    more: bool = False
    """True if more users match."""


def hash_of(secret: str) -> str:
    """Return the hash that is kept of a token's secret."""
    return hashlib.sha256(secret.encode("utf-8", "surrogateescape")).hexdigest()


SHARE = 4
"""By default one user can store the disk divided by this."""
LEAST_FILE = 16 << 10
"""Bytes that a file counts at least. A usual disk has one inode for so many."""
RESERVED = 20
LARGEST_RESERVE = 1 << 30
"""By default the reserve is the disk divided by ``RESERVED``, and at most so many bytes."""
WARNED = 0.8
"""The part of the limit from which on a user is warned."""
EXCEEDED = 1.25
"""Results may exceed the limit by a quarter. Then the user's tasks wait."""
_DO = "Delete done tasks that you no longer need: accord purge --done"


class Space(msgspec.Struct, frozen=True, kw_only=True):
    """The disk that holds what is stored, in bytes."""

    free: int
    """Bytes that can be written, also those that a store has free in its own files."""
    size: int

    def reserve(self, wanted: int) -> int:
        """Return the bytes that new tasks leave free: those ``wanted``, 0 for the default."""
        return wanted or min(self.size // RESERVED, LARGEST_RESERVE)


class UserStorage(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes that one user has stored."""

    user: UserName
    tasks: int = 0
    """Of tasks and batches, with short inputs and results."""
    files: int = 0
    """Of large inputs and results. Each counts once, however many tasks use it."""
    uploads: int = 0
    """Of uploads that are not finished."""
    limit: int = 0

    @property
    def used(self) -> int:
        return self.tasks + self.files + self.uploads

    @property
    def warning(self) -> str:
        """The warning for a user who comes near the limit; else an empty text."""
        if self.used < WARNED * self.limit:
            return ""
        return f"You have stored {self._told()}. {_DO}"

    def _told(self) -> str:
        return f"{format_size(self.used)} of the {format_size(self.limit)} that you can store"

    @property
    def held(self) -> str:
        """The reason why the user's tasks are not sent; empty where they are."""
        if self.used <= EXCEEDED * self.limit:
            return ""
        used, limit = format_size(self.used), format_size(self.limit)
        return f"Its user has stored {used} of {limit}. It waits until there is room."

    def check(self, more: int) -> None:
        """Raises StorageFull where the user cannot store so many more bytes."""
        if self.used + more > self.limit:
            asked = (
                f", and this needs at least {format_size(more)} more"
                if self.used < self.limit
                else ""
            )
            raise StorageFull(
                f"You have stored {self._told()}{asked}. {_DO}", used=self.used, limit=self.limit
            )


class Storage(msgspec.Struct, frozen=True, kw_only=True):
    """What users have stored, and the disk that holds it."""

    users: tuple[UserStorage, ...] = ()
    """The largest first."""
    space: Space
    reserve: int
    """Bytes that new tasks and uploads leave free."""


def held_by(space: Space, reserve: int) -> str:
    """Return why no tasks are sent: half of the reserve is used. Empty where they are sent."""
    if space.free >= reserve // 2:
        return ""
    return "The disk of the platform is full. It waits until there is room."


def check_space(space: Space, reserve: int, more: int) -> None:
    """Raises StorageFull where so many new bytes would not leave the reserve free."""
    if space.free - more < reserve:
        raise StorageFull(
            f"The disk of the platform is nearly full: {format_size(max(0, space.free))} are free, and "
            f"{format_size(reserve)} are kept for results. New tasks are accepted again when there is room. "
            "Make room on the disk, or delete done tasks: accord purge --done",
            free=space.free,
            reserve=reserve,
        )
