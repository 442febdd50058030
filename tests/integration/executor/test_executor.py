"""The executor with a real sandbox: typical programs, from assignment to result."""

from __future__ import annotations

import io
import threading
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.config import SandboxSettings, ToolchainSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import Result, Verdict, inline_content
from accord.core.model.spec import Case, CustomChecker, Requirements, Secret, Source, Spec
from accord.core.model.task import Task
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.archives import make_zip
from tests.support.builders import make_compile_step, make_spec, make_step, spec_from_preset
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import TIMEOUT_SECONDS, VirtualCluster

OTHER_PYTHON = """#!/bin/sh
[ "$1" = --version ] && echo Python 9.1.0 && exit
echo other $(cat "$1")
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[VirtualCluster]:
    root = tmp_path_factory.mktemp("server")
    cluster = VirtualCluster(root)
    presets = {name: PRESETS[name] for name in ("c", "python", "bash")}
    sandbox = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    other = root / "python9" / "bin" / "python3"
    other.parent.mkdir(parents=True)
    other.write_text(OTHER_PYTHON)
    other.chmod(0o755)
    extra = (ToolchainSettings(name="python@9", mounts=(str(root / "python9"),)),)
    cluster.executor(sandbox, slots=2, presets=presets, languages=extra)
    yield cluster
    cluster.close()


def run_task(cluster: VirtualCluster, spec: Spec) -> tuple[Task, Result]:
    task = cluster.done(cluster.add(spec=spec))
    result = task.replicas[-1].result
    assert result is not None, task.replicas
    return task, result


def output_of(result: Result, stream: str = "stdout") -> bytes:
    assert result.execute is not None
    captured = getattr(result.execute, stream)
    assert captured.inline is not None
    return bytes(captured.inline)


def script_spec(text: str, **changes: Any) -> Spec:
    return make_spec(execute=make_step(command=text, **changes))


@pytest.mark.requires("gcc")
def test_a_c_program_is_compiled_and_reads_its_stdin(cluster):
    code = b'#include <stdio.h>\nint main(){int a,b;scanf("%d%d",&a,&b);printf("%d\\n",a+b);}'
    task, result = run_task(
        cluster, spec_from_preset("c", inline_content(code), stdin=inline_content(b"19 23"))
    )
    assert status_of(task) is Status.SUCCESS
    assert output_of(result) == b"42\n"
    assert result.compile is not None
    assert result.execute is not None
    assert result.execute.peak_memory > 0


@pytest.mark.requires("gcc")
def test_a_program_that_does_not_compile(cluster):
    task, result = run_task(cluster, spec_from_preset("c", inline_content(b"int main( {")))
    assert status_of(task) is Status.COMPILE_FAILED
    assert result.compile is not None
    assert b"error" in (result.compile.stderr.inline or b"")


def test_the_environment_holds_nothing_of_the_host(cluster, monkeypatch):
    monkeypatch.setenv("SECRET_OF_THE_HOST", "1")
    _, result = run_task(cluster, script_spec("env | sort; pwd"))
    assert b"SECRET" not in output_of(result)
    assert b"HOME=/box" in output_of(result)
    assert output_of(result).endswith(b"/box\n")


def test_files_get_the_permissions_that_the_umask_leaves(cluster):
    step = make_step(command="touch a; stat -c %a a; umask", umask="027")
    _, result = run_task(cluster, make_spec(execute=step))
    assert output_of(result) == b"640\n0027\n"


def test_secret_is_masked_in_all_output(cluster):
    env = {"TOKEN": Secret(secret="hunter2-4711")}
    text = "echo $TOKEN; echo -n no $TOKEN >&2; echo -n ${TOKEN%1} > built; cat built"
    compile_ = make_compile_step(command=text, env=env)
    code = b"import os, sys\nprint(open('built').read() + '1')\nsys.exit(os.environ['TOKEN'])"
    execute = make_step(command=("python3", "main.py"), env=env)
    files = {"main.py": inline_content(code)}
    for cached in (False, True):
        task, result = run_task(
            cluster, make_spec(source=Source(files=files), compile=compile_, execute=execute)
        )
        assert (output_of(result), output_of(result, "stderr")) == (b"***\n", b"***\n")
        assert result.compile is not None
        assert result.compile.cached is cached
        assert result.compile.stdout.inline == b"***\nhunter2-471"
        assert result.compile.stderr.inline == b"no ***"
        assert b"hunter2-4711" not in repr(task.replicas).encode()


def test_checker_has_all_its_files_for_each_case(cluster):
    files = {"judge.sh": b"cat deep/word; exit $(wc -l < $2)", "deep/word": b"One line."}
    checker = CustomChecker(
        source=Source(zip=inline_content(make_zip(files))),
        execute=make_step(command=("bash", "judge.sh")),
    )
    cases = tuple(Case(stdin=inline_content(text)) for text in (b"", b"", b"1\n"))
    _, result = run_task(
        cluster, make_spec(execute=make_step(command=("cat",)), cases=cases, expected=checker)
    )
    assert [case.verdict for case in result.cases] == ["ok", "ok", "wrong_answer"]
    assert result.feedback is not None
    assert result.feedback.message == "One line."


CURIOUS = """
import os, pathlib
before = sorted(str(path) for top in (".", "/tmp", "/dev/shm") for path in pathlib.Path(top).rglob("seen*"))
mine = input()
for name in ("seen", "d/seen", "link/seen-by-link", "/tmp/seen", "/dev/shm/seen"):
    open(name, "w").write(mine)
