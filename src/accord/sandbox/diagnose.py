"""Check step by step whether this machine can create boxes, and say what to do (``accord doctor``)."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import SandboxError
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.launch.backends import LANDLOCK, ROOT, UNSAFE, USER_NAMESPACE, NoBox, may_mount
from accord.sandbox.launch.bwrap import find_bwrap, find_interpreter
from accord.sandbox.launch.landlock import OLDEST_LANDLOCK, landlock_version
from accord.sandbox.linux import LinuxSandbox, choose_accounting


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one check."""

    what: str
    ok: bool
    open: bool = False
    """True if this machine does not allow the check."""
    detail: str
    remedy: str = ""


def diagnose(settings: SandboxSettings, clock: Clock, first_uid: int = 200_000) -> list[Diagnosis]:
    """Check everything that a box needs. Errors are part of the answer, and are not raised."""
    found: list[Diagnosis] = []
    machine = look()
    try:
        found.extend(_steps(settings, clock, first_uid, machine))
    except SandboxError as error:
        what = ("init", "accounting", "box")[min(len(found), 2)]
        found.append(Diagnosis(what=what, ok=False, detail="does not work", remedy=error.message))
        if isinstance(error, NoBox):
            found.extend(_better(machine, ""))
    return found


def _steps(
    settings: SandboxSettings, clock: Clock, first_uid: int, machine: HostFacts
) -> Iterator[Diagnosis]:
    yield Diagnosis(what="init", ok=True, detail=f"runs with {find_interpreter()[0]}")
    accounting = choose_accounting(settings.cgroup, clock)
    accounting.close()
    yield _counted(accounting, machine)
    sandbox = LinuxSandbox(settings, clock, first_uid)
    try:
        isolation = sandbox.isolation()
        yield _made(settings, sandbox, isolation)
        yield from _held(isolation)
        yield from _better(machine, sandbox.kind) if settings.kind == "auto" else _chosen(settings)
    finally:
        sandbox.close()
    yield _uids(first_uid)


def _made(settings: SandboxSettings, sandbox: LinuxSandbox, isolation: Isolation) -> Diagnosis:
    """Return how boxes are made here, and why no better kind can be had."""
    means = sandbox.kind
    if means in (USER_NAMESPACE, ROOT):
        bwrap = find_bwrap(settings.bwrap)
        means += f", {_version(bwrap)} at {bwrap}"
    missed = "  ".join(f"[{kind}] {why}" for kind, why in sandbox.missed.items())
    return Diagnosis(
        what="boxes",
        ok=True,
        detail=f"{isolation.level} by {means}",
        remedy=f"Better kinds do not work here: {missed}" if missed else "",
    )


def _better(machine: HostFacts, kind: str) -> Iterator[Diagnosis]:
    for detail, remedy in better_boxes(machine, kind):
        yield Diagnosis(what="better boxes", ok=True, detail=detail, remedy=remedy)


def _chosen(settings: SandboxSettings) -> Iterator[Diagnosis]:
    if settings.kind != USER_NAMESPACE:
        detail = f"sandbox.kind is {settings.kind}"
        remedy = 'To use the best kind that works here, set sandbox.kind = "auto".'
        yield Diagnosis(what="better boxes", ok=True, detail=detail, remedy=remedy)


