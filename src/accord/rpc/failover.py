"""Choose the judicator that an executor or a gateway speaks to.

Each ranks the judicators by a hash of both names, and speaks to the first that answers. One that failed, or
is new, takes its place after a pause that differs from chooser to chooser. While the registry cannot be
read, the last list stays.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Sequence

from accord import logs
from accord.clock import Loop
from accord.ports.clock import Clock, Ids
from accord.ports.registry import JudicatorAddresses, Member

REFRESH = 1.0
"""Seconds between two looks at the registry."""
REST = 1.0
"""Seconds for which a judicator that failed is asked last, at least."""
SPREAD = 10.0
"""Seconds over which the choosers come back to one that failed, or turn to a new one. The delay keeps
them from all connecting at once."""

_log = logs.get("choice")


class Choice:
    """See the module's docstring. ``name`` is the chooser's own.

    ``moved`` is told of the address of a judicator that was spoken to and is not in the registry any
    more: it may hang, and calls to it would wait for their time-outs. The background thread begins with
    the first question; ``stop`` may be called twice. ``refresh`` is how many seconds lie between two looks.
    """

    def __init__(
        self,
        registry: JudicatorAddresses,
        name: str,
        clock: Clock,
        ids: Ids,
        moved: Callable[[str], None] = lambda _: None,
        refresh: float = REFRESH,
    ) -> None:
        self._registry = registry
        self._name = name
        self._clock = clock
        self._ids = ids
        self.moved = moved
        self._refresh = refresh
        self._lock = threading.Lock()
        self._members: tuple[Member, ...] = ()
        self._from: dict[str, float] = {}
        """Since or from when an address has its place in the order."""
        self._first = ""
        self._loop = Loop("judicators", self._look, clock)

    def addresses(self) -> list[str]:
        """Return the judicators' addresses, in the order in which to ask them. Raises Unavailable."""
        if not self._members:
            self._take(self._registry.judicators())
            self._loop.start()
        with self._lock:
            now = self._clock.monotonic()
            order = sorted(
                self._members, key=lambda m: (self._from[m.address] > now, self._rank(m))
            )
            self._first = order[0].address if order else ""
            return [member.address for member in order]

    def failed(self, address: str) -> None:
        """Note that this judicator did not answer: for a while the others come first."""
        with self._lock:
            if address in self._from:
                self._from[address] = self._later(REST)

    def stop(self) -> None:
        self._loop.stop()

    def _rank(self, member: Member) -> bytes:
        both = f"{self._name}\n{member.name}".encode()
        return hashlib.blake2b(both, digest_size=8).digest()

    def _later(self, least: float = 0.0) -> float:
        return self._clock.monotonic() + least + SPREAD * self._ids.jitter()

    def _look(self) -> float:
        self._take(self._registry.judicators())
        return self._refresh * (0.75 + 0.5 * self._ids.jitter())

    def _take(self, found: Sequence[Member]) -> None:
        if not found:
            return
        with self._lock:
            here = {member.address for member in found}
            begun = bool(self._members)
            for address in here - self._from.keys():
                self._from[address] = self._later() if begun else 0.0
            for address in self._from.keys() - here:
                del self._from[address]
            left = self._first if self._first and self._first not in here else ""
            if left:
                self._first = ""
            self._members = tuple(found)
        if left:
            _log.info("A judicator left", extra={"action": "judicator_left", "address": left})
            self.moved(left)
