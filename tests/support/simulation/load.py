"""What the users of a small history do, and the check that their files are collected and charged."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial

from msgspec.structs import replace

from accord.core.model.errors import Unavailable
from accord.core.model.ids import Digest, TaskId
from accord.core.model.spec import Dependency
from accord.core.model.task import referenced_blobs
from accord.judicator.handlers.environments import environment_bytes
from accord.ports.blobs import BACKUP_LEASE_PREFIX, COLLECTOR_PREFIX
from tests.support.simulation.blobs import DELETION_DELAY_SECONDS, GRACE_SECONDS
from tests.support.simulation.cluster import Cluster
from tests.support.simulation.programs import Program, describe_file
from tests.support.simulation.users import PLAIN, SPECS, User

RUN_SECONDS = (0.002, 0.05, 0.5, 2.0, 6.0)
FILE_NUMBERS = range(1, 9)
"""Users and programs share a few files, so that one is often needed again just as it is collected."""
SHARE_OF_PLAIN_TASKS_DELETED = 0.15
MAX_INTERRUPTIONS = 4
MAX_COLLECTION_SECONDS = 15 * GRACE_SECONDS
FILE_CONSTANTS = {
    "judicator.daemons.file_deleter.DELETION_DELAY_SECONDS": DELETION_DELAY_SECONDS,
    "judicator.daemons.file_deleter.REPAIR_INTERVAL_SECONDS": 3.0,
}
"""With ``GRACE_SECONDS``, these fit the life of a blob into a history."""
_NUMBERS_BY_DIGEST = {describe_file(number).digest: number for number in FILE_NUMBERS}


class Load:
    """Random requests of all users.

    Args:
        has_files: Whether they use blobs. Waiting for the collector makes a history longer.
    """

    def __init__(self, cluster: Cluster, *, has_files: bool) -> None:
        self.has_files = has_files
        self._cluster = cluster
        self._world = cluster.world
        self._draw = cluster.world.random
        self._blobs = cluster.servers.blobs
        self._remaining_interruptions = self._draw.randint(0, MAX_INTERRUPTIONS)
        cluster.servers.interrupt_collector = self._interrupt_collector

    def schedule(self, seconds: float) -> None:
        """Spread the requests over the next ``seconds``."""
        world, draw = self._world, self._draw
        actions = [self._submit] * draw.randrange(4, 14) + [self._delete] * draw.randrange(4)
        if self.has_files:
            actions += [self._use_any_file] * draw.randrange(4, 12)
            if world.happens(0.4):
                world.call_later(seconds * world.jitter(), self._back_up)
        for action in actions:
            world.call_later(
                seconds * world.jitter(), partial(action, draw.choice(self._cluster.users))
            )

    # -- tasks ---------------------------------------------------------------------------

    def _draw_program(self) -> Program:
        has_output = self.has_files and self._world.happens(0.4)
        return Program(
            seconds=self._draw.choice(RUN_SECONDS),
            exit_code=int(self._world.happens(0.2)),
            output=self._draw.choice(FILE_NUMBERS) if has_output else 0,
        )

    def _submit(self, user: User) -> None:
        world, draw = self._world, self._draw
        count, program = draw.choice((1, 1, 4, 12)), self._draw_program()
        if world.happens(0.1):
            user.submit_batch(count, program)
        elif world.happens(0.1):
            user.submit(1, Program(math.inf), then=user.cancel)
        else:
            spec = draw.choices(SPECS, (4, 1, 1, 1))[0]
            spec = replace(spec, ttl=draw.choice((None, None, None, 0.0, 3.0)))
            follow_ups = (
                user.wait_for,
                user.cancel,
                partial(user.wait_for, then=user.delete),
                partial(self._submit_dependents, user),
            )
            user.submit(count, program, spec, draw.choice((0, 0, 0, 1)), draw.choice(follow_ups))

    def _submit_dependents(self, user: User, task_id: TaskId) -> None:
        """Add tasks that follow this one, and perhaps an earlier one too."""
        draw = self._draw
        ids = dict.fromkeys([task_id, draw.choice(user.task_ids)][: draw.choice((1, 1, 2))])
        after = [Dependency(id=i, on=draw.choice(("success", "end")), directory=i) for i in ids]
        spec = replace(PLAIN, after=tuple(after))
        user.submit(draw.choice((1, 4)), self._draw_program(), spec, then=user.wait_for)
        if self._world.happens(0.3):
            user.wait_for(task_id, then=user.delete)

    def _delete(self, user: User, share: float = 0.3) -> None:
        """Delete this share of the user's batches, and of the other objects that have blobs."""
        happens, store = self._world.happens, self._cluster.store
        for task in store.get(user.task_ids).values():
            is_chosen = happens(share if referenced_blobs(task) else SHARE_OF_PLAIN_TASKS_DELETED)
            # Deleting frees the idempotency key. A delayed copy of the request would then add an
            # endless program that nobody cancels.
            if is_chosen and Program.of(task).seconds < math.inf:
                user.delete(task.id)
        for batch_id in user.batch_sizes:
            if happens(share):
                user.delete_batch(batch_id)
        if self.has_files and happens(share):
            user.set_environment(None)

    # -- files ---------------------------------------------------------------------------

    def _use_any_file(self, user: User) -> None:
        self._use_file(user, self._draw.choice(FILE_NUMBERS))

    def _use_file(self, user: User, number: int) -> None:
        """Upload a file for a task, a batch, an environment or nothing."""
        program = self._draw_program()
        spec = replace(PLAIN, data=describe_file(number))
        uses: tuple[Callable[[], None], ...] = (
            lambda: user.submit(1, program, spec),
            lambda: user.submit(1, program, replace(spec, ttl=0.0)),
            lambda: user.submit(1, program, spec, then=partial(user.wait_for, then=user.delete)),
            lambda: user.submit_batch(2, program, spec),
            lambda: user.set_environment(number),
            lambda: None,
        )
        user.upload(number, self._draw.choice(uses))

    def _interrupt_collector(self, digests: Collection[Digest]) -> None:
        """Let a user ask for one of the blobs while the collector is between two steps."""
        world = self._world
        unreferenced = sorted((_NUMBERS_BY_DIGEST.keys() & digests) - self._blobs.list_referenced())
        # A pause inside another call would delay that call too.
        if (
            unreferenced
            and self._remaining_interruptions
            and world.depth == 1
            and world.happens(0.2)
        ):
            self._remaining_interruptions -= 1
            number = _NUMBERS_BY_DIGEST[self._draw.choice(unreferenced)]
            self._use_file(self._draw.choice(self._cluster.users), number)
            world.run(self._draw.choice((0.1, 2.0)))

    def _back_up(self) -> None:
        """Hold a backup's lease, while the users delete what its snapshot references."""
        world, store = self._world, self._cluster.store
        seconds = 2 * GRACE_SECONDS * world.jitter()
        name, lease = (
            BACKUP_LEASE_PREFIX + world.random_string(),
            b"%f" % (world.now() + seconds + 1),
        )
        store.put_if_absent(name, lease)
        self._blobs.in_backups.append(needed := self._blobs.list_referenced())
        for user in self._cluster.users:
            self._delete(user, 0.7)
        world.call_later(seconds, needed.clear)
        if world.happens(0.5):  # a backup that is killed leaves its lease
            world.call_later(seconds, lambda: store.compare_and_swap(name, None, lease))

    def check_collection(self) -> None:
        """Delete more, and wait until exactly the referenced blobs are stored and charged."""
        world, cluster = self._world, self._cluster
        for user in cluster.users:
            self._delete(user, self._draw.choice((0.5, 1.0)))
        deadline = world.time + MAX_COLLECTION_SECONDS
        repair_at = world.time
        while True:
            world.run(1.0)
            if not (problem := self._find_storage_problem()):
                return
            world.check(world.time < deadline, problem)
            # Only a judicator's end loses notes of uploads. Otherwise a repair would hide a leak.
            if cluster.has_lost_judicator and world.time >= repair_at:
                repair_at = world.time + GRACE_SECONDS
                self._start_repair()

    def _start_repair(self) -> None:
        """Forget the position of the daily scan, as a restore does."""
        store = self._cluster.store
        for pair in store.scan_prefix(COLLECTOR_PREFIX, "", 100):
            if not pair.name.startswith(BACKUP_LEASE_PREFIX):  # a backup may still be running
                store.compare_and_swap(pair.name, None, pair.value)

    def _find_storage_problem(self) -> str:
        cluster = self._cluster
        if not all(user.is_finished for user in cluster.users):
            return "the users' requests have not ended"
        if leaked := {*self._blobs.digests()} - self._blobs.list_referenced():
            return f"the blob {min(leaked)} has no reference, but is not deleted"
        files = self._blobs.sum_charges() + environment_bytes(cluster.store)
        tasks = cluster.store.usage_by_user()
        expected = {
            user.name: (tasks.get(user.name, 0), files[user.name]) for user in cluster.users
        }
        for judicator in cluster.judicators.values():
            try:
                usages = [judicator.service.storage(name).users[0] for name in expected]
            except Unavailable:
                return f"{judicator.name} is unavailable"
            if (charged := {u.user: (u.tasks, u.files) for u in usages}) != expected:
                return f"{judicator.name} charges {charged} for tasks and files, not {expected}"
        return ""
