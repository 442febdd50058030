"""Run the mongod of a judicator node. If it exits or hangs, this process exits too, and the supervisor
restarts it.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence
from pathlib import Path

from pymongo.errors import PyMongoError

from accord.boot.child_server import MongodLogForwarder, ServerExecutable, ServerProcess
from accord.boot.data_dir import move_aside
from accord.boot.etcd import local_client
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.membership import (
    ForeignReplicaSet,
    MembershipReconciler,
    ReplicaSetInitiator,
)
from accord.boot.mongodb.mongod import OPLOG_TIMEOUT_PARAMETER, MemberState, MongodClient
from accord.config import Settings, is_loopback
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock, IdGenerator
from accord.programs.locate import MONGOD
from accord.stores.etcd.client import EtcdClient
from accord.stores.mongodb.client import ETCD_KEYFILE_KEY, REPLICA_SET_NAME, load_shared_key
from accord.system import logs
from accord.system.clock import SystemClock, SystemIds, poll_until
from accord.tls.credentials import Credentials

BOOTSTRAP_TIMEOUT_SECONDS = 20.0
"""How long the initial members wait for each other. Later members join the running cluster."""
REPLACE_AFTER_SECONDS = 60.0
"""After this long, a new member may replace an unresponsive one."""
HANG_TIMEOUT_SECONDS = 30.0
"""After this long, an unresponsive mongod is restarted."""
_PROBE_INTERVAL_SECONDS = 1.0
_STARTUP_PROBE_INTERVAL_SECONDS = 0.1
"""The time between probes until mongod is in the replica set."""
_MIN_FAILED_PROBES = 3
"""The number of probes that must fail before mongod counts as hung. Elapsed time alone does not
prove a hang: the machine may have been suspended.
"""
_STEP_DOWN_CATCH_UP_SECONDS = 4
"""Time for a secondary to catch up with a primary that is stopping."""
_SUCCESSOR_TIMEOUT_SECONDS = 3.0
_STOP_TIMEOUT_SECONDS = 15.0

_SHUTDOWN_QUIESCE_MS = 200
"""How long a stopping mongod keeps telling clients that it is shutting down. Its default is 15 s."""

_log = logs.get_logger("mongodb")


def run(settings: Settings, stop: threading.Event) -> None:
    """Run mongod until ``stop`` is set. Raises Invalid for bad settings, Unavailable if it exits or hangs."""
    location = MongodLocation.from_settings(settings)
    program = ServerExecutable(MONGOD, settings.mongodb.program, location.directory)
    etcd = local_client(settings)
    clock = SystemClock()
    key = _wait_for_key(settings, location, etcd, clock, stop)
    if key is None:
        return
    location.prepare(key)
    try:
        _Mongod(settings, location, program, key, etcd, clock).run(stop)
    finally:
        etcd.close()


class _Mongod:
    """One mongod process. Creating it starts the process."""

    def __init__(
        self,
        settings: Settings,
        location: MongodLocation,
        program: ServerExecutable,
        key: str,
        etcd: EtcdClient,
        clock: Clock,
    ) -> None:
        self._location = location
        self._program = program
        self._output = MongodLogForwarder()
        self._cert_reloader = CertificateReloader(etcd.credentials)
        argv = [
            *_mongod_command(location, program.path, settings.mongodb.cache),
            *_tls_options(etcd.credentials),
        ]
        self._server = ServerProcess(argv, self._output.log)
        self._client = MongodClient(location.local_address, key, etcd.credentials)
        self._membership = _create_membership(settings, location, self._client, etcd, clock)
        self._hang_detector = HangDetector(clock, HANG_TIMEOUT_SECONDS)

    def run(self, stop: threading.Event) -> None:
        """Monitor mongod until ``stop`` is set, then stop it. Raise on a fatal error."""
        try:
            while not stop.is_set():
                self._probe()
                is_ready = self._membership.ready.is_set()
                stop.wait(_PROBE_INTERVAL_SECONDS if is_ready else _STARTUP_PROBE_INTERVAL_SECONDS)
        except ForeignReplicaSet:
            self._server.stop(_STOP_TIMEOUT_SECONDS)
            _log.warning(
                "MongoDB starts again without data, because it was alone in its replica set",
                extra={"action": "set_aside", "backup": str(move_aside(self._location.data_dir))},
            )
            raise
        finally:
            self._stop()

    def _probe(self) -> None:
        is_hung = self._hang_detector.record_probe(responded=self._client.is_responding())
        if self._server.exit_code is not None:
            self._server.wait(_PROBE_INTERVAL_SECONDS)  # to collect its final output
            raise Unavailable(
                f"mongod ended (exit code {self._server.exit_code}): {self._output.last_error}"
                f"{self._program.version_mismatch_hint}"
            )
        if is_hung:
            self._server.kill()
            raise Unavailable("mongod did not respond, so it was killed.")
        if self._membership.fatal_error:
            raise self._membership.fatal_error
        if self._hang_detector.has_responded:
            self._membership.start()
        if self._membership.ready.is_set():
            self._location.mark_ready()
            self._program.record_version()
            self._cert_reloader.reload_if_changed(self._client)

    def _stop(self) -> None:
        self._location.ready_file.clear()
        self._membership.stop()
        if self._server.exit_code is None:
            _step_down_if_primary(self._client)
            self._client.close()  # before mongod stops, or pymongo blocks for seconds
            self._server.stop(_STOP_TIMEOUT_SECONDS)


def _wait_for_key(
    settings: Settings,
    location: MongodLocation,
    etcd: EtcdClient,
    clock: Clock,
    stop: threading.Event,
) -> str | None:
    """Return the replica set's shared key, creating it if needed. Return None if ``stop`` is set first."""
    logged = False
    while True:
        try:
            return _get_or_create_key(settings, location, etcd, SystemIds())
        except Unavailable as error:
            if not logged:
                _log.info("Waiting for etcd", extra={"action": "waiting", "reason": error.message})
                logged = True
        if clock.wait_event(stop, _PROBE_INTERVAL_SECONDS):
            return None


