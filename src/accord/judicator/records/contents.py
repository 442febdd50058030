"""Move large contents from documents to the blob store."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.core.model.ids import Digest
from accord.core.model.result import Content, Result, StepResult
from accord.core.model.task import (
    MAX_INLINE_STREAM_BYTES,
    MAX_INLINE_TOTAL_BYTES,
    Task,
    input_contents,
)
from accord.ports.blobs import BlobStore, SmallBlob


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
    moved = []
    for content in sorted(streams, key=lambda c: c.size, reverse=True):
        if excess <= 0 and content.size <= MAX_INLINE_STREAM_BYTES:
            break
        moved.append(content)
        excess -= content.size
    if not moved:
        return result

    offloaded = offload_contents(moved, blobs)
    return msgspec.structs.replace(
        result,
        compile=_replace_step_outputs(result.compile, offloaded),
        execute=_replace_step_outputs(result.execute, offloaded),
        output_files={path: offloaded.get(c.digest, c) for path, c in result.output_files.items()},
    )


def offload_contents(contents: Iterable[Content], blobs: BlobStore) -> dict[Digest, Content]:
    """Store the inline ones among these contents as blobs, and return the references to those, by digest."""
    inline = {content: content.inline for content in contents if content.inline}
    if inline:
        blobs.put_all([SmallBlob(data, ()) for data in inline.values()])
    return {content.digest: msgspec.structs.replace(content, inline=None) for content in inline}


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
