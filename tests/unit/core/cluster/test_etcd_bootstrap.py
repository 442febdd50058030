"""At most one node bootstraps an etcd cluster, whatever each node sees and in any order."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.cluster.etcd_bootstrap import (
    Bootstrap,
    EtcdCluster,
    EtcdMember,
    InitialMember,
    Join,
    NoCluster,
    Wait,
    decide_by_discovery,
    decide_by_join,
    decide_by_members,
    format_initial_cluster,
)

ADDRESSES = ["10.0.0.9", "10.0.0.10", "10.0.0.11"]


def initial_member(address):
    return InitialMember(name=f"n{address.rpartition('.')[2]}", peer=f"http://{address}:2380")


def waiting(address):
    return NoCluster(initial_member=initial_member(address))


def cluster(*addresses, works=True):
    members = [
        EtcdMember(
            id=n,
            name=initial_member(a).name,
            peers=(initial_member(a).peer,),
            clients=(f"http://{a}:2379",) if works else (),
            learner=False,
        )
        for n, a in enumerate(addresses, 1)
    ]
    return EtcdCluster(id="c", members=tuple(members))


A, B, C = ADDRESSES
ALL = tuple(map(initial_member, ADDRESSES))


class TestDiscovered:
    def decide(self, own, peers, size=0):
        return decide_by_discovery(initial_member(own), own, peers, size)

    def test_lone_node_bootstraps(self):
        assert self.decide(B, {}) == Bootstrap(initial_members=(initial_member(B),))

    def test_lowest_address_bootstraps_once_all_others_are_waiting(self):
        assert self.decide(A, {B: waiting(B), C: waiting(C)}) == Bootstrap(
            initial_members=(initial_member(A),)
        )

    def test_addresses_are_ordered_numerically(self):
        assert isinstance(self.decide(B, {A: waiting(A)}), Wait)

    def test_unresponsive_peer_blocks_bootstrap(self):
        step = self.decide(A, {B: waiting(B), C: None})
        assert isinstance(step, Wait)
        assert C in step.reason

    def test_initial_size_nodes_bootstrap_together(self):
        assert isinstance(self.decide(A, {B: waiting(B)}, size=3), Wait)
        step = self.decide(A, {C: waiting(C), B: waiting(B)}, size=3)
        assert step == Bootstrap(initial_members=ALL)
        assert self.decide(A, {C: waiting(C), B: waiting(B)}, size=2) == Bootstrap(
            initial_members=ALL[:2]
        )

    def test_listed_member_follows_the_node_that_bootstrapped(self):
        responses = {A: cluster(A, B, works=False)}
        assert self.decide(B, responses, 2) == Bootstrap(
            initial_members=ALL[:2], already_started=True
        )
        assert isinstance(self.decide(C, responses, 2), Wait)

    def test_healthy_cluster_is_joined_despite_unresponsive_peers(self):
        existing = cluster(C)
        assert self.decide(A, {B: None, C: existing}) == Join(cluster=existing)

    @given(
        observations=st.fixed_dictionaries(
            {a: st.sets(st.sampled_from([o for o in ADDRESSES if o != a])) for a in ADDRESSES}
        ),
        order=st.permutations(ADDRESSES),
    )
    def test_two_nodes_that_see_each_other_never_both_bootstrap(self, observations, order):
        """Each node probes the peers it sees. A node that has bootstrapped no longer reports that it is
        waiting. A node probed by one that is about to bootstrap does not bootstrap
        (``boot.etcd.discovery``).
        """
        begun, promised = set(), set()
        for own in order:
            responses = {o: None if o in begun else waiting(o) for o in observations[own]}
            step = self.decide(own, responses)
            if own == min([own, *responses], key=ADDRESSES.index):
                promised |= {o for o, response in responses.items() if response}
            if isinstance(step, Bootstrap) and own not in promised:
                begun.add(own)
        for one, other in itertools.permutations(begun, 2):
            assert other not in observations[one]


class TestListed:
    def test_listed_members_bootstrap_once_a_majority_is_up(self):
        assert isinstance(decide_by_members(ALL, {B: None, C: None}), Wait)
        assert decide_by_members(ALL, {B: waiting(B), C: None}) == Bootstrap(initial_members=ALL)

    def test_bootstrapped_member_counts_toward_the_majority(self):
        assert decide_by_members(ALL, {B: cluster(*ADDRESSES, works=False), C: None}) == Bootstrap(
            initial_members=ALL
        )

    def test_one_of_two_waits_for_the_other(self):
        assert isinstance(decide_by_members(ALL[:2], {B: None}), Wait)

    def test_mismatched_member_lists_are_reported(self):
        step = decide_by_members(ALL, {B: cluster(A, B, works=False), C: None})
        assert isinstance(step, Wait)
        assert "the list must be the same" in step.reason

    def test_node_that_lost_its_data_joins_the_existing_cluster(self):
        existing = cluster(*ADDRESSES)
        assert decide_by_members(ALL, {B: existing, C: None}) == Join(cluster=existing)


def test_node_configured_to_join_never_bootstraps():
    assert isinstance(decide_by_join({}), Wait)
    assert isinstance(decide_by_join({A: waiting(A)}), Wait)
    assert isinstance(decide_by_join({A: cluster(A, B, works=False)}), Wait)
    assert decide_by_join({A: None, B: cluster(B)}) == Join(cluster=cluster(B))


@pytest.mark.parametrize("name", ["", "n10"])
def test_initial_cluster_gives_every_member_a_unique_name(name):
    (a, b) = cluster(A, B).members
    nameless = EtcdMember(id=255, name="", peers=("http://x:1",), clients=(), learner=False)
    joiner = EtcdMember(id=b.id, name=name, peers=b.peers, clients=(), learner=True)
    assert format_initial_cluster(initial_member(B), [a, joiner, nameless]) == (
        f"n9=http://{A}:2380,n10=http://{B}:2380,ff=http://x:1"
    )
