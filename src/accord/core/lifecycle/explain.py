"""Human-readable explanations of a task's status, for the API, the CLI and the website."""

from __future__ import annotations

import signal
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.cases import (
    case_name,
    count_cases,
    deciding_case_index,
    format_points,
    number_of_cases,
    score_of,
    spec_index_of,
)
from accord.core.grading.diff import excerpt
from accord.core.grading.redaction import has_hidden_cases, redact_hidden_cases
from accord.core.lifecycle.disagreement import describe_differing_results
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.lifecycle.status import Reason, Status, displayed_replica, reason_of, status_of
from accord.core.model import retries
from accord.core.model.comparison import is_abandoned
from accord.core.model.dependencies import failed_dependency, is_blocked, unfinished_dependencies
from accord.core.model.failures import NETWORK_OFF, classify_result
from accord.core.model.ids import ExecutorName
from accord.core.model.languages import install_hint
from accord.core.model.limits import format_limit
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    OUTCOME_LABELS,
    ComparisonState,
    Outcome,
    Phase,
    Replica,
    ReplicaState,
    Stage,
    Validity,
)
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.retries import (
    FAILED_OUTCOMES,
    KILLS_EXECUTORS_MESSAGE,
    count_failed_attempts,
    must_run_alone,
)
from accord.core.model.spec import ISOLATION_LEVELS, WEAK_ISOLATION_NOTICES
from accord.core.model.task import Task, quorum_of
from accord.core.model.units import format_rough_duration, format_seconds, format_size, pluralize
from accord.core.scheduling.executor import (
    Executor,
    ExecutorInfo,
    own_executors,
    toolchain_language,
    versions_of,
)
from accord.core.scheduling.matching import (
    RequirementClass,
    accepts_work,
    comparison_class,
    is_in_pool,
    pending_since,
    requirement_class,
    satisfies,
    should_avoid,
    unmet_requirement,
    violates_anti_affinity,
)
from accord.core.scheduling.pools import describe_executors, explain_empty_pool
from accord.core.scheduling.reputation import task_class

MAX_LISTED_NAMES = 3
"""Longer lists of executors or dependencies end in "and N more"."""


class ClusterSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the cluster that is needed to explain a task."""

    now: float
    executors: tuple[Executor, ...] = ()
    """All known executors, in any state."""
    min_isolation: str
    """The weakest isolation level allowed for tasks that specify none."""
    queue_position: int = 0
    """The approximate number of tasks ahead of this one."""
    share: float = 1.0
    """The fraction of the executors that the task's user gets under contention."""
    competing_users: int = 0
    """The number of other users with pending tasks for the same executors, at the same priority."""
    forecasts: Mapping[RequirementClass, str] = {}
    """For each set of task requirements for which a new executor will be started, a sentence that
    tells the user so.
    """
    phases: Mapping[int, Phase] = {}
    hold_reason: str = ""
    """A sentence explaining why the user's tasks are not being sent to executors, such as a full
    disk. Empty if they are being sent.
    """
    policy: Policy = Policy()
    dependencies: Mapping[str, str] = {}
    """A description of each pending dependency and its progress, by ID."""


def explain(task: Task, cluster: ClusterSnapshot) -> str:
    """Explain in plain text why a task has its status and what happens next."""
    task = redact_hidden_cases(task)
    status = status_of(task, cluster.phases)
    text = _EXPLAINERS[status](task, cluster)
    return text + _dispute_note(task) + _assimilation_note(task) + _batch_note(task)


def is_stuck(needs: RequirementClass, cluster: ClusterSnapshot) -> bool:
    """Return whether no online executor satisfies these requirements, regardless of free slots."""
    return not any(
        accepts_work(executor) and satisfies(executor, needs, cluster.min_isolation)
        for executor in cluster.executors
    )


def explain_stuck_queue(task: Task, needs: RequirementClass, cluster: ClusterSnapshot) -> str:
    """Explain why no executor serves the queue headed by this task."""
    return _explain_scheduling(task, needs, cluster)


def explain_unschedulable(
    needs: RequirementClass, executors: Sequence[Executor], min_isolation: str
) -> str:
    """Say what the executors lack and how to get it. Empty if one of them fits, or if there are none.

    The text names no executor, so everyone who may see the task may read it.
    """
    if not executors or any(satisfies(executor, needs, min_isolation) for executor in executors):
        return ""
    executors = [executor for executor in executors if is_in_pool(executor, needs.pool)]
    if not executors:
        return explain_empty_pool(needs.pool)
    return _explain_lack(needs, executors, min_isolation) + _pool_note(needs)


def _pool_note(needs: RequirementClass) -> str:
    return f" Only executors {describe_executors(needs.pool)} may run it." if needs.pool else ""


