"""The judicator's program: it puts the judicator together, and runs it until it is to stop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from accord import logs
from accord.apps.autoscale import judicator_extension as autoscale
from accord.apps.problems import judicator_extension as problems
from accord.clock import Loop, SystemClock, SystemIds
from accord.config import Settings, address
from accord.core.cluster.node_identity import JUDICATOR, Peer
from accord.core.model.errors import Unavailable
from accord.judicator.authorization import Permissions
from accord.judicator.daemons.assimilator import assimilators
from accord.judicator.daemons.webhook import NAME as WEBHOOK
from accord.judicator.daemons.webhook import Webhook
from accord.judicator.extension import JudicatorExtension, Kernel
from accord.judicator.handlers.cluster import Ask
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.metrics import readable
from accord.metrics.catalog import Sample
from accord.metrics.counters import Timing
from accord.ports.blobs import Blobs
from accord.ports.judicator import Judicator, Server
from accord.ports.nodes import Nodes
from accord.ports.registry import Registry
from accord.ports.store import Store
from accord.rpc.discovery import connect_to
from accord.rpc.server import CONNECTIONS, RpcServer, Security
from accord.stores.factory import (
    etcd_client,
    mongo_client,
    open_blobs,
    open_registry,
    open_store,
    store_path,
)
from accord.tls.credentials import Credentials, credentials_of, folder_of

if TYPE_CHECKING:
    from accord.stores.mongodb.client import Client
    from accord.stores.nodes import Entries, RevocationWatcher

APPS: list[Callable[[Settings, Kernel], JudicatorExtension]] = [
    problems.extend,
    autoscale.extend,
]

_LOOK = 2.0
"""Seconds between two looks whether a backup is being restored."""
_JOINED = 512
"""Connections from the network to a platform of one machine, so that open files are left for its own."""
_PAUSE = 0.2
"""Seconds between two attempts to reach the cluster's store."""


class _Trust(NamedTuple):
    """The nodes that a judicator trusts, and its own certificate."""

    nodes: Nodes
    credentials: Credentials
    revocations: RevocationWatcher
    loop: Loop


class _Base(NamedTuple):
    """The store and the connections that a judicator works with."""

    store: Store
    blobs: Blobs
    registry: Registry
    address: str
    """The address by which others find the judicator."""
    ask: Ask | None = None
    servers: Callable[[], Sequence[Server]] = lambda: ()
    """Tells how the members of etcd and MongoDB are."""
    restored: Callable[[], bool] = lambda: False
    """Tells whether a backup is being restored."""
    trust: _Trust | None = None
    """None where nodes speak in plain text, or there are no others."""


def run(settings: Settings, stop: threading.Event) -> None:
    """Run the judicator until ``stop``. Raises Unavailable, Invalid."""
    base = _cluster(settings, stop) if settings.node.role else _machine(settings)
    if base is None:
        return
    clock, chosen, trust = SystemClock(), settings.judicator, base.trust
    signer = StoreSigner(base.store)
    webhook = Webhook(signer, clock, chosen.webhooks)
    timing = Timing(clock) if chosen.metrics_port else None  # else nobody could read it
    judicator = JudicatorService(
        store=timing.store(base.store) if timing else base.store,
        blobs=base.blobs,
        registry=base.registry,
        clock=clock,
        ids=SystemIds(),
        signer=signer,
        spool=Path(settings.data) / "store" / "uploads",
        settings=settings.judicator,
        policy=settings.policy,
        trust=settings.trust,
        audits=settings.audits,
        caps=settings.caps,
        address=base.address,
        ask=base.ask,
        servers=base.servers,
        nodes=trust and trust.nodes,
        handlers={**assimilators(Path(settings.data) / "assimilated"), WEBHOOK: webhook},
        apps=[partial(extend, settings) for extend in APPS],
    )
    served = judicator.served
    if timing:
        served = served._replace(channel=timing.channel(served.channel))
    security = None
    if trust is not None:
        permissions = Permissions(served.channel, base.store, lambda: trust.revocations.revoked)
        security = Security(trust.credentials.server, permissions.channel_for)
    package = type(base.store).__module__.rpartition(".")[0]
    servers = []
    if not settings.node.role:  # this machine's own services come by its socket
        servers.append(RpcServer(served, base.address, clock, store=package))
    if settings.node.role or trust:
        port = address(chosen.host, chosen.port)
        most = CONNECTIONS if settings.node.role else _JOINED
        server = RpcServer(served, port, clock, most, store=package, security=security)
        servers.append(server)

    def samples() -> list[Sample]:
        return judicator.samples() + (timing.read() if timing else [])

    try:
        judicator.start()
        for server in servers:
            server.start()
        threading.Thread(
            target=_make_room, args=(base.restored, stop), name="room", daemon=True
        ).start()
        with readable(samples, chosen.metrics_host, chosen.metrics_port, judicator.authenticate):
            stop.wait()
    finally:
        judicator.extensions.close()
        judicator.stop()  # answers what is held, so that the server can end
        for server in servers:
            server.stop()
        if trust:
            trust.loop.stop()
        base.store.close()


