"""The search of a node without data for its cluster: ask, decide, and begin one or be admitted."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

import msgspec
import requests

from accord import logs
from accord.boot.etcd.paths import MEMBER_ROLE, EtcdLocation, address_of, clients_of, host_of
from accord.clock import SystemIds
from accord.config import EtcdSettings, Settings, is_loopback, misconfigured
from accord.core.cluster import etcd_bootstrap
from accord.core.cluster.etcd_bootstrap import (
    Answer,
    Begin,
    EtcdCluster,
    EtcdMember,
    InitialMember,
    Join,
    NoCluster,
    Step,
    Wait,
)
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.stores.etcd.client import Etcd, EtcdRefused, new_session, to_member
from accord.tls.credentials import Credentials

PROMISE = 30.0
"""Seconds for which a node that was asked by one about to begin a cluster begins none itself. This
keeps two nodes from each starting a cluster."""
PATIENCE = 1.0
"""Seconds for an answer."""

_log = logs.get("etcd")

_PATH = "/members"
_BEGINS = "Accord-Begins"
"""The header by which who asks says that it is about to begin a cluster."""


class _Server(ThreadingTCPServer):
    daemon_threads = True
    credentials: Credentials | None = None

    def get_request(self) -> tuple[Any, Any]:
        """Return a connection, by TLS where nodes speak that; the handshake comes with the first read."""
        sock, address = super().get_request()
        if self.credentials is None:
            return sock, address
        context = self.credentials.members()
        return context.wrap_socket(sock, True, do_handshake_on_connect=False), address

    def handle_error(self, _request: object, client_address: object) -> None:
        """Log it alone: the one who asked did not wait for the answer, and will ask again."""
        extra = {"action": "unheard", "by": str(client_address)}
        _log.debug("An answer was not taken", extra=extra, exc_info=True)


class ProbeServer:
    """Answers "alive, no cluster" where etcd itself would answer with its members. Raises Invalid."""

    def __init__(self, location: EtcdLocation, instance: str, clock: Clock) -> None:
        self._body = msgspec.json.encode(
            NoCluster(initial_member=location.initial_member, instance=instance)
        )
        self._clock = clock
        self._lock = threading.Lock()
        self._promised_until = -1.0
        self._sealed = False
        port = location.bind(location.peer_port, "etcd.peer_port")
        self._server = _Server(port.getsockname(), partial(_Handler, self), bind_and_activate=False)
        self._server.socket.close()
        self._server.socket = port
        self._server.credentials = location.credentials
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.1,), name="probes", daemon=True
        )
        self._thread.start()

    def answer(self, *, begins: bool) -> bytes:
        """Return the answer to a probe; empty once a cluster is begun here."""
        with self._lock:
            if self._sealed:
                return b""
            if begins:
                self._promised_until = self._clock.monotonic() + PROMISE
            return self._body

    def seal(self) -> bool:
        """Return whether a cluster may be begun here: nobody was promised otherwise, nor is any more."""
        with self._lock:
            self._sealed = self._clock.monotonic() >= self._promised_until
            return self._sealed

    def close(self) -> None:
        """Free the port for etcd. May be called twice."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _Handler(BaseHTTPRequestHandler):
    """Each answer has status 503, which makes members of an etcd cluster try again later."""

    timeout = 5.0

    def __init__(self, probes: ProbeServer, *arguments: Any) -> None:
        self._probes = probes
        super().__init__(*arguments)

    def do_GET(self) -> None:  # the library's name
        asked = self.path == _PATH
        body = self._probes.answer(begins=_BEGINS in self.headers) if asked else b""
        self.send_response(requests.codes.unavailable)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET  # noqa: N815  # the library's name

    def log_message(self, *_: object) -> None:
        """Nobody needs a line for each question."""


def ask_all(
    location: EtcdLocation, peers: Iterable[str], *, begins: bool = False
) -> Mapping[str, Answer]:
    """Ask all members at these URLs at once. Return their answers by URL."""
    return _all(partial(ask, location, begins=begins), peers)


def ask_clients(location: EtcdLocation, addresses: Iterable[str]) -> Mapping[str, Answer]:
    """Return the same of etcds that are known by ``host:port`` of their service for clients."""
    return _all(partial(_ask_client, location), addresses)


