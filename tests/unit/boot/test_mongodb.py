"""What the mongodb service decides by itself: which lines matter, who hangs, who is dead, who fits in."""

import json
import logging
import threading
from typing import Any

import pytest

from accord.boot.child_server import MongodOutput
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.membership import Membership, SilentMembers, check_host
from accord.boot.mongodb.service import HangDetector
from accord.clock import SystemClock
from accord.config import MongodbSettings, NodeSettings, Settings
from accord.core.model.errors import Invalid, Unavailable
from accord.stores.mongodb.client import shared_key
from tests.support.clock import FakeClock


def a_line(severity="I", component="REPL", number=1, message="It is so", **details) -> bytes:
    told = {"s": severity, "c": component, "id": number, "msg": message, "attr": details}
    return json.dumps(told).encode()


@pytest.fixture
def logged(caplog):
    caplog.set_level(logging.DEBUG, "accord.mongodb")
    return caplog


@pytest.mark.parametrize(
    ("line", "level"),
    [
        (a_line("E"), logging.ERROR),
        (a_line("W"), logging.WARNING),
        (a_line("F"), logging.CRITICAL),
        (a_line("I", number=21450), logging.INFO),  # an election was won
        (a_line("I", "NETWORK", number=22943), logging.DEBUG),  # a connection
        (a_line("D2"), logging.DEBUG),
    ],
)
def test_a_line_of_mongod_is_logged_at_its_level_and_noise_below_it(logged, line, level):
    MongodOutput().log(line)
    (record,) = logged.records
    assert (record.levelno, record.getMessage()) == (level, "It is so")
    assert vars(record)["component"]


def test_what_users_store_does_not_get_into_the_log(logged):
    MongodOutput().log(a_line("W", "COMMAND", command={"insert": "tasks", "source": "print(1)"}))
    assert "print(1)" not in str(vars(logged.records[0]))


def test_the_last_complaint_says_why_mongod_ended(logged):
    output = MongodOutput()
    output.log(a_line("E", "CONTROL", message="No listener", error="Address already in use"))
    output.log(a_line("I", message="Now exiting"))
    assert output.complaint == "No listener Address already in use"
    output.log(b"Error parsing command line: unrecognised option")
    assert "unrecognised" in output.complaint
    output.log(b'["no", "object"]')
    assert logged.records[-1].levelno == logging.WARNING


def test_only_a_mongod_that_answered_before_can_hang():
    clock = FakeClock()
    pulse = HangDetector(clock, 10.0)
    for _ in range(20):  # it reads its journal
        clock.advance(5.0)
        assert not pulse.note(answered=False)
    assert not pulse.note(answered=True)
    clock.advance(100.0)  # the machine slept
    assert not pulse.note(answered=False)
    assert not pulse.note(answered=False)
    assert pulse.note(answered=False)
    assert not pulse.note(answered=True)


def test_a_member_is_dead_after_the_whole_time_of_silence():
    clock = FakeClock()
    silence = SilentMembers(clock, 60.0)
    assert not silence.longest({"a:1", "b:1"})
    clock.advance(59.0)
    assert not silence.longest({"a:1"})
    clock.advance(1.0)
    assert silence.longest({"a:1", "b:1"}) == {"a:1"}, "b answered meanwhile"
    silence.forget()
    assert not silence.longest({"a:1"})


def test_the_membership_is_seen_to_again_whatever_went_wrong(monkeypatch):
    looks = iter([KeyError("votingMembersCount"), Unavailable(), None])
    seen = threading.Event()

    def look(_: Membership) -> bool:
        error = next(looks, None)
        if error:
            raise error
        seen.set()
        return True

    monkeypatch.setattr(Membership, "_look", look)
    others: Any = None  # asked by nobody here
    membership = Membership(a_location("127.0.0.1"), others, others, SystemClock(), others, 60.0)
    membership.start()
    assert seen.wait(20.0)
    membership.stop()
    assert membership.fault is None


def a_location(host: str, **changes) -> MongodLocation:
    node = NodeSettings(role="judicator", name="a", host=host)
    return MongodLocation.of(Settings(data="d", node=node, mongodb=MongodbSettings(**changes)))


@pytest.mark.parametrize(
    ("host", "address", "local"),
    [
        ("127.0.0.1", "127.0.0.1:27017", "127.0.0.1:27017"),
        ("::1", "[::1]:27017", "[::1]:27017"),
        ("a.example", "a.example:27017", "127.0.0.1:27017"),
    ],
)
def test_a_node_knows_its_address_for_others_and_for_itself(host, address, local):
    location = a_location(host)
    assert (location.address, location.local) == (address, local)


def test_loopback_and_real_hosts_do_not_mix():
    check_host(a_location("127.0.0.1"), {"b": "localhost:27018"})
    check_host(a_location("a.example"), {"b": "b.example:27017"})
    for own, other in (("127.0.0.1", "b.example:1"), ("a.example", "[::1]:1")):
        with pytest.raises(Invalid, match=r"node\.host"):
            check_host(a_location(own), {"b": other})


def test_too_small_a_cache_is_refused_before_mongod_does():
    with pytest.raises(Invalid, match=r"mongodb\.cache"):
        a_location("127.0.0.1", cache=0.1)


def test_a_key_file_is_read_as_mongod_reads_it(tmp_path):
    file = tmp_path / "key"
    file.write_text("abc def\nghi=\n")
    assert shared_key(None, str(file)) == "abcdefghi="  # type: ignore[arg-type]  # etcd is not asked
    for bad in ("short", "no-dash-allowed"):
        file.write_text(bad)
        with pytest.raises(Invalid, match="openssl rand"):
            shared_key(None, str(file))  # type: ignore[arg-type]  # see above
    with pytest.raises(Invalid, match="cannot be read"):
        shared_key(None, str(tmp_path / "absent"))  # type: ignore[arg-type]  # see above
