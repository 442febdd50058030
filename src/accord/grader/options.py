"""The user's choices that apply to all problems of a data set."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags

DEFAULT_MIN_TIME_LIMIT_SECONDS = 1.0
"""The floor of a limit that a solution sets, as in EvalPlus 0.3.1."""


class TaskOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What the user has chosen for all tasks. None stands for the default of each data set."""

    wall: float | None = None
    """Seconds for a script, or for each test of a contest."""
    memory: int | None = None
    """Bytes."""
    total_timeout: float = math.inf
    """Seconds for all tests of a reply, in all its tasks."""
    environment: str | None = None
    time_factor: float | None = None
    """The multiple of the time of a problem's solution that a reply gets."""
    min_time_limit: float = DEFAULT_MIN_TIME_LIMIT_SECONDS
    max_timeouts: int | None = None

    def derive_time_limit(self, solution_seconds: float | None) -> float:
        """Return the seconds that a solution's time allows, which are infinite if it does not count.

        They are rounded up to a power of two, so that another measurement seldom gives another limit.

        >>> [TaskOptions(time_factor=4).derive_time_limit(s) for s in (0, 0.2, 0.3, 0.6, None)]
        [1.0, 1.0, 2.0, 4.0, inf]
        """
        if self.time_factor is None or solution_seconds is None:
            return math.inf
        seconds = self.time_factor * solution_seconds
        if seconds <= self.min_time_limit:
            return self.min_time_limit
        return 2.0 ** math.ceil(math.log2(seconds))


class ReadOptions(msgspec.Struct, frozen=True, kw_only=True):
    """How rows and replies are read."""

    checkers: Path | None = None
    """The directory of the checkers that rows may name."""
    files: Path | None = None
    """The real path of the directory whose files rows may name."""
    compare: Mapping[str, Any] = {}
    """How to compare the outputs of the problems that have no checker. Empty for the default."""
    language: str = ""
    """The language of all replies. Empty for that of each row or sample."""
    starts_in_reasoning: bool = False
    """True if the chat template opens the reasoning of each reply."""
    reasoning_tags: ReasoningTags = USUAL_TAGS
    task: TaskOptions = TaskOptions()
    """A row's limit needs no unit if these replace it."""
