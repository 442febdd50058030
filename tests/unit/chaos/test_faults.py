"""Selection and order of injected faults."""

from itertools import islice

from tests.support.chaos.faults import (
    FAULT_KINDS,
    FAULTS,
    ChaosCapabilities,
    faults_for,
    shuffle_forever,
    skipped_faults,
)


def first_faults(count, seed, faults=FAULTS):
    return [
        (fault.description, pick) for fault, pick in islice(shuffle_forever(faults, seed), count)
    ]


def test_a_seed_gives_the_same_faults_to_the_same_nodes():
    assert first_faults(100, 4711) == first_faults(100, 4711)
    assert first_faults(100, 4711) != first_faults(100, 4712)


def test_every_fault_occurs_before_any_repeats():
    sequence = [kind for kind, _ in first_faults(3 * len(FAULTS), 1)]
    rounds = [sequence[n::1][: len(FAULTS)] for n in range(0, len(sequence), len(FAULTS))]
    assert all(sorted(round_) == sorted(fault.description for fault in FAULTS) for round_ in rounds)
    assert rounds[0] != rounds[1]


def test_full_cluster_on_a_capable_host_skips_no_fault():
    assert skipped_faults(ChaosCapabilities()) == {}
    assert {fault.kind for fault in FAULTS} == {*FAULT_KINDS}


def test_unsupported_fault_is_skipped_with_the_reason():
    skipped = skipped_faults(
        ChaosCapabilities(unsupported={"partition": "network namespaces need root"})
    )
    assert {*skipped} == {fault.description for fault in FAULTS if fault.kind == "partition"}
    assert {*skipped.values()} == {"network namespaces need root"}


def test_faults_that_need_a_spare_node_are_skipped_without_one():
    alone = skipped_faults(ChaosCapabilities(judicators=1, executors=1))
    played = {f.kind for f in faults_for(standalone=False) if f.description not in alone}
    assert played == {*FAULT_KINDS} - {"partition", "disk"}


def test_a_standalone_server_suffers_every_kind_of_fault_but_partitions():
    assert skipped_faults(ChaosCapabilities(judicators=1, executors=1, standalone=True)) == {}
    assert {fault.kind for fault in faults_for(standalone=True)} == {*FAULT_KINDS} - {"partition"}
