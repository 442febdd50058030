"""Operating ``accord up``: health, metrics, ports, tokens, and what only a real HTTP server shows."""

from __future__ import annotations

import json
import resource
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import httpx
import pytest

from tests.support.command_line import accord, run_accord
from tests.support.platforms import SERVICES, RunningPlatform, Site
from tests.support.waiting import until

SQUARE = '#include <stdio.h>\nint main() { int n; scanf("%d", &n); printf("%d\\n", n * n); }'


def test_a_task_goes_all_the_way_and_back(platform):
    id_ = platform.submit(language="c", source=SQUARE, stdin="12", limits={"wall": 10})
    task = platform.wait_done(id_)
    assert (task["status"], task["verdict"], task["stdout"]) == ("success", "ok", "144\n")
    assert (task["exit_code"], task["signal"], len(task["replicas"])) == (0, None, 1)
    assert task["wall_time"] > 0
    assert task["cpu_time"] > 0
    assert task["peak_memory"] > 0


def test_the_debug_service_tells_how_it_went_and_the_site_does_not(platform):
    id_ = platform.submit(language="python", source="print(6*7)")
    plain = platform.wait_done(id_)
    debug = Site()
    debug.url = platform.debug_url
    status, task = debug.get(f"/api/v1/tasks/{id_}")
    told = task.pop("debug")
    assert (status, task) == (200, plain)
    assert min(told["task"][part] for part in ("waiting", "fetching", "running")) > 0
    assert [event["event"] for event in told["replicas"]] == ["ready", "sent", "success"]
    [call] = told["calls"]
    assert 0 < call["store"] <= call["inside"] <= call["seconds"]


def test_it_says_where_it_is_and_that_it_works(platform):
    assert platform.get("/api/v1/health")[1]["status"] == "ok"
    assert set(platform.pids()) == {"boot", *SERVICES}
    [executor] = platform.get("/api/v1/executors")[1]["items"]
    assert executor["state"] == "online"


def test_prometheus_reads_the_whole_and_each_service(platform):
    platform.wait_done(platform.submit(execute={"command": "echo hello"}))

    def read(url):
        answer = httpx.get(f"{url}/metrics", timeout=60, trust_env=False)
        assert answer.status_code == 200
        lines = (line.rpartition(" ") for line in answer.text.splitlines() if line[0] != "#")
        return {name: float(value) for name, _, value in lines}

    def port(service):
        settings = json.loads((platform.data / "run" / f"{service}.json").read_text())
        return settings[service]["metrics_port"]

    whole = read(platform.url)
    assert (whole["accord_leaders"], whole["accord_stalled_executors"]) == (1, 0)
    assert whole['accord_http_requests_total{method="POST",status="201"}'] > 0
    judicator = read(f"http://127.0.0.1:{port('judicator')}")
    assert judicator["accord_claims_total"] > 0
    assert judicator['accord_store_duration_seconds_count{operation="apply"}'] > 0
    executor = read(f"http://127.0.0.1:{port('executor')}")
    assert executor['accord_executor_verdicts_total{verdict="ok"}'] > 0


def test_a_second_boot_of_the_same_directory_is_refused_in_one_line(platform):
    before = platform.pids()
    second = run_accord(None, "up", "--data", str(platform.data), "--port", "0")
    assert second.returncode == 1
    assert second.stderr.count(b"\n") == 1
    assert f"pid {before['boot']}" in second.stderr.decode()
    assert platform.pids() == before
    assert platform.get("/api/v1/health")[0] == 200


def test_a_port_in_use_is_told_in_one_line_with_what_to_do(platform, tmp_path):
    port = platform.url.rpartition(":")[2]
    second = run_accord(None, "up", "--data", str(tmp_path / "other"), "--port", port)
    assert second.returncode == 1
    assert second.stderr.decode() == (
        f"accord: Port {port} is in use. Stop the program that uses it, or choose another with --port.\n"
    )


EVERYWHERE = "0.0.0.0"  # noqa: S104  # what is tested is just that


def test_it_listens_to_others_only_where_there_is_a_token(tmp_path):
    data = tmp_path / "data"
    refused = run_accord(None, "up", "--host", EVERYWHERE, "--port", "0", "--data", str(data))
    assert refused.returncode == 1
    assert refused.stderr.count(b"\n") == 1
    assert "accord token create" in refused.stderr.decode()

    made = accord(None, "token", "create", "--user", "ada", "--role", "admin", "--data", str(data))
    secret = made.stdout.decode().strip()
    open_ = RunningPlatform(data, ["--host", EVERYWHERE])
    open_.start()
    try:
        assert open_.get("/api/v1/tasks")[0] == 401
        assert httpx.get(f"{open_.network_url}/api/v1/tasks", trust_env=False).status_code == 401
        listed = accord(None, "list", "--json", ACCORD_URL=open_.url, ACCORD_TOKEN=secret)
        assert (listed.returncode, listed.stdout) == (0, b"")
        _revoke_works(open_, data, secret)
    finally:
        open_.stop()


