"""What problems add to the command line: ``accord problem`` and ``accord course``."""

from __future__ import annotations

from typer import Typer

from accord.apps.problems.assignments import cli as assignments
from accord.apps.problems.authoring import cli as authoring
from accord.apps.problems.catalog import cli as catalog
from accord.apps.problems.courses import cli as courses
from accord.apps.problems.scoring import cli as scoring
from accord.apps.problems.submissions import cli as submissions

problem_app = Typer(
    help="Manage problems with hidden test cases, and submit to them.", no_args_is_help=True
)
problem_app.command()(authoring.init)
problem_app.command()(authoring.push)
problem_app.command("list")(catalog.list_problems)
problem_app.command()(catalog.show)
problem_app.command()(submissions.submit)
problem_app.command()(scoring.scores)
problem_app.command()(scoring.rejudge)
problem_app.command()(catalog.activate)
problem_app.command()(catalog.toolchain)
problem_app.command()(catalog.delete)

course_app = courses.app
course_app.add_typer(assignments.app, name="assignment")
