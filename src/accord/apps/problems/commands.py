"""What problems add to the command line: ``accord problem``."""

from __future__ import annotations

from typer import Typer

from accord.apps.problems.authoring import cli as authoring
from accord.apps.problems.catalog import cli as catalog
from accord.apps.problems.scoring import cli as scoring
from accord.apps.problems.submissions import cli as submissions

app = Typer(
    help="Manage problems with hidden test cases, and submit to them.", no_args_is_help=True
)
app.command()(authoring.push)
app.command("list")(catalog.list_problems)
app.command()(catalog.show)
app.command()(submissions.submit)
app.command()(scoring.scores)
app.command()(submissions.rejudge)
app.command()(catalog.activate)
app.command()(catalog.toolchain)
app.command()(catalog.delete)
