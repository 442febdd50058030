"""The executors in the leader's memory: their records and sessions, and which of them are lost."""

from __future__ import annotations

from collections.abc import Iterable

from cachetools import LRUCache
from msgspec.structs import replace

from accord.core.model.errors import (
    Forbidden,
    NameTaken,
    NotFound,
    NotRegistered,
    Superseded,
    Unavailable,
)
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.scheduling.executor import (
    Executor,
    ExecutorInfo,
    ExecutorState,
    LastContact,
    LeaseTimeouts,
    is_lost,
)
from accord.judicator.scheduler.registration import (
    apply_hello,
    check_volunteer_limit,
    explain_foreign_name,
)
from accord.judicator.scheduler.sessions import Session
from accord.ports.reports import Report

_MAX_DEFERRED_REGISTRATIONS = 1000

ExecutorChange = tuple[Executor | None, Executor | None]
"""An executor's record before and after a change. None stands for no record."""


class ExecutorTable:
    """All executors. One has a session from its first report to this leader until it is lost."""

    def __init__(self, stored: Iterable[Executor], lease: LeaseTimeouts, up_since: float) -> None:
        self.records = {executor.name: executor for executor in stored}
        self.benchmarks = {name: executor.info.benchmark for name, executor in self.records.items()}
        self.sessions: dict[ExecutorName, Session] = {}
        self.up_since = up_since
        """The end of the last outage. Every executor has a full lease from then on."""
        self._changes: list[ExecutorChange] = []
        self._lease = lease
        self._deferred_at: LRUCache[RegistrationId, float] = LRUCache(_MAX_DEFERRED_REGISTRATIONS)
        """When each registration was first told to wait, because it may come from a copy of a running
        executor's data directory.
        """

    def require(self, name: ExecutorName) -> Executor:
        """Return an executor's record. Raises NotFound."""
        if name not in self.records:
            raise NotFound(f"There is no executor {name}. See: accord executor list", executor=name)
        return self.records[name]

    def put(self, executor: Executor) -> None:
        before = self.records.get(executor.name)
        if executor is not before:
            self.records[executor.name] = executor
            self.benchmarks[executor.name] = executor.info.benchmark
            self._changes.append((before, executor))

    def forget(self, name: ExecutorName) -> None:
        self._changes.append((self.records.pop(name), None))
        del self.benchmarks[name]

    def take_changes(self) -> list[ExecutorChange]:
        """Return the changes since the last call, in order."""
        changes, self._changes = self._changes, []
        return changes

    def last_report(self, executor: Executor) -> float:
        session = self.sessions.get(executor.name)
        return max(executor.last_report, session.last_report if session else 0.0)

    def admit(self, report: Report, now: float) -> Executor:
        """Return what the sender's record becomes. Changes no record or session.

        Raises NotRegistered, NameTaken, Superseded, Forbidden or Unavailable.
        """
        name = report.executor
        executor = self.records.get(name)
        if executor and report.hello and report.hello.pool != executor.info.pool:
            raise Forbidden(explain_foreign_name(name))

        if session := self.sessions.get(name):
            is_current = report.registration == session.registration
            if is_current and report.sequence < session.last_sequence:
                raise Superseded(executor=name)
            # An unconfirmed session may itself come from a late hello, and must not lock out the
            # process that is alive.
            is_replaced = report.registration == session.predecessor and session.has_confirmed
            if report.hello is not None and is_replaced:
                raise Superseded(executor=name)

        if report.hello is not None:
            self._check_hello(executor, report.hello, now)
            executor = apply_hello(executor, report.hello, now, draining=report.draining)
        if (
            executor is None
            or executor.info.registration != report.registration
            or executor.state is ExecutorState.LOST
        ):
            raise NotRegistered(executor=name)

        if report.draining and executor.state is ExecutorState.ONLINE:
            executor = replace(executor, state=ExecutorState.DRAINING)
        if report.draining and not executor.is_stopping:
            executor = replace(executor, is_stopping=True)
        if report.disk_full != executor.disk_full:
            executor = replace(executor, disk_full=report.disk_full)
        return executor

    def _check_hello(self, stored: Executor | None, info: ExecutorInfo, now: float) -> None:
        if info.public:
            check_volunteer_limit(info, self.records.values())
        if stored is None or stored.state is ExecutorState.LOST:
            return
        if stored.info.instance_key == info.instance_key:
            self._check_not_a_clone(stored, info, now)
            return
        is_draining = stored.state is ExecutorState.DRAINING
        last_contact = max(self.last_report(stored), 0.0 if is_draining else self.up_since)
        if now - last_contact < self._lease.lease:
            raise NameTaken(
                f"Another executor named {info.name} is alive. Give this one another name.",
                executor=info.name,
            )

    def _check_not_a_clone(self, stored: Executor, info: ExecutorInfo, now: float) -> None:
        """Raise NameTaken if the stored executor still runs on another copy of the data directory.

        A reboot also changes ``directory_id``, so at first it cannot be told from a copy. So this
        raises Unavailable until the stored executor has either reported again or missed its lease.
        """
        if not info.directory_id or stored.info.directory_id in ("", info.directory_id):
            return
        last_report = self.last_report(stored)
        if now - last_report >= self._lease.lease:
            return
        if last_report <= self._deferred_at.setdefault(info.registration, now):
            raise Unavailable(f"Waiting to see whether another {info.name} is still running.")
        raise NameTaken(
            f"This data directory is a copy of that of {info.name}, which is running on "
            f"{stored.info.address}. Join this machine with an empty data directory, a new token and "
            "another name.",
            executor=info.name,
            clone_of=stored.info.address,
        )

    def find_expired(self, now: float) -> list[Executor]:
        """Return the executors whose lease has ended, and that are not declared lost yet."""
        expired = []
        for executor in self.records.values():
            session = self.sessions.get(executor.name)
            if session and session.broken_since is None:
                if now - session.last_report < self._lease.lease:
                    continue  # the usual case
            elif executor.state is ExecutorState.LOST:
                continue
            contact = LastContact(
                last_report=self.last_report(executor),
                broken_since=session.broken_since if session else None,
            )
            if is_lost(contact, self._lease, self.up_since, now):
                expired.append(executor)
        return expired
