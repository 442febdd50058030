"""How nodes find their etcd cluster, and keep to it: real etcds, frozen and killed at bad moments."""

import os
import random  # noqa: TID251  # seeded, and the seed is told
import signal
import time

import pytest

from accord.boot import etcd
from accord.boot.etcd.paths import EtcdLocation
from accord.core.model.errors import Invalid, NotFound, Unavailable
from tests.support.waiting import until
from tests.system.faults.etcds import Nodes
from tests.system.scenes import scene

pytestmark = pytest.mark.timeout(400)  # the first waits for scenes before its own, if they are slow

# -- starting together -------------------------------------------------------------------------


def start_at_random(nodes, count, seed, **settings):
    """Start so many with random delays, each listed a little before or after its start."""
    chance = random.Random(seed)
    every = [nodes.add(n, discover="judicators", **settings) for n in range(1, count + 1)]
    events = []
    for node in every:
        at = chance.uniform(0, 2.0)
        events += [(at, node.start), (at + chance.uniform(-0.3, 0.3), lambda n=node: nodes.show(n))]
    now = 0.0
    for at, act in sorted(events, key=lambda event: event[0]):
        time.sleep(max(0.0, at - now))  # noqa: TID251  # the random moment is what is tested
        now = max(now, at)
        act()
    try:
        nodes.wait_one_cluster(every)
    except TimeoutError as error:
        error.add_note(f"seed {seed} (again: ACCORD_SEED={seed})")
        raise


@pytest.mark.parametrize(("count", "size"), [(2, 0), (2, 2), (3, 0)])
@scene
def test_those_that_start_together_make_one_cluster(folder, count, size):
    seed = int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))
    with Nodes(folder) as nodes:
        start_at_random(nodes, count, seed, initial_size=size)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(50))
@scene
def test_two_that_start_together_make_one_cluster_every_time(folder, seed):
    with Nodes(folder) as nodes:
        start_at_random(nodes, 2, seed, initial_size=2 * (seed % 2))


# -- frozen at bad moments ---------------------------------------------------------------------


@pytest.mark.parametrize("step", ["search", "join", "started"])
@scene
def test_a_joiner_that_is_frozen_blocks_nobody_for_ever(folder, step):
    with Nodes(folder) as nodes:
        first, frozen, later = (nodes.add(n, discover="judicators") for n in (1, 2, 3))
        nodes.show(first)
        first.start()
        until(first.cluster, 60, "the first has a cluster")
        frozen.freeze_at(step)
        frozen.start()
        nodes.show(frozen, later)
        until(frozen.is_frozen, 60, f"frozen at {step}")
        later.start()
        until(later.cluster, 60, "the later one has joined")
        frozen.thaw()
        nodes.wait_one_cluster([first, frozen, later])


@scene
def test_who_was_frozen_while_it_began_a_cluster_joins_that_of_the_others(folder):
    with Nodes(folder) as nodes:
        frozen, *others = (nodes.add(n, discover="judicators") for n in (1, 2, 3))
        nodes.show(frozen, *others)
        frozen.freeze_at("begin")
        for node in (frozen, *others):
            node.start()
        until(frozen.is_frozen, 60, "frozen at its beginning")
        until(lambda: others[0].did("waiting") and others[1].did("waiting"), what="the others wait")
        assert [node.cluster() for node in others] == [None, None]
        nodes.hide(frozen)  # as where a machine is given up
        nodes.wait_one_cluster(others)
        nodes.show(frozen)
        frozen.thaw()
        nodes.wait_one_cluster([frozen, *others])


@scene
def test_an_etcd_that_hangs_is_killed_and_its_service_ends(folder):
    with Nodes(folder) as nodes:
        (node,) = nodes.initial_members(1)
        (child,) = node.process.children()
        child.suspend()
        assert until(lambda: node.exit_code, 60, "the service has ended")
        assert not child.is_running()
        node.start()
        nodes.wait_one_cluster([node])


# -- coming back -------------------------------------------------------------------------------


@scene
def test_all_come_back_with_their_data_after_all_were_killed(folder):
    with Nodes(folder) as nodes:
        every = nodes.initial_members(3)
        every[0].etcd.put("kept", b"yes")
        former = every[0].cluster()
        for node in every:
            node.kill()
        for node in every:
            node.start()
        nodes.wait_one_cluster(every)
        assert every[2].etcd.get("kept") == b"yes"
        assert every[1].cluster() == former


@scene
def test_a_member_that_was_removed_joins_anew_and_keeps_its_former_data(folder):
    with Nodes(folder) as nodes:
        one, two, three = nodes.initial_members(3)
        number = three.etcd.status().id
        until(lambda: removed(one, number), 30, "etcd lets it be removed")
        until(lambda: three.did("set_aside"), 30, "it notices")
        nodes.wait_one_cluster([one, two, three])
        assert three.etcd.status().id != number
        assert list((three.folder / "etcd").glob("former-*/member"))


def removed(through, number):
    try:
        through.etcd.remove(number)
    except Unavailable:  # members changed a moment ago
        return False
    return True


@pytest.mark.parametrize("count", [2, 3])
@scene
def test_a_member_that_lost_its_disk_comes_back(folder, count):
    with Nodes(folder) as nodes:
        *others, unlucky = nodes.initial_members(count)
        others[0].etcd.put("kept", b"yes")
        unlucky.kill()
        (unlucky.folder / "etcd").rename(unlucky.folder / "lost")
        if count == 2:  # while a leader counts on its log etcd ends, and Boot starts it again
            until(lambda: not others[0].etcd.status().leader, 30, "nobody leads")
        unlucky.start()
        nodes.wait_one_cluster([*others, unlucky])
        assert unlucky.etcd.get("kept") == b"yes"


