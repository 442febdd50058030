"""One replica's run: every way the program, its inputs, the sandbox or the host can end it."""

from __future__ import annotations

import errno
import io
import threading
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, NotFound, SandboxError, Unavailable
from accord.core.model.ids import Digest, RegistrationId, UserName
from accord.core.model.limits import Limits
from accord.core.model.replica import Phase
from accord.core.model.result import Content, ErrorClass, Failure, Result, Verdict, inline_content
from accord.core.model.spec import Case, Environment, Secret, Source
from accord.core.model.user import AUDIT_USER
from accord.executor.cache.compiled import CompileCache
from accord.executor.cache.disk import CacheIndex, DiskCache, SingleFlight
from accord.executor.cache.environments import EnvironmentCache
from accord.executor.cache.inputs import InputFetcher, LiveInputFeeder
from accord.executor.cache.precompiled import LibraryCache
from accord.executor.run.context import Run, RunContext, RunObserver, StopReason
from accord.executor.run.failures import failure_from
from accord.executor.run.replica import RunOutcome, run_replica
from accord.executor.run.step import verdict_of
from accord.executor.spool import OutputCapture, Spool
from accord.executor.toolchains import Toolchains
from accord.ports.reports import AssignedReplica, FinishedReplica
from accord.ports.sandbox import Command, CommandResult
from tests.support.builders import make_compile_step, make_spec, make_step, make_task, make_task_id
from tests.support.clock import FakeClock, FakeIds
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandbox, ScriptedSandboxProvider

ACTS: dict[str, ScriptedProgram | Callable[[Command], ScriptedProgram]] = {
    "/bin/echo": ScriptedProgram(stdout=b"hello\n"),
    "gcc": ScriptedProgram(stderr=b"warning\n"),
    "cat": ScriptedProgram(echo_stdin=True),
}


class Blobs:
    """Serves blobs like a judicator. The next ``away`` reads raise Unavailable."""

    def __init__(self) -> None:
        self.data: dict[Digest, bytes] = {}
        self.away = 0
        self.reads = 0
        self.requested = threading.Event()
        self.gate = threading.Event()
        self.gate.set()

    def put(self, data: bytes) -> Content:
        blob = inline_content(data)
        self.data[blob.digest] = data
        return msgspec.structs.replace(blob, inline=None)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        if self.away:
            self.away -= 1
            raise Unavailable
        self.reads += 1
        self.requested.set()
        self.gate.wait()
        if digest not in self.data:
            raise NotFound
        return self.data[digest][offset : offset + min(size, 1000)]


class Recorder(RunObserver):
    """Keeps the phases and streams that users would see."""

    def __init__(self) -> None:
        self.phases: list[Phase] = []
        self.streams: dict[str, OutputCapture] = {}

    def enter_phase(self, phase: Phase) -> None:
        self.phases.append(phase)

    def add_stream(self, name: str, capture: OutputCapture) -> None:
        self.streams[name] = capture


