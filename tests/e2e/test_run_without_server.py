"""``accord run`` on a machine without a server behaves as it does with one."""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import psutil
import pytest

from accord.cli.user.in_process import can_run
from accord.client import DEFAULT_URL
from tests.support.command_line import accord, start_accord
from tests.support.requirements import require, skip_missing_dependency
from tests.support.running_server import clean_env
from tests.support.waiting import poll_until

FILES = {
    "echo.py": "import sys; print(sys.argv[1:], len(sys.stdin.read())); sys.exit('bye')",
    "double.py": "print(2 * int(input()))",
    "imports.py": "import double",
    "flood.py": "print('x' * 3_000_000)",
    "grow.py": "x = b'x' * (1 << 30)",
    "spin.py": "print('before')\nwhile True: pass",
    "limits.sh": "ulimit -n -f -s; umask; nproc; df /box | tail -1; env | grep -v ACCORD_TASK | sort",
    "sleep.sh": "echo before; sleep 100",
    "abort.py": "import os; os.abort()",
    "crash.sh": "kill -SEGV $$",
    "write.sh": "mkdir d; seq 9999 > d/a.txt; cat large.in > b.txt",
    "broken.c": "int main( {",
    "project/main.c": '#include <stdio.h>\nint main() { puts("hi"); return 3; }',
    "checker.py": "import sys; print('too even'); sys.exit(1)",
    "large.in": "1" * 300_000,
    "cases/a.in": "1",
    "cases/a.ans": "2",
    "cases/b.in": "2",
    "cases/b.ans": "5",
}
COMMANDS = {
    "echo.py -a one -a 'two three' --stdin large.in": 1,
    "flood.py": 0,
    "flood.py --set limits.output=1K": 1,
    "grow.py --memory 64M": 137,
    "spin.py --cpu 200ms": 124,
    "limits.sh --set umask=027 --set limits.disk=8M --secret-env PASSWORD": 0,
    "crash.sh": 139,
    "write.sh --file large.in --output-files '**/*.txt' -o out": 0,
    "broken.c": 65,
    "project": 3,
    "double.py --cases cases": 1,
    "double.py --stdin cases/a.in --expected cases/a.ans --set check.type=json": 0,
    "double.py --stdin cases/a.in --checker checker.py": 1,
    "double.py --memory 100G": 1,
}
"""The arguments of ``accord run``, and its exit code."""


@pytest.fixture(autouse=True)
def _no_local_server():
    address = urlsplit(DEFAULT_URL)
    with socket.socket() as probe:
        if probe.connect_ex((address.hostname, address.port)) == 0:
            skip_missing_dependency(f"accord run would use the server at {DEFAULT_URL}. Stop it.")


@pytest.fixture
def directory(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def run_here(directory, *arguments, python_options=(), **env):
    argv = [sys.executable, *python_options, "-m", "accord", "run", *arguments]
    return subprocess.run(
        argv, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, env=clean_env(**env)
    )


def take_output_files(directory):
    files = {path: path.read_bytes() for path in directory.glob("out/**/*.txt")}
    shutil.rmtree(directory / "out", ignore_errors=True)
    return files


@pytest.mark.parametrize(("command", "exit_code"), COMMANDS.items())
def test_output_and_exit_code_are_those_of_a_server(server, directory, command, exit_code):
    arguments = shlex.split(command)
    if arguments[0] in ("broken.c", "project"):
        require("gcc", "make")
    remote = accord(server, "run", *arguments, cwd=directory, PASSWORD="hunter2")
    remote_files = take_output_files(directory)
    local = run_here(directory, *arguments, PASSWORD="hunter2")
    assert (local.returncode, remote.returncode) == (exit_code, exit_code), local.stderr
    assert (local.stdout, local.stderr) == (remote.stdout, remote.stderr)
    assert take_output_files(directory) == remote_files


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("echo.py -- -v 'a b'", "['-v', 'a b'] 0"),
        ("double.py --cases cases", "accord: test case b: wrong answer: "),
        ("double.py", "accord: the program got no input"),
        ("imports.py", "accord: double.py is not in the sandbox. Add --file double.py"),
    ],
)
def test_ordinary_habits_work_or_get_advice(server, directory, command, expected):
    arguments = shlex.split(command)
    for result in (
        run_here(directory, *arguments),
        run_here(directory, *arguments, ACCORD_URL=server.url),
    ):
        assert expected in (result.stdout + result.stderr).decode()


