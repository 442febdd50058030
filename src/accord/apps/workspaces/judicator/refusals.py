"""Tells owners and administrators which hosts workspaces could not reach, in the server's status and log.

Harnesses discard a verifier's standard error and delete its workspace, so their users see only a reward of 0.
This is a warning and not a health problem, because any program can cause it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import msgspec

from accord.apps.workspaces.model import MAX_REFUSED_HOSTS, Workspace
from accord.core.model.ids import UserName
from accord.core.model.serialization import Decoder, encode
from accord.judicator.records.versioned import update_value
from accord.ports.judicator import ADMINISTRATORS
from accord.ports.store import Store
from accord.system import logs

_KEY = "workspace-refusals"
_WARNING_TTL_SECONDS = 3600.0

_log = logs.get_logger("workspaces")


class _Refusal(msgspec.Struct, frozen=True, kw_only=True):
    user: UserName
    host: str
    at: float
    allows_no_hosts: bool
    """True if the executor has an empty ``sandbox.allowed_hosts``."""


class _Refusals(msgspec.Struct, frozen=True, kw_only=True):
    latest: tuple[_Refusal, ...] = ()
    """The oldest comes first."""


_decode = Decoder(_Refusals)


def record_refusals(
    store: Store, workspace: Workspace, hosts: Sequence[str], *, allows_no_hosts: bool
) -> None:
    """Log the hosts that a workspace was refused for the first time, and keep them for the status."""
    user = workspace.user
    new = [
        _Refusal(user=user, host=host, at=store.now(), allows_no_hosts=allows_no_hosts)
        for host in hosts
    ]

    def add_hosts(stored: bytes | None) -> tuple[bytes, None]:
        earlier = _decode(stored).latest if stored else ()
        kept = [refusal for refusal in earlier if refusal.user != user or refusal.host not in hosts]
        return encode(_Refusals(latest=(*kept, *new)[-MAX_REFUSED_HOSTS:])), None

    extra = {
        "action": "hosts_refused",
        "workspace": workspace.id[:12],
        "hosts": ", ".join(hosts),
        "reason": _explain(allows_no_hosts=allows_no_hosts),
    }
    _log.warning("A workspace was refused a connection", extra=extra)
    update_value(store, _KEY, add_hosts, subject="record")


def describe_refusals(store: Store) -> dict[str, str]:
    """Return the warning about recent refusals for each user who has had any, and for ``ADMINISTRATORS``.

    A host's name can reveal what a user works on, or carry data out of a workspace.
    """
    stored = store.get_value(_KEY)
    since = store.now() - _WARNING_TTL_SECONDS

    by_reader: defaultdict[str, list[_Refusal]] = defaultdict(list)
    for refusal in _decode(stored).latest if stored else ():
        if refusal.at > since:
            by_reader[refusal.user].append(refusal)
            by_reader[ADMINISTRATORS].append(refusal)
    return {reader: _describe(refusals) for reader, refusals in by_reader.items()}


def _describe(refusals: Sequence[_Refusal]) -> str:
    hosts = ", ".join(sorted({refusal.host for refusal in refusals}))
    advice = _explain(allows_no_hosts=refusals[-1].allows_no_hosts)
    return f"In the last hour, workspaces were refused connections to {hosts}. {advice}"


def _explain(*, allows_no_hosts: bool) -> str:
    advice = "If tests need these hosts, add them to sandbox.allowed_hosts on the executors."
    if allows_no_hosts:
        return f"The internet was asked for, but no host is allowed. {advice}"
    return advice
