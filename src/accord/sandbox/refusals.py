"""Tells a task's user why its program could not reach a host. The program itself sees only an error code."""

from __future__ import annotations

_MAX_REFUSALS = 10


class RefusalLog:
    """The first few distinct refusals of a ``Router``. Any thread may add to it, and one may read it."""

    def __init__(self) -> None:
        self._reasons: dict[str, None] = {}
        self._taken_count = 0

    def add(self, reason: str) -> None:
        if len(self._reasons) < _MAX_REFUSALS:
            self._reasons[reason] = None

    def take_lines(self) -> bytes:
        """Return a line for each refusal that has not been returned yet."""
        reasons = [*self._reasons][self._taken_count :]
        self._taken_count += len(reasons)
        return "".join(f"Accord: a connection was refused. {text}\n" for text in reasons).encode()

    def clear(self) -> None:
        self._reasons = {}
        self._taken_count = 0
