"""The public ``Grader``."""

from __future__ import annotations

import contextvars
import functools
import math
import os
import threading
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from accord.client import new_idempotency_key
from accord.client.api import resolve_server
from accord.client.http.json_values import to_builtin
from accord.core.model.limits import MIN_LIMITS, format_limit
from accord.core.model.spec import MAX_CASES
from accord.grader.formats.fields import USUAL_NAMES, check_roles
from accord.grader.formats.problems import build_read_options
from accord.grader.labels import start_call
from accord.grader.memo import Memo
from accord.grader.metrics import compute_shares
from accord.grader.options import TaskOptions
from accord.grader.replies.messages import Reply
from accord.grader.rewards import GraderOptions, Reward, RewardPipeline
from accord.grader.servers import ServerGroup
from accord.grader.trials.decisions import DECLARED_FLAWS, Flaw
from accord.grader.verdicts.runner import (
    DEFAULT_OUTAGE_TIMEOUT_SECONDS,
    DEFAULT_TTL_SECONDS,
    call_cancelled,
)

_MAX_ASYNC_CALLS = 64
"""Further calls wait for their turn. A gateway allows each user 100 connections."""
_MAX_NAME_CHARS = 64
_MAX_PIPELINES = 16
_MIN_TTL_SECONDS = 1.0
_TRL_ARGUMENTS = ("completion_ids", "environments")
"""TRL passes these lists beside the data set's columns."""

_pipelines: Memo[RewardPipeline | ServerGroup] = Memo(_MAX_PIPELINES)
"""Connections and caches are kept here, so that all copies of a grader in one process share them."""


