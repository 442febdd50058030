"""The registry of a cluster's live judicators and their leader election, as etcd keys with leases."""

from __future__ import annotations

import threading
from collections.abc import Sequence

import msgspec

from accord.core.model.errors import Corrupt
from accord.ports.registry import RegisteredJudicator, Registry
from accord.stores.etcd.client import (
    GRPC_NOT_FOUND,
    EtcdClient,
    EtcdRefused,
    if_absent,
    if_equal,
    put_operation,
)

_JUDICATORS_PREFIX = "accord/judicators/"
_LEADER_KEY = "accord/leader"
_TERM_KEY = "accord/term"


class _Term(msgspec.Struct, frozen=True, kw_only=True):
    """The value of ``_LEADER_KEY`` during a term."""

    name: str
    term: int


class EtcdRegistry(Registry):
    """The registry that all judicators of a cluster share."""

    def __init__(self, etcd: EtcdClient) -> None:
        self._etcd = etcd
        self._lock = threading.Lock()
        self._leases: dict[str, int] = {}
        """Lease IDs of this process's announcements, by judicator name."""

    def announce(self, member: RegisteredJudicator, ttl: float) -> None:
        """Create or renew an announcement. A renewal keeps the ``ttl`` of the existing lease."""
        with self._lock:
            lease = self._leases.get(member.name)
            if lease is None or not self._renew_announcement(member, lease):
                self._leases[member.name] = lease = self._etcd.grant_lease(ttl)
                self._write_announcement(member, lease)

    def _renew_announcement(self, member: RegisteredJudicator, lease: int) -> bool:
        if not self._etcd.renew_lease(lease):
            return False
        try:
            self._write_announcement(member, lease)
        except EtcdRefused as refused:
            if refused.grpc_code == GRPC_NOT_FOUND:  # the lease just expired
                return False
            raise
        return True

    def _write_announcement(self, member: RegisteredJudicator, lease: int) -> None:
        self._etcd.put(_JUDICATORS_PREFIX + member.name, msgspec.json.encode(member), lease)

    def withdraw(self, name: str) -> None:
        with self._lock:
            self._etcd.delete(_JUDICATORS_PREFIX + name)
            lease = self._leases.pop(name, None)
            if lease is not None:
                self._etcd.revoke_lease(lease)

    def judicators(self) -> Sequence[RegisteredJudicator]:
        entries = self._etcd.list(_JUDICATORS_PREFIX)
        return [_decode(key, value, _member_decoder) for key, value in entries.items()]

    def campaign(self, name: str, ttl: float) -> int | None:
        """Start a term and return its number, or None if a term is active (even under the same name)."""
        if self._current_term_and_lease() is not None:
            return None

        last_term = self._etcd.get(_TERM_KEY)
        term = 1 + (0 if last_term is None else _decode(_TERM_KEY, last_term, _int_decoder))
        lease = self._etcd.grant_lease(ttl)

        term_unchanged = (
            if_absent(_TERM_KEY) if last_term is None else if_equal(_TERM_KEY, last_term)
        )
        leader_value = msgspec.json.encode(_Term(name=name, term=term))
        won = self._etcd.transact(
            [if_absent(_LEADER_KEY), term_unchanged],
            [
                put_operation(_LEADER_KEY, leader_value, lease),
                put_operation(_TERM_KEY, msgspec.json.encode(term)),
            ],
        )

        if won:
            return term
        self._etcd.revoke_lease(lease)
        return None

    def renew(self, name: str, term: int, ttl: float) -> bool:  # noqa: ARG002 # the lease has a TTL
        lease = self._lease_of(name, term)
        return lease is not None and self._etcd.renew_lease(lease)

    def resign(self, name: str, term: int) -> None:
        lease = self._lease_of(name, term)
        if lease is not None:
            self._etcd.revoke_lease(lease)

    def leader(self) -> str | None:
        current = self._current_term_and_lease()
        return None if current is None else current[0].name

    def _lease_of(self, name: str, term: int) -> int | None:
        current = self._current_term_and_lease()
        if current is None or current[0] != _Term(name=name, term=term):
            return None
        return current[1]

    def _current_term_and_lease(self) -> tuple[_Term, int] | None:
        entry = self._etcd.get_entry(_LEADER_KEY)
        return (
            None
            if entry is None
            else (_decode(_LEADER_KEY, entry.value, _term_decoder), entry.lease)
        )


_member_decoder = msgspec.json.Decoder(RegisteredJudicator)
_int_decoder = msgspec.json.Decoder(int)
_term_decoder = msgspec.json.Decoder(_Term)


def _decode[T](key: str, value: bytes, decoder: msgspec.json.Decoder[T]) -> T:
    try:
        return decoder.decode(value)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corrupt(f"The etcd value at {key} cannot be read. Delete that key.") from error
