"""The steps from rows and replies to rewards. ``api.py`` has the public interface."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Literal, cast

import msgspec

from accord.client import NotFound, StorageFull, Unavailable, Unreachable
from accord.client.display import format_repr
from accord.client.errors import hide_password
from accord.client.model import FailingVerdict
from accord.core.lifecycle.sandbox_advice import LANDLOCK_ADVICE, names_denial
from accord.core.model.result import TestIsolation
from accord.grader.errors import BrokenProblem, DataError, MissingField, locate_errors
from accord.grader.formats.conversion import RowConverter
from accord.grader.formats.encodings import to_builtins
from accord.grader.formats.fields import Document, FieldPaths, Row, select_problem_fields
from accord.grader.formats.interaction import TRANSCRIPTS_MESSAGE
from accord.grader.formats.problems import read_id, read_problem
from accord.grader.labels import STAGE_LABEL, Call
from accord.grader.memo import Memo
from accord.grader.notes import ReplyNote, attach_notes
from accord.grader.options import ReadOptions, TaskOptions
from accord.grader.replies.extraction import Code
from accord.grader.replies.messages import Reply
from accord.grader.replies.reasoning import (
    UNOPENED_REASONING_WARNING,
    closes_unopened_reasoning,
    ends_in_reasoning,
    open_reasoning,
)
from accord.grader.session import Session
from accord.grader.tasks.builder import ProgramToJudge
from accord.grader.tasks.contents import Fields
from accord.grader.tasks.kinds.base import Stage
from accord.grader.tasks.problem import Problem
from accord.grader.trials.decisions import Decision, Flaw, find_declared_flaws
from accord.grader.trials.validator import plan_program
from accord.grader.verdicts.credit import (
    Credit,
    GradedTest,
    add_second_task,
    count_credit,
    plan_second_task,
)
from accord.grader.verdicts.feedback import PASSED_MESSAGE, write_feedback, write_reason
from accord.grader.verdicts.runner import Outage, TaskRunner, log
from accord.grader.verdicts.runs import RunReader

_MAX_RESUBMISSIONS = 5
_MAX_CACHED_ROWS = 4096
_MAX_REMEMBERED_WARNINGS = 10_000
_MAX_SOLVED_PROBLEMS = 200_000
_NO_SANDBOX_REASON = "The server runs programs without a sandbox."
_BROKEN_ADVICE = (
    "To list all such problems: accord dataset audit FILE. To skip them, pass skip_broken=True."
)
_POINTS_WARNING = (
    "A problem's checker awards points, but only full marks give a reward. To get the mean of the "
    "tests' scores, pass partial_credit=True."
)
_UNISOLATED_ADVICE = "To train on it although a reply could cheat, pass allow_unisolated=True."
_CONSEQUENCES = {
    Flaw.INTERACTIVE: TRANSCRIPTS_MESSAGE,
    Flaw.MISSING_TESTS: "So wrong replies can pass.",
}

RewardStatus = Literal[
    "passed",
    "partial_score",
    "no_code",
    "unsupported",
    "bad_input",
    "kills_executors",
    "skipped",
    FailingVerdict,
]


class Reward(msgspec.Struct, frozen=True, kw_only=True):
    """The grade of one reply."""

    value: float | None
    """From 0 to 1. It is None only if the problem was skipped."""
    status: RewardStatus
    """``passed``, ``partial_score``, ``no_code``, ``unsupported``, ``bad_input``, ``kills_executors``,
    ``skipped``, or a verdict such as ``wrong_answer``, ``format_error``, ``runtime_error`` or ``time_limit``.
    """
    reason: str
    """Why the reply got this value. **It is not safe to show to the model**: it may quote hidden tests."""
    feedback: str = ""
    """A text of at most 5,000 characters for the model's next turn. Of a hidden test, it has only the
    verdict. Empty if the problem was skipped.
    """
    tests: tuple[GradedTest, ...] = ()
    """The tests that have run, in the row's order. Without partial credit, the tests of one script, or a
    function's recorded calls, run together and are one item.
    """
    isolated: bool = True
    """False if the reply could have read or faked its tests. ``reason`` then says why."""
    code: str = ""
    """The code that was found in the reply."""
    passed_tests: int = 0
    """Without partial credit, this is a lower bound for a reply that fails: its run ends at the first
    failure, and the tests of one script, or a function's recorded calls, fail together.
    """
    total_tests: int = 0
    """The number of tests, as partial credit counts them. Skipped ones are left out only if the tests have
    run one by one.
    """
    cpu_time: float = 0.0
    """The seconds of CPU time that the code has used in all its runs."""
    time_limit: float | None = None
    """The seconds that were allowed for each input, call or script. None if the problem was skipped.

    For EvalPlus, that is a list of inputs. Each of its calls also has EvalPlus's own limit.
    """
    server: str = ""
    """The URL of the server that has the task. Empty if nothing ran."""
    task_id: str = ""
    """The task that judged the code, for ``accord show``. Empty if nothing ran.

    Near your storage quota, the server deletes it before its TTL expires.
    """

    def __repr__(self) -> str:
        return format_repr(self, "value", "status", "reason", "isolated", "task_id")


class GraderOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of ``Grader``, apart from the server's address."""

    task: TaskOptions
    read: ReadOptions
    fields: FieldPaths
    partial_credit: bool
    skip_broken: bool
    allow_unisolated: bool
    keep: frozenset[Flaw]
    outage_timeout: float
    ttl: float


