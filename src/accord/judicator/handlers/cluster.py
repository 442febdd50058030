"""The remote calls that report the status of the judicators, etcd and MongoDB.

The registry of a cluster is kept in etcd.
"""

from __future__ import annotations

import math
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, cast

import msgspec

from accord import __version__
from accord.core.model.errors import AccordError, NoResponse, NotFound, Unavailable
from accord.core.model.health import HealthProblem
from accord.core.scheduling.activity import Activity, merge_last_reruns
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.health import PROBE_TIMEOUT_SECONDS, FailingJobs, HealthChecker
from accord.judicator.loop.leadership import Leadership
from accord.judicator.monitoring.probe import Probe
from accord.ports.judicator import ClusterCalls, Judicator, JudicatorStatus, ServerStatus
from accord.ports.nodes import CertificateRequest, NodeCalls, NodeCredentials
from accord.ports.registry import RegisteredJudicator
from accord.system.clock import map_with_timeout

PeerCaller = Callable[[str, Callable[[Judicator], Any]], Any]
"""A function that calls another judicator by address, with a timeout of a few seconds. It raises
the remote call's errors, or Unavailable.
"""
PEER_TIMEOUT_SECONDS = 1.5
REGISTRY_TIMEOUT_SECONDS = 0.5
"""If the registry does not respond within this time, the last known judicators are used. The
registry cannot respond while etcd has no majority.
"""
_WARNINGS_TIMEOUT_SECONDS = 0.5
MAX_SERVERS_AGE_SECONDS = 15.0
MEMBER_CACHE_TTL_SECONDS = 1.0
_NO_CERTIFICATES_MESSAGE = "This server does not issue node certificates. Only clusters do."


