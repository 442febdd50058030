"""The server settings for autoscaling, read from ``[scaling]`` in the configuration file."""

from __future__ import annotations

import importlib.util
import math
import re

import msgspec

from accord.config import AppSettings, Settings, config_error
from accord.core.cluster.node_identity import POOL_NAME_RULE, is_pool_name

_SCALER_TARGET_PATTERN = re.compile(r"([a-z0-9-]+/)?[A-Za-z0-9][A-Za-z0-9._-]*")
SCALER_MODULES = {
    "kubernetes": "kubernetes",
    "swarm": "docker",
    "slurm": "",
    "none": "",
}
"""Maps each scaler to the Python module that it requires, if any."""
SLURM_STOP_SECONDS = 30.0
"""The time that a Slurm job needs after ``executor.drain`` to deliver its results and exit."""
_SLURM_SIGNAL_LEAD_SECONDS = 60.0
"""Slurm may signal a job this much earlier than it was asked to; see --signal in sbatch(1)."""
_MAX_SLURM_WARNING_SECONDS = 65_535


_ORCHESTRATOR_SCALERS = ("kubernetes", "swarm")
"""The scalers that take a ``target``."""


class PoolSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of an autoscaled pool of executors."""

    name: str
    """The unique name of the pool. The join token of its executors must name it too."""
    scaler: str = ""
    """What starts and stops the executors: ``kubernetes``, ``swarm`` or ``slurm``. With ``none``, an
    external autoscaler such as KEDA reads the desired size. Required.
    """
    target: str = ""
    """The Deployment of ``kubernetes`` as ``NAMESPACE/NAME``, or the service that ``swarm`` copies.
    Empty means the name of the pool, in the namespace of the judicator.
    """
    slots: int = 0
    """The CPUs of each ``slurm`` job. 0 means as many as Slurm allocates."""
    partition: str = ""
    """The partition of ``slurm`` jobs. Empty means Slurm's default."""
    account: str = ""
    """The account that ``slurm`` jobs are charged to. Empty means the user's default."""
    time_limit: float = 3600.0
    """The time limit of each ``slurm`` job in seconds. Its executor drains before then."""
    sbatch_options: tuple[str, ...] = ()
    """Further options for ``slurm`` jobs, such as ``--mem=16G``."""
    minimum: int = 0
    """The number of executors to keep when there are no tasks."""
    maximum: int = 1
    """The maximum number of executors, including drained ones."""
    cooldown: float = 60.0
    """Seconds to wait before executors are stopped."""
    startup_timeout: float = 0.0
    """Seconds to wait for a new or lost executor before another one is started. 0 means 300, or a
    week for ``slurm``.
    """
    tasks_per_slot: int = 1
    """The number of pending tasks for which one slot is added. Use a higher number for short tasks."""
    dry_run: bool = False
    """Only show the decisions, and do not start or stop executors."""

    @property
    def max_startup_seconds(self) -> float:
        """``startup_timeout`` or its default.

        Slurm's default is long, because replacing a job that is still waiting would lose its place
        in the queue.
        """
        return self.startup_timeout or (7 * 86_400.0 if self.scaler == "slurm" else 300.0)


class ScalingSettings(AppSettings, frozen=True, kw_only=True):
    """Settings for autoscaling executors."""

    TABLE = "scaling"
    ROLES = ("judicator",)
    IN_SECONDS = ("pools.time_limit", "pools.cooldown", "pools.startup_timeout")

    pools: tuple[PoolSettings, ...] = ()
    """The pools of executors that Accord starts and stops; see docs/howto/administration/autoscaling.md."""

    def check(self, settings: Settings) -> None:
        names = [pool.name for pool in self.pools]
        for pool in self.pools:
            problem = _pool_problem(pool) or _slurm_problem(pool, settings.executor.drain)
            if names.count(pool.name) > 1:
                problem = "there are two of that name"
            if problem:
                raise config_error(f"scaling.pools, {pool.name!r}: {problem}.")

    def check_single_machine(self, settings: Settings) -> None:
        for pool in self.pools:
            if pool.scaler in ("slurm", *_ORCHESTRATOR_SCALERS) and not settings.judicator.join:
                raise config_error(
                    f"scaling.pools, {pool.name!r}: executors of the scaler {pool.scaler} join this server "
                    "from other machines. Start it with accord up --join."
                )


def _pool_problem(pool: PoolSettings) -> str:
    """Describe what is wrong with a pool's settings, or return an empty string."""
    if not is_pool_name(pool.name):
        return f"name must be {POOL_NAME_RULE}"
    if pool.scaler not in SCALER_MODULES:
        return (
            f"scaler must be one of {', '.join(SCALER_MODULES)}. To run more tasks on this machine, "
            "remove the pool and raise executor.slots"
        )

    if not 0 <= pool.minimum <= pool.maximum:
        return "minimum must lie between 0 and maximum"
    if pool.cooldown < 0 or pool.startup_timeout < 0 or pool.slots < 0:
        return "cooldown, startup_timeout and slots must not be negative"
    if pool.tasks_per_slot < 1:
        return "tasks_per_slot must be at least 1"

    if pool.target and not (
        pool.scaler in _ORCHESTRATOR_SCALERS and _SCALER_TARGET_PATTERN.fullmatch(pool.target)
    ):
        return (
            "target is a Deployment or service, as NAME or NAMESPACE/NAME, for kubernetes or swarm"
        )

    if (
        SCALER_MODULES[pool.scaler]
        and importlib.util.find_spec(SCALER_MODULES[pool.scaler]) is None
    ):
        # Imported here, because every process loads the settings.
        from accord.client.extras import format_install_command

        return f"its scaler needs a client. Run `{format_install_command(pool.scaler)}`, and start again"
    return ""


def _slurm_problem(pool: PoolSettings, drain: float) -> str:
    """Describe what is wrong with a pool's Slurm settings, or return an empty string."""
    if pool.scaler != "slurm":
        defaults = PoolSettings(name=pool.name)
        fields = ("slots", "partition", "account", "time_limit", "sbatch_options")
        changed = [name for name in fields if getattr(pool, name) != getattr(defaults, name)]
        return f'{changed[0]} is for scaler = "slurm". Remove it' if changed else ""
    if not all(option.startswith("-") for option in pool.sbatch_options):
        return 'each of sbatch_options must be one option with its value, such as "--mem=16G"'
    if drain + SLURM_STOP_SECONDS > _MAX_SLURM_WARNING_SECONDS:
        return "Slurm warns a job at most 18 hours before its end. Lower executor.drain"
    stop_seconds = drain + SLURM_STOP_SECONDS + _SLURM_SIGNAL_LEAD_SECONDS
    if not stop_seconds < pool.time_limit < math.inf:
        return (
            f"time_limit is in seconds, and must exceed {stop_seconds:g}, because a job starts to drain up "
            "to that long before its end. Raise it, or lower executor.drain"
        )
    return ""
