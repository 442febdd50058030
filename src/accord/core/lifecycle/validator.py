"""The validator: compares the results of a task's replicas.

Once the task has its quorum, the validator chooses the canonical result, and marks the others valid or
invalid.

``validate`` compares results through a ``Comparison``. If only a comparison run can tell whether they
agree, nothing is decided until that run ends. ``replicas_agree`` compares how the programs terminated,
then their outputs, by digest if that suffices.

Rule numbers such as V1 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Protocol

import msgspec

from accord.core.grading import compare
from accord.core.lifecycle import transitioner
from accord.core.lifecycle.transitioner import drop_unsent, replace_replicas
from accord.core.model.comparison import is_abandoned, request_run, results_agree
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, ReplicaState, Stage, Validity
from accord.core.model.result import Result, Verdict
from accord.core.model.spec import (
    Comparator,
    DefaultComparator,
    ExactComparator,
    FilesComparator,
    JsonComparator,
    LinesComparator,
    NumbersComparator,
    ProgramComparator,
    TokensComparator,
)
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, NEVER, ErrorMask, Task, quorum_of

_UNDECIDED_VALIDITIES = (Validity.INIT, Validity.INCONCLUSIVE)

replace = msgspec.structs.replace


REVALIDATE_DELAY_SECONDS = 6 * 3600.0
"""The retry delay for results that are temporarily unreadable (rules V1, V6)."""


class Readability(enum.StrEnum):
    """Whether a result can be compared (rule V3)."""

    READABLE = "good"
    UNREADABLE = "unreadable"
    """The result is permanently unreadable, which counts as a validation error."""
    RETRY_LATER = "later"
    """The result is temporarily unreadable. Validation is retried after ``REVALIDATE_DELAY_SECONDS``."""


class Comparison(Protocol):
    """A way to compare the results of successful replicas."""

    def readability(self, replica: Replica) -> Readability:
        """Return whether the replica's result can be compared."""

    def agree(self, first: Replica, second: Replica) -> bool | None:
        """Return whether two results agree, or None if a comparison run must decide."""


class ComparisonRunNeeded(Exception):
    """Two results cannot be compared without a comparison run."""


_ALWAYS_COMPARABLE_COUNT = 8
"""Up to this many results are always cheap enough to compare pairwise."""
_PARSE_NOTHING = -1
"""A size limit that even an empty output exceeds."""


class TaskComparison:
    """Compares results with the task's comparator. A result is only unreadable if it has to be parsed."""

    def __init__(self, task: Task) -> None:
        self._comparator = task.spec.redundancy.comparator
        self._canonical = task.canonical
        self._comparison_run = task.comparison
        self._peers = [r for r in viable_replicas(task) if task.canonical in (None, r.number)]
        self._max_parse_bytes = MAX_PARSE_BYTES
        """The largest output that is parsed here. Larger outputs are left to a comparison run."""
        if len(self._peers) > _ALWAYS_COMPARABLE_COUNT and task.canonical is None:
            results = [r.result for r in self._peers if r.result]
            self._max_parse_bytes = (
                _PARSE_NOTHING if too_costly_to_compare(results) else self._max_parse_bytes
            )

    def readability(self, replica: Replica) -> Readability:
        if replica.result is None or self._reported_unreadable(replica.number):
            return Readability.UNREADABLE
        if not unreadable_reason(self._comparator, replica.result):
            return Readability.READABLE
        others = [r for r in self._peers if r.number != replica.number]
        matches_all = all(self._compare_inline(replica, peer) for peer in others)
        is_canonical = replica.number == self._canonical
        return Readability.READABLE if matches_all and not is_canonical else Readability.UNREADABLE

    def agree(self, first: Replica, second: Replica) -> bool | None:
        agrees = self._compare_inline(first, second)
        return (
            results_agree(self._comparison_run, first.number, second.number)
            if agrees is None
            else agrees
        )

    def _compare_inline(self, first: Replica, second: Replica) -> bool | None:
        if first.result is None or second.result is None:
            return False
        return replicas_agree(self._comparator, first.result, second.result, self._max_parse_bytes)

    def _reported_unreadable(self, number: int) -> bool:
        comparison_result = self._comparison_run.result if self._comparison_run else None
        return comparison_result is not None and number in comparison_result.unreadable


