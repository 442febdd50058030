"""Who begins a cluster: at most one, whatever anybody sees and in whatever order."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.cluster.etcd_bootstrap import (
    Begin,
    EtcdCluster,
    EtcdMember,
    InitialMember,
    Join,
    NoCluster,
    Wait,
    decide_by_discovery,
    decide_by_join,
    decide_by_members,
    initial_cluster,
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
    def decide(self, own, heard, size=0):
        return decide_by_discovery(initial_member(own), own, heard, size)

    def test_who_is_alone_begins(self):
        assert self.decide(B, {}) == Begin(initial_members=(initial_member(B),))

    def test_the_lowest_address_begins_alone_once_all_others_say_that_they_wait(self):
        assert self.decide(A, {B: waiting(B), C: waiting(C)}) == Begin(
            initial_members=(initial_member(A),)
        )

    def test_the_order_is_that_of_numbers(self):
        assert isinstance(self.decide(B, {A: waiting(A)}), Wait)

    def test_silence_is_no_answer(self):
        step = self.decide(A, {B: waiting(B), C: None})
        assert isinstance(step, Wait)
        assert C in step.why

    def test_with_a_known_size_so_many_begin_together(self):
        assert isinstance(self.decide(A, {B: waiting(B)}, size=3), Wait)
        step = self.decide(A, {C: waiting(C), B: waiting(B)}, size=3)
        assert step == Begin(initial_members=ALL)
        assert self.decide(A, {C: waiting(C), B: waiting(B)}, size=2) == Begin(
            initial_members=ALL[:2]
        )

    def test_who_is_counted_on_follows_the_one_that_has_begun(self):
        heard = {A: cluster(A, B, works=False)}
        assert self.decide(B, heard, 2) == Begin(initial_members=ALL[:2], follows=True)
        assert isinstance(self.decide(C, heard, 2), Wait)

    def test_a_cluster_that_works_is_joined_whoever_is_silent(self):
        found = cluster(C)
        assert self.decide(A, {B: None, C: found}) == Join(cluster=found)

    @given(
        sights=st.fixed_dictionaries(
            {a: st.sets(st.sampled_from([o for o in ADDRESSES if o != a])) for a in ADDRESSES}
        ),
        order=st.permutations(ADDRESSES),
    )
    def test_of_two_that_know_of_each_other_never_both_begin(self, sights, order):
        """Each asks whom it sees. Who has begun no longer says that it waits; who was asked by one
        that is about to begin does not begin (``boot.etcd.discovery``).
        """
        begun, promised = set(), set()
        for own in order:
            heard = {o: None if o in begun else waiting(o) for o in sights[own]}
            step = self.decide(own, heard)
            if own == min([own, *heard], key=ADDRESSES.index):
                promised |= {o for o, answer in heard.items() if answer}
            if isinstance(step, Begin) and own not in promised:
                begun.add(own)
        for one, other in itertools.permutations(begun, 2):
            assert other not in sights[one]


class TestListed:
    def test_they_begin_with_the_same_list_once_most_are_there(self):
        assert isinstance(decide_by_members(ALL, {B: None, C: None}), Wait)
        assert decide_by_members(ALL, {B: waiting(B), C: None}) == Begin(initial_members=ALL)

    def test_who_has_begun_already_counts(self):
        assert decide_by_members(ALL, {B: cluster(*ADDRESSES, works=False), C: None}) == Begin(
            initial_members=ALL
        )

    def test_one_of_two_waits_for_the_other(self):
        assert isinstance(decide_by_members(ALL[:2], {B: None}), Wait)

    def test_lists_that_differ_are_told_of(self):
        step = decide_by_members(ALL, {B: cluster(A, B, works=False), C: None})
        assert isinstance(step, Wait)
        assert "the list must be the same" in step.why

    def test_who_lost_its_data_joins_the_cluster_that_there_is(self):
        found = cluster(*ADDRESSES)
        assert decide_by_members(ALL, {B: found, C: None}) == Join(cluster=found)


def test_who_was_told_whom_to_join_never_begins():
    assert isinstance(decide_by_join({}), Wait)
    assert isinstance(decide_by_join({A: waiting(A)}), Wait)
    assert isinstance(decide_by_join({A: cluster(A, B, works=False)}), Wait)
    assert decide_by_join({A: None, B: cluster(B)}) == Join(cluster=cluster(B))


@pytest.mark.parametrize("name", ["", "n10"])
def test_every_member_has_a_name_of_its_own_in_the_list_for_etcd(name):
    (a, b) = cluster(A, B).members
    nameless = EtcdMember(id=255, name="", peers=("http://x:1",), clients=(), learner=False)
    joiner = EtcdMember(id=b.id, name=name, peers=b.peers, clients=(), learner=True)
    assert initial_cluster(initial_member(B), [a, joiner, nameless]) == (
        f"n9=http://{A}:2380,n10=http://{B}:2380,ff=http://x:1"
    )
