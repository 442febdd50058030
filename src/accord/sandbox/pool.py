"""Boxes that run, and those that are kept between tasks.

For each slot the pool keeps a wiped box for its last user, mounts and disk limit, and a new one as a spare.
A thread makes spares, and ends what was not used for a while.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import threading
from collections.abc import Callable, Collection, Sequence

import msgspec

from accord import logs
from accord.core.model.errors import SandboxError
from accord.ports.clock import Clock
from accord.ports.sandbox import Mount
from accord.sandbox.accounting.base import Account, Accounting
from accord.sandbox.accounting.disk import DiskUsage
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.launch.bwrap import StartedBox
from accord.sandbox.reused_files import StayingFiles

_EMPTY_TIMEOUT = 30.0
"""Seconds for a killed box to be seen empty."""
_WIPE_TIMEOUT = 30.0
"""Seconds for the init to wipe: it gives up by itself long before."""
_LARGE = 8 << 20


class RunningBox:
    """A box with its init, which may outlive the task that has it. Only ``kill`` is thread-safe."""

    def __init__(self, started: StartedBox, name: str, accounting: Accounting) -> None:
        self.started = started
        self.wiped: Sequence[DiskUsage] | None = None
        """The use of its places, if the init emptied it after the last command already."""
        self.processors: Sequence[int] = ()
        """Those that its last command had."""
        self._released = False
        self._new = self._full = self._files()
        """What is in use in a new box, and in one with its staying files."""
        self.staying: StayingFiles | None = None
        """What is still there of the last case, for the next one."""
        try:
            self.account: Account = accounting.account(name, started.pid)
        except SandboxError:
            self._destroy()
            self._release()
            raise

    @property
    def is_large(self) -> bool:
        """True if it has files that take much memory."""
        return self.staying is not None and self._full[0].used > _LARGE

    def stay(self, saved: int) -> None:
        """Keep the files for the next case that were copied from ``saved`` just now, if that can be done."""
        with contextlib.suppress(OSError):  # then the next case gets a new copy
            self.staying = StayingFiles(self.started.roots[0], saved)
            self._full = self._files()

    def is_ready(self, saved: int | None) -> bool:
        """Return whether it is as new, or has what is ``saved`` there. Empty it if it has something else."""
        if self.staying is None or (saved is not None and self.staying.come_from(saved)):
            return True
        self._forget()
        return self.wipe()

    def wipe(self) -> bool:
        """Have the init empty the box but for what stays, and see that it did; else it is only fit to be
        ended.
        """
        if self.staying is not None and (touched := self.staying.touched()) is not True:
            left = (touched is False and self.wiped) or self._wipe(self.staying.inodes)
            if left == self._full:
                self.staying.touched()  # by the init
                return True
        self._forget()
        return (self.wiped or self._wipe()) == self._new

    def _forget(self) -> None:
        if self.staying is not None:
            self.staying.close()
            self.staying = self.wiped = None

    def _wipe(self, staying: Collection[int] = ()) -> Sequence[DiskUsage] | None:
        """Return the use of its places afterwards; None if the init could not empty it."""
        try:
            self.started.connection.set_timeout(_WIPE_TIMEOUT)
            self.started.connection.send(b"wipe", b" ".join(b"%d" % inode for inode in staying))
            answer = self.started.connection.recv()
        except ConnectionBroken:
            return None
        answer.close()
        return self._files() if answer.verb == b"clean" else None

    def _files(self) -> Sequence[DiskUsage]:
        """Return the bytes and files in use in each place that can be written: hidden files count too."""
        return self.started.disk.look(self.started.roots, fresh=True)

    def kill(self) -> None:
        """Kill everything in it; must not be called any more once it was ended."""
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(self.started.pidfd, signal.SIGKILL)

    def destroy(self) -> None:
        """Kill everything, and see that it is gone. Raises SandboxError where it is not."""
        if not self._released:
            self._destroy()

    def end(self) -> None:
        """Kill everything, see that it is gone, and release what the box held here; may be called twice."""
        if not self._released:
            self._destroy()
            self.account.close()
            self._release()

    def _destroy(self) -> None:
        """Kill everything, and wait for the last to die: the init of the namespace."""
        self.kill()
        if not all(gone(fd, _EMPTY_TIMEOUT) for fd in (self.started.pidfd, self.started.bwrap)):
            raise SandboxError("The box cannot be emptied, because a process in it does not end.")

    def _release(self) -> None:
        self._released = True
        self._forget()
        self.started.connection.socket.close()
        for fd in (
            self.started.pidfd,
            self.started.bwrap,
            self.started.stderr,
            *self.started.roots,
        ):
            os.close(fd)


def gone(pidfd: int, timeout: float) -> bool:
    """Return whether that process has ended, or does so within ``timeout`` seconds."""
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(timeout * 1000))


IDLE = 120.0
"""Seconds that a box is kept without being used."""
_IDLE_LARGE = 1.0
"""The same where it has large files of a case. The next case comes at once."""

_log = logs.get("sandbox.pool")


class PoolKey(msgspec.Struct, frozen=True):
    """All that a box was made for, save its user: only its equal can stand in for it."""

    slot: int
    disk: int
    mounts: tuple[Mount, ...]
    identities: tuple[tuple[int, int] | None, ...]
    """Of the mounts' sources: a folder that was replaced is another one."""
    network: bool = False
    preloads: str = ""


