"""A fault of the machine never becomes a verdict, and a program cannot use that to escape its own."""

from __future__ import annotations

import msgspec
import pytest

from accord.core.lifecycle.status import Status, status_of
from accord.core.model.languages import PRESETS
from accord.core.model.policy import Policy
from accord.core.model.result import ErrorClass, Verdict, inline_content
from accord.core.model.spec import Case, CustomChecker, Interactor, Redundancy, RetryRule, Source
from accord.executor import service
from accord.executor.cache.compiled import CompileCache
from accord.executor.run.replica import run_replica
from accord.executor.toolchains import SETTLE_SECONDS, Toolchains
from accord.system.clock import SystemClock
from tests.support.builders import make_compile_step, make_spec, make_step
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.virtual_cluster import VirtualCluster
from tests.support.waiting import poll_until
from tests.unit.executor.run.test_checked import packed_spec
from tests.unit.executor.run.test_replica import Bench, failure, result

replace = msgspec.structs.replace
KILLED = ScriptedProgram(signal=9)
VICTIM = make_step(command=("victim",))
SOURCE = Source(files={"main.c": inline_content(b"int main")})


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


@pytest.fixture
def cluster(tmp_path):
    instance = VirtualCluster(tmp_path, Policy(initial_retry_delay=0.001))
    yield instance
    instance.close()


def run_repeatable(bench, **spec):
    run = bench.assign(**spec)
    run.assignment = replace(run.assignment, may_repeat=True)
    return run_replica(run)


@pytest.mark.parametrize(
    "spec",
    [
        {"execute": VICTIM},
        {"execute": VICTIM, "cases": (Case(),)},
        {"compile": VICTIM},
        {"expected": CustomChecker(execute=VICTIM)},
        {"interactor": Interactor(execute=VICTIM)},
    ],
    ids=["run", "test case", "compile", "checker", "interactor"],
)
def test_a_killed_step_gives_no_verdict(bench, spec):
    bench.provider.acts["victim"] = KILLED
    assert failure(run_repeatable(bench, **spec)).error_class is ErrorClass.INTERRUPTED


def test_the_killed_checker_of_a_problem_is_not_blamed(bench):
    bench.provider.acts["victim"] = KILLED
    spec = packed_spec(bench, "sums", expected=CustomChecker(execute=VICTIM))
    assert failure(run_repeatable(bench, **spec)).error_class is ErrorClass.INTERRUPTED


def test_a_submission_gets_no_second_try_by_printing_that_it_was_killed(bench):
    bench.provider.acts["victim"] = ScriptedProgram(stdout=b"guess", stderr=b"Killed\n")
    spec = packed_spec(bench, "sums") | {"execute": VICTIM}
    assert result(run_repeatable(bench, **spec)).verdict is Verdict.WRONG_ANSWER


@pytest.mark.parametrize(
    "program",
    [
        ScriptedProgram(signal=15),
        ScriptedProgram(exit_code=137),
        ScriptedProgram(
            exit_code=1, stderr=b"gcc: fatal error: Killed signal terminated program cc1"
        ),
        ScriptedProgram(exit_code=1, stdout=b"clang: error: unable to execute command: Killed\n"),
        ScriptedProgram(exit_code=1, stderr=b"linking with `cc` failed: signal: 9 (SIGKILL)"),
        ScriptedProgram(exit_code=1, saw_oom_kill=True),
        ScriptedProgram(exit_code=126, stderr=b"accord: cannot run 'gcc': Input/output error\n"),
        ScriptedProgram(exit_code=126, stderr=b"bash: line 1: gcc: Cannot allocate memory\n"),
    ],
)
def test_the_error_of_an_interrupted_compiler_is_not_cached(bench, program):
    bench.provider.acts["gcc"] = program
    spec = {"source": SOURCE, "compile": make_compile_step()}
    assert failure(run_repeatable(bench, **spec)).error_class is ErrorClass.INTERRUPTED
    bench.provider.acts["gcc"] = ScriptedProgram()
    assert result(run_repeatable(bench, **spec)).verdict is Verdict.OK


@pytest.mark.parametrize(
    "script", [ScriptedProgram(exit_code=1), ScriptedProgram(stderr=b"Killed\n")]
)
def test_a_build_script_that_may_hide_a_killed_compiler_is_not_cached(bench, script):
    spec = {"source": SOURCE, "compile": make_compile_step()}
    bench.provider.acts["gcc"] = script
    run_repeatable(bench, **spec)
    bench.provider.acts["gcc"] = ScriptedProgram()
    step = result(run_repeatable(bench, **spec)).compile
    assert step is not None
    assert not step.cached


