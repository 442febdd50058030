"""Test cases run in parallel on free slots, keep their order and yield to other tasks."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from accord.config import Settings
from accord.core.grading.case_pack import TestSet as CaseSet
from accord.core.grading.case_pack import encode_pack, make_pack_ref
from accord.core.grading.function_tests import DEFAULT_TESTER
from accord.core.grading.groups import TestGroup as Group
from accord.core.model.errors import SandboxError
from accord.core.model.ids import RegistrationId
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import Failure, Result, Verdict, inline_content
from accord.core.model.spec import Case, ExpectedLines, Source
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.exposure_gate import MAX_WAIT_SECONDS, ExposureGate
from accord.executor.job import Job
from accord.executor.job_table import JobTable
from accord.executor.jobs.dispatcher import HELP_DELAY_SECONDS
from accord.executor.run.preload import ALL_MODULES, USUAL_MODULES, choose_preload
from accord.executor.slots.slot import Slot, SlotParts
from accord.executor.workers.messages import WorkerSetup
from accord.executor.workers.shared import SharedParts
from accord.ports.reports import AssignedReplica, FinishedReplica
from accord.ports.sandbox import Command, Preload
from accord.sandbox.guest.unzip import MAX_TEXT_BYTES
from tests.support.builders import make_problem, make_spec, make_step, make_task, make_task_id
from tests.support.clock import FakeIds
from tests.support.job_table import locked_state
from tests.support.scripted_sandbox import ScriptedProgram
from tests.support.thread_workers import ThreadLauncher
from tests.support.waiting import poll_until
from tests.unit.executor.run.test_replica import Bench

S1 = RegistrationId("s1")
SLOTS = 3


class Slots:
    """An executor's slots, each in its own thread."""

    def __init__(self, root: Path) -> None:
        self.bench = bench = Bench(root)
        self.provider = bench.provider
        self.jobs = JobTable(bench.clock, ExecutorResources(SLOTS, SLOTS, 0))
        self.launcher = ThreadLauncher(self.provider, bench.clock, FakeIds())
        self.launcher.configure(WorkerSetup(Settings(), root, bench.tools.toolchains, SLOTS))
        shared = SharedParts(
            blobs=bench.blobs,
            inputs=bench.tools.inputs,
            live_input=bench.live_input,
            ledger=bench.cache_index,
            calls=bench.calls,
            libraries=bench.tools.libraries,
            environments=bench.environments,
            toolchains=bench.tools.toolchains,
        )
        self.gate = gate = ExposureGate(bench.clock)
        parts = SlotParts(self.jobs, self.launcher, shared, bench.spool, gate, lambda: None)
        self.threads = [threading.Thread(target=Slot(n, parts).run) for n in range(SLOTS)]

    def assign(self, number: int, **spec: Any) -> None:
        task = make_task(id=make_task_id(number), spec=make_spec(**spec))
        with locked_state(self.jobs) as state:
            state.assign([AssignedReplica(task=task, number=0, registration=S1)])

    def cases(self, acts: Mapping[bytes, ScriptedProgram], **spec: Any) -> None:
        """Run a task with one test case per act. The case's stdin selects the act."""
        self.provider.acts["cat"] = by_input(acts)
        cases = tuple(
            Case(stdin=inline_content(name), expected=inline_content(name)) for name in acts
        )
        step = make_step(command=("cat",))
        self.assign(1, execute=step, expected=ExpectedLines(), cases=cases, **spec)

    def end(self, number: int = 1) -> FinishedReplica:
        """Wait for the end of a task."""
        with locked_state(self.jobs) as state:
            job: Job = next(job for job in state.all_jobs() if job.key[0] == make_task_id(number))
        with self.jobs._job_done:
            assert self.jobs._job_done.wait_for(lambda: job.finished is not None, 30)
        assert job.finished is not None
        return job.finished

    def running(self, *names: str) -> None:
        """Wait until the open sandboxes have run exactly these programs."""
        self.provider.wait_for(
            lambda provider: (
                sorted(c.argv[0] for b in provider.sandboxes if not b.closed for c in b.commands)
                == sorted(names)
            )
        )


