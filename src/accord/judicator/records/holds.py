"""Notices when a user's requests keep failing, and reports that as a health problem and in the log.

The proxy and the grader retry such requests, so their users see only that a job has stopped. The records are
in the store, because any judicator may meet a failure, and any may be asked for the cluster's health.
"""

from __future__ import annotations

import threading
from functools import partial

import msgspec

from accord.core.model.health import HealthProblem
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, encode
from accord.core.model.units import format_size
from accord.core.scheduling.matching import Queue
from accord.judicator.records.storage_quota import StorageQuota
from accord.judicator.records.versioned import scan_all, update_value
from accord.ports.judicator import HoldCalls
from accord.ports.store import Store
from accord.system import logs

LASTING_HOLD_SECONDS = 20.0
"""Failures that have gone on for this long are reported. An eviction or a failover takes less time."""
HOLD_EXPIRY_SECONDS = 15.0
"""A hold has ended once nothing has failed for this long. Clients retry at least every three seconds."""
_MAX_CAUSE_CHARS = 300
_MAX_NAMED_USERS = 5
_QUOTA_FULL = "quota_full"
_REQUESTS_HELD = "requests_held"
_PREFIX = "holds/"

_log = logs.get_logger("judicator")


class _Hold(msgspec.Struct, frozen=True, kw_only=True):
    """A series of failures of one user's requests. Times are by the store's clock."""

    code: str
    """The code of the health problem."""
    user: UserName
    cause: str
    first_at: float
    last_at: float
    needed_bytes: int = 0


_read_hold = Decoder(_Hold)


def _hold_key(code: str, user: str) -> str:
    return f"{_PREFIX}{code}/{user}"


class HoldTracker(HoldCalls):
    """Collects failures, and as a periodic job merges them with those of other judicators. Thread-safe."""

    name = "holds"
    interval_seconds = 1.0

    def __init__(self, store: Store, storage: StorageQuota) -> None:
        self._store = store
        self._storage = storage
        storage.observe_refusal = self._observe_refusal
        self._lock = threading.Lock()
        self._unstored: dict[str, _Hold] = {}
        self._holds: list[_Hold] = []
        self._lasting: dict[str, _Hold] = {}

    def report_held_request(self, user: str, cause: str) -> None:
        self._note(_REQUESTS_HELD, UserName(user), cause[:_MAX_CAUSE_CHARS])

    def _observe_refusal(self, user: UserName, needed_bytes: int) -> None:
        cause = self._storage.explain_deletion_backlog(user) or (
            f"The quota is {format_size(self._storage.get_limit(user))}. Raise it, or delete tasks "
            "and files. See: accord user storage"
        )
        self._note(_QUOTA_FULL, user, cause, needed_bytes)

    def _note(self, code: str, user: UserName, cause: str, needed_bytes: int = 0) -> None:
        now = self._store.now()
        hold = _Hold(
            code=code, user=user, cause=cause, first_at=now, last_at=now, needed_bytes=needed_bytes
        )
        key = _hold_key(code, user)
        with self._lock:
            if earlier := self._unstored.get(key):
                hold = msgspec.structs.replace(
                    hold, needed_bytes=max(needed_bytes, earlier.needed_bytes)
                )
            self._unstored[key] = hold

    def run(self, now: float) -> int:
        """Store the new failures, and read all holds. Returns 0, to wait for the next interval."""
        if held_users := self._storage.held_users:
            for user in held_users & {Queue.parse(key).user for key in self._store.queues()}:
                self._observe_refusal(user, 0)
        with self._lock:
            unstored, self._unstored = self._unstored, {}
        for key, hold in unstored.items():
            update_value(self._store, key, partial(_extend_hold, hold), subject="record")
        holds = {}
        for entry in scan_all(self._store, _PREFIX):
            hold = _read_hold(entry.value)
            if now - hold.last_at > HOLD_EXPIRY_SECONDS:
                self._store.compare_and_swap(entry.name, None, entry.value)
            else:
                holds[entry.name] = hold
        self._holds = [*holds.values()]
        self._update_lasting(holds)
        return 0

    def _update_lasting(self, holds: dict[str, _Hold]) -> None:
        lasting = {k: h for k, h in holds.items() if h.last_at - h.first_at >= LASTING_HOLD_SECONDS}
        for key, hold in (self._lasting | lasting).items():
            extra = {"problem": hold.code, "user": hold.user, "cause": hold.cause}
            if key not in self._lasting:
                _log.warning("A user's requests keep failing", extra={"action": "held", **extra})
            elif key not in lasting:
                _log.info("A user's requests fail no more", extra={"action": "hold_ended", **extra})
        self._lasting = lasting

    def list_problems(self) -> list[HealthProblem]:
        """Return the problems that the last pass has found. Does no I/O."""
        details: dict[str, list[str]] = {}
        for hold in self._lasting.values():
            details.setdefault(hold.code, []).append(f"User {hold.user}: {hold.cause.rstrip('.')}.")
        return [
            HealthProblem(code=code, detail=" ".join(sentences[:_MAX_NAMED_USERS]))
            for code, sentences in details.items()
        ]

    def get_refused_bytes(self, user: UserName) -> int | None:
        """Return the size of what the user's quota has just refused, or None if it has refused nothing."""
        holds = (hold for hold in self._holds if (hold.code, hold.user) == (_QUOTA_FULL, user))
        return next((hold.needed_bytes for hold in holds), None)

    def clear_refusals(self, user: UserName) -> None:
        """Forget the refusals so far, because space has been freed for the user."""
        key = _hold_key(_QUOTA_FULL, user)
        update_value(self._store, key, lambda _: (None, None), subject="record")


def _extend_hold(hold: _Hold, stored: bytes | None) -> tuple[bytes, None]:
    earlier = _read_hold(stored) if stored else hold
    if hold.last_at - earlier.last_at <= HOLD_EXPIRY_SECONDS:
        hold = msgspec.structs.replace(hold, first_at=earlier.first_at)
    return encode(hold), None
