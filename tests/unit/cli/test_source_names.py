"""A single source file has the name by which the user's own commands refer to it."""

import hashlib
import io
from pathlib import Path

import pytest

from accord.cli.errors import CliError
from accord.cli.user.map import attach_argument_file, read_archive_checksums
from accord.cli.user.run import program_fields
from accord.client import Client, spec
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.gateway.api.intake.contents import FilePart
from accord.gateway.api.intake.retries import apply_changes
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
        ("job.py", {"compile": "mypy job.py"}, ["job.py"]),
        ("job.py", {"execute": "python3 main.py job.py"}, ["job.py", "main.py"]),
        ("job.py", {"compile": "cpp job.py > main.py"}, ["job.py", "main.py"]),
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
    fields = program_fields(file, None, None, None, commands, files=[Path("in")])
    assert list(fields["source"]) == ["in", *names]


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Work in a directory in which each file contains its own path."""
    (tmp_path / "project/old").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    for name in ("job.py", "main.py", "lib.c", "main.c", "../main.c", "old/main.c"):
        Path(name).write_text(name)


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize(
    ("file", "commands", "extra", "names"),
    [
        ("job.py", {"execute": "python3 main.py"}, "main.py", ["job.py", "main.py"]),
        ("job.py", {"execute": "python3 main.py"}, ".", ["job.py"]),
        ("lib.c", {"compile": "gcc -o main main.c lib.c"}, "main.c", ["lib.c", "main.c"]),
        ("main.py", {}, ".", ["main.py"]),
    ],
)
def test_the_source_does_not_replace_an_extra_file(file, commands, extra, names):
    fields = program_fields(file, None, None, None, commands, files=[Path(extra)])
    assert fields["source"] == {name: name.encode() for name in names}


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("extras", [["main.py"], ["."], ["main.c", "../main.c"]])
def test_different_files_with_one_path_are_refused(extras):
    with pytest.raises(CliError, match="another file is called main"):
        program_fields("job.py", None, None, None, files=list(map(Path, extras)))


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("same", ["main.py", {"sha256": hashlib.sha256(b"main.py").hexdigest()}])
def test_an_argument_of_map_does_not_replace_the_program(same):
    with Client("http://localhost:1") as client:
        task = spec(same, language="python")
        assert attach_argument_file(client, task, "./main.py", {}) == task
        with pytest.raises(CliError, match="another file is called main"):
            attach_argument_file(client, spec("other", language="python"), "main.py", {})


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("directory", ["app", "app/src"])
def test_an_argument_of_map_does_not_replace_a_file_of_a_directory(directory):
    Path(directory).mkdir(parents=True)
    Path(directory, "main.py").write_text("other")
    Path(directory, "job.py").write_text("job.py")
    task = spec(**program_fields("app", None, None, None))
    checksums = read_archive_checksums(task)
    with Client("http://localhost:1") as client:
        attach_argument_file(client, task, "job.py", checksums)
        with pytest.raises(CliError, match="another file is called main"):
            attach_argument_file(client, task, "main.py", checksums)


@pytest.mark.parametrize("step", ["compile", "execute"])
def test_a_retry_does_not_guess_which_source_file_is_the_program(step):
    def retry(other_file, steps):
        request = {
            "language": "python",
            "source": {"files": {"main.py": "old", other_file: ""}},
            "compile": None,
            "execute": {"command": ["python3", "main.py"]},
        }
        return apply_changes(request | steps, {"source": "new"})["source"]["files"]["main.py"]

    own_command = {step: {"command": "pytest main.py"}}
    assert retry("job.py", {}) == retry("data.csv", own_command) == "new"
    with pytest.raises(Invalid, match="--file"):
        retry("job.py", own_command)


@pytest.mark.usefixtures("project")
def test_the_default_command_runs_the_file_that_the_compile_step_has_changed():
    commands = {"compile": "sed -i s/a/b/ job.py"}
    from_command_line = spec(**program_fields("job.py", None, None, None, commands))
    upload = spec(language="python", compile=commands["compile"])
    upload["source"] = FilePart(io.BytesIO(), "job.py")
    for request in (from_command_line, upload):
        task = expand_runnable(request, DEFAULT_MAX_LIMITS, "")
        assert list(task["execute"]["command"]) == ["python3", "./job.py"]


def test_an_upload():
    request = {
        "language": "python",
        "source": FilePart(io.BytesIO(b"1"), "job.py"),
        "compile": {"command": ["cpp", "job.py", "main.py"]},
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


@pytest.mark.usefixtures("project")
def test_a_file_in_another_directory_leaves_the_usual_name_to_the_source():
    fields = program_fields(
        "lib.c", None, None, None, {"compile": "cc main.c"}, files=[Path("old")]
    )
    assert fields["source"] == {"main.c": b"lib.c"}
