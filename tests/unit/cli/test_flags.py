"""Values that skip Typer's validators are converted and rejected as Typer would."""

from pathlib import Path
from typing import Annotated

import pytest
import typer
from typer.core import TyperCommand
from typer.testing import CliRunner

from accord.cli.flags import PlainFlagsCommand


def show(
    count: Annotated[int | None, typer.Option(min=1, max=9)] = None,
    path: Path | None = None,
    existing: Annotated[Path | None, typer.Option(exists=True)] = None,
    file: Annotated[Path | None, typer.Option(dir_okay=False)] = None,
    tag: list[str] | None = None,
    words: Annotated[list[str] | None, typer.Argument()] = None,
) -> None:
    typer.echo(repr((count, path, existing, file, tag, words)))


@pytest.mark.parametrize(
    "argument",
    [
        *(f"--count={value}" for value in ("0", "1", "09", "10", "-1", "x", "")),
        *(f"--{name}={value}" for name in ("path", "existing", "file") for value in ("/", "no/a")),
        "--tag=a",
        "word",
    ],
)
def test_a_value_means_what_it_does_to_typer(argument):
    results = []
    for command_class in (TyperCommand, PlainFlagsCommand):
        app = typer.Typer()
        app.command(cls=command_class)(show)
        result = CliRunner().invoke(app, [argument])
        results.append((result.exit_code, result.output))
    assert results[0] == results[1]
