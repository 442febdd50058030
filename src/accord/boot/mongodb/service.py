"""Run the mongod of a judicator's node. Where it ends or hangs, the service ends too, and starts again."""

from __future__ import annotations

import socket
import threading
from collections.abc import Sequence
from pathlib import Path

from pymongo.errors import PyMongoError

from accord import logs
from accord.boot.child_server import MONGOD, KeptServer, MongodOutput, ServerProcess
from accord.boot.data_dir import set_aside
from accord.boot.etcd import client
from accord.boot.mongodb import MongodLocation
from accord.boot.mongodb.membership import ForeignReplicaSet, Initiation, Membership
from accord.boot.mongodb.mongod import SWITCH, MemberState, Mongod
from accord.clock import SystemClock, SystemIds
from accord.config import Settings, is_loopback
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock, Ids
from accord.stores.etcd.client import Etcd
from accord.stores.mongodb.client import KEY, REPLICA_SET, shared_key
from accord.tls.credentials import Credentials

_PULSE = 1.0
"""Seconds between two questions whether mongod answers."""
_IMPATIENT = 0.1
"""The same until it belongs to the replica set."""
_MISSED = 3
"""So many answers at least must be missing, however late the first: the machine may have slept."""
_HAND_OVER = 4
"""Seconds that another member gets to catch up with a primary that stops."""
_STOP = 15.0
"""Seconds from SIGTERM to SIGKILL."""

_LAST_ANSWERS = 200
"""Milliseconds for which a mongod that stops still says so to those who ask; its own are 15 s."""

_log = logs.get("mongodb")


def run(settings: Settings, stop: threading.Event) -> None:
    """Run mongod until ``stop``. Raises Invalid for wrong settings, Unavailable where it ended or hung."""
    location = MongodLocation.of(settings)
    program = KeptServer(MONGOD, settings.mongodb.program, location.folder)
    etcd, clock = client(settings), SystemClock()
    key = _wait_for_key(settings, location, etcd, clock, stop)
    if key is None:
        return
    location.prepare(key)
    output = MongodOutput()
    credentials = etcd.credentials
    files = CertificateRenewal(credentials)
    argv = [*_command(location, program.path, settings.mongodb.cache), *_secured(credentials)]
    server = ServerProcess(argv, output.log)
    node = Mongod(location.local, key, credentials)
    membership = _membership(settings, location, node, etcd, clock)
    pulse = HangDetector(clock, settings.mongodb.hung)
    try:
        _look_after(server, program, output, location, node, membership, pulse, files, stop)
    except ForeignReplicaSet:
        server.stop(_STOP)
        _log.warning(
            "MongoDB starts again without data, because it was alone in its replica set",
            extra={"action": "set_aside", "kept": str(set_aside(location.data))},
        )
        raise
    finally:
        location.ready.clear()
        membership.stop()
        if server.exit_code is None:
            _hand_over(node)
            node.close()  # while it can be told, since pymongo insists on that for seconds
            server.stop(_STOP)
        etcd.close()


def _wait_for_key(
    settings: Settings, location: MongodLocation, etcd: Etcd, clock: Clock, stop: threading.Event
) -> str | None:
    """Return the key that all members share, made where there is none; None where ``stop`` comes first."""
    told = False
    while True:
        try:
            return _key(settings, location, etcd, SystemIds())
        except Unavailable as error:
            if not told:
                _log.info("Waiting for etcd", extra={"action": "waiting", "reason": error.message})
                told = True
        if clock.wait_event(stop, _PULSE):
            return None


def _key(settings: Settings, location: MongodLocation, etcd: Etcd, ids: Ids) -> str:
    if not settings.mongodb.key:
        # what this node had before, else members that were not restarted would not know it
        known = location.key.read_text(encoding="ascii") if location.key.exists() else ""
        if etcd.get(KEY) is None:
            etcd.create(KEY, (known or ids.random() + ids.random()).encode())
    return shared_key(etcd, settings.mongodb.key)


