"""Cluster time, which all judicators use regardless of their own clocks.

It follows the clock of MongoDB's primary. After a failover it continues from where it was: the new
primary's offset is stored in the database with the latest cluster time. That record is the
*agreement*, or *agreed time*.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import UTC
from typing import NamedTuple, Protocol

import msgspec

from accord.ports.clock import Clock
from accord.stores.common import StoreClock
from accord.stores.mongodb.database import Database

MAX_ROUND_TRIP_SECONDS = 0.5
"""A clock reading that takes longer than this is too imprecise to use."""
SYNC_INTERVAL_SECONDS = 10.0
MAX_CLOCK_SKEW_SECONDS = 1.0
"""Tolerated difference between network-synchronized clocks."""
RECENT_AGREEMENT_SECONDS = 60.0
"""An agreement this recent was probably made by judicators that are still running."""


class ClockReading(msgspec.Struct, frozen=True):
    """A reading of a server's clock."""

    server: str
    """The server's name."""
    at: float
    """The server's clock, in seconds since the epoch."""


class AgreedTime(NamedTuple):
    """The time that the judicators agreed on."""

    server: str
    offset: float
    """Seconds by which that server's clock is ahead of cluster time."""
    at: float
    """Cluster time at the last synchronization."""


class TimeSource(Protocol):
    """A server clock and storage for the agreed time. Every method may raise Unavailable."""

    def load_agreed_time(self) -> AgreedTime | None:
        """Return the last agreed time, or None if there is none."""

    def read_clock(self) -> ClockReading:
        """Read the primary's clock."""

    def compare_and_swap_agreed_time(self, expected: AgreedTime | None, new: AgreedTime) -> bool:
        """Store ``new`` if the stored agreed time is ``expected``, and return whether it was stored."""


def reconcile_time(
    last: AgreedTime | None, reading: ClockReading, expected: float, *, reliable: bool
) -> AgreedTime:
    """Return the agreement to use from now on.

    ``expected`` is this judicator's estimate of cluster time. If it is not ``reliable`` (at startup, or
    after the machine was suspended), it is just the local wall clock.

    >>> last = AgreedTime("a", 0.0, 100.0)
    >>> reconcile_time(last, ClockReading("b", 3705.0), 105.0, reliable=True)
    AgreedTime(server='b', offset=3600.0, at=105.0)
    >>> reconcile_time(last, ClockReading("a", 3705.0), 105.0, reliable=True)
    AgreedTime(server='a', offset=0.0, at=3705.0)
    """
    if last is None:
        return AgreedTime(reading.server, 0.0, reading.at)

    same_server = reading.server == last.server
    offset = last.offset if same_server else 0.0
    now = reading.at - offset
    lower_bound = max(last.at, expected) if reliable else last.at

    if now < lower_bound - MAX_CLOCK_SKEW_SECONDS:
        now = lower_bound
    elif not same_server and (
        reliable
        or last.at - MAX_CLOCK_SKEW_SECONDS <= expected <= last.at + RECENT_AGREEMENT_SECONDS
    ):
        # The local clock may be off by seconds, so it can only reveal a large error in the server's.
        likely = max(lower_bound, expected)
        tolerance = MAX_CLOCK_SKEW_SECONDS if reliable else RECENT_AGREEMENT_SECONDS
        if now > likely + tolerance:
            now = likely

    if now != reading.at - offset:
        offset = reading.at - now
    return AgreedTime(reading.server, offset, now)