def by_input(acts: Mapping[bytes, ScriptedProgram]) -> Callable[[Command], ScriptedProgram]:
    def act(command: Command) -> ScriptedProgram:
        assert command.stdin is not None
        return acts[os.pread(command.stdin, 100, 0)]

    return act


@pytest.fixture
def slots(tmp_path: Path) -> Iterator[Slots]:
    instance = Slots(tmp_path)
    for thread in instance.threads:
        thread.start()
    instance.bench.clock.wait_for_waiters(SLOTS)
    yield instance
    instance.jobs.stop_all()
    instance.jobs.close()
    for thread in instance.threads:
        thread.join(30)
    assert all(sandbox.closed for sandbox in instance.provider.sandboxes)


def result(finished: FinishedReplica) -> Result:
    assert isinstance(finished.end, Result), finished.end
    return finished.end


def test_cases_use_the_free_slots_and_their_results_keep_the_order(slots: Slots) -> None:
    first, others = threading.Event(), threading.Event()
    acts = {
        b"1": ScriptedProgram(echo_stdin=True, until=first),
        b"2": ScriptedProgram(echo_stdin=True, until=others),
        b"3": ScriptedProgram(echo_stdin=True, until=others),
        b"4": ScriptedProgram(stdout=b"?"),
    }
    slots.cases(acts)
    slots.running("cat", "cat", "cat")
    with locked_state(slots.jobs) as state:
        assert state.demand.vacant_slots() == SLOTS - 1, "the others are free for tasks"
    others.set()
    slots.running("cat")
    first.set()
    run_result = result(slots.end())
    assert [case.verdict for case in run_result.cases] == ["ok", "ok", "ok", "wrong_answer"]
    assert run_result.execute is not None
    assert run_result.execute.stdout.inline == b"123?"


@pytest.mark.parametrize(("names", "saved"), [(("a",), False), (("a", "b"), True)])
def test_each_case_gets_the_files_and_a_single_small_file_is_not_snapshotted(
    slots: Slots, tmp_path: Path, names: tuple[str, ...], saved: bool
) -> None:
    ready = threading.Event()
    source = Source(files=dict.fromkeys(names, inline_content(b"x")))
    slots.cases({name: ScriptedProgram(until=ready) for name in (b"1", b"2", b"3")}, source=source)
    slots.running("cat", "cat", "cat")
    assert [sandbox.files for sandbox in slots.provider.sandboxes] == [
        dict.fromkeys(names, b"x")
    ] * 3
    assert any(tmp_path.rglob("prepared")) == saved
    ready.set()
    slots.end()


@pytest.mark.parametrize("quorum", [1, 2])
def test_replicas_that_are_compared_share_no_interpreter(slots: Slots, quorum: int) -> None:
    slots.cases({b"1": ScriptedProgram()}, min_quorum=quorum, target_replicas=quorum)
    slots.end()
    assert [command.fresh_interpreter for command in slots.provider.sandboxes[0].commands] == [
        quorum > 1
    ]


def test_new_task_preempts_a_case_which_is_rerun(slots: Slots) -> None:
    ready = threading.Event()
    slots.cases(
        {name: ScriptedProgram(echo_stdin=True, until=ready) for name in (b"1", b"2", b"3")}
    )
    slots.running("cat", "cat", "cat")
    slots.assign(2)
    assert result(slots.end(2)).verdict is Verdict.OK
    assert not ready.is_set()
    ready.set()
    assert [case.verdict for case in result(slots.end()).cases] == ["ok"] * 3
    assert slots.provider.runs.count(("cat",)) == 4


def test_a_slot_that_has_just_ended_a_task_waits_for_the_next(slots: Slots) -> None:
    ready = threading.Event()
    slots.assign(2)
    slots.end(2)
    slots.cases(
        {name: ScriptedProgram(echo_stdin=True, until=ready) for name in (b"1", b"2", b"3")}
    )
    slots.running("cat")
    slots.bench.clock.wait_for_wait(HELP_DELAY_SECONDS)
    slots.running("cat")
    slots.bench.clock.advance(HELP_DELAY_SECONDS)
    slots.running("cat", "cat", "cat")
    ready.set()
    slots.end()


