"""Conformance tests for ``ports.judicator``, run against the service directly and over RPC.

Subclass ``JudicatorSuite`` under a name that pytest collects and provide the fixtures ``judicator``
(started, and new for each test) and ``clock`` (the FakeClock that the service waits on).
"""

from __future__ import annotations

import hashlib
import math
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
import pytest

from accord.apps.autoscale.client import PoolStub
from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model.course import CourseChange
from accord.apps.problems.model.problem import (
    Audience,
    ProblemPack,
    ProblemQuery,
    ProblemVersion,
    RejudgeProgress,
    move_to_version,
)
from accord.apps.problems.model.roster import Roster
from accord.apps.problems.model.scores import ScoresQuery
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import (
    AlreadyDone,
    Invalid,
    KeyReused,
    NameTaken,
    NotDone,
    NotFound,
    NotRegistered,
    Superseded,
    TooLarge,
    Unavailable,
)
from accord.core.model.ids import (
    BatchId,
    Digest,
    ExecutorName,
    ProblemName,
    RegistrationId,
    TaskId,
    TokenId,
    UserName,
)
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, MIB, Limits
from accord.core.model.replica import Phase
from accord.core.model.result import (
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.spec import (
    Case,
    Comparator,
    CsvFormat,
    CustomChecker,
    ExactComparator,
    ExpectedLines,
    FilesComparator,
    JsonComparator,
    JsonFormat,
    LinesComparator,
    NumbersComparator,
    ProgramComparator,
    Redundancy,
    Requirements,
    RetryRule,
    Secret,
    SizeFormat,
    Source,
    TokensComparator,
)
from accord.core.model.task import NewTask
from accord.core.model.user import Role, Token, User, hash_token
from accord.core.scheduling.activity import RunCategory
from accord.core.scheduling.executor import MAX_PREFETCH_PER_SLOT, Credit, ExecutorState, Isolation
from accord.ports.judicator import ClusterStats, Judicator
from accord.ports.reports import (
    AssignedReplica,
    FinishedReplica,
    HeldReplica,
    LiveInput,
    ReportResponse,
)
from accord.ports.store import Chunk
from tests.support.builders import spec_from_preset
from tests.support.clock import FakeClock
from tests.support.judicator_helpers import (
    LONG_POLL_SECONDS,
    UNKNOWN_TASK_ID,
    BackgroundCall,
    FakeExecutor,
    make_result,
    make_step,
    make_task_request,
    task_names,
)
from tests.support.open_calls import OpenCalls
from tests.support.suites.batch_suite import BatchSuite
from tests.support.suites.redundancy_suite import RedundancySuite

TOO_MANY_SECRETS = {f"A{number}": Secret(secret="") for number in range(101)}


def _redundancy_fields(**policy: Any) -> dict[str, Any]:
    """Task fields that require two matching results."""
    fields = {"min_quorum": 2, "target_replicas": 2, **policy}
    return {"redundancy": Redundancy(**fields)}


def _comparator_fields(comparator: Comparator, **changes: Any) -> dict[str, Any]:
    """Task fields that require two results matching under this comparator, with output files."""
    return {"outputs": ("**",), **_redundancy_fields(comparator=comparator), **changes}


def _make_program_comparator(**step: Any) -> ProgramComparator:
    return ProgramComparator(execute=make_step(**step))


class _Adding:
    def test_ping_returns_the_store_time(self, judicator: Judicator, clock: FakeClock) -> None:
        clock.advance(3)
        assert judicator.ping().now == pytest.approx(clock.now())

    def test_a_new_task_is_pending_and_reads_back_as_it_was_sent(
        self, judicator: Judicator
    ) -> None:
        new = make_task_request(
            name="first",
            labels={"app": "x"},
            priority=7,
            source=Source(files={"src/main.py": inline_content(b"\xff\x00bytes")}),
            execute=make_step(
                command="cat", args=("-n",), env={"A": "1"}, stdin=inline_content(b"in")
            ),
        )

        (task,) = judicator.add([new])

        view = judicator.get(task.id)
        assert view.status is Status.PENDING
        assert view.task == task
        assert (task.user, task.name, task.labels, task.priority, task.spec) == (
            new.user,
            new.name,
            new.labels,
            new.priority,
            new.spec,
        )

    def test_tasks_are_added_in_order_with_rising_ids(self, judicator: Judicator) -> None:
        tasks = judicator.add([make_task_request(name=str(i)) for i in range(100)])
        assert task_names(tasks) == [str(i) for i in range(100)]
        assert [t.id for t in tasks] == sorted({t.id for t in tasks})

    def test_add_accepts_zero_tasks_but_not_101(self, judicator: Judicator) -> None:
        assert judicator.add([]) == []
        with pytest.raises(Invalid):
            judicator.add([make_task_request()] * 101)

    @pytest.mark.parametrize(
        ("changes", "field"),
        [
            ({"user": ""}, "user"),
            ({"user": "../x"}, "user"),
            ({"name": "line\nbreak"}, "name"),
            ({"name": "x" * 257}, "name"),
            ({"priority": 101}, "priority"),
            ({"priority": -101}, "priority"),
            ({"labels": {str(i): "" for i in range(33)}}, "labels"),
            ({"labels": {"k" * 129: ""}}, "labels"),
            ({"labels": {"k": "v" * 129}}, "labels.k"),
            ({"key": ""}, "key"),
            ({"language": "cobol"}, "language"),
            ({"execute": make_step(command=())}, "execute.command"),
            ({"execute": make_step(command="")}, "execute.command"),
            ({"execute": make_step(args=("a\0b",))}, "execute.args.0"),
            ({"execute": make_step(env={"A=B": ""})}, "execute.env"),
            (
                {
                    "execute": make_step(
                        limits=msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, wall=float("nan"))
                    )
                },
                "execute.limits.wall",
            ),
            (
                {
                    "execute": make_step(
                        limits=msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, memory=1 << 50)
                    )
                },
                "execute.limits.memory",
            ),
            ({"compile": make_step(command="")}, "compile.command"),
            ({"source": Source(files={"../x": inline_content(b"")})}, "source.files"),
            ({"source": Source(files={"/etc/x": inline_content(b"")})}, "source.files"),
            ({"source": Source(files={"a//b": inline_content(b"")})}, "source.files"),
            ({"source": Source(files={"a\0b": inline_content(b"")})}, "source.files"),
            (
                {"source": Source(files={"a": inline_content(b""), "a/b": inline_content(b"")})},
                "source.files",
            ),
            (
                {"source": Source(files={str(i): inline_content(b"") for i in range(1001)})},
                "source.files",
            ),
            ({"outputs": ("../*",)}, "outputs"),
            ({"requires": Requirements(isolation="magic")}, "requires.isolation"),
            ({"requires": Requirements(cpus=0)}, "requires.cpus"),
            ({"requires": Requirements(language_version="3")}, "requires.language_version"),
            (
                {"language": "python", "requires": Requirements(language_version=">=3")},
                "requires.language_version",
            ),
            ({"execute": make_step(env=TOO_MANY_SECRETS)}, "execute.env"),
            ({"deadline": -1.0}, "deadline"),
            ({"redundancy": Redundancy(distinct="planet")}, "redundancy.distinct"),
            ({"redundancy": Redundancy(max_error_replicas=0)}, "redundancy.max_error_replicas"),
            (_redundancy_fields(min_quorum=3), "redundancy.min_quorum"),
            (_redundancy_fields(target_replicas=7), "redundancy.target_replicas"),
            (_redundancy_fields(max_success_replicas=11), "redundancy.max_success_replicas"),
            (_redundancy_fields(max_error_replicas=11), "redundancy.max_error_replicas"),
            (_redundancy_fields(max_total_replicas=101), "redundancy.max_total_replicas"),
            (_redundancy_fields(max_lost_replicas=101), "redundancy.max_lost_replicas"),
            (_redundancy_fields(delay_bound=math.inf), "redundancy.delay_bound"),
            (_redundancy_fields(delay_bound=0.0), "redundancy.delay_bound"),
            (_redundancy_fields(delay_bound=59.5), "redundancy.delay_bound"),
            (
                {**_redundancy_fields(delay_bound=119.5), "compile": make_step()},
                "redundancy.delay_bound",
            ),
            (_redundancy_fields(homogeneous="planet"), "redundancy.homogeneous"),
            ({"check": (SizeFormat(),) * 11}, "check"),
            ({"check": (JsonFormat(file="a"),), "outputs": ()}, "check.0.file"),
            ({"check": (SizeFormat(), JsonFormat(file="../a"))}, "check.1.file"),
            ({"check": (SizeFormat(min=2, max=1),)}, "check.0.max"),
            ({"check": (CsvFormat(columns=()),)}, "check.0.columns"),
            ({"expected": ExpectedLines()}, "expected.text"),
            (
                {"expected": CustomChecker(execute=make_step(command=""))},
                "expected.execute.command",
            ),
            ({"cases": (Case(),) * 101}, "cases"),
            ({"cases": (Case(points=math.nan),)}, "cases.0.points"),
            ({"cases": (Case(name="a\nb"),)}, "cases.0.name"),
            (
                {"cases": (Case(limits=Limits(wall=1e9)),)},
                "cases.0.limits.wall",
            ),
            (_redundancy_fields(min_quorum=1, adaptive=True), "redundancy.adaptive"),
            (_comparator_fields(NumbersComparator(abs=-1.0)), "redundancy.comparator.abs"),
            (_comparator_fields(NumbersComparator(rel=math.nan)), "redundancy.comparator.rel"),
            (_comparator_fields(NumbersComparator(rel=math.inf)), "redundancy.comparator.rel"),
            (_comparator_fields(FilesComparator(paths=())), "redundancy.comparator.paths"),
            (_comparator_fields(FilesComparator(paths=("../x",))), "redundancy.comparator.paths"),
            (
                _comparator_fields(FilesComparator(paths=("x",) * 101)),
                "redundancy.comparator.paths",
            ),
            (
                _comparator_fields(FilesComparator(paths=("x",)), outputs=()),
                "redundancy.comparator.paths",
            ),
            (
                _comparator_fields(FilesComparator(paths=("a/x",)), outputs=("*",)),
                "redundancy.comparator.paths",
            ),
            (
                _comparator_fields(_make_program_comparator(command="")),
                "redundancy.comparator.execute.command",
            ),
            (
                _comparator_fields(_make_program_comparator(env={"A=": ""})),
                "redundancy.comparator.execute.env",
            ),
            (
                _comparator_fields(
                    _make_program_comparator(
                        limits=msgspec.structs.replace(DEFAULT_EXECUTE_LIMITS, wall=1e9)
                    )
                ),
                "redundancy.comparator.execute.limits.wall",
            ),
            (
                _comparator_fields(
                    ProgramComparator(execute=make_step(), compile=make_step(command=()))
                ),
                "redundancy.comparator.compile.command",
            ),
            (
                _comparator_fields(
                    ProgramComparator(
                        execute=make_step(),
                        source=Source(files={"results/0/stdout": inline_content(b"mine")}),
                    )
                ),
                "redundancy.comparator.source.files",
            ),
            (
                _comparator_fields(ProgramComparator(execute=make_step(), language="cobol")),
                "redundancy.comparator.language",
            ),
            (
                _comparator_fields(
                    ProgramComparator(
                        execute=make_step(), source=Source(files={"/x": inline_content(b"")})
                    )
                ),
                "redundancy.comparator.source.files",
            ),
            (
                _comparator_fields(
                    _make_program_comparator(
                        stdin=Content(digest=Digest("0" * 64), size=1, inline=b"x")
                    ),
                ),
                "redundancy.comparator.execute.stdin",
            ),
            (
                _comparator_fields(_make_program_comparator(stdin=inline_content(b"x" * 200_000))),
                "spec",
            ),
            (
                _comparator_fields(_make_program_comparator(args=("x" * 200_000,))),
                "redundancy.comparator.execute",
            ),
            ({"execute": make_step(stdin=inline_content(b"x" * 200_000))}, "spec"),
            (
                {"execute": make_step(stdin=Content(digest=Digest("0" * 64), size=1, inline=b"x"))},
                "execute.stdin",
            ),
        ],
    )
    def test_invalid_task_is_rejected_with_the_field(
        self, judicator: Judicator, changes: dict[str, Any], field: str
    ) -> None:
        with pytest.raises(Invalid) as refused:
            judicator.add([make_task_request(**changes)])
        assert refused.value.fields["field"] == field
        assert judicator.counts() == {}

    @pytest.mark.parametrize(
        "comparator",
        [
            ExactComparator(),
            LinesComparator(),
            TokensComparator(),
            NumbersComparator(abs=0.0, rel=1e-9),
            JsonComparator(),
            FilesComparator(paths=("out/a", "b")),
            ProgramComparator(
                language="python",
                source=Source(files={"main.py": inline_content(b"\xff")}),
                compile=make_step(command="true"),
                execute=make_step(command=("python3", "main.py"), stdin=inline_content(b"in")),
            ),
        ],
        ids=lambda comparator: type(comparator).__name__,
    )
    def test_redundancy_reads_back_as_it_was_sent_with_its_replicas_made(
        self, judicator: Judicator, comparator: Comparator
    ) -> None:
        requested = _comparator_fields(comparator, **_redundancy_fields(
            comparator=comparator, target_replicas=3, distinct="none", homogeneous="os+cpu",
            delay_bound=60.0,
        ))  # fmt: skip
        (task,) = judicator.add([make_task_request(**requested)])
        assert judicator.get(task.id).task == task
        assert task.spec.redundancy == requested["redundancy"]
        assert [replica.number for replica in task.replicas] == [0, 1, 2]

    def test_task_in_an_unavailable_language_is_accepted_and_explained(
        self, judicator: Judicator
    ) -> None:
        FakeExecutor(judicator).hello()
        (task,) = judicator.add([make_task_request(language="rust")])
        assert "rust" in judicator.explain(task.id)

    def test_missing_blob_is_named_in_the_error(self, judicator: Judicator) -> None:
        missing = Digest(hashlib.sha256(b"missing").hexdigest())
        with pytest.raises(NotFound, match=missing):
            judicator.add([make_task_request(data=Content(digest=missing, size=7))])
        reads = make_step(stdin=Content(digest=missing, size=7))
        comparators = {
            "execute": ProgramComparator(execute=reads),
            "compile": ProgramComparator(execute=make_step(), compile=reads),
        }
        for step, comparator in comparators.items():
            with pytest.raises(NotFound) as refused:
                judicator.add([make_task_request(**_comparator_fields(comparator))])
            assert refused.value.fields["field"] == f"redundancy.comparator.{step}.stdin"

    def test_all_are_added_or_none(self, judicator: Judicator) -> None:
        with pytest.raises(Invalid) as refused:
            judicator.add([make_task_request(), make_task_request(priority=500)])
        assert refused.value.fields["index"] == 1
        assert judicator.counts() == {}

    def test_the_same_key_with_the_same_content_gives_the_same_task(
        self, judicator: Judicator
    ) -> None:
        (first,) = judicator.add([make_task_request(key="k")])
        (again,) = judicator.add([make_task_request(key="k")])
        (another,) = judicator.add([make_task_request(key="k", user=UserName("bob"))])
        assert again == first
        assert another.id != first.id

    def test_the_same_key_with_other_content_is_refused_and_nothing_added(
        self, judicator: Judicator
    ) -> None:
        judicator.add([make_task_request(key="k")])
        with pytest.raises(KeyReused):
            judicator.add([make_task_request(), make_task_request(key="k", name="other")])
        with pytest.raises(KeyReused):
            judicator.add(
                [make_task_request(key="new"), make_task_request(key="new", name="other")]
            )
        assert sum(judicator.counts().values()) == 1


