"""Entry point of the judicator: builds the service and runs it until stopped."""

from __future__ import annotations

import gc
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from prometheus_client import CollectorRegistry

from accord.apps.autoscale import judicator_extension as autoscale
from accord.apps.compat.judge0 import callbacks as judge0
from accord.apps.lti import judicator_extension as lti
from accord.apps.oidc import judicator_extension as oidc
from accord.apps.problems import judicator_extension as problems
from accord.apps.workspaces.judicator import extension as workspaces
from accord.config import Settings, format_address
from accord.core.cluster.node_identity import JUDICATOR, Peer
from accord.core.model.errors import Unavailable
from accord.judicator.authorization import Authorizer
from accord.judicator.daemons.assimilator import load_assimilators
from accord.judicator.daemons.webhook import WEBHOOK_ASSIMILATOR as WEBHOOK
from accord.judicator.daemons.webhook import WebhookAssimilator
from accord.judicator.extension import JudicatorExtension, Kernel
from accord.judicator.handlers.cluster import PeerCaller
from accord.judicator.monitoring.gateway_log import GatewayLog
from accord.judicator.monitoring.peer_log import PeerLog
from accord.judicator.service import JudicatorService
from accord.metrics.counters import TimedChannel, time_store_calls
from accord.metrics.endpoint import serve_metrics
from accord.ports.assimilator import Assimilator
from accord.ports.blobs import BlobStore
from accord.ports.judicator import Judicator, ServerStatus
from accord.ports.nodes import NodeCalls
from accord.ports.registry import Registry
from accord.ports.store import ExpiringMap, Store
from accord.rpc.client import RemoteJudicator
from accord.rpc.discovery import connect_to
from accord.rpc.server import MAX_CONNECTIONS, RpcServer, ServerTls
from accord.stores.directory import TERM_FILE_NAME
from accord.stores.factory import (
    etcd_client,
    mongo_client,
    open_cluster_blobs,
    open_cluster_store,
    open_local_blobs,
    open_registry,
    open_store,
    store_path,
)
from accord.system import logs
from accord.system.clock import BackgroundLoop, SystemClock, SystemIds
from accord.tls.credentials import Credentials, credentials_of, node_directory

if TYPE_CHECKING:
    from accord.stores.mongodb.client import Client
    from accord.stores.nodes import RevocationWatcher

APPS: list[Callable[[Settings, Kernel], JudicatorExtension]] = [
    problems.extend,
    autoscale.extend,
    workspaces.extend,
    oidc.extend,
    lti.extend,
]
APP_ASSIMILATORS: list[Callable[[WebhookAssimilator], Mapping[str, Assimilator]]] = [
    judge0.create_assimilators,
]
"""Functions that return an app's assimilators by name, given the delivery of webhooks."""

_RESTORE_POLL_INTERVAL_SECONDS = 2.0
_GC_ALLOCATIONS = 20_000
_MAX_STANDALONE_REMOTE_CONNECTIONS = 512
"""The most connections from other machines to a standalone judicator. The limit leaves file
descriptors for the server's own services.
"""
_STORE_RETRY_INTERVAL_SECONDS = 0.2
_MAX_IDLE_PEER_CONNECTIONS = 32


class _TlsComponents(msgspec.Struct, frozen=True):
    """The judicator's TLS credentials and its view of trusted and revoked nodes."""

    nodes: NodeCalls
    credentials: Credentials
    revocations: RevocationWatcher
    loop: BackgroundLoop
    gateways: GatewayLog


class _Backends(msgspec.Struct, frozen=True):
    """The stores and connections that a judicator depends on."""

    store: Store
    blobs: BlobStore
    registry: Registry
    address: str
    """The address that the judicator advertises."""
    call_peer: PeerCaller | None = None
    servers: Callable[[], Sequence[ServerStatus]] = lambda: ()
    """Returns the health of the etcd and MongoDB members."""
    is_restoring: Callable[[], bool] = lambda: False
    """Returns whether a backup is being restored."""
    tls: _TlsComponents | None = None
    """The judicator's TLS state. None if TLS is off or there are no other nodes."""
    node_names: Callable[[], Sequence[str]] = lambda: ()