def test_the_first_failure_stops_the_cases_after_it_and_no_other(slots: Slots) -> None:
    first, never = threading.Event(), threading.Event()
    acts = {
        b"1": ScriptedProgram(echo_stdin=True, until=first),
        b"2": ScriptedProgram(stdout=b"?"),
        b"3": ScriptedProgram(echo_stdin=True, until=never),
        b"4": ScriptedProgram(echo_stdin=True, until=never),
    }
    slots.cases(acts, stop_at_failure=True)
    slots.running("cat")
    first.set()
    run_result = result(slots.end())
    assert [case.verdict for case in run_result.cases] == ["ok", "wrong_answer"]
    assert run_result.execute is not None
    assert run_result.execute.stdout.inline == b"1?"


def test_the_total_timeout_ends_the_cases_with_a_time_limit(slots: Slots) -> None:
    acts = {name: ScriptedProgram(echo_stdin=True, wall_time=1.0) for name in (b"1", b"2", b"3")}
    acts |= {name: ScriptedProgram(until=threading.Event()) for name in (b"4", b"5")}
    slots.cases(acts, total_timeout=1.5)
    run_result = result(slots.end())
    assert [case.verdict for case in run_result.cases] == ["ok", "ok", "time_limit"]
    assert run_result.verdict == "time_limit"


@pytest.mark.parametrize(
    ("field", "outcomes", "run_count"),
    [
        ("max_initial_timeouts", "TWTPP", 3),
        ("max_initial_timeouts", "TPTTP", 5),
        ("max_timeouts", "TPTTP", 3),
        ("max_timeouts", "TPPPT", 5),
    ],
)
def test_too_many_timeouts_skip_the_rest(slots: Slots, field, outcomes, run_count) -> None:
    programs = {
        "P": ScriptedProgram(echo_stdin=True),
        "W": ScriptedProgram(stdout=b"?"),
        "T": ScriptedProgram(limit="wall"),
    }
    slots.cases({b"%d" % n: programs[kind] for n, kind in enumerate(outcomes)}, **{field: 2})
    run_result = result(slots.end())
    assert len(run_result.cases) == run_count
    assert ("timed out" in str(run_result.feedback)) == (run_count < len(outcomes))


def test_a_lent_case_of_a_failed_group_does_not_count(slots: Slots) -> None:
    first = threading.Event()
    acts = {b"%d" % n: ScriptedProgram(echo_stdin=True) for n in range(4)}
    slots.provider.acts["cat"] = by_input(acts | {b"0": ScriptedProgram(until=first)})
    cases = tuple(Case(stdin=inline_content(name), expected=inline_content(name)) for name in acts)
    tests = CaseSet(cases=cases, groups=(Group(number=3, stop_at_failure=True), Group(number=1)))
    pack = inline_content(b"".join(encode_pack(tests, lambda _: ())))
    slots.assign(1, execute=make_step(command=("cat",)), case_pack=make_pack_ref(tests, pack))
    poll_until(lambda: len(slots.provider.runs) == len(acts))
    first.set()
    run_result = result(slots.end())
    assert [(case.index, case.verdict) for case in run_result.cases] == [
        (None, "wrong_answer"),
        (3, "ok"),
    ]
    assert (run_result.points, run_result.group_points) == (1, {0: 0, 1: 1})


def test_a_cancelled_task_stops_all_its_cases(slots: Slots) -> None:
    never = threading.Event()
    slots.cases({name: ScriptedProgram(until=never) for name in (b"1", b"2", b"3", b"4")})
    slots.running("cat", "cat", "cat")
    with locked_state(slots.jobs) as state:
        state.cancel([(make_task_id(1), 0)], S1)
    assert slots.end().killed
    assert all(sandbox.closed for sandbox in slots.provider.sandboxes)


