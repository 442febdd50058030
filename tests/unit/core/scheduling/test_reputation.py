"""Reliability of executors: quota, quarantine, trust, lessons and credit."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import Claimed, Reported
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, Validity
from accord.core.model.result import ErrorClass
from accord.core.model.serialization import Reader, encode
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import Average, Kind, Reliability, TrustPolicy
from tests.support.builders import (
    NOW,
    a_failure,
    a_new_task,
    a_replica,
    a_result,
    a_spec,
    a_step_result,
    a_task,
    a_task_id,
    over,
    sent,
)

POLICY = TrustPolicy(daily_quota=500)


def a_record(**changes):
    return Reliability(**{"executor": ExecutorName("e1"), "task_class": "any", **changes})


def valid(record, *, replicated=True, turnaround=10.0):
    return reputation.after_valid(record, turnaround=turnaround, replicated=replicated)


# -- documents and classes


def test_a_record_is_a_document():
    record = valid(a_record(failures=2))
    assert Reader(Reliability)(encode(record)) == record


@pytest.mark.parametrize(
    ("labels", "language", "class_"),
    [
        ({"app": "seti"}, "c", "seti"),
        ({}, "c", "c"),
        ({"other": "x"}, None, "any"),
        ({"app": "python"}, "c", "app:python"),
        ({"app": "any"}, "c", "app:any"),
    ],
)
def test_the_class_is_the_app_else_the_language_else_any(labels, language, class_):
    assert reputation.task_class(a_task(labels=labels, spec=a_spec(language=language))) == class_


# -- averages


def test_few_samples_give_the_plain_mean():
    average = Average()
    for x in (1.0, 2.0, 3.0, 6.0):
        average = reputation.averaged(average, x)
    assert (average.count, average.mean) == (4, 3.0)


def test_many_samples_are_followed_slowly():
    settled = Average(count=19, mean=10.0)
    assert reputation.averaged(settled, 20.0).mean == pytest.approx(10.1)
    early = Average(count=18, mean=10.0)
    assert reputation.averaged(early, 29.0).mean == pytest.approx(11.0)


def test_an_outlier_counts_as_ten_means_and_a_negative_sample_not_at_all():
    assert reputation.averaged(Average(count=1, mean=1.0), 1e6).mean == 5.5
    assert reputation.averaged(Average(count=1, mean=1.0), -1.0) == Average(count=1, mean=1.0)


# -- quota


def test_a_quota_of_one_is_one_in_all_and_more_count_by_slots():
    """Vector S12."""
    assert reputation.limit(a_record(quota=1), 4, POLICY) == 1
    assert reputation.limit(a_record(quota=2), 4, POLICY) == 8
    assert reputation.limit(a_record(), 4, POLICY) == 2000


def test_errors_take_one_from_the_quota_and_a_success_doubles_it():
    record = a_record()
    for _ in range(3):
        record = reputation.after_error(record, POLICY, NOW)
    assert record.quota == 497
    assert reputation.after_success(a_record(quota=100), POLICY).quota == 200
    assert reputation.after_success(a_record(quota=497), POLICY).quota == 500


def test_errors_leave_a_quota_of_one():
    assert reputation.after_error(a_record(quota=1), POLICY, NOW).quota == 1


def test_a_grown_quota_falls_back_below_the_standard_with_an_error():
    assert reputation.after_error(a_record(quota=900), POLICY, NOW).quota == 499


def test_successes_raise_the_quota_without_bound_and_what_is_valid_does_not():
    assert reputation.after_success(a_record(quota=500), POLICY).quota == 501
    assert reputation.after_success(a_record(), POLICY).quota == 501
    assert reputation.after_success(a_record(quota=800), POLICY).quota == 801
    assert valid(a_record(quota=800)).quota == 800


def test_one_error_after_thousands_of_successes_does_not_end_the_day():
    record = a_record(
        quota=90_000, sent_today=89_500, day=reputation.after_sent(a_record(), NOW).day
    )
    after = reputation.after_error(record, POLICY, NOW)
    assert reputation.room(after, POLICY, NOW, slots=4, running=0) == 4
    again = reputation.after_error(reputation.after_sent(after, NOW), POLICY, NOW)
    assert (again.quota, again.sent_today) == (498, 1)


def test_an_invalid_result_lowers_only_a_quota_above_the_standard():
    assert reputation.after_invalid(a_record(quota=501), POLICY, NOW).quota == 500
    assert reputation.after_invalid(a_record(quota=500), POLICY, NOW).quota == 500


def test_what_was_begun_is_counted_by_days():
    record = reputation.after_sent(reputation.after_sent(a_record(), NOW), NOW)
    assert reputation.begun_today(record, NOW) == 2
    assert reputation.begun_today(record, NOW + reputation.DAY) == 0
    assert reputation.after_sent(record, NOW + reputation.DAY).sent_today == 1


def test_days_begin_at_different_hours():
    names = [ExecutorName(f"e{n}") for n in range(50)]
    days = {
        reputation.after_sent(a_record(executor=name), float(hour) * 3600).day
        for name in names
        for hour in (0, 23)
    }
    changed = [
        reputation.after_sent(a_record(executor=name), 3600.0).day
        != reputation.after_sent(a_record(executor=name), 13 * 3600.0).day
        for name in names
    ]
    assert days == {0, 1}
    assert 10 < sum(changed) < 40


def test_no_room_when_the_days_quota_is_used_up():
    record = reputation.after_sent(a_record(quota=1), NOW)
    assert reputation.room(record, POLICY, NOW, slots=4, running=0) == 0
    assert reputation.room(a_record(quota=1), POLICY, NOW, slots=4, running=0) == 1
    assert reputation.room(a_record(), POLICY, NOW, slots=4, running=1) == 3


# -- consecutive valid


def test_consecutive_valid_counts_only_what_others_could_contradict():
    """Vector S5, second half."""
    assert valid(a_record(consecutive_valid=100)).consecutive_valid == 101
    assert valid(a_record(consecutive_valid=100), replicated=False).consecutive_valid == 100


@pytest.mark.parametrize("fault", ["invalid", "error", "timeout"])
def test_any_fault_resets_the_run_of_valid_results(fault):
    record = a_record(consecutive_valid=50)
    after = {
        "invalid": lambda: reputation.after_invalid(record, POLICY, NOW),
        "error": lambda: reputation.after_error(record, POLICY, NOW),
        "timeout": lambda: reputation.after_timeout(record, POLICY, NOW, delay_bound=9.0),
    }[fault]()
    assert after.consecutive_valid == 0
    assert after.error_rate > record.error_rate


def test_a_timeout_counts_as_a_turnaround_of_all_the_time_it_had():
    after = reputation.after_timeout(a_record(), POLICY, NOW, delay_bound=600.0)
    assert after.turnaround.mean == 600.0


def test_silence_does_not_reset_what_was_checked_but_a_wrong_result_does():
    record = a_record(checked=50)
    assert reputation.after_timeout(record, POLICY, NOW, delay_bound=1.0).checked == 50
    caught = reputation.after_invalid(record, POLICY, NOW)
    assert (caught.checked, caught.caught) == (0, 1)


def test_the_error_rate_comes_to_the_share_of_faults():
    record = a_record()
    for number in range(4000):
        record = reputation.after_invalid(record, POLICY, NOW) if number % 4 == 0 else valid(record)
    assert record.error_rate == pytest.approx(0.25, abs=0.03)


# -- quarantine


def failed(times, record=None, now=NOW):
    record = record or a_record()
    for _ in range(times):
        record = reputation.after_error(record, POLICY, now)
    return record


def test_a_run_of_failures_quarantines_and_one_less_does_not():
    assert not reputation.quarantined(failed(4), POLICY, NOW)
    assert reputation.quarantined(failed(5), POLICY, NOW)
    assert reputation.room(failed(5), POLICY, NOW, slots=4, running=0) == 0


def test_after_the_pause_it_gets_one_probe():
    later = NOW + POLICY.quarantine_first
    record = failed(5)
    assert not reputation.quarantined(record, POLICY, later)
    assert reputation.room(record, POLICY, later, slots=4, running=0) == 1
    assert reputation.room(record, POLICY, later, slots=4, running=1) == 0


def test_a_probe_that_succeeds_lets_it_back():
    back = reputation.after_success(failed(9), POLICY)
    assert reputation.room(back, POLICY, NOW, slots=4, running=0) == 4


def test_probes_that_fail_double_the_pause_up_to_the_longest():
    record, pauses = failed(5), []
    for _ in range(5000):
        due = record.quarantined_until
        record = failed(1, record, due)
        pauses.append(record.quarantined_until - due)
    assert [pauses[n] for n in (0, 1, 50, -1)] == [120.0, 240.0, 3600.0, 3600.0]


def test_a_success_between_ends_the_run():
    record = failed(4, reputation.after_success(failed(4), POLICY))
    assert not reputation.probing(record, POLICY)


def lost(record, at):
    return reputation.after_timeout(record, POLICY, at, delay_bound=9.0)


def test_what_is_lost_at_once_is_one_failure():
    record = a_record()
    for slot in range(8):
        record = lost(record, NOW + slot)
    assert (record.failures, record.quota) == (1, 492)
    for time in range(1, 5):
        record = lost(record, NOW + time * reputation.TOGETHER)
    assert reputation.quarantined(record, POLICY, NOW + 4 * reputation.TOGETHER)


def test_a_person_ends_quarantine_and_rest():
    record = reputation.released(reputation.after_invalid(failed(5), POLICY, NOW))
    assert reputation.room(record, POLICY, NOW, slots=4, running=0) == 4


# -- trust


def test_probation_doubles_each_time_one_is_caught():
    lengths = [reputation.probation(a_record(caught=n), POLICY) for n in (0, 1, 2, 6, 7, 99)]
    assert lengths == [50, 100, 200, 3200, 3200, 3200]


def test_a_proven_executor_is_still_checked_at_the_floor():
    record = a_record(checked=10**6)
    assert not reputation.spared(record, POLICY, POLICY.check_floor - 0.001)
    assert reputation.spared(record, POLICY, POLICY.check_floor)
    assert not reputation.spared(a_record(checked=49), POLICY, 0.999)


def test_a_short_probation_is_checked_more_often_than_the_floor():
    policy = TrustPolicy(probation=2)
    assert not reputation.spared(a_record(checked=2), policy, 0.4)
    assert reputation.spared(a_record(checked=2), policy, 0.5)


def test_who_was_caught_rests_longer_each_time():
    once = reputation.after_invalid(a_record(), POLICY, NOW)
    twice = reputation.after_invalid(once, POLICY, NOW)
    assert (once.rests_until, twice.rests_until) == (NOW + 600, NOW + 1200)
    assert reputation.room(once, POLICY, NOW + 599, slots=1, running=0) == 0
    assert reputation.room(once, POLICY, NOW + 600, slots=1, running=0) == 1


def test_who_is_acquitted_is_trusted_as_before():
    record = a_record(checked=80)
    back = reputation.acquitted(reputation.after_invalid(record, POLICY, NOW), 80)
    assert reputation.proven(back, POLICY)
    assert (back.caught, back.rests_until) == (0, 0.0)


# -- lessons


def kinds(before, after):
    return [(lesson.number, lesson.kind) for lesson in reputation.lessons(before, after)]


def test_a_report_teaches_success_then_validity():
    before = a_task(replicas=(sent(0), sent(1, executor=ExecutorName("e2"))), min_quorum=2)
    reported = a_task(replicas=(over(0), before.replicas[1]), min_quorum=2)
    judged = a_task(replicas=(over(0, validity=Validity.VALID), before.replicas[1]), min_quorum=2)
    assert kinds(before, reported) == [(0, Kind.SUCCESS)]
    assert kinds(reported, judged) == [(0, Kind.VALID)]
    assert kinds(before, judged) == [(0, Kind.SUCCESS), (0, Kind.VALID)]
    assert kinds(judged, judged) == []


@pytest.mark.parametrize(
    ("replica", "learnt"),
    [
        (over(0, Outcome.CLIENT_ERROR, validity=Validity.INVALID), [Kind.ERROR]),
        (over(0, Outcome.NO_REPLY), [Kind.TIMEOUT]),
        (over(0, Outcome.VALIDATE_ERROR, validity=Validity.INVALID), []),
        (over(0, validity=Validity.INVALID), [Kind.SUCCESS]),  # by nobody's word
        (over(0, validity=Validity.INCONCLUSIVE), [Kind.SUCCESS]),
        (over(0, validity=Validity.TOO_LATE), [Kind.SUCCESS]),
        (over(0, Outcome.ABORTED), [Kind.EXCUSED]),
        (over(0, Outcome.DIDNT_NEED), [Kind.EXCUSED]),
        (over(0, Outcome.DETACHED), [Kind.EXCUSED]),
        (over(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT), [Kind.EXCUSED]),
    ],
)
def test_what_an_end_teaches(replica, learnt):
    found = reputation.lessons(a_task(replicas=(sent(0),)), a_task(replicas=(replica,)))
    assert [lesson.kind for lesson in found] == learnt


@pytest.mark.parametrize(
    "end",
    [
        over(0, Outcome.ABORTED),
        over(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT),
        Replica(number=1),
    ],
    ids=["cancelled", "bad input", "handed back"],
)
def test_no_user_can_use_up_the_quota_of_an_executor(end):
    found = reputation.lessons(a_task(replicas=(sent(0),)), a_task(replicas=(end,)))
    record = a_record()
    for _ in range(POLICY.daily_quota):
        record = reputation.after_sent(record, NOW)
        for lesson in found:
            record = reputation.learnt(record, lesson, POLICY, NOW)
    assert reputation.room(record, POLICY, NOW, slots=1, running=0) == 1


def test_dozens_that_fail_at_once_cost_only_the_first_pause():
    record = a_record()
    for _ in range(32):
        record = reputation.after_error(record, POLICY, NOW)
    assert reputation.room(record, POLICY, NOW + POLICY.quarantine_first, slots=2, running=0) == 1


UNREADABLE = over(0, Outcome.VALIDATE_ERROR, validity=Validity.INVALID)
RIGHT = over(1, executor=ExecutorName("e2"), validity=Validity.VALID)


def test_what_could_not_be_read_was_wrong_once_another_result_is_right():
    waiting = a_task(replicas=(UNREADABLE, sent(1)), min_quorum=2)
    done = a_task(replicas=(UNREADABLE, RIGHT), canonical=1, min_quorum=2)
    assert kinds(a_task(replicas=(over(0), sent(1)), min_quorum=2), waiting) == []
    assert (0, Kind.INVALID) in kinds(waiting, done)
    assert kinds(done, done) == []
    late = a_task(replicas=(over(0), RIGHT), canonical=1, min_quorum=2)
    assert kinds(late, done) == [(0, Kind.INVALID)]


def test_that_the_input_is_bad_was_an_error_once_another_result_is_right():
    said = over(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT)
    waiting = a_task(replicas=(said, sent(1)), min_quorum=2)
    done = a_task(replicas=(said, RIGHT), canonical=1, min_quorum=2)
    assert (0, Kind.ERROR) in kinds(waiting, done)
    assert kinds(done, done) == []


def test_where_an_executor_may_confirm_itself_validity_says_nothing_of_trust():
    policy = {"distinct": "none", "min_quorum": 2, "target_replicas": 2}
    before = a_task(replicas=(over(0), sent(1)), **policy)
    wrong = a_task(replicas=(over(0, validity=Validity.INVALID), RIGHT), canonical=1, **policy)
    right = a_task(replicas=(over(0, validity=Validity.VALID), RIGHT), canonical=1, **policy)
    unreadable = a_task(replicas=(UNREADABLE, RIGHT), canonical=1, **policy)
    assert [number for number, kind in kinds(before, wrong) if kind is Kind.INVALID] == []
    assert kinds(a_task(replicas=(over(0), RIGHT), canonical=1, **policy), unreadable) == []
    record = a_record()
    for lesson in reputation.lessons(before, right):
        record = reputation.learnt(record, lesson, POLICY, NOW)
    assert (record.consecutive_valid, record.checked, record.caught) == (0, 0, 0)


@pytest.mark.parametrize(("checked", "rests"), [(49, False), (50, True)])
def test_only_who_was_proven_rests(checked, rests):
    lesson = reputation.Lesson(
        executor=ExecutorName("e1"), kind=Kind.INVALID, number=0, adaptive=True
    )
    after = reputation.learnt(a_record(checked=checked), lesson, POLICY, NOW)
    assert (after.caught, after.rests_until > NOW) == (1, rests)


def test_a_late_result_of_a_lost_replica_teaches_its_success():
    before = a_task(replicas=(over(0, Outcome.NO_REPLY),))
    assert kinds(before, a_task(replicas=(over(0),))) == [(0, Kind.SUCCESS)]


def test_a_time_out_teaches_the_time_that_it_had():
    (lesson,) = reputation.lessons(
        a_task(replicas=(sent(0),)), a_task(replicas=(over(0, Outcome.NO_REPLY),))
    )
    assert lesson.turnaround == 100.0


def test_what_says_nothing_new_teaches_nothing():
    before = a_task(replicas=(over(0, validity=Validity.VALID),))
    assert kinds(before, a_task(replicas=(over(0, validity=Validity.VALID, credit=3.0),))) == []


def test_an_unsent_replica_teaches_nothing():
    never = a_replica(0, state="over", outcome=Outcome.COULDNT_SEND)
    assert kinds(a_task(), a_task(replicas=(never,))) == []


def learnt_in_a_life(ends, **policy):
    """Return the lessons of a task whose replicas all run at once, and report these outputs in turn."""
    new = a_new_task(spec=a_spec(target_replicas=len(ends), **policy))
    task = state_machine.submitted(new, a_task_id(), NOW, Policy())
    registration = RegistrationId("s")
    learnt: list[Any] = []
    names = [ExecutorName(name) for name in ends]
    events: list[Any] = [
        Claimed(number=n, executor=name, registration=registration) for n, name in enumerate(names)
    ]
    for number, (name, out) in enumerate(zip(names, ends.values(), strict=True)):
        events.append(
            Reported(number=number, executor=name, registration=registration, end=a_result(out))
        )
    for at, event in enumerate(events):
        after = state_machine.decide(task, event, NOW + at, Policy()).task
        learnt += reputation.lessons(task, after)
        task = after
    return learnt


def test_the_core_s_own_changes_teach_each_executor_once():
    """Two agree and the third contradicts them: as it happens in a task's whole life."""
    learnt = learnt_in_a_life({"liar": b"no", "b": b"yes", "c": b"yes"}, min_quorum=2)
    found = sorted((lesson.executor, lesson.kind.value) for lesson in learnt)
    assert found == [
        ("b", "success"),
        ("b", "valid"),
        ("c", "success"),
        ("c", "valid"),
        ("liar", "invalid"),
        ("liar", "success"),
    ]
    assert all(x.replicated for x in learnt if x.kind is not Kind.SUCCESS)


