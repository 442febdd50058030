"""The cases of a task on several slots: side by side, in order, and never in the way of other tasks."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.model.errors import SandboxError
from accord.core.model.ids import RegistrationId
from accord.core.model.result import Failure, Result, Verdict, content
from accord.core.model.spec import Case, LinesAnswer, Source
from accord.executor.job_table import NEXT_TASK, Job, JobTable
from accord.executor.run.cases import preloads_of
from accord.executor.service import Slot
from accord.ports.reports import Assignment, Finished
from accord.ports.sandbox import Command
from accord.sandbox.guest.unzip import LARGEST_TEXT
from tests.support.builders import a_spec, a_step, a_task, a_task_id
from tests.support.scripted_sandbox import Act
from tests.unit.executor.run.test_replica import Bench

S1 = RegistrationId("s1")
SLOTS = 3


class Slots:
    """An executor's slots at work."""

    def __init__(self, root: Path) -> None:
        self.bench = Bench(root)
        self.sandbox = self.bench.sandbox
        self.jobs = JobTable(self.bench.clock, SLOTS)
        tools = msgspec.structs.replace(self.bench.tools, jobs=self.jobs)
        slots = [Slot(number, tools, lambda: None) for number in range(SLOTS)]
        self.threads = [threading.Thread(target=slot.run) for slot in slots]

    def assign(self, number: int, **spec: Any) -> None:
        task = a_task(id=a_task_id(number), spec=a_spec(**spec))
        self.jobs.assign([Assignment(task=task, number=0, registration=S1)])

    def cases(self, acts: Mapping[bytes, Act], **spec: Any) -> None:
        """Run a task with a case for each act. It is chosen by the input."""
        self.sandbox.acts["cat"] = by_input(acts)
        cases = tuple(Case(stdin=content(name), expected=content(name)) for name in acts)
        step = a_step(command=("cat",))
        self.assign(1, execute=step, expected=LinesAnswer(), cases=cases, **spec)

    def end(self, number: int = 1) -> Finished:
        """Wait for the end of a task."""
        job: Job = next(job for job in self.jobs.all() if job.key[0] == a_task_id(number))
        with self.jobs.fewer:
            assert self.jobs.fewer.wait_for(lambda: job.finished is not None, 30)
        assert job.finished is not None
        return job.finished

    def running(self, *names: str) -> None:
        """Wait until the boxes that are open have run these programs, and no other."""
        self.sandbox.wait_for(
            lambda sandbox: (
                sorted(c.argv[0] for b in sandbox.boxes if not b.closed for c in b.commands)
                == sorted(names)
            )
        )


def by_input(acts: Mapping[bytes, Act]) -> Callable[[Command], Act]:
    def act(command: Command) -> Act:
        assert command.stdin is not None
        return acts[os.pread(command.stdin, 100, 0)]

    return act


@pytest.fixture
def slots(tmp_path: Path) -> Iterator[Slots]:
    found = Slots(tmp_path)
    for thread in found.threads:
        thread.start()
    yield found
    found.jobs.stop_all()
    found.jobs.close()
    for thread in found.threads:
        thread.join(30)
    assert all(box.closed for box in found.sandbox.boxes)


def result(finished: Finished) -> Result:
    assert isinstance(finished.end, Result), finished.end
    return finished.end


def test_cases_use_the_free_slots_and_their_results_keep_the_order(slots: Slots) -> None:
    first, others = threading.Event(), threading.Event()
    acts = {
        b"1": Act(echo_stdin=True, until=first),
        b"2": Act(echo_stdin=True, until=others),
        b"3": Act(echo_stdin=True, until=others),
        b"4": Act(stdout=b"?"),
    }
    slots.cases(acts)
    slots.running("cat", "cat", "cat")
    assert slots.jobs.vacant() == SLOTS - 1, "the others are free for tasks"
    others.set()
    slots.running("cat")
    first.set()
    found = result(slots.end())
    assert [case.verdict for case in found.cases] == ["ok", "ok", "ok", "wrong_answer"]
    assert found.execute is not None
    assert found.execute.stdout.inline == b"123?"


@pytest.mark.parametrize(("names", "saved"), [(("a",), False), (("a", "b"), True)])
def test_each_case_finds_the_files_and_a_single_small_one_is_not_saved_for_that(
    slots: Slots, tmp_path: Path, names: tuple[str, ...], saved: bool
) -> None:
    ready = threading.Event()
    source = Source(files=dict.fromkeys(names, content(b"x")))
    slots.cases({name: Act(until=ready) for name in (b"1", b"2", b"3")}, source=source)
    slots.running("cat", "cat", "cat")
    assert [box.files for box in slots.sandbox.boxes] == [dict.fromkeys(names, b"x")] * 3
    assert any(tmp_path.rglob("prepared")) == saved
    ready.set()
    slots.end()


