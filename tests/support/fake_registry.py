"""A registry for crafted images and faults. Like Docker Hub, it wants a token and redirects blobs."""

from __future__ import annotations

import hashlib
import json
import platform
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from accord.core.model.images import IMAGE_ARCHITECTURES

ARCHITECTURE = IMAGE_ARCHITECTURES[platform.machine()]
Fault = Callable[["Handler", bytes], None]
"""Answers one request for this body."""


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Handler(BaseHTTPRequestHandler):
    server: FakeRegistry

    def do_GET(self) -> None:
        registry = self.server
        authorization = self.headers["Authorization"]
        registry.requests.append((self.path, authorization))
        name = self.path.rpartition("/")[2]
        if self.path.startswith("/token"):
            self.respond(200 if registry.login in (None, authorization) else 401, b'{"token": "t"}')
        elif self.path.startswith("/v2/") and authorization != "Bearer t":
            self.respond(401, b"", {"WWW-Authenticate": f'Bearer realm="{registry.realm}"'})
        elif "/blobs/" in self.path:
            self.respond(307, b"", {"Location": f"{registry.storage}/{name}"})
        elif name not in registry.files:
            self.respond(404, b"")
        else:
            if self.command == "GET":
                registry.downloads[name].append(self.headers["Range"])
            faults = registry.faults[name]
            (faults.pop(0) if faults else Handler.serve)(self, registry.files[name])

    def do_HEAD(self) -> None:
        self.do_GET()

    def serve(self, body: bytes) -> None:
        start = int(self.headers.get("Range", "bytes=0-").removeprefix("bytes=").rstrip("-"))
        self.respond(
            206 if start else 200, body[start:], {"Docker-Content-Digest": digest_of(body)}
        )

    def respond(self, status: int, body: bytes, headers: dict[str, Any] | None = None) -> None:
        with suppress(ConnectionError):  # the pull was cancelled
            self.send_response(status)
            for name, value in {"Content-Length": len(body), **(headers or {})}.items():
                self.send_header(name, str(value))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Stay silent."""


def cut_off(handler: Handler, body: bytes) -> None:
    handler.respond(200, body[: len(body) // 2], {"Content-Length": len(body)})


def corrupt(handler: Handler, body: bytes) -> None:
    handler.respond(200, body[::-1])


def stall(handler: Handler, body: bytes) -> None:
    handler.server.may_continue.wait()
    handler.serve(body)


def fail_with(status: int, retry_after: object = 0) -> Fault:
    return lambda handler, _: handler.respond(status, b"", {"Retry-After": retry_after})


class FakeRegistry(ThreadingHTTPServer):
    """All repositories have the same ``files``, by tag or digest."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.files: dict[str, bytes] = {}
        self.faults: defaultdict[str, list[Fault]] = defaultdict(list)
        self.requests: list[tuple[str, str | None]] = []
        """The path and the authorization of each."""
        self.downloads: defaultdict[str, list[str | None]] = defaultdict(list)
        """The range of each download of a file."""
        self.login: str | None = None
        self.realm = "/token"
        self.storage = "/storage"
        self.may_continue = threading.Event()

    def _add(self, data: bytes, kind: str, **fields: Any) -> dict[str, Any]:
        self.files[digest_of(data)] = data
        media_type = f"application/vnd.oci.image.{kind}"
        return {"mediaType": media_type, "digest": digest_of(data), "size": len(data), **fields}

    def publish(self, tag: str, *layers: bytes, kind: str = "layer.v1.tar", **fields: Any) -> str:
        """Add an image whose layers' descriptors have these fields. Return its manifest's digest."""
        own = {"os": "linux", "architecture": ARCHITECTURE}
        manifest = {
            "schemaVersion": 2,
            "config": self._add(json.dumps(own).encode(), "config.v1+json"),
            "layers": [self._add(layer, kind, **fields) for layer in layers],
        }
        entries = [
            self._add(b"{}", "manifest.v1+json", platform=own | {"architecture": "s390x"}),
            self._add(json.dumps(manifest).encode(), "manifest.v1+json", platform=own),
        ]
        self.files[tag] = json.dumps({"manifests": entries}).encode()
        return str(entries[1]["digest"])


@contextmanager
def run_fake_registry() -> Iterator[FakeRegistry]:
    with FakeRegistry() as registry:
        threading.Thread(target=registry.serve_forever, args=(0.01,)).start()
        try:
            yield registry
        finally:
            registry.may_continue.set()
            registry.shutdown()