class ClusterHandler(ClusterCalls):
    """Reports the status of the cluster. Disk usage is measured on the file system of ``store_dir``.

    ``list_nodes`` returns the names of all judicator nodes, including those that are down.
    ``read_warnings`` returns a status's ``warning`` and ``private_warnings``. They concern the whole cluster,
    so only the leader calls it.
    """

    def __init__(
        self,
        context: JudicatorContext,
        leadership: Leadership,
        store_dir: Path,
        data_dir: str,
        call_peer: PeerCaller | None,
        list_servers: Callable[[], Sequence[ServerStatus]],
        list_nodes: Callable[[], Sequence[str]],
        failing_jobs: FailingJobs,
        read_warnings: Callable[[], tuple[str, Mapping[str, str]]],
    ) -> None:
        self._store = context.store
        self._warnings = Probe(read_warnings, context.clock)
        self._recent_runs = context.recent_runs
        self._run_counter = context.run_counter
        self._clock = context.clock
        self._registry = leadership.elector.registry
        self._leadership = leadership
        self._local_member = leadership.member
        self._store_dir = store_dir
        self._data_dir = data_dir
        self._call_peer = call_peer
        self._servers = Probe(lambda: list(list_servers()), context.clock)
        self._registered = Probe(self._registry.judicators, context.clock)
        self._nodes = Probe(list_nodes, context.clock)
        self._health_checker = HealthChecker(context, leadership, self._servers, failing_jobs)
        self._member_cache: tuple[float, Sequence[RegisteredJudicator]] = (-math.inf, [])

    def ping(self) -> JudicatorStatus:
        # A cheap query, so that the ping fails if the store is unreachable.
        self._store.next_due_time()
        return self._local_status()

    def _local_status(self) -> JudicatorStatus:
        term = self._leadership.term
        now = self._store.now()
        size, _, free = shutil.disk_usage(self._store_dir)

        found = None if term is None else self._warnings.ask(_WARNINGS_TIMEOUT_SECONDS, math.inf)
        warning, private_warnings = found or ("", {})
        return JudicatorStatus(
            name=self._local_member.name,
            version=__version__,
            now=now,
            leader=term is not None,
            address=self._local_member.address,
            term=term,
            clock_offset=self._clock.now() - now,
            disk_free=free,
            disk_size=size,
            warning=warning,
            private_warnings=private_warnings,
            data_dir=self._data_dir,
        )

    def judicators(self) -> list[JudicatorStatus]:
        """Return the status of every judicator. Unresponsive ones delay the call by up to two seconds."""
        members, leader = self._known_members()
        answers = map_with_timeout(self._fetch_status, members, PEER_TIMEOUT_SECONDS)
        statuses = {
            member.name: answer
            if isinstance(answer, JudicatorStatus)
            else self._unreachable_status(member, answer or "It does not respond.", leader)
            for member, answer in zip(members, answers, strict=True)
        }
        reason = "It is down." if leader else "It is down, or cannot register."
        for name in self._nodes.ask(REGISTRY_TIMEOUT_SECONDS, math.inf) or ():
            absent = RegisteredJudicator(name=name, address="")
            statuses.setdefault(name, self._unreachable_status(absent, reason, None))
        return [statuses[name] for name in sorted(statuses)]

    def _known_members(self) -> tuple[Sequence[RegisteredJudicator], str | None]:
        """Return the registered judicators and the leader's name, as last known."""
        known = self._registered.ask(REGISTRY_TIMEOUT_SECONDS, math.inf)
        return known or [self._local_member], self._leadership.leader_name or None

    def _fetch_status(self, member: RegisteredJudicator) -> JudicatorStatus | str:
        """Return a judicator's status, or why there is none."""
        if member.name == self._local_member.name or self._call_peer is None:
            return self._local_status()
        try:
            return cast(JudicatorStatus, self._call_peer(member.address, lambda peer: peer.ping()))
        except NoResponse:
            return ""
        except AccordError as error:
            return error.message

    def _unreachable_status(
        self, member: RegisteredJudicator, error_message: str, leader: str | None
    ) -> JudicatorStatus:
        return JudicatorStatus(
            name=member.name,
            version="",
            now=self._store.now(),
            leader=member.name == leader,
            address=member.address,
            error=error_message,
        )

    def activity(self, cluster_wide: bool) -> Activity:  # noqa: FBT001  # the port's signature
        now = self._store.now()
        self._recent_runs.prune_ended(self._store, now)
        unsaved = self._run_counter.unsaved_history(now)
        local = msgspec.structs.replace(
            self._recent_runs.activity(now), history=unsaved.counts, last_reruns=unsaved.last_reruns
        )
        if not cluster_wide:
            return local
        stored = self._run_counter.stored_history()
        activities = [
            local,
            Activity(now=now, history=stored.counts, last_reruns=stored.last_reruns),
        ]
        if self._call_peer is not None:
            peers = [m for m in self._known_members()[0] if m.name != self._local_member.name]
            activities += filter(
                None, map_with_timeout(self._fetch_activity, peers, PEER_TIMEOUT_SECONDS)
            )
        return Activity(
            now=local.now,
            runs=tuple(run for activity in activities for run in activity.runs),
            aggregates=tuple(sum_ for activity in activities for sum_ in activity.aggregates),
            history=tuple(count for activity in activities for count in activity.history),
            last_reruns=merge_last_reruns((activity.last_reruns for activity in activities), now),
        )

    def _fetch_activity(self, member: RegisteredJudicator) -> Activity | None:
        """Return another judicator's recent activity.

        Return None if the judicator does not respond; the list of judicators reports that failure.
        """
        call_peer = self._call_peer
        try:
            return (
                call_peer(member.address, lambda peer: peer.activity(False)) if call_peer else None
            )
        except AccordError:
            return None

    def registered_judicators(self) -> list[RegisteredJudicator]:
        cached_at, members = self._member_cache
        now = self._clock.monotonic()
        if now - cached_at >= MEMBER_CACHE_TTL_SECONDS:
            # Without etcd, the last known list still tells clients who leads. But a judicator that
            # reaches neither etcd nor the store is cut off, and knows less than its client.
            max_age = math.inf if self._leadership.has_contact else 0.0
            registered = self._registered.ask(REGISTRY_TIMEOUT_SECONDS, max_age)
            if registered is None:
                raise Unavailable("The registry of judicators cannot be read.")
            self._member_cache = now, (members := registered)

        leader = self._leadership.leader_name
        return [
            msgspec.structs.replace(
                member,
                # A Unix socket is unreachable remotely. An empty address tells the caller to keep
                # the address that it used.
                address="" if member.address.startswith("/") else member.address,
                is_leader=member.name == leader,
            )
            for member in members
        ]

    def servers(self) -> list[ServerStatus]:
        return self._servers.ask(PROBE_TIMEOUT_SECONDS, MAX_SERVERS_AGE_SECONDS) or []

    def problems(self) -> list[HealthProblem]:
        return self._health_checker.find()


class NullCertificateAuthority(NodeCalls):
    """Rejects certificate requests on a server that issues none."""

    def authority(self) -> bytes:
        raise NotFound(_NO_CERTIFICATES_MESSAGE)

    def issue_certificate(self, request: CertificateRequest) -> NodeCredentials:  # noqa: ARG002  # the port's signature
        raise NotFound(_NO_CERTIFICATES_MESSAGE)
