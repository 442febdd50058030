"""A task's sandbox behind its router. The host's loopback stands in for the sites."""

import contextlib
import socket
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError
from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.scheduling.executor import ContainerFeature
from accord.ports.sandbox import Command, LapStarter
from accord.sandbox.egress import Refused
from accord.sandbox.linux import LinuxSandboxProvider
from accord.sandbox.refusals import RefusalLog, RefusalWriter
from accord.system.clock import SystemClock
from tests.support.builders import make_spec
from tests.support.requirements import require
from tests.support.suites.sandbox_suite import LIMITS, bash
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster


@pytest.fixture(scope="module")
def site():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        yield listener


@pytest.fixture(scope="module")
def provider(site):
    require("namespaces")
    settings = SandboxSettings(allowed_hosts=(f"site.test:{site.getsockname()[1]}", "127.0.0.1"))
    with contextlib.closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as created:
        created.isolation()
        yield created


@contextlib.contextmanager
def send_request(provider, site, host, *, network=True):
    """Send a request from a program that has no variables and knows no proxy, and yield its stderr.

    The sandbox stays open during the block. Closing it cuts connections that the router has yet to relay.
    """
    address = f"/dev/tcp/{host}/{site.getsockname()[1]}"
    with contextlib.closing(provider.open(0, MIB, network=network)) as sandbox:
        script = f'exec 3<>{address} && printf "GET / HTTP/1.0\\r\\n\\r\\n" >&3'
        yield bash(sandbox, f"env -i bash -c '{script}'").err


def test_an_unmodified_program_reaches_an_allowed_name_only_on_request(provider, site, monkeypatch):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, *rest, **options: look_up("127.0.0.1", *rest, **options)
    )
    with send_request(provider, site, "site.test", network=False) as stderr:
        assert stderr
    with send_request(provider, site, "site.test") as stderr:
        assert not stderr
        with site.accept()[0] as connection:
            assert b"Host: site.test" in connection.recv(4096)


def test_a_refusal_is_explained_before_the_error_of_the_program(provider, site):
    with send_request(provider, site, "other.test") as stderr:
        first_line, *_, last_line = stderr.splitlines()
    assert b"other.test is not allowed" in first_line
    assert last_line.startswith(b"bash:")


def break_network(provider, monkeypatch):
    """Make the kernel refuse the helper that creates a sandbox's network."""
    spawner = provider._spawner
    spawn = spawner.spawn

    def spawn_without_namespace(uid, gid, argv, fds):
        is_helper = argv[-2] == "@3" and "--die-with-parent" not in argv
        return spawn(uid, gid, [*argv[:-2], "@1", argv[-1]] if is_helper else argv, fds)

    monkeypatch.setattr(spawner, "spawn", spawn_without_namespace)


def test_a_network_that_cannot_be_created_is_not_the_failure_of_the_program(provider, monkeypatch):
    break_network(provider, monkeypatch)
    with pytest.raises(SandboxError, match="nft_tproxy"):
        provider.open(1, MIB, network=True)


@pytest.mark.parametrize("is_broken", [False, True])
def test_an_executor_offers_the_allowed_hosts_only_if_it_can_create_a_route(
    is_broken, tmp_path, monkeypatch, caplog
):
    require("namespaces")
    settings = SandboxSettings(allowed_hosts=("site.test",))
    provider = LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)
    if is_broken:
        break_network(provider, monkeypatch)
    with contextlib.closing(VirtualCluster(tmp_path, Policy(network_allowed=True))) as cluster:
        executor, _ = cluster.executor(provider, sandbox_settings=settings)
        assert status_of(cluster.done(cluster.add(spec=make_spec()))) is Status.SUCCESS
        assert executor.kernel is not None
        info = executor.kernel.info
        assert info.network is not is_broken
        assert (ContainerFeature.NETWORK in info.container_features) is not is_broken
        explanation = cluster.judicator.explain(cluster.add(spec=make_spec(network=True)))
    assert ("nft_tproxy" in explanation) is is_broken
    assert ("takes no work that needs the allowed hosts" in caplog.text) is is_broken


def test_a_refusal_does_not_split_a_line_of_the_program():
    refusals, stderr = RefusalLog(), bytearray()
    writer = RefusalWriter(refusals, stderr.extend)
    writer.write(b"sec")
    refusals.add(Refused("Why."))
    writer.write(b"ret")
    writer.finish_task()
    assert stderr == b"secret\nAccord: a connection was refused. Why.\n"


def test_each_task_of_a_warm_worker_gets_its_own_refusals(provider):
    stderr = bytearray()
    start_lap: Future[LapStarter] = Future()
    with contextlib.ExitStack() as stack:
        sandbox = stack.enter_context(contextlib.closing(provider.open(0, MIB, network=True)))
        pool = stack.enter_context(ThreadPoolExecutor(1))
        requests, stdin = map(stack.enter_context, socket.socketpair())
        requests.settimeout(30)

        command = Command(
            argv=("bash", "-c", "while read; do getent hosts other.test; echo >&3; done"),
            env={"PATH": "/usr/bin:/bin"},
            limits=LIMITS,
            stdin=stdin.fileno(),
            responses=stdin.fileno(),
            on_running=start_lap.set_result,
        )
        pool.submit(sandbox.run, command, lambda _: None, stderr.extend, threading.Event())

        for _ in range(2):
            requests.sendall(b"\n")
            assert requests.recv(1)
            assert start_lap.result(30)(LIMITS)
            assert b"other.test is not allowed" in stderr
            stderr.clear()

        requests.shutdown(socket.SHUT_WR)


def test_the_next_task_of_a_user_inherits_no_connections_or_aliases(provider):
    received_bytes = []
    for script in ("getent hosts other.test; cat /proc/net/dev", "cat /proc/net/dev"):
        with contextlib.closing(provider.open(0, MIB, user="ann", network=True)) as sandbox:
            received_bytes.append(int(bash(sandbox, script).out.partition(b"eth0:")[2].split()[0]))
    assert received_bytes[0] > received_bytes[1] == 0
