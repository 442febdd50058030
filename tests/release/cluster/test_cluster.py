"""A cluster of real nodes on this machine: any node may fail, and nothing is lost."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import psutil
import pytest

from accord.boot.mongodb.mongod import is_reachable
from accord.boot.process_tree import list_processes
from accord.cli.admin.local_cluster import LocalCluster
from accord.client import Client
from accord.core.model.errors import Forbidden, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.ports.reports import Report
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import tls_dialer
from accord.stores.etcd.client import EtcdClient
from accord.system.clock import SystemClock
from accord.tls.authority import CertificateAuthority
from accord.tls.credentials import Credentials
from tests.support.chaos.invariants import find_violations
from tests.support.chaos.workload import LedgerWorkload
from tests.support.paths import ROOT
from tests.support.running_cluster import RunningCluster, has_name
from tests.support.running_server import clean_env
from tests.support.tls_credentials import issue_credentials
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(600)
SQUARES = "echo $(( {n} * {n} ))"
PENDING_TASKS = 8
"""How many tasks are pending when the backup is made."""


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file that sandboxed programs write to."""
    directory = tmp_path_factory.mktemp("ledger")
    directory.chmod(0o777)
    file = directory / "runs"
    file.touch()
    file.chmod(0o666)
    return file


def ledger_mounts(ledger: Path) -> str:
    """Return the setting that mounts the ledger in every sandbox as /ledger/runs."""
    return json.dumps([{"source": str(ledger.parent), "target": "/ledger", "writable": True}])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, ledger: Path) -> Iterator[RunningCluster]:
    """Three judicators, two executors, a gateway."""
    running = RunningCluster(
        tmp_path_factory.mktemp("cluster") / "nodes", ACCORD_SANDBOX_MOUNTS=ledger_mounts(ledger)
    )
    running.start()
    yield running
    running.stop()


@pytest.fixture
def client(cluster: RunningCluster) -> Iterator[Client]:
    with Client(cluster.url) as client:
        yield client


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[RunningCluster]:
    """A cluster for a test that kills nodes."""
    running = RunningCluster(tmp_path / "nodes", executors=1)
    running.start()
    yield running
    running.stop()


def submit_squares(client: Client, number: int) -> str:
    """Submit a batch that prints the squares of 1 to ``number``, and return its id."""
    parameters = {"n": {"range": [1, number + 1]}}
    return client.create_batch(template={"execute": {"command": SQUARES}}, parameters=parameters).id


def check_squares(client: Client, batch: str, number: int) -> None:
    """Assert that every task of the batch ended once, with the right output."""
    result = client.wait_batch(batch, timeout=240)
    assert result.ok, result.raw
    printed = [int(line["stdout"] or "") for line in client.batch_results(batch)]
    assert printed == [n * n for n in range(1, number + 1)]


def test_a_task_runs_and_its_files_reach_every_node(client: Client) -> None:
    task = client.run("print('x' * 3_000_000)", language="python")
    assert (task.status, task.verdict) == ("success", "ok")
    assert len(client.file(task.id, "stdout")) == 3_000_001


def test_storage_usage_is_counted_until_purged(client: Client) -> None:
    def used() -> int:
        return sum(int(item["used"]) for item in client.storage()["items"])

    before = used()
    task = client.run("print('y' * 5_000_000)", language="python")
    # The margin is for files of earlier tests, which may have counted twice in the baseline.
    poll_until(lambda: used() > before + 4_000_000, 60.0, description="the result counts")
    peak = used()  # files of the test before may have been counted only now
    client.purge(task.id)
    poll_until(
        lambda: used() < peak - 4_000_000, 60.0, description="the purged result counts no more"
    )
    disk = client.storage()
    assert 0 < disk["disk_reserve"] < disk["disk_free"] <= disk["disk_size"]


