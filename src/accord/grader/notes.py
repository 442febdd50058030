"""Tells the website about the replies of a call that have no task of their own.

A reward must not cost a further task or request, so these notes travel in the labels of the call's tasks.
A label is short, and a batch has few. The notes are therefore compressed, and spread over all the tasks.
"""

from __future__ import annotations

import base64
import itertools
import json
import zlib
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from typing import Literal

import msgspec

from accord.grader.tasks.excerpts import shorten

NOTES_LABEL_PREFIX = "notes."
"""The start of the labels with the chunks of a batch's notes. It is followed by the chunk's number."""
_CHUNK_CHARS = 128
_MAX_CHUNKS_PER_TASK = 12
"""A task has at most 32 labels, of 4 KiB in all, and needs some of them for itself."""
_MAX_REASON_CHARS = 300
_MAX_JSON_BYTES = 1 << 20


class ReplyNote(msgspec.Struct, frozen=True, array_like=True):
    """Some replies to one problem, and why they have no task. Equal replies share that of the first."""

    kind: Literal["equal", "no code", "skipped"]
    indexes: Sequence[int]
    """The positions of the replies in the call."""
    problem: str = ""
    reason: str = ""


def attach_notes(
    notes: Sequence[ReplyNote], task_labels: Sequence[MutableMapping[str, str]]
) -> None:
    """Add notes to the labels of a batch's tasks. If they do not all fit, the last ones are left out."""
    notes = [
        msgspec.structs.replace(note, reason=shorten(note.reason, _MAX_REASON_CHARS))
        for note in notes
    ]
    capacity = len(task_labels) * _MAX_CHUNKS_PER_TASK * _CHUNK_CHARS
    while notes:
        # Unlike msgspec's encoder, this one takes a reason that is not valid Unicode.
        data = json.dumps(msgspec.to_builtins(notes), ensure_ascii=False).encode(errors="replace")
        text = base64.b64encode(zlib.compress(data)).decode()
        if len(text) <= capacity and len(data) <= _MAX_JSON_BYTES:
            starts = range(0, len(text), _CHUNK_CHARS)
            for number, (start, labels) in enumerate(zip(starts, itertools.cycle(task_labels))):
                labels[f"{NOTES_LABEL_PREFIX}{number}"] = text[start : start + _CHUNK_CHARS]
            return
        notes = notes[: len(notes) * 3 // 4]


def read_notes(task_labels: Iterable[Mapping[str, str]]) -> list[ReplyNote]:
    """Return the notes in the labels of a batch's tasks, or none if a chunk is missing or malformed."""
    chunks = {name: value for labels in task_labels for name, value in labels.items()}
    names = (f"{NOTES_LABEL_PREFIX}{number}" for number in itertools.count())
    text = "".join(chunks[name] for name in itertools.takewhile(chunks.__contains__, names))
    try:
        # Anyone may have set the labels to anything, so the size is limited.
        data = zlib.decompressobj().decompress(base64.b64decode(text), _MAX_JSON_BYTES)
        return msgspec.json.decode(data, type=list[ReplyNote])
    except (ValueError, zlib.error, msgspec.DecodeError):
        return []
