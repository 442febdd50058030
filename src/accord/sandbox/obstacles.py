"""Finds out what keeps this machine from a stronger sandbox, and the command that removes the obstacle."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import Unavailable
from accord.programs.locate import BWRAP, describe_defect, find_program, read_version
from accord.sandbox.launch.backends import BWRAP_USERNS, LANDLOCK, NoSandbox
from accord.sandbox.launch.code_bundle import read_source
from accord.sandbox.uids import can_mount, can_stage_paths, can_switch_uids, is_host_root
from accord.system import syscalls

AUTO_BACKEND_FIX = 'Set sandbox.backend = "auto".'
_PROBE_TIMEOUT_SECONDS = 60.0
_USERNS_SYSCTLS = {
    "user.max_user_namespaces": ("0", "15000", "The kernel forbids user namespaces"),
    "kernel.unprivileged_userns_clone": ("0", "1", "The kernel gives user namespaces only to root"),
    "kernel.apparmor_restrict_unprivileged_userns": ("1", "0", "AppArmor forbids user namespaces"),
}
"""For each sysctl: (value that blocks sandboxes, value that allows them, cause)."""
_FIX_BY_ENGINE = {
    "Docker": (
        "docker run --security-opt seccomp=unconfined --security-opt apparmor=unconfined "
        "--security-opt systempaths=unconfined …"
    ),
    "Podman": (
        "podman run --security-opt seccomp=unconfined --security-opt apparmor=unconfined "
        "--security-opt unmask=ALL …"
    ),
    "Kubernetes": (
        "securityContext: {seccompProfile: {type: Unconfined}, appArmorProfile: {type: Unconfined}, "
        "procMount: Unmasked}"
    ),
}


class Obstacle(msgspec.Struct, frozen=True):
    """Why something does not work on this machine."""

    cause: str
    fix: str = ""
    """One command or change; empty if nothing on this machine helps."""

    def describe(self) -> list[str]:
        """Return the lines that follow a refusal or a warning."""
        return [f"Cause: {self.cause}", *([f"Fix: {self.fix}"] if self.fix else [])]


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The properties of this machine that determine which sandbox backends work."""

    sysctls: dict[str, str] = {}
    """Values by name, for the sysctls that this kernel has."""
    container_engine: str = ""
    """``Docker``, ``Podman`` or ``Kubernetes``; empty if Accord runs in none of them."""
    is_root: bool = False
    can_mount: bool = False
    is_stuck_as_root: bool = False
    """True for root that lacks what it needs to give sandboxes with namespaces another uid."""
    has_pidfds: bool = True
    has_seccomp_filter: bool = False
    has_bwrap: bool = True
    failing_namespace_step: str = ""
    """See guest/namespace_probe.py."""
    has_systemd: bool = False
    has_cgroup_v2: bool = False
    """False if the controllers are on v1, which systemd does not delegate to users."""
    in_slurm_job: bool = False


def inspect_host(settings: SandboxSettings, first_uid: int) -> HostFacts:
    """Examine this machine. This starts a process, so call it only to explain a problem."""
    paths = {name: Path("/proc/sys", name.replace(".", "/")) for name in _USERNS_SYSCTLS}
    return HostFacts(
        sysctls={name: path.read_text().strip() for name, path in paths.items() if path.exists()},
        container_engine=_detect_container_engine(),
        is_root=os.geteuid() == 0,
        can_mount=can_mount(),
        is_stuck_as_root=not can_stage_paths() if can_switch_uids(first_uid) else is_host_root(),
        has_pidfds=syscalls.has_pidfds(),
        has_seccomp_filter=b"\nSeccomp:\t2" in Path("/proc/self/status").read_bytes(),
        has_bwrap=_has_bwrap(settings.bwrap),
        failing_namespace_step=_probe_namespaces(),
        has_systemd=Path("/run/systemd/system").is_dir() and bool(shutil.which("systemd-run")),
        has_cgroup_v2=Path("/sys/fs/cgroup/cgroup.controllers").exists(),
        in_slurm_job="SLURM_JOB_ID" in os.environ,
    )


