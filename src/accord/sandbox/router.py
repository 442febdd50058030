"""Serves a sandbox's DNS queries and TCP connections, so that unmodified programs reach allowed hosts.

Each allowed name resolves to an *alias*: an address that stands for that name in this sandbox only.
``sandbox.egress`` forwards a connection to an alias to its name, and any other to its address.
``guest.container.network`` leads all traffic to the two sockets.

A query is never passed on. The executor looks a name up itself, and only if the rules allow it.
"""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import os
import re
import socket
import threading
from collections.abc import Callable, Sequence

import dns.exception
import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
from cachetools import LRUCache

from accord.core.model.network import HostRules, NetworkRules
from accord.sandbox.egress import EgressProxy, Refused, RelayLimits, shut_down

_ALIAS_NETWORK = ipaddress.ip_network("198.18.0.0/16")
_MAX_ALIASES = 1024
_ALIAS_TTL_SECONDS = 30
_MAX_QUERY_BYTES = 512
_MAX_CONCURRENT_LOOKUPS = 8
_HOST_NAME_PATTERN = re.compile(r"[a-z0-9_.-]+")


class Router(EgressProxy):
    """The network of one sandbox or container. It serves in background threads until ``close`` is called.

    ``router_fds`` are the TCP listener and the DNS socket, which the caller closes. The other arguments are
    those of ``EgressProxy``.
    """

    def __init__(
        self,
        router_fds: Sequence[int],
        host_rules: HostRules,
        own_rules: NetworkRules,
        limits: RelayLimits,
        on_refusal: Callable[[Refused], None],
    ) -> None:
        listener_fd, dns_fd = map(os.dup, router_fds)
        self._dns_socket = socket.socket(fileno=dns_fd)
        self._free_lookups = threading.Semaphore(_MAX_CONCURRENT_LOOKUPS)
        self._alias_lock = threading.Lock()
        self._alias_numbers = itertools.count()
        self._alias_by_name: LRUCache[str, str] = LRUCache(_MAX_ALIASES)
        self._name_by_alias: LRUCache[str, str] = LRUCache(_MAX_ALIASES)
        super().__init__(listener_fd, host_rules, own_rules, limits, on_refusal)
        threading.Thread(target=self._receive_queries, name="dns", daemon=True).start()

    def close(self) -> None:
        super().close()
        shut_down(self._dns_socket)

    def _find_host(self, address: str) -> str:
        with self._alias_lock:
            return self._name_by_alias.get(address, address)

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
