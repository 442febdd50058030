"""The gateway's pages and menu item for connecting a learning management system (LMS) through LTI."""

from __future__ import annotations

from accord.apps.lti import connection_pages, launch_pages
from accord.apps.sign_in.settings import LtiSettings
from accord.core.model.user import Role
from accord.gateway.extension import GatewayExtension, MenuItem

LTI = GatewayExtension(
    is_enabled=lambda settings: bool(LtiSettings.of(settings).platforms),
    pages=[connection_pages.blueprint],
    public_pages=[launch_pages.blueprint],
    menu=[
        MenuItem(
            54, "Problems", "web.lms.index", "LMS", lambda who: who.role.includes(Role.TEACHER)
        )
    ],
    includes={"course.html": "lms_warning.html"},
)
