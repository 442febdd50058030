"""Golden-file scenarios: each ``*.txt`` in this directory is one story. Lines starting with ``>`` are
commands (see ``cluster``), ``#`` starts a comment, and the rest is expected output. To change the output,
run ``pytest tests/unit/judicator/stories --update`` and review the diff.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.judicator.stories.cluster import Cluster

STORIES = sorted(Path(__file__).parent.glob("*.txt"))


def replay(story: str, cluster: Cluster) -> str:
    """Run the story's commands and return it with the actual output."""
    lines = []
    for line in story.splitlines():
        if line.startswith(">"):
            lines += [line, *cluster.execute(line[1:])]
        elif not line or line.startswith("#"):
            lines.append(line)
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_story(path: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    expected = path.read_text(encoding="utf-8")
    actual = replay(expected, Cluster(tmp_path))
    if request.config.getoption("--update"):
        path.write_text(actual, encoding="utf-8")
        return
    assert actual == expected


def test_there_are_stories() -> None:
    assert len(STORIES) >= 5
