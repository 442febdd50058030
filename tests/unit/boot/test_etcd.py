"""The parts of the etcd service that need no etcd."""

import json
import logging
import socket
import threading

import msgspec
import pytest

from accord.boot.child_server import EtcdOutput
from accord.boot.data_dir import set_aside
from accord.boot.etcd import client, discovery, host
from accord.boot.etcd.discovery import Discovery, Peers, find_location
from accord.boot.etcd.paths import EtcdLocation, address_of
from accord.cli.admin.launcher import free_ports
from accord.config import Settings, load
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Invalid
from tests.support.clock import FakeClock


def settings(data="", role="judicator", host="127.0.0.1", **etcd) -> Settings:
    node = {"role": role, "host": host, "name": "n1", "tls": False}
    return load(None, {}, {"data": str(data), "node": node, "etcd": etcd})


@pytest.fixture
def location(tmp_path):
    (port,) = free_ports(1)
    return EtcdLocation.of(settings(tmp_path, peer_port=port))


@pytest.fixture
def clock():
    return FakeClock()


@pytest.mark.parametrize(
    ("host", "role", "listen", "local"),
    [
        ("127.0.0.1", "judicator", "127.0.0.1", "127.0.0.1:2379"),
        ("localhost", "judicator", "127.0.0.1", "127.0.0.1:2379"),
        ("127.0.0.7", "judicator", "127.0.0.7", "127.0.0.7:2379"),
        ("::1", "judicator", "::1", "[::1]:2379"),
        ("a.example", "judicator", "0.0.0.0", "127.0.0.1:2379"),  # noqa: S104  # compared
        ("a.example", "gateway", "127.0.0.1", "127.0.0.1:2379"),
    ],
)
def test_only_members_that_others_must_reach_listen_everywhere(host, role, listen, local):
    given = settings(role=role, host=host)
    assert (EtcdLocation.of(given).listen, client(given).address) == (listen, local)


def test_where_a_name_lists_the_nodes_one_knows_itself_by_its_address(tmp_path):
    names = {"judicators": ["192.0.2.1", "192.0.2.2"], socket.gethostname(): ["192.0.2.2"]}
    found = find_location(
        settings(tmp_path, host="", discover="judicators"), lambda n: names.get(n, [])
    )
    assert found is not None
    assert found.peer == "http://192.0.2.2:2380"
    given = settings(tmp_path, host="", discover="judicators")
    assert host(given, lambda n: names.get(n, [])) == "192.0.2.2"
    assert host(given, lambda _: []) is None


def test_a_node_that_has_a_name_asks_the_others_alone(tmp_path, monkeypatch):
    names = {"judicators": ["192.0.2.1", "192.0.2.2"], "j1.judicators": ["192.0.2.1"]}
    given = settings(tmp_path, host="j1.judicators", discover="judicators")
    asked: list[str] = []

    def ask_all(_, peers, **__):
        asked.extend(peers)
        return {}

    monkeypatch.setattr(discovery, "ask_all", ask_all)
    Peers(EtcdLocation.of(given), given.etcd, lambda n: names.get(n, []), member=True).ask(
        begins=True
    )
    assert [address_of(url) for url in asked] == ["192.0.2.2:2380"]


def test_a_list_of_members_names_the_node_that_has_it(tmp_path, clock):
    given = settings(tmp_path, members=["n1=10.0.0.1:2380", "n2=10.0.0.2:2380"])
    search = Discovery(EtcdLocation.of(given), given.etcd, lambda _: [], clock, threading.Event())
    with pytest.raises(Invalid, match=r"as n1=127\.0\.0\.1:2380"):
        search.run()


def test_a_restart_with_data_needs_no_name_server_unless_the_address_is_another(
    tmp_path, monkeypatch
):
    given = settings(tmp_path, host="", discover="judicators")
    assert find_location(given, lambda _: []) is None
    wal = tmp_path / "etcd" / "data" / "member" / "wal"
    wal.mkdir(parents=True)
    (wal / "0.wal").touch()
    me = EtcdMember(id=1, name="n1", peers=("http://10.0.0.1:2380",), clients=(), learner=False)
    EtcdLocation.of(given).remember([me])
    assert find_location(given, lambda _: []) is None
    monkeypatch.setattr(discovery, "_is_own", "10.0.0.1".__eq__)
    found = find_location(given, lambda _: [])
    assert found is not None
    assert found.host == "10.0.0.1"


def test_a_list_of_members_that_cannot_be_read_is_none(location):
    location.folder.mkdir()
    assert location.remembered() == []
    (location.folder / "members.json").write_bytes(b"{")
    assert location.remembered() == []


def test_data_that_are_set_aside_are_kept_each_time(location):
    for number in (1, 2):
        location.data.mkdir(parents=True)
        (location.data / "which").write_text(str(number))
        assert (set_aside(location.data) / "which").read_text() == str(number)
    assert not location.data.exists()


def test_etcds_log_keeps_its_levels_and_fields(caplog):
    output = EtcdOutput()
    line = {"level": "warn", "ts": "now", "msg": "slow", "name": "n1", "args": [1]}
    with caplog.at_level(logging.INFO):
        output.log(msgspec.json.encode(line))
        output.log(json.dumps({"level": "fatal", "msg": "no", "error": "disk full"}).encode())
    slow, fatal = caplog.records
    assert (slow.levelname, slow.getMessage()) == ("WARNING", "slow")
    assert vars(slow)["details"] == {"name": "n1", "args": [1]}
    assert fatal.levelname == "ERROR"
    assert output.complaint == "no disk full"


def test_a_line_that_is_no_json_is_kept_as_it_is(caplog):
    output = EtcdOutput()
    with caplog.at_level(logging.INFO):
        output.log(b"panic: \xff")
    assert output.complaint == "panic: �"
    assert vars(caplog.records[0])["raw"] == "panic: �"
