"""Run a node's etcd: start it, maintain its membership, and rejoin if it was removed.

Each pass reconciles the actual state with the desired one, so the next pass recovers from a crash at any
point.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from accord.boot.child_server import EtcdLogForwarder, ServerExecutable, ServerProcess
from accord.boot.data_dir import move_aside
from accord.boot.etcd.discovery import (
    ESTABLISHED_KEY,
    Discovery,
    PeerDowntimeTracker,
    PeerFinder,
    Resolver,
    probe_peer,
)
from accord.boot.etcd.paths import EtcdLocation, voter_addresses
from accord.boot.etcd.readdress import MemberProxy
from accord.boot.startup import ProgressMonitor
from accord.config import EtcdSettings
from accord.core.cluster.etcd_bootstrap import EtcdCluster, EtcdMember
from accord.core.model.backoff import exponential_delay
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.programs.locate import Version
from accord.stores.etcd.client import EtcdRefused, EtcdStatus
from accord.system import logs
from accord.tls.credentials import Credentials

RECONCILE_INTERVAL_SECONDS = 2.0
FAST_RECONCILE_INTERVAL_SECONDS = 0.1
"""The time between reconciliation passes until the member is healthy and can vote."""
FAST_RECONCILE_PERIOD_SECONDS = 15.0
"""How long the fast interval is used at most, because the other members may be down for a long time."""
HANG_TIMEOUT_SECONDS = 20.0
"""etcd is killed if it does not respond locally for this long."""
MIN_FAILED_PROBES = 3
"""The number of probes that must fail before etcd is killed. Elapsed time alone is not enough,
because this process may itself have been suspended.
"""
IDLE_LEARNER_TIMEOUT_SECONDS = 30.0
"""An unresponsive learner is removed after this long, doubled on each repeat. etcd allows one learner at a
time, so a dead one blocks all joins.
"""
STARTUP_STALL_TIMEOUT_SECONDS = 120.0
"""Until etcd first responds, it is killed only after this long without progress. Loading data is slow."""
FAILED_START_RETRY_SECONDS = 1.0
"""The delay before looking for a cluster again, after etcd failed to start with the one that was found."""
STOP_TIMEOUT_SECONDS = 8.0

_log = logs.get_logger("etcd")


_GO_PANIC_EXIT_CODE = 2
_REMOVED_REASON = "it was removed from the cluster"


class _MustRejoin(Exception):
    """This member's data are obsolete: its cluster must be abandoned for another one, or has removed it."""


