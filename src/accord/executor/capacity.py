"""How many slots, CPUs and bytes of memory an executor offers.

It keeps back enough memory that its cgroup does not run out when all slots run programs that allocate
without end. On Kubernetes, the kernel would then kill the whole container. The reserve does not cover a
program that allocates in dozens of processes at once, unless a cgroup limits it.
"""

from __future__ import annotations

import os
import sys

from accord.config import Settings
from accord.core.model.limits import MAX_IN_MEMORY_DISK_BYTES, MIB
from accord.core.model.task import Task
from accord.core.scheduling.matching import (
    SMALL_TASK_MEMORY_BYTES,
    ExecutorResources,
    reserved_memory,
)
from accord.ports.sandbox import MemoryBudget
from accord.system.cgroups import read_cpu_quotas, read_memory_limits

_EXECUTOR_BYTES = 128 * MIB
"""The memory of Boot, the executor's main process and the zygote of its workers."""
_SERVER_BYTES = 256 * MIB
"""The memory of the judicator and the gateway of a standalone server."""
_SLOT_BYTES = 32 * MIB
"""The memory of a slot's worker and its idle sandboxes."""
_OVERSHOOT_BYTES = 64 * MIB
"""How far a program may get beyond its limit until it is measured and killed."""


def measure_capacity(settings: Settings, *, is_standalone: bool = False) -> ExecutorResources:
    """Return what this process's machine offers, without disk space.

    ``is_standalone`` says that a judicator and a gateway share the machine's memory.
    """
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    total = min([physical, *read_memory_limits(), *_read_slurm_memory_limits()])
    cores = min([len(os.sched_getaffinity(0)), *read_cpu_quotas()])
    return divide_capacity(
        total - (_SERVER_BYTES if is_standalone else 0),
        max(1, int(cores)),
        settings.executor.slots,
        may_overcommit=total == physical,
    )


def divide_capacity(
    memory_bytes: int, cores: int, wanted_slots: int = 0, *, may_overcommit: bool = False
) -> ExecutorResources:
    """Return what an executor with this much memory offers. By default it wants one slot per core.

    It has no more slots than default tasks fit into its memory, but at least one. With
    ``may_overcommit``, it has ``wanted_slots`` in any case.

    >>> offer = divide_capacity(4096 * MIB, cores=2)
    >>> offer.slots, offer.memory // MIB
    (2, 3264)
    """
    shared_bytes = memory_bytes - _EXECUTOR_BYTES
    overhead_bytes = _SLOT_BYTES + _OVERSHOOT_BYTES
    full_slot_bytes = overhead_bytes + MAX_IN_MEMORY_DISK_BYTES + SMALL_TASK_MEMORY_BYTES
    slots = max(1, min(wanted_slots or cores, shared_bytes // full_slot_bytes))
    task_bytes = max(0, shared_bytes - slots * overhead_bytes)
    # If not even one default task fits, files get a third, as they do in the default limits.
    offered_bytes = task_bytes - min(slots * MAX_IN_MEMORY_DISK_BYTES, task_bytes // 3)
    return ExecutorResources(
        wanted_slots if wanted_slots and may_overcommit else slots, cores, offered_bytes
    )


def compute_budget(machine: ExecutorResources, task: Task) -> MemoryBudget:
    """Return the memory that the commands of an assigned task may use on this executor."""
    is_alone = machine.slots == 1 or any(replica.alone for replica in task.replicas)
    return MemoryBudget(
        machine.memory, reserved=sys.maxsize if is_alone else reserved_memory(task.spec)
    )


def _read_slurm_memory_limits() -> list[int]:
    """Return the job's memory in bytes, from the variables of sbatch(1). Not every cluster uses cgroups."""
    names = ("SLURM_MEM_PER_NODE", "SLURM_MEM_PER_CPU", "SLURM_CPUS_ON_NODE")
    values = (os.environ.get(name, "") for name in names)
    per_node, per_cpu, cpus = (int(value) if value.isdecimal() else 0 for value in values)
    return [megabytes << 20 for megabytes in (per_node, per_cpu * cpus) if megabytes]
