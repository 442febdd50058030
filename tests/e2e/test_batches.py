"""Batches through the CLI on a real server: sweeps, streams, results and map."""

from __future__ import annotations

import csv
import io
import json
import re
import signal

import pytest

from accord.client import spec
from tests.support.command_line import accord, start_accord
from tests.support.waiting import poll_until

REDUCE_PROGRAM = """
import json, pathlib
lines = [json.loads(line) for line in pathlib.Path("data/results.jsonl").open()]
kept = [pathlib.Path("data", f["path"]).read_text() for l in lines for f in l["files"].values()]
print(len(lines), sum(int(line["stdout"]) for line in lines), sorted(map(int, kept)))
"""


def newest_batch(client):
    """Return the most recently created batch, or None."""
    return next(client.batches(limit=1), None)


def ndjson_tasks(*commands):
    return b"".join(json.dumps(spec(execute=c)).encode() + b"\n" for c in commands)


# -- submit ----------------------------------------------------------------------------------


def test_a_sweep_runs_over_its_grid_and_reads_back_as_lines_and_as_a_table(server):
    result = accord(
        server, "batch", "submit", "--template", "echo {n} {c} $((10 * {n}))",
        "--param", "n=1..3", "--param", "c=x y,z", "--wait", "--label", "set:sweep",
    )  # fmt: skip

    assert result.returncode == 0, result.stderr
    batch_id = result.stdout.decode().strip()
    stderr_lines = result.stderr.decode().splitlines()
    assert parse_progress(stderr_lines[-1]) == (6, 6)

    lines = accord(server, "batch", "results", batch_id).stdout.splitlines()
    results = [json.loads(line) for line in lines]
    assert [r["parameters"] for r in results] == [
        {"n": n, "c": c} for n in (1, 2, 3) for c in ("x y", "z")
    ]
    assert [r["stdout"] for r in results][:2] == ["1 x y 10\n", "1 z 10\n"]
    assert {r["status"] for r in results} == {"success"}

    table = accord(server, "batch", "results", batch_id, "--format", "csv").stdout.decode()
    rows = list(csv.DictReader(io.StringIO(table)))
    assert [(row["index"], row["n"], row["c"]) for row in rows][:3] == [
        ("0", "1", "x y"), ("1", "1", "z"), ("2", "2", "x y"),
    ]  # fmt: skip
    assert [row["stdout"] for row in rows] == [r["stdout"] for r in results]

    listed = accord(server, "batch", "list", "--label", "set:sweep", "--json").stdout
    assert [json.loads(line)["id"] for line in listed.splitlines()] == [batch_id]


def parse_progress(line):
    """Return (done, total) from a progress line."""
    words = line.split(": ")[-1].split()
    assert words[1] == "of"
    return int(words[0]), int(words[2])


def test_results_have_the_whole_stdout_and_csv_has_no_formula(server):
    commands = "command=echo =1+1,echo -2,seq 30000"
    submitted = accord(
        server, "batch", "submit", "--template", "{command}", "--param", commands, "--wait"
    )
    batch_id = submitted.stdout.decode().strip()
    long = "".join(f"{number}\n" for number in range(1, 30001))

    lines = accord(server, "batch", "results", batch_id).stdout.splitlines()
    assert [json.loads(line)["stdout"] for line in lines] == ["=1+1\n", "-2\n", long]

    table = accord(server, "batch", "results", batch_id, "--format", "csv").stdout.decode()
    assert """,\"'=1+1\n\",""" in table
    assert ',"-2\n",' in table
    assert long in table


def test_results_go_to_a_file_and_missing_batch_creates_none(server, tmp_path):
    submitted = accord(
        server, "batch", "submit", "--template", "echo {n}", "--param", "n=1..3", "-wq"
    )
    path = tmp_path / "out.jsonl"
    wrong = accord(server, "batch", "results", "01ARZ3NDEKTSV4RRFFQ69G5FAV", "-o", str(path))
    assert (wrong.returncode, wrong.stdout, path.exists()) == (1, b"", False)
    result = accord(server, "batch", "results", submitted.stdout.decode().strip(), "-o", str(path))
    assert (result.returncode, result.stdout) == (0, b"")
    assert [json.loads(line)["stdout"] for line in path.read_text().splitlines()] == [
        "1\n",
        "2\n",
        "3\n",
    ]


