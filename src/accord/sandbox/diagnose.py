"""Checks whether this machine can create sandboxes, and suggests fixes (``accord doctor`` and ``up``)."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.cgroup import CgroupV1
from accord.sandbox.accounting.procfs import ProcAccounting
from accord.sandbox.launch.backends import (
    BWRAP_ROOT,
    BWRAP_USERNS,
    LANDLOCK,
    UNSAFE,
    NoBox,
    can_mount,
)
from accord.sandbox.launch.bwrap import APPARMOR_REMEDY, find_bwrap, find_interpreter
from accord.sandbox.launch.landlock import MIN_LANDLOCK_VERSION, landlock_version
from accord.sandbox.linux import LinuxSandboxProvider, choose_accounting

_PAGE_CACHE_RISK = "a submission can leak hidden test cases through the page cache"


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one check."""

    topic: str
    ok: bool
    inconclusive: bool = False
    """True if the check cannot be run on this machine."""
    detail: str
    remedy: str = ""


def diagnose(settings: SandboxSettings, clock: Clock, first_uid: int = 200_000) -> list[Diagnosis]:
    """Check everything that a sandbox needs. Errors are returned as failed checks, not raised."""
    results: list[Diagnosis] = []
    machine = inspect_host()
    try:
        results.extend(_run_checks(settings, clock, first_uid, machine))
    except SandboxError as error:
        # The checks run in a fixed order, so the number of results tells which one failed.
        topic = {0: "init", 1: "accounting"}.get(len(results), "sandbox")
        results.append(
            Diagnosis(topic=topic, ok=False, detail="does not work", remedy=error.message)
        )
        if isinstance(error, NoBox):
            results.extend(_suggest_stronger_backends(machine, ""))
    return results


def _run_checks(
    settings: SandboxSettings, clock: Clock, first_uid: int, machine: HostFacts
) -> Iterator[Diagnosis]:
    yield Diagnosis(topic="init", ok=True, detail=f"runs with {find_interpreter()[0]}")
    accounting = choose_accounting(settings.cgroup, clock)
    accounting.close()
    yield _describe_accounting(accounting, machine)
    provider = LinuxSandboxProvider(settings, clock, first_uid)
    try:
        isolation = provider.isolation()
        yield _describe_backend(settings, provider, isolation)
        yield from _describe_self_test(isolation)
        yield from (
            _suggest_stronger_backends(machine, provider.backend)
            if settings.backend == "auto"
            else _suggest_auto_backend(settings)
        )
    finally:
        provider.close()
    yield _describe_uids(first_uid)


def _describe_backend(
    settings: SandboxSettings, provider: LinuxSandboxProvider, isolation: Isolation
) -> Diagnosis:
    """Report which backend is in use, and why the stronger ones are unavailable."""
    backend = provider.backend
    if backend in (BWRAP_USERNS, BWRAP_ROOT):
        bwrap = find_bwrap(settings.bwrap)
        backend += f", {_bwrap_version(bwrap)} at {bwrap}"
    rejected = "  ".join(
        f"[{backend}] {reason}" for backend, reason in provider.rejected_backends.items()
    )
    return Diagnosis(
        topic="backend",
        ok=True,
        detail=f"{isolation.level} by {backend}",
        remedy=f"Stronger backends are unavailable: {rejected}" if rejected else "",
    )


def _suggest_stronger_backends(machine: HostFacts, backend: str) -> Iterator[Diagnosis]:
    for detail, remedy in backend_advice(machine, backend):
        yield Diagnosis(topic="stronger backend", ok=True, detail=detail, remedy=remedy)


def _suggest_auto_backend(settings: SandboxSettings) -> Iterator[Diagnosis]:
    if settings.backend != BWRAP_USERNS:
        detail = f"sandbox.backend is {settings.backend}"
        remedy = 'To use the strongest available backend, set sandbox.backend = "auto".'
        yield Diagnosis(topic="stronger backend", ok=True, detail=detail, remedy=remedy)


