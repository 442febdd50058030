"""Elect the leader among the judicators (scheduler nodes), which runs the cluster-wide periodic
jobs.

A *term* is one numbered period of leadership, which expires unless it is renewed. To *campaign* is
to try to start one. Each judicator also *announces* itself, which keeps its entry in the registry
of live judicators from expiring.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from accord import logs
from accord.clock import BackgroundLoop
from accord.core.model.errors import AccordError
from accord.ports.clock import Clock
from accord.ports.registry import RegisteredJudicator, Registry

CLOCK_DRIFT_MARGIN = 0.1
"""The fraction of a term's TTL by which the leader stops early, because its clock may run slower
than the registry's.
"""
_log = logs.get_logger("election")


class LeaderElector:
    """Campaigns, renews, resigns, and announces this judicator. Calls ``on_elected`` when a term begins."""

    def __init__(
        self,
        registry: Registry,
        clock: Clock,
        member: RegisteredJudicator,
        ttl: float,
        on_elected: Callable[[], None] = lambda: None,
    ) -> None:
        self.registry = registry
        self._clock = clock
        self.member = member
        self._ttl = ttl
        self._on_elected = on_elected
        self._lock = threading.Lock()
        self._term: int | None = None
        self._trusted_until = 0.0
        self._stopped = False
        self._loop = BackgroundLoop("election", self.step, clock)

    @property
    def is_leader(self) -> bool:
        with self._lock:
            return self._term is not None and self._clock.monotonic() < self._trusted_until

    @property
    def term(self) -> int | None:
        """The number of the current term, or None if this judicator is not the leader."""
        return self._term if self.is_leader else None

    def start(self) -> None:
        self._loop.start()

    def stop(self) -> None:
        """Resign, and withdraw the announcement."""
        self._loop.stop()
        with self._lock:
            term, self._term = self._term, None
            was_stopped, self._stopped = self._stopped, True
        if was_stopped:
            return
        try:
            if term is not None:
                self.registry.resign(self.member.name, term)
            self.registry.withdraw(self.member.name)
        except AccordError as error:  # the term and the announcement expire anyway
            extra = {"action": "resign_failed", "term": term}
            _log.warning("Could not deregister from the registry", extra=extra, exc_info=error)

    def step(self) -> float:
        """Announce, then renew the term or campaign for a new one. Return the seconds until the next step."""
        self.registry.announce(self.member, self._ttl)
        if not self._renew():
            self._campaign()
        return self._ttl / 3

    def _renew(self) -> bool:
        term = self._term
        requested_at = self._clock.monotonic()
        if term is None:
            return False
        is_renewed = self.registry.renew(self.member.name, term, self._ttl)
        self._record_term(term if is_renewed else None, requested_at)
        if not is_renewed:
            _log.warning("The term was lost", extra={"action": "term_lost", "term": term})
        return is_renewed

    def _campaign(self) -> None:
        requested_at = self._clock.monotonic()
        term = self.registry.campaign(self.member.name, self._ttl)
        self._record_term(term, requested_at)
        if term is not None:
            _log.info("A term began", extra={"action": "term_started", "term": term})
            self._on_elected()

    def _record_term(self, term: int | None, requested_at: float) -> None:
        with self._lock:
            self._term = term
            # Count from before the request, so that we stop leading before the registry's TTL expires.
            self._trusted_until = requested_at + self._ttl * (1 - CLOCK_DRIFT_MARGIN)
