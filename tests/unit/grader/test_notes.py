"""The notes about a call's replies that have no task."""

from __future__ import annotations

import base64
import hashlib
import zlib

import pytest

from accord.grader.notes import ReplyNote, attach_notes, read_notes

NOTES = [
    ReplyNote("no code", [8 * n, 8 * n + 3], hashlib.sha256(bytes(n)).hexdigest()[:12], "No code.")
    for n in range(500)
]


def test_the_notes_of_a_large_call_are_spread_over_its_tasks():
    labels: list[dict[str, str]] = [{} for _ in range(100)]
    attach_notes(NOTES, labels)

    assert read_notes(reversed(labels)) == NOTES
    assert max(map(len, labels)) == 1
    assert read_notes(labels[:1] + labels[2:]) == []


def test_notes_that_do_not_fit_leave_room_for_the_labels_of_the_task():
    labels: dict[str, str] = {}
    attach_notes(NOTES, [labels])

    kept = read_notes([labels])
    assert kept == NOTES[: len(kept)]
    assert len(kept) > 40
    assert len(labels) <= 16
    assert max(map(len, labels.values())) <= 128


def test_a_reason_need_not_be_valid_unicode():
    labels: dict[str, str] = {}
    attach_notes([ReplyNote("skipped", [0], "p", "é\ud800")], [labels])
    assert read_notes([labels]) == [ReplyNote("skipped", [0], "p", "é?")]


@pytest.mark.parametrize(
    "data", [b"[1]", b"\xff", b'[["equal",[0]]' + b" " * (2 << 20) + b"]"], ids=len
)
def test_malformed_or_huge_notes_are_ignored(data):
    assert read_notes([{"notes.0": base64.b64encode(zlib.compress(data)).decode()}]) == []
    assert read_notes([{"notes.0": "é"}]) == read_notes([{"notes.0": "AAAA"}]) == []