def _all(question: Any, addresses: Iterable[str]) -> Mapping[str, Answer]:
    asked = list(dict.fromkeys(addresses))
    if not asked:
        return {}
    with ThreadPoolExecutor(len(asked), thread_name_prefix="ask") as threads:
        return dict(zip(asked, threads.map(question, asked), strict=True))


def ask(location: EtcdLocation, peer: str, *, begins: bool = False) -> Answer:
    """Ask the member at the URL ``peer``. ``begins``: whoever waits there shall go on waiting."""
    with new_session(location.credentials) as session:
        try:
            headers = {_BEGINS: "1"} if begins else {}
            answer = session.get(peer + _PATH, headers=headers, timeout=PATIENCE)
        except requests.RequestException:
            return None
    return _read(answer)


_waiting = msgspec.json.Decoder(NoCluster)


def _read(answer: requests.Response) -> Answer:
    try:
        if answer.status_code != requests.codes.ok:
            return _waiting.decode(answer.content)
        found = msgspec.json.decode(answer.content, type=list[dict[str, Any]])
    except (msgspec.DecodeError, msgspec.ValidationError):
        return None
    cluster = answer.headers.get("X-Etcd-Cluster-Id", "")
    return EtcdCluster(id=cluster, members=tuple(map(to_member, found)))


def _ask_client(location: EtcdLocation, address: str) -> Answer:
    etcd = Etcd(address, PATIENCE, location.credentials)
    try:
        return EtcdCluster(id=f"{etcd.status().cluster:x}", members=tuple(etcd.members()))
    except Unavailable:
        return None
    finally:
        etcd.close()


SETTLED = 3.0
"""Seconds for which a name must have listed the same addresses before one of them begins alone."""
FRESH = 5.0
"""Seconds for which what others answered is trusted; a process may have been frozen meanwhile."""
GONE = 10.0
"""Seconds of silence after which a member makes room for a node of the same name."""
FORGOTTEN = 15.0
"""Seconds without a question after which a member's silence is judged anew."""
ROUND = 0.5
"""Seconds between two rounds of questions."""
ESTABLISHED = "accord/cluster"
"""The key that says that a cluster is one to stay."""

Resolve = Callable[[str], Sequence[str]]
"""The IP addresses that a name stands for now; none where it is unknown."""


def resolve(name: str) -> Sequence[str]:
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except socket.gaierror:
        return []
    return etcd_bootstrap.by_address([str(address[0]) for *_, address in found])


class PeerSilence:
    """For how long members have not answered, as far as was asked."""

    def __init__(self, location: EtcdLocation, clock: Clock) -> None:
        self._location = location
        self._clock = clock
        self._silent: dict[str, tuple[float, float]] = {}
        """Since when, and when that was last found so."""

    def of(self, peer: str) -> float | None:
        """Ask that member now: None where it answers, else the seconds since it was found silent."""
        if ask(self._location, peer) is not None:
            self._silent.pop(peer, None)
            return None
        now = self._clock.monotonic()
        since, last = self._silent.get(peer, (now, now))
        if now - last > FORGOTTEN:
            since = now
        self._silent[peer] = since, now
        return now - since


def find_location(settings: Settings, resolved: Resolve) -> EtcdLocation | None:
    """Return the location of this node's etcd. None: only ``etcd.discover`` can tell it, and does not yet."""
    location = EtcdLocation.of(settings)
    if settings.node.host or not settings.etcd.discover or settings.node.role != MEMBER_ROLE:
        return location
    own = own_among(resolved(settings.etcd.discover), location.host, resolved)
    if own is not None:
        return EtcdLocation.of(settings, own)
    # a restart with data must not wait for a name server, unless the node has another address now
    former = location.former
    known = former is not None and location.has_data and _is_own(host_of(former.peers[0]))
    return EtcdLocation.of(settings, host_of(former.peers[0])) if former and known else None


def own_among(addresses: Sequence[str], host: str, resolved: Resolve) -> str | None:
    """Return the one of the addresses that belongs to the node called ``host``."""
    known = {host, *resolved(host)}
    # many machines know their own name as a loopback address only
    return next((a for a in addresses if a in known or _is_own(a)), None)


def _is_own(address: str) -> bool:
    """Return whether this machine has that address, and no other could."""
    if is_loopback(address):
        return False
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