def _detect_container_engine() -> str:
    if "KUBERNETES_SERVICE_HOST" in os.environ:
        return "Kubernetes"
    if Path("/run/.containerenv").exists():
        return "Podman"
    return "Docker" if Path("/.dockerenv").exists() else ""


def _has_bwrap(setting: str) -> bool:
    try:
        return bool(setting) or not describe_defect(BWRAP, read_version(find_program(BWRAP)))
    except Unavailable:
        return False


def _probe_namespaces() -> str:
    source = read_source("accord.sandbox.guest.namespace_probe")
    argv = [sys.executable, "-I", "-S", "-c", source]
    process = subprocess.run(argv, capture_output=True, text=True, timeout=_PROBE_TIMEOUT_SECONDS)
    # Some seccomp filters kill the process instead of failing the call.
    return process.stdout if process.returncode == 0 else "unshare"


def explain_no_sandbox(machine: HostFacts, error: NoSandbox) -> Obstacle:
    """Return why no backend works on this machine."""
    if BWRAP_USERNS not in error.rejected:
        ((backend, reason),) = error.rejected.items()
        return Obstacle(f"sandbox.backend is {backend}. {reason}", AUTO_BACKEND_FIX)
    obstacle = find_namespace_obstacle(machine, error.rejected[BWRAP_USERNS])
    return Obstacle(f"{obstacle.cause} {error.rejected.get(LANDLOCK, '')}".strip(), obstacle.fix)


def find_namespace_obstacle(machine: HostFacts, bwrap_error: str) -> Obstacle:
    """Return why this machine has no sandbox with namespaces. ``bwrap_error`` says how the attempt failed."""
    if not machine.has_pidfds:
        return Obstacle("The kernel lacks pidfd_open, as gVisor and Linux before 5.3 do.")
    if machine.is_stuck_as_root:
        fix = _FIX_BY_ENGINE["Docker"].replace("…", "--user 1000 -e HOME=/tmp …")
        return Obstacle(
            "Root lacks the capabilities or the uids to set up sandboxes for other users.",
            fix if machine.container_engine == "Docker" else "Run Accord as an ordinary user.",
        )
    if machine.failing_namespace_step:
        return _find_kernel_obstacle(machine)
    if not machine.has_bwrap:
        return Obstacle("bubblewrap is missing or too old.", "accord admin install bwrap")
    return Obstacle(f"{bwrap_error.rstrip('.')}.")


def _find_kernel_obstacle(machine: HostFacts) -> Obstacle:
    engine = machine.container_engine
    is_filtered = machine.has_seccomp_filter and machine.failing_namespace_step == "unshare"
    if engine and is_filtered:
        return Obstacle(f"{engine} forbids namespaces in this container.", _FIX_BY_ENGINE[engine])
    for name, (blocking, allowing, cause) in _USERNS_SYSCTLS.items():
        if machine.sysctls.get(name) == blocking:
            place = "On the container's host: " if engine else ""
            return Obstacle(f"{cause}.", f"{place}sudo sysctl -w {name}={allowing}")
    if is_filtered:
        cause = (
            "A seccomp filter forbids user namespaces, as containers and hardened services have."
        )
    elif engine or machine.failing_namespace_step == "proc":
        cause = "Sandboxes may not mount their own /proc, as in most containers."
    else:
        return Obstacle("User namespaces are forbidden here, such as in a chroot or by SELinux.")
    return Obstacle(cause, _FIX_BY_ENGINE.get(engine, f"In Docker: {_FIX_BY_ENGINE['Docker']}"))


def find_cgroup_fix(machine: HostFacts) -> str:
    """Return how to enable cgroups, which measure memory and CPU time exactly; empty if nothing helps."""
    if machine.in_slurm_job:
        return "A Slurm job cannot have cgroups of its own. Run untrusted code on other executors."
    if not machine.has_pidfds:
        return ""

    if machine.container_engine == "Docker" and machine.is_root:
        return (
            "docker run --cgroupns=host -v /sys/fs/cgroup:/sys/fs/cgroup:rw …   (the container can then "
            "change every cgroup of the host)"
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
    if machine.can_mount:
        return "mount -t cgroup2 none /sys/fs/cgroup"
    return "Ask an administrator to delegate a cgroup (version 2) to you."