class RewardPipeline:
    """Grades replies on one server. Thread-safe.

    ``check`` gets the problems of each call before anything of them runs, and may raise an error.
    """

    def __init__(
        self,
        url: str,
        token: str | None,
        options: GraderOptions,
        check: Callable[[RewardPipeline, Collection[Problem]], None] = lambda *_: None,
    ) -> None:
        self.server = hide_password(url)
        self._check = check
        self._options = options
        runner = TaskRunner(url, token, options.outage_timeout, options.ttl)
        self._session = Session(runner, options.task, partial_credit=options.partial_credit)
        self._reader = RunReader(runner.client, self._session.builder, reads_public_failures=True)
        self._problems: Memo[Problem] = Memo(_MAX_CACHED_ROWS)
        self._solved: Memo[bool] = Memo(_MAX_SOLVED_PROBLEMS)
        """The problems that a reply has passed. Their tests therefore have the files that they need."""
        self._warnings: Memo[None] = Memo(_MAX_REMEMBERED_WARNINGS)

    def identify(self, language: str, problem: Problem) -> str:
        """Describe the server's toolchain, packages and sandbox. Raises the errors of the runner."""
        return self._session.libraries.identify(language, problem)

    def grade(
        self, rows: Mapping[int, Any], replies: Sequence[Any] | None, call: Call
    ) -> dict[int, Reward]:
        """Return the reward for each row, by its reply's index. Raises as ``Grader.grade_batch`` does."""
        outage = Outage(self._options.outage_timeout)
        lost_count = 0
        while True:
            try:
                with self._session.runner.track_call():
                    return self._grade_once(rows, replies, call)
            except (Unreachable, Unavailable) as error:  # the runner has waited already
                raise outage.explain_timeout(error.message) from error
            except StorageFull as error:  # earlier tasks will be evicted, or expire
                outage.wait(error.message)
            except NotFound:
                if (
                    lost_count := lost_count + 1
                ) > _MAX_RESUBMISSIONS:  # as for an unknown environment
                    raise
                # The server has deleted an old upload, or the tasks have expired during an outage.
                self._session.forget_uploads()
                self._problems.clear()

    def _grade_once(
        self, rows: Mapping[int, Any], replies: Sequence[Any] | None, call: Call
    ) -> dict[int, Reward]:
        rewards: dict[int, Reward] = {}
        problems: dict[int, Problem] = {}
        names: dict[int, str] = {}
        all_replies = {}
        converter = RowConverter()
        for index, row in rows.items():
            document = converter.convert(row)
            with locate_errors(f"Row {index}"):
                reply_name, reply = self._find_reply(document, replies, index)
                problem = self._read_or_explain(document, reply_name, converter)
            all_replies[index] = self._open_reasoning(document, reply)
            if isinstance(problem, Problem):
                problems[index] = problem
                names[index] = problem.name
            else:
                names[index] = read_id(Row(document, self._options.fields, reply_name))
                rewards[index] = self._skip_or_raise(index, problem)

        self._check(self, problems.values())
        decisions = self._session.validator.decide(list(problems.values()))
        for language in {problem.language for problem in problems.values()}:
            self._session.packages.prepare(language)

        programs: dict[int, ProgramToJudge] = {}
        for (index, problem), decision in zip(problems.items(), decisions, strict=True):
            if objection := self._find_objection(problem, decision):
                rewards[index] = self._skip_or_raise(index, objection)
                continue

            tags = self._options.read.reasoning_tags
            code = problem.tests.extract_code(all_replies[index], problem.language, tags)
            program = self._plan_reply(problem, decision, code, index)
            if code.refusal:
                reward = self._build_refusal(program)
                rewards[index] = _label(reward, self._explain_unisolated(decision.isolation))
            else:
                programs[index] = program

        statuses = [reward.status for reward in rewards.values()]
        labels = call.build_batch_labels(
            replies=len(rows), no_code=statuses.count("no_code"), skipped=statuses.count("skipped")
        )
        notes = _note_replies_without_task(rewards, names)
        results = self._judge(programs, call, labels if len(rows) > 1 else {}, notes)
        for index, credit in results.items():
            rewards[index] = self._build_reward(programs[index], credit)
        return rewards | self._reject_problems(problems, results)

    def _reject_problems(
        self, problems: Mapping[int, Problem], results: Mapping[int, Credit]
    ) -> dict[int, Reward]:
        """Skip all replies to each problem that one of them has shown to be broken. Raises BrokenProblem."""
        for index, credit in results.items():
            if credit.run.outcome.passed:
                self._solved.put(problems[index].digest, True)

        def is_solved(problem: Problem) -> bool:
            return bool(problem.solutions) or self._solved.get(problem.digest, bool)

        decisions = {
            problems[index].digest: self._session.validator.reject(
                problems[index], credit.run.outcome
            )
            for index, credit in results.items()
            if credit.run.outcome.is_score_out_of_range
            or (credit.run.outcome.test_lacks_file and not is_solved(problems[index]))
        }
        return {
            index: self._skip_or_raise(index, self._find_objection(problem, decision))
            for index, problem in problems.items()
            if (decision := decisions.get(problem.digest))
        }

    def _find_reply(
        self, document: Document, replies: Sequence[Any] | None, index: int
    ) -> tuple[str, Any]:
        """Return the name of the row's field with a reply, if that is known, and the reply to grade."""
        if replies is None:
            return Row(document, self._options.fields).find_reply(has_problem=True)
        return self._options.fields.get("reply") or "", to_builtins(replies[index])

    def _open_reasoning(self, document: Document, reply: Reply) -> Reply:
        tags = self._options.read.reasoning_tags
        if self._options.read.starts_in_reasoning or ends_in_reasoning(
            document.get("prompt"), tags
        ):
            return open_reasoning(reply)
        if closes_unopened_reasoning(reply, tags):
            self._warn_once(UNOPENED_REASONING_WARNING)
        return reply

    def _read_or_explain(
        self, document: Document, reply_name: str, converter: RowConverter
    ) -> Problem | str:
        """Return a row's problem, or why that is broken. Raises MissingField."""
        row = Row(document, self._options.fields, reply_name)

        def read() -> Problem:
            return read_problem(row, self._session.store, self._options.read)

        try:
            key = converter.compute_key(select_problem_fields(document, row.paths, reply_name))
            problem = self._problems.get(f"{key} {reply_name}", read) if key else read()
        except MissingField:  # skipping would hide a wrong option, which affects all rows
            raise
        except DataError as error:
            return f"{_name_problem(read_id(row))} cannot be used. {error}"

        for flaw, reason in find_declared_flaws(problem).items():
            if flaw not in self._options.keep:
                return (
                    f"{_name_problem(problem.id)} cannot be used. {reason} {_CONSEQUENCES[flaw]} "
                    f'To train on it anyway, pass keep=["{flaw}"].'
                )
        return problem

    def _find_objection(self, problem: Problem, decision: Decision) -> str:
        """Return why a problem must not be trained on, or an empty string."""
        subject = _name_problem(problem.id)
        if decision.flaw is Flaw.SOLUTION_FAILS:
            return (
                f"{subject} is broken. Its own solution, in the field {problem.solution_field}, "
                f"fails: {decision.reason}"
            )
        if decision.flaw:
            return f"{subject} cannot be used. {decision.reason}"
        reason = self._explain_unisolated(decision.isolation)
        if reason and not self._options.allow_unisolated:
            return f"{subject} cannot be isolated. {reason} {_UNISOLATED_ADVICE}"
        return ""

    def _explain_unisolated(self, isolation: TestIsolation) -> str:
        return (
            _NO_SANDBOX_REASON if self._session.runner.client.is_unsandboxed else isolation.reason
        )

    def _skip_or_raise(self, index: int, reason: str) -> Reward:
        if not self._options.skip_broken:
            raise BrokenProblem(f"Row {index}: {reason.rstrip('.')}. {_BROKEN_ADVICE}")
        self._warn_once(f"Skipped: {reason}")
        return Reward(value=None, status="skipped", reason=reason)

    def _warn_once(self, message: str) -> None:
        # Not warnings.warn, which a filter can turn into an error.
        self._warnings.get(message, lambda: log.warning("%s", message))

    def _judge(
        self,
        programs: Mapping[int, ProgramToJudge],
        call: Call,
        batch_labels: Mapping[str, str],
        notes: Sequence[ReplyNote],
    ) -> dict[int, Credit]:
        """Return what each program has earned, by its index. Equal programs run once."""
        groups = _group_equal_programs(programs)
        distinct = [programs[group[0]] for group in groups]
        builder = self._session.builder
        tasks = self._build_tasks(distinct, groups, call, notes)
        runs = self._reader.read_all(
            distinct, self._session.runner.run(call.name, tasks, batch_labels)
        )
        for run in runs:
            if lack := self._session.libraries.explain_failed_import(run.outcome.reason):
                self._warn_once(f"A reply imports a missing module, and fails. {lack}")

        is_partial = self._options.partial_credit
        results = [
            count_credit(run, builder.count_tests(run.program.problem), partial_credit=is_partial)
            for run in runs
        ]
        if is_partial:
            results = self._add_partial_credit(results, groups, call)
        return {
            index: credit for group, credit in zip(groups, results, strict=True) for index in group
        }

    def _build_tasks(
        self,
        programs: Sequence[ProgramToJudge],
        groups: Sequence[list[int]],
        call: Call,
        notes: Sequence[ReplyNote] = (),
    ) -> list[Fields]:
        """Return a task for each program. ``groups`` has the indexes of the replies that each stands for."""
        tasks = list(map(self._session.builder.build, programs))
        for task, group in zip(tasks, groups, strict=True):
            task["labels"] |= call.build_task_labels(copies=len(group))

        copies = [ReplyNote("equal", group) for group in groups if len(group) > 1]
        attach_notes([*notes, *copies], [task["labels"] for task in tasks])
        return tasks

    def _add_partial_credit(
        self, first: Sequence[Credit], groups: Sequence[list[int]], call: Call
    ) -> list[Credit]:
        """Run the second tasks. Each credit is that of one group of equal replies."""
        plans = [plan_second_task(credit, self._options.task) for credit in first]
        programs = [plan for plan in plans if isinstance(plan, ProgramToJudge)]
        pairs = zip(groups, plans, strict=True)
        failed_groups = [group for group, plan in pairs if isinstance(plan, ProgramToJudge)]
        tasks = self._build_tasks(programs, failed_groups, call)

        # With labels, a single task would get a batch, which takes more requests.
        labels = call.labels | {STAGE_LABEL: "partial credit"} if len(tasks) > 1 else {}
        outcomes = self._session.runner.run(f"{call.name}, partial credit", tasks, labels)
        runs = iter(self._reader.read_all(programs, outcomes))
        return [
            plan if isinstance(plan, Credit) else add_second_task(credit, next(runs))
            for credit, plan in zip(first, plans, strict=True)
        ]

    def _plan_reply(
        self, problem: Problem, decision: Decision, code: Code, index: int
    ) -> ProgramToJudge:
        is_apart = self._options.partial_credit and not self._session.builder.has_parts(problem)
        return msgspec.structs.replace(
            plan_program(problem, decision, code, str(index)),
            stage=Stage.APART if is_apart else Stage.TOGETHER,
            max_seconds=self._options.task.derive_time_limit(decision.solution_seconds),
            total_seconds=self._options.task.total_timeout,
        )

    def _build_refusal(self, program: ProgramToJudge) -> Reward:
        return Reward(
            value=0.0,
            status="no_code",
            reason=program.code.refusal,
            feedback=program.code.refusal,
            total_tests=self._session.builder.count_tests(program.problem),
            time_limit=self._session.builder.choose_seconds(program),
        )

    def _build_reward(self, program: ProgramToJudge, credit: Credit) -> Reward:
        outcome = credit.run.outcome
        seconds = self._session.builder.choose_seconds(program)

        reason = PASSED_MESSAGE if outcome.passed else write_reason(credit.run)
        if credit.note:
            reason += f" {credit.note}"
        if outcome.timed_out and seconds == program.max_seconds:
            reason += f" The limit is {seconds:g} s, from the time of the problem's solution."
        if outcome.sandbox == "landlock" and names_denial(reason):
            reason += f" {LANDLOCK_ADVICE}"

        failure = cast(RewardStatus, outcome.failure_kind.replace(" ", "_"))
        if not self._options.partial_credit and any(0 < test.score < 1 for test in credit.tests):
            self._warn_once(_POINTS_WARNING)

        reward = Reward(
            value=credit.score if self._options.partial_credit else float(outcome.passed),
            status="passed" if outcome.passed else failure,
            reason=reason,
            feedback=write_feedback(credit.run),
            tests=credit.tests,
            code=program.code.text,
            passed_tests=credit.passed,
            total_tests=credit.total,
            cpu_time=credit.cpu_seconds,
            time_limit=seconds,
            server=self.server,
            task_id=outcome.task_id,
        )

        if outcome.sandbox == "none":
            return _label(reward, _NO_SANDBOX_REASON)
        return _label(reward, self._explain_unisolated(program.isolation or outcome.isolation))