def pool_key(
    slot: int, disk: int, mounts: Sequence[Mount], *, network: bool, preloads: str = ""
) -> PoolKey:
    identities = tuple(_identity(mount.source) for mount in mounts)
    return PoolKey(slot, disk, tuple(mounts), identities, network, preloads)


def _identity(path: str) -> tuple[int, int] | None:
    try:
        about = os.stat(path)  # noqa: PTH116 - as often as tasks, and pathlib is slower
    except OSError:
        return None  # which starting the box explains
    return about.st_dev, about.st_ino


class _KeptBox(msgspec.Struct, frozen=True):
    box: RunningBox
    kind: PoolKey
    user: str
    """Empty: nobody's yet."""
    since: float


class BoxPool:
    """Keeps boxes between tasks. Thread-safe; one task at a time has a slot."""

    def __init__(
        self, make: Callable[[PoolKey], RunningBox], clock: Clock, idle: float = IDLE
    ) -> None:
        self._make = make
        self._clock = clock
        self._idle = idle
        self._changed = threading.Condition()
        self._used: dict[int, _KeptBox] = {}
        self._spares: dict[int, _KeptBox] = {}
        self._wanted: dict[int, PoolKey] = {}
        self._unwanted: list[RunningBox] = []
        self._worker: threading.Thread | None = None
        self._closed = False
        self.reused = 0
        """Number of tasks that got a box that another had before."""

    def take(self, kind: PoolKey, user: str, saved: int | None = None) -> RunningBox:
        """Return a box as new: the user's last one, the spare, or a new one. The last one may also have what
        is ``saved`` there. Raises SandboxError.
        """
        with self._changed:
            used = self._used.pop(kind.slot, None)
        fits = used is not None and user and (used.kind, used.user) == (kind, user)
        if used is not None and fits and used.box.is_ready(saved):
            self.reused += 1
            return used.box
        with self._changed:
            if used is not None:
                self._unwanted.append(used.box)
            spare = self._spares.pop(kind.slot, None)
            if spare is not None and spare.kind != kind:
                self._unwanted.append(spare.box)
                spare = None
            if user and not self._closed and not kind.preloads:  # which takes long
                self._wanted[kind.slot] = kind
            self._wake()
        return spare.box if spare is not None else self._make(kind)

    def keep(self, box: RunningBox, kind: PoolKey, user: str) -> bool:
        if not user or not box.wipe():
            return False
        with self._changed:
            if self._closed:
                return False
            since = self._clock.monotonic()
            if box.is_large:
                since -= max(0.0, self._idle - _IDLE_LARGE)
            self._used[kind.slot] = _KeptBox(box, kind, user, since)
            self._wake()
        return True

    def close(self) -> None:
        """End all that is kept; may be called twice. Raises SandboxError where one does not end."""
        with self._changed:
            self._closed = True
            self._wanted.clear()
            self._changed.notify_all()
            worker = self._worker
        if worker is not None:
            worker.join()
        with self._changed:
            left = [*self._unwanted, *(kept.box for kept in self._all())]
            self._unwanted = []
            self._used.clear()
            self._spares.clear()
        for box in left:
            box.end()

    def _all(self) -> list[_KeptBox]:
        return [*self._used.values(), *self._spares.values()]

    def _wake(self) -> None:
        """Have the worker look, where there is something to do or to keep."""
        if self._closed or not (self._unwanted or self._wanted or self._used):
            return
        if self._worker is None:
            self._worker = threading.Thread(target=self._work, name="boxes", daemon=True)
            self._worker.start()
        if self._unwanted or self._wanted:
            self._changed.notify_all()

    def _work(self) -> None:
        while True:
            with self._changed:
                self._wait()
                if self._closed:
                    return
                self._let_go()
                unwanted, self._unwanted = self._unwanted, []
                wanted, self._wanted = self._wanted, {}
            for kind in wanted.values():
                self._prepare(kind)
            for box in unwanted:
                _end(box)

    def _wait(self) -> None:
        while not (self._closed or self._unwanted or self._wanted or self._stale()):
            kept = self._all()
            now = self._clock.monotonic()
            first = min((item.since for item in kept), default=now)
            self._clock.wait(self._changed, max(0.0, first + self._idle - now))

    def _stale(self) -> list[_KeptBox]:
        before = self._clock.monotonic() - self._idle
        return [kept for kept in self._all() if kept.since <= before]

    def _let_go(self) -> None:
        for kept in self._stale():
            for places in (self._used, self._spares):
                if places.get(kept.kind.slot) is kept:
                    del places[kept.kind.slot]
            self._unwanted.append(kept.box)

    def _prepare(self, kind: PoolKey) -> None:
        with self._changed:
            if self._closed or kind.slot in self._spares:
                return
        try:
            box = self._make(kind)
        except (SandboxError, OSError) as error:  # the next task will meet it, and tell
            _log.warning(
                "A spare box could not be made",
                extra={"action": "spare_failed", "slot": kind.slot, "why": str(error)},
            )
            return
        with self._changed:
            self._spares[kind.slot] = _KeptBox(box, kind, "", self._clock.monotonic())
            self._changed.notify_all()


def _end(box: RunningBox) -> None:
    try:
        box.end()
    except SandboxError as error:
        _log.error(
            "A box that was kept could not be ended",
            extra={"action": "box_stuck", "why": error.message},
        )
