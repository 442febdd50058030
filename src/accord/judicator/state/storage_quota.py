"""What users have stored, whether there is room for more, and blobs on their way in.

A duty measures every few seconds, and what comes in between is added. Who would be refused has it measured
anew.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from accord.config import JudicatorSettings
from accord.core.model import ids
from accord.core.model.errors import Invalid, NotFound, StorageFull, TooLarge, Unavailable
from accord.core.model.ids import Digest, TaskId, UserName
from accord.core.model.task import NewTask, Task, blobs
from accord.core.model.user import (
    LEAST_FILE,
    SHARE,
    Space,
    Storage,
    UserStorage,
    check_space,
    held_by,
)
from accord.core.scheduling.matching import Queue
from accord.ports.blobs import Blobs
from accord.ports.clock import Clock
from accord.ports.judicator import StorageCalls, UploadCalls
from accord.ports.reports import BlobCalls
from accord.ports.store import Store

OFTEN = 1.0
"""Seconds between two measurements."""
SPARING = 100.0
"""Seconds until all files are looked at again, for each second that it took."""
RELEASED = 10.0
"""Seconds for which the files of a purged task stay: a task that names them may be on its way."""
LISTED = 1_000
"""Users in one answer."""
NOBODY = UserName("")
"""Stands for what is no user's."""


