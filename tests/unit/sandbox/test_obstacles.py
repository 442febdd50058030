"""The cause and the fix that are named for a machine. tests/system/test_machines.py follows the fixes."""

import pytest
from msgspec.structs import replace

from accord.core.scheduling.executor import Isolation
from accord.sandbox.diagnose import explain_weak_isolation
from accord.sandbox.obstacles import HostFacts, find_cgroup_fix, find_namespace_obstacle

APPARMOR = {"kernel.apparmor_restrict_unprivileged_userns": "1"}
UBUNTU = HostFacts(
    sysctls=APPARMOR, failing_namespace_step="map", has_systemd=True, has_cgroup_v2=True
)


def make_container(engine, **facts):
    default = HostFacts(is_root=True, has_seccomp_filter=True, failing_namespace_step="unshare")
    return replace(default, container_engine=engine, **facts)


@pytest.mark.parametrize(
    ("machine", "fix"),
    [
        (UBUNTU, "sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0"),
        (
            HostFacts(
                sysctls={"kernel.unprivileged_userns_clone": "0"}, failing_namespace_step="unshare"
            ),
            "sudo sysctl -w kernel.unprivileged_userns_clone=1",
        ),
        (make_container("Docker"), "docker run --security-opt seccomp=unconfined"),
        (make_container("Docker", sysctls=APPARMOR), "docker run --security-opt"),
        (make_container("Docker", failing_namespace_step="proc"), "systempaths=unconfined"),
        (make_container("Docker", is_stuck_as_root=True), "systempaths=unconfined --user 1000"),
        (make_container("Podman"), "unmask=ALL"),
        (make_container("Kubernetes"), "procMount: Unmasked"),
        (make_container(""), "In Docker: docker run"),
        (HostFacts(has_bwrap=False), "accord admin install bwrap"),
    ],
)
def test_each_obstacle_has_one_fix(machine, fix):
    obstacle = find_namespace_obstacle(machine, "it failed")
    assert fix in obstacle.fix
    assert all(len(line) < 160 for line in obstacle.describe())


def test_a_sysctl_is_not_blamed_if_namespaces_work():
    obstacle = find_namespace_obstacle(HostFacts(sysctls=APPARMOR), "it failed")
    assert obstacle.describe() == ["Cause: it failed."]


def test_gvisor_gets_no_advice_that_it_cannot_follow():
    machine = make_container("Docker", has_pidfds=False, has_bwrap=False)
    (cause,) = find_namespace_obstacle(machine, "it failed").describe()
    assert "gVisor" in cause
    assert find_cgroup_fix(machine) == ""


@pytest.mark.parametrize(
    ("machine", "command"),
    [
        (UBUNTU, "systemd-run --user --scope -p Delegate=yes"),
        (make_container("Docker"), "-v /sys/fs/cgroup:/sys/fs/cgroup:rw"),
        (HostFacts(is_root=True, can_mount=True), "mount -t cgroup2"),
        (HostFacts(is_root=True), "Ask an administrator"),
    ],
)
def test_the_fix_for_cgroups_fits_the_machine(machine, command):
    assert command in find_cgroup_fix(machine)


@pytest.mark.parametrize(
    ("level", "min_isolation", "fix"),
    [
        ("landlock", "bwrap+poll", "sudo sysctl"),
        ("bwrap+poll", "bwrap+cgv2", "Delegate=yes"),
        ("bwrap+cgv1", "bwrap+cgv2", "unified_cgroup_hierarchy"),
    ],
)
def test_a_level_below_the_minimum_is_explained(level, min_isolation, fix):
    text = explain_weak_isolation(Isolation(level=level, reason="why"), min_isolation, UBUNTU)
    warning, _cause, fix_line, alternative = text.splitlines()
    assert "pending" in warning
    assert fix in fix_line
    assert alternative.endswith(f"--judicator-min-isolation {level}")


@pytest.mark.parametrize(
    ("level", "weakness"),
    [("none", "no sandbox"), ("landlock", "does not hide"), ("bwrap+poll", "page cache")],
)
def test_an_accepted_weakness_takes_one_line(level, weakness):
    (line,) = explain_weak_isolation(Isolation(level=level), level, UBUNTU).splitlines()
    assert weakness in line


def test_a_sandbox_with_cgroups_needs_no_notice():
    assert explain_weak_isolation(Isolation(level="bwrap+cgv1"), "bwrap+poll", UBUNTU) == ""


def test_a_slurm_job_gets_no_advice_that_it_cannot_follow():
    machine = HostFacts(in_slurm_job=True)
    text = explain_weak_isolation(Isolation(level="bwrap+poll"), "bwrap+poll", machine)
    assert "Slurm job" in text
    assert "Fix:" not in text
