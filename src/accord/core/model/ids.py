"""Identifiers, as distinct types so that one cannot be passed for another."""

from __future__ import annotations

import re
from typing import NewType

from accord.core.model.errors import Invalid

TaskId = NewType("TaskId", str)
"""A task's id: a ULID of 26 characters, so ids sort by creation time."""
BatchId = NewType("BatchId", str)
"""A batch's id: a ULID whose first 19 characters are shared by the ids of the batch's tasks."""
ExecutorName = NewType("ExecutorName", str)
RegistrationId = NewType("RegistrationId", str)
"""Identifies one run of an executor process. A new one is generated at each start."""
UserName = NewType("UserName", str)
ProblemName = NewType("ProblemName", str)
"""A problem's unique name, which ``validate_name`` has accepted."""
TokenId = NewType("TokenId", str)
Digest = NewType("Digest", str)
"""A SHA-256 in 64 lowercase hexadecimal digits."""

MAX_BATCH_INDEXES = 1 << 28
"""28 bits of a task id hold its index in the batch. The last index is reserved for the reduce task."""
MAX_ATTEMPTS_PER_INDEX = 1 << 7
"""7 bits of a task id number the retries: a retried task of a batch keeps its index, and gets the
next attempt number.
"""

_BASE32_DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
_BATCH_PREFIX_CHARS = 19
"""The length of the id prefix that a batch shares with its tasks: 48 bits of time and 45 random bits."""
_DIGEST_PATTERN = re.compile(r"[0-9a-f]{64}")
MAX_NAME_CHARS = 64
_NAME_PATTERN = re.compile(rf"[A-Za-z0-9][A-Za-z0-9._@-]{{0,{MAX_NAME_CHARS - 1}}}")
_ULID_PATTERN = re.compile(r"[0-9A-HJKMNP-TV-Z]{26}")


def is_digest(text: str) -> bool:
    return bool(_DIGEST_PATTERN.fullmatch(text))


def parse_digest(text: str) -> Digest:
    """Return ``text`` as a digest. Raises Invalid if it is not one."""
    if not is_digest(text):
        raise Invalid("A digest is 64 lower-case hexadecimal digits.", field="digest")
    return Digest(text)


def check_digest(actual: Digest, expected: Digest | None) -> None:
    """Raise Invalid if ``expected`` is given and differs from the digest of the received bytes."""
    if expected is not None and actual != expected:
        raise Invalid(
            f"The SHA-256 of these bytes is {actual}, not {expected}, so they were discarded. Upload "
            "the correct bytes from the beginning.",
            field="sha256",
        )


def validate_name(text: str, field: str = "name") -> str:
    """Return the name of a user, executor or similar object. Raises Invalid if it is malformed."""
    if not _NAME_PATTERN.fullmatch(text):
        raise Invalid(
            f"{field} must be 1 to 64 letters, digits or . _ @ - and begin with a letter or digit.",
            field=field,
        )
    return text


def is_email_name(text: str) -> bool:
    """Return whether ``text`` is both a valid user name and an email address.

    >>> [is_email_name(text) for text in ("ada@uni.example", "ada", "ada@bob", "a@b@uni.example")]
    [True, False, False, False]
    """
    domain = text.partition("@")[2]
    return bool(_NAME_PATTERN.fullmatch(text)) and "." in domain and "@" not in domain


def parse_task_id(text: str) -> TaskId | None:
    """Parse a task id, ignoring case. Return None if it is malformed.

    >>> parse_task_id("01arz3ndektsv4rrffq69g5fav")
    '01ARZ3NDEKTSV4RRFFQ69G5FAV'
    >>> parse_task_id("../etc") is None
    True
    """
    upper = text.upper()
    return TaskId(upper) if _ULID_PATTERN.fullmatch(upper) else None


def encode_ulid(number: int) -> str:
    """Encode a 128-bit integer as a ULID.

    >>> encode_ulid(1_469_918_176_385 << 80)
    '01ARYZ6S410000000000000000'
    """
    return _encode_base32(number, 26)


def _encode_base32(number: int, digits: int) -> str:
    return "".join(
        [_BASE32_DIGITS[(number >> shift) & 31] for shift in range(5 * digits - 5, -1, -5)]
    )


def id_prefix_at(time: float) -> str:
    """Return a string that sorts after the ids of all tasks created before ``time``, and before all
    others.

    >>> id_prefix_at(1_469_918_176.385)
    '01ARYZ6S41'
    """
    return _encode_base32(max(0, int(time * 1000)), 10)


def first_id_after(prefix: str) -> str | None:
    """Return the lowest id that sorts after all ids with this prefix, or None if there is none.

    >>> first_id_after("01AZ"), first_id_after("")
    ('01B00000000000000000000000', None)
    """
    if not (kept := prefix.rstrip(_BASE32_DIGITS[-1])):
        return None
    next_digit = min(digit for digit in _BASE32_DIGITS if digit > kept[-1])
    return (kept[:-1] + next_digit).ljust(26, "0")


def batch_task_id(batch: BatchId, index: int, attempt: int = 0) -> TaskId:
    """Return the id of the task at ``index`` in a batch; ``attempt`` counts its retries from 0.

    The ids sort by index. Because they are deterministic, adding a task twice finds the existing one
    instead of creating a duplicate.

    >>> batch_task_id(BatchId("01ARZ3NDEKTSV4RRFFQ69G5FAV"), 5)
    '01ARZ3NDEKTSV4RRFFQ00000M0'
    """
    return TaskId(
        batch[:_BATCH_PREFIX_CHARS] + _encode_base32(index * MAX_ATTEMPTS_PER_INDEX + attempt, 7)
    )


def batch_prefix(task: TaskId) -> str:
    """Return the start of a task's id that all tasks of its batch share.

    >>> batch_prefix(TaskId("01ARZ3NDEKTSV4RRFFQ00000M0"))
    '01ARZ3NDEKTSV4RRFFQ'
    """
    return task[:_BATCH_PREFIX_CHARS]


def reduce_task_id(batch: BatchId, attempt: int) -> TaskId:
    """Return the id of a batch's reduce task; ``attempt`` counts from 0."""
    return batch_task_id(batch, MAX_BATCH_INDEXES - 1, attempt)


def next_attempt_id(task: TaskId) -> TaskId:
    """Return the id of the task that replaces this one in its batch."""
    index, attempt = index_and_attempt(task)
    return batch_task_id(BatchId(task), index, attempt + 1)


def has_next_attempt_id(task: TaskId) -> bool:
    """Return whether there is an id left for a task that replaces this one in its batch."""
    return index_and_attempt(task)[1] + 1 < MAX_ATTEMPTS_PER_INDEX


def index_and_attempt(task: TaskId) -> tuple[int, int]:
    """Decode the index and the attempt from the id of a batch's task.

    >>> index_and_attempt(batch_task_id(BatchId("01ARZ3NDEKTSV4RRFFQ69G5FAV"), 777, 3))
    (777, 3)
    """
    number = 0
    for digit in task[_BATCH_PREFIX_CHARS:]:
        number = number * 32 + _BASE32_DIGITS.index(digit)
    return divmod(number, MAX_ATTEMPTS_PER_INDEX)
