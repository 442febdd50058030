"""Which judicator is spoken to: spread evenly, away from what fails, back when it returns."""

from __future__ import annotations

from collections import Counter

import pytest

from accord.clock import SystemIds
from accord.core.model.errors import Unavailable
from accord.ports.registry import Member
from accord.rpc.failover import REST, SPREAD, Choice
from tests.support.clock import FakeClock
from tests.support.memory.registry import MemoryRegistry

TTL = 1000.0


class World:
    """Judicators that come and go."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.registry = MemoryRegistry(self.clock)
        for name in "abc":
            self.announce(name)

    def announce(self, name: str) -> None:
        self.registry.announce(Member(name=name, address=f"{name}:1"), TTL)

    def choice(self, name: str = "e1", **more) -> Choice:
        return Choice(self.registry, name, self.clock, SystemIds(), **more)


@pytest.fixture
def world(monkeypatch):
    # what its thread would do is done by hand
    monkeypatch.setattr("accord.clock.Loop.start", lambda self: None)
    return World()


def test_choosers_spread_over_the_judicators(world):
    firsts = Counter(world.choice(f"e{n}").addresses()[0] for n in range(300))
    assert len(firsts) == 3
    assert all(70 <= number <= 130 for number in firsts.values())


def test_the_order_stays_while_nothing_happens(world):
    choice = world.choice()
    assert choice.addresses() == choice.addresses() == world.choice().addresses()


def test_who_failed_comes_last_and_returns_to_its_place_later(world):
    choice = world.choice()
    first, second, third = choice.addresses()
    choice.failed(first)
    assert choice.addresses() == [second, third, first]
    world.clock.advance(REST + SPREAD)
    assert choice.addresses() == [first, second, third]


def test_a_judicator_that_comes_back_is_not_overrun(world):
    choices = [world.choice(f"e{n}") for n in range(60)]
    firsts = [choice.addresses()[0] for choice in choices]
    world.registry.withdraw("a")
    for choice in choices:
        choice._look()
        assert "a:1" not in choice.addresses()
    world.announce("a")
    turned = []
    for _ in range(11):
        for choice in choices:
            choice._look()
        turned.append(sum(choice.addresses()[0] == "a:1" for choice in choices))
        world.clock.advance(SPREAD / 10)
    assert turned[0] < turned[5] < turned[-1]
    assert [choice.addresses()[0] for choice in choices] == firsts


def test_one_that_hangs_is_told_of_when_its_announcement_ends(world):
    left: list[str] = []
    choice = world.choice(moved=left.append)
    first = choice.addresses()[0]
    world.registry.withdraw(first[0])
    choice._look()
    choice._look()
    assert left == [first]


def test_the_last_list_stays_while_the_registry_is_away_or_empty(world, monkeypatch):
    choice = world.choice()
    known = choice.addresses()
    for name in "abc":
        world.registry.withdraw(name)
    choice._look()
    assert choice.addresses() == known

    def away():
        raise Unavailable

    monkeypatch.setattr(world.registry, "judicators", away)
    assert choice.addresses() == known
    with pytest.raises(Unavailable):
        world.choice().addresses()
