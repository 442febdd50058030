"""The members of the cluster's MongoDB come, go, hang and die, and no acknowledged write is lost."""

import signal
from collections.abc import Iterator

import pytest
from pymongo import WriteConcern

from accord.boot.mongodb import decommission as mongodb
from accord.boot.mongodb.mongod import ELECTION_SETTINGS
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.mongodb.client import ETCD_MEMBERS_PREFIX
from tests.release.faults.dying import STEPS
from tests.release.faults.mongodb_nodes import TIMEOUT_SECONDS, MongodbNodes
from tests.support.waiting import poll_until

FATAL_EXIT_CODE = 78
pytestmark = [
    pytest.mark.timeout(600),  # mostly waiting, of which a busy machine makes more
    pytest.mark.requires("mongod"),
]


@pytest.fixture
def no_nodes(tmp_path) -> Iterator[MongodbNodes]:
    """An etcd, and no node yet."""
    nodes = MongodbNodes(tmp_path)
    yield nodes
    nodes.close()


@pytest.fixture
def healthy_nodes(no_nodes: MongodbNodes) -> MongodbNodes:
    """Three nodes that began together."""
    no_nodes.add("abc", together="abc")
    no_nodes.await_members("abc")
    await_ready(no_nodes)
    return no_nodes


def await_ready(nodes: MongodbNodes) -> None:
    """Wait until the replica set is recorded in etcd, which happens some time after its first election."""
    poll_until(lambda: all(n.ready for n in nodes.nodes.values()), TIMEOUT_SECONDS, "all ready")


def write_marker(nodes: MongodbNodes, marker: str) -> None:
    with nodes.client() as client:
        client.accord.kept.insert_one({"_id": marker})


def read_markers(nodes: MongodbNodes) -> set[str]:
    with nodes.client() as client:
        return {document["_id"] for document in client.accord.kept.find()}


def test_nodes_that_begin_together_are_one_replica_set_with_fast_elections(healthy_nodes):
    initiated = [
        line for node in healthy_nodes.nodes.values() for line in node.log_entries("initiate")
    ]
    assert [line["nodes"] for line in initiated] == [["a", "b", "c"]]
    with healthy_nodes.client() as client:
        times = client.admin.command("replSetGetConfig")["config"]["settings"]
    assert times.items() >= ELECTION_SETTINGS.items()
    assert max(times["electionTimeoutMillis"] / 1000, times["heartbeatTimeoutSecs"]) <= 2


def test_health_reports_state_lag_and_version_of_each_member(healthy_nodes):
    members = healthy_nodes.await_members("abc")
    assert {m.name: m.address for m in members} == {
        n.name: n.address for n in healthy_nodes.nodes.values()
    }

    def is_complete() -> bool:
        members = healthy_nodes.members()
        complete = [
            m for m in members if m.voting and m.version[:1].isdigit() and m.lag is not None
        ]
        return len(complete) == 3

    poll_until(is_complete, TIMEOUT_SECONDS, "every member responds to the probe")


def test_access_requires_the_key(healthy_nodes):
    from accord.stores.mongodb.client import connect_to_member

    with (
        connect_to_member(healthy_nodes.primary().address, None) as anonymous,
        pytest.raises(Exception, match="auth"),
    ):
        anonymous.accord.kept.find_one()
    for node in healthy_nodes.nodes.values():
        key = node.config.parent / node.name / "mongodb" / "key"
        assert key.stat().st_mode & 0o777 == 0o600
        assert key.read_text() not in node.log.read_text()


def test_a_primary_that_is_stopped_hands_over_and_stays_a_member(healthy_nodes):
    write_marker(healthy_nodes, "before the stop")
    old_primary = healthy_nodes.primary()
    assert old_primary.stop() == 0
    assert healthy_nodes.primary() is not old_primary
    with healthy_nodes.client() as client:
        election = client.admin.command("replSetGetStatus")["electionCandidateMetrics"]
    assert election["lastElectionReason"].startswith("stepUpRequest"), "no time-out was waited for"
    names = {m.name: m.state for m in poll_until(healthy_nodes.members, TIMEOUT_SECONDS)}
    assert names[old_primary.name] == "unreachable"
    old_primary.start()
    healthy_nodes.await_members("abc")
    assert "before the stop" in read_markers(healthy_nodes)


