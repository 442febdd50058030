"""The jobs of the leader, in several loops so that a slow job does not delay the others."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from accord.core.model.ids import Digest
from accord.core.scheduling.matching import Forecast
from accord.judicator.context import Shared
from accord.judicator.daemons.assimilator import Assimilate
from accord.judicator.daemons.file_deleter import SweepBlobs
from accord.judicator.daemons.periodic import Duties, Duty
from accord.judicator.daemons.purge import ForgetLeft, Purge, Recount
from accord.judicator.daemons.stall_alarm import Stalls
from accord.judicator.daemons.transitioner import Expire, FailUnsendable, Transition
from accord.judicator.daemons.work_generator import AdvanceBatches, SubmitFinishing
from accord.judicator.handlers.tasks import Adding
from accord.judicator.state.dependencies import Dependencies
from accord.judicator.state.election import Leadership
from accord.ports.assimilator import Assimilator
from accord.ports.registry import Member, Registry


class Leader:
    """``start`` and ``stop`` may each be called twice. The keyword arguments come from the extensions."""

    def __init__(
        self,
        shared: Shared,
        registry: Registry,
        me: Member,
        adding: Adding,
        dependencies: Dependencies,
        handlers: Mapping[str, Assimilator],
        *,
        jobs: Sequence[Duty],
        blob_roots: Callable[[], Iterable[Digest]],
        forecast: Forecast,
    ) -> None:
        self._shared = shared
        store, blobs, settings = shared.store, shared.blobs, shared.settings
        gap = max(settings.lease / 2, 3 * settings.sweep)
        self.leadership = Leadership(registry, shared.clock, me, settings.term, self.kick)
        self.duties = self._loop(
            Transition(shared, gap, dependencies),
            Expire(shared, gap),
            FailUnsendable(shared, forecast),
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
            SweepBlobs(store, blobs, shared.clock, settings.blob_grace, blob_roots),
        )
        """Duties that may take long."""
        self.batch_duties = self._loop(
            dependencies,
            AdvanceBatches(shared, adding, dependencies, finishing=self.slow_duties.kick),
        )
        """Many batches at once must not keep the others waiting."""
        self.extension_loops = tuple(self._loop(job) for job in jobs)
        self.loops = (self.duties, self.batch_duties, self.slow_duties, *self.extension_loops)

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
