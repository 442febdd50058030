"""An incremental parser for server-sent events."""

from __future__ import annotations

import base64
import dataclasses
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from accord.client.model import Event, Task


def parse_events(lines: Iterable[str]) -> Iterator[Event]:
    """Yield the task events in a stream of lines, skipping comments and unknown event types.

    >>> lines = ['event: output', 'data: {"stream": "stdout", "offset": 2, "text": "hi"}', '']
    >>> [(e.kind, e.stream, e.offset, e.data) for e in parse_events(lines)]
    [('output', 'stdout', 2, b'hi')]
    """
    for frame in parse_frames(lines):
        event = _to_event(frame)
        if event:
            yield event


@dataclasses.dataclass(frozen=True, kw_only=True)
class Frame:
    """A server-sent event of any type, with its JSON data decoded."""

    id: str
    kind: str
    document: Mapping[str, Any]


def parse_frames(lines: Iterable[str]) -> Iterator[Frame]:
    """Yield all events in a stream of lines, skipping comments.

    Each line is ``name:``, an optional space and a value. An empty line ends an event.

    >>> list(parse_frames([": alive", "", "event: done", "data: {}", ""]))
    [Frame(id='', kind='done', document={})]
    """
    fields: dict[str, str] = {}
    for line in lines:
        if line:
            name, _, value = line.partition(":")
            fields[name] = value.removeprefix(" ")
            continue
        if fields.get("event"):
            document = json.loads(fields.get("data", "{}"))
            yield Frame(id=fields.get("id", ""), kind=fields["event"], document=document)
        fields = {}


def _to_event(frame: Frame) -> Event | None:
    if frame.kind not in {"state", "output", "done"}:
        return None
    if frame.kind == "output":
        return _output_event(frame.id, frame.document)
    task = Task.from_json(frame.document) if frame.kind == "state" else None
    return Event(id=frame.id, kind=frame.kind, task=task)


def _output_event(event_id: str, document: Mapping[str, Any]) -> Event:
    text = document.get("text")
    return Event(
        id=event_id,
        kind="output",
        stream=str(document.get("stream", "")),
        offset=int(document.get("offset", 0)),
        data=text.encode() if text is not None else base64.b64decode(document.get("base64", "")),
        replica=int(document.get("replica", 0)),
    )