def validate(task: Task, now: float, policy: Policy, comparison: Comparison | None = None) -> Task:
    """Compare the task's results and set their validity, if ``need_validate`` is set (rules V1-V7).

    ``need_validate`` is then cleared, unless a comparison run is needed.
    """
    if not task.need_validate:
        return task
    comparison = comparison or TaskComparison(task)
    if task.canonical is not None:
        return _validate_late_results(task, comparison, now, policy)
    candidates = viable_replicas(task)
    if len(candidates) < quorum_of(task):
        return replace(task, need_validate=False)  # too few results to compare (rule V2)
    return _choose_canonical(task, candidates, comparison, now, policy)


def viable_replicas(task: Task) -> list[Replica]:
    """Return the successful replicas that are not invalid (rule V2)."""
    return [
        r
        for r in task.replicas
        if r.state is ReplicaState.OVER
        and r.outcome is Outcome.SUCCESS
        and r.validity is not Validity.INVALID
    ]


def find_canonical(
    readable: Sequence[Replica], quorum: int, comparison: Comparison, *, final: bool = False
) -> Replica | None:
    """Return the first replica that more than half of ``quorum`` agree with, itself included, or
    None (rule V4).

    The majority is of the quorum, not of the results received. Raises ComparisonRunNeeded if the outcome
    depends on a comparison run. With ``final``, there will be no such run, and undecided pairs count as
    different.
    """
    needed = quorum // 2 + 1
    for candidate in readable:
        agreements = _compare_with_all(
            candidate, readable, comparison, len(readable) - needed, final=final
        )
        if None in agreements:
            raise ComparisonRunNeeded
        if agreements:
            return candidate
    return None


def _compare_with_all(
    candidate: Replica,
    readable: Sequence[Replica],
    comparison: Comparison,
    max_mismatches: int,
    *,
    final: bool,
) -> set[bool | None]:
    """Return the outcomes of comparing the candidate with each replica, or an empty set if too many
    differ.
    """
    agreements: set[bool | None] = set()
    mismatches = 0
    for peer in readable:
        agrees = _replicas_agree(candidate, peer, comparison)
        agrees = False if final and agrees is None else agrees
        if agrees is False:
            mismatches += 1
        if mismatches > max_mismatches:
            return set()
        agreements.add(agrees)
    return agreements


def _replicas_agree(first: Replica, second: Replica, comparison: Comparison) -> bool | None:
    return True if first.number == second.number else comparison.agree(first, second)


# -- no canonical result yet -------------------------------------------------------------


def _choose_canonical(
    task: Task, candidates: Sequence[Replica], comparison: Comparison, now: float, policy: Policy
) -> Task:
    """Look for a consensus among the candidates (rules V3-V6)."""
    readability = {r.number: comparison.readability(r) for r in candidates}
    readable = [r for r in candidates if readability[r.number] is Readability.READABLE]
    unreadable_replicas = [r for r in candidates if readability[r.number] is Readability.UNREADABLE]
    deferred = [r for r in candidates if readability[r.number] is Readability.RETRY_LATER]
    final = task.comparison is not None and is_abandoned(task.comparison, policy)
    own_first = sorted(readable, key=lambda r: r.volunteer) if task.spec.public else readable
    try:
        has_quorum = len(readable) >= quorum_of(task)
        canonical = (
            find_canonical(own_first, quorum_of(task), comparison, final=final)
            if has_quorum
            else None
        )
    except ComparisonRunNeeded:
        return _request_comparison_run(_mark_unreadable(task, unreadable_replicas), readable, now)
    task = _mark_unreadable(task, unreadable_replicas)
    if canonical is not None:
        return _on_consensus(task, readable, canonical, comparison, now)
    return _on_no_consensus(task, readable, unreadable_replicas, deferred, now)


def _mark_unreadable(task: Task, replicas: Iterable[Replica]) -> Task:
    """Mark each unreadable result as a validation error (rule V3). The result is kept for diagnosis."""
    return replace_replicas(task, [replace(r, **_UNREADABLE_FIELDS) for r in replicas])


_UNREADABLE_FIELDS = {
    "outcome": Outcome.VALIDATE_ERROR,
    "validity": Validity.INVALID,
    "message": "Its result could not be read, so it could not be compared.",
}


def _request_comparison_run(task: Task, candidates: Sequence[Replica], now: float) -> Task:
    """Request a comparison run. Nothing is decided until it ends (rules V3, Q3)."""
    numbers = tuple(dict.fromkeys(r.number for r in candidates))
    run = request_run(task.comparison, numbers, now)
    return task if run is task.comparison else replace(task, comparison=run, transition_time=now)


