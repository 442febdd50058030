"""Finds the cgroup under which this process may create its own. cgroup.py creates and measures them.

A writable v2 cgroup is not necessarily ours. Unless systemd has delegated it, systemd resets its controllers
on every reload, and stops the unit if a process in it runs out of memory. The rules are in systemd's
"Control Group APIs and Delegation".
"""

from __future__ import annotations

import errno
import os
import re
import subprocess
import threading
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path, PurePosixPath

from accord.ports.clock import Clock
from accord.system import proc_self
from accord.system.cgroups import find_mount, find_own_cgroup, read_if_exists

CGROUP_PREFIX = "accord-"
_LEAF_NAME = f"{CGROUP_PREFIX}main"
"""The cgroup that holds Accord's own processes, because a v2 cgroup that enables controllers cannot
contain any.
"""
_REQUIRED_CONTROLLERS = frozenset({"memory", "pids"})
_CONTAINER_SCOPE_PATTERN = re.compile(r".*-[0-9a-f]{64}\.scope")
"""Matches the systemd units of Docker, Podman, containerd and CRI-O, which are always delegated."""
_SYSTEMD_TIMEOUT_SECONDS = 30.0
_MAX_ENABLE_ATTEMPTS = 200
_RETRY_SECONDS = 0.002
_DELEGATION_LOCK = threading.Lock()


class CgroupUnavailable(Exception):
    """This cgroup version cannot be used on this machine. The message gives the reason."""


def find_v1_base(controller: str, proc_mounts: Sequence[str], proc_cgroup: Sequence[str]) -> Path:
    """Return this process's cgroup for the controller if it is writable, otherwise the root cgroup."""
    mount = find_mount("cgroup", controller, proc_mounts)
    if mount is None:
        raise CgroupUnavailable(f"the cgroup v1 controller {controller} is not mounted")
    for base in (mount / find_own_cgroup(controller, proc_cgroup), mount):
        if _can_create_cgroup(base):
            return base
    raise CgroupUnavailable(f"this user cannot create cgroups in {mount}")


def acquire_v2_base(clock: Clock) -> Path:
    """Return a delegated cgroup whose controllers are enabled. Raises CgroupUnavailable.

    If this process's cgroup is not delegated, this process alone moves to a new systemd scope. Later calls,
    also in its child processes, return the same cgroup without asking systemd.
    """
    mount = find_mount("cgroup2", "", proc_self.read_rows("mounts"))
    if mount is None:
        raise CgroupUnavailable("cgroup v2 is not mounted")

    try:
        with _DELEGATION_LOCK:
            _check_controllers(mount)
            own = _read_own_v2_cgroup()
            base = mount / (own.parent if own.name == _LEAF_NAME else own)

            # Only systemd creates init.scope. On a machine without systemd, any writable cgroup may
            # be used.
            if (mount / "init.scope").is_dir() and not (
                os.access(base, os.W_OK) and (own.name == _LEAF_NAME or _is_delegated(own))
            ):
                own = _move_to_new_scope(mount, own, clock)
                base = mount / own

            if str(os.getpid()) not in (mount / own / "cgroup.procs").read_text().split():
                raise CgroupUnavailable(f"{mount} belongs to another cgroup namespace")
            _enable_controllers(base, clock)
    except OSError as error:
        raise CgroupUnavailable(f"cgroup v2 cannot be used: {error}") from error
    return base


def _check_controllers(cgroup: Path) -> set[str]:
    """Return the controllers that Accord can use in a cgroup. Raises CgroupUnavailable if too few."""
    available = set((cgroup / "cgroup.controllers").read_text().split())
    if missing := " and ".join(sorted(_REQUIRED_CONTROLLERS - available)):
        raise CgroupUnavailable(f"cgroup v2 has no {missing} controller in {cgroup}")
    return available & {*_REQUIRED_CONTROLLERS, "cpu"}


def _enable_controllers(base: Path, clock: Clock) -> None:
    controllers = _check_controllers(base)
    if not _can_create_cgroup(base):
        raise CgroupUnavailable(f"this user cannot create cgroups in {base}")
    is_root = not (base / "cgroup.type").exists()
    for _ in range(_MAX_ENABLE_ATTEMPTS):
        if not is_root:
            _move_processes_to_leaf(base)
        try:
            (base / "cgroup.subtree_control").write_text(" ".join(f"+{c}" for c in controllers))
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            _pause(clock)  # a process forked before it was moved, or is still exiting
        else:
            return
    raise CgroupUnavailable(f"the cgroup {base} contains processes that cannot be moved")


def _move_processes_to_leaf(base: Path) -> None:
    leaf = base / _LEAF_NAME
    leaf.mkdir(exist_ok=True)
    for pid in (base / "cgroup.procs").read_text().split():
        try:
            (leaf / "cgroup.procs").write_text(pid)
        except ProcessLookupError:
            continue


# -- systemd ---------------------------------------------------------------------------------


