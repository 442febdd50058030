"""Debian's docker-registry, behind a proxy that injects faults and counts what it sends."""

from __future__ import annotations

import gzip
import hashlib
import http.client
import io
import json
import platform
import random
import re
import subprocess
import tarfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

FAULTS = ("429", "503", "cut", "corrupt")
FAULT_RATE = 0.04
MEDIA_TYPE_PREFIX = "application/vnd.oci.image."


class Blob(NamedTuple):
    digest: str
    size: int
    media_type: str
    diff_id: str = ""

    def describe(self) -> dict[str, object]:
        return {"mediaType": self.media_type, "digest": self.digest, "size": self.size}


def compute_digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


class Storage:
    """Writes the registry's files directly, which is far cheaper than pushing."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.layer_bytes = 0

    def _write(self, name: str, data: bytes) -> None:
        path = self.directory / "docker/registry/v2" / name.replace(":", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)

    def _add_blob(self, kind: str, data: bytes, diff_id: str = "") -> Blob:
        digest = compute_digest(data)
        name = digest.removeprefix("sha256:")
        self._write(f"blobs/sha256/{name[:2]}/{name}/data", data)
        return Blob(digest, len(data), MEDIA_TYPE_PREFIX + kind, diff_id)

    def add_layer(self, files: Mapping[str, bytes]) -> Blob:
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as tar:
            for name, data in files.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(data), 0o755
                tar.addfile(entry, io.BytesIO(data))
        archive = buffer.getvalue()
        self.layer_bytes += len(archive)
        return self._add_blob(
            "layer.v1.tar+gzip", gzip.compress(archive, 0), compute_digest(archive)
        )

    def add_image(self, repository: str, layers: Sequence[Blob]) -> None:
        """Add an image with the tag ``latest``."""
        settings = {
            "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
            "os": "linux",
            "config": {"Env": ["PATH=/bin"], "WorkingDir": "/testbed"},
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
        }
        config = self._add_blob("config.v1+json", json.dumps(settings).encode())
        document = {
            "schemaVersion": 2,
            "mediaType": f"{MEDIA_TYPE_PREFIX}manifest.v1+json",
            "config": config.describe(),
            "layers": [layer.describe() for layer in layers],
        }
        manifest = self._add_blob("manifest.v1+json", json.dumps(document).encode())
        links = {
            "_manifests/tags/latest/current": manifest,
            f"_manifests/revisions/{manifest.digest}": manifest,
            **{f"_layers/{blob.digest}": blob for blob in (config, *layers)},
        }
        for name, blob in links.items():
            self._write(f"repositories/{repository}/{name}/link", blob.digest.encode())


class FaultyProxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, upstream: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = upstream
        self.lock = threading.Lock()
        self.fault_counts: Counter[str] = Counter()
        self.sent_bytes: Counter[str] = Counter()
        """By digest or tag, including cut and corrupt responses."""
        self._random = random.Random(0)

    def choose_fault(self, *, has_digest: bool) -> str:
        """Return the fault of one response, or "". Corruption is detectable only with a digest."""
        with self.lock:
            fault = self._random.choice(FAULTS)
            if self._random.random() >= FAULT_RATE or (fault == "corrupt" and not has_digest):
                return ""
            self.fault_counts[fault] += 1
            return fault


class _Handler(BaseHTTPRequestHandler):
    server: FaultyProxy

    def do_GET(self) -> None:
        name = self.path.rpartition("/")[2]
        fault = self.server.choose_fault(has_digest=name.startswith("sha256:"))
        if fault in ("429", "503"):
            self._respond(int(fault), {"Retry-After": "1"} if fault == "429" else {}, b"")
            return
        with closing(http.client.HTTPConnection(self.server.upstream)) as upstream:
            upstream.request("GET", self.path, headers=dict(self.headers))
            response = upstream.getresponse()
            body = response.read()
        if fault == "cut":
            body = body[: len(body) // 2]
        elif fault == "corrupt":
            body = body[:-1] + bytes([body[-1] ^ 1])
        with self.server.lock:
            self.server.sent_bytes[name] += len(body)
        self._respond(response.status, dict(response.getheaders()), body)

    def _respond(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        with suppress(ConnectionError):  # the executor has cancelled its pull
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)


@contextmanager
def start_registry(storage: Storage) -> Iterator[FaultyProxy]:
    """Serve the storage's images, and yield the proxy in front of them."""
    config, log = storage.directory / "config.yml", storage.directory / "log"
    config.write_text(
        "version: 0.1\nhttp: {addr: '127.0.0.1:0'}\nlog: {accesslog: {disabled: true}}\n"
        f"storage: {{filesystem: {{rootdirectory: '{storage.directory}'}}}}\n"
    )
    with ExitStack() as stack:
        argv = ["docker-registry", "serve", str(config)]
        stderr = stack.enter_context(log.open("w"))
        process = stack.enter_context(subprocess.Popen(argv, stderr=stderr))
        stack.callback(process.kill)
        while not (match := re.search(r'listening on ([\d.:]+)"', log.read_text())):
            assert process.poll() is None, log.read_text()
            time.sleep(0.1)
        proxy = stack.enter_context(FaultyProxy(match[1]))
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        stack.callback(proxy.shutdown)
        yield proxy
