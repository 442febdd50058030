"""The guide's assimilator is installed and used as the guide says."""

import os
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client import Client, Invalid
from tests.support.paths import ROOT
from tests.support.readme import Block, parse_block, run_block
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

GUIDE = (ROOT / "docs" / "howto" / "research" / "assimilators.md").read_text(encoding="utf-8")
MODULE, PROJECT, SETUP, SUBMISSION, QUERY = re.findall(
    r"^```\w+\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE
)

pytestmark = pytest.mark.timeout(600)


def make_env(**extra: str) -> dict[str, str]:
    return clean_env(PATH=f"{sys.prefix}/bin:{os.environ['PATH']}", **extra)


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    """The reader's directory. Under root, the judicator's unprivileged user must write to it."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o777)
        (directory / "hello.py").write_text('print("hello", 6 * 7)')
        (directory / "results-db").mkdir()
        (directory / "results-db" / "results_db.py").write_text(MODULE)
        (directory / "results-db" / "pyproject.toml").write_text(PROJECT)
        yield directory


@pytest.fixture(scope="module")
def server(directory: Path) -> Iterator[RunningServer]:
    install, start = SETUP.splitlines()
    assert start == "RESULTS_DB=$PWD/results.db accord up"
    # The package must stay out of the environment that other tests share.
    packages = str(directory / "packages")
    run_block(Block(f"{install} --target {packages}"), directory, make_env())

    running = RunningServer(
        directory / "accord", PYTHONPATH=packages, RESULTS_DB=str(directory / "results.db")
    )
    running.start()
    yield running
    running.stop()


def test_a_result_reaches_the_database(directory, server):
    env = make_env(ACCORD_URL=server.url)
    query = parse_block("console", QUERY)

    run_block(Block(SUBMISSION), directory, env)

    # A query before the first result would create the file, for the wrong user.
    poll_until((directory / "results.db").exists, description="the database is created")
    poll_until(
        lambda: run_block(Block(f"{query.script.strip()} || true"), directory, env).strip(),
        description="the result is inserted",
    )
    run_block(query, directory, env)


def test_wrong_options_are_rejected_at_submission(server):
    with Client(server.url) as client, pytest.raises(Invalid, match="only the option experiment"):
        client.submit("pass", language="python", assimilate="database")