def test_a_program_in_a_language_is_swept_over_the_rows_of_a_table(server, tmp_path):
    (tmp_path / "prog.py").write_text("import sys; print(int(sys.argv[1]) + int(sys.argv[2]))")
    (tmp_path / "rows.csv").write_text("a,b\n1,10\n2,20\n")
    result = accord(
        server, "batch", "submit", "--template", str(tmp_path / "prog.py"), "-a", "{a}",
        "-a", "{b}", "--csv", str(tmp_path / "rows.csv"), "--wall", "20", "--wait", "-q",
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, b"")
    lines = accord(server, "batch", "results", result.stdout.decode().strip()).stdout.splitlines()
    assert [json.loads(line)["stdout"] for line in lines] == ["11\n", "22\n"]


def test_batch_get_downloads_output_files(server, tmp_path):
    (tmp_path / "join.py").write_text("open('all.txt', 'w').write('joined')")
    accord(
        server, "batch", "submit", "--template", "echo {n} >one.txt", "--param", "n=5..6",
        "--output-files", "*.txt", "--reduce", str(tmp_path / "join.py"),
        "--reduce-output-files", "*.txt", "-w",
    )  # fmt: skip
    result = accord(server, "get", "last", "-o", str(tmp_path / "home"))
    assert result.returncode == 0, result.stderr
    files = {"0/one.txt": "5\n", "1/one.txt": "6\n", "all.txt": "joined"}
    assert {path: (tmp_path / "home" / path).read_text() for path in files} == files
    assert len(result.stdout.split()) == len(files)


def test_wait_exits_1_if_a_task_failed_also_after_retry(server, tmp_path):
    template = "seq 30000 >&2; echo no input {n} >&2; exit $(( {n} >= 2 ))"
    result = accord(server, "batch", "submit", "--template", template, "--param", "n=1..3", "-w")
    assert result.returncode == 1
    batch_id = result.stdout.decode().strip()
    stderr_lines = result.stderr.decode().splitlines()
    assert "2 runtime error" in stderr_lines[-3]
    assert stderr_lines[-2].startswith(f"accord: batch {batch_id}: ")
    cause = r"2 runtime error, exit code 1 \(such as \S+\): no input 2"
    assert re.fullmatch(f"  {cause}", stderr_lines[-1])
    assert re.search(cause, accord(server, "batch", "show", batch_id).stdout.decode())
    again = accord(server, "retry", batch_id, "--wait", "-q")
    assert (again.returncode, again.stdout.decode()) == (1, f"{batch_id} done\n")
    assert accord(server, "batch", "show", "--wait", batch_id, "-q").returncode == 1
    assert b"1 success, 2 runtime_error" in normalize_counts(
        accord(server, "batch", "show", batch_id)
    )


def normalize_counts(result):
    return result.stdout.replace(b"2 runtime_error, 1 success", b"1 success, 2 runtime_error")