class Bench:
    """Everything a run needs, with a scripted sandbox and a fake clock."""

    user = UserName("alice")
    current: Run
    """The last run that was created."""

    def __init__(self, root: Path) -> None:
        self.clock = FakeClock()
        self.blobs = Blobs()
        self.provider = ScriptedSandboxProvider(ACTS)
        self.spool = Spool(root / "spool")
        self.cache_index = CacheIndex(root / "cache", 1 << 20)
        self.cache = DiskCache(root / "cache", 1 << 20, self.cache_index)
        self.calls = SingleFlight(self.clock)
        self.live_input = LiveInputFeeder(self.blobs, self.clock, FakeIds())  # type: ignore[arg-type]  # never used

        toolchains = Toolchains((), root)
        inputs = InputFetcher(self.blobs, self.cache, self.calls, self.clock, FakeIds())
        self.environments = EnvironmentCache(
            root / "environments", 1 << 20, self.provider, inputs, self.clock
        )

        self.tools = RunContext(
            sandbox_provider=self.provider,
            inputs=inputs,
            environments=self.environments,
            compile_cache=CompileCache(self.cache, self.calls, toolchains),
            toolchains=toolchains,
            libraries=LibraryCache(root / "libraries", self.provider, self.clock),
            settings=SandboxSettings(max_output_files=3, max_output_bytes=1 << 20),
            clock=self.clock,
            open_live_input=self.live_input.open,
        )

        self.tasks = 0
        self.recorder = Recorder()

    def assign(self, **spec: Any) -> Run:
        self.tasks += 1
        task = make_task(id=make_task_id(self.tasks), spec=make_spec(**spec), user=self.user)
        self.recorder = Recorder()
        self.current = Run(
            context=self.tools,
            assignment=AssignedReplica(task=task, number=0, registration=RegistrationId("s1")),
            directory=self.spool.replica_directory((task.id, 0)),
            observer=self.recorder,
        )
        return self.current

    def run(self, **spec: Any) -> RunOutcome:
        return run_replica(self.assign(**spec))

    @property
    def sandbox(self) -> ScriptedSandbox:
        return self.provider.sandboxes[-1]


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


def result(ended: RunOutcome) -> Result:
    assert isinstance(ended.finished.end, Result), ended.finished.end
    return ended.finished.end


def failure(ended: RunOutcome) -> Failure:
    assert isinstance(ended.finished.end, Failure), ended.finished.end
    return ended.finished.end


# -- verdicts ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("ended", "verdict"),
    [
        ({"exit_code": 0}, Verdict.OK),
        ({"exit_code": 3}, Verdict.RUNTIME_ERROR),
        ({"exit_code": 126}, Verdict.RUNTIME_ERROR),
        ({"exit_code": 127}, Verdict.RUNTIME_ERROR),
        ({"signal": 11}, Verdict.RUNTIME_ERROR),
        ({"signal": 9, "limit": "memory"}, Verdict.MEMORY_LIMIT),
        ({"exit_code": 0, "limit": "memory"}, Verdict.MEMORY_LIMIT),
        ({"signal": 9, "limit": "cpu"}, Verdict.TIME_LIMIT),
        ({"exit_code": 0, "limit": "cpu"}, Verdict.TIME_LIMIT),
        ({"signal": 9, "limit": "wall"}, Verdict.TIME_LIMIT),
        ({"signal": 9, "limit": "output"}, Verdict.OUTPUT_LIMIT),
        ({"signal": 25, "limit": "file"}, Verdict.DISK_LIMIT),
        ({"exit_code": 1, "limit": "disk"}, Verdict.DISK_LIMIT),
        ({"exit_code": 1, "limit": "processes"}, Verdict.RUNTIME_ERROR),
        ({"exit_code": 0, "limit": "processes"}, Verdict.OK),
        ({"exit_code": 0, "limit": "open_files"}, Verdict.OK),
    ],
)
def test_verdict_for_each_exit(ended, verdict):
    ran = CommandResult(wall_time=1.0, cpu_time=1.0, peak_memory=1, **ended)
    assert verdict_of(ran, Verdict.RUNTIME_ERROR) is verdict


PYTHON = {"language": "python", "execute": make_step(command=("python3", "main.py"))}
RECORD = b"""{"type": "ValueError", "frames": [{"file": "main.py", "line": 1, "function": "f",
 "locals": {"token": "'hunter2-long'"}}]}"""


@pytest.mark.parametrize("umask", ["027", 0o27])
def test_a_step_has_its_umask(bench, umask):
    bench.provider.acts['umask "$0" && exec "$@"'] = ScriptedProgram()
    result(bench.run(execute=make_step(command=("./main", "a b"), umask=umask)))
    argv = bench.provider.runs[-1]
    assert argv[:2] == ("bash", "-c")
    assert int(argv[3], 8) == 0o27
    assert argv[4:] == ("./main", "a b")


