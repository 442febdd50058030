"""TaskReader one task, now or when it changes: ``get`` with a wait, ``follow``, and its certificate."""

from __future__ import annotations

import base64
import binascii

import msgspec

from accord.core.grading.redaction import disclosed, is_secret
from accord.core.lifecycle.certificate import MOST, canonical, statement_of, written
from accord.core.lifecycle.status import shown_replica, status_of
from accord.core.model.errors import Invalid, NotFound, TooLarge
from accord.core.model.ids import TaskId
from accord.core.model.replica import Phase, Replica, ReplicaState
from accord.core.model.result import Content
from accord.core.model.serialization import finite
from accord.core.model.task import Task
from accord.judicator.context import Shared
from accord.judicator.state.task_updater import streams
from accord.ports.judicator import News, TaskReadCalls, TaskView
from accord.ports.nodes import Signer
from accord.ports.reports import STREAMS
from accord.ports.store import Chunk

LONGEST_WAIT = 60.0
"""Seconds for which a reader is held at most."""
GLANCE = 0.5
"""Seconds between two looks at live output that comes in at another judicator."""
PIECE = 64 * 1024
"""Bytes of one stream in one News at most."""


class Cursor(msgspec.Struct, frozen=True, kw_only=True):
    """The position of a follower. It is sent as a text that means nothing to the client."""

    version: int = 0
    """Of the task, as it was shown last."""
    progress: str = ""
    """The phases of its replicas, as they were shown last."""
    number: int = -1
    """The replica whose output was given."""
    offsets: dict[str, int] = {}
    """Bytes of each stream that were given."""

    def text(self) -> str:
        """The cursor as it travels."""
        return base64.urlsafe_b64encode(msgspec.json.encode(self)).decode()

    @staticmethod
    def parse(text: str) -> Cursor:
        """The cursor that a text spells; of nothing given where it is empty. Raises Invalid.

        >>> Cursor.parse(Cursor(version=3, offsets={"stdout": 7}).text()).offsets
        {'stdout': 7}
        >>> Cursor.parse("").number
        -1
        """
        if not text:
            return Cursor()
        try:
            cursor = _cursors.decode(base64.urlsafe_b64decode(text))
        except (binascii.Error, ValueError, msgspec.MsgspecError) as error:
            raise Invalid("cursor must come from an earlier page.", field="cursor") from error
        if any(offset < 0 for offset in cursor.offsets.values()):
            raise Invalid("cursor must come from an earlier page.", field="cursor")
        return cursor


_cursors = msgspec.json.Decoder(Cursor)


class TaskReader(TaskReadCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared, signer: Signer) -> None:
        self._reports_here = shared.registrations.reports_here
        """Returns whether an executor reports to this judicator, which then hears of its live output."""
        self._store = shared.store
        self._blobs = shared.blobs
        self._watchers = shared.watchers
        self._signer = signer

    def task(self, id_: TaskId) -> Task:
        """The document. NotFound."""
        found = self._store.get([id_]).get(id_)
        if found is None:
            raise NotFound(f"There is no task {id_}.", id=id_)
        return found

    def view(self, task: Task) -> TaskView:
        phases = self._phases(task)
        return TaskView(task=task, status=status_of(task, phases), phases=phases)

    def _phases(self, task: Task) -> dict[int, Phase]:
        running = {
            r.number: r.registration for r in task.replicas if r.state is ReplicaState.IN_PROGRESS
        }
        if not running:
            return {}
        notes = self._store.running(task.id)
        return {
            n: note.phase
            for n, note in sorted(notes.items())
            if running.get(n) == note.registration
        }

    def get(self, id_: TaskId, wait: float = 0.0) -> TaskView:
        if finite(wait) <= 0:
            return self.view(self.task(id_))
        with self._watchers.watch(id_, min(wait, LONGEST_WAIT)) as watch:
            while True:
                task = self.task(id_)
                if status_of(task).done or not watch.wait():
                    return self.view(task)

    def follow(self, id_: TaskId, cursor: str, wait: float) -> News:
        since = Cursor.parse(cursor)
        with self._watchers.watch(id_, min(max(finite(wait), 0.0), LONGEST_WAIT)) as watch:
            while True:
                task = disclosed(self.task(id_))
                news = self._news(task, since)
                if news.view or news.chunks or news.done or not watch.wait(self._glance(task)):
                    return news

    def _glance(self, task: Task) -> float | None:
        """Return the seconds until the next look: the store sends news of tasks, not of their live output."""
        running = [r.executor for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
        elsewhere = any(name and not self._reports_here(name) for name in running)
        return GLANCE if elsewhere else None

    def _news(self, task: Task, since: Cursor) -> News:
        view = self.view(task)
        shown = shown_replica(task)
        number = shown.number if shown else since.number
        given = dict(since.offsets) if number == since.number else {}
        chunks = self._chunks(task, shown, given) if shown else []
        final = view.status.done and not chunks
        progress = " ".join(f"{n}:{phase}" for n, phase in view.phases.items())
        changed = (task.version, progress) != (since.version, since.progress)
        # The final view comes when all output was given, so that whoever stops at it missed none.
        show = changed and (final or not view.status.done)
        for chunk in chunks:
            given[chunk.stream] = chunk.offset + len(chunk.data)
        after = Cursor(
            version=task.version if show else since.version,
            progress=progress if show else since.progress,
            number=number,
            offsets=given,
        )
        return News(
            view=view if show else None, chunks=tuple(chunks), cursor=after.text(), done=final
        )

    def _chunks(self, task: Task, shown: Replica, given: dict[str, int]) -> list[Chunk]:
        """Return the next piece of each stream, from the result once there is one."""
        stored = streams(shown.result) if shown.result else None
        sizes = {} if stored is not None else self._store.output_sizes(task.id, shown.number)
        chunks = []
        for stream in STREAMS[:2] if stored is None and is_secret(task) else STREAMS:
            offset = given.get(stream, 0)
            if stored is not None:
                data = self._read(stored.get(stream), offset)
            elif sizes.get(stream, 0) > offset:
                data = self._store.output(task.id, shown.number, stream, offset, PIECE)
            else:
                data = b""
            if data:
                chunks.append(
                    Chunk(
                        task=task.id, number=shown.number, stream=stream, offset=offset, data=data
                    )
                )
        return chunks

    def _read(self, found: Content | None, offset: int) -> bytes:
        if found is None or offset >= found.size:
            return b""
        if found.inline is not None:
            return found.inline[offset : offset + PIECE]
        try:
            return b"".join(self._blobs.read(found.digest, offset, PIECE))
        except NotFound:  # deleted by its age: a follower gets the state without it
            return b""

    def public_key(self) -> bytes:
        return self._signer.public_key

    def certificate(self, id_: TaskId) -> bytes:
        """Return a signed certificate as a file. Raises NotFound, NotDone, NoResult, TooLarge."""
        task = self.task(id_)
        key = self._signer.public_key
        statement = statement_of(task, key, self._store.now())
        data = written(statement, key, self._signer.sign(canonical(statement)))
        if len(data) > MOST:
            raise TooLarge(
                f"The certificate of the task would have {len(data)} bytes; at most {MOST} are "
                "allowed. Compare or keep fewer files.",
                bound=MOST,
            )
        return data
