"""The registry of a cluster (port ``Registry``): keys in etcd under leases."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import TypeVar

import msgspec

from accord.core.model.errors import Corrupt
from accord.ports.registry import Member, Registry
from accord.stores.etcd.client import NOT_FOUND, Etcd, EtcdRefused, if_absent, if_equal, to_put

_T = TypeVar("_T")

_ANNOUNCED = "accord/judicators/"
_LEADER = "accord/leader"
_TERM = "accord/term"


class _Term(msgspec.Struct, frozen=True, kw_only=True):
    """The value of ``_LEADER`` while a term lasts."""

    name: str
    term: int


class EtcdRegistry(Registry):
    """The registry that all judicators of a cluster share."""

    def __init__(self, etcd: Etcd) -> None:
        self._etcd = etcd
        self._lock = threading.Lock()
        self._leases: dict[str, int] = {}
        """Of the announcements that were made here, by name."""

    def announce(self, member: Member, ttl: float) -> None:
        """Make or renew an announcement; ``ttl`` is that of the first, until it is withdrawn."""
        with self._lock:
            lease = self._leases.get(member.name)
            if lease is None or not self._renew_announced(member, lease):
                self._leases[member.name] = lease = self._etcd.grant(ttl)
                self._write_announced(member, lease)

    def _renew_announced(self, member: Member, lease: int) -> bool:
        if not self._etcd.keep(lease):
            return False
        try:
            self._write_announced(member, lease)
        except EtcdRefused as refused:
            if refused.grpc == NOT_FOUND:  # it ended in this moment
                return False
            raise
        return True

    def _write_announced(self, member: Member, lease: int) -> None:
        self._etcd.put(_ANNOUNCED + member.name, msgspec.json.encode(member), lease)

    def withdraw(self, name: str) -> None:
        with self._lock:
            self._etcd.delete(_ANNOUNCED + name)
            lease = self._leases.pop(name, None)
            if lease is not None:
                self._etcd.revoke(lease)

    def judicators(self) -> Sequence[Member]:
        found = self._etcd.list(_ANNOUNCED)
        return [_decoded(key, value, _members) for key, value in found.items()]

    def campaign(self, name: str, ttl: float) -> int | None:
        """Return the new term's number; None while another term holds, also one of the same name."""
        if self._present() is not None:
            return None
        last = self._etcd.get(_TERM)
        term = 1 + (0 if last is None else _decoded(_TERM, last, _numbers))
        lease = self._etcd.grant(ttl)
        nobody_was_faster = if_absent(_TERM) if last is None else if_equal(_TERM, last)
        begun = msgspec.json.encode(_Term(name=name, term=term))
        won = self._etcd.transact(
            [if_absent(_LEADER), nobody_was_faster],
            [to_put(_LEADER, begun, lease), to_put(_TERM, msgspec.json.encode(term))],
        )
        if won:
            return term
        self._etcd.revoke(lease)
        return None

    def renew(self, name: str, term: int, ttl: float) -> bool:  # noqa: ARG002  # the lease has it
        lease = self._lease_of(name, term)
        return lease is not None and self._etcd.keep(lease)

    def resign(self, name: str, term: int) -> None:
        lease = self._lease_of(name, term)
        if lease is not None:
            self._etcd.revoke(lease)

    def leader(self) -> str | None:
        found = self._present()
        return None if found is None else found[0].name

    def _lease_of(self, name: str, term: int) -> int | None:
        found = self._present()
        if found is None or found[0] != _Term(name=name, term=term):
            return None
        return found[1]

    def _present(self) -> tuple[_Term, int] | None:
        found = self._etcd.entry(_LEADER)
        return None if found is None else (_decoded(_LEADER, found.value, _terms), found.lease)


_members = msgspec.json.Decoder(Member)
_numbers = msgspec.json.Decoder(int)
_terms = msgspec.json.Decoder(_Term)


def _decoded(key: str, value: bytes, decoder: msgspec.json.Decoder[_T]) -> _T:
    try:
        return decoder.decode(value)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corrupt(f"What etcd holds at {key} cannot be read. Delete that key.") from error
