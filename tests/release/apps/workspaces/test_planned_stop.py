"""What becomes of workspaces when their executor is stopped. Boot then starts it again."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from e2b import SandboxException
from e2b_code_interpreter import Sandbox

from accord.client import Client, Unavailable
from accord.client.workspaces import WorkspaceClient
from accord.core.model.limits import MIB
from accord.system.clock import SystemClock
from tests.support.command_line import accord
from tests.support.requirements import require
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

CLOCK = SystemClock()
DRAIN_SECONDS = 8


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require("uid range")
    running = RunningServer(
        tmp_path_factory.mktemp("stop") / "data",
        ["--compat"],
        ACCORD_EXECUTOR_DRAIN=str(DRAIN_SECONDS),
    )
    running.start()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def api(server, monkeypatch):
    server.restore()
    for name, value in {
        "API_URL": server.url,
        "SANDBOX_URL": server.url,
        "API_KEY": "e2b_0",
    }.items():
        monkeypatch.setenv(f"E2B_{name}", value)
    with Client(server.url) as client:
        workspaces = WorkspaceClient(client)
        yield workspaces
        for item in workspaces.list_all():
            workspaces.delete(item.id)


def create(api):
    return api.create(memory=64 * MIB).id


def wait(api, process):
    output = bytearray()
    end = api.wait(process, lambda _, data: output.extend(data))
    assert end.exit_code == 0, output
    return output.decode()


def run(api, workspace, command):
    return wait(api, api.start(workspace, command))


def stop_executor(server, number=signal.SIGTERM):
    """Send the signal, and return the seconds until the executor has exited."""
    started_at = CLOCK.monotonic()
    pid = server.kill("executor", number)
    poll_until(lambda: server.pids().get("executor") != pid)
    return CLOCK.monotonic() - started_at


def test_running_commands_return_their_results_and_the_workspaces_continue(server, api):
    native, background, box = create(api), create(api), Sandbox.create()
    command = "sleep 2; echo done | tee log"
    run(api, background, "(sleep 3; echo done > log) >/dev/null 2>&1 &")
    process = api.start(native, command)
    streamed = box.commands.run(command, background=True)
    with ThreadPoolExecutor() as pool:
        stopping = pool.submit(stop_executor, server)
        assert wait(api, process) == streamed.wait().stdout == "done\n"
        assert stopping.result() < DRAIN_SECONDS
    assert run(api, native, "cat log") == run(api, background, "cat log") == "done\n"
    assert box.files.read("log") == "done\n"


def test_agents_that_never_pause_run_each_command_once_and_do_not_delay_the_stop(server, api):
    native, box, uploader = create(api), Sandbox.create(), Sandbox.create()

    def upload(_):
        files = [{"path": f"file{number}", "data": "x"} for number in range(20)]
        uploader.files.write_files(files)

    def repeat(send):
        count = 0
        while count == 0 or not stopping.done():
            send("echo >> log")
            count += 1
        return count

    with ThreadPoolExecutor(4) as pool:
        stopping = pool.submit(stop_executor, server)
        senders = lambda command: run(api, native, command), box.commands.run, upload
        native_count, box_count, _ = pool.map(repeat, senders)
    assert stopping.result() < DRAIN_SECONDS
    assert int(run(api, native, "wc -l < log")) == native_count
    assert len(box.files.read("log")) == box_count


def test_an_idle_workspace_keeps_its_files_and_does_not_delay_the_stop(server, api):
    workspace = create(api)
    run(api, workspace, "echo kept > log")
    assert stop_executor(server) < DRAIN_SECONDS / 2
    assert run(api, workspace, "cat log") == "kept\n"


def test_a_cell_returns_its_result_but_the_loss_of_its_variables_is_reported(server):
    box = Sandbox.create()
    box.run_code("import time; x = 21")
    with ThreadPoolExecutor() as pool:
        stopping = pool.submit(stop_executor, server)
        assert box.run_code("time.sleep(2); 2 * x").text == "42"
        stopping.result()
    with pytest.raises(SandboxException, match="executor was shut down"):
        box.run_code("x")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "Ctrl-C"])
def test_a_command_that_outlasts_the_stop_fails_with_that_reason(server, api, number):
    workspace, box = create(api), Sandbox.create()
    run(api, workspace, "echo kept > log")
    process = api.start(workspace, "sleep 600")
    streamed = box.commands.run("sleep 600", background=True)
    has_waited = stop_executor(server, number) >= DRAIN_SECONDS
    assert has_waited == (number == signal.SIGTERM)
    with pytest.raises(Unavailable, match="executor was shut down"):
        wait(api, process)
    with pytest.raises(SandboxException, match="executor was shut down"):
        streamed.wait()
    api.restore(workspace)
    assert run(api, workspace, "cat log") == "kept\n"


def test_a_drained_executor_gives_a_workspace_up_after_its_command(server, api):
    workspace = create(api)
    process = api.start(workspace, "read line; echo $line > log", stdin=True)
    name = server.get("/api/v1/executors")[1]["items"][0]["name"]
    assert accord(server, "executor", "drain", name).returncode == 0
    api.write(process, b"kept\n")
    wait(api, process)
    poll_until(lambda: not api.get(workspace).executor, 60)
    assert accord(server, "executor", "release", name).returncode == 0
    assert run(api, workspace, "cat log") == "kept\n"
