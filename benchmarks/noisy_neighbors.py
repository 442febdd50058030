"""Page latency for other users while one user sends near-worst-case requests.

One user repeats the same request on twenty connections for a few seconds, while another loads a page every
50 ms. ``python -m benchmarks.noisy_neighbors NAME…`` runs only the named scenarios.
"""

from __future__ import annotations

import base64
import http.client
import io
import json
import socket
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

from benchmarks.server import start_server

DURATION_SECONDS = 4.0
RESPONSE_TIMEOUT_SECONDS = 300.0
"""Long enough for every response. Otherwise the next scenario would only wait behind this one's requests."""
CONNECTIONS = 20
STALLED_CONNECTIONS = 700
"""More than a gateway serves concurrently."""
MIB = 1 << 20


class Request(NamedTuple):
    """An HTTP request."""

    path: str
    body: bytes
    content_type: str = "application/json"
    method: str = "POST"


def _json_request(path: str, document: object) -> Request:
    return Request(f"/api/v1/{path}", json.dumps(document).encode())


def _zip_of_empty_files(count: int) -> bytes:
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        for name in range(count):
            archive.writestr(f"{name:06}", "")
    return file.getvalue()


def _repeat_text(size_mib: float, unit: str) -> str:
    return unit * int(size_mib * MIB / len(unit))


def _repeated_json_request(prefix: str, unit: bytes, suffix: str, size_mib: float) -> Request:
    """Return a task whose source is ``unit`` repeated to about ``size_mib``."""
    return Request(
        "/api/v1/tasks", prefix.encode() + unit * int(size_mib * MIB / len(unit)) + suffix.encode()
    )


VALID_TASK = {"execute": {"command": "true"}}
INVALID_TASK = {"execute": {"command": ""}}
"""Makes a request fail validation at its end, so that it creates no work for executors."""


def _scenarios() -> dict[str, Callable[[], Request]]:
    task = '{"language": "bash", "source": ['
    table = {"template": VALID_TASK, "csv": "n\n" + _repeat_text(2.6, "1\n") + "1,2\n"}
    return {
        "a page": lambda: Request("/tasks", b"", method="GET"),
        "a table of 2.6 MiB": lambda: _json_request("batches", table),
        "a list of 10,000 tasks": lambda: _json_request(
            "batches", {"tasks": [VALID_TASK] * 9999 + [INVALID_TASK]}
        ),
        "a stream of tasks": lambda: Request(
            "/api/v1/batches",
            json.dumps({**VALID_TASK, "priority": 1}).encode() + b"\n" + b" " * MIB + b"\n",
            "application/x-ndjson",
        ),
        "120,000 lists": lambda: _repeated_json_request(task, b"[],", "0]}", 0.34),
        "120,000 objects": lambda: _repeated_json_request(task, b"{},", "0]}", 0.34),
        "16 MiB of lists": lambda: _repeated_json_request(task, b"[],", "0]}", 16),
        "a text of 3.9 MiB": lambda: _repeated_json_request(
            '{"language": "c", "source": "', rb"\n", '"}', 3.9
        ),
        "240,000 arguments": lambda: _json_request(
            "tasks", {**VALID_TASK, "args": ["a"] * 240_000}
        ),
        "a zip of 10,000 names": lambda: _json_request(
            "tasks", _task_with_zip(_zip_of_empty_files(10_000))
        ),
        "a zip of 65,000 names": lambda: _json_request(
            "tasks", _task_with_zip(_zip_of_empty_files(65_000))
        ),
        "a form of 3.9 MiB": lambda: Request(
            "/execute", b"code=" + b"%41" * int(1.3 * MIB), "application/x-www-form-urlencoded"
        ),
        "a file of 60 MiB": lambda: Request(
            "/api/v1/tasks",
            b'--X1\r\nContent-Disposition: form-data; name="stdin"; filename="a"\r\n\r\n'
            + b"\r\n--X" * (10 * MIB)
            + b"\r\n--X1--\r\n",
            "multipart/form-data; boundary=X1",
        ),
    }