def _on_consensus(
    task: Task, readable: Sequence[Replica], canonical: Replica, comparison: Comparison, now: float
) -> Task:
    """Record the canonical result, and mark the results that agree with it as valid (rules V4, V5)."""
    validated = [_with_validity(r, _replicas_agree(canonical, r, comparison)) for r in readable]
    task = replace(
        replace_replicas(task, validated),
        canonical=canonical.number,
        compared_by=task.comparison.executor
        if task.comparison and task.comparison.result
        else None,
        need_validate=False,
        assimilate_state=Stage.READY,
        transition_time=NEVER,
    )
    return drop_unsent(task, now)


def _on_no_consensus(
    task: Task,
    readable: Sequence[Replica],
    unreadable_replicas: Sequence[Replica],
    deferred: Sequence[Replica],
    now: float,
) -> Task:
    """Request another result, or fail the task if there are too many already (rule V6)."""
    result_count = len(readable) + len(deferred)
    mask = task.error_mask
    target = task.target_replicas
    next_time = task.transition_time

    if deferred:
        next_time = min(next_time, now + REVALIDATE_DELAY_SECONDS)
    if result_count > task.spec.redundancy.max_success_replicas:
        mask = int(mask | ErrorMask.TOO_MANY_SUCCESSES)
        next_time = now
    if result_count >= target:
        target = result_count + 1
        next_time = now

    undecided = [
        replace(r, validity=Validity.INCONCLUSIVE) for r in readable if r.validity is Validity.INIT
    ]
    return replace(
        replace_replicas(task, undecided),
        error_mask=mask,
        target_replicas=target,
        need_validate=False,
        transition_time=now if unreadable_replicas else next_time,
    )


# -- a canonical result is known ---------------------------------------------------------


def _validate_late_results(task: Task, comparison: Comparison, now: float, policy: Policy) -> Task:
    """Compare late results with the canonical one (rule V1).

    If the canonical result is unreadable, a result that differs is not marked invalid (rule Q9).

    If the canonical replica is missing from the document, the validation request stays set for an operator
    to notice.
    """
    canonical = task.replica(task.canonical if task.canonical is not None else -1)
    if canonical is None:
        return task

    late = [r for r in viable_replicas(task) if r.validity in _UNDECIDED_VALIDITIES]
    if transitioner.canonical_files_deleted(task):  # nothing is left to compare with (rule Q7)
        return _finish_late_validation(
            task, [replace(r, validity=Validity.TOO_LATE) for r in late], now
        )

    canonical_readability = comparison.readability(canonical)
    final = task.comparison is not None and is_abandoned(task.comparison, policy)
    final = final or canonical_readability is Readability.UNREADABLE
    validated: list[Replica] = []

    for replica in late:
        readability = comparison.readability(replica)
        is_readable = readability is Readability.READABLE
        if (canonical_readability if is_readable else readability) is Readability.RETRY_LATER:
            return _defer_validation(replace_replicas(task, validated), now)

        agrees = is_readable and _replicas_agree(canonical, replica, comparison)
        if canonical_readability is Readability.UNREADABLE:
            agrees = agrees or None
        if agrees is None and not final:
            undecided = [canonical, *late[len(validated) :]]
            return _request_comparison_run(replace_replicas(task, validated), undecided, now)
        validated.append(_validate_late_replica(replica, canonical, readability, agrees))
    return _finish_late_validation(task, validated, now)


def _validate_late_replica(
    replica: Replica,
    canonical: Replica,
    readability: Readability,
    agrees: bool | None,  # noqa: FBT001  # a comparison's outcome, not a flag
) -> Replica:
    """Set a late replica's validity. A valid one gets the same credit as the canonical one."""
    if readability is Readability.UNREADABLE:
        return replace(replica, **_UNREADABLE_FIELDS)
    validated = _with_validity(replica, agrees)
    return replace(validated, credit=canonical.credit) if agrees else validated


def _finish_late_validation(task: Task, validated: Sequence[Replica], now: float) -> Task:
    """Store the validated late replicas, and clear ``need_validate`` (rules V1, V7).

    The task is scheduled for an immediate check, because its files may be deleted once every result
    is validated.
    """
    task = replace(task, need_validate=False)
    return replace(replace_replicas(task, validated), transition_time=now) if validated else task