def _is_delegated(own: PurePosixPath) -> bool:
    """Return whether systemd has delegated the innermost unit that contains this cgroup."""
    units = [part for part in own.parts if part.endswith((".service", ".scope"))]
    # A user@ unit is delegated to the user's own systemd instance, not to Accord.
    if not units or units[-1].startswith("user@"):
        return False
    if _CONTAINER_SCOPE_PATTERN.fullmatch(units[-1]):
        return True
    if units[:-1] not in ([], [_user_manager_unit()]):
        return False
    manager = "--user" if units[:-1] else "--system"
    try:
        # The user.delegate attribute would be cheaper, but not every systemd sets it.
        return _call_systemd("systemctl", manager, "show", "-pDelegate", "--", units[-1]) == (
            "Delegate=yes"
        )
    except CgroupUnavailable:  # The caller then requests a new scope, and reports why that fails.
        return False


def _move_to_new_scope(mount: Path, own: PurePosixPath, clock: Clock) -> PurePosixPath:
    """Move this process to a new delegated scope, and return its cgroup. Raises CgroupUnavailable.

    This sends the request of ``systemd-run [--user] --scope -p Delegate=yes``, which itself can only move a
    new process.
    """
    uid = os.geteuid()
    properties = [
        ("Description", "s", "Accord sandboxes"),
        ("PIDs", "au", "1", str(os.getpid())),
        ("Delegate", "b", "true"),
        ("TasksMax", "t", str(2**64 - 1)),  # unlimited: each sandbox has its own limit
        ("CollectMode", "s", "inactive-or-failed"),
    ]

    if uid == 0:
        destination = PurePosixPath(*takewhile(lambda part: part.endswith(".slice"), own.parts))
        properties.append(("Slice", "s", destination.name or "system.slice"))
    else:
        destination = PurePosixPath("user.slice", f"user-{uid}.slice", _user_manager_unit())

    unit = f"{CGROUP_PREFIX}{unique_process_name()}.scope"
    try:
        _check_no_limit_is_escaped(mount, own, destination)
        _call_systemd(
            *("busctl", "--user" if uid else "--system", "call", "org.freedesktop.systemd1"),
            "/org/freedesktop/systemd1",
            "org.freedesktop.systemd1.Manager",
            "StartTransientUnit",
            "ssa(sv)a(sa(sv))",
            unit,
            "fail",
            str(len(properties)),
            *(word for words in properties for word in words),
            "0",
        )
        return _wait_until_moved(unit, clock)
    except CgroupUnavailable as error:
        raise CgroupUnavailable(
            f"systemd has not delegated the cgroup /{own if own.parts else ''} to this user, and Accord "
            f"cannot move to a new scope: {error}"
        ) from error


def _check_no_limit_is_escaped(mount: Path, own: PurePosixPath, destination: PurePosixPath) -> None:
    for cgroup in (own, *own.parents):
        if destination.is_relative_to(cgroup):
            return
        for name in ("memory.max", "memory.high", "cpu.max", "cpuset.cpus"):
            if read_if_exists(mount / cgroup / name).partition(" ")[0] not in ("", "max"):
                raise CgroupUnavailable(f"it would escape the limit {name} of {cgroup.name}")


def _wait_until_moved(unit: str, clock: Clock) -> PurePosixPath:
    """Wait until systemd has moved this process into ``unit``, and return the new cgroup.

    The move happens some time after systemd has acknowledged the request.
    """
    deadline = clock.monotonic() + _SYSTEMD_TIMEOUT_SECONDS
    while (own := _read_own_v2_cgroup()).name != unit:
        if clock.monotonic() > deadline:
            raise CgroupUnavailable(f"systemd did not start {unit}; see its journal")
        _pause(clock)
    return own


def _call_systemd(*argv: str) -> str:
    """Run one of systemd's clients and return its output. Raises CgroupUnavailable."""
    # The caller's environment is not used: su, sudo and cron leave it without this user's bus.
    env = {
        "PATH": os.environ.get("PATH", "") + os.pathsep + os.defpath,
        "XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}",
    }
    try:
        process = subprocess.run(
            argv,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_SYSTEMD_TIMEOUT_SECONDS,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CgroupUnavailable(f"{argv[0]} failed: {error}") from error
    if process.returncode:
        raise CgroupUnavailable(f"{argv[0]} {argv[1]} failed: {process.stderr.strip()}")
    return process.stdout.strip()


def _user_manager_unit() -> str:
    return f"user@{os.geteuid()}.service"


def _pause(clock: Clock) -> None:
    condition = threading.Condition()
    with condition:
        clock.wait(condition, _RETRY_SECONDS)


# -- this process ----------------------------------------------------------------------------


def _can_create_cgroup(base: Path) -> bool:
    """Return whether a cgroup can be created under ``base``.

    This creates one, because a security module may forbid what the permissions allow.
    """
    probe = base / f"{CGROUP_PREFIX}{unique_process_name()}-probe{threading.get_native_id()}"
    try:
        probe.mkdir()
        probe.rmdir()
    except OSError:
        return False
    return True


def _read_own_v2_cgroup() -> PurePosixPath:
    return find_own_cgroup("", proc_self.read_rows("cgroup"))


def unique_process_name() -> str:
    """Return ``namespace-pid-starttime``, which identifies this process even if its pid is reused."""
    return f"{pid_namespace()}-{os.getpid()}-{process_start_time(os.getpid())}"


def pid_namespace() -> int:
    return Path("/proc/self/ns/pid").stat().st_ino


def process_start_time(pid: int) -> str | None:
    """Return a process's start time in ticks since boot, or None if it has exited."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")  # its name may be any bytes
    except OSError:
        return None
    state, *fields = text.rpartition(")")[2].split()
    return None if state in "ZX" else fields[18]
