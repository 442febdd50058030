"""References to source lines are found in the messages of each language's tools."""

from __future__ import annotations

import pytest

from accord.gateway.web.widgets.error_locations import find_locations, split_at_locations


@pytest.mark.parametrize(
    ("file", "text", "expected"),
    [
        ("main.c", "main.c:3:5: warning: unused", (3, 5, "warning", "warning: unused")),
        ("main.c", "main.c:3:5: note: declared here", (3, 5, "note", "note: declared here")),
        ("main.py", '  File "/box/main.py", line 3, in f', (3, 0, "error", "")),
        ("main.go", "./main.go:3:5: undefined: x", (3, 5, "error", "undefined: x")),
        ("main.rs", "error[E0425]: no x\n --> main.rs:3:5\n", (3, 5, "error", "no x")),
        ("Main.java", "\tat Main.main(Main.java:3)", (3, 0, "error", "")),
        ("main.cs", "main.cs(3,5): error CS0103: no x", (3, 5, "error", "no x")),
        ("main.js", "    at f (/box/main.js:3:5)", (3, 5, "error", "")),
        ("main.rb", "main.rb:3:in `f': no x (NameError)", (3, 0, "error", "no x (NameError)")),
        ("main.pl", "Died at main.pl line 3.", (3, 0, "error", "Died")),
        ("main.php", "Error: no x in /box/main.php on line 3", (3, 0, "error", "Error: no x")),
        ("main.sh", "main.sh: line 3: x: not found", (3, 0, "error", "x: not found")),
        ("main.sql", "Parse error near line 3: no table", (3, 0, "error", "no table")),
    ],
)
def test_a_reference_is_found(file: str, text: str, expected: tuple[object, ...]) -> None:
    (at,) = find_locations(text, [file], failed=True)
    assert (at.line, at.column, at.severity, at.message) == expected
    assert "".join(piece for piece, _ in split_at_locations(text, [at])) == text


def test_other_files_of_the_same_name_are_not_the_program() -> None:
    text = 'File "/usr/lib/python3/unittest/main.py", line 3\ndomain.py:3'
    assert find_locations(text, ["main.py"], failed=True) == []


def test_a_program_that_succeeded_has_no_errors() -> None:
    (at,) = find_locations("main.py:3: starting", ["main.py"], failed=False)
    assert at.severity == "note"