def test_one_judicator_leads_and_all_servers_are_reported(
    cluster: RunningCluster, client: Client
) -> None:
    names = {f"judicator-{n}" for n in (1, 2, 3)}

    def is_complete() -> bool:
        judicators, servers = client.judicators(), client.servers()
        return (
            {j.name for j in judicators if not j.error} == names
            and [j.term is not None for j in judicators].count(True) == 1
            and {(s.kind, s.name) for s in servers if s.healthy and s.voting}
            == {(kind, name) for kind in ("etcd", "mongodb") for name in names}
            and sorted(s.kind for s in servers if s.leader) == ["etcd", "mongodb"]
        )

    poll_until(is_complete, 60.0, description="three judicators with three members of each server")
    assert all(abs(j.clock_offset) < 2.0 for j in client.judicators())

    def shows_leaders() -> bool:  # each call probes the members again, and one probe may time out
        nodes = json.loads(cluster.try_accord("status", "--json").stdout)["nodes"]
        leads = [duty_name for node in nodes for duty_name in node["leads"]]
        return sorted(leads) == ["etcd-leader", "leader", "mongodb-primary"]

    poll_until(shows_leaders, 60.0, description="the status shows each leader once")

    def has_metrics() -> bool:
        lines = httpx.get(f"{cluster.url}/metrics", timeout=60, trust_env=False).text.splitlines()
        up = [
            line for line in lines if line.startswith("accord_member_up{") and line.endswith("1.0")
        ]
        return "accord_leaders 1.0" in lines and len(up) == 6

    poll_until(has_metrics, 60.0, description="metrics of a leader and six members")


def test_the_command_line_kills_nodes_by_their_role_and_starts_them_again(
    own_cluster: RunningCluster,
) -> None:
    """What such faults do under load is the subject of ``tests/release/faults/test_cluster.py``."""
    leader = own_cluster.wait_for_leader("leader")
    own_cluster.accord("kill", "leader")
    nodes = json.loads(own_cluster.try_accord("status", "--json").stdout)["nodes"]
    assert [(n["state"], n["leads"]) for n in nodes if n["name"] == leader] == [("stopped", [])]
    assert own_cluster.wait_for_leader("leader", excluding=leader) != leader
    own_cluster.start()
    primary = own_cluster.wait_for_leader("mongodb-primary")
    mongod = own_cluster.pid(primary, "mongodb")
    own_cluster.accord("kill", primary, "--service", "mongodb")
    poll_until(
        lambda: own_cluster.pid(primary, "mongodb") != mongod, 60.0, "Boot starts another mongod"
    )
    own_cluster.start()  # returns when all is healthy
    with Client(own_cluster.url) as client:
        check_squares(client, submit_squares(client, 5), 5)


def test_live_output_is_seen_whichever_judicator_the_executor_reports_to(client: Client) -> None:
    tasks = [client.submit("sleep 1; echo now; sleep 4", language="bash") for _ in range(2)]
    for task in tasks:
        events = [e for e in client.events(task.id) if e.kind == "output" or e.kind == "done"]
        assert b"".join(e.data for e in events if e.kind == "output") == b"now\n"


def test_impossible_commands_are_rejected_with_advice(cluster: RunningCluster) -> None:
    for arguments, advice in (
        (("up", "--judicators", "5"), "accord cluster add judicator"),
        (("kill", "gateway-1", "--service", "mongodb"), "It has: gateway"),
    ):
        result = cluster.try_accord(*arguments)
        assert result.returncode == 1
        assert advice in result.stderr
    assert set(cluster.states().values()) == {"ready"}


def test_an_interrupted_start_leaves_nothing(tmp_path: Path) -> None:
    directory = tmp_path / "nodes"
    argv = [sys.executable, "-m", "accord", "cluster", "up", "--dir", str(directory), "--port", "0"]
    counts = ("--judicators", "1", "--executors", "0", "--gateways", "0")
    with subprocess.Popen([*argv, *counts], stderr=subprocess.PIPE, env=clean_env()) as starting:

        def began() -> list[psutil.Process]:
            nodes = LocalCluster(directory).nodes() if directory.exists() else []
            return [p for node in nodes for p in list_processes(node) if has_name(p, "etcd")]

        (etcd,) = poll_until(began, 60.0, description="etcd runs")
        starting.send_signal(signal.SIGINT)
    assert starting.returncode == 130
    assert not etcd.is_running()
    assert not directory.exists()


def grow_and_shrink(running: RunningCluster, sizes: list[int], number: int) -> None:
    """Scale the judicators to each size in turn while a batch runs."""
    with Client(running.url) as client:
        batch = submit_squares(client, number)
        for size in sizes:
            names = [node.name for node in LocalCluster(running.directory).nodes("judicator")]
            for _ in range(size - len(names)):
                running.accord("add", "judicator")
            for name in names[: max(0, len(names) - size)]:
                running.accord("remove", name)
        check_squares(client, batch, number)
        poll_until(
            lambda: [item.kind for item in client.servers()].count("mongodb") == sizes[-1],
            60.0,
            "MongoDB has as many members",
        )


