"""Nodes with certificates of one authority, for tests."""

from __future__ import annotations

from pathlib import Path

from accord.clock import SystemClock
from accord.core.cluster.node_identity import Peer
from accord.tls.authority import Authority, new_key, request_for
from accord.tls.credentials import Credentials

DAY = 86400.0


class Shifted(SystemClock):
    """This machine's clock, some seconds ahead."""

    ahead = 0.0

    def now(self) -> float:
        return super().now() + self.ahead


def certified(
    authority: Authority,
    folder: Path,
    role: str,
    name: str = "",
    now: float | None = None,
    lifetime: float = DAY,
    owner: str = "",
) -> Credentials:
    """The credentials of a node; ``now`` is when they are made, by the authority's clock."""
    made = SystemClock().now() if now is None else now
    there, key = Credentials(folder / (name or role)), new_key()
    peer = Peer(role=role, name=name or role, owner=owner)
    certificate = authority.issue(peer, request_for(key), ["127.0.0.1"], made, lifetime)
    there.install(
        {
            **there.trust(authority.certificates),
            there.node: key + certificate,
            there.revoked: authority.revocation_list({}, made),
        }
    )
    return there
