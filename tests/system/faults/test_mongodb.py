"""The members of the cluster's MongoDB come, go, hang and die, and no acknowledged write is lost."""

import signal
from collections.abc import Iterator

import pytest

from accord.boot.child_server import MONGOD, find_program
from accord.boot.mongodb import decommission as mongodb
from accord.boot.mongodb.mongod import TIMES
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.stores.mongodb.client import REGISTERED
from tests.support.absent import absent
from tests.support.waiting import until
from tests.system.faults.dying import STEPS
from tests.system.faults.mongodb_nodes import PATIENT, MongodbNodes

CANNOT_GO_ON = 78
pytestmark = pytest.mark.timeout(600)  # mostly waiting, of which a busy machine makes more


@pytest.fixture(scope="module", autouse=True)
def program() -> None:
    """Without mongod there is nothing to test."""
    try:
        find_program(MONGOD)
    except Unavailable as error:
        absent(error.message)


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
    nodes.add("abc", together="abc", hung=4.0)
    yield nodes
    nodes.close()


@pytest.fixture
def whole(three: MongodbNodes) -> MongodbNodes:
    """The three, all well."""
    three.await_members("abc")
    return three


def remember(nodes: MongodbNodes, what: str) -> None:
    with nodes.client() as client:
        client.accord.kept.insert_one({"_id": what})


def remembered(nodes: MongodbNodes) -> set[str]:
    with nodes.client() as client:
        return {found["_id"] for found in client.accord.kept.find()}


def test_nodes_that_begin_together_are_one_replica_set_with_fast_elections(whole):
    initiated = [line for node in whole.nodes.values() for line in node.said("initiate")]
    assert [line["nodes"] for line in initiated] == [["a", "b", "c"]]
    with whole.client() as client:
        times = client.admin.command("replSetGetConfig")["config"]["settings"]
    assert times.items() >= TIMES.items()
    assert max(times["electionTimeoutMillis"] / 1000, times["heartbeatTimeoutSecs"]) <= 2
    until(lambda: all(node.ready for node in whole.nodes.values()), PATIENT, "all ready")


def test_health_tells_each_members_state_lag_and_version(whole):
    found = whole.members()
    assert {m.name: m.address for m in found} == {n.name: n.address for n in whole.nodes.values()}
    assert all(m.voting and m.version[:1].isdigit() and m.lag is not None for m in found)


def test_nobody_gets_in_without_the_key(whole):
    from accord.stores.mongodb.client import connect_to

    with (
        connect_to(whole.primary().address, None) as stranger,
        pytest.raises(Exception, match="auth"),
    ):
        stranger.accord.kept.find_one()
    for node in whole.nodes.values():
        key = node.config.parent / node.name / "mongodb" / "key"
        assert key.stat().st_mode & 0o777 == 0o600
        assert key.read_text() not in node.log.read_text()


def test_a_primary_that_is_stopped_hands_over_and_stays_a_member(whole):
    remember(whole, "before the stop")
    former = whole.primary()
    assert former.stop() == 0
    assert whole.primary() is not former
    with whole.client() as client:
        election = client.admin.command("replSetGetStatus")["electionCandidateMetrics"]
    assert election["lastElectionReason"].startswith("stepUpRequest"), "no time-out was waited for"
    names = {m.name: m.state for m in whole.members()}
    assert names[former.name] == "unreachable"
    former.start()
    whole.await_members("abc")
    assert "before the stop" in remembered(whole)


def test_a_mongod_that_hangs_is_killed(whole):
    node = whole.primary()
    frozen = node.mongod()
    frozen.suspend()
    assert node.process
    assert node.process.wait(PATIENT) == CANNOT_GO_ON
    assert not frozen.is_running()
    node.start()
    whole.await_members("abc")


def test_all_killed_at_once_come_back_with_their_data(whole):
    remember(whole, "before the outage")
    first, *others = whole.nodes.values()
    first.mongod().kill()
    assert first.process
    assert first.process.wait(PATIENT) == CANNOT_GO_ON, "then Boot starts it again"
    for node in others:
        node.stop(signal.SIGKILL)
    whole.revive()
    whole.await_members("abc")
    assert "before the outage" in remembered(whole)


def test_all_that_come_back_with_other_addresses_find_each_other(whole):
    remember(whole, "before all moved")
    for node in whole.nodes.values():
        node.stop(signal.SIGKILL)
    for node in whole.nodes.values():
        node.move()
        node.start()
    found = whole.await_members("abc")
    assert {m.address for m in found} == {node.address for node in whole.nodes.values()}
    assert "before all moved" in remembered(whole)


