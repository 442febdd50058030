"""In version 0.4, the task of an evaluation's sample did not say which of its files has the code."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from accord.core.model.ids import BatchId
from accord.core.model.task import Task


def add_code_label(task: Task, is_evaluation: Callable[[BatchId], bool]) -> Task:
    files = task.spec.source.files if task.spec.source else {}
    lacks_label = "sample" in task.labels and "code" not in task.labels
    if not (lacks_label and files and task.batch and is_evaluation(task.batch)):
        return task
    path = next(path for path in ("solution.py", "main.py", *files) if path in files)
    return replace(task, labels={**task.labels, "code": path})
