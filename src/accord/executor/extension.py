"""The interface through which an app extends the executor. ``entrypoints/executor.py`` lists the apps."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.cache.environments import EnvironmentCache
from accord.executor.cache.inputs import InputFetcher
from accord.executor.exposure_gate import ExposureGate


class ExecutorKernel(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a started executor that an app may use, from any thread."""

    info: ExecutorInfo
    inputs: InputFetcher
    environments: EnvironmentCache
    gate: ExposureGate
    """An app that runs users' code must pass it, like a task."""
    withhold_memory: Callable[[int], None]
    """Sets the bytes of the machine's memory that tasks cannot have."""
