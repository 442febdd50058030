"""The command line against a real platform: exit codes, exact bytes, cancellation, one-line errors."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.command_line import accord, run_accord, start_accord
from tests.support.paths import ROOT
from tests.support.platforms import clean_env
from tests.support.waiting import until

EXAMPLES = ROOT / "examples"


def run(platform, source, *options, language="python", **more):
    return accord(platform, "run", "-", "-l", language, *options, stdin=source.encode(), **more)


@pytest.mark.parametrize(
    ("source", "options", "code", "line"),
    [
        ("print('fine')", (), 0, b""),
        ("raise SystemExit(7)", (), 7, b""),
        ("import os; os.kill(os.getpid(), 11)", (), 139, b"SIGSEGV"),
        ("while True: pass", ("--cpu", "0.3"), 124, b"time limit"),
        ("import time; time.sleep(60)", ("--wall", "300ms"), 124, b"time limit"),
        ("x = bytearray(400 << 20); print(len(x))", ("--memory", "64M"), 137, b"memory limit"),
        ("print('x' * 5000)", ("--output", "1K"), 1, b"output limit"),
    ],
    ids=["ok", "exit code", "signal", "cpu", "wall", "memory", "output"],
)
def test_run_exits_as_the_program_did_and_says_in_a_line_what_stopped_it(
    platform, source, options, code, line
):
    done = run(platform, source, *options)
    assert done.returncode == code, done.stderr
    told = [text for text in done.stderr.splitlines() if text.startswith(b"accord:")]
    assert len(told) == (1 if line else 0)
    assert line in b"".join(told)


def test_a_submission_that_is_waited_for_exits_as_its_program(platform):
    submitted = ("submit", "-", "-l", "python", "--wait")
    assert accord(platform, *submitted, stdin=b"raise SystemExit(7)").returncode == 7


def test_kept_files_come_home_and_replace_nothing_unasked(platform, tmp_path):
    source = b"import os; os.mkdir('a'); open('a/b.csv', 'w').write('1'); open('c.csv', 'w')"
    id_ = accord(
        platform, "submit", "-", "-l", "python", "--keep", "**/*.csv", "--wait", stdin=source
    ).stdout.split()[0].decode()  # fmt: skip
    got = accord(platform, "get", id_[:-2], "-o", str(tmp_path))
    assert got.returncode == 0, got.stderr
    assert got.stdout.decode().split() == [str(tmp_path / "a/b.csv"), str(tmp_path / "c.csv")]
    assert (tmp_path / "a/b.csv").read_text() == "1"
    (tmp_path / "a/b.csv").write_text("mine")
    refused = accord(platform, "get", id_, "-o", str(tmp_path))
    assert (refused.returncode, (tmp_path / "a/b.csv").read_text()) == (1, "mine")
    assert b"--force" in refused.stderr
    assert accord(platform, "get", id_, "-o", str(tmp_path), "--force").returncode == 0
    assert (tmp_path / "a/b.csv").read_text() == "1"
    none = accord(platform, "submit", "-", "-l", "python", "--wait", stdin=b"").stdout.split()[0]
    assert b"--keep" in accord(platform, "get", none.decode()).stderr


def test_a_program_that_does_not_compile_exits_65_with_the_compilers_words_on_stderr(platform):
    done = run(platform, "int main() { return x; }", language="c")
    assert done.returncode == 65
    assert done.stdout == b""
    assert b"main.c:1" in done.stderr
    assert done.stderr.splitlines()[-1] == b"accord: the program does not compile"


def test_output_and_errors_come_back_byte_for_byte(platform):
    odd = bytes(range(256)) * 300
    source = "\n".join(
        [
            "import sys",
            "given = sys.stdin.buffer.read()",
            "sys.stdout.buffer.write(given)",
            "sys.stderr.buffer.write(given[::-1])",
        ]
    )
    given = platform.data.parent / "odd"
    given.write_bytes(odd)
    done = run(platform, source, "--stdin", str(given))
    assert done.returncode == 0
    assert done.stdout == odd
    assert done.stderr == odd[::-1]


def test_arguments_reach_the_program_as_they_are(platform):
    source = "import sys, json; print(json.dumps(sys.argv[1:]))"
    done = run(platform, source, "-a", "a b", "-a", "--x", "-a", "ü$(id)")
    assert json.loads(done.stdout) == ["a b", "--x", "ü$(id)"]


def test_ctrl_c_cancels_the_task(platform, tmp_path):
    source = tmp_path / "main.py"
    source.write_text("import time; print('up', flush=True); time.sleep(300)")
    with start_accord(
        platform, "run", str(source), "--stdin", os.devnull, "--wall", "300"
    ) as process:
        assert process.stdout
        assert process.stdout.readline() == b"up\n"
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=30)
    assert process.returncode == 130
    assert errors == b"accord: cancelled\n"
    [newest] = platform.get("/api/v1/tasks?limit=1")[1]["items"]
    assert newest["status"] == "cancelled"


def test_submit_show_logs_list_cancel_retry(platform, tmp_path):
    (tmp_path / "main.py").write_text("print(sum(map(int, input().split())))")
    (tmp_path / "input.txt").write_text("30 50")
    submitted = ("submit", "main.py", "--stdin", "input.txt", "--name", "summing", "--wait")
    done = accord(platform, *submitted, cwd=tmp_path)
    id_, status = done.stdout.decode().split()
    assert status == "success"
    assert accord(platform, "logs", id_).stdout == b"80\n"
    shown = json.loads(accord(platform, "show", id_, "--json").stdout)
    assert shown["name"] == "summing"
    assert shown["explanation"]
    assert b"status     success" in accord(platform, "show", id_).stdout
    listed = accord(platform, "list", "--text", "summing", "--json").stdout
    assert [json.loads(line)["id"] for line in listed.splitlines()] == [id_]
    again = accord(platform, "retry", id_).stdout.decode().strip()
    assert again != id_
    assert json.loads(accord(platform, "show", again, "--wait", "--json").stdout)["retry_of"] == id_
    refused = accord(platform, "cancel", id_)
    assert refused.returncode == 1
    assert refused.stderr.count(b"\n") == 1


def test_dead_letters_are_listed_and_run_again_changed(platform, tmp_path):
    again = {"exit:9": {"attempts": 1, "delay": 0}}
    task = {"language": "python", "source": "import sys\nsys.exit(9)", "retry": again}
    _, made = platform.post("/api/v1/tasks", task)
    accord(platform, "show", made["id"], "--wait")
    groups = json.loads(accord(platform, "dead", "list", "--json").stdout)
    (group,) = (one["name"] for one in groups if one["latest"]["id"] == made["id"])
    assert group in accord(platform, "dead", "list").stdout.decode()
    listed = accord(platform, "list", "--dead", group, "--json").stdout
    assert json.loads(listed)["id"] == made["id"]
    mended, given = tmp_path / "mended.py", tmp_path / "given"
    mended.write_text("import sys; sys.exit(sys.stdin.buffer.read() != b'\\xffx')")
    given.write_bytes(b"\xffx")  # JSON holds no such bytes
    empty = tmp_path / "empty"
    empty.touch()
    wanted = ("--expected", str(empty), "--compare", "exact", "--check", "encoding")
    changes = ("--source", str(mended), "--stdin", str(given), "--memory", "600M", *wanted)
    for command in (["dead", "replay", group], ["retry", made["id"]]):
        fresh = accord(platform, *command, *changes).stdout.decode().strip()
        shown = json.loads(accord(platform, "show", fresh, "--wait", "--json").stdout)
        assert (shown["status"], shown["retry_of"]) == ("success", made["id"])
        assert shown["spec"]["execute"]["limits"]["memory"] == 600 << 20
        assert shown["spec"]["expected"]["type"] == "exact"
        assert [check["type"] for check in shown["spec"]["check"]] == ["encoding"]
    assert group not in accord(platform, "dead", "list").stdout.decode()


@pytest.mark.parametrize("command", ["submit", "run"])
def test_a_wish_for_the_network_that_is_not_allowed_is_one_line(platform, command):
    refused = accord(platform, command, "-", "-l", "python", "--network", stdin=b"print()")
    assert refused.returncode == 1
    assert b"may not use the network" in refused.stderr
    assert refused.stderr.count(b"\n") == 1


LIVE = {
    "python": "print('ready')\nimport time\ntime.sleep(600)",
    "c": '#include <stdio.h>\n#include <unistd.h>\nint main() { printf("ready\\n"); sleep(600); }',
    "perl": 'print "ready\\n"; sleep 600;',
}


@pytest.mark.parametrize("language", LIVE)
def test_a_line_is_shown_when_it_is_printed(platform, tmp_path, language):
    source = tmp_path / "source"
    source.write_text(LIVE[language])
    argv = [sys.executable, "-m", "accord", "run", str(source), "-l", language, "--wall", "600"]
    env = clean_env(ACCORD_URL=platform.url)
    with subprocess.Popen(
        argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=env
    ) as process:
        assert process.stdout
        assert process.stdout.readline() == b"ready\n"  # else it comes with the end
        process.send_signal(signal.SIGINT)


def test_what_is_piped_in_is_the_input(platform, tmp_path):
    source = tmp_path / "sum.py"
    source.write_text("import sys\nprint(sum(map(int, sys.stdin)))")
    assert run_accord(platform, "run", str(source), stdin=b"1\n2\n3\n").stdout == b"6\n"


def test_a_pipe_to_which_nobody_writes_is_not_waited_for(platform, tmp_path):
    source = tmp_path / "main.py"
    source.write_text("print('fine')")
    argv = [sys.executable, "-m", "accord", "run", str(source)]
    env = clean_env(ACCORD_URL=platform.url)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env) as process:
        assert process.stdout
        assert process.stdout.read() == b"fine\n"


def test_a_folder_and_a_zip_are_run(platform, tmp_path):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "main.py").write_text("import lib\nprint(lib.x)")
    (folder / "lib.py").write_text("x = 7")
    assert accord(platform, "run", str(folder)).stdout == b"7\n"
    packed = shutil.make_archive(str(tmp_path / "packed"), "zip", tmp_path, "project")
    assert accord(platform, "run", packed).stdout == b"7\n"


def test_a_zip_is_submitted_as_a_project(platform, tmp_path):
    from examples.run import zipped

    folder = EXAMPLES / "primes_make"
    archive = tmp_path / "project.zip"
    archive.write_bytes(zipped(folder, ["Makefile", "main.c", "sieve.c", "sieve.h"]))
    done = accord(
        platform, "submit", str(archive), "--compile", "make -s primes", "--execute",
        './primes "$@"', "-a", "100", "--wait", "--json",
    )  # fmt: skip
    assert json.loads(done.stdout)["stdout"] == "25 primes up to 100, the largest is 97\n"


def test_executors_and_judicators_are_listed(platform):
    [executor] = json.loads(accord(platform, "executors", "--json").stdout)
    assert executor["state"] == "online"
    shown = accord(platform, "executors").stdout
    assert executor["name"].encode() in shown
    assert b"credit" in shown
    assert executor["benchmark"] > 0
    found = json.loads(accord(platform, "judicators", "--json").stdout)
    [judicator] = found["items"]
    assert (judicator["leader"], found["servers"]) == (True, [])
    assert abs(judicator["clock_offset"]) < 0.5
    assert b"leader, term" in accord(platform, "judicators").stdout


def test_draining_an_executor_keeps_work_waiting_until_it_is_released(platform):
    [executor] = json.loads(accord(platform, "executors", "--json").stdout)
    name = executor["name"]
    assert accord(platform, "executors", "--drain", name).returncode == 0
    try:
        id_ = accord(platform, "submit", "-", "-l", "python", stdin=b"print(1)").stdout.decode()
        status, task = platform.get(f"/api/v1/tasks/{id_.strip()}?wait=1")
        assert (status, task["status"]) == (200, "pending")
    finally:
        accord(platform, "executors", "--release", name)
    until(lambda: platform.get(f"/api/v1/tasks/{id_.strip()}?wait=5")[1]["status"] == "success")


@pytest.mark.parametrize(
    ("argv", "says"),
    [
        (("show", "nonsense"), b"no"),
        (("show", "01ARZ3NDEKTSV4RRFFQ69G5FAV"), b"no"),
        (("run", "/does/not/exist.py"), b"/does/not/exist.py"),
        (("run", "-"), b"--language"),
        (("run", "-", "-l", "cobol"), b"cobol"),
        (("run", "-", "-l", "python", "--memory", "lots"), b"256M"),
        (("list", "--status", "sideways"), b"sideways"),
        (("list", "--since", "yesterday"), b"since"),
        (("frobnicate",), b"frobnicate"),
        (("maintain", "kitchen"), b"judicator"),
        (("submit", "x.zip"), b"x.zip"),
    ],
)
def test_errors_are_one_line_that_says_what_to_do(platform, argv, says):
    done = accord(platform, *argv)
    assert done.returncode in (1, 2)
    assert done.stdout == b""
    assert done.stderr.startswith(b"accord: ")
    assert done.stderr.count(b"\n") == 1
    assert says in done.stderr


def test_no_platform_is_one_line_with_how_to_start_one():
    done = accord(None, "list", ACCORD_URL="http://127.0.0.1:9")
    assert done.returncode == 69
    assert done.stderr.count(b"\n") == 1
    assert b"http://127.0.0.1:9" in done.stderr


def test_a_reader_that_leaves_early_ends_the_program(platform):
    done = subprocess.run(
        f"{shlex.quote(sys.executable)} -m accord run - -l bash | head -n 1",
        shell=True,
        input=b"while echo y; do :; done",
        capture_output=True,
        timeout=60,
        env=clean_env(ACCORD_URL=platform.url),
    )
    assert done.stdout == b"y\n"
    assert b"Traceback" not in done.stderr


def test_a_result_is_certified_and_checked_without_the_platform(platform, tmp_path):
    submitted = accord(
        platform, "submit", "-", "-l", "python", "--wait", "--name", "sum", stdin=b"print(6 * 7)"
    )
    id_ = submitted.stdout.split()[0].decode()
    certificate, key = tmp_path / "sum.json", tmp_path / "cluster.pem"
    done = accord(platform, "certificate", id_, "-o", str(certificate))
    assert (done.returncode, done.stdout) == (0, b""), done.stderr
    printed = json.loads(accord(platform, "certificate", id_).stdout)
    assert printed["key"] == json.loads(certificate.read_bytes())["key"]
    key.write_bytes(accord(platform, "key").stdout)
    (tmp_path / "out").write_bytes(b"42\n")
    argv = ("verify", str(certificate), "--output", str(tmp_path / "out"))
    checked = accord(None, *argv, ACCORD_CLUSTER_KEY=str(key))
    assert checked.returncode == 0, checked.stderr
    assert b"sum" in checked.stdout
    assert b"no other result confirms it" in checked.stdout
    certificate.write_bytes(certificate.read_bytes().replace(b'"sum"', b'"sun"'))
    assert accord(None, *argv, "--key", str(key)).returncode == 1
    refused = accord(platform, "certificate", "01ARZ3NDEKTSV4RRFFQ69G5FAV")
    assert (refused.returncode, refused.stdout) == (1, b"")


def test_a_secret_of_the_callers_environment_is_the_programs_alone(platform):
    source = "import os; print(len(os.environ['TOKEN']))"
    options = ("submit", "-", "-l", "python", "--secret-env", "TOKEN", "--wait", "--json")
    done = accord(platform, *options, stdin=source.encode(), TOKEN="hush-4711")
    assert done.returncode == 0, done.stderr
    task = json.loads(done.stdout)
    assert task["stdout"] == "9\n"
    for more in ((), ("--json",)):
        shown = accord(platform, "show", task["id"], *more)
        assert shown.returncode == 0
        assert b"hush" not in done.stdout + shown.stdout + shown.stderr
    again = accord(platform, "retry", task["id"]).stdout.decode().strip()
    until(lambda: platform.get(f"/api/v1/tasks/{again}")[1]["stdout"] == "9\n", what="a retry")
