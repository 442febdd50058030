"""With the user's own commands, a source file keeps its relative path."""

import hashlib
import io
from pathlib import Path

import pytest
from werkzeug.datastructures import FileStorage

from accord.cli.errors import CliError
from accord.cli.user.map import attach_argument_file, read_archive_checksums
from accord.cli.user.run import program_fields
from accord.client import Client, spec
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_MAX_LIMITS
from accord.gateway.api.intake.retries import apply_changes
from accord.gateway.api.intake.short_form import expand_runnable
from accord.gateway.api.intake.uploads import file_to_field_value


def send_from_command_line(file, language, commands):
    return spec(**program_fields(file, language, None, None, commands))


def send_from_client(file, language, commands):
    return spec(Path(file), language=language, **commands)


def send_as_upload(file, language, commands):
    upload = FileStorage(io.BytesIO(Path(file).read_bytes()), file)
    return spec(language=language, **commands) | {"source": file_to_field_value(upload, "source")}


SENDERS = [send_from_command_line, send_from_client, send_as_upload]


@pytest.mark.parametrize("send", SENDERS)
@pytest.mark.parametrize(
    ("file", "language", "commands", "names"),
    [
        ("prog.c", "c", {"compile": "gcc -o p main.c", "execute": "./p"}, ["prog.c"]),
        ("src/q.c", "c", {"compile": "gcc q.c"}, ["src/q.c"]),
        ("test_a.py", "python", {"execute": "python3 -m unittest"}, ["test_a.py"]),
        ("./src/../src/job.py", "python", {"execute": "python3 -m job"}, ["src/job.py"]),
        ("../job.py", "python", {"execute": "python3 job.py"}, ["job.py"]),
        ("src/job.unknown", None, {"execute": "cat src/*"}, ["src/job.unknown"]),
        ("src/job.py", "python", {}, ["main.py"]),
        # The default compile command finds the file, or else a copy.
        ("src/prog.c", "c", {"execute": "./main 3"}, ["src/prog.c"]),
        ("Job.java", "java", {"execute": "java Job"}, ["Job.java"]),
        ("prog.go", "go", {"execute": "./main 3"}, ["prog.go"]),
        ("src/prog.go", "go", {"execute": "./main 3"}, ["src/prog.go", "main.go"]),
        (".prog.c", "c", {"execute": "./main 3"}, [".prog.c", "main.c"]),
        (".Job.java", "java", {"execute": "java Job"}, [".Job.java"]),
        ("prog.rs", "rust", {"execute": "./main 3"}, ["prog.rs", "main.rs"]),
        ("prog.hs", "haskell", {"execute": "./main 3"}, ["prog.hs", "main.hs"]),
        ("prog.c", "cpp", {"execute": "./main 3"}, ["prog.c", "main.cpp"]),
    ],
)
def test_a_file_keeps_its_path(send, file, language, commands, names, tmp_path, monkeypatch):
    (tmp_path / "project/src").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    Path(file).write_text("1")

    task = expand_runnable(send(file, language, commands), DEFAULT_MAX_LIMITS, "")

    files = task["source"]["files"]
    assert list(files) == names
    for content in files.values():
        assert (content.stream.read().decode() if send is send_as_upload else content) == "1"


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


@pytest.mark.parametrize("change", ["new", {"files": {"prog.hs": "new"}}])
def test_a_retry_also_changes_the_copy_that_is_compiled(change):
    request = {
        "language": "haskell",
        "source": {"files": {"prog.hs": "old", "main.hs": "old"}},
        "compile": {},
        "execute": {"command": "./main 3"},
    }
    files = apply_changes(request, {"source": change})["source"]["files"]
    assert files == {"prog.hs": "new", "main.hs": "new"}


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("send", SENDERS)
def test_the_default_command_runs_the_file_that_the_compile_step_has_changed(send):
    request = send("job.py", "python", {"compile": "sed -i s/a/b/ job.py"})
    task = expand_runnable(request, DEFAULT_MAX_LIMITS, "")
    assert list(task["execute"]["command"]) == ["python3", "./job.py"]


@pytest.mark.usefixtures("project")
def test_an_absolute_path_inside_the_current_directory_becomes_relative():
    file = Path("old/main.c").absolute()
    assert spec(file, execute="true")["source"] == {"files": {"old/main.c": "old/main.c"}}
