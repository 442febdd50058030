"""The synchronous client, with one method per API operation."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Self
from urllib.parse import quote

from accord.client.batches import encode_changes
from accord.client.courses import CourseMethods
from accord.client.credentials import read_saved_tokens, read_saved_url
from accord.client.errors import AccordClientError, hide_password
from accord.client.events import parse_events
from accord.client.local_server import find_local_server, list_registered_servers
from accord.client.model import Case, Event, Executor, Judicator, StoreMember, Task
from accord.client.specs import EnvValue, Source, Step, UploadRef, spec
from accord.client.transport import (
    Transport,
    check_schedulable,
    new_idempotency_key,
    paginate,
    wait_until_done,
)

_ENVIRONMENTS_PATH = "/api/v1/environments"
_MAX_INLINE_BYTES = 1 << 20
"""Content larger than this is uploaded separately instead of being embedded in the task."""
_SUBMIT_WAIT_SECONDS = 1.0
"""How long the first request of ``Client.run`` waits for a result. The time is short, because the client
cannot cancel the task before the response brings its ID.
"""
_PROXY_KEY_PREFIX = "accord_proxy_"
"""An idempotency key with this prefix does not keep a task alive after its client has disconnected."""
_MCP_WAIT_SECONDS = 60.0
_MCP_COMMAND_SECONDS = 3600.0
"""The longest time for which an MCP tool runs a command in a workspace."""


def normalize_url(url: str) -> str:
    """Return a server's address with a scheme, and without a trailing slash."""
    return (url if "://" in url else f"http://{url}").rstrip("/")


def resolve_server(url: str | None, token: str | None) -> tuple[str, str | None]:
    """Return the URL and the token to use, with the defaults and the errors of ``Client``."""
    url = url or os.environ.get("ACCORD_URL") or read_saved_url() or find_local_server().url
    url = normalize_url(url)
    token = token or os.environ.get("ACCORD_TOKEN") or read_saved_tokens().get(url)
    recorded_tokens = {server.url: server.token for server in list_registered_servers()}
    return url, token or recorded_tokens.get(url)


