"""The synchronous client, with one method per API operation."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Literal, Self, Unpack, cast
from urllib.parse import quote

from accord.client.batches import encode_changes
from accord.client.courses import CourseMethods
from accord.client.credentials import read_saved_tokens, read_saved_url
from accord.client.errors import AccordClientError, hide_password
from accord.client.http.events import parse_events
from accord.client.http.json_values import encode_text, to_builtin, to_json_value
from accord.client.http.transport import (
    Transport,
    check_schedulable,
    new_idempotency_key,
    paginate,
    wait_until_done,
)
from accord.client.http.uploads import offload_strings, pack_source, shrink_to_fit, upload_all
from accord.client.local_server import find_local_server, list_registered_servers
from accord.client.model import Case, Event, Executor, Judicator, StoreMember, Task
from accord.client.options import (
    Content,
    ExecutorAction,
    JsonObject,
    Source,
    TaskChanges,
    TaskFilters,
    TaskOptions,
    UploadRef,
)
from accord.client.responses import (
    AssignedPool,
    Credit,
    DeadLetterGroup,
    Environment,
    Health,
    Installation,
    Language,
    LanguageListing,
    Pool,
    Status,
    Storage,
)
from accord.client.specs import spec

_MAX_EXACT_COUNT = 10_000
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

    A client is thread-safe, and works after a fork. It can be pickled, and its pickle includes the token.

    Each method names its own errors. Any request can also raise Unreachable or Unavailable during an
    outage, Unauthenticated without a valid token, Forbidden if the token's role does not allow it, and
    Invalid for a bad argument. All are subclasses of ``AccordClientError``.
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
        """Close all connections. Idempotent. A later call opens new ones."""
        self._http.close()

    def tolerate_outages(self, seconds: float, on_outage: Callable[[], None] | None = None) -> None:
        """Retry requests for ``seconds`` while the server is down.

        The default and minimum is nine seconds.

        ``on_outage`` is called when a request is still being retried after nine seconds. If the client is
        to be pickled, so must that function be.
        """
        self._http.outage_seconds = seconds
        self._http.on_outage = on_outage

    def submit(
        self,
        source: Source | None = None,
        *,
        key: str | None = None,
        wait: float = 0.0,
        **options: Unpack[TaskOptions],
    ) -> Task:
        """Submit a task and return it, usually still pending.

        With ``wait``, block until the task is done, for at most that many seconds (up to 60).

        ``source`` is the content of one file, or a mapping from path to content; ``archive`` is a zip file
        instead. Either can have 20,000 files.

        ``language`` selects preset commands. Without it, give ``execute`` and optionally
        ``compile``: a string is a bash script, a list is a program and its arguments, and a mapping is
        a whole step, such as ``{"command": "make", "limits": {"wall": 300}}``. ``limits`` apply to
        the execute step. An ``env`` value of ``{"secret": value}`` is visible only to the program and is
        masked in responses. ``redundancy`` runs several replicas and compares their results, for example
        ``{"min_quorum": 2, "comparator": "lines"}``.

        ``TaskOptions`` lists all keywords, such as ``expected`` (the expected output), ``check`` (the
        output format) and ``cases`` (test cases, such as ``[{"stdin": "1 2", "expected": "3",
        "points": 10}]``). Times are in seconds, and sizes in bytes. A ``Path`` in place of content is read.
        With ``compile`` or ``execute``, a ``Path`` as the source keeps its relative path.

        ``key`` is the idempotency key: submitting it again returns the same task. One is generated by
        default, so a lost response never creates a duplicate.

        Raises Invalid (naming the field), Conflict if ``key`` belongs to a different task, StorageFull, and
        OSError if a ``Path`` cannot be read.
        """
        if (archive := options.get("archive")) is not None:
            options["archive"] = self.upload_if_large(archive, temporary=True)
        if (data := options.get("data")) is not None:
            options["data"] = self.upload_if_large(data, temporary=True)
        if (stdin := options.get("stdin")) is not None:
            options["stdin"] = self.upload_if_large(stdin, temporary=True)
        document = pack_source(spec(source, **options))
        headers = {"Idempotency-Key": key or new_idempotency_key()}
        request = {
            "headers": headers,
            "json": shrink_to_fit(self._http, document),
            "extra_time": wait,
        }
        path = "/api/v1/tasks" + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("POST", path, idempotent=True, **request))

    def upload_if_large(self, value: Content, *, temporary: bool = False) -> bytes | UploadRef:
        """Return a value for a task's content field, uploading it first if it exceeds 1 MiB.

        Raises TooLarge, StorageFull, and OSError if a file cannot be read.
        """
        value = to_builtin(value)
        if isinstance(value, os.PathLike):
            file = Path(value)
            if file.stat().st_size > _MAX_INLINE_BYTES:
                return self.upload(file, temporary=temporary)
            value = file.read_bytes()
        if isinstance(value, str):
            value = encode_text(value)
        if isinstance(value, bytes) and len(value) > _MAX_INLINE_BYTES:
            return self.upload(io.BytesIO(value), temporary=temporary)
        return value

    def upload_shared_content(self, document: JsonObject) -> dict[str, object]:
        """Return a task spec with its large content uploaded, so that many tasks can share it.

        Raises TooLarge, StorageFull, and OSError if a file cannot be read.
        """
        return dict(offload_strings(self._http, to_json_value(document), temporary=False))

    def upload(
        self, file: str | os.PathLike[str] | IO[bytes], *, sha256: str = "", temporary: bool = False
    ) -> dict[str, str]:
        """Upload a file of any size and return a reference to it: ``{"sha256": …}``.

        The reference is accepted wherever content is: as a source or source file, ``stdin``, an expected
        output, or a zip for ``data``. Content that the server already has is not sent again, and an
        interrupted upload resumes. Pass ``sha256`` if you know it, so that the file is read only once.

        The file is kept while a task references it, and for a day unless you delete such a task. A
        ``temporary`` one also goes when its tasks expire.

        Raises TooLarge, StorageFull, and OSError if a file cannot be read.
        """
        if not isinstance(file, str | os.PathLike):
            return {"sha256": self._http.upload(file, sha256, temporary=temporary)}
        with Path(file).open("rb") as stream:
            return {"sha256": self._http.upload(stream, sha256, temporary=temporary)}

    def upload_all(
        self, files: Iterable[bytes | str | os.PathLike[str]], *, temporary: bool = False
    ) -> Sequence[dict[str, str]]:
        """Upload many files as ``upload`` does, but with few requests. Return a reference to each.

        A file is given by its path, or as bytes.

        Raises TooLarge, StorageFull, and OSError if a file cannot be read.
        """
        sources = [file if isinstance(file, bytes) else Path(file) for file in files]
        digests = upload_all(self._http, sources, temporary=temporary)
        return [{"sha256": digest} for digest in digests]

    def download(self, sha256: str, file: IO[bytes]) -> None:
        """Write one of your uploads, such as the archive of an environment, to a file.

        Raises NotFound if you have no blob with this digest.
        """
        self._http.download(f"/api/v1/blobs/{quote(sha256, safe='')}", file)

    def renew_upload(self, sha256: str) -> bool:
        """Keep an upload for another day. Return False if the server no longer has it.

        Raises Unreachable or Unavailable during an outage.
        """
        return self._http.renew_upload(sha256)

    def release_uploads(self, digests: Sequence[str]) -> None:
        """Stop keeping uploads for further tasks. Each stays for as long as something references it.

        Raises Invalid for more than 1,000 digests.
        """
        self._http.request(
            "POST", "/api/v1/blobs/release", idempotent=True, json={"sha256": digests}
        )

    def run(
        self,
        source: Source | None = None,
        *,
        timeout: float | None = None,
        cancel_on_disconnect: bool = False,
        key: str | None = None,
        **options: Unpack[TaskOptions],
    ) -> Task:
        """Submit a task and wait until it is done. Takes the arguments of ``submit``.

        A program that fails raises nothing: see ``Task.status``. Raises the errors of ``submit``,
        Unschedulable if no known executor or pool can run it, and TimeoutError after ``timeout`` seconds.

        The timeout, Ctrl-C and asyncio's cancellation also cancel the task, unless you pass a ``key``.
        With ``cancel_on_disconnect``, the server cancels it if this process is killed, but also if the
        connection breaks.
        """
        first_wait = _SUBMIT_WAIT_SECONDS if timeout is None else min(timeout, _SUBMIT_WAIT_SECONDS)
        if cancel_on_disconnect:
            # The submission has an idempotency key, so its wait cancels nothing.
            first_wait = 0.0
        task = self.submit(source, key=key, wait=first_wait, **options)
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
            if not key:
                with suppress(AccordClientError):  # the task has just ended, or the server is down
                    self._http.json("DELETE", _task_path(task.id))
            raise

    def _attach(self, task_id: str, wait: float) -> Task:
        path = f"{_task_path(task_id)}/attach?wait={wait:g}"
        return Task.from_json(self._http.json("POST", path, idempotent=True, extra_time=wait))

    def get(self, task_id: str, wait: float = 0.0) -> Task:
        """Return a task. With ``wait``, block until it is done, for at most that many seconds.

        Raises NotFound. With ``wait``, raises Unschedulable if no known executor can run the task.
        """
        path = _task_path(task_id) + (f"?wait={wait:g}" if wait > 0 else "")
        return Task.from_json(self._http.json("GET", path, idempotent=True, extra_time=wait))

    def wait(self, task_id: str, timeout: float | None = None) -> Task:
        """Wait until a task is done and return it.

        Raises NotFound, Unschedulable if no known executor or pool can run it, and TimeoutError after
        ``timeout`` seconds.
        """
        return wait_until_done(self._http, self.get, task_id, timeout)

    def cancel(self, task_id: str) -> Task:
        """Cancel a task and return it, ``cancelling`` or ``cancelled``.

        Raises NotFound, and Conflict if the task is done.
        """
        return Task.from_json(self._http.json("DELETE", _task_path(task_id), idempotent=True))

    def retry(self, task_id: str, **changes: Unpack[TaskChanges]) -> Task:
        """Submit a copy of a task and return the new task.

        ``changes`` override API fields: ``source``, ``stdin``, ``args``, ``env``, ``limits``, ``network``,
        ``deadline``, ``priority``, ``retry``, ``check``, ``expected`` or ``cases``, as in ``submit``.

        Raises NotFound, and Invalid for a change that is not valid.
        """
        path = _task_path(task_id) + "/retry"
        return Task.from_json(self._http.json("POST", path, json=encode_changes(changes)))

    def dead_letters(self) -> Sequence[DeadLetterGroup]:
        """Return the groups of dead letters: ``name``, ``count``, ``failure_message`` and ``latest``.

        Raises Unreachable or Unavailable during an outage.
        """
        groups: Sequence[DeadLetterGroup] = self._http.json(
            "GET", "/api/v1/dead-letters", idempotent=True
        )["items"]
        return groups

    def replay(self, group: str, **changes: Unpack[TaskChanges]) -> list[str]:
        """Resubmit a group of dead letters, with ``changes`` as in ``retry``. Return the new task IDs.

        Raises NotFound, and Invalid for a change that is not valid.
        """
        return self._replay_all(
            f"/api/v1/dead-letters/{quote(group, safe='')}", encode_changes(changes)
        )

    def purge(self, task_id: str) -> None:
        """Permanently delete a task that is done. Raises NotFound, and Conflict if it is not done."""
        self._http.request("POST", _task_path(task_id) + "/purge", idempotent=False)

    def explain(self, task_id: str) -> str:
        """Return an explanation of the task's status and of what happens next. Raises NotFound."""
        return str(
            self._http.json("GET", _task_path(task_id) + "/explain", idempotent=True)["explanation"]
        )

    def cases(self, task_id: str, *, failed: bool = False) -> Iterator[Case]:
        """Yield the results of all test cases, or only the failed ones. ``Task.cases`` holds at most 100.

        Raises NotFound.
        """
        after: int | None = 0
        while after is not None:
            query = {"after": after, "failed": failed}
            page = self._http.json(
                "GET", f"{_task_path(task_id)}/cases", idempotent=True, params=query
            )
            yield from map(Case.from_json, page["items"])
            after = page["next"]

    def file(
        self,
        task_id: str,
        name: str,
        start: int = 0,
        replica: int | None = None,
        *,
        end: int | None = None,
    ) -> bytes:
        """Return the bytes of ``source``, ``stdin``, ``stdout``, ``stderr``, … or ``outputs/PATH``.

        Unlike ``Task.stdout``, they are neither truncated nor decoded. ``start`` and ``end`` are byte
        offsets, as in a slice. Output comes from the task's result, unless ``replica`` gives a replica
        number.

        Raises NotFound if there is no such task or file.
        """
        if end is not None and end <= start:
            return b""
        last = "" if end is None else end - 1
        headers = {"Range": f"bytes={start}-{last}"} if start or end else {}
        query = "" if replica is None else f"?replica={replica}"
        path = f"{_task_path(task_id)}/files/{quote(name)}{query}"
        try:
            return self._http.request("GET", path, idempotent=True, headers=headers).content
        except AccordClientError as error:
            if headers and error.status == 416:  # the offset is at or past the end of the file
                return b""
            raise

    def events(self, task_id: str, after: str = "") -> Iterator[Event]:
        """Yield status changes and live output until the task is done.

        A broken stream resumes after the last event received. ``after`` is an event ID to start from.

        Raises NotFound or Unschedulable.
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

    def list(self, *, limit: int | None = None, **filters: Unpack[TaskFilters]) -> Iterator[Task]:
        """Yield tasks, newest first, fetching pages as needed.

        Filters: ``status``, ``user``, ``batch``, ``label``, ``since``, ``until``, ``search``,
        ``dead_letter_group``, ``ran_again``, ``lost_with``, ``order``.
        Times are ISO 8601, or seconds since the epoch.
        ``status`` also takes verdicts, such as ``time_limit``.

        Raises Invalid for a filter that is not valid.
        """
        for item in paginate(self._http, "/api/v1/tasks", limit, filters):
            yield Task.from_json(item)

    def count(self, **filters: Unpack[TaskFilters]) -> int:
        """Count the tasks that match the filters of ``list``. From 10,000 on, this is a lower bound.

        Raises Invalid for a filter that is not valid.
        """
        query = {**filters, "limit": 1}
        page = self._http.json("GET", "/api/v1/tasks", idempotent=True, params=query)
        if page.get("total_is_lower_bound") and page["total"] < _MAX_EXACT_COUNT:
            # The server ran out of time, so the search must go on page by page.
            in_any_order = {**filters, "order": None}
            items = paginate(self._http, "/api/v1/tasks", _MAX_EXACT_COUNT, in_any_order)
            return sum(1 for _ in items)
        return int(page["total"])

    # -- environments ----------------------------------------------------------------------

    def environments(self, name: str = "") -> Sequence[Environment]:
        """Return your environments, each with ``name``, ``python``, ``size`` in bytes, and ``image``.

        With ``name``, only that one is returned, if it exists.

        Raises Unreachable or Unavailable during an outage.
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
        archive: str | os.PathLike[str] | IO[bytes],
        python: str = "",
        *,
        interpreter: bool = False,
    ) -> None:
        """Store Python packages as an environment, which tasks select with ``environment=NAME``.

        ``archive`` is a .tar.gz of a directory of installed packages, and ``python`` is the version they
        need, such as 3.11. Set ``interpreter`` if the directory includes that Python as
        ``.python/bin/python3``.

        Raises Invalid for a bad name or version, and the errors of ``upload``.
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
        commands: Iterable[str] = (),
        python: str = "",
    ) -> None:
        """Store an OCI image as an environment. Its configuration and layers must have been uploaded.

        ``commands`` are the programs on its PATH, and ``python`` is the version of its ``python3``.
        ``accord.client.images.create_image_environment`` does all of this for an image's reference.

        Raises Invalid for a bad manifest, and the errors of ``upload``.
        """
        image = {"reference": reference, "commands": commands}
        document = {**self.upload(io.BytesIO(manifest)), "python": python, "image": image}
        path = f"{_ENVIRONMENTS_PATH}/{quote(name, safe='')}"
        self._http.json("PUT", path, idempotent=True, json=document)

    def delete_environment(self, name: str) -> None:
        """Delete an environment. Existing tasks that use it are not affected. Raises NotFound."""
        self._http.request(
            "DELETE", f"{_ENVIRONMENTS_PATH}/{quote(name, safe='')}", idempotent=False
        )

    # -- the cluster -----------------------------------------------------------------------

    def executors(self, *, own_pool: bool = False) -> Sequence[Executor]:
        """Return all known executors or, with ``own_pool``, those whose pool runs your work.

        Raises Unreachable or Unavailable during an outage.
        """
        query = "?own_pool=true" if own_pool else ""
        page = self._get_listing(f"/api/v1/executors{query}", idempotent=True)
        return [Executor.from_json(item) for item in page["items"]]

    def languages(self) -> Sequence[str]:
        """Return the languages that at least one executor can run now.

        Raises Unreachable or Unavailable during an outage.
        """
        return list(self.language_details())

    def language_details(self) -> Mapping[str, Language]:
        """Return the languages that can run now, by name, each with the ``architecture`` and the
        versions of its ``executors``.

        Raises Unreachable or Unavailable during an outage.
        """
        languages = self.language_listing()["items"]
        return {language["name"]: language for language in languages if language["executors"]}

    def language_listing(self) -> LanguageListing:
        """Return all languages as ``items``, with their ``toolchains``, and any ``differences``.

        Raises Unreachable or Unavailable during an outage.
        """
        listing: LanguageListing = self._http.json("GET", "/api/v1/languages", idempotent=True)
        return listing

    def toolchains(self) -> Sequence[Installation]:
        """Return the installed toolchains, the newest first.

        Raises Forbidden unless you are an administrator.
        """
        return list(self._http.json("GET", "/api/v1/toolchains", idempotent=True)["items"])

    def put_toolchain(self, name: str, installation: JsonObject) -> None:
        """Install a toolchain whose archives have been uploaded, as ``accord language install`` does.

        Raises Forbidden unless you are an administrator, and Invalid, naming the field.
        """
        path = f"/api/v1/toolchains/{quote(name, safe='')}"
        self._http.json("PUT", path, idempotent=True, json=installation)

    def delete_toolchain(self, name: str) -> None:
        """Remove the toolchains of a name, or one as ``LANGUAGE@DIGEST``. Existing tasks keep theirs.

        Raises Forbidden unless you are an administrator, and NotFound.
        """
        self._http.request("DELETE", f"/api/v1/toolchains/{quote(name, safe='')}", idempotent=False)

    def credit(self) -> Credit:
        """Return the credit of ``users`` and of the ``owners`` of executors, in CPU seconds.

        Only administrators see other users. Raises Unreachable or Unavailable during an outage.
        """
        credit: Credit = self._http.json("GET", "/api/v1/credit", idempotent=True)
        return credit

    def storage(self) -> Storage:
        """Return your storage usage and quota in bytes. Administrators see all users in ``items``.

        Raises Unreachable or Unavailable during an outage.
        """
        usage: Storage = self._http.json("GET", "/api/v1/storage", idempotent=True)
        return usage

    def mark_evictable(self, ids: Sequence[str]) -> Sequence[str]:
        """Allow the deletion of up to 1,000 tasks and batches before their ``ttl``, once you near your quota.

        Returns the IDs that were marked: your own that have a ``ttl``, except submissions to problems.
        The SHA-256 of an upload is accepted too. If nothing uses it, it is then kept for an hour at most.
        Raises Invalid for more than 1,000 IDs.
        """
        path = "/api/v1/storage/evictable"
        return list(self._http.json("POST", path, idempotent=True, json={"ids": ids})["ids"])

    def judicators(self) -> Sequence[Judicator]:
        """Return all judicators. Raises Unreachable or Unavailable during an outage."""
        page = self._http.json("GET", "/api/v1/judicators", idempotent=True)
        return [Judicator.from_json(item) for item in page["items"]]

    def status(self) -> Status:
        """Return the ``problems`` that affect users, the judicators as ``items``, and the ``servers``.

        The request is not retried. Raises Unavailable, with the cause, if nothing can be listed.
        """
        return cast(Status, self._get_listing("/api/v1/judicators", idempotent=False))

    def _get_listing(self, path: str, *, idempotent: bool) -> Mapping[str, Any]:
        page = self._http.json("GET", path, idempotent=idempotent)
        if not isinstance(page, Mapping) or "items" not in page:
            raise AccordClientError(f"{hide_password(self.url)} is not an Accord server.")
        return page

    def servers(self) -> Sequence[StoreMember]:
        """Return the cluster's etcd and MongoDB members. A single-machine server has none.

        Raises Unreachable or Unavailable during an outage.
        """
        page = self._http.json("GET", "/api/v1/judicators", idempotent=True)
        return [StoreMember.from_json(item) for item in page["servers"]]

    def control_executor(self, executor: str, action: ExecutorAction) -> Executor:
        """Apply an action to an executor: ``drain``, ``quarantine``, ``release`` or ``forget``.

        ``drain`` and ``quarantine`` stop it from getting new tasks, ``release`` undoes that, and
        ``forget`` removes a lost executor from the list.

        Raises Forbidden unless you are an administrator, and NotFound for an unknown executor.
        """
        path = f"/api/v1/executors/{quote(executor, safe='')}/{quote(action, safe='')}"
        return Executor.from_json(self._http.json("POST", path))

    def pools(self) -> Sequence[Pool]:
        """Return the executor pools, each with its ``desired_size`` and latest ``decisions``.

        Raises Unreachable or Unavailable during an outage.
        """
        pools: Sequence[Pool] = self._http.json("GET", "/api/v1/pools", idempotent=True)["items"]
        return pools

    def pool(self, name: str) -> Pool:
        """Return an executor pool by name. Raises NotFound."""
        path = f"/api/v1/pools/{quote(name, safe='')}"
        pool: Pool = self._http.json("GET", path, idempotent=True)
        return pool

    def pin_pool_size(self, name: str, size: int | None) -> Pool:
        """Fix a pool's size at this number of executors. None resumes autoscaling.

        Raises Forbidden unless you are an administrator, and NotFound for an unknown pool.
        """
        path = f"/api/v1/pools/{quote(name, safe='')}/pinned-size"
        method, path = ("DELETE", path) if size is None else ("PUT", f"{path}/{size}")
        pool: Pool = self._http.json(method, path, idempotent=True)
        return pool

    def pool_assignments(self) -> Sequence[AssignedPool]:
        """Return the pools that have assignments or executors.

        Raises Forbidden unless you are an administrator.
        """
        listing = self._http.json("GET", "/api/v1/pool-assignments", idempotent=True)
        pools: Sequence[AssignedPool] = listing["items"]
        return pools

    def assign_to_pool(
        self, pool: str, kind: Literal["user", "course"], name: str, *, force: bool = False
    ) -> str:
        """Let the work of a user or course run only in a pool, which then runs only assigned work.

        Returns a warning if their previous pool now runs nothing, or else an empty string.

        Raises Forbidden unless you are an administrator. Raises NotFound if the pool, user or course does
        not exist yet, unless ``force`` is set.
        """
        path = f"/api/v1/pool-assignments/{quote(pool, safe='')}/{kind}s/{quote(name, safe='')}"
        params = {"force": "true"} if force else None
        return str(self._http.json("PUT", path, params=params, idempotent=True).get("warning", ""))

    def unassign_from_pool(self, pool: str, kind: Literal["user", "course"], name: str) -> str:
        """End the assignment of a user or course to a pool, if it exists.

        Returns a warning if the pool now runs nothing until ``open_pool``, or else an empty string.

        Raises Forbidden unless you are an administrator, and Invalid if the assignment is to another pool.
        """
        path = f"/api/v1/pool-assignments/{quote(pool, safe='')}/{kind}s/{quote(name, safe='')}"
        return str(self._http.json("DELETE", path, idempotent=True).get("warning", ""))

    def open_pool(self, pool: str) -> None:
        """Let a pool that has lost its last assignment run everyone's work, with its executors' credentials.

        Raises Forbidden unless you are an administrator, NotFound, and Invalid if it has assignments.
        """
        self._http.json(
            "POST", f"/api/v1/pool-assignments/{quote(pool, safe='')}/open", idempotent=True
        )

    def mcp(self, message: str, *, idempotent: bool = False) -> str:
        """Send a Model Context Protocol message and return the response, empty for a notification.

        An ``idempotent`` message is sent again if the server fails. If the connection is closed during
        a tool call, the server stops the call's program.

        A tool's failure is part of the response. Raises Unreachable or Unavailable during an outage.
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

    def health(self) -> Health:
        """Return the health of the gateway and its judicator. The request is not retried.

        Raises Unreachable or Unavailable during an outage.
        """
        response = self._http.json("GET", "/api/v1/health")
        return cast(Health, response if isinstance(response, Mapping) else {})


def _task_path(task_id: str) -> str:
    return f"/api/v1/tasks/{quote(task_id, safe='')}"
