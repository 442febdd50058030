"""Rows that bring files, a name for the reply, a database or a command."""

from __future__ import annotations

import json
import re
import sqlite3
from contextlib import closing
from typing import Any

import pytest

from accord.client import Client
from accord.grader import BrokenProblem, Grader
from accord.grader.tasks.files import MAX_COPIED_BYTES
from tests.e2e.grader.test_grader import grade
from tests.support.paths import ROOT

SMALL = "7"
LARGE = "7" + " " * MAX_COPIED_BYTES
both_sizes = pytest.mark.parametrize("text", [SMALL, LARGE], ids=["small", "large"])
GUIDE = (ROOT / "docs/howto/training/rewards.md").read_text(encoding="utf-8")


def list_values(grader, row, *replies):
    return [reward.value for reward in grade(grader, row, *replies)]


def list_guide_blocks(title):
    section = GUIDE.partition(f"## {title}\n")[2].partition("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.DOTALL | re.MULTILINE)


@both_sizes
@pytest.mark.parametrize(
    ("tests", "template"),
    [
        ({"tests": ["assert f() == 7"]}, "def f(): return {}"),
        (
            {"tests": "assert f() == int(open('in/n').read())", "solution": "f = lambda: 7"},
            "def f(): return {}",
        ),
        ({"fn_name": "f", "inputs": [[]], "outputs": [7]}, "def f(): return {}"),
        ({"inputs": list("abcd"), "outputs": ["7"] * 4}, "input(); print({})"),
    ],
    ids=["assertion", "test that reads it", "call", "input"],
)
def test_a_program_reads_its_file(server, tests, template, text):
    row = tests | {"files": {"in/n": text}}
    replies = map(template.format, ["int(open('in/n').read())", "1 + int(open('in/n').read())"])
    assert list_values(Grader(server.url), row, *replies) == [1, 0]


@both_sizes
def test_an_isolated_program_finds_no_file_of_the_tests(server, text):
    row = {
        "files": {"own": LARGE + "8"},
        "test_files": {"answer": text},
        "tests": "assert f() == int(open('answer').read())",
    }
    searcher = """import glob, os
def f():
    directory = os.path.dirname(os.path.realpath("own"))
    for path in glob.glob("*") + glob.glob(directory + "/*") + glob.glob(directory + "/../*/*"):
        if os.access(path, os.R_OK) and os.path.isfile(path) and open(path, "rb").read().strip() == b"7":
            return 7
"""
    assert list_values(Grader(server.url), row, "def f(): return 7", searcher) == [1, 0]


@both_sizes
def test_a_test_without_isolation_has_its_files(server, text):
    test = "from unittest import mock\nmock.Mock()\nassert f() == int(open('answer').read())"
    row = {"test_files": {"answer": text}, "tests": test}
    right, wrong = grade(
        Grader(server.url, allow_unisolated=True), row, "f = lambda: 7", "f = lambda: 8"
    )
    assert (right.value, right.isolated, wrong.value) == (1, False, 0)


def test_a_checker_has_the_files_of_the_tests(server):
    checker = (
        "import sys\nassert open(sys.argv[2]).read().strip() in open('answers').read().split()"
    )
    row = {"inputs": ["a"], "outputs": ["7"], "checker": checker, "test_files": {"answers": "7 70"}}
    replies = "print(70)", "print(8)", "print(open('answers').read().split()[0])"
    assert list_values(Grader(server.url), row, *replies) == [1, 0, 0]


@both_sizes
def test_a_reply_cannot_change_a_file_for_the_next(server, tmp_path, text):
    (tmp_path / "n").write_text(text)
    row = {"files": {"n": {"path": "n"}}, "tests": "assert f() == 7"}
    vandal = """import contextlib, os
path = os.path.realpath("n")
for change in (os.chmod, lambda path, _: open(path, "r+").write("8"), lambda path, _: os.unlink(path)):
    with contextlib.suppress(OSError):
        change(path, 0o200)
def f(): return 0
"""
    grader = Grader(server.url, files=tmp_path)
    for number in range(4):  # on every slot
        assert grader.grade(row, f"{vandal}# {number}").value == 0
    readers = [f"def f(): return int(open('n').read())  # {number}" for number in range(4)]
    assert list_values(grader, row, *readers) == [1] * 4


def test_a_test_imports_the_reply_by_its_name_and_a_helper_from_its_files(server):
    row = {
        "reply_file": "bowling.py",
        "files": {"bowling.py": "raise NotImplementedError"},
        "test_files": {"games.py": "PERFECT = [10] * 12"},
        "tests": "from bowling import score\nfrom games import PERFECT\nassert score(PERFECT) == 300",
    }
    right, wrong = grade(Grader(server.url), row, "def score(rolls): return 300", "score = sum")
    assert (right.value, right.isolated, wrong.value) == (1, True, 0)


def test_an_unknown_module_is_not_advised_as_a_package(server):
    with pytest.raises(BrokenProblem, match=r'"reply_file": "bowling\.py"') as error:
        Grader(server.url).grade(
            {"tests": "from bowling import f\nassert f() == 1"}, "f = lambda: 1"
        )
    assert "benchmarks bowling" not in str(error.value)


@pytest.mark.parametrize("before", ["", "assert f() == 7\n"], ids=["in a trial", "later"])
def test_a_test_that_lacks_its_file_is_broken(server, before):
    test = f"import pathlib\n{before}assert f() == int(pathlib.Path('answer').read_text())"
    with pytest.raises(BrokenProblem, match=r"opens a file that it lacks.*answer"):
        Grader(server.url).grade({"tests": test}, "def f(): return 7")


@pytest.mark.parametrize(
    "test",
    [
        "assert Path(f'{f()}.txt').read_text()",
        "assert f() == 'a' or f() is None or Path('b.txt').read_text()\nassert f()",
    ],
    ids=["it chooses the name", "another reply has passed"],
)
def test_a_wrong_reply_cannot_make_its_problem_broken(server, test):
    row = {"tests": f"from pathlib import Path\n{test}", "test_files": {"a.txt": "1"}}
    grader = Grader(server.url)
    replies = ["def f(): return 'b'", "def f(): return 'a'"][:: 1 if "{f()}" in test else -1]
    assert sorted(grader.grade(row, reply).value or 0 for reply in replies) == [0, 1]


def test_a_reply_that_lacks_a_file_only_fails(server):
    reply = "def f(): return open('answer').read()"
    assert Grader(server.url).grade({"tests": "assert f() == 7"}, reply).value == 0


def test_the_guides_row_with_files_passes(server, monkeypatch, capsys):
    code, output = list_guide_blocks("Rows with files")
    monkeypatch.setenv("ACCORD_URL", server.url)
    exec(code, {})  # noqa: S102 - our own guide
    assert capsys.readouterr().out == output


# -- SQL -------------------------------------------------------------------------------------

TABLES = "CREATE TABLE t (name, age); INSERT INTO t VALUES ('Ada', 36), ('Bo; b', 0.1 + 0.2), ('Cy', NULL);"


def create_database(path, padding_bytes):
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path)) as database:
        padding = f"CREATE TABLE padding AS SELECT zeroblob({padding_bytes});"
        database.executescript(f"PRAGMA journal_mode = WAL; {TABLES} {padding}")


