"""Certificates: what was agreed on about a task, so that it can be signed, and checked offline.

A certificate is a file of one line, ``{"key":…,"signature":…,"statement":{…}}``. It has one spelling:
keys sorted, no blanks, UTF-8, each number as ``canonical`` writes it. What is signed are the bytes
of the statement as they stand in the file, and a file that is spelled otherwise is refused, so there
is nothing in it that a signature does not speak of.

This module says what is certified and how it is spelled; signing is for ``ports.nodes``.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from accord.core.grading.redaction import redact_hidden_cases
from accord.core.lifecycle.status import status_of
from accord.core.model.dependencies import spec_with_dependency_files
from accord.core.model.errors import Corrupt, Invalid, NoResult, NotDone
from accord.core.model.ids import Digest, ExecutorName, TaskId, UserName
from accord.core.model.replica import Outcome, Replica, Validity
from accord.core.model.result import Content, Result, Verdict
from accord.core.model.serialization import to_builtins
from accord.core.model.spec import SECRET_MASK, Comparator, ProgramComparator, Secret, Spec
from accord.core.model.task import Task, quorum_of

SIZE = 32
"""Bytes of a raw public key, and of the seed behind it."""

_BEFORE = bytes.fromhex("302a300506032b6570032100")
"""The first bytes of a SubjectPublicKeyInfo of Ed25519."""
_PEM = re.compile(r"-----BEGIN PUBLIC KEY-----\s(.*?)-----END PUBLIC KEY-----", re.DOTALL)


def fingerprint(key: bytes) -> Digest:
    """Return the name of a key: the SHA-256 of its raw bytes."""
    return Digest(hashlib.sha256(key).hexdigest())


def to_pem(key: bytes) -> str:
    """The raw key as PEM text, a SubjectPublicKeyInfo.

    >>> to_pem(bytes(32)).splitlines()[1]
    'MCowBQYDK2VwAyEAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA='
    """
    text = base64.b64encode(_BEFORE + key).decode()
    return f"-----BEGIN PUBLIC KEY-----\n{text}\n-----END PUBLIC KEY-----\n"


def from_pem(text: str) -> bytes:
    r"""The raw key that a PEM text holds. Raises Invalid where it holds no Ed25519 public key.

    >>> from_pem("The key of ours:\n" + to_pem(bytes(range(32)))) == bytes(range(32))
    True
    """
    found = _PEM.search(text)
    try:
        data = base64.b64decode("".join(found[1].split()), validate=True) if found else b""
    except binascii.Error:
        data = b""
    if not data.startswith(_BEFORE) or len(data) != len(_BEFORE) + SIZE:
        raise Invalid("This is not a public key of a cluster. 'accord key' prints it.")
    return data[len(_BEFORE) :]


KIND = "accord.certificate/1"
"""Stands in every statement, so that no other text that the cluster signs is taken for one."""

MOST = 1 << 20
"""Bytes of a certificate at most."""

Verify = Callable[[bytes, bytes, bytes], bool]
"""Return whether a public key made that signature of those bytes."""


class Unreadable(Corrupt):
    """This is no certificate. ``accord certificate ID -o FILE`` writes one."""


class Refused(Corrupt):
    """This certificate is not as the cluster issued it."""


class CertifiedPart(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Some bytes that the task put out."""

    digest: Digest
    size: int


