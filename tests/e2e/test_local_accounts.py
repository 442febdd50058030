"""Without tokens, only root and the account that started the server get in."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import psutil
import pytest

from accord.cli.admin.launcher import find_free_ports
from accord.client import Client
from accord.config import Settings
from accord.stores.factory import open_store
from tests.support.command_line import accord
from tests.support.other_user import connect_as
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.unprivileged import UID

RUN_CODE = {"language": "python", "code": "print(6 * 7)"}
WITHOUT_SOCK_DIAG = """
import runpy, sys
from accord.system import peers
peers._NETLINK_SOCK_DIAG = 31  # no kernel has this protocol, as gVisor lacks the real one
sys.argv = sys.argv[2:]
runpy.run_module("accord", run_name="__main__")
"""


@pytest.fixture(scope="module")
def metrics_ports() -> list[int]:
    return find_free_ports(2)


@pytest.fixture(scope="module")
def proxied(tmp_path_factory, metrics_ports) -> Iterator[RunningServer]:
    """A server behind its proxy, whose rules let sandboxes reach every port of this machine."""
    require("root", "namespaces")
    running = RunningServer(
        tmp_path_factory.mktemp("accounts") / "data",
        ["--compat", "--slots", "1"],
        ACCORD_SANDBOX_ALLOWED_HOSTS="localhost:*,127.0.0.1",
        ACCORD_JUDICATOR_METRICS_PORT=str(metrics_ports[0]),
        ACCORD_EXECUTOR_METRICS_PORT=str(metrics_ports[1]),
    )
    running.start()
    running.restore()
    yield running
    running.stop()


def ask(uid, url, path, document=None, headers=(), times=1) -> list[int]:
    """Return the statuses of requests that an account sends over one connection."""
    address = urlsplit(url)
    body = document and json.dumps(document)
    statuses = []
    with closing(HTTPConnection(address.netloc)) as connection:
        connection.auto_open = False
        connection.sock = connect_as(uid, address.hostname, address.port)
        for _ in range(times):
            sent = {"Content-Type": "application/json", **dict(headers)}
            connection.request("POST" if body else "GET", path, body, sent)
            with connection.getresponse() as response:
                response.read()
                statuses.append(response.status)
    return statuses


@pytest.mark.requires("root")
def test_another_account_sees_only_the_health_of_a_plain_server(server):
    for url in (server.url, server.debug_url):
        assert ask(0, url, "/api/v1/tasks") == [200]
        assert ask(UID, url, "/api/v1/tasks") == [401]
    assert ask(UID, server.url, "/tasks", headers={"Content-Type": "text/plain"}) == [303]
    assert ask(UID, server.url, "/api/v1/health") == [200]


def test_the_proxy_tells_accounts_apart_on_kept_connections(proxied):
    # The owner goes first, so that the proxy has seen these very headers succeed.
    for path, document in (("/api/v1/tasks", None), ("/run_code", RUN_CODE)):
        assert ask(0, proxied.url, path, document, times=2) == [200, 200]
        assert ask(UID, proxied.url, path, document, times=2) == [401, 401]
    assert ask(UID, proxied.debug_url, "/api/v1/tasks") == [401]


def test_the_uid_of_the_unprivileged_services_is_not_the_owner(proxied):
    uid = psutil.Process(proxied.pids()["gateway"]).uids().real
    assert uid != 0
    assert ask(uid, proxied.url, "/api/v1/tasks") == [401]
    assert ask(uid, proxied.debug_url, "/api/v1/tasks") == [401]


def test_another_account_gets_in_with_a_token(proxied, metrics_ports):
    options = ("--user", "ann", "--role", "submitter", "--data", str(proxied.data))
    token = accord(None, "token", "create", *options).stdout.decode().strip()
    bearer = {"Authorization": f"Bearer {token}"}

    assert ask(UID, proxied.url, "/run_code", RUN_CODE, bearer) == [200]
    assert ask(UID, proxied.url, "/v2/sandboxes", headers={"X-API-Key": token}) == [200]
    assert ask(UID, proxied.url, "/v2/sandboxes", headers={"X-API-Key": "e2b_0"}) == [401]
    assert ask(0, proxied.url, "/v2/sandboxes", headers={"X-API-Key": "e2b_0"}) == [200]
    for port in metrics_ports:
        url = f"http://127.0.0.1:{port}"
        assert ask(0, url, "/metrics") == ask(UID, url, "/metrics", headers=bearer) == [200]
        assert ask(UID, url, "/metrics") == [401]


def test_a_sandbox_is_not_relayed_to_this_server_or_another(proxied, metrics_ports, server):
    urls = (proxied.url, proxied.debug_url, server.url)
    ports = [*(urlsplit(url).port for url in urls), *metrics_ports]
    # The router resolves the name on the executor's machine, unlike the sandbox's own /etc/hosts.
    program = f"""
import socket
resolver = socket.socket(type=socket.SOCK_DGRAM)
resolver.sendto(b"id\\1\\0\\0\\1" + bytes(6) + b"\\tlocalhost\\0\\0\\1\\0\\1", ("198.19.255.1", 53))
alias = socket.inet_ntoa(resolver.recv(512)[-4:])
for port in {ports}:
    try:
        connection = socket.create_connection((alias, port))
        connection.sendall(b"GET /metrics HTTP/1.1\\r\\nHost: localhost:%d\\r\\n\\r\\n" % port)
        print(connection.recv(12))
    except ConnectionError:
        print("refused")
"""
    with Client(proxied.url) as client:
        task = client.run(program, language="python", network=True)
    assert task.stdout.split() == ["refused"] * len(ports)
    assert "belongs to Accord itself" in task.stderr


@pytest.mark.requires("sandbox")
def test_the_owner_gets_a_token_where_the_kernel_names_no_account(tmp_path):
    running = RunningServer(tmp_path / "data", ["--slots", "1"])
    running.python = (*running.python, "-c", WITHOUT_SOCK_DIAG)
    running.start()
    try:
        assert running.get("/api/v1/tasks")[0] == 401
        with Client(running.url, running.token) as client:
            assert list(client.list()) == []
    finally:
        running.stop()

    with closing(open_store(Settings(data=str(running.data)))) as store:
        assert [token.is_valid(store.now()) for token in store.tokens()] == [False]
