"""An executor can discover all judicators as long as one that it knows responds."""

from __future__ import annotations

import errno

import pytest

from accord.core.model.errors import NoResponse, Unavailable
from accord.ports.registry import RegisteredJudicator
from accord.rpc.discovery import MAX_DEPARTED_ADDRESSES, JudicatorDirectory, KnownNodes


class Judicators:
    """Fake judicators that respond with the current member list."""

    def __init__(self, *members: str) -> None:
        self.members = list(members)
        self.unreachable: set[str] = set()
        self.queried: list[str] = []
        self.saved: list[KnownNodes] = []

    def ask(self, address: str) -> list[RegisteredJudicator]:
        self.queried.append(address)
        if address in self.unreachable or address not in self.members:
            raise NoResponse(tried=address)
        return [RegisteredJudicator(name=f"name of {a}", address=a) for a in self.members]


def addresses_in(directory: JudicatorDirectory) -> list[str]:
    return [member.address for member in directory.judicators()]


def test_responding_judicator_lists_the_others_and_is_reused():
    cluster = Judicators("a", "b", "c")
    directory = JudicatorDirectory(["x", "b"], KnownNodes(), cluster.ask, cluster.saved.append)
    assert addresses_in(directory) == addresses_in(directory) == ["a", "b", "c"]
    assert cluster.queried == ["x", "b", "b"]
    assert cluster.saved == [KnownNodes(judicators=("a", "b", "c"))]


def test_another_judicator_is_asked_if_one_is_unreachable():
    cluster = Judicators("a", "b")
    directory = JudicatorDirectory(["a"], KnownNodes(), cluster.ask, cluster.saved.append)
    assert addresses_in(directory) == ["a", "b"]
    cluster.unreachable = {"a"}
    assert addresses_in(directory) == ["a", "b"]
    cluster.queried.clear()
    addresses_in(directory)
    assert cluster.queried == ["b"]
    cluster.unreachable = {"a", "b"}
    with pytest.raises(Unavailable):
        directory.judicators()


def test_replacement_of_all_judicators_is_discovered_and_saved():
    cluster = Judicators("a", "b")
    directory = JudicatorDirectory(["a"], KnownNodes(), cluster.ask, cluster.saved.append)
    addresses_in(directory)
    cluster.members = ["b", "c"]
    addresses_in(directory)
    cluster.members = ["c"]
    assert addresses_in(directory) == ["c"]
    assert cluster.saved[-1] == KnownNodes(judicators=("c",), departed=("b",))


def test_moved_judicators_are_found_through_the_seed_name():
    cluster = Judicators("10.0.0.1", "10.0.0.2")

    def ask(address: str) -> list[RegisteredJudicator]:
        return cluster.ask(cluster.members[0] if address == "judicators" else address)

    directory = JudicatorDirectory(["judicators"], KnownNodes(), ask, cluster.saved.append)
    assert addresses_in(directory) == ["10.0.0.1", "10.0.0.2"]
    cluster.members = ["10.0.0.7", "10.0.0.8"]
    assert addresses_in(directory) == ["10.0.0.7", "10.0.0.8"]


@pytest.mark.parametrize("survivor", ["responder", "other"])
@pytest.mark.parametrize("node_restarts", [False, True])
def test_a_list_of_only_dead_judicators_does_not_cut_a_node_off(survivor: str, node_restarts: bool):
    """Two have left the registry to restart, and the lease of a dead one has not ended yet."""
    cluster = Judicators("responder", "other", "dead")
    listed = ["responder", "other", "dead"]

    def ask(address: str) -> list[RegisteredJudicator]:
        return [member for member in cluster.ask(address) if member.address in listed]

    directory = JudicatorDirectory(
        [], KnownNodes(judicators=("responder",)), ask, cluster.saved.append
    )
    addresses_in(directory)
    listed[:] = ["dead"]
    assert addresses_in(directory) == ["dead"]

    listed[:] = cluster.members = [survivor]
    if node_restarts:
        directory = JudicatorDirectory([], cluster.saved[-1], ask, cluster.saved.append)

    assert addresses_in(directory) == [survivor]


def test_only_the_addresses_that_departed_last_are_remembered():
    cluster = Judicators("stable")
    directory = JudicatorDirectory(["stable"], KnownNodes(), cluster.ask, cluster.saved.append)
    moves = [f"10.0.0.{number}" for number in range(20)]

    for address in moves:
        cluster.members = ["stable", address]
        addresses_in(directory)

    assert cluster.saved[-1].departed == tuple(reversed(moves[-1 - MAX_DEPARTED_ADDRESSES : -1]))


def test_the_responder_is_remembered_however_many_depart_with_it():
    cluster = Judicators("dead")
    gone = tuple(f"judicator-{number}" for number in range(MAX_DEPARTED_ADDRESSES))
    saved = KnownNodes(judicators=gone, departed=("restarting",))

    def ask(address: str) -> list[RegisteredJudicator]:
        return cluster.ask("dead" if address == "restarting" else address)

    addresses_in(JudicatorDirectory([], saved, ask, cluster.saved.append))

    assert cluster.saved[-1].departed[0] == "restarting"


def test_a_departed_judicator_does_not_hide_why_the_others_fail():
    def ask(address: str) -> list[RegisteredJudicator]:
        if address == "departed":
            raise NoResponse(tried=address)
        raise Unavailable("The registry of judicators cannot be read.")

    saved = KnownNodes(judicators=("a",), departed=("departed",))

    with pytest.raises(Unavailable, match="registry"):
        JudicatorDirectory([], saved, ask, lambda _: None).judicators()


def test_addresses_that_did_not_fit_on_the_disk_are_saved_later():
    cluster = Judicators("a", "b")
    is_disk_full = True

    def save(known: KnownNodes) -> None:
        if is_disk_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        cluster.saved.append(known)

    directory = JudicatorDirectory(["a"], KnownNodes(), cluster.ask, save)
    assert addresses_in(directory) == ["a", "b"]

    is_disk_full = False
    addresses_in(directory)

    assert cluster.saved == [KnownNodes(judicators=("a", "b"))]
