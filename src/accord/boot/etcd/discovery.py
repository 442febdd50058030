"""Cluster discovery for a node without etcd data: probe the peers, then bootstrap a cluster or join one."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

import msgspec
import urllib3

from accord.boot.etcd.paths import EtcdLocation, address_of, host_of, voter_addresses
from accord.config import EtcdSettings, Settings, config_error, is_loopback
from accord.core.cluster import etcd_bootstrap
from accord.core.cluster.etcd_bootstrap import (
    Bootstrap,
    BootstrapDecision,
    EtcdCluster,
    EtcdMember,
    InitialMember,
    Join,
    NoCluster,
    ProbeResponse,
    Wait,
)
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.stores.etcd.client import EtcdClient, EtcdRefused, create_pool_manager, parse_member
from accord.system import logs
from accord.system.clock import SystemIds
from accord.tls.credentials import Credentials

BOOTSTRAP_PROMISE_SECONDS = 30.0
"""After a probe from a node that is about to bootstrap, this node does not bootstrap for this long. That
prevents two clusters.
"""
PROBE_TIMEOUT_SECONDS = 1.0

_log = logs.get_logger("etcd")

_MEMBERS_PATH = "/members"
_BOOTSTRAP_HEADER = "Accord-Begins"
"""The HTTP header that marks a probe whose sender is about to bootstrap a cluster."""


class _ProbeTCPServer(ThreadingTCPServer):
    daemon_threads = True
    credentials: Credentials | None = None

    def get_request(self) -> tuple[Any, Any]:
        """Accept a connection, wrapped in TLS if enabled. The handshake happens on the first read."""
        sock, address = super().get_request()
        if self.credentials is None:
            return sock, address
        context = self.credentials.etcd_server_context()
        return context.wrap_socket(sock, True, do_handshake_on_connect=False), address

    def handle_error(self, _request: object, client_address: object) -> None:
        """Only log the error: the client gave up waiting and will probe again."""
        extra = {"action": "probe_response_failed", "peer": str(client_address)}
        _log.debug("A probe response could not be delivered", extra=extra, exc_info=True)


class ProbeServer:
    """Responds "alive, no cluster" on the peer port until etcd starts. Raises Invalid if the port is in
    use.
    """

    def __init__(self, location: EtcdLocation, instance: str, clock: Clock) -> None:
        self._body = msgspec.json.encode(
            NoCluster(initial_member=location.initial_member, instance=instance)
        )
        self._clock = clock
        self._lock = threading.Lock()
        self._promised_until = -1.0
        self._sealed = False
        listener = location.bind(location.peer_port, "etcd.peer_port")
        self._server = _ProbeTCPServer(
            listener.getsockname(), partial(_ProbeHandler, self), bind_and_activate=False
        )
        self._server.socket.close()
        self._server.socket = listener
        self._server.credentials = location.credentials
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.1,), name="probes", daemon=True
        )
        self._thread.start()

    def respond(self, *, bootstrapping: bool) -> bytes:
        """Return the response body for a probe. It is empty once this node has committed to bootstrapping."""
        with self._lock:
            if self._sealed:
                return b""
            if bootstrapping:
                self._promised_until = self._clock.monotonic() + BOOTSTRAP_PROMISE_SECONDS
            return self._body

    def try_seal(self) -> bool:
        """Commit to bootstrapping, and stop promising other nodes not to.

        Return False if an earlier promise is still in force.
        """
        with self._lock:
            self._sealed = self._clock.monotonic() >= self._promised_until
            return self._sealed

    def close(self) -> None:
        """Release the port for etcd. Idempotent."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _ProbeHandler(BaseHTTPRequestHandler):
    """Always responds with 503, which makes etcd members retry later."""

    timeout = 5.0

    def __init__(self, probes: ProbeServer, *arguments: Any) -> None:
        self._probes = probes
        super().__init__(*arguments)

    def do_GET(self) -> None:  # name required by http.server
        is_probe = self.path == _MEMBERS_PATH
        body = (
            self._probes.respond(bootstrapping=_BOOTSTRAP_HEADER in self.headers)
            if is_probe
            else b""
        )
        self.send_response(HTTPStatus.SERVICE_UNAVAILABLE)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET  # noqa: N815  # name required by http.server

    def log_message(self, *_: object) -> None:
        """Suppress the access log."""