def test_a_node_leaves_for_good_and_only_where_the_others_can_go_on(whole):
    remember(whole, "before leaving")
    leaving = whole.primary()
    silent = next(node for node in whole.nodes.values() if node is not leaving)
    silent.stop()
    until(lambda: any(m.state == "unreachable" for m in whole.members()), PATIENT)
    with pytest.raises(Unavailable, match=f"{silent.name} cannot be reached"):
        until(lambda: mongodb.leave(leaving.settings), PATIENT)
    silent.start()
    whole.await_members("abc")
    mongodb.leave(whole.primary().settings)
    left = until(lambda: set("abc") - {m.name for m in whole.members()}, PATIENT)
    assert len(left) == 1
    back = whole.nodes[left.pop()]
    assert back.stop() == 0
    assert len(whole.members()) == 2
    back.start()
    whole.await_members("abc")
    assert "before leaving" in remembered(whole)


@pytest.mark.parametrize("names", ["ab", pytest.param("abc", marks=pytest.mark.soak)])
def test_one_node_grows_to_several_and_shrinks_to_one(alone, names):
    for count, name in enumerate(names, start=1):
        alone.add(name)
        alone.await_members(names[:count])
        remember(alone, name)
    for count, name in enumerate(names[:-1], start=1):
        mongodb.leave(alone.nodes[name].settings)
        alone.nodes[name].stop()
        alone.await_members(names[count:])
    assert remembered(alone) == set(names)
    with pytest.raises(Invalid, match="only one that has the data"):
        mongodb.leave(alone.nodes[names[-1]].settings)


@pytest.mark.parametrize(
    "step",
    [step if step == "initiated" else pytest.param(step, marks=pytest.mark.soak) for step in STEPS],
)
def test_who_begins_the_replica_set_may_die_at_any_step(alone, step):
    (initial_member,) = alone.place("a", patience=1.0)
    initial_member.start("tests.system.faults.dying", step)
    assert initial_member.process
    assert initial_member.process.wait(PATIENT) == -signal.SIGKILL
    (other,) = alone.add("b", patience=1.0)
    if step != "declared":  # then the others wait for it, since it may have data
        alone.await_members("b")
        remember(alone, "while a was dead")
    until(lambda: alone.revive() or len(alone.members()) == 2, PATIENT, "a joins b, or b joins a")
    alone.await_members("ab")
    if step != "declared":
        assert remembered(alone) == {"while a was dead"}
    assert len(initial_member.said("set_aside")) == (step in {"initiated", "primary"})
    assert not other.said("set_aside")


@pytest.mark.soak
@pytest.mark.parametrize("step", STEPS)
def test_the_first_of_three_may_die_at_any_step(alone, step):
    nodes = alone.place("abc", together="abc", patience=5.0)
    for node in nodes:
        node.start("tests.system.faults.dying", step)
    until(lambda: any(node.process.poll() for node in nodes if node.process), PATIENT)
    until(lambda: alone.revive() or len(alone.members()) == 3, PATIENT, "three members")
    alone.await_members("abc")


def test_one_that_has_moved_goes_on_alone_where_the_others_are_gone(alone):
    alone.add("abc", together="abc")
    alone.await_members("abc")
    remember(alone, "before the loss")
    for node in alone.nodes.values():
        node.stop(signal.SIGKILL)
    left = alone.nodes["b"]
    left.move()
    left.start()
    until(lambda: alone.etcd.get(REGISTERED + "b") == left.address.encode(), PATIENT)
    mongodb.forget_others(left.settings)
    alone.await_members("b")
    assert remembered(alone) == {"before the loss"}


@pytest.mark.soak
def test_a_dead_member_goes_where_a_new_one_comes_or_somebody_asks(alone):
    alone.add("abc", together="abc", replace_after=1.0)
    alone.await_members("abc")
    dead = alone.nodes["c"]
    dead.stop(signal.SIGKILL)
    until(lambda: any(m.state == "unreachable" for m in alone.members()), PATIENT, "c is missed")
    alone.add("d")
    alone.await_members("abd")
    dead.start()
    alone.await_members("abcd")  # nobody had asked for its removal
    with pytest.raises(Invalid, match="still works"):
        mongodb.remove(alone.nodes["a"].settings, "c")
    dead.stop()
    mongodb.remove(alone.nodes["a"].settings, "c")
    alone.await_members("abd")
    with pytest.raises(NotFound, match="There are: a, b, d"):
        mongodb.remove(alone.nodes["a"].settings, "c")