def run(settings: Settings, stop: threading.Event) -> None:
    """Run the judicator until ``stop`` is set. Raises Unavailable or Invalid if it cannot start."""
    backends = (
        _open_cluster_backends(settings, stop)
        if settings.node.role
        else _open_standalone_backends(settings)
    )
    if backends is None:
        return

    clock = SystemClock()
    judicator_settings = settings.judicator
    tls = backends.tls
    webhook = WebhookAssimilator(
        judicator_settings.webhook_secret, clock, judicator_settings.webhooks
    )
    assimilators = {**load_assimilators(Path(settings.data) / "assimilated"), WEBHOOK: webhook}
    for create_assimilators in APP_ASSIMILATORS:
        assimilators |= create_assimilators(webhook)

    call_metrics = CollectorRegistry()
    is_timed = bool(judicator_settings.metrics_port)  # timing has a cost, so only if it is exported
    judicator = JudicatorService(  # type: ignore[abstract]  # Stub generates the methods
        store=time_store_calls(backends.store, call_metrics, clock) if is_timed else backends.store,
        blobs=backends.blobs,
        registry=backends.registry,
        clock=clock,
        ids=SystemIds(),
        spool=Path(settings.data) / "store" / "uploads",
        settings=settings.judicator,
        policy=settings.policy,
        trust_policy=settings.trust,
        audit_policy=settings.audits,
        max_limits=settings.caps,
        data_dir=settings.data,
        address=backends.address,
        connect_peer=partial(_connect_peer, settings) if settings.node.role else None,
        call_peer=backends.call_peer,
        servers=backends.servers,
        node_names=backends.node_names,
        nodes=tls.nodes if tls else None,
        assimilators=assimilators,
        apps=[partial(extend, settings) for extend in APPS],
    )

    served = judicator.served
    if is_timed:
        served = msgspec.structs.replace(
            served, channel=TimedChannel(served.channel, call_metrics, clock)
        )

    security = None
    if tls is not None:
        permissions = Authorizer(
            served.channel,
            backends.store,
            lambda: tls.revocations.revoked,
            tls.gateways.record_call,
            judicator.extensions.may_read_blob,
            judicator.transfers.record_chunk,
            judicator.context.executors.get,
        )
        security = ServerTls(tls.credentials.server_context, permissions.channel_for)

    servers = []
    if not settings.node.role:  # local services connect through the Unix socket
        servers.append(RpcServer(served, backends.address, clock))
    if settings.node.role or tls:
        listen_address = format_address(
            judicator_settings.host or "127.0.0.1", judicator_settings.port
        )
        max_connections = (
            MAX_CONNECTIONS if settings.node.role else _MAX_STANDALONE_REMOTE_CONNECTIONS
        )
        server = RpcServer(served, listen_address, clock, max_connections, security=security)
        servers.append(server)
    peer_log = PeerLog(backends.registry, clock)

    # The cache of tasks is large and has no cycles. At Python's default, collections take a sixth of
    # the CPU time.
    gc.freeze()
    gc.set_threshold(_GC_ALLOCATIONS)
    try:
        judicator.start()
        if settings.node.role:
            peer_log.loop.start()
            if tls:
                tls.gateways.loop.start()
        for server in servers:
            server.start()

        threading.Thread(
            target=_stop_on_restore,
            args=(backends.is_restoring, stop),
            name="restore-watcher",
            daemon=True,
        ).start()
        with serve_metrics(
            [judicator.metrics_registry, call_metrics],
            judicator_settings.metrics_host,
            judicator_settings.metrics_port,
            judicator.authenticate,
        ):
            stop.wait()
    finally:
        peer_log.loop.stop()
        judicator.extensions.close()
        judicator.stop()  # completes long polls, so that the RPC servers can stop
        for server in servers:
            server.stop()
        if tls:
            tls.loop.stop()
            tls.gateways.loop.stop()
        backends.store.close()


def _stop_on_restore(is_restoring: Callable[[], bool], stop: threading.Event) -> None:
    """Stop the judicator when a restore begins, because the restore replaces its data."""
    while not stop.wait(_RESTORE_POLL_INTERVAL_SECONDS):
        try:
            if is_restoring():
                logs.get_logger("judicator").warning(
                    "A backup is being restored", extra={"action": "stop_for_restore"}
                )
                stop.set()
        except Unavailable:
            continue  # no restore can run while the store is down


