"""Nodes join, renew and are revoked through the judicator's port, both in a cluster with a real TLS etcd
and on a single machine.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from accord.boot.enrollment import NodeCertificateManager
from accord.cli.admin.launcher import Launcher
from accord.cli.connection import data_dir_layout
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
from accord.judicator.authorization import Authorizer
from accord.judicator.service import JudicatorService
from accord.ports.nodes import CertificateRequest
from accord.ports.registry import RegisteredJudicator
from accord.ports.store import ExpiringMap
from accord.rpc.client import RemoteJudicator
from accord.rpc.discovery import KnownNodes
from accord.rpc.pool import tls_dialer
from accord.rpc.server import RpcServer, ServerTls
from accord.stores.etcd.client import EtcdClient, EtcdExpiringMap, voting_member_addresses
from accord.stores.nodes import (
    MAX_CERTIFICATES_PER_NODE,
    CertificateIssuer,
    NodeRecords,
    RevocationWatcher,
    StoreExpiringMap,
    find_node,
)
from accord.system.clock import SystemIds
from accord.tls.authority import (
    CertificateAuthority,
    certificate_key_fingerprint,
    certificate_peer,
    create_authority,
    create_signing_request,
    generate_key,
    serial_of,
    validity_period,
)
from accord.tls.credentials import Credentials
from tests.support.apps import judicator_apps
from tests.support.command_line import accord
from tests.support.etcd_server import EtcdServer
from tests.support.memory.blobs import MemoryBlobs
from tests.support.memory.registry import MemoryRegistry
from tests.support.memory.store import MemoryStore
from tests.support.tls_credentials import DAY_SECONDS, OffsetClock, issue_credentials

CERTIFICATE_LIFETIME_DAYS = 90.0


class JudicatorServer:
    """A judicator that serves RPC over TLS."""

    def __init__(self, directory: Path) -> None:
        self.clock = OffsetClock()
        self.authority = create_authority(directory / "authority", self.clock.now())
        self.directory = directory
        self.credentials = issue_credentials(self.authority, directory, "judicator", "j1")

        store = MemoryStore(self.clock)
        self.entries = self.make_entries(store)
        self.records = NodeRecords(self.entries, self.authority, self.clock)
        me = Peer(role="judicator", name="j1")
        self.watcher = RevocationWatcher(
            self.records, self.authority, self.credentials, me, self.clock
        )
        self.watcher.poll()

        self.registry = MemoryRegistry(self.clock)
        self.service = JudicatorService(
            store=store,
            blobs=MemoryBlobs(self.clock),
            registry=self.registry,
            clock=self.clock,
            ids=SystemIds(),
            apps=judicator_apps(),
            spool=directory / "uploads",
            nodes=CertificateIssuer(
                self.authority, self.records, self.clock, CERTIFICATE_LIFETIME_DAYS, self.members
            ),
        )

        permits = Authorizer(self.service.served.channel, store, lambda: self.watcher.revoked)
        security = ServerTls(self.credentials.server_context, permits.channel_for)
        self.server = RpcServer(self.service.served, "127.0.0.1:0", self.clock, security=security)
        self.server.start()

    def make_entries(self, store: MemoryStore) -> ExpiringMap:
        return StoreExpiringMap(store, self.clock)

    def members(self) -> Sequence[str]:
        return ()

    def token(self, role: str = "executor", lasting: float = 60.0, **changes: object) -> str:
        fields = {"role": role, "expires": int(self.clock.now() + lasting), **changes}
        token = JoinToken(
            id=bytes.fromhex(SystemIds().new_token()[0]),
            judicators=(self.server.address,),
            **fields,  # type: ignore[arg-type]
        )
        return self.authority.sign_join_token(token)

    def node_certificate(
        self, name: str, join: str = "", role: str = "executor", data: str = ""
    ) -> NodeCertificateManager:
        """Return the certificate manager of a starting node."""
        node = NodeSettings(role=role, name=name, host="127.0.0.1", join=join)
        settings = Settings(data=str(self.directory / (data or name)), node=node)
        if role == "executor":
            from accord.boot.services import with_node_defaults

            settings = with_node_defaults(settings)
        members = [RegisteredJudicator(name="j1", address=self.server.address)]
        return NodeCertificateManager(settings, self.clock, lambda: members)

    def start(
        self, name: str, join: str = "", role: str = "executor", data: str = ""
    ) -> Credentials:
        """Start and stop a node; return its credentials."""
        certificate_manager = self.node_certificate(name, join, role, data)
        certificate_manager.start()
        certificate_manager.stop()
        return Credentials(self.directory / (data or name) / "node")

    def renew(self, name: str) -> None:
        """Request an executor's next certificate, as the executor would."""
        credentials = Credentials(self.directory / name / "node")
        client = RemoteJudicator(
            lambda: [self.server.address], dial=tls_dialer(credentials.client_context)
        )
        try:
            client.issue_certificate(
                CertificateRequest(
                    role="executor", name=name, csr=create_signing_request(generate_key())
                )
            )
        finally:
            client.close()

    def ping(self, credentials: Credentials) -> None:
        client = RemoteJudicator(
            lambda: [self.server.address], dial=tls_dialer(credentials.client_context)
        )
        try:
            client.ping()
        finally:
            client.close()

    def stop(self) -> None:
        self.server.stop()


