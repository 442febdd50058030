"""Batches on the command line at its edges: what is written there, and a gateway that misbehaves."""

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
from accord.cli.progress import PlainLines, ProgressState
from accord.cli.user.batch_params import check_used, finishing, parameters, template
from accord.cli.user.map import Arguments, MapJob, filled, guarded, job_task, maker, tagged
from accord.client import Batch
from accord.core.model.parameters import Range
from tests.support.clock import FakeClock

# -- parameters ------------------------------------------------------------------------------


def values(text: str) -> list[object]:
    """What a parameter makes on the platform."""
    [(name, axis)] = parameters([text]).items()
    if "list" in axis:
        return list(axis["list"])
    start, stop, *step = axis["range"]
    made = Range(name=name, start=start, stop=stop, step=step[0] if step else 1)
    return [made.at(n)[0] for n in range(made.size)]


@pytest.mark.parametrize(
    ("text", "made"),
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
        ("c=a=b,", ["a=b", ""]),
        ("f=../x,a/../b", ["../x", "a/../b"]),
    ],
)
def test_a_parameter_makes_what_bash_would(text, made):
    found = values(text)
    assert found == made
    assert [type(value) for value in found] == [type(value) for value in made]


@pytest.mark.parametrize(
    ("given", "says"),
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
def test_a_parameter_that_is_wrong_says_how_to_write_it(given, says):
    with pytest.raises(CliError, match=re.escape(says)):
        parameters(given)


def test_parameters_keep_their_order():
    assert list(parameters(["b=1", "a=2", "c=3"])) == ["b", "a", "c"]


# -- templates -------------------------------------------------------------------------------


def test_a_template_is_a_command_a_source_or_a_task(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prog.py").write_text("print(1)")
    (tmp_path / "task.json").write_text(
        '{"language": "python", "source": "x", "limits": {"cpu": 1}}'
    )
    assert template("echo {n}") == {"execute": {"command": "echo {n}"}}
    assert template("true") == {"execute": {"command": "true"}}
    assert template("echo x > out.py")["execute"] == {"command": "echo x > out.py"}
    assert template("prog.py", None, ["{n}"], None, {"wall": 2.0}) == {
        "language": "python",
        "source": "print(1)",
        "execute": {"args": ["{n}"]},
        "limits": {"wall": 2.0},
    }
    assert template("prog.py", "bash")["language"] == "bash"
    assert template("task.json", None, (), None, {"wall": 2.0})["limits"] == {"cpu": 1, "wall": 2.0}


def test_a_command_gets_the_files_that_it_names(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a.csv").write_text("1")
    (tmp_path / "sum.py").write_text("print(1)")
    (tmp_path.parent / "other").write_text("?")
    command = "python3 sum.py <data/a.csv; ls -d /usr {n} # data"
    assert template(command)["source"] == {"files": {"sum.py": "print(1)", "data/a.csv": "1"}}
    assert "add --file data" in capsys.readouterr().err
    assert "source" not in template("cat ../other")
    assert "write other in the command" in capsys.readouterr().err
    assert template("cat other", files=[Path("../other")])["source"] == {"files": {"other": "?"}}
    assert "source" not in template("echo it's sum.py")


def test_files_and_folders_stand_beside_the_program(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "a.csv").write_text("1")
    (tmp_path / "prog.py").write_text("print(1)")
    (tmp_path / "b.csv").write_text("2")
    found = template("prog.py", files=[Path("b.csv"), Path("data")])["source"]
    assert found["files"] == {"main.py": "print(1)", "b.csv": "2"}
    with zipfile.ZipFile(io.BytesIO(base64.b64decode(found["zip"]["base64"]))) as archive:
        assert archive.namelist() == ["data/a.csv"]


def test_a_file_that_is_not_there_is_no_command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("missing.py", "missing.json"):
        with pytest.raises(FileNotFoundError):
            template(name)


def test_a_finishing_task_is_a_source_or_a_task(tmp_path):
    (tmp_path / "report.py").write_text("print(2)")
    (tmp_path / "task.json").write_text('{"execute": {"command": "wc -l data/*"}}')
    (tmp_path / "odd").write_text("?")
    (tmp_path / "bad.json").write_text("[1]")
    found = finishing(str(tmp_path / "report.py"))
    assert found == {"language": "python", "source": "print(2)", "name": "report.py"}
    assert finishing(str(tmp_path / "task.json")) == {"execute": {"command": "wc -l data/*"}}
    with pytest.raises(CliError, match="JSON object"):
        finishing(str(tmp_path / "bad.json"))
    with pytest.raises(CliError, match="language"):
        finishing(str(tmp_path / "odd"))


# -- map -------------------------------------------------------------------------------------


def test_without_a_place_the_argument_comes_last():
    assert filled("wc -c", MapJob(number=1, argument="a b")) == "wc -c 'a b'"
    assert filled("echo {#}", MapJob(number=7, argument="a")) == "echo 7"
    assert filled("echo {#}:{}", MapJob(number=7, argument="a")) == "echo 7:a"


def made_by(command):
    return maker(command, job_task(command))


def test_a_program_gets_the_argument_as_it_is(tmp_path):
    (tmp_path / "prog.py").write_text("print(1)")
    made = made_by(str(tmp_path / "prog.py"))(MapJob(number=1, argument="a {} 'b'"))
    assert made["execute"] == {"args": ["a {} 'b'"]}
    assert made["source"] == "print(1)"


def test_tags_stand_before_each_line():
    assert tagged(b"a\nb", "x y") == b"x y\ta\nx y\tb"
    assert tagged(b"\xff\n", "x") == b"x\t\xff\n"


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
    found = Arguments(None, file)
    jobs: list[MapJob] = []
    while not found.over:
        jobs += found.take(2, 5.0)
    assert [job.argument for job in jobs] == ["one", "", "two words ", "€\r", "no end"]
    assert [job.number for job in jobs] == [1, 2, 3, 4, 5]


def test_a_line_that_is_not_there_yet_is_not_waited_for(pipe):
    file, sink = pipe
    found = Arguments(None, file)
    seen = []

    def look():
        seen.append((found.ready, [job.argument for job in found.take(5, 0.0)], found.over))

    look()
    sink.write(b"one\ntw")
    look()
    look()
    sink.write(b"o\n")
    look()
    sink.close()
    look()
    assert seen == [
        (False, [], False),
        (True, ["one"], False),
        (False, [], False),
        (True, ["two"], False),
        (False, [], True),
    ]


def test_a_line_that_is_no_text_is_named(pipe):
    file, sink = pipe
    sink.write(b"fine\n\xff\n")
    with pytest.raises(CliError, match="Line 2 of stdin"):
        Arguments(None, file).take(9, 5.0)


# -- progress --------------------------------------------------------------------------------


def test_plain_lines_come_at_first_then_seldom_and_at_last():
    clock, to = FakeClock(), io.StringIO()
    lines = PlainLines(clock, to)
    for ended in range(101):
        lines.show(ProgressState(total=100, ended=ended))
        clock.advance(0.5)  # 10 % in 5 s: the 10 s rule is the rarer one
    lines.end(ProgressState(total=100, ended=100))
    shown = [int(line.split()[0]) for line in to.getvalue().splitlines()]
    assert shown == [0, 20, 40, 60, 80, 100]


def test_plain_lines_of_slow_work_wait_for_ten_percent():
    clock, to = FakeClock(), io.StringIO()
    lines = PlainLines(clock, to)
    for ended in range(100):
        lines.show(ProgressState(total=100, ended=ended))
        clock.advance(60)
    lines.end(ProgressState(total=100, ended=99, failed=3))
    shown = to.getvalue().splitlines()
    assert [int(line.split()[0]) for line in shown] == [*range(0, 100, 10), 99]
    assert shown[-1] == "99 of 100 done (99 %), 3 failed"


def test_a_state_without_a_known_end_shows_no_part_of_it():
    assert progress.line(ProgressState(total=40, ended=10, whole=False)) == "10 of 40 so far done"


class Terminal(io.StringIO):
    """A terminal of so many columns as ``COLUMNS`` says."""

    def isatty(self):
        return True


def test_a_bar_shows_how_far_it_is_and_leaves_one_line(monkeypatch):
    monkeypatch.setenv("COLUMNS", "90")
    monkeypatch.setenv("TERM", "xterm")
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    bar = progress.display(FakeClock())
    bar.show(ProgressState(total=20, ended=5, failed=1, rate=2.0, eta=7.5, word="running"))
    bar.show(ProgressState(total=20, ended=6, word="running"))  # too soon after the other
    drawn = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", terminal.getvalue()).strip("\r\n")
    assert drawn.startswith("running")
    assert "5 of 20 done (25 %), 1 failed, 2.0 a second, 8 s left" in drawn
    assert "6 of 20" not in drawn
    assert len(drawn.splitlines()[-1]) <= 87
    bar.end(ProgressState(total=20, ended=20, word="done"))
    assert terminal.getvalue().endswith("done: 20 of 20 done (100 %)\n")


def test_a_bar_waits_for_the_end_of_a_line_that_is_being_written(monkeypatch):
    terminal = Terminal()
    monkeypatch.setattr(sys, "stderr", terminal)
    clock = FakeClock()
    bar = progress.display(clock)
    with bar.hidden(open_line=True):
        terminal.write("half a line")
    clock.advance(1)
    bar.show(ProgressState(total=2, ended=1))
    assert terminal.getvalue() == "half a line"
    bar.end(ProgressState(total=2, ended=2))
    assert terminal.getvalue() == "half a line\n2 of 2 done (100 %)\n"


def test_nothing_is_shown_where_quiet_is_asked_for(capsys):
    shown = progress.display(FakeClock(), quiet=True)
    shown.show(ProgressState(total=2))
    shown.end(ProgressState(total=2, ended=2))
    assert capsys.readouterr() == ("", "")


# -- a gateway that misbehaves ---------------------------------------------------------------


def test_a_batch_is_fine_only_with_all_of_its_tasks():
    def batch(**fields):
        return Batch.from_json({"id": "b", "status": "done", "done": True, **fields})

    assert batch(counts={"success": 3}).ok
    assert batch(counts={"success": 3}, finish_status="success").ok
    assert not batch(counts={"success": 3}, finish_status="run_failed").ok
    assert not batch(counts={"success": 3, "run_failed": 1}).ok
    assert not batch(counts={"success": 3}, broken_off=True).ok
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
        found = guarded(Ran(failed), None, Arguments([]), progress.Display())  # type: ignore[arg-type]
        assert found == code


def test_a_placeholder_without_a_parameter_is_told(capsys):
    check_used({"execute": {"command": "echo {n} {k} ${HOME}"}}, ["n"])
    [line] = capsys.readouterr().err.splitlines()
    assert "{k} has no parameter" in line
