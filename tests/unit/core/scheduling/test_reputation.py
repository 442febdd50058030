"""Executor reputation: quota, quarantine, trust, reputation events and credit."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import Claimed, Reported
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, Validity
from accord.core.model.result import ErrorClass
from accord.core.model.serialization import Decoder, encode
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import (
    MovingAverage,
    Reliability,
    ReputationEventKind,
    TrustPolicy,
)
from tests.support.builders import (
    NOW,
    make_failure,
    make_finished_replica,
    make_new_task,
    make_replica,
    make_result,
    make_sent_replica,
    make_spec,
    make_step_result,
    make_task,
    make_task_id,
)

POLICY = TrustPolicy(daily_quota=500)


def make_record(**changes):
    return Reliability(**{"executor": ExecutorName("e1"), "task_class": "any", **changes})


def record_valid(record, *, replicated=True, turnaround=10.0):
    return reputation.after_valid(record, turnaround=turnaround, replicated=replicated)


# -- documents and classes


def test_record_round_trips():
    record = record_valid(make_record(failures=2))
    assert Decoder(Reliability)(encode(record)) == record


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
    assert (
        reputation.task_class(make_task(labels=labels, spec=make_spec(language=language))) == class_
    )


# -- averages


def test_few_samples_give_the_plain_mean():
    average = MovingAverage()
    for x in (1.0, 2.0, 3.0, 6.0):
        average = reputation.add_sample(average, x)
    assert (average.count, average.mean) == (4, 3.0)


def test_mean_becomes_a_slow_moving_average():
    settled = MovingAverage(count=19, mean=10.0)
    assert reputation.add_sample(settled, 20.0).mean == pytest.approx(10.1)
    early = MovingAverage(count=18, mean=10.0)
    assert reputation.add_sample(early, 29.0).mean == pytest.approx(11.0)


def test_an_outlier_counts_as_ten_means_and_a_negative_sample_not_at_all():
    assert reputation.add_sample(MovingAverage(count=1, mean=1.0), 1e6).mean == 5.5
    assert reputation.add_sample(MovingAverage(count=1, mean=1.0), -1.0) == MovingAverage(
        count=1, mean=1.0
    )


# -- quota


def test_quota_scales_with_slots_unless_it_is_one():
    """Vector S12."""
    assert reputation.daily_limit(make_record(quota=1), 4, POLICY) == 1
    assert reputation.daily_limit(make_record(quota=2), 4, POLICY) == 8
    assert reputation.daily_limit(make_record(), 4, POLICY) == 2000


def test_errors_take_one_from_the_quota_and_a_success_doubles_it():
    record = make_record()
    for _ in range(3):
        record = reputation.after_error(record, POLICY, NOW)
    assert record.quota == 497
    assert reputation.after_success(make_record(quota=100), POLICY).quota == 200
    assert reputation.after_success(make_record(quota=497), POLICY).quota == 500


def test_quota_never_drops_below_one():
    assert reputation.after_error(make_record(quota=1), POLICY, NOW).quota == 1


def test_a_grown_quota_falls_back_below_the_standard_with_an_error():
    assert reputation.after_error(make_record(quota=900), POLICY, NOW).quota == 499


def test_successes_raise_the_quota_without_limit_but_validation_does_not():
    assert reputation.after_success(make_record(quota=500), POLICY).quota == 501
    assert reputation.after_success(make_record(), POLICY).quota == 501
    assert reputation.after_success(make_record(quota=800), POLICY).quota == 801
    assert record_valid(make_record(quota=800)).quota == 800


def test_one_error_after_many_successes_does_not_exhaust_the_daily_quota():
    record = make_record(
        quota=90_000, sent_today=89_500, day=reputation.after_sent(make_record(), NOW).day
    )
    after = reputation.after_error(record, POLICY, NOW)
    assert reputation.sendable_count(after, POLICY, NOW, slots=4, running=0) == 4
    again = reputation.after_error(reputation.after_sent(after, NOW), POLICY, NOW)
    assert (again.quota, again.sent_today) == (498, 1)


def test_an_invalid_result_lowers_only_a_quota_above_the_standard():
    assert reputation.after_invalid(make_record(quota=501), POLICY, NOW).quota == 500
    assert reputation.after_invalid(make_record(quota=500), POLICY, NOW).quota == 500


def test_sent_count_resets_daily():
    record = reputation.after_sent(reputation.after_sent(make_record(), NOW), NOW)
    assert reputation.started_today(record, NOW) == 2
    assert reputation.started_today(record, NOW + reputation.DAY_SECONDS) == 0
    assert reputation.after_sent(record, NOW + reputation.DAY_SECONDS).sent_today == 1


def test_quota_days_are_staggered_across_executors():
    names = [ExecutorName(f"e{n}") for n in range(50)]
    days = {
        reputation.after_sent(make_record(executor=name), float(hour) * 3600).day
        for name in names
        for hour in (0, 23)
    }
    changed = [
        reputation.after_sent(make_record(executor=name), 3600.0).day
        != reputation.after_sent(make_record(executor=name), 13 * 3600.0).day
        for name in names
    ]
    assert days == {0, 1}
    assert 10 < sum(changed) < 40


def test_no_capacity_once_the_daily_quota_is_used():
    record = reputation.after_sent(make_record(quota=1), NOW)
    assert reputation.sendable_count(record, POLICY, NOW, slots=4, running=0) == 0
    assert reputation.sendable_count(make_record(quota=1), POLICY, NOW, slots=4, running=0) == 1
    assert reputation.sendable_count(make_record(), POLICY, NOW, slots=4, running=1) == 3


# -- consecutive valid


def test_consecutive_valid_counts_only_replicated_results():
    """Vector S5, second half."""
    assert record_valid(make_record(consecutive_valid=100)).consecutive_valid == 101
    assert (
        record_valid(make_record(consecutive_valid=100), replicated=False).consecutive_valid == 100
    )


@pytest.mark.parametrize("fault", ["invalid", "error", "timeout"])
def test_any_fault_resets_the_valid_streak(fault):
    record = make_record(consecutive_valid=50)
    after = {
        "invalid": lambda: reputation.after_invalid(record, POLICY, NOW),
        "error": lambda: reputation.after_error(record, POLICY, NOW),
        "timeout": lambda: reputation.after_timeout(record, POLICY, NOW, delay_bound=9.0),
    }[fault]()
    assert after.consecutive_valid == 0
    assert after.error_rate > record.error_rate


def test_timeout_counts_the_full_delay_bound_as_turnaround():
    after = reputation.after_timeout(make_record(), POLICY, NOW, delay_bound=600.0)
    assert after.turnaround.mean == 600.0


def test_wrong_result_resets_the_checked_count_but_timeout_does_not():
    record = make_record(confirmed_results=50)
    assert reputation.after_timeout(record, POLICY, NOW, delay_bound=1.0).confirmed_results == 50
    caught = reputation.after_invalid(record, POLICY, NOW)
    assert (caught.confirmed_results, caught.invalid_results) == (0, 1)


def test_error_rate_converges_to_the_fraction_of_faults():
    record = make_record()
    for number in range(4000):
        record = (
            reputation.after_invalid(record, POLICY, NOW)
            if number % 4 == 0
            else record_valid(record)
        )
    assert record.error_rate == pytest.approx(0.25, abs=0.03)


# -- quarantine


def record_errors(times, record=None, now=NOW):
    record = record or make_record()
    for _ in range(times):
        record = reputation.after_error(record, POLICY, now)
    return record


def test_quarantine_starts_exactly_at_the_failure_threshold():
    assert not reputation.is_quarantined(record_errors(4), POLICY, NOW)
    assert reputation.is_quarantined(record_errors(5), POLICY, NOW)
    assert reputation.sendable_count(record_errors(5), POLICY, NOW, slots=4, running=0) == 0


def test_one_probe_is_allowed_after_quarantine():
    later = NOW + reputation.INITIAL_QUARANTINE_SECONDS
    record = record_errors(5)
    assert not reputation.is_quarantined(record, POLICY, later)
    assert reputation.sendable_count(record, POLICY, later, slots=4, running=0) == 1
    assert reputation.sendable_count(record, POLICY, later, slots=4, running=1) == 0


def test_successful_probe_ends_quarantine():
    recovered = reputation.after_success(record_errors(9), POLICY)
    assert reputation.sendable_count(recovered, POLICY, NOW, slots=4, running=0) == 4


def test_failed_probes_double_the_quarantine_up_to_the_max():
    record, pauses = record_errors(5), []
    for _ in range(5000):
        due = record.quarantined_until
        record = record_errors(1, record, due)
        pauses.append(record.quarantined_until - due)
    assert [pauses[n] for n in (0, 1, 50, -1)] == [120.0, 240.0, 3600.0, 3600.0]


def test_success_resets_the_failure_streak():
    record = record_errors(4, reputation.after_success(record_errors(4), POLICY))
    assert not reputation.is_probing(record, POLICY)


def record_timeout(record, at):
    return reputation.after_timeout(record, POLICY, at, delay_bound=9.0)


def test_simultaneous_losses_count_as_one_failure():
    record = make_record()
    for slot in range(8):
        record = record_timeout(record, NOW + slot)
    assert (record.failures, record.quota) == (1, 492)
    for time in range(1, 5):
        record = record_timeout(record, NOW + time * reputation.LOSS_WINDOW_SECONDS)
    assert reputation.is_quarantined(record, POLICY, NOW + 4 * reputation.LOSS_WINDOW_SECONDS)


def test_manual_release_ends_quarantine_and_suspension():
    record = reputation.after_release(reputation.after_invalid(record_errors(5), POLICY, NOW))
    assert reputation.sendable_count(record, POLICY, NOW, slots=4, running=0) == 4


# -- trust


def test_probation_doubles_with_each_wrong_result():
    lengths = [
        reputation.probation_length(make_record(invalid_results=n), POLICY)
        for n in (0, 1, 2, 6, 7, 99)
    ]
    assert lengths == [50, 100, 200, 3200, 3200, 3200]


def test_a_proven_executor_is_still_checked_at_the_floor():
    record = make_record(confirmed_results=10**6)
    assert not reputation.skips_spot_check(record, POLICY, POLICY.min_spot_check_rate - 0.001)
    assert reputation.skips_spot_check(record, POLICY, POLICY.min_spot_check_rate)
    assert not reputation.skips_spot_check(make_record(confirmed_results=49), POLICY, 0.999)


def test_a_short_probation_is_checked_more_often_than_the_floor():
    policy = TrustPolicy(probation=2)
    assert not reputation.skips_spot_check(make_record(confirmed_results=2), policy, 0.4)
    assert reputation.skips_spot_check(make_record(confirmed_results=2), policy, 0.5)


def test_suspension_grows_with_each_wrong_result():
    once = reputation.after_invalid(make_record(), POLICY, NOW)
    twice = reputation.after_invalid(once, POLICY, NOW)
    assert (once.suspended_until, twice.suspended_until) == (NOW + 600, NOW + 1200)
    assert reputation.sendable_count(once, POLICY, NOW + 599, slots=1, running=0) == 0
    assert reputation.sendable_count(once, POLICY, NOW + 600, slots=1, running=0) == 1


def test_acquittal_restores_trust():
    record = make_record(confirmed_results=80)
    restored = reputation.after_acquittal(reputation.after_invalid(record, POLICY, NOW), 80)
    assert reputation.is_trusted(restored, POLICY)
    assert (restored.invalid_results, restored.suspended_until) == (0, 0.0)


# -- reputation events


def event_kinds(before, after):
    return [(event.number, event.kind) for event in reputation.reputation_events(before, after)]


def test_report_emits_success_then_valid():
    before = make_task(
        replicas=(make_sent_replica(0), make_sent_replica(1, executor=ExecutorName("e2"))),
        min_quorum=2,
    )
    reported = make_task(replicas=(make_finished_replica(0), before.replicas[1]), min_quorum=2)
    validated = make_task(
        replicas=(make_finished_replica(0, validity=Validity.VALID), before.replicas[1]),
        min_quorum=2,
    )
    assert event_kinds(before, reported) == [(0, ReputationEventKind.SUCCESS)]
    assert event_kinds(reported, validated) == [(0, ReputationEventKind.VALID)]
    assert event_kinds(before, validated) == [
        (0, ReputationEventKind.SUCCESS),
        (0, ReputationEventKind.VALID),
    ]
    assert event_kinds(validated, validated) == []


@pytest.mark.parametrize(
    ("replica", "expected"),
    [
        (
            make_finished_replica(0, Outcome.CLIENT_ERROR, validity=Validity.INVALID),
            [ReputationEventKind.ERROR],
        ),
        (make_finished_replica(0, Outcome.NO_REPLY), [ReputationEventKind.TIMEOUT]),
        (make_finished_replica(0, Outcome.VALIDATE_ERROR, validity=Validity.INVALID), []),
        (
            make_finished_replica(0, validity=Validity.INVALID),
            [ReputationEventKind.SUCCESS],
        ),  # no other result contradicts it
        (make_finished_replica(0, validity=Validity.INCONCLUSIVE), [ReputationEventKind.SUCCESS]),
        (make_finished_replica(0, validity=Validity.TOO_LATE), [ReputationEventKind.SUCCESS]),
        (make_finished_replica(0, Outcome.ABORTED), [ReputationEventKind.EXCUSED]),
        (make_finished_replica(0, Outcome.DIDNT_NEED), [ReputationEventKind.EXCUSED]),
        (make_finished_replica(0, Outcome.DETACHED), [ReputationEventKind.EXCUSED]),
        (
            make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT),
            [ReputationEventKind.EXCUSED],
        ),
        (
            make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.ENVIRONMENT_FAIL),
            [ReputationEventKind.EXCUSED],
        ),
        (
            make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.NO_SPACE),
            [ReputationEventKind.EXCUSED],
        ),
        (
            make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.STARVED),
            [ReputationEventKind.EXCUSED],
        ),
    ],
)
def test_replica_outcome_maps_to_reputation_events(replica, expected):
    events = reputation.reputation_events(
        make_task(replicas=(make_sent_replica(0),)), make_task(replicas=(replica,))
    )
    assert [reputation_event.kind for reputation_event in events] == expected


@pytest.mark.parametrize(
    "end",
    [
        make_finished_replica(0, Outcome.ABORTED),
        make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT),
        Replica(number=1),
    ],
    ids=["cancelled", "bad input", "handed back"],
)
def test_no_user_can_use_up_the_quota_of_an_executor(end):
    events = reputation.reputation_events(
        make_task(replicas=(make_sent_replica(0),)), make_task(replicas=(end,))
    )
    record = make_record()
    for _ in range(POLICY.daily_quota):
        record = reputation.after_sent(record, NOW)
        for reputation_event in events:
            record = reputation.apply_reputation_event(record, reputation_event, POLICY, NOW)
    assert reputation.sendable_count(record, POLICY, NOW, slots=1, running=0) == 1


def test_burst_of_failures_costs_only_the_first_quarantine():
    record = make_record()
    for _ in range(32):
        record = reputation.after_error(record, POLICY, NOW)
    assert (
        reputation.sendable_count(
            record, POLICY, NOW + reputation.INITIAL_QUARANTINE_SECONDS, slots=2, running=0
        )
        == 1
    )


UNREADABLE = make_finished_replica(0, Outcome.VALIDATE_ERROR, validity=Validity.INVALID)
RIGHT = make_finished_replica(1, executor=ExecutorName("e2"), validity=Validity.VALID)


def test_unreadable_result_is_invalid_once_another_is_valid():
    waiting = make_task(replicas=(UNREADABLE, make_sent_replica(1)), min_quorum=2)
    done = make_task(replicas=(UNREADABLE, RIGHT), canonical=1, min_quorum=2)
    assert (
        event_kinds(
            make_task(replicas=(make_finished_replica(0), make_sent_replica(1)), min_quorum=2),
            waiting,
        )
        == []
    )
    assert (0, ReputationEventKind.INVALID) in event_kinds(waiting, done)
    assert event_kinds(done, done) == []
    late = make_task(replicas=(make_finished_replica(0), RIGHT), canonical=1, min_quorum=2)
    assert event_kinds(late, done) == [(0, ReputationEventKind.INVALID)]


def test_bad_input_claim_is_an_error_once_another_result_is_valid():
    bad_input = make_finished_replica(0, Outcome.CLIENT_ERROR, error_class=ErrorClass.BAD_INPUT)
    waiting = make_task(replicas=(bad_input, make_sent_replica(1)), min_quorum=2)
    done = make_task(replicas=(bad_input, RIGHT), canonical=1, min_quorum=2)
    assert (0, ReputationEventKind.ERROR) in event_kinds(waiting, done)
    assert event_kinds(done, done) == []


def test_validity_does_not_affect_trust_if_an_executor_can_confirm_itself():
    policy = {"distinct": "none", "min_quorum": 2, "target_replicas": 2}
    before = make_task(replicas=(make_finished_replica(0), make_sent_replica(1)), **policy)
    wrong = make_task(
        replicas=(make_finished_replica(0, validity=Validity.INVALID), RIGHT), canonical=1, **policy
    )
    right = make_task(
        replicas=(make_finished_replica(0, validity=Validity.VALID), RIGHT), canonical=1, **policy
    )
    unreadable = make_task(replicas=(UNREADABLE, RIGHT), canonical=1, **policy)

    assert [
        number for number, kind in event_kinds(before, wrong) if kind is ReputationEventKind.INVALID
    ] == []
    assert (
        event_kinds(
            make_task(replicas=(make_finished_replica(0), RIGHT), canonical=1, **policy), unreadable
        )
        == []
    )

    record = make_record()
    for reputation_event in reputation.reputation_events(before, right):
        record = reputation.apply_reputation_event(record, reputation_event, POLICY, NOW)
    assert (record.consecutive_valid, record.confirmed_results, record.invalid_results) == (0, 0, 0)


@pytest.mark.parametrize(("checked", "rests"), [(49, False), (50, True)])
def test_only_a_proven_executor_is_suspended(checked, rests):
    reputation_event = reputation.ReputationEvent(
        executor=ExecutorName("e1"), kind=ReputationEventKind.INVALID, number=0, adaptive=True
    )
    after = reputation.apply_reputation_event(
        make_record(confirmed_results=checked), reputation_event, POLICY, NOW
    )
    assert (after.invalid_results, after.suspended_until > NOW) == (1, rests)


def test_late_result_of_a_lost_replica_emits_success():
    before = make_task(replicas=(make_finished_replica(0, Outcome.NO_REPLY),))
    assert event_kinds(before, make_task(replicas=(make_finished_replica(0),))) == [
        (0, ReputationEventKind.SUCCESS)
    ]


def test_timeout_event_carries_the_allowed_time():
    (reputation_event,) = reputation.reputation_events(
        make_task(replicas=(make_sent_replica(0),)),
        make_task(replicas=(make_finished_replica(0, Outcome.NO_REPLY),)),
    )
    assert reputation_event.turnaround == 100.0


def test_irrelevant_change_emits_no_event():
    before = make_task(replicas=(make_finished_replica(0, validity=Validity.VALID),))
    assert (
        event_kinds(
            before,
            make_task(replicas=(make_finished_replica(0, validity=Validity.VALID, credit=3.0),)),
        )
        == []
    )


def test_unsent_replica_emits_no_event():
    never = make_replica(0, state="over", outcome=Outcome.COULDNT_SEND)
    assert event_kinds(make_task(), make_task(replicas=(never,))) == []


def events_of_full_run(outputs, **policy):
    """Return the reputation events of a task whose replicas all run at once and report these outputs in
    order.
    """
    new = make_new_task(spec=make_spec(target_replicas=len(outputs), **policy))
    task = state_machine.create_task(new, make_task_id(), NOW, Policy())
    registration = RegistrationId("s")
    reputation_events: list[Any] = []
    names = [ExecutorName(name) for name in outputs]
    events: list[Any] = [
        Claimed(number=n, executor=name, registration=registration) for n, name in enumerate(names)
    ]
    for number, (name, out) in enumerate(zip(names, outputs.values(), strict=True)):
        events.append(
            Reported(number=number, executor=name, registration=registration, end=make_result(out))
        )
    for at, event in enumerate(events):
        after = state_machine.decide(task, event, NOW + at, Policy()).task
        reputation_events += reputation.reputation_events(task, after)
        task = after
    return reputation_events


def test_full_lifecycle_emits_each_event_once_per_executor():
    """Two executors agree and the third contradicts them."""
    events = events_of_full_run({"liar": b"no", "b": b"yes", "c": b"yes"}, min_quorum=2)
    pairs = sorted(
        (reputation_event.executor, reputation_event.kind.value) for reputation_event in events
    )
    assert pairs == [
        ("b", "success"),
        ("b", "valid"),
        ("c", "success"),
        ("c", "valid"),
        ("liar", "invalid"),
        ("liar", "success"),
    ]
    assert all(x.replicated for x in events if x.kind is not ReputationEventKind.SUCCESS)


def records_after(tasks, outputs):
    """Return each executor's (checked, caught) counts after this many tasks with a quorum of one."""
    records = {name: make_record(executor=ExecutorName(name)) for name in outputs}
    for _ in range(tasks):
        for event in events_of_full_run(outputs, min_quorum=1):
            name = str(event.executor)
            records[name] = reputation.apply_reputation_event(records[name], event, POLICY, NOW)
    return {
        name: (record.confirmed_results, record.invalid_results) for name, record in records.items()
    }