def test_an_exception_of_a_python_program_is_recorded_and_secrets_are_masked(bench):
    bench.provider.acts["python3"] = ScriptedProgram(exit_code=1, record=RECORD)
    step = make_step(
        command=("python3", "main.py"),
        env={"KEY": Secret(secret="hunter2-long"), "PYTHONPATH": "lib"},
    )
    ended = result(bench.run(**PYTHON | {"execute": step}))
    assert ended.execute is not None
    assert ended.execute.exception is not None
    assert ended.execute.exception.type == "ValueError"
    assert ended.execute.exception.frames[0].locals == {"token": "***"}
    assert bench.sandbox.commands[0].env["PYTHONPATH"] == f"{bench.provider.recorder_dir}:lib"


@pytest.mark.parametrize(
    "spec",
    [
        {"execute": make_step(command=("python3", "main.py"))},
        {"language": "python", "execute": make_step(command="python3")},
    ],
)
def test_exceptions_are_recorded_only_for_python_argv_commands(bench, spec):
    bench.provider.acts["python3"] = ScriptedProgram(exit_code=1, record=RECORD)
    ended = result(bench.run(**spec))
    assert ended.execute is not None
    assert ended.execute.exception is None
    assert "PYTHONPATH" not in bench.sandbox.commands[0].env


def test_successful_program_records_no_exception(bench):
    bench.provider.acts["python3"] = ScriptedProgram(record=RECORD)
    ended = result(bench.run(**PYTHON))
    assert ended.execute is not None
    assert ended.execute.exception is None


def test_successful_program(bench):
    ended = result(bench.run())
    assert ended.verdict is Verdict.OK
    assert ended.execute is not None
    assert ended.execute.stdout.inline == b"hello\n"
    assert bench.sandbox.closed