class JudicatorServerWithEtcd(JudicatorServer):
    """The same in a cluster, with its etcd."""

    def make_entries(self, store: MemoryStore) -> ExpiringMap:  # a cluster has them elsewhere
        self.etcd_server = EtcdServer(self.directory, self.credentials)
        self.etcd = EtcdClient(self.etcd_server.address, credentials=self.credentials)
        return EtcdExpiringMap(self.etcd, self.clock)

    def members(self) -> Sequence[str]:
        return voting_member_addresses(self.etcd)

    def stop(self) -> None:
        super().stop()
        self.etcd.close()
        self.etcd_server.stop()


@pytest.fixture(scope="module")
def with_etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[JudicatorServerWithEtcd]:
    running = JudicatorServerWithEtcd(tmp_path_factory.mktemp("nodes"))
    yield running
    running.stop()


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[JudicatorServer]:
    running = JudicatorServer(tmp_path_factory.mktemp("machine"))
    yield running
    running.stop()


@pytest.fixture(params=["machine", "with_etcd"])
def cluster(request: pytest.FixtureRequest) -> Iterator[JudicatorServer]:
    running: JudicatorServer = request.getfixturevalue(request.param)
    yield running
    running.clock.ahead = 0.0


def test_a_node_joins_by_a_token_and_starts_again_without_one(cluster: JudicatorServer) -> None:
    credentials = cluster.start("e1", cluster.token())
    cluster.ping(credentials)
    before = credentials.node_pem.read_bytes()
    assert cluster.start("e1").node_pem.read_bytes() == before
    assert not credentials.ca_key.exists()
    assert find_node(cluster.records, "e1") == Peer(role="executor", name="e1")


def test_joined_judicator_can_admit_other_nodes(with_etcd: JudicatorServerWithEtcd) -> None:
    cluster = with_etcd
    credentials = cluster.start("j2", cluster.token("judicator"), "judicator")
    assert CertificateAuthority(credentials.ca_pem.read_bytes(), credentials.ca_key.read_bytes())
    assert credentials.crl_pem.exists()
    assert (credentials.directory / "known_nodes.json").read_text().count(cluster.etcd.address) == 1


def test_token_is_single_use_unless_reusable(cluster: JudicatorServer) -> None:
    single_use, reusable = cluster.token(), cluster.token(reusable=True)
    cluster.start("once-1", single_use)
    with pytest.raises(Forbidden, match="Another node has joined"):
        cluster.start("once-2", single_use)
    for name in ("often-1", "often-2"):
        cluster.ping(cluster.start(name, reusable))


