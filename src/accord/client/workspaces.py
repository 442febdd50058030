"""A client for workspaces.

The ``accord`` commands use this client and Accord's own HTTP API. Users' programs use E2B's client.
"""

from __future__ import annotations

import base64
import contextlib
import json
import threading
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

from accord.client.api import Client
from accord.client.errors import AccordClientError, Unavailable, Unreachable

_BUILD_POLL_SECONDS = 0.5
_PROGRESS_INTERVAL_SECONDS = 5.0
_START_SECONDS = 3600.0
"""The timeout for starting a workspace. The first workspace on an executor waits for its image."""
_CALL_SECONDS = 60.0
_RETRY_DELAYS_SECONDS = (0.5,) * 60


class WorkspaceClient:
    """A client of the workspace API. All methods raise AccordClientError.

    If a sandbox has ended, the error is Unavailable with the field ``restarts``.
    """

    def __init__(self, client: Client) -> None:
        self._http = client._http  # The private transport is shared within the client package.

    def call(self, method: str, *parts: str, **fields: Any) -> Any:
        """Send a request to the path ``/api/v1/PART/PART``. Return the response's JSON, if it has any."""
        options: dict[str, Any] = {"json": fields} if method == "POST" else {"params": fields}
        response = self._http.request(
            method, _path(*parts), idempotent=method == "GET", extra_time=_START_SECONDS, **options
        )
        return json.loads(response.content) if response.content else None

    def call_once(
        self, method: str, *parts: str, key: str, extra_time: float, **fields: Any
    ) -> Any:
        """Like ``call``, for a caller that retries with the same idempotency ``key``.

        ``extra_time`` is added to the timeout, in seconds.
        """
        options: dict[str, Any] = {"json": fields} if method == "POST" else {"params": fields}
        response = self._http.request(
            method,
            _path(*parts),
            idempotent=False,
            extra_time=extra_time,
            headers={"Idempotency-Key": key},
            **options,
        )
        return json.loads(response.content) if response.content else None

    def create(self, template: str, report: Callable[[str], None], **fields: Any) -> str:
        """Return the ID of a new workspace. Another thread passes the progress of its pull to ``report``."""
        done = threading.Event()

        def watch() -> None:
            with contextlib.suppress(AccordClientError):  # the request itself reports it
                while not done.wait(_PROGRESS_INTERVAL_SECONDS):
                    items = self.call("GET", "workspaces")["items"]
                    texts = (
                        item["pull_progress"] for item in items if item["template"] == template
                    )
                    if text := next(filter(None, texts), ""):
                        report(text)

        threading.Thread(target=watch, daemon=True).start()
        try:
            return str(self.call("POST", "workspaces", template=template, **fields)["id"])
        finally:
            done.set()

    def build(self, snapshot: str, **fields: Any) -> Any:
        """Build a snapshot, and return the build's JSON once it is ready or has failed."""
        build = self.call("POST", "snapshots", snapshot, "builds", **fields)
        while build["status"] == "building":
            self._http.sleep(_BUILD_POLL_SECONDS)
            build = self.call("GET", "snapshots", snapshot, "builds", build["id"])
        return build

    def start(self, workspace: str, command: str, **fields: Any) -> str:
        """Start a command, and return the ID of its process."""
        return str(
            self.call("POST", "workspaces", workspace, "processes", command=command, **fields)["id"]
        )

    def send(self, workspace: str, process: str, data: bytes = b"", **fields: Any) -> None:
        """Send input to a process."""
        text = base64.b64encode(data).decode()
        self.call("POST", "workspaces", workspace, "processes", process, data=text, **fields)

    def wait(
        self, workspace: str, process: str, write: Callable[[str, bytes], object]
    ) -> Mapping[str, Any]:
        """Pass each piece of a process's output to ``write`` with its stream's name, and return how the
        process ended.
        """
        path = _path("workspaces", workspace, "processes", process)
        output = {"next_offset": 0, "done": False}
        delays = iter(_RETRY_DELAYS_SECONDS)
        while not output["done"]:
            try:
                params = {"offset": output["next_offset"]}
                page = self._http.json("GET", path, params=params, extra_time=_CALL_SECONDS)
            except (Unreachable, Unavailable) as error:
                if "restarts" in error.document or (delay := next(delays, None)) is None:
                    raise
                self._http.sleep(delay)
                continue
            output = page
            delays = iter(_RETRY_DELAYS_SECONDS)
            for chunk in page["chunks"]:
                write(chunk["stream"], base64.b64decode(chunk["data"]))
        return output


def _path(*parts: str) -> str:
    return "/api/v1/" + "/".join(quote(part, safe="") for part in parts)
