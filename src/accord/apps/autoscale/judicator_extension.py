"""What autoscaling adds to the judicator."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from accord.apps.autoscale.controller import AutoscaleJob
from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.interface import Scaler
from accord.apps.autoscale.settings import PoolSettings, ScalingSettings
from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel
from accord.judicator.handlers.executors import ExecutorAdminHandler
from accord.system.clock import SystemClock, SystemIds


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Build the extension for the configured pools. Raises Invalid if a scaler is misconfigured."""
    pools = ScalingSettings.of(settings).pools
    scalers = {pool.name: scaler for pool in pools if (scaler := _create_scaler(pool, settings))}
    return extend_with_scalers(pools, scalers, kernel)


def extend_with_scalers(
    pools: Sequence[PoolSettings], scalers: Mapping[str, Scaler], kernel: Kernel
) -> JudicatorExtension:
    """Build the extension.

    ``scalers`` is keyed by pool name; a pool without a scaler is left to an external autoscaler.
    """
    context = kernel.context
    records = PoolHandler(context.store, [pool.name for pool in pools])
    job = AutoscaleJob(
        context, ExecutorAdminHandler(context), records, pools, scalers, kernel.list_running
    )

    def close() -> None:
        for scaler in scalers.values():
            scaler.close()

    return JudicatorExtension(
        handlers=[records],
        leader_jobs=[job] if pools else [],
        forecast=partial(
            records.forecast, pools=pools, min_isolation=context.settings.min_isolation
        ),
        pools=[pool.name for pool in pools],
        close=close,
    )


def _create_scaler(pool: PoolSettings, settings: Settings) -> Scaler | None:
    """Create a pool's scaler.

    Only the one in use is imported, because the clients of Kubernetes and Docker are optional
    dependencies.
    """
    if pool.scaler == "kubernetes":
        from accord.apps.autoscale.scalers.kubernetes import KubernetesScaler

        return KubernetesScaler(pool)
    if pool.scaler == "swarm":
        from accord.apps.autoscale.scalers.swarm import SwarmScaler

        return SwarmScaler(pool, SystemIds())
    return _create_slurm_scaler(pool, settings) if pool.scaler == "slurm" else None


def _create_slurm_scaler(pool: PoolSettings, settings: Settings) -> Scaler:
    from accord.apps.autoscale.scalers.slurm import SlurmScaler
    from accord.cli.admin.join_tokens import create_executor_join_token
    from accord.tls.authority import ca_fingerprint, load_authority
    from accord.tls.credentials import node_directory

    fingerprint = ca_fingerprint(load_authority(node_directory(settings)).certificates)
    ttl = pool.max_startup_seconds
    return SlurmScaler(
        pool,
        settings,
        SystemClock(),
        SystemIds(),
        cluster_id=fingerprint.hex()[:12],
        create_token=partial(create_executor_join_token, settings, ttl, pool.name),
    )