def _get_or_create_key(
    settings: Settings, location: MongodLocation, etcd: EtcdClient, ids: IdGenerator
) -> str:
    if not settings.mongodb.key:
        # Reuse this node's previous key: members that were not restarted would reject a new one.
        previous_key = (
            location.key_file.read_text(encoding="ascii") if location.key_file.exists() else ""
        )
        if etcd.get(ETCD_KEYFILE_KEY) is None:
            etcd.create(
                ETCD_KEYFILE_KEY,
                (previous_key or ids.random_string() + ids.random_string()).encode(),
            )
    return load_shared_key(etcd, settings.mongodb.key)


def _mongod_command(
    location: MongodLocation, program: Path, cache_gib: float
) -> Sequence[str | Path]:
    loopback_only = is_loopback(location.host)
    return [
        program,
        *(
            "--replSet",
            REPLICA_SET_NAME,
            "--dbpath",
            location.data_dir,
            "--keyFile",
            location.key_file,
        ),
        *("--port", str(location.port), "--nounixsocket"),
        # mongod fails to start with this option if IPv6 is unavailable.
        *(["--ipv6"] if socket.has_dualstack_ipv6() else []),
        *(("--bind_ip", location.host.strip("[]")) if loopback_only else ("--bind_ip_all",)),
        *("--networkMessageCompressors", "snappy,zstd"),  # without zlib, see CVE-2025-14847
        *("--wiredTigerCacheSizeGB", str(cache_gib), "--quiet"),
        *("--setParameter", f"shutdownTimeoutMillisForSignaledShutdown={_SHUTDOWN_QUIESCE_MS}"),
        *("--setParameter", OPLOG_TIMEOUT_PARAMETER),
    ]


def _tls_options(credentials: Credentials | None) -> Sequence[str | Path]:
    if credentials is None:
        return ()
    return (
        *("--tlsMode", "requireTLS", "--tlsCertificateKeyFile", credentials.node_pem),
        *("--tlsCAFile", credentials.nodes_ca_pem, "--tlsCRLFile", credentials.crl_pem),
        # Accord renews the certificates in time, so the warning is turned off.
        *("--setParameter", "tlsX509ExpirationWarningThresholdDays=0"),
    )


def _create_membership(
    settings: Settings,
    location: MongodLocation,
    mongod: MongodClient,
    etcd: EtcdClient,
    clock: Clock,
) -> MembershipReconciler:
    expected = len(settings.etcd.members) or settings.etcd.initial_size
    initiation = ReplicaSetInitiator(
        location.name, mongod, etcd, clock, expected, BOOTSTRAP_TIMEOUT_SECONDS
    )
    return MembershipReconciler(location, mongod, etcd, clock, initiation, REPLACE_AFTER_SECONDS)


class HangDetector:
    """Detects a hung mongod. Timing starts at its first response, because it replays its journal at
    startup.
    """

    def __init__(self, clock: Clock, limit: float) -> None:
        self._clock = clock
        self._limit = limit
        self._failed_probes = 0
        self._last_response_at: float | None = None

    @property
    def has_responded(self) -> bool:
        return self._last_response_at is not None

    def record_probe(self, *, responded: bool) -> bool:
        """Record the result of a probe. Return whether mongod is hung."""
        now = self._clock.monotonic()
        if responded:
            self._last_response_at = now
            self._failed_probes = 0
        else:
            self._failed_probes += 1
        return self._last_response_at is not None and (
            self._failed_probes >= _MIN_FAILED_PROBES
            and now - self._last_response_at >= self._limit
        )


class CertificateReloader:
    """Makes mongod reload the node's certificate and revocation list when they change."""

    def __init__(self, credentials: Credentials | None) -> None:
        self._credentials = credentials
        self._loaded = credentials and credentials.server_files_version

    def reload_if_changed(self, mongod: MongodClient) -> None:
        """Reload mongod's certificate files if they have changed.

        A failed reload is retried on the next call.
        """
        current = self._credentials and self._credentials.server_files_version
        if current == self._loaded:
            return
        try:
            mongod.reload_certificates()
        except PyMongoError as error:
            extra = {"action": "renewal_failed", "reason": str(error)[:300]}
            _log.warning("mongod did not load the new certificates; will retry", extra=extra)
            return
        self._loaded = current
        _log.info("mongod uses new certificates", extra={"action": "renewed"})


def _step_down_if_primary(mongod: MongodClient) -> None:
    """Step down if this member is the primary and another member is healthy."""
    try:
        status = mongod.status()
        if status.state is MemberState.PRIMARY and len(status.healthy) > 1:
            mongod.step_down(_STEP_DOWN_CATCH_UP_SECONDS)
            # mongod asks its successor to step up only after it has responded, and a shutdown cancels that
            # request. The others would then wait for their election timeout.
            poll_until(
                lambda: mongod.status().has_primary, _SUCCESSOR_TIMEOUT_SECONDS, "a new primary"
            )
    except (PyMongoError, TimeoutError) as error:
        reason = f"{type(error).__name__}: {str(error)[:300]}"
        _log.info(
            "No other member could take over", extra={"action": "hand_over", "reason": reason}
        )
