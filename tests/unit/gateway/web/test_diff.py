"""The table of differences is centred on what the task's own comparison has found."""

from __future__ import annotations

import random  # noqa: TID251  # seeded
from typing import Any

import pytest

from accord.gateway.web.widgets import diff


def build(expected: str, actual: str, type_: str, chunk: int = 1000, **options: Any) -> Any:
    texts = [expected.encode(), actual.encode()]
    feedback = diff.find_difference(type_, options, *texts)
    assert feedback
    left, right = ([text[n : n + chunk] for n in range(0, len(text), chunk)] for text in texts)
    return diff.build_table(left, right, type_, options, feedback)


def list_marked(table: diff.SideBySideDiff) -> list[tuple[int, str | None, str | None]]:
    return [
        (row.number, row.left and "".join(row.left), row.right and "".join(row.right))
        for row in table.rows
        if row.differs
    ]


def test_a_late_difference_is_found_behind_trailing_spaces() -> None:
    expected = "".join(f"{n}\n" for n in range(5000))
    table = build(expected, expected.replace("4500", "oops").replace("\n", " \n"), "lines")
    assert list_marked(table) == [(4501, "4500", "oops")]
    assert (table.rows[0].number, table.rows[-1].number, table.is_partial) == (4496, 4506, True)


@pytest.mark.parametrize(
    ("type_", "options", "expected", "actual", "marked"),
    [
        ("lenient", {}, "hello\nx\nyes", "\n\nHELLO\ny\nYES", [(2, "x", "y")]),
        ("lines", {"ignore_case": True}, "x\nyes", "y\nYES", [(1, "x", "y")]),
        ("numbers", {"abs": 0.1}, "1 2\n3", "1.01\n5 3.01", [(2, "2", "5")]),
        ("lines", {}, "a\nb\n\n\n", "a", [(2, "b", None)]),
        ("tokens", {}, "", "a", [(1, None, "a")]),
        ("exact", {}, "a\n", "a", [(1, "a↵", "a")]),
    ],
)
def test_only_what_the_comparison_rejects_is_marked(
    type_: str, options: dict[str, Any], expected: str, actual: str, marked: list[Any]
) -> None:
    assert list_marked(build(expected, actual, type_, **options)) == marked


def test_a_long_line_shows_its_difference() -> None:
    (row,) = build("x" * 50_000 + "a", "x" * 50_000 + "b", "lines").rows
    assert (row.left[1], row.right[1]) == ("a", "b")


def test_the_size_of_the_chunks_does_not_matter() -> None:
    generator = random.Random(1)
    for _ in range(200):
        expected = "".join(generator.choices(["ab", " ", "\n", "c"], k=60))
        cut = generator.randrange(len(expected))
        arguments = expected, f"{expected[:cut]}!{expected[cut:]}"
        type_ = generator.choice(["exact", "lines", "tokens", "lenient"])
        table = build(*arguments, type_, chunk=generator.randint(1, 7))
        assert table == build(*arguments, type_)
        assert "!" in str(list_marked(table)[0][2])
