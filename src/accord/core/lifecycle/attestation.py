"""Attestations: signed statements of a task's result that can be verified offline.

An attestation is a DSSE envelope whose payload is a ``Statement`` in JSON. The signature algorithm is
passed in; ``accord.judicator.signing`` implements it. docs/reference/attestations.md has the format.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.grading.redaction import redact_hidden_cases
from accord.core.lifecycle.dsse import BadSignature, sign_envelope, verify_envelope
from accord.core.lifecycle.status import status_of
from accord.core.model.dependencies import spec_with_dependency_files
from accord.core.model.errors import Corrupt, NoResult, NotDone
from accord.core.model.ids import Digest, ExecutorName, TaskId, UserName
from accord.core.model.replica import Outcome, Replica, Validity
from accord.core.model.result import Content, Result, Verdict
from accord.core.model.serialization import to_builtins
from accord.core.model.spec import SECRET_MASK, Comparator, ProgramComparator, Secret, Spec
from accord.core.model.task import Task, quorum_of
from accord.core.model.volunteers import withhold_unconfirmed

PAYLOAD_TYPE = "application/vnd.accord.attestation.v1+json"
"""Covered by the signature, so nothing else that the cluster signs can pass for an attestation."""

MAX_ATTESTATION_BYTES = 1 << 20

SignatureVerifier = Callable[[bytes, bytes, bytes], bool]
"""Takes a raw public key, a signature and a message, and returns whether the signature is valid."""


class UnsupportedPayload(Corrupt):
    """The signature is valid, but the payload is not a statement that this version can read."""


class AttestedFile(msgspec.Struct, frozen=True, kw_only=True):
    """The SHA-256 and the size in bytes of stdout or of an output file."""

    digest: Digest
    size: int


class AttestedReplica(msgspec.Struct, frozen=True, kw_only=True):
    """A replica that was sent to an executor. Times are Unix timestamps on the store's clock."""

    number: int
    executor: ExecutorName | None
    owner: str
    outcome: Outcome | None
    """None if the replica was still in progress when the attestation was issued."""
    validity: Validity
    verdict: Verdict | None
    result_digest: Digest | None
    """Can differ between valid replicas if the comparator tolerates differences."""
    sent_at: float
    received_at: float | None


class Statement(msgspec.Struct, frozen=True, kw_only=True):
    """What the cluster attests about a task. Times are Unix timestamps on the store's clock."""

    key_fingerprint: Digest
    """Identifies the cluster that issued the statement."""
    task_id: TaskId
    user: UserName
    name: str
    spec_digest: Digest
    result_digest: Digest
    """The digest of the canonical replica's result."""
    verdict: Verdict
    stdout: AttestedFile | None
    """None if the program did not run, for example after a compile error."""
    output_files: Mapping[str, AttestedFile]
    """Keyed by path."""
    comparator: Mapping[str, Any]
    """The comparator's fields; only the type and a digest if it is a program."""
    quorum: int
    """The number of results required before they are compared."""
    majority: int
    """The number of results that had to agree: more than half of the quorum."""
    agreeing_count: int
    """The number of results that agreed at ``issued_at``. 1 means that the result is unconfirmed."""
    replicas: tuple[AttestedReplica, ...]
    compared_by: ExecutorName | None
    """The executor of the comparison run, if there was one."""
    disputed_by: TaskId | None
    """The audit task whose majority later produced a different result."""
    submitted_at: float
    finished_at: float | None
    issued_at: float

    @property
    def agreeing_replicas(self) -> tuple[AttestedReplica, ...]:
        return tuple(replica for replica in self.replicas if _is_agreeing(replica))


# -- signing and verification ------------------------------------------------------------


def fingerprint(public_key: bytes) -> Digest:
    """Return the SHA-256 of a raw public key."""
    return Digest(hashlib.sha256(public_key).hexdigest())


def sign_statement(statement: Statement, sign: Callable[[bytes], bytes]) -> bytes:
    """Return the attestation file: a DSSE envelope signed by ``sign(message)``."""
    payload = msgspec.json.encode(statement)
    return sign_envelope(PAYLOAD_TYPE, payload, statement.key_fingerprint, sign)


def verify_attestation(data: bytes, trusted_key: bytes, verify: SignatureVerifier) -> Statement:
    """Return the statement of an attestation that was signed with the raw public key ``trusted_key``.

    The payload is parsed only after its signature is verified. Raises MalformedEnvelope, BadSignature
    or UnsupportedPayload.
    """
    payload_type, payload = verify_envelope(data, partial(verify, trusted_key))
    if payload_type != PAYLOAD_TYPE:
        raise UnsupportedPayload(f"The payload type is {payload_type!r}, not {PAYLOAD_TYPE!r}.")
    try:
        statement = msgspec.json.decode(payload, type=Statement)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise UnsupportedPayload(f"The statement cannot be parsed: {error}.") from error
    if statement.key_fingerprint != fingerprint(trusted_key):
        raise BadSignature("The statement names the key of another cluster.")
    return statement


# -- the statement -----------------------------------------------------------------------