class ClusterClock:
    """The last agreed time plus the local monotonic time since then. Never runs backwards."""

    def __init__(self, clock: Clock, source: TimeSource) -> None:
        self._clock = clock
        self._source = source
        self._sync_lock = threading.Lock()
        self._offset = self._wall_offset = clock.now() - clock.monotonic()
        """The offsets of cluster time and of this machine's wall clock from its monotonic clock."""
        self._synced_at = 0.0
        while not self._sync(reliable=False, max_round_trip=None):
            pass  # lost a race with another judicator
        self._time = StoreClock(clock, lambda: self._clock.monotonic() + self._offset)

    def now(self) -> float:
        return self._time.now()

    def sync_if_due(self) -> bool:
        """Synchronize if the interval has passed, and return whether that was attempted. Raises
        Unavailable.
        """
        if self._clock.monotonic() - self._synced_at < SYNC_INTERVAL_SECONDS:
            return False
        if not self._sync_lock.acquire(blocking=False):  # another thread is synchronizing
            return False
        try:
            wall_offset = self._clock.now() - self._clock.monotonic()
            self._sync(
                reliable=abs(wall_offset - self._wall_offset) <= MAX_CLOCK_SKEW_SECONDS,
                max_round_trip=MAX_ROUND_TRIP_SECONDS,
            )
        finally:
            self._sync_lock.release()
        return True

    def _sync(self, *, reliable: bool, max_round_trip: float | None) -> bool:
        """Synchronize with the server's clock, and return whether an agreed time was reached."""
        # The agreed time is loaded first, so it is never later than the reading.
        last = self._source.load_agreed_time()
        before = self._clock.monotonic()
        reading = self._source.read_clock()
        after = self._clock.monotonic()
        if max_round_trip is not None and after - before > max_round_trip:
            return False

        wall_offset = self._clock.now() - after
        # Treat the reading as current: this judicator then lags by the latency but is never ahead,
        # so it cannot pull correct clocks forward.
        new = reconcile_time(
            last, reading, after + (self._offset if reliable else wall_offset), reliable=reliable
        )

        is_unchanged = (
            last is not None and new[:2] == last[:2] and new.at - last.at < SYNC_INTERVAL_SECONDS
        )
        if not is_unchanged and not self._source.compare_and_swap_agreed_time(last, new):
            return False

        self._offset = new.at - after
        self._wall_offset = wall_offset
        self._synced_at = after
        return True


class CallableTimeSource(TimeSource):
    """A time source that uses a function's value as it is and stores no agreement."""

    def __init__(self, read: Callable[[], float]) -> None:
        self._read = read

    def load_agreed_time(self) -> None:
        """Return None, because this source stores no agreed time."""

    def read_clock(self) -> ClockReading:
        return ClockReading("", self._read())

    def compare_and_swap_agreed_time(self, _expected: AgreedTime | None, _new: AgreedTime) -> bool:
        return True


class PrimaryTimeSource(TimeSource):
    """The primary's clock, with the agreement stored in the database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._collection = database["time"]

    def load_agreed_time(self) -> AgreedTime | None:
        document = self._database.read(lambda: self._collection.find_one({"_id": "time"}))
        return (
            AgreedTime(document["server"], document["offset"], document["at"]) if document else None
        )

    def read_clock(self) -> ClockReading:
        hello = self._database.read(lambda: self._database.raw.command("hello"))
        return ClockReading(hello["me"], float(hello["localTime"].replace(tzinfo=UTC).timestamp()))

    def compare_and_swap_agreed_time(self, expected: AgreedTime | None, new: AgreedTime) -> bool:
        if expected is None:
            insert = {"$setOnInsert": new._asdict()}
            result = self._database.write(
                lambda: self._collection.update_one({"_id": "time"}, insert, upsert=True)
            )
            return result.upserted_id is not None
        unchanged = {"_id": "time", **expected._asdict()}
        change = {"$set": new._asdict()}
        return (
            self._database.write(
                lambda: self._collection.update_one(unchanged, change)
            ).matched_count
            == 1
        )


def create_cluster_clock(
    database: Database, clock: Clock, read_time: Callable[[], float] | None = None
) -> ClusterClock:
    """Return a clock that follows the database's primary, or ``read_time`` if given."""
    return ClusterClock(
        clock, CallableTimeSource(read_time) if read_time else PrimaryTimeSource(database)
    )
