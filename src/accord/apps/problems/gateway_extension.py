"""What problems and courses add to the gateway."""

from __future__ import annotations

from accord.apps.problems import (
    api,
    course_api,
    course_pages,
    grading_api,
    pages,
    score_api,
    score_pages,
)
from accord.apps.problems.model import Problem, ProblemSubmission
from accord.apps.problems.policy import SubmissionPolicy
from accord.apps.problems.upload import pages as upload_pages
from accord.core.model.user import Role
from accord.gateway.extension import GatewayExtension, MenuItem
from accord.gateway.http.auth import Caller

_RELATED_PATHS = ("/upload-problem", "/courses")


def _can_teach(caller: Caller) -> bool:
    return caller.role.includes(Role.TEACHER)


PROBLEMS = GatewayExtension(
    apis=[api.api, grading_api.api, course_api.api, score_api.api],
    schemas={
        Problem: {"title": "Product", "groups": [{"cases": [{"stdin": "6 7", "expected": "42"}]}]},
        ProblemSubmission: {"language": "python", "source": "print(6 * 7)"},
    },
    pages=[pages.blueprint, course_pages.blueprint, score_pages.blueprint, upload_pages.blueprint],
    menu=[
        # Teachers and students come for these pages, so their menu begins with them.
        MenuItem(
            1,
            "Problems",
            "web.problems.index",
            "Problems",
            lambda who: not who.sees_machines,
            _RELATED_PATHS,
        ),
        MenuItem(
            51,
            "Problems",
            "web.problems.index",
            "Problems",
            lambda who: who.sees_machines,
            _RELATED_PATHS,
        ),
        MenuItem(52, "Problems", "web.courses.index", "Courses", _can_teach),
        MenuItem(53, "Problems", "web.scores.index", "Scores", _can_teach),
    ],
    includes={
        "task.html": "task_problem.html",
        "users.html": "student_tokens.html",
        "welcome.html": "welcome_step.html",
    },
    task_policy=SubmissionPolicy(),
)