def build_statement(task: Task, public_key: bytes, issued_at: float) -> Statement:
    """Return the statement about a task, with hidden test cases redacted.

    Raises NotDone, or NoResult if the task ended without a result that a majority agrees on.
    """
    task = withhold_unconfirmed(redact_hidden_cases(task))
    result = _canonical_result(task)
    return Statement(
        key_fingerprint=fingerprint(public_key),
        task_id=task.id,
        user=task.user,
        name=task.name,
        spec_digest=spec_digest(spec_with_dependency_files(task)),
        result_digest=result_digest(result),
        verdict=result.verdict,
        stdout=_attested_file(result.execute.stdout) if result.execute else None,
        output_files=_attested_output_files(result),
        comparator=comparator_fields(task.spec.redundancy.comparator),
        quorum=quorum_of(task),
        majority=_majority(task),
        agreeing_count=len(_valid_replicas(task)),
        replicas=tuple(
            _attested_replica(replica, replica.sent_time)
            for replica in task.replicas
            if replica.sent_time is not None
        ),
        compared_by=task.compared_by,
        disputed_by=task.disputed_by,
        submitted_at=task.add_time,
        finished_at=task.done_time,
        issued_at=issued_at,
    )


def agreeing_replicas(task: Task) -> tuple[Replica, ...]:
    """Return the replicas that agree on the result, or none if the task cannot be attested."""
    try:
        _canonical_result(task)
    except (NotDone, NoResult):
        return ()
    return _valid_replicas(task)


def comparator_fields(comparator: Comparator) -> Mapping[str, Any]:
    """Return a comparator's fields. A program can be as large as a task, so its digest replaces it."""
    if isinstance(comparator, ProgramComparator):
        return {"type": "program", "digest": _json_digest(_digest_input(comparator))}
    fields: Mapping[str, Any] = msgspec.to_builtins(comparator)
    return fields


def format_comparator(comparator: Mapping[str, Any]) -> str:
    """Format the result of ``comparator_fields`` for display.

    >>> format_comparator({"type": "numbers", "abs": 0.0, "rel": 1e-06})
    'numbers (abs 0.0, rel 1e-06)'
    >>> format_comparator({"type": "exact"})
    'exact'
    """
    fields = {**comparator}
    type_name = str(fields.pop("type", ""))
    parameters = ", ".join(f"{name} {_format_value(value)}" for name, value in fields.items())
    return f"{type_name} ({parameters})" if parameters else type_name


def _format_value(value: object) -> str:
    return " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def _canonical_result(task: Task) -> Result:
    status = status_of(task)
    if not status.done:
        raise NotDone(
            f"The task is {status}. An attestation is available once the task has a result.",
            id=task.id,
            status=status,
        )
    canonical = None if task.canonical is None else task.replica(task.canonical)
    if canonical is None or canonical.result is None:
        raise NoResult(
            f"The task's status is {status}: it has no result to attest.", id=task.id, status=status
        )
    agreeing_count = len(_valid_replicas(task))
    if agreeing_count < _majority(task):
        raise NoResult(
            f"An attestation requires {_majority(task)} agreeing results, but the task has "
            f"{agreeing_count}.",
            id=task.id,
            status=status,
        )
    return canonical.result


def _majority(task: Task) -> int:
    return quorum_of(task) // 2 + 1


def _valid_replicas(task: Task) -> tuple[Replica, ...]:
    return tuple(replica for replica in task.replicas if _is_agreeing(replica))


def _is_agreeing(replica: Replica | AttestedReplica) -> bool:
    return replica.outcome is Outcome.SUCCESS and replica.validity is Validity.VALID


def _attested_replica(replica: Replica, sent_at: float) -> AttestedReplica:
    return AttestedReplica(
        number=replica.number,
        executor=replica.executor,
        owner=replica.owner,
        outcome=replica.outcome,
        validity=replica.validity,
        verdict=replica.verdict,
        result_digest=result_digest(replica.result) if replica.result else None,
        sent_at=sent_at,
        received_at=replica.received_time,
    )


def _attested_file(content: Content) -> AttestedFile:
    return AttestedFile(digest=content.digest, size=content.size)


def _attested_output_files(result: Result) -> dict[str, AttestedFile]:
    return {path: _attested_file(content) for path, content in result.output_files.items()}


# -- digests -----------------------------------------------------------------------------


def spec_digest(spec: Spec) -> Digest:
    """Return the SHA-256 of a spec. Files count by digest and size; secret values do not count."""
    return _json_digest(_digest_input(unpack_inline_cases(spec)))


def result_digest(result: Result) -> Digest:
    """Return the SHA-256 of the parts of a result that comparators see.

    These are the verdict, each test case's verdict, the exit code or signal, stdout and the output
    files. Timing, resource usage, stderr and compiler output are excluded.
    """
    step = result.execute
    verdicts = (
        result.spilled_cases.verdicts
        if result.spilled_cases
        else [case.verdict for case in result.cases]
    )
    cases = {"cases": verdicts} if verdicts else {}
    return _json_digest(
        {
            **cases,
            "verdict": result.verdict,
            "exit_code": step.exit_code if step else None,
            "signal": step.signal if step else None,
            "stdout": _attested_file(step.stdout) if step else None,
            "output_files": _attested_output_files(result),
        }
    )


def _json_digest(value: object) -> Digest:
    return Digest(hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest())


def _digest_input(value: msgspec.Struct) -> object:
    # Defaults are omitted so that fields added in later versions do not change existing digests.
    return to_builtins(value, _replace_content_and_secrets, omit_defaults=True)


def _replace_content_and_secrets(value: object) -> object:
    if isinstance(value, Content):
        return {"digest": value.digest, "size": value.size}
    if isinstance(value, Secret):
        # A digest that depended on the value would let the attestation's holder test guesses.
        return {"secret": SECRET_MASK}
    return None
