"""Relays calls between gateways and executors, and knows which executors are there.

Executors accept no connections. Each polls one of the judicators for calls, and the other judicators
forward its calls to that one. All state is in memory. A call that waits needs no thread and no connection of
its own, because each running command has one.
"""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent import futures
from concurrent.futures import Future
from functools import partial

from cachetools import TTLCache
from msgspec.structs import replace

from accord.apps.workspaces.interface import RelayCalls
from accord.apps.workspaces.model import get_owner_key
from accord.apps.workspaces.protocol import (
    LONG_READ_WAIT_SECONDS,
    Call,
    Calls,
    CallState,
    Host,
    Hosts,
    Reply,
)
from accord.core.model.errors import Forbidden, Unavailable
from accord.judicator.monitoring.probe import Probe
from accord.ports.calls import Channel, then
from accord.ports.clock import Clock
from accord.system.clock import BackgroundLoop, call_in_thread

POLL_SECONDS = 3.0
_PRESENCE_SECONDS = POLL_SECONDS + 2.0
"""An executor is present for this long after its poll has begun."""
_MAX_WAIT_SECONDS = 2 * LONG_READ_WAIT_SECONDS
_MIN_EXPIRY_INTERVAL_SECONDS = 0.05
"""The shortest pause between two searches for the calls whose time is up."""
_MAX_CALLS_PER_POLL = 64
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


class _Waiter:
    def __init__(self, call: Call, deadline: float) -> None:
        self.call = call
        self.deadline = deadline
        self.reply: Future[Reply] = Future()


_Answer = tuple[_Waiter, Reply]


class _Mailbox:
    def __init__(self, host: Host, lock: threading.Lock) -> None:
        self.host = host
        self.polled_at = -math.inf
        self.poll_count = 0
        self.waiters: dict[str, list[_Waiter]] = {}
        """The attempts that wait for a reply, by call ID."""
        self.queued: dict[_Waiter, None] = {}
        """Those that no poll has taken yet, the oldest first."""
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
        while self.queued and len(taken) < _MAX_CALLS_PER_POLL and size < _MAX_POLL_BYTES:
            waiter = next(iter(self.queued))
            del self.queued[waiter]
            taken.append(waiter.call)
            size += len(waiter.call.operation)
        return Calls(tuple(taken))

    def list_waiters(self) -> list[_Waiter]:
        return [waiter for waiters in self.waiters.values() for waiter in waiters]

    def give_up(self, waiter: _Waiter) -> _Answer:
        """Remove an attempt that has no reply, and return whether the executor may have received it."""
        call_id = waiter.call.id
        self.waiters[call_id].remove(waiter)
        if not self.waiters[call_id]:
            del self.waiters[call_id]

        outcome = CallState.NOT_STARTED if waiter in self.queued else CallState.PENDING
        self.queued.pop(waiter, None)
        return waiter, Reply(id=call_id, outcome=outcome)

    def give_up_lost(self, open_calls: frozenset[str]) -> list[_Answer]:
        """Remove the attempts that an earlier poll has taken, but that the executor will never answer."""
        return [
            self.give_up(waiter)
            for call_id in self.waiters.keys() - open_calls
            for waiter in [*self.waiters[call_id]]
            if waiter not in self.queued
        ]


