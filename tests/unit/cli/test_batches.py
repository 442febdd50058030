"""Edge cases of batches in the CLI: argument parsing, progress and a misbehaving gateway."""

from __future__ import annotations

import base64
import io
import os
import re
import sys
import zipfile
from pathlib import Path

import pytest

from accord.cli import progress
from accord.cli.errors import CliError
from accord.cli.progress import PlainProgress, ProgressState
from accord.cli.task_options import TaskOptions
from accord.cli.user.batch import default_batch_name
from accord.cli.user.batch_params import (
    build_template,
    check_parameters_used,
    load_reduce_task,
)
from accord.cli.user.map import (
    ArgumentReader,
    MapJob,
    build_base_task,
    expand_placeholders,
    run_or_cancel,
    tag_lines,
    task_builder,
)
from accord.client import Batch
from accord.client.files.text import BadText
from accord.core.model.errors import Invalid
from accord.core.model.parameter_syntax import parse_parameters
from accord.core.model.parameters import RangeAxis
from tests.support.clock import FakeClock

# -- parameters ------------------------------------------------------------------------------


def expand_parameter(text: str) -> list[object]:
    """Return the values into which the server expands a parameter."""
    [(name, axis)] = parse_parameters([text]).items()
    if "list" in axis:
        return list(axis["list"])
    start, stop, *step = axis["range"]
    range_ = RangeAxis(name=name, start=start, stop=stop, step=step[0] if step else 1)
    return [range_.values_at(n)[0] for n in range(range_.size)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("n=1..4", [1, 2, 3, 4]),
        ("n=4..1", [4, 3, 2, 1]),
        ("n=-1..1", [-1, 0, 1]),
        ("n=1..10..4", [1, 5, 9]),
        ("n=10..1..4", [10, 6, 2]),
        ("n=10..1..-4", [10, 6, 2]),
        ("n=7..7", [7]),
        ("n=0..1..0.25", [0.0, 0.25, 0.5, 0.75, 1.0]),
        ("n=0.5..2.5", [0.5, 1.5, 2.5]),
        ("n=0..0.3..0.1", [0.0, 0.1, 0.2, 0.3]),
        ("n=08..11", ["08", "09", "10", "11"]),
        ("n=001..003", ["001", "002", "003"]),
        ("c=a,b,c", ["a", "b", "c"]),
        ("c=one", ["one"]),
        ("c=1,2.5,007,1e3,nan", [1, 2.5, "007", "1e3", "nan"]),
        ("c=a=b,1..2", ["a=b", 1, 2]),
        ("f=../x,a/../b", ["../x", "a/../b"]),
    ],
)
def test_parameter_expands_as_in_bash(text, expected):
    result = expand_parameter(text)
    assert result == expected
    assert [type(value) for value in result] == [type(value) for value in expected]


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (["n"], "n=1..1000"),
        (["n="], "n=1..1000"),
        (["=1..2"], "n=1..1000"),
        (["n=1..x"], "not a range"),
        (["n=a..e"], "not a range"),
        (["n=1..9..0"], "step must not be 0"),
        (["n=1..2", "n=3"], "given twice"),
        (["n=000000..999999"], "printf"),
    ],
)
def test_a_parameter_that_is_wrong_says_how_to_write_it(given, message):
    with pytest.raises(Invalid, match=re.escape(message)):
        parse_parameters(given)


def test_parameters_keep_their_order():
    assert list(parse_parameters(["b=1", "a=2", "c=3"])) == ["b", "a", "c"]


# -- templates -------------------------------------------------------------------------------


def test_a_template_can_be_a_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    assert build_template("echo {n}", TaskOptions()) == {"execute": {"command": "echo {n}"}}
    assert build_template("true", TaskOptions()) == {"execute": {"command": "true"}}
    assert build_template("echo x > out.py", TaskOptions())["execute"] == {
        "command": "echo x > out.py"
    }