def _task_with_zip(archive: bytes) -> Mapping[str, Any]:
    return {**INVALID_TASK, "source": {"zip": {"base64": base64.b64encode(archive).decode()}}}


def _host(url: str) -> str:
    return url.removeprefix("http://")


def send_until(url: str, token: str, request: Request, deadline: float) -> set[int]:
    """Repeat a request on new connections until the deadline. Return the HTTP statuses seen."""
    headers = {"Authorization": f"Bearer {token}", "Content-Type": request.content_type}
    statuses = set()
    while time.time() < deadline:
        connection = http.client.HTTPConnection(_host(url), timeout=RESPONSE_TIMEOUT_SECONDS)
        with suppress(OSError, http.client.HTTPException):
            connection.request(request.method, request.path, request.body, headers)
            statuses.add(connection.getresponse().status)
        connection.close()
    return statuses


def probe_page_latency(url: str, token: str, seconds: float) -> list[float]:
    """Load a page every 50 ms, and return each latency in seconds."""
    latencies, deadline = [], time.time() + seconds
    headers = {"Authorization": f"Bearer {token}", "Accept": "text/html"}
    while time.time() < deadline:
        start = time.perf_counter()
        connection = http.client.HTTPConnection(_host(url), timeout=60)
        connection.request("GET", "/tasks", headers=headers)
        response = connection.getresponse()
        assert response.read(), response.status
        assert response.status == 200, response.status
        connection.close()
        latencies.append(time.perf_counter() - start)
        time.sleep(0.05)
    return latencies


@contextmanager
def stalled_connections(url: str, prefix: bytes) -> Iterator[None]:
    """Hold many connections that send the start of a request and then stall."""
    host, _, port = _host(url).partition(":")
    connections = [socket.create_connection((host, int(port))) for _ in range(STALLED_CONNECTIONS)]
    for connection in connections:
        connection.sendall(prefix)
    try:
        yield
    finally:
        for connection in connections:
            connection.close()


def print_latencies(name: str, latencies: list[float], statuses: set[int]) -> None:
    latencies = sorted(latencies)
    print(
        f"{name}: longest {latencies[-1]:.2f} s, median {latencies[len(latencies) // 2]:.3f} s; "
        f"statuses {sorted(statuses) or '-'}",
        flush=True,
    )


def create_token(data: str, user: str) -> str:
    argv = [sys.executable, "-m", "accord", "token", "create", "--data", data]
    options = ["--user", user, "--role", "submitter"]
    output = subprocess.run([*argv, *options], stdout=subprocess.PIPE, text=True, check=True).stdout
    return output.split()[0]


def main() -> None:
    selected = sys.argv[1:]
    with tempfile.TemporaryDirectory() as data, ProcessPoolExecutor(1) as prober:
        mallory, bob = create_token(data, "mallory"), create_token(data, "bob")
        with start_server("--gateway-tokens", data=data) as url:
            probe_page_latency(url, bob, 0.5)
            for name, make in _scenarios().items():
                if selected and name not in selected:
                    continue
                request, deadline = make(), time.time() + DURATION_SECONDS
                with ThreadPoolExecutor(CONNECTIONS) as pool:
                    probe = prober.submit(probe_page_latency, url, bob, DURATION_SECONDS)
                    attack = partial(send_until, url, mallory, request)
                    statuses = set().union(*pool.map(attack, [deadline] * CONNECTIONS))
                print_latencies(name, probe.result(), statuses)
            if selected and "silence" not in selected:
                return
            post = f"POST /api/v1/tasks HTTP/1.1\r\nHost: {_host(url)}\r\nContent-Length: 900\r\n"
            auth_headers = (
                f"Authorization: Bearer {mallory}\r\nContent-Type: application/json\r\n\r\n"
            )
            for name, prefix in (
                ("half a request", post),
                ("a body that does not come", f"{post}{auth_headers}"),
            ):
                with stalled_connections(url, prefix.encode()):
                    print_latencies(
                        f"{STALLED_CONNECTIONS} times {name}",
                        probe_page_latency(url, bob, DURATION_SECONDS),
                        set(),
                    )


if __name__ == "__main__":
    main()