def records_after(tasks, ends):
    """Return checked and caught of each executor after so many tasks with a quorum of one."""
    records = {name: a_record(executor=ExecutorName(name)) for name in ends}
    for _ in range(tasks):
        for lesson in learnt_in_a_life(ends, min_quorum=1):
            name = str(lesson.executor)
            records[name] = reputation.learnt(records[name], lesson, POLICY, NOW)
    return {name: (record.checked, record.caught) for name, record in records.items()}


def test_the_first_result_of_a_quorum_of_one_proves_nothing_for_or_against():
    """Else whoever lies fast is trusted, and who contradicts it is not."""
    assert records_after(50, {"liar": b"no", "honest": b"yes"}) == {
        "liar": (0, 0),
        "honest": (0, 0),
    }


def test_with_a_quorum_of_one_those_count_who_confirmed_each_other():
    assert records_after(50, {"a": b"yes", "b": b"yes"}) == {"a": (50, 0), "b": (50, 0)}
    found = records_after(1, {"a": b"yes", "liar": b"no", "b": b"yes", "c": b"yes"})
    assert found == {"a": (1, 0), "liar": (0, 1), "b": (1, 0), "c": (1, 0)}


def test_a_failure_that_was_reported_is_learnt_as_an_error():
    new = a_new_task()
    task = state_machine.submitted(new, a_task_id(), NOW, Policy())
    who: dict[str, Any] = {
        "number": 0,
        "executor": ExecutorName("e1"),
        "registration": RegistrationId("s1"),
    }
    task = state_machine.decide(task, Claimed(**who), NOW, Policy()).task
    event = Reported(**who, end=a_failure())
    after = state_machine.decide(task, event, NOW + 5, Policy()).task
    (lesson,) = reputation.lessons(task, after)
    record = reputation.learnt(a_record(), lesson, POLICY, NOW + 5)
    assert (lesson.kind, record.failures, record.quota) == (Kind.ERROR, 1, 499)


