"""A folder with more tests than a task's document holds."""

from __future__ import annotations

from pathlib import Path

from accord.client import Client
from tests.e2e.test_cli import accord

NUMBER = 120
WRONG = 115


def test_a_folder_with_many_tests_is_judged_and_the_failed_ones_come_first(
    platform, tmp_path: Path
) -> None:
    for number in range(NUMBER):
        (tmp_path / f"{number}.in").write_text(f"{number}\n")
        (tmp_path / f"{number}.ans").write_text("?" if number == WRONG else f"{number}\n")
    submitted = ("submit", "-", "-l", "bash", "--cases", str(tmp_path), "--wait")
    done = accord(platform, *submitted, stdin=b"cat", COLUMNS="200")
    said = done.stdout.decode()
    assert f"wrong_answer {NUMBER - 1} of {NUMBER} points" in said, done.stderr
    assert f"100 of {NUMBER} cases" in said
    with Client(platform.url) as client:
        task = client.get(said.split()[0])
        assert task.cases[0].name == str(WRONG)
        assert [case.name for case in client.cases(task.id)] == [str(n) for n in range(NUMBER)]
        assert [case.name for case in client.cases(task.id, failed=True)] == [str(WRONG)]
        assert client.file(task.id, f"cases/{NUMBER}/stdin") == b"%d\n" % (NUMBER - 1)