class Peers:
    """The nodes that this one was told of, or remembers; without itself, where it is a ``member``."""

    def __init__(
        self, location: EtcdLocation, settings: EtcdSettings, resolved: Resolve, *, member: bool
    ) -> None:
        self._location = location
        self._own = {location.peer, address_of(location.client)} if member else set()
        self._settings = settings
        self._resolved = resolved

    def initial_members(self) -> Sequence[InitialMember]:
        scheme = self._location.url("", 0).partition("://")[0]
        return [_initial_member(entry, scheme) for entry in self._settings.members]

    def discovered(self) -> Sequence[str]:
        name = self._settings.discover
        return self._resolved(name) if name else []

    def remembered(self) -> Sequence[str]:
        """Return the URLs of the members that were last seen."""
        known = [peer for member in self._location.remembered() for peer in member.peers]
        return [peer for peer in known if peer not in self._own]

    def ask(self, *, begins: bool = False) -> Mapping[str, Answer]:
        """Ask all of them. Return their answers by URL where that is known, else by address."""
        return {
            **ask_all(self._location, self.known(), begins=begins),
            **ask_clients(self._location, [a for a in self._settings.join if a not in self._own]),
        }

    def known(self) -> Sequence[str]:
        """Return the URLs at which other members may be: what it was told, finds by name, and remembers."""
        peers = [f.peer for f in self.initial_members()]
        peers += [self.peer_at(address) for address in self._listed_others()]
        peers += self.remembered()
        return [peer for peer in dict.fromkeys(peers) if peer not in self._own]

    def _listed_others(self) -> Sequence[str]:
        """Return what ``etcd.discover`` lists but for this node, which may call itself by a name."""
        addresses = self.discovered()
        own = own_among(addresses, self._location.host, self._resolved) if self._own else None
        return [address for address in addresses if address != own]

    def peer_at(self, address: str) -> str:
        """Return the URL of the member at an address; the same port is taken for all."""
        return self._location.url(address, self._location.peer_port)


def _initial_member(entry: str, scheme: str) -> InitialMember:
    name, _, address = entry.partition("=")
    return InitialMember(name=name, peer=f"{scheme}://{address}")


