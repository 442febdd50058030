"""An executor can discover all judicators as long as one that it knows responds."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from accord.core.model.errors import NoResponse, Unavailable
from accord.ports.registry import RegisteredJudicator
from accord.rpc.discovery import JudicatorDirectory


class Judicators:
    """Fake judicators that respond with the current member list."""

    def __init__(self, *members: str) -> None:
        self.members = list(members)
        self.unreachable: set[str] = set()
        self.queried: list[str] = []
        self.saved: list[Sequence[str]] = []

    def ask(self, address: str) -> list[RegisteredJudicator]:
        self.queried.append(address)
        if address in self.unreachable or address not in self.members:
            raise NoResponse(tried=address)
        return [RegisteredJudicator(name=f"name of {a}", address=a) for a in self.members]


def addresses_in(directory: JudicatorDirectory) -> list[str]:
    return [member.address for member in directory.judicators()]


def test_responding_judicator_lists_the_others_and_is_reused():
    cluster = Judicators("a", "b", "c")
    directory = JudicatorDirectory(["x", "b"], cluster.ask, cluster.saved.append)
    assert addresses_in(directory) == addresses_in(directory) == ["a", "b", "c"]
    assert cluster.queried == ["x", "b", "b"]
    assert cluster.saved == [["a", "b", "c"]]


def test_another_judicator_is_asked_if_one_is_unreachable():
    cluster = Judicators("a", "b")
    directory = JudicatorDirectory(["a"], cluster.ask, cluster.saved.append)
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
    directory = JudicatorDirectory(["a"], cluster.ask, cluster.saved.append)
    addresses_in(directory)
    cluster.members = ["b", "c"]
    addresses_in(directory)
    cluster.members = ["c"]
    assert addresses_in(directory) == ["c"]
    assert cluster.saved[-1] == ["c"]


def test_moved_judicators_are_found_through_the_seed_name():
    cluster = Judicators("10.0.0.1", "10.0.0.2")

    def ask(address: str) -> list[RegisteredJudicator]:
        return cluster.ask(cluster.members[0] if address == "judicators" else address)

    directory = JudicatorDirectory(["judicators"], ask, cluster.saved.append)
    assert addresses_in(directory) == ["10.0.0.1", "10.0.0.2"]
    cluster.members = ["10.0.0.7", "10.0.0.8"]
    assert addresses_in(directory) == ["10.0.0.7", "10.0.0.8"]


def test_a_judicator_that_responds_is_kept_although_its_list_omits_it():
    """It has left the registry to restart, and the lease of a dead one has not ended yet."""
    cluster = Judicators("seed", "restarting", "dead")
    listed = ["restarting", "dead"]

    def ask(address: str) -> list[RegisteredJudicator]:
        return [member for member in cluster.ask(address) if member.address in listed]

    directory = JudicatorDirectory(["seed"], ask, cluster.saved.append)
    addresses_in(directory)
    cluster.unreachable = {"seed", "dead"}

    listed[:] = ["dead"]
    assert addresses_in(directory) == ["dead"]
    listed[:] = ["restarting"]

    assert addresses_in(directory) == ["restarting"]
    assert all("restarting" in addresses for addresses in cluster.saved)
