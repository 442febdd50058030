"""What a node without an etcd cluster tells the others on its peer port."""

import socket

import pytest
import requests

from accord.boot.etcd import discovery
from accord.boot.etcd.discovery import PROMISE, ProbeServer
from accord.boot.etcd.paths import EtcdLocation
from accord.cli.admin.launcher import free_ports
from accord.core.cluster.etcd_bootstrap import NoCluster
from accord.core.model.errors import Invalid
from tests.support.clock import FakeClock
from tests.unit.boot.test_etcd import settings


@pytest.fixture
def location(tmp_path):
    (port,) = free_ports(1)
    return EtcdLocation.of(settings(tmp_path, peer_port=port))


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def waiting(location, clock):
    running = ProbeServer(location, "this process", clock)
    yield running
    running.close()


def test_a_node_without_a_cluster_says_so(waiting, location):
    expected = NoCluster(initial_member=location.initial_member, instance="this process")
    assert discovery.ask_all(location, [location.peer]) == {location.peer: expected}


def test_silence_is_told_from_an_answer(location):
    assert discovery.ask(location, location.peer) is None
    with socket.create_server(("127.0.0.1", location.peer_port)):  # takes the call, never answers
        assert discovery.ask(location, location.peer) is None


def test_who_let_another_begin_does_not_begin_itself(waiting, location, clock):
    discovery.ask(location, location.peer)
    assert waiting.seal()


def test_the_promise_not_to_begin_ends_with_its_time(waiting, location, clock):
    discovery.ask(location, location.peer, begins=True)
    assert not waiting.seal()
    clock.advance(PROMISE)
    assert waiting.seal()


def test_who_has_begun_no_longer_says_that_it_has_no_cluster(waiting, location):
    assert waiting.seal()
    assert discovery.ask(location, location.peer, begins=True) is None


def test_members_of_a_cluster_are_told_to_try_again_later(waiting, location):
    """With some other statuses they would take themselves for removed."""
    for path in ("/raft/stream/message/1", "/members", "/raft"):
        assert requests.post(location.peer + path, data=b"x", timeout=5).status_code == 503


def test_a_port_that_is_taken_is_told_of_with_its_setting(waiting, location, clock):
    with pytest.raises(Invalid, match=r"set etcd\.peer_port"):
        ProbeServer(location, "another", clock)