def test_unconfirmed_first_result_does_not_affect_trust():
    """Otherwise a fast liar would be trusted, and the executor that contradicts it would not."""
    assert records_after(50, {"liar": b"no", "honest": b"yes"}) == {
        "liar": (0, 0),
        "honest": (0, 0),
    }


def test_matching_results_build_trust_even_with_a_quorum_of_one():
    assert records_after(50, {"a": b"yes", "b": b"yes"}) == {"a": (50, 0), "b": (50, 0)}
    counts = records_after(1, {"a": b"yes", "liar": b"no", "b": b"yes", "c": b"yes"})
    assert counts == {"a": (1, 0), "liar": (0, 1), "b": (1, 0), "c": (1, 0)}


def test_reported_failure_is_recorded_as_an_error():
    new = make_new_task()
    task = state_machine.create_task(new, make_task_id(), NOW, Policy())
    sender: dict[str, Any] = {
        "number": 0,
        "executor": ExecutorName("e1"),
        "registration": RegistrationId("s1"),
    }
    task = state_machine.decide(task, Claimed(**sender), NOW, Policy()).task
    event = Reported(**sender, end=make_failure())
    after = state_machine.decide(task, event, NOW + 5, Policy()).task
    (reputation_event,) = reputation.reputation_events(task, after)
    record = reputation.apply_reputation_event(make_record(), reputation_event, POLICY, NOW + 5)
    assert (reputation_event.kind, record.failures, record.quota) == (
        ReputationEventKind.ERROR,
        1,
        499,
    )


