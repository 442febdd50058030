"""The part of the client that speaks of batches: many tasks that are submitted together."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from accord.client.errors import AccordClientError
from accord.client.events import parse_frames
from accord.client.model import Batch
from accord.client.specs import plain
from accord.client.transport import LARGEST_REQUEST, Transport, fresh_key, listed, waited

_PATH = "/api/v1/batches"
_LINES = "application/x-ndjson"
_PIECE = 64 * 1024
"""Bytes of a stream that are sent at once, about."""
_LONGEST_QUERY = 12 * 1024
"""Bytes of a finishing task that still find room in an address."""
TIME_TO_STORE = 300.0
"""Seconds that a long stream, or a problem, may take to be stored after it was sent."""

Line = str | bytes | Mapping[str, Any]
"""A task of a stream: its spec, or the JSON of one."""


class BatchMethods:
    """The methods of ``Client`` for batches."""

    _http: Transport

    def create_batch(
        self,
        *,
        tasks: Sequence[Mapping[str, Any]] | None = None,
        template: Mapping[str, Any] | None = None,
        parameters: Mapping[str, Mapping[str, Any]] | None = None,
        csv: str | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        finish: Mapping[str, Any] | None = None,
        cushion: int | None = None,
        open: bool = False,  # noqa: A002  # the API's name
        key: str | None = None,
        **more: Any,
    ) -> Batch:
        """Submit tasks together: a list of at most 10,000 (``stream_batch`` takes any number), or
        a template and what it varies in.

        ``parameters`` are ``{"n": {"range": [start, stop]}}`` (stop excluded) or
        ``{"c": {"list": [...]}}``; of several, their grid. ``csv`` is a table with a header line.
        ``spec`` makes templates, tasks and ``finish``, the task that runs on the results of all.
        With ``open``, tasks may be added until it is closed. ``key`` makes a repeated submission
        the same batch; where none is given a fresh one is made. Raises Invalid, naming the field.
        """
        document = {
            "tasks": None if tasks is None else list(tasks),
            "template": template,
            "parameters": parameters,
            "csv": csv,
            "name": name or None,
            "labels": labels or None,
            "finish": finish,
            "cushion": cushion,
            "open": open or None,
            **more,
        }
        given = {field: value for field, value in document.items() if value is not None}
        sent = self._http.fitting(given)
        if tasks and len(json.dumps(sent)) > LARGEST_REQUEST:
            return self.stream_batch(key=key, **sent)
        return self._batch(
            "POST", _PATH, headers={"Idempotency-Key": key or fresh_key()}, json=sent
        )

    def stream_batch(
        self,
        tasks: Iterable[Line],
        *,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        finish: Mapping[str, Any] | None = None,
        open: bool = False,  # noqa: A002  # the API's name
        key: str | None = None,
        **more: Any,
    ) -> Batch:
        """Submit any number of tasks, as they come: specs, or lines of JSON.

        No more of them is held in memory than a piece of the stream. A list, or whatever else
        can be gone through again, is sent again where the connection breaks; what can be gone
        through only once raises Unreachable: call this again with the same ``key`` and the same
        tasks, and none of them runs twice.
        """
        key = key or fresh_key()
        query = _query(name=name, labels=labels, finish=finish, open=open, **more)
        if len(quote(query.get("finish", ""))) > _LONGEST_QUERY:
            batch = self.create_batch(
                tasks=[], name=name, labels=labels, finish=finish, open=True, key=key, **more
            )
            return self.extend_batch(batch.id, tasks, at=0, close=not open)
        return self._upload(_PATH, tasks, query, {"Idempotency-Key": key})

    def extend_batch(
        self, id_: str, tasks: Iterable[Line], *, close: bool = False, at: int | None = None
    ) -> Batch:
        """Add tasks to an open batch, and close it if asked to. They come as for
        ``stream_batch``.

        ``at`` is the place of the first, the batch's ``total`` so far: what is there already is
        not added again, so a call may be repeated. Where it is left out it is asked for: only one
        may add at a time. Conflict where the batch is closed, or holds another task there.
        """
        first = self.batch(id_).total if at is None else at
        query = {"at": str(first), **({"close": "true"} if close else {})}
        return self._upload(_path(id_) + "/tasks", tasks, query, {})

    def _upload(
        self, path: str, tasks: Iterable[Line], query: Mapping[str, Any], headers: Mapping[str, str]
    ) -> Batch:
        again = iter(tasks) is not tasks
        body = _Body(tasks)
        batch = self._batch(
            "POST",
            path,
            repeat=again,
            params=query,
            headers={"Content-Type": _LINES, **headers},
            content=body,
            extra_time=TIME_TO_STORE,
        )
        _check_all_arrived(batch, int(query.get("at", 0)) + body.lines)
        return batch

    def close_batch(self, id_: str) -> Batch:
        """Add no more to it: it is done once all of its tasks are. A repeat is no error."""
        return self._batch("POST", _path(id_) + "/close")

    def batch(self, id_: str, wait: float = 0.0) -> Batch:
        """Return the batch; with ``wait``, as soon as it is done or after that many seconds."""
        path = _path(id_) + (f"?wait={wait:g}" if wait > 0 else "")
        return self._batch("GET", path, extra_time=wait)

    def wait_batch(self, id_: str, timeout: float | None = None) -> Batch:
        """Wait until a batch is done or cancelled, and return it. Raises TimeoutError."""
        return waited(self._http, self.batch, id_, timeout)

    def batches(self, *, limit: int | None = None, **filters: Any) -> Iterator[Batch]:
        """Yield batches, newest first, fetched page by page. Filters are those of the API:

        ``user``, ``label``, ``live`` ("true", "false"), ``since``, ``until``, ``text``.
        """
        for item in listed(self._http, _PATH, limit, filters):
            yield Batch.from_json(item)

    def cancel_batch(self, id_: str) -> Batch:
        """Ask for the end of it and its tasks. Raises Conflict where it is done."""
        return self._batch("DELETE", _path(id_))

    def retry_batch(self, id_: str, **changes: Any) -> Batch:
        """Run the tasks of a batch again that did not succeed, in the same batch; with changes as
        ``Client.retry`` takes them.
        """
        if not (given := changed(changes)):
            return self._batch("POST", _path(id_) + "/retry")
        id_ = self.batch(id_).id  # "last" may be another one later
        self._replayed(_path(id_), given)
        return self.batch(id_)

    def _replayed(self, path: str, changes: Mapping[str, Any] | None) -> list[str]:
        """Submit all tasks below a path again; the new tasks' ids."""
        ids: list[str] = []
        until = None
        while True:
            done = self._http.json("POST", f"{path}/replay", params={"until": until}, json=changes)
            ids += done["tasks"]
            until = done["until"]
            if not done["left"]:
                return ids

    def purge_batch(self, id_: str) -> None:
        """Remove a done batch with its tasks for good."""
        self._http.request("POST", _path(id_) + "/purge", repeat=False)

    def batch_results(self, id_: str, after: str = "") -> Iterator[dict[str, Any]]:
        """Yield its tasks in order of their places, in whatever state they are, one by one.

        Each has ``id``, ``index``, ``parameters``, ``labels``, ``status``, ``score``, ``error`` with its
        ``error_class`` and ``error_code``, ``exit_code``, ``stdout`` (the beginning as text), times in
        seconds, ``peak_memory`` in bytes and ``files``. ``after`` is the id of a task: only those behind it
        come. A connection that breaks is made anew and goes on where it stopped.
        """
        last = after

        def go_on() -> Iterator[dict[str, Any] | None]:
            nonlocal last
            params = {"after": last} if last else {}
            for line in self._http.lines(_path(id_) + "/results", params=params):
                result = json.loads(line)
                last = result["id"]
                yield result
            yield None

        for result in self._http.lasting(go_on, lambda found: found is None):
            if result is not None:
                yield result

    def batch_frame(self, id_: str) -> Any:
        """Return the results as a DataFrame of pandas, with a column for each parameter. Raises ImportError
        where pandas is not installed.
        """
        import pandas as pd

        return pd.DataFrame(map(row_of, self.batch_results(id_)))

    def batch_events(self, id_: str) -> Iterator[Batch]:
        """Yield the batch now, then after each change (at most twice a second), until it is done."""

        def go_on() -> Iterator[Batch]:
            headers = {"Accept": "text/event-stream"}
            for frame in parse_frames(self._http.lines(_path(id_) + "/events", headers=headers)):
                if frame.kind == "state":
                    yield Batch.from_json(frame.document)

        yield from self._http.lasting(go_on, lambda batch: batch.done)

    def _batch(self, method: str, path: str, *, repeat: bool = True, **options: Any) -> Batch:
        return Batch.from_json(self._http.json(method, path, repeat=repeat, **options))


