"""The etcd client and the registry when etcd is killed or frozen."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from accord.core.model.errors import Unavailable
from accord.stores.etcd.client import EtcdClient
from accord.stores.etcd.registry import EtcdRegistry
from tests.support.etcd_server import EtcdServer
from tests.support.suites.registry_suite import MEMBER
from tests.support.waiting import poll_until


@pytest.fixture
def own_server(tmp_path):
    """One that the test may kill."""
    server = EtcdServer(tmp_path)
    yield server
    server.stop()


def test_client_reconnects_after_server_restart(own_server):
    client = EtcdClient(own_server.address)
    client.put("test/a", b"1")
    own_server.signal(signal.SIGKILL)
    with pytest.raises(Unavailable, match="does not respond"):
        client.get("test/a")
    own_server.start()
    assert client.get("test/a") == b"1"


CALLS = {
    "get": lambda e: e.get("a"),
    "list": lambda e: e.list("a"),
    "put": lambda e: e.put("a", b"1"),
    "create": lambda e: e.create("a", b"1"),
    "grant": lambda e: e.grant_lease(5),
    "keep": lambda e: e.renew_lease(5),
    "revoke": lambda e: e.revoke_lease(5),
    "members": lambda e: e.members(),
    "add_learner": lambda e: e.add_learner("http://127.0.0.1:1"),
    "remove": lambda e: e.remove_member(5),
    "status": lambda e: e.status(),
}


def test_every_call_returns_though_the_server_is_frozen(own_server):
    client = EtcdClient(own_server.address, timeout=2.0)
    client.get("a")
    own_server.signal(signal.SIGSTOP)

    def fails(call):
        with pytest.raises(Unavailable, match="does not respond"):
            CALLS[call](client)

    with ThreadPoolExecutor(len(CALLS)) as threads:
        futures = [threads.submit(fails, call) for call in CALLS]
        for future in futures:
            future.result(timeout=20)
    own_server.signal(signal.SIGCONT)
    assert poll_until(own_server.is_responding)


def test_etcd_outage_keeps_members_and_leader(own_server):
    registry = EtcdRegistry(EtcdClient(own_server.address))
    registry.announce(MEMBER, 600)
    term = registry.campaign("j1", 600)
    assert term is not None
    own_server.signal(signal.SIGKILL)
    for call in calls(registry, term):
        with pytest.raises(Unavailable):
            call()
    own_server.start()
    assert registry.renew("j1", term, 600)
    assert list(registry.judicators()) == [MEMBER]
    registry.announce(MEMBER, 600)
    assert registry.campaign("j2", 600) is None


def calls(registry, term):
    return [
        lambda: registry.announce(MEMBER, 5),
        lambda: registry.withdraw("j1"),
        lambda: registry.campaign("j1", 5),
        lambda: registry.renew("j1", term, 5),
        lambda: registry.resign("j1", term),
        registry.leader,
        registry.judicators,
    ]