def test_a_template_can_be_a_source_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prog.py").write_text("print(1)")

    assert build_template(
        "prog.py", TaskOptions(args=["{n}"], fields={"limits": {"wall": 2.0}})
    ) == {
        "language": "python",
        "source": "print(1)",
        "execute": {"args": ["{n}"]},
        "limits": {"wall": 2.0},
    }
    assert build_template("prog.py", TaskOptions(language="bash"))["language"] == "bash"


def test_a_template_can_be_a_task_file_whose_limits_options_extend(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "task.json").write_text(
        '{"language": "python", "source": "x", "limits": {"cpu": 1}}'
    )

    assert build_template("task.json", TaskOptions(fields={"limits": {"wall": 2.0}}))["limits"] == {
        "cpu": 1,
        "wall": 2.0,
    }


def test_a_command_gets_the_files_that_it_names(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a.csv").write_text("1")
    (tmp_path / "sum.py").write_text("print(1)")
    (tmp_path.parent / "other").write_text("?")
    command = "python3 sum.py <data/a.csv; ls -d /usr {n} # data"
    assert build_template(command, TaskOptions())["source"] == {
        "files": {"sum.py": "print(1)", "data/a.csv": "1"}
    }
    assert "add --file data" in capsys.readouterr().err
    assert "source" not in build_template("cat ../other", TaskOptions())
    assert "write other in the command" in capsys.readouterr().err
    assert build_template("cat other", TaskOptions(files=[Path("../other")]))["source"] == {
        "files": {"other": "?"}
    }
    assert "source" not in build_template("echo it's sum.py", TaskOptions())


def test_files_and_directories_are_placed_beside_the_program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a.csv").write_text("1")
    (tmp_path / "prog.py").write_text("print(1)")
    (tmp_path / "b.csv").write_text("2")
    result = build_template("prog.py", TaskOptions(files=[Path("b.csv"), Path("data")]))["source"]
    assert result["files"] == {"main.py": "print(1)", "b.csv": "2"}
    with zipfile.ZipFile(io.BytesIO(base64.b64decode(result["zip"]["base64"]))) as archive:
        assert archive.namelist() == ["data/a.csv"]


def test_missing_file_is_not_treated_as_a_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("missing.py", "missing.json"):
        with pytest.raises(FileNotFoundError):
            build_template(name, TaskOptions())


def test_reduce_task_is_a_source_or_a_task(tmp_path):
    (tmp_path / "report.py").write_text("print(2)")
    (tmp_path / "task.json").write_text('{"execute": {"command": "wc -l data/*"}}')
    (tmp_path / "odd").write_text("?")
    (tmp_path / "bad.json").write_text("[1]")
    result = load_reduce_task(str(tmp_path / "report.py"))
    assert result == {"language": "python", "source": "print(2)", "name": "report.py"}
    assert load_reduce_task(str(tmp_path / "task.json")) == {"execute": {"command": "wc -l data/*"}}
    with pytest.raises(CliError, match="JSON object"):
        load_reduce_task(str(tmp_path / "bad.json"))
    with pytest.raises(CliError, match="language"):
        load_reduce_task(str(tmp_path / "odd"))


# -- map -------------------------------------------------------------------------------------


def test_argument_is_appended_without_a_placeholder():
    assert expand_placeholders("wc -c", MapJob(number=1, argument="a")) == ("wc -c a", {})
    assert expand_placeholders("echo {#}", MapJob(number=7, argument="a")) == ("echo 7", {})
    assert expand_placeholders("echo {#}:{}", MapJob(number=7, argument="a")) == ("echo 7:a", {})


def test_an_argument_that_would_become_code_is_refused():
    with pytest.raises(CliError, match="in double quotes"):
        expand_placeholders("sh -c 'echo {}'", MapJob(number=1, argument="$(id)"))


def made_by(command):
    return task_builder(command, build_base_task(command, TaskOptions()))


def test_a_program_gets_the_argument_as_it_is(tmp_path):
    (tmp_path / "prog.py").write_text("print(1)")
    task = made_by(str(tmp_path / "prog.py"))(MapJob(number=1, argument="a {} 'b'"))
    assert task["execute"] == {"args": ["a {} 'b'"]}
    assert task["source"] == "print(1)"


def test_jobs_keep_the_shared_arguments_and_secrets(tmp_path):
    program = tmp_path / "prog.py"
    program.write_text("print(1)")
    env = {"T": {"secret": "x"}}
    task = build_base_task(str(program), TaskOptions(args=["-v"], fields={"env": env}))
    job = task_builder(str(program), task)(MapJob(number=1, argument="a"))
    assert job["execute"] == {"args": ["-v", "a"], "env": env}


def test_tags_stand_before_each_line():
    assert tag_lines(b"a\nb", "x y") == b"x y\ta\nx y\tb"
    assert tag_lines(b"\xff\n", "x") == b"x\t\xff\n"


@pytest.fixture
def pipe():
    """The two ends of a pipe; the writing one as a file that a test may close."""
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as source, os.fdopen(writing, "wb", buffering=0) as sink:
        yield source.fileno(), sink


def test_lines_of_stdin_are_arguments_one_for_one(pipe):
    file, sink = pipe
    sink.write(b"one\n\ntwo words \n\xe2\x82\xac\r\nno end")
    sink.close()
    arguments = ArgumentReader(None, file)
    jobs: list[MapJob] = []
    while not arguments.is_exhausted:
        jobs += arguments.take(2, 5.0)
    assert [job.argument for job in jobs] == ["one", "", "two words ", "€", "no end"]
    assert [job.number for job in jobs] == [1, 2, 3, 4, 5]


def test_incomplete_line_does_not_block(pipe):
    file, sink = pipe
    arguments = ArgumentReader(None, file)
    polls = []

    def poll():
        polls.append(
            (
                arguments.has_available,
                [job.argument for job in arguments.take(5, 0.0)],
                arguments.is_exhausted,
            )
        )

    poll()
    sink.write(b"one\ntw")
    poll()
    poll()
    sink.write(b"o\n")
    poll()
    sink.close()
    poll()
    assert polls == [
        (False, [], False),
        (True, ["one"], False),
        (False, [], False),
        (True, ["two"], False),
        (False, [], True),
    ]


def test_undecodable_line_is_reported_by_number(pipe):
    file, sink = pipe
    sink.write(b"fine\n\xff\n")
    with pytest.raises(BadText, match="stdin, line 2"):
        ArgumentReader(None, file).take(9, 5.0)


# -- progress --------------------------------------------------------------------------------


def test_plain_progress_is_printed_first_last_and_rarely_between():
    clock, stream = FakeClock(), io.StringIO()
    lines = PlainProgress(clock, stream)
    for ended in range(101):
        lines.update(ProgressState(total=100, finished=ended))
        clock.advance(0.5)  # 10 % in 5 s: the 10 s rule is the rarer one
    lines.finish(ProgressState(total=100, finished=100))
    printed = [int(line.split()[0]) for line in stream.getvalue().splitlines()]
    assert printed == [0, 20, 40, 60, 80, 100]


def test_plain_lines_of_slow_work_wait_for_ten_percent():
    clock, stream = FakeClock(), io.StringIO()
    lines = PlainProgress(clock, stream)
    for ended in range(100):
        lines.update(ProgressState(total=100, finished=ended))
        clock.advance(60)
    lines.finish(ProgressState(total=100, finished=99, unsuccessful={"failed": 3}))
    printed = stream.getvalue().splitlines()
    assert [int(line.split()[0]) for line in printed] == [*range(0, 100, 10), 99]
    assert printed[-1] == "99 of 100 done (99 %), 3 failed"


def test_progress_without_a_known_total_shows_no_percentage():
    assert (
        progress.format_progress(ProgressState(total=40, finished=10, total_is_final=False))
        == "10 of 40 so far done"
    )


class Terminal(io.StringIO):
    """A terminal of so many columns as ``COLUMNS`` says."""

    def isatty(self):
        return True


def test_a_bar_shows_how_far_it_is_and_leaves_one_line(monkeypatch):
    monkeypatch.setenv("COLUMNS", "90")
    monkeypatch.setenv("TERM", "xterm")
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    bar = progress.create_progress_display(FakeClock())

    bar.update(
        ProgressState(
            total=20,
            finished=5,
            unsuccessful={"time_limit": 1},
            rate=2.0,
            eta=7.5,
            status="running",
        )
    )
    bar.update(ProgressState(total=20, finished=6, status="running"))  # too soon after the other

    drawn = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", terminal.getvalue()).strip("\r\n")
    assert drawn.startswith("running")
    assert "5 of 20 done (25 %), 2.0 a second, 8 s left, 1 time limit" in drawn
    assert "6 of 20" not in drawn
    assert len(drawn.splitlines()[-1]) <= 87

    bar.finish(ProgressState(total=20, finished=20, status="done"))
    assert terminal.getvalue().endswith("done: 20 of 20 done (100 %)\n")


def test_a_bar_waits_for_the_end_of_a_line_that_is_being_written(monkeypatch):
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    clock = FakeClock()
    bar = progress.create_progress_display(clock)
    with bar.suspended(partial_line=True):
        terminal.write("half a line")
    clock.advance(1)
    bar.update(ProgressState(total=2, finished=1))
    assert terminal.getvalue() == "half a line"
    bar.finish(ProgressState(total=2, finished=2))
    assert terminal.getvalue() == "half a line\n2 of 2 done (100 %)\n"


def test_nothing_is_shown_where_quiet_is_asked_for(capsys):
    display = progress.create_progress_display(FakeClock(), quiet=True)
    display.update(ProgressState(total=2))
    display.finish(ProgressState(total=2, finished=2))
    assert capsys.readouterr() == ("", "")


# -- a gateway that misbehaves ---------------------------------------------------------------


def test_batch_is_ok_only_if_all_its_tasks_succeeded():
    def batch(**fields):
        return Batch.from_json({"id": "b", "status": "done", "done": True, **fields})

    assert batch(counts={"success": 3}).ok
    assert batch(counts={"success": 3}, reduce_status="success").ok
    assert not batch(counts={"success": 3}, reduce_status="run_failed").ok
    assert not batch(counts={"success": 3, "run_failed": 1}).ok
    assert not batch(counts={"success": 3}, interrupted=True).ok
    assert not batch(counts={"success": 3}, status="cancelled").ok
    assert not batch(counts={"success": 3}, status="running").ok
    assert batch(counts={"success": 3, "failed": 1, "pending": 2}).failed == 1


def test_the_exit_code_of_map_is_bounded_as_in_parallel():
    class Ran:
        def __init__(self, failed):
            self.failed = failed

        def run(self, source, shown):
            return self.failed

    for failed, code in [(0, 0), (3, 3), (100, 100), (101, 101), (5000, 101)]:
        exit_code = run_or_cancel(Ran(failed), None, ArgumentReader([]), progress.ProgressDisplay())  # type: ignore[arg-type]
        assert exit_code == code


def test_placeholder_without_a_parameter_is_reported(capsys):
    check_parameters_used({"execute": {"command": "echo {n} {k} ${HOME}"}}, ["n"])
    [line] = capsys.readouterr().err.splitlines()
    assert "{k} has no parameter" in line


def test_a_command_may_be_longer_than_any_file_name():
    command = f"echo {'x' * 300} > out.py"
    assert build_template(command, TaskOptions()) == {"execute": {"command": command}}
    assert command.startswith(default_batch_name(command))
