"""Judicator selection: even spread, failover and gradual failback."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace

import pytest

from accord.core.model.errors import Unavailable
from accord.ports.registry import RegisteredJudicator
from accord.rpc.failover import MIN_PENALTY_SECONDS, REBALANCE_JITTER_SECONDS, JudicatorSelector
from accord.system.clock import SystemIds
from tests.support.clock import FakeClock
from tests.support.memory.registry import MemoryRegistry

TTL = 1000.0


class World:
    """Judicators that come and go."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.registry = MemoryRegistry(self.clock)
        self.steps: list[Callable[[], float]] = []
        for name in "abc":
            self.announce(name)

    def announce(self, name: str) -> None:
        self.registry.announce(RegisteredJudicator(name=name, address=f"{name}:1"), TTL)

    def make_loop(self, _name: str, step: Callable[[], float], _clock: object) -> SimpleNamespace:
        """Stand in for a background loop, whose step only ``refresh`` runs."""
        self.steps.append(step)
        return SimpleNamespace(start=lambda: None)

    def refresh(self) -> None:
        for step in self.steps:
            step()

    def choice(self, name: str = "e1", **extra) -> JudicatorSelector:
        return JudicatorSelector(self.registry, name, self.clock, SystemIds(), **extra)


@pytest.fixture
def world(monkeypatch):
    world = World()
    monkeypatch.setattr("accord.rpc.failover.BackgroundLoop", world.make_loop)
    return world


def test_clients_spread_over_the_judicators(world):
    firsts = Counter(world.choice(f"e{n}").addresses()[0] for n in range(300))
    assert len(firsts) == 3
    assert all(70 <= number <= 130 for number in firsts.values())


def test_a_client_knows_which_judicator_another_node_prefers(world):
    gateway = world.choice("gateway")
    for name in map(str, range(10)):
        assert gateway.addresses(name) == world.choice(name).addresses()


def test_the_order_stays_while_nothing_happens(world):
    choice = world.choice()
    assert choice.addresses() == choice.addresses() == world.choice().addresses()


def test_failed_judicator_is_tried_last_for_a_while(world):
    choice = world.choice()
    first, second, third = choice.addresses()
    choice.record_failure(first)
    assert choice.addresses() == [second, third, first]
    world.clock.advance(MIN_PENALTY_SECONDS + REBALANCE_JITTER_SECONDS)
    assert choice.addresses() == [first, second, third]


def test_the_leader_is_named_unless_it_has_just_failed(world):
    choice = world.choice()
    order = choice.addresses()
    assert choice.leader() is None
    leader = RegisteredJudicator(name="b", address="b:1", is_leader=True)
    world.registry.announce(leader, TTL)
    world.refresh()
    assert (choice.leader(), choice.addresses()) == ("b:1", order)
    choice.record_failure("b:1")
    assert choice.leader() is None
    world.clock.advance(MIN_PENALTY_SECONDS + REBALANCE_JITTER_SECONDS)
    assert choice.leader() == "b:1"


def test_a_judicator_that_comes_back_is_not_overrun(world):
    choices = [world.choice(f"e{n}") for n in range(60)]
    firsts = [choice.addresses()[0] for choice in choices]
    world.registry.withdraw("a")
    world.refresh()
    for choice in choices:
        assert "a:1" not in choice.addresses()
    world.announce("a")
    switched = []
    for _ in range(11):
        world.refresh()
        switched.append(sum(choice.addresses()[0] == "a:1" for choice in choices))
        world.clock.advance(REBALANCE_JITTER_SECONDS / 10)
    assert switched[0] < switched[5] < switched[-1]
    assert [choice.addresses()[0] for choice in choices] == firsts


def test_expired_announcement_is_reported_once_even_after_a_failover(world):
    left: list[str] = []
    choice = world.choice(on_departure=left.append)
    first = choice.addresses()[0]
    choice.record_failure(first)
    assert choice.addresses()[0] != first
    world.registry.withdraw(first[0])
    world.refresh()
    world.refresh()
    assert left == [first]


def test_last_list_is_kept_while_the_registry_is_down_or_empty(world, monkeypatch):
    choice = world.choice()
    addresses = choice.addresses()
    for name in "abc":
        world.registry.withdraw(name)
    world.refresh()
    assert choice.addresses() == addresses

    def away():
        raise Unavailable

    monkeypatch.setattr(world.registry, "judicators", away)
    assert choice.addresses() == addresses
    with pytest.raises(Unavailable):
        world.choice().addresses()
