"""An executor offers only what its cgroups allow, less its reserve."""

from __future__ import annotations

import os
import resource

import pytest

from accord.config import ExecutorSettings, GatewaySettings, Settings, gateway_sizing
from accord.core.model.limits import MIB
from accord.executor.capacity import divide_capacity, measure_capacity
from accord.system import cgroups, proc_self

UNRELATED_MOUNT = b"share /mnt/caf\xe9\rshare fuse rw 0 0\n"
"""Its name is not UTF-8, and has a line break that the kernel does not escape."""
V1_MOUNTS = "cgroup {0}/cpu cgroup rw,cpu,cpuacct 0 0\ncgroup {0}/memory cgroup rw,memory 0 0"
V1 = {
    "cgroup": "2:cpu,cpuacct:/pod/box\n1:memory:/pod/box",
    "cpu/pod/cpu.cfs_quota_us": "350000",
    "cpu/pod/cpu.cfs_period_us": "100000",
    "cpu/pod/box/cpu.cfs_quota_us": "-1",
    "cpu/pod/box/cpu.cfs_period_us": "100000",
    "memory/pod/memory.limit_in_bytes": 2048 * MIB,
    "memory/pod/memory.usage_in_bytes": 2000 * MIB,
    "memory/pod/memory.stat": f"inactive_file 0\ntotal_inactive_file {52 * MIB}",
    "memory/pod/box/memory.limit_in_bytes": 1 << 62,
}
V2 = {
    "cgroup": "0::/pod/box",
    "pod/cpu.max": "350000 100000",
    "pod/box/cpu.max": "max 100000",
    "pod/memory.max": 2048 * MIB,
    "pod/memory.current": 2000 * MIB,
    "pod/memory.stat": f"shmem {500 * MIB}\ninactive_file {52 * MIB}",
    "pod/box/memory.max": "max",
}


@pytest.fixture(params=[(V1_MOUNTS, V1), ("cgroup2 {0} cgroup2 rw 0 0", V2)], ids=["v1", "v2"])
def pod(request, tmp_path, monkeypatch):
    """A container on a machine with 16 CPUs, in a pod with 3.5 CPUs and 2 GiB."""
    mounts, files = request.param
    for name, value in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(value))
    (tmp_path / "mounts").write_bytes(UNRELATED_MOUNT + mounts.format(tmp_path).encode())
    monkeypatch.setattr(proc_self, "_PROC_SELF", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)))


@pytest.mark.parametrize("wanted_slots", [0, 8])
@pytest.mark.usefixtures("pod")
def test_the_limits_of_an_ancestor_cgroup_apply(wanted_slots):
    offer = measure_capacity(Settings(executor=ExecutorSettings(slots=wanted_slots)))
    assert (offer.cores, offer.slots, offer.memory) == (3, 2, 1216 * MIB)


@pytest.mark.usefixtures("pod")
def test_a_gateway_has_no_more_streams_than_fit_into_an_ancestor_cgroup(monkeypatch):
    """uWSGI allocates memory for each in advance, out of the reserve of a standalone server."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1 << 20, 1 << 20))
    for name in ("_cgroup_memory_limit", "_measure_stream_resources"):  # bypass their caches
        monkeypatch.setattr(gateway_sizing, name, getattr(gateway_sizing, name).__wrapped__)

    assert GatewaySettings(processes=1).max_streams == 2048


@pytest.mark.usefixtures("pod")
def test_the_page_cache_counts_as_available():
    assert cgroups.read_available_memory() == 100 * MIB


@pytest.mark.parametrize(
    ("total", "cores", "slots", "offered"),
    [
        (512, 8, 1, 192),
        (1024, 8, 1, 544),
        (4096, 2, 2, 3264),
        (4096, 64, 4, 2560),
        (16384, 8, 8, 13440),
    ],
)
def test_the_offer_leaves_a_reserve(total, cores, slots, offered):
    offer = divide_capacity(total * MIB, cores)
    assert (offer.slots, offer.memory) == (slots, offered * MIB)


def test_a_machine_without_a_memory_limit_has_the_configured_slots():
    assert divide_capacity(4096 * MIB, 2, 100, may_overcommit=True).slots == 100


@pytest.mark.parametrize(
    "variables",
    [
        {"MEM_PER_NODE": "1024"},
        {"MEM_PER_CPU": "256", "CPUS_ON_NODE": "4"},
        {"MEM_PER_NODE": "0", "MEM_PER_CPU": "1024", "CPUS_ON_NODE": "1"},  # 0 means all
    ],
)
def test_an_executor_offers_only_the_memory_of_its_slurm_job(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(f"SLURM_{name}", value)
    assert measure_capacity(Settings()).memory == 544 * MIB
