"""Conformance tests for ``ports.registry.Registry``.

``RegistrySuite`` applies to every registry, including a static one with a single configured judicator.
``SharedRegistrySuite`` adds tests for competing judicators.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from accord.ports.clock import Clock
from accord.ports.registry import RegisteredJudicator, Registry
from tests.support.clock import FakeClock
from tests.support.concurrency import run_concurrently

MEMBER = RegisteredJudicator(name="j1", address="127.0.0.1:7001")
TTL_SECONDS = 10.0


class RegistrySuite:
    """Tests with a single judicator, ``MEMBER``. Subclass this and implement ``open_registry``."""

    ttl = TTL_SECONDS
    """The lifetime of announcements and terms, in seconds."""
    clock: FakeClock
    registry: Registry

    def open_registry(self, clock: Clock) -> Registry:
        """Return a new registry without a leader. A test may call this again to simulate a restart."""
        raise NotImplementedError(f"{type(self).__name__} must say how a registry is made")

    def setup_method(self) -> None:
        """Open a registry for each test."""
        self.clock = FakeClock()
        self.registry = self.open_registry(self.clock)

    def keep_renewing(self, seconds: float, renew: Callable[[], None]) -> None:
        """Call ``renew`` regularly while ``seconds`` pass. Override it if a real server enforces the TTLs."""
        for _ in range(3):
            self.clock.advance(seconds / 3)
            renew()

    def expect_after(self, seconds: float, predicate: Callable[[], bool]) -> None:
        """Advance the clock, then assert the predicate. A real server may take slightly longer."""
        self.clock.advance(seconds)
        assert predicate()

    def campaign(self, name: str = "j1") -> int:
        """Become the leader and return the term."""
        term = self.registry.campaign(name, self.ttl)
        assert term is not None
        return term

    def test_announced_judicator_is_listed(self) -> None:
        self.registry.announce(MEMBER, self.ttl)
        assert list(self.registry.judicators()) == [MEMBER]
        self.registry.announce(MEMBER, self.ttl)
        assert list(self.registry.judicators()) == [MEMBER]

    def test_withdraw_is_idempotent_and_ignores_unknown_names(self) -> None:
        self.registry.announce(MEMBER, self.ttl)
        for name in ("j1", "j1", "stranger"):
            self.registry.withdraw(name)

    def test_campaign_succeeds_if_there_is_no_leader(self) -> None:
        assert self.registry.leader() is None
        self.campaign()
        assert self.registry.leader() == "j1"

    def test_terms_rise_strictly(self) -> None:
        terms = []
        for _ in range(3):
            terms.append(self.campaign())
            self.registry.resign("j1", terms[-1])
        assert terms == sorted(set(terms))

    def test_a_term_holds_while_it_is_renewed(self) -> None:
        term = self.campaign()

        def renew() -> None:
            assert self.registry.renew("j1", term, self.ttl)

        self.keep_renewing(1.5 * self.ttl, renew)
        assert self.registry.leader() == "j1"

    def test_only_the_latest_term_of_its_holder_is_renewed(self) -> None:
        term = self.campaign()
        assert not self.registry.renew("j1", term + 1, self.ttl)
        assert not self.registry.renew("j1", term - 1, self.ttl)
        assert not self.registry.renew("j2", term, self.ttl)

    def test_a_resigned_term_is_over(self) -> None:
        term = self.campaign()
        self.registry.resign("j1", term)
        assert not self.registry.renew("j1", term, self.ttl)
        assert self.registry.leader() is None
        self.registry.resign("j1", term)

    def test_resigning_does_nothing_to_a_later_term(self) -> None:
        first = self.campaign()
        self.registry.resign("j1", first)
        second = self.campaign()
        self.registry.resign("j1", first)
        self.registry.resign("j2", second)
        assert self.registry.renew("j1", second, self.ttl)


class SharedRegistrySuite(RegistrySuite):
    """Additional tests for registries that several judicators share."""

    def test_announcements_expire_unless_renewed(self) -> None:
        other = RegisteredJudicator(name="j0", address="127.0.0.1:7002")
        self.registry.announce(MEMBER, self.ttl)
        self.registry.announce(other, self.ttl)
        assert list(self.registry.judicators()) == [other, MEMBER]
        self.keep_renewing(1.5 * self.ttl, partial(self.registry.announce, MEMBER, self.ttl))
        assert list(self.registry.judicators()) == [MEMBER]

    def test_a_renewed_announcement_may_change_the_address(self) -> None:
        self.registry.announce(MEMBER, self.ttl)
        moved = RegisteredJudicator(name="j1", address="127.0.0.1:7009")
        self.registry.announce(moved, self.ttl)
        assert list(self.registry.judicators()) == [moved]

    def test_a_withdrawn_announcement_is_gone(self) -> None:
        self.registry.announce(MEMBER, self.ttl)
        self.registry.withdraw("j1")
        assert list(self.registry.judicators()) == []

    def test_nobody_else_becomes_leader_while_a_term_holds(self) -> None:
        self.campaign()
        assert self.registry.campaign("j2", self.ttl) is None
        assert self.registry.leader() == "j1"

    def test_term_expires_after_its_ttl(self) -> None:
        term = self.campaign()
        self.expect_after(self.ttl, lambda: self.registry.leader() is None)
        assert not self.registry.renew("j1", term, self.ttl)
        assert self.campaign("j2") > term

    def test_concurrent_campaigns_elect_one_leader(self) -> None:
        rivals = [f"j{n}" for n in range(8)]
        terms = run_concurrently(
            [partial(self.registry.campaign, name, self.ttl) for name in rivals]
        )
        assert sum(term is not None for term in terms) == 1
        leader = self.registry.leader()
        assert leader is not None
        assert terms[rivals.index(leader)] is not None
