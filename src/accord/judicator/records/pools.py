"""The stored assignments of users and courses to pools."""

from __future__ import annotations

import functools
import math
import threading
from collections.abc import Callable, Collection

from msgspec.structs import replace

from accord.core.model.errors import Invalid
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import NewTask
from accord.core.scheduling.pools import PoolAssignments
from accord.judicator.records.submissions import SubmissionGate
from accord.judicator.records.versioned import update_value
from accord.ports.clock import Clock
from accord.ports.store import KeyValueStore

ASSIGNMENTS_KEY = "pool-assignments"
MAX_ASSIGNMENTS = 10_000
_CACHE_TTL_SECONDS = 1.0
_decode = functools.lru_cache(1)(Decoder(PoolAssignments))


def read_assignments(store: KeyValueStore) -> PoolAssignments:
    return _parse(store.get_value(ASSIGNMENTS_KEY))


def keep_dedicated(store: KeyValueStore, pools: Collection[str]) -> None:
    """Close those of the pools that the store takes for shared, as after a restore. No judicator may run."""
    assignments = read_assignments(store)
    if not assignments.dedicated_pools.issuperset(pools):
        closed = encode(assignments.keep_dedicated(pools))
        update_value(store, ASSIGNMENTS_KEY, lambda _: (closed, None), subject="pool")


def _parse(stored: bytes | None) -> PoolAssignments:
    return _decode(stored) if stored else PoolAssignments()


class PoolRegistry:
    """Reads and changes the assignments, for the code outside the loop. Thread-safe."""

    def __init__(self, store: KeyValueStore, clock: Clock, submissions: SubmissionGate) -> None:
        self._store = store
        self._clock = clock
        self._submissions = submissions
        self._lock = threading.Lock()
        self._cached = PoolAssignments()
        self._cached_at = -math.inf

    def read(self) -> PoolAssignments:
        """Return the current assignments from the store."""
        with self._lock:  # a slow read must not replace the result of a later one
            self._cached = read_assignments(self._store)
            self._cached_at = self._clock.monotonic()
            return self._cached

    def read_cached(self) -> PoolAssignments:
        """Return the assignments, which may lack another judicator's changes of the last second."""
        is_stale = self._clock.monotonic() - self._cached_at >= _CACHE_TTL_SECONDS
        return self.read() if is_stale else self._cached

    def update(self, change: Callable[[PoolAssignments], PoolAssignments]) -> PoolAssignments:
        """Replace the assignments atomically, and return them. Raises Invalid if they become too many."""

        def apply(stored: bytes | None) -> tuple[bytes, None]:
            changed = change(_parse(stored))
            if len(changed.users) + len(changed.courses) > MAX_ASSIGNMENTS:
                raise Invalid(
                    f"At most {MAX_ASSIGNMENTS:,} users and courses can be assigned to pools. Unassign "
                    "some, or assign courses instead of their students."
                )
            return encode(changed), None

        update_value(self._store, ASSIGNMENTS_KEY, apply, subject="pool")
        return self.read()

    def add_courses(self, new_task: NewTask) -> NewTask:
        """Return a submission directly to a problem with the assigned courses that use this problem.

        It has the same hidden test cases as their submissions. Other tasks are returned unchanged.
        """
        problem = new_task.spec.problem
        rules = self._submissions.rules
        if problem is None or problem.course or rules is None:
            return new_task
        using = [c for c in self.read_cached().courses if rules.uses_problem(c, problem)]
        # They come first, or a submitter could name a course whose executors they control.
        courses = tuple(dict.fromkeys((*sorted(using), *new_task.courses)))
        return replace(new_task, courses=courses) if using else new_task