def _command(location: MongodLocation, program: Path, cache: float) -> Sequence[str | Path]:
    alone = is_loopback(location.host)
    return [
        program,
        *("--replSet", REPLICA_SET, "--dbpath", location.data, "--keyFile", location.key),
        *("--port", str(location.port), "--nounixsocket"),
        *(
            ["--ipv6"] if socket.has_dualstack_ipv6() else []
        ),  # it does not start where there is none
        *(("--bind_ip", location.host.strip("[]")) if alone else ("--bind_ip_all",)),
        *("--wiredTigerCacheSizeGB", str(cache), "--quiet"),
        *("--setParameter", f"shutdownTimeoutMillisForSignaledShutdown={_LAST_ANSWERS}"),
        *("--setParameter", SWITCH),
    ]


def _secured(credentials: Credentials | None) -> Sequence[str | Path]:
    if credentials is None:
        return ()
    return (
        *("--tlsMode", "requireTLS", "--tlsCertificateKeyFile", credentials.node),
        *("--tlsCAFile", credentials.inner, "--tlsCRLFile", credentials.revoked),
        *("--setParameter", "tlsX509ExpirationWarningThresholdDays=0"),  # they are renewed in time
    )


def _membership(
    settings: Settings, location: MongodLocation, node: Mongod, etcd: Etcd, clock: Clock
) -> Membership:
    chosen = settings.mongodb
    expected = len(settings.etcd.members) or settings.etcd.initial_size
    initiation = Initiation(location.name, node, etcd, clock, expected, chosen.patience)
    return Membership(location, node, etcd, clock, initiation, chosen.replace_after)


class HangDetector:
    """Tells a mongod that hangs from one that is late: at its start it reads its journal first."""

    def __init__(self, clock: Clock, limit: float) -> None:
        self._clock = clock
        self._limit = limit
        self._missed = 0
        self._last: float | None = None

    @property
    def began(self) -> bool:
        """True if it ever answered."""
        return self._last is not None

    def note(self, *, answered: bool) -> bool:
        """Take note of an answer or of its absence; whether it hangs."""
        now = self._clock.monotonic()
        if answered:
            self._last, self._missed = now, 0
        else:
            self._missed += 1
        return self._last is not None and (
            self._missed >= _MISSED and now - self._last >= self._limit
        )


class CertificateRenewal:
    """Has mongod use the node's certificate, and the list of revoked ones, as soon as they are others."""

    def __init__(self, credentials: Credentials | None) -> None:
        self._credentials = credentials
        self._used = credentials and credentials.served

    def see_to(self, node: Mongod) -> None:
        """Look; what fails is done by the next look."""
        now = self._credentials and self._credentials.served
        if now == self._used:
            return
        try:
            node.renew()
        except PyMongoError as error:
            extra = {"action": "not_renewed", "reason": str(error)[:300]}
            _log.warning("mongod did not load the new certificates. Trying again", extra=extra)
            return
        self._used = now
        _log.info("mongod uses new certificates", extra={"action": "renewed"})


def _look_after(
    server: ServerProcess,
    program: KeptServer,
    output: MongodOutput,
    location: MongodLocation,
    node: Mongod,
    membership: Membership,
    pulse: HangDetector,
    files: CertificateRenewal,
    stop: threading.Event,
) -> None:
    """Return when ``stop`` is set; raise what makes it impossible to go on."""
    while not stop.is_set():
        hangs = pulse.note(answered=node.answers())
        if server.exit_code is not None:
            server.wait(_PULSE)  # for its last words
            raise Unavailable(
                f"mongod ended (exit code {server.exit_code}): {output.complaint}{program.misfit}"
            )
        if hangs:
            server.kill()
            raise Unavailable("mongod did not answer, so it was killed.")
        if membership.fault:
            raise membership.fault
        if pulse.began:
            membership.start()
        if membership.ready.is_set():
            location.tell_ready()
            program.note()
            files.see_to(node)
        stop.wait(_PULSE if membership.ready.is_set() else _IMPATIENT)


def _hand_over(node: Mongod) -> None:
    """Have another member become primary, where this one is it and there are others."""
    try:
        status = node.status()
        if status.standing is MemberState.PRIMARY and len(status.healthy) > 1:
            node.step_down(_HAND_OVER)
    except PyMongoError as error:
        reason = f"{type(error).__name__}: {str(error)[:300]}"
        _log.info(
            "No other member could take over", extra={"action": "hand_over", "reason": reason}
        )