class _Listing:
    def test_storage_reports_one_user_or_the_top_users(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        ann, bob = UserName("ann"), UserName("bob")
        judicator.add(
            [make_task_request(user=bob), make_task_request(user=ann), make_task_request(user=ann)]
        )
        clock.advance(1)
        report = judicator.all_storage()
        assert [usage.user for usage in report.users] == [ann, bob]
        # One user's report has the parts only near the quota.
        assert judicator.storage("bob").users == (
            msgspec.structs.replace(report.users[1], parts=()),
        )
        assert 0 < report.users[1].tasks == report.users[1].used < report.users[1].limit
        assert 0 < report.reserve < report.space.free <= report.space.size

    def test_unknown_task_id_raises_not_found(self, judicator: Judicator) -> None:
        for call in (
            lambda: judicator.get(UNKNOWN_TASK_ID),
            lambda: judicator.get(UNKNOWN_TASK_ID, 1.0),
            lambda: judicator.cancel(UNKNOWN_TASK_ID),
            lambda: judicator.retry_task(UNKNOWN_TASK_ID),
            lambda: judicator.purge(UNKNOWN_TASK_ID),
            lambda: judicator.explain(UNKNOWN_TASK_ID),
            lambda: judicator.follow(UNKNOWN_TASK_ID, "", 0.0),
            lambda: judicator.write_input(UNKNOWN_TASK_ID, -1, b"x", False),
            lambda: judicator.read_input(UNKNOWN_TASK_ID, 0, 0.0),
        ):
            with pytest.raises(NotFound):
                call()

    def test_tasks_are_listed_newest_first_in_pages(self, judicator: Judicator) -> None:
        judicator.add([make_task_request(name=str(i)) for i in range(5)])
        first = judicator.search(TaskQuery(limit=3))
        rest = judicator.search(TaskQuery(limit=3, cursor=first.next))
        assert [s.name for s in first.items] == ["4", "3", "2"]
        assert [s.name for s in rest.items] == ["1", "0"]
        assert (first.total, rest.next) == (5, None)

    @pytest.mark.parametrize(
        "query", [TaskQuery(limit=0), TaskQuery(limit=1001), TaskQuery(cursor="x")]
    )
    def test_a_bad_limit_or_cursor_is_refused(self, judicator: Judicator, query: TaskQuery) -> None:
        with pytest.raises(Invalid):
            judicator.search(query)

    def test_counts_are_by_status(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request() for _ in range(3)])
        machine.finish(machine.take()[0])
        machine.take()
        assert judicator.counts() == {Status.SUCCESS: 1, Status.RUNNING: 1, Status.PENDING: 1}

    def test_stats_report_tasks_queues_and_executors(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)  # of two slots
        judicator.add(
            [make_task_request(), make_task_request(), make_task_request(language="rust")]
        )
        machine.hello()
        machine.take()
        assert judicator.cluster_stats() == ClusterStats(
            tasks={"running": 1, "pending": 2},
            pending={"any": 1, "rust": 1},
            executors={"online": 1},
            slots=2,
        )

    def test_activity_reports_running_and_finished_replicas(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        ended, running = judicator.add([make_task_request(), make_task_request()])
        machine.finish(machine.take()[0])
        machine.take()
        runs = {run.task: run for run in judicator.activity(True).runs}
        assert {task_id: run.outcome for task_id, run in runs.items()} == {
            ended.id: RunCategory.SUCCESS,
            running.id: RunCategory.RUNNING,
        }
        assert {run.executor for run in runs.values()} == {"e1"}

    def test_backlog_reports_pending_tasks_per_user_and_whether_they_are_stuck(
        self, judicator: Judicator
    ) -> None:
        first, _ = judicator.add([make_task_request(), make_task_request()])
        (entry,) = judicator.backlog().groups
        assert (entry.user, entry.count, entry.stuck) == (first.user, 2, True)
        assert "There is no executor" in entry.explanation
        FakeExecutor(judicator).hello()
        assert [row.stuck for row in judicator.backlog().groups] == [False]

    def test_retry_makes_a_new_task_of_the_same_content(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request(name="n", key="k", labels={"a": "b"})])
        with pytest.raises(NotDone):
            judicator.retry_task(task.id)
        machine.finish(machine.take()[0])
        again = judicator.retry_task(task.id)
        assert again.id != task.id
        assert (again.retry_of, again.name, again.spec, again.labels, again.key) == (
            task.id,
            "n",
            task.spec,
            {"a": "b"},
            None,
        )
        assert judicator.get(again.id).status is Status.PENDING

    def test_purge_removes_a_done_task_for_good(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request()])
        with pytest.raises(NotDone):
            judicator.purge(task.id)
        judicator.cancel(task.id)
        judicator.purge(task.id)
        with pytest.raises(NotFound):
            judicator.get(task.id)