def test_sandbox_failure_ends_the_run_and_all_its_cases(slots: Slots) -> None:
    never = threading.Event()
    acts = {
        b"1": ScriptedProgram(until=never),
        b"2": ScriptedProgram(until=never),
        b"3": ScriptedProgram(fails=SandboxError("The box broke.")),
    }
    slots.cases(acts)
    end = slots.end().end
    assert isinstance(end, Failure)
    assert end.message == "The box broke."
    assert all(sandbox.closed for sandbox in slots.provider.sandboxes)


@pytest.mark.parametrize(
    ("program", "other", "cases", "expected"),
    [
        ("import sys\nimport numpy as np\n", None, 3, "numpy"),
        ("def f():\n    from numpy.linalg import det\n", None, 3, "numpy"),
        ("import numpy", None, 2, ""),
        ("import numpy", "random.py", 3, ""),
        ("import numpy", "numpy/__init__.py", 3, ""),
        ("import numpy", "solution.py", 3, "numpy"),
        ("import numpyro\n# import numpy\n", None, 3, ""),
        pytest.param("\n" * 1_000_000, None, 3, "", id="empty lines"),
        pytest.param("import numpy" + " " * MAX_TEXT_BYTES, None, 3, "", id="too long to read"),
    ],
)
def test_numpy_is_preloaded_if_many_cases_import_it_unambiguously(
    program: str, other: str | None, cases: int, expected: str
) -> None:
    files = {"main.py": inline_content(program.encode())} | (
        {other: inline_content(b"x")} if other else {}
    )
    spec = make_spec(language="python", source=Source(files=files), cases=(Case(),) * cases)
    assert "".join(choose_preload(spec, lambda _: [program.encode()]).imported) == expected


@pytest.mark.parametrize(
    ("runs", "verdict"),
    [
        ([ScriptedProgram(peak_memory=50 * MIB)], Verdict.OK),
        ([ScriptedProgram(peak_memory=65 * MIB, limit="memory")], Verdict.MEMORY_LIMIT),
        (
            [ScriptedProgram(peak_memory=63 * MIB), ScriptedProgram(limit="memory")],
            Verdict.MEMORY_LIMIT,
        ),
        (
            [ScriptedProgram(peak_memory=63 * MIB, exit_code=1), ScriptedProgram()],
            Verdict.RUNTIME_ERROR,
        ),
    ],
)
@pytest.mark.parametrize("case_count", [0, 1])
def test_a_run_without_preloading_decides_a_close_memory_verdict(
    slots: Slots,
    monkeypatch: pytest.MonkeyPatch,
    runs: list[ScriptedProgram],
    verdict: Verdict,
    case_count: int,
) -> None:
    preload = Preload(cached=("typing",))
    monkeypatch.setattr("accord.executor.run.case.choose_preload", lambda *_: preload)
    monkeypatch.setattr("accord.executor.run.replica.choose_preload", lambda *_: preload)
    remaining = iter(runs)
    slots.provider.acts["cat"] = lambda _: next(remaining)
    step = make_step(command=("cat",), limits=Limits(memory=64 * MIB))
    slots.assign(1, execute=step, cases=(Case(),) * case_count)
    assert result(slots.end()).verdict is verdict
    assert slots.provider.preloads == [preload, Preload()][: len(runs)]


def test_numpy_is_preloaded_beside_the_runner_of_a_single_function_test() -> None:
    files = {"main.py": inline_content(b"pass"), "prelude.py": inline_content(b"import numpy")}
    spec = make_spec(
        source=Source(files=files),
        cases=(Case(test=inline_content(b"assert f()")),),
        interactor=DEFAULT_TESTER,
    )
    preload = choose_preload(spec, lambda content: [content.inline or b""])
    assert {"numpy", "accord_program"} <= set(preload.imported)
    assert "typing" in preload.cached


