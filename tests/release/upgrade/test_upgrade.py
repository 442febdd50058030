"""Upgrades with two real versions, as docs/howto/administration/upgrade.md describes them."""

import io
import itertools
import json
import sys
import threading
from contextlib import contextmanager

import pytest
import urllib3

from accord.client import Client
from accord.ports.calls import KERNEL_SERVICE
from accord.programs.locate import format_version, read_version
from tests.support.command_line import run_accord
from tests.support.concurrency import in_background
from tests.support.conda_programs import install_for_tests
from tests.support.releases.installation import COMMITS, install_release
from tests.support.releases.responses import fetch_responses, find_differences, make_http_getter
from tests.support.releases.work import PENDING_TAG, check_work_continues
from tests.support.running_cluster import RunningCluster
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

JUDICATORS = ("judicator-1", "judicator-2", "judicator-3")
RECOVERY_TIMEOUT_SECONDS = 180.0
PROTOCOL_REVISION = 5
"""The revision of the latest release's Thrift service. Its nodes are refused only if ours differs."""


@pytest.mark.parametrize("version", COMMITS)
def test_one_machine_is_upgraded_in_place_or_from_its_backup_and_never_downgraded(
    version, tmp_path
):
    data, restored, backup = tmp_path / "data", tmp_path / "restored", tmp_path / "old.tar.gz"
    with install_release(version) as old:
        server = RunningServer(data)
        server.python = (old.python,)
        try:
            server.start()
            subjects = old.fill(server.url, data)
            before = fetch_responses(make_http_getter(server.url), subjects)
            old.back_up(data, backup)
            too_early = run_accord(None, "token", "list", "--data", str(data))
            assert b"An earlier version of Accord" in too_early.stderr
        finally:
            server.stop()

        # Any command migrates the data, also as root, whose files the services could not read.
        assert run_accord(None, "admin", "verify-store", "--data", str(data)).returncode == 0
        assert (
            run_accord(None, "admin", "restore", str(backup), "--data", str(restored)).returncode
            == 0
        )
        for directory in (data, restored):
            server = RunningServer(directory)
            try:
                server.start()
                check_responses(server.url, subjects, before)
                server.stop()
                server = RunningServer(directory, ["--executor-tags", PENDING_TAG])
                server.start()
                check_work_continues(server.url, subjects)
            finally:
                server.stop()

        refusal = old.accord("token", "list", "--data", str(data))
        assert "a newer Accord wrote it" in refusal.stderr


def wait_for_first_task(url, batch_id):
    """Wait until a sweep of three tasks has stopped changing. It generates one ahead."""
    get = make_http_getter(url)
    poll_until(
        lambda: json.loads(get(f"/api/v1/batches/{batch_id}", None)[1])["to_generate"] < 3,
        RECOVERY_TIMEOUT_SECONDS,
        "the sweep has its first task",
    )


def check_responses(url, subjects, before):
    assert find_differences(before, fetch_responses(make_http_getter(url), subjects)) == []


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


@pytest.mark.parametrize("version", [min(COMMITS), max(COMMITS)])
def test_a_cluster_is_upgraded_as_a_whole_and_refuses_old_judicators(version, tmp_path):
    cluster = RunningCluster(tmp_path / "cluster", executors=1)
    first_data = cluster.directory / JUDICATORS[0]
    with install_release(version) as old:
        cluster.python = old.python
        try:
            cluster.start()
            subjects = old.fill(cluster.url, first_data)
            wait_for_first_task(cluster.url, subjects["unfinished"]["batch"])
            before = fetch_responses(make_http_getter(cluster.url), subjects)
            cluster.python = sys.executable
            if version == max(COMMITS):
                too_early = run_accord(None, "token", "list", "--data", str(first_data))
                assert b"run an earlier version of Accord" in too_early.stderr

            # The gateway and the executor are forgotten at first.
            for name in JUDICATORS:
                cluster.accord("down", name)
            cluster.start()
            if version == max(COMMITS) and KERNEL_SERVICE.revision != PROTOCOL_REVISION:
                wait_for_refusal(cluster, "executor-1", "executor")
                poll_until(
                    lambda: "Stop all nodes, upgrade them" in read_error(cluster.url),
                    RECOVERY_TIMEOUT_SECONDS,
                    "the gateway tells its clients why it is refused",
                )

            for name in ("gateway-1", "executor-1"):
                cluster.accord("down", name)
            cluster.start()
            check_responses(cluster.url, subjects, before)
            restart(cluster, "executor-1", "executor", tags=[PENDING_TAG])
            check_work_continues(cluster.url, subjects)

            if version == max(COMMITS):
                refusal = old.accord("token", "list", "--data", str(first_data))
                assert "a newer Accord wrote it" in refusal.stderr
        finally:
            cluster.python = sys.executable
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
