"""The etcd client, against a real etcd."""

import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest

from accord.stores.etcd.client import (
    GRPC_NOT_FOUND,
    EtcdClient,
    EtcdRefused,
    if_absent,
    if_equal,
    put_operation,
)
from tests.support.waiting import poll_until


@pytest.fixture
def client(etcd):
    connected = EtcdClient(etcd.address)
    for key in connected.list("test/"):
        connected.delete(key)
    yield connected
    connected.close()


def test_values_round_trip(client):
    for value in (b"", b"\0\xff", "ü".encode()):
        client.put("test/ü", value)
        assert client.get("test/ü") == value
    assert client.get("test/absent") is None


def test_list_returns_keys_with_the_prefix(client):
    for key in ("test/b", "test/a", "testa", "test0"):
        client.put(key, key.encode())
    assert list(client.list("test/").items()) == [("test/a", b"test/a"), ("test/b", b"test/b")]
    assert client.list("test/nothing/") == {}


def test_only_an_absent_key_is_created(client):
    assert client.create("test/a", b"1")
    assert not client.create("test/a", b"2")
    assert not client.create("test/a", b"1")
    assert client.get("test/a") == b"1"


def test_replace_and_delete_require_the_expected_value(client):
    client.put("test/a", b"1")
    assert not client.transact([if_equal("test/a", b"2")], [put_operation("test/a", b"3")])
    assert client.transact([if_equal("test/a", b"1")], [put_operation("test/a", b"2")])
    assert not client.transact([if_equal("test/absent", b"")], [put_operation("test/absent", b"2")])
    assert not client.delete("test/a", b"1")
    assert client.delete("test/a", b"2")
    assert not client.delete("test/a")


def test_only_one_concurrent_create_succeeds(client):
    with ThreadPoolExecutor(8) as threads:
        won = list(threads.map(lambda n: client.create("test/lock", b"%d" % n), range(8)))
    assert won.count(True) == 1
    assert client.get("test/lock") == b"%d" % won.index(True)


def test_key_expires_with_its_lease(client):
    lease = client.grant_lease(1)
    client.put("test/a", b"1", lease)
    assert client.renew_lease(lease)
    poll_until(lambda: client.get("test/a") is None, 20, "the key has ended")
    assert not client.renew_lease(lease)
    with pytest.raises(EtcdRefused) as refused:
        client.put("test/a", b"1", lease)
    assert refused.value.grpc_code == GRPC_NOT_FOUND


def test_revoking_a_lease_ends_its_keys_and_may_be_repeated(client):
    lease = client.grant_lease(60)
    client.put("test/a", b"1", lease)
    client.revoke_lease(lease)
    client.revoke_lease(lease)
    assert client.get("test/a") is None


def test_a_transaction_does_all_or_nothing(client):
    both = [put_operation("test/a", b"1"), put_operation("test/b", b"2")]
    assert client.transact([if_absent("test/a"), if_absent("test/b")], both)
    assert client.list("test/") == {"test/a": b"1", "test/b": b"2"}
    client.delete("test/a")
    assert not client.transact([if_absent("test/a"), if_absent("test/b")], both)
    assert client.get("test/a") is None


class LossyProxy(BaseHTTPRequestHandler):
    """Forwards every request, but drops the first response for each path."""

    lost: set[str] = set()  # noqa: RUF012  # for all of its instances
    behind = ""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        response = httpx.post(
            f"http://{self.behind}{self.path}", trust_env=False, content=body, timeout=10
        )
        if self.path not in self.lost:
            self.lost.add(self.path)
            self.close_connection = True
            return
        self.send_response(response.status_code)
        self.end_headers()
        self.wfile.write(response.content)

    def log_message(self, *_):
        pass


@pytest.fixture
def lossy_address(etcd):
    """The address of a proxy that drops the first response to a transaction."""
    LossyProxy.lost, LossyProxy.behind = set(), etcd.address
    with ThreadingHTTPServer(("127.0.0.1", 0), LossyProxy) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("call", "left"),
    [
        (lambda e: e.create("test/new", b"mine"), b"mine"),
        (
            lambda e: e.transact(
                [if_equal("test/old", b"old")], [put_operation("test/old", b"new")]
            ),
            b"new",
        ),
        (lambda e: e.delete("test/old", b"old"), None),
    ],
)
def test_retry_after_a_lost_response_is_not_a_conflict(client, lossy_address, call, left):
    client.put("test/old", b"old")
    assert call(EtcdClient(lossy_address))
    assert client.get("test/new" if left == b"mine" else "test/old") == left


def test_retried_create_still_fails_if_a_rival_owns_the_key(client, lossy_address):
    client.put("test/new", b"a rival's")
    assert not EtcdClient(lossy_address).create("test/new", b"mine")


def test_error_keeps_etcds_message(client):
    with pytest.raises(EtcdRefused, match="member not found") as refused:
        client.promote(77)
    assert refused.value.grpc_code == GRPC_NOT_FOUND


def test_numbers_are_read_from_strings_and_absent_fields_are_zero(client):
    status = client.status()
    (member,) = client.members()
    assert status.leader == status.id == member.id != 0
    assert (member.name, member.learner, status.learner) == ("test", False, False)
