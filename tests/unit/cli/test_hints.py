"""A program that misses something in the sandbox gets one line of advice."""

from pathlib import Path

import pytest

from accord.cli.user.hints import suggest_fix

FILES = "main.py helper.py data.csv main.c util.c util.h lib.js Helper.java sub/app.py sub/tool.py"


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("sub").mkdir()
    for name in FILES.split():
        Path(name).touch()


@pytest.mark.parametrize(
    ("program", "errors", "advice"),
    [
        ("main.py", "ModuleNotFoundError: No module named 'helper'", "Add --file helper.py"),
        ("main.py", "ModuleNotFoundError: No module named 'sub'", "Add --file sub"),
        ("main.py", "[Errno 2] No such file or directory: 'data.csv'", "Add --file data.csv"),
        ("a.c", "main.c:1:10: fatal error: util.h: No such file or directory", "--file util.h"),
        ("main.c", "main.c:(.text+0x5): undefined reference to `f'", "accord run ."),
        ("a.js", "Error: Cannot find module './lib'", "Add --file lib.js"),
        ("Main.java", "  symbol:   class Helper", "Add --file Helper.java"),
        ("sub/app.py", "ModuleNotFoundError: No module named 'tool'", "accord run sub"),
        ("main.py", "ModuleNotFoundError: No module named 'numpy'", "env create NAME PACKAGE"),
        ("a.js", "Error: Cannot find module 'lodash'", "no package lodash"),
        ("main.py", "EOFError: EOF when reading a line", "--stdin FILE"),
    ],
)
def test_what_the_sandbox_lacks_is_named(program, errors, advice):
    assert advice in (suggest_fix(errors, Path(program), (), has_input=False) or "")


@pytest.mark.parametrize(
    "errors",
    [
        "ZeroDivisionError in helper.py",
        "EOFError: EOF when reading a line",
        "No such file or directory: 'data.csv'",
        "No such file or directory: 'nowhere.csv'",
        "No such file or directory: '/etc/passwd'",
        "No such file or directory: '\0'",
    ],
)
def test_other_failures_get_no_advice(errors):
    assert suggest_fix(errors, Path("main.py"), [Path("data.csv")], has_input=True) is None