def test_a_second_run_starts_no_server_compiler_or_probe(directory):
    cache = str(directory / "cache")
    arguments = ("double.py", "--stdin", "cases/a.in")
    assert run_here(directory, *arguments, XDG_CACHE_HOME=cache).stdout == b"2\n"
    entries = {path: path.stat().st_mtime_ns for path in directory.glob("cache/*/*/*")}
    kinds = [path.name.rpartition("-")[0] for path in entries]
    assert (kinds.count("probe"), kinds.count("self-test")) == (1, 1)
    second = run_here(directory, *arguments, python_options=["-Ximporttime"], XDG_CACHE_HOME=cache)
    assert second.stdout == b"2\n"
    assert {path: path.stat().st_mtime_ns for path in directory.glob("cache/*/*/*")} == entries
    imported = {line.split()[-1] for line in second.stderr.decode().splitlines()}
    assert imported & {"flask", "gevent", "psutil", "pydantic", "thriftpy2", "urllib3"} == set()
    unused = {"accord.executor.cache.environments", "logging.handlers", "statistics", "tarfile"}
    assert imported & unused == set()


@pytest.mark.parametrize(
    "field",
    ["after", "environment", "key", "network", "on_finish", "public", "redundancy", "retry"],
)
def test_what_needs_a_scheduler_is_left_to_a_server(field):
    assert can_run({"language": "python", "source": b"", field: None})
    assert not can_run({"language": "python", "source": b"", field: "given"})


def test_a_missing_language_is_an_error_and_not_a_wait(directory):
    result = run_here(directory, "double.py", "-l", "python@2.1")
    assert result.returncode == os.EX_UNAVAILABLE
    assert b"needs language python 2.1" in result.stderr


def test_isolation_is_never_weaker_than_the_settings_require(directory):
    arguments = ("flood.py", "--unsafe-no-sandbox")
    result = run_here(directory, *arguments, ACCORD_JUDICATOR_MIN_ISOLATION="bwrap+poll")
    assert (result.returncode, result.stdout) == (os.EX_UNAVAILABLE, b"")
    assert b"needs isolation bwrap+poll" in result.stderr


def test_output_is_live_and_ctrl_c_kills_the_program(directory):
    (directory / "tmp").mkdir()
    with start_accord(
        None,
        "run",
        str(directory / "spin.py"),
        "--stdin",
        os.devnull,
        TMPDIR=str(directory / "tmp"),
    ) as process:
        assert process.stdout
        assert process.stdout.readline() == b"before\n"
        descendants = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=60) == (b"", b"accord: cancelled\n")
    assert process.returncode == 130
    assert list((directory / "tmp").iterdir()) == []
    poll_until(lambda: not any(map(is_alive, descendants)), description="the sandbox is gone")


def test_ctrl_z_does_not_lift_the_limits(directory):
    argv = [sys.executable, "-m", "accord", "run", "sleep.sh", "--wall", "3"]
    with subprocess.Popen(
        argv,
        cwd=directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        env=clean_env(),
        process_group=0,  # as a shell starts a job
    ) as process:
        try:
            assert process.stdout
            assert process.stdout.readline() == b"before\n"
            os.killpg(process.pid, signal.SIGTSTP)
            assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
            descendants = filter(is_alive, psutil.Process(process.pid).children(recursive=True))
            assert not {"bash", "sleep"} & {descendant.name() for descendant in descendants}
        finally:
            process.send_signal(signal.SIGCONT)
    assert process.returncode == 124


def test_a_broken_checker_is_reported_without_a_second_run(directory):
    result = run_here(directory, "double.py", "--stdin", "cases/a.in", "--checker", "abort.py")
    assert (result.returncode, result.stdout) == (1, b"2\n")
    assert result.stderr.startswith(b"accord: Failed: the task has an error")
    assert b"signal 6" in result.stderr


def test_a_temporary_server_takes_over_if_the_sandbox_is_lost(directory):
    with start_accord(None, "run", str(directory / "sleep.sh"), "--stdin", os.devnull) as process:
        try:
            assert process.stdout
            assert process.stdout.readline() == b"before\n"
            for descendant in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):  # it died with the previous one
                    if descendant.name() == "bwrap":
                        descendant.kill()
            assert process.stdout.readline() == b"before\n"
        finally:
            process.send_signal(signal.SIGINT)
        stderr = process.communicate(timeout=60)[1]
    assert stderr.endswith(b"starts again, on a temporary server.\naccord: cancelled\n")
    assert process.returncode == 130


def is_alive(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.requires("root")
def test_simultaneous_runs_of_root_have_different_uids(directory):
    uids = set()
    with ExitStack() as stack:
        for _ in range(2):
            arguments = ("run", str(directory / "sleep.sh"), "--stdin", os.devnull)
            process = stack.enter_context(start_accord(None, *arguments))
            stack.callback(process.send_signal, signal.SIGINT)
            assert process.stdout
            assert process.stdout.readline() == b"before\n"
            for descendant in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    uids.add(descendant.uids().real)
    assert len(uids - {0}) == 2
