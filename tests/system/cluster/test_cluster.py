"""A cluster of real nodes on this machine: any of them may go, and nothing is lost."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import httpx
import psutil
import pytest

from accord.apps.chaos.invariants import violations
from accord.apps.chaos.workload import Load
from accord.boot.mongodb.mongod import answers
from accord.boot.process_tree import processes
from accord.cli.admin.local_cluster import Cluster
from accord.cli.errors import UNREACHABLE
from accord.client import Client
from accord.clock import SystemClock
from accord.core.model.errors import Forbidden, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.ports.reports import Report
from accord.rpc.client import RemoteJudicator
from accord.rpc.pool import secured
from accord.stores.etcd.client import Etcd
from accord.tls.authority import Authority
from accord.tls.credentials import Credentials
from tests.support.certified import certified
from tests.support.clusters import RunningCluster
from tests.support.paths import ROOT
from tests.support.platforms import clean_env
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)
SQUARES = "echo $(( {n} * {n} ))"
WAITING = 8
"""Tasks that wait when a backup is made."""


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file that programs in boxes write to."""
    folder = tmp_path_factory.mktemp("ledger")
    folder.chmod(0o777)
    file = folder / "runs"
    file.touch()
    file.chmod(0o666)
    return file


def shown(ledger: Path) -> str:
    """The setting that shows it in every box, as /ledger/runs."""
    return json.dumps([{"source": str(ledger.parent), "target": "/ledger", "writable": True}])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, ledger: Path) -> Iterator[RunningCluster]:
    """Three judicators, two executors, a gateway."""
    running = RunningCluster(
        tmp_path_factory.mktemp("cluster") / "nodes", ACCORD_SANDBOX_MOUNTS=shown(ledger)
    )
    running.start()
    yield running
    running.stop()


@pytest.fixture
def client(cluster: RunningCluster) -> Iterator[Client]:
    """A client of the cluster, all of whose nodes run."""
    if "stopped" in cluster.states().values():
        cluster.start()
    with Client(cluster.url) as client:
        yield client


def squares(client: Client, number: int) -> str:
    """A batch that prints the squares up to that number; its id."""
    parameters = {"n": {"range": [1, number + 1]}}
    return client.create_batch(template={"execute": {"command": SQUARES}}, parameters=parameters).id


def check_squares(client: Client, batch: str, number: int) -> None:
    """Every task of it has ended, once, with what it was to print."""
    done = client.wait_batch(batch, timeout=240)
    assert done.ok, done.raw
    printed = [int(line["stdout"]) for line in client.batch_results(batch)]
    assert printed == [n * n for n in range(1, number + 1)]


def test_a_task_runs_and_its_files_reach_every_node(client: Client) -> None:
    task = client.run("print('x' * 3_000_000)", language="python")
    assert (task.status, task.verdict) == ("success", "ok")
    assert len(client.file(task.id, "stdout")) == 3_000_001


def test_what_a_user_has_stored_is_counted_until_it_is_purged(client: Client) -> None:
    def used() -> int:
        return sum(int(one["used"]) for one in client.storage()["items"])

    before = used()
    task = client.run("print('y' * 5_000_000)", language="python")
    until(lambda: used() > before + 5_000_000, 60.0, what="the result counts")
    most = used()  # files of the test before may have been counted only now
    client.purge(task.id)
    until(lambda: used() < most - 4_000_000, 60.0, what="the purged result counts no more")
    disk = client.storage()
    assert 0 < disk["disk_reserve"] < disk["disk_free"] <= disk["disk_size"]


def test_one_judicator_leads_and_all_servers_are_told_of(
    cluster: RunningCluster, client: Client
) -> None:
    names = {f"judicator-{n}" for n in (1, 2, 3)}

    def whole() -> bool:
        judicators, servers = client.judicators(), client.servers()
        return (
            {j.name for j in judicators} == names
            and [j.term is not None for j in judicators].count(True) == 1
            and {(s.kind, s.name) for s in servers if s.works and s.votes}
            == {(kind, name) for kind in ("etcd", "mongodb") for name in names}
            and sorted(s.kind for s in servers if s.leads) == ["etcd", "mongodb"]
        )

    until(whole, 60.0, what="three judicators with three members of each server")
    assert all(abs(j.clock_offset) < 2.0 for j in client.judicators())
    nodes = json.loads(cluster.accord("status", "--json"))["nodes"]
    leads = [what for node in nodes for what in node["leads"]]
    assert sorted(leads) == ["etcd-leader", "leader", "mongodb-primary"]

    def measured() -> bool:
        told = httpx.get(f"{cluster.url}/metrics", timeout=60, trust_env=False).text.splitlines()
        up = [
            line for line in told if line.startswith("accord_member_up{") and line.endswith("1.0")
        ]
        return "accord_leaders 1.0" in told and len(up) == 6

    until(measured, 60.0, what="metrics of a leader and six members")


