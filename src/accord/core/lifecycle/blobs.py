"""Who pays for a blob, and when it may be deleted.

A user pays for a blob while one of their tasks, batches or other objects references it, and for a grace
period after they have uploaded it or looked it up. Deleting a task ends the grace periods that began before
the task was added. So that frees the quota at once, but a lookup for a later task still holds.

A client that has uploaded a blob by its digest may use it again, so it is *promised* the whole grace period.
Only the user's own deletion ends that early. The expiry of a task does not.

A ``BlobRecord`` never says that a blob is unreferenced. Only the store's index does, and ``review`` is
given its answer. A record may be incomplete or missing, which at worst keeps a blob for too long.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from accord.core.model.ids import Digest, UserName
from accord.core.model.user import MIN_CHARGED_FILE_BYTES, NO_USER, name_deleted_account

_CLOCK_SKEW_SECONDS = 0.1
"""A lookup and the task that it is for may get their times from different judicators."""
_RECHECK_SECONDS = 10.0
"""The time for a lookup's task to be stored, before a blob that was released is checked again."""


class BlobHolder(msgspec.Struct, frozen=True, kw_only=True):
    """One user's part in a blob. ``NO_USER`` stands for the executors that upload outputs."""

    has_access: bool = False
    """False for a user whose task references somebody else's blob, such as a teacher's test cases."""
    is_charged: bool = False
    touched_at: float = 0.0
    """When the user last uploaded the blob or looked it up."""
    used_at: float = 0.0
    """Uploads and lookups up to this time were for objects that have been deleted."""
    promised_at: float = 0.0
    """When the user was last promised a whole grace period."""
    expired_at: float = 0.0
    """When the newest of the tasks and batches that have expired was added."""
    withdrawn_at: float = 0.0
    """Like ``used_at``, but without the objects that have expired. Promises up to this time have ended."""
    awaits_deletion: bool = False
    """True if the user was the last to pay for the blob, which nobody needs any more."""

    @property
    def has_grace(self) -> bool:
        """True unless a deletion has ended the grace period that began at ``touched_at``."""
        return (
            self.touched_at > self.used_at + _CLOCK_SKEW_SECONDS
            or self.promised_at > self.withdrawn_at + _CLOCK_SKEW_SECONDS
        )


class BlobRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What the judicators have recorded about a blob. Times are by the store's clock."""

    digest: Digest
    size: int | None = None
    """In bytes. None until the blob has been seen."""
    holders: Mapping[UserName, BlobHolder] = {}
    released_at: float = 0.0
    """When the blob last lost a reference, or 0."""
    check_at: float | None = None
    """When the collector next looks at the blob. If this is set, the blob is a candidate for deletion."""

    @property
    def charges(self) -> dict[UserName, int]:
        """The bytes that count toward each user's quota, or toward their account of deleted blobs."""
        size = self.size or 0
        charges = {}
        for user, holder in self.holders.items():
            if holder.is_charged:
                charges[user] = max(size, MIN_CHARGED_FILE_BYTES)
            elif holder.awaits_deletion:
                charges[name_deleted_account(user)] = size
        return charges


class BlobRelease(msgspec.Struct, frozen=True, kw_only=True):
    """A note, which the store writes, that one object no longer references these blobs."""

    id: str
    user: UserName
    used_at: float
    """When the task or batch was added. For a key-value pair, when it was changed."""
    digests: tuple[Digest, ...]


class Retention(msgspec.Struct, frozen=True, kw_only=True):
    """How long unreferenced blobs are kept, in seconds."""

    grace: float
    """After a user's upload or lookup."""
    output_grace: float
    """After an executor's upload, whose result may not have been reported yet."""
    delay: float
    """After the last reference. A request may have read that object, and be about to store another one."""


def record_access(
    record: BlobRecord, user: UserName, size: int, touched_at: float, *, now: float, grace: float
) -> BlobRecord:
    """Charge a blob to a user who has access to it. ``touched_at`` is 0 if no grace period begins."""
    old = record.holders.get(user, BlobHolder())
    new = replace(
        old, has_access=True, is_charged=user != NO_USER, touched_at=max(old.touched_at, touched_at)
    )
    record = replace(record, size=size, holders={**record.holders, user: new})
    if (old.has_access, old.is_charged) == (new.has_access, new.is_charged):
        return record
    # Accesses are recorded late, so the object that this one was for may be gone already.
    return _check_by(record, now + (_RECHECK_SECONDS if record.released_at else grace))