def probe_peers(
    location: EtcdLocation, peers: Iterable[str], *, bootstrapping: bool = False
) -> Mapping[str, ProbeResponse]:
    """Probe the peer URLs concurrently. Return the responses by URL."""
    return _probe_concurrently(partial(probe_peer, location, bootstrapping=bootstrapping), peers)


def probe_client_addresses(
    location: EtcdLocation, addresses: Iterable[str]
) -> Mapping[str, ProbeResponse]:
    """Probe etcd client addresses (``host:port``) concurrently. Return the responses by address."""
    return _probe_concurrently(partial(_probe_client_address, location), addresses)


def _probe_concurrently(probe: Any, addresses: Iterable[str]) -> Mapping[str, ProbeResponse]:
    unique = list(dict.fromkeys(addresses))
    if not unique:
        return {}
    with ThreadPoolExecutor(len(unique), thread_name_prefix="ask") as threads:
        return dict(zip(unique, threads.map(probe, unique), strict=True))


def probe_peer(location: EtcdLocation, peer: str, *, bootstrapping: bool = False) -> ProbeResponse:
    """Probe a peer URL. Return None if it is unreachable. ``bootstrapping`` asks the peer not to
    bootstrap.
    """
    with create_pool_manager(location.credentials) as http:
        try:
            headers = {_BOOTSTRAP_HEADER: "1"} if bootstrapping else {}
            response = http.request(
                "GET", peer + _MEMBERS_PATH, headers=headers, timeout=PROBE_TIMEOUT_SECONDS
            )
        except urllib3.exceptions.HTTPError:
            return None
    return _parse_probe_response(response)


_no_cluster_decoder = msgspec.json.Decoder(NoCluster)


def _parse_probe_response(response: urllib3.BaseHTTPResponse) -> ProbeResponse:
    try:
        if response.status != HTTPStatus.OK:
            return _no_cluster_decoder.decode(response.data)
        members = msgspec.json.decode(response.data, type=list[dict[str, Any]])
    except (msgspec.DecodeError, msgspec.ValidationError):
        return None
    cluster_id = response.headers.get("X-Etcd-Cluster-Id", "")
    return EtcdCluster(id=cluster_id, members=tuple(map(parse_member, members)))


def _probe_client_address(location: EtcdLocation, address: str) -> ProbeResponse:
    etcd = EtcdClient(address, PROBE_TIMEOUT_SECONDS, location.credentials)
    try:
        return EtcdCluster(id=f"{etcd.status().cluster:x}", members=tuple(etcd.members()))
    except Unavailable:
        return None
    finally:
        etcd.close()


DNS_STABLE_SECONDS = 3.0
"""A node bootstraps alone only after DNS has returned the same addresses for this long."""
MAX_PROBE_AGE_SECONDS = 5.0
"""Probe responses older than this are discarded: this process may have been suspended since."""
REPLACE_MEMBER_AFTER_SECONDS = 10.0
"""A member that is unresponsive for this long may be replaced by a node with the same name."""
DOWNTIME_RESET_SECONDS = 15.0
"""A peer's downtime restarts from zero if it was not probed for this long."""
PROBE_INTERVAL_SECONDS = 0.5
ESTABLISHED_KEY = "accord/cluster"
"""The etcd key that exists once a cluster is permanent and will not be abandoned for another one that
formed at the same time.
"""

Resolver = Callable[[str], Sequence[str]]
"""A function that maps a host name to its current IP addresses, or to none if it is unknown."""


def resolve_host(name: str) -> Sequence[str]:
    try:
        records = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except socket.gaierror:
        return []
    return etcd_bootstrap.sort_addresses([str(address[0]) for *_, address in records])


