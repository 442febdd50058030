"""The registries keep the port's contract; then what only some of them promise."""

import shutil
import tempfile
import time
from pathlib import Path

import pytest

from accord.core.model.errors import Corrupt, Unavailable
from accord.ports.registry import Member
from accord.stores.etcd.client import Etcd
from accord.stores.etcd.registry import EtcdRegistry
from accord.stores.sqlite import FixedRegistry
from tests.support.memory import MemoryRegistry
from tests.support.suites.registry_suite import MEMBER, TTL, RegistrySuite, SharedRegistrySuite
from tests.support.waiting import until


class TestMemoryRegistry(SharedRegistrySuite):
    def open_registry(self, clock):
        return MemoryRegistry(clock)


class TestFixedRegistry(RegistrySuite):
    def setup_method(self):
        self.folder = Path(tempfile.mkdtemp(prefix="accord-"))
        super().setup_method()

    def teardown_method(self):
        shutil.rmtree(self.folder)

    def open_registry(self, clock):
        return FixedRegistry([MEMBER], self.folder / "store" / "term")

    def test_the_members_are_those_of_the_configuration(self):
        self.registry.announce(Member(name="other", address="10.0.0.1:7001"), TTL)
        self.registry.withdraw("j1")
        assert list(self.registry.judicators()) == [MEMBER]

    def test_the_one_judicator_leads_whenever_it_asks(self):
        assert self.campaign() < self.campaign()
        assert self.registry.campaign("other", TTL) is None

    def test_terms_rise_over_restarts(self):
        before = [self.campaign(), self.campaign()]
        self.registry = self.open_registry(self.clock)
        assert self.registry.leader() is None
        assert not self.registry.renew("j1", before[-1], TTL)
        assert self.campaign() > max(before)

    def test_without_a_file_for_terms_nobody_campaigns_but_the_leader_is_known(self):
        elsewhere = FixedRegistry([MEMBER])
        assert elsewhere.campaign("j1", TTL) is None
        assert elsewhere.leader() == "j1"
        assert FixedRegistry([]).leader() is None

    def test_a_file_that_holds_no_number_is_told_of(self):
        (self.folder / "store").mkdir()
        (self.folder / "store" / "term").write_text("many\n")
        with pytest.raises(Corrupt, match="must hold the number"):
            self.campaign()

    def test_a_file_that_cannot_be_written_is_told_of(self):
        (self.folder / "store").write_text("a file where a directory is wanted")
        with pytest.raises(Unavailable, match="term"):
            self.campaign()


class TestEtcdRegistry(SharedRegistrySuite):
    """On a real etcd, where a lease's seconds are real ones."""

    ttl = 3.0
    etcd: Etcd

    @pytest.fixture(autouse=True, scope="class")
    @classmethod
    def _running(cls, etcd):
        cls.etcd = Etcd(etcd.address)
        yield
        cls.etcd.close()

    def open_registry(self, clock):
        for key in self.etcd.list("accord/"):
            self.etcd.delete(key)
        return EtcdRegistry(self.etcd)

    def pass_time(self, seconds):
        time.sleep(seconds)  # noqa: TID251  # etcd's clock cannot be moved

    def expect_after(self, seconds, told):
        until(told, seconds + 20)

    def test_others_see_it_too(self):
        term = self.campaign()
        self.registry.announce(MEMBER, self.ttl)
        other = EtcdRegistry(Etcd(self.etcd.address))
        assert (other.leader(), list(other.judicators())) == ("j1", [MEMBER])
        assert other.renew("j1", term, self.ttl)

    def test_terms_rise_though_all_judicators_were_away(self):
        term = self.campaign()
        self.registry.resign("j1", term)
        self.registry = EtcdRegistry(self.etcd)
        assert self.campaign("j2") > term

    def test_an_announcement_that_was_lost_is_made_again(self):
        self.registry.announce(MEMBER, self.ttl)
        EtcdRegistry(self.etcd).withdraw("j1")
        self.registry.announce(MEMBER, self.ttl)
        assert list(self.registry.judicators()) == [MEMBER]

    def test_what_cannot_be_read_is_told_of(self):
        self.etcd.put("accord/leader", b"me")
        with pytest.raises(Corrupt, match="accord/leader"):
            self.registry.leader()
