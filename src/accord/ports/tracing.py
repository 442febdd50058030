"""The record of a traced call to a judicator, which the debugger shows."""

from __future__ import annotations

from typing import Any

import msgspec


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """A call as its caller saw it."""

    name: str
    address: str
    """Address of the judicator."""
    seconds: float
    """Until its answer was there."""
    inside: float | None = None
    """Seconds that the judicator took for it; None where it did not say."""
    store: float | None = None
    """Seconds in the store; they are part of the seconds above."""
    result: Any = None
    error: str = ""
    """The error, if it failed."""
    traceback: str = ""
    """The place in the judicator's code at which it failed."""