class PeerDowntimeTracker:
    """Tracks how long each probed peer has been unresponsive."""

    def __init__(self, location: EtcdLocation, clock: Clock) -> None:
        self._location = location
        self._clock = clock
        self._outages: dict[str, tuple[float, float]] = {}
        """By peer URL: the times of the first and the latest failed probe."""

    def probe_downtime(self, peer: str) -> float | None:
        """Probe a peer. Return None if it responds, otherwise the seconds since it first failed to."""
        if probe_peer(self._location, peer) is not None:
            self._outages.pop(peer, None)
            return None
        now = self._clock.monotonic()
        since, last = self._outages.get(peer, (now, now))
        if now - last > DOWNTIME_RESET_SECONDS:
            since = now
        self._outages[peer] = since, now
        return now - since

    def forget(self, peer: str) -> None:
        """Restart a peer's downtime from zero."""
        self._outages.pop(peer, None)


def find_location(settings: Settings, resolver: Resolver) -> EtcdLocation | None:
    """Return the location of this node's etcd, or None if ``etcd.discover`` does not list this node yet."""
    location = EtcdLocation.from_settings(settings)
    if settings.node.host or not settings.etcd.discover:
        return location
    own_address = find_own_address(resolver(settings.etcd.discover), location.host, resolver)
    if own_address is not None:
        return EtcdLocation.from_settings(settings, own_address)
    # A restart with data must not wait for DNS, unless the node's address has changed.
    saved = location.saved_member
    can_reuse = (
        saved is not None and location.has_data and _is_local_address(host_of(saved.peers[0]))
    )
    return (
        EtcdLocation.from_settings(settings, host_of(saved.peers[0]))
        if saved and can_reuse
        else None
    )


def find_own_address(addresses: Sequence[str], host: str, resolver: Resolver) -> str | None:
    """Return the first of ``addresses`` that belongs to this node, whose name is ``host``."""
    own_addresses = {host, *resolver(host)}
    # Many machines resolve their own name only to a loopback address, so also try to bind.
    return next((a for a in addresses if a in own_addresses or _is_local_address(a)), None)


def _is_local_address(address: str) -> bool:
    """Return whether this is a non-loopback address of this machine."""
    if is_loopback(address):
        return False
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


class PeerFinder:
    """Finds peers in the settings, DNS and the saved member list. Excludes this node."""

    def __init__(self, location: EtcdLocation, settings: EtcdSettings, resolver: Resolver) -> None:
        self._location = location
        self._own_addresses = {location.peer_url, address_of(location.client_url)}
        self._settings = settings
        self._resolver = resolver

    def initial_members(self) -> Sequence[InitialMember]:
        scheme = self._location.url("", 0).partition("://")[0]
        return [_parse_initial_member(entry, scheme) for entry in self._settings.members]

    def dns_addresses(self) -> Sequence[str]:
        name = self._settings.discover
        return self._resolver(name) if name else []

    def saved_urls(self) -> Sequence[str]:
        """Return the peer URLs in the saved member list."""
        urls = [peer for member in self._location.load_members() for peer in member.peers]
        return [peer for peer in urls if peer not in self._own_addresses]

    def probe_all(self, *, bootstrapping: bool = False) -> Mapping[str, ProbeResponse]:
        """Probe all peers. Return the responses by peer URL, or by address for ``etcd.join`` entries."""
        return {
            **probe_peers(self._location, self.peer_urls(), bootstrapping=bootstrapping),
            **probe_client_addresses(
                self._location, [a for a in self._settings.join if a not in self._own_addresses]
            ),
        }

    def peer_urls(self) -> Sequence[str]:
        """Return all candidate peer URLs: configured, found in DNS, and saved."""
        peers = [member.peer for member in self.initial_members()]
        peers += [self.peer_url_for(address) for address in self._other_dns_addresses()]
        peers += self.saved_urls()
        return [peer for peer in dict.fromkeys(peers) if peer not in self._own_addresses]

    def _other_dns_addresses(self) -> Sequence[str]:
        """Return the addresses of ``etcd.discover`` except this node's, whose host may be a name."""
        addresses = self.dns_addresses()
        own_address = (
            find_own_address(addresses, self._location.host, self._resolver)
            if self._own_addresses
            else None
        )
        return [address for address in addresses if address != own_address]

    def peer_url_for(self, address: str) -> str:
        """Return the peer URL for an address, assuming that all nodes use the same peer port."""
        return self._location.url(address, self._location.peer_port)