def _send_answers(answers: list[_Answer]) -> None:
    """Complete calls. This runs their callbacks, so the relay's lock must not be held."""
    for waiter, reply in answers:
        waiter.reply.set_result(reply)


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
        self._expiry = BackgroundLoop("relay-timeouts", self._expire_calls, clock)
        self._next_expiry_at = math.inf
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
            answers: list[_Answer] = []
            for mailbox in self._mailboxes.values():
                mailbox.has_calls.notify_all()
                answers += map(mailbox.give_up, mailbox.list_waiters())
        _send_answers(answers)
        self._expiry.stop()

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
            mailbox.host = replace(host, open_calls=None)
            mailbox.polled_at = self._clock.monotonic()
            mailbox.poll_count = number = mailbox.poll_count + 1
            # End any earlier poll of this executor, whose connection may be dead.
            mailbox.has_calls.notify_all()
            lost = [] if host.open_calls is None else mailbox.give_up_lost(host.open_calls)
        _send_answers(lost)

        with self._lock:
            if not mailbox.queued and mailbox.poll_count == number and not self._is_closed:
                self._clock.wait(mailbox.has_calls, min(wait, POLL_SECONDS))
            return mailbox.take_calls() if mailbox.poll_count == number else Calls(())

    def send_reply(self, executor: str, reply: Reply) -> None:
        with self._lock:
            if (mailbox := self._mailboxes.get(executor)) is None:
                return
            waiters = mailbox.waiters.pop(reply.id, [])
            for waiter in waiters:
                mailbox.queued.pop(waiter, None)
        _send_answers([(waiter, reply) for waiter in waiters])

    # -- gateways and peers ------------------------------------------------------------------

    def relay_call(self, call: Call, wait: float) -> Reply:
        return _wait_for(self.begin_relay_call(call, wait))

    def begin_relay_call(self, call: Call, wait: float) -> Reply | Future[Reply]:
        """Start ``relay_call`` without blocking, because a gateway's calls share one connection."""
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

        def release(_reply: object) -> None:
            with self._lock:
                self._waiting_bytes_by_owner -= Counter({owner: size})

        reply = self._route_call(call, wait)
        if isinstance(reply, Future):
            reply.add_done_callback(release)
        else:
            release(reply)
        return reply

    def _route_call(self, call: Call, wait: float) -> Reply | Future[Reply]:
        deadline = self._clock.monotonic() + wait

        def forward_if_absent(reply: Reply) -> Reply | Future[Reply]:
            is_here = self._find_local(call.executor, call.session) is not None
            if is_here or reply.outcome is not CallState.NOT_STARTED:
                return reply
            # This is rare, because a gateway prefers the same judicator as the executor.
            return call_in_thread(partial(self._forward_call, call, deadline), "forward")

        return then(self.begin_deliver_call(call, wait), forward_if_absent)

    def _forward_call(self, call: Call, deadline: float) -> Reply:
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
        return _wait_for(self.begin_deliver_call(call, wait))

    def begin_deliver_call(self, call: Call, wait: float) -> Reply | Future[Reply]:
        """Start ``deliver_call`` without blocking."""
        deadline = self._clock.monotonic() + min(wait, _MAX_WAIT_SECONDS)
        with self._lock:
            mailbox = self._find_local(call.executor, call.session)
            if mailbox is None or self._is_closed:
                return Reply(id=call.id, outcome=CallState.NOT_STARTED)

            # An executor that hangs may read the call much later, when its client has given up.
            waiter = _Waiter(replace(call, expires_at=mailbox.convert_time(deadline)), deadline)
            mailbox.waiters.setdefault(call.id, []).append(waiter)
            mailbox.queued[waiter] = None
            mailbox.has_calls.notify_all()

            if (expires_at := min(deadline, mailbox.absent_at)) < self._next_expiry_at:
                self._next_expiry_at = expires_at
                self._expiry.start()
                self._expiry.wake()
        return waiter.reply

    def _expire_calls(self) -> float:
        """Complete the calls whose time is up, and return the seconds until the next one's may be.

        A call also ends once its executor is absent. The caller then finds out whether that is lost.
        """
        answers = []
        with self._lock:
            now = self._clock.monotonic()
            next_at = now + _MAX_WAIT_SECONDS
            for mailbox in self._mailboxes.values():
                absent_at = mailbox.absent_at
                for waiter in mailbox.list_waiters():
                    if (expires_at := min(waiter.deadline, absent_at)) <= now:
                        answers.append(mailbox.give_up(waiter))
                    elif expires_at < next_at:
                        next_at = expires_at
            self._next_expiry_at = next_at

        _send_answers(answers)
        return max(_MIN_EXPIRY_INTERVAL_SECONDS, next_at - self._clock.monotonic())

    def list_hosts(self) -> Hosts:
        with self._lock:
            self._mailboxes = {
                name: box
                for name, box in self._mailboxes.items()
                if box.waiters or self._is_present(box)
            }
            return Hosts(
                tuple(box.host for box in self._mailboxes.values() if self._is_present(box))
            )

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


def _wait_for(reply: Reply | Future[Reply]) -> Reply:
    return reply.result() if isinstance(reply, Future) else reply