class Client(CourseMethods):
    """A client of the gateway's HTTP API. Use it as a context manager, or call ``close``.

    ``url`` defaults to ``ACCORD_URL``, then to the one that ``accord config set url`` saved, then to
    your own server on this machine, on any port. If there is none, ``Unreachable`` is raised.
    ``HOST:PORT`` is accepted too.
    ``token`` defaults to ``ACCORD_TOKEN``, then to the one that ``accord user login`` saved for this URL.
    ``timeout`` is in seconds per response.
    """

    def __init__(
        self,
        url: str | None = None,
        token: str | None = None,
        *,
        timeout: float = 30.0,
        transport: Callable[[str, str | None, float], Transport] = Transport,
    ) -> None:
        self.url, token = resolve_server(url, token)
        self._http = transport(self.url, token, timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. Idempotent."""
        self._http.close()

    def tolerate_outages(
        self, seconds: float, on_outage: Callable[[], None] = lambda: None
    ) -> None:
        """Retry requests for ``seconds`` while the server is down.

        The default and minimum is nine seconds.

        ``on_outage`` is called when a request is still being retried after nine seconds.
        """
        self._http.outage_seconds = seconds
        self._http.on_outage = on_outage

    def submit(
        self,
        source: Source | None = None,
        *,
        language: str | None = None,
        archive: bytes | UploadRef | None = None,
        data: bytes | UploadRef | None = None,
        stdin: str | bytes | UploadRef | None = None,
        args: Sequence[str] = (),
        env: Mapping[str, EnvValue] | None = None,
        compile: Step | None = None,  # noqa: A002  # the API's name
        execute: Step | None = None,
        limits: Mapping[str, float] | None = None,
        name: str = "",
        labels: Mapping[str, str] | None = None,
        priority: int = 0,
        outputs: Sequence[str] = (),
        redundancy: Mapping[str, Any] | None = None,
        key: str | None = None,
        wait: float = 0.0,
        **extra_fields: Any,
    ) -> Task:
        """Submit a task and return it, usually still pending.

        With ``wait``, block until the task is done, for at most that many seconds (up to 60).

        ``source`` is the content of one file, or a mapping from path to content; ``archive`` is a zip file
        instead. ``language`` selects preset commands. Without it, give ``execute`` and optionally
        ``compile``: a string is a bash script, a list is a program and its arguments, and a mapping is
        a whole step, such as ``{"command": "make", "limits": {"wall": 300}}``. ``limits`` apply to
        the execute step. An ``env`` value of ``{"secret": value}`` is visible only to the program and is
        masked in responses. ``redundancy`` runs several replicas and compares their results, for example
        ``{"min_quorum": 2, "comparator": "lines"}``.

        Other keywords are passed on as API fields, such as ``expected`` (the expected output), ``check``
        (the output format) and ``cases`` (test cases, such as ``[{"stdin": "1 2", "expected": "3",
        "points": 10}]``).

        ``key`` is the idempotency key: submitting it again returns the same task. One is generated by
        default, so a lost response never creates a duplicate.

        Raises Invalid (naming the field), Unreachable, or another ``AccordClientError``.
        """
        document = spec(
            source,
            archive=archive and self.upload_if_large(archive),
            data=data and self.upload_if_large(data),
            stdin=stdin and self.upload_if_large(stdin),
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
            **extra_fields,
        )
        headers = {"Idempotency-Key": key or new_idempotency_key()}
        options = {
            "headers": headers,
            "json": self._http.shrink_to_fit(document),
            "extra_time": wait,
        }
        path = "/api/v1/tasks" + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("POST", path, idempotent=True, **options))

    def upload_if_large(self, value: str | bytes | UploadRef) -> bytes | UploadRef:
        """Return a value for a task's content field, uploading it first if it exceeds 1 MiB."""
        if isinstance(value, str):
            value = value.encode()
        if isinstance(value, bytes) and len(value) > _MAX_INLINE_BYTES:
            return self.upload(io.BytesIO(value))
        return value

    def upload_shared_content(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """Return a task spec with its large content uploaded, so that many tasks can share it."""
        shared_document: dict[str, Any] = self._http.offload_strings(document)
        return shared_document

    def upload(self, file: str | Path | IO[bytes], *, sha256: str = "") -> dict[str, str]:
        """Upload a file of any size and return a reference to it: ``{"sha256": …}``.

        The reference is accepted wherever content is: as a source or source file, ``stdin``, an expected
        output, or a zip for ``data``. Content that the server already has is not sent again, and an
        interrupted upload resumes. An upload that no task references is deleted after a day. Pass ``sha256``
        if you know it, so that the file is read only once.
        """
        if not isinstance(file, str | Path):
            return {"sha256": self._http.upload(file, sha256)}
        with Path(file).open("rb") as stream:
            return {"sha256": self._http.upload(stream, sha256)}

    def run(
        self,
        source: Source | None = None,
        *,
        timeout: float | None = None,
        cancel_on_disconnect: bool = False,
        **options: Any,
    ) -> Task:
        """Submit a task and wait until it is done. Takes the arguments of ``submit``.

        Raises Unschedulable if no known executor or pool can run it, and TimeoutError after
        ``timeout`` seconds.

        The timeout, Ctrl-C and asyncio's cancellation also cancel the task, unless you pass a ``key``.
        With ``cancel_on_disconnect``, the server cancels it if this process is killed, but also if the
        connection breaks.
        """
        first_wait = _SUBMIT_WAIT_SECONDS if timeout is None else min(timeout, _SUBMIT_WAIT_SECONDS)
        if (
            cancel_on_disconnect
        ):  # the submission has an idempotency key, so its wait cancels nothing
            first_wait = 0.0
        task = self.submit(source, wait=first_wait, **options)
        if task.done:
            return task
        check_schedulable(task)
        read = self._attach if cancel_on_disconnect else self.get
        remaining = None if timeout is None else timeout - first_wait
        try:
            return wait_until_done(self._http, read, task.id, remaining)
        except (AccordClientError, GeneratorExit):  # no further request can be sent, or is wanted
            raise
        except BaseException:
            if not options.get("key"):
                with suppress(AccordClientError):  # the task has just ended, or the server is down
                    self._http.json("DELETE", _task_path(task.id))
            raise

    def _attach(self, task_id: str, wait: float) -> Task:
        path = f"{_task_path(task_id)}/attach?wait={wait:g}"
        return Task.from_json(self._http.json("POST", path, idempotent=True, extra_time=wait))

    def get(self, task_id: str, wait: float = 0.0) -> Task:
        """Return a task. With ``wait``, block until it is done, for at most that many seconds.

        With ``wait``, raises Unschedulable if no known executor can run the task.
        """
        path = _task_path(task_id) + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("GET", path, idempotent=True, extra_time=wait))

    def wait(self, task_id: str, timeout: float | None = None) -> Task:
        """Wait until a task is done and return it.

        Raises Unschedulable if no known executor or pool can run it, and TimeoutError after
        ``timeout`` seconds.
        """
        return wait_until_done(self._http, self.get, task_id, timeout)

    def cancel(self, task_id: str) -> Task:
        """Cancel a task and return it, ``cancelling`` or ``cancelled``. Raises Conflict if it is done."""
        return Task.from_json(self._http.json("DELETE", _task_path(task_id), idempotent=True))

    def retry(self, task_id: str, **changes: Any) -> Task:
        """Submit a copy of a task and return the new task.

        ``changes`` override API fields: ``source``, ``stdin``, ``args``, ``env``, ``limits``, ``network``,
        ``deadline``, ``priority``, ``retry``, ``check`` or ``expected``.
        """
        path = _task_path(task_id) + "/retry"
        return Task.from_json(self._http.json("POST", path, json=encode_changes(changes)))

    def dead_letters(self) -> Sequence[Mapping[str, Any]]:
        """Return the groups of dead letters: ``name``, ``count``, ``failure_message`` and ``latest``."""
        groups: Sequence[Mapping[str, Any]] = self._http.json(
            "GET", "/api/v1/dead-letters", idempotent=True
        )["items"]
        return groups

    def replay(self, group: str, **changes: Any) -> list[str]:
        """Resubmit a group of dead letters, with ``changes`` as in ``retry``. Return the new task IDs."""
        return self._replay_all(
            f"/api/v1/dead-letters/{quote(group, safe='')}", encode_changes(changes)
        )

    def purge(self, task_id: str) -> None:
        """Permanently delete a task that is done."""
        self._http.request("POST", _task_path(task_id) + "/purge", idempotent=False)

    def explain(self, task_id: str) -> str:
        """Return an explanation of the task's status and of what happens next."""
        return str(
            self._http.json("GET", _task_path(task_id) + "/explain", idempotent=True)["explanation"]
        )

    def cases(self, task_id: str, *, failed: bool = False) -> Iterator[Case]:
        """Yield the results of all test cases, or only the failed ones. ``Task.cases`` holds at most 100."""
        after: int | None = 0
        while after is not None:
            query = {"after": after, "failed": failed}
            page = self._http.json(
                "GET", f"{_task_path(task_id)}/cases", idempotent=True, params=query
            )
            yield from map(Case.from_json, page["items"])
            after = page["next"]

    def file(self, task_id: str, name: str, start: int = 0, replica: int | None = None) -> bytes:
        """Return the bytes of ``source``, ``stdin``, ``stdout``, ``stderr``, … or ``outputs/PATH``.

        Unlike ``Task.stdout``, they are neither truncated nor decoded. ``start`` is a byte offset. Output
        comes from the task's result, unless ``replica`` gives a replica number.
        """
        headers = {"Range": f"bytes={start}-"} if start else {}
        query = "" if replica is None else f"?replica={replica}"
        path = f"{_task_path(task_id)}/files/{quote(name)}{query}"
        try:
            return self._http.request("GET", path, idempotent=True, headers=headers).content
        except AccordClientError as error:
            if start and error.status == 416:  # the offset is at or past the end of the file
                return b""
            raise

    def events(self, task_id: str, after: str = "") -> Iterator[Event]:
        """Yield status changes and live output until the task is done. Raises Unschedulable.

        A broken stream resumes after the last event received. ``after`` is an event ID to start from.
        """
        last_event_id = after
        task_id = self.get(task_id).id  # the alias "last" may mean a newer task later

        def resume() -> Iterator[Event]:
            nonlocal last_event_id
            for event in self._stream_events(task_id, last_event_id):
                last_event_id = event.id or last_event_id
                yield event
                if event.task:
                    check_schedulable(event.task)

        yield from self._http.resume_stream(resume, lambda event: event.kind == "done")

    def _stream_events(self, task_id: str, after: str) -> Iterator[Event]:
        headers = {"Accept": "text/event-stream"}
        if after:
            headers["Last-Event-ID"] = after
        return parse_events(self._http.lines(_task_path(task_id) + "/events", headers=headers))

    def list(self, *, limit: int | None = None, **filters: Any) -> Iterator[Task]:
        """Yield tasks, newest first, fetching pages as needed.

        Filters: ``status``, ``user``, ``batch``, ``label``, ``since``, ``until``, ``search``,
        ``dead_letter_group``, ``order``.
        """
        for item in paginate(self._http, "/api/v1/tasks", limit, filters):
            yield Task.from_json(item)

    def count(self, **filters: Any) -> int:
        """Count the tasks that match the filters of ``list``. From 10,000 on, this is a lower bound."""
        query = {**filters, "limit": 1}
        return int(self._http.json("GET", "/api/v1/tasks", idempotent=True, params=query)["total"])

    # -- environments ----------------------------------------------------------------------

    def environments(self, name: str = "") -> Sequence[Mapping[str, Any]]:
        """Return your environments, each with ``name``, ``python``, ``size``, ``sha256`` and ``image``.

        With ``name``, only that one is returned, if it exists.
        """
        environments = []
        query = {"name": name} if name else {}
        while True:
            page = self._http.json("GET", _ENVIRONMENTS_PATH, idempotent=True, params=query)
            environments += page["items"]
            if not page.get("next"):
                return environments
            query["cursor"] = page["next"]

    def put_environment(
        self,
        name: str,
        archive: str | Path | IO[bytes],
        python: str = "",
        *,
        interpreter: bool = False,
    ) -> None:
        """Store Python packages as an environment, which tasks select with ``environment=NAME``.

        ``archive`` is a .tar.gz of a directory of installed packages, and ``python`` is the version they
        need, such as 3.11. Set ``interpreter`` if the directory includes that Python as
        ``.python/bin/python3``.
        """
        document = {**self.upload(archive), "python": python, "interpreter": interpreter}
        path = f"{_ENVIRONMENTS_PATH}/{quote(name, safe='')}"
        self._http.json("PUT", path, idempotent=True, json=document)

    def put_image(
        self,
        name: str,
        manifest: bytes,
        *,
        reference: str = "",
        commands: Sequence[str] = (),
        python: str = "",
    ) -> None:
        """Store an OCI image as an environment. Its configuration and layers must have been uploaded.

        ``commands`` are the programs on its PATH, and ``python`` is the version of its ``python3``.
        ``accord.client.images.create_image_environment`` does all of this for an image's reference.
        """
        image = {"reference": reference, "commands": list(commands)}
        document = {**self.upload(io.BytesIO(manifest)), "python": python, "image": image}
        path = f"{_ENVIRONMENTS_PATH}/{quote(name, safe='')}"
        self._http.json("PUT", path, idempotent=True, json=document)

    def delete_environment(self, name: str) -> None:
        """Delete an environment. Existing tasks that use it are not affected."""
        self._http.request(
            "DELETE", f"{_ENVIRONMENTS_PATH}/{quote(name, safe='')}", idempotent=False
        )

    # -- the cluster -----------------------------------------------------------------------

    def executors(self) -> Sequence[Executor]:
        """Return all known executors."""
        page = self._get_listing("/api/v1/executors", idempotent=True)
        return [Executor.from_json(item) for item in page["items"]]

    def languages(self) -> Sequence[str]:
        """Return the languages that at least one executor can run now."""
        return list(self.language_details())

    def language_details(self) -> Mapping[str, Mapping[str, Any]]:
        """Return the languages that can run now, by name, each with the ``architecture`` and the
        versions of its ``executors``.
        """
        languages = self.language_listing()["items"]
        return {language["name"]: language for language in languages if language["executors"]}

    def language_listing(self) -> Mapping[str, Any]:
        """Return all languages as ``items``, with their ``toolchains``, and any ``differences``."""
        listing: Mapping[str, Any] = self._http.json("GET", "/api/v1/languages", idempotent=True)
        return listing

    def toolchains(self) -> Sequence[Mapping[str, Any]]:
        """Return the installed toolchains, the newest first. Only administrators may call this."""
        return list(self._http.json("GET", "/api/v1/toolchains", idempotent=True)["items"])

    def put_toolchain(self, name: str, installation: Mapping[str, Any]) -> None:
        """Install a toolchain whose archives have been uploaded, as ``accord language install`` does."""
        path = f"/api/v1/toolchains/{quote(name, safe='')}"
        self._http.json("PUT", path, idempotent=True, json=installation)

    def delete_toolchain(self, name: str) -> None:
        """Remove the toolchains of a name, or one as ``LANGUAGE@DIGEST``. Existing tasks keep theirs."""
        self._http.request("DELETE", f"/api/v1/toolchains/{quote(name, safe='')}", idempotent=False)

    def credit(self) -> Mapping[str, Mapping[str, float]]:
        """Return the credit of ``users`` and of the ``owners`` of executors. Only administrators see all."""
        response = self._http.json("GET", "/api/v1/credit", idempotent=True)
        return response if isinstance(response, Mapping) else {}

    def storage(self) -> Mapping[str, Any]:
        """Return your storage usage and quota in bytes. Administrators see all users in ``items``."""
        usage: Mapping[str, Any] = self._http.json("GET", "/api/v1/storage", idempotent=True)
        return usage

    def judicators(self) -> Sequence[Judicator]:
        """Return all judicators."""
        page = self._http.json("GET", "/api/v1/judicators", idempotent=True)
        return [Judicator.from_json(item) for item in page["items"]]

    def status(self) -> Mapping[str, Any]:
        """Return the ``problems`` that affect users, the judicators as ``items``, and the ``servers``.

        The request is not retried. Raises Unavailable, with the cause, if nothing can be listed.
        """
        return self._get_listing("/api/v1/judicators", idempotent=False)

    def _get_listing(self, path: str, *, idempotent: bool) -> Mapping[str, Any]:
        page = self._http.json("GET", path, idempotent=idempotent)
        if not isinstance(page, Mapping) or "items" not in page:
            raise AccordClientError(f"{hide_password(self.url)} is not an Accord server.")
        return page

    def servers(self) -> Sequence[StoreMember]:
        """Return the cluster's etcd and MongoDB members. A single-machine server has none."""
        page = self._http.json("GET", "/api/v1/judicators", idempotent=True)
        return [StoreMember.from_json(item) for item in page["servers"]]

    def control_executor(self, executor: str, action: str) -> Executor:
        """Apply an action to an executor: ``drain``, ``quarantine``, ``release`` or ``forget``.

        ``drain`` and ``quarantine`` stop it from getting new tasks, ``release`` undoes that, and
        ``forget`` removes a lost executor from the list.
        """
        path = f"/api/v1/executors/{quote(executor, safe='')}/{quote(action, safe='')}"
        return Executor.from_json(self._http.json("POST", path))

    def pools(self) -> Sequence[Mapping[str, Any]]:
        """Return the executor pools, each with its ``desired_size`` and latest ``decisions``."""
        pools: Sequence[Mapping[str, Any]] = self._http.json(
            "GET", "/api/v1/pools", idempotent=True
        )["items"]
        return pools

    def pool(self, name: str) -> Mapping[str, Any]:
        """Return an executor pool by name."""
        path = f"/api/v1/pools/{quote(name, safe='')}"
        pool: Mapping[str, Any] = self._http.json("GET", path, idempotent=True)
        return pool

    def pin_pool_size(self, name: str, size: int | None) -> Mapping[str, Any]:
        """Fix a pool's size at this number of executors. None resumes autoscaling."""
        path = f"/api/v1/pools/{quote(name, safe='')}/pinned-size"
        method, path = ("DELETE", path) if size is None else ("PUT", f"{path}/{size}")
        pool: Mapping[str, Any] = self._http.json(method, path, idempotent=True)
        return pool

    def mcp(self, message: str, *, idempotent: bool = False) -> str:
        """Send a Model Context Protocol message and return the response, empty for a notification.

        An ``idempotent`` message is sent again if the server fails. If the connection is closed during
        a tool call, the server stops the call's program.
        """
        return self._http.request(
            "POST",
            "/mcp",
            idempotent=idempotent,
            extra_time=_MCP_WAIT_SECONDS if idempotent else _MCP_COMMAND_SECONDS,
            content=message.encode(),
            headers={"Idempotency-Key": _PROXY_KEY_PREFIX + new_idempotency_key()},
        ).text

    @property
    def is_unsandboxed(self) -> bool:
        """True once a response has said that the server runs programs without a sandbox."""
        return self._http.is_unsandboxed

    def health(self) -> Mapping[str, Any]:
        """Return the health of the gateway and its judicator. The request is not retried."""
        response = self._http.json("GET", "/api/v1/health")
        return response if isinstance(response, Mapping) else {}


def _task_path(task_id: str) -> str:
    return f"/api/v1/tasks/{quote(task_id, safe='')}"
