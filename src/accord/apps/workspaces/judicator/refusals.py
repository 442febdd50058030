"""Tells the administrator which hosts workspaces could not reach, in the log and in the server's status.

Harnesses discard a verifier's standard error and delete its workspace, so their users see only a reward of 0.
This is a warning and not a health problem, because any program can cause it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from accord.apps.workspaces.model import MAX_REFUSED_HOSTS
from accord.core.model.serialization import Decoder, encode
from accord.judicator.records.versioned import update_value
from accord.ports.store import Store
from accord.system import logs

_KEY = "workspace-refusals"
_WARNING_TTL_SECONDS = 3600.0

_log = logs.get_logger("workspaces")


class _Refusals(msgspec.Struct, frozen=True, kw_only=True):
    refused_at_by_host: Mapping[str, float] = {}
    allows_no_hosts: bool = False
    """True if the executor of the latest refusal has an empty ``sandbox.allowed_hosts``."""


_decode = Decoder(_Refusals)


def record_refusals(
    store: Store, workspace_id: str, hosts: Sequence[str], *, allows_no_hosts: bool
) -> None:
    """Log the hosts that a workspace was refused for the first time, and keep them for the status."""

    def add_hosts(stored: bytes | None) -> tuple[bytes, None]:
        earlier = _decode(stored) if stored else _Refusals()
        times = {**earlier.refused_at_by_host, **dict.fromkeys(hosts, store.now())}
        latest = sorted(times, key=times.__getitem__)[-MAX_REFUSED_HOSTS:]
        refusals = _Refusals(
            refused_at_by_host={host: times[host] for host in latest},
            allows_no_hosts=allows_no_hosts,
        )
        return encode(refusals), None

    extra = {
        "action": "hosts_refused",
        "workspace": workspace_id[:12],
        "hosts": ", ".join(hosts),
        "reason": _explain(allows_no_hosts=allows_no_hosts),
    }
    _log.warning("A workspace was refused a connection", extra=extra)
    update_value(store, _KEY, add_hosts, subject="record")


def describe_refusals(store: Store) -> str:
    """Return the warning about recent refusals, or an empty string if there were none."""
    stored = store.get_value(_KEY)
    refusals = _decode(stored) if stored else _Refusals()
    since = store.now() - _WARNING_TTL_SECONDS
    hosts = sorted(host for host, at in refusals.refused_at_by_host.items() if at > since)
    if not hosts:
        return ""
    return (
        f"In the last hour, workspaces were refused connections to {', '.join(hosts)}. "
        + _explain(allows_no_hosts=refusals.allows_no_hosts)
    )


def _explain(*, allows_no_hosts: bool) -> str:
    advice = "If tests need these hosts, add them to sandbox.allowed_hosts on the executors."
    if allows_no_hosts:
        return f"The internet was asked for, but no host is allowed. {advice}"
    return advice
