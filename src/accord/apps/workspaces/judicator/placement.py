"""Decides on which executor a workspace may run.

The executor must meet the same requirements as for a task. Its ``Host`` must also accept workspaces, and
have enough memory for this one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from accord.apps.workspaces.model import Workspace, count_available
from accord.apps.workspaces.protocol import Host
from accord.core.model.units import format_size
from accord.core.scheduling.executor import Executor, ExecutorState, own_executors
from accord.core.scheduling.matching import (
    RequirementClass,
    accepts_work,
    is_in_pool,
    unmet_requirement,
)
from accord.core.scheduling.pools import explain_empty_pool

_RESTART_SECONDS = 60.0
"""An executor that has reported this recently may only be restarting, so it still counts as a candidate."""
_MAX_REASONS = 3


def describe_requirements(workspace: Workspace) -> RequirementClass:
    """Return what a workspace needs from an executor, in the terms of tasks."""
    setup = workspace.setup
    image = setup.environment.image if setup.environment else None
    return RequirementClass(
        cpus=setup.cpus or 1,
        reserved_memory=setup.memory,
        image_architecture=image.architecture if image else "",
        pool=workspace.pool,
    )


def explain_ineligible(workspace: Workspace, executor: Executor, min_isolation: str) -> str:
    """Return why an executor must not run a workspace, not even one that it has already; empty if it may."""
    if executor.manually_quarantined:
        return "is quarantined."
    if unmet := unmet_requirement(executor, describe_requirements(workspace), min_isolation):
        return f"lacks {' and '.join(unmet)}."
    return ""


def _explain_unfit(
    workspace: Workspace, executor: Executor, host: Host | None, min_isolation: str
) -> str:
    """Return why an executor would not take a workspace even if it had no others; empty if it might."""
    if host is not None and host.refusal:
        return f"refuses workspaces. {host.refusal}"
    if reason := explain_ineligible(workspace, executor, min_isolation):
        return reason
    if workspace.network and executor.info.no_route_reason:
        return f"lacks a network. {executor.info.no_route_reason}"
    if host is None:
        return ""
    if workspace.is_single_user not in (None, host.is_single_user):
        return "has another value of workspaces.single_user than the workspace started with."
    max_memory = count_available(host.max_memory, host.user_share, {}, workspace.user)
    if workspace.setup.memory > max_memory:
        return (
            f"offers a user at most {format_size(max_memory)} of memory. Ask for less, or raise "
            "workspaces.memory_share or workspaces.user_share."
        )
    return ""


def _find_offer(executor: Executor, hosts: Mapping[str, Host]) -> Host | None:
    host = hosts.get(executor.name)
    return host if host is not None and host.session == executor.info.registration else None


def choose_host(
    workspace: Workspace,
    executors: Iterable[Executor],
    hosts: Mapping[str, Host],
    min_isolation: str,
) -> Host | None:
    """Return the offer with the most memory for the workspace's owner, or None if none has enough."""
    best = None
    best_room = workspace.setup.memory - 1
    for executor in filter(accepts_work, executors):
        host = _find_offer(executor, hosts)
        if (
            host is None
            or host.is_stopping
            or _explain_unfit(workspace, executor, host, min_isolation)
        ):
            continue
        room = count_available(
            host.max_memory, host.user_share, host.memory_by_user, workspace.user
        )
        if room > best_room:
            best = host
            best_room = room
    return best


def explain_unplaceable(
    workspace: Workspace,
    executors: Iterable[Executor],
    hosts: Mapping[str, Host],
    min_isolation: str,
    now: float,
) -> str:
    """Return why no executor can run a workspace, or an empty string if waiting could help."""
    known = own_executors(executors)
    candidates = [executor for executor in known if is_in_pool(executor, workspace.pool)]
    if known and not candidates:
        return explain_empty_pool(workspace.pool)
    reasons = {
        _explain_unfit(workspace, executor, _find_offer(executor, hosts), min_isolation)
        for executor in candidates
        if executor.state is not ExecutorState.LOST or now < executor.last_report + _RESTART_SECONDS
    }
    if not reasons or "" in reasons:
        return ""
    subject = "Each executor" if len(reasons) == 1 else "One executor"
    details = " ".join(f"{subject} {reason}" for reason in sorted(reasons)[:_MAX_REASONS])
    return f"No executor can run this workspace. {details}"