def _explain_lack(
    needs: RequirementClass, executors: Sequence[Executor], min_isolation: str
) -> str:
    if not needs.public:
        executors = own_executors(executors) or executors
    unmet = [unmet_requirement(executor, needs, min_isolation) for executor in executors]
    closest = min(unmet, key=len)
    if needs.is_pinned and len(closest) <= 1:
        wanted = f"language {needs.language} {needs.version}"
        if [wanted] in unmet:
            return f"No suitable executor has {wanted}. {_PINNED_VERSION_REMEDY}"
    if not closest:
        return (
            "It needs another independent executor to confirm its result, and there is none."
            " Start another executor, or submit it with redundancy.distinct none."
        )
    is_common = all(set(closest) <= set(requirements) for requirements in unmet)
    qualifier = "" if is_common else " together with the other requirements"
    return (
        f"No executor has {', '.join(closest)}{qualifier}. {suggest_remedies(closest, executors)}"
    )


_PINNED_VERSION_REMEDY = (
    "The task's problem or batch uses only that version, so that its results are comparable. Start an "
    "executor that has it. Or choose another toolchain: for a problem with accord problem toolchain, "
    "and for a batch by submitting it again, with the language as LANGUAGE@any to allow every version. "
    "To get the same one everywhere: accord language install."
)


def suggest_remedies(unmet: Sequence[str], executors: Sequence[Executor]) -> str:
    """Say how to provide the given requirements, which the executors lack."""
    levels = [executor.info.isolation.level for executor in executors]
    level = max(levels, key=ISOLATION_LEVELS.index)
    # A volunteer could write anything.
    reasons = [executor.info.no_route_reason for executor in executors if not executor.info.public]
    no_route_reason = next(filter(None, reasons), "")
    remedies = (_suggest_remedy(requirement, level, no_route_reason) for requirement in unmet)
    return " ".join(dict.fromkeys(remedies))


def _suggest_remedy(requirement: str, isolation: str, no_route_reason: str) -> str:
    match requirement.split(" "):
        case ["language", language]:
            return f"{install_hint(language, isolation)}."
        case ["language", language, version]:
            return (
                f"{install_hint(f'{language}@{version}', isolation)}. Or ask for another version."
            )
        case ["installed", *_]:
            return (
                "They need an executor of that architecture with bubblewrap and glibc 2.28 or later. "
                "To use an executor's own compiler, name the language as LANGUAGE@host."
            )
        case ["tag", *_]:
            return "Start an executor with the tag in executor.tags."
        case [_, "MiB", "of", "memory"]:
            return (
                "An executor keeps part of its memory for itself. Lower the task's memory limit, or "
                "start an executor with more memory."
            )
        case ["network"] | ["allowed", "hosts"] if no_route_reason:
            return no_route_reason
        case ["network"]:
            return "Start an executor with sandbox.network or sandbox.allowed_hosts set."
        case ["allowed", "hosts"]:
            return "Start an executor with sandbox.allowed_hosts set."
        case ["a", "range", *_]:
            return (
                "Run accord doctor on an executor, which says how to give it one. "
                "Or push the autograder with --allow-single-user."
            )
        case ["support" | "containers", *_] if isolation in WEAK_ISOLATION_NOTICES:
            return "Images need user namespaces. Run accord doctor on an executor for a fix."
        case ["isolation" | "support" | "containers", *_]:
            return "Run accord doctor on an executor to see what it supports."
        case _:
            return "Start such an executor, or require less."


def explain_for_student(task: Task, status: Status) -> str:
    """Explain a task's status without revealing anything about the executors."""
    if status in _STUDENT_EXPLANATIONS:
        reason = reason_of(task)
        if reason is Reason.BAD_INPUT or reason is Reason.KILLS_EXECUTORS:
            return _FAILURE_EXPLANATIONS[reason][0]
        return _STUDENT_EXPLANATIONS[status]
    return _explain_completed(
        redact_executors(redact_hidden_cases(task)), ClusterSnapshot(now=0.0, min_isolation="")
    )


def redact_executors(task: Task) -> Task:
    """Return the task with all information about executors removed."""
    replace = msgspec.structs.replace
    blank_fields = {"executor": None, "owner": "", "handed_back_by": None, "message": ""}
    comparison_run = task.comparison and replace(
        task.comparison, executor=None, failed_on=(), message=""
    )
    return replace(
        task,
        replicas=tuple(replace(replica, **blank_fields) for replica in task.replicas),
        comparison=comparison_run,
        compared_by=None,
        disputed_by=None,
        hr_class="",
    )


_STUDENT_EXPLANATIONS: Mapping[Status, str] = {
    Status.PENDING: "It waits for its turn.",
    Status.COMPILING: "It is being compiled.",
    Status.RUNNING: "It is running.",
    Status.RETRYING: "It could not be run, but not because of the program. It is tried again.",
    Status.VALIDATING: "Its result is being checked.",
    Status.CANCELLING: "It is being stopped.",
    Status.CANCELLED: "It was cancelled.",
    Status.FAILED: "It could not be run, but not because of the program. Submit it again later.",
}


