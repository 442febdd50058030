"""Storage quotas of users, and the spool for unfinished uploads.

A periodic job measures usage, and writes between two measurements are added to it. Usage is measured again
before a request is rejected.

An upload is charged to the part of its name before the last slash: a user, or an executor or volunteer that
uploads results.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from cachetools import LRUCache
from msgspec.structs import replace

from accord.config import JudicatorSettings
from accord.core.cluster.node_identity import EXECUTOR, PUBLIC_ROLE
from accord.core.model import ids
from accord.core.model.blob_groups import MAX_GROUP_BYTES, MAX_LOOKUP_BLOBS, check_group_size
from accord.core.model.errors import DiskFull, Invalid, NotFound, StorageFull, TooLarge, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.core.model.result import inline_content
from accord.core.model.task import NewTask
from accord.core.model.units import format_size
from accord.core.model.user import (
    DEFAULT_QUOTA_DIVISOR,
    MIN_CHARGED_FILE_BYTES,
    NO_USER,
    DiskSpace,
    Storage,
    UserStorage,
    check_space,
    disk_hold_reason,
    find_payer,
    name_deleted_account,
    strip_account_suffix,
)
from accord.judicator.records.blob_ledger import BlobLedger
from accord.judicator.records.storage_kinds import StorageKinds
from accord.ports.blobs import SmallBlob
from accord.ports.clock import Clock
from accord.ports.judicator import StorageCalls, UploadCalls
from accord.ports.reports import MAX_UPLOAD_LEAD_BYTES, BlobCalls
from accord.ports.store import Store
from accord.system import disk

MEASURE_INTERVAL_SECONDS = 1.0
RESCAN_BACKOFF_FACTOR = 100.0
"""The pause before the next scan of the apps' documents, as a multiple of a scan's duration."""
MAX_RESCAN_PAUSE_SECONDS = 45.0
MAX_LISTED_USERS = 1_000
RESULT_RESERVE_DIVISOR = 4
"""The reserve is the disk space that new tasks and uploads must leave free. Results may use it, except
for the reserve divided by this number.
"""
MAX_DELETED_QUOTAS = 4
"""A user waits while more than this many quotas of their deleted blobs are still on the disk."""
DELETION_RETRY_SECONDS = 3
SHORTAGE_SECONDS = 120.0
"""After a result did not fit, the disk counts as short of space for this long."""


class _UsageCounter:
    """Bytes by user: the last measurement plus what was added since."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._measured: Mapping[UserName, int] = {}
        self._added: Counter[UserName] = Counter()

    def get(self, user: UserName) -> int:
        with self._lock:
            return self._measured.get(user, 0) + self._added[user]

    def users(self) -> set[UserName]:
        with self._lock:
            return {*self._measured, *self._added}

    def add(self, user: UserName, size: int) -> None:
        with self._lock:
            self._added[user] += size

    def measure(self, read: Callable[[], Mapping[UserName, int]]) -> None:
        """Measure again. Concurrent additions may count twice until the next time, but are never lost."""
        with self._lock:
            before = Counter(self._added)
        measured = read()
        with self._lock:
            self._measured = measured
            self._added -= before