class Discovery:
    """One search, at the end of which etcd can be started."""

    def __init__(
        self,
        location: EtcdLocation,
        settings: EtcdSettings,
        resolved: Resolve,
        clock: Clock,
        stop: threading.Event,
    ) -> None:
        self._location = location
        self._settings = settings
        self._resolved = resolved
        self._others = Peers(location, settings, resolved, member=True)
        self._clock = clock
        self._stop = stop
        self._silence = PeerSilence(location, clock)
        self._seen: Sequence[str] = ()
        self._seen_since = 0.0
        self._said = ""

    def run(self) -> Sequence[str]:
        """Return the options for etcd; none if ``stop`` was set before. Raises Invalid for wrong settings."""
        self._check_list()
        instance = SystemIds().random()
        waiting = ProbeServer(self._location, instance, self._clock)
        try:
            self._check_address(instance)
            extra = {"action": "search", "peer": self._location.peer}
            _log.info("Looking for a cluster", extra=extra)
            while not self._stop.is_set():
                began = self._clock.monotonic()
                step = self._decide()
                found = self._take(step, waiting, began)
                if found:
                    return found
                self._clock.wait_event(self._stop, ROUND)
        finally:
            waiting.close()
        return ()

    def _check_list(self) -> None:
        me = self._location.initial_member
        if self._settings.members and me not in self._others.initial_members():
            raise misconfigured(
                f"etcd.members must contain this node too, as {me.name}={address_of(me.peer)}. This name "
                "comes from node.name, node.host and etcd.peer_port."
            )

    def _check_address(self, instance: str) -> None:
        """At our own address nobody else may answer: joining would put him out of his cluster."""
        answer = ask(self._location, self._location.peer)
        if answer is None or (isinstance(answer, NoCluster) and answer.instance == instance):
            return
        raise misconfigured(
            f"Another node answers at {self._location.peer}. Set node.host to the name or address of "
            "this node, and etcd.peer_port to a free port."
        )

    def _decide(self) -> Step:
        others = self._others
        if others.remembered():  # it had a cluster: a second one would be a split
            return etcd_bootstrap.decide_by_join(others.ask())
        if self._settings.members:
            return etcd_bootstrap.decide_by_members(others.initial_members(), others.ask())
        if self._settings.discover:
            return self._decide_discovered()
        if self._settings.join:
            return etcd_bootstrap.decide_by_join(others.ask())
        return Begin(initial_members=(self._location.initial_member,))

    def _decide_discovered(self) -> Step:
        addresses = self._others.discovered()
        now = self._clock.monotonic()
        if addresses != self._seen:
            self._seen, self._seen_since = addresses, now
        own = own_among(addresses, self._location.host, self._resolved)
        lowest = own is not None and own == addresses[0]
        answers = self._others.ask(begins=lowest)
        if own is None:
            found = etcd_bootstrap.decide_by_join(answers)
            why = f"{self._settings.discover} does not list this node yet"
            return found if isinstance(found, Join) else Wait(why=why)
        heard = {a: answers.get(self._others.peer_at(a)) for a in addresses if a != own}
        size = self._settings.initial_size
        step = etcd_bootstrap.decide_by_discovery(self._location.initial_member, own, heard, size)
        if isinstance(step, Begin) and not size and now - self._seen_since < SETTLED:
            return Wait(why=f"{self._settings.discover} may list others in a moment")
        return step

    def _take(self, step: Step, waiting: ProbeServer, began: float) -> Sequence[str]:
        if isinstance(step, Wait):
            self._say(step.why)
            return ()
        if isinstance(step, Join):
            return self._join(step.cluster)
        if not step.follows:
            if self._clock.monotonic() - began > FRESH:
                return ()
            if not waiting.seal():
                self._say("another node is about to begin the cluster")
                return ()
        names = [f.name for f in step.initial_members]
        _log.info("Starting a cluster", extra={"action": "begin", "initial_members": names})
        listed = ",".join(f"{f.name}={f.peer}" for f in step.initial_members)
        return ("--initial-cluster-state=new", f"--initial-cluster={listed}")

    def _say(self, why: str) -> None:
        if why != self._said:
            self._said = why
            _log.info("Waiting for a cluster: %s", why, extra={"action": "waiting"})

    # -- joining -----------------------------------------------------------------------------

    def _join(self, cluster: EtcdCluster) -> Sequence[str]:
        if self._is_missed(cluster):
            return self._existing(cluster.members)
        for etcd in self._location.etcds(clients_of(cluster.members)):
            try:
                members = self._admitted(etcd)
            except EtcdRefused as refused:  # mostly since members changed less than 5 s ago
                self._say(f"{etcd.address} says: {refused.reason}")
                return ()
            except Unavailable:
                continue
            return self._existing(members) if members else ()
        self._say("no member of the cluster takes this node")
        return ()

    def _is_missed(self, cluster: EtcdCluster) -> bool:
        """Return whether this node has lost its data and is one of two voters, who miss it."""
        voters = [m for m in cluster.members if not m.learner]
        return len(voters) == 2 and any(self._location.peer in m.peers for m in voters)

    def _existing(self, members: Sequence[EtcdMember]) -> Sequence[str]:
        self._location.remember(members)
        known = [m.name for m in members]
        _log.info("Joining a cluster", extra={"action": "join", "members": known})
        listed = etcd_bootstrap.initial_cluster(self._location.initial_member, members)
        return ("--initial-cluster-state=existing", f"--initial-cluster={listed}")

    def _admitted(self, etcd: Etcd) -> Sequence[EtcdMember]:
        if etcd.get(ESTABLISHED) is None:
            self._say("the cluster has only just begun")
            return ()
        members = etcd.members()
        mine = [m for m in members if self._location.peer in m.peers]
        if mine and not mine[0].clients:
            return members  # of the first, or added before and never started
        for former in mine or self._namesakes(members):
            if self._location.peer not in former.peers and not self._is_gone(former):
                return ()
            _log.warning(
                "Replacing a member that has lost its data",
                extra={"action": "replace", "member": former.name, "peer": former.peers[0]},
            )
            etcd.remove(former.id)
        return etcd.add_learner(self._location.peer)

    def _namesakes(self, members: Sequence[EtcdMember]) -> Sequence[EtcdMember]:
        return [m for m in members if m.name == self._location.name]

    def _is_gone(self, namesake: EtcdMember) -> bool:
        """Return whether it has been silent for long. Raises Invalid where it answers."""
        silent = self._silence.of(namesake.peers[0])
        if silent is None:
            raise misconfigured(
                f"There is already a judicator {namesake.name} at {namesake.peers[0]}. Give this node "
                "another name: node.name."
            )
        self._say(f"its member {namesake.name} does not answer and may be replaced soon")
        return silent >= GONE
