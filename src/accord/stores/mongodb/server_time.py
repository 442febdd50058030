"""The servers' time: what all judicators go by, whatever their own clocks say.

It is that of MongoDB's primary. Where another member becomes the primary, the time goes on from where it
was: the difference is written down beside the last time that was agreed on.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import UTC
from typing import NamedTuple, Protocol

from accord.ports.clock import Clock
from accord.stores.common import StoreTime
from accord.stores.mongodb.database import Database

PROMPT = 0.5
"""Seconds; an answer that took longer says too little of the time at which it came."""
OFTEN = 10.0
"""Seconds for which one answer is gone by."""
APART = 1.0
"""Seconds by which clocks may differ that are set by the network."""
RECENT = 60.0
"""Seconds; what was agreed on so long ago was so by judicators that probably still run."""


class ClockReading(NamedTuple):
    """A server's answer to the question for its time."""

    server: str
    """The server's name."""
    at: float
    """Its clock, in seconds since the epoch."""


class AgreedTime(NamedTuple):
    """The time that the judicators agreed on."""

    server: str
    ahead: float
    """Seconds by which that server's clock is ahead of the time."""
    at: float
    """The time when this was last seen to."""


class ServerClock(Protocol):
    """The source of the time. Each call may raise Unavailable."""

    def agreed(self) -> AgreedTime | None:
        """Return the last agreement; None: there was none."""

    def ask(self) -> ClockReading:
        """Read the primary's clock."""

    def agree(self, former: AgreedTime | None, new: AgreedTime) -> bool:
        """Write it down, unless others did since ``former``; whether that is so."""


def agree(
    last: AgreedTime | None, told: ClockReading, expected: float, *, sure: bool
) -> AgreedTime:
    """Return the time to use from now on. ``expected`` is the time as this judicator has counted it; where
    it is not ``sure``, since it starts or its machine slept, it is what the machine's own clock says.

    >>> last = AgreedTime("a", 0.0, 100.0)
    >>> agree(last, ClockReading("b", 3705.0), 105.0, sure=True)
    AgreedTime(server='b', ahead=3600.0, at=105.0)
    >>> agree(last, ClockReading("a", 3705.0), 105.0, sure=True)
    AgreedTime(server='a', ahead=0.0, at=3705.0)
    """
    if last is None:
        return AgreedTime(told.server, 0.0, told.at)
    same = told.server == last.server
    ahead = last.ahead if same else 0.0
    now = told.at - ahead
    least = max(last.at, expected) if sure else last.at
    if now < least - APART:
        now = least
    elif not same and (sure or last.at - APART <= expected <= last.at + RECENT):
        # a machine's own clock may be wrong by seconds; it only tells that a server's is by far
        likely = max(least, expected)
        now = likely if now > likely + (APART if sure else RECENT) else now
    if now != told.at - ahead:
        ahead = told.at - now
    return AgreedTime(told.server, ahead, now)


class ServerTime:
    """The time of the servers: what was last agreed on, and what has passed since by this machine's
    monotonic clock. It never runs backwards.
    """

    def __init__(self, clock: Clock, servers: ServerClock) -> None:
        self._clock = clock
        self._servers = servers
        self._asking = threading.Lock()
        self._offset = self._own = clock.now() - clock.monotonic()
        """Of the time and of this machine's clock, to its monotonic one."""
        self._compared = 0.0
        while not self._compare(sure=False, limit=None):
            pass  # another judicator was quicker
        self._time = StoreTime(clock, lambda: self._clock.monotonic() + self._offset)

    def now(self) -> float:
        return self._time.now()

    def compare(self) -> bool:
        """Ask the server again if that was long ago. Return whether it was asked. Raises Unavailable."""
        if self._clock.monotonic() - self._compared < OFTEN:
            return False
        if not self._asking.acquire(blocking=False):  # another thread is at it
            return False
        try:
            own = self._clock.now() - self._clock.monotonic()
            self._compare(sure=abs(own - self._own) <= APART, limit=PROMPT)
        finally:
            self._asking.release()
        return True

    def _compare(self, *, sure: bool, limit: float | None) -> bool:
        """Return whether something was agreed on."""
        last = (
            self._servers.agreed()
        )  # before the question, so that it is never later than the answer
        before = self._clock.monotonic()
        told = self._servers.ask()
        after = self._clock.monotonic()
        if limit is not None and after - before > limit:
            return False
        own = self._clock.now() - after
        # As if it had been told just now: this judicator is late by what the answer took, never early,
        # and so draws nobody forward who is right.
        new = agree(last, told, after + (self._offset if sure else own), sure=sure)
        is_known = last is not None and new[:2] == last[:2] and new.at - last.at < OFTEN
        if not is_known and not self._servers.agree(last, new):
            return False
        self._offset, self._own, self._compared = new.at - after, own, after
        return True


class GivenClock(ServerClock):
    """A clock that is gone by as it is."""

    def __init__(self, read: Callable[[], float]) -> None:
        self._read = read

    def agreed(self) -> None:
        """Nothing has to be."""

    def ask(self) -> ClockReading:
        return ClockReading("", self._read())

    def agree(self, _former: AgreedTime | None, _new: AgreedTime) -> bool:
        return True


class PrimaryClock(ServerClock):
    """The primary's clock, and what is written down of it in the database."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._kept = database["time"]

    def agreed(self) -> AgreedTime | None:
        found = self._database.read(lambda: self._kept.find_one({"_id": "time"}))
        return AgreedTime(found["server"], found["ahead"], found["at"]) if found else None

    def ask(self) -> ClockReading:
        answer = self._database.read(lambda: self._database.all.command("hello"))
        return ClockReading(
            answer["me"], float(answer["localTime"].replace(tzinfo=UTC).timestamp())
        )

    def agree(self, former: AgreedTime | None, new: AgreedTime) -> bool:
        if former is None:
            first = {"$setOnInsert": new._asdict()}
            done = self._database.write(
                lambda: self._kept.update_one({"_id": "time"}, first, upsert=True)
            )
            return done.upserted_id is not None
        seen = {"_id": "time", **former._asdict()}
        change = {"$set": new._asdict()}
        return self._database.write(lambda: self._kept.update_one(seen, change)).matched_count == 1


def time_of(
    database: Database, clock: Clock, given: Callable[[], float] | None = None
) -> ServerTime:
    """Return the time of a database's servers, or that of the clock that is ``given``."""
    return ServerTime(clock, GivenClock(given) if given else PrimaryClock(database))