def _check_all_arrived(batch: Batch, wanted: int) -> None:
    """A chunked body that loses its end on the way looks like a shorter one: only we know better."""
    if batch.total < wanted:
        raise AccordClientError(
            f"Batch {batch.id} has only {batch.total} of {wanted} tasks, because the connection "
            "was lost. Submit the other tasks as another batch."
        )


class _Body:
    """A stream of tasks in pieces of lines; may be gone through as often as its tasks may."""

    def __init__(self, tasks: Iterable[Line]) -> None:
        self._tasks = tasks
        self.lines = 0
        """Tasks that were given out, the last time that it was gone through."""

    def __iter__(self) -> Iterator[bytes]:
        piece = bytearray()
        self.lines = 0
        for task in self._tasks:
            line = _line(task)
            self.lines += not line.isspace()
            piece += line
            if len(piece) >= _PIECE:
                yield bytes(piece)
                piece.clear()
        if piece:
            yield bytes(piece)


def _line(task: Line) -> bytes:
    if isinstance(task, Mapping):
        return json.dumps(task, separators=(",", ":")).encode() + b"\n"
    data = task.encode() if isinstance(task, str) else task
    return data if data.endswith(b"\n") else data + b"\n"


def row_of(line: Mapping[str, Any]) -> dict[str, Any]:
    """Return a line of results as a row of a table. A parameter with the name of another column is marked.

    >>> row_of({"id": "01J", "index": 0, "parameters": {"n": 7, "id": 8}, "labels": {"a": "b"}, "files": {}})
    {'index': 0, 'id': '01J', 'n': 7, 'parameters.id': 8, 'labels': 'a:b', 'files': ''}
    """
    found = {"index": line["index"], "id": line["id"]}
    for name, value in line["parameters"].items():
        found[f"parameters.{name}" if name in line else name] = value
    found |= {name: value for name, value in line.items() if name != "parameters"}
    labels = (f"{key}:{value}" for key, value in line.get("labels", {}).items())
    return {**found, "labels": " ".join(labels), "files": " ".join(line["files"])}


def changed(changes: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the body with these changes, or None if there are none."""
    return {name: plain(value) for name, value in changes.items() if value is not None} or None


def _query(
    *,
    name: str,
    labels: Mapping[str, str] | None,
    finish: Mapping[str, Any] | None,
    open: bool,  # noqa: A002  # the API's name
    **more: Any,
) -> dict[str, Any]:
    query = {
        "name": name,
        "label": [f"{key}:{value}" for key, value in (labels or {}).items()],
        "open": "true" if open else "",
        **{
            field: value if isinstance(value, str) else json.dumps(value)
            for field, value in {"finish": finish, **more}.items()
            if value is not None
        },
    }
    return {field: value for field, value in query.items() if value}


def _path(id_: str) -> str:
    return f"{_PATH}/{quote(id_, safe='')}"