def _assimilation_note(task: Task) -> str:
    if task.assimilate_state is not Stage.READY:
        return ""
    handler = task.spec.assimilate.handler
    return f" The assimilator {handler} has not accepted the result yet. It is called again until it does."


def _batch_note(task: Task) -> str:
    """Say whether the task was replaced in its batch, or is the batch's reduce task."""
    if task.retried_by is not None:
        return f" Task {task.retried_by} replaces it in batch {task.batch}."
    if task.reduces is not None:
        return f" It is the reduce task of batch {task.reduces}."
    return ""


# -- open tasks --------------------------------------------------------------------------


def _explain_pending(task: Task, cluster: ClusterSnapshot) -> str:
    if is_blocked(task):
        return _explain_dependencies(task, cluster)
    outlook = cluster.hold_reason or _explain_scheduling(task, requirement_class(task), cluster)
    difference = describe_differing_results(task)
    return f"{difference} {_results_note(task)}Waiting for an executor. {outlook}".lstrip()


def _explain_dependencies(task: Task, cluster: ClusterSnapshot) -> str:
    """List the unfinished dependencies, and say whether they must succeed."""
    unfinished = unfinished_dependencies(task)
    descriptions = [
        cluster.dependencies.get(dependency.id, dependency.id)
        for dependency in unfinished[:MAX_LISTED_NAMES]
    ]
    more = (
        f" and {len(unfinished) - MAX_LISTED_NAMES} more"
        if len(unfinished) > MAX_LISTED_NAMES
        else ""
    )
    needs_success = any(dependency.on == "success" for dependency in unfinished)
    on_success = "all of them have succeeded" if len(unfinished) > 1 else "it has succeeded"
    on_end = "all of them have ended" if len(unfinished) > 1 else "it has ended"
    failure_note = " If not, this task fails." if needs_success else ""
    return (
        f"Waiting for {', '.join(descriptions)}{more}. It starts when "
        f"{on_success if needs_success else on_end}.{failure_note}"
    )


def _results_note(task: Task) -> str:
    """Say how many of the required results have arrived, and whether they disagree."""
    result_count = sum(r.outcome is Outcome.SUCCESS for r in task.replicas)
    if not result_count:
        return ""
    inconclusive = any(r.validity is Validity.INCONCLUSIVE for r in task.replicas)
    disagreement = ", but too few agree" if inconclusive else ""
    have = "has" if result_count == 1 else "have"
    return f"{result_count} of {pluralize(task.target_replicas, 'result')} {have} arrived{disagreement}. "


def _explain_retrying(task: Task, cluster: ClusterSnapshot) -> str:
    unsent = next((r for r in task.replicas if r.state is ReplicaState.UNSENT), None)
    history = f"{_results_note(task)}{_last_fault_note(task)} {_attempts_left_note(task)}"
    if unsent is not None and unsent.not_before > cluster.now:
        delay = format_rough_duration(unsent.not_before - cluster.now)
        return f"{history} The next attempt starts in {delay}."
    outlook = cluster.hold_reason or _explain_scheduling(task, requirement_class(task), cluster)
    return (
        f"{history} The next attempt waits for an executor. {outlook}"
        f"{_avoided_executors_note(task, cluster)}"
    )


def _avoided_executors_note(task: Task, cluster: ClusterSnapshot) -> str:
    """Name the executors that are avoided for now because the task failed on them."""
    needs = requirement_class(task)
    capable = [
        executor
        for executor in cluster.executors
        if accepts_work(executor) and satisfies(executor, needs, cluster.min_isolation)
    ]
    names = [executor.name for executor in capable]
    avoided = [name for name in names if should_avoid(task, name, names, cluster.now)]
    return (
        f" Other executors come first, because it failed on {' and '.join(avoided)}."
        if avoided
        else ""
    )


def _explain_scheduling(task: Task, needs: RequirementClass, cluster: ClusterSnapshot) -> str:
    """Say which executors can run the task and when, or that one will be started for it."""
    if needs in cluster.forecasts and is_stuck(needs, cluster):
        return cluster.forecasts[needs]
    executors = tuple(e for e in cluster.executors if is_in_pool(e, needs.pool))
    if not executors and (needs.pool or cluster.executors):
        return f"{explain_empty_pool(needs.pool)}.{_unsendable_warning(task, cluster)}"
    text = _explain_matching(task, needs, msgspec.structs.replace(cluster, executors=executors))
    return text if _pool_note(needs) in text else text + _pool_note(needs)


