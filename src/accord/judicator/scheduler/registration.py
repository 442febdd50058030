"""The rules for an executor's hello: whether it may register, and what its record becomes."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from accord.core.model.errors import Forbidden, Invalid
from accord.core.model.ids import validate_name
from accord.core.model.serialization import encode
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import (
    MAX_BENCHMARK,
    MAX_SLOTS,
    Executor,
    ExecutorInfo,
    ExecutorState,
)
from accord.ports.reports import Report

MAX_HELLO_BYTES = 32 << 10
"""The maximum size of an executor's description of itself. The records of all executors together
must fit into one response.
"""
MAX_EXECUTORS_PER_VOLUNTEER = 100


def validate_hello(report: Report, info: ExecutorInfo) -> None:
    """Raise Invalid unless ``info`` is a valid description of the report's sender."""
    validate_name(info.name, "executor")
    if len(encode(info)) > MAX_HELLO_BYTES:
        raise Invalid(
            f"An executor's hello can have at most {MAX_HELLO_BYTES >> 10} KiB. Use fewer "
            "languages and tags.",
            field="hello",
        )

    if info.name != report.executor or info.registration != report.registration:
        raise Invalid(
            "The hello names another executor or registration than the report.", field="hello"
        )

    if info.isolation.level not in ISOLATION_LEVELS:
        levels = ", ".join(ISOLATION_LEVELS)
        raise Invalid(f"isolation.level must be one of {levels}.", field="hello.isolation.level")
    if not info.registration or not info.instance_key:
        raise Invalid("The hello needs a registration and an instance key.", field="hello")

    if not 0 <= info.slots <= MAX_SLOTS:
        raise Invalid(
            f"An executor has at most {MAX_SLOTS} slots, not {info.slots}. Lower executor.slots.",
            field="hello.slots",
        )
    if not 0 < info.benchmark <= MAX_BENCHMARK:
        raise Invalid(
            f"benchmark must be above 0 and at most {MAX_BENCHMARK:g}.", field="hello.benchmark"
        )


def explain_foreign_name(name: str) -> str:
    return f"The name {name} belongs to an executor of another pool. Join under another name."


def check_volunteer_limit(info: ExecutorInfo, executors: Iterable[Executor]) -> None:
    """Raise Forbidden if the owner of a volunteer's executor has too many others."""
    others = [e for e in executors if e.info.public and e.name != info.name]
    if sum(e.info.owner == info.owner for e in others) >= MAX_EXECUTORS_PER_VOLUNTEER:
        raise Forbidden(
            f"{info.owner} has reached the limit of {MAX_EXECUTORS_PER_VOLUNTEER} executors. Ask "
            "an administrator to forget those that are gone."
        )


def apply_hello(
    stored: Executor | None, info: ExecutorInfo, now: float, *, draining: bool
) -> Executor:
    """Return an executor's record after an accepted hello, or ``stored`` itself if nothing changes."""
    is_quarantined = stored is not None and stored.manually_quarantined
    state = ExecutorState.DRAINING if draining else ExecutorState.ONLINE
    state = ExecutorState.QUARANTINED if is_quarantined else state
    if stored is None or stored.info.instance_key != info.instance_key:
        # A different installation that takes a name inherits nothing but a manual quarantine.
        return Executor(
            info=info,
            state=state,
            registered=now,
            last_report=now,
            manually_quarantined=is_quarantined,
        )
    if stored.info == info and stored.state is not ExecutorState.LOST:
        return stored

    # Only a restart or a release ends a drain. A process that was merely cut off has had neither.
    is_same_process = stored.info.registration == info.registration
    if is_same_process and stored.is_drained and not is_quarantined:
        state = ExecutorState.DRAINING
    return replace(
        stored,
        info=info,
        state=state,
        last_report=now,
        departed=False,
        is_stopping=False,
        died_draining=False,
    )
