"""The files, databases and commands of rows, and the tasks that they give."""

from __future__ import annotations

import itertools
import json

import pytest
from msgspec.structs import replace

from accord.grader.errors import DataError
from accord.grader.formats.fields import Row
from accord.grader.formats.problems import build_read_options, read_problem
from accord.grader.guest.sql_runner import format_rows
from accord.grader.options import TaskOptions
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.files import MAX_COPIED_BYTES
from accord.grader.tasks.kinds.base import make_unisolated
from tests.unit.grader.builders import (
    ASSERTIONS,
    CALLS,
    STDIN,
    build_task,
    make_problem,
    make_program,
    refer,
)

LARGE = "x" * (MAX_COPIED_BYTES + 1)
COMMAND = {"test_command": "make test", "success_text": "ok", "reply_file": "a.c"}
SQL = {"language": "sql", "tests": [{"input": "", "output": [[1]]}]}


def read(row, directory, store=None):
    options = build_read_options(
        TaskOptions(),
        None,
        None,
        None,
        files=directory,
        starts_in_reasoning=False,
        reasoning_tags=None,
    )
    return read_problem(Row(row, {}), store or ContentStore(refer), options)


@pytest.mark.parametrize(
    "path",
    ["../secret", "sub/../../secret", "{root}/secret", "link", "up/secret", "../data2/secret"],
)
@pytest.mark.parametrize("field", ["files", "test_files", "database"])
def test_no_row_names_a_file_outside_the_directory(tmp_path, field, path):
    for name in ("data/sub", "data2"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("secret", "data2/secret"):
        (tmp_path / name).write_text("secret")
    (tmp_path / "data/link").symlink_to("../secret")
    (tmp_path / "data/up").symlink_to("..")

    file = {"path": path.format(root=tmp_path)}
    row = SQL | {field: file} if field == "database" else ASSERTIONS | {field: {"a": file}}
    with pytest.raises(DataError, match="outside"):
        read(row, tmp_path / "data")


def test_every_form_of_a_file_gives_the_same_problem(tmp_path):
    (tmp_path / "a").write_text("abc")
    forms = [
        {"a": "abc", "empty": ""},
        {"./a": b"abc", "empty": b"", "of another row": None},
        {"a": {"base64": "YWJj", "path": None}, "empty": "", "of another row": {"path": None}},
        json.dumps({"empty": "", "a": {"path": "a"}}),
    ]
    problems = [read(ASSERTIONS | {"files": files}, tmp_path) for files in forms]

    assert {tuple(problem.files.program) for problem in problems} == {("a", "empty")}
    assert len({problem.digest for problem in problems}) == 1
    assert (
        make_problem(ASSERTIONS | {"files": {"a": "abd", "empty": ""}}).digest != problems[0].digest
    )


def test_a_large_file_is_uploaded_once_for_all_rows(tmp_path):
    (tmp_path / "db").write_text(LARGE)
    uploads = []

    def upload(file):
        uploads.append(refer(file))
        return uploads[-1]

    store = ContentStore(upload)
    for number in range(3):
        read({"tests": f"assert f({number})", "files": {"db": {"path": "db"}}}, tmp_path, store)
    assert len(uploads) == 1


@pytest.mark.parametrize(
    ("row", "message"),
    [
        (ASSERTIONS | {"files": ["a"]}, "must be an object"),
        (ASSERTIONS | {"files": {"a": 1}}, "must be its text"),
        (ASSERTIONS | {"files": {"a": {"path": "a", "mode": 7}}}, "must be its text"),
        (ASSERTIONS | {"files": {"a": {"base64": "?"}}}, "not valid base64"),
        (ASSERTIONS | {"files": {"a": {"path": "a"}}}, "Give the directory"),
        (ASSERTIONS | {"files": {"../a": ""}}, "leaves its directory"),
        (ASSERTIONS | {"files": {"a": "", "./a": ""}}, "same name"),
        (ASSERTIONS | {"files": {"a": ""}, "test_files": {"a/b": ""}}, "a file and a directory"),
        (ASSERTIONS | {"files": {"a": ""}, "test_files": {"a": ""}}, "Both"),
        (ASSERTIONS | {"files": dict.fromkeys(map(str, range(241)), "")}, "241 files"),
        (ASSERTIONS | {"test_files": {"main.py": ""}}, "needs that name"),
        (ASSERTIONS | {"test_files": {".accord-test.py": ""}}, "needs that name"),
        (ASSERTIONS | {"reply_file": "a.txt"}, "cannot import"),
        (ASSERTIONS | {"reply_file": "queue.py"}, "cannot import"),
        (
            {"tests": "import solution\nassert solution.f()", "files": {"solution.py": ""}},
            "name too",
        ),
        (STDIN | {"test_files": {"a": "1"}}, "nothing could read them"),
        (CALLS | {"test_files": {"a": "1"}}, "nothing could read them"),
        (STDIN | {"reply_file": "a.py"}, "only tests that are code"),
        (COMMAND | {"success_text": " "}, "needs a success_text"),
        (COMMAND | {"reply_file": None}, "needs a reply_file"),
        (COMMAND | {"reply_file": "a.unknown"}, "Add a field language"),
        (SQL | {"tests": [*SQL["tests"], {"input": "", "output": "1"}]}, "some are texts"),
        (SQL | {"tests": [{"input": "", "output": [[[1]]]}]}, "may only have numbers"),
        (SQL | {"tests": [{"input": "", "output": ["Ada", "Bo"]}]}, "list of rows"),
        (SQL | {"tests": [{"input": "", "output": '[["Ada"]]'}]}, "list of rows"),
        (SQL | {"db_id": "people"}, "no tables"),
        (SQL | {"files": {"people.sqlite": b"1"}}, "no tables"),
        (STDIN | {"database": "people.sqlite"}, "not sql"),
        (STDIN | {"success_text": "ok"}, "no test_command"),
        (COMMAND | {"setup": "import os"}, "does not use a setup"),
        (SQL | {"language": "sql@3.40"}, "Leave the version out"),
    ],
)
def test_files_that_cannot_be_honoured_are_refused(row, message):
    with pytest.raises(DataError, match=message):
        make_problem(row)


def test_a_database_with_an_unmerged_log_is_refused(tmp_path):
    for name in ("db", "db-wal"):
        (tmp_path / name).write_text("pages")
    with pytest.raises(DataError, match="wal_checkpoint"):
        read(SQL | {"database": "db"}, tmp_path)


def list_files(task):
    """Return the names of the program's files, and of the tests'."""
    tests = task.get("interactor", {}).get("source", {}).get("files", {})
    return (
        {*task["source"]["files"], *task.get("read_only_files", ())},
        {*tests, *task.get("checker_files", ())},
    )


def test_only_a_program_without_isolation_gets_the_files_of_the_tests():
    files = {"files": {"p": "1", "P": LARGE}, "test_files": {"t": "2", "T": LARGE + "2"}}
    program = make_program({"tests": "assert f() == open('t').read()"} | files)
    isolated = build_task(program)
    unisolated = build_task(replace(program, isolation=make_unisolated("Mocks.")))

    assert list_files(isolated) == ({"main.py", "p", "P"}, {"p", "P", "t", "T"})
    assert (list(isolated["read_only_files"]), sorted(isolated["checker_files"])) == (
        ["P"],
        ["P", "T"],
    )
    assert list_files(unisolated) == ({"main.py", "p", "P"}, {"t", "T"})
    assert list_files(build_task(make_program(COMMAND | files))) == (
        {"a.c", "p", "P", "t", "T"},
        set(),
    )


def test_plain_assertions_get_no_copies_so_that_their_tester_can_stay():
    task = build_task(make_program(ASSERTIONS | {"files": {"db": LARGE}}))
    assert list_files(task) == ({"main.py", "db"}, set())


@pytest.mark.parametrize(("field", "is_isolated"), [("test_files", True), ("files", False)])
def test_without_a_solution_a_test_may_open_only_what_the_program_cannot_change(field, is_isolated):
    problem = make_problem({"tests": "assert f() == open('a').read()", field: {"a": "1"}})
    assert (problem.tests.fixed_isolation is None) == is_isolated


def test_without_a_solution_a_test_cannot_share_the_classes_of_a_helper():
    test = "import helper\nassert f() == helper.A"
    rows = ({"tests": test, "files": {"helper.py": code}} for code in ("A = 1", "class A: ..."))
    assert [make_problem(row).tests.fixed_isolation is None for row in rows] == [True, False]


@pytest.mark.parametrize(
    ("fields", "code", "example"),
    [
        ({}, "int f() { return 1; }", "int main() { return f(); }"),
        ({"reply_file": "main.c"}, "int main() { return 0; }", "int g() { return 2; }"),
        ({"solution": "int main() {}"}, "int main() { return 0; }", "int g() { return 2; }"),
        (
            {"reply_file": "m.py", "test_files": {"t.py": "import m\nassert m.f()"}},
            "def f(): return 1",
            "from m import f\nprint(f())",
        ),
    ],
)
def test_an_example_does_not_replace_the_code_for_a_command(fields, code, example):
    problem = make_problem(COMMAND | fields)
    reply = (
        f"```{problem.language}\n{code}\n```\nFor example:\n```{problem.language}\n{example}\n```"
    )
    assert problem.tests.extract_code(reply, problem.language).text == f"{code}\n"


def test_results_have_one_text_exactly_if_their_sets_of_rows_are_equal():
    values = [
        None,
        0,
        0.0,
        -0.0,
        1,
        1.0,
        True,
        0.1,
        2**53 + 1,
        2.0**53,
        "",
        "1",
        "a\nb",
        "null",
        b"1",
        b"",
    ]
    rows = [*itertools.product(values), *itertools.product(values[:4], values[-4:])]
    results = [result for count in range(3) for result in itertools.product(rows, repeat=count)]

    sets_by_text = {(format_rows(rows), frozenset(rows)) for rows in results}
    assert (
        len(sets_by_text)
        == len(set(map(format_rows, results)))
        == len(set(map(frozenset, results)))
    )
