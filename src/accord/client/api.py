"""The client: one method for each thing that the API does."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Self
from urllib.parse import quote

from accord.client.batches import changed
from accord.client.errors import AccordClientError
from accord.client.events import parse_events
from accord.client.model import Case, Event, Executor, Judicator, Server, Task
from accord.client.problems.courses import CourseMethods
from accord.client.specs import EnvValue, Source, Uploaded, spec
from accord.client.transport import HELD, Transport, fresh_key, listed, waited

DEFAULT_URL = "http://127.0.0.1:7000"
_ENVIRONMENTS = "/api/v1/environments"
_LARGE = 1 << 20
"""Bytes beyond which a content does not travel in the document of its task."""


class Client(CourseMethods):
    """Speaks to a gateway. Use it as a context manager, or close it when done.

    ``url`` and ``token`` default to ``ACCORD_URL`` (else a platform on this machine) and
    ``ACCORD_TOKEN``. An address may be ``HOST:PORT`` alone. ``timeout`` is for one answer, in seconds.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        timeout: float = 30.0,
        transport: Callable[[str, str | None, float], Transport] = Transport,
    ) -> None:
        url = url or os.environ.get("ACCORD_URL") or DEFAULT_URL
        token = token or os.environ.get("ACCORD_TOKEN") or None
        if "://" not in url:
            url = f"http://{url}"
        self.url = url.rstrip("/")
        self._http = transport(url, token, timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections; may be called twice."""
        self._http.close()

    def submit(
        self,
        source: Source | None = None,
        *,
        language: str | None = None,
        archive: bytes | Uploaded | None = None,
        data: bytes | Uploaded | None = None,
        stdin: str | bytes | Uploaded | None = None,
        args: Sequence[str] = (),
        env: Mapping[str, EnvValue] | None = None,
        compile: str | Sequence[str] | None = None,  # noqa: A002  # the API's name
        execute: str | Sequence[str] | None = None,
        limits: Mapping[str, float] | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        priority: int = 0,
        outputs: Sequence[str] = (),
        redundancy: Mapping[str, Any] | None = None,
        key: str | None = None,
        wait: float = 0.0,
        **more: Any,
    ) -> Task:
        """Submit a task and return it, usually still pending; with ``wait``, at its end or after that many
        seconds (at most 60).

        ``source`` is one file's text or several files by path; ``archive`` a zip instead.
        ``language`` fills in the commands; else ``execute`` (and ``compile``) say what to run: a
        string is a script for bash, a list a program with its arguments. ``limits`` are those of
        the execute step. A value of ``env`` may be ``{"secret": value}``: it is for the program alone, and
        reads back masked. ``redundancy`` has it run more than once and the results compared, as by
        ``{"min_quorum": 2, "comparator": "lines"}``. Of what the API takes besides, ``expected`` is what
        it must print, ``check`` the form of its output, and ``cases`` has it run for many inputs, as by
        ``[{"stdin": "1 2", "expected": "3", "points": 10}]``. ``key`` makes a repeated submission the same
        task; where none is given a fresh one is made, so that a lost answer does not make two
        tasks. Raises Invalid, naming the field, Unreachable and the other errors of this package.
        """
        document = spec(
            source,
            archive=archive and self.content(archive),
            data=data and self.content(data),
            stdin=stdin and self.content(stdin),
            language=language,
            args=args,
            env=env,
            compile=compile,
            execute=execute,
            limits=limits,
            name=name,
            labels=labels,
            priority=priority,
            outputs=outputs,
            redundancy=redundancy,
            **more,
        )
        headers = {"Idempotency-Key": key or fresh_key()}
        options = {"headers": headers, "json": self._http.fitting(document), "extra_time": wait}
        path = "/api/v1/tasks" + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("POST", path, repeat=True, **options))

    def content(self, value: str | bytes | Uploaded) -> bytes | Uploaded:
        """Return a content as tasks take it. One of more than 1 MiB is uploaded first."""
        if isinstance(value, str):
            value = value.encode()
        if isinstance(value, bytes) and len(value) > _LARGE:
            return self.upload(io.BytesIO(value))
        return value

    def sharing(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """Return a task whose large contents are uploaded, so that many tasks can have them."""
        found: dict[str, Any] = self._http.without_texts(document)
        return found

    def upload(self, file: str | Path | IO[bytes]) -> dict[str, str]:
        """Upload a file of any size and return what stands for its content in tasks: ``{"sha256": …}``.

        It may stand wherever a text may: as a source or one of its files, as ``stdin``, as what is
        expected, and a zip as ``data``. What is there already is not sent again. A broken connection is made
        anew, and the upload goes on. A content that no task names is kept for a day.
        """
        if not isinstance(file, str | Path):
            return {"sha256": self._http.upload(file)}
        with Path(file).open("rb") as opened:
            return {"sha256": self._http.upload(opened)}

    def run(
        self,
        source: Source | None = None,
        *,
        timeout: float | None = None,
        **options: Any,
    ) -> Task:
        """Submit and wait for the end; takes what ``submit`` takes."""
        held = HELD if timeout is None else min(timeout, HELD)
        task = self.submit(source, wait=held, **options)
        if task.done:
            return task
        return self.wait(task.id, None if timeout is None else timeout - held)

    def get(self, id_: str, wait: float = 0.0) -> Task:
        """Return the task; with ``wait``, as soon as it is done or after that many seconds."""
        path = _path(id_) + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("GET", path, repeat=True, extra_time=wait))

    def wait(self, id_: str, timeout: float | None = None) -> Task:
        """Wait for the end of a task and return it. Raises TimeoutError after ``timeout`` seconds."""
        return waited(self._http, self.get, id_, timeout)

    def cancel(self, id_: str) -> Task:
        """Ask for its end. The answer is cancelling, or cancelled. Conflict where it is done."""
        return Task.from_json(self._http.json("DELETE", _path(id_), repeat=True))

    def retry(self, id_: str, **changes: Any) -> Task:
        """Return a new task of the same content, but for the ``changes``: ``source``, ``stdin``, ``args``,
        ``env``, ``limits``, ``network``, ``deadline``, ``priority``, ``retry``, ``check`` or ``expected``,
        as the API has them.
        """
        path = _path(id_) + "/retry"
        return Task.from_json(self._http.json("POST", path, json=changed(changes)))

    def dead(self) -> Sequence[Mapping[str, Any]]:
        """Return the dead letters in groups that failed alike: ``name``, ``number``, ``why``, ``latest``."""
        groups: Sequence[Mapping[str, Any]] = self._http.json("GET", "/api/v1/dead", repeat=True)[
            "items"
        ]
        return groups

    def replay(self, group: str, **changes: Any) -> list[str]:
        """Submit the tasks of a group of dead letters once more, as ``retry`` does. Return the new ids."""
        return self._replayed(f"/api/v1/dead/{quote(group, safe='')}", changed(changes))

    def purge(self, id_: str) -> None:
        """Remove a done task for good."""
        self._http.request("POST", _path(id_) + "/purge", repeat=False)

    def explain(self, id_: str) -> str:
        """Return the reason for its state, and the next step."""
        return str(self._http.json("GET", _path(id_) + "/explain", repeat=True)["explanation"])

    def certificate(self, id_: str) -> bytes:
        """Return a certificate of its result, freshly signed; keep the exact bytes as a file.

        Conflict while it is open, and where it ended without a result that was agreed on.
        """
        return self._http.request("GET", _path(id_) + "/certificate", repeat=True).content

    def cases(self, id_: str, *, failed: bool = False) -> Iterator[Case]:
        """Yield the results of a task's cases, or only the failed ones. There may be thousands, of which the
        task itself has at most 100.
        """
        after: int | None = 0
        while after is not None:
            query = {"after": after, "failed": failed}
            page = self._http.json("GET", f"{_path(id_)}/cases", repeat=True, params=query)
            yield from map(Case.from_json, page["items"])
            after = page["next"]

    def file(self, id_: str, name: str, start: int = 0, replica: int | None = None) -> bytes:
        """Return the exact bytes of source, stdin, stdout, stderr, … or ``outputs/PATH``.

        Unlike the task's ``stdout``, nothing is cut or replaced. They are the task's result;
        ``replica`` names the run whose output is wanted instead.
        """
        headers = {"Range": f"bytes={start}-"} if start else {}
        of = "" if replica is None else f"?replica={replica}"
        path = f"{_path(id_)}/files/{quote(name)}{of}"
        try:
            return self._http.request("GET", path, repeat=True, headers=headers).content
        except AccordClientError as error:
            if start and error.status == 416:  # nothing lies beyond its end
                return b""
            raise

    def events(self, id_: str, after: str = "") -> Iterator[Event]:
        """Yield changes of state and live output as they come, until the task is done.

        A connection that breaks is made anew and goes on where it stopped.
        """
        last = after
        id_ = self.get(id_).id  # "last" may be another one later

        def go_on() -> Iterator[Event]:
            nonlocal last
            for event in self._events_once(id_, last):
                last = event.id or last
                yield event

        yield from self._http.lasting(go_on, lambda event: event.kind == "done")

    def _events_once(self, id_: str, after: str) -> Iterator[Event]:
        headers = {"Accept": "text/event-stream"}
        if after:
            headers["Last-Event-ID"] = after
        return parse_events(self._http.lines(_path(id_) + "/events", headers=headers))

    def list(self, *, limit: int | None = None, **filters: Any) -> Iterator[Task]:
        """Yield tasks, newest first, fetched page by page. Filters are those of the API:

        ``status``, ``user``, ``batch``, ``label``, ``since``, ``until``, ``text``, ``dead``, ``order``.
        """
        for item in listed(self._http, "/api/v1/tasks", limit, filters):
            yield Task.from_json(item)

    def count(self, **filters: Any) -> int:
        """Return the number of tasks, by the filters of ``list``; from 10,000 on there may be more."""
        query = {**filters, "limit": 1}
        return int(self._http.json("GET", "/api/v1/tasks", repeat=True, params=query)["total"])

    # -- environments ----------------------------------------------------------------------

    def environments(self) -> Sequence[Mapping[str, Any]]:
        """Return your environments, each with ``name``, ``python``, ``size`` and ``sha256``."""
        page = self._http.json("GET", _ENVIRONMENTS, repeat=True)
        found: Sequence[Mapping[str, Any]] = page["items"]
        return found

    def put_environment(
        self,
        name: str,
        archive: str | Path | IO[bytes],
        python: str = "",
        *,
        interpreter: bool = False,
    ) -> None:
        """Keep Python packages as an environment. ``archive`` is a .tar.gz file of a folder with them, and
        ``python`` the version that they need, such as 3.11. With ``interpreter``, the folder has this
        Python as ``.python/bin/python3``. Tasks name it: ``environment="sci"``.
        """
        document = {**self.upload(archive), "python": python, "interpreter": interpreter}
        path = f"{_ENVIRONMENTS}/{quote(name, safe='')}"
        self._http.json("PUT", path, repeat=True, json=document)

    def delete_environment(self, name: str) -> None:
        """Delete an environment. Tasks that have it keep it."""
        self._http.request("DELETE", f"{_ENVIRONMENTS}/{quote(name, safe='')}", repeat=False)

    # -- the platform ----------------------------------------------------------------------

    def executors(self) -> Sequence[Executor]:
        """Return all executors that are known."""
        page = self._http.json("GET", "/api/v1/executors", repeat=True)
        return [Executor.from_json(item) for item in page["items"]]

    def languages(self) -> Sequence[str]:
        """Return the languages that can be run now."""
        found = self._http.json("GET", "/api/v1/languages", repeat=True)["items"]
        return [one["name"] for one in found if one["executors"]]

    def credit(self) -> Mapping[str, Mapping[str, float]]:
        """Return the credit of ``users`` and of the ``owners`` of executors. Only administrators see all."""
        answer = self._http.json("GET", "/api/v1/credit", repeat=True)
        return answer if isinstance(answer, Mapping) else {}

    def storage(self) -> Mapping[str, Any]:
        """Return the bytes that you have stored, and your limit. Administrators see all in ``items``."""
        found: Mapping[str, Any] = self._http.json("GET", "/api/v1/storage", repeat=True)
        return found

    def judicators(self) -> Sequence[Judicator]:
        """Return all judicators."""
        page = self._http.json("GET", "/api/v1/judicators", repeat=True)
        return [Judicator.from_json(item) for item in page["items"]]

    def servers(self) -> Sequence[Server]:
        """Return the members of etcd and MongoDB in a cluster; none on a platform of one machine."""
        page = self._http.json("GET", "/api/v1/judicators", repeat=True)
        return [Server.from_json(item) for item in page["servers"]]

    def steer(self, executor: str, verb: str) -> Executor:
        """``drain``, ``quarantine``, ``release`` or ``forget`` an executor."""
        path = f"/api/v1/executors/{quote(executor, safe='')}/{quote(verb, safe='')}"
        return Executor.from_json(self._http.json("POST", path))

    def pools(self) -> Sequence[Mapping[str, Any]]:
        """Return the pools of executors, each with ``wanted`` and the latest ``decisions``."""
        found: Sequence[Mapping[str, Any]] = self._http.json("GET", "/api/v1/pools", repeat=True)[
            "items"
        ]
        return found

    def pool(self, name: str) -> Mapping[str, Any]:
        """Return one pool of executors."""
        path = f"/api/v1/pools/{quote(name, safe='')}"
        found: Mapping[str, Any] = self._http.json("GET", path, repeat=True)
        return found

    def fix_pool(self, name: str, number: int | None) -> Mapping[str, Any]:
        """Keep a pool at a number of executors. None: its size follows the work again."""
        path = f"/api/v1/pools/{quote(name, safe='')}/fixed"
        verb, path = ("DELETE", path) if number is None else ("PUT", f"{path}/{number}")
        found: Mapping[str, Any] = self._http.json(verb, path, repeat=True)
        return found

    def cluster_key(self) -> str:
        """Return the public key that certificates are checked by, as PEM. It stays the same."""
        return self._http.request("GET", "/api/v1/key", repeat=True).text

    def mcp(self, message: str) -> str:
        """Return the answer to a message of the Model Context Protocol; empty for a notification."""
        body: dict[str, Any] = {
            "content": message.encode(),
            "headers": {"Idempotency-Key": fresh_key()},
        }
        return self._http.request("POST", "/mcp", repeat=True, extra_time=60.0, **body).text

    def health(self) -> Mapping[str, Any]:
        """Return the state of the gateway and its judicator; asked once, without repeats."""
        answer = self._http.json("GET", "/api/v1/health")
        return answer if isinstance(answer, Mapping) else {}


def _path(id_: str) -> str:
    return f"/api/v1/tasks/{quote(id_, safe='')}"
