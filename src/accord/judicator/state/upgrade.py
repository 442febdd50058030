"""What must be refused while nodes of version 0.1 are still in the cluster."""

from __future__ import annotations

from accord.core.model.errors import Unavailable
from accord.ports.registry import JudicatorAddresses


def require_upgraded_judicators(registry: JudicatorAddresses) -> None:
    """Raise Unavailable while one would misread new records. The schema keeps it from starting again."""
    if names := [member.name for member in registry.judicators() if not member.version]:
        raise Unavailable(
            f"This is not possible while a judicator runs Accord 0.1: {', '.join(names)}. Finish the "
            "upgrade first."
        )


def require_user(user: str) -> None:
    """Raise Unavailable for the empty name, with which an old gateway asks about all users."""
    if not user:
        raise Unavailable("This gateway is older than the judicator. Upgrade the gateways.")
