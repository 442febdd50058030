"""Divides a grader's calls between independent servers.

Rendezvous hashing ranks the servers for each problem, and the first one that is up gets its replies. So
each server stores and tries only its share of the problems, and a failure moves only that share.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Any

from accord.client import Client
from accord.client.errors import hide_password
from accord.grader.errors import MissingLibrary, ServersDiffer
from accord.grader.formats.conversion import RowConverter
from accord.grader.formats.fields import select_test_fields
from accord.grader.labels import Call
from accord.grader.memo import Memo
from accord.grader.rewards import GraderOptions, Reward, RewardPipeline
from accord.grader.tasks.problem import Problem
from accord.grader.verdicts.runner import (
    Outage,
    call_cancelled,
    find_outage,
    log,
    raise_if_cancelled,
)
from accord.system.clock import SystemClock

_PROBE_INTERVAL_SECONDS = 1.0
_PROBE_TIMEOUT_SECONDS = 4.0
_FAILURE_THRESHOLD = 2
"""A server is down once this many health probes in a row have failed."""
_POLL_SECONDS = 0.2
_MAX_LANGUAGES = 256


class _Job[T]:
    """Work in a daemon thread, so that a request to a hung server delays neither a call nor the exit."""

    def __init__(self, work: Callable[[], T]) -> None:
        self.future: Future[T] = Future()
        self.cancelled = threading.Event()
        threading.Thread(target=self._run, args=(work,), daemon=True).start()

    def _run(self, work: Callable[[], T]) -> None:
        call_cancelled.set(self.cancelled)
        try:
            self.future.set_result(work())
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            self.future.set_exception(error)


class _Server:
    """One server and its health, which is probed only while calls ask for it."""

    def __init__(self, url: str, token: str | None, connect: Callable[..., RewardPipeline]) -> None:
        self.name = hide_password(url)
        self._connect = partial(connect, url, token)
        self.pipeline = self._connect()
        self._client = Client(url, token, timeout=_PROBE_TIMEOUT_SECONDS)
        self._probe_lock = threading.Lock()
        self._next_probe_at = 0.0
        self._failures = 0

    def is_up(self) -> bool:
        """Return what the last probes have found, without waiting for another."""
        is_due = SystemClock().monotonic() >= self._next_probe_at
        if is_due and self._probe_lock.acquire(blocking=False):
            _Job(self._probe)
        return self._failures < _FAILURE_THRESHOLD

    def _probe(self) -> None:
        try:
            self._next_probe_at = SystemClock().monotonic() + _PROBE_INTERVAL_SECONDS
            cause = find_outage(self._client)
            self._failures = self._failures + 1 if cause else 0
            if self._failures == _FAILURE_THRESHOLD:
                log.warning("%s is down, so other servers get its problems. %s", self.name, cause)
                self.pipeline = self._connect()  # it may come back with other toolchains
        finally:
            self._probe_lock.release()


class ServerGroup:
    """Grades on several servers, given as their tokens by URL. Thread-safe."""

    def __init__(self, tokens: Mapping[str, str | None], options: GraderOptions) -> None:
        self._options = options
        connect = partial(RewardPipeline, options=options, check=self._check_server)
        self._servers = [_Server(url, token, connect) for url, token in tokens.items()]
        self._identities: dict[str, tuple[str, str]] = {}
        """For each language, the first server that was asked, and what it has."""
        self._compared_languages: Memo[None] = Memo(_MAX_LANGUAGES)

    def grade(
        self, rows: Mapping[int, Any], replies: Sequence[Any] | None, call: Call
    ) -> dict[int, Reward]:
        """Like ``RewardPipeline.grade``. Also raises ServersDiffer."""
        keys = self._compute_keys(rows)
        rewards: dict[int, Reward] = {}
        jobs: dict[_Job[dict[int, Reward]], tuple[_Server, Collection[int]]] = {}
        outage = Outage(self._options.outage_timeout)

        def start_jobs(indexes: Collection[int]) -> None:
            servers = [server for server in self._servers if server.is_up()] or self._servers
            shares: dict[_Server, dict[int, Any]] = {}
            for index in indexes:
                server = max(servers, key=partial(_rank, keys[index]))
                shares.setdefault(server, {})[index] = rows[index]
            for server, share in shares.items():
                jobs[_Job(partial(server.pipeline.grade, share, replies, call))] = server, share

        try:
            start_jobs(rows)
            while jobs:
                wait([job.future for job in jobs], _POLL_SECONDS, FIRST_COMPLETED)
                raise_if_cancelled()
                for job, (server, indexes) in list(jobs.items()):
                    if job.future.done():
                        rewards |= job.future.result()
                        del jobs[job]
                    elif not server.is_up() and any(map(_Server.is_up, self._servers)):
                        outage.wait("The servers keep failing in turn.")
                        job.cancelled.set()
                        del jobs[job]
                        start_jobs(indexes)
        finally:
            for job in jobs:
                job.cancelled.set()
        return rewards

    def _compute_keys(self, rows: Mapping[int, Any]) -> dict[int, str]:
        """Return for each row's index a key that all rows of its problem share."""
        converter = RowConverter()
        keys = {}
        for index, row in rows.items():
            fields = select_test_fields(converter.convert(row), self._options.fields)
            keys[index] = converter.compute_key(fields) or repr(fields)
        return keys

    def _check_server(self, pipeline: RewardPipeline, problems: Collection[Problem]) -> None:
        """Raise ServersDiffer unless all servers that are up agree on the languages of these problems."""
        for language, problem in {n: p for p in problems for n in p.languages}.items():
            self._compare(pipeline, language, problem)
            self._compared_languages.get(language, partial(self._compare_all, language, problem))

    def _compare_all(self, language: str, problem: Problem) -> None:
        """Find a difference in the first call, rather than in a failover hours later."""
        compare = partial(self._compare, language=language, problem=problem)
        jobs = {server: _Job(partial(compare, server.pipeline)) for server in self._servers}
        try:
            for server, job in jobs.items():
                while server.is_up() and not wait([job.future], _POLL_SECONDS).done:
                    raise_if_cancelled()
                if job.future.done():
                    job.future.result()
        finally:
            for job in jobs.values():
                job.cancelled.set()

    def _compare(self, pipeline: RewardPipeline, language: str, problem: Problem) -> None:
        try:
            identity = pipeline.identify(language, problem)
        except MissingLibrary as error:
            raise MissingLibrary(f"{pipeline.server}: {error}") from error
        first, expected = self._identities.setdefault(language, (pipeline.server, identity))
        if identity != expected:
            raise ServersDiffer(
                f"A failover could change rewards in {language}: {first} has {expected}, but "
                f"{pipeline.server} has {identity}. Give all servers the same toolchains, packages "
                "and sandbox, or leave one out."
            )


def _rank(key: str, server: _Server) -> bytes:
    return hashlib.sha256(f"{server.name} {key}".encode()).digest()
