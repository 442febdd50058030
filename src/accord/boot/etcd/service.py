"""A node's etcd: started, looked after, and started anew where it was removed.

Each pass compares what is with what should be, so a crash anywhere is made up for by the next one.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from accord import logs
from accord.boot.child_server import EtcdOutput, KeptServer, ServerProcess
from accord.boot.data_dir import set_aside
from accord.boot.etcd.discovery import (
    ESTABLISHED,
    ROUND,
    Discovery,
    Peers,
    PeerSilence,
    Resolve,
    ask,
)
from accord.boot.etcd.paths import EtcdLocation, clients_of
from accord.boot.etcd.readdress import MemberProxy
from accord.config import EtcdSettings, misconfigured
from accord.core.cluster import etcd_bootstrap
from accord.core.cluster.etcd_bootstrap import EtcdCluster, EtcdMember, Join
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.stores.etcd.client import EtcdRefused, EtcdStatus
from accord.tls.credentials import Credentials

PASS = 2.0
"""Seconds between two passes."""
EAGER_PASS = 0.1
"""The same until the member works and has its vote,"""
EAGER = 15.0
"""but only for so many seconds: the others may be away for long."""
UNANSWERED = 20.0
"""Seconds after which an etcd that answers nobody on its own machine is killed,"""
UNANSWERED_PASSES = 3
"""if it was asked in so many passes; this process may have been frozen itself."""
IDLE_LEARNER = 30.0
"""Seconds of silence after which a learner is removed; twice as long each further time. etcd admits one
learner at a time, so a silent one keeps all other nodes from joining."""
STARTING = 120.0
"""Seconds that etcd gets for its first answer, in place of ``UNANSWERED``: much data take long."""
REFUSED_START = 1.0
"""Seconds before the next search where etcd did not start as the last one found it should."""
STOP = 8.0
"""Seconds for an orderly end."""

_log = logs.get("etcd")


class _GivesWay(Exception):
    """The cluster that was begun here is not the one to stay."""


class MemberService:
    """See the module's docstring."""

    def __init__(
        self,
        program: KeptServer,
        location: EtcdLocation,
        settings: EtcdSettings,
        resolved: Resolve,
        clock: Clock,
        stop: threading.Event,
    ) -> None:
        self._program = program
        self._location = location
        self._settings = settings
        self._resolved = resolved
        self._clock = clock
        self._stop = stop
        self._others = Peers(location, settings, resolved, member=True)
        self._silence = PeerSilence(location, clock)
        self._removed: Counter[str] = Counter()
        """Removals of each learner, by its URL."""
        self._etcd = location.etcd()
        self._established = False
        self._served = False
        self._heard_at = 0.0
        self._patience = 0.0
        self._unanswered = 0

    def run(self) -> None:
        """Run until ``stop``. Raises Invalid for wrong settings, Unavailable where etcd does not go on."""
        self._location.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._location.left.unlink(missing_ok=True)  # who starts again comes back
        while not self._stop.is_set():
            if self._location.has_data:
                self._serve(())
                continue
            found = Discovery(
                self._location, self._settings, self._resolved, self._clock, self._stop
            ).run()
            if found:
                self._serve(found)

    def _serve(self, how: Sequence[str]) -> None:
        """Run etcd once, until it ends or is no longer wanted."""
        self._location.bind(self._location.client_port, "etcd.client_port").close()
        output = EtcdOutput()
        self._established = self._served = False
        self._note_answer()
        self._patience = STARTING
        proxy = self._proxy()
        # no other proxy lies between nodes, whatever the environment says
        env = proxy.env if proxy else {"NO_PROXY": "*"}
        server = ServerProcess(self._argv(how), output.log, env)
        _log.info("etcd was started", extra={"action": "started", "pid": server.pid})
        why = ""
        eager_until = self._clock.monotonic() + EAGER
        try:
            while server.exit_code is None and not self._stop.is_set():
                patient = self._pass(server) or self._clock.monotonic() > eager_until
                self._pause(server, PASS if patient else EAGER_PASS)
        except _GivesWay as reason:
            why = str(reason)
        finally:
            code = server.stop(STOP)
            self._etcd.close()
            if proxy:
                proxy.close()
        if why:
            self._set_aside(why)
        elif not self._stop.is_set():
            self._after(code, output)

    def _proxy(self) -> MemberProxy | None:
        """Return what leads etcd to the others, where this node's address is new to them. Only with TLS."""
        location, former = self._location, self._location.former
        moved = former is not None and location.peer not in former.peers and location.has_data
        if not (moved and former and location.credentials):
            return None
        extra = {"action": "moved", "former": former.peers[0], "now": location.peer}
        _log.info("This node has a new address", extra=extra)
        return MemberProxy(location, location.credentials, self._others, self._clock)

    def _argv(self, how: Sequence[str]) -> Sequence[str | Path]:
        location = self._location
        return (
            self._program.path,
            f"--name={location.name}",
            f"--data-dir={location.data}",
            f"--listen-peer-urls={location.url(location.listen, location.peer_port)}",
            f"--listen-client-urls={location.url(location.listen, location.client_port)}",
            f"--initial-advertise-peer-urls={location.peer}",
            f"--advertise-client-urls={location.client}",
            *secured(location.credentials),
            "--initial-cluster-token=accord",
            *(how or [f"--initial-cluster={location.name}={location.peer}"]),
            *(["--force-new-cluster"] if location.alone.exists() else []),
            "--pre-vote=true",  # who was away does not unseat the leader on coming back
            "--auto-compaction-mode=periodic",
            "--auto-compaction-retention=1h",
            "--logger=zap",
            "--log-outputs=stderr",
        )

    def _pause(self, server: ServerProcess, seconds: float) -> None:
        until = self._clock.monotonic() + seconds
        while server.exit_code is None and self._clock.monotonic() < until:
            if self._clock.wait_event(self._stop, min(seconds, 0.5)):
                return

    def _after(self, code: int, output: EtcdOutput) -> None:
        """Handle an end of etcd that nobody asked for."""
        if code == 0:  # it says so only where it was removed
            if self._location.left.exists():
                _log.info("This node has left its cluster", extra={"action": "left"})
                self._clock.wait_event(self._stop, None)
                return
            self._set_aside("it was removed from the cluster")
        elif self._location.has_data:
            raise Unavailable(
                f"etcd ended ({_how(code)}). Its last message: {output.complaint}{self._program.misfit}"
            )
        else:
            extra = {"action": "start_refused", "how": _how(code), "said": output.complaint}
            _log.warning("etcd did not start. Looking for a cluster again", extra=extra)
            self._clock.wait_event(self._stop, REFUSED_START)

    def _set_aside(self, why: str) -> None:
        if self._location.data.exists():
            kept = set_aside(self._location.data)
            extra = {"action": "set_aside", "why": why, "kept": str(kept)}
            _log.warning("The old data of etcd were renamed. This node joins again", extra=extra)

    # -- a pass ------------------------------------------------------------------------------

    def _pass(self, server: ServerProcess) -> bool:
        """Look after the member; whether it works and votes."""
        try:
            status = self._etcd.status()
        except Unavailable:
            self._judge_silence(server)
            return False
        self._served = True
        self._program.note()
        self._location.alone.unlink(missing_ok=True)  # else the next start would put out who joined
        self._note_answer()
        if status.learner:
            self._ask_for_vote(status)
            return False
        try:
            members = self._etcd.members()
            if not self._established:
                self._established = self._establish(status, members)
                return self._established
            self._tend(status, members)
        except Unavailable as error:  # the others are away, or changes are not possible now
            _log.debug("A check was interrupted", extra={"action": "pass", "why": error.message})
        return True

    def _note_answer(self) -> None:
        self._heard_at = self._clock.monotonic()
        self._unanswered, self._patience = 0, UNANSWERED

    def _judge_silence(self, server: ServerProcess) -> None:
        """Until a cluster works its members answer each other only; after that also clients."""
        answer = None if self._served else ask(self._location, self._location.local_peer)
        if isinstance(answer, EtcdCluster):
            self._note_answer()
            if not answer.formed and self._rival(answer.id):
                raise _GivesWay("its cluster never worked, and the other nodes have one that works")
            return
        self._unanswered += 1
        silent = self._clock.monotonic() - self._heard_at
        if silent > self._patience and self._unanswered >= UNANSWERED_PASSES:
            _log.error("etcd does not answer, so it is killed", extra={"action": "hung"})
            server.kill()

    def _ask_for_vote(self, status: EtcdStatus) -> None:
        # to clients a learner does not tell members
        known = ask(self._location, self._location.local_peer)
        voters = clients_of(known.members if isinstance(known, EtcdCluster) else ())
        for voter in self._location.etcds(voters):
            try:
                voter.promote(status.id)
            except EtcdRefused:
                return  # it has not caught up yet, or members changed a moment ago
            except Unavailable:
                continue
            _log.info("This member can vote now", extra={"action": "promoted"})
            return

    def _establish(self, status: EtcdStatus, members: Sequence[EtcdMember]) -> bool:
        """Return whether the cluster is one to stay. A newborn one gives way to another that was found."""
        if self._etcd.get(ESTABLISHED) is not None:
            return True
        own = f"{status.cluster:x}"
        rival = self._rival(own)
        if rival is None or len(members) > 1:
            return self._etcd.create(ESTABLISHED, self._location.name.encode())
        if self._is_founded(rival) or rival.id < own:
            raise _GivesWay("another node has started the cluster")
        return False

    def _rival(self, own: str) -> EtcdCluster | None:
        """Return a cluster of the nodes that this one was told of, which works and is not its own."""
        found = self._others.ask().values()
        return next(
            (a for a in found if isinstance(a, EtcdCluster) and a.formed and a.id != own), None
        )

    def _is_founded(self, cluster: EtcdCluster) -> bool:
        for etcd in self._location.etcds(clients_of(cluster.members)):
            with suppress(Unavailable):
                return etcd.get(ESTABLISHED) is not None
        return False

    def _tend(self, status: EtcdStatus, members: Sequence[EtcdMember]) -> None:
        if list(members) != list(self._location.remembered()):
            self._location.remember(members)
        mine = next((m for m in members if m.id == status.id), None)
        if mine and mine.peers != (self._location.peer,):
            self._move(mine)
        if status.leader == status.id:
            self._remove_idle_learners(members)

    def _move(self, mine: EtcdMember) -> None:
        """Tell the members where this node is. etcd refuses an address that it still has for another one. It
        takes another spelling of it meanwhile: where all have each other's addresses, somebody must be first.
        """
        try:
            self._etcd.move(mine.id, self._location.peer)
        except EtcdRefused:
            spelled = self._location.spelled_otherwise
            if spelled is None or mine.peers == (spelled,):
                raise
            self._etcd.move(mine.id, spelled)

    def _remove_idle_learners(self, members: Sequence[EtcdMember]) -> None:
        for learner in members:
            if not learner.learner:
                continue
            peer = learner.peers[0]
            patience = IDLE_LEARNER * 2 ** min(self._removed[peer], 5)
            if (self._silence.of(peer) or 0.0) >= patience:
                extra = {"action": "learner_removed", "peer": peer, "silent": patience}
                _log.warning("A member that did not start was removed again", extra=extra)
                self._etcd.remove(learner.id)
                self._removed[peer] += 1


