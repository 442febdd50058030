"""The embedded platform as its user meets it: ``accord up``, HTTP, signals."""

from __future__ import annotations

import json
import signal
import subprocess
import sys

import httpx
import psutil
import pytest

from tests.support.platforms import SERVICES, RunningPlatform, Site, clean_env
from tests.support.waiting import until

SQUARE = """
#include <iostream>
int main() { int n; std::cin >> n; std::cout << n * n << "\\n"; }
"""


@pytest.fixture
def own(platform):
    """The platform, to stop or kill parts of it. Afterwards it is whole again."""
    yield platform
    platform.restore()


def accord(*argv, **env):
    return subprocess.run(
        [sys.executable, "-m", "accord", *argv],
        capture_output=True,
        text=True,
        timeout=100,
        env=clean_env(**env),
    )


def submit(platform, **task):
    status, document = platform.post("/api/v1/tasks", task)
    assert status == 201, document
    return document["id"]


def done(platform, id_):
    """The task at its end, also where the platform is away for a while."""

    def ended():
        status, document = platform.get(f"/api/v1/tasks/{id_}?wait=30")
        return document if status == 200 and document["done"] else None

    return until(ended, 90, what=f"task {id_} ends")


def test_a_task_goes_all_the_way_and_back(platform):
    id_ = submit(platform, language="cpp", source=SQUARE, stdin="12", limits={"wall": 10})
    task = done(platform, id_)
    assert (task["status"], task["verdict"], task["stdout"]) == ("success", "ok", "144\n")
    assert (task["exit_code"], task["signal"], len(task["replicas"])) == (0, None, 1)
    assert task["wall_time"] > 0
    assert task["cpu_time"] > 0
    assert task["peak_memory"] > 0


def test_the_debug_service_tells_how_it_went_and_the_site_does_not(platform):
    id_ = submit(platform, language="python", source="print(6*7)")
    plain = done(platform, id_)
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
    done(platform, submit(platform, execute={"command": "echo hello"}))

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
    second = accord("up", "--data", str(platform.data), "--port", "0")
    assert second.returncode == 1
    assert second.stderr.count("\n") == 1
    assert f"pid {before['boot']}" in second.stderr
    assert platform.pids() == before
    assert platform.get("/api/v1/health")[0] == 200


def test_a_port_in_use_is_told_in_one_line_with_what_to_do(platform, tmp_path):
    port = platform.url.rpartition(":")[2]
    second = accord("up", "--data", str(tmp_path / "other"), "--port", port)
    assert second.returncode == 1
    assert second.stderr == (
        f"accord: Port {port} is in use. Stop the program that uses it, or choose another with --port.\n"
    )


@pytest.mark.parametrize("service", SERVICES)
def test_a_killed_service_comes_back_and_work_goes_on(platform, service):
    running = submit(platform, execute={"command": "sleep 1; echo done"})
    former = platform.kill(service)
    platform.wait_replaced(service, former)
    platform.wait_healthy()
    fresh = submit(platform, execute={"command": ["/bin/echo", "after"]})
    assert done(platform, running)["stdout"] == "done\n"
    assert done(platform, fresh)["stdout"] == "after\n"


def test_a_killed_executor_takes_the_programs_that_it_ran_along(own):
    submit(own, execute={"command": "sleep 301 & sleep 302"})
    executor = psutil.Process(own.pids()["executor"])

    def programs():
        found = executor.children(recursive=True)
        return [p for p in found if any(word in p.cmdline() for word in ("301", "302"))]

    running = until(lambda: len(programs()) == 2 and programs(), what="the programs run")
    own.kill("executor")
    until(lambda: not any(p.is_running() for p in running), what="the programs are gone")