def _explain_matching(task: Task, needs: RequirementClass, cluster: ClusterSnapshot) -> str:
    """Say which of the known executors can run the task, or why none can."""
    if not needs.public and cluster.executors:
        cluster = msgspec.structs.replace(
            cluster, executors=tuple(own_executors(cluster.executors))
        )
        if not cluster.executors:
            warning = _unsendable_warning(task, cluster)
            return f"There are only volunteers' executors, and the task is not public.{warning}"
    if not cluster.executors:
        return f"There is no executor. Start one.{_unsendable_warning(task, cluster)}"

    unmet = {
        executor.name: unmet_requirement(executor, needs, cluster.min_isolation)
        for executor in cluster.executors
    }
    capable = [executor for executor in cluster.executors if not unmet[executor.name]]
    if not capable:
        reason = _explain_unmet_requirements(cluster.executors, unmet)
        if needs.is_pinned:
            reason = explain_unschedulable(needs, cluster.executors, cluster.min_isolation)
        return f"{reason}{_unsendable_warning(task, cluster)}"

    matching = [executor for executor in capable if not violates_anti_affinity(executor, needs)]
    if not matching:
        return f"{_explain_anti_affinity(task, capable)}{_unsendable_warning(task, cluster)}"

    online = [executor for executor in matching if accepts_work(executor)]
    if not online:
        states = ", ".join(
            f"{executor.name} is {executor.state}" for executor in matching[:MAX_LISTED_NAMES]
        )
        more = (
            f", and {len(matching) - MAX_LISTED_NAMES} more"
            if len(matching) > MAX_LISTED_NAMES
            else ""
        )
        return f"The executors that can run it take no tasks now: {states}{more}."

    return (
        f"{_matching_count_note(len(online), cluster)} {_queue_position_note(cluster)}"
        f"{_restricted_executors_note(task, online)}"
        f"{' It must run alone, so it waits until an executor is idle.' if must_run_alone(task) else ''}"
    )


def _restricted_executors_note(task: Task, online: Sequence[Executor]) -> str:
    """Name the matching executors that get few or no tasks of this kind because of their track record."""
    class_ = task_class(task)
    notes = [
        f"{executor.name} ({reputation.note})"
        for executor in online
        for reputation in executor.reputations
        if reputation.task_class == class_ and reputation.note
    ]
    if not notes:
        return ""
    more = f", and {len(notes) - MAX_LISTED_NAMES} more" if len(notes) > MAX_LISTED_NAMES else ""
    return f" These executors do not get it now: {', '.join(notes[:MAX_LISTED_NAMES])}{more}."


def _explain_anti_affinity(task: Task, capable: Sequence[Executor]) -> str:
    """Explain that every capable executor has already run a replica, and replicas must be independent."""
    required_source = (
        "another owner" if task.spec.redundancy.distinct == "owner" else "another executor"
    )
    names = ", ".join(executor.name for executor in capable)
    return (
        f"All executors that can run it have run it already ({names}). The next result must come"
        f" from {required_source}. Start another executor, or submit it with redundancy.distinct none."
    )


def _matching_count_note(matching_count: int, cluster: ClusterSnapshot) -> str:
    online_count = sum(accepts_work(executor) for executor in cluster.executors)
    return f"{matching_count} of {pluralize(online_count, 'online executor')} can run it."


def _queue_position_note(cluster: ClusterSnapshot) -> str:
    if not cluster.competing_users:
        share_note = ""
    else:
        others = pluralize(cluster.competing_users, "other user")
        verb = "waits" if cluster.competing_users == 1 else "wait"
        share_note = f" {others} {verb} too. Its user gets {cluster.share:.0%} of the executors."
    if cluster.queue_position == 0:
        return f"It is the next in the queue.{share_note}"
    about = "About " if cluster.competing_users else ""
    are = "is" if cluster.queue_position == 1 else "are"
    return f"{about}{pluralize(cluster.queue_position, 'task')} {are} before it in the queue.{share_note}"


def _explain_unmet_requirements(
    executors: Sequence[Executor], unmet: Mapping[ExecutorName, Sequence[str]]
) -> str:
    """Name the requirements that no executor meets or, if there are none, what each executor lacks."""
    common = [
        requirement
        for requirement in unmet[executors[0].name]
        if all(requirement in requirements for requirements in unmet.values())
    ]
    if not common:
        per_executor = "; ".join(
            f"{name} lacks {', '.join(requirement)}" for name, requirement in unmet.items()
        )
        return f"No executor has everything that it requires: {per_executor}."
    alternatives = _alternatives_note(common[0], executors)
    return (
        f"No executor has {', '.join(common)}.{alternatives} {suggest_remedies(common, executors)}"
    )