class _Count:
    """Bytes by user: as they were measured, and what came in since."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._measured: Mapping[UserName, int] = {}
        self._since: Counter[UserName] = Counter()

    def of(self, user: UserName) -> int:
        with self._lock:
            return self._measured.get(user, 0) + self._since[user]

    def users(self) -> set[UserName]:
        with self._lock:
            return {*self._measured, *self._since}

    def add(self, user: UserName, size: int) -> None:
        with self._lock:
            self._since[user] += size

    def measure(self, read: Callable[[], Mapping[UserName, int]]) -> None:
        """What comes in while this reads may be counted twice until the next time, but is never left out."""
        with self._lock:
            before = Counter(self._since)
        measured = read()
        with self._lock:
            self._measured = measured
            self._since -= before


class StorageLimits(StorageCalls):
    """See the module's docstring. Any thread may call it."""

    name = "storage"
    every = OFTEN

    def __init__(
        self, store: Store, blobs: Blobs, clock: Clock, settings: JudicatorSettings
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._clock = clock
        self._settings = settings
        self.uploads: Callable[[], Mapping[UserName, int]] = dict
        """Returns the bytes of unfinished uploads by user."""
        self.besides: Callable[[], Counter[UserName]] = Counter
        """Returns the bytes by user that are neither tasks nor blobs. They count as files."""
        self._lock = threading.Lock()
        self._space: Space | None = None
        """None: not measured yet, and nothing is refused."""
        self._limits: dict[UserName, int] = {}
        self._tasks, self._files, self._disk = _Count(), _Count(), _Count()
        self._noted: set[tuple[UserName, Digest]] = set()
        """The files that were counted since all were looked at."""
        self._measured = self._looked = -math.inf
        self._held: dict[UserName, str] = {}
        """The reasons why tasks are not sent, by user; ``NOBODY``'s is that for all."""

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """Measure everything. Never more to do at once."""
        if self._clock.monotonic() >= self._looked:
            self._look()
        with self._lock:
            self._measure()
        return 0

    def _look(self) -> None:
        """Look at all files. With very many that takes long, so nobody waits for it."""
        began = self._clock.monotonic()
        self._noted = set()
        self._files.measure(lambda: Counter(self._blobs.stored()) + self.besides())
        now = self._clock.monotonic()
        self._looked = now + SPARING * (now - began)

    def _measure(self) -> None:
        began = self._clock.monotonic()
        self._limits = {
            user.name: user.storage for user in self._store.users() if user.storage is not None
        }
        self._tasks.measure(self._store.stored)
        self._disk.measure(self._measure_disk)
        self._hold()
        self._measured = began

    def _hold(self) -> None:
        uploads = self.uploads()
        users = self._tasks.users() | self._files.users()
        held = {user: self._of(user, uploads).held for user in users}
        if self._space is not None:
            held[NOBODY] = held_by(self._space, self._reserve(self._space))
        self._held = {user: why for user, why in held.items() if why}

    def _measure_disk(self) -> Mapping[UserName, int]:
        self._space = self._store.space()
        return {}

    def _measure_again(self) -> bool:
        """Measure unless that was just done; whether it was."""
        with self._lock:
            if self._clock.monotonic() < self._measured + OFTEN:
                return False
            self._measure()
            return True

    def storage(self, user: str) -> Storage:
        self._measure_again()
        space, uploads = self._space or Space(free=0, size=0), self.uploads()
        all_ = self._tasks.users() | self._files.users() | {*uploads}
        names = {UserName(user)} if user else all_
        found = sorted(
            (self._of(one, uploads) for one in names), key=lambda one: (-one.used, one.user)
        )
        return Storage(
            users=tuple(found[:LISTED]),
            space=space,
            reserve=self._reserve(space),
        )

    def _reserve(self, space: Space) -> int:
        return space.reserve(self._settings.disk_reserve)

    def _of(self, user: UserName, uploads: Mapping[UserName, int]) -> UserStorage:
        size = self._space.size if self._space else 0
        return UserStorage(
            user=user,
            tasks=self._tasks.of(user),
            files=self._files.of(user),
            uploads=uploads.get(user, 0),
            limit=self._limits.get(user, self._settings.user_storage or size // SHARE),
        )

    def check(self, user: UserName, more: int = 0, *, there: int = 0) -> None:
        """Raise StorageFull where the user, or the disk, has no room; ``there`` bytes came before."""
        if user == NOBODY:
            return
        try:
            self._check(user, more, there)
        except StorageFull:
            if not self._measure_again():
                raise
            self._check(user, more, there)

    def _check(self, user: UserName, more: int, there: int) -> None:
        if self._space is None:
            return
        others = self.uploads().get(user, 0) - there
        self._of(user, {user: others}).check(there + more)
        written = self._disk.of(NOBODY) + there  # which is copied at the end
        check_space(self._space, self._reserve(self._space), written + more)

    def has_room(self, user: UserName) -> bool:
        try:
            self.check(user, 1)
        except StorageFull:
            return False
        return True

    def held(self, user: UserName) -> str:
        """Return the reason why the user's tasks are not sent; empty where they are."""
        return self._held.get(NOBODY) or self._held.get(user, "")

    def sendable(self, queues: Mapping[str, TaskId]) -> Mapping[str, TaskId]:
        """Return the queues whose tasks are sent. Results of others could fill the disk."""
        if not self._held:
            return queues
        return {key: first for key, first in queues.items() if not self.held(Queue.parse(key).user)}

    def admit(self, new: Sequence[NewTask]) -> None:
        """Count the contents of new tasks. Raises StorageFull where there is no room for them."""
        sizes: Counter[UserName] = Counter()
        for one in new:
            sizes[one.user] += sum(len(c.inline or b"") for c in one.spec.contents)
        for user, size in sizes.items():
            self.take(user, size)

    def take(self, user: UserName, size: int) -> None:
        """Count what is written into the store for a user. Raises StorageFull if there is no room."""
        self.check(user, size)
        self._tasks.add(user, size)
        self._disk.add(NOBODY, size)

    def note_written(self, size: int) -> None:
        """Count what was written to the disk."""
        self._disk.add(NOBODY, size)

    def note_file(self, user: UserName, digest: Digest, size: int) -> None:
        """Count an upload that is a file now; once, however often it is sent."""
        if user != NOBODY and (user, digest) not in self._noted:
            self._noted.add((user, digest))
            self._files.add(user, max(size, LEAST_FILE))

    def let_go(self, now: float) -> float:
        """Return the time for ``Blobs.release``: a sweep that is under way may have missed a task."""
        return now - self._settings.blob_grace + RELEASED

    def release(self, tasks: Sequence[Task]) -> None:
        """Let the files of tasks go that are about to be purged. Those that others use stay."""
        now = self._store.now()
        put = self.let_go(now)
        for task in tasks:
            inputs = {content.digest for content in task.spec.contents}
            found: dict[Digest, float] = {
                digest: task.add_time if digest in inputs else now for digest in blobs(task)
            }
            if found:
                self._blobs.release(found, task.user, put)
        self._measured = -math.inf


PIECE = 1 << 20
"""Bytes of one piece at most."""
LONGEST_NAME = 300
MOST_UPLOADS = 1_000
MOST_OWN = 100
"""UploadSpool under way of one owner. The next one takes the place of that which was silent longest."""
REMEMBERED = 10_000
"""UploadSpool that are remembered once they are blobs, for a caller whose answer was lost."""
FORGOTTEN_AFTER = 3600.0
"""Seconds since the last piece."""
_USER = "user/"
"""The owners that are users. What others send are results, which are always taken."""


class _Upload:
    def __init__(self, owner: str, path: Path, now: float) -> None:
        self.owner = owner
        self.path = path
        self.lock = threading.Lock()
        self.size = 0
        self.touched = now
        self.gone = False


class UploadSpool(UploadCalls, BlobCalls):
    """See the module's docstring. ``space`` is in bytes; one owner has at most half of it."""

    def __init__(
        self, blobs: Blobs, clock: Clock, spool: Path, space: int, storage: StorageLimits
    ) -> None:
        self._storage = storage
        storage.uploads = self.sizes
        self._blobs = blobs
        self._clock = clock
        self._spool = spool
        self._space = space
        self._lock = threading.Lock()
        self._open: dict[str, _Upload] = {}
        self._blobbed: OrderedDict[str, tuple[Digest, int]] = OrderedDict()

    def start(self) -> None:
        self._spool.mkdir(parents=True, exist_ok=True, mode=0o700)
        for left in self._spool.glob("*.part"):
            left.unlink()

    def write_blob(self, upload: str, offset: int, data: bytes) -> None:
        if len(data) > PIECE:
            raise TooLarge("A piece of an upload can have at most 1 MiB. Send smaller pieces.")
        if not 1 <= len(upload) <= LONGEST_NAME:
            raise Invalid(
                f"The name of an upload has 1 to {LONGEST_NAME} characters.", field="upload"
            )
        there = self._find(upload)
        if there is None:
            if offset:
                raise _gap(0, offset)
            self._make_room(upload)
            there = self._begin(upload)
        # The lock is one upload's own: it keeps two pieces of it in order on the disk.
        with there.lock:
            there.touched = self._clock.monotonic()
            if there.gone or offset > there.size:
                raise _gap(0 if there.gone else there.size, offset)
            more = offset + len(data) - there.size
            self._check_room(there, more)
            try:
                self._storage.check(_user(there.owner), more, there=there.size)
            except StorageFull:
                self._discard(upload, there)
                raise
            there.size = _write(there.path, offset, data)
        self._storage.note_written(len(data))

    def upload_size(self, upload: str) -> int:
        there = self._find(upload)
        return there.size if there else 0

    def commit_blob(self, upload: str, user: str = "", expected: str = "") -> tuple[Digest, int]:
        wanted = ids.digest(expected) if expected else None
        there = self._find(upload)
        if there is None:
            return self._blob_of(upload)
        # Held during the store's call, so that a repeat meanwhile waits for the answer.
        with there.lock:
            if there.gone:
                return self._blob_of(upload)
            try:
                blob = self._blobs.put(_chunks(there.path), UserName(user) or None, wanted)
            except Invalid:  # these are other bytes, and will be
                self._discard(upload, there)
                raise
            self._storage.note_file(UserName(user), *blob)
            with self._lock:
                self._blobbed[upload] = blob
                if len(self._blobbed) > REMEMBERED:
                    self._blobbed.popitem(last=False)
            self._discard(upload, there)
            return blob

    def _blob_of(self, name: str) -> tuple[Digest, int]:
        with self._lock:
            if name not in self._blobbed:
                raise NotFound("There is no such upload. Start it again.")
            return self._blobbed[name]

    def allow_blob(self, digest: Digest, user: str) -> int | None:
        return self._blobs.allow(digest, UserName(user))

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        if offset < 0 or size < 0:
            raise Invalid("offset and size must not be negative.", field="offset")
        return b"".join(self._blobs.read(ids.digest(digest), offset, min(size, PIECE)))

    def blob_size(self, digest: Digest, user: str = "") -> int | None:
        return (
            self._blobs.size_for(digest, UserName(user))
            if user
            else self._blobs.size(ids.digest(digest))
        )

    def sizes(self) -> Counter[UserName]:
        """Return the bytes of unfinished uploads by user; those of nobody else than users."""
        found: Counter[UserName] = Counter()
        with self._lock:
            for one in self._open.values():
                found[_user(one.owner)] += one.size
        del found[NOBODY]
        return found

    def forget(self) -> int:
        """Forget uploads that nobody added to for an hour; how many."""
        before = self._clock.monotonic() - FORGOTTEN_AFTER
        with self._lock:
            old = {n: u for n, u in self._open.items() if u.touched <= before}
        return sum(self._forget(name, upload, before) for name, upload in old.items())

    def _make_room(self, name: str) -> None:
        owner = _owner(name)
        with self._lock:
            there = {n: u for n, u in self._open.items() if owner and u.owner == owner}
        if len(there) >= MOST_OWN:
            oldest = min(there, key=lambda n: there[n].touched)
            self._forget(oldest, there[oldest], there[oldest].touched)

    def _forget(self, name: str, upload: _Upload, before: float) -> bool:
        """Unless it was added to since ``before``."""
        with upload.lock:
            if upload.gone or upload.touched > before:
                return False
            self._discard(name, upload)
            return True

    def _find(self, name: str) -> _Upload | None:
        with self._lock:
            return self._open.get(name)

    def _begin(self, name: str) -> _Upload:
        path = self._spool / f"{hashlib.sha256(name.encode()).hexdigest()}.part"
        with self._lock:
            there = self._open.get(name)
            if there is not None:
                return there
            if len(self._alike(_owner(name))) >= MOST_UPLOADS:
                raise Unavailable("There are too many uploads now. Try again later.")
            upload = self._open[name] = _Upload(_owner(name), path, self._clock.monotonic())
            self._blobbed.pop(name, None)
            path.touch(mode=0o600)
            return upload

    def _alike(self, owner: str) -> list[_Upload]:
        """Return the uploads that share room with this owner's: users take none from results."""
        of_user = owner.startswith(_USER)
        return [one for one in self._open.values() if one.owner.startswith(_USER) == of_user]

    def _check_room(self, upload: _Upload, more: int) -> None:
        """Pieces that come at the same moment may exceed the space, by 1 MiB each."""
        if more <= 0:
            return
        half = self._space // 2
        if upload.size + more > half:
            raise TooLarge(
                f"An upload has at most {half} bytes here (judicator.upload_space).", bound=half
            )
        with self._lock:
            there = self._alike(upload.owner)
        own = sum(one.size for one in there if one.owner == upload.owner)
        if upload.owner and own + more > half:
            raise Unavailable(
                "Your unfinished uploads fill their space. Finish one, or try again later."
            )
        if sum(one.size for one in there) + more > self._space:
            raise Unavailable("The space for uploads is full. Try again later.")

    def _discard(self, name: str, upload: _Upload) -> None:
        upload.gone = True
        with self._lock:
            del self._open[name]
        with contextlib.suppress(FileNotFoundError):
            upload.path.unlink()


def _owner(name: str) -> str:
    return name.rpartition("/")[0]


def _user(owner: str) -> UserName:
    return UserName(owner.removeprefix(_USER)) if owner.startswith(_USER) else NOBODY


def _gap(size: int, offset: int) -> Invalid:
    return Invalid(
        f"The upload has {size} bytes, so this piece for {offset} would leave a gap. "
        f"Continue from {size}.",
        field="offset",
    )


def _write(path: Path, offset: int, data: bytes) -> int:
    """Write a piece, and return the file's size. Several may send the same; what differs is replaced."""
    with path.open("r+b") as file:
        file.seek(offset)
        there = file.read(len(data))
        if not data.startswith(there):
            file.seek(offset)
            file.truncate()
            there = b""
        file.write(data[len(there) :])
        return file.seek(0, 2)


def _chunks(path: Path) -> Iterator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(PIECE):
            yield chunk
