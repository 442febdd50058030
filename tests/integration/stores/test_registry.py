"""The registries satisfy the Registry contract, plus cases specific to each backend."""

import shutil
import tempfile
from pathlib import Path

import pytest

from accord.core.model.errors import Corrupt, Unavailable
from accord.ports.registry import RegisteredJudicator
from accord.stores.etcd.client import EtcdClient
from accord.stores.etcd.registry import EtcdRegistry
from accord.stores.sqlite import StaticRegistry
from tests.support.memory import MemoryRegistry
from tests.support.suites.registry_suite import (
    MEMBER,
    TTL_SECONDS,
    RegistrySuite,
    SharedRegistrySuite,
)
from tests.support.waiting import poll_until


class TestMemoryRegistry(SharedRegistrySuite):
    def open_registry(self, clock):
        return MemoryRegistry(clock)


class TestFixedRegistry(RegistrySuite):
    def setup_method(self):
        self.directory = Path(tempfile.mkdtemp(prefix="accord-"))
        super().setup_method()

    def teardown_method(self):
        shutil.rmtree(self.directory)

    def open_registry(self, clock):
        return StaticRegistry([MEMBER], self.directory / "store" / "term")

    def test_the_members_are_those_of_the_configuration(self):
        self.registry.announce(
            RegisteredJudicator(name="other", address="10.0.0.1:7001"), TTL_SECONDS
        )
        self.registry.withdraw("j1")
        assert list(self.registry.judicators()) == [MEMBER]

    def test_sole_judicator_always_wins_the_election(self):
        assert self.campaign() < self.campaign()
        assert self.registry.campaign("other", TTL_SECONDS) is None

    def test_terms_rise_over_restarts(self):
        before = [self.campaign(), self.campaign()]
        self.registry = self.open_registry(self.clock)
        assert self.registry.leader() is None
        assert not self.registry.renew("j1", before[-1], TTL_SECONDS)
        assert self.campaign() > max(before)

    def test_without_a_term_file_campaign_fails_but_leader_is_known(self):
        elsewhere = StaticRegistry([MEMBER])
        assert elsewhere.campaign("j1", TTL_SECONDS) is None
        assert elsewhere.leader() == "j1"
        assert StaticRegistry([]).leader() is None

    def test_non_numeric_term_file_raises_corrupt(self):
        (self.directory / "store").mkdir()
        (self.directory / "store" / "term").write_text("many\n")
        with pytest.raises(Corrupt, match="must hold the number"):
            self.campaign()

    def test_unwritable_term_file_raises_unavailable(self):
        (self.directory / "store").write_text("a file where a directory is wanted")
        with pytest.raises(Unavailable, match="term"):
            self.campaign()


class TestEtcdRegistry(SharedRegistrySuite):
    """On a real etcd, where a lease's seconds are real ones."""

    ttl = 3.0
    etcd: EtcdClient

    @pytest.fixture(autouse=True, scope="class")
    @classmethod
    def _running(cls, etcd):
        cls.etcd = EtcdClient(etcd.address)
        yield
        cls.etcd.close()

    def open_registry(self, clock):
        for key in self.etcd.list("accord/"):
            self.etcd.delete(key)
        return EtcdRegistry(self.etcd)

    def keep_renewing(self, seconds, renew):
        """etcd's clock cannot be moved, so renew until a lease of this length expires."""
        self.etcd.put("accord/timer", b"running", self.etcd.grant_lease(seconds))

        def has_expired():
            renew()
            return self.etcd.get("accord/timer") is None

        poll_until(has_expired, seconds + 20)

    def expect_after(self, seconds, predicate):
        poll_until(predicate, seconds + 20)

    def test_other_clients_see_leader_and_members(self):
        term = self.campaign()
        self.registry.announce(MEMBER, self.ttl)
        other = EtcdRegistry(EtcdClient(self.etcd.address))
        assert (other.leader(), list(other.judicators())) == ("j1", [MEMBER])
        assert other.renew("j1", term, self.ttl)

    def test_terms_increase_after_all_judicators_left(self):
        term = self.campaign()
        self.registry.resign("j1", term)
        self.registry = EtcdRegistry(self.etcd)
        assert self.campaign("j2") > term

    def test_an_announcement_that_was_lost_is_made_again(self):
        self.registry.announce(MEMBER, self.ttl)
        EtcdRegistry(self.etcd).withdraw("j1")
        self.registry.announce(MEMBER, self.ttl)
        assert list(self.registry.judicators()) == [MEMBER]

    def test_unreadable_leader_key_raises_corrupt(self):
        self.etcd.put("accord/leader", b"me")
        with pytest.raises(Corrupt, match="accord/leader"):
            self.registry.leader()