def back_up(cluster: RunningCluster, client: Client, load: LedgerWorkload, file: Path) -> None:
    """Make a backup while tasks are pending and none runs, then cancel them so that they run on one
    cluster only.
    """
    poll_until(lambda: len(load.history.acknowledged) > 20, 60.0, "tasks are under way")
    with drain_executors(cluster, client):
        poll_until(lambda: not [*client.list(status="running")], 60.0, "nothing runs")
        poll_until(lambda: load.count_in_flight() >= PENDING_TASKS, 60.0, "tasks wait")
        load.stop()
        accord("admin", "backup", str(file), "--data", str(cluster.directory / "judicator-2"))
        for task in client.list(label="scene:backup", status="pending"):
            client.cancel(task.id)


@contextmanager
def drain_executors(cluster: RunningCluster, client: Client) -> Iterator[None]:
    """Drain the cluster's own executors. One that another test has revoked may be lost at any moment."""
    with ExitStack() as stack:
        for node in LocalCluster(cluster.directory).nodes("executor"):
            client.control_executor(node.name, "drain")
            stack.callback(client.control_executor, node.name, "release")
        yield


def accord(*arguments: str) -> str:
    """What the command prints."""
    argv = [sys.executable, "-m", "accord", *arguments]
    result = subprocess.run(argv, capture_output=True, text=True, env=clean_env(), check=False)
    assert result.returncode == 0, f"{argv}: {result.stderr}"
    return result.stdout


# -- membership and authentication ----- ------------------------------------------------------


@contextmanager
def connect_as(cluster: RunningCluster, identity: Credentials | None) -> Iterator[RemoteJudicator]:
    """Connect to the judicator with these credentials."""
    port = LocalCluster(cluster.directory).node("judicator-1").settings.judicator.port
    options = {"dial": tls_dialer(identity.client_context)} if identity else {}
    client = RemoteJudicator(lambda: [f"127.0.0.1:{port}"], **options)
    try:
        yield client
    finally:
        client.close()


def credentials(cluster: RunningCluster, name: str) -> Credentials:
    return Credentials(cluster.directory / name / "node")


def test_node_joins_with_a_token_and_is_rejected_once_revoked(
    cluster: RunningCluster, client: Client, tmp_path: Path
) -> None:
    judicator = str(cluster.directory / "judicator-1")
    token = accord(
        "token", "create", "--node", "executor", "--reusable", "--data", judicator
    ).strip()

    argv = [sys.executable, "-m", "accord", "node", "run", "executor", "--node-join", token]
    argv += ["--node-name", "newcomer", "--executor-tags", "new", "--executor-first-uid", "440000"]

    with (
        (tmp_path / "node.log").open("wb") as log,
        subprocess.Popen(
            [*argv, "--data", str(tmp_path / "n")], stderr=log, env=clean_env()
        ) as node,
    ):
        try:
            task = client.submit("echo in", language="bash", requires={"tags": ["new"]})
            poll_until(lambda: client.get(task.id).done, 120, "the new node runs the task")
            assert client.get(task.id).status == "success"
            assert "newcomer" in accord("node", "list", "--data", judicator)

            identity = Credentials(tmp_path / "n" / "node")
            with connect_as(cluster, identity) as connected:
                assert connected.ping().name == "judicator-1"
                output = accord("node", "revoke", "newcomer", "--data", judicator).strip()
                assert output.endswith(f"accord token revoke {token}")
                poll_until(lambda: is_forbidden(connected.ping), 10, "the revoked node is refused")
        finally:
            node.terminate()


def is_forbidden(call: Callable[[], object]) -> bool:
    try:
        call()
    except Forbidden:
        return True
    return False


def test_executor_has_only_executor_permissions(cluster: RunningCluster) -> None:
    with connect_as(cluster, credentials(cluster, "executor-1")) as executor:
        another = Report(
            executor=ExecutorName("executor-2"),
            registration=RegistrationId("s"),
            sequence=1,
        )
        with pytest.raises(Forbidden, match="cannot report for executor-2"):
            executor.report(another)
        with pytest.raises(Forbidden, match="does not allow tokens"):
            executor.tokens()


