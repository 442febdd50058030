"""A node joins, stays and is shut out: by the judicator's own port, in a cluster with a real etcd that speaks
TLS, and on one machine.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from accord.boot.enrollment import NodeCertificate
from accord.clock import SystemIds
from accord.config import NodeSettings, Settings
from accord.core.cluster import join_token
from accord.core.cluster.join_token import JoinToken
from accord.core.cluster.node_identity import Peer
from accord.core.model.errors import (
    AccordError,
    Forbidden,
    Invalid,
    NameTaken,
    NotFound,
    Unavailable,
)
from accord.judicator.authorization import Permissions
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.ports.nodes import Application
from accord.ports.registry import Member
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import secured
from accord.rpc.server import RpcServer, Security
from accord.stores.etcd.client import Etcd, EtcdEntries, members_of
from accord.stores.nodes import (
    MOST,
    ClusterNodes,
    Entries,
    KeptEntries,
    NodeRecords,
    RevocationWatcher,
    find,
)
from accord.tls.authority import (
    Authority,
    holder_of,
    make_authority,
    new_key,
    print_of,
    request_for,
    serial_of,
    validity,
)
from accord.tls.credentials import Credentials
from tests.support.apps import judicator_apps
from tests.support.certified import DAY, Shifted, certified
from tests.support.etcds import EtcdServer
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore

DAYS = 90.0


class Running:
    """A judicator's port."""

    def __init__(self, folder: Path) -> None:
        self.clock = Shifted()
        self.authority = make_authority(folder / "authority", self.clock.now())
        self.folder = folder
        self.credentials = certified(self.authority, folder, "judicator", "j1")
        store = MemoryStore(self.clock)
        self.entries = self.begin_entries(store)
        self.roll = NodeRecords(self.entries, self.authority, self.clock)
        me = Peer(role="judicator", name="j1")
        self.vigil = RevocationWatcher(self.roll, self.authority, self.credentials, me, self.clock)
        self.vigil.look()
        self.service = JudicatorService(
            store=store,
            blobs=MemoryBlobs(self.clock),
            registry=MemoryRegistry(self.clock),
            clock=self.clock,
            ids=SystemIds(),
            signer=StoreSigner(store),
            apps=judicator_apps(),
            spool=folder / "uploads",
            nodes=ClusterNodes(self.authority, self.roll, self.clock, DAYS, self.members),
        )
        permits = Permissions(self.service.served.channel, store, lambda: self.vigil.revoked)
        security = Security(self.credentials.server, permits.channel_for)
        self.server = RpcServer(self.service.served, "127.0.0.1:0", self.clock, security=security)
        self.server.start()

    def begin_entries(self, store: MemoryStore) -> Entries:
        return KeptEntries(store, self.clock)

    def members(self) -> Sequence[str]:
        return ()

    def token(self, role: str = "executor", lasting: float = 60.0, **changes: object) -> str:
        fields = {"role": role, "expires": int(self.clock.now() + lasting), **changes}
        found = JoinToken(
            id=bytes.fromhex(SystemIds().token()[0]),
            judicators=(self.server.address,),
            **fields,  # type: ignore[arg-type]
        )
        return self.authority.invite(found)

    def trust(
        self, name: str, join: str = "", role: str = "executor", data: str = ""
    ) -> NodeCertificate:
        """That of a node as it starts."""
        node = NodeSettings(role=role, name=name, host="127.0.0.1", join=join)
        settings = Settings(data=str(self.folder / (data or name)), node=node)
        if role == "executor":
            from accord.boot.services import with_defaults

            settings = with_defaults(settings)
        there = [Member(name="j1", address=self.server.address)]
        return NodeCertificate(settings, self.clock, lambda: there)

    def start(
        self, name: str, join: str = "", role: str = "executor", data: str = ""
    ) -> Credentials:
        """Let a node start, and stop it again; what it has then."""
        trust = self.trust(name, join, role, data)
        trust.begin()
        trust.stop()
        return Credentials(self.folder / (data or name) / "node")

    def renew(self, name: str) -> None:
        """Ask for the next certificate of an executor, as it would itself."""
        known = Credentials(self.folder / name / "node")
        client = RemoteJudicator(lambda: [self.server.address], dial=secured(known.client))
        try:
            client.certify(Application(role="executor", name=name, request=request_for(new_key())))
        finally:
            client.close()

    def ping(self, known: Credentials) -> None:
        client = RemoteJudicator(lambda: [self.server.address], dial=secured(known.client))
        try:
            client.ping()
        finally:
            client.close()

    def stop(self) -> None:
        self.server.stop()