def _group_equal_programs(programs: Mapping[int, ProgramToJudge]) -> list[list[int]]:
    """Return the indexes of each distinct program. The groups of one problem are consecutive."""
    by_problem: dict[tuple[str, str], dict[str, list[int]]] = {}
    for index, program in programs.items():
        by_code = by_problem.setdefault((program.problem.name, program.problem.digest), {})
        by_code.setdefault(program.code.text, []).append(index)
    return [group for by_code in by_problem.values() for group in by_code.values()]


def _note_replies_without_task(
    rewards: Mapping[int, Reward], problem_names: Mapping[int, str]
) -> list[ReplyNote]:
    """Return a note for each problem and reason, given the rewards of the replies that run no task."""
    groups: dict[tuple[RewardStatus, str, str], list[int]] = {}
    for index, reward in sorted(rewards.items()):
        # Unlike its reason, the feedback for a reply without code does not mention isolation.
        reason = reward.feedback or reward.reason
        groups.setdefault((reward.status, problem_names[index], reason), []).append(index)
    return [
        ReplyNote("skipped" if status == "skipped" else "no code", indexes, problem, reason)
        for (status, problem, reason), indexes in groups.items()
    ]


def _label(reward: Reward, unisolated_reason: str) -> Reward:
    if not unisolated_reason:
        return reward
    reason = f"{reward.reason} Not isolated: {unisolated_reason}"
    return msgspec.structs.replace(reward, isolated=False, reason=reason)


def _name_problem(problem_id: str) -> str:
    return f"Problem {problem_id}" if problem_id else "The problem"
