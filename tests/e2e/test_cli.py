"""The CLI against a real server: exit codes, exact bytes, cancellation and one-line errors."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support.command_line import accord, run_accord, start_accord
from tests.support.paths import ROOT
from tests.support.running_server import clean_env
from tests.support.waiting import poll_until

EXAMPLES = ROOT / "examples"


def run(server, source, *options, language="python", **extra):
    return accord(server, "run", "-", "-l", language, *options, stdin=source.encode(), **extra)


@pytest.mark.parametrize(
    ("source", "options", "code", "line"),
    [
        ("print('fine')", (), 0, b""),
        ("raise SystemExit(7)", (), 7, b""),
        ("import os; os.kill(os.getpid(), 11)", (), 139, b"SIGSEGV"),
        ("while True: pass", ("--cpu", "0.3"), 124, b"time limit"),
        ("import time; time.sleep(60)", ("--wall", "300ms"), 124, b"time limit"),
        ("x = bytearray(400 << 20); print(len(x))", ("--memory", "64M"), 137, b"memory limit"),
        ("print('x' * 5000)", ("--set", "limits.output=1K"), 1, b"output limit"),
    ],
    ids=["ok", "exit code", "signal", "cpu", "wall", "memory", "output"],
)
def test_run_exits_with_program_status_and_names_the_cause(server, source, options, code, line):
    result = run(server, source, *options)
    assert result.returncode == code, result.stderr
    messages = [text for text in result.stderr.splitlines() if text.startswith(b"accord:")]
    assert len(messages) == (1 if line else 0)
    assert line in b"".join(messages)


def test_submit_wait_exits_with_program_status(server):
    submitted = ("submit", "-", "-l", "python", "--wait")
    assert accord(server, *submitted, stdin=b"raise SystemExit(7)").returncode == 7


def test_get_downloads_output_files_and_overwrites_only_with_force(server, tmp_path):
    source = b"import os; os.mkdir('a'); open('a/b.csv', 'w').write('1'); open('c.csv', 'w')"
    task_id = accord(
        server, "submit", "-", "-l", "python", "--output-files", "**/*.csv", "--wait", stdin=source
    ).stdout.split()[0].decode()  # fmt: skip
    result = accord(server, "get", task_id[:-2], "-o", str(tmp_path))
    assert result.returncode == 0, result.stderr
    assert result.stdout.decode().split() == [str(tmp_path / "a/b.csv"), str(tmp_path / "c.csv")]
    assert (tmp_path / "a/b.csv").read_text() == "1"
    (tmp_path / "a/b.csv").write_text("mine")
    refused = accord(server, "get", task_id, "-o", str(tmp_path))
    assert (refused.returncode, (tmp_path / "a/b.csv").read_text()) == (1, "mine")
    assert b"--force" in refused.stderr
    assert accord(server, "get", task_id, "-o", str(tmp_path), "--force").returncode == 0
    assert (tmp_path / "a/b.csv").read_text() == "1"
    none = accord(server, "submit", "-", "-l", "python", "--wait", stdin=b"").stdout.split()[0]
    assert b"--output-files" in accord(server, "get", none.decode()).stderr


def test_program_cannot_choose_names_in_the_current_directory(server, tmp_path):
    source = rb"mkdir .ssh up; touch .ssh/keys.txt a.txt $'b\e.txt'; mkdir up/new; touch up/new/c"
    here = tmp_path / "here"
    here.mkdir()
    run = ("run", "-", "-l", "bash", "--output-files")
    assert accord(server, *run, "**", stdin=source, cwd=here).returncode == 0
    (own,) = here.iterdir()
    task_id = own.name.removeprefix("accord-")
    shutil.rmtree(own)
    result = accord(server, "get", task_id, cwd=here)
    assert (list(here.iterdir()), b"\x1b" in result.stdout) == ([own], False)
    assert (own / ".ssh/keys.txt").exists()
    assert (own / "b%1B.txt").exists()
    shutil.rmtree(own / "up")
    (own / "up").symlink_to(tmp_path)
    assert accord(server, "get", task_id, "--force", cwd=here).returncode == 1
    assert list(tmp_path.iterdir()) == [here]
    assert accord(server, *run, "**/*.txt", stdin=source, cwd=here).returncode == 0
    assert ((here / "a.txt").exists(), (here / ".ssh").exists()) == (True, False)


def test_run_downloads_output_files(server, tmp_path):
    argv = ("run", "-", "-l", "bash", "--output-files", "*.txt", "-o", str(tmp_path))
    result = accord(server, *argv, stdin=b"echo 1 >a.txt; echo done")
    assert (result.returncode, result.stdout) == (0, b"done\n"), result.stderr
    assert (tmp_path / "a.txt").read_text() == "1\n"


def test_map_and_batch_submit_pass_task_options_to_every_task(server, tmp_path):
    (tmp_path / "expected").write_text("1\n")
    shared = (
        "--set=retry.exit:75=1",
        "--set=priority=-1",
        "--expected",
        str(tmp_path / "expected"),
    )
    sweep = ("batch", "submit", "--template", "echo {n}", "--param", "n=1", "--wait")
    for command in (("map", "echo {}", "1"), sweep):
        result = accord(server, *command, *shared)
        assert result.returncode == 0, result.stderr
        task = json.loads(accord(server, "show", "last", "--json").stdout)
        assert (task["priority"], task["spec"]["expected"]["type"]) == (-1, "lines")
        assert "exit:75" in task["spec"]["retry"]


@pytest.mark.requires("gcc")
def test_compile_error_exits_65_with_diagnostics_on_stderr(server):
    result = run(server, "int main() { return x; }", language="c")
    assert result.returncode == 65
    assert result.stdout == b""
    assert b"main.c:1" in result.stderr
    assert result.stderr.splitlines()[-1] == b"accord: the program does not compile"


def test_output_and_errors_come_back_byte_for_byte(server):
    data = bytes(range(256)) * 300
    source = "\n".join(
        [
            "import sys",
            "given = sys.stdin.buffer.read()",
            "sys.stdout.buffer.write(given)",
            "sys.stderr.buffer.write(given[::-1])",
        ]
    )
    stdin_file = server.data.parent / "odd"
    stdin_file.write_bytes(data)
    result = run(server, source, "--stdin", str(stdin_file))
    assert result.returncode == 0
    assert result.stdout == data
    assert result.stderr == data[::-1]


def test_arguments_reach_the_program_as_they_are(server):
    source = "import sys, json; print(json.dumps(sys.argv[1:]))"
    result = run(server, source, "-a", "a b", "-a", "--x", "-a", "ü$(id)")
    assert json.loads(result.stdout) == ["a b", "--x", "ü$(id)"]


def test_a_simple_command_gets_the_arguments_appended(server):
    result = run(server, "", "--execute", "printf '[%s]' . # comment", "--", "a b", "$1")
    assert result.stdout == b"[.][a b][$1]"


def test_running_command_shows_no_token_in_the_process_list(server, tmp_path):
    created = accord(None, "token", "create", "--user", "listed", "--data", str(server.data))
    token = created.stdout.decode().strip()
    source = tmp_path / "main.py"
    source.write_text("import time; print('up', flush=True); time.sleep(300)")
    options = ("--stdin", os.devnull, "--wall", "300", "--token", token)
    with start_accord(server, "run", str(source), *options) as process:
        assert process.stdout
        assert process.stdout.readline() == b"up\n"
        shown = psutil.Process(process.pid).cmdline()
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
    assert shown[-2:] == ["--token", "*" * len(token)]


def test_ctrl_c_cancels_the_task(server, tmp_path):
    source = tmp_path / "main.py"
    source.write_text("import time; print('up', flush=True); time.sleep(300)")
    with start_accord(
        server, "run", str(source), "--stdin", os.devnull, "--wall", "300"
    ) as process:
        assert process.stdout
        assert process.stdout.readline() == b"up\n"
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=30)
    assert process.returncode == 130
    assert errors == b"accord: cancelled\n"
    [newest] = server.get("/api/v1/tasks?limit=1")[1]["items"]
    assert newest["status"] == "cancelled"


def test_submit_show_logs_list_cancel_retry(server, tmp_path):
    (tmp_path / "main.py").write_text("print(sum(map(int, input().split())))")
    (tmp_path / "input.txt").write_text("30 50")

    submitted = ("submit", "main.py", "--stdin", "input.txt", "--name", "summing", "--wait")
    result = accord(server, *submitted, cwd=tmp_path)
    task_id, status = result.stdout.decode().split()
    assert status == "success"

    assert accord(server, "logs", task_id).stdout == b"80\n"
    shown = json.loads(accord(server, "show", task_id, "--json").stdout)
    assert shown["name"] == "summing"
    assert shown["explanation"]
    assert b"status success" in b" ".join(accord(server, "show", task_id).stdout.split())

    listed = accord(server, "list", "--search", "summing", "--json").stdout
    assert [json.loads(line)["id"] for line in listed.splitlines()] == [task_id]

    again = accord(server, "retry", task_id).stdout.decode().strip()
    assert again != task_id
    assert (
        json.loads(accord(server, "show", again, "--wait", "--json").stdout)["retry_of"] == task_id
    )

    refused = accord(server, "cancel", task_id)
    assert refused.returncode == 1
    assert refused.stderr.count(b"\n") == 1


def test_dead_letters_are_listed_and_replayed_with_changes(server, tmp_path):
    retry_policy = {"exit:9": {"attempts": 1, "delay": 0}}
    task = {"language": "python", "source": "import sys\nsys.exit(9)", "retry": retry_policy}
    _, created = server.post("/api/v1/tasks", task)
    accord(server, "show", created["id"], "--wait")

    groups = json.loads(accord(server, "list", "--dead-letters", "--json").stdout)
    (group,) = (item["name"] for item in groups if item["latest"]["id"] == created["id"])
    assert group in accord(server, "list", "--dead-letters").stdout.decode()
    listed = accord(server, "list", "--group", group, "--json").stdout
    assert json.loads(listed)["id"] == created["id"]

    fixed, stdin_file = tmp_path / "mended.py", tmp_path / "given"
    fixed.write_text("import sys; sys.exit(sys.stdin.buffer.read() != b'\\xffx')")
    stdin_file.write_bytes(b"\xffx")  # JSON holds no such bytes
    empty = tmp_path / "empty"
    empty.touch()
    check_options = ("--expected", str(empty), "--compare", "exact", "--set=check.type=encoding")
    changes = (
        "--source",
        str(fixed),
        "--stdin",
        str(stdin_file),
        "--memory",
        "600M",
        *check_options,
    )

    for command in (["retry", group], ["retry", created["id"]]):
        fresh = accord(server, *command, *changes).stdout.decode().strip()
        shown = json.loads(accord(server, "show", fresh, "--wait", "--json").stdout)
        assert (shown["status"], shown["retry_of"]) == ("success", created["id"])
        assert shown["spec"]["execute"]["limits"]["memory"] == 600 << 20
        assert shown["spec"]["expected"]["type"] == "exact"
        assert [check["type"] for check in shown["spec"]["check"]] == ["encoding"]
    assert group not in accord(server, "list", "--dead-letters").stdout.decode()


@pytest.mark.parametrize("command", ["submit", "run"])
def test_forbidden_network_request_is_a_one_line_error(server, command):
    refused = accord(server, command, "-", "-l", "python", "--set=network=true", stdin=b"print()")
    assert refused.returncode == 1
    assert b"may not use the network" in refused.stderr
    assert refused.stderr.count(b"\n") == 1


PRINT_THEN_SLEEP = {
    "python": "print('ready')\nimport time\ntime.sleep(600)",
    "c": '#include <stdio.h>\n#include <unistd.h>\nint main() { printf("ready\\n"); sleep(600); }',
    "perl": 'print "ready\\n"; sleep 600;',
}


@pytest.mark.parametrize(
    "language",
    [
        "python",
        pytest.param("c", marks=pytest.mark.requires("gcc")),
        pytest.param("perl", marks=pytest.mark.requires("perl")),
    ],
)
def test_a_line_is_shown_when_it_is_printed(server, tmp_path, language):
    source = tmp_path / "source"
    source.write_text(PRINT_THEN_SLEEP[language])
    argv = [sys.executable, "-m", "accord", "run", str(source), "-l", language, "--wall", "600"]
    env = clean_env(ACCORD_URL=server.url)
    with subprocess.Popen(
        argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=env
    ) as process:
        assert process.stdout
        assert process.stdout.readline() == b"ready\n"  # else it comes with the end
        process.send_signal(signal.SIGINT)


def test_piped_data_becomes_stdin(server, tmp_path):
    source = tmp_path / "sum.py"
    source.write_text("import sys\nprint(sum(map(int, sys.stdin)))")
    assert run_accord(server, "run", str(source), stdin=b"1\n2\n3\n").stdout == b"6\n"


def test_run_does_not_wait_for_an_idle_stdin_pipe(server, tmp_path):
    source = tmp_path / "main.py"
    source.write_text("print('fine')")
    argv = [sys.executable, "-m", "accord", "run", str(source)]
    env = clean_env(ACCORD_URL=server.url)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env) as process:
        assert process.stdout
        assert process.stdout.read() == b"fine\n"


def test_run_accepts_a_directory_and_a_zip(server, tmp_path):
    directory = tmp_path / "project"
    directory.mkdir()
    (directory / "main.py").write_text("import lib\nprint(lib.x)")
    (directory / "lib.py").write_text("x = 7")
    assert accord(server, "run", str(directory)).stdout == b"7\n"
    packed = shutil.make_archive(str(tmp_path / "packed"), "zip", tmp_path, "project")
    assert accord(server, "run", packed).stdout == b"7\n"


@pytest.mark.requires("gcc")
def test_a_zip_is_submitted_as_a_project(server, tmp_path):
    from examples.run import zip_files

    directory = EXAMPLES / "primes_make"
    archive = tmp_path / "project.zip"
    archive.write_bytes(zip_files(directory, ["Makefile", "main.c", "sieve.c", "sieve.h"]))
    result = accord(
        server, "submit", str(archive), "--compile", "make -s primes", "--execute",
        './primes "$@"', "-a", "100", "--wait", "--json",
    )  # fmt: skip
    assert json.loads(result.stdout)["stdout"] == "25 primes up to 100, the largest is 97\n"


def test_executors_and_judicators_are_listed(server):
    [executor] = json.loads(accord(server, "executor", "list", "--json").stdout)
    assert executor["state"] == "online"
    shown = accord(server, "executor", "list").stdout
    assert executor["name"].encode() in shown
    assert b"credit" not in shown  # there are no volunteers
    assert executor["benchmark"] > 0
    listing = json.loads(accord(server, "status", "--json").stdout)
    [judicator] = listing["items"]
    assert (judicator["leader"], listing["servers"]) == (True, [])
    assert abs(judicator["clock_offset"]) < 0.5
    assert b"leader, term" in accord(server, "status").stdout


def test_tasks_stay_pending_until_drained_executor_is_released(server):
    [executor] = json.loads(accord(server, "executor", "list", "--json").stdout)
    name = executor["name"]
    assert accord(server, "executor", "drain", name).returncode == 0
    try:
        task_id = accord(server, "submit", "-", "-l", "python", stdin=b"print(1)").stdout.decode()
        status, task = server.get(f"/api/v1/tasks/{task_id.strip()}?wait=1")
        assert (status, task["status"]) == (200, "pending")
    finally:
        accord(server, "executor", "release", name)
    poll_until(
        lambda: server.get(f"/api/v1/tasks/{task_id.strip()}?wait=5")[1]["status"] == "success"
    )


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("show", "nonsense"), b"Check the name or id"),
        (("show", "01ARZ3NDEKTSV4RRFFQ69G5FAV"), b"no"),
        (("run", "/does/not/exist.py"), b"/does/not/exist.py"),
        (("run", "-"), b"--language"),
        (("run", "-", "-l", "cobol"), b"cobol"),
        (("run", "-", "-l", "python", "--memory", "lots"), b"256M"),
        (("list", "--status", "sideways"), b"sideways"),
        (("list", "--since", "yesterday"), b"since"),
        (("frobnicate",), b"frobnicate"),
        (("admin", "maintain", "kitchen"), b"judicator"),
        (("submit", "x.zip"), b"x.zip"),
    ],
)
def test_errors_are_one_line_that_says_what_to_do(server, argv, message):
    result = accord(server, *argv)
    assert result.returncode in (1, 2)
    assert result.stdout == b""
    assert result.stderr.startswith(b"accord: ")
    assert result.stderr.count(b"\n") == 1
    assert message in result.stderr


def test_unreachable_server_is_a_one_line_error():
    result = accord(None, "list", ACCORD_URL="http://127.0.0.1:9")
    assert result.returncode == 69
    assert result.stderr.count(b"\n") == 1
    assert b"http://127.0.0.1:9" in result.stderr


def test_closed_stdout_pipe_stops_the_program(server):
    result = subprocess.run(
        f"{shlex.quote(sys.executable)} -m accord run - -l bash | head -n 1",
        shell=True,
        input=b"while echo y; do :; done",
        capture_output=True,
        timeout=60,
        env=clean_env(ACCORD_URL=server.url),
    )
    assert result.stdout == b"y\n"
    assert b"Traceback" not in result.stderr


def test_secret_env_is_visible_only_to_the_program(server):
    source = "import os; print(len(os.environ['TOKEN']))"
    options = ("submit", "-", "-l", "python", "--secret-env", "TOKEN", "--wait", "--json")
    result = accord(server, *options, stdin=source.encode(), TOKEN="hush-4711")
    assert result.returncode == 0, result.stderr
    task = json.loads(result.stdout)
    assert task["stdout"] == "9\n"
    for extra in ((), ("--json",)):
        shown = accord(server, "show", task["id"], *extra)
        assert shown.returncode == 0
        assert b"hush" not in result.stdout + shown.stdout + shown.stderr
    again = accord(server, "retry", task["id"]).stdout.decode().strip()
    poll_until(
        lambda: server.get(f"/api/v1/tasks/{again}")[1]["stdout"] == "9\n", description="a retry"
    )


def test_pool_commands_say_that_a_pool_stays_closed_and_open_it(server):
    def run(*words):
        completed = accord(server, "executor", "pool", *words)
        assert completed.returncode == 0
        return (completed.stdout + completed.stderr).decode()

    assert "pool open" not in run("assign", "first", "--force", "--user", "nobody")
    assert "pool open first" in run("assign", "second", "--force", "--user", "nobody")
    assert "pool open second" in run("unassign", "second", "--user", "nobody")
    assert run("assignments").count("nothing") == 2

    for pool in ("first", "second"):
        run("open", pool)
    assert "nothing" not in run("assignments")
