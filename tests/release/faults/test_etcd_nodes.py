"""How nodes discover their etcd cluster and stay in it: real etcds, frozen and killed at bad moments."""

import os
import random  # noqa: TID251  # seeded, and the seed is told
import signal
import time

import pytest

from accord.boot import etcd
from accord.boot.data_dir import DataLayout
from accord.boot.etcd.paths import EtcdLocation
from accord.boot.health import find_node_faults
from accord.core.model.errors import Invalid, NotFound, Unavailable
from tests.release.faults.etcds import Nodes
from tests.release.scenes import scene
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(400)  # the first waits for scenes before its own, if they are slow

# -- starting together -------------------------------------------------------------------------


def start_at_random(nodes, count, seed, **settings):
    """Start ``count`` nodes with random delays, each listed shortly before or after it starts."""
    rng = random.Random(seed)
    members = [nodes.add(n, discover="judicators", **settings) for n in range(1, count + 1)]
    events = []
    for node in members:
        at = rng.uniform(0, 2.0)
        events += [(at, node.start), (at + rng.uniform(-0.3, 0.3), lambda n=node: nodes.show(n))]
    now = 0.0
    for at, act in sorted(events, key=lambda event: event[0]):
        time.sleep(max(0.0, at - now))  # noqa: TID251  # the random moment is what is tested
        now = max(now, at)
        act()
    try:
        nodes.wait_one_cluster(members)
    except TimeoutError as error:
        error.add_note(f"seed {seed} (again: ACCORD_SEED={seed})")
        raise


@pytest.mark.parametrize(("count", "size"), [(2, 0), (2, 2), (3, 0)])
@scene
def test_nodes_that_start_together_form_one_cluster(directory, count, size):
    seed = int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))
    with Nodes(directory) as nodes:
        start_at_random(nodes, count, seed, initial_size=size)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(50))
@scene
def test_two_that_start_together_make_one_cluster_every_time(directory, seed):
    with Nodes(directory) as nodes:
        start_at_random(nodes, 2, seed, initial_size=2 * (seed % 2))


# -- frozen at bad moments ---------------------------------------------------------------------


@pytest.mark.parametrize("step", ["search", "join", "started"])
@scene
def test_frozen_joiner_does_not_block_others(directory, step):
    with Nodes(directory) as nodes:
        first, frozen, later = (nodes.add(n, discover="judicators") for n in (1, 2, 3))
        nodes.show(first)
        first.start()
        poll_until(first.cluster, 60, "the first has a cluster")
        frozen.freeze_at(step)
        frozen.start()
        nodes.show(frozen, later)
        poll_until(frozen.is_frozen, 60, f"frozen at {step}")
        later.start()
        poll_until(later.cluster, 60, "the later one has joined")
        frozen.thaw()
        nodes.wait_one_cluster([first, frozen, later])


@scene
def test_node_frozen_during_bootstrap_joins_the_others_cluster(directory):
    with Nodes(directory) as nodes:
        frozen, *others = (nodes.add(n, discover="judicators") for n in (1, 2, 3))
        nodes.show(frozen, *others)
        frozen.freeze_at("begin")
        for node in (frozen, *others):
            node.start()
        poll_until(frozen.is_frozen, 60, "frozen at its beginning")
        poll_until(
            lambda: others[0].has_logged("waiting") and others[1].has_logged("waiting"),
            description="the others wait",
        )
        assert [node.cluster() for node in others] == [None, None]
        nodes.hide(frozen)  # as where a machine is given up
        nodes.wait_one_cluster(others)
        nodes.show(frozen)
        frozen.thaw()
        nodes.wait_one_cluster([frozen, *others])


@scene
def test_an_etcd_that_hangs_is_killed_and_its_service_ends(directory):
    with Nodes(directory) as nodes:
        (node,) = nodes.initial_members(1)
        (child,) = node.process.children()
        child.suspend()
        assert poll_until(lambda: node.exit_code, 60, "the service has ended")
        assert not child.is_running()
        node.start()
        nodes.wait_one_cluster([node])


# -- coming back -------------------------------------------------------------------------------


@scene
def test_all_come_back_with_their_data_after_all_were_killed(directory):
    with Nodes(directory) as nodes:
        members = nodes.initial_members(3)
        members[0].etcd.put("kept", b"yes")
        original = members[0].cluster()
        for node in members:
            node.kill()
        for node in members:
            node.start()
        nodes.wait_one_cluster(members)
        assert members[2].etcd.get("kept") == b"yes"
        assert members[1].cluster() == original


@scene
def test_removed_member_rejoins_and_sets_its_old_data_aside(directory):
    with Nodes(directory) as nodes:
        one, two, three = nodes.initial_members(3)
        member_id = three.etcd.status().id
        poll_until(lambda: try_remove(one, member_id), 30, "etcd lets it be removed")
        poll_until(lambda: three.has_logged("set_aside"), 30, "it notices")
        nodes.wait_one_cluster([one, two, three])
        assert three.etcd.status().id != member_id
        assert list((three.directory / "etcd").glob("former-*/member"))


@scene
def test_a_removed_voter_rejoins_though_its_etcd_panics(directory):
    with Nodes(directory) as nodes:
        one, two, three = nodes.initial_members(3)
        member_id = three.etcd.status().id
        poll_until(
            EtcdLocation.from_settings(three.settings).load_members, 30, "it knows the others"
        )
        three.process.suspend()
        for child in three.process.children():
            child.send_signal(signal.SIGQUIT)  # Go exits with 2, as after a panic
        poll_until(lambda: try_remove(one, member_id), 60, "the voter is removed")
        three.process.resume()
        nodes.wait_one_cluster([one, two, three])
        assert three.has_logged("set_aside")


