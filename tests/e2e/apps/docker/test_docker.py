"""What ``accord docker`` promises beyond Docker. The release tier compares the rest with a real engine."""

from __future__ import annotations

import contextlib
import json
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import psutil
import pytest

from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from tests.support.accord_docker import open_daemon, run_script
from tests.support.command_line import accord
from tests.support.fake_registry import run_fake_registry
from tests.support.images import busybox_layer, make_tar
from tests.support.requirements import require
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

START = "docker run -d --name box test sleep 600 > /dev/null"
LOST = "lost container box (test), caused by "


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server with room for one container of 128 MiB."""
    require("uid range", "docker")
    with run_fake_registry() as registry:
        registry.publish("latest", make_tar(busybox_layer()))
        running = RunningServer(
            tmp_path_factory.mktemp("docker") / "data",
            ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}",
            ACCORD_WORKSPACES_MEMORY_SHARE=str((200 << 20) / psutil.virtual_memory().total),
        )
        running.start()
        yield running
        running.stop()


@pytest.fixture
def api(server):
    with Client(server.url) as client:
        yield WorkspaceClient(client)


@pytest.fixture
def daemon(server, api):
    with open_daemon(server.url, "--memory", "128M") as opened:
        yield opened
    poll_until(lambda: not api.list_all())


def restart_gateway(server):
    server.wait_replaced("gateway", server.kill("gateway"))


def start_docker(daemon, *arguments):
    return subprocess.Popen(
        ["docker", *arguments],
        env=daemon.env,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    )


def test_what_it_cannot_honour_is_refused_by_name(daemon):
    advice_by_command = {
        "run -v /tmp:/tmp test true": "docker cp",
        "run --gpus all test true": "GPUs",
        "run --network host test true": "network host",
        "run --read-only test true": "ReadonlyRootfs",
        "run --shm-size 1g test true": "ShmSize",
        "run -p 10.0.0.1:80:80 test true": "127.0.0.1",
        "run --platform linux/s390x test true": "linux/s390x",
        "run --cap-add SYS_ADMIN test true": "--ignore-cap-add",
        "run --network container:other test true": "network container:other",
        "run --health-cmd true test true": "health checks",
        "network create --subnet 10.9.0.0/16 net": "a choice of addresses",
        "network connect bridge other": "this operation on networks",
        "volume create data": "volumes",
        "build - <<< 'FROM test'": "accord env create",
    }
    for command, advice in advice_by_command.items():
        assert advice in daemon.run(f"docker {command}")
        assert advice in daemon.read_records()[-1]["cause"]
        assert advice in daemon.read_warning()
    assert daemon.finish()[0] == 69


def test_a_refusal_names_its_container(daemon):
    container_id = daemon.run("docker create --name box test true")
    daemon.run("docker pause box; docker run --name mounted -v /tmp:/tmp test true")
    daemon.run("docker run --name large --memory 1000g test true")
    daemon.run("docker run --name foreign registry.example/image true")

    records = daemon.read_records()
    assert [(each["event"], each["container"], each["image"]) for each in records] == [
        ("refusal", "box", "test"),
        ("refusal", "mounted", "test"),
        ("refusal", "large", "test"),
        ("refusal", "foreign", "registry.example/image"),
    ]
    assert records[0]["container_id"] == container_id


def test_a_network_with_one_member_is_no_refusal(daemon):
    daemon.run("docker network create --label project=a net; docker volume ls")
    daemon.run("docker run -d --name box --network net --network-alias web test sleep 600")

    assert daemon.run("docker network ls -f label=project=a --format {{.Name}}") == "net"
    assert daemon.run("docker exec box grep -c -e 'web$' -e localhost /etc/hosts") == "3"
    assert "active endpoints" in daemon.run("docker network rm net")
    assert daemon.run("docker stop box; docker network rm net") == "box\nnet"
    assert "not found" in daemon.run("docker start box")
    assert daemon.finish() == (0, "")


def test_a_member_of_an_internal_network_has_no_route(daemon):
    daemon.run("docker network create outer; docker network create --internal inner")

    script = "docker run --rm --network {} test ip route | grep -c default"
    assert [daemon.run(script.format(name)) for name in ("outer", "inner")] == ["1", "0"]


def test_a_second_member_is_refused_until_the_first_is_removed(daemon):
    daemon.run("docker network create net; docker create --name first --network net test true")
    run_second = "docker run --name second --network net test echo ran"

    assert "a second container on the network net" in daemon.run(run_second)
    assert daemon.run(f"docker rm first; {run_second}") == "first\nran"
    assert [(each["event"], each["container"]) for each in daemon.read_records()] == [
        ("refusal", "second")
    ]


def test_probing_is_no_refusal(daemon):
    transport = httpx.HTTPTransport(uds=daemon.host.removeprefix("unix://"))
    with httpx.Client(transport=transport, base_url="http://docker") as client:
        assert client.post("/grpc").is_error
        assert client.post("/v1.44/session").is_error
        assert client.get("/v4.0.0/libpod/_ping").status_code == 404
        version = client.get("/v9.99/version").json()
    daemon.run("docker info; docker inspect missing")

    assert (version["Version"], version["Platform"]["Name"][:6]) == ("25.0.0", "Accord")
    assert daemon.finish() == (0, "")


def test_fail_fast_ends_the_command_and_the_records_stay(server, tmp_path):
    records = tmp_path / "records.jsonl"
    with open_daemon(server.url, "--fail-fast", "--records", str(records)) as daemon:
        daemon.run("docker run --privileged test true")

        assert daemon.process.wait() == 69
    assert json.loads(records.read_text())["event"] == "refusal"


def test_without_a_command_it_serves_its_owner_until_it_is_stopped(server, api, tmp_path):
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(path))
    argv = [sys.executable, "-m", "accord", "docker", "--url", server.url, "--socket", str(path)]

    with subprocess.Popen(argv, env=clean_env(), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        exports = process.stdout.readline()
        script = f"{exports}docker run -d -m 64m test sleep 600 > /dev/null; docker ps -q | wc -l"
        output = run_script(script, clean_env())
        mode = path.stat().st_mode & 0o777
        second = run_script(shlex.join(argv), clean_env())
        process.terminate()

    assert (output, mode, process.returncode) == ("1", 0o600, 0)
    assert "Address already in use" in second
    assert not path.exists()
    assert not api.list_all()


def test_the_default_memory_limit_is_a_named_loss_and_a_chosen_one_is_not(daemon):
    assert daemon.run("docker run --rm -m 64m test tail /dev/zero; echo $?") == "137"
    output = daemon.run(f"{START}; docker exec box tail /dev/zero")
    assert "Error response from daemon: The container was lost" in output
    (record,) = daemon.read_records()
    assert (record["event"], record["container"], record["caused_by"]) == (
        "loss",
        "box",
        "workspace",
    )
    code, report = daemon.finish()
    assert (code, report.count("lost container")) == (69, 1)
    assert LOST + "workspace" in report


def test_a_command_that_its_own_container_kills_has_no_exit_code(daemon):
    assert daemon.run("docker run --name box test sh -c 'kill $$'; echo $?").endswith("125")
    assert LOST + "workspace" in daemon.finish()[1]


def test_a_shell_survives_an_agents_kill_until_it_has_had_input(daemon):
    daemon.run("docker run -di --name box test sh -l")
    daemon.run("docker exec box kill -9 -1")
    poll_until(lambda: daemon.run("docker exec box ps | grep ' sh$'"))  # without -l
    assert daemon.read_records() == []

    with start_docker(daemon, "attach", "--sig-proxy=false", "box") as attached:
        attached.stdin.write(b"state=1; echo set\n")
        assert attached.stdout.readline() == b"set\n"
        daemon.run("docker exec box kill -9 -1; docker wait box")
    assert LOST + "workspace" in daemon.finish()[1]


@pytest.mark.parametrize("command", ["cat", "sh -c 'while true; do sleep 600; done'"])
def test_other_commands_without_state_survive_an_agents_kill(daemon, command):
    daemon.run(f"docker run -di --name box test {command}")
    list_pids = f"docker exec box pidof {command.split()[0]}"
    first_pids = daemon.run(list_pids)

    daemon.run("docker exec box kill -9 -1")

    poll_until(lambda: daemon.run(list_pids) not in ("", first_pids))
    assert daemon.run("docker exec box echo alive") == "alive"
    assert daemon.read_records() == []


def test_a_lost_container_can_be_stopped_and_then_removed(daemon):
    daemon.run(f"{START}; docker exec box tail /dev/zero")

    assert daemon.run("docker stop box && docker rm box && docker ps -aq") == "box\nbox"
    assert daemon.finish()[0] == 69


def test_an_idle_command_that_fails_when_it_starts_again_is_a_loss(daemon):
    script = "rm /bin/sleep; printf '#!/bin/sh\\nexit 127' > /bin/sleep; chmod +x /bin/sleep"
    daemon.run(f"{START}; docker exec box sh -c {shlex.quote(script)}")

    daemon.run("docker exec box kill -9 -1; docker wait box")

    (record,) = daemon.read_records()
    assert record["event"] == "loss"
    assert "exit code 127" in record["cause"]


def test_an_idle_command_that_keeps_killing_itself_is_the_workspaces_own_loss(daemon):
    script = "rm /bin/sleep; printf '#!/bin/sh\\nkill -9 $$' > /bin/sleep; chmod +x /bin/sleep"
    daemon.run(f"{START}; docker exec box sh -c {shlex.quote(script)}")

    daemon.run("docker exec box kill -9 -1; docker wait box")

    (record,) = daemon.read_records()
    assert (record["event"], record["caused_by"]) == ("loss", "workspace")


def test_too_many_running_commands_are_the_workspaces_own_loss(daemon):
    daemon.run(f"{START}; while docker exec -d box sleep 600; do :; done")
    assert LOST + "workspace" in daemon.finish()[1]


def test_a_dead_executor_is_named_even_if_the_harness_only_removes_the_container(daemon, server):
    daemon.run("docker run -d --name box test sh -c 'sleep 600; echo result'")
    server.kill("executor")
    assert daemon.run("docker rm -f box") == "box"
    code, report = daemon.finish()
    assert code == 69
    assert LOST + "infrastructure" in report


@pytest.mark.parametrize("command", ["docker rm -f box", "docker stop box"])
def test_removing_an_idle_container_needs_no_executor(daemon, server, command):
    daemon.run("docker run -d --rm --name box test sleep 600; docker exec box touch new")
    executor = psutil.Process(server.pids()["executor"])

    executor.suspend()
    try:
        assert daemon.run(command) == "box"
    finally:
        executor.resume()

    assert not daemon.read_records()


def wait_for_checkpoint(api):
    poll_until(lambda: all(workspace.checkpoint_current for workspace in api.list_all()))


def test_an_idle_container_survives_a_kill_and_a_stop_of_its_executor(daemon, server, api):
    daemon.run("docker run -dit --name box test sh -l; docker exec box sh -c 'echo a >> /log'")
    daemon.run("docker exec box sh -c 'echo \"echo profile >> /log\" > /etc/profile'")
    wait_for_checkpoint(api)

    server.wait_replaced("executor", server.kill("executor"))
    daemon.run("docker exec box sh -c 'echo b >> /log'")
    poll_until(lambda: daemon.run("docker exec box ps | grep ' sh$'"))
    server.wait_replaced("executor", server.kill("executor", signal.SIGTERM))

    assert daemon.run("docker exec box cat /log") == "a\nb"
    assert daemon.list_events() == ["move", "move"]
    assert daemon.finish()[0] == 0


def test_a_draining_executor_hands_an_idle_container_over(daemon, server, api):
    daemon.run(f"{START}; docker exec box sh -c 'echo kept > /f'")
    (workspace,) = api.list_all()

    with contextlib.ExitStack() as stack:
        assert accord(server, "executor", "drain", workspace.executor).returncode == 0
        stack.callback(accord, server, "executor", "release", workspace.executor)
        api.resume(workspace.id)  # or the executor would notice only with its next lease
        poll_until(lambda: daemon.list_events())

        command = start_docker(daemon, "exec", "box", "cat", "/f")
    assert command.communicate()[0] == b"kept\n"
    assert daemon.list_events() == ["move"]


def test_a_container_with_another_process_is_lost_with_its_executor(daemon, server):
    daemon.run(f"{START}; docker exec -d box sleep 600")

    server.kill("executor")

    assert poll_until(lambda: daemon.list_events()) == ["loss"]


def test_what_the_checkpoint_lacks_is_repeated(daemon, server):
    # No checkpoint can hold shared memory.
    daemon.run(f"{START}; echo a | docker exec -i box sh -c 'cat >> /dev/shm/log'")

    server.kill("executor")

    assert daemon.run("docker exec box cat /dev/shm/log") == "a"
    assert daemon.list_events() == ["recovery"]
    assert daemon.finish()[0] == 0


def test_no_moves_turns_a_move_into_a_loss(server, api):
    with open_daemon(server.url, "--memory", "128M", "--no-moves") as daemon:
        daemon.run(START)

        server.kill("executor")

        assert poll_until(lambda: daemon.list_events()) == ["loss"]
        assert daemon.finish()[0] == 69


def test_a_copy_that_fails_on_the_clients_disk_is_named(daemon):
    daemon.run(START)
    psutil.Process(daemon.process.pid).rlimit(psutil.RLIMIT_FSIZE, (1 << 20, 1 << 20))
    daemon.run("head -c 2M /dev/zero | docker cp - box:/")
    code, report = daemon.finish()
    assert code == 69
    assert LOST + "infrastructure: accord docker failed on this machine" in report


def test_a_command_and_its_input_survive_the_gateway(daemon, server):
    daemon.run(START)
    with start_docker(
        daemon, "exec", "-i", "box", "sh", "-c", "echo ready; cat; exit 3"
    ) as command:
        assert command.stdout.readline() == b"ready\n"
        restart_gateway(server)
        assert command.communicate(b"more")[0] == b"more"
    assert command.returncode == 3
    record = daemon.read_delays()[-1]
    assert (record["container"], "exit 3" in record["cause"]) == ("box", True)
    assert daemon.finish()[0] == 0


def test_an_outage_is_recorded_for_a_shell_that_gets_its_script_as_input(daemon, server):
    daemon.run("docker run -di --name box test sh")
    with start_docker(daemon, "attach", "box") as attached:
        attached.stdin.write(b"echo ready\n")
        assert attached.stdout.readline() == b"ready\n"
        restart_gateway(server)
        attached.stdin.write(b"exit 3\n")
        assert attached.wait() == 3

    assert [each["container"] for each in daemon.read_delays()] == ["box"]
    assert daemon.list_events() == []


def find_stopped_process(ancestor_pid):
    for process in psutil.Process(ancestor_pid).children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.status() == psutil.STATUS_STOPPED:
                return process
    return None


@pytest.mark.parametrize("service", ["judicator", "executor"])
def test_a_short_stall_is_recorded(daemon, server, service):
    daemon.run(START)
    pids = server.pids()
    stalled = psutil.Process(pids[service])

    with start_docker(daemon, "exec", "box", "sh", "-c", "kill -STOP $$") as command:
        shell = poll_until(lambda: find_stopped_process(pids["executor"]))
        stalled.suspend()
        try:
            shell.resume()
            with pytest.raises(subprocess.TimeoutExpired):
                command.wait(3)
        finally:
            stalled.resume()

    assert command.returncode == 0
    assert [each["seconds"] >= 3 for each in daemon.read_delays()] == [True]


def test_a_timeout_is_a_loss_only_after_an_outage(daemon, server):
    def time_out(before_timeout):
        # Its output is too large to end before the daemon has seen that the client is gone.
        script = "echo ready; cat; seq 200000; echo > /fifo; sleep 600"
        with start_docker(daemon, "exec", "-i", "box", "sh", "-c", script) as command:
            assert command.stdout.readline() == b"ready\n"
            before_timeout()
            command.kill()
        return daemon.run("docker exec box cat /fifo")

    daemon.run(f"{START}; docker exec box mkfifo /fifo")
    assert time_out(lambda: None) == ""
    restart_gateway(server)
    assert daemon.run("docker kill box; docker start box") == "box\nbox"
    assert "an outage had delayed" in time_out(lambda: restart_gateway(server))


def test_a_repeated_request_starts_no_second_command(daemon, api):
    daemon.run(START)
    (workspace,) = api.list_all()
    pids = [api.copy_with_key(key, 0).start(workspace.id, "true").pid for key in "aab"]
    assert pids[0] == pids[1] != pids[2]


def test_a_start_waits_for_the_room_of_a_stopped_container_which_keeps_its_files(daemon, api):
    daemon.run(f"{START}; docker exec box sh -c 'echo kept > /f'")
    with start_docker(daemon, "run", "--rm", "test", "echo", "second") as second:
        poll_until(lambda: len(api.list_all()) == 2)
        daemon.run("docker stop box")
        assert second.communicate()[0] == b"second\n"
    assert daemon.run("docker cp box:/f - | tar -xO") == "kept"


def test_a_start_that_the_harness_gives_up_is_named_with_the_setting(daemon, api):
    daemon.run(START)
    with start_docker(daemon, "run", "-d", "test", "true") as second:
        poll_until(lambda: len(api.list_all()) == 2)
        second.kill()
    poll_until(lambda: daemon.run("docker ps -q -f status=dead"))
    code, report = daemon.finish()
    assert code == 69
    assert "environment.pull_timeout" in report


@pytest.mark.offline
def test_a_container_that_was_refused_a_connection_is_named(daemon):
    output = daemon.run(f"{START}; docker exec box wget -q http://1.1.1.1/")
    assert "sandbox.allowed_hosts" in output
    code, report = daemon.finish()
    assert code == 0
    assert "container box (test) was refused connections to 1.1.1.1" in report


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_its_workspaces_and_its_command_end_when_it_is_killed(daemon, api, number):
    daemon.run(START)
    directory = Path(daemon.host.removeprefix("unix://")).parent
    assert directory.stat().st_mode & 0o777 == 0o700
    daemon.process.send_signal(number)
    assert daemon.process.stdout.read() == ""
    poll_until(lambda: not api.list_all() and not directory.exists())


def test_a_copy_of_all_files_lands_in_its_directory(daemon, tmp_path):
    daemon.run(f"{START}; docker exec box ln -s / /everything")
    sources = {"slash": "box:/", "dot": "box:/.", "link": "-L box:/everything", "up": "box:/usr/.."}

    for name, source in sources.items():
        assert daemon.run(f"docker cp {source} {tmp_path / name}") == ""
        assert (tmp_path / name / "usr/bin/busybox").is_file()
        assert not any((tmp_path / name / "proc").iterdir())
    assert {path.name for path in tmp_path.iterdir()} == set(sources)


def test_a_refused_archive_fails_the_copy_and_is_explained(daemon, tmp_path):
    daemon.run(START)

    assert daemon.run(f"docker cp box:/dev {tmp_path}; echo $?").endswith("EOF\n1")
    assert "is a device" in daemon.read_warning()
