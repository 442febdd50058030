"""The validator: rules V1-V7. Which result is the task's, and what the others are worth.

``validate`` asks a ``Comparison`` how two results compare. If only a judging run can tell, nothing is
decided before it has ended. ``agree`` compares how the programs ended, then what they left, by digest where
that suffices.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from accord.core.grading import compare
from accord.core.lifecycle import transitioner
from accord.core.lifecycle.transitioner import drop_unsent, replace_replicas
from accord.core.model.comparison import asked, given_up, same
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
from accord.core.model.task import INLINE_STREAM, NEVER, ErrorMask, Task, quorum_of

_UNCHECKED = (Validity.INIT, Validity.INCONCLUSIVE)

replace = msgspec.structs.replace


REVALIDATE_AFTER = 6 * 3600.0
"""Seconds after which results that could not be read for the moment are tried again (V1, V6)."""


class Readability(enum.StrEnum):
    """The answer to whether a result can be compared (V3)."""

    GOOD = "good"
    UNREADABLE = "unreadable"
    """And never will be: a validate error."""
    LATER = "later"
    """Not now; it is tried again after ``REVALIDATE_AFTER``."""


class Comparison(Protocol):
    """A way to compare results. Both questions are of replicas that succeeded."""

    def read(self, replica: Replica) -> Readability:
        """Return whether its result can be compared."""

    def agree(self, one: Replica, other: Replica) -> bool | None:
        """Return whether two results agree; None where a judging run must tell."""


class Undecided(Exception):
    """Two results cannot be compared without a judging run."""


_FEW = 8
"""Results so few are never too many to be compared each with each."""
_NOTHING = -1


class ByPolicy:
    """The comparison that a task's policy asks for. A result is unreadable only where it must be read."""

    def __init__(self, task: Task) -> None:
        self._comparator = task.spec.redundancy.comparator
        self._canonical = task.canonical
        self._run = task.judging
        self._peers = [r for r in viable(task) if task.canonical in (None, r.number)]
        self._most = PARSE_MOST
        """Bytes that are interpreted here."""
        if len(self._peers) > _FEW and task.canonical is None:
            results = [r.result for r in self._peers if r.result]
            self._most = _NOTHING if too_many(results) else self._most

    def read(self, replica: Replica) -> Readability:
        if replica.result is None or self._found_unreadable(replica.number):
            return Readability.UNREADABLE
        if not unreadable(self._comparator, replica.result):
            return Readability.GOOD
        others = [r for r in self._peers if r.number != replica.number]
        alike = all(self._by_core(replica, other) for other in others)
        is_canonical = replica.number == self._canonical
        return Readability.GOOD if alike and not is_canonical else Readability.UNREADABLE

    def agree(self, one: Replica, other: Replica) -> bool | None:
        found = self._by_core(one, other)
        return same(self._run, one.number, other.number) if found is None else found

    def _by_core(self, one: Replica, other: Replica) -> bool | None:
        if one.result is None or other.result is None:
            return False
        return agree(self._comparator, one.result, other.result, self._most)

    def _found_unreadable(self, number: int) -> bool:
        answer = self._run.answer if self._run else None
        return answer is not None and number in answer.unreadable


def validate(task: Task, now: float, policy: Policy, comparison: Comparison | None = None) -> Task:
    """V1-V7 for a task that wants validation. Afterwards it wants none (V7), unless a judging run is due."""
    if not task.need_validate:
        return task
    comparison = comparison or ByPolicy(task)
    if task.canonical is not None:
        return _judge_late(task, comparison, now, policy)
    found = viable(task)
    if len(found) < quorum_of(task):
        return replace(task, need_validate=False)  # V2
    return _choose(task, found, comparison, now, policy)


def viable(task: Task) -> list[Replica]:
    """V2: the successes that are not invalid."""
    return [
        r
        for r in task.replicas
        if r.state is ReplicaState.OVER
        and r.outcome is Outcome.SUCCESS
        and r.validity is not Validity.INVALID
    ]