def _defer_validation(task: Task, now: float) -> Task:
    next_time = min(task.transition_time, now + REVALIDATE_DELAY_SECONDS)
    return replace(task, need_validate=False, transition_time=next_time)


def _with_validity(replica: Replica, agrees: bool | None) -> Replica:  # noqa: FBT001  # a comparison's outcome, not a flag
    """Set the replica's validity. An undecided comparison penalizes no executor."""
    return replace(replica, validity=_VALIDITY_BY_AGREEMENT[agrees])


_VALIDITY_BY_AGREEMENT = {True: Validity.VALID, False: Validity.INVALID, None: Validity.NO_CHECK}


# -- whether two results agree -----------------------------------------------------------


MAX_PARSE_BYTES = MAX_INLINE_STREAM_BYTES
"""The largest stdout that the validator parses itself. Output up to this size is stored in the
task's document, so no blob has to be read.
"""

MAX_DISTINCT_OUTPUTS = 16
"""The most distinct outputs that the validator compares pairwise. A comparison run handles any number."""
MAX_DISTINCT_OUTPUT_BYTES = 8 * MAX_PARSE_BYTES
"""The maximum total size of the distinct outputs that the validator compares itself."""

_UNCOMPARED_FILE = "accord.uncompared"
"""The output file for diagnostics. Like stderr, it may differ between results that agree."""
_LIMIT_VERDICTS = (
    Verdict.TIME_LIMIT,
    Verdict.MEMORY_LIMIT,
    Verdict.OUTPUT_LIMIT,
    Verdict.DISK_LIMIT,
)


def replicas_agree(
    comparator: Comparator, first: Result, second: Result, max_bytes: int = MAX_PARSE_BYTES
) -> bool | None:
    """Return whether two results agree, or None if only a comparison run can tell. Not transitive."""
    if _termination_key(first) != _termination_key(second):
        return False
    if first.verdict is not Verdict.OK:
        return not _compares_output_on_failure(comparator, first) or _outputs_key(
            first
        ) == _outputs_key(second)
    return _COMPARE_FUNCTIONS[type(comparator)](comparator, first, second, max_bytes)


def unreadable_reason(
    comparator: Comparator, result: Result, max_bytes: int = MAX_PARSE_BYTES
) -> str:
    """Return why a result can only be compared byte for byte, or an empty string."""
    if result.verdict is not Verdict.OK:
        return ""
    if isinstance(comparator, FilesComparator):
        missing = [path for path in comparator.paths if path not in result.output_files]
        return f"The file {missing[0]} is missing." if missing else ""
    if isinstance(comparator, JsonComparator):
        text = _inline_stdout(result, max_bytes)
        is_parsable = text is None or compare.parse_json(text) is not compare.NOT_JSON
        return "" if is_parsable else "The output is not one JSON value."
    return ""


def too_costly_to_compare(results: Iterable[Result]) -> bool:
    """Return whether the distinct outputs are too many or too large to compare pairwise in the validator."""
    outputs_by_digest = {
        _stdout_digest(r): _inline_stdout(r, MAX_PARSE_BYTES) or b""
        for r in results
        if r.verdict is Verdict.OK
    }
    return (
        len(outputs_by_digest) > MAX_DISTINCT_OUTPUTS
        or sum(map(len, outputs_by_digest.values())) > MAX_DISTINCT_OUTPUT_BYTES
    )


# -- comparing termination ---------------------------------------------------------------


def _termination_key(result: Result) -> tuple[object, ...]:
    """Return the verdict, points, exit status and test case verdicts.

    The exit status is ignored after a limit was hit.
    """
    step = result.execute
    spilled_verdicts = result.spilled_cases.verdicts if result.spilled_cases else None
    cases = (
        result.points,
        spilled_verdicts,
        result.encoded_cases and result.encoded_cases.verdicts,
    )
    if step is None:
        return (result.verdict, "compile", cases)
    if result.verdict in _LIMIT_VERDICTS:
        return (result.verdict, cases)
    return (result.verdict, step.exit_code, step.signal, cases)


def _compares_output_on_failure(comparator: Comparator, result: Result) -> bool:
    """Return whether the output of a failed run is compared.

    It is not compared if the run hit a limit, because the output then ends at an arbitrary point.
    """
    return (
        isinstance(comparator, DefaultComparator | ExactComparator)
        and result.verdict not in _LIMIT_VERDICTS
    )