@pytest.mark.parametrize(
    "program",
    [
        ScriptedProgram(signal=9, limit="memory"),
        ScriptedProgram(signal=11),
        ScriptedProgram(exit_code=1, stderr=b'puts("Killed");'),
        ScriptedProgram(stderr=b"Killed\n"),
    ],
)
def test_other_outcomes_are_not_repeated(bench, program):
    bench.provider.acts["victim"] = program
    result(run_repeatable(bench, execute=VICTIM))


@pytest.mark.parametrize(
    ("spec", "runs"),
    [
        ({}, 3),
        ({"redundancy": Redundancy(max_error_replicas=1)}, 3),
        (
            {
                "redundancy": Redundancy(
                    max_total_replicas=2, max_success_replicas=1, max_error_replicas=1
                )
            },
            2,
        ),
        ({"retry": {"interrupted": RetryRule(attempts=0)}}, 1),
    ],
)
def test_a_program_that_kills_itself_gets_its_verdict(cluster, spec, runs):
    cluster.executor({"victim": KILLED})
    task = cluster.done(cluster.add(spec=make_spec(execute=VICTIM, **spec)))
    assert (status_of(task), len(task.replicas)) == (Status.RUN_FAILED, runs)


@pytest.fixture
def compiler(bench, tmp_path):
    """A file of the bench's C toolchain. The compiler works while it exists, except on main.c with "bad"."""
    path = tmp_path / "toolchain" / "lib" / "cc1"
    path.parent.mkdir(parents=True)
    path.touch()

    def compile_source(command):
        is_bad = b"bad" in bench.sandbox.files.get("main.c", b"")
        is_probe = "--version" in command.argv
        return ScriptedProgram(exit_code=int(not is_probe and (is_bad or not path.exists())))

    bench.provider.acts |= {"gcc": compile_source, "./main": ScriptedProgram()}
    presets = {"c": replace(PRESETS["c"], mounts=(str(path.parents[1]),))}
    bench.clock.set_now(SystemClock().now() - 1)
    toolchains = Toolchains((), tmp_path, presets, clock=bench.clock)
    toolchains.probe(bench.provider, 1)
    cache = CompileCache(bench.cache, bench.calls, toolchains)
    bench.tools = replace(bench.tools, toolchains=toolchains, compile_cache=cache)
    return path


def compile_after(bench, seconds, text=b"good"):
    bench.clock.advance(2)
    bench.clock.set_now(SystemClock().now() + seconds)
    source = Source(files={"main.c": inline_content(text)})
    return bench.run(language="c", source=source, compile=make_step(command=PRESETS["c"].compile))


def test_a_broken_compiler_gives_no_verdict_and_its_error_is_forgotten(bench, compiler):
    assert result(compile_after(bench, 60, b"bad")).verdict is Verdict.COMPILE_ERROR
    compiler.unlink()
    for _ in range(2):
        broken = failure(compile_after(bench, 60))
        assert broken.error_class is ErrorClass.TOOLCHAIN_FAIL
        assert "A correct c program fails" in broken.message
    compiler.touch()
    assert result(compile_after(bench, 0)).verdict is Verdict.OK


def test_an_error_during_an_upgrade_is_not_trusted(bench, compiler):
    compiler.with_name("new").touch()
    assert failure(compile_after(bench, 0, b"bad")).error_class is ErrorClass.TOOLCHAIN_FAIL
    assert result(compile_after(bench, SETTLE_SECONDS + 1, b"bad")).verdict is Verdict.COMPILE_ERROR


def test_a_changed_compiler_compiles_again(bench, compiler):
    def is_cached():
        step = result(compile_after(bench, 60)).compile
        return step and step.cached

    assert [is_cached(), is_cached()] == [False, True]
    compiler.write_text("another version")
    assert not is_cached()


def test_a_running_executor_reports_and_uses_an_upgraded_language(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(service, "SETTLE_SECONDS", 0.01)
    (tmp_path / "toolchain").mkdir()
    provider = ScriptedSandboxProvider({"gcc": ScriptedProgram(stdout=b"gcc 12")})
    presets = {"c": replace(PRESETS["c"], mounts=("~/toolchain",))}
    cluster.executor(provider, presets=presets)
    provider.acts["gcc"] = ScriptedProgram(stdout=b"gcc 13")
    (tmp_path / "toolchain" / "gcc-13").touch()

    def languages():
        return [executor.info.languages for executor in cluster.store.executors()]

    poll_until(lambda: languages() == [{"c": "gcc 13"}])
    spec = make_spec(language="c", execute=make_step(command=("gcc",)))
    (replica,) = cluster.done(cluster.add(spec=spec)).replicas
    assert replica.result.toolchain.version == "gcc 13"
