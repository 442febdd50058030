"""Accord behind nginx, with HTTPS and under a path, configured as the guide says."""

from __future__ import annotations

import asyncio
import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest
import requests
from playwright.sync_api import Browser, expect

from accord.client import AsyncClient, Client, spec
from accord.system.clock import SystemClock
from accord.tls.authority import generate_website_certificate
from tests.support.browser import TIMEOUT_MILLISECONDS, launch_browser
from tests.support.crawl import crawl
from tests.support.paths import ROOT
from tests.support.requirements import require
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until
from tests.system.apps.compat.rewards import correct_completion, load_verl_reward

pytestmark = pytest.mark.timeout(300)  # the first test also starts the server

NGINX = Path("/usr/sbin/nginx")
GUIDE = ROOT / "docs/howto/administration/reverse-proxy.md"
NGINX_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    gzip on; gzip_types *;  # many sites compress, which is another buffer
    ssl_certificate site.pem; ssl_certificate_key site.pem;
    server {{
        listen 127.0.0.1:{port} ssl;
        {guide}
        location / {{ return 404; }}
    }}
    server {{
        listen 127.0.0.1:{stripping_port} ssl;
        location /accord/ {{ proxy_pass {gateway}/; proxy_http_version 1.1; }}
        location /defaults/ {{ proxy_pass {gateway}/; }}
    }}
}}
"""
E2B_SCRIPT = """
import os, httpx
from e2b_code_interpreter import Sandbox

with Sandbox.create() as box:
    server = box.commands.run("echo command; python3 -m http.server 8000", background=True, timeout=0)
    print(next(iter(server))[0])

    # The cell ends only after the client has seen its output.
    def end_cell(message):
        box.files.write("/tmp/seen", "file")
        print(box.files.read("/tmp/seen"), message.line)

    wait = "import os, time\\nwhile not os.path.exists('/tmp/seen'): time.sleep(0.1)"
    box.run_code("print('cell', flush=True)\\n" + wait, on_stdout=end_cell)

    headers = {
        "E2b-Sandbox-Id": box.sandbox_id,
        "E2b-Sandbox-Port": "8000",
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": "a2V5",
    }
    print(httpx.get(os.environ["E2B_SANDBOX_URL"] + "/", headers=headers).status_code)