def test_an_executor_that_is_told_to_end_finishes_what_it_runs_and_hands_back_the_rest(own):
    slots = own.get("/api/v1/executors")[1]["items"][0]["slots"]
    ids = [submit(own, execute={"command": f"sleep 2; echo {n}"}) for n in range(slots + 2)]

    def running():
        found = [own.get(f"/api/v1/tasks/{id_}")[1]["status"] for id_ in ids]
        return found.count("running") == slots

    until(running, what="every slot is busy")
    former = own.kill("executor", signal.SIGTERM)
    own.wait_replaced("executor", former)
    tasks = [done(own, id_) for id_ in ids]
    assert [task["stdout"] for task in tasks] == [f"{n}\n" for n in range(slots + 2)]
    assert [len(task["replicas"]) for task in tasks] == [1] * len(ids)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_leaves_no_process_and_keeps_every_task(own, number):
    ids = [submit(own, execute={"command": f"sleep 0.2; echo {n}"}) for n in range(6)]
    assert own.stop(number) == 0
    assert not own.left()
    assert not list((own.data / "run").glob("*.pid"))
    own.start()
    assert [done(own, id_)["stdout"] for id_ in ids] == [f"{n}\n" for n in range(6)]


def test_a_killed_boot_takes_its_children_along_and_the_next_one_serves(own):
    id_ = submit(own, execute={"command": "sleep 1; echo done"})
    own.kill("boot")
    own.start()
    own.wait_healthy()
    assert done(own, id_)["stdout"] == "done\n"


def test_a_killed_boot_leaves_nothing_for_long(own):
    own.note_processes()
    own.kill("boot")
    own.wait_gone(60)


def test_maintain_keeps_boot_from_restarting_a_service(own):
    holding = subprocess.Popen(
        [sys.executable, "-m", "accord", "maintain", "gateway", "--stop", "--data", str(own.data)],
        stderr=subprocess.PIPE,
        text=True,
        env=clean_env(),
    )
    with holding:
        assert holding.stderr is not None
        assert "is kept stopped" in holding.stderr.readline()
        until(lambda: "gateway is held for maintenance" in own.said)
        assert "gateway" not in own.pids()
        assert own.get("/api/v1/health")[0] == 0
        holding.send_signal(signal.SIGINT)
    own.wait_healthy()


EVERYWHERE = "0.0.0.0"  # noqa: S104  # what is tested is just that


def test_it_listens_to_others_only_where_there_is_a_token(tmp_path):
    data = tmp_path / "data"
    refused = accord("up", "--host", EVERYWHERE, "--port", "0", "--data", str(data))
    assert refused.returncode == 1
    assert refused.stderr.count("\n") == 1
    assert "accord token create" in refused.stderr

    made = accord("token", "create", "--user", "ada", "--role", "admin", "--data", str(data))
    secret = made.stdout.strip()
    open_ = RunningPlatform(data, ["--host", EVERYWHERE])
    open_.start()
    try:
        assert open_.get("/api/v1/tasks")[0] == 401
        assert httpx.get(f"{open_.network_url}/api/v1/tasks", trust_env=False).status_code == 401
        listed = accord("list", "--json", ACCORD_URL=open_.url, ACCORD_TOKEN=secret)
        assert (listed.returncode, listed.stdout) == (0, "")
        _revoke_works(open_, data, secret)
    finally:
        open_.stop()


def test_the_judicators_port_is_open_to_this_machine_alone(tmp_path):
    data = ("--port", "0", "--data", str(tmp_path / "data"))
    refused = accord("up", *data, ACCORD_JUDICATOR_HOST=EVERYWHERE)
    assert refused.returncode == 1
    assert refused.stderr.count("\n") == 1
    assert "judicator.host" in refused.stderr


def _revoke_works(open_, data, secret):
    [token] = json.loads(accord("token", "list", "--json", "--data", str(data)).stdout)
    assert (token["user"], token["role"], token["state"]) == ("ada", "admin", "valid")
    assert accord("token", "revoke", token["id"], "--data", str(data)).returncode == 0
    until(
        lambda: accord("list", ACCORD_URL=open_.url, ACCORD_TOKEN=secret).returncode == 1,
        what="a revoked token is refused",
    )
