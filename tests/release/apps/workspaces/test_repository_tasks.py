"""Harbor, unmodified, on images of 2 GB in SWE-bench's layout, which come from a real registry."""

from __future__ import annotations

import math
import select
import shutil
import socket
import socketserver
import threading
import time
from contextlib import suppress

import pytest

from accord.executor.containers import DIRECTORY_NAME
from tests.support.harbor import make_repository_task, run_trial
from tests.support.images import push_image, run_registry
from tests.support.repository_images import INSTANCES, build_images
from tests.support.running_server import RunningServer

pytestmark = [pytest.mark.timeout(3600), pytest.mark.requires("mounts")]

SLOW_PULL_SECONDS = 75
"""E2B's client gives up on a request after 60 s."""


class Link(socketserver.ThreadingTCPServer):
    """Forwards connections to a registry. They share one bandwidth."""

    daemon_threads = True

    def __init__(self, registry: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.bytes_per_second = math.inf
        self.sent_bytes = 0
        self._target = ("127.0.0.1", int(registry.partition(":")[2]))
        self._lock = threading.Lock()

    def finish_request(self, request, _address):
        with socket.create_connection(self._target) as upstream, suppress(ConnectionError):
            peers = {request: upstream, upstream: request}
            while True:
                source = select.select(peers, [], [])[0][0]
                if not (chunk := source.recv(1 << 20)):
                    return
                with self._lock:
                    self.sent_bytes += len(chunk)
                    time.sleep(len(chunk) / self.bytes_per_second)  # noqa: TID251 - the bandwidth
                peers[source].sendall(chunk)


@pytest.fixture(scope="module")
def link(tmp_path_factory):
    build_images()
    directory = tmp_path_factory.mktemp("registry")
    with run_registry(directory) as registry, Link(registry) as running:
        for instance in INSTANCES:
            push_image(instance.source, registry, instance.name)
        threading.Thread(target=running.serve_forever).start()
        yield running
        running.shutdown()
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def server(tmp_path_factory, link):
    running = RunningServer(
        tmp_path_factory.mktemp("server") / "data",
        ["--compat"],
        ACCORD_WORKSPACES_REGISTRIES=f"docker.io=127.0.0.1:{link.server_address[1]}",
    )
    running.start()
    yield running
    stop_and_empty_cache(running)


def stop_and_empty_cache(server):
    server.stop()
    (cache,) = server.data.glob(f"*/{DIRECTORY_NAME}/images")
    shutil.rmtree(cache)


@pytest.mark.parametrize("instance", INSTANCES, ids=lambda instance: instance.number)
def test_the_gold_patch_gets_1_and_the_empty_patch_0(server, instance, tmp_path):
    task = make_repository_task(instance)
    assert run_trial(tmp_path / "gold", task, "oracle", server.url) == 1
    assert run_trial(tmp_path / "empty", task, "nop", server.url) == 0


def test_harbor_waits_for_a_pull_that_outlasts_its_requests(server, link, tmp_path, monkeypatch):
    task = make_repository_task(INSTANCES[0])
    size = INSTANCES[0].compressed_bytes
    run_trial(tmp_path / "build", task, "nop", server.url)
    stop_and_empty_cache(server)
    server.start()
    monkeypatch.setattr(link, "bytes_per_second", size / SLOW_PULL_SECONDS)
    link.sent_bytes = 0

    assert run_trial(tmp_path / "gold", task, "oracle", server.url) == 1
    assert link.sent_bytes == pytest.approx(size, rel=0.01)
    (log,) = tmp_path.glob("gold/jobs/*/*/trial.log")
    assert "concurrent-sandbox limit; waiting" in log.read_text()