def test_compile_error_keeps_compiler_output_and_skips_execution(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(exit_code=1, stderr=b"main.c:1: error\n")
    ended = result(bench.run(compile=make_compile_step()))
    assert ended.verdict is Verdict.COMPILE_ERROR
    assert ended.execute is None
    assert ended.compile is not None
    assert ended.compile.stderr.inline == b"main.c:1: error\n"
    assert bench.provider.runs == [("gcc", "main.c")]


def test_a_limit_in_the_compile_step_carries_its_own_verdict(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(exit_code=None, signal=9, limit="memory")
    assert result(bench.run(compile=make_compile_step())).verdict is Verdict.MEMORY_LIMIT


def test_compile_output_is_kept_beside_the_program_s(bench):
    ended = result(bench.run(compile=make_compile_step()))
    assert ended.compile is not None
    assert ended.compile.stderr.inline == b"warning\n"
    assert ended.verdict is Verdict.OK


# -- sandbox inputs ----------------------------------------------------------------------


def test_a_script_goes_to_bash_with_its_arguments(bench):
    bench.provider.acts["echo $1"] = ScriptedProgram()
    bench.run(execute=make_step(command="echo $1", args=("a b", "c")))
    assert bench.provider.runs == [("bash", "-c", "echo $1", "accord", "a b", "c")]


def test_environment_combines_defaults_preset_and_task(bench, monkeypatch):
    monkeypatch.setenv("SECRET_OF_THE_HOST", "1")
    bench.run(execute=make_step(env={"LANG": "de_DE", "MINE": "1"}), language="go")
    env = bench.sandbox.commands[0].env
    assert env["ACCORD_TASK"] == make_task_id(1)
    assert env["ACCORD_REPLICA"] == "0"
    assert (env["HOME"], env["TMPDIR"], env["LANG"], env["MINE"]) == ("/box", "/tmp", "de_DE", "1")
    assert env["GOCACHE"] == "/tmp/go-build"
    assert "SECRET_OF_THE_HOST" not in env


def test_sandbox_gets_the_larger_disk_limit_of_both_steps(bench):
    bench.run(
        compile=make_compile_step(limits=Limits(disk=300 << 20)),
        execute=make_step(limits=Limits(disk=100 << 20)),
    )
    assert bench.sandbox.disk == 300 << 20


def test_sandbox_belongs_to_the_task_user(bench):
    bench.run()
    assert bench.sandbox.user == "alice"


def test_audit_sandbox_has_no_user(bench):
    bench.user = AUDIT_USER
    bench.run()
    assert bench.sandbox.user == ""


def test_stdin_reaches_the_program_but_not_the_sandbox_files(bench):
    data = b"secret input\n" * 10
    spec = {"execute": make_step(command=("cat",), stdin=inline_content(data))}
    ended = result(bench.run(compile=make_compile_step(), **spec))
    assert ended.execute is not None
    assert ended.execute.stdout.inline == data
    assert bench.sandbox.files == {}
    assert bench.sandbox.commands[0].stdin is None, "the compiler must not see it"


@pytest.mark.parametrize("size", [5_000, (1 << 20) + 5])
def test_stdin_from_a_blob_is_exact_and_cannot_be_written(bench, size, tmp_path):
    data = bytes(i % 251 for i in range(size))
    ended = result(bench.run(execute=make_step(command=("cat",), stdin=bench.blobs.put(data))))
    assert ended.execute is not None
    assert ended.execute.stdout.digest == inline_content(data).digest
    assert not list((tmp_path / "spool").glob("stdin-*"))


def test_data_is_unpacked_after_the_compile_step(bench):
    def compiler(command: Command) -> ScriptedProgram:
        assert not any(path.startswith("data/") for path in bench.sandbox.files)
        return ScriptedProgram()

    bench.provider.acts["gcc"] = compiler
    result(
        bench.run(compile=make_compile_step(), data=inline_content(make_zip({"test.txt": b"1"})))
    )
    assert bench.sandbox.files["data/test.txt"] == b"1"


def test_sources_come_from_the_document_from_blobs_and_from_archives(bench):
    files = {"main.c": inline_content(b"int main"), "big.h": bench.blobs.put(b"x" * 5000)}
    result(bench.run(source=Source(files=files)))
    assert bench.sandbox.files == {"main.c": b"int main", "big.h": b"x" * 5000}
    result(bench.run(source=Source(zip=bench.blobs.put(make_zip({"a/b.c": b"2"})))))
    assert bench.sandbox.files == {"a/b.c": b"2"}


# -- outputs -----------------------------------------------------------------------------


def test_long_streams_and_output_files_are_spooled(bench):
    long = b"0123456789" * 10_000
    bench.provider.acts["/bin/echo"] = ScriptedProgram(
        stdout=long, files={"out.txt": b"kept", "none": b""}
    )
    ended = bench.run(outputs=("out.*", "none"))
    step = result(ended).execute
    assert step is not None
    assert step.stdout.inline is None
    assert ended.files[step.stdout.digest].read_bytes() == long
    output_files = result(ended).output_files
    assert ended.files[output_files["out.txt"].digest].read_bytes() == b"kept"
    assert output_files["none"].inline == b""


def test_a_run_with_too_many_files_is_no_success(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(files={f"f{i}": b"x" for i in range(5)})
    ended = result(bench.run(outputs=("f*",)))
    assert sorted(ended.output_files) == ["f0", "f1", "f2"]
    assert ended.dropped_output_files == ("f3", "f4")
    assert ended.verdict is Verdict.OUTPUT_LIMIT
    assert "limit of 3 output files" in str(ended.feedback)


def test_a_run_with_too_large_files_names_the_setting(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(files={"model": bytes((1 << 20) + 1)})
    ended = result(bench.run(outputs=("model",)))
    assert ended.verdict is Verdict.OUTPUT_LIMIT
    assert "raise sandbox.max_output_bytes" in str(ended.feedback)


def test_a_run_whose_paths_are_too_long_together_is_no_success(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(files={c * 600_000: b"x" for c in "ab"})
    ended = result(bench.run(outputs=("*",)))
    assert (ended.verdict, len(ended.output_files)) == (Verdict.OUTPUT_LIMIT, 1)


def test_a_failed_run_keeps_its_verdict_if_it_also_has_too_many_files(bench):
    files = {f"f{i}": b"x" for i in range(5)}
    bench.provider.acts["/bin/echo"] = ScriptedProgram(exit_code=1, files=files)
    ended = result(bench.run(outputs=("f*",)))
    assert (ended.verdict, ended.dropped_output_files) == (Verdict.RUNTIME_ERROR, ("f3", "f4"))


def test_the_test_case_whose_files_exceed_the_tasks_limit_fails(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(files={"a": b"x", "b": b"y"})
    ended = result(bench.run(outputs=("a", "b"), cases=(Case(), Case())))
    assert [case.verdict for case in ended.cases] == [Verdict.OK, Verdict.OUTPUT_LIMIT]
    assert (ended.verdict, ended.dropped_output_files) == (Verdict.OUTPUT_LIMIT, ("2/b",))
    assert "limit of 3 output files" in str(ended.feedback)


def test_outputs_of_a_program_that_failed_are_kept_too(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(exit_code=1, files={"log": b"why"})
    ended = result(bench.run(outputs=("log",)))
    assert (ended.verdict, list(ended.output_files)) == (Verdict.RUNTIME_ERROR, ["log"])


# -- failures ----------------------------------------------------------------------------


def test_a_bad_archive_is_the_task_s_fault_with_its_message(bench):
    ended = failure(bench.run(source=Source(zip=inline_content(b"no zip"))))
    assert ended.error_class is ErrorClass.BAD_INPUT
    assert "no zip" in ended.message
    assert not ended.started
    assert bench.sandbox.closed


def test_an_archive_that_leaves_the_directory_is_the_task_s_fault(bench):
    ended = failure(bench.run(data=inline_content(make_zip({"../evil": b""}))))
    assert ended.error_class is ErrorClass.BAD_INPUT


def test_sources_beyond_the_disk_limit_are_the_task_s_fault(bench):
    source = Source(files={"a": inline_content(b"x" * 5000)})
    ended = failure(bench.run(source=source, execute=make_step(limits=Limits(disk=4096))))
    assert ended.error_class is ErrorClass.BAD_INPUT
    assert bench.provider.sandboxes == []


@pytest.mark.parametrize(
    ("error", "error_class"),
    [
        (SandboxError("no pid 1"), ErrorClass.INTERNAL_FAIL),
        (OSError(errno.ENOSPC, "No space left on device"), ErrorClass.NO_SPACE),
        (OSError(errno.ENOMEM, "Cannot allocate memory"), ErrorClass.RESOURCE_FAIL),
        (MemoryError(), ErrorClass.RESOURCE_FAIL),
        (OSError(errno.EPERM, "Operation not permitted"), ErrorClass.INTERNAL_FAIL),
        (KeyError("a fault of ours"), ErrorClass.INTERNAL_FAIL),
        (Invalid("bad path"), ErrorClass.BAD_INPUT),
    ],
)
def test_the_class_of_each_infrastructure_fault(bench, error, error_class):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(fails=error)
    ended = failure(bench.run())
    assert ended.error_class is error_class
    assert ended.started
    assert bench.sandbox.closed


def test_sandbox_error_is_classified_by_its_cause(bench):
    error = SandboxError("The box could not be opened.")
    error.__cause__ = OSError(errno.ENOSPC, "No space left on device")
    bench.provider.open_fails = error
    ended = failure(bench.run())
    assert (ended.error_class, ended.started) == (ErrorClass.NO_SPACE, False)


@pytest.mark.parametrize(
    ("open_fails", "error_class"),
    [(None, ErrorClass.ENVIRONMENT_FAIL), (SandboxError(), ErrorClass.INTERNAL_FAIL)],
    ids=["other sandboxes work", "no sandbox works"],
)
def test_a_failure_with_an_environment_counts_against_the_executor_only_if_it_is_broken(
    bench, open_fails, error_class
):
    environment = Environment(name="packages", archive=bench.blobs.put(b"archive"))
    bench.provider.open_fails = open_fails
    assert (
        failure_from(bench.assign(environment=environment), SandboxError()).error_class
        is error_class
    )


def test_missing_or_corrupt_input_is_never_used(bench):
    lost = msgspec.structs.replace(inline_content(b"x" * 9000), inline=None)
    assert failure(bench.run(source=Source(files={"a": lost}))).error_class is (
        ErrorClass.DAMAGED_INPUT
    )
    blob = bench.blobs.put(b"right" * 2000)
    bench.blobs.data[blob.digest] = b"wrong" * 2000
    assert failure(bench.run(source=Source(files={"a": blob}))).error_class is (
        ErrorClass.INTERNAL_FAIL
    )
    assert bench.provider.runs == []


def test_brief_judicator_outage_only_delays_the_inputs(bench):
    blob = bench.blobs.put(b"x" * 3000)
    bench.blobs.away = 3
    run = bench.assign(source=Source(files={"a": blob}))
    ended: list[RunOutcome] = []
    thread = threading.Thread(target=lambda: ended.append(run_replica(run)))
    thread.start()
    for _ in range(3):
        bench.clock.wait_for_waiters(1)
        bench.clock.advance(5)
    thread.join()
    assert result(ended[0]).verdict is Verdict.OK
    assert bench.sandbox.files["a"] == b"x" * 3000


# -- being stopped -----------------------------------------------------------------------


def cancel_run(bench: Bench) -> None:
    bench.current.control.cancel(StopReason.CANCELLED)


def test_a_cancel_between_compile_and_execute_runs_nothing_more(bench):
    def compiler(command: Command) -> ScriptedProgram:
        cancel_run(bench)
        return ScriptedProgram()

    bench.provider.acts["gcc"] = compiler
    ended = bench.run(compile=make_compile_step())
    assert ended.finished == FinishedReplica(
        task=make_task_id(1), number=0, registration=RegistrationId("s1"), end=None, killed=True
    )
    assert [argv[0] for argv in bench.provider.runs] == ["gcc"]
    assert bench.sandbox.closed
    assert bench.sandbox.kills == 1


def test_cancel_before_the_sandbox_opens_starts_nothing(bench):
    run = bench.assign(source=Source(files={"a": inline_content(b"1")}))
    cancel_run(bench)
    ended = run_replica(run)
    assert ended.finished.killed
    assert ended.finished.end is None
    assert not ended.finished.started
    assert bench.provider.runs == []


def test_cancel_is_not_confirmed_if_sandbox_cleanup_fails(bench):
    bench.provider.close_fails = SandboxError("A process does not die.")
    run = bench.assign()
    cancel_run(bench)
    ended = run_replica(run)
    assert not ended.reusable
    assert failure(ended).error_class is ErrorClass.INTERNAL_FAIL
    assert not ended.finished.killed


def test_shutdown_hands_back_unstarted_replicas(bench):
    run = bench.assign()
    bench.current.control.cancel(StopReason.HANDED_BACK)
    ended = run_replica(run)
    assert ended.finished == FinishedReplica(
        task=make_task_id(1),
        number=0,
        registration=RegistrationId("s1"),
        end=None,
        killed=False,
        started=False,
    )


def test_shutdown_aborts_a_running_replica_for_retry(bench):
    def program(command: Command) -> ScriptedProgram:
        bench.current.control.cancel(StopReason.HANDED_BACK)
        return ScriptedProgram()

    bench.provider.acts["/bin/echo"] = program
    finished = bench.run().finished
    assert (finished.end, finished.killed, finished.started) == (None, True, True)


def test_phases_are_reported_in_order(bench):
    bench.run(compile=make_compile_step())
    assert bench.recorder.phases == [Phase.COMPILING, Phase.RUNNING]


def make_zip(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return packed.getvalue()