"""


class Published(NamedTuple):
    """A server behind nginx."""

    url: str
    stripping_url: str
    """Through a proxy that removes the path, replaces Host and adds no header."""
    token: str
    certificate: Path

    @property
    def defaults_url(self) -> str:
        """Through nginx with its default settings, which include HTTP/1.0."""
        return self.stripping_url.replace("/accord", "/defaults")

    def connect(self) -> httpx.Client:
        context = ssl.create_default_context(cafile=self.certificate)
        headers = {"Authorization": f"Bearer {self.token}"}
        return httpx.Client(verify=context, headers=headers, trust_env=False, timeout=60)


def run_accord(*args: str, **env: str) -> str:
    argv = [sys.executable, "-m", "accord", *args]
    result = subprocess.run(argv, capture_output=True, text=True, env=clean_env(**env), check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module")
def published(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Published]:
    require(NGINX)
    directory = tmp_path_factory.mktemp("nginx")
    data, certificate = tmp_path_factory.mktemp("server") / "data", directory / "site.pem"
    certificate.write_bytes(generate_website_certificate(["127.0.0.1"], SystemClock().now()))
    data.mkdir()
    token = run_accord("token", "create", "--user", "ada", "--role", "admin", "--data", str(data))

    # Bound until nginx starts, so that nothing else takes the ports meanwhile.
    with socket.socket() as first, socket.socket() as second:
        for holder in (first, second):
            holder.bind(("127.0.0.1", 0))
        port, stripping_port = first.getsockname()[1], second.getsockname()[1]
        url = f"https://127.0.0.1:{port}/accord"
        server = RunningServer(data, ["--external-url", url, "--compat", "--slots", "1"])
        request.addfinalizer(server.stop)  # noqa: PT021  # also if the start fails
        server.start()

    guide, *_ = re.findall(r"```nginx\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    (directory / "nginx.conf").write_text(
        NGINX_CONFIG.format(
            guide=guide.replace("http://127.0.0.1:7000", server.url),
            gateway=server.url,
            port=port,
            stripping_port=stripping_port,
        )
    )
    nginx = subprocess.Popen([NGINX, "-p", directory, "-c", "nginx.conf", "-e", "stderr"])

    try:
        assert server.network_url == url
        poll_until(lambda: is_listening(stripping_port), description="nginx listens")
        yield Published(url, f"https://127.0.0.1:{stripping_port}/accord", token, certificate)
    finally:
        nginx.terminate()
        nginx.wait()


@pytest.fixture
def client(published: Published, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("SSL_CERT_FILE", str(published.certificate))
    with Client(published.url, published.token) as connected:
        yield connected


def test_no_link_is_broken_or_leaves_the_path(published: Published, client: Client) -> None:
    task = client.run(execute="echo 1 > out.txt", outputs=["out.txt"])
    batch = client.create_batch(
        template=spec(execute="exit {n}"), parameters={"n": {"list": [0, 1]}}
    )
    client.wait_batch(batch.id)
    with published.connect() as http:
        problem = {"groups": [{"sample": True, "cases": [{"stdin": "1", "expected": "1"}]}]}
        http.put(f"{published.url}/api/v1/problems/echo", json=problem).raise_for_status()
        http.post(f"{published.url}/courses", data={"name": "algo"})
        http.headers["Accept"] = "text/html, */*;q=0.1"
        for url in (published.url, published.stripping_url):
            visited = crawl(http.get, url, ["", "/api", "/api/v1/batches"])
            paths = (f"tasks/{task.id}", f"batches/{batch.id}", "problems/echo", "courses/algo")
            assert {f"{url}/{path}" for path in (*paths, "api/swagger")} <= visited


def test_proxy_that_adds_no_header_makes_nobody_the_administrator(published: Published) -> None:
    with published.connect() as http:
        del http.headers["Authorization"]
        assert http.get(f"{published.stripping_url}/api/v1/tasks").status_code == 401


def test_clients_work_with_a_path(published: Published, client: Client, tmp_path: Path) -> None:
    assert client.run(execute="wc -c", stdin=b"x" * (5 << 20)).stdout == f"{5 << 20}\n"

    async def run_async() -> str:
        async with AsyncClient(f"{published.url}/", published.token) as async_client:
            return str((await async_client.run(execute="echo 42")).stdout)

    assert asyncio.run(run_async()) == "42\n"
    (program := tmp_path / "answer.sh").write_text("echo 42")
    env = {"ACCORD_URL": published.url, "ACCORD_TOKEN": published.token}
    assert run_accord("run", str(program), **env) == "42"
    with published.connect() as http:
        code = {"language": "bash", "code": "echo 42"}
        response = http.post(f"{published.url}/run_code", json=code)
        assert response.json()["run_result"]["stdout"] == "42\n"


@contextmanager
def occupy_the_slot(client: Client, seconds: int) -> Iterator[None]:
    """Keep the tasks that are submitted in the block queued for about ``seconds``."""
    task = client.submit(execute=f"sleep {seconds}", limits={"wall": seconds + 60})
    poll_until(lambda: client.get(task.id).status == "running", description="the slot is taken")
    yield
    assert client.wait(task.id).ok


def test_queued_programs_get_their_rewards(
    published: Published, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(published.certificate))
    compute_score = load_verl_reward()
    completion, cases = correct_completion(0)
    run_timeout = 3

    def score_with_verl(url: str) -> bool:
        return compute_score(url, None, 256, completion, cases, timeout=run_timeout)[0] == 1

    def score_like_skyrl(url: str) -> bool:
        body = {"language": "python", "code": "print(1)", "run_timeout": run_timeout}
        response = requests.post(url, json=body, timeout=run_timeout + 2)
        return bool(response.json()["status"] == "Success")

    urls = [
        f"{url}/run_code".replace("://", f"://ada:{published.token}@")
        for url in (published.url, published.stripping_url, published.defaults_url)
    ]
    verl_timeout = 2 * run_timeout + 10
    with occupy_the_slot(client, verl_timeout + 4), ThreadPoolExecutor(2 * len(urls)) as pool:
        rewards = [
            pool.submit(score, url) for score in (score_with_verl, score_like_skyrl) for url in urls
        ]
    assert [reward.result() for reward in rewards] == [True] * len(rewards)


def test_requests_that_wait_in_silence_get_their_results(
    published: Published, client: Client
) -> None:
    code = "print(6 * 7)"
    tool_call = {"name": "run_code", "arguments": {"language": "python", "code": code}}
    bodies = {
        "execute?code=print(6*7)": None,
        "api/v1/tasks?wait=60": {"language": "python", "source": code},
        "submissions?wait=true": {"language_id": 71, "source_code": code},
        "api/v2/execute": {"language": "python", "version": "*", "files": [{"content": code}]},
        "mcp": {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": tool_call},
    }

    with (
        published.connect() as http,
        occupy_the_slot(client, 3),
        ThreadPoolExecutor(len(bodies)) as pool,
    ):
        responses = {
            path: pool.submit(
                http.request, "POST" if body else "GET", f"{published.url}/{path}", json=body
            )
            for path, body in bodies.items()
        }

    for path, response in responses.items():
        assert re.search(r"42(\n|\\n)", response.result().text), path


def test_events_and_results_arrive_while_tasks_run(client: Client) -> None:
    task = client.submit(execute="echo first; sleep 600", limits={"wall": 600}, live=True)
    assert any(event.kind == "output" for event in client.events(task.id))
    client.cancel(task.id)

    tasks = [spec(execute=f"sleep {seconds}", limits={"wall": 600}) for seconds in (0, 600)]
    batch = client.create_batch(tasks=tasks)
    assert not next(client.batch_events(batch.id)).done
    client.cancel_batch(batch.id)
    assert len(list(client.batch_results(batch.id))) == len(tasks)


@pytest.mark.requires("uid range")
def test_e2b_streams_while_commands_run(published: Published) -> None:
    env = {
        "E2B_API_URL": published.url,
        "E2B_SANDBOX_URL": published.url,
        "E2B_API_KEY": published.token,
        "SSL_CERT_FILE": str(published.certificate),
    }
    # In a process of its own, because the client loads the trusted certificates only once.
    result = subprocess.run(
        [sys.executable, "-c", E2B_SCRIPT],
        env=clean_env(**env),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.stdout.split() == ["command", "file", "cell", "501"], result.stderr


def test_large_uploads_and_downloads_pass(client: Client) -> None:
    size = 70 << 20  # more than gateway.max_body_bytes, which does not apply to uploads
    assert client.run(execute="wc -c", stdin=bytes(size)).stdout == f"{size}\n"
    batch = client.stream_batch(spec(execute=f"echo {number}") for number in range(3))
    client.wait_batch(batch.id)
    assert len(list(client.batch_results(batch.id))) == 3
    task = client.run(execute="head -c 5M /dev/zero > out", outputs=["out"])
    assert client.file(task.id, "outputs/out") == bytes(5 << 20)


@pytest.fixture
def browser() -> Iterator[Browser]:
    yield from launch_browser()


def test_website_works_in_a_browser(published: Published, browser: Browser) -> None:
    url = published.url
    context = browser.new_context(ignore_https_errors=True)
    context.set_default_timeout(TIMEOUT_MILLISECONDS)
    requested: list[str] = []
    context.on("request", lambda request: requested.append(request.url))
    page = context.new_page()
    page.goto(f"{url}/submit")
    page.get_by_label("Token").fill(published.token)
    page.get_by_role("button", name="Sign in").click()
    page.locator("form[data-ready]").wait_for()
    assert [(c["path"], c["secure"]) for c in context.cookies()] == [("/accord", True)]

    page.get_by_label("Language").select_option("python")
    page.get_by_label("Source").fill("import time\nprint(6 * 7, flush=True)\ntime.sleep(300)")
    page.get_by_role("button", name="Run", exact=True).click()
    page.locator("#live-output").get_by_text("42").wait_for()
    page.get_by_role("button", name="Cancel").click()
    page.locator("#status", has_text="cancelled").wait_for()

    page.goto(f"{url}/batches")
    page.get_by_role("link", name="New sweep").click()
    page.locator("form[data-ready]").wait_for()
    page.get_by_label("Parameters").fill("samples=1000\nseed=1..3")
    page.get_by_role("button", name="Start sweep").click()
    page.get_by_text("It took").wait_for()
    expect(page.locator("#tasks td.produced")).to_have_text([re.compile(r"3\.\d")] * 3)

    page.goto(f"{url}/api/swagger")
    operation = page.locator(".opblock[id$=list_batches]")
    operation.get_by_role("button").first.click()
    operation.get_by_role("button", name="Try it out").click()
    with page.expect_response(re.compile("/api/v1/batches")) as called:
        operation.get_by_role("button", name="Execute").click()
    assert called.value.status == 200

    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert context.cookies() == []
    assert [r for r in requested if r.startswith("http") and not r.startswith(f"{url}/")] == []