def secured(credentials: Credentials | None) -> Sequence[str]:
    """Return etcd's options for TLS, with members and clients alike. The issuer of a certificate decides who
    is let in: its addresses say nothing, since those of machines are translated, and change.
    """
    if credentials is None:
        return ()
    node, trusted = credentials.node, credentials.inner
    return (
        *(f"--cert-file={node}", f"--key-file={node}", f"--trusted-ca-file={trusted}"),
        *("--client-cert-auth=true", f"--client-crl-file={credentials.revoked}"),
        *(f"--peer-cert-file={node}", f"--peer-key-file={node}"),
        *(f"--peer-trusted-ca-file={trusted}", "--peer-client-cert-auth=true"),
        f"--peer-crl-file={credentials.revoked}",
        "--experimental-peer-skip-client-san-verification=true",
    )


def _how(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"signal {-code}"


HUNG_PASSES = 3
"""So many looks in a row that fail through the gateway, and do not without it, end the gateway."""


class GatewayService:
    """``etcd gateway`` on nodes that are no members. It is started anew whenever the members change."""

    def __init__(
        self,
        program: KeptServer,
        location: EtcdLocation,
        settings: EtcdSettings,
        resolved: Resolve,
        clock: Clock,
        stop: threading.Event,
    ) -> None:
        if not (settings.join or settings.discover or settings.members or location.remembered()):
            raise misconfigured(
                "This node knows no judicator. Set etcd.join to addresses of judicators (host:client_port), "
                "or etcd.discover to a DNS name that lists them."
            )
        self._program = program
        self._location = location
        self._clock = clock
        self._stop = stop
        self._others = Peers(location, settings, resolved, member=False)
        self._etcd = location.etcd()

    def run(self) -> None:
        """Until ``stop``. Raises Unavailable where the gateway ends by itself."""
        self._location.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        members = self._location.remembered() or self._find()
        while members and not self._stop.is_set():
            members = self._serve(members)

    def _find(self) -> Sequence[EtcdMember]:
        said = ""
        while not self._stop.is_set():
            step = etcd_bootstrap.decide_by_join(self._others.ask())
            if isinstance(step, Join):
                return self._keep(step.cluster.members)
            if step.why != said:
                said = step.why
                _log.info("Waiting for a cluster: %s", said, extra={"action": "waiting"})
            self._clock.wait_event(self._stop, ROUND)
        return ()

    def _keep(self, members: Sequence[EtcdMember]) -> Sequence[EtcdMember]:
        if list(members) != list(self._location.remembered()):
            self._location.remember(members)
        return members

    def _serve(self, members: Sequence[EtcdMember]) -> Sequence[EtcdMember]:
        """Run the gateway for as long as these are the members; who they are then."""
        endpoints = clients_of(members)
        self._location.bind(self._location.client_port, "etcd.client_port").close()
        output = EtcdOutput()
        server = ServerProcess(self._argv(endpoints), output.log)
        extra = {"action": "started", "pid": server.pid, "members": endpoints}
        _log.info("The gateway to etcd was started", extra=extra)
        failed = 0
        try:
            while not self._clock.wait_event(self._stop, PASS):
                if server.exit_code is not None:
                    raise Unavailable(f"etcd gateway ended. Its last message: {output.complaint}")
                now, through = self._look()
                failed = 0 if through else failed + bool(now)
                if now and clients_of(now) != endpoints:
                    return self._keep(now)
                if failed >= HUNG_PASSES:
                    _log.error("The gateway to etcd does not answer", extra={"action": "hung"})
                    return members
        finally:
            server.stop(1.0)
            self._etcd.close()
        return ()

    def _look(self) -> tuple[Sequence[EtcdMember], bool]:
        """Return the members, none where nobody tells; and whether they were told through the gateway."""
        try:
            return self._etcd.members(), True
        except Unavailable:
            step = etcd_bootstrap.decide_by_join(self._others.ask())
            return (step.cluster.members if isinstance(step, Join) else ()), False

    def _argv(self, endpoints: Sequence[str]) -> Sequence[str | Path]:
        listen = f"--listen-addr={self._location.local}"
        listed = f"--endpoints={','.join(endpoints)}"
        return (self._program.path, "gateway", "start", listed, listen, "--retry-delay=2s")
