"""What workspaces add to the gateway."""

from __future__ import annotations

from accord.apps.workspaces.gateway import access, api, builds_api, mcp_tools, pages
from accord.apps.workspaces.gateway.e2b import control, sandbox_app
from accord.apps.workspaces.interface import WorkspaceCalls
from accord.gateway.extension import GatewayExtension, MenuItem
from accord.gateway.http.auth import current_services
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample


def _collect_metrics() -> list[MetricSample]:
    counts = current_services().judicator.channel.call(WorkspaceCalls.count_workspaces)
    return [
        *(
            MetricSample(catalog.WORKSPACES, counts.by_state.get(state, 0), (state,))
            for state in ("running", "idle", "paused", "lost")
        ),
        MetricSample(catalog.WORKSPACE_MEMORY, counts.memory),
        MetricSample(catalog.WORKSPACES_RESTARTED, counts.restarted),
    ]


WORKSPACES = GatewayExtension(
    apis=[api.api, builds_api.api],
    upload_path_patterns=[api.FILES_PATH_PATTERN],
    compat_apis=[control.blueprint],
    pages=[pages.blueprint],
    menu=[
        MenuItem(
            25,
            "Tasks",
            "web.workspaces.index",
            "Workspaces",
            lambda who: not who.is_student or access.may_use_workspaces(),
        )
    ],
    metrics=_collect_metrics,
    mcp_tools=mcp_tools.TOOLS,
    wrap_wsgi=sandbox_app.wrap,
)
