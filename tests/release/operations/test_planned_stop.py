"""SIGTERM lets the gateway finish its requests. Only a server with ``--compat`` has the proxy."""

from __future__ import annotations

import signal
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import httpx
import psutil
import pytest

from accord.client import Client, spec
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

PROGRAM = {"language": "bash", "code": "echo 42"}
StartServer = Callable[..., RunningServer]


@pytest.fixture
def start_server(tmp_path: Path) -> Iterator[StartServer]:
    require("sandbox")
    servers = []

    def start(*options: str) -> RunningServer:
        servers.append(RunningServer(tmp_path / "data", ["--slots", "1", *options]))
        servers[0].start()
        return servers[0]

    yield start
    if "executor" in servers[0].pids():
        servers[0].kill("executor", signal.SIGCONT)
    servers[0].stop(signal.SIGINT)


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(2) as threads:
        yield threads


def hold_request(
    server: RunningServer, pool: ThreadPoolExecutor, path: str = "/execute"
) -> tuple[Future[httpx.Response], Callable[[], None]]:
    """Send a request that stays queued. Return it, and a function that lets its program run."""
    executor = psutil.Process(server.kill("executor", signal.SIGSTOP))
    if path == "/execute":
        response = pool.submit(httpx.post, server.url + path, data=PROGRAM, timeout=60)
    else:
        response = pool.submit(httpx.post, server.url + path, json=PROGRAM, timeout=60)
    poll_until(lambda: server.get("/api/v1/tasks")[1]["items"], description="the task is stored")
    return response, executor.resume


def is_refused(server: RunningServer) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(server.url.rpartition(":")[2]))) != 0


def wait_until_stopped(server: RunningServer) -> None:
    server.wait_gone()
    assert server.stop() == 0


@pytest.mark.parametrize(("options", "path"), [([], "/execute"), (["--compat"], "/run_code")])
def test_accepted_requests_finish_and_endless_streams_do_not_delay_the_stop(
    start_server: StartServer, pool: ThreadPoolExecutor, options: list[str], path: str
) -> None:
    server = start_server(*options)
    response, let_run = hold_request(server, pool, path)
    with Client(server.url) as client, httpx.Client(base_url=server.url, timeout=60) as http:
        batch = client.create_batch(tasks=[spec(execute="true", requires={"tags": ["none"]})])
        with http.stream("GET", f"/api/v1/batches/{batch.id}/events") as events:
            server.kill("boot", signal.SIGTERM)
            poll_until(lambda: is_refused(server), description="the listener is closed")
            let_run()
            assert "42" in response.result().text
            assert b"event: done" not in events.read()
    wait_until_stopped(server)
    assert "cut off" not in server.stderr


def test_a_stopping_gateway_is_not_ready_and_serves_until_its_delay_is_over(
    start_server: StartServer,
) -> None:
    server = start_server("--compat", "--gateway-shutdown-delay", "1h")
    with httpx.Client(base_url=server.url, timeout=60) as http:
        task = http.post("/api/v1/tasks", json=spec(execute="true")).json()
        responses = [
            http.get(f"/api/v1/tasks/{task['id']}/events"),
            http.post("/execute?code=print(input())", content=iter([b"in ", b"chunks"])),
            http.post("/run_code", json=PROGRAM),
            http.get("/api/v1/ready").raise_for_status(),
        ]
        assert len({id(response.extensions["network_stream"]) for response in responses}) == 1

        server.kill("boot", signal.SIGTERM)
        poll_until(lambda: http.get("/api/v1/ready").status_code == 503, description="not ready")
        assert http.get("/api/v1/ready").json()["problems"][0]["code"] == "stopping"
        assert (server.get("/api/v1/health")[0], server.get("/api/v1/live")[0]) == (503, 200)
        headers = {"User-Agent": "one that the proxy has not identified yet"}
        response = http.post("/run_code", json=PROGRAM, headers=headers)
    assert (response.json()["status"], response.headers["Connection"]) == ("Success", "close")


@pytest.mark.parametrize(
    ("options", "number"),
    [(["--compat"], signal.SIGINT), (["--gateway-drain", "0.5"], signal.SIGTERM)],
    ids=["Ctrl-C", "grace period"],
)
def test_a_request_cannot_hold_up_the_stop_for_ever(
    start_server: StartServer, pool: ThreadPoolExecutor, options: list[str], number: signal.Signals
) -> None:
    server = start_server(*options)
    response, let_run = hold_request(server, pool)
    server.kill("boot", number)
    assert isinstance(response.exception(30), httpx.TransportError)
    let_run()
    wait_until_stopped(server)
    assert ("raise gateway.drain" in server.stderr) == (number == signal.SIGTERM)