@pytest.mark.parametrize(
    ("program", "cases", "mebibytes", "expected"),
    [
        (b"from typing import List", 2, 32, USUAL_MODULES),
        (b"import sys, fractions", 2, 32, ALL_MODULES),
        (b"import sys\nstring = input()", 2, 32, ()),
        (b"import typing", 1, 32, USUAL_MODULES),
        (b"from statistics import *", 0, 32, ALL_MODULES),
        (b"import sys", 0, 32, ()),
        (b"import typing", 2, 16, ()),
    ],
)
def test_modules_are_cached_where_that_pays_off(
    program: bytes, cases: int, mebibytes: int, expected: tuple[str, ...]
) -> None:
    step = make_step(limits=Limits(memory=mebibytes * MIB))
    source = Source(files={"main.py": inline_content(program)})
    spec = make_spec(language="python", source=source, execute=step, cases=(Case(),) * cases)
    assert choose_preload(spec, lambda _: [program]).cached == expected


@pytest.mark.parametrize(
    "fields",
    [{"network": True}, {"live_input": True}, {"execute": make_step(limits=Limits(wall=61))}],
)
def test_a_single_run_that_must_not_be_repeated_gets_no_cache(fields: dict[str, Any]) -> None:
    source = Source(files={"main.py": inline_content(b"import typing")})
    usual, special = (make_spec(language="python", source=source, **own) for own in ({}, fields))

    assert choose_preload(usual, lambda _: [b"import typing"]).is_optional
    assert choose_preload(special, lambda _: [b"import typing"]) == Preload()


def submit_with_samples(slots: Slots, number: int, acts: Mapping[bytes, ScriptedProgram]) -> None:
    """Submit to a problem whose first two test cases are samples."""
    slots.provider.acts["cat"] = by_input(acts)
    tests = CaseSet(
        cases=tuple(Case(stdin=inline_content(name)) for name in acts),
        groups=(Group(sample=True, number=2), Group(number=len(acts) - 2)),
    )
    pack = inline_content(b"".join(encode_pack(tests, lambda _: ())))
    slots.assign(
        number,
        execute=make_step(command=("cat",)),
        case_pack=make_pack_ref(tests, pack),
        problem=make_problem(samples=2),
    )


def test_hidden_cases_start_after_all_samples_and_then_use_the_free_slots(slots: Slots) -> None:
    samples, hidden = threading.Event(), threading.Event()
    acts = {b"%d" % n: ScriptedProgram(until=samples if n < 2 else hidden) for n in range(5)}
    submit_with_samples(slots, 1, acts)
    slots.running("cat", "cat")
    assert len(slots.provider.sandboxes) == 2
    samples.set()
    slots.running("cat", "cat", "cat")
    hidden.set()
    assert len(result(slots.end()).cases) == 5
    owners = [sandbox.user for sandbox in slots.provider.sandboxes]
    assert not set(owners[:2]) & set(owners[2:])


@pytest.mark.parametrize("is_hidden", [False, True])
def test_cancelled_submission_has_started_only_once_a_hidden_case_has(
    slots: Slots, is_hidden: bool
) -> None:
    blocked = ScriptedProgram(until=threading.Event())
    sample = ScriptedProgram() if is_hidden else blocked
    submit_with_samples(slots, 1, {b"0": sample, b"1": sample, b"2": blocked})
    poll_until(lambda: len(slots.provider.runs) == 2 + is_hidden)
    with locked_state(slots.jobs) as state:
        state.cancel([(make_task_id(1), 0)], S1)
    finished = slots.end()
    assert (finished.killed, finished.started) == (True, is_hidden)


def test_submission_that_waits_too_long_for_a_visible_run_is_handed_back(slots: Slots) -> None:
    slots.provider.acts["sleep"] = ScriptedProgram(until=threading.Event())
    slots.assign(1, execute=make_step(command=("sleep",)))
    slots.running("sleep")
    submit_with_samples(slots, 2, {b"%d" % n: ScriptedProgram() for n in range(3)})
    poll_until(lambda: slots.gate._waiting)
    slots.bench.clock.advance(MAX_WAIT_SECONDS + 1)
    finished = slots.end(2)
    assert (finished.end, finished.killed, finished.started) == (None, False, False)
    assert len(slots.provider.sandboxes) == 3
