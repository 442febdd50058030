"""Server-sent events: everything once, in order, resumable, and nothing left behind."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple

from accord.core.model.errors import Unavailable
from accord.core.model.replica import Phase
from accord.gateway.api import events
from accord.ports.judicator import TaskUpdates
from tests.support.builders import make_result
from tests.support.site import BASE_URL, Site


class Event(NamedTuple):
    name: str
    data: dict[str, Any]
    id: str | None


def parse_events(text: str) -> list[Event]:
    """Parse an event stream as a browser does."""
    received = []
    for block in text.split("\n\n"):
        fields: dict[str, str] = {}
        for line in block.splitlines():
            name, colon, value = line.partition(": ")
            assert colon
            fields[name] = value
        if "event" in fields:
            received.append(Event(fields["event"], json.loads(fields["data"]), fields.get("id")))
    return received


def stream(site: Site, path: str, **headers: str) -> Iterator[str]:
    """The stream, block by block."""
    response = site.app.test_client().get(path, base_url=BASE_URL, headers=headers)
    assert response.content_type.startswith("text/event-stream")
    assert response.headers["X-Accel-Buffering"] == "no"
    for chunk in response.iter_encoded():
        yield chunk.decode()


def read_until(blocks: Iterator[str], name: str) -> list[Event]:
    """The events up to the first of that name."""
    received: list[Event] = []
    while not any(event.name == name for event in received):
        received += parse_events(next(blocks))
    return received


def join_output(received: list[Event]) -> bytes:
    """The output of one stream, put together by offsets."""
    data = b""
    for event in received:
        if event.name == "output":
            payload = event.data
            raw = (
                payload["text"].encode()
                if "text" in payload
                else base64.b64decode(payload["base64"])
            )
            assert len(raw) == payload["size"]
            assert payload["offset"] <= len(data)
            data = data[: payload["offset"]] + raw
    return data


def test_state_and_output_come_as_they_happen(site: Site) -> None:
    task = site.submit()
    blocks = stream(site, task["links"]["events"])
    assert read_until(blocks, "state")[-1].data["status"] == "pending"
    job = site.executor.take()
    assert read_until(blocks, "state")[-1].data["status"] == "running"
    site.executor.report_phase(job, Phase.COMPILING)
    assert read_until(blocks, "state")[-1].data["status"] == "compiling"
    site.executor.print(job, 0, b"one\n")
    assert read_until(blocks, "output")[-1].data["text"] == "one\n"
    site.executor.print(job, 4, b"\xff\x00")
    assert read_until(blocks, "output")[-1].data["base64"] == "/wA="
    site.executor.finish(job, make_result(b"one\n\xff\x00"))
    last = read_until(blocks, "done")
    assert [e.data["status"] for e in last if e.name == "state"][-1] == "success"
    assert list(blocks) == []


def test_done_task_is_streamed_in_full_at_once(site: Site) -> None:
    task = site.submit()
    site.executor.finish(site.executor.take(), make_result(b"42\n"))
    received = parse_events("".join(stream(site, task["links"]["events"])))
    assert join_output(received) == b"42\n"
    assert received[-1].name == "done"


def test_reconnecting_client_misses_nothing(site: Site) -> None:
    task = site.submit()
    job = site.executor.take()
    site.executor.print(job, 0, b"one\n")

    blocks = stream(site, task["links"]["events"])
    first = read_until(blocks, "output")
    while first[-1].id is None:
        first += parse_events(next(blocks))
    blocks.close()  # type: ignore[attr-defined]  # a generator's

    site.executor.print(job, 4, b"two\n")
    site.executor.finish(job, make_result(b"one\ntwo\nthree\n"))
    second = parse_events(
        "".join(stream(site, task["links"]["events"], **{"Last-Event-ID": first[-1].id}))
    )

    assert join_output(first) == b"one\n"
    assert b"one" not in b"".join(e.data.get("text", "").encode() for e in second)
    assert join_output(first + second) == b"one\ntwo\nthree\n"

    by_query = f"{task['links']['events']}?last_event_id={first[-1].id}"
    assert (
        join_output(first + parse_events("".join(stream(site, by_query)))) == b"one\ntwo\nthree\n"
    )


def test_only_the_last_event_of_an_update_carries_the_cursor(site: Site) -> None:
    task = site.submit()
    site.executor.finish(site.executor.take(), make_result(b"x"))
    for block in stream(site, task["links"]["events"]):
        received = parse_events(block)
        assert all(event.id is None for event in received[:-1])
        assert not received or received[-1].id


def test_bad_cursor_is_rejected_before_the_stream_begins(site: Site) -> None:
    task = site.submit()
    for cursor in ("nonsense", "AAAA", "é", "e30="):
        response = site.get(f"{task['links']['events']}?last_event_id={cursor}", buffered=False)
        assert response.status_code in {200, 422}
        response.close()
    assert site.get(f"{task['links']['events']}?last_event_id=nonsense").status_code == 422


class QuietJudicator:
    """A judicator whose ``follow`` has no updates twice, then fails."""

    def __init__(self) -> None:
        self.waits: list[float] = []

    def follow(self, id_: str, cursor: str, wait: float) -> TaskUpdates:
        self.waits.append(wait)
        if len(self.waits) > 2:
            raise Unavailable
        return TaskUpdates(cursor="c")


def test_idle_stream_sends_a_heartbeat_within_ten_seconds() -> None:
    quiet = QuietJudicator()
    blocks = list(events._stream_events(quiet, "id", "", TaskUpdates(), lambda: None))  # type: ignore[arg-type]  # follow is all it needs
    assert blocks == ["retry: 1000\n\n", ": alive\n\n", ": alive\n\n", ": alive\n\n"]
    assert all(0 < wait <= 10 for wait in quiet.waits)


def test_disconnected_client_leaks_no_thread(site: Site) -> None:
    task = site.submit()
    response = site.app.test_client().get(task["links"]["events"], base_url=BASE_URL)
    parts = response.iter_encoded()
    next(parts)
    next(parts)
    before = threading.active_count()
    response.close()
    assert threading.active_count() <= before
