from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as some

from accord.core.model.globs import compile_globs

GLOB_TOKENS = some.sampled_from(["a", "b", "*", "?", "[ab]", "[!a]", "[b-a]", "/", "/", "/**/"])


def naive_match(pattern: list[str], path: list[str]) -> bool:
    """Reference implementation: try every number of directories for each ``**``."""
    if not pattern:
        return not path
    if pattern[0] == "**":
        return any(naive_match(pattern[1:], path[skipped:]) for skipped in range(len(path) + 1))
    return bool(path) and fnmatchcase(path[0], pattern[0]) and naive_match(pattern[1:], path[1:])


@given(some.lists(GLOB_TOKENS, max_size=9), some.text("aab/", max_size=9))
def test_matcher_agrees_with_naive_implementation(items, path):
    glob = "".join(items)
    pattern = [part for part in glob.split("/") if part]
    assert compile_globs([glob])(path) == naive_match(pattern, path.split("/"))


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
@pytest.mark.timeout(60)  # it takes well under a second; with backtracking, hours
def test_no_pattern_causes_catastrophic_backtracking(glob, path):
    assert not compile_globs([glob] * 100)(path)