def test_the_command_line_kills_nodes_by_their_role_and_starts_them_again(
    cluster: RunningCluster, client: Client
) -> None:
    """What such faults do under load is the subject of ``tests/system/faults/test_cluster.py``."""
    leader = cluster.leads("leader")
    cluster.accord("kill", "leader")
    assert cluster.states()[leader] == "stopped"
    assert cluster.leads("leader", but=leader) != leader
    cluster.start()
    primary = cluster.leads("mongodb-primary")
    mongod = cluster.pid(primary, "mongodb")
    cluster.accord("kill", primary, "--only", "mongodb")
    until(lambda: cluster.pid(primary, "mongodb") != mongod, 60.0, "Boot starts another mongod")
    cluster.start()  # returns when all is whole, as the other tests of this cluster expect it
    check_squares(client, squares(client, 5), 5)


def test_live_output_is_seen_whichever_judicator_the_executor_reports_to(client: Client) -> None:
    tasks = [client.submit("sleep 1; echo now; sleep 4", language="bash") for _ in range(2)]
    for task in tasks:
        seen = [e for e in client.events(task.id) if e.kind == "output" or e.kind == "done"]
        assert b"".join(e.data for e in seen if e.kind == "output") == b"now\n"


def test_what_cannot_be_done_is_refused_with_what_to_do(cluster: RunningCluster) -> None:
    for arguments, told in (
        (("up", "--judicators", "5"), "accord cluster add judicator"),
        (("kill", "gateway-1", "--only", "mongodb"), "It has: etcd, gateway"),
    ):
        done = cluster.tried(*arguments)
        assert done.returncode == 1
        assert told in done.stderr
    assert set(cluster.states().values()) == {"ready"}


def test_an_interrupted_start_leaves_nothing(tmp_path: Path) -> None:
    folder = tmp_path / "nodes"
    argv = [sys.executable, "-m", "accord", "cluster", "up", "--dir", str(folder), "--port", "0"]
    counts = ("--judicators", "1", "--executors", "0", "--gateways", "0")
    with subprocess.Popen([*argv, *counts], stderr=subprocess.PIPE, env=clean_env()) as starting:

        def began() -> list[psutil.Process]:
            nodes = Cluster(folder).nodes() if folder.exists() else []
            return [p for node in nodes for p in processes(node) if p.name() == "etcd"]

        (etcd,) = until(began, 60.0, what="etcd runs")
        starting.send_signal(signal.SIGINT)
    assert starting.returncode == 130
    assert not etcd.is_running()
    assert not folder.exists()


def grow_and_shrink(running: RunningCluster, sizes: list[int], number: int) -> None:
    """Have so many judicators, one after the other, while a batch runs."""
    with Client(running.url) as client:
        batch = squares(client, number)
        for size in sizes:
            there = [node.name for node in Cluster(running.folder).nodes("judicator")]
            for _ in range(size - len(there)):
                running.accord("add", "judicator")
            for name in there[: max(0, len(there) - size)]:
                running.accord("remove", name)
        check_squares(client, batch, number)
        members = [one.name for one in client.servers() if one.kind == "mongodb"]
        assert len(members) == sizes[-1]


def back_up(cluster: RunningCluster, client: Client, load: Load, file: Path) -> None:
    """Make a backup while tasks wait and none runs, and have them run on no more than one cluster."""
    until(lambda: len(load.history.acknowledged) > 20, 60.0, "tasks are under way")
    steer(client, "drain")
    until(lambda: not [*client.list(status="running")], 60.0, "nothing runs")
    until(lambda: load.in_flight() >= WAITING, 60.0, "tasks wait")
    load.stop()
    accord("backup", str(file), "--data", str(cluster.folder / "judicator-2"))
    for task in client.list(label="scene:backup", status="pending"):
        client.cancel(task.id)
    steer(client, "release")


def steer(client: Client, verb: str) -> None:
    """Steer all executors but those that another test has revoked."""
    for executor in client.executors():
        if executor.state != "lost":
            client.steer(executor.name, verb)


def accord(*arguments: str) -> str:
    """What the command prints."""
    argv = [sys.executable, "-m", "accord", *arguments]
    done = subprocess.run(argv, capture_output=True, text=True, env=clean_env(), check=False)
    assert done.returncode == 0, f"{argv}: {done.stderr}"
    return done.stdout


# -- who belongs to it, and who does not ------------------------------------------------------


@contextmanager
def calling(cluster: RunningCluster, known: Credentials | None) -> Iterator[RemoteJudicator]:
    """The judicator, as whoever has these credentials reaches it."""
    port = Cluster(cluster.folder).node("judicator-1").settings.judicator.port
    options = {"dial": secured(known.client)} if known else {}
    client = RemoteJudicator(lambda: [f"127.0.0.1:{port}"], **options)
    try:
        yield client
    finally:
        client.close()


def credentials(cluster: RunningCluster, name: str) -> Credentials:
    return Credentials(cluster.folder / name / "node")