def test_a_mongod_that_hangs_is_killed(no_nodes):
    no_nodes.add("abc", together="abc", HANG_TIMEOUT_SECONDS=4.0)
    no_nodes.await_members("abc")
    await_ready(no_nodes)

    node = no_nodes.primary()
    frozen = node.mongod()
    frozen.suspend()
    assert node.process
    assert node.process.wait(TIMEOUT_SECONDS) == FATAL_EXIT_CODE
    assert not frozen.is_running()
    node.start()
    no_nodes.await_members("abc")


def test_all_killed_at_once_come_back_with_their_data(healthy_nodes):
    write_marker(healthy_nodes, "before the outage")
    first, *others = healthy_nodes.nodes.values()
    first.mongod().kill()
    assert first.process
    assert first.process.wait(TIMEOUT_SECONDS) == FATAL_EXIT_CODE, "then Boot starts it again"
    for node in others:
        node.stop(signal.SIGKILL)
    healthy_nodes.revive()
    healthy_nodes.await_members("abc")
    assert "before the outage" in read_markers(healthy_nodes)


def test_all_that_come_back_with_other_addresses_find_each_other(healthy_nodes):
    write_marker(healthy_nodes, "before all moved")
    for node in healthy_nodes.nodes.values():
        node.stop(signal.SIGKILL)
    for node in healthy_nodes.nodes.values():
        node.move()
        node.start()
    members = healthy_nodes.await_members("abc")
    assert {m.address for m in members} == {node.address for node in healthy_nodes.nodes.values()}
    assert "before all moved" in read_markers(healthy_nodes)


def test_node_leaves_only_if_the_others_keep_a_majority(healthy_nodes):
    write_marker(healthy_nodes, "before leaving")
    leaving = healthy_nodes.primary()
    silent = next(node for node in healthy_nodes.nodes.values() if node is not leaving)
    silent.stop()
    poll_until(
        lambda: any(m.state == "unreachable" for m in healthy_nodes.members()), TIMEOUT_SECONDS
    )
    with pytest.raises(Unavailable, match=f"{silent.name} cannot be reached"):
        poll_until(lambda: mongodb.leave(leaving.settings), TIMEOUT_SECONDS)
    silent.start()
    healthy_nodes.await_members("abc")
    mongodb.leave(healthy_nodes.primary().settings)

    def find_departed() -> set[str]:
        members = healthy_nodes.members()
        return set("abc") - {m.name for m in members} if members else set()

    (departed,) = poll_until(find_departed, TIMEOUT_SECONDS)
    back = healthy_nodes.nodes[departed]
    assert back.stop() == 0
    assert len(poll_until(healthy_nodes.members, TIMEOUT_SECONDS)) == 2
    back.start()
    healthy_nodes.await_members("abc")
    assert "before leaving" in read_markers(healthy_nodes)


@pytest.mark.parametrize("names", ["ab", pytest.param("abc", marks=pytest.mark.soak)])
def test_one_node_grows_to_several_and_shrinks_to_one(no_nodes, names):
    for count, name in enumerate(names, start=1):
        no_nodes.add(name)
        no_nodes.await_members(names[:count])
        write_marker(no_nodes, name)
    for count, name in enumerate(names[:-1], start=1):
        mongodb.leave(no_nodes.nodes[name].settings)
        no_nodes.nodes[name].stop()
        no_nodes.await_members(names[count:])
    assert read_markers(no_nodes) == set(names)
    with pytest.raises(Invalid, match="only one that has the data"):
        mongodb.leave(no_nodes.nodes[names[-1]].settings)


