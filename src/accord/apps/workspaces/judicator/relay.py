"""Relays calls between gateways and executors, and knows which executors are there.

Executors accept no connections. Each polls one of the judicators for calls, and the other judicators
forward its calls to that one. All state is in memory.
"""

from __future__ import annotations

import math
import threading
from collections import Counter, deque
from collections.abc import Callable, Mapping
from concurrent import futures
from functools import partial

from cachetools import TTLCache
from msgspec.structs import replace

from accord.apps.workspaces.interface import RelayCalls
from accord.apps.workspaces.model import get_owner_key
from accord.apps.workspaces.protocol import Call, Calls, CallState, Host, Hosts, Reply
from accord.core.model.errors import Forbidden, Unavailable
from accord.judicator.monitoring.probe import Probe
from accord.ports.calls import Channel
from accord.ports.clock import Clock
from accord.system.clock import call_in_thread

POLL_SECONDS = 3.0
_PRESENCE_SECONDS = POLL_SECONDS + 2.0
"""An executor is present for this long after its poll has begun."""
_MAX_WAIT_SECONDS = 10.0
_MAX_CALLS_PER_POLL = 16
_MAX_POLL_BYTES = 2 << 20
"""A poll gets no further call once its calls have this size, so that they fit into one message."""
_SMALL_CALL_BYTES = 32 << 10
_MAX_WAITING_BYTES_PER_USER = 4 << 20
"""The limit on a user's larger calls that wait for their replies, unless there is only one.

A workspace decides how long a call waits, and all users share the judicator's memory for large messages.
"""
_PEER_TIMEOUT_SECONDS = 1.0
_PEER_CACHE_TTL_SECONDS = 0.5
_MAX_ROUTE_AGE_SECONDS = 3.0
"""How long to remember which judicator an executor polls.

Older information may lead to a judicator that hangs, which would delay the call until it times out.
"""
_REGISTRY_TIMEOUT_SECONDS = 0.2
"""The timeout for listing the other judicators. After it, the last known list is used."""


class _Mailbox:
    def __init__(self, host: Host, lock: threading.Lock) -> None:
        self.host = host
        self.polled_at = -math.inf
        self.poll_count = 0
        self.calls: deque[Call] = deque()
        self.has_calls = threading.Condition(lock)

    @property
    def absent_at(self) -> float:
        return self.polled_at + _PRESENCE_SECONDS

    def convert_time(self, time: float) -> float | None:
        """Return a reading that the executor's clock will have reached by this time of the judicator's.

        The clocks need not agree. A slow poll only makes the result earlier, which is the safe side.
        """
        if self.host.sent_at is None:
            return None
        return self.host.sent_at + time - self.polled_at

    def take_calls(self) -> Calls:
        """Remove and return the oldest calls, as many as one poll can carry."""
        taken: list[Call] = []
        size = 0
        while self.calls and len(taken) < _MAX_CALLS_PER_POLL and size < _MAX_POLL_BYTES:
            taken.append(self.calls.popleft())
            size += len(taken[-1].operation)
        return Calls(tuple(taken))


class _Waiter:
    def __init__(self) -> None:
        self.done = threading.Event()
        self.reply: Reply | None = None


