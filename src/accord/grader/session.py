"""Connects the grader's parts to one server. Training, evaluation and audits all work through this."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import IO

from accord.grader.options import TaskOptions
from accord.grader.tasks.builder import TaskBuilder
from accord.grader.tasks.contents import ContentStore
from accord.grader.trials.libraries import LibraryChecker
from accord.grader.trials.provider import PackageProvider
from accord.grader.trials.validator import ProblemValidator
from accord.grader.verdicts.runner import TaskRunner


class Session:
    """The parts that remember what a server has: uploads, libraries and decisions. Thread-safe.

    Unless ``upload`` is given, the uploads expire with their tasks, which suits a training job.
    """

    def __init__(
        self,
        runner: TaskRunner,
        options: TaskOptions,
        *,
        partial_credit: bool = False,
        upload: Callable[[IO[bytes]], Mapping[str, str]] | None = None,
    ) -> None:
        self.runner = runner
        self.store = ContentStore(upload or partial(runner.client.upload, temporary=True))
        self.packages = PackageProvider(runner, options.environment)
        self.builder = TaskBuilder(self.store, options, self.packages.choose_environment)
        self.libraries = LibraryChecker(runner, options, self.packages)
        self.validator = ProblemValidator(
            runner, self.builder, self.libraries, partial_credit=partial_credit
        )

    def forget_uploads(self) -> None:
        """Upload all files again, unless the server still has them. Problems must be read again."""
        self.store.clear()
        self.builder.clear()
        self.packages.clear()
        self.libraries.clear()  # the server may have been installed again
