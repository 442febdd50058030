"""What the leader knows about one registration of an executor, besides its stored record.

Responses are numbered, and each report names the last one that the executor has applied. Every response
repeats the assignments that are not confirmed in that way, so none is lost with a response.
"""

from __future__ import annotations

from typing import NamedTuple

from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.scheduling.matching import Resources
from accord.judicator.scheduler.messages import ReplicaKey, Ticket
from accord.judicator.scheduler.reconciliation import Run
from accord.judicator.scheduler.transfers import TransferAccount
from accord.ports.reports import AssignedReplica, ReportResponse

MAX_ASSIGNMENT_BYTES = 4 << 20
"""A response takes no further assignment beyond this size, which is half that of an RPC frame."""
_MAX_RESPONSES_PER_SECOND = 1_000_000


class HeldRun(NamedTuple):
    """A run that the store has in progress on an executor."""

    run: Run
    task_class: str


class OpenReport:
    """A report that has not had its response yet."""

    def __init__(
        self,
        ticket: Ticket,
        sequence: int,
        capacity: Resources,
        received_at: float,
        deadline: float,
    ) -> None:
        self.ticket = ticket
        self.sequence = sequence
        self.capacity = capacity
        """The resources that remain for new work."""
        self.received_at = received_at
        self.deadline = deadline
        self.acknowledged: tuple[ReplicaKey, ...] = ()
        self.assignments: list[AssignedReplica] = []
        self.remaining_bytes = MAX_ASSIGNMENT_BYTES

    def add(self, assignment: AssignedReplica, size: Resources, encoded_bytes: int) -> None:
        self.assignments.append(assignment)
        self.capacity = self.capacity.minus(size)
        self.remaining_bytes -= encoded_bytes


class Session:
    """One registration of an executor."""

    def __init__(self, name: ExecutorName, registration: RegistrationId, now: float) -> None:
        self.name = name
        self.registration = registration
        self.predecessor: RegistrationId | None = None
        """The registration that this one replaced."""
        self.follows_drain = False
        """True if the executor's previous process was draining when it ended."""
        self.has_confirmed = False
        """True once a report has confirmed a response. That shows that the process outlived its hello."""

        self.last_report = now
        self.broken_since: float | None = None
        """When the executor's last connection closed, unless it has reported since."""
        self.last_sequence = -1
        self.report: OpenReport | None = None

        self.is_reconciled = False
        """True once the executor has listed its runs. Only then is ``runs`` complete."""
        self.runs: dict[ReplicaKey, HeldRun] = {}
        self.strays: set[ReplicaKey] = set()
        """The runs that the executor may still have, although the store has ended them."""
        self.unconfirmed: dict[ReplicaKey, int | None] = {}
        """The assignments that may not have arrived, each with the first response that carried it."""
        self.cancels: dict[ReplicaKey, int | None] = {}
        """The runs that the executor must stop, each with the first response that said so."""
        self.new_followers: dict[TaskId, None] = {}
        self.deadlines_checked_at = 0.0

        self.transfers = TransferAccount(now)
        self.transfer_delays: dict[ReplicaKey, float] = {}
        """The seconds that runs have been granted for transfers, which their tasks may not have yet."""

        # A report may still name a response of an earlier session, which must confirm nothing here.
        self._response_number = self._confirmed_number = int(now * _MAX_RESPONSES_PER_SECOND)

    def confirm(self, number: int) -> None:
        """Record that the executor has applied the response with this number."""
        if not self._confirmed_number < number <= self._response_number:
            return
        self._confirmed_number = number
        self.has_confirmed = True
        self.unconfirmed = {
            key: first for key, first in self.unconfirmed.items() if first is None or first > number
        }

    def cancel(self, key: ReplicaKey) -> None:
        self.unconfirmed.pop(key, None)
        self.cancels.setdefault(key, None)

    def release(self, key: ReplicaKey) -> None:
        """Record that the executor no longer has a run."""
        self.strays.discard(key)
        self.unconfirmed.pop(key, None)
        self.cancels.pop(key, None)

    @property
    def is_exclusive(self) -> bool:
        """True while the executor has a run that must be alone."""
        return len(self.runs) == 1 and next(iter(self.runs.values())).run.alone

    @property
    def has_news(self) -> bool:
        """True if a response would tell the executor something that cannot wait."""
        if self.unconfirmed or self.new_followers or not self.is_reconciled:
            return True
        return any(
            first is None or first > self._confirmed_number for first in self.cancels.values()
        )

    def respond(self, report: OpenReport, now: float) -> ReportResponse:
        """Close the open report, and return its response."""
        self.report = None
        number = self._response_number = self._response_number + 1
        assignments = [a for a in report.assignments if (a.task.id, a.number) in self.unconfirmed]
        for assignment in assignments:
            key = assignment.task.id, assignment.number
            self.unconfirmed[key] = self.unconfirmed[key] or number
        self.cancels = {key: first or number for key, first in self.cancels.items()}
        followed, self.new_followers = self.new_followers, {}
        return ReportResponse(
            sequence=report.sequence,
            number=number,
            acknowledged=report.acknowledged,
            assign=tuple(assignments),
            cancel=tuple(self.cancels),
            followed=tuple(followed),
            needs_held_replicas=not self.is_reconciled,
            held_seconds=now - report.received_at,
        )