@pytest.mark.parametrize("quorum", [1, 2])
def test_replicas_that_are_compared_share_no_interpreter(slots: Slots, quorum: int) -> None:
    slots.cases({b"1": Act()}, min_quorum=quorum, target_replicas=quorum)
    slots.end()
    assert [one.own_interpreter for one in slots.sandbox.boxes[0].commands] == [quorum > 1]


def test_a_task_that_comes_gets_a_slot_at_once_and_the_case_is_run_again(slots: Slots) -> None:
    ready = threading.Event()
    slots.cases({name: Act(echo_stdin=True, until=ready) for name in (b"1", b"2", b"3")})
    slots.running("cat", "cat", "cat")
    slots.assign(2)
    assert result(slots.end(2)).verdict is Verdict.OK
    assert not ready.is_set()
    ready.set()
    assert [case.verdict for case in result(slots.end()).cases] == ["ok"] * 3
    assert slots.sandbox.runs.count(("cat",)) == 4


def test_a_slot_that_has_just_ended_a_task_waits_a_moment_for_the_next(slots: Slots) -> None:
    ready = threading.Event()
    slots.assign(2)
    slots.end(2)
    slots.cases({name: Act(echo_stdin=True, until=ready) for name in (b"1", b"2", b"3")})
    slots.running("cat")
    slots.bench.clock.wait_for_wait(NEXT_TASK)
    slots.running("cat")
    slots.bench.clock.advance(NEXT_TASK)
    slots.running("cat", "cat", "cat")
    ready.set()
    slots.end()


def test_the_first_failure_stops_the_cases_after_it_and_no_other(slots: Slots) -> None:
    first, never = threading.Event(), threading.Event()
    acts = {
        b"1": Act(echo_stdin=True, until=first),
        b"2": Act(stdout=b"?"),
        b"3": Act(echo_stdin=True, until=never),
        b"4": Act(echo_stdin=True, until=never),
    }
    slots.cases(acts, stop_at_failure=True)
    slots.running("cat")
    first.set()
    found = result(slots.end())
    assert [case.verdict for case in found.cases] == ["ok", "wrong_answer"]
    assert found.execute is not None
    assert found.execute.stdout.inline == b"1?"


def test_a_cancelled_task_stops_all_its_cases(slots: Slots) -> None:
    never = threading.Event()
    slots.cases({name: Act(until=never) for name in (b"1", b"2", b"3", b"4")})
    slots.running("cat", "cat", "cat")
    slots.jobs.cancel([(a_task_id(1), 0)], S1)
    assert slots.end().killed
    assert all(box.closed for box in slots.sandbox.boxes)


def test_a_box_that_fails_ends_the_whole_run_and_leaves_no_case_behind(slots: Slots) -> None:
    never = threading.Event()
    acts = {
        b"1": Act(until=never),
        b"2": Act(until=never),
        b"3": Act(fails=SandboxError("The box broke.")),
    }
    slots.cases(acts)
    end = slots.end().end
    assert isinstance(end, Failure)
    assert end.message == "The box broke."
    assert all(box.closed for box in slots.sandbox.boxes)


@pytest.mark.parametrize(
    ("program", "other", "cases", "found"),
    [
        ("import sys\nimport numpy as np\n", None, 3, "numpy"),
        ("def f():\n    from numpy.linalg import det\n", None, 3, "numpy"),
        ("import numpy", None, 2, ""),
        ("import numpy", "random.py", 3, ""),
        ("import numpyro\n# import numpy\n", None, 3, ""),
        pytest.param("\n" * 1_000_000, None, 3, "", id="empty lines"),
        pytest.param("import numpy" + " " * LARGEST_TEXT, None, 3, "", id="too long to read"),
    ],
)
def test_a_box_has_numpy_where_many_cases_import_it_and_nothing_else_can_be_meant(
    program: str, other: str | None, cases: int, found: str
) -> None:
    files = {"main.py": content(program.encode())} | ({other: content(b"x")} if other else {})
    spec = a_spec(source=Source(files=files), cases=(Case(),) * cases)
    assert preloads_of(spec, lambda _: [program.encode()]) == found