print(before, os.listdir("d").count("0"), os.path.islink("link"))
"""


def test_case_never_sees_files_of_an_earlier_case(cluster):
    setup = "mkdir d e; ln -s e link; mkfifo pipe; cd d; seq 0 10999 | xargs touch"
    spec = make_spec(
        source=Source(files={"main.py": inline_content(CURIOUS.encode())}),
        compile=make_compile_step(command=setup),
        execute=make_step(command=("python3", "main.py")),
        cases=tuple(Case(stdin=inline_content(b"%d\n" % number)) for number in range(3)),
    )
    _, result = run_task(cluster, spec)
    assert output_of(result) == b"[] 1 True\n" * 3


@pytest.mark.parametrize(
    ("command", "exit_code"), [(("no-such-program",), 127), (("/etc/passwd",), 126)]
)
def test_a_command_that_cannot_be_executed_ends_as_in_a_shell(cluster, command, exit_code):
    task, result = run_task(cluster, make_spec(execute=make_step(command=command)))
    assert status_of(task) is Status.RUN_FAILED
    assert result.execute is not None
    assert result.execute.exit_code == exit_code
    assert command[0].encode() in output_of(result, "stderr")


@pytest.mark.parametrize(
    ("text", "limits", "verdict"),
    [
        ("sleep 60", Limits(wall=0.3), Verdict.TIME_LIMIT),
        ("while :; do :; done", Limits(cpu=0.3), Verdict.TIME_LIMIT),
        ("yes", Limits(output=100_000), Verdict.OUTPUT_LIMIT),
        ("head -c 200m /dev/zero | tail", Limits(memory=64 << 20), Verdict.MEMORY_LIMIT),
        ("exit 3", Limits(), Verdict.RUNTIME_ERROR),
        ("kill -SEGV $$", Limits(), Verdict.RUNTIME_ERROR),
    ],
)
def test_verdicts_of_real_programs(cluster, text, limits, verdict):
    _, result = run_task(cluster, script_spec(text, limits=limits))
    assert result.verdict is verdict


def test_stdin_is_read_only_and_not_a_sandbox_file(cluster):
    text = "echo x >/proc/self/fd/0; ls -A /box; cat"
    _, result = run_task(cluster, script_spec(text, stdin=inline_content(b"secret\n")))
    assert output_of(result) == b"secret\n"
    large = b"0123456789abcdef" * (1 << 17)
    cluster.judicator.write_blob("large", 0, large[: 1 << 20])
    cluster.judicator.write_blob("large", 1 << 20, large[1 << 20 :])
    digest, size = cluster.judicator.commit_blob("large", "alice")
    stdin = type(inline_content(b""))(digest=digest, size=size)
    text = "printf ruined 2>/dev/null >/proc/self/fd/0; sha256sum"
    _, result = run_task(cluster, script_spec(text, stdin=stdin))
    assert output_of(result).startswith(digest.encode())


def test_python_output_survives_a_time_limit(cluster):
    code = b"import time\nprint('step 1')\nprint('step 2')\ntime.sleep(99)"
    _, result = run_task(
        cluster, spec_from_preset("python", inline_content(code), limits={"wall": 0.5})
    )
    assert (result.verdict, output_of(result)) == (Verdict.TIME_LIMIT, b"step 1\nstep 2\n")


def test_input_data_and_output_files_pass_through_the_sandbox(cluster):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("in/numbers.txt", "1\n2\n3\n")
    text = "mkdir -p out; wc -l < data/in/numbers.txt > out/count; ln -s /etc/passwd out/link"
    spec = make_spec(
        execute=make_step(command=text), data=inline_content(packed.getvalue()), outputs=("out/*",)
    )
    _, result = run_task(cluster, spec)
    assert list(result.output_files) == ["out/count"]
    assert result.dropped_output_files == ("out/link",)
    assert result.verdict is Verdict.OUTPUT_LIMIT
    output_file = result.output_files["out/count"]
    assert cluster.judicator.read_blob(output_file.digest, 0, 10) == b"3\n"


def test_a_long_output_is_exact(cluster):
    text = "seq 200000"
    _, result = run_task(cluster, script_spec(text))
    want = b"".join(b"%d\n" % n for n in range(1, 200_001))
    assert result.execute is not None
    assert result.execute.stdout.digest == inline_content(want).digest


def test_zip_with_path_traversal_fails_with_a_reason(cluster):
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("../../evil", "x")
    spec = make_spec(source=Source(zip=inline_content(packed.getvalue())))
    task = cluster.done(cluster.add(spec=spec))
    assert status_of(task) is Status.FAILED
    assert "evil" in task.replicas[0].message


def test_cancel_kills_all_processes_in_the_sandbox(cluster):
    mark = f"9{threading.get_native_id()}.5"
    spec = make_spec(
        compile=make_compile_step(command=("true",)),
        execute=make_step(
            command=f"(setsid sleep {mark} &) ; sleep {mark}", limits=Limits(wall=90.0)
        ),
    )
    task_id = cluster.add(spec=spec)
    cursor = ""
    while not cluster.judicator.get(task_id).phases:
        cursor = cluster.judicator.follow(task_id, cursor, TIMEOUT_SECONDS).cursor
    cluster.judicator.cancel(task_id)
    assert status_of(cluster.done(task_id)) is Status.CANCELLED
    assert not any(mark.encode() in line for line in command_lines())


def command_lines() -> list[bytes]:
    lines = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            lines.append(path.read_bytes())
        except OSError:
            continue  # it ended meanwhile
    return lines


def test_a_task_gets_the_toolchain_of_the_version_that_it_asks_for(cluster):
    spec = spec_from_preset("python", inline_content(b"print(1)"))
    assert output_of(run_task(cluster, spec)[1]) == b"1\n"
    requires = Requirements(language_version="9.1")
    versioned_spec = msgspec.structs.replace(spec, requires=requires)
    assert output_of(run_task(cluster, versioned_spec)[1]) == b"other print(1)\n"


@pytest.mark.requires("gcc")
def test_compile_cache_preserves_file_modes_and_failures(cluster):
    spec = spec_from_preset("c", inline_content(b"int main(void) { return 7; }"))
    first, second = (run_task(cluster, spec)[1] for _ in range(2))
    assert first.compile is not None
    assert second.compile is not None
    assert (first.compile.cached, second.compile.cached) == (False, True)
    assert second.execute is not None
    assert second.execute.exit_code == 7
    broken_spec = spec_from_preset("c", inline_content(b"int main( { // once"))
    for cached in (False, True):
        compile_result = run_task(cluster, broken_spec)[1].compile
        assert compile_result is not None
        assert compile_result.cached is cached
        assert b"error" in (compile_result.stderr.inline or b"")


@pytest.mark.requires("gcc")
def test_compile_cache_preserves_symlinks(cluster):
    for cached in (False, True):
        compile_ = make_compile_step(command="mkdir out; ln -s out link")
        result = run_task(
            cluster, make_spec(compile=compile_, execute=make_step(command="ls -d link/"))
        )[1]
        assert output_of(result) == b"link/\n"
        assert result.compile is not None
        assert result.compile.cached is cached