def _version(bwrap: str) -> str:
    try:
        done = subprocess.run(
            [bwrap, "--version"], capture_output=True, check=True, timeout=30, env={}
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise SandboxError(f"{bwrap} does not run: {error}. Set sandbox.bwrap.") from error
    return done.stdout.decode("utf-8", "replace").strip()


def _counted(accounting: Accounting, machine: HostFacts) -> Diagnosis:
    sampled = not accounting.counts_all_memory
    how = "measured regularly, not exactly" if sampled else "measured exactly by the kernel"
    return Diagnosis(
        what="accounting",
        ok=True,
        detail=f"memory and CPU time are {how}{f' ({accounting.why})' if accounting.why else ''}",
        remedy=better_accounting(machine) if sampled else "",
    )


def _held(isolation: Isolation) -> Iterator[Diagnosis]:
    if not isolation.checks:
        yield Diagnosis(
            what="box", ok=True, detail=isolation.why, remedy='Set sandbox.kind = "auto".'
        )
        return
    held = [name for name, result in isolation.checks.items() if result == "held"]
    yield Diagnosis(what="box", ok=True, detail=f"safe: these {len(held)} attacks failed in it")
    for name, result in isolation.checks.items():
        tried = result == "held"
        yield Diagnosis(what="attack", ok=True, open=not tried, detail=f"{name}: {result}")


def _uids(first_uid: int) -> Diagnosis:
    if os.geteuid() == 0:
        return Diagnosis(
            what="users", ok=True, detail=f"each slot has its own uid, from {first_uid}"
        )
    return Diagnosis(what="users", ok=True, detail=f"all slots use your uid {os.geteuid()}")


_APPARMOR = "kernel.apparmor_restrict_unprivileged_userns"
_CLONE = "kernel.unprivileged_userns_clone"
_MOST = "user.max_user_namespaces"
_SETTINGS = {
    _APPARMOR: (
        "1",
        "0",
        "AppArmor forbids user namespaces, which is the default of Ubuntu",
    ),
    _CLONE: ("0", "1", "the kernel forbids user namespaces for ordinary users"),
    _MOST: ("0", "15000", "the kernel forbids all user namespaces"),
}
"""Settings of the kernel: the value that prevents boxes, the value that allows them, and the reason."""


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about this machine that decide over boxes."""

    kernel: dict[str, str] = {}
    """Its settings by name, as far as it has them."""
    container: str = ""
    """``Docker``, ``Podman``, ``Kubernetes`` or ``a container``; empty: none."""
    root: bool = False
    mounts: bool = False
    """True if we may mount: root with the capability SYS_ADMIN."""
    landlock: int = 0
    systemd: bool = False


def look() -> HostFacts:
    """Return what decides over boxes on this machine."""
    settings = {name: Path("/proc/sys", name.replace(".", "/")) for name in _SETTINGS}
    return HostFacts(
        kernel={name: path.read_text().strip() for name, path in settings.items() if path.exists()},
        container=_container(),
        root=os.geteuid() == 0,
        mounts=may_mount(),
        landlock=landlock_version(),
        systemd=Path("/run/systemd/system").is_dir(),
    )


def _container() -> str:
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return "Kubernetes"
    if Path("/.dockerenv").exists():
        return "Docker"
    if Path("/run/.containerenv").exists():
        return "Podman"
    return "a container" if os.environ.get("container") else ""  # noqa: SIM112 - its name is so


def better_boxes(machine: HostFacts, kind: str) -> Iterator[tuple[str, str]]:
    """Yield what stands in the way of a better kind of box than ``kind``, and what to do about it."""
    if kind in (USER_NAMESPACE, ROOT):
        return
    for name, (bad, good, what) in _SETTINGS.items():
        if machine.kernel.get(name) == bad:
            yield what, _set(name, good)
    if machine.container:
        yield _in(machine.container)
    if kind in ("", UNSAFE) and machine.landlock < OLDEST_LANDLOCK:
        yield _without_landlock(machine.landlock)
    if kind == LANDLOCK:
        yield (
            "an executor with landlock gets only tasks that allow it",
            'To allow it for all tasks, set judicator.weakest_isolation = "landlock" on the judicators.',
        )


def _set(name: str, value: str) -> str:
    lasting = f"echo '{name} = {value}' | sudo tee /etc/sysctl.d/60-accord.conf"
    advice = f"sudo sysctl -w {name}={value}   (to keep it after a restart: {lasting})"
    if name != _APPARMOR:
        return advice
    return f"{advice}. Or run the executor as root, which does not need user namespaces."


def _in(container: str) -> tuple[str, str]:
    what = f"{container} forbids namespaces and mounts in its containers"
    if container == "Kubernetes":
        return what, (
            "In the container's securityContext: seccompProfile: {type: Unconfined}, "
            "appArmorProfile: {type: Unconfined}, procMount: Unmasked"
        )
    program = "podman" if container == "Podman" else "docker"
    proc = "unmask=ALL" if container == "Podman" else "systempaths=unconfined"
    options = ("seccomp=unconfined", "apparmor=unconfined", proc)
    return what, f"{program} run {' '.join(f'--security-opt {option}' for option in options)} …"


def _without_landlock(version: int) -> tuple[str, str]:
    if version:
        return (
            f"the kernel has version {version} of Landlock, but boxes need {OLDEST_LANDLOCK}",
            "Use Linux 6.12 or later.",
        )
    return (
        "the kernel has no Landlock, or does not use it",
        "Use Linux 6.12 or later with 'landlock' in its list lsm=. 'cat /sys/kernel/security/lsm' shows the "
        "list. To change it, edit GRUB_CMDLINE_LINUX in /etc/default/grub, and run sudo update-grub.",
    )


def better_accounting(machine: HostFacts) -> str:
    """Return what to do so that control groups can measure memory and time exactly."""
    if machine.container and machine.root:
        return (
            "Let the container write its control group: docker run --cgroupns=host "
            "-v /sys/fs/cgroup:/sys/fs/cgroup:rw …   (it can then change all groups of the machine)"
        )
    if machine.root:
        return "Mount the control groups: sudo mount -t cgroup2 none /sys/fs/cgroup"
    if machine.systemd:
        return (
            "systemd-run --user --scope -p Delegate=yes accord up   (as a service: Delegate=yes in its "
            "section [Service])"
        )
    return "Run the executor as root."
