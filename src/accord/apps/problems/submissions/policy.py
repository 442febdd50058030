"""Who sees the hidden test cases of a submission. ``rules`` decides who may add or change one."""

from __future__ import annotations

from accord.apps.problems.catalog.services import teaches_problem
from accord.core.model.ids import ProblemName
from accord.core.model.task import Task
from accord.gateway.http.auth import Caller, TaskPolicy


class SubmissionPolicy(TaskPolicy):
    """Teachers see the submissions to their problems."""

    def may_see_hidden_cases(self, caller: Caller, task: Task) -> bool:
        case_pack = task.spec.case_pack
        return case_pack is not None and teaches_problem(
            caller, ProblemName(case_pack.problem), case_pack.owner
        )