class Grader:
    """Computes the rewards of a model's replies, on an Accord server.

    A grader is thread-safe. It can be pickled, and its pickle includes the token. It is also a reward
    function for TRL: ``GRPOTrainer(model, reward_funcs=Grader(), ...)``.

    Args:
        url: the server's address, with the default of ``accord.client.Client``. Given a list of
            independent servers, the grader divides the problems between those that are up.
        token: the user's token, or a list with one for each server. The default is the client's.
        name: the grader's name on the website, and in TRL's metrics.
        fields: the paths of the fields that have unusual names, such as ``{"tests": "info.asserts"}``.
            A path of None says that the rows have no such field.
        partial_credit: give the mean of the tests' scores, instead of all or nothing.
        skip_broken: give no reward for a broken problem, instead of raising BrokenProblem.
        allow_unisolated: accept the problems whose tests must run in the reply's process.
        keep: the flaws to accept that a row's own fields show: ``"missing_tests"`` or ``"interactive"``.
            Such a row is otherwise a broken problem.
        limits: ``wall`` in seconds and ``memory`` in bytes, in place of the data set's own limits.
            ``total_timeout`` is the seconds for all tests of a reply together, without its time in the
            queue. The tests that have not run by then fail.
        time_factor: lower each problem's time limit to this multiple of its own solution's time, rounded
            up to a power of two. EvalPlus uses 4.
        min_time_limit: with ``time_factor``, the seconds below which no limit is lowered. The default is 1.
        max_timeouts: with partial credit, a reply's remaining tests fail once this many have timed out.
            They always do if three time out before any has passed.
        environment: the name of an environment with the packages that replies and tests import.
        checkers: the directory of the checkers that rows name.
        files: the directory below which rows may name their files, such as databases.
        compare: how to compare the outputs of all problems without a checker, such as ``"numbers"`` or
            ``{"ignore_case": True}``. By default, each data set has its own comparison.
        language: the language of all replies, in place of each row's. The default for a row is Python.
        starts_in_reasoning: the chat template opens the reasoning, so a reply that never closes it has no
            code. A row's ``prompt`` also shows that, if the template has been applied to it.
        reasoning_tags: the texts with which the model opens and closes its reasoning, if they are not among
            the usual ones, such as ``<think>`` and ``</think>``.
        outage_timeout: the seconds for which a call waits for a server that is down or cannot run tasks.
        ttl: the seconds for which the server keeps finished tasks.

    Raises:
        ValueError: an argument is not valid.
        TypeError: a flag is a string.
        accord.client.Unreachable: no server is named, and none runs on this machine.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        token: str | Sequence[str | None] | None = None,
        *,
        name: str = "accord",
        fields: Mapping[str, str | None] | None = None,
        partial_credit: bool = False,
        skip_broken: bool = False,
        allow_unisolated: bool = False,
        keep: str | Iterable[str] | None = None,
        limits: Mapping[str, float] | None = None,
        time_factor: float | None = None,
        min_time_limit: float | None = None,
        max_timeouts: int | None = None,
        environment: str | None = None,
        checkers: str | os.PathLike[str] | None = None,
        files: str | os.PathLike[str] | None = None,
        compare: str | Mapping[str, Any] | None = None,
        language: str | None = None,
        starts_in_reasoning: bool = False,
        reasoning_tags: Sequence[str] | None = None,
        outage_timeout: float = DEFAULT_OUTAGE_TIMEOUT_SECONDS,
        ttl: float = DEFAULT_TTL_SECONDS,
    ) -> None:
        fields = dict(fields or {})
        check_roles(fields, [role for role in USUAL_NAMES if role != "sample_id"])
        name = str(name)  # verl's settings turn a name of digits into a number
        if not (0 < len(name) <= _MAX_NAME_CHARS and name.isprintable()):
            raise ValueError(f"name must have 1 to {_MAX_NAME_CHARS} printable characters.")
        if ttl < _MIN_TTL_SECONDS:
            raise ValueError("ttl must be at least a second, so that the results can be read.")
        _refuse_strings(
            partial_credit=partial_credit,
            skip_broken=skip_broken,
            allow_unisolated=allow_unisolated,
            starts_in_reasoning=starts_in_reasoning,
        )

        task_options = _read_task_options(dict({} if limits is None else limits), environment)
        self._options = GraderOptions(
            task=_add_time_options(task_options, time_factor, min_time_limit, max_timeouts),
            fields=fields,
            read=build_read_options(
                task_options,
                checkers,
                compare,
                language,
                files=files,
                starts_in_reasoning=starts_in_reasoning,
                reasoning_tags=reasoning_tags,
            ),
            partial_credit=partial_credit,
            skip_broken=skip_broken,
            allow_unisolated=allow_unisolated,
            keep=_read_kept_flaws(keep),
            outage_timeout=outage_timeout,
            ttl=ttl,
        )

        self._tokens_by_url = _resolve_servers(url, token)
        self._id = new_idempotency_key()
        self.__name__ = name  # TRL names a reward's metrics after its function

    def grade(self, row: Mapping[str, Any], reply: Reply) -> Reward:
        """Return the reward of one reply, which runs as one task. Raises what ``grade_batch`` raises.

        The tasks of many concurrent calls share a batch. Each call still returns once its own is done.
        """
        return self.grade_batch([row], [reply])[0]

    def grade_batch(
        self, rows: Iterable[Mapping[str, Any]], replies: Iterable[Reply] | None = None
    ) -> list[Reward]:
        """Return the reward of each reply, in order. The replies run as one batch.

        Replies to one problem with the same code run once. Nothing that a model writes raises an error,
        unless its problem is broken.

        Args:
            rows: the data set's row for each reply. Repeat a row for several replies.
            replies: texts, or lists of chat messages. By default, each row has its own reply.

        Raises:
            BrokenProblem: a problem is broken or cannot be isolated. No reply has run on its server, unless
                only a reply has shown a score above the full one, or a test that lacks a file.
            MissingField: a row has no tests under any usual name, or lacks one of the ``fields``.
            MissingLibrary: the server cannot run a problem's language.
            NoVerdict: an outage has outlasted ``outage_timeout``, or someone has cancelled the tasks.
            ServersDiffer: two servers have different toolchains, packages or sandboxes.
            accord.client.AccordClientError: the server refuses the token, the limits or the environment.
            ValueError: the numbers of rows and replies differ.
        """
        if isinstance(rows, Mapping) or isinstance(replies, str):
            raise TypeError(
                "grade_batch takes a list of rows and one of replies. For one, use grade."
            )
        all_rows = list(to_builtin(rows))
        all_replies = None if replies is None else list(replies)
        if all_replies is not None and len(all_replies) != len(all_rows):
            raise ValueError(
                f"There are {len(all_rows)} rows for {len(all_replies)} replies. Repeat a row for "
                "each of its replies."
            )
        # A forked process gets its own, because its parent's threads may have held locks.
        pipeline = _pipelines.get(f"{self._id} {os.getpid()}", self._connect)
        call = start_call(self._id, self.__name__)
        rewards = pipeline.grade(dict(enumerate(all_rows)), all_replies, call)
        return [rewards[index] for index in range(len(all_rows))]

    def _connect(self) -> RewardPipeline | ServerGroup:
        if len(self._tokens_by_url) > 1:
            return ServerGroup(self._tokens_by_url, self._options)
        ((url, token),) = self._tokens_by_url.items()
        return RewardPipeline(url, token, self._options)

    async def agrade(self, row: Mapping[str, Any], reply: Reply) -> Reward:
        """The async form of ``grade``."""
        return (await self.agrade_batch([row], [reply]))[0]

    async def agrade_batch(
        self, rows: Iterable[Mapping[str, Any]], replies: Iterable[Reply] | None = None
    ) -> list[Reward]:
        """The async form of ``grade_batch``, for any event loop. Cancelling it cancels its tasks."""
        import asyncio  # slow to import

        cancelled = threading.Event()
        context = contextvars.copy_context()
        context.run(call_cancelled.set, cancelled)
        # In a thread, because decoding a row's tests can take seconds.
        call = _get_threads(os.getpid()).submit(context.run, self.grade_batch, rows, replies)
        try:
            return await asyncio.wrap_future(call)
        finally:
            cancelled.set()

    def __call__(
        self, *, completions: Sequence[Reply], prompts: Sequence[Any] = (), **columns: Any
    ) -> list[float | None]:
        """Return the values of the rewards, as TRL's trainers call a reward function.

        ``columns`` has the data set's other columns, each as a list with an item per completion. TRL
        ignores the None of a skipped problem. The reasons go into its table of completions, and the shares
        of timeouts, errors, missing code and skipped problems into its metrics.
        """
        lists = {
            name: values
            for name, column in {"prompt": prompts, **columns}.items()
            if name not in _TRL_ARGUMENTS and (values := _read_column(column))
        }
        rows = [dict(zip(lists, row, strict=True)) for row in zip(*lists.values(), strict=True)]
        rewards = self.grade_batch(rows, completions)
        if log_extra := columns.get("log_extra"):
            log_extra("reason", [reward.reason for reward in rewards])
        if log_metric := columns.get("log_metric"):
            for metric, share in compute_shares(rewards).items():
                log_metric(f"rewards/{self.__name__}/{metric}", share)
        return [reward.value for reward in rewards]


def _read_column(column: Any) -> Sequence[object]:
    """Return the items of a list or an array. Anything else, such as the trainer's state, has none."""
    values = column.tolist() if hasattr(column, "tolist") else column
    return values if isinstance(values, Sequence) and not isinstance(values, str | bytes) else ()