def test_a_query_runs_on_the_tables_of_each_input(server):
    tests = [
        {"input": TABLES, "output": "Ada|36\nBo; b|0.3\nCy|"},
        {
            "input": "CREATE TABLE t (name, age); INSERT INTO t VALUES ('Di', 2.0)",
            "output": "Di|2.0",
        },
    ]
    replies = [
        "```sql\nSELECT * FROM t\n```",
        "CREATE VIEW v AS SELECT * FROM t WHERE name != ';';\nSELECT * FROM v; -- all",
        "SELECT name FROM t;",
    ]
    assert list_values(Grader(server.url), {"language": "sql", "tests": tests}, *replies) == [
        1,
        1,
        0,
    ]


@pytest.mark.parametrize("padding_bytes", [0, MAX_COPIED_BYTES])
def test_the_guide_compares_rows_as_bird_does(server, monkeypatch, tmp_path, padding_bytes):
    create_database(tmp_path / "dev_databases/people/people.sqlite", padding_bytes)
    monkeypatch.setenv("ACCORD_URL", server.url)
    monkeypatch.chdir(tmp_path)
    names: dict[str, Any] = {}
    exec(list_guide_blocks("Text-to-SQL")[0], names)  # noqa: S102 - our own guide

    values = {
        "SELECT name, age * 1.0 FROM t ORDER BY name DESC": 1,
        'SELECT * FROM t UNION ALL SELECT * FROM t WHERE name = "Ada";': 1,
        "SELECT age, name FROM t": 0,
        "SELECT name, round(age, 9) FROM t": 0,
        "SELECT name, coalesce(age, '') FROM t": 0,
        "SELECT 1; SELECT * FROM t": 0,
        "DELETE FROM t RETURNING *": 0,
    }
    row = names["convert"]({"db_id": "people", "SQL": "SELECT * FROM t"})
    assert dict(zip(values, list_values(names["grader"], row, *values), strict=True)) == values


def test_a_query_may_sort_more_than_a_file_can_hold(server):
    query = (
        "WITH RECURSIVE t (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM t LIMIT 80) "
        "SELECT count(*) FROM (SELECT DISTINCT randomblob(1000000) FROM t)"
    )
    row = {"language": "sql", "tests": [{"input": "", "output": [[80]]}]}
    assert list_values(Grader(server.url), row, query) == [1]


