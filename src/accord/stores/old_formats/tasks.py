"""Reads the tasks and batches of any release.

These conversions need nothing but the document, so a restore applies them before it stores one.
"""

from __future__ import annotations

from accord.core.lifecycle.batch import Batch
from accord.core.model.serialization import Decoder, encode
from accord.core.model.task import Task
from accord.stores.old_formats import v0_2, v0_3
from accord.stores.old_formats.values import Document, decode_document, expect_valid_document

_decode_task = Decoder(Task)
_decode_batch = Decoder(Batch)


def read_task(data: bytes) -> Task:
    """Raises Corrupt."""
    task = decode_document(data)
    with expect_valid_document():
        has_changed = _convert_spec(task["spec"])
    return _decode_task(encode(task) if has_changed else data)


def read_batch(data: bytes) -> Batch:
    """Raises Corrupt."""
    batch = decode_document(data)
    with expect_valid_document():
        batch.setdefault("quotes_values", False)  # up to 0.7
        for task in filter(None, (batch["template"], batch["reduce"])):
            _convert_spec(task["spec"])
    return _decode_batch(encode(batch))


def _convert_spec(spec: Document) -> bool:
    """Return whether it has changed."""
    return v0_3.split_case_pack(spec) | v0_2.convert_own_tests(spec)
