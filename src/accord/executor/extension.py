"""The interface through which an app extends the executor. ``entrypoints/executor.py`` lists the apps."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.cache.environments import EnvironmentCache
from accord.executor.cache.inputs import InputFetcher
from accord.executor.containers import Containers
from accord.executor.exposure_gate import ExposureGate


class ExecutorKernel(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a started executor that an app may use, from any thread."""

    info: ExecutorInfo
    inputs: InputFetcher
    environments: EnvironmentCache
    containers: Containers | None
    """None if the executor can run no containers."""
    no_range_reason: str
    """Why ``containers`` is None or has a single user. Empty if it has a range of ids."""
    gate: ExposureGate
    """The gate that keeps other runs apart from hidden test cases. An app that runs users' code
    must enter it, as a task does.
    """
    withhold_memory: Callable[[int], None]
    """A function that sets how many bytes of the machine's memory are unavailable to tasks."""
    is_in_grace_period: Callable[[], bool]
    """A function that returns whether a stopping executor may still wait for an app's running work."""