class Run(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A replica that was sent to an executor. Times are seconds since the epoch, store time."""

    number: int
    executor: ExecutorName | None
    owner: str
    outcome: Outcome | None
    """None: it was not over when this was issued."""
    validity: Validity
    verdict: Verdict | None
    result: Digest | None
    """As ``result_digest`` has it. Valid results differ in it where the comparator lets them."""
    sent: float
    received: float | None


class Statement(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The cluster's statement about a task. Times are seconds since the epoch, store time."""

    kind: str
    cluster: Digest
    """The fingerprint of the key that signs."""
    task: TaskId
    user: UserName
    name: str
    spec: Digest
    """Of what was asked, as ``spec_digest`` has it."""
    result: Digest
    """Of what came out, as ``result_digest`` has it: the canonical replica's."""
    verdict: Verdict
    stdout: CertifiedPart | None
    """None where the program was not run, since it did not compile."""
    kept: Mapping[str, CertifiedPart]
    """The kept output files by path."""
    comparator: Mapping[str, Any]
    """By which results were found equal. Of a user's program the digest stands for it."""
    quorum: int
    """The number of results that had to be in."""
    majority: int
    """The number of these that had to agree: more than half."""
    agreed: int
    """The number that did when this was issued; 1 means that nobody confirmed it."""
    runs: tuple[Run, ...]
    judged_by: ExecutorName | None
    """The executor that compared the results, if a judging run did."""
    disputed_by: TaskId | None
    """The audit that found since that most others give another result."""
    added: float
    decided: float | None
    issued: float

    @property
    def agreeing(self) -> tuple[Run, ...]:
        return tuple(run for run in self.runs if _agrees(run))


class Certificate(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A statement with its signature, and the key that is said to have made it."""

    key: bytes
    signature: bytes
    statement: Statement


# -- what is stated ----------------------------------------------------------------------


def statement_of(task: Task, key: bytes, issued: float) -> Statement:
    """Return what a cluster of that public key can certify of a task. Raises NotDone, NoResult."""
    task = redact_hidden_cases(task)
    result = _agreed_on(task)
    step = result.execute
    return Statement(
        kind=KIND,
        cluster=fingerprint(key),
        task=task.id,
        user=task.user,
        name=task.name,
        spec=spec_digest(spec_with_dependency_files(task)),
        result=result_digest(result),
        verdict=result.verdict,
        stdout=_piece(step.stdout) if step else None,
        kept={path: _piece(content) for path, content in result.output_files.items()},
        comparator=told(task.spec.redundancy.comparator),
        quorum=quorum_of(task),
        majority=_majority(task),
        agreed=len(_agreeing(task)),
        runs=tuple(_run(r, r.sent_time) for r in task.replicas if r.sent_time is not None),
        judged_by=task.compared_by,
        disputed_by=task.disputed_by,
        added=task.add_time,
        decided=task.done_time,
        issued=issued,
    )


def spec_digest(spec: Spec) -> Digest:
    """Return the SHA-256 of what was asked. Contents count by digest and size."""
    return _digest(_plain(spec))


def result_digest(result: Result) -> Digest:
    """The SHA-256 of what comparators see: the verdict (of each case too), how the execute step ended,
    the digests and sizes of its standard output and of the kept files.

    Neither time nor usage, standard error, or what the compile step printed.
    """
    step = result.execute
    verdicts = (
        result.spilled_cases.verdicts
        if result.spilled_cases
        else [case.verdict for case in result.cases]
    )
    cases = {"cases": verdicts} if verdicts else {}
    return _digest(
        {
            **cases,
            "verdict": result.verdict,
            "exit_code": step.exit_code if step else None,
            "signal": step.signal if step else None,
            "stdout": _piece(step.stdout) if step else None,
            "kept": {path: _piece(content) for path, content in result.output_files.items()},
        }
    )


def _agreed_on(task: Task) -> Result:
    status = status_of(task)
    if not status.done:
        raise NotDone(
            f"The task is {status}. There is a certificate when the task has a result.",
            id=task.id,
            status=status,
        )
    chosen = None if task.canonical is None else task.replica(task.canonical)
    if chosen is None or chosen.result is None:
        raise NoResult(
            f"The task is {status}: it has no result, so it has no certificate.",
            id=task.id,
            status=status,
        )
    agreed = len(_agreeing(task))
    if agreed < _majority(task):
        raise NoResult(
            f"Only {agreed} results of the task agree, but {_majority(task)} must, so there is no "
            "certificate.",
            id=task.id,
            status=status,
        )
    return chosen.result


def _majority(task: Task) -> int:
    return quorum_of(task) // 2 + 1


def _agreeing(task: Task) -> tuple[Replica, ...]:
    return tuple(r for r in task.replicas if _agrees(r))


def _agrees(run: Replica | Run) -> bool:
    return run.outcome is Outcome.SUCCESS and run.validity is Validity.VALID


def _run(replica: Replica, sent: float) -> Run:
    return Run(
        number=replica.number,
        executor=replica.executor,
        owner=replica.owner,
        outcome=replica.outcome,
        validity=replica.validity,
        verdict=replica.verdict,
        result=result_digest(replica.result) if replica.result else None,
        sent=sent,
        received=replica.received_time,
    )


def _piece(content: Content) -> CertifiedPart:
    return CertifiedPart(digest=content.digest, size=content.size)


def told(comparator: Comparator) -> Mapping[str, Any]:
    """The fields of a comparator. A program may be as large as a task, so its digest stands for it."""
    if isinstance(comparator, ProgramComparator):
        return {"type": "program", "digest": _digest(_plain(comparator))}
    fields: Mapping[str, Any] = msgspec.to_builtins(comparator)
    return fields


def agreed_by(task: Task) -> tuple[Replica, ...]:
    """The replicas whose results agree; none where the task cannot be certified."""
    try:
        _agreed_on(task)
    except (NotDone, NoResult):
        return ()
    return _agreeing(task)


def spelled(comparator: Mapping[str, Any]) -> str:
    """A comparator for people.

    >>> spelled({"type": "numbers", "abs": 0.0, "rel": 1e-06})
    'numbers (abs 0.0, rel 1e-06)'
    >>> spelled({"type": "exact"})
    'exact'
    """
    fields = {**comparator}
    type_ = str(fields.pop("type", ""))
    told_of = ", ".join(f"{name} {_listed(value)}" for name, value in fields.items())
    return f"{type_} ({told_of})" if told_of else type_


def _listed(value: object) -> str:
    return " ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


# -- how it is spelled -------------------------------------------------------------------


def canonical(value: object) -> bytes:
    """The one spelling of a value: JSON with sorted keys, no blanks, UTF-8, numbers as short as they
    can be read back. Bytes are written as base64.

    >>> canonical({"b": 1.0, "a": (b"x", None)})
    b'{"a":["eA==",null],"b":1.0}'
    """
    return msgspec.json.encode(value, order="sorted")


def written(statement: Statement, key: bytes, signature: bytes) -> bytes:
    return _spelled(Certificate(key=key, signature=signature, statement=statement))


def _spelled(certificate: Certificate) -> bytes:
    return canonical(certificate) + b"\n"


def _digest(value: object) -> Digest:
    return Digest(hashlib.sha256(canonical(value)).hexdigest())


def _plain(value: msgspec.Struct) -> object:
    """Return what was asked, without fields that have their defaults: so new fields change no digest."""
    return to_builtins(value, _by_digest, omit_defaults=True)


def _by_digest(value: object) -> object:
    if isinstance(value, Content):
        return {"digest": value.digest, "size": value.size}
    if isinstance(
        value, Secret
    ):  # of any digest of its value, who holds the certificate could guess it
        return {"secret": SECRET_MASK}
    return None


# -- how it is checked -------------------------------------------------------------------


def check(data: bytes, trusted: bytes, verify: Verify) -> Statement:
    """Return what a certificate states, if the trusted key signed it. Raises Unreadable, Refused."""
    found = parse(data)
    if found.key != trusted:
        raise Refused(
            f"It is signed by the key {fingerprint(found.key)}; the key that you "
            f"gave is {fingerprint(trusted)}."
        )
    if not verify(trusted, found.signature, canonical(found.statement)):
        raise Refused("The signature does not match the content. The certificate was changed.")
    if found.statement.cluster != fingerprint(trusted):
        raise Refused(f"It belongs to another cluster, with the key {found.statement.cluster}.")
    return found.statement


def parse(data: bytes) -> Certificate:
    _check_kind(data)
    try:
        found = _certificates.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Refused(f"It does not have the format of a certificate: {error}.") from error
    if _spelled(found) != data:
        raise Refused(
            "Its format differs from the original. Something was added, moved or changed."
        )
    return found


class _Kind(msgspec.Struct):
    kind: str


class _OfKind(msgspec.Struct):
    statement: _Kind


_kinds = msgspec.json.Decoder(_OfKind)
_certificates = msgspec.json.Decoder(Certificate)


def _check_kind(data: bytes) -> None:
    try:
        kind = _kinds.decode(data).statement.kind
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Unreadable from error
    if kind != KIND:
        raise Unreadable(f"This certificate has the kind {kind!r}, not {KIND}.")