def test_a_single_result_is_valid_but_proves_nothing():
    before = make_task(replicas=(make_sent_replica(0),))
    after = make_task(
        replicas=(make_finished_replica(0, validity=Validity.VALID, received_time=NOW + 7),)
    )
    record = make_record()
    for reputation_event in reputation.reputation_events(before, after):
        record = reputation.apply_reputation_event(record, reputation_event, POLICY, NOW)
    assert (record.consecutive_valid, record.confirmed_results, record.turnaround.mean) == (
        0,
        0,
        7.0,
    )


# -- credit


def valid_replica(number, cpu, **changes):
    result = make_result(execute=make_step_result(cpu_time=cpu))
    name = ExecutorName(f"e{number}")
    return make_finished_replica(
        number, executor=name, validity=Validity.VALID, result=result, **changes
    )


def test_valid_replicas_get_the_median_claimed_credit():
    task = make_task(
        replicas=(valid_replica(0, 1.0), valid_replica(1, 2.0), valid_replica(2, 900.0))
    )
    paid = reputation.grant_credit(task, {})
    assert [r.credit for r in paid.replicas] == [2.0, 2.0, 2.0]


def test_a_claim_is_cpu_seconds_times_the_benchmark():
    fast = {ExecutorName("e0"): 2.0, ExecutorName("e1"): 1.0}
    paid = reputation.grant_credit(
        make_task(replicas=(valid_replica(0, 5.0), valid_replica(1, 10.0))), fast
    )
    assert [r.credit for r in paid.replicas] == [10.0, 10.0]