def test_reduce_task_sees_all_results_of_a_stream(server, tmp_path, client):
    (tmp_path / "finish.py").write_text(REDUCE_PROGRAM)
    tasks = [spec(execute=f"echo {n}; echo {n * n} > f.txt", outputs=["*.txt"]) for n in range(9)]
    (tmp_path / "tasks.ndjson").write_text("".join(json.dumps(t) + "\n" for t in tasks))
    result = accord(
        server, "batch", "submit", str(tmp_path / "tasks.ndjson"), "--reduce",
        str(tmp_path / "finish.py"), "--wait", "--quiet", "--json",
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    batch = json.loads(result.stdout)
    assert (batch["source"], batch["total"], batch["name"]) == ("stream", 9, "tasks.ndjson")
    squares = sorted(n * n for n in range(9))
    assert client.get(batch["reduce_task"]).stdout == f"9 36 {squares}\n"


def test_a_repeated_key_is_the_same_batch(server):
    argv = ("batch", "submit", "-", "--idempotency-key", "once-and-again")
    first = accord(server, *argv, stdin=ndjson_tasks("echo 1", "echo 2"))
    again = accord(server, *argv, stdin=ndjson_tasks("echo 1", "echo 2"))
    assert first.returncode == again.returncode == 0
    assert first.stdout == again.stdout
    shown = accord(
        server, "batch", "show", "--wait", first.stdout.decode().strip(), "--json"
    ).stdout
    assert json.loads(shown)["total"] == 2


def test_tasks_are_added_to_an_open_batch_until_it_is_closed(server, tmp_path):
    (tmp_path / "more.json").write_text(json.dumps({"tasks": [spec(execute="echo 2")]}))
    opened = accord(server, "batch", "submit", "-", "--open", stdin=ndjson_tasks("echo 1"))
    batch_id = opened.stdout.decode().strip()
    added = accord(server, "batch", "add", batch_id, str(tmp_path / "more.json"))
    assert added.stdout.decode() == f"{batch_id} receiving\n"
    last = accord(server, "batch", "add", batch_id, "-", stdin=ndjson_tasks("echo 3"))
    assert last.returncode == 0, last.stderr
    assert accord(server, "batch", "close", batch_id).returncode == 0
    assert accord(server, "batch", "show", "--wait", batch_id, "-q").returncode == 0
    lines = accord(server, "batch", "results", batch_id).stdout.splitlines()
    assert [json.loads(line)["stdout"] for line in lines] == ["1\n", "2\n", "3\n"]
    late = accord(server, "batch", "add", batch_id, "-", stdin=ndjson_tasks("echo 4"))
    assert late.returncode == 1
    assert b"closed" in late.stderr


def test_a_batch_is_cancelled_and_purged(server, client):
    batch_id = accord(
        server, "batch", "submit", "--template", "sleep 300 # {n}", "--param", "n=1..5"
    ).stdout.decode()
    refused = accord(server, "delete", batch_id.strip())
    assert refused.returncode == 1
    result = accord(server, "cancel", batch_id.strip(), "--wait")
    assert result.stdout.decode() == f"{batch_id.strip()} cancelled\n"
    assert {task.status for task in client.list(batch=batch_id.strip())} == {"cancelled"}
    assert accord(server, "delete", batch_id.strip()).returncode == 0
    gone = accord(server, "batch", "show", batch_id.strip())
    assert (gone.returncode, gone.stdout) == (1, b"")


def test_interrupted_wait_prints_how_to_cancel(server, client):
    process = start_accord(
        server, "batch", "submit", "--template", "sleep 300 # {n}", "--param", "n=1", "-w"
    )
    with process:
        assert process.stdout
        assert process.stderr
        batch_id = process.stdout.readline().decode().strip()
        process.stderr.readline()  # the first line of progress: it waits
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=30)
    assert process.returncode == 130
    assert errors.decode().endswith(
        f"batch {batch_id} continues. To cancel it: accord cancel {batch_id}\n"
    )
    assert not client.batch(batch_id).done
    client.cancel_batch(batch_id)


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("batch", "submit"), b"--template"),
        (("batch", "submit", "x.txt"), b".ndjson"),
        (("batch", "submit", "/does/not/exist.json"), b"/does/not/exist.json"),
        (("batch", "submit", "/does/not/exist.ndjson"), b"/does/not/exist.ndjson"),
        (("batch", "submit", "--template", "true", "--param", "n"), b"n=1..1000"),
        (("batch", "submit", "--template", "true", "--csv", "/does/not/exist"), b"exist"),
        (("batch", "submit", "--template", "true", "--param", "a b=1,2"), b"a b"),
        (("batch", "submit", "--template", "echo {m}", "--param", "n=1..2"), b"no parameter m"),
        (("batch", "submit", "--template", "echo {n}", "--param", "n=1-3"), b"1..3"),
        (("batch", "submit", "-", "--param", "n=1..2"), b"template"),
        (("batch", "submit", "-", "--wall", "3"), b"file"),
        (("batch", "show", "nonsense"), b"id"),
        (("batch", "results", "01ARZ3NDEKTSV4RRFFQ69G5FAV"), b"no batch"),
        (("batch", "list", "--label", "x"), b"key:value"),
        (("map", "true", "a", "-j", "0"), b"-j"),
    ],
)
def test_errors_are_one_line_that_says_what_to_do(server, argv, message):
    result = accord(server, *argv)
    assert result.returncode in (1, 2)
    assert result.stdout == b""
    assert result.stderr.startswith(b"accord: ")
    assert result.stderr.count(b"\n") == 1
    assert message in result.stderr


# -- map -------------------------------------------------------------------------------------


def test_map_prints_output_in_argument_order(server):
    script = "test {} = 1 && sleep 1.5; echo {} {#}"
    result = accord(
        server, "map", "-q", "-j", "6", script, stdin=b"".join(b"%d\n" % n for n in range(1, 31))
    )
    assert (result.returncode, result.stderr) == (0, b"")
    assert result.stdout == b"".join(b"%d %d\n" % (n, n) for n in range(1, 31))