def test_join_can_be_repeated_after_a_lost_response(cluster: JudicatorServer) -> None:
    token = cluster.token()
    certificate_manager = cluster.node_certificate("lost", token)
    directory = cluster.directory / "lost" / "node"
    key = directory / "joining.key"
    certificate_manager.start()
    certificate_manager.stop()
    used = directory.joinpath("node.pem").read_bytes()
    key.write_bytes(used[: used.index(b"-----BEGIN CERTIFICATE")])  # as if the response was lost
    directory.joinpath("node.pem").unlink()
    cluster.ping(cluster.start("lost", token))


@pytest.mark.parametrize(
    ("changes", "role", "message"),
    [
        ({"lasting": -1.0}, "executor", "has expired"),
        ({"role": "gateway"}, "executor", "for a node of the role gateway"),
    ],
)
def test_expired_or_wrong_role_token_is_rejected(
    cluster: JudicatorServer, changes: dict[str, object], role: str, message: str
) -> None:
    with pytest.raises(Forbidden, match=message):
        cluster.start("unfit", cluster.token(**changes), role)  # type: ignore[arg-type]


def test_revoked_token_is_rejected(cluster: JudicatorServer) -> None:
    token = cluster.token(reusable=True)
    cluster.records.revoke_token(join_token.decode_unverified(token))
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.start("too-late", token)


def test_node_detects_another_cluster_at_the_same_address(cluster: JudicatorServer) -> None:
    other = CertificateAuthority.generate(cluster.clock.now())
    token = other.sign_join_token(
        JoinToken(
            id=b"12345678", role="executor", expires=2**33, judicators=(cluster.server.address,)
        )
    )
    with pytest.raises(Forbidden, match="join token is for another cluster"):
        cluster.start("misled", token)


@pytest.mark.parametrize("options", [(), ("--node-name", "old")], ids=["unnamed", "same_name"])
def test_join_fails_and_keeps_the_old_certificate_if_another_cluster_refuses_the_token(
    cluster: JudicatorServer, tmp_path: Path, options: tuple[str, ...]
) -> None:
    data = tmp_path / "joined"
    data_dir_layout(data).create_dirs()
    old_cluster = CertificateAuthority.generate(cluster.clock.now())
    issued = issue_credentials(old_cluster, tmp_path / "issued", "executor", "old")
    shutil.copytree(issued.directory, data / "node", dirs_exist_ok=True)
    result = accord(
        None, "node", "join", cluster.token(lasting=-60.0), "--data", str(data), *options
    )
    assert (bool(result.returncode), b"expired" in result.stderr) == (True, True), result.stderr
    result = accord(None, "node", "join", cluster.token()[:-9], "--data", str(data), *options)
    assert (bool(result.returncode), b"token" in result.stderr) == (True, True), result.stderr
    assert Credentials(data / "node").node_pem.read_bytes() == issued.node_pem.read_bytes()


def test_refused_token_stops_a_node_only_if_it_is_for_another_owner(
    cluster: JudicatorServer,
) -> None:
    credentials = cluster.start("settled", cluster.token())
    certificate = credentials.node_pem.read_bytes()
    cluster.start("settled", cluster.token(lasting=-60.0))
    volunteer_token = cluster.token(lasting=-60.0, owner="grace")
    for _ in range(2):  # a refused token does not count as used
        with pytest.raises(Forbidden, match="expired"):
            cluster.start("settled", volunteer_token)
    assert credentials.node_pem.read_bytes() == certificate


