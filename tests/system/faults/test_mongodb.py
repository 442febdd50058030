"""The members of the cluster's MongoDB come, go, hang and die, and no acknowledged write is lost."""

import signal
from collections.abc import Iterator

import pytest

from accord.boot.child_server import MONGOD, find_program
from accord.boot.mongodb import decommission as mongodb
from accord.boot.mongodb.mongod import ELECTION_SETTINGS
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.mongodb.client import ETCD_MEMBERS_PREFIX
from tests.support.missing_dependency import skip_missing_dependency
from tests.support.waiting import poll_until
from tests.system.faults.dying import STEPS
from tests.system.faults.mongodb_nodes import TIMEOUT_SECONDS, MongodbNodes

FATAL_EXIT_CODE = 78
pytestmark = pytest.mark.timeout(600)  # mostly waiting, of which a busy machine makes more


@pytest.fixture(scope="module", autouse=True)
def program() -> None:
    """Without mongod there is nothing to test."""
    try:
        find_program(MONGOD)
    except Unavailable as error:
        skip_missing_dependency(error.message)


@pytest.fixture
def alone(tmp_path) -> Iterator[MongodbNodes]:
    """An etcd, and no node yet."""
    nodes = MongodbNodes(tmp_path)
    yield nodes
    nodes.close()


@pytest.fixture(scope="module")
def three(tmp_path_factory) -> Iterator[MongodbNodes]:
    """Three nodes that began together. Every test leaves them as it found them."""
    nodes = MongodbNodes(tmp_path_factory.mktemp("three"))
    nodes.add("abc", together="abc", hang_timeout=4.0)
    yield nodes
    nodes.close()


@pytest.fixture
def whole(three: MongodbNodes) -> MongodbNodes:
    """The three nodes, all healthy."""
    three.await_members("abc")
    return three


def write_marker(nodes: MongodbNodes, marker: str) -> None:
    with nodes.client() as client:
        client.accord.kept.insert_one({"_id": marker})


def read_markers(nodes: MongodbNodes) -> set[str]:
    with nodes.client() as client:
        return {document["_id"] for document in client.accord.kept.find()}


def test_nodes_that_begin_together_are_one_replica_set_with_fast_elections(whole):
    initiated = [line for node in whole.nodes.values() for line in node.log_entries("initiate")]
    assert [line["nodes"] for line in initiated] == [["a", "b", "c"]]
    with whole.client() as client:
        times = client.admin.command("replSetGetConfig")["config"]["settings"]
    assert times.items() >= ELECTION_SETTINGS.items()
    assert max(times["electionTimeoutMillis"] / 1000, times["heartbeatTimeoutSecs"]) <= 2
    poll_until(
        lambda: all(node.ready for node in whole.nodes.values()), TIMEOUT_SECONDS, "all ready"
    )


def test_health_reports_state_lag_and_version_of_each_member(whole):
    members = whole.members()
    assert {m.name: m.address for m in members} == {n.name: n.address for n in whole.nodes.values()}
    assert all(m.voting and m.version[:1].isdigit() and m.lag is not None for m in members)


def test_access_requires_the_key(whole):
    from accord.stores.mongodb.client import connect_to_member

    with (
        connect_to_member(whole.primary().address, None) as anonymous,
        pytest.raises(Exception, match="auth"),
    ):
        anonymous.accord.kept.find_one()
    for node in whole.nodes.values():
        key = node.config.parent / node.name / "mongodb" / "key"
        assert key.stat().st_mode & 0o777 == 0o600
        assert key.read_text() not in node.log.read_text()


def test_a_primary_that_is_stopped_hands_over_and_stays_a_member(whole):
    write_marker(whole, "before the stop")
    old_primary = whole.primary()
    assert old_primary.stop() == 0
    assert whole.primary() is not old_primary
    with whole.client() as client:
        election = client.admin.command("replSetGetStatus")["electionCandidateMetrics"]
    assert election["lastElectionReason"].startswith("stepUpRequest"), "no time-out was waited for"
    names = {m.name: m.state for m in whole.members()}
    assert names[old_primary.name] == "unreachable"
    old_primary.start()
    whole.await_members("abc")
    assert "before the stop" in read_markers(whole)


def test_a_mongod_that_hangs_is_killed(whole):
    node = whole.primary()
    frozen = node.mongod()
    frozen.suspend()
    assert node.process
    assert node.process.wait(TIMEOUT_SECONDS) == FATAL_EXIT_CODE
    assert not frozen.is_running()
    node.start()
    whole.await_members("abc")


def test_all_killed_at_once_come_back_with_their_data(whole):
    write_marker(whole, "before the outage")
    first, *others = whole.nodes.values()
    first.mongod().kill()
    assert first.process
    assert first.process.wait(TIMEOUT_SECONDS) == FATAL_EXIT_CODE, "then Boot starts it again"
    for node in others:
        node.stop(signal.SIGKILL)
    whole.revive()
    whole.await_members("abc")
    assert "before the outage" in read_markers(whole)


def test_all_that_come_back_with_other_addresses_find_each_other(whole):
    write_marker(whole, "before all moved")
    for node in whole.nodes.values():
        node.stop(signal.SIGKILL)
    for node in whole.nodes.values():
        node.move()
        node.start()
    members = whole.await_members("abc")
    assert {m.address for m in members} == {node.address for node in whole.nodes.values()}
    assert "before all moved" in read_markers(whole)


