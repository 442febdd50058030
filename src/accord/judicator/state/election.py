"""The election of the leader: this judicator campaigns for a term, renews it and resigns."""

from __future__ import annotations

import threading
from collections.abc import Callable

from accord import logs
from accord.clock import Loop
from accord.core.model.errors import AccordError
from accord.ports.clock import Clock
from accord.ports.registry import Member, Registry

MARGIN = 0.1
"""The part of a term that is not trusted, for clocks that run at different pace."""
_log = logs.get("leadership")


class Leadership:
    """Campaigns, renews, resigns, and announces this judicator. ``gained`` is called when a term begins."""

    def __init__(
        self,
        registry: Registry,
        clock: Clock,
        member: Member,
        ttl: float,
        gained: Callable[[], None] = lambda: None,
    ) -> None:
        self.registry = registry
        self._clock = clock
        self.member = member
        self._ttl = ttl
        self._gained = gained
        self._lock = threading.Lock()
        self._term: int | None = None
        self._trusted_until = 0.0
        self._stopped = False
        self._loop = Loop("leadership", self.step, clock)

    @property
    def leading(self) -> bool:
        with self._lock:
            return self._term is not None and self._clock.monotonic() < self._trusted_until

    @property
    def term(self) -> int | None:
        """The number of the term that is led here, if one is."""
        return self._term if self.leading else None

    def start(self) -> None:
        self._loop.start()

    def stop(self) -> None:
        """Resign, and withdraw the announcement."""
        self._loop.stop()
        with self._lock:
            term, self._term = self._term, None
            stopped, self._stopped = self._stopped, True
        if stopped:
            return
        try:
            if term is not None:
                self.registry.resign(self.member.name, term)
            self.registry.withdraw(self.member.name)
        except AccordError as error:  # both run out by themselves
            extra = {"action": "resign_failed", "term": term}
            _log.warning("The registry could not be told of the stop", extra=extra, exc_info=error)

    def step(self) -> float:
        """Announce, then renew the term or campaign for the next; seconds until the next step."""
        self.registry.announce(self.member, self._ttl)
        if not self._renew():
            self._campaign()
        return self._ttl / 3

    def _renew(self) -> bool:
        term, began = self._term, self._clock.monotonic()
        if term is None:
            return False
        held = self.registry.renew(self.member.name, term, self._ttl)
        self._trust(term if held else None, began)
        if not held:
            _log.warning("The term was lost", extra={"action": "term_lost", "term": term})
        return held

    def _campaign(self) -> None:
        began = self._clock.monotonic()
        term = self.registry.campaign(self.member.name, self._ttl)
        self._trust(term, began)
        if term is not None:
            _log.info("A term began", extra={"action": "term_began", "term": term})
            self._gained()

    def _trust(self, term: int | None, began: float) -> None:
        with self._lock:
            self._term = term
            self._trusted_until = began + self._ttl * (1 - MARGIN)