class RunningWithEtcd(Running):
    """The same in a cluster, with its etcd."""

    def begin_entries(self, store: MemoryStore) -> Entries:  # a cluster has them elsewhere
        self.etcd_server = EtcdServer(self.folder, self.credentials)
        self.etcd = Etcd(self.etcd_server.address, credentials=self.credentials)
        return EtcdEntries(self.etcd, self.clock)

    def members(self) -> Sequence[str]:
        return members_of(self.etcd)

    def stop(self) -> None:
        super().stop()
        self.etcd.close()
        self.etcd_server.stop()


@pytest.fixture(scope="module")
def with_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningWithEtcd]:
    running = RunningWithEtcd(tmp_path_factory.mktemp("nodes"))
    yield running
    running.stop()


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    running = Running(tmp_path_factory.mktemp("machine"))
    yield running
    running.stop()


@pytest.fixture(params=["machine", "with_etcd"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Running]:
    running: Running = request.getfixturevalue(request.param)
    yield running
    running.clock.ahead = 0.0


def test_a_node_joins_by_a_token_and_starts_again_without_one(cluster: Running) -> None:
    known = cluster.start("e1", cluster.token())
    cluster.ping(known)
    before = known.node.read_bytes()
    assert cluster.start("e1").node.read_bytes() == before
    assert not known.authority_key.exists()
    assert find(cluster.roll, "e1") == Peer(role="executor", name="e1")


def test_a_judicator_that_joins_can_let_others_in(with_etcd: RunningWithEtcd) -> None:
    cluster = with_etcd
    known = cluster.start("j2", cluster.token("judicator"), "judicator")
    assert Authority(known.authority.read_bytes(), known.authority_key.read_bytes())
    assert known.revoked.exists()
    assert (known.folder / "known_nodes.json").read_text().count(cluster.etcd.address) == 1


def test_a_token_lets_one_node_in_or_as_many_as_it_says(cluster: Running) -> None:
    once, often = cluster.token(), cluster.token(reusable=True)
    cluster.start("once-1", once)
    with pytest.raises(Forbidden, match="Another node has joined"):
        cluster.start("once-2", once)
    for name in ("often-1", "often-2"):
        cluster.ping(cluster.start(name, often))


def test_an_answer_that_was_lost_is_given_again(cluster: Running) -> None:
    token = cluster.token()
    trust = cluster.trust("lost", token)
    folder = cluster.folder / "lost" / "node"
    key = folder / "joining.key"
    trust.begin()
    trust.stop()
    used = folder.joinpath("node.pem").read_bytes()
    key.write_bytes(used[: used.index(b"-----BEGIN CERTIFICATE")])  # as if it had never heard
    folder.joinpath("node.pem").unlink()
    cluster.ping(cluster.start("lost", token))


@pytest.mark.parametrize(
    ("changes", "role", "told"),
    [
        ({"lasting": -1.0}, "executor", "has expired"),
        ({"role": "gateway"}, "executor", "for a node of the role gateway"),
    ],
)
def test_a_token_that_does_not_fit_is_refused(
    cluster: Running, changes: dict[str, object], role: str, told: str
) -> None:
    with pytest.raises(Forbidden, match=told):
        cluster.start("unfit", cluster.token(**changes), role)  # type: ignore[arg-type]


def test_a_token_that_was_revoked_lets_nobody_in(cluster: Running) -> None:
    token = cluster.token(reusable=True)
    cluster.roll.end(join_token.read(token))
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.start("too-late", token)


def test_a_node_knows_its_cluster_from_another_at_the_same_address(cluster: Running) -> None:
    other = Authority.make(cluster.clock.now())
    token = other.invite(
        JoinToken(
            id=b"12345678", role="executor", expires=2**33, judicators=(cluster.server.address,)
        )
    )
    with pytest.raises(Forbidden, match="join token is for another cluster"):
        cluster.start("misled", token)


def test_the_machines_of_a_stranger_join_under_the_stranger_s_name_and_keep_it(
    cluster: Running,
) -> None:
    token = cluster.token("public", reusable=True, owner="ada")
    with pytest.raises(Forbidden, match="--node-name ada-lab"):
        cluster.start("lab", token)
    with pytest.raises(Forbidden, match="for a node of the role public, not gateway"):
        cluster.start("ada-gate", token, "gateway")
    known = cluster.start("ada-pi", token)
    cluster.renew("ada-pi")
    assert holder_of(known.node.read_bytes()) == Peer(role="executor", name="ada-pi", owner="ada")
    (node,) = (one for one in cluster.roll.nodes() if one.name == "ada-pi")
    assert node.owner == "ada"
    with pytest.raises(Forbidden, match="does not allow ping"):
        cluster.ping(known)


def test_who_was_not_let_in_is_told_how(cluster: Running) -> None:
    for role, told in (("executor", "accord token create --node executor"), ("judicator", "init")):
        with pytest.raises(Invalid, match=told):
            cluster.start(f"outside-{role}", "", role)


def test_two_nodes_cannot_have_one_name_until_the_first_is_revoked(cluster: Running) -> None:
    cluster.start("twin", cluster.token())
    with pytest.raises(NameTaken, match="accord node revoke twin"):
        cluster.start("twin", cluster.token(), data="other")
    cluster.roll.revoke(find(cluster.roll, "twin"))
    cluster.ping(cluster.start("twin", cluster.token(), data="other"))


def test_who_is_revoked_is_shut_out_and_comes_back_by_a_new_token(cluster: Running) -> None:
    token = cluster.token()
    known = cluster.start("bad", token)
    cluster.ping(known)
    cluster.roll.revoke(find(cluster.roll, "executor/bad"))
    cluster.vigil.look()
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.ping(known)
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.ping(cluster.start("bad", token))  # that token was its former one
    cluster.ping(cluster.start("bad", cluster.token()))
    with pytest.raises(NotFound, match=r"executor/bad"):
        find(cluster.roll, "nobody")


def test_who_is_revoked_gets_no_new_certificate_before_judicators_hear_of_it(
    cluster: Running,
) -> None:
    cluster.start("hasty", cluster.token())
    cluster.renew("hasty")
    cluster.roll.revoke(find(cluster.roll, "hasty"))
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.renew("hasty")
    with pytest.raises(NotFound):
        find(cluster.roll, "hasty")


def test_a_certificate_that_is_made_while_its_node_is_revoked_is_revoked_too(
    cluster: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = cluster.start("racing", cluster.token()).node.read_bytes()
    peer = find(cluster.roll, "racing")
    second = certified(cluster.authority, cluster.folder / "new", "executor", "racing")
    put = cluster.entries.put

    def renewed_meanwhile(*arguments: Any) -> None:
        monkeypatch.undo()
        new = second.node.read_bytes()
        cluster.roll.note(peer, new, print_of(new), former=serial_of(first))
        put(*arguments)

    monkeypatch.setattr(cluster.entries, "put", renewed_meanwhile)
    cluster.roll.revoke(peer)
    assert {serial_of(first), serial_of(second.node.read_bytes())} <= cluster.roll.revoked().keys()


def test_who_is_revoked_stays_so_when_a_machine_becomes_a_cluster(
    machine: Running, with_etcd: RunningWithEtcd
) -> None:
    known = machine.start("old", machine.token())
    machine.start("good", machine.token())
    machine.roll.revoke(find(machine.roll, "old"))
    assert isinstance(machine.entries, KeptEntries)
    machine.entries.copy(with_etcd.entries)
    moved = NodeRecords(with_etcd.entries, machine.authority, machine.clock)
    assert serial_of(known.node.read_bytes()) in moved.revoked()
    assert find(moved, "good") == find(machine.roll, "good")


def test_who_is_revoked_cannot_use_its_token_again(cluster: Running) -> None:
    token = cluster.token()
    known = cluster.start("sly", token)
    key = known.node.read_bytes().partition(b"-----BEGIN CERTIFICATE")[0]
    assert not cluster.roll.revoke(find(cluster.roll, "sly"))
    known.node.unlink()
    known.install({known.folder / "joining.key": key})  # the one that the token was for
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.start("sly", token)


def test_a_token_that_still_lets_a_revoked_node_in_is_named(cluster: Running) -> None:
    token = cluster.token(reusable=True, lasting=365 * DAY)
    cluster.start("many-1", token)
    peer = find(cluster.roll, "many-1")
    for days in (0, DAYS + 1):  # until the certificate that was given for the token has expired
        cluster.clock.ahead = days * DAY
        new = certified(cluster.authority, cluster.folder / "new", "executor", lifetime=200 * DAY)
        certificate = new.node.read_bytes()
        cluster.roll.note(peer, certificate, print_of(certificate))
    cluster.clock.ahead = 0.0
    cluster.start("many-2", token)
    (found,) = cluster.roll.revoke(peer)
    assert cluster.authority.invite(found) == token
    cluster.roll.end(found)
    assert not cluster.roll.revoke(find(cluster.roll, "many-2"))


def test_what_an_earlier_version_wrote_down_can_be_read(with_etcd: RunningWithEtcd) -> None:
    cluster = with_etcd
    peer = Peer(role="executor", name="old")
    prefix = cluster.roll._certified  # other tests leave keys of other authorities
    entry = {
        "role": "executor",
        "name": "old",
        "given": [{"serial": "0A", "until": 2**33, "key": "k"}],
    }
    cluster.etcd.put(f"{prefix}executor/old", json.dumps(entry).encode())
    assert find(cluster.roll, "old") == peer
    assert not cluster.roll.revoke(peer)
    assert "0A" in cluster.roll.revoked()


def test_a_node_gets_no_more_certificates_than_it_can_need(cluster: Running) -> None:
    cluster.start("greedy", cluster.token())
    for _ in range(MOST - 1):
        cluster.renew("greedy")
    with pytest.raises(Forbidden, match="accord node revoke greedy"):
        cluster.renew("greedy")


def test_of_two_nodes_that_join_at_once_by_one_name_one_gets_it(
    cluster: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = cluster.token(reusable=True)
    issue = cluster.authority.issue

    def joined_meanwhile(*arguments: Any) -> bytes:
        monkeypatch.undo()
        cluster.start("same", token)
        return issue(*arguments)

    monkeypatch.setattr(cluster.authority, "issue", joined_meanwhile)
    with pytest.raises(NameTaken):
        cluster.start("same", token, data="same-2")


def test_what_was_used_or_revoked_is_known_for_longer_than_clocks_differ(
    with_etcd: RunningWithEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = with_etcd
    leases: dict[int, float] = {}
    grant = cluster.etcd.grant

    def noted(ttl: float) -> int:
        lease = grant(ttl)
        leases[lease] = ttl
        return lease

    monkeypatch.setattr(cluster.etcd, "grant", noted)
    token = join_token.read(cluster.token(lasting=60.0))
    cluster.roll.redeem(token, "k")
    cluster.roll.end(token)
    assert min(leases.values()) > DAY
    known = cluster.start("brief", cluster.token())
    leases.clear()
    cluster.roll.revoke(find(cluster.roll, "brief"))
    assert (
        max(leases.values()) > validity(known.node.read_bytes())[1] - cluster.clock.now() + DAY / 2
    )


def test_a_new_token_does_no_harm_to_a_node_whose_certificate_holds(cluster: Running) -> None:
    known = cluster.start("steady", cluster.token())
    before = known.node.read_bytes()
    cluster.start("steady", cluster.token())
    assert known.node.read_bytes() == before


def test_a_node_whose_certificate_holds_needs_its_token_s_file_no_more(cluster: Running) -> None:
    token = cluster.folder / "token"
    token.write_text(cluster.token())
    known = cluster.start("tidy", str(token))
    token.unlink()
    cluster.ping(cluster.start("tidy", str(token)))
    known.node.unlink()
    with pytest.raises(Invalid, match="must be a join token"):
        cluster.start("tidy", str(token))


def test_a_judicator_that_crashed_on_its_first_start_has_a_list_of_revoked_ones_on_the_next(
    cluster: Running,
) -> None:
    known = cluster.start("j3", cluster.token("judicator"), "judicator")
    known.revoked.unlink()
    assert cluster.start("j3", role="judicator").revoked.exists()


def test_a_certificate_is_renewed_after_two_thirds_of_its_time(cluster: Running) -> None:
    known = cluster.start("lasting", cluster.token())
    before = serial_of(known.node.read_bytes())
    trust = cluster.trust("lasting")
    for days, renewed in ((59, False), (61, True)):
        cluster.clock.ahead = days * DAY
        trust.look()
        assert (serial_of(known.node.read_bytes()) != before) is renewed
    cluster.roll.revoke(find(cluster.roll, "lasting"))  # the former one with it
    assert before in cluster.roll.revoked()


def test_a_node_that_was_away_for_too_long_needs_a_new_token(cluster: Running) -> None:
    cluster.start("away", cluster.token())
    cluster.clock.ahead = 91 * DAY
    with pytest.raises(Invalid, match="has expired"):
        cluster.start("away")


def test_etcd_lets_in_judicators_and_gateways_until_they_are_revoked(
    with_etcd: RunningWithEtcd,
) -> None:
    cluster = with_etcd
    gateway = cluster.start("g1", cluster.token("gateway"), "gateway")

    def reads(known: Credentials) -> bool:
        etcd = Etcd(cluster.etcd.address, credentials=known)
        with suppress(Unavailable):
            etcd.get("accord/leader")
            return True
        return False

    assert reads(gateway)
    assert not reads(cluster.start("e9", cluster.token()))
    cluster.roll.revoke(find(cluster.roll, "g1"))
    cluster.vigil.look()
    assert not reads(gateway)


def test_a_node_waits_for_a_judicator_until_it_is_told_to_stop(cluster: Running) -> None:
    token = cluster.authority.invite(
        JoinToken(id=b"87654321", role="executor", expires=2**33, judicators=("127.0.0.1:1",))
    )
    trust, ended = cluster.trust("patient", token), threading.Event()

    def begin() -> None:
        with suppress(AccordError):
            trust.begin()
        ended.set()

    threading.Thread(target=begin, daemon=True).start()
    assert not ended.wait(0.3)
    trust.stop()
    assert ended.wait(20)