def test_volunteer_node_is_named_after_its_owner_and_keeps_that_owner(
    cluster: JudicatorServer,
) -> None:
    token = cluster.token("public", reusable=True, owner="ada")
    with pytest.raises(Forbidden, match="--node-name ada-lab"):
        cluster.start("lab", token)
    with pytest.raises(Forbidden, match="for a node of the role public, not gateway"):
        cluster.start("ada-gate", token, "gateway")
    credentials = cluster.start("ada-pi", token)
    cluster.renew("ada-pi")
    assert certificate_peer(credentials.node_pem.read_bytes()) == Peer(
        role="executor", name="ada-pi", owner="ada"
    )
    (node,) = (one for one in cluster.records.nodes() if one.name == "ada-pi")
    assert node.owner == "ada"
    with pytest.raises(Forbidden, match="does not allow ping"):
        cluster.ping(credentials)


def test_node_without_token_gets_instructions(cluster: JudicatorServer) -> None:
    for role, message in (
        ("executor", "accord token create --node executor"),
        ("judicator", "init"),
    ):
        with pytest.raises(Invalid, match=message):
            cluster.start(f"outside-{role}", "", role)


def test_two_nodes_cannot_have_one_name_until_the_first_is_revoked(
    cluster: JudicatorServer,
) -> None:
    cluster.start("twin", cluster.token())
    with pytest.raises(NameTaken, match="accord node revoke twin"):
        cluster.start("twin", cluster.token(), data="other")
    cluster.records.revoke(find_node(cluster.records, "twin"))
    cluster.ping(cluster.start("twin", cluster.token(), data="other"))


def test_revoked_node_is_rejected_until_it_rejoins_with_a_new_token(
    cluster: JudicatorServer,
) -> None:
    token = cluster.token()
    credentials = cluster.start("bad", token)
    cluster.ping(credentials)
    cluster.records.revoke(find_node(cluster.records, "executor/bad"))
    cluster.watcher.poll()
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.ping(credentials)
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.ping(cluster.start("bad", token))  # that token was its former one
    cluster.ping(cluster.start("bad", cluster.token()))
    with pytest.raises(NotFound, match=r"executor/bad"):
        find_node(cluster.records, "nobody")


def test_revoked_node_cannot_renew_before_the_revocation_propagates(
    cluster: JudicatorServer,
) -> None:
    cluster.start("hasty", cluster.token())
    cluster.renew("hasty")
    cluster.records.revoke(find_node(cluster.records, "hasty"))
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.renew("hasty")
    with pytest.raises(NotFound):
        find_node(cluster.records, "hasty")