def _parse_initial_member(entry: str, scheme: str) -> InitialMember:
    name, _, address = entry.partition("=")
    return InitialMember(name=name, peer=f"{scheme}://{address}")


class Discovery:
    """One discovery attempt, which produces the options to start etcd with."""

    def __init__(
        self,
        location: EtcdLocation,
        settings: EtcdSettings,
        resolver: Resolver,
        clock: Clock,
        stop: threading.Event,
    ) -> None:
        self._location = location
        self._settings = settings
        self._resolver = resolver
        self._peers = PeerFinder(location, settings, resolver)
        self._clock = clock
        self._stop = stop
        self._downtime = PeerDowntimeTracker(location, clock)
        self._dns_addresses: Sequence[str] = ()
        self._dns_stable_since = 0.0
        self._last_wait_reason = ""

    def run(self) -> Sequence[str]:
        """Return etcd's command-line options, or none if ``stop`` is set first. Raises Invalid for bad
        settings.
        """
        self._check_listed_in_members()
        instance = SystemIds().random_string()
        probe_server = ProbeServer(self._location, instance, self._clock)
        try:
            self._check_address_unused(instance)
            extra = {"action": "search", "peer": self._location.peer_url}
            _log.info("Looking for a cluster", extra=extra)
            while not self._stop.is_set():
                probed_at = self._clock.monotonic()
                step = self._decide()
                options = self._execute_step(step, probe_server, probed_at)
                if options:
                    return options
                self._clock.wait_event(self._stop, PROBE_INTERVAL_SECONDS)
        finally:
            probe_server.close()
        return ()

    def _check_listed_in_members(self) -> None:
        own_member = self._location.initial_member
        if self._settings.members and own_member not in self._peers.initial_members():
            raise config_error(
                f"etcd.members must contain this node too, as {own_member.name}="
                f"{address_of(own_member.peer)}. This name "
                "comes from node.name, node.host and etcd.peer_port."
            )

    def _check_address_unused(self, instance: str) -> None:
        """Refuse to continue if another node responds at our address: joining would evict it from its
        cluster.
        """
        response = probe_peer(self._location, self._location.peer_url)
        if response is None or (isinstance(response, NoCluster) and response.instance == instance):
            return
        raise config_error(
            f"Another node responds at {self._location.peer_url}. Set node.host to the name or address of "
            "this node, and etcd.peer_port to a free port."
        )

    def _decide(self) -> BootstrapDecision:
        peers = self._peers
        # This node has been in a cluster, so it may only join: bootstrapping would cause a split
        # brain.
        if peers.saved_urls():
            return etcd_bootstrap.decide_by_join(peers.probe_all())
        if self._settings.members:
            return etcd_bootstrap.decide_by_members(peers.initial_members(), peers.probe_all())
        if self._settings.discover:
            return self._decide_from_dns()
        if self._settings.join:
            return etcd_bootstrap.decide_by_join(peers.probe_all())
        return Bootstrap(initial_members=(self._location.initial_member,))

    def _decide_from_dns(self) -> BootstrapDecision:
        addresses = self._peers.dns_addresses()
        now = self._clock.monotonic()
        if addresses != self._dns_addresses:
            self._dns_addresses = addresses
            self._dns_stable_since = now

        own_address = find_own_address(addresses, self._location.host, self._resolver)
        is_lowest = own_address is not None and own_address == addresses[0]
        responses = self._peers.probe_all(bootstrapping=is_lowest)
        if own_address is None:
            join_step = etcd_bootstrap.decide_by_join(responses)
            reason = f"{self._settings.discover} does not list this node yet"
            return join_step if isinstance(join_step, Join) else Wait(reason=reason)

        responses_by_address = {
            a: responses.get(self._peers.peer_url_for(a)) for a in addresses if a != own_address
        }
        size = self._settings.initial_size
        step = etcd_bootstrap.decide_by_discovery(
            self._location.initial_member, own_address, responses_by_address, size
        )

        if (
            isinstance(step, Bootstrap)
            and not size
            and now - self._dns_stable_since < DNS_STABLE_SECONDS
        ):
            return Wait(reason=f"{self._settings.discover} may list others in a moment")
        return step

    def _execute_step(
        self, step: BootstrapDecision, probe_server: ProbeServer, probed_at: float
    ) -> Sequence[str]:
        if isinstance(step, Wait):
            self._log_waiting(step.reason)
            return ()
        if isinstance(step, Join):
            return self._join(step.cluster)
        if not step.already_started:
            if self._clock.monotonic() - probed_at > MAX_PROBE_AGE_SECONDS:
                return ()
            if not probe_server.try_seal():
                self._log_waiting("another node is about to begin the cluster")
                return ()
        names = [member.name for member in step.initial_members]
        _log.info("Starting a cluster", extra={"action": "begin", "initial_members": names})
        initial_cluster = ",".join(
            f"{member.name}={member.peer}" for member in step.initial_members
        )
        return ("--initial-cluster-state=new", f"--initial-cluster={initial_cluster}")

    def _log_waiting(self, reason: str) -> None:
        if reason != self._last_wait_reason:
            self._last_wait_reason = reason
            _log.info("Waiting for a cluster: %s", reason, extra={"action": "waiting"})

    # -- joining -----------------------------------------------------------------------------

    def _join(self, cluster: EtcdCluster) -> Sequence[str]:
        if self._is_needed_for_quorum(cluster):
            return self._join_options(cluster.members)
        for etcd in self._location.connect_each(voter_addresses(cluster.members)):
            try:
                members = self._request_membership(etcd)
            except EtcdRefused as refusal:  # usually: the membership changed less than 5 s ago
                self._log_waiting(f"{etcd.address} says: {refusal.reason}")
                return ()
            except Unavailable:
                continue
            return self._join_options(members) if members else ()
        self._log_waiting("no cluster member accepted this node")
        return ()

    def _is_needed_for_quorum(self, cluster: EtcdCluster) -> bool:
        """Return whether this node, which has lost its data, is one of only two voters."""
        voters = [m for m in cluster.members if not m.learner]
        return len(voters) == 2 and any(self._location.peer_url in m.peers for m in voters)

    def _join_options(self, members: Sequence[EtcdMember]) -> Sequence[str]:
        self._location.save_members(members)
        names = [m.name for m in members]
        _log.info("Joining a cluster", extra={"action": "join", "members": names})
        initial_cluster = etcd_bootstrap.format_initial_cluster(
            self._location.initial_member, members
        )
        return ("--initial-cluster-state=existing", f"--initial-cluster={initial_cluster}")

    def _request_membership(self, etcd: EtcdClient) -> Sequence[EtcdMember]:
        if etcd.get(ESTABLISHED_KEY) is None:
            self._log_waiting("the cluster has only just begun")
            return ()
        members = etcd.members()
        own_entries = [m for m in members if self._location.peer_url in m.peers]
        if own_entries and not own_entries[0].clients:
            return members  # a founding member, or added earlier and never started
        for stale in own_entries or self._members_with_own_name(members):
            if self._location.peer_url not in stale.peers and not self._is_dead(stale):
                return ()
            _log.warning(
                "Replacing a member that has lost its data",
                extra={"action": "replace", "member": stale.name, "peer": stale.peers[0]},
            )
            etcd.remove_member(stale.id)
        return etcd.add_learner(self._location.peer_url)

    def _members_with_own_name(self, members: Sequence[EtcdMember]) -> Sequence[EtcdMember]:
        return [m for m in members if m.name == self._location.name]

    def _is_dead(self, member: EtcdMember) -> bool:
        """Return whether the member has been down long enough to replace. Raises Invalid if it responds."""
        downtime = self._downtime.probe_downtime(member.peers[0])
        if downtime is None:
            raise config_error(
                f"There is already a judicator {member.name} at {member.peers[0]}. Give this node "
                "another name: node.name."
            )
        self._log_waiting(f"its member {member.name} does not respond and may be replaced soon")
        return downtime >= REPLACE_MEMBER_AFTER_SECONDS