@scene
def test_a_dead_member_makes_room_only_for_a_node_that_takes_its_place(folder):
    with Nodes(folder) as nodes:
        one, two, three = nodes.initial_members(3)
        three.kill()
        new = nodes.add(4, name="n3", join=[f"{one.host}:{nodes.client_port}"])
        assert {m.name for m in one.etcd.members()} == {"n1", "n2", "n3"}
        new.start()
        nodes.wait_one_cluster([one, two, new])
        assert {m.peers[0] for m in one.etcd.members() if m.name == "n3"} == {
            f"http://{new.host}:{nodes.peer_port}"
        }


@scene
def test_a_name_that_a_living_member_has_is_refused(folder):
    with Nodes(folder) as nodes:
        (one,) = nodes.initial_members(1)
        twin = nodes.add(2, name="n1", join=[f"{one.host}:{nodes.client_port}"])
        twin.start()
        until(lambda: twin.exit_code is not None, 60, "it gives up")
        assert "Give this node another name" in (twin.folder / "log").read_text()
        nodes.wait_one_cluster([one])


# -- leaving -----------------------------------------------------------------------------------


@scene
def test_who_leaves_is_no_member_until_it_is_started_again(folder):
    with Nodes(folder) as nodes:
        one, two, three = nodes.initial_members(3)
        leader = one.etcd.status().leader
        leaving = next(n for n in (one, two, three) if n.etcd.status().id == leader)
        others = [n for n in (one, two, three) if n is not leaving]
        etcd.leave(leaving.settings)
        nodes.wait_one_cluster(others)
        until(lambda: leaving.did("left"), 30, "its service rests")
        assert leaving.exit_code is None
        etcd.leave(leaving.settings)  # nothing to do
        leaving.stop()
        leaving.start()
        nodes.wait_one_cluster([one, two, three])


@scene
def test_nobody_leaves_others_that_could_not_go_on(folder):
    with Nodes(folder) as nodes:
        one, two, three = nodes.initial_members(3)
        two.kill()
        with pytest.raises(Unavailable, match="Only 1 of the 2 other"):
            etcd.leave(one.settings)
        with pytest.raises(Invalid, match="still works"):
            etcd.remove(one.settings, "n3")
        with pytest.raises(NotFound, match="n1, n2, n3"):
            etcd.remove(one.settings, "n4")
        etcd.remove(one.settings, "n2")
        nodes.wait_one_cluster([one, three])


@scene
def test_the_last_one_cannot_leave(folder):
    with Nodes(folder) as nodes:
        (one,) = nodes.initial_members(1)
        with pytest.raises(Invalid, match="only judicator"):
            etcd.leave(one.settings)
        nodes.wait_one_cluster([one])


@scene
def test_nobody_goes_on_alone_while_the_others_work(folder):
    with Nodes(folder) as nodes:
        one, two, three = nodes.initial_members(3)
        until(lambda: EtcdLocation.of(two.settings).remembered(), 20, "it knows the others")
        two.kill()
        with pytest.raises(Invalid, match=r"The cluster works, .*n[13] says so"):
            etcd.forget_others(two.settings)
        one.kill()
        three.kill()
        etcd.forget_others(two.settings)
        two.start()
        nodes.wait_one_cluster([two])


# -- nodes that are no members -----------------------------------------------------------------


@scene
def test_a_gateway_follows_the_members_and_remembers_them(folder):
    with Nodes(folder) as nodes:
        (one,) = nodes.initial_members(1)
        joins = [f"{one.host}:{nodes.client_port}"]
        (port,) = [nodes.client_port + 2]
        gateway = nodes.add(9, role="gateway", join=joins, client_port=port)
        gateway.start()
        until(gateway.ready, 30, "it reaches the cluster")
        two, three = nodes.add(2, join=joins), nodes.add(3, join=joins)
        two.start()
        three.start()
        nodes.wait_one_cluster([one, two, three])
        until(lambda: endpoints(gateway) == 3, 30, "it knows all three")
        until(lambda: left(one), 30, "the first has left")
        one.stop()
        until(lambda: endpoints(gateway) == 2 and gateway.ready(), 30, "it knows who left")
        gateway.kill()
        gateway.start()  # the one that it was told of is gone
        until(gateway.ready, 30, "it finds the others")


def endpoints(gateway):
    started = [line["members"] for line in gateway.lines if line.get("action") == "started"]
    return len(started[-1])


def left(node):
    try:
        etcd.leave(node.settings)
    except Unavailable:
        return False
    return True


@scene
def test_a_frozen_member_behind_a_gateway_costs_time_but_no_call(folder):
    with Nodes(folder) as nodes:
        every = nodes.initial_members(3)
        joins = [f"{node.host}:{nodes.client_port}" for node in every]
        gateway = nodes.add(9, role="gateway", join=joins, client_port=nodes.client_port + 2)
        gateway.start()
        until(gateway.ready, 30, "it reaches the cluster")
        leader = every[0].etcd.status().leader
        frozen = next(node for node in every if node.etcd.status().id != leader)
        for process in [frozen.process, *frozen.process.children()]:
            process.send_signal(signal.SIGSTOP)
        for n in range(6):
            gateway.etcd.put(f"key{n}", b"1")
        frozen.thaw()
