"""The leader's term, and its duties in four loops, so that none keeps the others
waiting.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping

from accord import logs
from accord.apps.autoscale.controller import Scale
from accord.clock import Loop
from accord.core.model.errors import AccordError
from accord.judicator.context import Shared
from accord.judicator.daemons.periodic import Duties, Duty
from accord.judicator.daemons.purge import Assimilate, ForgetLeft, Purge, Recount, SweepBlobs
from accord.judicator.daemons.stall_alarm import Stalls
from accord.judicator.daemons.transitioner import Expire, FailUnsendable, Transition
from accord.judicator.daemons.work_generator import AdvanceBatches, SubmitFinishing
from accord.judicator.handlers.executors import PoolRecords
from accord.judicator.handlers.tasks import Adding
from accord.judicator.state.dependencies import Dependencies
from accord.ports.assimilator import Assimilator
from accord.ports.clock import Clock
from accord.ports.registry import Member, Registry

MARGIN = 0.1
"""The part of a term that is not trusted, for clocks that run at different pace."""
_log = logs.get("leadership")


class Leader:
    """``start`` and ``stop`` may each be called twice. ``scale`` is None where there are no pools."""

    def __init__(
        self,
        shared: Shared,
        registry: Registry,
        me: Member,
        adding: Adding,
        dependencies: Dependencies,
        scaling: PoolRecords,
        handlers: Mapping[str, Assimilator],
        scale: Scale | None,
    ) -> None:
        self._shared = shared
        store, blobs, settings = shared.store, shared.blobs, shared.settings
        gap = max(settings.lease / 2, 3 * settings.sweep)
        self.leadership = Leadership(registry, shared.clock, me, settings.term, self.kick)
        self.duties = self._loop(
            Transition(shared, gap, dependencies),
            Expire(shared, gap),
            FailUnsendable(shared, scaling),
            Stalls(shared),
            timed=True,
        )
        """Whatever keeps single tasks going."""
        self.slow_duties = self._loop(
            Assimilate(store, blobs, shared.changes, handlers),
            SubmitFinishing(shared, adding, settings.finish_bytes, handlers),
            Recount(store),
            Purge(store, shared.policy),
            ForgetLeft(shared),
            SweepBlobs(store, blobs, shared.clock, settings.blob_grace),
        )
        """Duties that may take long."""
        self.batch_duties = self._loop(
            dependencies,
            AdvanceBatches(shared, adding, dependencies, finishing=self.slow_duties.kick),
        )
        """Many batches at once must not keep the others waiting."""
        self.scale_duties = self._loop(*([scale] if scale else []))
        """Whoever starts executors may take long to answer."""
        self.loops = (self.duties, self.batch_duties, self.slow_duties, self.scale_duties)

    def _loop(self, *duties: Duty, timed: bool = False) -> Duties:
        shared = self._shared
        return Duties(
            duties,
            shared.store,
            shared.clock,
            lambda: self.leadership.leading,
            shared.settings.sweep,
            timed=timed,
        )

    def kick(self) -> None:
        for duties in self.loops:
            duties.kick()

    def start(self) -> None:
        """Campaign, and do the duties while the term is ours."""
        self.leadership.start()
        for duties in self.loops:
            duties.start()

    def stop(self) -> None:
        for duties in self.loops:
            duties.stop()
        self.leadership.stop()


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