def test_the_judicators_port_is_open_to_this_machine_alone(tmp_path):
    data = ("--port", "0", "--data", str(tmp_path / "data"))
    refused = run_accord(None, "up", *data, ACCORD_JUDICATOR_HOST=EVERYWHERE)
    assert refused.returncode == 1
    assert refused.stderr.count(b"\n") == 1
    assert "judicator.host" in refused.stderr.decode()


def _revoke_works(open_, data, secret):
    [token] = json.loads(accord(None, "token", "list", "--json", "--data", str(data)).stdout)
    assert (token["user"], token["role"], token["state"]) == ("ada", "admin", "valid")
    assert accord(None, "token", "revoke", token["id"], "--data", str(data)).returncode == 0
    until(
        lambda: accord(None, "list", ACCORD_URL=open_.url, ACCORD_TOKEN=secret).returncode == 1,
        what="a revoked token is refused",
    )


def test_clients_that_never_end_their_request_keep_nobody_waiting(
    platform: RunningPlatform,
) -> None:
    host, port = platform.url.removeprefix("http://").split(":")
    files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files[1], files[1]))
    with ExitStack() as stack:
        for _ in range(1200):
            silent = stack.enter_context(socket.create_connection((host, int(port))))
            silent.sendall(b"GET / HTTP/1.1\r\n")
        assert httpx.get(f"{platform.url}/api/v1/tasks", timeout=15).status_code == 200
    resource.setrlimit(resource.RLIMIT_NOFILE, files)


@pytest.mark.parametrize("size", [20_000, 40_000, 48 * 1024])
def test_long_code_in_an_address_arrives_whole_and_reaches_no_log(
    platform: RunningPlatform, size: int
) -> None:
    code = "print('whole')#SECRET".ljust(size - 1, "x") + "\n"
    answer = httpx.get(f"{platform.url}/execute", params={"code": code}, timeout=90)
    assert (answer.status_code, answer.text) == (200, "whole\n")
    logs = [path.read_bytes() for path in (platform.data / "logs").iterdir()]
    assert logs
    assert not any(b"SECRET" in log or b"x" * 100 in log for log in logs)


def test_a_chunked_body_arrives_whole(platform: RunningPlatform) -> None:
    pieces = [b"print('", *[b"y" * 10_000] * 20, b"')\n"]
    answer = httpx.post(
        f"{platform.url}/execute",
        content=iter(pieces),
        headers={"Content-Type": "text/plain"},
        timeout=90,
    )
    assert (answer.status_code, answer.text) == (200, "y" * 200_000 + "\n")


@pytest.mark.parametrize("chunked", [False, True])
def test_a_body_beyond_64_mib_is_413(platform: RunningPlatform, *, chunked: bool) -> None:
    size = (64 << 20) + 1
    content: Any = iter([b"z" * (1 << 20)] * 65) if chunked else b"z" * size
    answer = httpx.post(
        f"{platform.url}/api/v1/tasks",
        content=content,
        headers={"Content-Type": "application/json"},
        timeout=90,
    )
    assert (answer.status_code, answer.json()["code"]) == (413, "too_large")


def all_at_once(calls: Sequence[Callable[[], bool]]) -> list[bool]:
    """What the calls answer, each made on a thread of its own."""
    with ThreadPoolExecutor(len(calls)) as pool:
        return [future.result() for future in [pool.submit(call) for call in calls]]


def test_a_hundred_clients_wait_and_follow_at_once(platform: RunningPlatform) -> None:
    source = "import time\nfor n in range(4):\n    print(n, flush=True)\n    time.sleep(0.5)\n"
    task = {"language": "python", "source": source}
    where = httpx.post(f"{platform.url}/api/v1/tasks", json=task).json()["links"]

    def wait() -> bool:
        answer = http.get(f"{where['self']}?wait=60")
        return bool(answer.json()["status"] == "success")

    def follow() -> bool:
        text = http.get(where["events"]).text
        return "event: done" in text and text.count("event: output") >= 1

    with httpx.Client(base_url=platform.url, timeout=90) as http:
        assert all(all_at_once([wait, follow] * 50))
