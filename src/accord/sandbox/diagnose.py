"""Describes this machine's sandbox, its weaknesses and their fixes (``accord doctor`` and ``up``)."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from typing import Literal

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.spec import ISOLATION_LEVELS, WEAK_ISOLATION_NOTICES
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.cgroup import CgroupV1
from accord.sandbox.accounting.procfs import ProcAccounting
from accord.sandbox.launch.backends import BWRAP_ROOT, BWRAP_USERNS, NoSandbox
from accord.sandbox.launch.bwrap import find_bwrap
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.obstacles import (
    AUTO_BACKEND_FIX,
    HostFacts,
    Obstacle,
    explain_no_sandbox,
    find_cgroup_fix,
    find_namespace_obstacle,
    inspect_host,
)

_PAGE_CACHE_RISK = "a submission can leak hidden test cases through the page cache"


class Diagnosis(msgspec.Struct, frozen=True):
    """The result of one check."""

    subject: str
    state: Literal["ok", "warning", "error"]
    """``error`` means that no program can run. ``warning`` is a weakness, or something that is missing."""
    detail: str
    remedy: str = ""


def diagnose(
    settings: SandboxSettings, clock: Clock, first_uid: int = 200_000, min_isolation: str = "none"
) -> list[Diagnosis]:
    """Check everything that a sandbox needs. Errors are returned as failed checks, not raised."""
    machine = inspect_host(settings, first_uid)
    try:
        with closing(LinuxSandboxProvider(settings, clock, first_uid)) as provider:
            isolation = provider.isolation()
            return [
                _describe_backend(settings, provider, machine),
                *_check_min_isolation(isolation, min_isolation, machine),
                _describe_accounting(provider.accounting, machine),
                _describe_uids(provider, first_uid),
                *_describe_self_test(isolation),
            ]
    except NoSandbox as error:
        obstacle = explain_no_sandbox(machine, error)
        fix = obstacle.fix or "For programs that you trust: accord run --unsafe-no-sandbox"
        return [Diagnosis("sandbox", "error", f"none works. {obstacle.cause}", fix)]
    except (SandboxError, OSError) as error:
        return [Diagnosis("sandbox", "error", "does not work", str(error))]


def _describe_backend(
    settings: SandboxSettings, provider: LinuxSandboxProvider, machine: HostFacts
) -> Diagnosis:
    isolation = provider.isolation()
    if provider.backend in (BWRAP_USERNS, BWRAP_ROOT):
        bwrap = find_bwrap(settings.bwrap)
        detail = f"{isolation.level} by {provider.backend}, {_bwrap_version(bwrap)} at {bwrap}"
        return Diagnosis("sandbox", "ok", detail)
    notice = WEAK_ISOLATION_NOTICES[isolation.level]
    if settings.backend != "auto":
        return Diagnosis("sandbox", "warning", notice, AUTO_BACKEND_FIX)
    obstacle = find_namespace_obstacle(machine, provider.rejected_backends[BWRAP_USERNS])
    return Diagnosis("sandbox", "warning", f"{notice} {obstacle.cause}", obstacle.fix)


def _check_min_isolation(
    isolation: Isolation, min_isolation: str, machine: HostFacts
) -> Iterator[Diagnosis]:
    if not _is_at_least(isolation.level, min_isolation):
        detail = f"the level is {isolation.level}, but judicator.min_isolation is {min_isolation}"
        yield Diagnosis("isolation", "error", detail, find_level_obstacle(isolation, machine).fix)


def _bwrap_version(bwrap: str) -> str:
    try:
        process = subprocess.run(
            [bwrap, "--version"], capture_output=True, check=True, timeout=30, env={}
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise SandboxError(f"{bwrap} does not run: {error}. Set sandbox.bwrap.") from error
    return process.stdout.decode("utf-8", "replace").strip()


def _describe_accounting(accounting: Accounting, machine: HostFacts) -> Diagnosis:
    reason = f" ({accounting.fallback_reason})" if accounting.fallback_reason else ""
    if accounting.counts_all_memory:
        detail = f"memory and CPU time are measured exactly by the kernel{reason}"
        return Diagnosis("accounting", "ok", detail)
    detail = (
        f"memory and CPU time are sampled, not measured exactly, and {_PAGE_CACHE_RISK}{reason}"
    )
    return Diagnosis("accounting", "warning", detail, find_cgroup_fix(machine))


def _describe_uids(provider: LinuxSandboxProvider, first_uid: int) -> Diagnosis:
    if provider.switches_uid:
        return Diagnosis("users", "ok", f"each slot has its own uid, from {first_uid}")
    return Diagnosis("users", "warning", f"all slots use your uid {os.geteuid()}")


def _describe_self_test(isolation: Isolation) -> Iterator[Diagnosis]:
    for name, result in isolation.checks.items():
        yield Diagnosis("attack", "ok" if result == "blocked" else "warning", f"{name}: {result}")


def _is_at_least(level: str, min_level: str) -> bool:
    return ISOLATION_LEVELS.index(level) >= ISOLATION_LEVELS.index(min_level)


def find_level_obstacle(isolation: Isolation, machine: HostFacts) -> Obstacle:
    """Return why the isolation level is not higher."""
    cause = f"{isolation.reason}."
    if isolation.level == ProcAccounting.level:
        return Obstacle(cause, find_cgroup_fix(machine))
    if isolation.level == CgroupV1.level:
        return Obstacle(cause, "Boot with the kernel parameter systemd.unified_cgroup_hierarchy=1.")
    if isolation.reason.startswith("sandbox.backend"):
        return Obstacle(cause, AUTO_BACKEND_FIX)
    return find_namespace_obstacle(machine, cause)


def explain_weak_isolation(isolation: Isolation, min_isolation: str, machine: HostFacts) -> str:
    """Return what to tell the operator of an executor that has just started.

    If the level is below ``min_isolation``, that is a few lines with the cause and the fix. Otherwise it is
    one line on the worst weakness, or nothing.
    """
    level = isolation.level
    if not _is_at_least(level, min_isolation):
        lines = (
            f"Warning: tasks will stay pending on this machine. Its isolation level is {level}, but "
            f"judicator.min_isolation is {min_isolation}.",
            *find_level_obstacle(isolation, machine).describe(),
            f"Or accept this level, with this option of the server: --judicator-min-isolation {level}",
        )
        return "\n  ".join(lines)
    if level in WEAK_ISOLATION_NOTICES:
        return WEAK_ISOLATION_NOTICES[level]
    if level != ProcAccounting.level:
        return ""
    # Without root this is the usual case, so the advice is left to those who ask for it.
    advice = find_cgroup_fix(machine) if machine.in_slurm_job else "Details: accord doctor"
    return (
        "Note: cgroups are not used, so memory and CPU limits are approximate, and "
        f"{_PAGE_CACHE_RISK}. {advice}"
    )