def test_a_single_result_is_valid_but_proves_nothing():
    before = a_task(replicas=(sent(0),))
    after = a_task(replicas=(over(0, validity=Validity.VALID, received_time=NOW + 7),))
    record = a_record()
    for lesson in reputation.lessons(before, after):
        record = reputation.learnt(record, lesson, POLICY, NOW)
    assert (record.consecutive_valid, record.checked, record.turnaround.mean) == (0, 0, 7.0)


# -- credit


def with_cpu(number, cpu, **changes):
    result = a_result(execute=a_step_result(cpu_time=cpu))
    name = ExecutorName(f"e{number}")
    return over(number, executor=name, validity=Validity.VALID, result=result, **changes)


def test_the_valid_share_the_median_of_their_claims():
    task = a_task(replicas=(with_cpu(0, 1.0), with_cpu(1, 2.0), with_cpu(2, 900.0)))
    paid = reputation.granted(task, {})
    assert [r.credit for r in paid.replicas] == [2.0, 2.0, 2.0]


def test_a_claim_is_cpu_seconds_times_the_benchmark():
    fast = {ExecutorName("e0"): 2.0, ExecutorName("e1"): 1.0}
    paid = reputation.granted(a_task(replicas=(with_cpu(0, 5.0), with_cpu(1, 10.0))), fast)
    assert [r.credit for r in paid.replicas] == [10.0, 10.0]


