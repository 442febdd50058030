"""The compile cache and the input cache: hits, misses, keys and concurrent use."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError
from accord.core.model.ids import UserName
from accord.core.model.languages import PRESETS
from accord.core.model.limits import Limits
from accord.core.model.result import Content, ErrorClass, Verdict, inline_content
from accord.core.model.spec import Source, Spec
from accord.executor.cache.compiled import FIELDS_NOT_IN_KEY, CompileCache
from accord.executor.cache.disk import DiskCache
from accord.executor.stopping import Stopped
from accord.executor.toolchains import SandboxSetup, Toolchains
from accord.ports.sandbox import Command, Mount
from tests.support.builders import make_compile_step, make_spec, make_step, make_task, make_task_id
from tests.support.scripted_sandbox import ScriptedProgram
from tests.support.virtual_cluster import VirtualCluster
from tests.unit.executor.run.test_replica import Bench, failure, make_zip, result

SOURCE = Source(files={"main.c": inline_content(b"int main")})
BUILT = ScriptedProgram(
    stderr=b"warning\n", files={"main": b"ELF", "o/x.o": b"o"}, modes={"main": 0o755}
)


@pytest.fixture
def bench(tmp_path):
    instance = Bench(tmp_path)
    instance.provider.acts["gcc"] = BUILT
    return instance


@pytest.fixture
def cluster(tmp_path) -> Iterator[VirtualCluster]:
    instance = VirtualCluster(tmp_path)
    yield instance
    instance.close()


def compile_count(bench: Bench) -> int:
    return sum(argv[0] == "gcc" for argv in bench.provider.runs)


def run(bench: Bench, user: str = "alice", **changes: Any):
    fields: dict[str, Any] = {"source": SOURCE, "compile": make_compile_step()}
    bench.user = UserName(user)
    return bench.run(**fields | changes)


def test_second_run_reuses_the_compiled_files(bench):
    first, second = result(run(bench)), result(run(bench))
    assert compile_count(bench) == 1
    assert bench.sandbox.files == {"main.c": b"int main", "main": b"ELF", "o/x.o": b"o"}
    assert bench.sandbox.modes["main"] == 0o755
    assert first.compile is not None
    assert not first.compile.cached
    assert second.compile == msgspec.structs.replace(first.compile, cached=True)
    assert second.verdict is Verdict.OK
    assert second.execute is not None


def test_long_compiler_output_comes_back_whole(bench):
    output = b"0123456789" * 9_000
    bench.provider.acts["gcc"] = ScriptedProgram(stdout=output, stderr=b"e" * 20_000)
    run(bench)
    run_end = run(bench)
    step = result(run_end).compile
    assert step is not None
    assert step.cached
    assert run_end.files[step.stdout.digest].read_bytes() == output
    assert run_end.files[step.stderr.digest].read_bytes() == b"e" * 20_000


def test_compile_error_is_cached(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(exit_code=1, stderr=b"main.c:1: error\n")
    spec: dict[str, Any] = {"language": "c", "compile": make_step(command=PRESETS["c"].compile)}
    run(bench, **spec)
    run_end = run(bench, **spec)
    assert compile_count(bench) == 1
    assert run_end.finished.started
    again = result(run_end)
    assert (again.verdict, again.execute) == (Verdict.COMPILE_ERROR, None)
    assert again.compile is not None
    assert again.compile.cached
    assert again.compile.stderr.inline == b"main.c:1: error\n"


@pytest.mark.parametrize(
    "changes",
    [
        {"user": "bob"},
        {"source": Source(files={"main.c": inline_content(b"int main2")})},
        {"source": Source(files={"other.c": inline_content(b"int main")})},
        {"source": Source(zip=inline_content(make_zip({"main.c": b"int main"})))},
        {"compile": make_compile_step(command=("gcc", "-O3", "main.c"))},
        {"compile": make_compile_step(args=("-O3",))},
        {"compile": make_compile_step(env={"CFLAGS": "-O3"})},
        {"compile": make_compile_step(stdin=inline_content(b"x"))},
        {"compile": make_compile_step(limits=Limits(wall=77))},
        {"language": "c"},
        {"execute": make_step(limits=Limits(disk=900 << 20))},
    ],
)
def test_different_compile_inputs_miss_the_cache(bench, changes):
    run(bench)
    result(run(bench, **changes))
    assert compile_count(bench) == 2


def test_fields_invisible_to_the_compiler_hit_the_cache(bench):
    run(bench)
    bench.provider.acts["cat"] = ScriptedProgram(echo_stdin=True)
    run(bench, execute=make_step(command=("cat",), stdin=inline_content(b"1")), outputs=("x",))
    run(bench, data=inline_content(make_zip({"test": b"1"})))
    assert compile_count(bench) == 1
    assert bench.sandbox.files["data/test"] == b"1"


CONTENT = {"digest": "x", "size": 1}
ENVIRONMENT = {"name": "x", "archive": CONTENT}
VALUES = (
    *(True, 7, "eHh4", ["x"], {"x": "x"}, CONTENT, {"x": CONTENT}),
    *([{"source": "x"}], ENVIRONMENT, {"directory": "x", "layers": []}),
)
"""Every field type accepts at least one of these; ``eHh4`` is also valid base64."""


def variants(
    value: msgspec.Struct, without: frozenset[str] = frozenset()
) -> Iterator[tuple[str, Any]]:
    """Yield a copy of ``value`` for each field, nested ones included, with that field changed."""
    for field in msgspec.structs.fields(value):
        current = getattr(value, field.name)
        if field.name in without:
            continue
        if isinstance(current, msgspec.Struct):
            others = [(f"{field.name}.{name}", other) for name, other in variants(current)]
        else:
            others = [(field.name, next(o for o in values_of(field.type) if o != current))]
        for name, other in others:
            yield name, msgspec.structs.replace(value, **{field.name: other})


def values_of(type_: Any) -> Iterator[Any]:
    for value in VALUES:
        with contextlib.suppress(msgspec.ValidationError):
            yield msgspec.convert(value, type_)


class OneToolchain(Toolchains):
    """Gives every task the same toolchain."""

    toolchain = SandboxSetup()

    def for_task(self, spec: Spec) -> SandboxSetup:
        return self.toolchain


def test_every_field_that_the_compile_step_can_see_is_in_the_key(bench, tmp_path):
    tools = OneToolchain((), tmp_path)
    compile_cache = CompileCache(bench.cache, bench.calls, tools)
    task = make_task(
        spec=make_spec(source=SOURCE, compile=make_compile_step(stdin=inline_content(b"x")))
    )
    keys = {"": compile_cache.key(task, 1)}
    for name, spec in variants(
        task.spec, FIELDS_NOT_IN_KEY | {"network"}
    ):  # with it nothing is cached
        keys[name] = compile_cache.key(msgspec.structs.replace(task, spec=spec), 1)
    for name, toolchain in variants(SandboxSetup()):
        tools.toolchain = toolchain
        keys[f"toolchain.{name}"] = compile_cache.key(task, 1)
    assert None not in keys.values()
    assert len(set(keys.values())) == len(keys)
    assert {"compile.limits.disk", "compile.env", "source.files", "language"} <= set(keys)


@pytest.mark.parametrize("owner", ["spec", "spec.source", "spec.compile", "spec.compile.limits"])
def test_a_field_that_is_new_is_in_the_key(bench, owner):
    def with_new(value: Any, path: list[str], new: int) -> Any:
        if path:
            inner = with_new(getattr(value, path[0]), path[1:], new)
            return msgspec.structs.replace(value, **{path[0]: inner})
        later = msgspec.defstruct("Later", [("new", int)], bases=(type(value),), kw_only=True)
        return later(**msgspec.structs.asdict(value), new=new)

    task = make_task(spec=make_spec(source=SOURCE, compile=make_compile_step()))
    one, two = (with_new(task, owner.split("."), new) for new in (1, 2))
    assert bench.tools.compile_cache.key(one, 1) != bench.tools.compile_cache.key(two, 1)


def test_fields_excluded_from_the_key_exist():
    assert set(Spec.__struct_fields__) >= FIELDS_NOT_IN_KEY


def test_another_toolchain_compiles_again(bench, tmp_path, monkeypatch):
    spec = make_spec(source=SOURCE, compile=make_compile_step())
    task, tools = make_task(spec=spec), Toolchains((), tmp_path)
    compile_cache = CompileCache(bench.cache, bench.calls, tools)
    before = compile_cache.key(task, 1)
    with monkeypatch.context() as upgraded:
        upgraded.setattr(Toolchains, "versions", {"c": "gcc 13"})
        assert before != compile_cache.key(task, 1)
    mounted = Toolchains((Mount(source="/opt/tool"),), tmp_path)
    assert CompileCache(bench.cache, bench.calls, mounted).key(task, 1) != before
    shared = Toolchains((Mount(source="/srv", writable=True),), tmp_path)
    assert CompileCache(bench.cache, bench.calls, shared).key(task, 1) is None


@pytest.mark.parametrize(
    "act",
    [
        ScriptedProgram(exit_code=1, limit="wall"),
        ScriptedProgram(exit_code=None, signal=9),
        ScriptedProgram(exit_code=1, limit="processes"),
    ],
)
def test_nondeterministic_failure_is_not_cached(bench, act):
    bench.provider.acts["gcc"] = act
    assert result(run(bench)).verdict is not Verdict.OK
    bench.provider.acts["gcc"] = BUILT
    assert result(run(bench)).verdict is Verdict.OK
    assert result(run(bench)).verdict is Verdict.OK
    assert compile_count(bench) == 2


def test_infrastructure_failure_is_not_cached(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(fails=SandboxError("The sandbox failed."))
    assert failure(run(bench)).error_class is ErrorClass.INTERNAL_FAIL
    bench.provider.acts["gcc"] = BUILT
    assert result(run(bench)).verdict is Verdict.OK


@pytest.mark.parametrize(
    "act",
    [
        ScriptedProgram(files={f"f{n}": b"" for n in range(10_001)}),
        ScriptedProgram(files={"large": bytes(1 << 19)}),
    ],
)
def test_oversized_work_directory_is_not_cached(bench, act):
    bench.provider.acts["gcc"] = act
    for _ in range(3):
        again = result(run(bench)).compile
        assert again is not None
        assert not again.cached
    assert compile_count(bench) == 3


def test_disabled_cache_stores_nothing(bench):
    off = DiskCache(bench.spool.replica_directory((make_task_id(1), 0)).parent / "off", 0)
    compile_cache = CompileCache(off, bench.calls, bench.tools.toolchains)
    bench.tools = msgspec.structs.replace(bench.tools, compile_cache=compile_cache)
    run(bench)
    run(bench)
    assert compile_count(bench) == 2


def test_a_damaged_entry_is_compiled_again(bench, tmp_path):
    run(bench)
    (path,) = (tmp_path / "cache").iterdir()
    path.write_bytes(path.read_bytes()[:-1])
    assert result(run(bench)).verdict is Verdict.OK
    result(run(bench))
    assert compile_count(bench) == 2


def test_cache_survives_a_restart(bench, tmp_path):
    run(bench)
    cache = DiskCache(tmp_path / "cache", 1 << 20)
    compile_cache = CompileCache(cache, bench.calls, bench.tools.toolchains)
    bench.tools = msgspec.structs.replace(bench.tools, compile_cache=compile_cache)
    run(bench)
    assert compile_count(bench) == 1


# -- concurrency -------------------------------------------------------------------------


def start_concurrently(
    cluster: VirtualCluster, act: ScriptedProgram, release: threading.Event, count: int = 8
):
    """Start ``count`` tasks of one program, each on its own slot. Compilation blocks until ``release``."""

    def compiler(command: Command) -> ScriptedProgram:
        return msgspec.structs.replace(act, until=release)

    acts: dict[str, ScriptedProgram | Callable[[Any], ScriptedProgram]] = {"gcc": compiler}
    acts["/bin/echo"] = ScriptedProgram(stdout=b"hello\n")
    _, provider = cluster.executor(acts, slots=count)
    spec = make_spec(source=SOURCE, compile=make_compile_step())
    ids = [cluster.add(spec=spec) for _ in range(count)]
    provider.wait_for(lambda s: len(s.sandboxes) == count)
    return provider, ids


def test_tasks_of_one_program_that_start_together_compile_once(cluster):
    release = threading.Event()
    provider, ids = start_concurrently(cluster, BUILT, release)
    release.set()
    tasks = [cluster.done(id_) for id_ in ids]
    assert {status_of(task) for task in tasks} == {Status.SUCCESS}
    assert sum(argv[0] == "gcc" for argv in provider.runs) == 1
    steps = [task.replicas[0].result.compile for task in tasks]
    assert sorted(step.cached for step in steps) == [False] + [True] * 7


def test_compile_limit_verdict_reaches_all_waiting_runs(cluster):
    release = threading.Event()
    _, ids = start_concurrently(cluster, ScriptedProgram(exit_code=1, limit="wall"), release)
    release.set()
    tasks = [cluster.done(id_) for id_ in ids]
    assert {task.replicas[0].result.verdict for task in tasks} == {Verdict.TIME_LIMIT}


def test_a_run_that_waits_for_another_s_compiler_can_be_cancelled(cluster):
    release = threading.Event()
    _, ids = start_concurrently(cluster, BUILT, release, count=2)
    cluster.judicator.cancel(ids[1])
    cluster.judicator.cancel(ids[0])
    assert {status_of(cluster.done(id_)) for id_ in ids} == {Status.CANCELLED}


def test_another_run_compiles_if_the_first_is_cancelled(cluster):
    release = threading.Event()
    provider, ids = start_concurrently(cluster, BUILT, release, count=3)
    provider.wait_for(lambda s: len(s.runs) == 1)
    compiling = next(sandbox for sandbox in provider.sandboxes if sandbox.commands)
    first = compiling.commands[0].env["ACCORD_TASK"]
    cluster.judicator.cancel(first)
    assert status_of(cluster.done(first)) is Status.CANCELLED
    release.set()
    others = [cluster.done(id_) for id_ in ids if id_ != first]
    assert {status_of(task) for task in others} == {Status.SUCCESS}
    assert sum(argv[0] == "gcc" for argv in provider.runs) == 2


# -- inputs ------------------------------------------------------------------------------


def test_an_input_of_several_tasks_is_fetched_once(bench):
    data = bytes(range(256)) * 400
    blob = bench.blobs.put(data)
    for _ in range(3):
        result(bench.run(source=Source(files={"a": blob})))
        assert bench.sandbox.files["a"] == data
    assert bench.blobs.reads == -(-len(data) // 1000)


def test_uncacheable_input_goes_straight_to_the_sandbox(bench):
    data = bytes(300_000)
    blob = bench.blobs.put(data)
    result(bench.run(source=Source(files={"a": blob})))
    assert bench.sandbox.files["a"] == data
    assert bench.cache_index.size == 0


def test_a_damaged_input_is_fetched_again(bench, tmp_path):
    data = b"x" * 5000
    blob = bench.blobs.put(data)
    result(bench.run(source=Source(files={"a": blob})))
    (path,) = (tmp_path / "cache").iterdir()
    path.write_bytes(path.read_bytes()[:-1] + b"y")
    result(bench.run(source=Source(files={"a": blob})))
    assert bench.sandbox.files["a"] == data
    assert bench.blobs.reads == 10


def test_input_with_wrong_digest_is_not_cached(bench):
    blob = bench.blobs.put(b"right" * 2000)
    bench.blobs.data[blob.digest] = b"wrong" * 2000
    failure(bench.run(source=Source(files={"a": blob})))
    assert bench.cache_index.size == 0


def start_fetch(
    bench: Bench, blob: Content, stop: threading.Event
) -> tuple[threading.Thread, list[bytes]]:
    """Read a blob in a new thread. Return the thread and its result list."""
    results: list[bytes] = []

    def read() -> None:
        try:
            results.append(b"".join(bench.tools.inputs.chunks(blob, stop)))
        except Stopped:
            results.append(b"stopped")

    thread = threading.Thread(target=read)
    thread.start()
    return thread, results


def test_concurrent_runs_fetch_an_input_once(bench):
    data = bytes(range(256)) * 40
    blob = bench.blobs.put(data)
    bench.blobs.gate.clear()
    first, first_results = start_fetch(bench, blob, threading.Event())
    bench.blobs.requested.wait()
    others = [start_fetch(bench, blob, threading.Event()) for _ in range(3)]
    stopped = threading.Event()
    last, stopped_results = start_fetch(bench, blob, stopped)
    bench.clock.wait_for_waiters(4)
    stopped.set()
    bench.clock.advance(1)
    last.join()
    assert stopped_results == [b"stopped"]
    bench.blobs.gate.set()
    for thread, results in ((first, first_results), *others):
        thread.join()
        assert results == [data]
    assert bench.blobs.reads == -(-len(data) // 1000)
