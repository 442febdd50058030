"""What LTI adds to the judicator."""

from __future__ import annotations

from accord.apps.problems.public import CourseDirectory
from accord.apps.sign_in.settings import LtiSettings
from accord.config import Settings
from accord.judicator.extension import JudicatorExtension, Kernel


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Return what the judicator needs for LTI, which is nothing unless ``lti.platforms`` is set."""
    if not LtiSettings.of(settings).platforms:
        return JudicatorExtension()
    # Imported here because their libraries are slow to import.
    from accord.apps.lti.connections import ConnectionStore
    from accord.apps.lti.handler import LtiHandler
    from accord.apps.lti.passback import SendGrades
    from accord.apps.lti.platforms import Platforms
    from accord.apps.lti.readback import ReadBackGrades
    from accord.apps.lti.rosters import SyncRosters

    courses = CourseDirectory(settings, kernel)
    connections = ConnectionStore(kernel, courses)
    platforms = Platforms(LtiSettings.of(settings).platforms, kernel.context.store)
    handler = LtiHandler(
        LtiSettings.of(settings).platforms, kernel, courses, connections, platforms
    )
    return JudicatorExtension(
        handlers=[handler],
        check_token=handler.instructors.check_token,
        leader_jobs=[
            SyncRosters(kernel, courses, connections, platforms),
            SendGrades(kernel, courses, connections, platforms),
            ReadBackGrades(kernel, connections, platforms),
            handler.nonces,
            handler.tickets,
        ],
    )
