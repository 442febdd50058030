"""What a node without an etcd cluster responds on its peer port."""

import socket

import httpx
import pytest

from accord.boot.etcd import discovery
from accord.boot.etcd.discovery import BOOTSTRAP_PROMISE_SECONDS, ProbeServer
from accord.boot.etcd.paths import EtcdLocation
from accord.cli.admin.launcher import find_free_ports
from accord.core.cluster.etcd_bootstrap import NoCluster
from accord.core.model.errors import Invalid
from tests.support.clock import FakeClock
from tests.unit.boot.test_etcd import make_settings


@pytest.fixture
def location(tmp_path):
    (port,) = find_free_ports(1)
    return EtcdLocation.from_settings(make_settings(tmp_path, peer_port=port))


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def waiting(location, clock):
    running = ProbeServer(location, "this process", clock)
    yield running
    running.close()


def test_node_without_cluster_responds_no_cluster(waiting, location):
    expected = NoCluster(initial_member=location.initial_member, instance="this process")
    assert discovery.probe_peers(location, [location.peer_url]) == {location.peer_url: expected}


def test_probe_returns_none_without_response(location):
    assert discovery.probe_peer(location, location.peer_url) is None
    with socket.create_server(("127.0.0.1", location.peer_port)):  # accepts, never responds
        assert discovery.probe_peer(location, location.peer_url) is None


def test_plain_probe_does_not_prevent_bootstrap(waiting, location, clock):
    discovery.probe_peer(location, location.peer_url)
    assert waiting.try_seal()


def test_promise_not_to_bootstrap_expires(waiting, location, clock):
    discovery.probe_peer(location, location.peer_url, bootstrapping=True)
    assert not waiting.try_seal()
    clock.advance(BOOTSTRAP_PROMISE_SECONDS)
    assert waiting.try_seal()


def test_sealed_node_stops_responding_no_cluster(waiting, location):
    assert waiting.try_seal()
    assert discovery.probe_peer(location, location.peer_url, bootstrapping=True) is None


def test_cluster_members_get_503(waiting, location):
    """Some other status codes would make them think they were removed."""
    for path in ("/raft/stream/message/1", "/members", "/raft"):
        assert (
            httpx.post(
                location.peer_url + path, trust_env=False, content=b"x", timeout=5
            ).status_code
            == 503
        )


def test_port_in_use_error_names_the_setting(waiting, location, clock):
    with pytest.raises(Invalid, match=r"set etcd\.peer_port"):
        ProbeServer(location, "another", clock)
