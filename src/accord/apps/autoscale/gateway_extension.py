"""What autoscaling adds to the gateway."""

from __future__ import annotations

from accord.apps.autoscale import api, pages
from accord.apps.autoscale.client import pool_client
from accord.gateway.extension import GatewayExtension, MenuItem
from accord.metrics.catalog import POOL_DESIRED_EXECUTORS, POOL_FAILING, MetricSample


def _collect_pool_metrics() -> list[MetricSample]:
    records = pool_client().list_pools().items
    return [
        *(
            MetricSample(POOL_DESIRED_EXECUTORS, record.desired_size, (record.pool.name,))
            for record in records
        ),
        *(
            MetricSample(POOL_FAILING, bool(record.error), (record.pool.name,))
            for record in records
        ),
    ]


AUTOSCALE = GatewayExtension(
    apis=[api.api],
    pages=[pages.blueprint],
    menu=[MenuItem(65, "Admin", "web.pools.index", "Pools", lambda who: who.manages_cluster)],
    includes={"executors.html": "pool_summary.html"},
    metrics=_collect_pool_metrics,
)