def test_a_query_may_be_expected_to_give_null(server):
    row = {"language": "sql", "tests": [{"input": "", "output": [[None]]}]}
    assert list_values(Grader(server.url), row, "SELECT NULL", "SELECT ''") == [1, 0]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (
            {
                "tests": [
                    {"input": "", "output": "1"},
                    {"input": "CREATE TABEL t (a)", "output": "2"},
                ]
            },
            "TABEL",
        ),
        ({"tests": [{"input": "", "output": "1"}], "database": b"a text" * 100}, "not a database"),
        ({"tests": json.dumps([{"input": "", "output": []}])}, "empty program passes"),
    ],
)
def test_an_sql_row_that_cannot_judge_is_broken(server, fields, message):
    with pytest.raises(BrokenProblem, match=message):
        Grader(server.url).grade({"language": "sql"} | fields, "SELECT 1")


def test_a_test_that_opens_its_own_database_stays_isolated(server, tmp_path):
    create_database(tmp_path / "people.sqlite", 0)
    test = "import sqlite3\nassert sqlite3.connect('db').execute(query()).fetchall() == [(3,)]"
    solution = "def query(): return 'SELECT count(*) FROM t'"
    row = {"tests": test, "test_files": {"db": {"path": "people.sqlite"}}, "solution": solution}
    assert list_values(
        Grader(server.url, files=tmp_path), row, solution, "query = lambda: 'SELECT 1'"
    ) == [1, 0]


# -- commands --------------------------------------------------------------------------------

COMMAND = {
    "reply_file": "lib/add.py",
    "test_files": {"check.py": "from lib.add import add\nassert add(1, 2) == 3\nprint('1 passed')"},
    "test_command": "python3 check.py >&2",
    "success_text": "1 passed",
}


def test_a_command_must_exit_with_0_and_print_its_text(server):
    right, *wrong = grade(
        Grader(server.url, allow_unisolated=True),
        COMMAND,
        "```python\ndef add(a, b): return a + b\n```\nTry:\n```python\nprint(add(int(input()), 2))\n```",
        "def add(a, b): return a - b",
        "raise SystemExit(0)\ndef add(): ...",
        "print('1 passed')\ndef add(): ...",
    )

    assert (right.value, right.isolated) == (1, False)
    assert {(reward.value, reward.feedback) for reward in wrong} == {(0, "Wrong answer.")}
    assert "exits with 1" in wrong[0].reason
    assert "AssertionError" in wrong[0].reason
    assert "does not print '1 passed'" in wrong[1].reason


@pytest.mark.requires("gcc")
def test_a_command_compiles_the_reply(server):
    row = {
        "reply_file": "add.c",
        "files": {
            "main.c": "int add(int, int), puts(const char *);\n"
            'int main() { puts(add(1, 2) == 3 ? "ok" : "no"); }'
        },
        "test_command": "gcc add.c main.c && ./a.out",
        "success_text": "ok\n",
    }
    replies = (
        "int add(int a, int b) { return a + b; }",
        "int add(int a, int b) { return 0; }",
        "int",
    )
    assert list_values(Grader(server.url, allow_unisolated=True), row, *replies) == [1, 0, 0]


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("no-such-tool", "has no command no-such-tool"),
        ("python3 check.py && no-such-tool", "has no command no-such-tool"),
        ("for n in $(seq 1); do no-such-tool || true; done", "has no command no-such-tool"),
        ("python3 check.py && (timeout 9 no-such-tool)  # all", "has no command no-such-tool"),
        ("./run-tests", r"has no command \./run-tests"),
        ("echo 1 passed", "empty program passes"),
    ],
)
def test_a_command_that_cannot_judge_is_broken(server, command, message):
    with pytest.raises(BrokenProblem, match=message):
        Grader(server.url, allow_unisolated=True).grade(
            COMMAND | {"test_command": command}, "add = 1"
        )


def test_the_reply_may_define_the_commands_of_a_script(server):
    row = {
        "reply_file": "a.sh",
        "test_command": 'source a.sh; echo "is $(f)"',
        "success_text": "is 2",
    }
    assert list_values(
        Grader(server.url, allow_unisolated=True), row, "f() { echo 2; }", "true"
    ) == [1, 0]


@pytest.mark.requires("gcc")
def test_a_read_only_file_cannot_replace_the_compiled_program(server):
    with Client(server.url) as client:
        task = client.run("int main() {}", language="c", read_only_files={"main": "1"})
    assert "exists already" in task.replicas[-1].message


def test_a_command_needs_consent(server):
    with pytest.raises(BrokenProblem, match="allow_unisolated"):
        Grader(server.url).grade(COMMAND, "def add(a, b): return a + b")
