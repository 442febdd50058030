"""Why a task is in its state and what happens next, for API, command line and website."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.core.grading.cases import (
    counted,
    decisive,
    name_of,
    number_of_cases,
    place_of,
    points_text,
    score_of,
)
from accord.core.grading.diff import shown
from accord.core.grading.redaction import disclosed, is_secret
from accord.core.lifecycle.status import Reason, Status, reason_of, shown_replica, status_of
from accord.core.model import failures
from accord.core.model.dependencies import broken, missing, waits
from accord.core.model.failures import FAULTS, NETWORK_OFF, cause_of, faults
from accord.core.model.ids import ExecutorName
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    JudgingState,
    Outcome,
    Phase,
    Replica,
    ReplicaState,
    Stage,
    Validity,
)
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.task import Task, quorum_of
from accord.core.model.units import format_rough_duration, format_short
from accord.core.scheduling.executor import Executor, base_of, versions_of
from accord.core.scheduling.matching import (
    RequirementClass,
    avoids,
    judging_class,
    kept_apart,
    lacks,
    requirement_class,
    satisfies,
    takes_work,
    waits_since,
)
from accord.core.scheduling.reputation import task_class

NAMED = 3
"""Executors that are named at most, where there may be many."""


class Surroundings(msgspec.Struct, frozen=True, kw_only=True):
    """All that is known beyond the task itself, at this moment."""

    now: float
    executors: tuple[Executor, ...] = ()
    """All that are known, in whatever state."""
    weakest: str
    """The lowest isolation level for tasks that name none."""
    position: int = 0
    """About how many tasks are sent before it."""
    share: float = 1.0
    """The part of the executors that its user gets while others wait too."""
    rivals: int = 0
    """Other users whose tasks wait for the same executors, at the same priority."""
    forecasts: Mapping[RequirementClass, str] = {}
    """See ``Forecast``."""
    phases: Mapping[int, Phase] = {}
    held: str = ""
    """The reason why no tasks of its user are sent, in a sentence; empty where they are."""
    policy: Policy = Policy()
    dependencies: Mapping[str, str] = {}
    """The tasks and batches for which it waits, by id: what each is, and how far."""


def explain(task: Task, around: Surroundings) -> str:
    """The explanation; plain text, for a person."""
    task = disclosed(task)
    status = status_of(task, around.phases)
    text = _TEXTS[status](task, around)
    return text + _dispute(task) + _assimilating(task) + _membership(task)


def is_stuck(needs: RequirementClass, around: Surroundings) -> bool:
    """Return whether no executor would take tasks with these needs, even with free slots."""
    return not any(takes_work(e) and satisfies(e, needs, around.weakest) for e in around.executors)


def why_stuck(task: Task, needs: RequirementClass, around: Surroundings) -> str:
    """Return why no executor takes the queue in which this task is the first."""
    return _sending(task, needs, around)


def plainly(task: Task, status: Status) -> str:
    """Return the explanation for people who see nothing of the machines."""
    if status in _PLAIN:
        bad = reason_of(task) is Reason.BAD_INPUT
        return _REASONS[Reason.BAD_INPUT][0] if bad else _PLAIN[status]
    return _ended(unplaced(disclosed(task)), Surroundings(now=0.0, weakest=""))


def unplaced(task: Task) -> Task:
    """Return the task without a word of the machines on which it ran."""
    replace = msgspec.structs.replace
    gone = {"executor": None, "owner": "", "returned_by": None, "message": ""}
    judging = task.judging and replace(task.judging, executor=None, failed_on=(), message="")
    return replace(
        task,
        replicas=tuple(replace(replica, **gone) for replica in task.replicas),
        judging=judging,
        judged_by=None,
        disputed_by=None,
        hr_class="",
    )


_PLAIN: Mapping[Status, str] = {
    Status.PENDING: "It waits for its turn.",
    Status.COMPILING: "It is being compiled.",
    Status.RUNNING: "It is running.",
    Status.RETRYING: "It could not be run, but not because of the program. It is tried again.",
    Status.VALIDATING: "Its result is being checked.",
    Status.CANCELLING: "It is being stopped.",
    Status.CANCELLED: "It was cancelled.",
    Status.FAILED: "It could not be run, but not because of the program. Submit it again later.",
}


def _assimilating(task: Task) -> str:
    if task.assimilate_state is not Stage.READY:
        return ""
    handler = task.spec.assimilate.handler
    return f" The assimilator {handler} has not accepted the result yet. It is called again until it does."


def _membership(task: Task) -> str:
    """Return what its batch has to do with it."""
    if task.retried_by is not None:
        return f" Task {task.retried_by} replaces it in batch {task.batch}."
    if task.finishes is not None:
        return f" It is the finishing task of batch {task.finishes}."
    return ""


# -- before the end ----------------------------------------------------------------------


def _pending(task: Task, around: Surroundings) -> str:
    if waits(task):
        return _waiting(task, around)
    sending = around.held or _sending(task, requirement_class(task), around)
    return f"{_so_far(task)}Waiting for an executor. {sending}"


def _waiting(task: Task, around: Surroundings) -> str:
    """Return the tasks and batches for which it waits, and what of them it needs."""
    left = missing(task)
    named = [around.dependencies.get(one.id, one.id) for one in left[:NAMED]]
    more = f" and {len(left) - NAMED} more" if len(left) > NAMED else ""
    succeed = any(one.on == "success" for one in left)
    then = "all of them have succeeded" if len(left) > 1 else "it has succeeded"
    ended = "all of them have ended" if len(left) > 1 else "it has ended"
    fails = " If not, this task fails." if succeed else ""
    return (
        f"Waiting for {', '.join(named)}{more}. It starts when {then if succeed else ended}.{fails}"
    )


def _so_far(task: Task) -> str:
    """Return how many results are there of those that are to agree, and whether they do."""
    there = sum(r.outcome is Outcome.SUCCESS for r in task.replicas)
    if not there:
        return ""
    differ = any(r.validity is Validity.INCONCLUSIVE for r in task.replicas)
    agree = ", but too few agree" if differ else ""
    have = "has" if there == 1 else "have"
    return f"{there} of {_count(task.target_replicas, 'result')} {have} arrived{agree}. "


def _retrying(task: Task, around: Surroundings) -> str:
    waiting = next((r for r in task.replicas if r.state is ReplicaState.UNSENT), None)
    so_far = f"{_so_far(task)}{_last_fault(task)} {_allowance(task)}"
    if waiting is not None and waiting.not_before > around.now:
        delay = format_rough_duration(waiting.not_before - around.now)
        return f"{so_far} The next attempt starts in {delay}."
    sending = around.held or _sending(task, requirement_class(task), around)
    return f"{so_far} The next attempt waits for an executor. {sending}{_kept_from(task, around)}"


def _kept_from(task: Task, around: Surroundings) -> str:
    """Which executors are passed over for now, since it failed there."""
    needs = requirement_class(task)
    able = [e for e in around.executors if takes_work(e) and satisfies(e, needs, around.weakest)]
    names = [e.name for e in able]
    kept = [name for name in names if avoids(task, name, names, around.now)]
    return (
        f" Other executors come first, because it failed on {' and '.join(kept)}." if kept else ""
    )


def _sending(task: Task, needs: RequirementClass, around: Surroundings) -> str:
    """Return who could take it and when its turn comes, or that an executor is started for it."""
    if needs in around.forecasts and is_stuck(needs, around):
        return around.forecasts[needs]
    return _taking(task, needs, around)


def _taking(task: Task, needs: RequirementClass, around: Surroundings) -> str:
    """Return which of the known executors could take it."""
    if not around.executors:
        return f"There is no executor. Start one.{_unsendable_in(task, around)}"
    missing = {e.name: lacks(e, needs, around.weakest) for e in around.executors}
    able = [e for e in around.executors if not missing[e.name]]
    if not able:
        why = _why_none(around.executors, missing)
        return f"{why}{_unsendable_in(task, around)}"
    matching = [e for e in able if not kept_apart(e, needs)]
    if not matching:
        return f"{_why_apart(task, able)}{_unsendable_in(task, around)}"
    online = [e for e in matching if takes_work(e)]
    if not online:
        states = ", ".join(f"{e.name} is {e.state}" for e in matching[:NAMED])
        more = f", and {len(matching) - NAMED} more" if len(matching) > NAMED else ""
        return f"The executors that can run it take no tasks now: {states}{more}."
    return f"{_of(len(online), around)} {_queue(around)}{_kept(task, online)}"


def _kept(task: Task, online: Sequence[Executor]) -> str:
    """Which of those that could run it do not get it for now, for what became of others there."""
    class_ = task_class(task)
    notes = [
        f"{executor.name} ({standing.note})"
        for executor in online
        for standing in executor.standings
        if standing.task_class == class_ and standing.note
    ]
    if not notes:
        return ""
    more = f", and {len(notes) - NAMED} more" if len(notes) > NAMED else ""
    return f" These executors do not get it now: {', '.join(notes[:NAMED])}{more}."


def _why_apart(task: Task, able: Sequence[Executor]) -> str:
    """Of all who could run it, each has, and its runs are to confirm each other."""
    other = "another owner" if task.spec.redundancy.distinct == "owner" else "another executor"
    names = ", ".join(e.name for e in able)
    return (
        f"All executors that can run it have run it already ({names}). The next result must come"
        f" from {other}. Start another executor, or submit it with redundancy.distinct none."
    )


def _of(matching: int, around: Surroundings) -> str:
    online = sum(takes_work(e) for e in around.executors)
    return f"{matching} of {_count(online, 'online executor')} can run it."


def _queue(around: Surroundings) -> str:
    if not around.rivals:
        shares = ""
    else:
        others = _count(around.rivals, "other user")
        verb = "waits" if around.rivals == 1 else "wait"
        shares = f" {others} {verb} too. Its user gets {around.share:.0%} of the executors."
    if around.position == 0:
        return f"It is the next in the queue.{shares}"
    about = "About " if around.rivals else ""
    are = "is" if around.position == 1 else "are"
    return f"{about}{_count(around.position, 'task')} {are} before it in the queue.{shares}"


def _why_none(executors: Sequence[Executor], missing: Mapping[ExecutorName, Sequence[str]]) -> str:
    """Why no executor matches: what all of them lack, else what each of them does."""
    common = [
        what for what in missing[executors[0].name] if all(what in m for m in missing.values())
    ]
    if not common:
        each = "; ".join(f"{name} lacks {', '.join(what)}" for name, what in missing.items())
        return f"No executor has everything that it requires: {each}."
    return f"No executor has {', '.join(common)}.{_there_are(common[0], executors)}"


def _there_are(what: str, executors: Sequence[Executor]) -> str:
    """Return what there is instead, where a list helps to choose."""
    kind, *rest = what.split(" ")
    if kind == "language" and len(rest) > 1:
        found = sorted({v for e in executors for v in versions_of(e.info.languages, rest[0])})
    elif kind == "language":
        found = sorted({base_of(name) for e in executors for name in e.info.languages})
    elif kind == "tag":
        found = sorted({tag for e in executors for tag in e.info.tags})
    elif kind == "isolation":
        found = sorted({e.info.isolation.level for e in executors})
    else:
        return ""
    return f" Available: {', '.join(found) or 'none'}."


def _unsendable_in(task: Task, around: Surroundings) -> str:
    left = waits_since(task) + around.policy.unsendable_after - around.now
    if left <= 0:
        return " The task is about to fail as unsendable: no executor can run it."
    return f" If no such executor comes, the task fails as unsendable in {format_rough_duration(left)}."


def _running(task: Task, around: Surroundings) -> str:
    parts = [_one_run(r, around) for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
    before = faults(task.replicas)
    after = f" {_last_fault(task)}" if before else ""
    return f"{' '.join(parts)}{_others(task, around)}{after}"


def _others(task: Task, around: Surroundings) -> str:
    """The replicas that are still to be sent while others run."""
    waiting = [r for r in task.replicas if r.sendable]
    if not waiting:
        return ""
    verb = "waits" if len(waiting) == 1 else "wait"
    sending = _sending(task, requirement_class(task), around)
    return f" {_count(len(waiting), 'more replica')} {verb} for an executor. {sending}"


_DOING = {
    Phase.FETCHING: "Fetching its files",
    Phase.COMPILING: "Compiling",
    Phase.RUNNING: "Running",
    Phase.JUDGING: "Checking its output",
    None: "Starting",
}


def _one_run(replica: Replica, around: Surroundings) -> str:
    doing = _DOING[around.phases.get(replica.number)]
    since = around.now - (replica.sent_time or around.now)
    left = (replica.report_deadline or around.now) - around.now
    return (
        f"{doing} on {replica.executor}, sent {format_rough_duration(since)} ago."
        f" If it does not end within {format_rough_duration(left)}, it is tried again."
    )


def _validating(task: Task, around: Surroundings) -> str:
    if any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas):
        return _running(task, around)
    there = sum(r.outcome is Outcome.SUCCESS for r in task.replicas)
    compared = f"{there} of {_count(quorum_of(task), 'result')} are being compared."
    return f"{compared}{_judging(task, around)}" if task.judging else compared


def _judging(task: Task, around: Surroundings) -> str:
    """Return where the judging run is that is to say whether results agree."""
    run = task.judging
    if run is None or not run.pending:
        return ""
    before = f" The last comparison failed: {run.message.rstrip('.')}." if run.message else ""
    if run.state is JudgingState.IN_PROGRESS:
        return f" The comparison runs on {run.executor}.{before}"
    if run.not_before > around.now:
        return f"{before} The next comparison starts in {format_rough_duration(run.not_before - around.now)}."
    apart = "" if task.spec.redundancy.distinct == "none" else " that made none of the results"
    sending = _sending(task, judging_class(task), around)
    return f"{before} The comparison waits for an executor{apart}. {sending}"


def _cancelling(task: Task, _around: Surroundings) -> str:
    where = [str(r.executor) for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
    return (
        f"Cancelling: {' and '.join(where)} {'is' if len(where) == 1 else 'are'} stopping the"
        " program. The task is cancelled when nothing of it runs any more."
    )


# -- the end -----------------------------------------------------------------------------


def _ended(task: Task, _around: Surroundings) -> str:
    """A program that was run: what it did, whichever the verdict."""
    replica = shown_replica(task)
    if replica is None or replica.result is None:
        return "The task has ended."
    where = f" on {replica.executor}" if replica.executor else ""
    ran = _ran(task, replica.result, where)
    retried = sum(r.outcome is Outcome.RETRIED for r in task.replicas)
    tried = f" It took {retried + 1} attempts." if retried else ""
    return f"{ran}{tried}{_agreement(task)}"


def _agreement(task: Task) -> str:
    """Return how many results there are of the task, and how many of them agree with the one shown."""
    results = [r for r in task.replicas if r.result and r.outcome is not Outcome.RETRIED]
    if len(results) < 2 and quorum_of(task) < 2:  # one result agrees with nobody
        return ""
    valid = sum(r.validity is Validity.VALID for r in results)
    verb = "agrees" if valid == 1 else "agree"
    return f" {valid} of {_count(len(results), 'result')} {verb}."


def _dispute(task: Task) -> str:
    if task.disputed_by is None:
        return ""
    return (
        f" Later, an audit (task {task.disputed_by}) found that most executors get a different"
        " result. Submit it again with a larger min_quorum."
    )


def _ran(task: Task, result: Result, where: str) -> str:
    compiling = result.execute is None
    step = result.compile if compiling else result.execute
    name = "compile step" if compiling else "program"
    if step is None:
        return f"It ran{where}: {_word(result.verdict)}."
    how = _how(step, name, task)
    after = f"{where} after {format_rough_duration(step.wall_time)}"
    verdict = "" if result.verdict is Verdict.OK else f" ({_word(result.verdict)})"
    if is_secret(task) and not compiling:
        return _ran_tests(task, result)
    if result.cases:
        return _ran_cases(task, result, where)
    before = (
        " The compiled program came from the cache."
        if result.compile and result.compile.cached
        else ""
    )
    return f"The {name} {how}{after}{verdict}.{before}{_advice(task, result, step, name)}"


def _ran_tests(task: Task, result: Result) -> str:
    """Of a submission to a problem: its points, and the first test that went wrong where that may be seen."""
    made, most = score_of(task.spec, result) or (0.0, 0.0)
    told = f"It got {points_text(made)} of {points_text(most)} points."
    wrong = [n for n, case in enumerate(result.cases) if case.verdict is not Verdict.OK]
    if not wrong:
        return told
    why = f" {result.finding.message.rstrip('.')}." if result.finding else ""
    first = place_of(result.cases, wrong[0]) + 1
    return f"{told} The first test that went wrong is {first} ({_word(result.verdict)}).{why}"


def _ran_cases(task: Task, result: Result, where: str) -> str:
    """Of several runs: how many were right, the points, and the first that was not."""
    ran, good = counted(result)
    of = number_of_cases(task.spec) or ran
    made, most = score_of(task.spec, result) or (0.0, 0.0)
    points = f"{points_text(made)} of {points_text(most)} points"
    told = f"The program was right in {good} of {_count(of, 'case')}{where}: {points}."
    if result.verdict is Verdict.OK:
        return told
    first = decisive(result.cases)
    why = f" {result.finding.message.rstrip('.')}." if result.finding else ""
    left = " The cases after it were not run." if ran < of else ""
    name = name_of(task.spec, place_of(result.cases, first))
    return f"{told} The first wrong case is {name} ({_word(result.verdict)}).{why}{left}"


def _how(step: StepResult, name: str, task: Task) -> str:
    if step.limit is not None:
        spec = task.spec.compile if name == "compile step" else task.spec.execute
        bound = f" ({_bound(step.limit, getattr(spec.limits, step.limit))})" if spec else ""
        return f"was stopped at its {step.limit} limit{bound}"
    if step.signal is not None:
        return f"was killed by signal {_signal(step.signal)}"
    return f"ended with exit code {step.exit_code}"


def _advice(task: Task, result: Result, step: StepResult, name: str) -> str:
    if result.verdict is Verdict.OK:
        return ""
    if result.finding is not None:
        return f" {result.finding.message.rstrip('.')}."
    if step.limit is not None:
        return f" Make it use less, or submit it again with a larger limits.{step.limit}."
    off = cause_of(result, network=task.spec.network) is NETWORK_OFF
    if off or (not task.spec.network and _missed_the_network(step)):
        return " It tried to use the network, but the network is off for this task."
    if step.raised is not None:
        raised = shown(f"{step.raised.type}: {step.raised.message}".rstrip(": "))
        return f" It raised {raised.rstrip('.')}. See stderr for the place."
    stream = "compile_stderr" if name == "compile step" else "stderr"
    return f" See {stream} for details."


_NETWORK_WORDS = (
    b"network is unreachable",
    b"temporary failure in name resolution",
    b"could not resolve host",
    b"name or service not known",
    b"getaddrinfo",
)


def _missed_the_network(step: StepResult) -> bool:
    said = (step.stderr.inline or b"").lower()
    return any(words in said for words in _NETWORK_WORDS)


def _cancelled(task: Task, _around: Surroundings) -> str:
    asked, done = task.cancel_requested_at, task.done_time
    took = f" after {format_rough_duration(done - asked)}" if asked and done else ""
    return f"Cancelled{took}. Nothing of it runs any more. Retry starts it again as a new task."


def _failed(task: Task, around: Surroundings) -> str:
    if is_secret(task) and reason_of(task) is Reason.BAD_INPUT:
        return (
            "It has no score, because the tests of the problem have an error, or the program that checks "
            "outputs. Tell your teacher. This was no attempt."
        )
    reason = reason_of(task)
    why, what_to_do = _REASONS[reason] if reason else ("", "")
    replicas = task.replicas
    before = broken(task)
    facts = {
        "dependency": f"{before.id} ended as {before.failed}" if before else "",
        "errors": _count(sum(r.outcome is Outcome.CLIENT_ERROR for r in replicas), "attempt"),
        "lost": _count(len({r.executor for r in replicas if r.outcome in _LOST}), "executor"),
        "attempts": _count(sum(r.sent_time is not None for r in replicas), "attempt"),
        "results": _count(sum(r.outcome is Outcome.SUCCESS for r in replicas), "result"),
        "majority": quorum_of(task) // 2 + 1,
        "deadline": format_rough_duration(task.spec.deadline or 0.0),
        "unsendable": format_rough_duration(around.policy.unsendable_after),
    }
    last = f" {_last_fault(task)}" if faults(task.replicas) else ""
    return f"{why.format(**facts)}{last} {what_to_do}"


_LOST = (Outcome.NO_REPLY, Outcome.DETACHED)

_REASONS: Mapping[Reason, tuple[str, str]] = {
    Reason.TOO_MANY_ERRORS: (
        "Failed: {errors} failed because of errors on the executors, not in the program.",
        "Run `accord doctor` on these executors, then retry the task.",
    ),
    Reason.TOO_MANY_LOST: (
        "Failed: {lost} stopped answering while it ran there. The program may crash its machine.",
        "Check what the program does, and lower its limits before you retry.",
    ),
    Reason.TOO_MANY_REPLICAS: (
        "Failed: {attempts} gave no result, and no more attempts are allowed.",
        "Check the executors, then retry the task, or raise max_total_replicas.",
    ),
    Reason.NO_CONSENSUS: (
        "Failed: the results differ. There are {results}, and {majority} must agree.",
        "Make the program print the same on every run, or choose a comparator that ignores the"
        " differences. Then submit it again.",
    ),
    Reason.UNSENDABLE: (
        "Failed: no executor could run it for {unsendable}.",
        "Start an executor that has what the task requires, or require less. Then retry.",
    ),
    Reason.DEADLINE: (
        "Failed: it did not end within its deadline of {deadline}.",
        "Submit it again with a longer deadline, or when fewer tasks wait.",
    ),
    Reason.DEPENDENCY_FAILED: (
        "Failed: it waited for the success of another task or batch, but {dependency}.",
        "Correct that one and retry it. Then retry this task, which waits for the new one.",
    ),
    Reason.BAD_INPUT: (
        "Failed: the task has an error and cannot run.",
        "Correct the task and submit it again. A retry would fail in the same way.",
    ),
}


def _last_fault(task: Task) -> str:
    """Return the fault of the latest attempt that came to nothing."""
    faulty = [r for r in task.replicas if r.outcome in FAULTS]
    if not faulty:
        return ""
    latest = faulty[-1]
    what = latest.message or _word(latest.outcome or Outcome.CLIENT_ERROR)
    return f"Attempt {len(faulty)} failed on {latest.executor}: {what.rstrip('.')}."


def _allowance(task: Task) -> str:
    sent = sum(r.sent_time is not None for r in task.replicas)
    left = max(0, task.spec.redundancy.max_total_replicas - sent)
    asked = failures.attempts_left(task)
    if asked is None:
        return f"At most {_count(left, 'more attempt')} will follow."
    name, attempts = asked
    return (
        f"{_count(min(attempts, left), 'more attempt')} will follow after {name.replace('_', ' ')}."
    )


_TEXTS: Mapping[Status, Callable[[Task, Surroundings], str]] = {
    Status.PENDING: _pending,
    Status.RETRYING: _retrying,
    Status.COMPILING: _running,
    Status.RUNNING: _running,
    Status.VALIDATING: _validating,
    Status.CANCELLING: _cancelling,
    Status.SUCCESS: _ended,
    Status.COMPILE_FAILED: _ended,
    Status.RUN_FAILED: _ended,
    Status.WRONG_ANSWER: _ended,
    Status.FORMAT_ERROR: _ended,
    Status.FAILED: _failed,
    Status.CANCELLED: _cancelled,
}


# -- words -------------------------------------------------------------------------------


def _bound(limit: str, value: float) -> str:
    """A limit with its unit.

    >>> _bound("memory", 512 << 20), _bound("wall", 10.0), _bound("processes", 64)
    ('512 MiB', '10 s', '64')
    """
    if limit in ("wall", "cpu"):
        return format_rough_duration(value)
    if limit in ("memory", "output", "file", "disk"):
        return f"{format_short(value / (1 << 20))} MiB"
    return f"{value:.0f}"


def _signal(number: int) -> str:
    """A signal by number and name.

    >>> _signal(11), _signal(200)
    ('11 (SIGSEGV)', '200')
    """
    try:
        return f"{number} ({signal.Signals(number).name})"
    except ValueError:
        return str(number)


def _word(value: Outcome | Verdict) -> str:
    return value.replace("_", " ")


def _count(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