class MemberService:
    """Runs etcd as a cluster member, on judicator nodes."""

    def __init__(
        self,
        program: ServerExecutable,
        location: EtcdLocation,
        settings: EtcdSettings,
        resolver: Resolver,
        clock: Clock,
        stop: threading.Event,
    ) -> None:
        self._program = program
        self._location = location
        self._settings = settings
        self._resolver = resolver
        self._clock = clock
        self._stop = stop

        self._peers = PeerFinder(location, settings, resolver)
        self._downtime = PeerDowntimeTracker(location, clock)
        self._learner_removals: Counter[str] = Counter()
        """How often each learner has been removed, by peer URL."""
        self._etcd = location.connect()
        self._membership_log = logs.MembershipLog(_log, "etcd member", "etcd leader")

        self._established = False
        self._has_served_clients = False
        self._is_forcing_new_cluster = False
        self._last_response_at = 0.0
        self._startup: ProgressMonitor | None = None
        """Observes etcd until its first response."""
        self._failed_probes = 0
        self._next_removal_check_at = 0.0

    def run(self) -> None:
        """Run until ``stop`` is set. Raises Invalid for bad settings, and Unavailable if etcd crashes."""
        self._location.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._location.leave_marker.unlink(missing_ok=True)  # a restarted node rejoins
        while not self._stop.is_set():
            if self._location.has_data:
                self._serve(())
                continue
            options = Discovery(
                self._location, self._settings, self._resolver, self._clock, self._stop
            ).run()
            if options:
                self._serve(options)

    def _serve(self, cluster_options: Sequence[str]) -> None:
        """Run one etcd process until it exits or must be stopped."""
        self._location.bind(self._location.client_port, "etcd.client_port").close()
        output = EtcdLogForwarder()

        self._established = False
        self._has_served_clients = False
        self._is_forcing_new_cluster = self._location.force_new_cluster_marker.exists()
        self._record_response()
        self._next_removal_check_at = self._clock.monotonic() + RECONCILE_INTERVAL_SECONDS

        proxy = self._start_proxy_if_moved()
        # Ignore proxies set in the environment: nodes connect directly.
        env = proxy.env if proxy else {"NO_PROXY": "*"}
        server = ServerProcess(self._argv(cluster_options), output.log, env)
        self._startup = ProgressMonitor(server.pid, self._clock)
        _log.info("etcd was started", extra={"action": "started", "pid": server.pid})

        discard_reason = ""
        fast_until = self._clock.monotonic() + FAST_RECONCILE_PERIOD_SECONDS
        try:
            while server.exit_code is None and not self._stop.is_set():
                poll_slowly = (
                    self._reconcile(server, output) or self._clock.monotonic() > fast_until
                )
                self._sleep(
                    server,
                    RECONCILE_INTERVAL_SECONDS if poll_slowly else FAST_RECONCILE_INTERVAL_SECONDS,
                )
        except _MustRejoin as reason:
            discard_reason = str(reason)
        finally:
            code = server.stop(STOP_TIMEOUT_SECONDS)
            self._etcd.close()
            if proxy:
                proxy.close()

        if discard_reason:
            self._move_data_aside(discard_reason)
        elif not self._stop.is_set():
            self._handle_exit(code, output)

    def _start_proxy_if_moved(self) -> MemberProxy | None:
        """Start a proxy for etcd's peer connections if this node's address has changed. Requires TLS."""
        location = self._location
        saved = self._location.saved_member
        moved = saved is not None and location.peer_url not in saved.peers and location.has_data
        if not (moved and saved and location.credentials):
            return None
        extra = {"action": "moved", "old_url": saved.peers[0], "new_url": location.peer_url}
        _log.info("This node has a new address", extra=extra)
        return MemberProxy(location, location.credentials, self._peers, self._clock)

    def _argv(self, cluster_options: Sequence[str]) -> Sequence[str | Path]:
        location = self._location
        return (
            self._program.path,
            f"--name={location.name}",
            f"--data-dir={location.data_dir}",
            f"--listen-peer-urls={location.url(location.listen_host, location.peer_port)}",
            f"--listen-client-urls={location.url(location.listen_host, location.client_port)}",
            f"--initial-advertise-peer-urls={location.peer_url}",
            f"--advertise-client-urls={location.client_url}",
            *tls_options(location.credentials, self._program.version),
            "--initial-cluster-token=accord",
            *(cluster_options or [f"--initial-cluster={location.name}={location.peer_url}"]),
            *(["--force-new-cluster"] if self._is_forcing_new_cluster else []),
            "--pre-vote=true",  # a returning member does not depose the leader
            "--auto-compaction-mode=periodic",
            "--auto-compaction-retention=1h",
            "--logger=zap",
            "--log-outputs=stderr",
        )

    def _sleep(self, server: ServerProcess, seconds: float) -> None:
        deadline = self._clock.monotonic() + seconds
        while server.exit_code is None and self._clock.monotonic() < deadline:
            if self._clock.wait_event(self._stop, min(seconds, 0.5)):
                return

    def _handle_exit(self, code: int, output: EtcdLogForwarder) -> None:
        """Handle an etcd exit that was not requested."""
        # etcd exits with 0 only when it was removed from the cluster.
        if code == 0 or self._is_removed(learner_only=code != _GO_PANIC_EXIT_CODE):
            if self._location.leave_marker.exists():
                _log.info("This node has left its cluster", extra={"action": "left"})
                self._clock.wait_event(self._stop, None)
                return
            self._move_data_aside(_REMOVED_REASON)
        elif self._location.has_data:
            raise Unavailable(
                f"etcd ended ({_describe_exit(code)}). Its last message: {output.last_error}"
                f"{self._program.version_mismatch_hint}"
            )
        else:
            extra = {
                "action": "start_refused",
                "exit": _describe_exit(code),
                "error": output.last_error,
            }
            _log.warning("etcd did not start. Looking for a cluster again", extra=extra)
            self._clock.wait_event(self._stop, FAILED_START_RETRY_SECONDS)

    def _is_removed(self, *, learner_only: bool) -> bool:
        """Return whether a voter confirms that this node is no longer a member.

        etcd does not always report its own removal. A learner restarted with an empty log knows no
        member to ask, and waits forever. Any member that is asked for its status just after its
        removal panics (``IsLocalMemberLearner`` in 3.4).
        """
        saved = self._location.load_members()
        own = next((m for m in saved if self._location.peer_url in m.peers), None)
        if own is None or (learner_only and not own.learner):
            return False
        others = [member for member in saved if member is not own]
        for voter in self._location.connect_each(voter_addresses(others)):
            with suppress(Unavailable):
                voter.get(ESTABLISHED_KEY)  # linearizable, so the voter's list is current after it
                ids = {member.id for member in voter.members()}
                # An unrelated cluster at that address would not list this node either, so check
                # that it is ours.
                is_same_cluster = any(member.id in ids for member in others)
                return own.id not in ids and (own.learner or is_same_cluster)
        return False

    def _rejoin_if_removed(self) -> None:
        """Raise _MustRejoin for a removed learner. Asks at most once in each reconcile interval."""
        now = self._clock.monotonic()
        if now < self._next_removal_check_at or self._location.leave_marker.exists():
            return
        if self._is_removed(learner_only=True):
            raise _MustRejoin(_REMOVED_REASON)
        self._next_removal_check_at = self._clock.monotonic() + RECONCILE_INTERVAL_SECONDS

    def _move_data_aside(self, reason: str) -> None:
        if self._location.data_dir.exists():
            backup = move_aside(self._location.data_dir)
            extra = {"action": "set_aside", "reason": reason, "backup": str(backup)}
            _log.warning("The old data of etcd were renamed. This node joins again", extra=extra)

    # -- reconciliation ----------------------------------------------------------------------

    def _reconcile(self, server: ServerProcess, output: EtcdLogForwarder) -> bool:
        """Run one pass. Return whether the member is healthy and voting."""
        try:
            status = self._etcd.status()
        except Unavailable:
            self._rejoin_if_removed()
            self._handle_no_response(server)
            return False

        self._has_served_clients = True
        self._program.record_version()
        # Delete the marker only if this etcd process was started with it. A newer marker is meant
        # for the next one.
        if self._is_forcing_new_cluster:
            self._is_forcing_new_cluster = False
            # If the marker stayed, a restart would evict the members that have joined since.
            self._location.force_new_cluster_marker.unlink(missing_ok=True)
        self._record_response()
        self._log_membership(status, output.active_peers)

        if status.learner:
            self._rejoin_if_removed()
            self._request_promotion(status)
            return False

        try:
            members = self._etcd.members()
            if not self._established:
                self._established = self._establish(status, members)
                return self._established
            self._maintain_membership(status, members)
        except Unavailable as error:  # peers are down, or membership cannot change now
            _log.debug(
                "A check was interrupted",
                extra={"action": "check_interrupted", "reason": error.message},
            )
        return True

    def _log_membership(self, status: EtcdStatus, active_peers: frozenset[str]) -> None:
        names = {member.id: member.name for member in self._location.load_members() if member.name}
        if status.leader and status.leader not in names:
            return  # the next pass will know the leader's name
        is_up = {name: f"{peer:x}" in active_peers for peer, name in names.items()}
        self._membership_log.record(is_up, names.get(status.leader))

    def _record_response(self) -> None:
        self._last_response_at = self._clock.monotonic()
        self._failed_probes = 0
        self._startup = None

    def _handle_no_response(self, server: ServerProcess) -> None:
        """Kill etcd if it hangs. Until the cluster has formed it responds only on the peer port, so probe
        that.
        """
        response = (
            None
            if self._has_served_clients
            else probe_peer(self._location, self._location.local_peer_url)
        )
        if isinstance(response, EtcdCluster):
            self._record_response()
            if not response.formed and self._find_rival_cluster(response.id):
                raise _MustRejoin(
                    "its cluster never worked, and the other nodes have one that works"
                )
            return

        self._failed_probes += 1
        if self._startup:
            is_hung = self._startup.measure_stall() > STARTUP_STALL_TIMEOUT_SECONDS
        else:
            is_hung = self._clock.monotonic() - self._last_response_at > HANG_TIMEOUT_SECONDS
        if is_hung and self._failed_probes >= MIN_FAILED_PROBES:
            _log.error("Killing etcd because it does not respond", extra={"action": "hung"})
            server.kill()

    def _request_promotion(self, status: EtcdStatus) -> None:
        # A learner does not serve the member list on its client port.
        response = probe_peer(self._location, self._location.local_peer_url)
        voters = voter_addresses(response.members if isinstance(response, EtcdCluster) else ())
        for voter in self._location.connect_each(voters):
            try:
                voter.promote(status.id)
            except EtcdRefused:
                return  # the learner has not caught up yet, or members changed a moment ago
            except Unavailable:
                continue
            _log.info("This member can vote now", extra={"action": "promoted"})
            return

    def _establish(self, status: EtcdStatus, members: Sequence[EtcdMember]) -> bool:
        """Try to mark the cluster as permanent, and return whether it is.

        Raises _MustRejoin if this node is the only member and must join another cluster instead.
        """
        if self._etcd.get(ESTABLISHED_KEY) is not None:
            return True
        own_id = f"{status.cluster:x}"
        rival = self._find_rival_cluster(own_id)
        if rival is None or len(members) > 1:
            return self._etcd.create(ESTABLISHED_KEY, self._location.name.encode())
        if self._is_established(rival) or rival.id < own_id:
            raise _MustRejoin("another node has started the cluster")
        return False

    def _find_rival_cluster(self, own_id: str) -> EtcdCluster | None:
        """Return a formed cluster other than ``own_id`` among the known peers, if any."""
        responses = self._peers.probe_all().values()
        return next(
            (a for a in responses if isinstance(a, EtcdCluster) and a.formed and a.id != own_id),
            None,
        )

    def _is_established(self, cluster: EtcdCluster) -> bool:
        for etcd in self._location.connect_each(voter_addresses(cluster.members)):
            with suppress(Unavailable):
                return etcd.get(ESTABLISHED_KEY) is not None
        return False

    def _maintain_membership(self, status: EtcdStatus, members: Sequence[EtcdMember]) -> None:
        if list(members) != list(self._location.load_members()):
            self._location.save_members(members)
        own_member = next((m for m in members if m.id == status.id), None)
        if own_member and own_member.peers != (self._location.peer_url,):
            self._update_peer_url(own_member)
        if status.leader == status.id:
            self._remove_idle_learners(members)

    def _update_peer_url(self, own_member: EtcdMember) -> None:
        """Publish this node's new peer URL.

        etcd rejects a URL that is still registered to another member. The IPv4-mapped alias is used
        meanwhile, which breaks the deadlock when members have swapped addresses.
        """
        try:
            self._etcd.update_peer_url(own_member.id, self._location.peer_url)
        except EtcdRefused:
            alias = self._location.ipv4_mapped_peer_url
            if alias is None or own_member.peers == (alias,):
                raise
            self._etcd.update_peer_url(own_member.id, alias)

    def _remove_idle_learners(self, members: Sequence[EtcdMember]) -> None:
        for learner in members:
            if not learner.learner:
                continue
            peer = learner.peers[0]
            timeout = exponential_delay(
                self._learner_removals[peer] + 1,
                IDLE_LEARNER_TIMEOUT_SECONDS,
                32 * IDLE_LEARNER_TIMEOUT_SECONDS,
            )
            if (self._downtime.probe_downtime(peer) or 0.0) >= timeout:
                extra = {"action": "learner_removed", "peer": peer, "idle_seconds": timeout}
                _log.warning("A member that did not start was removed again", extra=extra)
                self._etcd.remove_member(learner.id)
                self._learner_removals[peer] += 1
                self._downtime.forget(peer)  # the learner's next attempt gets the whole timeout


def tls_options(credentials: Credentials | None, version: Version) -> Sequence[str]:
    """Return the TLS options of this etcd version, for both peers and clients.

    Access depends only on a certificate's issuer. Its addresses are not checked, because they change and
    may be behind NAT.
    """
    if credentials is None:
        return ()
    # etcd 3.6 renamed this option, and 3.7 refuses the old name.
    prefix = "" if version >= (3, 6) else "experimental-"
    node = credentials.node_pem
    trusted = credentials.nodes_ca_pem
    return (
        f"--cert-file={node}",
        f"--key-file={node}",
        f"--trusted-ca-file={trusted}",
        "--client-cert-auth=true",
        f"--client-crl-file={credentials.crl_pem}",
        f"--peer-cert-file={node}",
        f"--peer-key-file={node}",
        f"--peer-trusted-ca-file={trusted}",
        "--peer-client-cert-auth=true",
        f"--peer-crl-file={credentials.crl_pem}",
        f"--{prefix}peer-skip-client-san-verification=true",
    )


def _describe_exit(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"signal {-code}"
