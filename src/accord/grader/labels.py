"""The labels from which the website shows a grader's calls, and what each task judges."""

from __future__ import annotations

import itertools
import os
import socket

import msgspec

from accord.grader.memo import Memo

GRADER_LABELS = {"app": "grader"}
"""These mark the tasks and batches of calls, trials and audits, in which a wrong answer is a result."""
CALL_LABEL = "call"
REPLY_COUNT_LABEL = "replies"
"""The number of a batch's replies, including those that run no task."""
NO_CODE_COUNT_LABEL = "no_code"
SKIPPED_COUNT_LABEL = "skipped"
COPY_COUNT_LABEL = "copies"
"""The number of equal replies that a task judges, if there are several."""
STAGE_LABEL = "stage"
"""The label of a call's batch that does not decide whether replies pass, but only their partial credit."""
FOLLOWS_LABEL = "follows"
"""The label of a batch in which samples are judged again. Its value is the id of the first batch."""

LANGUAGE_LABEL = "language"
DIFFICULTY_LABEL = "difficulty"
UNISOLATED_LABEL = "unisolated"
"""The label of a task whose tests are not isolated. Its value is the reason."""
PROBLEM_LABEL = "problem"
SAMPLE_LABEL = "sample"
TESTS_LABEL = "tests"
"""The label with a digest of the problem's tests."""
LIMITS_LABEL = "limits"
MAX_POINTS_LABEL = "max_points"
"""The label of a task whose checker may award a part of a test's point. It has the number of tests."""
CODE_LABEL = "code"
"""The label with the path of the source file that has the sample's code."""
REFUSAL_LABEL = "refusal"
"""The label of a task that stands for a reply without code. Its value is the reason."""

_MAX_COUNTERS = 4096

_counters: Memo[itertools.count[int]] = Memo(_MAX_COUNTERS)


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies one call of a grader."""

    grader: str
    number: int
    process: str

    @property
    def name(self) -> str:
        return f"{self.grader}, call {self.number}"

    @property
    def labels(self) -> dict[str, str]:
        return {"grader": self.grader, CALL_LABEL: str(self.number), "process": self.process}

    def build_task_labels(self, copies: int) -> dict[str, str]:
        return self.labels | ({COPY_COUNT_LABEL: str(copies)} if copies > 1 else {})

    def build_batch_labels(self, *, replies: int, no_code: int, skipped: int) -> dict[str, str]:
        counts = {
            REPLY_COUNT_LABEL: replies,
            NO_CODE_COUNT_LABEL: no_code,
            SKIPPED_COUNT_LABEL: skipped,
        }
        return self.labels | {label: str(count) for label, count in counts.items() if count}


def start_call(grader_id: str, grader_name: str) -> Call:
    """Return a grader's next call. Each process counts from 1, for all its copies of that grader."""
    process = f"{os.getpid()}@{socket.gethostname()}"
    counter = _counters.get(f"{grader_id} {process}", lambda: itertools.count(1))
    return Call(grader=grader_name, number=next(counter), process=process)
