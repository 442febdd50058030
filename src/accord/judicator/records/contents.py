"""Move large contents from documents to the blob store."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from accord.core.model.ids import Digest
from accord.core.model.result import Content, Result, StepResult
from accord.core.model.task import (
    MAX_INLINE_STREAM_BYTES,
    MAX_INLINE_TOTAL_BYTES,
    Task,
    input_contents,
)
from accord.ports.blobs import BlobStore


def inline_bytes(contents: Sequence[Content]) -> int:
    """Return how many bytes of these contents are stored in the document."""
    return sum([len(c.inline) for c in contents if c.inline])


def offload_large_outputs(result: Result, task: Task, blobs: BlobStore) -> Result:
    """Move a new result's outputs to the blob store, until none exceeds ``MAX_INLINE_STREAM_BYTES`` and
    the task with that result is within ``MAX_INLINE_TOTAL_BYTES``.

    The blobs are durable on return. Returns the same object if nothing moves.
    """
    streams = [content for content in result.contents() if content.inline]
    if not streams:
        return result

    earlier = [c for replica in task.replicas if replica.result for c in replica.result.contents()]
    excess = inline_bytes((*input_contents(task), *earlier, *streams)) - MAX_INLINE_TOTAL_BYTES
    offloaded: dict[Digest, Content] = {}
    for content in sorted(streams, key=lambda c: c.size, reverse=True):
        if excess <= 0 and content.size <= MAX_INLINE_STREAM_BYTES:
            break
        if content.digest not in offloaded:
            offloaded[content.digest] = offload_content(content, blobs)
        excess -= content.size

    if not offloaded:
        return result
    return msgspec.structs.replace(
        result,
        compile=_replace_step_outputs(result.compile, offloaded),
        execute=_replace_step_outputs(result.execute, offloaded),
        output_files={path: offloaded.get(c.digest, c) for path, c in result.output_files.items()},
    )


def offload_content(content: Content, blobs: BlobStore) -> Content:
    """Store inline content as a blob and return the reference. Other content is returned unchanged."""
    if not content.inline:
        return content
    digest, size = blobs.put([content.inline])
    return Content(digest=digest, size=size)


def _replace_step_outputs(
    step: StepResult | None, offloaded: Mapping[Digest, Content]
) -> StepResult | None:
    if step is None:
        return None
    return msgspec.structs.replace(
        step,
        stdout=offloaded.get(step.stdout.digest, step.stdout),
        stderr=offloaded.get(step.stderr.digest, step.stderr),
    )