def test_a_node_joins_by_a_token_and_is_shut_out_when_it_is_revoked(
    cluster: RunningCluster, client: Client, tmp_path: Path
) -> None:
    judicator = str(cluster.folder / "judicator-1")
    token = accord(
        "token", "create", "--node", "executor", "--reusable", "--data", judicator
    ).strip()
    argv = [sys.executable, "-m", "accord", "node", "executor", "--node-join", token]
    argv += ["--node-name", "newcomer", "--executor-tags", "new", "--executor-first-uid", "440000"]
    with (
        (tmp_path / "said").open("wb") as said,
        subprocess.Popen(
            [*argv, "--data", str(tmp_path / "n")], stderr=said, env=clean_env()
        ) as node,
    ):
        try:
            task = client.submit("echo in", language="bash", requires={"tags": ["new"]})
            assert client.wait(task.id, timeout=120).status == "success"
            assert "newcomer" in accord("node", "list", "--data", judicator)
            known = Credentials(tmp_path / "n" / "node")
            with calling(cluster, known) as connected:
                assert connected.ping().name == "judicator-1"
                told = accord("node", "revoke", "newcomer", "--data", judicator).strip()
                assert told.endswith(f"accord token revoke {token}")
                until(lambda: refused(connected.ping), 10, "the revoked node is refused")
        finally:
            node.terminate()


def refused(call: Callable[[], object]) -> bool:
    try:
        call()
    except Forbidden:
        return True
    return False


def test_an_executor_does_what_an_executor_may_and_nothing_more(cluster: RunningCluster) -> None:
    with calling(cluster, credentials(cluster, "executor-1")) as executor:
        another = Report(
            executor=ExecutorName("executor-2"),
            registration=RegistrationId("s"),
            sequence=1,
            poll=False,
        )
        with pytest.raises(Forbidden, match="cannot report for executor-2"):
            executor.report(another)
        with pytest.raises(Forbidden, match="does not allow tokens"):
            executor.tokens()


def test_nobody_is_let_in_without_a_certificate_of_the_cluster(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    other = certified(Authority.make(SystemClock().now()), tmp_path, "judicator")
    for known in (None, other):
        with calling(cluster, known) as stranger, pytest.raises(Unavailable):
            stranger.ping()
    settings = Cluster(cluster.folder).node("judicator-1").settings
    mongodb = f"127.0.0.1:{settings.mongodb.port}"
    own, executor = (credentials(cluster, name) for name in ("judicator-1", "executor-1"))
    for known, let_in in ((own, True), (None, False), (other, False), (executor, False)):
        assert answers(mongodb, known) is let_in
        assert reads_etcd(f"127.0.0.1:{settings.etcd.client_port}", known) is let_in


def reads_etcd(address: str, known: Credentials | None) -> bool:
    try:
        return Etcd(address, credentials=known).get("accord/mongodb/key") is not None
    except Unavailable:
        return False


# -- a backup, growth and repair ---------------------------------------------------------------

GUIDE = ROOT / "docs" / "howto" / "ha.md"


def followed(
    arguments: list[str], env: dict[str, str], folder: Path
) -> subprocess.CompletedProcess[str] | None:
    """What became of a command; None where it says that it is to be tried again."""
    argv = [sys.executable, "-m", "accord", *arguments]
    ran = subprocess.run(argv, capture_output=True, text=True, env=env, cwd=folder, check=False)
    return None if ran.returncode == UNREACHABLE else ran


def follow_the_guide(running: RunningCluster, folder: Path) -> None:
    """Run every command of the guide, in its order, on the machine of judicator-2. Nodes that it starts are
    on other machines, so that only its options are read.
    """
    blocks = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    commands = re.findall(r"^accord (.+)$", "".join(blocks), re.MULTILINE)
    before = {"leave --dead judicator-3": "judicator-3", "recover --yes": "judicator-4"}
    assert set(before) <= set(commands)
    env = clean_env(ACCORD_DATA=str(running.folder / "judicator-2"), ACCORD_URL=running.url)
    with Client(running.url) as client:
        done = client.run("echo before", language="bash").id
        for command in commands:
            if command in before:
                running.accord("kill", before[command])
            arguments = shlex.split(command, comments=True)
            if arguments[0] == "node":
                arguments.append("--help")
            ran = until(partial(followed, arguments, env, folder), 120.0, f"accord {command}")
            assert ran.returncode == 0, f"accord {command}: {ran.stderr}"
        running.wait_healthy()
        assert client.get(done).status == "success"
        assert client.run("echo after", language="bash").status == "success"
        assert [one.name for one in client.servers() if one.kind == "etcd"] == ["judicator-2"]


@pytest.mark.timeout(900)
def test_a_backup_of_one_cluster_goes_on_as_another_which_grows_and_shrinks(
    cluster: RunningCluster, client: Client, ledger: Path, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    running = RunningCluster(
        tmp_path / "nodes", judicators=1, executors=1, ACCORD_SANDBOX_MOUNTS=shown(ledger)
    )
    with Load(cluster.url, Path("/ledger/runs"), WAITING, ledger, "backup") as load:
        back_up(cluster, client, load, file)
        running.start()
        try:
            accord("restore", str(file), "--data", str(running.folder / "judicator-1"))
            load.move(running.url)
            assert violations(load.finish()) == []
            refused = running.tried("remove", "judicator-1")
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
