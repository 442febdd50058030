"""Run one history from a seed."""

from __future__ import annotations

import logging
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from accord.core.model.errors import Unavailable
from accord.core.model.ids import UserName
from accord.core.model.task import Task
from accord.core.model.user import User as Account
from tests.support.simulation.cluster import Cluster
from tests.support.simulation.faults import FAULTS, MAX_FAULT_SECONDS
from tests.support.simulation.limits import draw_limits, override_constants
from tests.support.simulation.load import FILE_CONSTANTS, Load
from tests.support.simulation.programs import Program
from tests.support.simulation.users import User
from tests.support.simulation.world import RECOVERY_SECONDS, Halt, World

LOAD_SECONDS = 20.0
DRAIN_SECONDS = 600.0
"""How long after the last fault everything must have ended."""
FAIRNESS_SEED_INTERVAL = 20
"""One seed in this many ends with the comparison of shares, which takes longer than the rest."""
FAIRNESS_SECONDS = 60.0
MAX_SHARE_ERROR = 0.15


class InvariantError(AssertionError):
    pass


def run_history(seed: int) -> str:
    """Run a few machines under a random load and random faults. Return a digest of what was stored.

    Raises InvariantError, which says how to replay the history.
    """
    with _simulate(seed, f"--seed {seed}") as (world, spool):
        world.deadline = LOAD_SECONDS + DRAIN_SECONDS
        with override_constants(FILE_CONSTANTS | draw_limits(world)):
            cluster = _run_small_cluster(world, spool)
        if seed % FAIRNESS_SEED_INTERVAL == 0:
            _compare_shares(cluster)
    return cluster.store.trace.hexdigest()


def _run_small_cluster(world: World, spool: Path) -> Cluster:
    draw = world.random
    slot_counts = [draw.choice((2, 3, 4)) for _ in range(2)]
    cluster = Cluster(
        world,
        spool,
        judicator_count=draw.choice((1, 2, 3)),
        slot_counts=slot_counts + [draw.choice((1, 2, 8)) for _ in range(draw.randrange(3))],
        user_count=draw.choice((2, 3, 4)),
        commit_seconds=draw.choice((0.0, 0.004, 0.04)),
        lease=draw.choice((8.0, 15.0)),
    )
    load = Load(cluster, has_files=world.happens(0.5))
    load.schedule(LOAD_SECONDS)

    # Swarm testing: a few kinds of fault, often, find more than all of them together.
    kinds = draw.sample(FAULTS, draw.choice((1, 2, 3, len(FAULTS))))
    _schedule_faults(cluster, kinds, draw.randrange(10), LOAD_SECONDS)

    world.run(LOAD_SECONDS + 1)
    _drain(cluster)
    if load.has_files:
        load.check_collection()
        _drain(cluster)
    return cluster


def run_large_history(seed: int, executor_count: int, task_count: int) -> str:
    """Like ``run_history``, but with many executors of 8 slots, 100 users, and a long backlog."""
    options = f"--seed {seed} --executors {executor_count} --tasks {task_count}"
    with _simulate(seed, options) as (world, spool):
        cluster = Cluster(
            world,
            spool,
            judicator_count=3,
            slot_counts=[8] * executor_count,
            user_count=100,
            commit_seconds=0.02,
        )

        mean_seconds, tasks_per_call = 2.0, 100
        busy_seconds = task_count * mean_seconds / (8 * executor_count)
        world.deadline = busy_seconds + DRAIN_SECONDS
        for _ in range(task_count // tasks_per_call):
            user = world.random.choice(cluster.users)
            program = Program(mean_seconds * (0.5 + world.jitter()))
            submit = partial(user.submit, tasks_per_call, program)
            world.call_later(0.8 * busy_seconds * world.jitter(), submit)

        for kind in FAULTS:
            _schedule_faults(cluster, [kind], 1, busy_seconds)

        world.run(busy_seconds)
        _drain(cluster)
    return cluster.store.trace.hexdigest()


def _schedule_faults(
    cluster: Cluster, kinds: Sequence[Callable[[Cluster], None]], count: int, seconds: float
) -> None:
    world = cluster.world
    for _ in range(count):
        world.call_later(seconds * world.jitter(), partial(world.random.choice(kinds), cluster))


def _drain(cluster: Cluster) -> None:
    """Wait until all tasks have ended and no executor holds anything, and check the outcomes."""
    world = cluster.world

    def is_finished() -> bool:
        jobs = (machine.process.jobs.all_jobs() for machine in cluster.machines.values())
        return all(user.is_finished for user in cluster.users) and not any(jobs)

    while not is_finished():
        world.run(1.0)
    for user in cluster.users:
        user.check_outcomes()


def _compare_shares(cluster: Cluster) -> None:
    """Give two users a backlog of tasks of different lengths, and compare the slot time that they get."""
    world = cluster.world
    world.deadline = world.time + DRAIN_SECONDS
    weights = {user.name: world.random.choice((1.0, 2.0)) for user in cluster.users[:2]}
    for name, weight in weights.items():
        cluster.store.put_user(Account(name=name, weight=weight))
    world.run(MAX_FAULT_SECONDS + RECOVERY_SECONDS)
    slots = sum(machine.info.slots for machine in cluster.machines.values())
    used: Counter[UserName] = Counter()

    def observe_run(task: Task, slot_seconds: float) -> None:
        used[task.user] += round(1000 * slot_seconds)

    def submit_backlog(user: User, seconds: float) -> None:
        user.submit(round(slots * FAIRNESS_SECONDS / seconds), Program(seconds))

    for user, seconds in zip(cluster.users, (1.5, 4.0), strict=False):
        submit_backlog(user, seconds)
    world.run(FAIRNESS_SECONDS / 4)
    for machine in cluster.machines.values():
        machine.observe_run = observe_run
    world.run(FAIRNESS_SECONDS * 3 / 4)
    for name, weight in weights.items():
        error = used[name] / max(1, used.total()) - weight / sum(weights.values())
        world.check(abs(error) <= MAX_SHARE_ERROR, f"the shares are {used} for {weights}")


class _ErrorDetector(logging.Handler):
    """Fails a history on any logged exception that an injected fault does not explain."""

    def __init__(self, world: World) -> None:
        super().__init__(logging.WARNING)
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, Unavailable) and (error or record.levelno >= logging.ERROR):
            self._world.check(False, f"an error was logged: {self.format(record)}")


@contextmanager
def _simulate(seed: int, options: str) -> Iterator[tuple[World, Path]]:
    world = World(seed)
    detector = _ErrorDetector(world)
    loggers = [logging.getLogger(name) for name in ("accord", "concurrent.futures")]
    propagations = [logger.propagate for logger in loggers]
    for logger in loggers:
        logger.addHandler(detector)
        logger.propagate = False
    replay = f"Replay it with: python -m tests.support.simulation {options}"
    try:
        with tempfile.TemporaryDirectory() as directory, suppress(Halt):
            yield world, Path(directory, "uploads")
    except Exception as error:
        raise InvariantError(f"Seed {seed} raised {error!r}. {replay}") from error
    finally:
        for logger, propagates in zip(loggers, propagations, strict=True):
            logger.removeHandler(detector)
            logger.propagate = propagates
    if world.violation:
        raise InvariantError(f"Seed {seed} failed {world.violation}. {replay}")
