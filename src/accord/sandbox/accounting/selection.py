"""Selects the accounting method: the configured one, or the best that works on this machine."""

from __future__ import annotations

from accord.core.model.errors import SandboxError
from accord.ports.clock import Clock
from accord.sandbox.accounting import cgroup
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.hierarchy import CgroupUnavailable
from accord.sandbox.accounting.procfs import ProcAccounting


def choose_accounting(kind: str, clock: Clock) -> Accounting:
    """Return the requested accounting method, or the best one for ``auto``. Raises SandboxError."""
    if kind == "poll":
        return ProcAccounting("sandbox.cgroup is set to poll")
    reasons = []
    for name, open_cgroups in (("v2", cgroup.open_v2), ("v1", cgroup.open_v1)):
        if kind not in ("auto", name):
            continue
        try:
            return open_cgroups(clock)
        except CgroupUnavailable as error:
            reasons.append(str(error))
    if kind != "auto":
        reason = reasons[0] if reasons else "it must be auto, v2, v1 or poll"
        raise SandboxError(f"sandbox.cgroup is {kind!r}, but {reason}.")
    return ProcAccounting("; ".join(reasons))