def test_compile_time_earns_credit_unless_cached():
    step = make_step_result(cpu_time=3.0)
    replica = make_finished_replica(
        0, validity=Validity.VALID, result=make_result(compile=step, execute=step)
    )
    assert reputation.claimed_credit(replica, 2.0) == 12.0
    assert replica.result is not None
    cached = reputation.replace(replica.result, compile=reputation.replace(step, cached=True))
    cache_hit = reputation.replace(replica, result=cached)
    assert reputation.claimed_credit(cache_hit, 2.0) == 6.0, "what was not run earns nothing"


def test_only_valid_replicas_get_credit_and_only_once():
    wrong = make_finished_replica(1, validity=Validity.INVALID)
    task = make_task(replicas=(valid_replica(0, 4.0), wrong))
    paid = reputation.grant_credit(task, {})
    assert [r.credit for r in paid.replicas] == [4.0, 0.0]
    assert reputation.grant_credit(paid, {ExecutorName("e0"): 99.0}) is paid


def test_late_valid_replica_gets_the_same_credit():
    """V1."""
    task = make_task(replicas=(valid_replica(0, 4.0, credit=4.0), valid_replica(1, 50.0)))
    assert [r.credit for r in reputation.grant_credit(task, {}).replicas] == [4.0, 4.0]


def test_nothing_valid_nothing_granted():
    task = make_task()
    assert reputation.grant_credit(task, {}) is task