@pytest.mark.parametrize(
    "step",
    [step if step == "initiated" else pytest.param(step, marks=pytest.mark.soak) for step in STEPS],
)
def test_replica_set_initiator_may_die_at_any_step(no_nodes, step):
    (initial_member,) = no_nodes.place("a", BOOTSTRAP_TIMEOUT_SECONDS=1.0)
    initial_member.start("tests.release.faults.dying", step)
    assert initial_member.process
    assert initial_member.process.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    (other,) = no_nodes.add("b", BOOTSTRAP_TIMEOUT_SECONDS=1.0)
    if step != "declared":  # then the others wait for it, since it may have data
        no_nodes.await_members("b")
        write_marker(no_nodes, "while a was dead")
    poll_until(
        lambda: no_nodes.revive() or len(no_nodes.members()) == 2,
        TIMEOUT_SECONDS,
        "a joins b, or b joins a",
    )
    no_nodes.await_members("ab")
    if step != "declared":
        assert read_markers(no_nodes) == {"while a was dead"}
    assert len(initial_member.log_entries("set_aside")) == (step in {"initiated", "primary"})
    assert not other.log_entries("set_aside")


@pytest.mark.soak
@pytest.mark.parametrize("step", STEPS)
def test_the_first_of_three_may_die_at_any_step(no_nodes, step):
    nodes = no_nodes.place("abc", together="abc", BOOTSTRAP_TIMEOUT_SECONDS=5.0)
    for node in nodes:
        node.start("tests.release.faults.dying", step)
    poll_until(lambda: any(node.process.poll() for node in nodes if node.process), TIMEOUT_SECONDS)
    poll_until(
        lambda: no_nodes.revive() or len(no_nodes.members()) == 3, TIMEOUT_SECONDS, "three members"
    )
    no_nodes.await_members("abc")


def test_moved_node_recovers_alone_when_the_others_are_gone(no_nodes):
    no_nodes.add("abc", together="abc")
    no_nodes.await_members("abc")
    await_ready(no_nodes)
    with no_nodes.client() as client:  # a majority need not include the survivor
        markers = client.accord.kept.with_options(write_concern=WriteConcern(w=3, j=True))
        markers.insert_one({"_id": "before the loss"})

    for node in no_nodes.nodes.values():
        node.stop(signal.SIGKILL)
    survivor = no_nodes.nodes["b"]
    survivor.move()
    assert not mongodb.has_loaded_config(survivor.settings)

    survivor.start()
    poll_until(lambda: mongodb.has_loaded_config(survivor.settings), TIMEOUT_SECONDS)
    poll_until(
        lambda: no_nodes.etcd.get(ETCD_MEMBERS_PREFIX + "b") == survivor.address.encode(),
        TIMEOUT_SECONDS,
    )

    mongodb.force_single_member(survivor.settings)
    no_nodes.await_members("b")
    assert read_markers(no_nodes) == {"before the loss"}


@pytest.mark.soak
def test_dead_member_is_removed_on_replacement_or_request(no_nodes):
    no_nodes.add("abc", together="abc", REPLACE_AFTER_SECONDS=1.0)
    no_nodes.await_members("abc")

    dead = no_nodes.nodes["c"]
    dead.stop(signal.SIGKILL)
    poll_until(
        lambda: any(m.state == "unreachable" for m in no_nodes.members()),
        TIMEOUT_SECONDS,
        "c is missed",
    )

    no_nodes.add("d")
    no_nodes.await_members("abd")

    dead.start()
    no_nodes.await_members("abcd")  # nobody had asked for its removal
    with pytest.raises(Invalid, match="still works"):
        mongodb.remove_dead_member(no_nodes.nodes["a"].settings, "c")

    dead.stop()
    mongodb.remove_dead_member(no_nodes.nodes["a"].settings, "c")
    no_nodes.await_members("abd")
    with pytest.raises(NotFound, match="There are: a, b, d"):
        mongodb.remove_dead_member(no_nodes.nodes["a"].settings, "c")
