"""What every implementation of ``ports.judicator`` must do: the service itself, and the same service
behind any wire.

Subclass ``JudicatorSuite`` under a name that pytest collects, and give it three fixtures:
``judicator``, fresh for each test and started, ``clock``, the FakeClock by which the service
behind it waits, and ``verify``, by which its signatures are checked.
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
from accord.apps.problems.course_model import CourseChange
from accord.apps.problems.model import Audience, ProblemQuery, Rejudged, Version, judged_by
from accord.core.lifecycle.certificate import CertifiedPart, check, statement_of
from accord.core.lifecycle.status import Query, Status
from accord.core.model.errors import (
    AlreadyDone,
    Invalid,
    KeyReused,
    NameTaken,
    NoResult,
    NotDone,
    NotFound,
    NotRegistered,
    Superseded,
    TooLarge,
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
from accord.core.model.limits import EXECUTE_DEFAULTS, MIB, Limits
from accord.core.model.replica import Phase
from accord.core.model.result import (
    Content,
    ErrorClass,
    Failure,
    Result,
    StepResult,
    Verdict,
    content,
)
from accord.core.model.spec import (
    Case,
    Comparator,
    CsvForm,
    ExactComparator,
    FilesComparator,
    JsonComparator,
    JsonForm,
    LinesAnswer,
    LinesComparator,
    NumbersComparator,
    ProgramAnswer,
    ProgramComparator,
    Redundancy,
    Requires,
    RetryRule,
    Secret,
    SizeForm,
    Source,
    Tests,
    TokensComparator,
)
from accord.core.model.task import NewTask
from accord.core.model.user import Role, Token, User, hash_of
from accord.core.scheduling.activity import Ended
from accord.core.scheduling.executor import MOST_AHEAD, Credit, ExecutorState, Isolation
from accord.judicator.signing import verify
from accord.ports.judicator import Figures, Judicator
from accord.ports.reports import Assignment, Finished, Held, LiveInput, Orders
from accord.ports.store import Chunk, ScoresQuery
from tests.support.builders import fill
from tests.support.clock import FakeClock
from tests.support.judicator_parts import (
    LONG,
    NOBODY,
    Call,
    Machine,
    a_new,
    a_result,
    a_step,
    names,
)
from tests.support.suites.batch_suite import BatchSuite
from tests.support.suites.redundancy_suite import RedundancySuite

MANY = {f"A{number}": Secret(secret="") for number in range(101)}
"""More variables than may be secrets."""


def _redundant(**policy: Any) -> dict[str, Any]:
    """The fields of a task that two results of are to agree."""
    fields = {"min_quorum": 2, "target_replicas": 2, **policy}
    return {"redundancy": Redundancy(**fields)}


def _compared(comparator: Comparator, **changes: Any) -> dict[str, Any]:
    """The same, by that comparator; it keeps files."""
    return {"outputs": ("**",), **_redundant(comparator=comparator), **changes}


def _judge(**step: Any) -> ProgramComparator:
    """A program that compares results."""
    return ProgramComparator(execute=a_step(**step))


class _Adding:
    def test_a_ping_is_answered_with_the_stores_time(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        clock.advance(3)
        assert judicator.ping().now == pytest.approx(clock.now())

    def test_a_new_task_is_pending_and_reads_back_as_it_was_sent(
        self, judicator: Judicator
    ) -> None:
        new = a_new(
            name="first",
            labels={"app": "x"},
            priority=7,
            source=Source(files={"src/main.py": content(b"\xff\x00bytes")}),
            execute=a_step(command="cat", args=("-n",), env={"A": "1"}, stdin=content(b"in")),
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
        tasks = judicator.add([a_new(name=str(i)) for i in range(100)])
        assert names(tasks) == [str(i) for i in range(100)]
        assert [t.id for t in tasks] == sorted({t.id for t in tasks})

    def test_no_task_is_a_fine_number_to_add_and_101_is_not(self, judicator: Judicator) -> None:
        assert judicator.add([]) == []
        with pytest.raises(Invalid):
            judicator.add([a_new()] * 101)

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
            ({"execute": a_step(command=())}, "execute.command"),
            ({"execute": a_step(command="")}, "execute.command"),
            ({"execute": a_step(args=("a\0b",))}, "execute.args.0"),
            ({"execute": a_step(env={"A=B": ""})}, "execute.env"),
            (
                {
                    "execute": a_step(
                        limits=msgspec.structs.replace(EXECUTE_DEFAULTS, wall=float("nan"))
                    )
                },
                "execute.limits.wall",
            ),
            (
                {
                    "execute": a_step(
                        limits=msgspec.structs.replace(EXECUTE_DEFAULTS, memory=1 << 50)
                    )
                },
                "execute.limits.memory",
            ),
            ({"compile": a_step(command="")}, "compile.command"),
            ({"source": Source(files={"../x": content(b"")})}, "source.files"),
            ({"source": Source(files={"/etc/x": content(b"")})}, "source.files"),
            ({"source": Source(files={"a//b": content(b"")})}, "source.files"),
            ({"source": Source(files={"a\0b": content(b"")})}, "source.files"),
            ({"source": Source(files={"a": content(b""), "a/b": content(b"")})}, "source.files"),
            ({"source": Source(files={str(i): content(b"") for i in range(1001)})}, "source.files"),
            ({"outputs": ("../*",)}, "outputs"),
            ({"requires": Requires(isolation="magic")}, "requires.isolation"),
            ({"requires": Requires(cpus=0)}, "requires.cpus"),
            ({"requires": Requires(language_version="3")}, "requires.language_version"),
            (
                {"language": "python", "requires": Requires(language_version=">=3")},
                "requires.language_version",
            ),
            ({"execute": a_step(env=MANY)}, "execute.env"),
            ({"deadline": -1.0}, "deadline"),
            ({"redundancy": Redundancy(distinct="planet")}, "redundancy.distinct"),
            ({"redundancy": Redundancy(max_error_replicas=0)}, "redundancy.max_error_replicas"),
            (_redundant(min_quorum=3), "redundancy.min_quorum"),
            (_redundant(target_replicas=7), "redundancy.target_replicas"),
            (_redundant(max_success_replicas=11), "redundancy.max_success_replicas"),
            (_redundant(max_error_replicas=11), "redundancy.max_error_replicas"),
            (_redundant(max_total_replicas=101), "redundancy.max_total_replicas"),
            (_redundant(max_lost_replicas=101), "redundancy.max_lost_replicas"),
            (_redundant(delay_bound=math.inf), "redundancy.delay_bound"),
            (_redundant(delay_bound=0.0), "redundancy.delay_bound"),
            (_redundant(delay_bound=59.5), "redundancy.delay_bound"),
            ({**_redundant(delay_bound=119.5), "compile": a_step()}, "redundancy.delay_bound"),
            (_redundant(homogeneous="planet"), "redundancy.homogeneous"),
            ({"check": (SizeForm(),) * 11}, "check"),
            ({"check": (JsonForm(file="a"),), "outputs": ()}, "check.0.file"),
            ({"check": (SizeForm(), JsonForm(file="../a"))}, "check.1.file"),
            ({"check": (SizeForm(min=2, max=1),)}, "check.0.max"),
            ({"check": (CsvForm(columns=()),)}, "check.0.columns"),
            ({"expected": LinesAnswer()}, "expected.text"),
            (
                {"expected": ProgramAnswer(execute=a_step(command=""))},
                "expected.execute.command",
            ),
            ({"cases": (Case(),) * 101}, "cases"),
            ({"cases": (Case(points=math.nan),)}, "cases.0.points"),
            ({"cases": (Case(name="a\nb"),)}, "cases.0.name"),
            (
                {"cases": (Case(limits=Limits(wall=1e9)),)},
                "cases.0.limits.wall",
            ),
            (_redundant(min_quorum=1, adaptive=True), "redundancy.adaptive"),
            (_compared(NumbersComparator(abs=-1.0)), "redundancy.comparator.abs"),
            (_compared(NumbersComparator(rel=math.nan)), "redundancy.comparator.rel"),
            (_compared(NumbersComparator(rel=math.inf)), "redundancy.comparator.rel"),
            (_compared(FilesComparator(paths=())), "redundancy.comparator.paths"),
            (_compared(FilesComparator(paths=("../x",))), "redundancy.comparator.paths"),
            (_compared(FilesComparator(paths=("x",) * 101)), "redundancy.comparator.paths"),
            (_compared(FilesComparator(paths=("x",)), outputs=()), "redundancy.comparator.paths"),
            (
                _compared(FilesComparator(paths=("a/x",)), outputs=("*",)),
                "redundancy.comparator.paths",
            ),
            (_compared(_judge(command="")), "redundancy.comparator.execute.command"),
            (_compared(_judge(env={"A=": ""})), "redundancy.comparator.execute.env"),
            (
                _compared(_judge(limits=msgspec.structs.replace(EXECUTE_DEFAULTS, wall=1e9))),
                "redundancy.comparator.execute.limits.wall",
            ),
            (
                _compared(ProgramComparator(execute=a_step(), compile=a_step(command=()))),
                "redundancy.comparator.compile.command",
            ),
            (
                _compared(
                    ProgramComparator(
                        execute=a_step(),
                        source=Source(files={"results/0/stdout": content(b"mine")}),
                    )
                ),
                "redundancy.comparator.source.files",
            ),
            (
                _compared(ProgramComparator(execute=a_step(), language="cobol")),
                "redundancy.comparator.language",
            ),
            (
                _compared(
                    ProgramComparator(execute=a_step(), source=Source(files={"/x": content(b"")}))
                ),
                "redundancy.comparator.source.files",
            ),
            (
                _compared(
                    _judge(stdin=Content(digest=Digest("0" * 64), size=1, inline=b"x")),
                ),
                "redundancy.comparator.execute.stdin",
            ),
            (_compared(_judge(stdin=content(b"x" * 200_000))), "spec"),
            (_compared(_judge(args=("x" * 200_000,))), "redundancy.comparator.execute"),
            ({"execute": a_step(stdin=content(b"x" * 200_000))}, "spec"),
            (
                {"execute": a_step(stdin=Content(digest=Digest("0" * 64), size=1, inline=b"x"))},
                "execute.stdin",
            ),
        ],
    )
    def test_what_is_not_valid_is_refused_with_the_field(
        self, judicator: Judicator, changes: dict[str, Any], field: str
    ) -> None:
        with pytest.raises(Invalid) as refused:
            judicator.add([a_new(**changes)])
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
                source=Source(files={"main.py": content(b"\xff")}),
                compile=a_step(command="true"),
                execute=a_step(command=("python3", "main.py"), stdin=content(b"in")),
            ),
        ],
        ids=lambda comparator: type(comparator).__name__,
    )
    def test_redundancy_reads_back_as_it_was_sent_with_its_replicas_made(
        self, judicator: Judicator, comparator: Comparator
    ) -> None:
        wish = _compared(comparator, **_redundant(
            comparator=comparator, target_replicas=3, distinct="none", homogeneous="os+cpu",
            delay_bound=60.0,
        ))  # fmt: skip
        (task,) = judicator.add([a_new(**wish)])
        assert judicator.get(task.id).task == task
        assert task.spec.redundancy == wish["redundancy"]
        assert [replica.number for replica in task.replicas] == [0, 1, 2]

    def test_a_language_that_no_executor_has_is_taken_and_explained(
        self, judicator: Judicator
    ) -> None:
        Machine(judicator).hello()
        (task,) = judicator.add([a_new(language="rust")])
        assert "rust" in judicator.explain(task.id)

    def test_a_blob_that_was_never_put_is_named(self, judicator: Judicator) -> None:
        missing = Digest(hashlib.sha256(b"missing").hexdigest())
        with pytest.raises(NotFound, match=missing):
            judicator.add([a_new(data=Content(digest=missing, size=7))])
        reads = a_step(stdin=Content(digest=missing, size=7))
        judges = {
            "execute": ProgramComparator(execute=reads),
            "compile": ProgramComparator(execute=a_step(), compile=reads),
        }
        for step, judge in judges.items():
            with pytest.raises(NotFound) as refused:
                judicator.add([a_new(**_compared(judge))])
            assert refused.value.fields["field"] == f"redundancy.comparator.{step}.stdin"

    def test_all_are_added_or_none(self, judicator: Judicator) -> None:
        with pytest.raises(Invalid) as refused:
            judicator.add([a_new(), a_new(priority=500)])
        assert refused.value.fields["index"] == 1
        assert judicator.counts() == {}

    def test_the_same_key_with_the_same_content_gives_the_same_task(
        self, judicator: Judicator
    ) -> None:
        (first,) = judicator.add([a_new(key="k")])
        (again,) = judicator.add([a_new(key="k")])
        (another,) = judicator.add([a_new(key="k", user=UserName("bob"))])
        assert again == first
        assert another.id != first.id

    def test_the_same_key_with_other_content_is_refused_and_nothing_added(
        self, judicator: Judicator
    ) -> None:
        judicator.add([a_new(key="k")])
        with pytest.raises(KeyReused):
            judicator.add([a_new(), a_new(key="k", name="other")])
        with pytest.raises(KeyReused):
            judicator.add([a_new(key="new"), a_new(key="new", name="other")])
        assert sum(judicator.counts().values()) == 1


class _Listing:
    def test_storage_is_of_one_user_or_of_those_who_store_most(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        ann, bob = UserName("ann"), UserName("bob")
        judicator.add([a_new(user=bob), a_new(user=ann), a_new(user=ann)])
        clock.advance(1)
        found = judicator.storage("")
        assert [one.user for one in found.users] == [ann, bob]
        assert judicator.storage("bob").users == found.users[1:]
        assert 0 < found.users[1].tasks == found.users[1].used < found.users[1].limit
        assert 0 < found.reserve < found.space.free <= found.space.size

    def test_nothing_by_that_id(self, judicator: Judicator) -> None:
        for call in (
            lambda: judicator.get(NOBODY),
            lambda: judicator.get(NOBODY, 1.0),
            lambda: judicator.cancel(NOBODY),
            lambda: judicator.retry_task(NOBODY),
            lambda: judicator.purge(NOBODY),
            lambda: judicator.explain(NOBODY),
            lambda: judicator.follow(NOBODY, "", 0.0),
            lambda: judicator.write_input(NOBODY, -1, b"x", False),
            lambda: judicator.read_input(NOBODY, 0, 0.0),
        ):
            with pytest.raises(NotFound):
                call()

    def test_tasks_are_listed_newest_first_in_pages(self, judicator: Judicator) -> None:
        judicator.add([a_new(name=str(i)) for i in range(5)])
        first = judicator.search(Query(limit=3))
        rest = judicator.search(Query(limit=3, cursor=first.next))
        assert [s.name for s in first.items] == ["4", "3", "2"]
        assert [s.name for s in rest.items] == ["1", "0"]
        assert (first.total, rest.next) == (5, None)

    @pytest.mark.parametrize("query", [Query(limit=0), Query(limit=1001), Query(cursor="x")])
    def test_a_bad_limit_or_cursor_is_refused(self, judicator: Judicator, query: Query) -> None:
        with pytest.raises(Invalid):
            judicator.search(query)

    def test_counts_are_by_status(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new() for _ in range(3)])
        machine.finish(machine.take()[0])
        machine.take()
        assert judicator.counts() == {Status.SUCCESS: 1, Status.RUNNING: 1, Status.PENDING: 1}

    def test_figures_tell_of_tasks_queues_and_executors(self, judicator: Judicator) -> None:
        machine = Machine(judicator)  # of two slots
        judicator.add([a_new(), a_new(), a_new(language="rust")])
        machine.hello()
        machine.take()
        assert judicator.figures() == Figures(
            tasks={"running": 1, "pending": 2},
            waiting={"any": 1, "rust": 1},
            executors={"online": 1},
            slots=2,
        )

    def test_activity_tells_what_runs_and_what_ended(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        ended, running = judicator.add([a_new(), a_new()])
        machine.finish(machine.take()[0])
        machine.take()
        found = {run.task: run for run in judicator.activity(True).runs}
        assert {id_: run.kind for id_, run in found.items()} == {
            ended.id: Ended.SUCCESS,
            running.id: Ended.RUNNING,
        }
        assert {run.executor for run in found.values()} == {"e1"}

    def test_the_backlog_tells_whose_tasks_wait_and_whether_they_are_stuck(
        self, judicator: Judicator
    ) -> None:
        first, _ = judicator.add([a_new(), a_new()])
        (found,) = judicator.backlog().all
        assert (found.user, found.number, found.stuck) == (first.user, 2, True)
        assert "There is no executor" in found.why
        Machine(judicator).hello()
        assert [one.stuck for one in judicator.backlog().all] == [False]

    def test_retry_makes_a_new_task_of_the_same_content(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new(name="n", key="k", labels={"a": "b"})])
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
        (task,) = judicator.add([a_new()])
        with pytest.raises(NotDone):
            judicator.purge(task.id)
        judicator.cancel(task.id)
        judicator.purge(task.id)
        with pytest.raises(NotFound):
            judicator.get(task.id)


class _Working:
    def test_a_task_goes_from_pending_by_its_phases_to_its_result(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        assert (given.task.id, given.task.spec, given.registration) == (task.id, task.spec, "s1")
        assert judicator.get(task.id).status is Status.RUNNING
        held = Held(task=task.id, number=given.number, registration=given.registration)
        for phase, status in (
            (Phase.COMPILING, Status.COMPILING),
            (Phase.RUNNING, Status.RUNNING),
        ):
            machine.report(poll=False, progress=(msgspec.structs.replace(held, phase=phase),))
            view = judicator.get(task.id)
            assert (view.status, view.phases) == (status, {given.number: phase})
        clock.advance(1)
        orders = machine.finish(given, end=a_result(b"out"))
        assert orders.stored == ((task.id, given.number),)
        view = judicator.get(task.id)
        assert view.status is Status.SUCCESS
        replica = view.task.replica(given.number)
        assert replica is not None
        assert replica.result == a_result(b"out")

    def test_higher_priority_first_then_the_oldest(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        for name, priority in (("a", 0), ("b", 5), ("c", 0), ("d", 5)):
            judicator.add([a_new(name=name, priority=priority)])
        assert [machine.take()[0].task.name for _ in range(4)] == ["b", "d", "a", "c"]

    def test_an_executor_gets_no_more_than_its_vacancy(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new() for _ in range(5)])
        assert len(machine.poll(vacant=2).assign) == 2
        assert len(machine.poll(vacant=0).assign) == 0
        assert len(machine.poll(vacant=9).assign) == 3

    def test_only_work_whose_requirements_are_met_is_given(self, judicator: Judicator) -> None:
        weak = Machine(judicator, "weak", isolation=Isolation(level="none"))
        tagged = Machine(judicator, "tagged", tags=("gpu",))
        weak.hello()
        tagged.hello()
        judicator.add([a_new(requires=Requires(tags=("gpu",)))])
        judicator.add([a_new(spec=fill("python", content(b"1")))])
        judicator.add([a_new(requires=Requires(isolation="none"), name="anywhere")])
        assert [a.task.name for a in weak.poll(vacant=9).assign] == ["anywhere"]
        assert len(tagged.poll(vacant=9).assign) == 2

    def test_a_version_of_a_language_is_asked_for(self, judicator: Judicator) -> None:
        old = Machine(judicator, "old", languages={"python": "Python 3.9.2"})
        both = {"python": "Python 3.11.2", "python@3.12": "Python 3.12.1"}
        new = Machine(judicator, "new", languages=both)
        old.hello()
        new.hello()
        for version in ("3.12", "3.9", "3.1"):
            wish = Requires(language_version=version)
            judicator.add([a_new(language="python", requires=wish, name=version)])
        assert [a.task.name for a in old.poll(vacant=9).assign] == ["3.9"]
        assert [a.task.name for a in new.poll(vacant=9).assign] == ["3.12"]

    def test_no_replica_is_given_twice(self, judicator: Judicator) -> None:
        machines = [Machine(judicator, f"e{i}") for i in range(4)]
        for machine in machines:
            machine.hello()
        added = judicator.add([a_new() for _ in range(40)])
        calls = [Call(partial(machine.poll, vacant=40)) for machine in machines]
        given = [a.task.id for call in calls for a in call.answer().assign]
        left = [a.task.id for machine in machines for a in machine.poll(vacant=40).assign]
        assert sorted(given + left) == sorted(t.id for t in added)

    def test_a_dead_letter_leaves_its_group_when_it_is_tried_once_more(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new(retry={"internal_fail": RetryRule(attempts=0)})])
        fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
        machine.finish(machine.take()[0], end=fault)
        (group,) = judicator.dead("").all
        assert (group.number, group.latest.id) == (1, task.id)
        assert judicator.dead("nobody").all == ()
        again = judicator.retry_task(task.id)
        assert judicator.dead("").all == ()
        assert judicator.get(task.id).task.replayed_by == again.id

    def test_an_infrastructure_fault_makes_another_attempt(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
        machine.finish(given, end=fault)
        assert judicator.get(task.id).status is Status.RETRYING
        assert "The disk is full" in judicator.explain(task.id)

    def test_a_program_that_fails_is_a_result(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        step = StepResult(exit_code=1)
        machine.finish(machine.take()[0], end=Result(verdict=Verdict.RUNTIME_ERROR, execute=step))
        assert judicator.get(task.id).status is Status.RUN_FAILED

    def test_what_is_handed_back_is_sent_again_at_once(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        other = Machine(judicator, "e2")
        machine.hello()
        other.hello()
        (task,) = judicator.add([a_new()])
        machine.finish(machine.take()[0], started=False)
        assert other.take()[0].task.id == task.id


class _Holding:
    def test_a_held_poll_is_answered_as_soon_as_there_is_work(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        poll = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        (task,) = judicator.add([a_new()])
        assert [a.task.id for a in poll.answer().assign] == [task.id]

    def test_a_held_poll_is_answered_empty_when_its_time_is_over(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        poll = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        clock.advance(LONG)
        assert poll.answer() == Orders(sequence=2, held=LONG)

    def test_what_is_answered_at_once_was_not_held_and_may_be_asked_ahead_of_slots(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new() for _ in range(5)])
        orders = machine.poll(vacant=2 * machine.info.slots)
        assert len(orders.assign) == 2 * machine.info.slots
        assert orders.held < LONG / 2

    def test_new_work_wakes_only_as_many_polls_as_it_can_fill(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machines = [Machine(judicator, f"e{i}") for i in range(3)]
        calls = []
        for number, machine in enumerate(machines):
            machine.hello()
            calls.append(Call(partial(machine.poll, vacant=2, wait=LONG + number)))
            clock.wait_for_wait(LONG + number)
        judicator.add([a_new(), a_new()])
        assert len(calls[0].answer().assign) == 2
        judicator.add([a_new()])
        assert len(calls[1].answer().assign) == 1
        clock.wait_for_wait(LONG + 2)
        clock.advance(LONG + 2)
        assert calls[2].answer().assign == ()

    def test_a_newer_poll_supersedes_the_older_which_claims_nothing_any_more(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        older = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        newer = Call(lambda: machine.poll(vacant=1, wait=LONG + 1))
        with pytest.raises(Superseded):
            older.answer()
        judicator.add([a_new()])
        assert len(newer.answer().assign) == 1

    def test_a_held_poll_is_answered_as_soon_as_something_is_cancelled(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        poll = Call(lambda: machine.poll(wait=LONG))
        clock.wait_for_wait(LONG)
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert poll.answer().cancel == ((task.id, given.number),)

    def test_a_cancellation_that_was_told_does_not_answer_every_poll_at_once(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        judicator.cancel(task.id)
        assert machine.poll().cancel == ((task.id, given.number),)
        poll = Call(lambda: machine.poll(wait=LONG))
        clock.wait_for_wait(LONG)
        clock.advance(LONG)
        assert poll.answer().cancel == ((task.id, given.number),)


class _Cancelling:
    def test_what_was_not_sent_is_cancelled_at_once(self, judicator: Judicator) -> None:
        (task,) = judicator.add([a_new()])
        assert judicator.cancel(task.id).status is Status.CANCELLED
        assert judicator.cancel(task.id).status is Status.CANCELLED
        machine = Machine(judicator)
        machine.hello()
        assert machine.poll(vacant=1).assign == ()

    def test_what_runs_is_cancelled_when_its_box_is_empty(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert machine.poll().cancel == ((task.id, given.number),)
        assert machine.finish(given, killed=True).stored == ((task.id, given.number),)
        assert judicator.get(task.id).status is Status.CANCELLED
        assert machine.poll().cancel == ()

    def test_what_ended_otherwise_cannot_be_cancelled(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        machine.finish(machine.take()[0])
        with pytest.raises(AlreadyDone):
            judicator.cancel(task.id)

    def test_what_never_arrived_is_cancelled_without_a_kill(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        machine.take()
        judicator.cancel(task.id)
        machine.held.clear()  # the answer was lost on its way
        assert machine.poll().cancel == ()
        assert judicator.get(task.id).status is Status.CANCELLED

    def test_what_was_purged_is_to_be_forgotten_and_its_result_needs_no_repeating(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        judicator.cancel(task.id)
        machine.finish(given, killed=True)
        judicator.purge(task.id)
        key = (task.id, given.number)
        machine.held[key] = Held(task=task.id, number=given.number, registration=given.registration)
        assert machine.poll().cancel == (key,)
        assert machine.finish(given).stored == (key,)


class _Repeating:
    def test_an_assignment_whose_answer_was_lost_is_sent_again(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new()])
        (given,) = machine.take()
        machine.held.clear()
        (again,) = machine.poll(vacant=1).assign
        assert (again.task.id, again.number) == (given.task.id, given.number)
        assert machine.poll(vacant=1).assign == ()

    def test_a_result_is_taken_once_and_its_repeat_answered_alike(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        clock.advance(1)
        first = machine.finish(given, end=a_result(b"first"))
        second = machine.finish(given, end=a_result(b"second"))
        assert first.stored == second.stored == ((task.id, given.number),)
        replica = judicator.get(task.id).task.replica(given.number)
        assert replica is not None
        assert replica.result == a_result(b"first")

    def test_the_same_result_in_two_reports_at_once_is_taken_once(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new() for _ in range(20)])
        given = machine.take(20)
        calls = [
            Call(partial(machine.finish, *given, end=a_result(str(number).encode())))
            for number in range(4)
        ]
        keys = {(g.task.id, g.number) for g in given}
        answers = []
        for call in calls:
            try:
                answers.append(call.answer())
            except Superseded:  # a push that was overtaken on the way
                continue
        assert answers
        assert all(set(answer.stored) == keys for answer in answers)
        for g in given:
            view = judicator.get(g.task.id)
            assert view.status is Status.SUCCESS
            assert [r.number for r in view.task.replicas] == [g.number]

    def test_a_result_of_an_unknown_task_needs_no_repeating(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        finished = Finished(
            task=NOBODY, number=0, registration=RegistrationId("s1"), end=a_result()
        )
        assert machine.report(poll=False, complete=(finished,)).stored == ((NOBODY, 0),)

    def test_nobody_delivers_for_another(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        other = Machine(judicator, "e2")
        machine.hello()
        other.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        other.finish(given, end=a_result(b"forged"))
        assert judicator.get(task.id).status is Status.RUNNING
        chunk = Chunk(task=task.id, number=given.number, stream="stdout", offset=0, data=b"forged")
        other.report(poll=False, output=(chunk,))
        assert judicator.follow(task.id, "", 0.0).chunks == ()

    def test_a_restarted_executor_delivers_what_its_spool_has_and_loses_the_rest_at_once(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new(), a_new()])
        spooled, gone = machine.take(2)
        restarted = Machine(judicator, registration="s2")
        key = (spooled.task.id, spooled.number)
        restarted.held[key] = machine.held[key]
        restarted.hello()
        assert restarted.poll().cancel == ()
        assert judicator.get(gone.task.id).status is Status.RETRYING
        assert judicator.get(spooled.task.id).status is Status.RUNNING
        assert restarted.finish(spooled).stored == (key,)
        assert judicator.get(spooled.task.id).status is Status.SUCCESS


class _Fencing:
    def test_a_registration_that_nobody_knows_must_say_hello(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        with pytest.raises(NotRegistered):
            machine.poll()
        machine.hello()
        machine.poll()
        assert [e.info for e in judicator.executors()] == [machine.info]

    def test_a_hello_may_come_on_a_poll_and_work_with_its_answer(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        judicator.add([a_new()])
        assert len(machine.poll(vacant=1, hello=machine.info).assign) == 1

    def test_another_executor_of_the_name_is_refused_while_the_first_is_alive(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        clone = Machine(judicator, registration="s2", instance_key="another")
        with pytest.raises(NameTaken):
            clone.hello()
        machine.poll()

    def test_another_executor_of_the_name_is_taken_once_the_first_is_silent_for_a_lease(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        Machine(judicator).hello()
        other = Machine(judicator, registration="s2", instance_key="another")
        for _ in range(
            200
        ):  # a leap of time would be an outage, after which the first has a new lease
            clock.advance(1)
            with suppress(NameTaken):
                other.hello()
                break
        assert [e.info.instance_key for e in judicator.executors()] == ["another"]

    def test_the_same_instance_replaces_its_own_registration_at_once(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        held = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        restarted = Machine(judicator, registration="s2")
        restarted.hello()
        with pytest.raises((Superseded, NotRegistered)):
            held.answer()
        with pytest.raises(NotRegistered):
            machine.poll()
        restarted.poll()

    def test_a_call_that_was_overtaken_is_refused(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello(sequence=10)
        machine.report(poll=False, sequence=11)
        with pytest.raises(Superseded):
            machine.report(poll=False, sequence=10)
        machine.report(poll=True, sequence=5)  # the other kind of connection counts by itself

    @pytest.mark.parametrize(
        "about", [{"name": "no/slash"}, {"instance_key": ""}, {"isolation": Isolation(level="?")}]
    )
    def test_a_hello_that_makes_no_sense_is_refused(
        self, judicator: Judicator, about: dict[str, Any]
    ) -> None:
        with pytest.raises(Invalid):
            Machine(judicator, **about).hello()


class _Steering:
    def test_a_drained_executor_gets_no_work_and_its_results_are_taken(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (first, _) = judicator.add([a_new(), a_new()])
        (given,) = machine.take()
        assert judicator.steer(machine.info.name, "drain").state is ExecutorState.DRAINING
        assert machine.poll(vacant=5).assign == ()
        machine.finish(given)
        assert judicator.get(first.id).status is Status.SUCCESS
        judicator.steer(machine.info.name, "release")
        assert len(machine.poll(vacant=5).assign) == 1

    def test_an_executor_that_drains_itself_gets_no_work(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new()])
        assert machine.poll(vacant=1, draining=True).assign == ()
        assert [e.state for e in judicator.executors()] == [ExecutorState.DRAINING]
        restarted = Machine(judicator, registration="s2")
        assert len(restarted.poll(vacant=1, hello=restarted.info).assign) == 1

    def test_a_quarantine_outlives_a_restart_until_it_is_released(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.add([a_new()])
        assert judicator.steer(machine.info.name, "quarantine").held
        restarted = Machine(judicator, registration="s2")
        assert restarted.poll(vacant=1, hello=restarted.info).assign == ()
        judicator.steer(machine.info.name, "release")
        assert len(restarted.poll(vacant=1).assign) == 1

    def test_releasing_gives_work_to_a_poll_that_is_held(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        judicator.steer(machine.info.name, "quarantine")
        judicator.add([a_new()])
        poll = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        judicator.steer(machine.info.name, "release")
        assert len(poll.answer().assign) == 1

    def test_a_draining_held_poll_claims_nothing_any_more(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        poll = Call(lambda: machine.poll(vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        judicator.steer(machine.info.name, "drain")
        judicator.add([a_new()])
        clock.wait_for_wait(LONG)
        clock.advance(LONG)
        assert poll.answer().assign == ()

    def test_of_pools_that_are_not_configured_none_can_be_fixed(self, judicator: Judicator) -> None:
        assert PoolStub(judicator.channel).pools().all == ()
        with pytest.raises(NotFound):
            PoolStub(judicator.channel).fix_pool("lab", 1)

    def test_bad_steering_is_refused(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        with pytest.raises(NotFound):
            judicator.steer(ExecutorName("nobody"), "drain")
        with pytest.raises(Invalid):
            judicator.steer(machine.info.name, "fly")
        with pytest.raises(Invalid):
            judicator.steer(machine.info.name, "forget")

    def test_the_judicators_are_listed(self, judicator: Judicator) -> None:
        (found,) = judicator.judicators()
        assert (found.name, found.trouble) == (judicator.ping().name, "")
        assert list(judicator.servers()) == []


class _Trusting:
    def test_executors_tell_how_they_stand_with_each_class(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator, benchmark=2.0, owner="lab")
        machine.hello()
        judicator.add([a_new(labels={"app": "seti"}), a_new(spec=fill("c", content(b"")))])
        one, other = machine.take(2)
        clock.advance(1.5)
        machine.finish(one, end=_spent(1.5))
        machine.finish(other, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
        (executor,) = judicator.executors()
        c, seti = executor.standings
        assert (c.task_class, c.failures, c.sent_today, c.credit) == ("c", 1, 1, 0.0)
        assert (seti.task_class, seti.failures, seti.credit) == ("seti", 0, 3.0)
        assert (executor.credit, executor.info.benchmark) == (3.0, 2.0)
        assert seti.quota > c.quota

    def test_five_failures_in_a_row_quarantine_for_the_class_until_release(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        for _ in range(5):
            judicator.add([a_new()])
            (sent,) = machine.take()
            machine.finish(sent, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
            judicator.cancel(sent.task.id)
        judicator.add([a_new(name="next"), a_new(name="c", spec=fill("c", content(b"")))])
        assert names([a.task for a in machine.poll(vacant=2).assign]) == ["c"]
        assert judicator.executors()[0].standings[0].note.startswith("quarantined for any until")
        released = judicator.steer(machine.info.name, "release")
        assert [s.note for s in released.standings] == ["", ""]
        assert names([a.task for a in machine.poll(vacant=1).assign]) == ["next"]

    def test_what_waits_for_a_quarantined_executor_goes_to_another_that_waits(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        bad, good = Machine(judicator, "e1"), Machine(judicator, "e2")
        for machine in (bad, good):
            machine.hello()
        for _ in range(5):
            judicator.add([a_new()])
            (sent,) = bad.take()
            bad.finish(sent, end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no"))
            judicator.cancel(sent.task.id)
        first = Call(partial(bad.poll, vacant=1, wait=LONG))
        clock.wait_for_wait(LONG)
        _goes_past(first, good, judicator, clock)

    def test_what_one_that_holds_too_much_may_not_have_goes_to_another_that_waits(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        greedy, other = Machine(judicator, "e1", slots=1), Machine(judicator, "e2")
        for machine in (greedy, other):
            machine.hello()
        most = 2 * (1 + MOST_AHEAD)
        judicator.add([a_new() for _ in range(most + 6)])
        while greedy.poll(vacant=40, memory=1 << 60).assign:
            pass
        assert len(greedy.held) == most
        other.take(6)
        first = Call(partial(greedy.poll, vacant=9, memory=1 << 60, wait=LONG))
        clock.wait_for_wait(LONG)
        _goes_past(first, other, judicator, clock)

    def test_a_benchmark_that_nobody_believes_is_refused(self, judicator: Judicator) -> None:
        for benchmark in (0.0, -1.0, 1e9):
            with pytest.raises(Invalid, match="benchmark"):
                Machine(judicator, benchmark=benchmark).hello()

    def test_credit_is_told_by_user_and_owner(self, judicator: Judicator, clock: FakeClock) -> None:
        assert judicator.credit() == Credit()
        machine = Machine(judicator, owner="lab")
        machine.hello()
        judicator.add([a_new()])
        (given,) = machine.take()
        clock.advance(1.5)
        machine.finish(given, end=_spent(1.5))
        judicator.steer(machine.info.name, "release")  # writes down what was learnt
        assert judicator.credit() == Credit(users={"alice": 1.5}, owners={"lab": 1.5})

    def test_credit_is_for_no_more_than_the_time_and_the_cores_allow(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator, cores=2)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        clock.advance(10)
        step = StepResult(exit_code=0, wall_time=1e300, cpu_time=1e300)
        machine.finish(given, end=Result(verdict=Verdict.OK, execute=step))
        (replica,) = judicator.get(task.id).task.replicas
        assert replica.credit == 20.0
        assert replica.result
        assert replica.result.execute
        assert replica.result.execute.wall_time == 10.0


def _spent(seconds: float) -> Result:
    step = StepResult(exit_code=0, cpu_time=seconds)
    return Result(verdict=Verdict.OK, execute=step)


class _Waiting:
    def test_a_get_waits_for_the_end(self, judicator: Judicator, clock: FakeClock) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        waiting = Call(lambda: judicator.get(task.id, LONG))
        clock.wait_for_wait(LONG)
        machine.finish(machine.take()[0])
        assert waiting.answer().status is Status.SUCCESS
        assert judicator.get(task.id, LONG).status is Status.SUCCESS

    def test_a_get_answers_what_there_is_when_its_time_is_over(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        (task,) = judicator.add([a_new()])
        waiting = Call(lambda: judicator.get(task.id, LONG))
        clock.wait_for_wait(LONG)
        clock.advance(LONG)
        assert waiting.answer().status is Status.PENDING

    def test_a_get_notices_a_purge(self, judicator: Judicator, clock: FakeClock) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        follow = Call(lambda: judicator.follow(task.id, self._cursor(judicator, task.id), LONG))
        clock.wait_for_wait(LONG)
        judicator.cancel(task.id)
        assert follow.answer().done

    def _cursor(self, judicator: Judicator, id_: TaskId) -> str:
        return judicator.follow(id_, "", 0.0).cursor


class Reader:
    """Follows a task as a client would, and keeps what it is told."""

    def __init__(self, judicator: Judicator, id_: TaskId) -> None:
        self.streams: dict[tuple[int, str], bytes] = {}
        self.statuses: list[Status] = []
        self.cursor = ""
        self.done = False
        self._judicator = judicator
        self._id = id_

    def read(self, wait: float = 0.0) -> bool:
        """Take the next news; whether there was any."""
        news = self._judicator.follow(self._id, self.cursor, wait)
        for chunk in news.chunks:
            key = (chunk.number, chunk.stream)
            assert chunk.offset == len(self.streams.get(key, b"")), "each byte once, in order"
            self.streams[key] = self.streams.get(key, b"") + chunk.data
        if news.view is not None:
            assert news.done or not news.view.status.done, "the final view comes last"
            self.statuses.append(news.view.status)
        self.cursor, self.done = news.cursor, news.done
        return bool(news.chunks or news.view or news.done)

    def read_all(self) -> None:
        """Take what there is."""
        while self.read() and not self.done:
            pass


class _LiveInput:
    def test_input_is_read_from_any_place_until_it_ends(self, judicator: Judicator) -> None:
        (task,) = judicator.add([a_new(live_input=True)])
        assert judicator.read_input(task.id, 0, 0.0) == LiveInput()
        assert judicator.write_input(task.id, -1, b"one ", False) == 4
        assert judicator.write_input(task.id, -1, b"two", True) == 7
        assert judicator.read_input(task.id, 0, 0.0) == LiveInput(data=b"one two")
        assert judicator.read_input(task.id, 4, 0.0) == LiveInput(data=b"two")
        assert judicator.read_input(task.id, 7, 0.0) == LiveInput(ended=True)

    def test_repeated_input_is_added_once(self, judicator: Judicator) -> None:
        (task,) = judicator.add([a_new(live_input=True)])
        for _ in range(2):
            assert judicator.write_input(task.id, 0, b"abc", False) == 3
        for _ in range(2):
            assert judicator.write_input(task.id, 3, b"def", True) == 6
        assert judicator.read_input(task.id, 0, 0.0).data == b"abcdef"

    def test_who_waits_for_input_gets_it_at_once(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        (task,) = judicator.add([a_new(live_input=True)])
        waiting = Call(lambda: judicator.read_input(task.id, 0, 0.3))
        clock.wait_for_wait(0.3)
        judicator.write_input(task.id, -1, b"now", False)
        assert waiting.answer().data == b"now"

    def test_input_ends_with_its_task(self, judicator: Judicator) -> None:
        (task,) = judicator.add([a_new(live_input=True)])
        judicator.cancel(task.id)
        assert judicator.read_input(task.id, 0, 0.0).ended
        with pytest.raises(AlreadyDone):
            judicator.write_input(task.id, -1, b"late", False)

    def test_input_that_cannot_be_taken_is_refused(self, judicator: Judicator) -> None:
        other, task = judicator.add([a_new(), a_new(live_input=True)])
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
            {"execute": a_step(stdin=content(b"in"))},
            {"cases": (Case(stdin=content(b"in")),)},
            {"expected": ProgramAnswer(execute=a_step())},
            _redundant(),
        ],
    )
    def test_only_a_program_that_runs_alone_has_live_input(
        self, judicator: Judicator, other: dict[str, Any]
    ) -> None:
        with pytest.raises(Invalid, match="live_input"):
            judicator.add([a_new(live_input=True, **other)])


class _Following:
    def test_a_follower_sees_states_and_output_as_they_come(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.statuses == [Status.PENDING]
        (given,) = machine.take()
        waiting = Call(lambda: reader.read(LONG))
        assert waiting.answer()
        waiting = Call(lambda: reader.read(LONG))
        clock.wait_for_wait(LONG)
        machine.report(poll=False, output=(self._chunk(given, 0, b"one "),))
        assert waiting.answer()
        assert reader.streams == {(0, "stdout"): b"one "}
        waiting = Call(lambda: reader.read(LONG))
        clock.wait_for_wait(LONG)
        held = Held(
            task=task.id,
            number=given.number,
            registration=given.registration,
            phase=Phase.COMPILING,
        )
        machine.report(poll=False, progress=(held,))
        assert waiting.answer()
        assert reader.statuses == [Status.PENDING, Status.RUNNING, Status.COMPILING]
        machine.finish(given, end=a_result(b"one two"))
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"one two"}
        assert reader.statuses[-1] is Status.SUCCESS

    def test_a_follower_who_comes_late_gets_everything(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        machine.finish(machine.take()[0], end=a_result(b"all of it"))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"all of it"}
        assert reader.statuses == [Status.SUCCESS]

    def test_output_beyond_one_answer_comes_whole_before_the_end(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        whole = bytes(range(256)) * 4096
        digest = self._upload(judicator, whole)
        step = StepResult(exit_code=0, stdout=Content(digest=digest, size=len(whole)))
        machine.finish(machine.take()[0], end=Result(verdict=Verdict.OK, execute=step))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): whole}
        assert reader.statuses == [Status.SUCCESS]

    def test_a_repeated_or_overlapping_piece_is_read_once(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        for offset, data in ((0, b"abc"), (0, b"abc"), (2, b"cdef")):
            machine.report(poll=False, output=(self._chunk(given, offset, data),))
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.streams == {(0, "stdout"): b"abcdef"}

    def test_a_cursor_outlives_its_reader(self, judicator: Judicator) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        machine.report(poll=False, output=(self._chunk(given, 0, b"first"),))
        reader = Reader(judicator, task.id)
        reader.read_all()
        machine.finish(given, end=a_result(b"first second"))
        resumed = judicator.follow(task.id, reader.cursor, 0.0)
        assert [(c.offset, c.data) for c in resumed.chunks] == [(5, b" second")]

    def test_a_cursor_that_was_not_given_out_is_refused(self, judicator: Judicator) -> None:
        (task,) = judicator.add([a_new()])
        with pytest.raises(Invalid):
            judicator.follow(task.id, "nonsense", 0.0)

    def test_a_cancelled_task_ends_its_followers_with_what_was_put_out(
        self, judicator: Judicator
    ) -> None:
        machine = Machine(judicator)
        machine.hello()
        (task,) = judicator.add([a_new()])
        (given,) = machine.take()
        machine.report(poll=False, output=(self._chunk(given, 0, b"so far"),))
        judicator.cancel(task.id)
        machine.finish(given, killed=True)
        reader = Reader(judicator, task.id)
        reader.read_all()
        assert reader.done
        assert reader.streams == {(0, "stdout"): b"so far"}
        assert reader.statuses == [Status.CANCELLED]

    def _chunk(self, given: Assignment, offset: int, data: bytes) -> Chunk:
        return Chunk(
            task=given.task.id, number=given.number, stream="stdout", offset=offset, data=data
        )

    def _upload(self, judicator: Judicator, data: bytes) -> Digest:
        for offset in range(0, len(data), MIB):
            judicator.write_blob("an upload", offset, data[offset : offset + MIB])
        return judicator.commit_blob("an upload")[0]


class _Blobs:
    def test_an_upload_in_pieces_becomes_a_blob(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one ")
        judicator.write_blob("u", 4, b"two")
        judicator.write_blob("u", 4, b"two")  # the answer was lost: the last piece is repeated
        assert judicator.upload_size("u") == 7
        digest, size = judicator.commit_blob("u")
        assert (digest, size) == (hashlib.sha256(b"one two").hexdigest(), 7)
        assert judicator.commit_blob("u") == (digest, size)
        assert judicator.blob_size(digest) == 7
        assert judicator.read_blob(digest, 4, 100) == b"two"
        assert judicator.read_blob(digest, 7, 100) == b""

    def test_an_empty_upload_is_a_blob_too(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"")
        assert judicator.commit_blob("u")[1] == 0

    def test_a_piece_that_does_not_fit_is_refused(self, judicator: Judicator) -> None:
        with pytest.raises(Invalid):
            judicator.write_blob("u", 5, b"gap")
        judicator.write_blob("u", 0, b"abc")
        with pytest.raises(Invalid):
            judicator.write_blob("u", 4, b"gap")
        with pytest.raises(TooLarge):
            judicator.write_blob("u", 3, bytes(MIB + 1))
        assert judicator.commit_blob("u")[1] == 3

    def test_what_is_sent_again_may_differ(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"abcdef")
        judicator.write_blob("u", 2, b"xy")
        assert judicator.commit_blob("u")[0] == hashlib.sha256(b"abxy").hexdigest()

    def test_other_bytes_than_expected_are_refused(self, judicator: Judicator) -> None:
        right = Digest(hashlib.sha256(b"right").hexdigest())
        judicator.write_blob("u", 0, b"wrong")
        with pytest.raises(Invalid):
            judicator.commit_blob("u", "ann", right)
        assert judicator.upload_size("u") == 0
        judicator.write_blob("u", 0, b"right")
        assert judicator.commit_blob("u", "ann", right) == (right, 5)

    def test_only_who_may_name_a_blob_learns_of_it(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one")
        digest, _ = judicator.commit_blob("u", "ann")
        assert judicator.blob_size(digest, "ann") == 3
        assert judicator.blob_size(digest, "bob") is None
        assert judicator.allow_blob(digest, "bob") == 3
        assert judicator.blob_size(digest, "bob") == 3
        assert judicator.allow_blob(Digest("0" * 64), "bob") is None

    def test_a_task_names_only_blobs_of_its_user(self, judicator: Judicator) -> None:
        judicator.write_blob("u", 0, b"one")
        digest, size = judicator.commit_blob("u", "ann")
        spec = a_new().spec
        step = msgspec.structs.replace(spec.execute, stdin=Content(digest=digest, size=size))
        for user in ("bob", "ann"):
            new = a_new(user=UserName(user), spec=msgspec.structs.replace(spec, execute=step))
            if user == "ann":
                assert judicator.add([new])[0].user == "ann"
                continue
            with pytest.raises(NotFound) as refused:
                judicator.add([new])
            assert refused.value.fields["digest"] == digest

    def test_what_is_not_there_is_not_found(self, judicator: Judicator) -> None:
        missing = Digest("0" * 64)
        with pytest.raises(NotFound):
            judicator.commit_blob("never begun")
        with pytest.raises(NotFound):
            judicator.read_blob(missing, 0, 1)
        assert judicator.blob_size(missing) is None
        with pytest.raises(Invalid):
            judicator.read_blob(Digest("../etc/passwd"), 0, 1)


class _Tokens:
    def test_accounts_have_quotas_and_valid_tokens_but_no_hashes(
        self, judicator: Judicator
    ) -> None:
        token = _token_of(BOB)
        judicator.put_token(token)
        judicator.set_quotas(User(name=ANN, weight=2.0, storage=5))
        first = judicator.accounts("", 1)
        assert [(one.name, one.weight, one.storage) for one in first.users] == [(ANN, 2.0, 5)]
        assert (first.more, first.tokens) == (True, ())
        assert [(t.id, t.hash) for t in judicator.accounts("BO", 9).tokens] == [(token.id, "")]
        for _ in range(2):
            judicator.revoke_token(token.id)
        assert judicator.accounts("", 9).tokens == ()
        with pytest.raises(NotFound):
            judicator.revoke_token(TokenId("none"))
        with pytest.raises(Invalid):
            judicator.set_quotas(User(name=ANN, weight=0.0))

    def test_a_token_is_known_by_its_hash_while_it_lives(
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
    def test_a_course_is_made_changed_listed_and_deleted(self, judicator: Judicator) -> None:
        made = ProblemStub(judicator.channel).change_course(
            "algo", TINA, CourseChange(title="Algorithms", people=(ANN, ANN))
        )
        assert (made.owner, made.title, made.people) == (TINA, "Algorithms", (ANN,))
        changed = ProblemStub(judicator.channel).change_course(
            "algo", BOB, CourseChange(problems=(ProblemName("two-sum"),))
        )
        assert (changed.owner, changed.title, changed.problems) == (
            TINA,
            "Algorithms",
            ("two-sum",),
        )
        assert ProblemStub(judicator.channel).courses("").items == (changed,)
        assert (
            ProblemStub(judicator.channel).courses(ANN)
            == ProblemStub(judicator.channel).courses(TINA)
            == ProblemStub(judicator.channel).courses("")
        )
        assert not ProblemStub(judicator.channel).courses(BOB).items
        for name, people in (("a/b", (ANN,)), ("algo", (UserName("a b"),))):
            with pytest.raises(Invalid):
                ProblemStub(judicator.channel).change_course(
                    name, TINA, CourseChange(people=people)
                )
        ProblemStub(judicator.channel).delete_course("algo")
        assert not ProblemStub(judicator.channel).courses("").items
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).delete_course("algo")

    def test_only_new_people_get_a_token_and_only_once(self, judicator: Judicator) -> None:
        judicator.put_token(_token_of(BOB))
        first = ProblemStub(judicator.channel).enrol("algo", TINA, (ANN, BOB), False)
        assert (first.course.people, list(first.tokens)) == ((ANN, BOB), [ANN])
        token = judicator.authenticate(hash_of(first.tokens[ANN]))
        assert token is not None
        assert (token.user, token.allows, token.sees_machines) == (ANN, Role.SUBMITTER, False)
        zoe = UserName("zoe")
        assert ProblemStub(judicator.channel).enrol(
            "algo", TINA, (ANN, BOB, zoe), False
        ).tokens.keys() == {zoe}

    def test_a_lost_token_is_replaced_by_the_course_that_gave_it(
        self, judicator: Judicator
    ) -> None:
        judicator.put_token(_token_of(BOB))
        lost = ProblemStub(judicator.channel).enrol("algo", TINA, (ANN, BOB), False).tokens[ANN]
        new = ProblemStub(judicator.channel).enrol("algo", TINA, (ANN,), True).tokens[ANN]
        assert judicator.authenticate(hash_of(lost)) is None
        assert judicator.authenticate(hash_of(new)) is not None
        for course, user in (
            ("other", ANN),
            ("algo", BOB),
        ):  # they could then act as somebody else's student
            with pytest.raises(Invalid):
                ProblemStub(judicator.channel).enrol(course, TINA, (user,), True)

    def test_tokens_of_a_course_work_while_their_user_is_in_one(self, judicator: Judicator) -> None:
        secret = ProblemStub(judicator.channel).enrol("algo", TINA, (ANN,), False).tokens[ANN]
        ProblemStub(judicator.channel).change_course("algo", TINA, CourseChange(people=()))
        assert judicator.authenticate(hash_of(secret)) is None
        ProblemStub(judicator.channel).change_course("other", BOB, CourseChange(people=(ANN,)))
        assert judicator.authenticate(hash_of(secret)) is not None

    def test_who_is_in_a_course_sees_no_machines_whatever_token_they_have(
        self, judicator: Judicator
    ) -> None:
        judicator.put_token(msgspec.structs.replace(_token_of(ANN), role=Role.SUBMITTER))
        seen = []
        for people in ((), (ANN,)):
            ProblemStub(judicator.channel).change_course("algo", TINA, CourseChange(people=people))
            token = judicator.authenticate(hash_of("secret"))
            seen.append(token and token.sees_machines)
        assert seen == [True, False]


def _token_of(user: UserName) -> Token:
    return Token(id=TokenId("t1"), user=user, role=Role.ADMIN, hash=hash_of("secret"), created=0.0)


class _Certifying:
    def _done(self, judicator: Judicator, end: Result | Failure) -> TaskId:
        machine = Machine(judicator, owner="lab")
        machine.hello()
        judicator.add([a_new(name="sum")])
        (given,) = machine.take()
        machine.finish(given, end=end)
        return given.task.id

    def test_a_result_is_certified_by_the_key_of_the_cluster(
        self, judicator: Judicator, clock: FakeClock
    ) -> None:
        id_ = self._done(judicator, a_result(b"42\n"))
        clock.advance(5)
        key = judicator.public_key()
        statement = check(judicator.certificate(id_), key, verify)
        task = judicator.get(id_).task
        assert statement == statement_of(task, key, clock.now())
        assert (statement.task, statement.name, statement.agreed) == (id_, "sum", 1)
        assert [(run.executor, run.owner) for run in statement.runs] == [("e1", "lab")]
        assert statement.stdout == CertifiedPart(digest=content(b"42\n").digest, size=3)

    def test_the_key_stays_the_same(self, judicator: Judicator) -> None:
        assert len(judicator.public_key()) == 32
        assert judicator.public_key() == judicator.public_key()

    def test_a_program_that_failed_has_a_result_to_certify(self, judicator: Judicator) -> None:
        end = a_result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=3))
        data = judicator.certificate(self._done(judicator, end))
        assert check(data, judicator.public_key(), verify).verdict is Verdict.RUNTIME_ERROR

    def test_what_has_no_result_is_not_certified(self, judicator: Judicator) -> None:
        with pytest.raises(NotFound):
            judicator.certificate(NOBODY)
        with pytest.raises(NotFound):
            judicator.certificate(TaskId("../etc/passwd"))
        (task,) = judicator.add([a_new()])
        with pytest.raises(NotDone, match="pending"):
            judicator.certificate(task.id)
        judicator.cancel(task.id)
        with pytest.raises(NoResult, match="cancelled"):
            judicator.certificate(task.id)
        bad = Failure(error_class=ErrorClass.BAD_INPUT, message="no zip")
        with pytest.raises(NoResult, match="failed"):
            judicator.certificate(self._done(judicator, bad))


def _goes_past(first: Call[Orders], other: Machine, judicator: Judicator, clock: FakeClock) -> None:
    """The next task is given to another that waits, not to who waits in ``first`` for LONG seconds."""
    second = Call(partial(other.poll, vacant=1, wait=LONG + 1))
    clock.wait_for_wait(LONG + 1)
    judicator.add([a_new(name="next")])
    assert names([a.task for a in second.answer().assign]) == ["next"]
    clock.wait_for_wait(LONG)
    clock.advance(LONG)
    assert first.answer().assign == ()


TINA, SAM = UserName("tina"), UserName("sam")


def a_version(judicator: Judicator, name: str = "sum", **changes: Any) -> Version:
    """A problem that is to be stored, whose tests are there as a blob."""
    upload = f"user/{TINA}/{name}"
    judicator.write_blob(upload, 0, f"tests of {name}".encode())
    digest, size = judicator.commit_blob(upload, TINA)
    tests = Tests(pack=Content(digest=digest, size=size), number=2, points=5.0)
    fields: dict[str, Any] = {
        "name": ProblemName(name),
        "number": 0,
        "owner": TINA,
        "created": 0.0,
        "audience": Audience(everybody=True),
        "groups": (),
        "tests": tests,
    }
    return Version(**fields | changes)


def a_submission(version: Version, user: UserName = SAM) -> NewTask:
    """A program that is submitted to that version."""
    new = a_new(user=user, outputs=())
    return msgspec.structs.replace(new, spec=judged_by(new.spec, version))


class _Problems:
    def test_versions_of_a_problem_are_numbered_and_the_newest_is_used(
        self, judicator: Judicator
    ) -> None:
        first = ProblemStub(judicator.channel).put_problem(a_version(judicator, title="One"))
        assert (first.number, first.tests.problem, first.tests.version) == (1, "sum", 1)
        second = ProblemStub(judicator.channel).put_problem(a_version(judicator, title="Two"))
        assert ProblemStub(judicator.channel).problem("sum", 0, "") == second
        assert ProblemStub(judicator.channel).problem("sum", 1, "") == first
        assert ProblemStub(judicator.channel).use_problem("sum", 1).version == 1
        assert ProblemStub(judicator.channel).problem("sum", 0, "") == first
        assert ProblemStub(judicator.channel).put_problem(a_version(judicator)).number == 3
        for call in (
            lambda: ProblemStub(judicator.channel).problem("sum", 9, ""),
            lambda: ProblemStub(judicator.channel).use_problem("sum", 9),
            lambda: ProblemStub(judicator.channel).problem("none", 0, ""),
            lambda: ProblemStub(judicator.channel).delete_problem("none"),
        ):
            with pytest.raises(NotFound):
                call()

    def test_a_problem_needs_its_tests_and_a_free_name(self, judicator: Judicator) -> None:
        version = a_version(judicator)
        lost = msgspec.structs.replace(version.tests, pack=Content(digest=Digest("0" * 64), size=1))
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).put_problem(msgspec.structs.replace(version, tests=lost))
        with pytest.raises(NotFound):  # sam may not name that blob
            ProblemStub(judicator.channel).put_problem(msgspec.structs.replace(version, owner=SAM))
        ProblemStub(judicator.channel).put_problem(version)
        judicator.write_blob("u", 0, b"tests of sum")
        judicator.commit_blob("u", SAM)
        with pytest.raises(NameTaken):
            ProblemStub(judicator.channel).put_problem(msgspec.structs.replace(version, owner=SAM))

    def test_a_deleted_problem_is_gone_and_what_was_submitted_to_it_stays(
        self, judicator: Judicator
    ) -> None:
        version = ProblemStub(judicator.channel).put_problem(a_version(judicator))
        (task,) = judicator.add([a_submission(version)])
        ProblemStub(judicator.channel).delete_problem("sum")
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).problem("sum", 0, "")
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).problem("sum", 1, "")
        assert ProblemStub(judicator.channel).problems(ProblemQuery()).items == ()
        assert judicator.get(task.id).task == task

    def test_problems_are_listed_by_name_as_far_as_a_user_may_see_them(
        self, judicator: Judicator
    ) -> None:
        for name in ("c", "a", "b"):
            hidden = {"audience": Audience(users=(SAM,))} if name == "b" else {}
            ProblemStub(judicator.channel).put_problem(a_version(judicator, name, **hidden))
        page = ProblemStub(judicator.channel).problems(ProblemQuery(limit=2))
        assert ([one.name for one in page.items], page.next) == (["a", "b"], "b")
        rest = ProblemStub(judicator.channel).problems(ProblemQuery(limit=2, cursor="b"))
        assert ([one.name for one in rest.items], rest.next) == (["c"], None)
        for user, seen in ((SAM, ["a", "b", "c"]), (UserName("eve"), ["a", "c"])):
            found = ProblemStub(judicator.channel).problems(ProblemQuery(user=user))
            assert [one.name for one in found.items] == seen
        with pytest.raises(NotFound):
            ProblemStub(judicator.channel).problem("b", 0, "eve")
        with pytest.raises(Invalid):
            ProblemStub(judicator.channel).problems(ProblemQuery(limit=0))

    def test_submissions_have_scores_and_are_judged_anew_once(self, judicator: Judicator) -> None:
        version = ProblemStub(judicator.channel).put_problem(a_version(judicator))
        (task,) = judicator.add([a_submission(version)])
        asked = ScoresQuery(problems=(version.name,), versions=True)
        (score,) = ProblemStub(judicator.channel).scores(asked).items
        assert (score.user, score.score, score.attempts) == (SAM, None, 1)
        assert ProblemStub(judicator.channel).rejudge("sum", "", "", "") == Rejudged()
        machine = Machine(judicator)
        machine.hello()
        machine.finish(*machine.take(), end=a_result(points=2.0))
        ProblemStub(judicator.channel).put_problem(a_version(judicator))
        assert ProblemStub(judicator.channel).rejudge("sum", "eve", "", "") == Rejudged()
        done = ProblemStub(judicator.channel).rejudge("sum", SAM, "", "")
        assert (done.next, judicator.batch(done.batch or BatchId("")).batch.user) == (None, TINA)
        (again,) = machine.take()
        assert (again.task.user, again.task.retry_of) == (SAM, task.id)
        machine.finish(again, end=a_result(points=5.0))
        (score,) = ProblemStub(judicator.channel).scores(asked).items
        assert (score.score, score.version, score.attempts) == (5.0, 2, 1)
        assert score.versions == {1: 2.0, 2: 5.0}
        assert ProblemStub(judicator.channel).rejudge("sum", "", "", "") == Rejudged()


class JudicatorSuite(
    BatchSuite,
    RedundancySuite,
    _Adding,
    _Listing,
    _Working,
    _Holding,
    _Cancelling,
    _Repeating,
    _Fencing,
    _Steering,
    _Trusting,
    _Waiting,
    _LiveInput,
    _Following,
    _Blobs,
    _Tokens,
    _Courses,
    _Certifying,
    _Problems,
):
    """All of it. See the module's docstring."""
