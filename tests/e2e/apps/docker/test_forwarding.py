"""A container reaches the ports that ``accord docker --forward`` names, and nothing else."""

from __future__ import annotations

import contextlib
import hashlib
import random  # noqa: TID251  # the run's seed sets it for each test
import socket
import subprocess
from urllib.parse import urlsplit

import pytest

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.accord_docker import open_daemon
from tests.support.command_line import accord
from tests.support.fake_registry import run_fake_registry
from tests.support.images import busybox_layer, make_tar
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

HOST = "host.docker.internal"
START = "docker run -d --name box test sleep 600"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require("uid range", "docker")
    with run_fake_registry() as registry:
        registry.publish("latest", make_tar(busybox_layer()))
        running = RunningServer(
            tmp_path_factory.mktemp("forwarding") / "data",
            ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}",
        )
        running.start()
        yield running
        running.stop()


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as opened:
        opened.settimeout(60)
        yield opened


@pytest.fixture
def port(listener):
    return listener.getsockname()[1]


@pytest.fixture
def daemon(server, port):
    with open_daemon(server.url, "--memory", "64M", "--forward", str(port)) as opened:
        yield opened


def start_script(daemon, script):
    argv = ["docker", "exec", "box", "sh", "-c", script]
    return subprocess.Popen(argv, env=daemon.env, stdout=subprocess.PIPE, bufsize=0)


def accept(listener):
    connection = listener.accept()[0]
    connection.settimeout(60)
    return connection


def receive_all(connection):
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def was_reached(listener):
    listener.setblocking(False)
    with contextlib.suppress(BlockingIOError), listener.accept()[0]:
        return True
    return False


def test_a_response_streams_and_survives_the_gateway(daemon, server, listener, port):
    daemon.run("docker run -d --name box --add-host trainer:host-gateway test sleep 600")

    with start_script(daemon, f"echo ask | nc trainer {port}") as command, accept(listener) as peer:
        assert receive_all(peer) == b"ask\n"
        peer.sendall(b"first\n")
        assert command.stdout.readline() == b"first\n"

        server.wait_replaced("gateway", server.kill("gateway"))
        peer.sendall(b"second\n")
        peer.shutdown(socket.SHUT_WR)

        assert command.stdout.read() == b"second\n"
    assert daemon.list_events() == []


def test_megabytes_pass_unchanged_in_both_directions(daemon, listener, port):
    data = random.randbytes(3 << 20)
    daemon.run(START)
    script = f"nc {HOST} {port} > /f < /dev/null; nc {HOST} {port} < /f; sha256sum /f"

    with start_script(daemon, script) as command:
        with accept(listener) as peer:
            peer.sendall(data)
        with accept(listener) as peer:
            assert receive_all(peer) == data

        assert command.stdout.read().split()[0].decode() == hashlib.sha256(data).hexdigest()


def test_a_container_that_sends_and_exits_loses_no_bytes(daemon, listener, port):
    script = f"head -c 1000000 /dev/zero > /f; exec nc {HOST} {port} -e cat /f"
    argv = ["docker", "run", "--rm", "test", "sh", "-c", script]

    with subprocess.Popen(argv, env=daemon.env), accept(listener) as peer:
        assert len(receive_all(peer)) == 1_000_000


def test_removing_an_idle_container_cuts_nothing(daemon):
    for _ in range(4):
        daemon.run(f"{START}; docker rm -f box")

    assert daemon.finish() == (0, "")


def test_an_outage_is_recorded_for_an_agent_in_the_background(daemon, server, listener, port):
    daemon.run(f"{START}; docker exec -d box nc {HOST} {port} -e cat")

    with accept(listener) as peer:
        server.kill("gateway")
        peer.sendall(b"echo")
        assert peer.recv(4) == b"echo"

    assert any("forwarded port" in record["cause"] for record in daemon.read_delays())


def test_a_reset_does_not_pass_for_the_end_of_a_response(daemon, listener, port):
    daemon.run(START)

    with start_script(daemon, f"wget -qO- http://{HOST}:{port}/ 2>&1; echo $?") as command:
        with accept(listener) as peer:
            peer.recv(1, socket.MSG_PEEK)  # closing it with unread data resets it

        assert b"reset" in command.stdout.read()


def test_no_other_port_is_reached_and_none_without_a_network(daemon, listener, port):
    with socket.create_server(("127.0.0.1", 0)) as other:
        other_port = other.getsockname()[1]
        daemon.run(f"docker run --rm test nc {HOST} {other_port}")
        daemon.run(f"docker run --rm --network none --add-host a:host-gateway test nc a {port}")

        assert not was_reached(other)
    assert not was_reached(listener)
    code, report = daemon.finish()
    assert code == 0
    assert f"refused port {other_port} of this machine" in report


def test_another_runs_container_has_no_route(daemon, server, listener, port):
    daemon.run(START)

    with open_daemon(server.url, "--memory", "64M") as other:
        other.run(f"docker run --rm --add-host a:host-gateway test nc a {port}")

        assert "--forward names no port" in other.finish()[1]
    assert not was_reached(listener)


def test_a_range_leaves_out_the_server_and_published_ports(server):
    server_port = urlsplit(server.url).port
    with open_daemon(server.url, "--memory", "64M") as publisher:
        publisher.run("docker run -d --name web -p 80 test nc -ll -p 80 -e echo secret")
        published = int(publisher.run("docker port web 80").rpartition(":")[2])
        poll_until(lambda: publisher.run(f"busybox nc 127.0.0.1 {published}") == "secret")

        ranges = ",".join(f"{port}-{port + 1}" for port in (server_port, published))
        with open_daemon(server.url, "--memory", "64M", "--forward", ranges) as daemon:
            daemon.run(START)
            assert "secret" not in daemon.run(f"docker exec box nc {HOST} {published}")
            assert "reset" in daemon.run(f"docker exec box wget -O- {HOST}:{server_port}")

            assert daemon.finish()[1].count("belongs to an Accord server") == 2

    refused = accord(server, "docker", "--forward", str(server_port), "--", "true")
    assert (refused.returncode, b"cannot be forwarded" in refused.stderr) == (2, True)


def test_the_route_returns_after_a_move_and_a_cut_is_a_loss(daemon, server, listener, port):
    daemon.run(START)
    with Client(server.url) as client:
        api = WorkspaceClient(client)
        poll_until(lambda: all(each.checkpoint_current for each in api.list_all()))
    server.wait_replaced("executor", server.kill("executor"))

    script = f"grep -c {HOST} /etc/hosts | nc {HOST} {port}"
    with start_script(daemon, script) as command, accept(listener) as peer:
        assert receive_all(peer) == b"1\n"

        server.kill("executor")

        assert command.wait() != 0
    assert daemon.list_events() == ["move", "loss"]
    assert not was_reached(listener)