def _refuse_strings(**flags: object) -> None:
    """Raise TypeError for a flag that a trainer's settings have quoted, because "false" is true."""
    for name, value in flags.items():
        if isinstance(value, str):
            raise TypeError(f"{name} must be True or False, without quotes.")


def _read_kept_flaws(keep: str | Iterable[str] | None) -> frozenset[Flaw]:
    """Raise ValueError for anything but the names of flaws that the grader can accept."""
    if keep is None:
        return frozenset()

    names = list(keep) if isinstance(keep, Iterable) and not isinstance(keep, str) else [keep]
    for name in names:
        if name not in DECLARED_FLAWS:
            advice = " Pass allow_unisolated=True instead." if name == Flaw.NOT_ISOLATED else ""
            raise ValueError(f"keep takes {' or '.join(DECLARED_FLAWS)}, but not {name!r}.{advice}")
    return frozenset(map(Flaw, names))


def _read_task_options(limits: dict[str, float], environment: str | None) -> TaskOptions:
    limits = {name: to_builtin(value) for name, value in limits.items()}
    for name, value in limits.items():
        if name not in ("wall", "memory", "total_timeout") or not isinstance(value, int | float):
            raise ValueError(
                "limits takes numbers for wall and total_timeout, in seconds, and for memory, in bytes."
            )
        kind = "memory" if name == "memory" else "wall"
        if not value >= (minimum := getattr(MIN_LIMITS, kind)):  # NaN fails too
            raise ValueError(f"The limit {name} must be at least {format_limit(kind, minimum)}.")
    return TaskOptions(
        wall=float(limits.get("wall", 0)) or None,
        memory=int(limits.get("memory", 0)) or None,
        total_timeout=float(limits.get("total_timeout", math.inf)),
        environment=environment,
    )


def _add_time_options(
    options: TaskOptions, factor: float | None, floor: float | None, max_timeouts: int | None
) -> TaskOptions:
    factor, floor, max_timeouts = map(to_builtin, (factor, floor, max_timeouts))
    if factor is not None and not _is_number_from(factor, 1):
        raise ValueError("time_factor must be a number of at least 1, such as 4.")
    if floor is not None and not (factor and _is_number_from(floor, MIN_LIMITS.wall)):
        raise ValueError(
            f"min_time_limit needs time_factor, and at least {MIN_LIMITS.wall} seconds."
        )
    if max_timeouts is not None and not (type(max_timeouts) is int and max_timeouts > 0):
        raise ValueError("max_timeouts must be a positive integer.")
    return msgspec.structs.replace(
        options,
        time_factor=factor,
        min_time_limit=float(floor or options.min_time_limit),
        max_timeouts=max_timeouts and min(max_timeouts, MAX_CASES),
    )


def _is_number_from(value: float, minimum: float) -> bool:
    return type(value) in (int, float) and minimum <= value < math.inf


def _resolve_servers(
    url: str | Sequence[str] | None, token: str | Sequence[str | None] | None
) -> dict[str, str | None]:
    """Return the token for each server's URL."""
    urls: list[str | None] = [url] if url is None or isinstance(url, str) else list(url)
    tokens = [token] * len(urls) if token is None or isinstance(token, str) else list(token)
    if not urls or len(tokens) != len(urls):
        raise ValueError("Give at least one URL, and either one token or one for each URL.")
    return dict(map(resolve_server, urls, tokens))


@functools.cache
def _get_threads(_pid: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(_MAX_ASYNC_CALLS, thread_name_prefix="accord-grader")
