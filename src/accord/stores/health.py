"""The state of the members of etcd and of MongoDB, as the judicators' page shows them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from accord.clock import ask_all
from accord.core.cluster.etcd_bootstrap import EtcdMember
from accord.core.model.errors import Unavailable
from accord.ports.judicator import Server
from accord.stores.etcd.client import Etcd, EtcdStatus
from accord.stores.mongodb.client import Client, MongoMember, members_of

_PATIENCE = 1.0
"""Seconds for an answer of one member of etcd."""


class ServerHealth:
    """Asks every member, at once. What hangs costs some seconds; what cannot be known is left out."""

    def __init__(self, etcd: Etcd, client: Client) -> None:
        self._etcd = etcd
        self._client = client

    def servers(self) -> list[Server]:
        with ThreadPoolExecutor(max_workers=2) as pool:
            parts = [pool.submit(self._of_mongodb), pool.submit(self._of_etcd)]
            return [one for part in parts for one in part.result()]

    def _of_mongodb(self) -> list[Server]:
        try:
            found = members_of(self._client, self._etcd.credentials)
            return [_mongodb(member) for member in found]
        except Unavailable:
            return []

    def _of_etcd(self) -> list[Server]:
        try:
            members = self._etcd.members()
        except Unavailable:
            return []
        found = ask_all(self._ask, members, _PATIENCE)
        newest = max((status.applied for status in found if status), default=0)
        return [_of(m, status, newest) for m, status in zip(members, found, strict=True)]

    def _ask(self, member: EtcdMember) -> EtcdStatus | None:
        for url in member.clients:
            etcd = Etcd(url.partition("://")[2], _PATIENCE, self._etcd.credentials)
            try:
                return etcd.status()
            except Unavailable:
                continue
            finally:
                etcd.close()
        return None


def _mongodb(member: MongoMember) -> Server:
    return Server(
        kind="mongodb",
        name=member.name,
        address=member.address,
        state=member.state,
        works=member.state in {"primary", "secondary"},
        votes=member.voting,
        leads=member.state == "primary",
        version=member.version,
        lag=member.lag,
    )


def _of(member: EtcdMember, status: EtcdStatus | None, newest: int) -> Server:
    leads = status is not None and status.leader == member.id
    state = "learner" if member.learner else "leader" if leads else "follower"
    if status is None:
        state = "unreachable" if member.clients else "not started"
    elif not status.leader:
        state = "without a leader"
    return Server(
        kind="etcd",
        name=member.name,
        address=member.clients[0].partition("://")[2] if member.clients else "",
        state=state,
        works=status is not None and status.leader != 0,
        votes=not member.learner,
        leads=leads,
        version=status.version if status else "",
        lag=float(max(0, newest - status.applied)) if status else None,
    )
