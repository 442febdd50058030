from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as some

from accord.core.model.globs import matcher

ITEMS = some.sampled_from(["a", "b", "*", "?", "[ab]", "[!a]", "[b-a]", "/", "/", "/**/"])


def fits(pattern: list[str], path: list[str]) -> bool:
    """The plain way: every number of folders is tried for each ``**``."""
    if not pattern:
        return not path
    if pattern[0] == "**":
        return any(fits(pattern[1:], path[skipped:]) for skipped in range(len(path) + 1))
    return bool(path) and fnmatchcase(path[0], pattern[0]) and fits(pattern[1:], path[1:])


@given(some.lists(ITEMS, max_size=9), some.text("aab/", max_size=9))
def test_a_path_matches_as_by_trying_every_way(items, path):
    glob = "".join(items)
    pattern = [part for part in glob.split("/") if part]
    assert matcher([glob])(path) == fits(pattern, path.split("/"))


@pytest.mark.parametrize(
    ("glob", "path"),
    [
        ("*a" * 35 + "*b", "a" * 255),
        ("**/a/" * 16 + "b", "a/" * 2000),
        ("**/*" + "a" * 75 + "b", "/".join(["a" * 255] * 15)),
        ("**/" + "*/" * 38 + "b", "a/" * 2000),
    ],
    ids=["stars", "folders", "nearly", "folders with stars"],
)
@pytest.mark.timeout(60)  # it takes well under a second; by going back to each star, hours
def test_no_pattern_takes_long(glob, path):
    assert not matcher([glob] * 100)(path)
