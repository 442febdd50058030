"""Which of the tasks that wait goes to which executor.

Few distinct sets of requirements exist, so executors are matched against *requirement classes*. Tasks of
one class, user and priority stand in one *queue*. ``score`` ranks the queues that an executor can serve,
and the tasks at the head of the best are claimed.
"""

from __future__ import annotations

import functools
import heapq
import json
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.core.model import failures
from accord.core.model.comparison import bare_spec
from accord.core.model.failures import FAULTS, RETURNS
from accord.core.model.ids import Digest, ExecutorName, TaskId, UserName
from accord.core.model.limits import COMPILE_DEFAULTS, MIB
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import Content
from accord.core.model.spec import ISOLATION_LEVELS, Spec
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor, ExecutorInfo, ExecutorState, toolchain_for

PATIENCE = 60.0
"""Seconds for which a task that failed somewhere waits for a better executor to have room."""


class RequirementClass(msgspec.Struct, frozen=True, kw_only=True):
    """The needs of a task, coarse enough that few classes exist."""

    language: str = ""
    version: str = ""
    """Of the language's toolchain; see ``executor.fits``."""
    tags: tuple[str, ...] = ()
    cpus: int = 1
    memory: int = 0
    """Bytes that a machine must have, rounded up to a power of two of at least 512 MiB."""
    takes: int = 0
    """Bytes of that which it takes for itself while it runs, rounded up more finely."""
    isolation: str = ""
    network: bool = False
    platform: str = ""
    """The platform that the task is committed to; ``os`` or ``os+cpu`` before the first replica (S1)."""
    executors: tuple[ExecutorName, ...] = ()
    """Those that it must not go to: they have run it, and its runs must be apart (S2)."""
    owners: tuple[str, ...] = ()
    """Owners to whose executors it must not go."""
    public: bool = False
    """True if it may go to machines of strangers."""

    @property
    def key(self) -> str:
        return _spelled(self)

    @staticmethod
    def parse(key: str) -> RequirementClass:
        return _classes.decode(key)


_classes = msgspec.json.Decoder(RequirementClass)


@functools.lru_cache(maxsize=4096)
def _spelled(needs: RequirementClass) -> str:
    """Few classes exist, and every write of a task asks for its own."""
    return json.dumps(msgspec.to_builtins(needs), sort_keys=True, separators=(",", ":"))


Forecast = Callable[[Collection[RequirementClass]], Mapping[RequirementClass, str]]
"""Returns those of the classes for which an executor is to be started, each with a sentence for the user.

Their tasks do not fail as unsendable. One call takes many classes, so that it reads the store once.
"""


def requirement_class(task: Task) -> RequirementClass:
    """Return the class of a task's next replica. It names those who cannot be sent it."""
    wished = task.spec.redundancy.homogeneous
    platform = task.hr_class or ("" if wished == "none" else wished)
    more = failures.needed_memory(task) if task.spec.retry else 0
    needs = _needs(failures.with_memory(task.spec, more) if more else task.spec, platform)
    return _apart(needs, task, occupying) if len(task.replicas) > 1 or task.barred else needs


def judging_class(task: Task) -> RequirementClass:
    return _apart(_needs(bare_spec(task), ""), task, lambda r: r.result is not None)


def next_class(task: Task) -> RequirementClass | None:
    """Return the class of what can be sent of the task now, its judging run first; None where nothing can."""
    if task.judging is not None and task.judging.sendable:
        return judging_class(task)
    if any(r.sendable for r in task.replicas):
        return requirement_class(task)
    return None


def waits_since(task: Task) -> float:
    """Since when what can be sent of the task has been waiting for somebody to take it (T6)."""
    if task.judging is not None and task.judging.sendable:
        return task.judging.since
    moments = [t for r in task.replicas for t in (r.since, r.sent_time, r.over_time) if t]
    return max(task.add_time, *moments, 0.0)


def _apart(
    needs: RequirementClass, task: Task, counts: Callable[[Replica], bool]
) -> RequirementClass:
    distinct = task.spec.redundancy.distinct
    made = [r for r in task.replicas if counts(r) and r.executor] if distinct != "none" else []
    if not made and not task.barred:
        return needs
    return msgspec.structs.replace(
        needs,
        executors=tuple(sorted({*task.barred, *(r.executor for r in made if r.executor)})),
        owners=tuple(sorted({r.owner for r in made if r.owner})) if distinct == "owner" else (),
    )


