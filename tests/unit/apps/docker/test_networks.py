"""A network has one member, for which it is the default network, or none if it is internal."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.docker.config import parse_endpoints, parse_network
from accord.apps.docker.errors import BadRequest, Conflict, DaemonError, Missing, Unsupported
from accord.apps.docker.networks import Membership, Networks
from tests.support.clock import FakeClock


@pytest.fixture
def networks() -> Networks:
    table = Networks(FakeClock())
    table.create(parse_network({"Name": "outer"}))
    table.create(parse_network({"Name": "inner", "Internal": True}))
    return table


def resolve(networks: Networks, mode: str, **endpoints: Any) -> Membership:
    body = {"NetworkingConfig": {"EndpointsConfig": endpoints}}
    return networks.resolve(mode, parse_endpoints(body))


@pytest.mark.parametrize(
    ("mode", "endpoints", "has_route"),
    [
        ("", [], True),
        ("default", ["default"], True),
        ("bridge", [], True),
        ("none", [], False),
        ("outer", [], True),
        ("inner", ["inner"], False),
        ("default", ["inner"], False),
        ("inner", ["inner", "outer"], True),
    ],
)
def test_a_container_has_a_route_if_one_of_its_networks_has(
    networks: Networks, mode: str, endpoints: list[str], has_route: bool
) -> None:
    assert resolve(networks, mode, **dict.fromkeys(endpoints)).has_route == has_route


@pytest.mark.parametrize("name", ["inner", "none"])
def test_a_network_has_no_route_under_its_id_either(networks: Networks, name: str) -> None:
    assert not resolve(networks, networks.find(name).id[:12]).has_route


@pytest.mark.parametrize("mode", ["outer", "inner"])
def test_a_second_member_is_refused(networks: Networks, mode: str) -> None:
    networks.join("first", resolve(networks, "outer"))

    with pytest.raises(Unsupported, match="a second container on the network outer"):
        networks.check_vacant(resolve(networks, mode, outer={}), set())


def test_a_removed_or_lost_member_makes_room(networks: Networks) -> None:
    membership = resolve(networks, "outer")
    networks.join("first", membership)

    networks.check_vacant(membership, {"first"})
    networks.leave("first")
    networks.check_vacant(membership, set())


@pytest.mark.parametrize("mode", ["default", "none"])
def test_predefined_networks_have_many_members_without_names(networks: Networks, mode: str) -> None:
    membership = resolve(networks, mode)
    networks.join("first", membership)

    networks.check_vacant(membership, set())
    assert membership.list_host_names("box", "f" * 64) == []


def test_a_member_has_the_names_that_dockers_dns_knows(networks: Networks) -> None:
    membership = resolve(networks, "inner", inner={"Aliases": ["web", "app"]})

    assert membership.list_host_names("app", "0123456789abcdef") == [
        *("app", "app.inner"),
        *("0123456789ab", "0123456789ab.inner"),
        *("web", "web.inner"),
    ]


@pytest.mark.parametrize(
    ("mode", "endpoints", "error", "text"),
    [
        ("host", {}, Unsupported, "network host"),
        ("container:other", {}, Unsupported, "container:other"),
        ("outer", {"outer": {"IPAMConfig": {"IPv4Address": "10.0.0.2"}}}, Unsupported, "IPAM"),
        ("outer", {"outer": {"MacAddress": "02:00:00:00:00:01"}}, Unsupported, "MacAddress"),
        ("outer", {"outer": {"Links": ["db"]}}, Unsupported, "links"),
        ("outer", {"outer": {"Aliases": ["a b"]}}, Unsupported, "alias"),
        ("bridge", {"bridge": {"Aliases": ["web"]}}, BadRequest, "user-defined"),
        ("none", {"outer": {}}, BadRequest, "none"),
        ("absent", {}, Missing, "network absent not found"),
    ],
)
def test_an_endpoint_is_honoured_or_rejected_by_name(
    networks: Networks, mode: str, endpoints: dict[str, Any], error: type[DaemonError], text: str
) -> None:
    with pytest.raises(error, match=text) as raised:
        resolve(networks, mode, **endpoints)
    assert raised.type is error  # only a refusal is recorded


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"Driver": "overlay"}, "overlay"),
        ({"EnableIPv6": True}, "EnableIPv6"),
        ({"EnableIPv4": False}, "EnableIPv4"),
        ({"IPAM": {"Driver": "default", "Config": [{"Subnet": "10.9.0.0/16"}]}}, "IPAM"),
        ({"Options": {"com.docker.network.bridge.enable_ip_masquerade": "false"}}, "Options"),
        ({"Scope": "swarm"}, "Scope"),
    ],
)
def test_a_networks_other_settings_are_refused_by_name(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(Unsupported, match=text):
        parse_network({"Name": "net", **fields})


@pytest.mark.parametrize("name", ["outer", "bridge", "none", "host", "default"])
def test_a_name_is_taken_once(networks: Networks, name: str) -> None:
    with pytest.raises(Conflict):
        networks.create(parse_network({"Name": name}))


def test_a_predefined_network_cannot_be_removed(networks: Networks) -> None:
    with pytest.raises(BadRequest, match="pre-defined"):
        networks.remove(networks.find("none"))