def test_map_can_print_in_completion_order(server):
    argv = ("map", "-q", "--unordered", "-j", "2", "test {} = 1 && sleep 300; echo {}", "1", "2")
    with start_accord(server, *argv) as process:
        assert process.stdout
        assert process.stdout.readline() == b"2\n"
        process.send_signal(signal.SIGINT)


def test_map_preserves_arguments_and_output_bytes(server):
    arguments = ["a b", "$HOME", "it's", '"', "é*"]
    result = accord(server, "map", "-q", "printf '%s\\0\\377' {}; echo {#} >&2", *arguments)
    assert result.returncode == 0
    assert result.stdout == b"".join(word.encode() + b"\0\xff" for word in arguments)
    assert result.stderr == b"1\n2\n3\n4\n5\n"


def test_map_prints_output_beyond_the_inline_limit(server):
    result = accord(server, "map", "-q", "head -c {} /dev/zero | tr '\\0' x", "300000", "65536")
    assert result.stdout == b"x" * 365536


def test_map_exits_with_failure_count_and_reports_killed_jobs(server):
    script = "case {} in 2|5) exit 7;; 7) kill -9 $$;; esac; echo {}"
    result = accord(server, "map", "-q", "--tag", script, *map(str, range(1, 9)))
    assert result.returncode == 3
    assert result.stdout == b"".join(b"%d\t%d\n" % (n, n) for n in (1, 3, 4, 6, 8))
    assert result.stderr == b"accord: job 7 (7): the program was killed by SIGKILL\n"


def test_map_prints_plain_progress_lines_without_a_terminal(server):
    result = accord(server, "map", "true", "a", "b", "c")
    stderr_lines = result.stderr.decode().splitlines()
    assert parse_progress(stderr_lines[-1]) == (3, 3)
    assert 1 <= len(stderr_lines) <= 2


def test_map_of_nothing_does_nothing(server, client):
    before = [batch.id for batch in client.batches()]
    result = accord(server, "map", "echo {}")
    assert (result.returncode, result.stdout, result.stderr) == (0, b"", b"")
    assert [batch.id for batch in client.batches()] == before


def test_map_runs_a_program_on_each_argument(server, tmp_path):
    (tmp_path / "double.py").write_text("import sys; print(2 * sys.argv[1])")
    result = accord(server, "map", "-q", str(tmp_path / "double.py"), "a b", "c", "--wall", "20")
    assert (result.returncode, result.stdout) == (0, b"a ba b\ncc\n")


def test_map_uploads_argument_files_and_downloads_output_files(server, tmp_path):
    (tmp_path / "in").mkdir()
    for name in ("one", "two"):
        (tmp_path / "in" / f"{name}.txt").write_text(name)
    (tmp_path / "up.py").write_text(
        "import pathlib, sys; p = pathlib.Path(sys.argv[1]); print(p.read_text().upper())"
    )

    argv = (
        "map",
        "-q",
        "rev {} >{.}.rev; cat {.}.rev",
        "--output-files",
        "**/*.rev",
        "in/one.txt",
        "in/two.txt",
    )
    result = accord(server, *argv, cwd=tmp_path)
    assert (result.returncode, result.stdout) == (0, b"enoowt"), result.stderr
    assert (tmp_path / "in/two.rev").read_text() == "owt"

    again = accord(server, *argv[:-1], cwd=tmp_path)
    assert b"--force" in again.stderr
    assert b"accord get" in again.stderr

    unmatched = accord(
        server, "map", "-q", "echo >{.}.rev", "--output-files", "*.rev", *argv[-2:], cwd=tmp_path
    )
    assert (unmatched.returncode, unmatched.stderr.count(b"--output-files '**/*.png'")) == (0, 1), (
        unmatched.stderr
    )

    elsewhere = accord(server, "map", "-q", "up.py", str(tmp_path / "in/two.txt"), cwd=tmp_path)
    assert elsewhere.stdout == b"TWO\n", elsewhere.stderr