def _bwrap_version(bwrap: str) -> str:
    try:
        process = subprocess.run(
            [bwrap, "--version"], capture_output=True, check=True, timeout=30, env={}
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise SandboxError(f"{bwrap} does not run: {error}. Set sandbox.bwrap.") from error
    return process.stdout.decode("utf-8", "replace").strip()


def _describe_accounting(accounting: Accounting, machine: HostFacts) -> Diagnosis:
    sampled = not accounting.counts_all_memory
    precision = "sampled, not measured exactly" if sampled else "measured exactly by the kernel"
    return Diagnosis(
        topic="accounting",
        ok=True,
        detail=f"memory and CPU time are {precision}"
        + (f", and {_PAGE_CACHE_RISK}" if sampled else "")
        + (f" ({accounting.fallback_reason})" if accounting.fallback_reason else ""),
        remedy=accounting_advice(machine) if sampled else "",
    )


def _describe_self_test(isolation: Isolation) -> Iterator[Diagnosis]:
    if not isolation.checks:
        yield Diagnosis(
            topic="sandbox",
            ok=True,
            detail=isolation.reason,
            remedy='Set sandbox.backend = "auto".',
        )
        return
    blocked = [name for name, result in isolation.checks.items() if result == "blocked"]
    yield Diagnosis(
        topic="sandbox", ok=True, detail=f"safe: these {len(blocked)} attacks were blocked"
    )
    for name, result in isolation.checks.items():
        was_blocked = result == "blocked"
        yield Diagnosis(
            topic="attack", ok=True, inconclusive=not was_blocked, detail=f"{name}: {result}"
        )


def _describe_uids(first_uid: int) -> Diagnosis:
    if os.geteuid() == 0:
        return Diagnosis(
            topic="users", ok=True, detail=f"each slot has its own uid, from {first_uid}"
        )
    return Diagnosis(topic="users", ok=True, detail=f"all slots use your uid {os.geteuid()}")


_APPARMOR_SYSCTL = "kernel.apparmor_restrict_unprivileged_userns"
_USERNS_CLONE_SYSCTL = "kernel.unprivileged_userns_clone"
_MAX_USERNS_SYSCTL = "user.max_user_namespaces"
_USERNS_SYSCTLS = {
    _APPARMOR_SYSCTL: (
        "1",
        "0",
        "AppArmor forbids user namespaces (the default on Ubuntu)",
    ),
    _USERNS_CLONE_SYSCTL: ("0", "1", "the kernel forbids user namespaces for ordinary users"),
    _MAX_USERNS_SYSCTL: ("0", "15000", "the kernel forbids all user namespaces"),
}
"""For each sysctl: (value that blocks sandboxes, value that allows them, explanation)."""


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The properties of this machine that determine which sandbox backends work."""

    sysctls: dict[str, str] = {}
    """Values by name, for the sysctls that this kernel has."""
    container: str = ""
    """The kind of container that Accord runs in: ``Docker``, ``Podman``, ``Kubernetes`` or
    ``a container``; empty outside a container.
    """
    is_root: bool = False
    can_mount: bool = False
    """True for root with CAP_SYS_ADMIN."""
    landlock_version: int = 0
    has_systemd: bool = False
    has_cgroup_v2: bool = False
    """False if the controllers are on v1, which systemd does not delegate to users."""
    in_slurm_job: bool = False


def inspect_host() -> HostFacts:
    paths = {name: Path("/proc/sys", name.replace(".", "/")) for name in _USERNS_SYSCTLS}
    return HostFacts(
        sysctls={name: path.read_text().strip() for name, path in paths.items() if path.exists()},
        container=_detect_container(),
        is_root=os.geteuid() == 0,
        can_mount=can_mount(),
        landlock_version=landlock_version(),
        has_systemd=Path("/run/systemd/system").is_dir(),
        has_cgroup_v2=Path("/sys/fs/cgroup/cgroup.controllers").exists(),
        in_slurm_job="SLURM_JOB_ID" in os.environ,
    )


def _detect_container() -> str:
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return "Kubernetes"
    if Path("/.dockerenv").exists():
        return "Docker"
    if Path("/run/.containerenv").exists():
        return "Podman"
    return "a container" if os.environ.get("container") else ""  # noqa: SIM112 - a convention


def explain_weak_isolation(isolation: Isolation, min_isolation: str, machine: HostFacts) -> str:
    """Return a warning of several lines with the cause and the fixes, for an executor that has just started.

    If the level is at least ``min_isolation``, it is empty, or one line if limits are polled.
    """
    level = isolation.level
    cause = f"  Cause: {isolation.reason}."
    if ISOLATION_LEVELS.index(level) >= ISOLATION_LEVELS.index(min_isolation):
        if level != ProcAccounting.level:
            return ""
        # Without root this is the usual case, so the advice is left to those who ask for it.
        advice = accounting_advice(machine) if machine.in_slurm_job else "Details: accord doctor"
        return (
            "Note: cgroups are not used, so memory and CPU limits are approximate, and "
            f"{_PAGE_CACHE_RISK}. {advice}"
        )
    if level == ProcAccounting.level:
        fixes = [accounting_advice(machine)]
    elif level == CgroupV1.level:
        fixes = ["Boot with the kernel parameter systemd.unified_cgroup_hierarchy=1."]
    else:
        fixes = [
            f"{obstacle}. {remedy}"
            for obstacle, remedy in _namespace_advice(machine)
            if not (APPARMOR_REMEDY in remedy and APPARMOR_REMEDY in cause)
        ]
    return "\n".join(
        (
            f"Warning: tasks will stay pending on this machine. Its isolation level is {level}, but "
            f"judicator.min_isolation is {min_isolation}.",
            cause,
            *(f"  Fix: {fix}" for fix in fixes),
            f'  To accept the weaker isolation instead, set judicator.min_isolation = "{level}".',
        )
    )


def backend_advice(machine: HostFacts, backend: str) -> Iterator[tuple[str, str]]:
    """Yield (obstacle, remedy) for everything that prevents a stronger backend than ``backend``."""
    if backend in (BWRAP_USERNS, BWRAP_ROOT):
        return
    yield from _namespace_advice(machine)
    if backend in ("", UNSAFE) and machine.landlock_version < MIN_LANDLOCK_VERSION:
        yield _landlock_advice(machine.landlock_version)
    if backend == LANDLOCK:
        yield (
            "an executor with landlock gets only tasks that allow it",
            'To allow it for all tasks, set judicator.min_isolation = "landlock" on the judicators.',
        )


def _namespace_advice(machine: HostFacts) -> Iterator[tuple[str, str]]:
    for name, (blocking, allowing, obstacle) in _USERNS_SYSCTLS.items():
        if machine.sysctls.get(name) == blocking:
            yield obstacle, _sysctl_advice(name, allowing)
    if machine.container:
        yield _container_advice(machine.container)


def _sysctl_advice(name: str, value: str) -> str:
    command = APPARMOR_REMEDY if name == _APPARMOR_SYSCTL else f"sudo sysctl -w {name}={value}"
    persist_command = f"echo '{name} = {value}' | sudo tee /etc/sysctl.d/60-accord.conf"
    return f"{command}   (to keep it after a restart: {persist_command})"


def _container_advice(container: str) -> tuple[str, str]:
    obstacle = f"{container} forbids namespaces and mounts in its containers"
    if container == "Kubernetes":
        return obstacle, (
            "In the container's securityContext: seccompProfile: {type: Unconfined}, "
            "appArmorProfile: {type: Unconfined}, procMount: Unmasked"
        )
    program = "podman" if container == "Podman" else "docker"
    proc = "unmask=ALL" if container == "Podman" else "systempaths=unconfined"
    options = ("seccomp=unconfined", "apparmor=unconfined", proc)
    return obstacle, f"{program} run {' '.join(f'--security-opt {option}' for option in options)} …"


def _landlock_advice(version: int) -> tuple[str, str]:
    if version:
        return (
            (
                f"the kernel has version {version} of Landlock, but sandboxes need "
                f"{MIN_LANDLOCK_VERSION}"
            ),
            "Use Linux 6.12 or later.",
        )
    return (
        "the kernel has no Landlock, or does not use it",
        "Use Linux 6.12 or later with 'landlock' in the lsm= boot parameter. 'cat "
        "/sys/kernel/security/lsm' shows the current list. To change it, edit GRUB_CMDLINE_LINUX in "
        "/etc/default/grub, and run sudo update-grub.",
    )


def accounting_advice(machine: HostFacts) -> str:
    """Return how to enable cgroups, which measure memory and CPU time exactly."""
    if machine.in_slurm_job:
        return "A Slurm job cannot have cgroups of its own. Run untrusted code on other executors."
    if machine.container and machine.is_root:
        return (
            "Give the container write access to its cgroup: docker run --cgroupns=host -v "
            "/sys/fs/cgroup:/sys/fs/cgroup:rw …   (it can then change every cgroup of the host)"
        )
    if machine.has_systemd and machine.has_cgroup_v2:
        return (
            "In a systemd service, add Delegate=yes to the section [Service]. Otherwise, run "
            f"'systemd-run {'' if machine.is_root else '--user '}--scope -p Delegate=yes accord up'."
            + (
                ""
                if machine.is_root
                else " That needs the package dbus-user-session, and a login or 'loginctl enable-linger'."
            )
        )
    if machine.is_root:
        return "Mount cgroups: sudo mount -t cgroup2 none /sys/fs/cgroup"
    return "Ask an administrator to delegate a cgroup (version 2) to you, or to run the executor as root."
