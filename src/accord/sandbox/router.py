"""Serves a sandbox's DNS queries and TCP connections, so that unmodified programs reach allowed hosts.

Each allowed name resolves to an *alias*: an address that stands for that name in this sandbox only.
``sandbox.egress`` forwards a connection to an alias to its name, and any other to its address.
``guest.container.network`` leads all traffic to the three sockets.

A connection to an alias is accepted at once. One to an allowed address is accepted only after its host has
accepted the router's. One to a private address that is not allowed gets no answer, as behind a firewall:
test suites use such addresses to provoke a timeout.

A query is never passed on. The executor looks a name up itself, and only if the rules allow it.
"""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Sequence

import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import msgspec
from cachetools import LRUCache

from accord.core.model.errors import Unavailable
from accord.core.model.network import HostRules, NetworkRules, is_public_address
from accord.sandbox import handshakes
from accord.sandbox.egress import (
    SETUP_TIMEOUT_SECONDS,
    Destination,
    EgressProxy,
    Refused,
    RelayLimits,
    shut_down,
)
from accord.sandbox.guest.container.network import ROUTER_ADDRESS
from accord.sandbox.handshakes import Endpoint, Syn
from accord.system.clock import SystemClock

_ALIAS_NETWORK = ipaddress.ip_network("198.18.0.0/16")
_MAX_ALIASES = 1024
_ALIAS_TTL_SECONDS = 30
_MAX_QUERY_BYTES = 512
_MAX_CONCURRENT_LOOKUPS = 8
_HOST_NAME_PATTERN = re.compile(r"[a-z0-9_.-]+")
_MAX_REMEMBERED_SYNS = 256


class _Offer(msgspec.Struct, frozen=True):
    """A connection to a host, which waits for the proxy to accept the program's."""

    upstream: socket.socket
    destination: Destination
    reservation: contextlib.ExitStack
    """The proxy takes it over, because a sandbox may have room for only one connection."""
    ended: threading.Event
    """Set when the proxy takes the connection, or is closed."""