def test_failed_tasks_run_again_with_another_source(server, client, tmp_path):
    (tmp_path / "prog.py").write_text("import sys; print(6 // (int(sys.argv[1]) - 2))")
    (tmp_path / "fixed.py").write_text("print('fixed', open('note').read())")
    (tmp_path / "note").write_text("old")
    submitted = ("batch", "submit", "--template", "prog.py", "-a", "{n}", "--param", "n=1..3")
    result = accord(server, *submitted, "--file", "note", "--wait", "-q", cwd=tmp_path)
    assert result.returncode == 1
    batch_id = result.stdout.decode().split()[0]
    table = accord(server, "batch", "results", batch_id, "--format", "csv").stdout.decode()
    (failed,) = (row for row in csv.DictReader(io.StringIO(table)) if row["error_class"])
    assert (failed["n"], failed["error_code"]) == ("2", "exception")
    assert "ZeroDivisionError" in failed["error"]
    retry = ("retry", batch_id, "--source", "fixed.py", "--wait", "-q")
    assert accord(server, *retry, cwd=tmp_path).returncode == 0
    assert [line["stdout"] for line in client.batch_results(batch_id)] == [
        "-6\n",
        "fixed old\n",
        "6\n",
    ]
    assert client.batch(batch_id).counts == {"success": 3}


def test_files_and_directories_are_uploaded(server, tmp_path):
    for name in ("data/deep/a.txt", "app/main.py", "one.txt", "sum.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    source = "import sys\nfor name in sys.argv[1:]: print(open(name).read())"
    (tmp_path / "sum.py").write_text(source)
    (tmp_path / "app" / "main.py").write_text(source)
    options = ("--file", "data", "--file", "one.txt")
    paths = ("data/deep/a.txt", "one.txt")
    for program in ("sum.py", "app"):
        args = [word for name in paths for word in ("-a", name)]
        result = accord(server, "run", program, *options, *args, cwd=tmp_path)
        assert (result.stdout.split(), result.stderr) == ([name.encode() for name in paths], b"")
    result = accord(server, "map", "python3 sum.py data/deep/a.txt {}", "one.txt", cwd=tmp_path)
    assert result.stdout.split() == [name.encode() for name in paths]
    result = accord(server, "map", "cat data/deep/*.txt {}", "one.txt", *options, cwd=tmp_path)
    assert result.stdout == "".join(paths).encode()


@pytest.mark.parametrize("way", ["now", "soon"])
def test_map_halts_at_the_first_failure(server, client, way):
    script = "test {} = 2 && exit 1; test {} = 1 && exit 0; sleep 1; echo {}"
    result = accord(server, "map", "-q", "-j", "3", "--halt", way, script, *map(str, range(1, 99)))
    assert result.returncode == 1
    # The judicator ends the batch after map has closed it.
    batch = client.wait_batch(newest_batch(client).id, 60)
    assert batch.total < 20
    assert batch.status == ("cancelled" if way == "now" else "done")
    assert batch.counts.get("success", 0) == 1 + result.stdout.count(b"\n")


def test_ctrl_c_cancels_all_that_map_has_in_flight(server, client):
    process = start_accord(
        server, "map", "-q", "-j", "4", "echo {}; test {} = 1 || sleep 300", "1", "2", "3"
    )
    with process:
        assert process.stdout
        assert process.stdout.readline() == b"1\n"
        process.send_signal(signal.SIGINT)
        output, errors = process.communicate(timeout=30)
    batch = newest_batch(client)
    assert process.returncode == 130
    assert output == b""
    assert errors.decode().startswith(f"accord: cancelled batch {batch.id}")
    assert batch.status == "cancelled"
    assert batch.counts == {"success": 1, "cancelled": 2}


def test_ctrl_c_ends_map_also_while_more_arguments_may_come(server, client):
    process = start_accord(server, "map", "-q", "echo {}; sleep 300")
    with process:
        assert process.stdin
        assert process.stderr
        process.stdin.write(b"waiting\n")
        process.stdin.flush()
        poll_until(lambda: any(b.counts.get("running") for b in client.batches(limit=1)))
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
        assert process.stderr.read().count(b"\n") == 1
    assert newest_batch(client).status == "cancelled"


def test_map_reads_arguments_incrementally(server, client):
    process = start_accord(server, "map", "-q", "-j", "2", "echo {}")
    with process:
        assert process.stdout
        assert process.stdin is not None
        for n in range(3):
            process.stdin.write(b"%d\n" % n)
            process.stdin.flush()
            assert process.stdout.readline() == b"%d\n" % n
        process.stdin.close()
        process.stdin = None
        assert process.wait(30) == 0
    assert newest_batch(client).counts == {"success": 3}


def test_map_limits_tasks_in_flight(server, client):
    argv = ("map", "-q", "-j", "3", "--name", "bounded", "sleep 300", *map(str, range(50)))
    process = start_accord(server, *argv)
    with process:
        batch = poll_until(
            lambda: next((b for b in client.batches(search="bounded") if b.total > 2), None)
        )
        batch = client.batch(batch.id, wait=2)
        assert batch.total == 3
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 130
    assert client.batch(batch.id).status == "cancelled"


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (("/does/not/exist.py", "a"), b"accord: /does/not/exist.py: No such file or directory\n"),
        (("echo", "a", "--url", "http://127.0.0.1:1"), b"No Accord server responds"),
        (("echo", "a", "--label", "x"), b"KEY:VALUE"),
        (("", "a"), b"accord: The command is empty. Write a command.\n"),
    ],
)
def test_map_usage_errors_exit_255_not_a_failure_count(server, client, argv, message):
    before = {batch.id for batch in client.batches()}
    result = accord(server, "map", "-q", *argv)
    assert result.returncode == 255
    assert message in result.stderr
    assert result.stderr.count(b"\n") == 1
    assert {batch.id for batch in client.batches()} == before