def test_node_leaves_only_if_the_others_keep_a_majority(whole):
    write_marker(whole, "before leaving")
    leaving = whole.primary()
    silent = next(node for node in whole.nodes.values() if node is not leaving)
    silent.stop()
    poll_until(lambda: any(m.state == "unreachable" for m in whole.members()), TIMEOUT_SECONDS)
    with pytest.raises(Unavailable, match=f"{silent.name} cannot be reached"):
        poll_until(lambda: mongodb.leave(leaving.settings), TIMEOUT_SECONDS)
    silent.start()
    whole.await_members("abc")
    mongodb.leave(whole.primary().settings)
    left = poll_until(lambda: set("abc") - {m.name for m in whole.members()}, TIMEOUT_SECONDS)
    assert len(left) == 1
    back = whole.nodes[left.pop()]
    assert back.stop() == 0
    assert len(whole.members()) == 2
    back.start()
    whole.await_members("abc")
    assert "before leaving" in read_markers(whole)


@pytest.mark.parametrize("names", ["ab", pytest.param("abc", marks=pytest.mark.soak)])
def test_one_node_grows_to_several_and_shrinks_to_one(alone, names):
    for count, name in enumerate(names, start=1):
        alone.add(name)
        alone.await_members(names[:count])
        write_marker(alone, name)
    for count, name in enumerate(names[:-1], start=1):
        mongodb.leave(alone.nodes[name].settings)
        alone.nodes[name].stop()
        alone.await_members(names[count:])
    assert read_markers(alone) == set(names)
    with pytest.raises(Invalid, match="only one that has the data"):
        mongodb.leave(alone.nodes[names[-1]].settings)


@pytest.mark.parametrize(
    "step",
    [step if step == "initiated" else pytest.param(step, marks=pytest.mark.soak) for step in STEPS],
)
def test_replica_set_initiator_may_die_at_any_step(alone, step):
    (initial_member,) = alone.place("a", bootstrap_timeout=1.0)
    initial_member.start("tests.system.faults.dying", step)
    assert initial_member.process
    assert initial_member.process.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    (other,) = alone.add("b", bootstrap_timeout=1.0)
    if step != "declared":  # then the others wait for it, since it may have data
        alone.await_members("b")
        write_marker(alone, "while a was dead")
    poll_until(
        lambda: alone.revive() or len(alone.members()) == 2,
        TIMEOUT_SECONDS,
        "a joins b, or b joins a",
    )
    alone.await_members("ab")
    if step != "declared":
        assert read_markers(alone) == {"while a was dead"}
    assert len(initial_member.log_entries("set_aside")) == (step in {"initiated", "primary"})
    assert not other.log_entries("set_aside")


@pytest.mark.soak
@pytest.mark.parametrize("step", STEPS)
def test_the_first_of_three_may_die_at_any_step(alone, step):
    nodes = alone.place("abc", together="abc", bootstrap_timeout=5.0)
    for node in nodes:
        node.start("tests.system.faults.dying", step)
    poll_until(lambda: any(node.process.poll() for node in nodes if node.process), TIMEOUT_SECONDS)
    poll_until(
        lambda: alone.revive() or len(alone.members()) == 3, TIMEOUT_SECONDS, "three members"
    )
    alone.await_members("abc")


def test_moved_node_recovers_alone_when_the_others_are_gone(alone):
    alone.add("abc", together="abc")
    alone.await_members("abc")
    write_marker(alone, "before the loss")
    for node in alone.nodes.values():
        node.stop(signal.SIGKILL)
    survivor = alone.nodes["b"]
    survivor.move()
    assert not mongodb.has_loaded_config(survivor.settings)
    survivor.start()
    poll_until(lambda: mongodb.has_loaded_config(survivor.settings), TIMEOUT_SECONDS)
    poll_until(
        lambda: alone.etcd.get(ETCD_MEMBERS_PREFIX + "b") == survivor.address.encode(),
        TIMEOUT_SECONDS,
    )
    mongodb.force_single_member(survivor.settings)
    alone.await_members("b")
    assert read_markers(alone) == {"before the loss"}


@pytest.mark.soak
def test_dead_member_is_removed_on_replacement_or_request(alone):
    alone.add("abc", together="abc", replace_after=1.0)
    alone.await_members("abc")
    dead = alone.nodes["c"]
    dead.stop(signal.SIGKILL)
    poll_until(
        lambda: any(m.state == "unreachable" for m in alone.members()),
        TIMEOUT_SECONDS,
        "c is missed",
    )
    alone.add("d")
    alone.await_members("abd")
    dead.start()
    alone.await_members("abcd")  # nobody had asked for its removal
    with pytest.raises(Invalid, match="still works"):
        mongodb.remove_dead_member(alone.nodes["a"].settings, "c")
    dead.stop()
    mongodb.remove_dead_member(alone.nodes["a"].settings, "c")
    alone.await_members("abd")
    with pytest.raises(NotFound, match="There are: a, b, d"):
        mongodb.remove_dead_member(alone.nodes["a"].settings, "c")
