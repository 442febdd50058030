"""Shrink limits and page sizes at random, as FoundationDB's BUGGIFY does.

A history has only dozens of tasks. With the real limits, no turn would be full and no list would have a
second page, so the code for those cases would never run.
"""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from types import ModuleType
from unittest import mock

from tests.support.simulation.world import World

SMALL_VALUES: Mapping[str, Sequence[float]] = {
    "executor.jobs.reporter.HELD_REPLICAS_INTERVAL_SECONDS": (0.05, 2.0),
    "judicator.daemons.file_deleter.MIN_REPAIR_CYCLE_SECONDS": (5.0,),
    "judicator.daemons.file_deleter.RELEASES_PER_PAGE": (1, 2),
    "judicator.daemons.file_deleter.REPAIR_PAGE_SIZE": (2, 4),
    "judicator.daemons.transitioner.MAX_DUE_TASKS_PER_PASS": (1, 3),
    "judicator.daemons.work_generator.BATCH_PAGE_SIZE": (1, 2),
    "judicator.daemons.work_generator.MAX_TASKS_PER_STEP": (1, 3),
    "judicator.handlers.dependencies.NOTIFY_PAGE_SIZE": (1, 3),
    "judicator.loop.mailbox.MAX_MAILBOX_BYTES": (8 << 10,),
    "judicator.loop.mailbox.MAX_TASKS_PER_TAKE": (1, 8),
    "judicator.records.blob_ledger.RECORDS_PER_WRITE": (1, 2),
    "judicator.scheduler.assignment.READ_AHEAD_TASKS": (1, 3),
    "judicator.scheduler.dispatch.LOST_PAGE_SIZE": (1, 2),
    "judicator.scheduler.dispatch.MAX_LOST_PAGES_PER_TURN": (1,),
    "judicator.scheduler.queues.MAX_LANES_PER_USER": (1, 2),
    "judicator.scheduler.queues.MAX_QUEUED_IDS": (2, 8),
    "judicator.scheduler.queues.MIN_LANES_PER_QUEUE": (1,),
    "judicator.scheduler.queues.QUEUE_PAGE_SIZE": (1, 3),
    "judicator.scheduler.sessions.MAX_ASSIGNMENT_BYTES": (1, 2 << 10),
    "judicator.scheduler.tasks.LOAD_PAGE_SIZE": (1, 2),
    "judicator.scheduler.tasks.MAX_BYTES_PER_TURN": (1, 8 << 10),
    "judicator.scheduler.tasks.MAX_CACHE_BYTES": (0, 8 << 10),
    "judicator.scheduler.tasks.MAX_TASKS_PER_TURN": (1, 3),
}
"""For each constant, by its path in ``accord``, the values that a seed may give it."""


def draw_limits(world: World) -> dict[str, float]:
    """Return small values for none, some or most of the constants."""
    probability = world.random.choice((0.0, 0.3, 0.6, 0.9))
    return {
        path: world.random.choice(values)
        for path, values in SMALL_VALUES.items()
        if world.happens(probability)
    }


@contextmanager
def override_constants(values: Mapping[str, float]) -> Iterator[None]:
    """Set constants, by their paths in ``accord``. Raises AttributeError if one does not exist."""
    with ExitStack() as stack:
        for path, value in values.items():
            for module in _find_copies(path):
                stack.enter_context(mock.patch.object(module, path.rpartition(".")[2], value))
        yield


@functools.cache
def _find_copies(path: str) -> list[ModuleType]:
    """Return the module that defines a constant, and those that have imported it."""
    module_name, _, name = f"accord.{path}".rpartition(".")
    value = getattr(importlib.import_module(module_name), name)
    modules = (module for key, module in sys.modules.items() if key.startswith("accord."))
    return [module for module in modules if vars(module).get(name) is value]
