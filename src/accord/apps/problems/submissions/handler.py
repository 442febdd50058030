"""The judicator's RPC handler for the verdicts of submissions, and for rejudging."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.apps.problems.catalog.handler import PAGE_SIZE, find_version, problem_not_found
from accord.apps.problems.courses.handler import find_adjustments
from accord.apps.problems.interface import SubmissionCalls
from accord.apps.problems.model.problem import (
    DuplicateSearch,
    ProblemVersion,
    RejudgeProgress,
    hash_program,
    move_to_version,
)
from accord.apps.problems.model.scoreboard import Verdicts
from accord.apps.problems.model.scores import (
    collect_judgings,
    drop_voided,
    group_submissions,
    select_for_rejudge,
    select_repeatable,
)
from accord.apps.problems.scoring.handler import ScoreHandler
from accord.core.grading.cases import spec_index_of
from accord.core.grading.redaction import shows_only_score
from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import result_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import BatchId, ProblemName, TaskId, UserName
from accord.core.model.languages import PRESETS, Preset
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS
from accord.core.model.result import CaseResult, Verdict
from accord.core.model.spec import MAX_CASES, Redundancy, Spec, Step
from accord.core.model.task import NewTask, Task, copy_for_retry
from accord.core.model.user import name_hidden_account
from accord.core.scheduling.toolchains import unbind
from accord.judicator.context import JudicatorContext
from accord.judicator.handlers.batches import BatchHandler
from accord.judicator.handlers.tasks import MAX_TASKS_PER_CALL

replace = msgspec.structs.replace


class SubmissionHandler(SubmissionCalls):
    """Handles the remote calls that read submissions' verdicts and rejudge them."""

    def __init__(
        self, context: JudicatorContext, batches: BatchHandler, scores: ScoreHandler
    ) -> None:
        self._batches = batches
        self._scores = scores
        self._store = context.store
        self._blobs = context.blobs
        self._toolchains = context.toolchains

    def verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        return _collect_verdicts(self._read_tasks(tasks))

    def student_verdicts(self, tasks: Sequence[TaskId]) -> Verdicts:
        return _collect_verdicts(t for t in self._read_tasks(tasks) if not shows_only_score(t))

    def _read_tasks(self, tasks: Sequence[TaskId]) -> Iterable[Task]:
        if len(tasks) > MAX_TASKS_PER_CALL:
            raise Invalid(
                f"At most {MAX_TASKS_PER_CALL} submissions are read at once.", field="tasks"
            )
        return self._store.get(list(tasks)).values()

    def list_superseded_tasks(self, keys: Sequence[str], user: str) -> list[TaskId]:
        problems = [ProblemName(key) for key in keys]
        attempts = self._store.task_scores(problems, user=UserName(user))
        superseded: list[TaskId] = []
        for key in {attempt.problem for attempt in attempts if attempt.retry_of}:
            judgings = [attempt for attempt in attempts if attempt.problem == key]
            try:
                entry = self._scores.get_target(key).entry
            except NotFound:  # the submissions outlive their assignment
                entry = None
            for counted, chain in collect_judgings(judgings, entry):
                superseded += (attempt.task for attempt in chain if attempt is not counted)
        return superseded

    def find_duplicate(self, key: str, user: str, program: str) -> DuplicateSearch:
        target = self._scores.get_target(key)
        version = find_version(self._store, target.entry.name, target.entry.version)
        attempts = self._scores.read_attempts(target, UserName(user))
        if version is None or not attempts:
            return DuplicateSearch()
        counted = drop_voided(attempts, find_adjustments(self._store, key))
        submissions = group_submissions(counted, target.entry).get(UserName(user), [])
        tasks = self._store.get(select_repeatable(submissions, target)[:MAX_TASKS_PER_CALL])
        duplicates = (t.id for t in tasks.values() if hash_program(t.spec, version) == program)
        return DuplicateSearch(
            duplicate=min(duplicates, default=None),
            latest=max(attempt.task for attempt in attempts),
        )

    def rejudge(self, keys: Sequence[str], user: str, batch: str, after: str) -> RejudgeProgress:
        """Rejudge one page. A submission without its files or toolchain is reported, and keeps its score."""
        targets = [*map(self._scores.get_target, keys)]
        versions = {(target.entry.name, target.entry.version) for target in targets}
        if len(versions) != 1:
            raise Invalid("Rejudge the assignments of one version at a time.", field="keys")
        if (version := find_version(self._store, *versions.pop())) is None:
            raise problem_not_found(keys[0])

        student = UserName(user) if user else None
        attempts = {a for target in targets for a in self._scores.read_attempts(target, student)}
        remaining = [t for t in select_for_rejudge(attempts, version.number) if t > after]
        if not remaining and not batch:
            return RejudgeProgress()

        batch_id = BatchId(batch) if batch else self._create_rejudge_batch(version)
        page = remaining[:PAGE_SIZE]
        has_more = len(remaining) > PAGE_SIZE

        expired: set[TaskId] = set()
        presets = self._toolchains.read().presets
        for start in range(0, len(page), MAX_TASKS_PER_CALL):
            tasks = self._store.get(page[start : start + MAX_TASKS_PER_CALL]).values()
            new_tasks = []
            for task in tasks:
                spec = move_to_version(_reset_commands(task.spec, presets), version)
                new_task = replace(copy_for_retry(task), spec=spec)
                if self._has_files(task) and self._has_toolchains(new_task):
                    new_tasks.append(new_task)
                else:
                    expired.add(task.id)
            self._batches.extend_batch(batch_id, -1, new_tasks, False)

        if not has_more:
            self._batches.extend_batch(batch_id, -1, [], True)
        return RejudgeProgress(
            batch=batch_id, next=page[-1] if has_more else None, expired=tuple(sorted(expired))
        )

    def _has_toolchains(self, new_task: NewTask) -> bool:
        try:
            self._toolchains.bind(new_task)
        except Invalid:
            return False
        return True

    def _has_files(self, task: Task) -> bool:
        problem = task.spec.problem
        metadata = problem.autograder_metadata if problem else None
        holder = name_hidden_account(task.user)
        if metadata and metadata.inline is None and not self._blobs.allow(metadata.digest, holder):
            return False
        contents = replace(
            unbind(task.spec),
            case_pack=None,
            problem=None,
            environment=None,
            redundancy=Redundancy(),
        ).contents
        blobs = (content.digest for content in contents if content.inline is None)
        return all(self._blobs.size_for(digest, task.user) is not None for digest in blobs)

    def _create_rejudge_batch(self, version: ProblemVersion) -> BatchId:
        name = f"{version.name}, version {version.number}"
        new = NewBatch(user=version.owner, source=BatchSource.STREAM, name=name)
        return self._batches.create_batch(new).id