def _outputs_key(result: Result) -> tuple[object, ...]:
    """Return the digests of stdout and the output files. Stderr and compiler messages are ignored."""
    return (
        _stdout_key(result),
        {
            path: content.digest
            for path, content in result.output_files.items()
            if path != _UNCOMPARED_FILE
        },
    )


def _stdout_key(result: Result) -> tuple[object, ...]:
    """Return the digest of stdout, and how it is split among the test cases."""
    return (_stdout_digest(result), result.encoded_cases and result.encoded_cases.stdout_offsets)


# -- comparing outputs, by comparator ----------------------------------------------------


def _compare_default(
    _comparator: DefaultComparator, first: Result, second: Result, _max_bytes: int
) -> bool:
    return _outputs_key(first) == _outputs_key(second)


def _compare_exact(
    _comparator: ExactComparator, first: Result, second: Result, _max_bytes: int
) -> bool:
    return _stdout_key(first) == _stdout_key(second)


def _compare_files(
    comparator: FilesComparator, first: Result, second: Result, _max_bytes: int
) -> bool:
    """Compare the listed output files.

    If one is missing, compare all outputs instead, so that two results do not agree merely because
    both lack the file.
    """
    both_have_files = all(
        path in first.output_files and path in second.output_files for path in comparator.paths
    )
    if not both_have_files:
        return _outputs_key(first) == _outputs_key(second)
    return all(
        first.output_files[path].digest == second.output_files[path].digest
        for path in comparator.paths
    )


def _compare_by_program(
    _comparator: ProgramComparator, first: Result, second: Result, _max_bytes: int
) -> bool | None:
    """Return True for identical outputs, or None if the comparator program has to decide."""
    return True if _outputs_key(first) == _outputs_key(second) else None


_TextComparator = LinesComparator | TokensComparator | NumbersComparator | JsonComparator


def _compare_as_text(
    comparator: _TextComparator, first: Result, second: Result, max_bytes: int
) -> bool | None:
    """Parse and compare both standard outputs, unless they are identical."""
    if _stdout_digest(first) == _stdout_digest(second):
        return True
    first_stdout = _inline_stdout(first, max_bytes)
    second_stdout = _inline_stdout(second, max_bytes)
    if first_stdout is None or second_stdout is None:
        return None
    # Order the pair, so that both directions share one cache entry.
    return _texts_match(
        comparator, min(first_stdout, second_stdout), max(first_stdout, second_stdout)
    )


@functools.lru_cache(maxsize=512)
def _texts_match(comparator: _TextComparator, first: bytes, second: bytes) -> bool:
    """Return whether two outputs match under the comparator.

    The result is cached, because the same pairs are compared again whenever a task gets another result.
    """
    if isinstance(comparator, NumbersComparator):
        return compare.same_parsed_tokens(
            _parse_tokens(first), _parse_tokens(second), comparator.abs, comparator.rel
        )
    return _TEXT_MATCHERS[type(comparator)](first, second)


@functools.lru_cache(maxsize=MAX_DISTINCT_OUTPUTS)
def _parse_tokens(text: bytes) -> tuple[tuple[bytes, Decimal | None], ...]:
    """Parse an output into tokens and numbers.

    The result is cached, because parsing numbers takes longer than comparing them.
    """
    return compare.parse_tokens(text)


_TEXT_MATCHERS: Mapping[type, Callable[[bytes, bytes], bool]] = {
    LinesComparator: compare.same_lines,
    TokensComparator: compare.same_tokens,
    JsonComparator: compare.same_json,
}


_COMPARE_FUNCTIONS: Mapping[type, Callable[[Any, Result, Result, int], bool | None]] = {
    DefaultComparator: _compare_default,
    ExactComparator: _compare_exact,
    LinesComparator: _compare_as_text,
    TokensComparator: _compare_as_text,
    NumbersComparator: _compare_as_text,
    JsonComparator: _compare_as_text,
    FilesComparator: _compare_files,
    ProgramComparator: _compare_by_program,
}


def _stdout_digest(result: Result) -> str | None:
    return result.execute.stdout.digest if result.execute else None


def _inline_stdout(result: Result, max_bytes: int) -> bytes | None:
    """Return stdout if it is inline and at most ``max_bytes`` long, otherwise None."""
    if result.execute is None:
        return b""
    inline = result.execute.stdout.inline
    return None if inline is None or len(inline) > max_bytes else inline