def find_canonical(
    good: Sequence[Replica], quorum: int, comparison: Comparison, *, final: bool = False
) -> Replica | None:
    """V4: the first result with which more than half of ``quorum`` agree, itself included.

    The majority is of the quorum, not of what has arrived. Raises Undecided where it depends on
    what a judging run must tell; where it is ``final`` that none will, what is not known to agree
    does not.
    """
    needed = quorum // 2 + 1
    for candidate in good:
        answers = _answers(candidate, good, comparison, len(good) - needed, final=final)
        if None in answers:
            raise Undecided
        if answers:
            return candidate
    return None


def _answers(
    candidate: Replica,
    good: Sequence[Replica],
    comparison: Comparison,
    spare: int,
    *,
    final: bool,
) -> set[bool | None]:
    """Return what is said of the candidate and each other one; nothing if more than ``spare`` differ."""
    answers: set[bool | None] = set()
    differ = 0
    for other in good:
        answer = _agrees(candidate, other, comparison)
        answer = False if final and answer is None else answer
        differ += answer is False
        if differ > spare:
            return set()
        answers.add(answer)
    return answers


def _agrees(one: Replica, other: Replica, comparison: Comparison) -> bool | None:
    return True if one.number == other.number else comparison.agree(one, other)


# -- no canonical result yet -------------------------------------------------------------


def _choose(
    task: Task, found: Sequence[Replica], comparison: Comparison, now: float, policy: Policy
) -> Task:
    """V3-V6."""
    readings = {r.number: comparison.read(r) for r in found}
    good = [r for r in found if readings[r.number] is Readability.GOOD]
    bad = [r for r in found if readings[r.number] is Readability.UNREADABLE]
    later = [r for r in found if readings[r.number] is Readability.LATER]
    final = task.judging is not None and given_up(task.judging, policy)
    try:
        enough = len(good) >= quorum_of(task)
        canonical = (
            find_canonical(good, quorum_of(task), comparison, final=final) if enough else None
        )
    except Undecided:
        return _ask(_discard(task, bad), good, now)
    task = _discard(task, bad)
    if canonical is not None:
        return _agreed(task, good, canonical, comparison, now)
    return _disagreed(task, good, bad, later, now)


def _discard(task: Task, bad: Iterable[Replica]) -> Task:
    """V3: what cannot be read is a validate error. Its result stays for whoever asks why."""
    return replace_replicas(task, [replace(r, **_UNREADABLE) for r in bad])


_UNREADABLE = {
    "outcome": Outcome.VALIDATE_ERROR,
    "validity": Validity.INVALID,
    "message": "Its result could not be read, so it could not be compared.",
}


def _ask(task: Task, candidates: Sequence[Replica], now: float) -> Task:
    """A judging run is to tell; until then nothing changes (V3, Q3)."""
    numbers = tuple(dict.fromkeys(r.number for r in candidates))
    run = asked(task.judging, numbers, now)
    return task if run is task.judging else replace(task, judging=run, transition_time=now)


def _agreed(
    task: Task, good: Sequence[Replica], canonical: Replica, comparison: Comparison, now: float
) -> Task:
    """V4, V5: the canonical result is known, and each is valid that agrees with it."""
    judged = [_judged(r, _agrees(canonical, r, comparison)) for r in good]
    task = replace(
        replace_replicas(task, judged),
        canonical=canonical.number,
        judged_by=task.judging.executor if task.judging and task.judging.answer else None,
        need_validate=False,
        assimilate_state=Stage.READY,
        transition_time=NEVER,
    )
    return drop_unsent(task, now)


def _disagreed(
    task: Task,
    good: Sequence[Replica],
    bad: Sequence[Replica],
    later: Sequence[Replica],
    now: float,
) -> Task:
    """V6: more results are wanted, until there were too many."""
    there = len(good) + len(later)
    mask, target, when = task.error_mask, task.target_replicas, task.transition_time
    if later:
        when = min(when, now + REVALIDATE_AFTER)
    if there > task.spec.redundancy.max_success_replicas:
        mask, when = int(mask | ErrorMask.TOO_MANY_SUCCESSES), now
    if there >= target:
        target, when = there + 1, now
    undecided = [
        replace(r, validity=Validity.INCONCLUSIVE) for r in good if r.validity is Validity.INIT
    ]
    return replace(
        replace_replicas(task, undecided),
        error_mask=mask,
        target_replicas=target,
        need_validate=False,
        transition_time=now if bad else when,
    )


# -- a canonical result is known ---------------------------------------------------------