def test_certificate_issued_during_revocation_is_revoked_too(
    cluster: JudicatorServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = cluster.start("racing", cluster.token()).node_pem.read_bytes()
    peer = find_node(cluster.records, "racing")
    second = issue_credentials(cluster.authority, cluster.directory / "new", "executor", "racing")
    put = cluster.entries.put

    def renewed_meanwhile(*arguments: Any) -> None:
        monkeypatch.undo()
        new = second.node_pem.read_bytes()
        cluster.records.record_certificate(
            peer, new, certificate_key_fingerprint(new), renewed_serial=serial_of(first)
        )
        put(*arguments)

    monkeypatch.setattr(cluster.entries, "put", renewed_meanwhile)
    cluster.records.revoke(peer)
    assert {
        serial_of(first),
        serial_of(second.node_pem.read_bytes()),
    } <= cluster.records.revocations().keys()


def test_revocation_survives_conversion_to_a_cluster(
    machine: JudicatorServer, with_etcd: JudicatorServerWithEtcd
) -> None:
    credentials = machine.start("old", machine.token())
    machine.start("good", machine.token())
    machine.records.revoke(find_node(machine.records, "old"))
    assert isinstance(machine.entries, StoreExpiringMap)
    machine.entries.copy_to(with_etcd.entries)
    moved = NodeRecords(with_etcd.entries, machine.authority, machine.clock)
    assert serial_of(credentials.node_pem.read_bytes()) in moved.revocations()
    assert find_node(moved, "good") == find_node(machine.records, "good")


def test_revoked_node_cannot_reuse_its_token(cluster: JudicatorServer) -> None:
    token = cluster.token()
    credentials = cluster.start("sly", token)
    key = credentials.node_pem.read_bytes().partition(b"-----BEGIN CERTIFICATE")[0]
    assert not cluster.records.revoke(find_node(cluster.records, "sly"))
    credentials.node_pem.unlink()
    # The one that the token was for.
    credentials.install({credentials.directory / "joining.key": key})
    with pytest.raises(Forbidden, match="was revoked"):
        cluster.start("sly", token)


def test_revoke_returns_tokens_that_would_readmit_the_node(cluster: JudicatorServer) -> None:
    token = cluster.token(reusable=True, lasting=365 * DAY_SECONDS)
    cluster.start("many-1", token)
    peer = find_node(cluster.records, "many-1")

    for days in (
        0,
        CERTIFICATE_LIFETIME_DAYS + 1,
    ):  # until the certificate that was given for the token has expired
        cluster.clock.ahead = days * DAY_SECONDS
        new = issue_credentials(
            cluster.authority, cluster.directory / "new", "executor", lifetime=200 * DAY_SECONDS
        )
        certificate = new.node_pem.read_bytes()
        cluster.records.record_certificate(
            peer, certificate, certificate_key_fingerprint(certificate)
        )
    cluster.clock.ahead = 0.0
    cluster.start("many-2", token)

    (live_token,) = cluster.records.revoke(peer)
    assert cluster.authority.sign_join_token(live_token) == token

    cluster.records.revoke_token(live_token)
    assert not cluster.records.revoke(find_node(cluster.records, "many-2"))


def test_what_an_earlier_version_wrote_down_can_be_read(with_etcd: JudicatorServerWithEtcd) -> None:
    cluster = with_etcd
    peer = Peer(role="executor", name="old")
    prefix = cluster.records._nodes_prefix  # other tests leave keys of other authorities
    entry = {
        "role": "executor",
        "name": "old",
        "certificates": [{"serial": "0A", "expires_at": 2**33, "key_fingerprint": "k"}],
    }
    cluster.etcd.put(f"{prefix}executor/old", json.dumps(entry).encode())
    assert find_node(cluster.records, "old") == peer
    assert not cluster.records.revoke(peer)
    assert "0A" in cluster.records.revocations()


def test_certificates_per_node_are_limited(cluster: JudicatorServer) -> None:
    cluster.start("greedy", cluster.token())
    for _ in range(MAX_CERTIFICATES_PER_NODE - 1):
        cluster.renew("greedy")
    with pytest.raises(Forbidden, match="accord node revoke greedy"):
        cluster.renew("greedy")


def test_only_one_concurrent_join_gets_a_name(
    cluster: JudicatorServer, monkeypatch: pytest.MonkeyPatch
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


def test_token_and_revocation_records_outlast_clock_skew(
    with_etcd: JudicatorServerWithEtcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = with_etcd
    leases: dict[int, float] = {}
    grant = cluster.etcd.grant_lease

    def noted(ttl: float) -> int:
        lease = grant(ttl)
        leases[lease] = ttl
        return lease

    monkeypatch.setattr(cluster.etcd, "grant_lease", noted)
    token = join_token.decode_unverified(cluster.token(lasting=60.0))
    cluster.records.redeem(token, "k")
    cluster.records.revoke_token(token)
    assert min(leases.values()) > DAY_SECONDS
    credentials = cluster.start("brief", cluster.token())
    leases.clear()
    cluster.records.revoke(find_node(cluster.records, "brief"))
    assert (
        max(leases.values())
        > validity_period(credentials.node_pem.read_bytes())[1]
        - cluster.clock.now()
        + DAY_SECONDS / 2
    )


def test_new_token_does_not_replace_a_valid_certificate(cluster: JudicatorServer) -> None:
    credentials = cluster.start("steady", cluster.token())
    before = credentials.node_pem.read_bytes()
    cluster.start("steady", cluster.token())
    assert credentials.node_pem.read_bytes() == before


def test_node_with_valid_certificate_needs_no_token_file(cluster: JudicatorServer) -> None:
    token = cluster.directory / "token"
    token.write_text(cluster.token())
    credentials = cluster.start("tidy", str(token))
    token.unlink()
    cluster.ping(cluster.start("tidy", str(token)))
    credentials.node_pem.unlink()
    with pytest.raises(Invalid, match="must be a join token"):
        cluster.start("tidy", str(token))


def test_missing_revocation_list_is_recreated_on_restart(
    cluster: JudicatorServer,
) -> None:
    credentials = cluster.start("j3", cluster.token("judicator"), "judicator")
    credentials.crl_pem.unlink()
    assert cluster.start("j3", role="judicator").crl_pem.exists()


def test_a_certificate_is_renewed_after_two_thirds_of_its_time(cluster: JudicatorServer) -> None:
    credentials = cluster.start("lasting", cluster.token())
    before = serial_of(credentials.node_pem.read_bytes())
    certificate_manager = cluster.node_certificate("lasting")
    for days, renewed in ((59, False), (61, True)):
        cluster.clock.ahead = days * DAY_SECONDS
        certificate_manager.renew_if_due()
        assert (serial_of(credentials.node_pem.read_bytes()) != before) is renewed
    cluster.records.revoke(find_node(cluster.records, "lasting"))  # the former one with it
    assert before in cluster.records.revocations()


def test_a_node_that_has_run_since_it_joined_renews_its_certificate(
    cluster: JudicatorServer, tmp_path: Path
) -> None:
    """It has no configured address of a judicator, only the one in its join token."""
    token = cluster.token("gateway")
    node = NodeSettings(role="gateway", name="long-running", host="127.0.0.1", join=token)
    launcher = Launcher(Settings(data=str(tmp_path), node=node))
    launcher._clock = cluster.clock
    launcher._obtain_certificate()
    certificate_manager = launcher._node_certificate
    assert certificate_manager is not None
    certificate_manager.stop()
    node_pem = Credentials(tmp_path / "node").node_pem
    before = serial_of(node_pem.read_bytes())

    cluster.clock.ahead = 61 * DAY_SECONDS
    cluster.registry.announce(RegisteredJudicator(name="j1", address=cluster.server.address), 60.0)
    certificate_manager.renew_if_due()

    assert serial_of(node_pem.read_bytes()) != before


def test_a_node_renews_its_certificate_after_its_disk_was_full(
    cluster: JudicatorServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    credentials = cluster.start("full", cluster.token())
    before = serial_of(credentials.node_pem.read_bytes())
    certificate_manager = cluster.node_certificate("full")
    cluster.clock.ahead = 61 * DAY_SECONDS

    def fail_to_write(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as full_disk:
        full_disk.setattr(os, "fsync", fail_to_write)
        for _ in range(MAX_CERTIFICATES_PER_NODE):
            certificate_manager.renew_if_due()
    assert serial_of(credentials.node_pem.read_bytes()) == before

    certificate_manager.renew_if_due()
    assert serial_of(credentials.node_pem.read_bytes()) != before


def test_renewal_keeps_the_addresses_that_a_node_remembers(cluster: JudicatorServer) -> None:
    credentials = cluster.start("roaming", cluster.token())
    before = serial_of(credentials.node_pem.read_bytes())
    remembered = KnownNodes(judicators=(cluster.server.address, "other-interface:7777"))
    remembered.save(credentials.directory)

    cluster.clock.ahead = 61 * DAY_SECONDS
    cluster.node_certificate("roaming").renew_if_due()

    assert serial_of(credentials.node_pem.read_bytes()) != before
    assert KnownNodes.read(credentials.directory) == remembered


def test_node_with_expired_certificate_needs_a_new_token(cluster: JudicatorServer) -> None:
    cluster.start("away", cluster.token())
    cluster.clock.ahead = 91 * DAY_SECONDS
    with pytest.raises(Invalid, match="has expired"):
        cluster.start("away")


def test_etcd_admits_only_judicators(with_etcd: JudicatorServerWithEtcd) -> None:
    cluster = with_etcd

    def reads(known: Credentials) -> bool:
        etcd = EtcdClient(cluster.etcd.address, credentials=known)
        with suppress(Unavailable):
            etcd.get("accord/leader")
            return True
        return False

    assert reads(cluster.start("j9", cluster.token("judicator"), "judicator"))
    assert not reads(cluster.start("g1", cluster.token("gateway"), "gateway"))
    assert not reads(cluster.start("e9", cluster.token()))


def test_node_waits_for_a_judicator_until_stopped(cluster: JudicatorServer) -> None:
    token = cluster.authority.sign_join_token(
        JoinToken(id=b"87654321", role="executor", expires=2**33, judicators=("127.0.0.1:1",))
    )
    certificate_manager, ended = cluster.node_certificate("patient", token), threading.Event()

    def begin() -> None:
        with suppress(AccordError):
            certificate_manager.start()
        ended.set()

    threading.Thread(target=begin, daemon=True).start()
    assert not ended.wait(0.3)
    certificate_manager.stop()
    assert ended.wait(20)


def test_an_entry_that_was_expected_to_be_absent_is_not_deleted(with_etcd):
    entries = EtcdExpiringMap(with_etcd.etcd, with_etcd.clock)
    entries.put("unexpected", b"value", with_etcd.clock.now() + 60)
    assert not entries.compare_and_swap("unexpected", None, None)
    assert entries.get("unexpected") == b"value"


def _read_pool(credentials: Credentials) -> str:
    peer = certificate_peer(credentials.node_pem.read_bytes())
    assert peer is not None
    return peer.pool


def test_certificate_names_the_pool_of_its_token_and_renewal_keeps_it(
    cluster: JudicatorServer,
) -> None:
    credentials = cluster.start("in-exam", cluster.token(pool="exam"))
    assert _read_pool(credentials) == "exam"
    cluster.renew("in-exam")
    issued = cluster.records.certificates(Peer(role="executor", name="in-exam"))
    assert [certificate.pool for certificate in issued] == ["exam", "exam"]


@pytest.mark.parametrize(("pool", "other"), [("exam", ""), ("exam", "lab"), ("", "exam")])
def test_name_never_passes_to_another_pool(cluster: JudicatorServer, pool: str, other: str) -> None:
    name = f"from-{pool}-to-{other}"
    cluster.start(name, cluster.token(pool=pool))
    with pytest.raises(NameTaken, match="another pool"):  # not even the node itself can move
        cluster.start(name, cluster.token(pool=other))
    cluster.records.revoke(Peer(role="executor", name=name))
    with pytest.raises(NameTaken, match="another pool"):
        cluster.start(name, cluster.token(pool=other), data=f"{name}-thief")
    assert _read_pool(cluster.start(name, cluster.token(pool=pool))) == pool


def test_tokens_of_pools_are_made_from_the_authority_alone(tmp_path: Path) -> None:
    data, tokens = str(tmp_path / "authority"), tmp_path / "tokens"
    init = ("cluster", "init", "--data", data, "--tokens", str(tokens), "--pool", "exam")
    assert accord(None, *init).returncode == 0
    first = (tokens / "executor-exam").read_text()
    assert accord(None, *init, "--pool", "lab").returncode == 0
    assert (tokens / "executor-exam").read_text() == first
    pools = {p.name: join_token.decode_unverified(p.read_text()).pool for p in tokens.iterdir()}
    assert pools == {"gateway": "", "executor": "", "executor-exam": "exam", "executor-lab": "lab"}
    create = ("token", "create", "--data", data, "--pool")
    assert (
        join_token.decode_unverified(accord(None, *create, "exam").stdout.decode()).pool == "exam"
    )
    for wrong in (("Exam",), ("",), ("exam", "--node", "gateway"), ("exam", "--public", "ada")):
        assert accord(None, *create, *wrong).returncode != 0
