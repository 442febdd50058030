"""The small problem that ``accord problem init`` writes."""

from __future__ import annotations

from pathlib import Path

_FILES = {
    "statement.md": "# The sum\n\nRead two integers from one line, and print their sum.\n",
    "accord.yaml": "limits:\n  cpu: 1  # seconds for each test case\n",
    "sample/1.in": "1 2\n",
    "sample/1.ans": "3\n",
    "secret/large.in": "4000000000 2000000000\n",
    "secret/large.ans": "6000000000\n",
    "secret/negative.in": "5 -7\n",
    "secret/negative.ans": "-2\n",
    "submissions/accepted/sum.py": "a, b = map(int, input().split())\nprint(a + b)\n",
    "submissions/wrong_answer/no_signs.py": "a, b = map(int, input().split())\nprint(a + abs(b))\n",
}


def write_starter_package(directory: Path) -> list[Path]:
    """Write the package, and return its files. Raises OSError, also if one of them exists."""
    for name, text in _FILES.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        with (directory / name).open("x", encoding="utf-8", newline="\n") as file:
            file.write(text)
    return [directory / name for name in _FILES]