def _alternatives_note(requirement: str, executors: Sequence[Executor]) -> str:
    """List the available alternatives to an unmet language, tag, isolation, memory or image requirement."""
    kind, *rest = requirement.split(" ")
    if kind == "language" and len(rest) > 1:
        available = sorted(
            {v for executor in executors for v in versions_of(executor.info.languages, rest[0])}
        )
    elif kind == "language":
        available = sorted(
            {toolchain_language(name) for executor in executors for name in executor.info.languages}
        )
    elif kind == "tag":
        available = sorted({tag for executor in executors for tag in executor.info.tags})
    elif kind == "isolation":
        available = sorted({executor.info.isolation.level for executor in executors})
    elif rest == ["MiB", "of", "memory"]:
        return f" The largest offers {max(e.info.memory for e in executors) >> 20} MiB."
    elif kind == "support":
        return "".join(f" {_explain_image_support(e.info)}" for e in executors[:MAX_LISTED_NAMES])
    else:
        return ""
    return f" Available: {', '.join(available) or 'none'}."


def _explain_image_support(info: ExecutorInfo) -> str:
    if info.image_architecture:
        return f"{info.name} runs {info.image_architecture} images."
    reason = "" if info.public else info.no_images_reason  # a volunteer could write anything
    return f"{info.name} runs none{f': {reason}' if reason else '.'}"


def _unsendable_warning(task: Task, cluster: ClusterSnapshot) -> str:
    seconds_left = pending_since(task) + cluster.policy.unsendable_after - cluster.now
    if seconds_left <= 0:
        return " The task is about to fail as unsendable: no executor can run it."
    return (
        " If no such executor comes, the task fails as unsendable in "
        f"{format_rough_duration(seconds_left)}."
    )


def _explain_running(task: Task, cluster: ClusterSnapshot) -> str:
    parts = [
        _describe_running_replica(task, r, cluster)
        for r in task.replicas
        if r.state is ReplicaState.IN_PROGRESS
    ]
    earlier_faults = count_failed_attempts(task.replicas)
    fault_note = f" {_last_fault_note(task)}" if earlier_faults else ""
    return f"{' '.join(parts)}{_unsent_replicas_note(task, cluster)}{fault_note}"


def _unsent_replicas_note(task: Task, cluster: ClusterSnapshot) -> str:
    """Describe the replicas that have yet to be sent while others run."""
    unsent = [r for r in task.replicas if r.sendable]
    if not unsent:
        return ""
    verb = "waits" if len(unsent) == 1 else "wait"
    outlook = _explain_scheduling(task, requirement_class(task), cluster)
    return f" {pluralize(len(unsent), 'more replica')} {verb} for an executor. {outlook}"


_PHASE_LABELS = {
    Phase.FETCHING: "Fetching its files",
    Phase.COMPILING: "Compiling",
    Phase.RUNNING: "Running",
    Phase.CHECKING: "Checking its output",
    Phase.UPLOADING: "Uploading its output",
    None: "Starting",
}


def _describe_running_replica(task: Task, replica: Replica, cluster: ClusterSnapshot) -> str:
    phase = cluster.phases.get(replica.number)
    phase_label = _PHASE_LABELS[phase]
    toolchain = task.spec.toolchain
    if phase is Phase.FETCHING and toolchain and toolchain.is_installed:
        size = format_size(sum(layer.size for layer in toolchain.layers))
        phase_label += f" and the toolchain {toolchain.name} ({size}, once per executor)"
    elapsed = cluster.now - (replica.sent_time or cluster.now)
    seconds_left = (replica.report_deadline or cluster.now) - cluster.now
    transfer_note = ""
    if replica.transfer_delay:
        is_fixed = task.spec.redundancy.delay_bound is not None
        effect = "count towards its delay_bound" if is_fixed else "get more time while they advance"
        duration = format_rough_duration(replica.transfer_delay)
        transfer_note = f" Transfers have taken {duration}, and {effect}."

    step = (phase is Phase.COMPILING and task.spec.compile) or task.spec.execute
    limit = format_seconds(step.limits.wall)
    if step is task.spec.execute and number_of_cases(task.spec):
        limit += " for each test case"
    if step.limits.cpu < step.limits.wall:
        limit += f", with {format_seconds(step.limits.cpu)} of CPU time"

    deadline_note = ""
    if elapsed > step.limits.wall or task.spec.redundancy.delay_bound is not None:
        left = format_rough_duration(seconds_left)
        deadline_note = f" If it does not end within {left}, it is tried again."
    return (
        f"{phase_label} on {replica.executor}, sent {format_rough_duration(elapsed)} ago."
        f"{transfer_note} Its time limit is {limit}.{deadline_note}"
    )


def _explain_validating(task: Task, cluster: ClusterSnapshot) -> str:
    if any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas):
        return _explain_running(task, cluster)
    result_count = sum(r.outcome is Outcome.SUCCESS for r in task.replicas)
    text = f"{result_count} of {pluralize(quorum_of(task), 'result')} are being compared."
    return f"{text}{_comparison_note(task, cluster)}" if task.comparison else text