def test_connections_without_a_cluster_certificate_are_rejected(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    other = issue_credentials(
        CertificateAuthority.generate(SystemClock().now()), tmp_path, "judicator"
    )
    for identity in (None, other):
        with connect_as(cluster, identity) as outsider, pytest.raises(Unavailable):
            outsider.ping()
    settings = LocalCluster(cluster.directory).node("judicator-1").settings
    mongodb = f"127.0.0.1:{settings.mongodb.port}"
    own, executor = (credentials(cluster, name) for name in ("judicator-1", "executor-1"))
    for identity in (own, None, other, executor, credentials(cluster, "gateway-1")):
        allowed = identity is own
        assert is_reachable(mongodb, identity) is allowed
        assert can_read_etcd(f"127.0.0.1:{settings.etcd.client_port}", identity) is allowed


def can_read_etcd(address: str, identity: Credentials | None) -> bool:
    try:
        return EtcdClient(address, credentials=identity).get("accord/mongodb/key") is not None
    except Unavailable:
        return False


# -- a backup, growth and repair ---------------------------------------------------------------

GUIDE = ROOT / "docs" / "howto" / "administration" / "high-availability.md"


def wait_for_failover(running: RunningCluster, dead: str) -> None:
    """Wait until the judicators, etcd and MongoDB each have a leader other than the node ``dead``."""
    for role in ("etcd-leader", "mongodb-primary", "leader"):
        running.wait_for_leader(role, excluding=dead)


def follow_the_guide(running: RunningCluster, directory: Path) -> None:
    """Run every command of the guide in order, on judicator-2. Commands that start nodes belong on other
    machines, so only their options are checked.
    """
    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    commands = re.findall(r"^accord (.+)$", "".join(blocks), re.MULTILINE)
    leave, recover = "node leave --dead judicator-3", "admin recover --yes"
    assert {leave, recover} <= set(commands)

    env = clean_env(ACCORD_DATA=str(running.directory / "judicator-2"), ACCORD_URL=running.url)
    with Client(running.url) as client:
        task_id = client.run("echo before", language="bash").id
        for command in commands:
            if command == leave:
                running.accord("kill", "judicator-3")
                wait_for_failover(running, "judicator-3")
            elif command == recover:
                running.accord("kill", "judicator-4")

            arguments = shlex.split(command, comments=True)
            if arguments[:2] == ["node", "run"]:
                arguments.append("--help")
            argv = [sys.executable, "-m", "accord", *arguments]
            result = subprocess.run(
                argv, capture_output=True, text=True, env=env, cwd=directory, check=False
            )
            assert result.returncode == 0, f"accord {command}: {result.stderr}"
            if command == recover:
                wait_for_failover(running, "judicator-4")

        running.wait_healthy()
        assert client.get(task_id).status == "success"
        assert client.run("echo after", language="bash").status == "success"
        poll_until(
            lambda: [s.name for s in client.servers() if s.kind == "etcd"] == ["judicator-2"],
            60.0,
            "one etcd member is left",
        )


@pytest.mark.timeout(900)
def test_backup_is_restored_into_a_cluster_that_grows_and_shrinks(
    cluster: RunningCluster, client: Client, ledger: Path, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    running = RunningCluster(
        tmp_path / "nodes", judicators=1, executors=1, ACCORD_SANDBOX_MOUNTS=ledger_mounts(ledger)
    )
    with LedgerWorkload(cluster.url, Path("/ledger/runs"), PENDING_TASKS, ledger, "backup") as load:
        back_up(cluster, client, load, file)
        running.start()
        try:
            accord("admin", "restore", str(file), "--data", str(running.directory / "judicator-1"))
            load.switch_server(running.url)
            assert find_violations(load.finish()) == []
            refused = running.try_accord("remove", "judicator-1")
            assert refused.returncode == 1
            assert "only" in refused.stderr
            grow_and_shrink(running, [3, 2], 60)
            running.accord("add", "judicator")
            follow_the_guide(running, tmp_path)
        finally:
            running.stop()


@pytest.mark.soak
def test_a_cluster_grows_to_five_and_shrinks_again(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    running = RunningCluster(tmp_path_factory.mktemp("growing") / "nodes", judicators=1)
    running.start()
    try:
        for _ in range(3):
            grow_and_shrink(running, [3, 5, 3], 3000)
    finally:
        running.stop()
