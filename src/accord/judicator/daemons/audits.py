"""Audits: finding those who err together, by the task on which one of them was caught.

An *audit* is a task of a user of its own that gives the same program to others; its end comes here.
``core.scheduling.reputation`` tells what the answers say, ``reputation`` learns of it. After a first round of
some, all are asked if two gave the same wrong answer. A crash may lose an audit, until another is caught.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence

import msgspec

from accord import logs
from accord.core.lifecycle import validator
from accord.core.lifecycle.events import Disputed
from accord.core.lifecycle.state_machine import submitted
from accord.core.lifecycle.transitioner import delay_bound
from accord.core.model.dependencies import whole_spec
from accord.core.model.errors import Invalid
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.replica import Stage, Validity
from accord.core.model.result import Result
from accord.core.model.spec import Assimilation, Comparator, Redundancy
from accord.core.model.task import NewTask, Task
from accord.core.model.user import AUDITOR
from accord.core.scheduling import reputation
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import requirement_class, satisfies, takes_work
from accord.core.scheduling.reputation import AuditPolicy, task_class
from accord.judicator.context import Shared
from accord.judicator.state.reputation import Caught
from accord.ports.assimilator import AUDIT, Ending
from accord.ports.clock import Ids

PRIORITY = 100
"""An audit goes before whatever waits: until it is over, wrong results may be accepted."""
QUEUE = 300.0
"""Seconds that an audit may wait for slots, beside twice what one run of it may take."""
PAUSE = 3600.0
"""Seconds before the next audit of a class of tasks of which one was not deterministic."""

_log = logs.get("audits")


class Audits:
    """See the module's docstring. A duty of every judicator, and an assimilator."""

    name = "audits"
    every = 0.0

    def __init__(self, shared: Shared, ids: Ids, audits: AuditPolicy) -> None:
        self._store = shared.store
        self._changes = shared.changes
        self._executors = shared.executors
        self._reputation = shared.reputation
        self._ids = ids
        self._policy = shared.policy
        self._audits = audits
        self._weakest = shared.settings.weakest_isolation
        self._lock = threading.Lock()
        self._not_before: dict[str, float] = {}
        """Of classes of tasks that turned out not to be deterministic."""

    def run(self, now: float) -> int:
        """Open an audit for each executor that was caught; how many."""
        caught = self._reputation.caught()
        if not caught or not self._audits.sample:
            return 0
        found = self._store.get([one.task for one in caught])
        opened = 0
        for one in caught:
            task = found.get(one.task)
            if task is not None and self._worth_it(task, now):
                opened += self._open(task, task, _options(one, task.id, 1), now)
        return opened

    def _worth_it(self, task: Task, now: float) -> bool:
        """Return whether an audit can say something: the files are there, and core can compare them."""
        with self._lock:
            waits = now < self._not_before.get(task_class(task), 0.0)
        try:
            _answers(task)
        except _Untold:
            return False
        return task.file_delete_state is Stage.INIT and not waits

    def _open(self, task: Task, last: Task, options: Mapping[str, str], now: float) -> bool:
        """Ask the next round: those who have neither answered ``last`` nor been barred from it."""
        answered = (r.executor for r in last.replicas if r.executor and r.result)
        barred = tuple(sorted({*last.barred, *answered}))
        others = self._able(msgspec.structs.replace(task, barred=barred))
        if not others:
            return False
        deadline = 2 * delay_bound(task, self._policy) + QUEUE
        new = _new(task, min(len(others), self._audits.sample), deadline, options)
        opened = submitted(new, self._ids.task(now), now, self._policy)
        opened = msgspec.structs.replace(opened, barred=barred, hr_class=task.hr_class)
        (stored,) = self._store.add([opened])
        if stored.id == opened.id:
            extra = {"action": "audit_opened", "task": task.id, "audit": opened.id, **options}
            _log.info(
                "A task is given to others, since an executor was caught with it", extra=extra
            )
        return stored.id == opened.id

    def _able(self, task: Task) -> list[Executor]:
        needs = requirement_class(task)
        return [
            e for e in self._executors.all() if takes_work(e) and satisfies(e, needs, self._weakest)
        ]

    def check(self, options: Mapping[str, str]) -> None:  # noqa: ARG002  # of no task's own
        """Refuse: audits are not submitted."""
        raise Invalid(f"The assimilator {AUDIT!r} is Accord's own.", field="assimilate.handler")

    def assimilate(self, ending: Ending) -> None:
        """Take what a round has found: who passes, who is caught, and whether to ask on."""
        round_, now = ending.task, self._store.now()
        task = self._store.get([TaskId(ending.options["of"])]).get(TaskId(ending.options["of"]))
        if task is None:
            return  # purged meanwhile: there is nothing to hold the answers against
        try:
            answers = _answers(task, round_)
        except _Untold:
            extra = {"action": "audit_untold", "task": task.id, "audit": round_.id}
            _log.warning("An audit ended with answers that cannot be compared", extra=extra)
            return
        found = reputation.findings(answers, self._audits)
        class_ = task_class(task)
        caught = ExecutorName(ending.options["caught"])
        if found.truth is None:
            with self._lock:
                self._not_before[class_] = now + PAUSE
        many = len(answers) >= self._audits.many  # of few it is not known whether they are right
        if caught in found.right or (found.truth is None and many):
            self._reputation.acquit(caught, class_, int(ending.options["checked"]))
        self._judge(task, found, class_, caught)
        self._tell(task, round_, found)
        together = reputation.erred_together(answers, self._audits)
        if found.truth is not None:
            self._go_on(task, round_, ending.options, now, together=together)

    def _judge(
        self,
        task: Task,
        found: reputation.Findings,
        class_: str,
        caught: ExecutorName,
    ) -> None:
        """Mark those who were wrong as caught, also if they had outvoted an honest one."""
        known = {r.executor for r in task.replicas if r.validity is Validity.INVALID} | {caught}
        for name in sorted(found.wrong - known):
            self._reputation.failed(name, class_)

    def _tell(self, task: Task, round_: Task, found: reputation.Findings) -> None:
        canonical = None if task.canonical is None else task.replica(task.canonical)
        extra = {
            "action": "audit_ended",
            "task": task.id,
            "audit": round_.id,
            "right": len(found.right),
            "wrong": sorted(found.wrong),
        }
        if canonical is not None and canonical.executor in found.wrong:
            _log.error("An audit found that the result of a task is wrong", extra=extra)
            self._changes.one(task.id, Disputed(by=round_.id))
        elif found.truth is None:
            _log.warning("An audit found that a task is not deterministic", extra=extra)
        else:
            _log.info("An audit has ended", extra=extra)

    def _go_on(
        self,
        task: Task,
        round_: Task,
        options: Mapping[str, str],
        now: float,
        *,
        together: bool,
    ) -> None:
        """Once two gave the same wrong answer all are asked, round by round."""
        number = int(options["round"])
        if together or number > 1:
            self._open(task, round_, {**options, "round": str(number + 1)}, now)