@pytest.mark.parametrize("fault", ["restart", "crash"])
@scene
def test_a_removed_learner_rejoins_though_its_etcd_does_not_notice(directory, fault):
    """After a restart with an empty log, etcd waits forever. After a crash, its exit code says nothing."""
    (directory / "keep-learners").touch()
    with Nodes(directory) as nodes:
        one, two = nodes.initial_members(2)

        late = nodes.add(3, join=[f"{one.host}:{nodes.client_port}"])
        late.freeze_at("join")
        late.start()
        poll_until(late.is_frozen, 120, "it is a learner")

        two.kill()
        poll_until(lambda: not one.etcd.status().leader, 60, "nobody can send it the log")
        late.thaw()
        location = EtcdLocation.from_settings(late.settings)
        poll_until(lambda: location.has_data, 60, "its etcd has created an empty log")

        if fault == "restart":
            late.kill()
        else:
            late.process.suspend()
            for child in late.process.children():
                child.kill()

        two.start()
        nodes.wait_one_cluster([one, two])
        (learner,) = (member for member in one.etcd.members() if member.learner)
        poll_until(lambda: try_remove(one, learner.id), 60, "the learner is removed")

        if fault == "restart":
            late.start()
        else:
            late.process.resume()
        nodes.wait_one_cluster([one, two, late])


def wait_for_leader_among(*survivors):
    """For a moment after a kill, the others still follow the dead leader, and then they have none."""

    def has_leader():
        statuses = [node.etcd.status() for node in survivors]
        leaders = {status.leader for status in statuses}
        return len(leaders) == 1 and leaders <= {status.id for status in statuses}

    poll_until(has_leader, 60, "the survivors have a leader")


def try_remove(node, member_id):
    try:
        node.etcd.remove_member(member_id)
    except Unavailable:  # members changed a moment ago
        return False
    return True


@pytest.mark.parametrize("count", [2, 3])
@scene
def test_a_member_that_lost_its_disk_comes_back(directory, count):
    with Nodes(directory) as nodes:
        *others, unlucky = nodes.initial_members(count)
        others[0].etcd.put("kept", b"yes")
        unlucky.kill()
        (unlucky.directory / "etcd").rename(unlucky.directory / "lost")
        if count == 2:  # while a leader counts on its log etcd ends, and Boot starts it again
            poll_until(lambda: not others[0].etcd.status().leader, 30, "nobody leads")
        unlucky.start()
        nodes.wait_one_cluster([*others, unlucky])
        assert unlucky.etcd.get("kept") == b"yes"


@scene
def test_dead_member_is_removed_only_by_its_replacement(directory):
    with Nodes(directory) as nodes:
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
def test_a_name_that_a_living_member_has_is_refused(directory):
    with Nodes(directory) as nodes:
        (one,) = nodes.initial_members(1)
        twin = nodes.add(2, name="n1", join=[f"{one.host}:{nodes.client_port}"])
        twin.start()
        poll_until(lambda: twin.exit_code is not None, 60, "it gives up")
        assert "Give this node another name" in (twin.directory / "log").read_text()
        nodes.wait_one_cluster([one])


# -- leaving -----------------------------------------------------------------------------------


@scene
def test_node_that_left_rejoins_only_on_restart(directory):
    with Nodes(directory) as nodes:
        one, two, three = nodes.initial_members(3)
        leader = one.etcd.status().leader
        leaving = next(n for n in (one, two, three) if n.etcd.status().id == leader)
        others = [n for n in (one, two, three) if n is not leaving]
        etcd.leave(leaving.settings)
        nodes.wait_one_cluster(others)
        poll_until(lambda: leaving.has_logged("left"), 30, "its service rests")
        assert leaving.exit_code is None
        etcd.leave(leaving.settings)  # nothing to do
        leaving.stop()
        leaving.start()
        nodes.wait_one_cluster([one, two, three])


@scene
def test_leave_is_refused_if_it_would_break_quorum(directory):
    with Nodes(directory) as nodes:
        one, two, three = nodes.initial_members(3)
        two.kill()
        wait_for_leader_among(one, three)
        with pytest.raises(Unavailable, match="Only 1 of the 2 other"):
            etcd.leave(one.settings)
        with pytest.raises(Invalid, match="still works"):
            etcd.remove_dead_member(one.settings, "n3")
        with pytest.raises(NotFound, match="n1, n2, n3"):
            etcd.remove_dead_member(one.settings, "n4")
        etcd.remove_dead_member(one.settings, "n2")
        nodes.wait_one_cluster([one, three])
        three.kill()
        layout = DataLayout(one.directory)
        poll_until(
            lambda: find_node_faults(one.settings, layout).get("etcd") == "has no majority",
            60,
            "the survivor's status names the lost majority",
        )


@scene
def test_the_last_one_cannot_leave(directory):
    with Nodes(directory) as nodes:
        (one,) = nodes.initial_members(1)
        with pytest.raises(Invalid, match="only judicator"):
            etcd.leave(one.settings)
        nodes.wait_one_cluster([one])


@scene
def test_recovery_is_refused_while_the_cluster_works(directory):
    with Nodes(directory) as nodes:
        one, two, three = nodes.initial_members(3)
        poll_until(
            lambda: EtcdLocation.from_settings(two.settings).load_members(),
            20,
            "it knows the others",
        )
        two.kill()
        wait_for_leader_among(one, three)
        with pytest.raises(Invalid, match=r"The cluster works, .*n[13] says so"):
            etcd.force_single_member(two.settings)
        one.kill()
        three.kill()
        etcd.force_single_member(two.settings)
        two.start()
        nodes.wait_one_cluster([two])
