"""Test value builders: valid by default, with any field overridable by keyword.

Builders have no hidden logic, so a test's keywords show what matters to it. Times are seconds since the
epoch; tests start at ``NOW``.

``replicas("S=a SV P")`` and ``make_task_from_codes("S=a SV P", canonical=1)`` build replicas from the codes
of the scenario vectors, listed in ``CODES``. Use keywords for anything a code cannot express.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.languages import get_preset
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS, DEFAULT_EXECUTE_LIMITS, MIB
from accord.core.model.replica import Outcome, Replica, ReplicaState, Validity
from accord.core.model.result import (
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.spec import CaseAccess, ProblemRef, Redundancy, Source, Spec, Step
from accord.core.model.task import NEVER, NewTask, Task
from accord.core.scheduling.executor import Executor, ExecutorInfo, Isolation

NOW = 1_700_000_000.0
"""When tests begin."""

_ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"


def make_task_id(number: int = 1) -> TaskId:
    """The task id of that number; ids sort as their numbers do."""
    digits = []
    for _ in range(26):
        number, digit = divmod(number, 32)
        digits.append(_ALPHABET[digit])
    return TaskId("".join(reversed(digits)))


def make_step(**changes: Any) -> Step:
    """An execute step: a program that says hello."""
    fields: dict[str, Any] = {"command": ("/bin/echo", "hello"), "limits": DEFAULT_EXECUTE_LIMITS}
    return Step(**fields | changes)


def make_compile_step(**changes: Any) -> Step:
    """A compile step."""
    fields: dict[str, Any] = {"command": ("gcc", "main.c"), "limits": DEFAULT_COMPILE_LIMITS}
    return Step(**fields | changes)


def make_spec(**changes: Any) -> Spec:
    """A spec of one execute step. Fields of Redundancy may be given directly."""
    policy = {k: changes.pop(k) for k in Redundancy.__struct_fields__ if k in changes}
    fields: dict[str, Any] = {"execute": make_step(), "redundancy": Redundancy(**policy)}
    return Spec(**fields | changes)


def make_new_task(**changes: Any) -> NewTask:
    """A task submission."""
    fields: dict[str, Any] = {"user": UserName("alice"), "spec": make_spec()}
    return NewTask(**fields | changes)


def make_step_result(stdout: bytes = b"hello\n", stderr: bytes = b"", **changes: Any) -> StepResult:
    """The result of a short, successful step."""
    fields: dict[str, Any] = {
        "exit_code": 0,
        "wall_time": 0.5,
        "cpu_time": 0.25,
        "peak_memory": 4 * MIB,
        "stdout": inline_content(stdout),
        "stderr": inline_content(stderr),
    }
    return StepResult(**fields | changes)


def make_result(stdout: bytes = b"hello\n", **changes: Any) -> Result:
    """A result with verdict ok and this output. ``cases`` are encoded."""
    fields: dict[str, Any] = {"verdict": Verdict.OK, "execute": make_step_result(stdout)}
    fields["encoded_cases"] = encode_cases(changes.pop("cases", ()))
    return Result(**fields | changes)


def make_failure(error_class: ErrorClass = ErrorClass.INTERNAL_FAIL, **changes: Any) -> Failure:
    """An infrastructure fault."""
    fields: dict[str, Any] = {"error_class": error_class, "message": "The disk is full."}
    return Failure(**fields | changes)


def make_replica(number: int = 0, **changes: Any) -> Replica:
    """An unsent replica that may be sent at once."""
    return Replica(**{"number": number, **changes})


def make_sent_replica(number: int = 0, **changes: Any) -> Replica:
    """A replica in progress on executor ``e1``, registration ``s1``, due in 100 seconds."""
    fields: dict[str, Any] = {
        "state": ReplicaState.IN_PROGRESS,
        "executor": ExecutorName("e1"),
        "registration": RegistrationId("s1"),
        "sent_time": NOW,
        "report_deadline": NOW + 100,
    }
    return make_replica(number, **fields | changes)


def make_finished_replica(
    number: int = 0, outcome: Outcome = Outcome.SUCCESS, **changes: Any
) -> Replica:
    """A replica in state over. A success has a result; a client_error has an error class."""
    fields: dict[str, Any] = {"state": ReplicaState.OVER, "outcome": outcome, "over_time": NOW}
    if outcome is Outcome.SUCCESS:
        fields |= {"result": make_result(), "received_time": NOW, "started": True}
    elif outcome is Outcome.CLIENT_ERROR:
        fields |= {"error_class": ErrorClass.INTERNAL_FAIL, "message": "The disk is full."}
        fields |= {"received_time": NOW}
    elif outcome in (Outcome.NO_REPLY, Outcome.DETACHED):
        fields |= {"error_class": ErrorClass.LOST, "started": True}
    return make_sent_replica(number, **fields | changes)


def make_task(**changes: Any) -> Task:
    """A pending task of one unsent replica, as it is stored after it was added.

    ``replicas`` may be given in any state. Fields of Redundancy may be given directly.
    """
    policy = {k: changes.pop(k) for k in Redundancy.__struct_fields__ if k in changes}
    spec = changes.pop("spec", None) or make_spec(**policy)
    fields: dict[str, Any] = {
        "id": make_task_id(),
        "user": UserName("alice"),
        "spec": spec,
        "add_time": NOW,
        "transition_time": NOW + 10 * 86400,
        "target_replicas": policy.get("target_replicas", spec.redundancy.target_replicas),
        "replicas": (make_replica(),),
    }
    return Task(**fields | changes)


# -- by the codes of the vectors ---------------------------------------------------------

_SUCCESS = {"outcome": Outcome.SUCCESS}
_UNSENT_FIELDS: dict[str, Any] = dict.fromkeys(
    ("executor", "registration", "sent_time", "report_deadline"), None
)

CODES: dict[str, dict[str, Any]] = {
    "U": {},
    "I": {"not_before": NEVER / 10},
    "P": {},
    "S": _SUCCESS,
    "SV": {**_SUCCESS, "validity": Validity.VALID},
    "SI": {**_SUCCESS, "validity": Validity.INVALID},
    "SC": {**_SUCCESS, "validity": Validity.INCONCLUSIVE},
    "SN": {**_SUCCESS, "validity": Validity.NO_CHECK},
    "SL": {**_SUCCESS, "validity": Validity.TOO_LATE},
    "E": {"outcome": Outcome.CLIENT_ERROR, "validity": Validity.INVALID},
    "G": {"outcome": Outcome.ABORTED, "received_time": NOW, "killed_at": NOW},
    "N": {"outcome": Outcome.NO_REPLY, "report_deadline": NOW - 1},
    "X": {"outcome": Outcome.DETACHED, "report_deadline": NOW - 1},
    "VE": {
        "outcome": Outcome.VALIDATE_ERROR,
        "validity": Validity.INVALID,
        "received_time": NOW,
        "result": make_result(),
    },
    "CS": {"outcome": Outcome.COULDNT_SEND, **_UNSENT_FIELDS},
    "D": {"outcome": Outcome.DIDNT_NEED, **_UNSENT_FIELDS},
    "H": {"outcome": Outcome.DIDNT_NEED, "received_time": NOW},
}
"""Replica codes: U unsent, I unsent and delayed (BOINC's inactive), P in progress and due in 100 seconds,
S success not yet validated, SV valid, SI invalid, SC inconclusive, SN not checked, SL too late, E client
error, G aborted, N no reply, X detached, VE validate error, CS could not be sent, D not needed (never
sent), H handed back.
"""


def make_coded_replica(number: int, code: str, **changes: Any) -> Replica:
    """The replica for a code, on its own executor: ``e`` followed by its number.

    ``S=a`` is a success whose stdout is ``a``; ``S!`` is one whose result is unreadable.
    """
    code, _, text = code.partition("=")
    fields = dict(CODES[code.rstrip("!")])
    if code.rstrip("!") in ("U", "I"):
        return make_replica(number, **fields | changes)
    if text:
        fields["result"] = make_result(text.encode())
    if code.endswith("!"):
        fields["result"] = None
    placement: dict[str, Any] = {"executor": ExecutorName(f"e{number}")}
    if code == "P":
        return make_sent_replica(number, **placement | fields | changes)
    return make_finished_replica(number, **placement | fields | changes)


def replicas(codes: str, **in_progress: Any) -> tuple[Replica, ...]:
    """The replicas for these codes, numbered from 0. Keywords apply to those in progress."""
    return tuple(
        make_coded_replica(number, code, **(in_progress if code == "P" else {}))
        for number, code in enumerate(codes.split())
    )


def make_task_from_codes(codes: str, **changes: Any) -> Task:
    """A task with these replicas and the vectors' policy: a quorum of 2 out of 2, at most 3 errors, 6
    successes and 6 replicas, any number of lost replicas, and a delay bound of 100 seconds.
    """
    fields: dict[str, Any] = {
        "min_quorum": 2,
        "target_replicas": 2,
        "max_total_replicas": 6,
        "max_lost_replicas": 100,
        "delay_bound": 100.0,
        "replicas": replicas(codes),
    }
    return make_task(**fields | changes)


def replica_code(replica: Replica) -> str:
    """Return a replica's code, without its output. The inverse of ``make_coded_replica``."""
    if replica.state is ReplicaState.UNSENT:
        return "I" if replica.not_before else "U"
    if replica.state is ReplicaState.IN_PROGRESS:
        return "P"
    if replica.outcome is Outcome.DIDNT_NEED:
        return "D" if replica.sent_time is None else "H"
    expected = {"outcome": replica.outcome, "validity": replica.validity}
    if replica.outcome is not Outcome.SUCCESS:
        del expected["validity"]
    return next(
        code
        for code, fields in CODES.items()
        if all(fields.get(k, Validity.INIT) == v for k, v in expected.items())
        and "outcome" in fields
    )


def replica_codes(task: Task) -> str:
    """The codes of a task's replicas."""
    return " ".join(replica_code(r) for r in task.replicas)


def make_executor(name: str = "e1", **changes: Any) -> Executor:
    """An online executor that supports c, cpp and python at the strongest isolation level.

    Fields of ExecutorInfo may be given directly.
    """
    info = {k: changes.pop(k) for k in ExecutorInfo.__struct_fields__ if k in changes}
    info_defaults: dict[str, Any] = {
        "name": ExecutorName(name),
        "instance_key": f"key-{name}",
        "registration": RegistrationId("s1"),
        "languages": {"c": "gcc 12", "cpp": "g++ 12", "python": "Python 3.11"},
        "cores": 2,
        "memory": 4096 * MIB,
        "slots": 2,
        "isolation": Isolation(level="bwrap+cgv2"),
    }
    fields: dict[str, Any] = {"registered": NOW, "last_report": NOW}
    return Executor(
        **fields | changes, info=changes.pop("info", ExecutorInfo(**info_defaults | info))
    )


def spec_from_preset(
    language: str,
    source: Content | Source,
    *,
    stdin: Content | None = None,
    limits: Mapping[str, object] | None = None,
) -> Spec:
    """The full spec of a program in a language.

    A single-file ``source`` gets the preset's file name. ``limits`` override the defaults.
    """
    language_preset = get_preset(language)
    run_limits = msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, **(limits or {}))
    compiles = bool(language_preset.compile)
    step = (
        Step(command=language_preset.compile, limits=DEFAULT_COMPILE_LIMITS) if compiles else None
    )
    if isinstance(source, Content):
        source = Source(files={language_preset.file: source})
    execute = Step(command=language_preset.run, stdin=stdin, limits=run_limits)
    return Spec(language=language, source=source, compile=step, execute=execute)


def make_problem(name: str = "sum", **fields: Any) -> ProblemRef:
    """A reference to a problem of tina's. ``fields`` may also be those of its access rules."""
    access = {n: fields.pop(n) for n in CaseAccess.__struct_fields__ if n in fields}
    return ProblemRef(name=name, access=CaseAccess(**{"owner": "tina", **access}), **fields)
