"""A single source file has the name by which the user's own commands refer to it."""

import io
from pathlib import Path

import pytest

from accord.cli.user.run import program_fields, with_files
from accord.client import spec
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.gateway.api.intake.contents import FilePart
from accord.gateway.api.intake.task import expand_runnable


@pytest.mark.parametrize(
    ("file", "commands", "names"),
    [
        ("prog.c", {"compile": "gcc -o main prog.c"}, ["prog.c"]),
        ("prog.c", {"compile": "make", "execute": "./main"}, ["prog.c"]),
        ("n.c", {"compile": "gcc -o p ./main.c", "execute": "./p"}, ["main.c"]),
        ("prog.c", {"execute": "./main < in"}, ["main.c"]),
        ("src/prog.c", {"compile": "gcc src/prog.c"}, ["src/prog.c"]),
        ("prog.c", {"compile": "make main", "execute": "./main"}, ["prog.c"]),
        ("my prog.c", {"compile": r"gcc -o main my\ prog.c"}, ["my prog.c"]),
        ("src/q.c", {"compile": "gcc -o p src/*.c", "execute": "./p"}, ["src/q.c"]),
        ("src/q.c", {"compile": "cd src && gcc q.c"}, ["src/q.c"]),
        ("src/q.c", {"compile": "make q", "execute": "./q"}, ["src/q.c"]),
        ("src/job.py", {"execute": "python3 -m src.job"}, ["src/job.py"]),
        ("src/job.py", {"execute": "python3 -m job"}, ["job.py"]),
        ("test_job.py", {"execute": "pytest"}, ["test_job.py"]),
        ("job.py", {"compile": "mypy job.py"}, ["job.py", "main.py"]),
        ("Job.java", {"execute": "java Job"}, ["Job.java"]),
        ("Job.java", {"execute": "java -Xss64m Main"}, ["Main.java"]),
        ("job.unknown", {"execute": "cat job.unknown"}, ["job.unknown"]),
    ],
)
def test_the_command_line(file, commands, names, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("src").mkdir()
    Path(file).touch()
    Path("in").touch()
    fields = with_files(program_fields(file, None, None, None, commands), [Path("in")])
    assert list(fields["source"]) == ["in", *names]


def test_an_upload():
    request = {
        "language": "python",
        "source": FilePart(io.BytesIO(b"1"), "job.py"),
        "compile": {"command": ["mypy", "job.py"]},
    }
    files = expand_runnable(request, DEFAULT_MAX_LIMITS, "")["source"]["files"]
    assert {name: part.stream.read() for name, part in files.items()} == {
        "job.py": b"1",
        "main.py": b"1",
    }


@pytest.mark.parametrize(
    ("file", "commands", "is_kept"),
    [
        ("job.py", {"execute": "python3 -m job"}, True),
        ("src/q.c", {"compile": {"command": ["gcc", "src/q.c"]}}, True),
        ("prog.c", {"compile": "make", "execute": "./p"}, True),
        ("Job.java", {"compile": "javac *.java", "execute": "java Job"}, True),
        ("prog.c", {"compile": "gcc -o prog main.c", "execute": "./prog"}, False),
        ("job.py", {"execute": {"args": ["job"]}}, False),
    ],
)
def test_a_path_in_the_python_client(file, commands, is_kept, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("src").mkdir()
    Path(file).write_text("1")
    assert spec(Path(file), **commands)["source"] == ({"files": {file: "1"}} if is_kept else "1")