def _collect_verdicts(tasks: Iterable[Task]) -> Verdicts:
    return Verdicts(
        items={
            task.id: _verdicts_by_index(result.cases)
            for task in tasks
            if (result := result_of(task)) and not result.spilled_cases
        }
    )


def _verdicts_by_index(cases: Sequence[CaseResult]) -> tuple[Verdict | None, ...]:
    """Return the verdicts up to the last test case that ran, with None for those that were skipped."""
    verdicts = {spec_index_of(cases, n): case.verdict for n, case in enumerate(cases)}
    return tuple(map(verdicts.get, range(min(MAX_CASES, max(verdicts, default=-1) + 1))))


def _reset_commands(spec: Spec, presets: Mapping[str, Preset]) -> Spec:
    """Return a submission with its language's current commands, if an administrator added the language.

    The stored commands may come from an earlier version of the problem or of the language's definition.
    """
    preset = presets.get(spec.language or "")
    if preset is None or preset.name in PRESETS:
        return spec
    files = spec.source.files if spec.source and not spec.source.zip else None
    compile_step = None
    if command := preset.compile_command(files):
        limits = spec.compile.limits if spec.compile else DEFAULT_COMPILE_LIMITS
        compile_step = Step(command=command, limits=limits)
    return replace(spec, compile=compile_step, execute=replace(spec.execute, command=preset.run))