def _judge_late(task: Task, comparison: Comparison, now: float, policy: Policy) -> Task:
    """V1: what arrives after the canonical result is held against it. Where that one cannot be read, who
    differs from it is not to blame (Q9).

    Where the canonical replica is not in the document nothing can be judged: the wish stays, for
    a person to see.
    """
    canonical = task.replica(task.canonical if task.canonical is not None else -1)
    if canonical is None:
        return task
    late = [r for r in viable(task) if r.validity in _UNCHECKED]
    if transitioner.canonical_gone(task):  # Q7
        return _late_done(task, [replace(r, validity=Validity.TOO_LATE) for r in late], now)
    reference = comparison.read(canonical)
    final = task.judging is not None and given_up(task.judging, policy)
    final = final or reference is Readability.UNREADABLE
    judged: list[Replica] = []
    for replica in late:
        reading = comparison.read(replica)
        good = reading is Readability.GOOD
        if (reference if good else reading) is Readability.LATER:
            return _later(replace_replicas(task, judged), now)
        agrees = good and _agrees(canonical, replica, comparison)
        if reference is Readability.UNREADABLE:
            agrees = agrees or None
        if agrees is None and not final:
            waiting = [canonical, *late[len(judged) :]]
            return _ask(replace_replicas(task, judged), waiting, now)
        judged.append(_held_against(replica, canonical, reading, agrees))
    return _late_done(task, judged, now)


def _held_against(
    replica: Replica,
    canonical: Replica,
    reading: Readability,
    agrees: bool | None,  # noqa: FBT001  # what a Comparison answered
) -> Replica:
    """A valid one gets the credit that the canonical one got."""
    if reading is Readability.UNREADABLE:
        return replace(replica, **_UNREADABLE)
    judged = _judged(replica, agrees)
    return replace(judged, credit=canonical.credit) if agrees else judged


def _late_done(task: Task, judged: Sequence[Replica], now: float) -> Task:
    """V1, V7. The last result may have been among them: then files may go."""
    task = replace(task, need_validate=False)
    return replace(replace_replicas(task, judged), transition_time=now) if judged else task


def _later(task: Task, now: float) -> Task:
    when = min(task.transition_time, now + REVALIDATE_AFTER)
    return replace(task, need_validate=False, transition_time=when)


def _judged(replica: Replica, agrees: bool | None) -> Replica:  # noqa: FBT001  # as above
    """Return the replica with what its result is worth. If nobody can tell, it is held against nobody."""
    return replace(replica, validity=_WORTH[agrees])


_WORTH = {True: Validity.VALID, False: Validity.INVALID, None: Validity.NO_CHECK}


# -- whether two results agree -----------------------------------------------------------


PARSE_MOST = INLINE_STREAM
"""Bytes of one standard output that core interprets: what a document holds inline anyway."""

MOST_APART = 16
"""Distinct outputs that core compares pair by pair; a judging run takes any number."""
APART_BYTES = 8 * PARSE_MOST
"""Bytes of all of these together."""

_LIMITS = (
    Verdict.TIME_LIMIT,
    Verdict.MEMORY_LIMIT,
    Verdict.OUTPUT_LIMIT,
    Verdict.DISK_LIMIT,
)


def agree(
    comparator: Comparator, one: Result, other: Result, most: int = PARSE_MOST
) -> bool | None:
    """Return whether two results agree; None where only a judging run can say it. Not transitive."""
    if _end(one) != _end(other):
        return False
    if one.verdict is not Verdict.OK:
        return not _counts_output(comparator, one) or _left(one) == _left(other)
    return _AGREE[type(comparator)](comparator, one, other, most)


def unreadable(comparator: Comparator, result: Result, most: int = PARSE_MOST) -> str:
    """Return why a result can only be compared byte for byte; else empty."""
    if result.verdict is not Verdict.OK:
        return ""
    if isinstance(comparator, FilesComparator):
        missing = [path for path in comparator.paths if path not in result.kept]
        return f"The file {missing[0]} is missing." if missing else ""
    if isinstance(comparator, JsonComparator):
        text = _text(result, most)
        parsed = text is None or compare.parsed(text) is not compare.NOT_JSON
        return "" if parsed else "The output is not one JSON value."
    return ""