class _Working:
    def test_task_goes_from_pending_through_its_phases_to_a_result(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])

        (assignment,) = machine.take()
        assert (assignment.task.id, assignment.task.spec, assignment.registration) == (
            task.id,
            task.spec,
            "s1",
        )
        assert judicator.get(task.id).status is Status.RUNNING

        held = HeldReplica(
            task=task.id, number=assignment.number, registration=assignment.registration
        )
        for phase, status in (
            (Phase.COMPILING, Status.COMPILING),
            (Phase.RUNNING, Status.RUNNING),
        ):
            machine.report(progress=(msgspec.structs.replace(held, phase=phase),))
            view = judicator.get(task.id)
            assert (view.status, view.phases) == (status, {assignment.number: phase})

        clock.advance(1)
        response = machine.finish(assignment, end=make_result(b"out"))
        assert response.acknowledged == ((task.id, assignment.number),)
        view = judicator.get(task.id)
        assert view.status is Status.SUCCESS
        replica = view.task.replica(assignment.number)
        assert replica is not None
        assert replica.result == make_result(b"out")

    def test_higher_priority_first_then_the_oldest(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        for name, priority in (("a", 0), ("b", 5), ("c", 0), ("d", 5)):
            judicator.add([make_task_request(name=name, priority=priority)])
        assert [machine.take()[0].task.name for _ in range(4)] == ["b", "d", "a", "c"]

    def test_executor_gets_no_more_replicas_than_it_asks_for(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request() for _ in range(5)])
        assert len(machine.poll(vacant=2).assign) == 2
        assert len(machine.poll(vacant=0).assign) == 0
        assert len(machine.poll(vacant=9).assign) == 3

    def test_only_work_whose_requirements_are_met_is_given(self, judicator: Judicator) -> None:
        weak = FakeExecutor(judicator, "weak", isolation=Isolation(level="none"))
        tagged = FakeExecutor(judicator, "tagged", tags=("gpu",))
        weak.hello()
        tagged.hello()
        judicator.add([make_task_request(requires=Requirements(tags=("gpu",)))])
        judicator.add([make_task_request(spec=spec_from_preset("python", inline_content(b"1")))])
        judicator.add([make_task_request(requires=Requirements(isolation="none"))])
        assert not weak.poll(
            vacant=9
        ).assign  # a task cannot ask for less than the server's minimum
        assert len(tagged.poll(vacant=9).assign) == 3

    def test_language_version_requirement_selects_the_executor(self, judicator: Judicator) -> None:
        old = FakeExecutor(judicator, "old", languages={"python": "Python 3.9.2"})
        both = {"python": "Python 3.11.2", "python@3.12": "Python 3.12.1"}
        new = FakeExecutor(judicator, "new", languages=both)
        old.hello()
        new.hello()
        for version in ("3.12", "3.9", "3.1"):
            requested = Requirements(language_version=version)
            judicator.add([make_task_request(language="python", requires=requested, name=version)])
        assert [a.task.name for a in old.poll(vacant=9).assign] == ["3.9"]
        assert [a.task.name for a in new.poll(vacant=9).assign] == ["3.12"]

    def test_no_replica_is_assigned_twice(self, judicator: Judicator) -> None:
        machines = [FakeExecutor(judicator, f"e{i}") for i in range(4)]
        for machine in machines:
            machine.hello()
        added = judicator.add([make_task_request() for _ in range(40)])
        calls = [BackgroundCall(partial(machine.poll, vacant=40)) for machine in machines]
        assigned = [a.task.id for call in calls for a in call.result().assign]
        remaining = [a.task.id for machine in machines for a in machine.poll(vacant=40).assign]
        assert sorted(assigned + remaining) == sorted(t.id for t in added)

    def test_retried_dead_letter_leaves_its_group(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request(retry={"internal_fail": RetryRule(attempts=0)})])
        fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
        machine.finish(machine.take()[0], end=fault)
        (group,) = judicator.all_dead_letters().groups
        assert (group.count, group.latest.id) == (1, task.id)
        assert judicator.dead_letters("nobody").groups == ()
        again = judicator.retry_task(task.id)
        assert judicator.all_dead_letters().groups == ()
        assert judicator.get(task.id).task.replayed_by == again.id

    def test_an_infrastructure_fault_makes_another_attempt(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
        machine.finish(assignment, end=fault)
        assert judicator.get(task.id).status is Status.RETRYING
        assert "The disk is full" in judicator.explain(task.id)

    def test_a_program_that_fails_is_a_result(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        step = StepResult(exit_code=1)
        machine.finish(machine.take()[0], end=Result(verdict=Verdict.RUNTIME_ERROR, execute=step))
        assert judicator.get(task.id).status is Status.RUN_FAILED

    def test_handed_back_replica_is_reassigned_immediately(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        other = FakeExecutor(judicator, "e2")
        machine.hello()
        other.hello()
        (task,) = judicator.add([make_task_request()])
        machine.finish(machine.take()[0], started=False)
        assert other.take()[0].task.id == task.id


class _LongPolling:
    def test_long_poll_returns_as_soon_as_there_is_work(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        poll = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        (task,) = judicator.add([make_task_request()])
        assert [a.task.id for a in poll.result().assign] == [task.id]

    def test_long_poll_returns_empty_on_timeout(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        poll = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        open_calls.advance(LONG_POLL_SECONDS)
        response = poll.result()
        assert response == ReportResponse(
            sequence=2, number=response.number, held_seconds=LONG_POLL_SECONDS
        )

    def test_poll_returns_available_work_immediately_and_may_prefetch(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request() for _ in range(5)])
        response = machine.poll(vacant=2 * machine.info.slots)
        assert len(response.assign) == 2 * machine.info.slots
        assert response.held_seconds < LONG_POLL_SECONDS / 2

    def test_new_work_wakes_only_as_many_polls_as_it_can_fill(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machines = [FakeExecutor(judicator, f"e{i}") for i in range(3)]
        calls = []
        for number, machine in enumerate(machines):
            machine.hello()
            calls.append(
                BackgroundCall(partial(machine.poll, vacant=2, wait=LONG_POLL_SECONDS + number))
            )
            open_calls.wait_for(LONG_POLL_SECONDS + number)
        judicator.add([make_task_request(), make_task_request()])
        assert len(calls[0].result().assign) == 2
        judicator.add([make_task_request()])
        assert len(calls[1].result().assign) == 1
        open_calls.wait_for(LONG_POLL_SECONDS + 2)
        open_calls.advance(LONG_POLL_SECONDS + 2)
        assert calls[2].result().assign == ()

    def test_a_newer_poll_supersedes_the_older_which_claims_nothing_any_more(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        older = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        newer = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS + 1))
        with pytest.raises(Superseded):
            older.result()
        judicator.add([make_task_request()])
        assert len(newer.result().assign) == 1

    def test_long_poll_returns_as_soon_as_a_task_is_cancelled(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        poll = BackgroundCall(lambda: machine.poll(wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert poll.result().cancel == ((task.id, assignment.number),)

    def test_assignment_of_an_unconfirmed_response_is_resent_at_once(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        confirmed = machine.poll().number
        judicator.add([make_task_request()])
        assigned = machine.report(vacant=1).assign
        assert len(assigned) == 1
        again = machine.report(vacant=1, wait=LONG_POLL_SECONDS, last_response=confirmed)
        assert again.assign == assigned
        assert machine.report(vacant=1).assign == ()

    def test_delivered_cancellation_does_not_wake_later_polls(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        judicator.cancel(task.id)
        assert machine.poll().cancel == ((task.id, assignment.number),)
        poll = BackgroundCall(lambda: machine.poll(wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        open_calls.advance(LONG_POLL_SECONDS)
        assert poll.result().cancel == ((task.id, assignment.number),)


class _Cancelling:
    def test_pending_task_is_cancelled_immediately(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request()])
        assert judicator.cancel(task.id).status is Status.CANCELLED
        assert judicator.cancel(task.id).status is Status.CANCELLED
        machine = FakeExecutor(judicator)
        machine.hello()
        assert machine.poll(vacant=1).assign == ()

    def test_running_task_is_cancelled_once_its_replica_is_killed(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert machine.poll().cancel == ((task.id, assignment.number),)
        assert machine.finish(assignment, killed=True).acknowledged == (
            (task.id, assignment.number),
        )
        assert judicator.get(task.id).status is Status.CANCELLED
        assert machine.poll().cancel == ()

    def test_finished_task_cannot_be_cancelled(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        machine.finish(machine.take()[0])
        with pytest.raises(AlreadyDone):
            judicator.cancel(task.id)

    def test_undelivered_assignment_is_cancelled_and_not_sent_again(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        judicator.cancel(task.id)
        machine.held.clear()  # the response was lost
        response = machine.poll(vacant=1, last_response=0)
        assert (response.assign, response.cancel) == ((), ((task.id, assignment.number),))
        machine.finish(assignment, killed=True, started=False)
        assert judicator.get(task.id).status is Status.CANCELLED

    def test_replica_of_a_purged_task_is_cancelled_and_its_result_acknowledged(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        judicator.cancel(task.id)
        machine.finish(assignment, killed=True)
        judicator.purge(task.id)
        key = (task.id, assignment.number)
        machine.held[key] = HeldReplica(
            task=task.id, number=assignment.number, registration=assignment.registration
        )
        assert machine.poll().cancel == (key,)
        assert machine.finish(assignment).acknowledged == (key,)


class _Idempotency:
    def test_assignment_is_resent_after_a_lost_response(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request()])
        (assignment,) = machine.take()
        machine.held.clear()
        (again,) = machine.poll(vacant=1).assign
        assert (again.task.id, again.number) == (assignment.task.id, assignment.number)
        assert machine.poll(vacant=1).assign == ()

    def test_repeated_result_is_acknowledged_but_stored_once(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        clock.advance(1)
        first = machine.finish(assignment, end=make_result(b"first"))
        second = machine.finish(assignment, end=make_result(b"second"))
        assert first.acknowledged == second.acknowledged == ((task.id, assignment.number),)
        replica = judicator.get(task.id).task.replica(assignment.number)
        assert replica is not None
        assert replica.result == make_result(b"first")

    def test_result_in_concurrent_reports_is_stored_once(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request() for _ in range(20)])
        assignments = machine.take(20)

        calls = [
            BackgroundCall(
                partial(machine.finish, *assignments, end=make_result(str(number).encode()))
            )
            for number in range(4)
        ]

        keys = {(assignment.task.id, assignment.number) for assignment in assignments}
        responses = []
        for call in calls:
            try:
                responses.append(call.result())
            except Superseded:  # a push that was overtaken on the way
                continue

        assert responses
        assert all(set(response.acknowledged) == keys for response in responses)
        for assignment in assignments:
            view = judicator.get(assignment.task.id)
            assert view.status is Status.SUCCESS
            assert [r.number for r in view.task.replicas] == [assignment.number]

    def test_result_of_an_unknown_task_is_acknowledged(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        finished = FinishedReplica(
            task=UNKNOWN_TASK_ID, number=0, registration=RegistrationId("s1"), end=make_result()
        )
        assert machine.report(finished=(finished,)).acknowledged == ((UNKNOWN_TASK_ID, 0),)

    def test_executor_cannot_report_for_another(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        other = FakeExecutor(judicator, "e2")
        machine.hello()
        other.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        other.finish(assignment, end=make_result(b"forged"))
        assert judicator.get(task.id).status is Status.RUNNING
        chunk = Chunk(
            task=task.id, number=assignment.number, stream="stdout", offset=0, data=b"forged"
        )
        other.report(output=(chunk,))
        assert judicator.follow(task.id, "", 0.0).chunks == ()

    def test_a_restarted_executor_delivers_what_its_spool_has_and_loses_the_rest_at_once(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request(), make_task_request()])
        spooled, gone = machine.take(2)
        restarted = FakeExecutor(judicator, registration="s2")
        key = (spooled.task.id, spooled.number)
        restarted.held[key] = machine.held[key]
        restarted.hello()
        assert restarted.poll().cancel == ()
        assert judicator.get(gone.task.id).status is Status.RETRYING
        assert judicator.get(spooled.task.id).status is Status.RUNNING
        assert restarted.finish(spooled).acknowledged == (key,)
        assert judicator.get(spooled.task.id).status is Status.SUCCESS


class _Fencing:
    def test_unknown_registration_must_send_hello(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        with pytest.raises(NotRegistered):
            machine.poll()
        machine.hello()
        machine.poll()
        assert [e.info for e in judicator.executors()] == [machine.info]

    def test_poll_can_register_and_receive_work_in_one_call(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        judicator.add([make_task_request()])
        assert len(machine.poll(vacant=1, hello=machine.info).assign) == 1

    def test_duplicate_executor_name_is_rejected_while_the_first_is_alive(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        clone = FakeExecutor(judicator, registration="s2", instance_key="another")
        with pytest.raises(NameTaken):
            clone.hello()
        machine.poll()

    def test_duplicate_executor_name_is_accepted_after_the_lease_expires(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        FakeExecutor(judicator).hello()
        other = FakeExecutor(judicator, registration="s2", instance_key="another")
        for _ in range(
            200
        ):  # one big jump would count as an outage and renew the first executor's lease
            clock.advance(1)
            with suppress(NameTaken):
                other.hello()
                break
        assert [e.info.instance_key for e in judicator.executors()] == ["another"]

    def test_clone_is_refused_while_its_twin_reports(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        FakeExecutor(judicator, directory_id="original").hello()
        restarted = FakeExecutor(judicator, registration="s2", directory_id="original")
        restarted.hello()
        clone = FakeExecutor(judicator, registration="s3", directory_id="copy")
        with pytest.raises(Unavailable):  # the machine may have rebooted
            clone.hello()
        clock.advance(1)
        restarted.poll()
        with pytest.raises(NameTaken, match="is a copy"):
            clone.hello()
        restarted.poll()
        clock.advance(200)
        clone.hello()

    def test_the_same_instance_replaces_its_own_registration_at_once(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        held = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        restarted = FakeExecutor(judicator, registration="s2")
        restarted.hello()
        with pytest.raises((Superseded, NotRegistered)):
            held.result()
        with pytest.raises(NotRegistered):
            machine.poll()
        restarted.poll()

    def test_late_hello_of_a_replaced_process_is_refused(self, judicator: Judicator) -> None:
        dead, restarted = FakeExecutor(judicator), FakeExecutor(judicator, registration="s2")
        dead.hello()
        restarted.hello()
        restarted.poll()
        with pytest.raises(Superseded):
            dead.hello()

    def test_late_hello_does_not_lock_out_the_live_process(self, judicator: Judicator) -> None:
        dead, restarted = FakeExecutor(judicator), FakeExecutor(judicator, registration="s2")
        restarted.hello()
        dead.hello()
        restarted.hello()
        restarted.poll()

    def test_out_of_order_report_is_rejected(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello(sequence=10)
        machine.report(sequence=11)
        with pytest.raises(Superseded):
            machine.report(sequence=10)
        machine.report(sequence=11)  # the latest may be repeated

    @pytest.mark.parametrize(
        "about", [{"name": "no/slash"}, {"instance_key": ""}, {"isolation": Isolation(level="?")}]
    )
    def test_invalid_hello_is_rejected(self, judicator: Judicator, about: dict[str, Any]) -> None:
        with pytest.raises(Invalid):
            FakeExecutor(judicator, **about).hello()


class _ExecutorAdministration:
    def test_a_drained_executor_gets_no_work_and_its_results_are_taken(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (first, _) = judicator.add([make_task_request(), make_task_request()])
        (assignment,) = machine.take()
        assert judicator.drain_executor(machine.info.name).state is ExecutorState.DRAINING
        assert machine.poll(vacant=5).assign == ()
        machine.finish(assignment)
        assert judicator.get(first.id).status is Status.SUCCESS
        judicator.release_executor(machine.info.name)
        assert len(machine.poll(vacant=5).assign) == 1

    def test_an_executor_that_drains_itself_gets_no_work(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request()])
        assert machine.poll(vacant=1, draining=True).assign == ()
        assert [e.state for e in judicator.executors()] == [ExecutorState.DRAINING]
        restarted = FakeExecutor(judicator, registration="s2")
        assert len(restarted.poll(vacant=1, hello=restarted.info).assign) == 1

    def test_a_quarantine_outlives_a_restart_until_it_is_released(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.add([make_task_request()])
        assert judicator.quarantine_executor(machine.info.name).manually_quarantined
        restarted = FakeExecutor(judicator, registration="s2")
        assert restarted.poll(vacant=1, hello=restarted.info).assign == ()
        judicator.release_executor(machine.info.name)
        assert len(restarted.poll(vacant=1).assign) == 1

    def test_release_wakes_a_long_poll_with_work(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        judicator.quarantine_executor(machine.info.name)
        judicator.add([make_task_request()])
        poll = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        judicator.release_executor(machine.info.name)
        assert len(poll.result().assign) == 1

    def test_drain_stops_a_long_poll_from_claiming_work(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        poll = BackgroundCall(lambda: machine.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        judicator.drain_executor(machine.info.name)
        judicator.add([make_task_request()])
        open_calls.wait_for(LONG_POLL_SECONDS)
        open_calls.advance(LONG_POLL_SECONDS)
        assert poll.result().assign == ()

    def test_unconfigured_pool_cannot_be_pinned(self, judicator: Judicator) -> None:
        assert PoolStub(judicator.channel).list_pools().items == ()
        with pytest.raises(NotFound):
            PoolStub(judicator.channel).pin_pool_size("lab", 1)

    def test_invalid_executor_commands_are_rejected(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        with pytest.raises(NotFound):
            judicator.drain_executor(ExecutorName("nobody"))
        with pytest.raises(Invalid):
            judicator.forget_executor(machine.info.name)

    def test_judicators_are_listed(self, judicator: Judicator) -> None:
        (member,) = judicator.judicators()
        assert (member.name, member.error) == (judicator.ping().name, "")
        assert list(judicator.servers()) == []


class _Reputation:
    def test_executors_report_their_reputation_per_task_class(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = FakeExecutor(judicator, benchmark=2.0, owner="lab")
        machine.hello()
        judicator.add(
            [
                make_task_request(labels={"app": "seti"}),
                make_task_request(spec=spec_from_preset("c", inline_content(b""))),
            ]
        )
        first, second = machine.take(2)
        clock.advance(1.5)
        machine.finish(first, end=_make_result_with_cpu_time(1.5))
        machine.finish(second, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
        (executor,) = judicator.executors()
        c, seti = executor.reputations
        assert (c.task_class, c.failures, c.sent_today, c.credit) == ("c", 1, 1, 0.0)
        assert (seti.task_class, seti.failures, seti.credit) == ("seti", 0, 3.0)
        assert (executor.credit, executor.info.benchmark) == (3.0, 2.0)
        assert seti.quota > c.quota

    def test_five_failures_in_a_row_quarantine_for_the_class_until_release(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        for _ in range(5):
            judicator.add([make_task_request()])
            (sent,) = machine.take()
            machine.finish(sent, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
            judicator.cancel(sent.task.id)
        judicator.add(
            [
                make_task_request(name="next"),
                make_task_request(name="c", spec=spec_from_preset("c", inline_content(b""))),
            ]
        )
        assert task_names([a.task for a in machine.poll(vacant=2).assign]) == ["c"]
        assert judicator.executors()[0].reputations[0].note.startswith("quarantined for any until")
        released = judicator.release_executor(machine.info.name)
        assert [s.note for s in released.reputations] == ["", ""]
        assert task_names([a.task for a in machine.poll(vacant=1).assign]) == ["next"]

    def test_work_skips_the_long_poll_of_a_quarantined_executor(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        bad, good = FakeExecutor(judicator, "e1"), FakeExecutor(judicator, "e2")
        for machine in (bad, good):
            machine.hello()
        for _ in range(5):
            judicator.add([make_task_request()])
            (sent,) = bad.take()
            bad.finish(sent, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
            judicator.cancel(sent.task.id)
        first = BackgroundCall(partial(bad.poll, vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        _assert_next_task_skips(first, good, judicator, open_calls)

    def test_work_skips_the_long_poll_of_an_executor_at_its_prefetch_limit(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        greedy, other = FakeExecutor(judicator, "e1", slots=1), FakeExecutor(judicator, "e2")
        for machine in (greedy, other):
            machine.hello()
        max_held = 2 * (1 + MAX_PREFETCH_PER_SLOT)
        judicator.add([make_task_request() for _ in range(max_held + 6)])
        while greedy.poll(vacant=40, memory=1 << 60).assign:
            pass
        assert len(greedy.held) == max_held
        other.take(6)
        first = BackgroundCall(
            partial(greedy.poll, vacant=9, memory=1 << 60, wait=LONG_POLL_SECONDS)
        )
        open_calls.wait_for(LONG_POLL_SECONDS)
        _assert_next_task_skips(first, other, judicator, open_calls)

    def test_implausible_benchmark_is_rejected(self, judicator: Judicator) -> None:
        for benchmark in (0.0, -1.0, 1e9):
            with pytest.raises(Invalid, match="benchmark"):
                FakeExecutor(judicator, benchmark=benchmark).hello()

    def test_credit_is_reported_by_user_and_owner(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        assert judicator.credit() == Credit()
        machine = FakeExecutor(judicator, owner="lab")
        machine.hello()
        judicator.add([make_task_request()])
        (assignment,) = machine.take()
        clock.advance(1.5)
        machine.finish(assignment, end=_make_result_with_cpu_time(1.5))
        judicator.release_executor(machine.info.name)  # flushes the reliability records
        assert judicator.credit() == Credit(users={"alice": 1.5}, owners={"lab": 1.5})

    def test_credit_is_capped_by_elapsed_time_and_cores(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = FakeExecutor(judicator, cores=2)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        clock.advance(10)
        step = StepResult(exit_code=0, wall_time=1e300, cpu_time=1e300)
        machine.finish(assignment, end=Result(verdict=Verdict.OK, execute=step))
        (replica,) = judicator.get(task.id).task.replicas
        assert replica.credit == 20.0
        assert replica.result
        assert replica.result.execute
        assert replica.result.execute.wall_time == 10.0


def _make_result_with_cpu_time(seconds: float) -> Result:
    step = StepResult(exit_code=0, cpu_time=seconds)
    return Result(verdict=Verdict.OK, execute=step)


class _Waiting:
    def test_a_get_waits_for_the_end(self, judicator: Judicator, open_calls: OpenCalls) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        waiting = BackgroundCall(lambda: judicator.get(task.id, LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        machine.finish(machine.take()[0])
        assert waiting.result().status is Status.SUCCESS
        assert judicator.get(task.id, LONG_POLL_SECONDS).status is Status.SUCCESS

    def test_get_returns_the_current_state_on_timeout(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        (task,) = judicator.add([make_task_request()])
        waiting = BackgroundCall(lambda: judicator.get(task.id, LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        open_calls.advance(LONG_POLL_SECONDS)
        assert waiting.result().status is Status.PENDING

    def test_a_get_notices_a_purge(self, judicator: Judicator, clock: FakeClock) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        follow = BackgroundCall(
            lambda: judicator.follow(task.id, self._cursor(judicator, task.id), LONG_POLL_SECONDS)
        )
        clock.wait_for_wait(LONG_POLL_SECONDS)
        judicator.cancel(task.id)
        assert follow.result().done

    def _cursor(self, judicator: Judicator, task_id: TaskId) -> str:
        return judicator.follow(task_id, "", 0.0).cursor


class Reader:
    """Follows a task like a client and records the updates."""

    def __init__(self, judicator: Judicator, task_id: TaskId) -> None:
        self.streams: dict[tuple[int, str], bytes] = {}
        self.statuses: list[Status] = []
        self.cursor = ""
        self.done = False
        self._judicator = judicator
        self._id = task_id

    def read(self, wait: float = 0.0) -> bool:
        """Read the next updates. Return whether there were any."""
        updates = self._judicator.follow(self._id, self.cursor, wait)
        for chunk in updates.chunks:
            key = (chunk.number, chunk.stream)
            assert chunk.offset == len(self.streams.get(key, b"")), "each byte once, in order"
            self.streams[key] = self.streams.get(key, b"") + chunk.data
        if updates.view is not None:
            assert updates.done or not updates.view.status.done, "the final view comes last"
            self.statuses.append(updates.view.status)
        self.cursor, self.done = updates.cursor, updates.done
        return bool(updates.chunks or updates.view or updates.done)

    def read_all(self) -> None:
        """Read all available updates."""
        while self.read() and not self.done:
            pass


class _LiveInput:
    def test_input_is_read_from_any_offset_until_it_ends(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request(live_input=True)])
        assert judicator.read_input(task.id, 0, 0.0) == LiveInput()
        assert judicator.write_input(task.id, -1, b"one ", False) == 4
        assert judicator.write_input(task.id, -1, b"two", True) == 7
        assert judicator.read_input(task.id, 0, 0.0) == LiveInput(data=b"one two")
        assert judicator.read_input(task.id, 4, 0.0) == LiveInput(data=b"two")
        assert judicator.read_input(task.id, 7, 0.0) == LiveInput(ended=True)

    def test_repeated_input_is_added_once(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request(live_input=True)])
        for _ in range(2):
            assert judicator.write_input(task.id, 0, b"abc", False) == 3
        for _ in range(2):
            assert judicator.write_input(task.id, 3, b"def", True) == 6
        assert judicator.read_input(task.id, 0, 0.0).data == b"abcdef"

    def test_input_write_wakes_a_waiting_reader(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        (task,) = judicator.add([make_task_request(live_input=True)])
        waiting = BackgroundCall(lambda: judicator.read_input(task.id, 0, 0.3))
        clock.wait_for_wait(0.3)
        judicator.write_input(task.id, -1, b"now", False)
        assert waiting.result().data == b"now"

    def test_input_ends_with_its_task(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request(live_input=True)])
        judicator.cancel(task.id)
        assert judicator.read_input(task.id, 0, 0.0).ended
        with pytest.raises(AlreadyDone):
            judicator.write_input(task.id, -1, b"late", False)

    def test_invalid_input_writes_are_rejected(self, judicator: Judicator) -> None:
        other, task = judicator.add([make_task_request(), make_task_request(live_input=True)])
        with pytest.raises(Invalid, match="live_input"):
            judicator.write_input(other.id, -1, b"x", False)
        with pytest.raises(Invalid):
            judicator.write_input(task.id, 1, b"x", False)
        judicator.write_input(task.id, -1, bytes(1 << 20), False)
        with pytest.raises(TooLarge):
            judicator.write_input(task.id, -1, b"x", False)
        judicator.write_input(task.id, -1, b"", True)
        with pytest.raises(AlreadyDone):
            judicator.write_input(task.id, -1, b"x", False)

    @pytest.mark.parametrize(
        "other",
        [
            {"execute": make_step(stdin=inline_content(b"in"))},
            {"cases": (Case(stdin=inline_content(b"in")),)},
            {"expected": CustomChecker(execute=make_step())},
            _redundancy_fields(),
        ],
    )
    def test_live_input_excludes_stdin_cases_checkers_and_redundancy(
        self, judicator: Judicator, other: dict[str, Any]
    ) -> None:
        with pytest.raises(Invalid, match="live_input"):
            judicator.add([make_task_request(live_input=True, **other)])


class _Following:
    def test_a_follower_sees_states_and_output_as_they_come(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.statuses == [Status.PENDING]

        (assignment,) = machine.take()
        waiting = BackgroundCall(lambda: reader.read(LONG_POLL_SECONDS))
        assert waiting.result()

        waiting = BackgroundCall(lambda: reader.read(LONG_POLL_SECONDS))
        clock.wait_for_wait(LONG_POLL_SECONDS)
        machine.report(output=(self._chunk(assignment, 0, b"one "),))
        assert waiting.result()
        assert reader.streams == {(0, "stdout"): b"one "}

        waiting = BackgroundCall(lambda: reader.read(LONG_POLL_SECONDS))
        clock.wait_for_wait(LONG_POLL_SECONDS)
        held = HeldReplica(
            task=task.id,
            number=assignment.number,
            registration=assignment.registration,
            phase=Phase.COMPILING,
        )
        machine.report(progress=(held,))
        assert waiting.result()
        assert reader.statuses == [Status.PENDING, Status.RUNNING, Status.COMPILING]

        machine.finish(assignment, end=make_result(b"one two"))
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"one two"}
        assert reader.statuses[-1] is Status.SUCCESS

    def test_late_follower_gets_everything(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        machine.finish(machine.take()[0], end=make_result(b"all of it"))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"all of it"}
        assert reader.statuses == [Status.SUCCESS]

    def test_output_larger_than_one_response_arrives_before_the_final_status(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        stdout = bytes(range(256)) * 4096
        digest = self._upload(judicator, stdout)
        step = StepResult(exit_code=0, stdout=Content(digest=digest, size=len(stdout)))
        machine.finish(machine.take()[0], end=Result(verdict=Verdict.OK, execute=step))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): stdout}
        assert reader.statuses == [Status.SUCCESS]

    def test_repeated_or_overlapping_chunk_is_read_once(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        for offset, data in ((0, b"abc"), (0, b"abc"), (2, b"cdef")):
            machine.report(output=(self._chunk(assignment, offset, data),))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.streams == {(0, "stdout"): b"abcdef"}

    def test_a_cursor_outlives_its_reader(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        machine.report(output=(self._chunk(assignment, 0, b"first"),))
        reader = Reader(judicator, task.id)
        reader.read_all()
        machine.finish(assignment, end=make_result(b"first second"))
        resumed = judicator.follow(task.id, reader.cursor, 0.0)
        assert [(c.offset, c.data) for c in resumed.chunks] == [(5, b" second")]

    def test_invalid_follow_cursor_is_rejected(self, judicator: Judicator) -> None:
        (task,) = judicator.add([make_task_request()])
        with pytest.raises(Invalid):
            judicator.follow(task.id, "nonsense", 0.0)

    def test_followers_of_a_cancelled_task_get_its_partial_output(
        self, judicator: Judicator
    ) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        (task,) = judicator.add([make_task_request()])
        (assignment,) = machine.take()
        machine.report(output=(self._chunk(assignment, 0, b"so far"),))
        judicator.cancel(task.id)
        machine.finish(assignment, killed=True)
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"so far"}
        assert reader.statuses == [Status.CANCELLED]

    def _chunk(self, assignment: AssignedReplica, offset: int, data: bytes) -> Chunk:
        return Chunk(
            task=assignment.task.id,
            number=assignment.number,
            stream="stdout",
            offset=offset,
            data=data,
        )

    def _upload(self, judicator: Judicator, data: bytes) -> Digest:
        for offset in range(0, len(data), MIB):
            judicator.write_blob("an upload", offset, data[offset : offset + MIB])
        return judicator.commit_blob("an upload")[0]


class _Blobs:
    def test_chunked_upload_becomes_a_blob(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one ")
        judicator.write_blob("u", 4, b"two")
        judicator.write_blob("u", 4, b"two")  # the response was lost, so the chunk is resent
        assert judicator.upload_size("u") == 7
        digest, size = judicator.commit_blob("u")
        assert (digest, size) == (hashlib.sha256(b"one two").hexdigest(), 7)
        assert judicator.commit_blob("u") == (digest, size)
        assert judicator.blob_size(digest) == 7
        assert judicator.read_blob(digest, 4, 100) == b"two"
        assert judicator.read_blob(digest, 7, 100) == b""

    def test_small_blobs_travel_together(self, judicator: Judicator) -> None:
        blobs = [b"one", b"", b"three"]
        digests = [Digest(hashlib.sha256(data).hexdigest()) for data in blobs]
        missing = Digest("0" * 64)

        judicator.put_blobs(blobs, "ann")

        assert judicator.read_blobs(digests) == blobs
        sizes = judicator.find_blobs([*digests, missing], "ann", keep=False)
        assert sizes == dict(zip(digests, (3, 0, 5), strict=True))
        assert judicator.find_blobs(digests, "bob", keep=False) == {}
        with pytest.raises(NotFound):
            judicator.read_blobs([*digests, missing])

    def test_a_group_of_blobs_is_limited(self, judicator: Judicator) -> None:
        judicator.put_blobs([b"x"])
        judicator.put_blobs([bytes(MIB)])
        small, large = (Digest(hashlib.sha256(data).hexdigest()) for data in (b"x", bytes(MIB)))
        for blobs in ([b""] * 257, [bytes(MIB), b"x"]):
            with pytest.raises(TooLarge):
                judicator.put_blobs(blobs)
        for digests in ([small] * 257, [large, small]):
            with pytest.raises(TooLarge):
                judicator.read_blobs(digests)
        with pytest.raises(TooLarge):
            judicator.find_blobs([small] * 1001, "ann", keep=False)

    def test_an_empty_upload_is_a_blob_too(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"")
        assert judicator.commit_blob("u")[1] == 0

    def test_misplaced_or_oversized_chunk_is_rejected(self, judicator: Judicator) -> None:
        with pytest.raises(Invalid):
            judicator.write_blob("u", 5, b"gap")
        judicator.write_blob("u", 0, b"abc")
        with pytest.raises(Invalid):
            judicator.write_blob("u", 4, b"gap")
        with pytest.raises(TooLarge):
            judicator.write_blob("u", 3, bytes(MIB + 1))
        assert judicator.commit_blob("u")[1] == 3

    def test_resent_chunk_overwrites_and_truncates_the_upload(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"abcdef")
        judicator.write_blob("u", 2, b"xy")
        assert judicator.commit_blob("u")[0] == hashlib.sha256(b"abxy").hexdigest()

    def test_digest_mismatch_is_rejected(self, judicator: Judicator) -> None:
        right = Digest(hashlib.sha256(b"right").hexdigest())
        judicator.write_blob("u", 0, b"wrong")
        with pytest.raises(Invalid):
            judicator.commit_blob("u", "ann", right)
        assert judicator.upload_size("u") == 0
        judicator.write_blob("u", 0, b"right")
        assert judicator.commit_blob("u", "ann", right) == (right, 5)

    def test_blob_is_visible_only_to_users_with_access(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one")
        digest, _ = judicator.commit_blob("u", "ann")
        assert judicator.blob_size_for(digest, "ann") == 3
        assert judicator.blob_size_for(digest, "bob") is None
        assert judicator.blob_size_for(digest, "") is None
        assert judicator.allow_blob(digest, "bob") == 3
        assert judicator.blob_size_for(digest, "bob") == 3
        assert judicator.allow_blob(Digest("0" * 64), "bob") is None

    def test_task_may_reference_only_its_users_blobs(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one")
        digest, size = judicator.commit_blob("u", "ann")
        spec = make_task_request().spec
        step = msgspec.structs.replace(spec.execute, stdin=Content(digest=digest, size=size))
        for user in ("bob", "ann"):
            new = make_task_request(
                user=UserName(user), spec=msgspec.structs.replace(spec, execute=step)
            )
            if user == "ann":
                assert judicator.add([new])[0].user == "ann"
                continue
            with pytest.raises(NotFound) as refused:
                judicator.add([new])
            assert refused.value.fields["digest"] == digest

    def test_missing_blob_or_upload_raises_not_found(self, judicator: Judicator) -> None:
        missing = Digest("0" * 64)
        with pytest.raises(NotFound):
            judicator.commit_blob("never begun")
        with pytest.raises(NotFound):
            judicator.read_blob(missing, 0, 1)
        assert judicator.blob_size(missing) is None
        with pytest.raises(Invalid):
            judicator.read_blob(Digest("../etc/passwd"), 0, 1)


class _Tokens:
    def test_accounts_list_quotas_and_valid_tokens_without_hashes(
        self, judicator: Judicator
    ) -> None:
        token = _token_of(BOB)
        judicator.put_token(token)
        judicator.set_quotas(User(name=ANN, weight=2.0, storage=5))
        first = judicator.accounts("", 1)
        assert [(user.name, user.weight, user.storage) for user in first.users] == [(ANN, 2.0, 5)]
        assert (first.more, first.tokens) == (True, ())
        assert [(t.id, t.hash) for t in judicator.accounts("BO", 9).tokens] == [(token.id, "")]
        for _ in range(2):
            judicator.revoke_token(token.id)
        assert judicator.accounts("", 9).tokens == ()
        with pytest.raises(NotFound):
            judicator.revoke_token(TokenId("none"))
        with pytest.raises(Invalid):
            judicator.set_quotas(User(name=ANN, weight=0.0))

    def test_token_authenticates_by_hash_until_it_expires(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        hash_ = hashlib.sha256(b"secret").hexdigest()
        token = Token(
            id=TokenId("t1"),
            user=UserName("alice"),
            role=Role.SUBMITTER,
            hash=hash_,
            created=clock.now(),
            expires=clock.now() + 10,
        )
        judicator.put_token(token)
        assert judicator.tokens() == [token]
        assert judicator.authenticate(hash_) == token
        assert judicator.authenticate("0" * 64) is None
        clock.advance(10)
        assert judicator.authenticate(hash_) is None

    def test_a_revoked_token_is_refused(self, judicator: Judicator, clock: FakeClock) -> None:
        token = Token(
            id=TokenId("t1"),
            user=UserName("alice"),
            role=Role.ADMIN,
            hash=hashlib.sha256(b"secret").hexdigest(),
            created=clock.now(),
        )
        judicator.put_token(token)
        judicator.put_token(msgspec.structs.replace(token, revoked=clock.now()))
        assert judicator.authenticate(token.hash) is None


ANN, BOB, TINA = UserName("ann"), UserName("bob"), UserName("tina")


class _Courses:
    def test_course_is_created_changed_listed_and_deleted(self, judicator: Judicator) -> None:
        created = ProblemStub(judicator.channel).change_course(
            "algo", TINA, CourseChange(title="Algorithms", students=(ANN, ANN))
        )
        assert (created.owner, created.title, created.students) == (TINA, "Algorithms", (ANN,))

        changed = ProblemStub(judicator.channel).change_course(
            "algo", BOB, CourseChange(timezone="Asia/Tokyo")
        )
        assert (changed.owner, changed.title, changed.timezone) == (
            TINA,
            "Algorithms",
            "Asia/Tokyo",
        )

        assert ProblemStub(judicator.channel).list_all_courses().items == (changed,)
        assert (
            ProblemStub(judicator.channel).list_courses(ANN)
            == ProblemStub(judicator.channel).list_courses(TINA)
            == ProblemStub(judicator.channel).list_all_courses()
        )
        assert not ProblemStub(judicator.channel).list_courses(BOB).items
        assert not ProblemStub(judicator.channel).list_courses("").items

        for name, students in (("a/b", (ANN,)), ("algo", (UserName("a b"),))):
            with pytest.raises(Invalid):
                ProblemStub(judicator.channel).change_course(
                    name, TINA, CourseChange(students=students)
                )

        ProblemStub(judicator.channel).delete_course("algo")
        assert not ProblemStub(judicator.channel).list_all_courses().items
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).delete_course("algo")

    def test_only_new_users_get_a_token_and_only_once(self, judicator: Judicator) -> None:
        judicator.put_token(_token_of(BOB))
        first = ProblemStub(judicator.channel).enroll("algo", TINA, (ANN, BOB), False, Roster())
        assert (first.course.students, list(first.tokens)) == ((ANN, BOB), [ANN])
        token = judicator.authenticate(hash_token(first.tokens[ANN]))
        assert token is not None
        assert (token.user, token.role, token.can_see_machines) == (
            ANN,
            Role.SUBMITTER,
            False,
        )
        zoe = UserName("zoe")
        assert ProblemStub(judicator.channel).enroll(
            "algo", TINA, (ANN, BOB, zoe), False, Roster()
        ).tokens.keys() == {zoe}

    def test_a_lost_token_is_replaced_by_the_course_that_gave_it(
        self, judicator: Judicator
    ) -> None:
        judicator.put_token(_token_of(BOB))
        lost = (
            ProblemStub(judicator.channel)
            .enroll("algo", TINA, (ANN, BOB), False, Roster())
            .tokens[ANN]
        )
        new = (
            ProblemStub(judicator.channel).enroll("algo", TINA, (ANN,), True, Roster()).tokens[ANN]
        )
        assert judicator.authenticate(hash_token(lost)) is None
        assert judicator.authenticate(hash_token(new)) is not None
        with pytest.raises(Invalid):  # the teacher could then act as an administrator's user
            ProblemStub(judicator.channel).enroll("algo", TINA, (BOB,), True, Roster())
        other = ProblemStub(judicator.channel).enroll("other", BOB, (ANN,), True, Roster())
        assert other.renamed == {ANN: f"{ANN}@{BOB}"}
        assert judicator.authenticate(hash_token(new)) is not None

    def test_token_of_a_course_ends_when_its_user_leaves(self, judicator: Judicator) -> None:
        secret = (
            ProblemStub(judicator.channel).enroll("algo", TINA, (ANN,), False, Roster()).tokens[ANN]
        )
        for name, students in (("algo", ()), ("other", (ANN,)), ("algo", (ANN,))):
            change = CourseChange(students=students)
            ProblemStub(judicator.channel).change_course(name, TINA, change)
            assert judicator.authenticate(hash_token(secret)) is None


def _token_of(user: UserName) -> Token:
    return Token(
        id=TokenId("t1"), user=user, role=Role.ADMIN, hash=hash_token("secret"), created=0.0
    )


def _assert_next_task_skips(
    first: BackgroundCall[ReportResponse],
    other: FakeExecutor,
    judicator: Judicator,
    open_calls: OpenCalls,
) -> None:
    """Assert that the next task goes to ``other``, although the long poll ``first`` is older."""
    second = BackgroundCall(partial(other.poll, vacant=1, wait=LONG_POLL_SECONDS + 1))
    open_calls.wait_for(LONG_POLL_SECONDS + 1)
    judicator.add([make_task_request(name="next")])
    assert task_names([a.task for a in second.result().assign]) == ["next"]
    open_calls.wait_for(LONG_POLL_SECONDS)
    open_calls.advance(LONG_POLL_SECONDS)
    assert first.result().assign == ()


TINA, SAM = UserName("tina"), UserName("sam")


def make_version(judicator: Judicator, name: str = "sum", **changes: Any) -> ProblemVersion:
    """A problem version to store, whose test cases have been uploaded as a blob."""
    upload = f"user/{TINA}/{name}"
    judicator.write_blob(upload, 0, f"tests of {name}".encode())
    digest, size = judicator.commit_blob(upload, TINA)
    tests = ProblemPack(content=Content(digest=digest, size=size), case_count=2, points=5.0)
    fields: dict[str, Any] = {
        "name": ProblemName(name),
        "number": 0,
        "owner": TINA,
        "created": 0.0,
        "audience": Audience(everyone=True),
        "groups": (),
        "case_pack": tests,
    }
    return ProblemVersion(**fields | changes)


def make_submission(version: ProblemVersion, user: UserName = SAM) -> NewTask:
    """A program that is submitted to that version."""
    new = make_task_request(user=user, outputs=())
    return msgspec.structs.replace(new, spec=move_to_version(new.spec, version))


class _Problems:
    def test_versions_of_a_problem_are_numbered_and_the_newest_is_used(
        self, judicator: Judicator
    ) -> None:
        first = ProblemStub(judicator.channel).put_problem(make_version(judicator, title="One"))
        assert (first.name, first.number) == ("sum", 1)
        second = ProblemStub(judicator.channel).put_problem(make_version(judicator, title="Two"))
        assert ProblemStub(judicator.channel).get_any_problem("sum", 0) == second
        assert ProblemStub(judicator.channel).get_any_problem("sum", 1) == first
        assert ProblemStub(judicator.channel).activate_version("sum", 1).version == 1
        assert ProblemStub(judicator.channel).get_any_problem("sum", 0) == first
        assert ProblemStub(judicator.channel).put_problem(make_version(judicator)).number == 3
        for call in (
            lambda: ProblemStub(judicator.channel).get_any_problem("sum", 9),
            lambda: ProblemStub(judicator.channel).activate_version("sum", 9),
            lambda: ProblemStub(judicator.channel).get_any_problem("none", 0),
            lambda: ProblemStub(judicator.channel).delete_problem("none"),
        ):
            with pytest.raises(NotFound):
                call()

    def test_a_problem_needs_its_tests_and_gets_a_free_name(self, judicator: Judicator) -> None:
        version = make_version(judicator)
        lost = msgspec.structs.replace(
            version.case_pack, content=Content(digest=Digest("0" * 64), size=1)
        )
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).put_problem(
                msgspec.structs.replace(version, case_pack=lost)
            )
        with pytest.raises(NotFound):  # sam has no access to that blob
            ProblemStub(judicator.channel).put_problem(msgspec.structs.replace(version, owner=SAM))
        ProblemStub(judicator.channel).put_problem(version)
        judicator.write_blob("u", 0, b"tests of sum")
        judicator.commit_blob("u", SAM)
        his = ProblemStub(judicator.channel).put_problem(
            msgspec.structs.replace(version, owner=SAM)
        )
        assert (his.name, his.number) == ("sum@sam", 1)

    def test_a_deleted_problem_is_gone_and_what_was_submitted_to_it_stays(
        self, judicator: Judicator
    ) -> None:
        version = ProblemStub(judicator.channel).put_problem(make_version(judicator))
        (task,) = judicator.add([make_submission(version)])
        ProblemStub(judicator.channel).delete_problem("sum")
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).get_any_problem("sum", 0)
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).get_any_problem("sum", 1)
        assert ProblemStub(judicator.channel).list_all_problems(ProblemQuery()).items == ()
        assert judicator.get(task.id).task == task

    def test_visible_problems_are_listed_by_name(self, judicator: Judicator) -> None:
        for name in ("c", "a", "b"):
            hidden = {"audience": Audience(users=(SAM,))} if name == "b" else {}
            ProblemStub(judicator.channel).put_problem(make_version(judicator, name, **hidden))
        page = ProblemStub(judicator.channel).list_all_problems(ProblemQuery(limit=2))
        assert ([problem.name for problem in page.items], page.next) == (["a", "b"], "b")
        rest = ProblemStub(judicator.channel).list_all_problems(ProblemQuery(limit=2, cursor="b"))
        assert ([problem.name for problem in rest.items], rest.next) == (["c"], None)
        for user, visible in ((SAM, ["a", "b", "c"]), ("eve", ["a", "c"]), ("", ["a", "c"])):
            listing = ProblemStub(judicator.channel).list_problems(ProblemQuery(), user)
            assert [problem.name for problem in listing.items] == visible
        for stranger in ("eve", ""):
            with pytest.raises(NotFound):
                ProblemStub(judicator.channel).find_targets("b", stranger)
        with pytest.raises(Invalid):
            ProblemStub(judicator.channel).list_all_problems(ProblemQuery(limit=0))

    def test_submissions_are_scored_and_rejudged_once(self, judicator: Judicator) -> None:
        version = ProblemStub(judicator.channel).put_problem(make_version(judicator))
        (task,) = judicator.add([make_submission(version)])
        query = ScoresQuery(problems=(version.name,), versions=True)
        (score,) = ProblemStub(judicator.channel).scores(query).items
        assert (score.user, score.score, score.attempts) == (SAM, None, 1)
        assert ProblemStub(judicator.channel).rejudge(["sum"], "", "", "") == RejudgeProgress()

        machine = FakeExecutor(judicator)
        machine.hello()
        machine.finish(*machine.take(), end=make_result(points=2.0))

        ProblemStub(judicator.channel).put_problem(make_version(judicator))
        assert ProblemStub(judicator.channel).rejudge(["sum"], "eve", "", "") == RejudgeProgress()
        rejudged = ProblemStub(judicator.channel).rejudge(["sum"], SAM, "", "")
        assert (rejudged.next, judicator.batch(rejudged.batch or BatchId("")).batch.user) == (
            None,
            TINA,
        )

        (again,) = machine.take()
        assert (again.task.user, again.task.retry_of) == (SAM, task.id)
        machine.finish(again, end=make_result(points=5.0))

        (score,) = ProblemStub(judicator.channel).scores(query).items
        assert (score.score, score.version, score.attempts) == (5.0, 2, 1)
        assert score.versions == {1: 2.0, 2: 5.0}
        assert ProblemStub(judicator.channel).rejudge(["sum"], "", "", "") == RejudgeProgress()


class JudicatorSuite(
    BatchSuite,
    RedundancySuite,
    _Adding,
    _Listing,
    _Working,
    _LongPolling,
    _Cancelling,
    _Idempotency,
    _Fencing,
    _ExecutorAdministration,
    _Reputation,
    _Waiting,
    _LiveInput,
    _Following,
    _Blobs,
    _Tokens,
    _Courses,
    _Problems,
):
    """All conformance tests for a judicator."""

    @pytest.fixture
    def open_calls(self, clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> OpenCalls:
        return OpenCalls(clock, monkeypatch)
