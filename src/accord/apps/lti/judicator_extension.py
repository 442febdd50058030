"""What LTI adds to the judicator."""

from __future__ import annotations

from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Build the extension. It is empty without platforms."""
    if not settings.lti.platforms:
        return JudicatorExtension()
    # Imported here because their libraries are slow to import.
    from accord.apps.lti.connections import ConnectionStore
    from accord.apps.lti.handler import LtiHandler
    from accord.apps.lti.passback import SendGrades
    from accord.apps.lti.platforms import Platforms
    from accord.apps.lti.rosters import SyncRosters

    connections = ConnectionStore(kernel)
    platforms = Platforms(settings.lti.platforms, kernel.context.store)
    handler = LtiHandler(settings.lti.platforms, kernel, connections, platforms)
    return JudicatorExtension(
        handlers=[handler],
        leader_jobs=[
            SyncRosters(kernel, connections, platforms),
            SendGrades(kernel, connections, platforms),
            handler.nonces,
            handler.tickets,
        ],
    )
