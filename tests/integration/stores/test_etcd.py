"""The client of etcd, on a real one."""

import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from accord.stores.etcd.client import NOT_FOUND, Etcd, EtcdRefused, if_absent, if_equal, to_put
from tests.support.waiting import until


@pytest.fixture
def client(etcd):
    connected = Etcd(etcd.address)
    for key in connected.list("test/"):
        connected.delete(key)
    yield connected
    connected.close()


def test_values_are_kept_as_they_are(client):
    for value in (b"", b"\0\xff", "ü".encode()):
        client.put("test/ü", value)
        assert client.get("test/ü") == value
    assert client.get("test/absent") is None


def test_a_list_has_what_begins_with_the_prefix(client):
    for key in ("test/b", "test/a", "testa", "test0"):
        client.put(key, key.encode())
    assert list(client.list("test/").items()) == [("test/a", b"test/a"), ("test/b", b"test/b")]
    assert client.list("test/nothing/") == {}


def test_only_an_absent_key_is_created(client):
    assert client.create("test/a", b"1")
    assert not client.create("test/a", b"2")
    assert not client.create("test/a", b"1")
    assert client.get("test/a") == b"1"


def test_a_value_is_replaced_and_deleted_only_where_it_is_the_expected_one(client):
    client.put("test/a", b"1")
    assert not client.transact([if_equal("test/a", b"2")], [to_put("test/a", b"3")])
    assert client.transact([if_equal("test/a", b"1")], [to_put("test/a", b"2")])
    assert not client.transact([if_equal("test/absent", b"")], [to_put("test/absent", b"2")])
    assert not client.delete("test/a", b"1")
    assert client.delete("test/a", b"2")
    assert not client.delete("test/a")


def test_of_many_creators_one_succeeds(client):
    with ThreadPoolExecutor(8) as threads:
        won = list(threads.map(lambda n: client.create("test/lock", b"%d" % n), range(8)))
    assert won.count(True) == 1
    assert client.get("test/lock") == b"%d" % won.index(True)


def test_a_key_ends_with_its_lease(client):
    lease = client.grant(1)
    client.put("test/a", b"1", lease)
    assert client.keep(lease)
    until(lambda: client.get("test/a") is None, 20, "the key has ended")
    assert not client.keep(lease)
    with pytest.raises(EtcdRefused) as refused:
        client.put("test/a", b"1", lease)
    assert refused.value.grpc == NOT_FOUND


def test_revoking_a_lease_ends_its_keys_and_may_be_repeated(client):
    lease = client.grant(60)
    client.put("test/a", b"1", lease)
    client.revoke(lease)
    client.revoke(lease)
    assert client.get("test/a") is None


def test_a_transaction_does_all_or_nothing(client):
    both = [to_put("test/a", b"1"), to_put("test/b", b"2")]
    assert client.transact([if_absent("test/a"), if_absent("test/b")], both)
    assert client.list("test/") == {"test/a": b"1", "test/b": b"2"}
    client.delete("test/a")
    assert not client.transact([if_absent("test/a"), if_absent("test/b")], both)
    assert client.get("test/a") is None


class Forgetful(BaseHTTPRequestHandler):
    """Carries every request out, and loses the first answer to each path."""

    lost: set[str] = set()  # noqa: RUF012  # for all of its instances
    behind = ""

    def do_POST(self):
        import requests

        body = self.rfile.read(int(self.headers["Content-Length"]))
        answer = requests.post(f"http://{self.behind}{self.path}", data=body, timeout=10)
        if self.path not in self.lost:
            self.lost.add(self.path)
            self.close_connection = True
            return
        self.send_response(answer.status_code)
        self.end_headers()
        self.wfile.write(answer.content)

    def log_message(self, *_):
        pass


@pytest.fixture
def forgetful(etcd):
    """An address at which the first answer to a transaction is lost."""
    Forgetful.lost, Forgetful.behind = set(), etcd.address
    with ThreadingHTTPServer(("127.0.0.1", 0), Forgetful) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("call", "left"),
    [
        (lambda e: e.create("test/new", b"mine"), b"mine"),
        (
            lambda e: e.transact([if_equal("test/old", b"old")], [to_put("test/old", b"new")]),
            b"new",
        ),
        (lambda e: e.delete("test/old", b"old"), None),
    ],
)
def test_whose_answer_was_lost_is_not_told_that_another_was_faster(client, forgetful, call, left):
    client.put("test/old", b"old")
    assert call(Etcd(forgetful))
    assert client.get("test/new" if left == b"mine" else "test/old") == left


def test_a_repeated_create_is_not_taken_for_that_of_a_rival(client, forgetful):
    client.put("test/new", b"a rival's")
    assert not Etcd(forgetful).create("test/new", b"mine")


def test_a_refusal_is_told_in_etcds_own_words(client):
    with pytest.raises(EtcdRefused, match="member not found") as refused:
        client.promote(77)
    assert refused.value.grpc == NOT_FOUND


def test_numbers_are_read_from_strings_and_absent_fields_are_zero(client):
    status = client.status()
    (member,) = client.members()
    assert status.leader == status.id == member.id != 0
    assert (member.name, member.learner, status.learner) == ("test", False, False)