def _make_room(restored: Callable[[], bool], stop: threading.Event) -> None:
    """End this judicator when a backup is to take the place of what it works on."""
    while not stop.wait(_LOOK):
        try:
            if restored():
                logs.get("judicator").warning("A backup is restored", extra={"action": "make_room"})
                stop.set()
        except Unavailable:
            continue  # nothing can be restored either


def _machine(settings: Settings) -> _Base:
    known, store = (
        open_registry(settings, store_path(settings).parent / "term"),
        open_store(settings),
    )
    trust = None
    if settings.judicator.join:
        from accord.stores.nodes import KeptEntries

        trust = _trust(
            settings, Credentials(folder_of(settings)), KeptEntries(store, SystemClock())
        )
    there = known.judicators()[0].address
    return _Base(store, open_blobs(settings), known, there, trust=trust)


def _cluster(settings: Settings, stop: threading.Event) -> _Base | None:
    """As soon as the replica set takes writes; None where the stop comes first."""
    from accord.stores.health import ServerHealth
    from accord.stores.mongodb.blobs import GridBlobs
    from accord.stores.mongodb.store import MongoStore

    while not stop.is_set():
        with ExitStack() as opened:  # what is not needed in the end is closed
            try:
                client = mongo_client(settings)
                opened.callback(client.close)
                store = MongoStore(client, SystemClock())
                opened.callback(store.close)
                blobs = GridBlobs(client, SystemClock())
                trust = _trust_in_cluster(settings, client)
            except Unavailable as error:
                extra = {"action": "store_awaited", "why": error.message}
                logs.get("judicator").info("MongoDB is not ready yet", extra=extra)
            else:
                opened.pop_all()
                return _Base(
                    store,
                    blobs,
                    open_registry(settings),
                    address(settings.node.host, settings.judicator.port),
                    partial(_ask, settings),
                    ServerHealth(etcd_client(settings), client).servers,
                    partial(_restored, client),
                    trust,
                )
        stop.wait(_PAUSE)
    return None


def _restored(client: Client) -> bool:
    from accord.stores.mongodb.backup import RestoreMark

    return RestoreMark(client).is_under_way()


def _ask(settings: Settings, there: str, question: Callable[[Judicator], Any]) -> Any:
    """Ask that judicator something; within some two seconds."""
    client = connect_to(settings, there, connect=0.5, patience=1.0)
    try:
        return question(client)
    finally:
        client.close()


def _trust_in_cluster(settings: Settings, client: Client) -> _Trust | None:
    """None where nodes speak in plain text. Raises Unavailable where etcd is."""
    credentials = credentials_of(settings)
    if credentials is None:
        return None
    from accord.stores.etcd.client import EtcdEntries, members_of
    from accord.stores.mongodb.client import renew

    etcd, renewed = etcd_client(settings), partial(renew, client, credentials)
    entries = EtcdEntries(etcd, SystemClock())
    return _trust(settings, credentials, entries, renewed, partial(members_of, etcd))


def _trust(
    settings: Settings,
    credentials: Credentials,
    entries: Entries,
    renewed: Callable[[], None] = lambda: None,
    members: Callable[[], Sequence[str]] = lambda: (),
) -> _Trust:
    from accord.stores.nodes import ClusterNodes, NodeRecords, RevocationWatcher
    from accord.tls.authority import authority_in

    authority, clock = authority_in(credentials.folder), SystemClock()
    roll = NodeRecords(entries, authority, clock)
    me = Peer(role=JUDICATOR, name=settings.judicator.name)
    revocations = RevocationWatcher(roll, authority, credentials, me, clock, renewed)
    revocations.look()  # nobody is let in before it is known who is not to be
    loop = Loop("certificates", revocations.look, clock)
    loop.start()
    nodes = ClusterNodes(authority, roll, clock, settings.node.certificate_days, members)
    return _Trust(nodes, credentials, revocations, loop)
