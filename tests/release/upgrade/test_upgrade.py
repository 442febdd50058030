"""Upgrades with two real versions, as docs/howto/administration/upgrade.md describes them."""

import io
import itertools
import json
import sys
import threading
from contextlib import contextmanager

import pytest
import urllib3

from accord.client import AccordClientError, Client
from accord.ports.calls import KERNEL_SERVICE
from accord.programs.locate import format_version, read_version
from tests.release.upgrade.previous import PENDING_TAG, PROTOCOL_REVISION, install_previous_release
from tests.support.command_line import run_accord
from tests.support.concurrency import in_background
from tests.support.conda_programs import install_for_tests
from tests.support.releases import find_changes
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

JUDICATORS = ("judicator-1", "judicator-2", "judicator-3")
RECOVERY_TIMEOUT_SECONDS = 180.0
SOLUTION = "read n; echo $((2 * n))"

previous = pytest.fixture(scope="module")(install_previous_release)


def check_upgraded(previous, url, subjects, before):
    assert find_changes(before, previous.describe(url, subjects)) == []
    with Client(url) as admin, Client(url, token=subjects["tokens"]["linus"]) as student:
        poll_until(
            lambda: admin.get(subjects["pending"]).done,
            RECOVERY_TIMEOUT_SECONDS,
            "an executor with the tag runs the task",
        )
        assert admin.get(subjects["pending"]).stdout == "resumed\n"
        admin.wait_batch(subjects["pending_batch"])
        results = admin.batch_results(subjects["pending_batch"])
        assert [result["stdout"] for result in results] == ["0\n", "1\n", "2\n"]
        source = "import answer; print(answer.VALUE)"
        assert admin.run(source, language="python", environment="packages").stdout == "42\n"
        solution = student.submit_to("double", f"{SOLUTION}  # after the upgrade", language="bash")
        assert student.wait(solution.id).verdict == "ok"
        with pytest.raises(AccordClientError, match=r"closed|deadline"):
            student.submit_to("exam", f"{SOLUTION}  # after the upgrade", language="bash")


def test_one_machine_is_upgraded_in_place_or_from_its_backup_and_never_downgraded(
    previous, tmp_path
):
    data, restored = tmp_path / "data", tmp_path / "restored"
    old_backup, new_backup = str(tmp_path / "old.tar.gz"), str(tmp_path / "new.tar.gz")
    server = RunningServer(data)
    server.python = (previous.python,)
    try:
        server.start()
        subjects = previous.fill(server.url)
        before = previous.describe(server.url, subjects)
        assert previous.accord("admin", "backup", old_backup, "--data", str(data)).returncode == 0
    finally:
        server.stop()
    # Late, excused, late and half right.
    assert [float(row["double"]) for row in before["scores"]] == [1.5, 2, 0.75]

    assert run_accord(None, "admin", "backup", new_backup, "--data", str(data)).returncode == 0
    assert run_accord(None, "admin", "restore", old_backup, "--data", str(restored)).returncode == 0
    for directory in (data, restored):
        server = RunningServer(directory, ["--executor-tags", PENDING_TAG])
        try:
            server.start()
            check_upgraded(previous, server.url, subjects, before)
        finally:
            server.stop()

    refusal = previous.accord("up", "--port", "0", "--data", str(data))
    assert "a newer Accord wrote it" in refusal.stderr


@contextmanager
def steady_load(url):
    """Run one task after another, each with a new blob. Yields a function that waits for one more."""
    stop, finished = threading.Event(), []

    def run_tasks():
        with Client(url) as client:
            client.tolerate_outages(RECOVERY_TIMEOUT_SECONDS)
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                stdin = client.upload(io.BytesIO(b"%d\n" % number * 50_000))
                task = client.submit(execute="uniq", stdin=stdin, labels={"load": "yes"})
                assert client.wait(task.id).stdout == f"{number}\n"
                finished.append(task.id)
            assert sorted(task.id for task in client.list(label="load:yes")) == sorted(finished)

    def wait_for_progress():
        count = len(finished)
        poll_until(lambda: len(finished) > count + 1, RECOVERY_TIMEOUT_SECONDS, "tasks finish")

    join = in_background(run_tasks)
    try:
        yield wait_for_progress
    finally:
        stop.set()
        join()


