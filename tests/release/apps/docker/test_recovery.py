"""A container is lost with its executor, and ``accord docker`` repeats what its checkpoint lacks."""

from __future__ import annotations

import contextlib
import shlex
import signal
import subprocess

import psutil
import pytest

from accord.client import Client
from accord.client.workspace_model import WorkspaceLost
from accord.client.workspaces import WorkspaceClient
from tests.support.accord_docker import open_daemon
from tests.support.fake_registry import run_fake_registry
from tests.support.images import busybox_layer, make_tar
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

pytestmark = pytest.mark.requires("uid range", "docker")

RANDOM = "cat /proc/sys/kernel/random/uuid"
WAIT_FOR_INPUT = "cat /dev/null -"


@pytest.fixture
def server(tmp_path):
    """Each test has its own, because Boot waits longer after each crash of a service."""
    with run_fake_registry() as registry:
        registry.publish("latest", make_tar(busybox_layer()))
        running = RunningServer(
            tmp_path / "data", ACCORD_WORKSPACES_REGISTRIES=f"docker.io={registry.address}"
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
    """Its container has a checkpoint, and then shared memory, which prevents any further one."""
    with open_daemon(server.url, "--memory", "64M") as opened:
        opened.run("docker run -d --name box test sleep 600")
        run(opened, "echo held >> /log")
        poll_until(lambda: api.list_all()[0].checkpoint_current)
        run(opened, "echo shared > /dev/shm/state")
        yield opened


def run(daemon, script):
    return daemon.run(f"docker exec box sh -c {shlex.quote(script)}")


def is_waiting_for_input(executor_pid):
    for process in psutil.Process(executor_pid).children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.cmdline() == WAIT_FOR_INPUT.split():
                return True
    return False


def end_executor(server, number, command):
    """Return once the command runs on the executor's successor, or has ended."""
    pid = server.wait_replaced("executor", server.kill("executor", number))
    poll_until(lambda: is_waiting_for_input(pid) or command.poll() is not None, 60)


def interrupt(daemon, server, script="true", signals=(signal.SIGKILL,)):
    """Run a script, and end the executor before the command does. Return the exit code and the output."""
    command = ["sh", "-c", f"{script}; echo ready; exec {WAIT_FOR_INPUT}"]
    with subprocess.Popen(
        ["docker", "exec", "-i", "box", *command],
        env=daemon.env,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    ) as process:
        assert process.stdout
        output = process.stdout.readline()

        for number in signals:
            end_executor(server, number, process)

        output += process.communicate(b"end")[0]
    return process.returncode, output


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=["kill", "stop"])
def test_each_call_takes_effect_once_and_in_order(daemon, server, tmp_path, number):
    (tmp_path / "copied").write_text("copied\n")
    run(daemon, "touch /new; echo command >> /log; echo out; echo error >&2; exit 3")
    daemon.run("echo input | docker exec -i box sh -c 'cat >> /log'")
    daemon.run(f"docker cp {tmp_path / 'copied'} box:/; docker cp box:/copied -")

    result = interrupt(daemon, server, "cat /copied /dev/shm/state >> /log", [number])

    assert result == (0, b"ready\nend")
    assert run(daemon, "cat /log").split() == ["held", "command", "input", "copied", "shared"]
    assert daemon.list_events() == ["recovery"]
    assert "echo ready" in daemon.read_delays()[-1]["cause"]
    assert daemon.finish()[0] == 0


@pytest.mark.parametrize(
    ("earlier", "script", "cause"),
    [
        ("true", RANDOM, "printed something else"),
        (RANDOM, "true", "printed something else"),
    ],
    ids=["open call", "ended call"],
)
def test_a_call_that_does_not_repeat_is_a_loss(daemon, server, earlier, script, cause):
    run(daemon, earlier)

    with subprocess.Popen(
        ["docker", "exec", "box", "sh", "-c", f"{script}; echo; sleep 600"],
        env=daemon.env,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout
        process.stdout.readline()
        server.kill("executor")

        assert process.wait() != 0
    assert daemon.list_events() == ["recovery", "loss"]
    assert cause in daemon.read_records()[-1]["cause"]


def test_a_file_that_the_harness_has_read_must_repeat(daemon, server):
    run(daemon, f"{RANDOM} > /random")
    daemon.run("docker cp box:/random -")

    server.kill("executor")

    assert "when it was repeated: copy from" in run(daemon, "true")


def test_a_call_after_a_pause_does_not_run_in_the_same_second_as_the_one_before(daemon, server):
    run(daemon, "touch /first")

    server.kill("executor")
    poll_until(daemon.read_records)

    assert run(daemon, "echo $(($(date +%s) > $(stat -c %Y /first)))") == "1"


def test_a_repeated_call_gets_no_end_of_input_that_it_did_not_have(daemon, server):
    script = "timeout 0.2 cat; echo $? > /status"
    argv = ["docker", "exec", "-i", "box", "sh", "-c", f"{script}; sleep 1.5"]
    with subprocess.Popen(argv, env=daemon.env, stdin=subprocess.PIPE) as process:
        process.wait()

    server.kill("executor")

    assert run(daemon, "cat /status") == "143"


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ("docker exec -t box true", "had a terminal"),
        ("docker exec box sh -c 'sleep 600 > /dev/null 2>&1 &'", "left a process running"),
        ("docker exec -d box sleep 600", "was detached"),
        ("(echo a; sleep 2; echo b) | docker exec -i box cat", "got input after a pause"),
    ],
    ids=["terminal", "background process", "detached", "dialogue"],
)
def test_a_call_that_depends_on_time_is_not_repeated(daemon, server, command, cause):
    daemon.run(command)

    server.kill("executor")

    assert cause in run(daemon, "true")
    assert daemon.list_events() == ["loss"]


def test_a_command_with_half_of_its_input_is_not_repeated(daemon, server):
    argv = ["docker", "exec", "-i", "box", "cat"]
    with subprocess.Popen(
        argv, env=daemon.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as process:
        assert process.stdin
        assert process.stdout
        process.stdin.write(b"half\n")
        process.stdout.readline()

        server.kill("executor")

        assert process.wait() != 0
    assert "input" in daemon.read_records()[-1]["cause"]


def test_a_move_does_not_drop_the_end_of_a_shells_input(server):
    with open_daemon(server.url, "--memory", "64M") as daemon:
        argv = ["docker", "run", "-i", "--name", "box", "test", "sh"]
        with subprocess.Popen(argv, env=daemon.env, stdin=subprocess.PIPE) as process:
            poll_until(lambda: run(daemon, "echo started") == "started")

            server.kill("executor")
            process.communicate(timeout=60)

        assert process.returncode == 0 or "loss" in daemon.list_events()


def test_a_container_is_recovered_only_twice(daemon, server):
    exit_code, _ = interrupt(daemon, server, signals=[signal.SIGKILL] * 3)

    assert exit_code != 0
    assert daemon.list_events() == ["recovery", "recovery", "loss"]


def test_a_start_that_has_missed_a_loss_is_refused_after_the_restore(daemon, server, api):
    interrupt(daemon, server)
    (workspace,) = api.list_all()

    with pytest.raises(WorkspaceLost):
        api.copy_with_key("late", 0, restart_count=0).start(workspace.id, "true")