def record_promise(record: BlobRecord, user: UserName, promised_at: float) -> BlobRecord:
    """Let the grace period of an access outlast the expiry of the user's tasks."""
    holder = record.holders[user]
    holder = replace(holder, promised_at=max(holder.promised_at, promised_at))
    return replace(record, holders={**record.holders, user: holder})


def record_expiry(record: BlobRecord, user: UserName, added_at: float) -> BlobRecord:
    """Note that the coming release of a task or batch from the time ``added_at`` ends no promise."""
    holder = record.holders.get(user, BlobHolder())
    holder = replace(holder, expired_at=max(holder.expired_at, added_at))
    return replace(record, holders={**record.holders, user: holder})


def record_release(record: BlobRecord, user: UserName, used_at: float, now: float) -> BlobRecord:
    """Make a blob a candidate, because an object of ``user`` from the time ``used_at`` has released it."""
    holders = dict(record.holders)
    # An output is uploaded after its task was added.
    for name, time in ((user, used_at), (NO_USER, now)):
        holder = holders.get(name, BlobHolder())
        if time > holder.expired_at:
            holder = replace(holder, withdrawn_at=max(holder.withdrawn_at, time))
        holders[name] = replace(holder, used_at=max(holder.used_at, time))
    return _check_by(replace(record, holders=holders, released_at=now), now)


def _check_by(record: BlobRecord, time: float) -> BlobRecord:
    return record if record.check_at and record.check_at <= time else replace(record, check_at=time)


def reconcile(
    record: BlobRecord,
    size: int,
    users: Collection[UserName],
    referrers: Collection[UserName],
    now: float,
) -> BlobRecord:
    """Add what the blob store knows and the record lacks, as after a crash, a restore or an upgrade.

    A user's grace period begins now, unless the user is known to have used the blob.
    """
    holders = dict(record.holders)
    is_new = record.size is None
    for user in {*users, NO_USER} if is_new and not users else users:
        holder = holders.get(user, BlobHolder())
        if not holder.has_access:
            was_used = holder.used_at or user in referrers
            holders[user] = replace(
                holder,
                has_access=True,
                is_charged=user != NO_USER,
                touched_at=0.0 if was_used else now,
            )
    return replace(record, size=size, holders=holders)


def review(
    record: BlobRecord, referrers: Collection[UserName], now: float, retention: Retention
) -> BlobRecord:
    """Decide who pays for a blob, and when to check it again. ``referrers`` are the users that reference it.

    If the new ``check_at`` is not later than ``now``, the blob may be deleted.
    """
    grace_ends = {
        user: end
        for user, holder in record.holders.items()
        if holder.has_grace
        and user not in referrers
        and (end := holder.touched_at + _choose_grace(user, retention)) > now
    }

    with_access = {user for user, holder in record.holders.items() if holder.has_access} - {NO_USER}
    payers = with_access & {*referrers, *grace_ends}
    if referrers and with_access.isdisjoint(referrers):
        # Nobody else would pay, as for the test cases of a deleted problem that submissions still name.
        payers |= record.charges.keys()

    is_needed = bool(referrers or grace_ends)
    holders = {
        user: replace(
            holder,
            is_charged=user in payers,
            awaits_deletion=not is_needed and (holder.is_charged or holder.awaits_deletion),
        )
        for user, holder in record.holders.items()
    }

    if referrers:
        grace_ends.pop(NO_USER, None)
    last_check = None if referrers else record.released_at + retention.delay
    return replace(record, holders=holders, check_at=min(grace_ends.values(), default=last_check))


def waive_deleted_bytes(record: BlobRecord) -> BlobRecord:
    """Stop counting a blob against those who have deleted it, because the server cannot remove it now."""
    holders = {user: replace(h, awaits_deletion=False) for user, h in record.holders.items()}
    return replace(record, holders=holders)


def _choose_grace(user: UserName, retention: Retention) -> float:
    return retention.output_grace if user == NO_USER else retention.grace
