"""The parts of the etcd service that need no etcd."""

import json
import logging
import socket
import threading

import msgspec
import pytest

from accord.boot.child_server import EtcdLogForwarder
from accord.boot.data_dir import move_aside
from accord.boot.etcd import advertised_host, discovery, local_client
from accord.boot.etcd.discovery import Discovery, PeerFinder, find_location
from accord.boot.etcd.paths import EtcdLocation, address_of
from accord.cli.admin.launcher import find_free_ports
from accord.config import Settings, load
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Invalid
from tests.support.clock import FakeClock


def make_settings(data="", role="judicator", host="127.0.0.1", **etcd) -> Settings:
    node = {"role": role, "host": host, "name": "n1", "tls": False}
    return load(None, {}, {"data": str(data), "node": node, "etcd": etcd})


@pytest.fixture
def location(tmp_path):
    (port,) = find_free_ports(1)
    return EtcdLocation.from_settings(make_settings(tmp_path, peer_port=port))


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
    ],
)
def test_only_members_with_remote_peers_listen_on_all_interfaces(host, role, listen, local):
    settings = make_settings(role=role, host=host)
    assert (EtcdLocation.from_settings(settings).listen_host, local_client(settings).address) == (
        listen,
        local,
    )


def test_dns_discovery_identifies_the_node_by_its_ip_address(tmp_path):
    names = {"judicators": ["192.0.2.1", "192.0.2.2"], socket.gethostname(): ["192.0.2.2"]}
    resolved = find_location(
        make_settings(tmp_path, host="", discover="judicators"), lambda n: names.get(n, [])
    )
    assert resolved is not None
    assert resolved.peer_url == "http://192.0.2.2:2380"
    settings = make_settings(tmp_path, host="", discover="judicators")
    assert advertised_host(settings, lambda n: names.get(n, [])) == "192.0.2.2"
    assert advertised_host(settings, lambda _: []) is None


def test_named_node_probes_only_its_peers(tmp_path, monkeypatch):
    names = {"judicators": ["192.0.2.1", "192.0.2.2"], "j1.judicators": ["192.0.2.1"]}
    settings = make_settings(tmp_path, host="j1.judicators", discover="judicators")
    probed: list[str] = []

    def ask_all(_, peers, **__):
        probed.extend(peers)
        return {}

    monkeypatch.setattr(discovery, "probe_peers", ask_all)
    PeerFinder(
        EtcdLocation.from_settings(settings),
        settings.etcd,
        lambda n: names.get(n, []),
    ).probe_all(bootstrapping=True)
    assert [address_of(url) for url in probed] == ["192.0.2.2:2380"]


def test_member_list_must_include_this_node(tmp_path, clock):
    settings = make_settings(tmp_path, members=["n1=10.0.0.1:2380", "n2=10.0.0.2:2380"])
    search = Discovery(
        EtcdLocation.from_settings(settings), settings.etcd, lambda _: [], clock, threading.Event()
    )
    with pytest.raises(Invalid, match=r"as n1=127\.0\.0\.1:2380"):
        search.run()


def test_restart_with_data_needs_no_dns_unless_the_address_changed(tmp_path, monkeypatch):
    settings = make_settings(tmp_path, host="", discover="judicators")
    assert find_location(settings, lambda _: []) is None
    wal = tmp_path / "etcd" / "data" / "member" / "wal"
    wal.mkdir(parents=True)
    (wal / "0.wal").touch()
    me = EtcdMember(id=1, name="n1", peers=("http://10.0.0.1:2380",), clients=(), learner=False)
    EtcdLocation.from_settings(settings).save_members([me])
    assert find_location(settings, lambda _: []) is None
    monkeypatch.setattr(discovery, "_is_local_address", "10.0.0.1".__eq__)
    resolved = find_location(settings, lambda _: [])
    assert resolved is not None
    assert resolved.host == "10.0.0.1"


def test_missing_or_corrupt_member_file_reads_as_empty(location):
    location.directory.mkdir()
    assert location.load_members() == []
    (location.directory / "members.json").write_bytes(b"{")
    assert location.load_members() == []


def test_each_archived_data_directory_is_preserved(location):
    for number in (1, 2):
        location.data_dir.mkdir(parents=True)
        (location.data_dir / "which").write_text(str(number))
        assert (move_aside(location.data_dir) / "which").read_text() == str(number)
    assert not location.data_dir.exists()


def test_etcds_log_keeps_its_levels_and_fields(caplog):
    output = EtcdLogForwarder()
    line = {"level": "warn", "ts": "now", "msg": "slow", "name": "n1", "args": [1]}
    with caplog.at_level(logging.INFO):
        output.log(msgspec.json.encode(line))
        output.log(json.dumps({"level": "fatal", "msg": "no", "error": "disk full"}).encode())
    slow, fatal = caplog.records
    assert (slow.levelname, slow.getMessage()) == ("WARNING", "slow")
    assert vars(slow)["details"] == {"name": "n1", "args": [1]}
    assert fatal.levelname == "ERROR"
    assert output.last_error == "no disk full"


def test_non_json_log_line_is_logged_raw(caplog):
    output = EtcdLogForwarder()
    with caplog.at_level(logging.INFO):
        output.log(b"panic: \xff")
    assert output.last_error == "panic: �"
    assert vars(caplog.records[0])["raw"] == "panic: �"