def test_compiling_counts():
    step = a_step_result(cpu_time=3.0)
    replica = over(0, validity=Validity.VALID, result=a_result(compile=step, execute=step))
    assert reputation.claimed_credit(replica, 2.0) == 12.0
    assert replica.result is not None
    cached = reputation.replace(replica.result, compile=reputation.replace(step, cached=True))
    spared = reputation.replace(replica, result=cached)
    assert reputation.claimed_credit(spared, 2.0) == 6.0, "what was not run earns nothing"


def test_only_the_valid_are_paid_and_nothing_twice():
    wrong = over(1, validity=Validity.INVALID)
    task = a_task(replicas=(with_cpu(0, 4.0), wrong))
    paid = reputation.granted(task, {})
    assert [r.credit for r in paid.replicas] == [4.0, 0.0]
    assert reputation.granted(paid, {ExecutorName("e0"): 99.0}) is paid


def test_who_is_valid_later_gets_what_the_others_got():
    """V1."""
    task = a_task(replicas=(with_cpu(0, 4.0, credit=4.0), with_cpu(1, 50.0)))
    assert [r.credit for r in reputation.granted(task, {}).replicas] == [4.0, 4.0]


def test_nothing_valid_nothing_granted():
    task = a_task()
    assert reputation.granted(task, {}) is task
