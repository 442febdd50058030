"""Which faults come, and in which order."""

from itertools import islice

from accord.apps.chaos.faults import FAULTS, KINDS, Means, left_out, order


def first(count, seed, faults=FAULTS):
    return [(fault.what, pick) for fault, pick in islice(order(faults, seed), count)]


def test_a_seed_gives_the_same_faults_to_the_same_nodes():
    assert first(100, 4711) == first(100, 4711)
    assert first(100, 4711) != first(100, 4712)


def test_every_fault_comes_before_any_comes_again():
    came = [what for what, _ in first(3 * len(FAULTS), 1)]
    rounds = [came[n::1][: len(FAULTS)] for n in range(0, len(came), len(FAULTS))]
    assert all(sorted(one) == sorted(fault.what for fault in FAULTS) for one in rounds)
    assert rounds[0] != rounds[1]


def test_a_whole_cluster_on_a_machine_that_allows_all_leaves_nothing_out():
    assert left_out(Means()) == {}
    assert {fault.kind for fault in FAULTS} == {*KINDS}


def test_what_the_machine_does_not_allow_is_left_out_with_the_reason():
    absent = left_out(Means(missing={"cut": "network namespaces need root"}))
    assert {*absent} == {fault.what for fault in FAULTS if fault.kind == "cut"}
    assert {*absent.values()} == {"network namespaces need root"}


def test_nothing_is_played_that_would_leave_nobody_to_do_the_work():
    alone = left_out(Means(judicators=1, executors=1))
    played = {fault.what for fault in FAULTS if fault.what not in alone}
    assert played == {fault.what for fault in FAULTS if fault.kind in {"kill", "power"}}
