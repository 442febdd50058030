"""Decides on which executor a workspace may run.

The executor must meet the same requirements as for a task. Its ``Host`` must also accept workspaces, and
have enough memory and file descriptors for this one. Among those, the one that has most of the workspace's
image is preferred.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from accord.apps.workspaces.images.references import refuse_registry
from accord.apps.workspaces.model import Workspace
from accord.apps.workspaces.protocol import DESCRIPTORS_PER_WORKSPACE, Host
from accord.core.model.errors import Unavailable
from accord.core.model.ids import Digest
from accord.core.model.images import LAYER_ID_CHARS
from accord.core.model.spec import Image
from accord.core.model.units import format_size
from accord.core.scheduling.executor import Executor, ExecutorState, own_executors
from accord.core.scheduling.matching import (
    RequirementClass,
    accepts_work,
    is_in_pool,
    unmet_requirement,
)
from accord.core.scheduling.pools import explain_empty_pool
from accord.core.scheduling.user_share import count_available

_RESTART_SECONDS = 60.0
"""An executor that has reported this recently may only be restarting, so it still counts as a candidate."""
_MAX_REASONS = 3
_PULL_EXPANSION = 4
"""A usual layer's archive and files together take this multiple of the archive's size."""
_GROUP_SIZE = 8
"""The first workspace of an image prefers an executor with memory for this many rollouts."""
_MAX_EXCESS_WITH_BASE = 4
_MAX_EXCESS_WITH_IMAGE = 32
"""How many more workspaces than others an executor gets for having some layers of an image, or all."""


def describe_requirements(workspace: Workspace) -> RequirementClass:
    """Return what a workspace needs from an executor, in the terms of tasks."""
    setup = workspace.setup
    image = setup.image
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

    image = workspace.setup.image
    if image and (registry := image.repository.partition("/")[0]) not in ("", *host.registries):
        return f"lacks {registry} in workspaces.registries."
    if workspace.is_single_user not in (None, host.is_single_user):
        return "has another value of workspaces.single_user than the workspace started with."

    if workspace.setup.memory > (max_memory := _count_max_memory(workspace, host)):
        return (
            f"offers a user at most {format_size(max_memory)} of memory. Ask for less, or raise "
            "workspaces.memory_share or workspaces.user_share."
        )
    if host.user_share * host.max_descriptors < DESCRIPTORS_PER_WORKSPACE:
        return "has too few file descriptors. Raise its limit, which 'ulimit -Hn' shows."
    return ""


def exceeds_all_memory(workspace: Workspace, hosts: Mapping[str, Host]) -> bool:
    """Return whether some executors run workspaces, but none with as much memory as this one."""
    offers = [_count_max_memory(workspace, host) for host in hosts.values() if not host.refusal]
    return bool(offers) and workspace.setup.memory > max(offers)


def _count_max_memory(workspace: Workspace, host: Host) -> int:
    return count_available(host.max_memory, host.user_share, {}, workspace.user)


def _find_offer(executor: Executor, hosts: Mapping[str, Host]) -> Host | None:
    host = hosts.get(executor.name)
    return host if host is not None and host.session == executor.info.registration else None


def _list_offers(
    executors: Iterable[Executor], hosts: Mapping[str, Host]
) -> list[tuple[Executor, Host]]:
    offers = (
        (executor, _find_offer(executor, hosts)) for executor in filter(accepts_work, executors)
    )
    return [(executor, host) for executor, host in offers if host and not host.is_stopping]


def _count_memory(workspace: Workspace, host: Host) -> int:
    return count_available(host.max_memory, host.user_share, host.memory_by_user, workspace.user)


def _has_room(workspace: Workspace, host: Host) -> bool:
    descriptors = count_available(
        host.max_descriptors, host.user_share, host.descriptors_by_user, workspace.user
    )
    has_memory = _count_memory(workspace, host) >= workspace.setup.memory
    return has_memory and descriptors >= DESCRIPTORS_PER_WORKSPACE


def _hash_pair(host: Host, subject: str) -> bytes:
    """Rendezvous hashing lets all judicators choose alike without talking to each other."""
    return hashlib.sha256(f"{host.name} {subject}".encode()).digest()


def choose_host(
    workspace: Workspace,
    executors: Iterable[Executor],
    hosts: Mapping[str, Host],
    min_isolation: str,
    sent_layers: Container[tuple[str, Digest]],
) -> Host | None:
    """Return the best offer that has room for the workspace's owner, if there is one.

    ``sent_layers`` are those that executors are fetching, although their offers do not show it yet.
    """
    offers = [
        (executor, host)
        for executor, host in _list_offers(executors, hosts)
        if not _explain_unfit(workspace, executor, host, min_isolation)
        and _has_room(workspace, host)
    ]
    if not offers:
        return None
    min_load = min(host.workspace_count / max(1, executor.info.slots) for executor, host in offers)
    refusals = {name: number for number, name in enumerate(workspace.full_executors, 1)}

    def rank(offer: tuple[Executor, Host]) -> tuple[int, _ImageRank | int]:
        executor, host = offer
        if (image := workspace.setup.image) is None:
            return -refusals.get(host.name, 0), _count_memory(workspace, host)
        excess_count = host.workspace_count - (min_load + 1) * executor.info.slots
        return -refusals.get(host.name, 0), _rank_for_image(
            workspace, image, host, excess_count, sent_layers
        )

    return max(offers, key=rank)[1]


class _ImageRank(NamedTuple):
    """How well an executor suits an image. Earlier fields decide."""

    has_room: bool
    has_all_layers: bool
    is_uncrowded: bool
    """Without this, the first executor that has a data set's base would get all its images."""
    cached_bytes: int
    free_memory: int
    tiebreak: bytes