def too_many(results: Iterable[Result]) -> bool:
    """Return whether so much was printed, and so differently, that core does not compare each with each."""
    found = {_digest(r): _text(r, PARSE_MOST) or b"" for r in results if r.verdict is Verdict.OK}
    return len(found) > MOST_APART or sum(map(len, found.values())) > APART_BYTES


# -- how it ended ------------------------------------------------------------------------


def _end(result: Result) -> tuple[object, ...]:
    """Return verdict, points and exit, and the verdict of each case. After a limit the exit says nothing."""
    step = result.execute
    many = result.many.verdicts if result.many else None
    cases = (result.points, many, *(case.verdict for case in result.cases))
    if step is None:
        return (result.verdict, "compile", cases)
    if result.verdict in _LIMITS:
        return (result.verdict, cases)
    return (result.verdict, step.exit_code, step.signal, cases)


def _counts_output(comparator: Comparator, result: Result) -> bool:
    """Return whether what was printed before a failure counts. Not after a limit: then it is chance."""
    return (
        isinstance(comparator, DefaultComparator | ExactComparator)
        and result.verdict not in _LIMITS
    )


def _left(result: Result) -> tuple[object, ...]:
    """Return what the program left. Standard error and the compiler's messages do not count."""
    return (_printed(result), {path: content.digest for path, content in result.kept.items()})


def _printed(result: Result) -> tuple[object, ...]:
    """Its standard output, and which part of that is of which case."""
    return (_digest(result), *(case.stdout for case in result.cases))


# -- what it left, by comparator ---------------------------------------------------------


def _default(_comparator: DefaultComparator, one: Result, other: Result, _most: int) -> bool:
    return _left(one) == _left(other)


def _exact(_comparator: ExactComparator, one: Result, other: Result, _most: int) -> bool:
    return _printed(one) == _printed(other)


def _files(comparator: FilesComparator, one: Result, other: Result, _most: int) -> bool:
    """A file that neither kept says nothing of what they had to write."""
    kept = all(path in one.kept and path in other.kept for path in comparator.paths)
    if not kept:
        return _left(one) == _left(other)
    return all(one.kept[path].digest == other.kept[path].digest for path in comparator.paths)


def _program(_comparator: ProgramComparator, one: Result, other: Result, _most: int) -> bool | None:
    """The same bytes need no program to be called equal."""
    return True if _left(one) == _left(other) else None


_Texts = LinesComparator | TokensComparator | NumbersComparator | JsonComparator


def _by_text(comparator: _Texts, one: Result, other: Result, most: int) -> bool | None:
    """Interpret both standard outputs, unless they are the same anyway."""
    if _digest(one) == _digest(other):
        return True
    first, second = _text(one, most), _text(other, most)
    if first is None or second is None:
        return None
    return _same(comparator, min(first, second), max(first, second))


@functools.lru_cache(maxsize=512)
def _same(comparator: _Texts, one: bytes, other: bytes) -> bool:
    """The same pairs are asked of again with each result that a task gets."""
    if isinstance(comparator, NumbersComparator):
        return compare.same_words(_words(one), _words(other), comparator.abs, comparator.rel)
    return _SAME[type(comparator)](one, other)


@functools.lru_cache(maxsize=MOST_APART)
def _words(text: bytes) -> tuple[tuple[bytes, float | None], ...]:
    """Reading the numbers takes longer than comparing them."""
    return compare.words_of(text)


_SAME: Mapping[type, Callable[[bytes, bytes], bool]] = {
    LinesComparator: compare.same_lines,
    TokensComparator: compare.same_tokens,
    JsonComparator: compare.same_json,
}


_AGREE: Mapping[type, Callable[[Any, Result, Result, int], bool | None]] = {
    DefaultComparator: _default,
    ExactComparator: _exact,
    LinesComparator: _by_text,
    TokensComparator: _by_text,
    NumbersComparator: _by_text,
    JsonComparator: _by_text,
    FilesComparator: _files,
    ProgramComparator: _program,
}


def _digest(result: Result) -> str | None:
    return result.execute.stdout.digest if result.execute else None


def _text(result: Result, most: int) -> bytes | None:
    """Its standard output, where that is at hand and not too large."""
    if result.execute is None:
        return b""
    inline = result.execute.stdout.inline
    return None if inline is None or len(inline) > most else inline