class Router(EgressProxy):
    """The network of one sandbox or container. It serves in background threads until ``close`` is called.

    ``router_fds`` are the TCP listener, the DNS socket and the raw socket, which the caller closes.
    ``serve_own_address`` gets each connection to the router itself, which is otherwise refused. It returns
    once that has ended. The other arguments are those of ``EgressProxy``.
    """

    def __init__(
        self,
        router_fds: Sequence[int],
        host_rules: HostRules,
        own_rules: NetworkRules,
        limits: RelayLimits,
        on_refusal: Callable[[Refused], None],
        serve_own_address: Callable[[socket.socket], None] | None = None,
    ) -> None:
        self._serve_own_address = serve_own_address
        listener_fd, dns_fd, syn_fd = map(os.dup, router_fds)
        self._dns_socket = socket.socket(fileno=dns_fd)
        self._free_lookups = threading.Semaphore(_MAX_CONCURRENT_LOOKUPS)
        self._alias_lock = threading.Lock()
        self._alias_numbers = itertools.count()
        self._alias_by_name: LRUCache[str, str] = LRUCache(_MAX_ALIASES)
        self._name_by_alias: LRUCache[str, str] = LRUCache(_MAX_ALIASES)

        self._syn_socket = socket.socket(fileno=syn_fd)
        self._free_handshakes = threading.Semaphore(limits.max_connections)
        self._handshake_lock = threading.Lock()
        self._is_admitted_by_syn: LRUCache[Syn, bool] = LRUCache(_MAX_REMEMBERED_SYNS)
        """The SYNs that have been admitted, or are being decided. A program repeats them while it waits."""
        self._offers: dict[tuple[Endpoint, Endpoint], _Offer] = {}
        """By the source and the destination of the program's connection."""

        super().__init__(listener_fd, host_rules, own_rules, limits, on_refusal)
        threading.Thread(target=self._receive_syns, name="handshake", daemon=True).start()
        threading.Thread(target=self._receive_queries, name="dns", daemon=True).start()

    def close(self) -> None:
        super().close()
        shut_down(self._dns_socket)
        shut_down(self._syn_socket)
        with self._handshake_lock:
            for offer in self._offers.values():
                offer.ended.set()

    # -- connections -------------------------------------------------------------------------

    def _serve_client(self, client: socket.socket) -> None:
        if self._serve_own_address and client.getsockname()[0] == ROUTER_ADDRESS:
            self._serve_own_address(client)
            self._wait_until_received(client)
        else:
            super()._serve_client(client)

    def _reserve_connection(
        self, client: socket.socket
    ) -> contextlib.AbstractContextManager[object]:
        with contextlib.suppress(OSError), self._handshake_lock:  # the program may have reset it
            if offer := self._offers.get((client.getpeername(), client.getsockname())):
                return offer.reservation.pop_all()
        return super()._reserve_connection(client)

    def _find_upstream(self, client: socket.socket) -> tuple[socket.socket, Destination]:
        address, port = client.getsockname()
        with self._handshake_lock:
            offer = self._offers.pop((client.getpeername(), (address, port)), None)
        if offer is not None:
            offer.ended.set()
            return offer.upstream, offer.destination

        with self._alias_lock:
            host = self._name_by_alias.get(address, address)
        return self._connect(host, port)

    def _receive_syns(self) -> None:
        with self._syn_socket, contextlib.suppress(OSError):  # the socket was shut down
            while not self._closed.is_set():
                packet = self._syn_socket.recv(handshakes.MAX_SYN_BYTES)
                with contextlib.suppress(struct.error, OSError):  # the packet counts as lost
                    self._start_handshake(*handshakes.parse_syn(packet))
                self._pause()

    def _start_handshake(self, syn: Syn, header: bytes) -> None:
        with self._handshake_lock:
            is_new = syn not in self._is_admitted_by_syn
            is_admitted = self._is_admitted_by_syn.setdefault(syn, False)

        if is_admitted:  # the listener's queue was full, or its answer is on the way
            handshakes.admit(self._syn_socket, syn, header)
        elif is_new:
            self._free_handshakes.acquire()
            threading.Thread(
                target=self._run_handshake, args=(syn, header), name="handshake", daemon=True
            ).start()

    def _run_handshake(self, syn: Syn, header: bytes) -> None:
        try:
            with contextlib.suppress(OSError):  # the sandbox may have ended
                self._answer_syn(syn, header)
        finally:
            with self._handshake_lock:
                # The program's next SYN is decided again: the host or the rules may have changed.
                if not self._is_admitted_by_syn.get(syn):
                    self._is_admitted_by_syn.pop(syn, None)
            self._pause()
            self._free_handshakes.release()

    def _answer_syn(self, syn: Syn, header: bytes) -> None:
        """Admit a SYN, reject it, or leave it without an answer. Raises OSError."""
        address, port = syn.destination
        is_allowed = self._allows(Destination(address, port, address))
        try:
            with contextlib.ExitStack() as reservation:
                reservation.enter_context(self._limits.reserve_connection())
                upstream, destination = self._connect(address, port)
                offer = _Offer(upstream, destination, reservation, threading.Event())
                self._hand_over(offer, syn, header)
        except Unavailable:
            self._admit(syn, header)  # the proxy reports the shortage, unless it is over by then
        except Refused as refusal:
            if not is_allowed and (refusal.is_requested or is_public_address(address)):
                self._admit(syn, header)  # the proxy reports and resets it, as it does for a name
                return

            self._on_refusal(refusal)
            if is_allowed and not refusal.is_timeout:
                handshakes.reject(self._syn_socket, syn)

    def _hand_over(self, offer: _Offer, syn: Syn, header: bytes) -> None:
        """Admit a SYN, and close the host's connection unless the proxy takes it. Raises OSError."""
        key = syn.source, syn.destination
        with self._handshake_lock:
            is_offered = self._offers.setdefault(key, offer) is offer
        if not is_offered:  # the program has abandoned an attempt from the same port
            offer.upstream.close()
            self._admit(syn, header)
            return

        try:
            self._admit(syn, header)
            if not self._closed.is_set():
                SystemClock().wait_event(offer.ended, SETUP_TIMEOUT_SECONDS)
        finally:
            with self._handshake_lock:
                if self._offers.get(key) is offer:
                    self._offers.pop(key).upstream.close()

    def _admit(self, syn: Syn, header: bytes) -> None:
        with self._handshake_lock:
            self._is_admitted_by_syn[syn] = True
        handshakes.admit(self._syn_socket, syn, header)

    # -- names -------------------------------------------------------------------------------

    def _receive_queries(self) -> None:
        with self._dns_socket, contextlib.suppress(OSError):  # the socket was shut down
            while self._free_lookups.acquire() and not self._closed.is_set():
                query = self._dns_socket.recvfrom(_MAX_QUERY_BYTES)
                threading.Thread(target=self._answer, args=query, name="dns", daemon=True).start()
                self._pause()

    def _answer(self, data: bytes, sender: tuple[str, int]) -> None:
        try:
            # The query may be malformed, and the sandbox may have ended.
            with contextlib.suppress(dns.exception.DNSException, ValueError, OSError):
                query = dns.message.from_wire(data, question_only=True)
                self._dns_socket.sendto(self._make_response(query).to_wire(), sender)
        finally:
            self._pause()
            self._free_lookups.release()

    def _make_response(self, query: dns.message.Message) -> dns.message.Message:
        """Answer a query for an IPv4 address. An allowed name has no other records."""
        (question,) = query.question
        name = question.name.to_text(omit_final_dot=True).lower()
        is_for_address = question.rdtype == dns.rdatatype.A
        response = dns.message.make_response(query, recursion_available=True)

        if not _HOST_NAME_PATTERN.fullmatch(name):
            response.set_rcode(dns.rcode.NXDOMAIN)
            return response

        try:
            if is_for_address:
                self._resolve(name, None)  # so that a name which does not exist gets no alias
                alias = self._assign_alias(name)
                response.answer.append(
                    dns.rrset.from_text(question.name, _ALIAS_TTL_SECONDS, "IN", "A", alias)
                )
            else:
                self._check_name(name, None)
        except Refused as error:
            response.set_rcode(dns.rcode.NXDOMAIN)
            if is_for_address:
                self._on_refusal(error)
        return response

    def _assign_alias(self, name: str) -> str:
        """Return a name's alias. Aliases are used in turn, so that a forgotten one leads nowhere for long."""
        with self._alias_lock:
            alias = self._alias_by_name.get(name)
            if alias is None or self._name_by_alias.get(alias, name) != name:
                number = next(self._alias_numbers) % (_ALIAS_NETWORK.num_addresses - 1) + 1
                alias = self._alias_by_name[name] = str(_ALIAS_NETWORK[number])
            self._name_by_alias[alias] = name
            return alias