class StorageQuota(StorageCalls):
    """Enforces the users' quotas and the disk reserve, and measures usage as a periodic job. Thread-safe."""

    name = "storage"
    interval_seconds = MEASURE_INTERVAL_SECONDS

    def __init__(
        self, store: Store, blobs: BlobLedger, clock: Clock, settings: JudicatorSettings
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._settings = settings

        self.get_upload_usage: Callable[[], Mapping[UserName, int]] = dict
        """Returns the bytes of unfinished uploads by user."""
        self.kinds = StorageKinds(store, clock)
        """What users store besides tasks. It counts as files."""
        self.observe_refusal: Callable[[UserName, int], None] = lambda _user, _size: None
        """Called with the user and the bytes, whenever a quota refuses them."""

        self._lock = threading.Lock()
        self._space: DiskSpace | None = None
        """The last measurement of the disk. None before the first measurement; nothing is rejected
        until then.
        """
        self._limits: dict[UserName, int] = {}
        self._task_bytes = _UsageCounter()
        self._file_bytes = _UsageCounter()
        self._disk_bytes = _UsageCounter()
        self._other_bytes: Counter[UserName] = Counter()
        self._counted_blobs: set[tuple[UserName, Digest]] = set()
        """The blobs counted since the last measurement."""

        self._measured_at = self._next_scan_at = -math.inf
        self._short_until = -math.inf
        self._hold_reasons: dict[UserName, str] = {}
        """Why tasks are not dispatched, by user. The reason under ``NO_USER`` applies to everyone."""

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Measure usage. Returns 0, to wait for the next interval."""
        started_at = self._clock.monotonic()
        if started_at >= self._next_scan_at:
            # This can be slow, so it runs without the lock.
            self._other_bytes = self.kinds.count_bytes()
            pause = RESCAN_BACKOFF_FACTOR * (self._clock.monotonic() - started_at)
            self._next_scan_at = started_at + min(pause, MAX_RESCAN_PAUSE_SECONDS)
        with self._lock:
            self._measure()
        return 0

    def _measure_files(self) -> Counter[UserName]:
        self._counted_blobs = set()
        self._blobs.flush()
        return self._other_bytes + Counter(self._store.file_bytes_by_user())

    def _measure(self) -> None:
        started_at = self._clock.monotonic()
        self._limits = {
            user.name: user.storage for user in self._store.users() if user.storage is not None
        }
        self._task_bytes.measure(self._store.usage_by_user)
        self._disk_bytes.measure(self._measure_disk)
        with contextlib.suppress(
            DiskFull
        ):  # the last figures stay, and the disk is reported as full
            self._file_bytes.measure(self._measure_files)
        self._update_hold_reasons()
        self._measured_at = started_at

    def _list_users(self) -> set[UserName]:
        names = self._task_bytes.users() | self._file_bytes.users()
        return {UserName(strip_account_suffix(name)) for name in names}

    def explain_deletion_backlog(self, user: UserName) -> str:
        """Return why a user must wait for deleted blobs to leave the disk, or an empty string."""
        deleted_bytes = self._file_bytes.get(name_deleted_account(user))
        if deleted_bytes <= MAX_DELETED_QUOTAS * self.get_limit(user):
            return ""
        return (
            f"{format_size(deleted_bytes)} of {user}'s deleted files are still on the disk, more than "
            f"{MAX_DELETED_QUOTAS} times the quota. Wait up to five minutes, or have the quota raised."
        )

    def check_deletion_backlog(self, user: UserName) -> None:
        """Raise StorageFull with ``retry_after`` if the user must wait before uploading more."""
        if reason := self.explain_deletion_backlog(user):
            self.observe_refusal(user, 0)
            raise StorageFull(reason, retry_after=DELETION_RETRY_SECONDS)

    def _update_hold_reasons(self) -> None:
        uploads = self.get_upload_usage()
        reasons = {
            user: self._usage_of(user, uploads).hold_reason or self.explain_deletion_backlog(user)
            for user in self._list_users()
        }
        if self._space is not None:
            reasons[NO_USER] = disk_hold_reason(self._space, self._reserve_bytes(self._space))
        self._hold_reasons = {user: reason for user, reason in reasons.items() if reason}

    def _measure_disk(self) -> Mapping[UserName, int]:
        self._space = self._store.disk_space()
        return {}

    def _measure_if_stale(self) -> bool:
        """Measure unless the last measurement is recent. Return whether it measured."""
        with self._lock:
            if self._clock.monotonic() < self._measured_at + MEASURE_INTERVAL_SECONDS:
                return False
            self._measure()
            return True

    def storage(self, user: str) -> Storage:
        self._measure_if_stale()
        storage = self._storage_of({UserName(user)})
        # Every page asks for this, and only a warning needs the parts.
        return self._add_parts(storage) if storage.users[0].is_near_limit else storage

    def all_storage(self) -> Storage:
        self._measure_if_stale()
        uploaders = {*self.get_upload_usage()}
        return self._add_parts(self._storage_of(self._list_users() | uploaders))

    def _add_parts(self, storage: Storage) -> Storage:
        users = (replace(usage, parts=self.kinds.divide(usage)) for usage in storage.users)
        return replace(storage, users=tuple(users))

    def _storage_of(self, names: set[UserName]) -> Storage:
        space = self._space or DiskSpace(free=0, size=0)
        uploads = self.get_upload_usage()
        usages = sorted(
            (self._usage_of(item, uploads) for item in names),
            key=lambda item: (-item.used, item.user),
        )
        return Storage(
            users=tuple(usages[:MAX_LISTED_USERS]),
            space=space,
            reserve=self._reserve_bytes(space),
        )

    def _reserve_bytes(self, space: DiskSpace) -> int:
        return space.reserve(self._settings.disk_reserve)

    def _usage_of(self, user: UserName, uploads: Mapping[UserName, int]) -> UserStorage:
        disk_size = self._space.size if self._space else 0
        return UserStorage(
            user=user,
            tasks=self._task_bytes.get(user),
            files=self._file_bytes.get(user),
            uploads=uploads.get(user, 0),
            limit=self._limits.get(
                user, self._settings.user_storage or disk_size // DEFAULT_QUOTA_DIVISOR
            ),
        )

    def check_capacity(self, user: UserName, new_bytes: int = 0, *, spooled_bytes: int = 0) -> None:
        """Raise StorageFull if ``new_bytes`` exceed the user's quota or the free disk space.

        ``spooled_bytes`` is the part of the same upload that has already arrived. ``NO_USER`` uploads
        results, which have no quota and may use most of the reserve.
        """
        try:
            self._check_capacity(user, new_bytes, spooled_bytes)
        except StorageFull:
            self._measure_if_stale()
            try:
                self._check_capacity(user, new_bytes, spooled_bytes)
            except StorageFull as error:
                if "limit" in error.fields:  # the quota is full, not the disk
                    self.observe_refusal(user, spooled_bytes + new_bytes)
                raise

    def _check_capacity(self, user: UserName, new_bytes: int, spooled_bytes: int) -> None:
        if self._space is None:
            return
        # Committing an upload copies all of it, so it needs that space again.
        needed = self._disk_bytes.get(NO_USER) + spooled_bytes + new_bytes
        reserve = self._reserve_bytes(self._space)
        if user != NO_USER:
            other_upload_bytes = self.get_upload_usage().get(user, 0) - spooled_bytes
            self._usage_of(user, {user: other_upload_bytes}).check(spooled_bytes + new_bytes)
            check_space(self._space, reserve, needed)
        elif self._space.free - needed < reserve // RESULT_RESERVE_DIVISOR:
            raise DiskFull

    @property
    def disk_problem(self) -> str:
        """Why the disk accepts no new tasks, or an empty string if it does."""
        try:
            if self._space is not None:
                check_space(self._space, self._reserve_bytes(self._space), 0)
        except StorageFull as error:
            return error.message
        return ""

    def record_shortage(self) -> None:
        self._short_until = self._clock.monotonic() + SHORTAGE_SECONDS

    @property
    def is_short_of_space(self) -> bool:
        """True if idle uploads and unused outputs, which are normally kept for a while, should be
        deleted now.
        """
        return bool(self.disk_problem) or self._clock.monotonic() < self._short_until

    def get_limit(self, user: UserName) -> int:
        """Return a user's quota in bytes, or 0 if it is not known yet."""
        return self._usage_of(user, {}).limit

    def has_capacity(self, user: UserName) -> bool:
        try:
            self.check_capacity(user, 1)
        except StorageFull:
            return False
        return True

    def has_room(self, user: UserName, new_bytes: int) -> bool:
        """Return whether ``new_bytes`` fit into the user's quota, by the last measurement."""
        usage = self._usage_of(user, self.get_upload_usage())
        return not usage.limit or usage.used + new_bytes <= usage.limit

    def has_spare_capacity(self, user: UserName, new_bytes: int) -> bool:
        """Return whether optional files would leave half of the quota, even if deleted files count."""
        self._measure_if_stale()
        usage = self._usage_of(user, self.get_upload_usage())
        deleted_bytes = self._file_bytes.get(name_deleted_account(user))
        return not usage.limit or usage.used + deleted_bytes + new_bytes <= usage.limit // 2

    def hold_reason(self, user: UserName) -> str:
        """Return why the user's tasks are not dispatched, or an empty string if they are."""
        return self._hold_reasons.get(NO_USER) or self._hold_reasons.get(user, "")

    @property
    def held_users(self) -> frozenset[UserName]:
        """The users who are so far over their quota that their results could fill the disk."""
        return frozenset(self._hold_reasons)

    @property
    def holds_all_tasks(self) -> bool:
        """True if the disk is too full for more results."""
        return NO_USER in self._hold_reasons

    def charge_tasks(self, new_tasks: Sequence[NewTask]) -> None:
        """Charge the inline contents of new tasks to their users. Raises StorageFull."""
        sizes: Counter[UserName] = Counter()
        for new_task in new_tasks:
            sizes[new_task.user] += sum(len(c.inline or b"") for c in new_task.spec.contents)
        for user, size in sizes.items():
            self.charge(user, size)

    def charge(self, user: UserName, size: int) -> None:
        """Charge ``size`` bytes in the store to a user. Raises StorageFull."""
        self.check_capacity(user, size)
        self._task_bytes.add(user, size)
        self._disk_bytes.add(NO_USER, size)

    def record_disk_write(self, size: int) -> None:
        self._disk_bytes.add(NO_USER, size)

    def record_blob(self, user: UserName, digest: Digest, size: int) -> None:
        """Charge a committed upload to its user, only once if it is uploaded repeatedly."""
        if find_payer(user) != NO_USER and (user, digest) not in self._counted_blobs:
            self._counted_blobs.add((user, digest))
            self._file_bytes.add(find_payer(user), max(size, MIN_CHARGED_FILE_BYTES))

    def record_result(self, user: UserName, digest: Digest, size: int) -> None:
        """Charge a result's blob at once. A batch could fill a disk before the next measurement."""
        self.record_blob(user, digest, size)
        if self._space is not None and (reason := self._usage_of(user, {}).hold_reason):
            self._hold_reasons = {**self._hold_reasons, user: reason}


MAX_CHUNK_BYTES = 1 << 20
MAX_UPLOAD_NAME_CHARS = 300
MAX_OPEN_UPLOADS = 1_000
MAX_OPEN_UPLOADS_PER_OWNER = 100
"""The most unfinished uploads of one owner. One more evicts the owner's least recently used upload."""
MAX_EARLY_CHUNKS = 512
MAX_REMEMBERED_COMMITS = 10_000
"""Commits are remembered so that a caller whose response was lost can repeat the call."""
UPLOAD_IDLE_TTL_SECONDS = 3600.0
LEFTOVER_TTL_SECONDS = 30.0
"""How long a disk that is short of space keeps an idle upload, or an output that no result names."""
_USER_OWNER_PREFIX = "user/"
"""The prefix of upload owners that are users. Other owners upload results, which no user quota
applies to.
"""


class _Upload:
    def __init__(self, owner: str, path: Path, now: float) -> None:
        self.owner = owner
        self.path = path
        self.lock = threading.Lock()
        self.size = 0
        """The number of bytes before the first gap."""
        self.early_chunks: dict[int, int] = {}
        """The end of each chunk that has arrived after a gap, by its offset."""
        self.last_write_at = now
        self.is_discarded = False

    @property
    def is_from_executor(self) -> bool:
        return self.owner.partition("/")[0] in (EXECUTOR, PUBLIC_ROLE)

    def accepts(self, offset: int, length: int) -> bool:
        return offset <= self.size or (
            self.is_from_executor
            and offset + length <= self.size + MAX_UPLOAD_LEAD_BYTES
            and len(self.early_chunks) < MAX_EARLY_CHUNKS
        )

    def write(self, offset: int, data: bytes) -> None:
        if offset <= self.size and not self.early_chunks:
            self.size = _write_chunk(self.path, offset, data)
            return
        with os.fdopen(os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.seek(offset)
            file.write(data)
        self.early_chunks[offset] = max(offset + len(data), self.early_chunks.get(offset, 0))
        for start in sorted(self.early_chunks):
            if start <= self.size:
                self.size = max(self.size, self.early_chunks.pop(start))


class UploadSpool(UploadCalls, BlobCalls):
    """Collects chunked uploads on disk, commits them as blobs, and serves blob reads.

    One owner may use at most half of ``max_bytes``.
    """

    def __init__(
        self,
        blobs: BlobLedger,
        clock: Clock,
        directory: Path,
        max_bytes: int,
        storage: StorageQuota,
    ) -> None:
        self._storage = storage
        storage.get_upload_usage = self.usage_by_user
        self._blobs = blobs
        self._clock = clock
        self._directory = directory
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._open_uploads: dict[str, _Upload] = {}
        self._committed: LRUCache[str, tuple[Digest, int]] = LRUCache(MAX_REMEMBERED_COMMITS)

    def start(self) -> None:
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for leftover in self._directory.glob("*.part"):
            leftover.unlink()

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        if len(data) > MAX_CHUNK_BYTES:
            raise TooLarge("A chunk of an upload can have at most 1 MiB. Send smaller chunks.")
        if not 1 <= len(upload) <= MAX_UPLOAD_NAME_CHARS:
            raise Invalid(
                f"The name of an upload has 1 to {MAX_UPLOAD_NAME_CHARS} characters.",
                field="upload",
            )

        entry = self._find_upload(upload)
        if entry is None:
            if offset:
                raise _gap_error(0, offset)
            self._evict_if_at_limit(upload)
            entry = self._open_upload(upload)

        # The per-upload lock serializes the writes of concurrent chunks.
        with entry.lock:
            entry.last_write_at = self._clock.monotonic()
            if entry.is_discarded or not entry.accepts(offset, len(data)):
                raise _gap_error(0 if entry.is_discarded else entry.size, offset)

            new_bytes = offset + len(data) - entry.size
            try:
                self._check_spool_space(entry, new_bytes)
            except Unavailable:
                if self._must_give_way(entry):
                    self._discard(upload, entry)
                raise

            with self._discard_if_full(upload, entry):
                self._storage.check_deletion_backlog(_owner_to_user(entry.owner))
                self._storage.check_capacity(
                    _owner_to_user(entry.owner), new_bytes, spooled_bytes=entry.size
                )
                # In a cluster, the store is on another disk than the spool.
                disk.require_room(self._directory, new_bytes)
                entry.write(offset, data)
        self._storage.record_disk_write(len(data))

    def _must_give_way(self, upload: _Upload) -> bool:
        """Return whether an upload that lacks space should start again, so that a larger one can finish.

        An executor sends several files at once. If all kept their space, they could wait for each other
        forever.
        """
        active_since = upload.last_write_at - LEFTOVER_TTL_SECONDS
        with self._lock:
            return upload.is_from_executor and any(
                other.size >= upload.size and other.last_write_at > active_since
                for other in self._open_uploads.values()
                if other.owner == upload.owner and other is not upload
            )

    @contextlib.contextmanager
    def _discard_if_full(self, name: str, upload: _Upload) -> Iterator[None]:
        """Free an upload's space if it cannot be completed. Raises StorageFull then."""
        try:
            yield
        except (StorageFull, OSError) as error:
            self._discard(name, upload)
            if isinstance(error, DiskFull) or disk.is_full_error(error):
                self._storage.record_shortage()
                raise DiskFull from error
            raise

    def upload_size(self, upload: str) -> int:
        entry = self._find_upload(upload)
        return entry.size if entry else 0

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        expected_digest = ids.parse_digest(expected) if expected else None
        entry = self._find_upload(upload)
        if entry is None:
            return self._committed_blob(upload)

        # Held while the blob is stored, so that a repeated call waits for the result.
        with entry.lock:
            if entry.is_discarded:
                return self._committed_blob(upload)
            if entry.early_chunks:
                raise _gap_error(entry.size, min(entry.early_chunks))

            try:
                with self._discard_if_full(upload, entry):
                    blob = self._blobs.put(
                        _read_chunks(entry.path), UserName(user) or None, expected_digest
                    )
            except Invalid:  # digest mismatch: a retry cannot succeed
                self._discard(upload, entry)
                raise

            self._storage.record_blob(UserName(user), *blob)
            with self._lock:
                self._committed[upload] = blob
            self._discard(upload, entry)
            return blob

    def _committed_blob(self, name: str) -> tuple[Digest, int]:
        with self._lock:
            if name not in self._committed:
                raise NotFound("There is no such upload. Start it again.")
            return self._committed[name]

    def put_blobs(self, blobs: Sequence[bytes], user: str = "") -> None:
        check_group_size(len(blobs), sum(map(len, blobs)))
        contents = {inline_content(data): data for data in blobs}
        payer = find_payer(UserName(user))
        # One call must not add hundreds of files to a quota that has room for one.
        charged_bytes = sum(max(content.size, MIN_CHARGED_FILE_BYTES) for content in contents)
        users = [UserName(user)] if user else []

        try:
            self._storage.check_deletion_backlog(payer)
            self._storage.check_capacity(payer, charged_bytes)
            self._blobs.put_all([SmallBlob(data, users) for data in contents.values()])
        except DiskFull:
            self._storage.record_shortage()
            raise

        for content in contents:
            self._storage.record_disk_write(content.size)
            self._storage.record_blob(UserName(user), content.digest, content.size)

    def read_blobs(self, digests: Sequence[Digest]) -> list[bytes]:
        blobs = []
        total_bytes = 0
        for digest in digests:
            # One byte more than fits shows that the blob is too large.
            max_bytes = MAX_GROUP_BYTES - total_bytes + 1
            blobs.append(b"".join(self._blobs.read(ids.parse_digest(digest), 0, max_bytes)))
            total_bytes += len(blobs[-1])
            check_group_size(len(digests), total_bytes)
        return blobs

    def blob_size_for(self, digest: Digest, user: str) -> int | None:
        return self.find_blobs([digest], user, keep=False).get(digest)

    def find_blobs(self, digests: Sequence[Digest], user: str, keep: bool) -> dict[Digest, int]:  # noqa: FBT001  # RPC arguments are positional
        if len(digests) > MAX_LOOKUP_BLOBS:
            raise TooLarge(f"At most {MAX_LOOKUP_BLOBS:,} blobs are looked up at once. Send fewer.")
        if not user:
            return {}
        return self._blobs.find_for_client(digests, UserName(user), is_promised=keep)

    def allow_blob(self, digest: Digest, user: str) -> int | None:
        size = self._blobs.allow(digest, UserName(user))
        return self._blobs.begin_grace_period(digest, UserName(user), size)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        if offset < 0 or size < 0:
            raise Invalid("offset and size must not be negative.", field="offset")
        return b"".join(
            self._blobs.read(ids.parse_digest(digest), offset, min(size, MAX_CHUNK_BYTES))
        )

    def blob_size(self, digest: Digest) -> int | None:
        return self._blobs.size(ids.parse_digest(digest))

    def usage_by_user(self) -> Counter[UserName]:
        """Return the bytes of unfinished uploads by user. Other owners are left out."""
        usage: Counter[UserName] = Counter()
        with self._lock:
            for upload in self._open_uploads.values():
                usage[_owner_to_user(upload.owner)] += upload.size
        del usage[NO_USER]
        return usage

    def discard_stale(self) -> int:
        """Discard the uploads that have been idle for too long, and return their number."""
        is_short = self._storage.is_short_of_space
        ttl = LEFTOVER_TTL_SECONDS if is_short else UPLOAD_IDLE_TTL_SECONDS
        cutoff = self._clock.monotonic() - ttl
        with self._lock:
            stale = {n: u for n, u in self._open_uploads.items() if u.last_write_at <= cutoff}
        return sum(self._discard_if_idle(name, upload, cutoff) for name, upload in stale.items())

    def _evict_if_at_limit(self, name: str) -> None:
        owner = _upload_owner(name)
        with self._lock:
            owner_uploads = {
                n: u for n, u in self._open_uploads.items() if owner and u.owner == owner
            }
        if len(owner_uploads) >= MAX_OPEN_UPLOADS_PER_OWNER:
            oldest = min(owner_uploads, key=lambda n: owner_uploads[n].last_write_at)
            self._discard_if_idle(
                oldest, owner_uploads[oldest], owner_uploads[oldest].last_write_at
            )

    def _discard_if_idle(self, name: str, upload: _Upload, cutoff: float) -> bool:
        """Discard an upload unless it was written to after ``cutoff``. Return whether it was discarded."""
        with upload.lock:
            if upload.is_discarded or upload.last_write_at > cutoff:
                return False
            self._discard(name, upload)
            return True

    def _find_upload(self, name: str) -> _Upload | None:
        with self._lock:
            return self._open_uploads.get(name)

    def _open_upload(self, name: str) -> _Upload:
        path = self._directory / f"{hashlib.sha256(name.encode()).hexdigest()}.part"
        with self._lock:
            existing = self._open_uploads.get(name)
            if existing is not None:
                return existing
            if len(self._uploads_in_same_pool(_upload_owner(name))) >= MAX_OPEN_UPLOADS:
                raise Unavailable("There are too many uploads now. Try again later.")
            upload = self._open_uploads[name] = _Upload(
                _upload_owner(name), path, self._clock.monotonic()
            )
            self._committed.pop(name, None)
            return upload

    def _uploads_in_same_pool(self, owner: str) -> list[_Upload]:
        """Return the uploads that share limits with this owner's. Users' uploads and executors'
        uploads have separate limits, so that users cannot block results.
        """
        is_user = owner.startswith(_USER_OWNER_PREFIX)
        return [
            upload
            for upload in self._open_uploads.values()
            if upload.owner.startswith(_USER_OWNER_PREFIX) == is_user
        ]

    def _check_spool_space(self, upload: _Upload, new_bytes: int) -> None:
        """Raise TooLarge or Unavailable if the bytes do not fit. Concurrent chunks may overshoot by 1 MiB
        each.
        """
        if new_bytes <= 0:
            return
        owner_limit = self._max_bytes // 2
        if upload.size + new_bytes > owner_limit:
            raise TooLarge(
                f"An upload has at most {format_size(owner_limit)} here (judicator.upload_space).",
                limit=owner_limit,
            )
        with self._lock:
            pool = self._uploads_in_same_pool(upload.owner)
        owner_bytes = sum(other.size for other in pool if other.owner == upload.owner)
        if upload.owner and owner_bytes + new_bytes > owner_limit:
            raise Unavailable(
                "Your unfinished uploads fill their space. Finish one, or try again later."
            )
        if sum(other.size for other in pool) + new_bytes > self._max_bytes:
            raise Unavailable("The space for uploads is full. Try again later.")

    def _discard(self, name: str, upload: _Upload) -> None:
        upload.is_discarded = True
        with self._lock:
            del self._open_uploads[name]
        with contextlib.suppress(FileNotFoundError):
            upload.path.unlink()


def _upload_owner(name: str) -> str:
    return name.rpartition("/")[0]


def _owner_to_user(owner: str) -> UserName:
    return (
        find_payer(UserName(owner.removeprefix(_USER_OWNER_PREFIX)))
        if owner.startswith(_USER_OWNER_PREFIX)
        else NO_USER
    )


def _gap_error(size: int, offset: int) -> Invalid:
    return Invalid(
        f"The upload has {size} bytes, so a chunk at {offset} would leave a gap. "
        f"Continue from {size}.",
        field="offset",
    )


def _write_chunk(path: Path, offset: int, data: bytes) -> int:
    """Write a chunk and return the file size. A repeat is harmless; different data truncates the file
    there.
    """
    with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
        file.seek(offset)
        existing = file.read(len(data))
        if not data.startswith(existing):
            file.seek(offset)
            file.truncate()
            existing = b""
        file.write(data[len(existing) :])
        return file.seek(0, 2)


def _read_chunks(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(MAX_CHUNK_BYTES):
            yield chunk
