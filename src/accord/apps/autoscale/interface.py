"""Start and remove the machines of a pool on which executors run."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Protocol

from accord.core.model.ids import ExecutorName


class Scaler(Protocol):
    """The machines of one pool. Which are wanted, and which may go, is not its affair (``planner``).

    Every method may be repeated after a failure, whether or not it had done its work, and returns within
    some ten seconds, sooner than its machines have started or ended. All raise Unavailable where what is
    behind it does not answer or cannot do it at the moment, and Invalid where it never will as it is
    configured.
    """

    def machines(self) -> Sequence[ExecutorName]:
        """Return those that are there or were asked for, by the names of their executors; an empty name for
        each that has none yet. One that was removed is not among them, even where it is still ending. No two
        machines ever have the same name.
        """

    def trouble(self) -> str:
        """Return why machines do not start, as ``machines`` last saw it; empty where nothing is known."""

    def grow(self, total: int) -> None:
        """See to it that there are at least so many, counted as ``machines`` does. None is removed by it."""

    def remove(self, names: Collection[ExecutorName]) -> None:
        """End these machines and no others. Those that are not there are passed over. An executor that is
        removed is asked to end (SIGTERM), and may finish what it has.
        """

    def close(self) -> None:
        """The judicator ends: release what is held here. Machines that would outlive this one go on; others
        end with it. May be called twice.
        """