def test_map_exits_255_if_server_rejects_a_task(server):
    result = accord(server, "map", "-q", "echo {}", "fine", "x" * 40_000)
    assert result.returncode == 255
    assert result.stderr.count(b"\n") == 1


def test_tasks_and_reduce_task_store_requested_output_files(server, tmp_path, client):
    finish = tmp_path / "join.py"
    finish.write_text(
        "import pathlib\n"
        "kept = sorted(p.read_text() for p in pathlib.Path('data/files').glob('*/*.txt'))\n"
        "pathlib.Path('joined').write_text(''.join(kept))\n"
    )
    template = ["--template", "echo {n} > {n}.txt", "--param", "n=1..3", "--output-files", "*.txt"]
    reduce_options = ["--reduce", str(finish), "--reduce-output-files", "joined"]
    result = accord(server, "batch", "submit", *template, *reduce_options, "--wait")
    assert result.returncode == 0, result.stderr
    reduce_id = client.batch(result.stdout.decode().split()[0]).reduce_task
    assert client.file(reduce_id, "outputs/joined") == b"1\n2\n3\n"
    refused = accord(server, "batch", "submit", *template, "--reduce-output-files", "joined")
    assert refused.returncode != 0
    assert b"--reduce-output-files" in refused.stderr


# -- one program, many tasks -----------------------------------------------------------------


@pytest.mark.requires("gcc")
def test_batch_of_one_program_compiles_once(client):
    source = '#include <stdio.h>\nint main() { int n; scanf("%d", &n); printf("%d\\n", n * n); }'
    source += " // of a batch"  # no other test has put it into the compile cache
    specs = [spec(language="c", source=source, stdin=f"{n}") for n in range(50)]
    batch = client.wait_batch(client.create_batch(tasks=specs).id, timeout=120)
    tasks = [client.get(task.id) for task in client.list(batch=batch.id)]
    assert sorted(int(task.stdout) for task in tasks) == sorted(n * n for n in range(50))
    assert [task.compile_cached for task in tasks].count(False) == 1


def test_a_batch_waits_for_a_task_and_a_task_for_a_batch(server):
    """``last`` means the newest task or batch, in whichever order they were created."""
    first = ("submit", "-", "-l", "bash", "--output-files", "n")
    accord(server, *first, stdin=b"sleep 0.3; echo 6 > n")
    sweep = ("batch", "submit", "--template", "echo $(($(cat n) * {f}))", "--param", "f=7,8")
    batch = accord(server, *sweep, "--after", "last").stdout.decode().strip()
    last = ("submit", "-", "-l", "bash", "--after", "last:end", "--wait", "--json")
    result = json.loads(accord(server, *last, stdin=b"echo done").stdout)
    assert result["spec"]["after"] == [{"id": batch, "on": "end", "directory": ""}]
    results = accord(server, "batch", "results", batch).stdout.splitlines()
    assert [json.loads(line)["stdout"] for line in results] == ["42\n", "48\n"]


def test_a_batch_is_retried_with_other_cases(server, tmp_path):
    for name, text in {"1.in": "2", "1.ans": "4"}.items():
        (tmp_path / name).write_text(text)
    task = {"language": "python", "source": "print(2 * int(input()))"}
    wrong = {**task, "cases": [{"stdin": "2", "expected": "5"}]}
    batch = server.post("/api/v1/batches", {"tasks": [wrong, {**wrong, "name": "b"}]})[1]
    accord(server, "batch", "show", "--wait", batch["id"])
    result = accord(server, "retry", batch["id"], "--cases", str(tmp_path), "--wait")
    assert result.returncode == 0, result.stderr