class Relay(RelayCalls):
    """Queues each call until its executor polls, and hands the reply back to the caller.

    Args:
        list_peers: returns a channel to each other judicator, by address. Raises Unavailable.
        on_poll: receives the capacity for workspaces that an executor reports with each poll.
    """

    def __init__(
        self,
        clock: Clock,
        list_peers: Callable[[], Mapping[str, Channel]],
        on_poll: Callable[[Host], None],
    ) -> None:
        self._clock = clock
        self._peers = Probe(list_peers, clock)
        self._on_poll = on_poll
        self._lock = threading.Lock()
        self._refresh = Probe(self._ask_peers, clock)
        self._mailboxes: dict[str, _Mailbox] = {}
        self._waiters: dict[tuple[str, str], _Waiter] = {}
        """The calls that wait for a reply, by executor name and call ID."""
        self._waiting_bytes_by_owner: Counter[str] = Counter()
        self._remote_hosts: Mapping[str, tuple[Host, Channel]] = {}
        self._remote_hosts_at = float("-inf")
        self._answers: TTLCache[Channel, Hosts] = TTLCache(
            math.inf, _MAX_ROUTE_AGE_SECONDS, clock.monotonic
        )
        """Each peer's latest list of executors.

        An entry lives long enough that a busy peer may miss one request.
        """
        self._is_closed = False

    def close(self) -> None:
        """Complete all waiting calls."""
        with self._lock:
            self._is_closed = True
            for mailbox in self._mailboxes.values():
                mailbox.has_calls.notify_all()
            for waiter in self._waiters.values():
                waiter.done.set()

    # -- executors ---------------------------------------------------------------------------

    def poll_calls(self, executor: str, host: Host, wait: float) -> Calls:
        if host.name != executor:  # placement, routing and fair shares go by the name in the offer
            raise Forbidden(f"The executor {executor} cannot speak for another one.")
        self._on_poll(host)
        with self._lock:
            if self._is_closed:
                raise Unavailable("The judicator is stopping.")
            mailbox = self._mailboxes.setdefault(executor, _Mailbox(host, self._lock))
            if host.layer_ids is None:
                host = replace(host, layer_ids=mailbox.host.layer_ids)
            mailbox.host = host
            mailbox.polled_at = self._clock.monotonic()
            mailbox.poll_count = number = mailbox.poll_count + 1
            # End any earlier poll of this executor, whose connection may be dead.
            mailbox.has_calls.notify_all()
            if not mailbox.calls:
                self._clock.wait(mailbox.has_calls, min(wait, POLL_SECONDS))
            return mailbox.take_calls() if mailbox.poll_count == number else Calls(())

    def send_reply(self, executor: str, reply: Reply) -> None:
        with self._lock:
            if waiter := self._waiters.get((executor, reply.id)):
                waiter.reply = reply
                waiter.done.set()

    # -- gateways and peers ------------------------------------------------------------------

    def relay_call(self, call: Call, wait: float) -> Reply:
        size = len(call.operation)
        if size <= _SMALL_CALL_BYTES:
            return self._route_call(call, wait)
        owner = get_owner_key(call.workspace)
        with self._lock:
            waiting_bytes = self._waiting_bytes_by_owner[owner]
            if waiting_bytes and waiting_bytes + size > _MAX_WAITING_BYTES_PER_USER:
                message = (
                    "Your workspaces have not read their earlier input yet. Send less at once."
                )
                return Reply(id=call.id, outcome=CallState.NOT_STARTED, message=message)
            self._waiting_bytes_by_owner[owner] += size
        try:
            return self._route_call(call, wait)
        finally:
            with self._lock:
                self._waiting_bytes_by_owner -= Counter({owner: size})

    def _route_call(self, call: Call, wait: float) -> Reply:
        deadline = self._clock.monotonic() + wait
        if self._find_local(call.executor, call.session):
            reply = self.deliver_call(call, wait)
            if reply.outcome is not CallState.NOT_STARTED or self._find_local(
                call.executor, call.session
            ):
                return reply
        self._refresh_remote_hosts(_MAX_ROUTE_AGE_SECONDS)
        host, peer = self._remote_hosts.get(call.executor) or (None, None)
        if host is None or peer is None or host.session != call.session:
            self._refresh_remote_hosts()
            return Reply(id=call.id, outcome=CallState.NOT_STARTED)
        try:
            seconds_left = max(0.0, deadline - self._clock.monotonic())
            reply = peer.call(RelayCalls.deliver_call, call, seconds_left)
        except Unavailable as error:
            is_unknown = error.fields.get("done") == "unknown"
            reply = Reply(
                id=call.id, outcome=CallState.PENDING if is_unknown else CallState.NOT_STARTED
            )
        if reply.outcome in (CallState.PENDING, CallState.NOT_STARTED):
            self._refresh_remote_hosts()
        return reply

    def deliver_call(self, call: Call, wait: float) -> Reply:
        key = (call.executor, call.id)
        waiter = _Waiter()
        deadline = self._clock.monotonic() + min(wait, _MAX_WAIT_SECONDS)
        with self._lock:
            mailbox = self._find_local(call.executor, call.session)
            if mailbox is None or self._is_closed:
                return Reply(id=call.id, outcome=CallState.NOT_STARTED)
            # An executor that hangs may read the call much later, when its client has given up.
            call = replace(call, expires_at=mailbox.convert_time(deadline))
            self._waiters[key] = waiter
            mailbox.calls.append(call)
            mailbox.has_calls.notify_all()

        # Return once the executor is absent: the caller's next request finds out whether it is lost.
        while (seconds := min(deadline, mailbox.absent_at) - self._clock.monotonic()) > 0:
            if self._clock.wait_event(waiter.done, seconds):
                break
        with self._lock:
            if self._waiters.get(key) is waiter:
                del self._waiters[key]
            if is_queued := any(queued is call for queued in mailbox.calls):
                mailbox.calls.remove(call)
        outcome = CallState.NOT_STARTED if is_queued else CallState.PENDING
        return waiter.reply or Reply(id=call.id, outcome=outcome)

    def list_hosts(self) -> Hosts:
        with self._lock:
            self._mailboxes = {
                name: box for name, box in self._mailboxes.items() if self._is_present(box)
            }
            return Hosts(tuple(mailbox.host for mailbox in self._mailboxes.values()))

    # -- the whole cluster -------------------------------------------------------------------

    def has_session(self, executor: str, session: str) -> bool:
        """Return whether this process of an executor polls any judicator."""
        if self._find_local(executor, session):
            return True
        self._refresh_remote_hosts()
        host, _ = self._remote_hosts.get(executor) or (None, None)
        return host is not None and host.session == session

    def find_all_hosts(self) -> dict[str, Host]:
        """Return the executors that poll any judicator, by name."""
        self._refresh_remote_hosts()
        hosts = {name: host for name, (host, _) in self._remote_hosts.items()}
        return hosts | {host.name: host for host in self.list_hosts().items}

    def _is_present(self, mailbox: _Mailbox) -> bool:
        return self._clock.monotonic() < mailbox.absent_at

    def _find_local(self, executor: str, session: str) -> _Mailbox | None:
        mailbox = self._mailboxes.get(executor)
        is_found = mailbox and mailbox.host.session == session and self._is_present(mailbox)
        return mailbox if is_found else None

    def _refresh_remote_hosts(self, max_age: float = _PEER_CACHE_TTL_SECONDS) -> None:
        if self._clock.monotonic() >= self._remote_hosts_at + max_age:
            self._refresh.start().result()

    def _ask_peers(self) -> None:
        """Ask the other judicators for their executors. One without a recent answer counts as having none."""
        known = self._peers.ask(_REGISTRY_TIMEOUT_SECONDS, math.inf)
        peers = (known or {}).values()
        asking = [call_in_thread(partial(self._ask_peer, peer)) for peer in peers]
        futures.wait(asking, _PEER_TIMEOUT_SECONDS)
        with self._lock, self._answers.timer:  # nothing expires meanwhile
            answers = {peer: hosts for peer, hosts in self._answers.items() if peer in peers}
        self._remote_hosts = {
            host.name: (host, peer) for peer, hosts in answers.items() for host in hosts.items
        }
        self._remote_hosts_at = self._clock.monotonic()

    def _ask_peer(self, peer: Channel) -> None:
        hosts = peer.call(RelayCalls.list_hosts)
        with self._lock:
            self._answers[peer] = hosts