def _open_standalone_backends(settings: Settings) -> _Backends:
    registry = open_registry(settings, store_path(settings).parent / TERM_FILE_NAME)
    store = open_store(settings)
    _import_tokens(settings, store)
    tls = None
    if settings.judicator.join:
        from accord.stores.nodes import StoreExpiringMap

        tls = _start_tls(
            settings, Credentials(node_directory(settings)), StoreExpiringMap(store, SystemClock())
        )
    own_address = registry.judicators()[0].address
    return _Backends(store, open_local_blobs(settings, store), registry, own_address, tls=tls)


def _open_cluster_backends(settings: Settings, stop: threading.Event) -> _Backends | None:
    """Wait until the replica set accepts writes, then open the backends. Return None if stopped first."""
    from accord.stores.health import ServerHealth
    from accord.stores.mongodb.client import load_shared_key

    while not stop.is_set():
        with ExitStack() as cleanup:  # closes everything if this attempt fails
            try:
                client = mongo_client(settings)
                cleanup.callback(client.close)
                store = open_cluster_store(settings, client)
                cleanup.callback(store.close)
                _import_tokens(settings, store)
                blobs = open_cluster_blobs(settings, client, store)
                etcd = etcd_client(settings)
                cleanup.callback(etcd.close)
                health = ServerHealth(etcd, client, load_shared_key(etcd, settings.mongodb.key))
                tls = _start_cluster_tls(settings, client)
            except Unavailable as error:
                extra = {"action": "waiting_for_store", "reason": error.message}
                logs.get_logger("judicator").info("MongoDB is not ready yet", extra=extra)
            else:
                cleanup.pop_all()
                return _Backends(
                    store,
                    blobs,
                    open_registry(settings),
                    format_address(settings.node.host, settings.judicator.port),
                    partial(_call_peer, settings),
                    health.servers,
                    partial(_is_restoring, client),
                    tls,
                    health.node_names,
                )

        stop.wait(_STORE_RETRY_INTERVAL_SECONDS)
    return None


def _import_tokens(settings: Settings, store: Store) -> None:
    if settings.judicator.token_dir:
        from accord.cli.admin.users import import_token_files

        import_token_files(store, Path(settings.judicator.token_dir))


def _is_restoring(client: Client) -> bool:
    from accord.stores.mongodb.backup import RestoreMarker

    return RestoreMarker(client).is_in_progress()


def _connect_peer(settings: Settings, address: str) -> RemoteJudicator:
    return connect_to(settings, address, max_idle=_MAX_IDLE_PEER_CONNECTIONS)


def _call_peer(settings: Settings, peer_address: str, call: Callable[[Judicator], Any]) -> Any:
    """Make a call to another judicator, with a timeout of about two seconds."""
    client = connect_to(settings, peer_address, connect_timeout=0.5, response_timeout=1.0)
    try:
        return call(client)
    finally:
        client.close()


def _start_cluster_tls(settings: Settings, client: Client) -> _TlsComponents | None:
    """Return the judicator's TLS components, or None if TLS is off.

    Raises Unavailable if etcd is unavailable.
    """
    credentials = credentials_of(settings)
    if credentials is None:
        return None
    from accord.stores.etcd.client import EtcdExpiringMap, voting_member_addresses
    from accord.stores.mongodb.client import reload_certificate

    etcd = etcd_client(settings)
    on_renewed = partial(reload_certificate, client, credentials)
    entries = EtcdExpiringMap(etcd, SystemClock())
    return _start_tls(
        settings, credentials, entries, on_renewed, partial(voting_member_addresses, etcd)
    )


def _start_tls(
    settings: Settings,
    credentials: Credentials,
    entries: ExpiringMap,
    on_renewed: Callable[[], None] = lambda: None,
    members: Callable[[], Sequence[str]] = lambda: (),
) -> _TlsComponents:
    from accord.stores.nodes import CertificateIssuer, NodeRecords, RevocationWatcher
    from accord.tls.authority import CERTIFICATE_DAYS, load_authority

    authority = load_authority(credentials.directory)
    clock = SystemClock()
    records = NodeRecords(entries, authority, clock)
    own_identity = Peer(role=JUDICATOR, name=settings.judicator.name)
    revocations = RevocationWatcher(
        records, authority, credentials, own_identity, clock, on_renewed
    )
    revocations.poll()  # load the revocations before accepting any connection
    loop = BackgroundLoop("certificates", revocations.poll, clock)
    loop.start()
    nodes = CertificateIssuer(authority, records, clock, CERTIFICATE_DAYS, members)
    return _TlsComponents(nodes, credentials, revocations, loop, GatewayLog(entries, clock))
