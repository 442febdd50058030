"""The comparison program runs by itself, as it does in a sandbox."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.grading import compare
from accord.core.lifecycle.validator import replicas_agree
from accord.core.model.comparison import comparator_program
from accord.core.model.spec import (
    Comparator,
    JsonComparator,
    LinesComparator,
    NumbersComparator,
    TokensComparator,
)
from tests.support.builders import make_result

COMPARATORS: list[Comparator] = [
    LinesComparator(),
    TokensComparator(),
    NumbersComparator(abs=0.5, rel=0.1),
    JsonComparator(),
]
WORDS = st.sampled_from(
    [b"1", b"1.0", b"1.4", b"-2", b"nan", b"inf", b"x", b" ", b"\n", b"\t", b"[", b"]", b",", b"{}"]
)
TEXTS = st.lists(WORDS, max_size=6).map(b"".join)


def run_comparator(
    directory: Path, comparator: Comparator, outputs: dict[int, bytes]
) -> dict[str, object]:
    """Run the exact file that is sent to sandboxes, standalone."""
    for number, output in outputs.items():
        (directory / "results" / str(number)).mkdir(parents=True)
        (directory / "results" / str(number) / "stdout").write_bytes(output)
    (directory / "compare.py").write_bytes(Path(compare.__file__).read_bytes())
    command = comparator_program(comparator).execute.command[1:]
    argv = [sys.executable, "-I", "-S", *command, *(str(n) for n in outputs)]
    completed = subprocess.run(argv, cwd=directory, capture_output=True, check=True, text=True)
    report: dict[str, object] = json.loads(completed.stdout)
    return report


def test_program_groups_equal_outputs(tmp_path: Path) -> None:
    report = run_comparator(
        tmp_path, NumbersComparator(rel=0.01), {0: b"1 x", 2: b"2 x", 5: b" 1.001 x\n"}
    )
    assert report == {"groups": [[0, 5], [2]], "unreadable": []}


def test_program_lists_unreadable_outputs(tmp_path: Path) -> None:
    report = run_comparator(tmp_path, JsonComparator(), {0: b"[1]", 1: b"[1", 2: b"[1.0]"})
    assert report == {"groups": [[0, 2]], "unreadable": [1]}


@pytest.mark.parametrize("comparator", COMPARATORS, ids=lambda c: type(c).__name__)
@given(one=TEXTS, other=TEXTS)
def test_program_agrees_with_core(comparator: Comparator, one: bytes, other: bytes) -> None:
    command = comparator_program(comparator).execute.command
    type_, options = command[2], command[3]
    report = compare.group_equal_outputs(type_, json.loads(options), {0: one, 1: other})
    both_readable = not report["unreadable"]
    expected = replicas_agree(comparator, make_result(one), make_result(other))
    if both_readable:
        assert (report["groups"] == [[0, 1]]) is expected
    else:
        assert isinstance(comparator, JsonComparator)


def test_json_numbers_of_any_length_are_numbers(tmp_path: Path) -> None:
    one, other = b'{"n": -%s}' % (b"7" * 5000), b'{"n":-%s8}' % (b"7" * 4999)
    assert compare.same_json(one, one + b"\n")
    assert not compare.same_json(one, other)
    assert not compare.same_json(one, b'{"n": "-%s"}' % (b"7" * 5000))
    assert not compare.same_json(b"1" * 700, b"true")
    report = run_comparator(tmp_path, JsonComparator(), {0: one, 1: other, 2: one + b" "})
    assert report == {"groups": [[0, 2], [1]], "unreadable": []}