def _comparison_note(task: Task, cluster: ClusterSnapshot) -> str:
    """Describe the progress of the extra run that compares the replicas' results, if one is pending."""
    run = task.comparison
    if run is None or not run.pending:
        return ""
    failure_note = f" The last comparison failed: {run.message.rstrip('.')}." if run.message else ""
    if run.state is ComparisonState.IN_PROGRESS:
        return f" The comparison runs on {run.executor}.{failure_note}"
    if run.not_before > cluster.now:
        return (
            f"{failure_note} The next comparison starts in "
            f"{format_rough_duration(run.not_before - cluster.now)}."
        )
    restriction = (
        "" if task.spec.redundancy.distinct == "none" else " that made none of the results"
    )
    outlook = _explain_scheduling(task, comparison_class(task), cluster)
    return f"{failure_note} The comparison waits for an executor{restriction}. {outlook}"


def _explain_cancelling(task: Task, _cluster: ClusterSnapshot) -> str:
    executor_names = [str(r.executor) for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
    return (
        f"Cancelling: {' and '.join(executor_names)} "
        f"{'is' if len(executor_names) == 1 else 'are'} stopping the"
        " program. The task is cancelled when nothing of it runs any more."
    )


# -- finished tasks ----------------------------------------------------------------------


def _explain_completed(task: Task, _cluster: ClusterSnapshot) -> str:
    """Describe what the program did, whatever the verdict."""
    replica = displayed_replica(task)
    if replica is None or replica.result is None:
        return "The task has ended."
    location = f" on {replica.executor}" if replica.executor else ""
    description = _describe_result(task, replica.result, location)
    text = f"{description}{_attempts_note(task)}{_agreement_note(task)}"
    return f"{text} {advise_on_task(task)}".rstrip()


def result_notes(task: Task) -> str:
    """Return the notes that follow a result's verdict. Each sentence starts with a space."""
    notes = (_attempts_note, _agreement_note, _dispute_note, _assimilation_note)
    return "".join(note(task) for note in notes)


def _attempts_note(task: Task) -> str:
    retried = sum(r.outcome is Outcome.RETRIED for r in task.replicas)
    return f" It took {retried + 1} attempts." if retried else ""


def _agreement_note(task: Task) -> str:
    """Say how many results there are, and how many agree with the accepted one."""
    results = [r for r in task.replicas if r.result and r.outcome is not Outcome.RETRIED]
    if len(results) < 2 and quorum_of(task) < 2:  # nothing to compare
        return ""
    valid = sum(r.validity is Validity.VALID for r in results)
    verb = "agrees" if valid == 1 else "agree"
    return f" {valid} of {pluralize(len(results), 'result')} {verb}."


def _dispute_note(task: Task) -> str:
    if task.disputed_by is None:
        return ""
    return (
        f" Later, an audit (task {task.disputed_by}) found that most executors get a different"
        " result. Submit it again with a larger min_quorum."
    )


def _describe_result(task: Task, result: Result, location: str) -> str:
    compile_only = result.execute is None
    step = result.compile if compile_only else result.execute
    step_name = "compile step" if compile_only else "program"
    if step is None:
        return f"It ran{location}: {_humanize(result.verdict)}."

    termination = _describe_termination(step, step_name, task)
    timing = f"{location} after {format_rough_duration(step.wall_time)}"
    verdict = "" if result.verdict is Verdict.OK else f" ({_humanize(result.verdict)})"
    if has_hidden_cases(task) and not compile_only:
        return _describe_problem_result(task, result)
    if result.cases:
        return _describe_case_results(task, result, location)

    cache_note = (
        " The compiled program came from the cache."
        if result.compile and result.compile.cached
        else ""
    )
    return (
        f"The {step_name} {termination}{timing}{verdict}.{cache_note}"
        f"{_failure_advice(task, result, step, step_name)}"
    )


def _describe_problem_result(task: Task, result: Result) -> str:
    """Describe a submission to a problem: its score, and the first failed test case if that may be shown."""
    score, max_score = score_of(task.spec, result) or (0.0, 0.0)
    if score is None and result.score_visibility != "visible":
        return "It was graded. The autograder's report has the results that you may see."
    if score is None:
        return "The autograder gave no result, so it has no score."

    text = f"It got {format_points(score)} of {format_points(max_score)} points."
    failed_indexes = [n for n, case in enumerate(result.cases) if case.verdict is not Verdict.OK]
    if repeated := sum(case.runs > 1 for case in result.cases):
        text += (
            f" {pluralize(repeated, 'test case')} ended just over the time limit and ran again;"
            " the fastest run counts."
        )
    if result.test_isolation and result.test_isolation.unsupported:
        listed = sum(c.test_isolation.unsupported for c in result.cases if c.test_isolation)
        count = max(listed, result.test_isolation.unsupported)
        tests = pluralize(count, "test case") if listed else "some test cases"
        text += f" It is unsupported in {tests}, which cannot judge it in isolation."

    if not failed_indexes:
        return text
    verdict = result.cases[failed_indexes[0]].verdict
    feedback = ""
    if verdict is result.verdict:  # otherwise the details belong to a later test case
        feedback = f" {result.feedback.message.rstrip('.')}." if result.feedback else ""
        feedback += _forbidden_call_note(result.execute)
    first_failed = spec_index_of(result.cases, failed_indexes[0]) + 1
    return f"{text} The first failed test case is {first_failed} ({_humanize(verdict)}).{feedback}"


def _describe_case_results(task: Task, result: Result, location: str) -> str:
    """Describe a run with test cases: how many passed, the score, and the first failure."""
    run_count, passed = count_cases(result)
    total = number_of_cases(task.spec) or run_count
    score, max_score = score_of(task.spec, result) or (0.0, 0.0)
    points = f"{format_points(score or 0.0)} of {format_points(max_score)} points"
    text = f"The program was right in {passed} of {pluralize(total, 'case')}{location}: {points}."
    if result.verdict is Verdict.OK:
        return text
    first_failed = deciding_case_index(result.cases, result.verdict) or 0
    feedback = f" {result.feedback.message.rstrip('.')}." if result.feedback else ""
    feedback += _forbidden_call_note(result.execute)
    skipped_note = " The cases after it were not run." if run_count < total else ""
    name = case_name(unpack_inline_cases(task.spec), spec_index_of(result.cases, first_failed))
    return f"{text} The first wrong case is {name} ({_humanize(result.verdict)}).{feedback}{skipped_note}"


def _describe_termination(step: StepResult, step_name: str, task: Task) -> str:
    if step.limit is not None:
        step_spec = task.spec.compile if step_name == "compile step" else task.spec.execute
        limit_text = (
            f" ({format_limit(step.limit, getattr(step_spec.limits, step.limit))})"
            if step_spec
            else ""
        )
        return f"was stopped at its {step.limit} limit{limit_text}"
    if step.signal is not None:
        return f"was killed by signal {_format_signal(step.signal)}"
    return f"ended with exit code {step.exit_code}"


def _failure_advice(task: Task, result: Result, step: StepResult, step_name: str) -> str:
    if result.verdict is Verdict.OK:
        return ""
    if result.feedback is not None:
        return f" {result.feedback.message.rstrip('.')}."
    if step.limit is not None:
        return f" Make it use less, or submit it again with a larger limits.{step.limit}."
    if note := sandbox_note(task, result, step):
        return note
    if step.exception is not None:
        exception_text = excerpt(f"{step.exception.type}: {step.exception.message}".rstrip(": "))
        return f" It raised {exception_text.rstrip('.')}. See stderr for the traceback."
    stream = "compile_stderr" if step_name == "compile step" else "stderr"
    return f" See {stream} for details."


def sandbox_note(task: Task, result: Result, step: StepResult) -> str:
    """Say which rule of the sandbox a failed step ran into, if any. The sentence starts with a space."""
    if note := _forbidden_call_note(step):
        return note
    network_off = classify_result(result, network=task.spec.network) is NETWORK_OFF
    if network_off or (not task.spec.network and _has_network_error(step)):
        return " It tried to use the network, but the network is off for this task."
    return ""


_SIGSYS = 31
_SHELL_SIGNAL_OFFSET = 128


def _forbidden_call_note(step: StepResult | None) -> str:
    """Explain a kill by the seccomp filter, also if a shell reports it as an exit code."""
    if step is None or (
        step.signal != _SIGSYS and step.exit_code != _SHELL_SIGNAL_OFFSET + _SIGSYS
    ):
        return ""
    return (
        " The sandbox killed it for a forbidden system call. 32-bit binaries and 32-bit system calls"
        " (int 0x80) are not allowed; build it as a 64-bit program."
    )


_NETWORK_ERROR_MARKERS = (
    b"network is unreachable",
    b"temporary failure in name resolution",
    b"could not resolve host",
    b"name or service not known",
    b"getaddrinfo",
)


def _has_network_error(step: StepResult) -> bool:
    stderr = (step.stderr.inline or b"").lower()
    return any(marker in stderr for marker in _NETWORK_ERROR_MARKERS)


def _explain_cancelled(task: Task, _cluster: ClusterSnapshot) -> str:
    requested_at = task.cancel_requested_at
    done_at = task.done_time
    duration = (
        f" after {format_rough_duration(done_at - requested_at)}"
        if requested_at and done_at
        else ""
    )
    return f"Cancelled{duration}. Nothing of it runs any more. Retry starts it again as a new task."


def _explain_failed(task: Task, cluster: ClusterSnapshot) -> str:
    if has_hidden_cases(task) and reason_of(task) is Reason.BAD_INPUT:
        return (
            "It has no score, because the problem's test cases or checker have an error. Tell your "
            "teacher. This does not count as an attempt."
        )
    reason = reason_of(task)
    if reason in _REASONS_AFTER_COMPARISON and (
        note := _explain_abandoned_comparison(task, cluster)
    ):
        return note

    template, advice = _FAILURE_EXPLANATIONS[reason] if reason else ("", "")
    replicas = task.replicas
    dependency = failed_dependency(task)
    fields = {
        "dependency": f"{dependency.id} ended as {dependency.failed}" if dependency else "",
        "errors": pluralize(sum(r.outcome is Outcome.CLIENT_ERROR for r in replicas), "attempt"),
        "lost": pluralize(
            len({r.executor for r in replicas if r.outcome in _LOST_OUTCOMES}), "executor"
        ),
        "attempts": pluralize(sum(r.sent_time is not None for r in replicas), "attempt"),
        "results": pluralize(sum(r.outcome is Outcome.SUCCESS for r in replicas), "result"),
        "majority": quorum_of(task) // 2 + 1,
        "deadline": format_rough_duration(task.spec.deadline or 0.0),
        "unsendable": format_rough_duration(cluster.policy.unsendable_after),
    }

    fault_note = f" {_last_fault_note(task)}" if count_failed_attempts(task.replicas) else ""
    return f"{template.format(**fields)}{fault_note} {advice}"


def _explain_abandoned_comparison(task: Task, cluster: ClusterSnapshot) -> str:
    """Say that a task's results were never compared. Return an empty string if they were."""
    run = task.comparison
    if run is None or not is_abandoned(run, cluster.policy):
        return ""
    cause = f" {run.message.rstrip('.')}." if run.message else ""
    return (
        f"Failed: the results are not identical, and could not be compared.{cause} Check the "
        "comparator, and that an executor which has not run the task can run it. Then retry the task."
    )


_REASONS_AFTER_COMPARISON = (Reason.NO_CONSENSUS, Reason.TOO_MANY_REPLICAS, Reason.UNSENDABLE)
_LOST_OUTCOMES = (Outcome.NO_REPLY, Outcome.DETACHED)

_FAILURE_EXPLANATIONS: Mapping[Reason, tuple[str, str]] = {
    Reason.TOO_MANY_ERRORS: (
        "Failed: {errors} failed because of errors on the executors, not in the program.",
        "Run `accord doctor` on these executors, then retry the task.",
    ),
    Reason.TOO_MANY_LOST: (
        "Failed: {lost} stopped responding while it ran there. The program may crash its machine.",
        "Check what the program does, and lower its limits before you retry.",
    ),
    Reason.KILLS_EXECUTORS: (
        f"Failed. {KILLS_EXECUTORS_MESSAGE}",
        "Correct the program. If the executors died for another reason, retry the task.",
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
"""For each reason, a message template and advice."""


def _last_fault_note(task: Task) -> str:
    """Describe the latest failed attempt, if any."""
    faulty = [r for r in task.replicas if r.outcome in FAILED_OUTCOMES]
    if not faulty:
        return ""
    latest = faulty[-1]
    message = latest.message or OUTCOME_LABELS[latest.outcome or Outcome.CLIENT_ERROR]
    if latest.executor is None:  # the task was rejected before any attempt
        return f"{message.rstrip('.')}."
    return f"Attempt {len(faulty)} failed on {latest.executor}: {message.rstrip('.')}."


def _attempts_left_note(task: Task) -> str:
    sent = sum(r.sent_time is not None for r in task.replicas)
    replicas_left = max(0, task.spec.redundancy.max_total_replicas - sent)
    rule_allowance = retries.attempts_left(task)
    if rule_allowance is None:
        return f"At most {pluralize(replicas_left, 'more attempt')} will follow."
    failure_name, attempts = rule_allowance
    return (
        f"{pluralize(min(attempts, replicas_left), 'more attempt')} will follow after "
        f"{failure_name.replace('_', ' ')}."
    )


_EXPLAINERS: Mapping[Status, Callable[[Task, ClusterSnapshot], str]] = {
    Status.PENDING: _explain_pending,
    Status.RETRYING: _explain_retrying,
    Status.COMPILING: _explain_running,
    Status.RUNNING: _explain_running,
    Status.VALIDATING: _explain_validating,
    Status.CANCELLING: _explain_cancelling,
    Status.SUCCESS: _explain_completed,
    Status.COMPILE_FAILED: _explain_completed,
    Status.RUN_FAILED: _explain_completed,
    Status.WRONG_ANSWER: _explain_completed,
    Status.FORMAT_ERROR: _explain_completed,
    Status.FAILED: _explain_failed,
    Status.CANCELLED: _explain_cancelled,
}


# -- formatting --------------------------------------------------------------------------


def _format_signal(number: int) -> str:
    """Format a signal's number and name.

    >>> _format_signal(11), _format_signal(200)
    ('11 (SIGSEGV)', '200')
    """
    try:
        return f"{number} ({signal.Signals(number).name})"
    except ValueError:
        return str(number)


def _humanize(value: Verdict) -> str:
    return value.replace("_", " ")