def _options(caught: Caught, of: TaskId, round_: int) -> Mapping[str, str]:
    return {
        "of": of,
        "caught": caught.executor,
        "checked": str(caught.checked),
        "round": str(round_),
    }


def _new(task: Task, count: int, deadline: float, options: Mapping[str, str]) -> NewTask:
    """Return the task that asks so many, and waits for all of them or its deadline."""
    asks = Redundancy(
        min_quorum=count,
        target_replicas=count,
        max_error_replicas=count,
        max_total_replicas=2 * count,
        max_success_replicas=count,
        max_lost_replicas=count,
        distinct="executor",
        comparator=task.spec.redundancy.comparator,
        homogeneous=task.spec.redundancy.homogeneous,
        delay_bound=task.spec.redundancy.delay_bound,
    )
    spec = msgspec.structs.replace(
        whole_spec(task),
        redundancy=asks,
        deadline=deadline,
        assimilate=Assimilation(handler=AUDIT, options=options),
    )
    return NewTask(
        user=AUDITOR,
        spec=spec,
        name=f"audit of {task.id}, round {options['round']}",
        labels=task.labels,
        priority=PRIORITY,
        key=f"{task.id} {options['round']}",
    )


class _Untold(Exception):
    """Only a judging run can tell whether two results agree."""


def _answers(task: Task, round_: Task | None = None) -> dict[ExecutorName, str]:
    """Return each executor's answer: the same text for results that agree. Raises _Untold."""
    comparator = task.spec.redundancy.comparator
    replicas = [*task.replicas, *(round_.replicas if round_ else ())]
    found: dict[ExecutorName, str] = {}
    firsts: list[Result] = []
    for replica in replicas:
        if replica.executor is None or replica.result is None:
            continue
        like = _like(comparator, firsts, replica.result)
        if like == len(firsts):
            firsts.append(replica.result)
        found[replica.executor] = str(like)
    return found


def _like(comparator: Comparator, firsts: Sequence[Result], result: Result) -> int:
    """The place of the first result with which one agrees; the next place where with none."""
    for place, first in enumerate(firsts):
        same = validator.agree(comparator, first, result)
        if same is None:
            raise _Untold
        if same:
            return place
    return len(firsts)
