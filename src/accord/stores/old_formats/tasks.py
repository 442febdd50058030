"""Reads the tasks and batches of any release.

These conversions need nothing but the document, so a restore applies them before it stores one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from accord.core.lifecycle.batch import Batch
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import Task
from accord.stores.old_formats import v0_2, v0_3
from accord.stores.old_formats.values import Document, decode_document, expect_valid_document

_decode_task = Decoder(Task)
_decode_batch = Decoder(Batch)


def read_task(data: bytes) -> Task:
    """Raises Corrupt."""
    return _decode_task(_convert_specs(data, lambda task: [task]))


def read_batch(data: bytes) -> Batch:
    """Raises Corrupt."""
    return _decode_batch(_convert_specs(data, lambda batch: [batch["template"], batch["reduce"]]))


def _convert_specs(
    data: bytes, list_tasks: Callable[[Document], Iterable[Document | None]]
) -> bytes:
    document = decode_document(data)
    has_changed = False
    with expect_valid_document():
        for task in filter(None, list_tasks(document)):
            has_changed |= v0_3.split_case_pack(task["spec"])
            has_changed |= v0_2.convert_own_tests(task["spec"])
    return encode(document) if has_changed else data
