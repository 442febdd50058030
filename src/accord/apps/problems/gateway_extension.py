"""What problems and courses add to the gateway."""

from __future__ import annotations

from accord.apps.problems.assignments import api as assignments_api
from accord.apps.problems.catalog import api as catalog_api
from accord.apps.problems.courses import api as courses_api
from accord.apps.problems.gradescope import api as gradescope_api
from accord.apps.problems.gradescope import display as gradescope_display
from accord.apps.problems.model.problem import Problem, ProblemSubmission
from accord.apps.problems.pages import courses as courses_pages
from accord.apps.problems.pages import problems as catalog_pages
from accord.apps.problems.pages import review as review_pages
from accord.apps.problems.pages import scores as scoring_pages
from accord.apps.problems.pages import upload as authoring_pages
from accord.apps.problems.scoring import api as scoring_api
from accord.apps.problems.submissions import api as submissions_api
from accord.apps.problems.submissions.policy import SubmissionPolicy
from accord.core.model.user import Role
from accord.gateway.extension import GatewayExtension, MenuItem
from accord.gateway.http.auth import Caller

_RELATED_PATHS = ("/upload-problem", "/courses", "/scores")


def _can_teach(caller: Caller) -> bool:
    return caller.role.includes(Role.TEACHER)


PROBLEMS = GatewayExtension(
    apis=[
        catalog_api.api,
        submissions_api.api,
        gradescope_api.api,
        scoring_api.problems_api,
        courses_api.api,
        assignments_api.api,
        catalog_api.assignments_api,
        submissions_api.assignments_api,
        scoring_api.assignments_api,
        scoring_api.courses_api,
    ],
    schemas={
        Problem: {"title": "Product", "groups": [{"cases": [{"stdin": "6 7", "expected": "42"}]}]},
        ProblemSubmission: {"language": "python", "source": "print(6 * 7)"},
    },
    pages=[
        catalog_pages.blueprint,
        courses_pages.blueprint,
        scoring_pages.blueprint,
        review_pages.blueprint,
        authoring_pages.blueprint,
        gradescope_display.blueprint,
    ],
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
        "task.html#result": "task_autograder.html",
        "task.html#details": "task_submission.html",
        "users.html": "student_tokens.html",
        "welcome.html": "welcome_step.html",
    },
    task_policy=SubmissionPolicy(),
)
