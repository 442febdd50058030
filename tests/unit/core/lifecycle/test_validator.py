"""The validator, rule by rule, and the comparison runs that it requests."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import validator
from accord.core.lifecycle.transitioner import replace_replicas
from accord.core.lifecycle.validator import Readability
from accord.core.model import comparison
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    ComparisonResult,
    ComparisonRun,
    ComparisonState,
    Replica,
    Stage,
)
from accord.core.model.result import Verdict, inline_content
from accord.core.model.spec import (
    FilesComparator,
    JsonComparator,
    NumbersComparator,
    ProgramComparator,
)
from accord.core.model.task import NEVER, ErrorMask, Task
from tests.support.builders import (
    NOW,
    make_coded_replica,
    make_finished_replica,
    make_result,
    make_step,
    make_task_from_codes,
    replica_codes,
)

POLICY = Policy()
PROGRAM_COMPARATOR = ProgramComparator(execute=make_step())


def task_to_validate(codes: str, **changes: Any) -> Task:
    return make_task_from_codes(codes, need_validate=True, **changes)


def validated(task: Task, comparison: Any = None) -> Task:
    return validator.validate(task, NOW, POLICY, comparison)


def with_replica_changes(task: Task, number: int, **changes: Any) -> Task:
    replica = task.replica(number)
    assert replica is not None
    return replace_replicas(task, [validator.replace(replica, **changes)])


class FakeComparison:
    """A comparison with fixed sets of unreadable outputs, temporarily unreadable ones and equal pairs."""

    def __init__(self, bad: str = "", later: str = "", same: str = "") -> None:
        self.bad, self.later, self.same = bad, later, same.split()

    def readability(self, replica: Replica) -> Readability:
        text = _stdout(replica)
        if text in self.bad:
            return Readability.UNREADABLE
        return Readability.RETRY_LATER if text in self.later else Readability.READABLE

    def agree(self, first: Replica, second: Replica) -> bool | None:
        pair = _stdout(first) + _stdout(second)
        return pair[0] == pair[1] or pair in self.same or pair[::-1] in self.same


def _stdout(replica: Replica) -> str:
    assert replica.result is not None
    assert replica.result.execute is not None
    return (replica.result.execute.stdout.inline or b"").decode()


def test_task_without_need_validate_is_unchanged() -> None:
    task = make_task_from_codes("S=a S=a")
    assert validated(task) is task


# -- V1: a canonical result is known ---------------------------------------------------------


@pytest.mark.parametrize(("text", "code"), [("a", "SV"), ("b", "SI")])
def test_v1_straggler_is_compared_with_the_canonical_result(text: str, code: str) -> None:
    task = task_to_validate(f"SV=a SV=a S={text}", canonical=0, transition_time=NEVER)
    after = validated(task)
    assert replica_codes(after) == f"SV SV {code}"
    assert (after.need_validate, after.transition_time) == (False, NOW)


def test_v1_agreeing_straggler_gets_the_canonical_credit() -> None:
    task = with_replica_changes(task_to_validate("SV=a S=a S=b", canonical=0), 0, credit=7.0)
    assert [r.credit for r in validated(task).replicas] == [7.0, 7.0, 0.0]


def test_v1_inconclusive_results_are_validated_too() -> None:
    assert replica_codes(validated(task_to_validate("SV=a SC=a SC=b", canonical=0))) == "SV SV SI"


def test_v1_unreadable_result_is_a_validate_error() -> None:
    assert replica_codes(
        validated(task_to_validate("SV=a SV=a S=x", canonical=0), FakeComparison(bad="x"))
    ) == ("SV SV VE")


def test_v1_temporarily_unreadable_result_defers_itself_and_later_ones() -> None:
    task = task_to_validate("SV=a S=a S=x S=b", canonical=0, transition_time=NEVER)
    after = validated(task, FakeComparison(later="x"))
    assert replica_codes(after) == "SV SV S S"
    assert after.transition_time == NOW + 6 * 3600
    assert not after.need_validate


def test_v1_without_stragglers_only_need_validate_is_cleared() -> None:
    task = task_to_validate("SV=a SV=a", canonical=0, transition_time=NEVER)
    assert validated(task) == validator.replace(task, need_validate=False)


def test_v1_need_validate_stays_if_the_canonical_replica_is_missing() -> None:
    task = task_to_validate("SV=a S=a", canonical=9)
    assert validated(task) is task


@pytest.mark.parametrize("state", [Stage.READY, Stage.DONE])
def test_q7_straggler_is_not_blamed_once_canonical_files_are_deleted(state: Stage) -> None:
    task = with_replica_changes(
        task_to_validate("SV=a SV=a S=b", canonical=0), 0, file_delete_state=state
    )
    assert replica_codes(validated(task)) == "SV SV SL"


# -- V2-V5: none is known yet ------------------------------------------------------------------


@pytest.mark.parametrize("codes", ["", "S", "S SI", "S VE", "S P U"])
def test_v2_fewer_results_than_the_quorum_clear_need_validate(codes: str) -> None:
    task = task_to_validate(codes)
    assert validated(task) == validator.replace(task, need_validate=False)


def test_v2_results_that_were_not_checked_or_inconclusive_count() -> None:
    assert replica_codes(validated(task_to_validate("SC=a SN=a SL=b", min_quorum=3))) == "SV SV SI"


def test_v3_unreadable_result_is_a_validate_error_and_invalid() -> None:
    after = validated(task_to_validate("S=a S=x"), FakeComparison(bad="x"))
    assert replica_codes(after) == "SC VE"
    assert after.replicas[1].validity == "invalid"
    assert after.transition_time == NOW
    assert after.target_replicas == 2  # one good result of two: nothing disagrees yet


def test_v3_missing_result_is_unreadable() -> None:
    assert replica_codes(validated(task_to_validate("S=a S=a S!"))) == "SV SV VE"


def test_v3_malformed_json_is_a_validate_error() -> None:
    task = task_to_validate("S=[1] S=[1 S=[1.0]", comparator=JsonComparator())
    assert replica_codes(validated(task)) == "SV VE SV"


def test_v3_identical_malformed_results_agree() -> None:
    assert (
        replica_codes(validated(task_to_validate("S=[1 S=[1", comparator=JsonComparator())))
        == "SV SV"
    )
    missing = FilesComparator(paths=("out",))
    assert replica_codes(validated(task_to_validate("S=a S=a", comparator=missing))) == "SV SV"


def test_v3_results_do_not_agree_just_because_both_lack_the_file() -> None:
    missing = FilesComparator(paths=("out",))
    assert replica_codes(validated(task_to_validate("S=a S=b", comparator=missing))) == "VE VE"


def test_v3_identical_unreadable_results_are_errors_beside_a_readable_one() -> None:
    task = task_to_validate("S=[1 S=[1 S=[1]", comparator=JsonComparator())
    assert replica_codes(validated(task)) == "VE VE SC"


def test_v3_missing_output_file_is_a_validate_error() -> None:
    kept = make_finished_replica(
        1, executor="e1", result=make_result(output_files={"out": inline_content(b"1")})
    )
    task = task_to_validate("S", comparator=FilesComparator(paths=("out",)))
    task = validator.replace(task, replicas=(*task.replicas, kept))
    assert replica_codes(validated(task)) == "VE SC"


@pytest.mark.parametrize(
    ("quorum", "codes", "expected", "canonical"),
    [
        (2, "S=a S=b S=b", "SI SV SV", 1),
        (2, "S=a S=b S=a", "SV SI SV", 0),
        (3, "S=a S=b S=b", "SI SV SV", 1),
        (3, "S=a S=b S=c", "SC SC SC", None),
        (5, "S=a S=a S=b S=b S=b", "SI SI SV SV SV", 2),
        (1, "S=a S=b", "SV SI", 0),
    ],
)
def test_v4_the_majority_of_the_quorum_decides_and_the_first_of_it_is_canonical(
    quorum: int, codes: str, expected: str, canonical: int | None
) -> None:
    after = validated(task_to_validate(codes, min_quorum=quorum))
    assert replica_codes(after) == expected
    assert after.canonical == canonical


def test_v4_results_are_compared_only_with_the_canonical_one() -> None:
    """With a tolerance agreement is not transitive: 1 and 3 both agree with 2 only."""
    near = NumbersComparator(abs=1.0)
    task = task_to_validate("S=2 S=1 S=3", comparator=near, min_quorum=3)
    assert replica_codes(validated(task)) == "SV SV SV"
    task = task_to_validate("S=1 S=2 S=3", comparator=near, min_quorum=3)
    assert replica_codes(validated(task)) == "SV SV SI"


def test_v4_two_that_fail_alike_agree() -> None:
    failed = make_result(verdict=Verdict.RUNTIME_ERROR)
    replicas = tuple(make_coded_replica(n, "S", result=failed) for n in (0, 1))
    assert validated(task_to_validate("", replicas=replicas)).canonical == 0


def test_v5_unsent_replicas_are_dropped_and_assimilation_is_due() -> None:
    after = validated(task_to_validate("S=a S=a U I P"))
    assert replica_codes(after) == "SV SV D D P"
    assert (after.assimilate_state, after.transition_time) == (Stage.READY, NEVER)


class CountingComparison(FakeComparison):
    """Counts the comparisons."""

    calls = 0

    def agree(self, first: Replica, second: Replica) -> bool | None:
        self.calls += 1
        return super().agree(first, second)


def test_v4_a_candidate_is_given_up_once_too_many_differ() -> None:
    count = CountingComparison()
    task = task_to_validate("S=a S=b S=c S=d S=e S=e S=e S=e", min_quorum=6, max_success_replicas=9)
    assert validated(task, count).canonical == 4
    assert count.calls == 4 * 5 + 7 + 7  # a to d: five that differ; e: all; then who is valid


def task_with_close_results(count: int, size: int = 1, **changes: Any) -> Task:
    """A task with this many results that agree within the tolerance but differ in bytes."""
    texts = [b"1 " * size + b"%d" % n for n in range(count)]
    task = task_to_validate(
        " ".join("S" for _ in texts), comparator=NumbersComparator(abs=100.0), **changes
    )
    return replace_replicas(
        task,
        [
            validator.replace(r, result=make_result(text))
            for r, text in zip(task.replicas, texts, strict=True)
        ],
    )


@pytest.mark.parametrize(
    ("count", "size", "judged"), [(16, 1, False), (17, 1, True), (9, 3000, False), (12, 3000, True)]
)
def test_many_differing_results_need_a_comparison_run(count: int, size: int, judged: bool) -> None:
    task = validated(task_with_close_results(count, size, min_quorum=count, target_replicas=count))
    assert (task.comparison is not None) is judged
    assert (task.canonical == 0) is not judged


def test_many_stragglers_are_compared_with_the_canonical_result_inline() -> None:
    task = task_with_close_results(17, canonical=0)
    assert replica_codes(validated(task)).split() == ["SV"] * 17


# -- V6: no agreement --------------------------------------------------------------------------


def test_v6_too_many_that_disagree_are_an_error() -> None:
    after = validated(task_to_validate("S=a S=b S=c", max_success_replicas=2))
    assert after.error_mask == ErrorMask.TOO_MANY_SUCCESSES
    assert after.transition_time == NOW


def test_v6_the_target_only_grows_where_it_is_reached() -> None:
    after = validated(task_to_validate("S=a S=b P", target_replicas=3, transition_time=NOW + 100))
    assert after.target_replicas == 3
    assert after.transition_time == NOW + 100


def test_v6_q3_temporarily_unreadable_result_stays_unvalidated() -> None:
    task = task_to_validate("S=a S=x", target_replicas=3, transition_time=NEVER)
    after = validated(task, FakeComparison(later="x"))
    assert replica_codes(after) == "SC S"
    assert after.transition_time == NOW + 6 * 3600


def test_v7_need_validate_is_cleared_even_without_agreement() -> None:
    assert not validated(task_to_validate("S=a S=b")).need_validate


# -- comparison runs ---------------------------------------------------------------------------


def task_with_program_comparator(codes: str, **changes: Any) -> Task:
    return task_to_validate(codes, comparator=PROGRAM_COMPARATOR, **changes)


def with_comparison_result(
    task: Task, *groups: tuple[int, ...], unreadable: tuple[int, ...] = ()
) -> Task:
    assert task.comparison is not None
    result = ComparisonResult(groups=groups, unreadable=unreadable)
    return validator.replace(task, comparison=comparison.record_result(task.comparison, result))


def with_comparison_exhausted(task: Task) -> Task:
    run = comparison.abandon(task.comparison or ComparisonRun(), "lost", POLICY)
    return validator.replace(task, comparison=run)


def test_undecidable_results_wait_for_a_comparison_run() -> None:
    task = task_with_program_comparator("S=a S=b")
    after = validated(task)
    assert after.need_validate
    assert after.comparison == ComparisonRun(candidates=(0, 1), ready_time=NOW)
    assert replica_codes(after) == "S S"
    assert after.target_replicas == 2
    assert validated(after) is after


def test_q3_results_stay_init_during_a_comparison_run() -> None:
    task = validated(task_with_program_comparator("S=a S=b"))
    assert task.comparison is not None
    out = comparison.mark_sent(
        task.comparison, ExecutorName("e9"), RegistrationId("s1"), NOW, POLICY
    )
    task = validator.replace(task, comparison=out)
    assert validated(task) is task


def test_identical_results_need_no_comparison_run() -> None:
    after = validated(task_with_program_comparator("S=a S=a"))
    assert after.comparison is None
    assert after.canonical == 0


def test_single_result_needs_no_comparison_run() -> None:
    assert validated(task_with_program_comparator("S=a", min_quorum=1)).canonical == 0


def test_comparison_result_decides_validity() -> None:
    task = validated(task_with_program_comparator("S=a S=b S=c", min_quorum=3))
    assert replica_codes(validated(with_comparison_result(task, (0,), (1, 2)))) == "SI SV SV"
    assert replica_codes(validated(with_comparison_result(task, (0, 1, 2)))) == "SV SV SV"
    differ = validated(with_comparison_result(task, (0,), (1,), (2,)))
    assert replica_codes(differ) == "SC SC SC"
    assert differ.target_replicas == 4


def test_result_unreadable_in_a_comparison_run_is_a_validate_error() -> None:
    task = validated(task_with_program_comparator("S=a S=b S=c"))
    after = validated(with_comparison_result(task, (0, 2), unreadable=(1,)))
    assert replica_codes(after) == "SV VE SV"


def test_unreadable_result_is_excluded_from_the_comparison_run() -> None:
    after = validated(task_with_program_comparator("S=a S! S=b"))
    assert replica_codes(after) == "S VE S"
    assert after.comparison is not None
    assert after.comparison.candidates == (0, 2)


def test_failed_comparison_attempts_carry_over_to_the_next_run() -> None:
    task = validated(task_with_program_comparator("S=a S=b"))
    assert task.comparison is not None
    once = comparison.record_failure(task.comparison, "lost", NOW, POLICY)
    task = with_comparison_result(validator.replace(task, comparison=once), (0,), (1,))
    late = validator.replace(task, replicas=(*task.replicas, make_coded_replica(2, "S=c")))
    after = validated(late)
    assert after.comparison is not None
    assert (after.comparison.attempts, after.comparison.pending) == (1, True)


def test_result_in_no_group_agrees_with_nothing() -> None:
    task = validated(task_with_program_comparator("S=a S=b"))
    assert replica_codes(validated(with_comparison_result(task))) == "SC SC"


def test_result_after_a_comparison_triggers_another_run() -> None:
    task = with_comparison_result(validated(task_with_program_comparator("S=a S=b")), (0,), (1,))
    late = validator.replace(
        task, replicas=(*task.replicas, make_coded_replica(2, "S=c")), target_replicas=3
    )
    after = validated(late)
    assert after.comparison is not None
    assert after.comparison.candidates == (0, 1, 2)
    assert after.comparison.pending


def test_unsent_comparison_run_picks_up_new_results() -> None:
    task = validated(task_with_program_comparator("S=a S=b"))
    task = validator.replace(task, replicas=(*task.replicas, make_coded_replica(2, "S=c")))
    after = validated(task)
    assert after.comparison is not None
    assert after.comparison.candidates == (0, 1, 2)


def test_straggler_comparison_includes_the_canonical_result() -> None:
    task = validated(task_with_program_comparator("SV=a SV=a S=b S=c", canonical=0))
    assert task.comparison is not None
    assert task.comparison.candidates == (0, 2, 3)
    assert task.need_validate
    assert replica_codes(validated(with_comparison_result(task, (0, 3), (2,)))) == "SV SV SI SV"


def test_undecidable_results_disagree_once_comparison_attempts_are_exhausted() -> None:
    after = validated(with_comparison_exhausted(validated(task_with_program_comparator("S=a S=b"))))
    assert replica_codes(after) == "SC SC"
    assert after.target_replicas == 3
    assert not after.need_validate
    third = validator.replace(
        after, replicas=(*after.replicas, make_coded_replica(2, "S=b")), need_validate=True
    )
    # Equal bytes; nobody can tell of the other.
    assert replica_codes(validated(third)) == "SN SV SV"


def test_straggler_is_unchecked_once_comparison_attempts_are_exhausted() -> None:
    after = validated(
        with_comparison_exhausted(task_with_program_comparator("SV=a SV=a S=b", canonical=0))
    )
    assert replica_codes(after) == "SV SV SN"


def test_q9_straggler_is_not_blamed_if_the_canonical_result_is_unreadable() -> None:
    by_hand = validated(task_to_validate("SV=x SV=x S=a S=x", canonical=0), FakeComparison(bad="x"))
    assert replica_codes(by_hand) == "SV SV SN VE"
    json = task_to_validate("SV=x SV=x S=1 S=x S=y", canonical=0, comparator=JsonComparator())
    assert replica_codes(validated(json)) == "SV SV SN SV VE"
    comparing = validated(task_with_program_comparator("SV=a SV=a S=b", canonical=0))
    after = validated(with_comparison_result(comparing, (2,), unreadable=(0,)))
    assert (replica_codes(after), after.need_validate) == ("SV SV SN", False)


@pytest.mark.parametrize("state", list(ComparisonState))
def test_comparison_result_applies_only_to_its_candidates(state: ComparisonState) -> None:
    run = ComparisonRun(
        candidates=(0, 1), state=state, result=ComparisonResult(groups=((0, 1, 2),))
    )
    assert comparison.results_agree(run, 0, 1) is True
    assert comparison.results_agree(run, 0, 2) is None
