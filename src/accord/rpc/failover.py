"""Chooses which judicator an executor or gateway uses.

Each client ranks the judicators by a hash of both names (rendezvous hashing) and uses the first
that responds, or the leader for the calls that need it. A new or failed judicator is tried last
until a random delay has passed. While the registry is unreadable, the last list stays in use.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Sequence

from accord.ports.clock import Clock, IdGenerator
from accord.ports.registry import JudicatorAddresses, RegisteredJudicator
from accord.system import logs
from accord.system.clock import BackgroundLoop

REFRESH_INTERVAL_SECONDS = 1.0
MIN_PENALTY_SECONDS = 1.0
"""A judicator that failed is tried last for at least this long."""
REBALANCE_JITTER_SECONDS = 10.0
"""The maximum random delay that spreads the clients' move to a new or recovered judicator, so that
they do not all connect at once.
"""

_log = logs.get_logger("rpc.failover")


class JudicatorSelector:
    """Orders the judicators for one client. A background refresh starts on first use; ``stop`` is
    idempotent.

    Args:
        name: the client's own name.
        on_departure: called with the address of each judicator that leaves the registry.
            It may be hung, and calls to it would otherwise wait for their timeouts.
        refresh: seconds between reads of the registry.
    """

    def __init__(
        self,
        registry: JudicatorAddresses,
        name: str,
        clock: Clock,
        ids: IdGenerator,
        on_departure: Callable[[str], None] = lambda _: None,
        refresh: float = REFRESH_INTERVAL_SECONDS,
    ) -> None:
        self._registry = registry
        self._name = name
        self._clock = clock
        self._ids = ids
        self.on_departure = on_departure
        self._refresh = refresh
        self._lock = threading.Lock()
        self._members: tuple[RegisteredJudicator, ...] = ()
        self._eligible_at: dict[str, float] = {}
        """When (monotonic) each address returns to its normal place in the order. Until then it is
        tried last.
        """
        self._loop = BackgroundLoop("judicators", self._refresh_members, clock)

    def addresses(self, node: str | None = None) -> list[str]:
        """Return the addresses in the order in which this client, or else ``node``, tries them.

        Raises Unavailable if the first registry read fails.
        """
        if not self._members:
            self._update_members(self._registry.judicators())
            self._loop.start()
        with self._lock:
            now = self._clock.monotonic()
            order = sorted(
                self._members,
                key=lambda m: (self._eligible_at[m.address] > now, _rank(node or self._name, m)),
            )
            return [member.address for member in order]

    def leader(self) -> str | None:
        """Return the leader's address, or None if it is unknown or has failed recently."""
        with self._lock:
            address = next((member.address for member in self._members if member.is_leader), None)
            is_eligible = address and self._eligible_at[address] <= self._clock.monotonic()
            return address if is_eligible else None

    def record_failure(self, address: str) -> None:
        """Try this judicator last for a while."""
        with self._lock:
            if address in self._eligible_at:
                self._eligible_at[address] = self._jittered_time(MIN_PENALTY_SECONDS)

    def stop(self) -> None:
        self._loop.stop()

    def _jittered_time(self, min_delay: float = 0.0) -> float:
        return self._clock.monotonic() + min_delay + REBALANCE_JITTER_SECONDS * self._ids.jitter()

    def _refresh_members(self) -> float:
        """Read the registry, and return the seconds until the next refresh."""
        self._update_members(self._registry.judicators())
        return self._refresh * (0.75 + 0.5 * self._ids.jitter())

    def _update_members(self, members: Sequence[RegisteredJudicator]) -> None:
        if not members:
            return
        with self._lock:
            current = {member.address for member in members}
            initialized = bool(self._members)
            for address in current - self._eligible_at.keys():
                self._eligible_at[address] = self._jittered_time() if initialized else 0.0
            departed = self._eligible_at.keys() - current
            for address in departed:
                del self._eligible_at[address]
            self._members = tuple(members)
        for address in departed:
            _log.info("A judicator left", extra={"action": "judicator_left", "address": address})
            self.on_departure(address)


def _rank(node: str, member: RegisteredJudicator) -> bytes:
    return hashlib.blake2b(f"{node}\n{member.name}".encode(), digest_size=8).digest()