def _needs(spec: Spec, platform: str) -> RequirementClass:
    steps = [s for s in (spec.compile, spec.execute) if s]
    wanted = max([spec.requires.memory, _together(spec), *(s.limits.memory for s in steps)])
    memory = 512 * MIB
    while memory < wanted:
        memory *= 2
    return RequirementClass(
        language=spec.language or "",
        version=spec.requires.language_version,
        tags=tuple(sorted(set(spec.requires.tags))),
        cpus=spec.requires.cpus,
        memory=memory,
        takes=taken(spec),
        isolation=spec.requires.isolation,
        network=spec.network,
        platform=platform,
        public=spec.public,
    )


def taken(spec: Spec) -> int:
    """Return the bytes of memory that a task takes: its limit, rounded up by at most a quarter."""
    wanted = max(spec.requires.memory, _together(spec))
    if spec.compile and spec.compile.limits.memory > COMPILE_DEFAULTS.memory:
        wanted = max(wanted, spec.compile.limits.memory)
    if wanted <= 512 * MIB:
        return 512 * MIB
    step = 1 << (wanted.bit_length() - 3)
    return -(-wanted // step) * step


def _together(spec: Spec) -> int:
    """Return the bytes of memory of the program, and of an interactor that runs at the same time."""
    other = spec.interactor.execute.limits.memory if spec.interactor else 0
    other += spec.tests.beside if spec.tests else 0
    return spec.execute.limits.memory + other


def lacks(executor: Executor, needs: RequirementClass, weakest: str) -> list[str]:
    """Return what the executor lacks for that class, in words; empty where it has all."""
    info = executor.info
    missing = []
    missing += _lacks_language(info.languages, needs)
    missing += [f"tag {tag}" for tag in needs.tags if tag not in info.tags]
    if needs.cpus > info.cores:
        missing.append(f"{needs.cpus} cores")
    if needs.memory > info.memory:
        missing.append(f"{needs.memory // MIB} MiB of memory")
    if needs.network and not info.network:
        missing.append("network")
    if info.public and not needs.public:
        missing.append("permission for tasks that are not public")
    level = needs.isolation or weakest
    if ISOLATION_LEVELS.index(info.isolation.level) < ISOLATION_LEVELS.index(level):
        missing.append(f"isolation {level}")
    if needs.platform and not _is_of(info.os, info.cpu, needs.platform):
        missing.append(_PLATFORMS.get(needs.platform, f"platform {needs.platform}"))
    return missing


def _lacks_language(languages: Mapping[str, str], needs: RequirementClass) -> list[str]:
    wanted = needs.language
    if not wanted or toolchain_for(languages, wanted, needs.version):
        return []
    there = toolchain_for(languages, wanted, "") is not None
    return [f"language {wanted} {needs.version}" if there else f"language {wanted}"]


def satisfies(executor: Executor, needs: RequirementClass, weakest: str) -> bool:
    return not kept_apart(executor, needs) and not lacks(executor, needs, weakest)


def kept_apart(executor: Executor, needs: RequirementClass) -> bool:
    """Return whether it, or another executor of its owner, has run the task already (S2)."""
    return executor.name in needs.executors or executor.info.owner in needs.owners


def takes_work(executor: Executor) -> bool:
    return executor.state is ExecutorState.ONLINE


def platform_of(os: str, cpu: str, homogeneous: str) -> str:
    """The homogeneous class of a machine (S1): what must be the same on all that run a task.

    ``os`` and ``cpu`` are as an executor states them. Empty where it cannot be told, or where
    the task does not ask: an executor of unknown class gets no work of one that does.

    >>> platform_of("Debian GNU/Linux 12, Linux 6.1, x86_64", "AMD EPYC 7B13", "os+cpu")
    'debian gnu/linux 12/amd'
    >>> platform_of("linux", "Intel(R) Xeon(R)", "os"), platform_of("linux", "?", "os+cpu")
    ('linux', '')
    """
    system = os.partition(",")[0].strip().lower()
    if homogeneous == "none" or not system:
        return ""
    if homogeneous == "os":
        return system
    family = next((name for word, name in _FAMILIES if word in cpu.lower()), "")
    return f"{system}/{family}" if family else ""


_FAMILIES = (
    ("intel", "intel"),
    ("xeon", "intel"),
    ("amd", "amd"),
    ("epyc", "amd"),
    ("ryzen", "amd"),
    ("arm", "arm"),
    ("aarch64", "arm"),
    ("neoverse", "arm"),
    ("cortex", "arm"),
    ("power", "power"),
    ("ppc", "power"),
    ("riscv", "riscv"),
)
"""Words of a CPU's name, and its family. Within one the same program rounds alike."""


_PLATFORMS = {
    "os": "a known operating system",
    "os+cpu": "a known operating system and CPU family",
}


def _is_of(os: str, cpu: str, platform: str) -> bool:
    if platform in _PLATFORMS:
        return bool(platform_of(os, cpu, platform))
    return platform in (platform_of(os, cpu, kind) for kind in _PLATFORMS)


def misfit(task: Task, os: str, cpu: str) -> str:
    """Why a machine is of the wrong platform for the task (S1); empty where it is not."""
    wanted = task.spec.redundancy.homogeneous
    if wanted == "none":
        return ""
    found = platform_of(os, cpu, wanted)
    if not found:
        return "its platform is not known"
    if task.hr_class and found != task.hr_class:
        return f"the task is committed to {task.hr_class}"
    return ""


def avoids(
    task: Task,
    executor: ExecutorName,
    others: Collection[ExecutorName],
    now: float,
    owner: str = "",
) -> bool:
    """Return whether the task had better not go to that executor now.

    ``others`` are the other executors that are online and satisfy its class. After an
    infrastructure fault one on which the task failed less often is tried first, so that neither a
    bad host nor a bad task is met twice in a row; but no longer than PATIENCE after the last
    fault, since that one may be busy for hours. So it is with one that hands the task back time and
    again.
    """
    if occupied(task, executor, owner):
        return True
    if _keeps_returning(task, executor, now) and any(other != executor for other in others):
        return True
    if task.spec.retry and (first := failures.preferred_executor(task)) != "other":
        had = failures.latest_fault(task)
        last = had.executor if had and first == "same" else None
        return last in others and executor != last and now < _last_fault(task) + PATIENCE
    here = _faults_on(task, executor)
    if not here or now >= _last_fault(task) + PATIENCE:
        return False
    return any(_faults_on(task, other) < here for other in others if other != executor)


def avoids_judging(
    task: Task, executor: ExecutorName, others: Collection[ExecutorName], now: float
) -> bool:
    """Return whether the judging run had better go to one of ``others``, as it has failed there."""
    run = task.judging
    if run is None or executor not in run.failed_on or now >= run.failed_at + PATIENCE:
        return False
    return any(other not in run.failed_on for other in others)


def occupied(task: Task, executor: ExecutorName, owner: str = "") -> bool:
    """Return whether the executor, or its owner, has a replica already where they must be distinct."""
    return executor in task.barred or any(
        occupying(r) and _same_side(task, r, executor, owner) for r in task.replicas
    )


def occupying(replica: Replica) -> bool:
    """Return whether it keeps others away from its executor."""
    return replica.state is ReplicaState.IN_PROGRESS or replica.outcome is Outcome.SUCCESS


def repeats(task: Task, replica: Replica) -> bool:
    """Return whether another result came from the same executor, or owner, where they must be distinct."""
    return any(
        r.outcome is Outcome.SUCCESS
        and r.number != replica.number
        and _same_side(task, r, replica.executor, replica.owner)
        for r in task.replicas
    )


def may_judge(task: Task, executor: ExecutorName, owner: str = "") -> bool:
    """Return whether the executor may judge: it made none of the results, nor did its owner."""
    return not any(
        r.result is not None and _same_side(task, r, executor, owner) for r in task.replicas
    )


def _same_side(task: Task, replica: Replica, executor: str | None, owner: str) -> bool:
    """Return whether a replica's executor counts as one with another. Who has no owner is alone."""
    distinct = task.spec.redundancy.distinct
    if distinct == "none":
        return False
    return replica.executor == executor or (
        distinct == "owner" and owner != "" and replica.owner == owner
    )


def _keeps_returning(task: Task, executor: ExecutorName, now: float) -> bool:
    return any(
        r.returns >= RETURNS and r.returned_by == executor and now < r.since + PATIENCE
        for r in task.replicas
        if r.state is ReplicaState.UNSENT
    )


def _faults_on(task: Task, executor: ExecutorName) -> int:
    return sum(r.executor == executor and r.outcome in FAULTS for r in task.replicas)


def _last_fault(task: Task) -> float:
    return max((r.over_time or 0.0 for r in task.replicas if r.outcome in FAULTS), default=0.0)


SMALL = 512 * MIB
"""A task that takes no more memory than this has enough in a slot, however small that is."""
TOGETHER = 8
"""Users that one claim serves at most: where it is for more tasks, each of them gets several."""
QUEUES = 8
"""Queues of one user that are looked at for one turn, those whose first task is the oldest."""


# -- queues ------------------------------------------------------------------------------


class Queue(msgspec.Struct, frozen=True, kw_only=True):
    """The common properties of tasks that wait behind each other, the oldest first."""

    class_: str
    """The key of ``needs``."""
    needs: RequirementClass
    user: UserName
    priority: int

    @staticmethod
    def parse(key: str) -> Queue:
        return _parsed(key)


class _Whose(msgspec.Struct, frozen=True):
    user: UserName = UserName("")
    priority: int = 0


@functools.lru_cache(maxsize=16384)
def queue_key(needs: RequirementClass, user: UserName, priority: int) -> str:
    """Return the queue as text. It reads as the class alone too, as former versions wrote it."""
    about = msgspec.to_builtins(needs) | {"user": user, "priority": priority}
    return json.dumps(about, sort_keys=True, separators=(",", ":"))


_whose = msgspec.json.Decoder(_Whose)


@functools.lru_cache(maxsize=65536)
def _parsed(key: str) -> Queue:
    needs, whose = RequirementClass.parse(key), _whose.decode(key)
    return Queue(class_=needs.key, needs=needs, user=whose.user, priority=whose.priority)


# -- packing -----------------------------------------------------------------------------


class Room(NamedTuple):
    """Slots and bytes of memory: what is free on an executor, or what a task takes there."""

    slots: int
    memory: int

    def holds(self, size: Room) -> bool:
        return size.slots <= self.slots and size.memory <= self.memory

    def less(self, size: Room, count: int = 1) -> Room:
        return Room(self.slots - count * size.slots, self.memory - count * size.memory)

    def plus(self, size: Room) -> Room:
        return Room(self.slots + size.slots, self.memory + size.memory)


def size_of(needs: RequirementClass, info: ExecutorInfo) -> Room:
    """Return the room that a task of that class takes on an executor: one slot for each processor."""
    return sized(needs.cpus, needs.takes, info.slots, info.cores, info.memory)


def sized(cpus: int, takes: int, slots: int, cores: int, memory: int) -> Room:
    """As ``size_of``, of plain numbers.

    >>> sized(1, 512 * MIB, slots=8, cores=2, memory=2048 * MIB)  # a slot's share is enough
    Room(slots=1, memory=268435456)
    >>> sized(3, 4096 * MIB, slots=4, cores=8, memory=8192 * MIB)  # 2 cores a slot
    Room(slots=2, memory=4294967296)
    """
    slots, cores = max(1, slots), max(1, cores)
    wide = 1 if cpus <= 1 else min(slots, -(-cpus * slots // cores))
    return Room(wide, takes if takes > SMALL else min(takes, memory // slots))


class ExecutorResources(NamedTuple):
    """The resources of an executor, as it sees itself."""

    slots: int
    cores: int
    memory: int

    def size(self, spec: Spec) -> Room:
        return sized(spec.requires.cpus, taken(spec), self.slots, self.cores, self.memory)

    def processors(self, size: Room) -> int:
        """Return how many processors that much of it is worth: one at least.

        >>> ExecutorResources(slots=4, cores=64, memory=0).processors(Room(slots=1, memory=0))
        16
        """
        return max(1, self.cores * size.slots // max(1, self.slots))


def room_of(info: ExecutorInfo, vacant: int, memory: int | None) -> Room:
    if memory is None:
        memory = info.memory * vacant // max(1, info.slots)
    return Room(vacant, memory)


# -- scoring -----------------------------------------------------------------------------


class Offer(NamedTuple):
    """A queue that an executor could be sent tasks of."""

    key: str
    queue: Queue
    size: Room
    """The room that each of its tasks takes on the executor."""
    first: TaskId
    """The oldest task in it."""


class Claimant(NamedTuple):
    """A user whose tasks wait."""

    had: float
    """The user's recent use of the executors, by weight (``judicator.scheduler.evaluator``)."""
    last: int
    """The number of the user's last turn."""
    step: float
    """By how much one more task raises ``had``."""


Claimants = Callable[[Collection[UserName]], Mapping[UserName, Claimant]]
"""The shares of some users."""


class Score(NamedTuple):
    """The rank of a queue: the least score is next. The terms count in this order."""

    ordinary: bool
    """False where it is its turn whatever its priority, so that nothing waits for ever."""
    band: int
    """The priority, negated."""
    share: float
    """Its user's recent use of the executors, by weight."""
    last: int
    """The number of its user's last turn: those who had the same take turns."""
    age: TaskId
    """Its oldest task's id, which begins with when that was added."""


def score(offer: Offer, user: Claimant, overdue: Collection[str] = ()) -> Score:
    """Return the score of a queue; ``overdue`` are those whose turn it is whatever their priority."""
    ordinary = offer.key not in overdue
    return Score(ordinary, -offer.queue.priority, user.had, user.last, offer.first)


class Turn(NamedTuple):
    """So many tasks of one user, the oldest in these queues."""

    queues: tuple[str, ...]
    number: int
    size: Room
    """The room that each of them takes."""


def turns(
    offers: Sequence[Offer],
    room: Room,
    claimants: Claimants,
    overdue: Collection[str] = (),
) -> list[Turn]:
    """Return the queues whose tasks fill the room: those that are overdue, then the highest priority."""
    found = []
    for offer in offers:
        if offer.key in overdue and room.holds(offer.size):
            found.append(Turn((offer.key,), 1, offer.size))
            room = room.less(offer.size)
    band = max((offer.queue.priority for offer in offers), default=0)
    users: dict[UserName, list[Offer]] = {}
    for offer in offers:
        if offer.queue.priority == band:
            users.setdefault(offer.queue.user, []).append(offer)
    return found + shared(users, room, claimants)


def shared(users: Mapping[UserName, list[Offer]], room: Room, claimants: Claimants) -> list[Turn]:
    """Return the users whose tasks fill the room: each time the one who had least is next."""
    if len(users) == 1:
        (own,) = users.values()
        return _turns_of(own, room, room.slots)
    stand = claimants(users.keys())
    waiting = [(score(min(own, key=_age), stand[user]), user) for user, own in users.items()]
    heapq.heapify(waiting)
    each = -(-room.slots // TOGETHER)
    found: dict[tuple[str, ...], Turn] = {}
    while waiting and room.slots > 0:
        next_, user = heapq.heappop(waiting)
        given = _turns_of(users[user], room, each)
        for turn in given[:1]:
            room = room.less(turn.size, turn.number)
            before = found.get(turn.queues)
            number = turn.number + (before.number if before else 0)
            found[turn.queues] = turn._replace(number=number)
            had = next_.share + stand[user].step * turn.number * turn.size.slots
            heapq.heappush(waiting, (next_._replace(share=had), user))
    return list(found.values())


def _turns_of(own: list[Offer], room: Room, most: int) -> list[Turn]:
    """At most so many tasks of one user, the oldest first; those of one size go together."""
    found: list[Turn] = []
    sizes: dict[Room, list[str]] = {}
    for offer in sorted(own, key=_age):
        sizes.setdefault(offer.size, []).append(offer.key)
    for size, keys in sizes.items():
        count = min(most, room.slots // size.slots)
        if size.memory:
            count = min(count, room.memory // size.memory)
        if count > 0:
            found.append(Turn(tuple(keys[:QUEUES]), count, size))
            room, most = room.less(size, count), most - count
    return found


def _age(offer: Offer) -> TaskId:
    return offer.first


# -- locality ----------------------------------------------------------------------------


def fetched(spec: Spec, there: Collection[Digest]) -> int:
    """Return the bytes that an executor must fetch for a task, where it has the blobs ``there``."""
    return sum(c.size for c in remote(spec) if c.digest not in there)


def remote(spec: Spec) -> list[Content]:
    """Return the contents that an executor must fetch for a task, since they do not lie in its document."""
    return [content for content in spec.contents if content.inline is None]


def nearest(tasks: Sequence[Task], count: int, there: Collection[Digest]) -> list[Task]:
    """So many of the tasks: those of which the executor has most, then the oldest."""
    return sorted(tasks, key=lambda task: (fetched(task.spec, there), task.id))[:count]
