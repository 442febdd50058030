"""Validate the document of a problem with an autograder."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.catalog.intake import ProblemIntake
from accord.apps.problems.model.problem import ProblemVersion
from accord.core.grading.autograder import NOT_ISOLATED_REASON
from accord.core.model.errors import Invalid
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.limits import MIB, override_limits
from accord.core.model.result import inline_content
from accord.gateway.api.intake.uploads import new_pending_blobs
from accord.gateway.http.auth import current_services

_DEFAULT_LIMITS = {
    "wall": 600,
    "cpu": 600,
    "memory": 1024 * MIB,
    "disk": 1024 * MIB,
    "file": 256 * MIB,
    "processes": 512,
    "open_files": 1024,
}
"""The default limits of an autograder, in seconds, bytes or counts. Gradescope's are 600 s and 768 MB."""
_SINGLE_USER_WARNING = (
    "It may run on executors without a range of uids. There it cannot switch users, and chown has no "
    "effect, so every submission can read the tests and forge its score."
)
_NETWORK_WARNING = (
    "It has the network. Students could export hidden tests through it, to any allowed host."
)


class AutograderIn(BaseModel):
    """A problem whose image has /autograder/run_autograder. Other fields are as in any problem."""

    model_config = ConfigDict(extra="forbid")

    environment: str = Field(description="The name of your environment with the image.")
    points: float = Field(ge=0, le=1_000_000, description="The full score.")
    limits: dict[str, Any] = Field(
        default={}, description="The limits of one run of the autograder."
    )
    network: bool = Field(
        False, description="Whether the autograder and the submissions may reach the allowed hosts."
    )
    title: str = ""
    statement: Any = None
    pictures: dict[str, Any] = {}
    attachments: dict[str, Any] = {}
    audience: dict[str, Any] = {}
    requires: dict[str, Any] = {}
    max_source_bytes: int | None = None
    exam: bool = False
    unlisted: bool = False


def build_version(name: ProblemName, owner: UserName, body: AutograderIn) -> ProblemVersion:
    """Return the version that a request describes. Raises Invalid or NotFound."""
    services = current_services()
    caps = services.settings.caps
    defaults = {key: min(value, getattr(caps, key)) for key, value in _DEFAULT_LIMITS.items()}
    document = body.model_dump(exclude={"points", "network"}) | {
        "limits": override_limits(defaults, body.limits, caps),
        # For scheduling and confidentiality, the whole run is one hidden test case.
        "groups": [{"cases": [{"points": body.points, "expected": ""}]}],
        # If the run is repeated to check an executor, only the verdict and the score may be
        # compared, because the output files contain timings.
        "redundancy": {"comparator": "exact"},
    }
    version = ProblemIntake(services, new_pending_blobs(owner), owner).build_version(name, document)

    if version.environment is None or version.environment.image is None:
        raise Invalid("An autograder needs an environment that is an image.", field="environment")
    if body.network and not services.settings.policy.network_allowed:
        raise Invalid(
            "Tasks may not use the network here. Ask an administrator to set sandbox.allowed_hosts.",
            field="network",
        )

    warnings = [f"Not isolated. {NOT_ISOLATED_REASON}"]
    if version.requires.allow_single_user:
        warnings.append(_SINGLE_USER_WARNING)
    if body.network:
        warnings.append(_NETWORK_WARNING)
    return replace(
        version,
        network=body.network,
        unisolated_tests=tuple(warnings),
        case_pack=replace(version.case_pack, is_autograder=True, content=inline_content(b"{}")),
    )