def _rank_for_image(
    workspace: Workspace,
    image: Image,
    host: Host,
    excess_count: float,
    sent_layers: Container[tuple[str, Digest]],
) -> _ImageRank:
    """``excess_count`` is the executor's workspaces beyond one more per slot than the idlest one has."""
    cached_bytes = sum(
        layer.size
        for layer in image.layers
        if layer.digest[:LAYER_ID_CHARS] in (host.layer_ids or "")
        or (host.name, layer.digest) in sent_layers
    )
    missing_bytes = sum(layer.size for layer in image.layers) - cached_bytes

    room = count_available(
        host.max_image_bytes, host.user_share, host.image_bytes_by_user, workspace.user
    )
    memory = _count_memory(workspace, host)
    max_memory = _count_max_memory(workspace, host)
    group_memory = min(_GROUP_SIZE * workspace.setup.memory, max_memory // 2)

    return _ImageRank(
        has_room=_PULL_EXPANSION * missing_bytes <= max(0, room),
        has_all_layers=not missing_bytes and excess_count < _MAX_EXCESS_WITH_IMAGE,
        is_uncrowded=excess_count < _MAX_EXCESS_WITH_BASE and memory >= group_memory,
        cached_bytes=cached_bytes,
        # A pull must not depend on each judicator's view.
        free_memory=0 if missing_bytes else memory,
        tiebreak=_hash_pair(host, image.layers[-1].digest),
    )


def choose_resolver(
    pool: str, reference: str, executors: Iterable[Executor], hosts: Mapping[str, Host]
) -> Host:
    """Implement ``WorkspaceCalls.choose_resolver``. The pool's most common architecture is preferred."""
    offers = _list_offers((e for e in executors if is_in_pool(e, pool)), hosts)
    if not offers:
        raise Unavailable(
            "No executor of your pool is online to pull the image. See: accord status"
        )
    registry = reference.partition("/")[0]
    if not (
        offers := [(executor, host) for executor, host in offers if registry in host.registries]
    ):
        raise refuse_registry(registry)
    counts = Counter(executor.info.image_architecture for executor, _ in offers)

    def rank(offer: tuple[Executor, Host]) -> tuple[bool, int, bytes]:
        executor, host = offer
        return (
            not host.refusal,
            counts[executor.info.image_architecture],
            _hash_pair(host, reference),
        )

    return max(offers, key=rank)[1]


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