def configure(cluster, name, group, **settings):
    path = cluster.directory / name / "node.json"
    document = json.loads(path.read_text())
    document[group] |= settings
    path.write_text(json.dumps(document))


def restart(cluster, name, group, **settings):
    """Restart a node with these settings, and wait for its database members."""
    cluster.accord("down", name)
    configure(cluster, name, group, **settings)
    cluster.accord("start", name)
    with Client(cluster.url) as client:
        client.tolerate_outages(RECOVERY_TIMEOUT_SECONDS)
        poll_until(
            lambda: sum(server.healthy for server in client.servers()) == 2 * len(JUDICATORS),
            RECOVERY_TIMEOUT_SECONDS,
            "all members are healthy",
        )


def wait_for_refusal(cluster, name, service):
    log = cluster.directory / name / "logs" / f"{service}.log"
    poll_until(
        lambda: "Stop all nodes, upgrade them" in log.read_text(),
        RECOVERY_TIMEOUT_SECONDS,
        f"the log of {name} says why it is refused",
    )


def read_error(url):
    """Return the body of the response to a request that needs a judicator."""
    return urllib3.request("GET", f"{url}/api/v1/tasks", retries=False).data.decode()


def test_a_cluster_is_upgraded_as_a_whole_and_refuses_old_judicators(previous, tmp_path):
    cluster = RunningCluster(tmp_path / "cluster", executors=1)
    first_data = str(cluster.directory / JUDICATORS[0])
    cluster.python = previous.python
    try:
        cluster.start()
        subjects = previous.fill(cluster.url)
        before = previous.describe(cluster.url, subjects)
        config = cluster.directory / JUDICATORS[0] / "run" / "judicator.settings.json"
        old_config = config.read_text()

        # The gateway and the executor are forgotten at first.
        for name in JUDICATORS:
            cluster.accord("down", name)
        cluster.python = sys.executable
        cluster.start()
        if KERNEL_SERVICE.revision == PROTOCOL_REVISION:
            assert find_changes(before, previous.describe(cluster.url, subjects)) == []
        else:
            wait_for_refusal(cluster, "executor-1", "executor")
            poll_until(
                lambda: "Stop all nodes, upgrade them" in read_error(cluster.url),
                RECOVERY_TIMEOUT_SECONDS,
                "the gateway tells its clients why it is refused",
            )

        for name in ("gateway-1", "executor-1"):
            cluster.accord("down", name)
        configure(cluster, "executor-1", "executor", tags=[PENDING_TAG])
        cluster.start()
        check_upgraded(previous, cluster.url, subjects, before)
        config.write_text(old_config)  # as the previous release would when it starts
        refusal = previous.accord("token", "list", "--data", first_data)
        assert "a newer Accord wrote it" in refusal.stderr
    finally:
        cluster.stop()


@pytest.mark.soak
def test_mongodb_moves_to_the_next_series_node_by_node_under_load(tmp_path):
    mongod = install_for_tests("mongodb-newest", "mongodb >=8.2") / "mongod"
    cluster = RunningCluster(tmp_path / "cluster", executors=1)
    finish = ("admin", "finish-mongodb-upgrade", "--data", str(cluster.directory / JUDICATORS[0]))
    try:
        cluster.start()
        with steady_load(cluster.url) as wait_for_progress:
            for name in JUDICATORS:
                restart(cluster, name, "mongodb", program=str(mongod))
                wait_for_progress()
                if name == JUDICATORS[0]:
                    assert b"same release series" in run_accord(None, *finish).stderr
            finished = run_accord(None, *finish)
            wait_for_progress()
            series = format_version(read_version(mongod)[:2])
            assert f"MongoDB {series}." in finished.stdout.decode(), finished
    finally:
        cluster.stop()
