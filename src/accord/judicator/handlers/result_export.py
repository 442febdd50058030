"""Export task results as JSON lines, for ``GET …/results``, a batch's final (reduce) task, and handlers
such as webhooks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from accord.core.grading.cases import score_of
from accord.core.grading.redaction import redact_without_cases
from accord.core.lifecycle.status import (
    MAX_CAUSE_CHARS,
    displayed_replica,
    failure_message,
    measured_step,
    reason_of,
    result_of,
    status_of,
)
from accord.core.model.errors import Corrupt, NotFound, describe_unreadable
from accord.core.model.failures import classify_replica
from accord.core.model.ids import index_and_attempt
from accord.core.model.result import Content, Result, is_damaged
from accord.core.model.task import Task
from accord.ports.blobs import BlobStore

MAX_STDOUT_BYTES = 64 * 1024

_encoder = msgspec.json.Encoder()


def result_record(task: Task, blobs: BlobStore) -> dict[str, Any]:
    """Return the fields of a task's JSON line, with hidden test cases redacted."""
    task = redact_without_cases(task)
    replica = displayed_replica(task)
    result = result_of(task)
    step = measured_step(task, result)
    stdout, is_truncated, stdout_error = _read_stdout(result, blobs)
    score = score_of(task.spec, result)
    failure = classify_replica(task.spec, replica) if replica else None

    return {
        "id": task.id,
        "index": index_and_attempt(task.id)[0] if task.batch else None,
        "parameters": task.parameters,
        "name": task.name,
        "labels": task.labels,
        "edited": task.edited,
        "status": status_of(task),
        "reason": reason_of(task),
        "verdict": result.verdict if result else None,
        "score": score[0] if score and result else None,
        "feedback": result.feedback.message if result and result.feedback else None,
        "feedback_check": result.feedback.check if result and result.feedback else None,
        "feedback_location": result.feedback.location if result and result.feedback else None,
        "test_isolation": result.test_isolation if result else None,
        "error": failure_message(failure, replica)[:MAX_CAUSE_CHARS]
        if failure and replica
        else None,
        "error_class": failure.failure_class if failure else None,
        "error_code": failure.code if failure else None,
        "exit_code": step.exit_code if step else None,
        "signal": step.signal if step else None,
        "wall_time": step.wall_time if step else None,
        "cpu_time": step.cpu_time if step else None,
        "peak_memory": step.peak_memory if step else None,
        "toolchain": result.toolchain if result else None,
        "isolation": result.isolation if result else None,
        "executor": replica.executor if replica else None,
        "stdout": stdout,
        "stdout_truncated": is_truncated,
        "stdout_error": stdout_error,
        "files": {
            path: {"size": content.size, "sha256": content.digest}
            for path, content in (result.output_files if result else {}).items()
        },
        "files_dropped": result.dropped_output_files if result else (),
    }


def encode_record(record: Mapping[str, Any]) -> bytes:
    return _encoder.encode(record)


def _read_stdout(result: Result | None, blobs: BlobStore) -> tuple[str | None, bool, str | None]:
    """Return the start of the program's stdout, whether that is incomplete, and why it cannot be read."""
    step = result.execute if result else None
    if step is None:
        return "", False, None
    try:
        data = b"".join(read_content(step.stdout, blobs, MAX_STDOUT_BYTES))
    except (NotFound, Corrupt) as error:
        return None, True, describe_unreadable(error)
    is_truncated = step.stdout.size > len(data) or step.stdout_truncated
    return data.decode("utf-8", "ignore" if is_truncated else "replace"), is_truncated, None


def read_content(content: Content, blobs: BlobStore, size: int | None = None) -> Iterator[bytes]:
    """Yield up to ``size`` bytes of the content in chunks. Raises NotFound or Corrupt."""
    if is_damaged(content):
        raise Corrupt(
            "An output is damaged. Run 'accord admin verify-store --data DIR' on the server."
        )
    if content.inline is not None:
        yield content.inline[:size]
    else:
        yield from blobs.read(content.digest, 0, size)
