"""Lists the settings classes of the optional features (apps).

Each entry point registers them before it loads a configuration.
"""

from accord.config import register_app_settings

APPS: list[str] = [
    "accord.apps.problems.settings:CourseSettings",
    "accord.apps.autoscale.settings:ScalingSettings",
    "accord.apps.workspaces.settings:WorkspaceSettings",
    "accord.apps.sign_in.settings:OidcSettings",
    "accord.apps.sign_in.settings:LtiSettings",
]
"""The tables that the apps add to the settings of every process."""


def register() -> None:
    """Make ``config.load`` and the command line accept the tables of the apps."""
    register_app_settings(APPS)
