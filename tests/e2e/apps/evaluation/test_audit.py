"""``accord dataset audit`` against a real server."""

from __future__ import annotations

import json

from tests.support.command_line import accord
from tests.support.paths import ROOT

TESTS = ["assert f(1) == 1", "assert f(2) == 2"]
RIGHT = "def f(x): return x"
ECHO = {"asserts": [{"input": x, "output": x} for x in "ab"], "solution": "print(input())"}
ROWS = {
    "": {"asserts": TESTS, "solution": RIGHT},
    "cannot_run": {"asserts": ["assert ("], "solution": RIGHT},
    "solution_fails": {"asserts": TESTS, "solution": "f = str"},
    "some_solutions_fail": {"asserts": TESTS, "solutions": [*4 * [RIGHT], "f = str"]},
    "empty_passes": {"asserts": ["assert not f(0)"], "solution": RIGHT},
    "wrong_passes": {
        "asserts": [{"input": "1", "output": "1"}],
        "solution": "print(input())",
        "checker": "import sys; assert open(sys.argv[2]).read()",
    },
    "constant_passes": {"asserts": [{"input": "1", "output": "1"}], "solution": "print(input())"},
    "not_isolated": {"asserts": ["assert f(object())", *TESTS], "solution": RIGHT},
    "no_solution": {"asserts": TESTS},
    "missing_tests": {**ECHO, "official_tests_complete": False},
    "interactive": {**ECHO, "tags": ["interactive"]},
    "several_answers": {**ECHO, "problem": "Print a letter. If there are several, print any."},
}
"""A row for each flaw, and for one of the suspicions."""
KEPT = ("not_isolated", "missing_tests", "interactive", "several_answers")


def test_each_flaw_is_named_and_the_bad_problems_are_left_out(server, tmp_path):
    (path := tmp_path / "train.json").write_text(json.dumps(list(ROWS.values())))
    clean = tmp_path / "clean.json"
    command = ("dataset", "audit", str(path), "--json", "--output", str(clean))
    refused = accord(server, *command)
    assert (refused.returncode, b"--field tests=" in refused.stderr) == (2, True)
    conflict = accord(server, *command, "--keep=any_case", "--drop=any_case")
    assert (conflict.returncode, b"both --keep and --drop" in conflict.stderr) == (2, True)
    report = json.loads(accord(server, *command, "--field", "tests=asserts").stdout)
    found = [(finding["row"], *finding["flaws"]) for finding in report["flawed"]]
    assert found == list(enumerate(ROWS))[1:]
    assert 'this row a "checker"' in report["flawed"][-1]["advice"]
    assert json.loads(clean.read_text()) == [ROWS[""], ROWS["no_solution"]]

    options = [f"--keep={flaw}" for flaw in KEPT]
    accord(server, *command, "--field=tests=asserts", "--drop=no_solution", *options)
    assert json.loads(clean.read_text()) == [ROWS[flaw] for flaw in ("", *KEPT)]


def test_the_guide_shows_the_real_advice(server, tmp_path):
    row = {**ECHO, "id": "even", "problem": "You can print each letter in any case."}
    (path := tmp_path / "train.json").write_text(json.dumps([row]))
    report = accord(server, "dataset", "audit", str(path), "--field=tests=asserts").stdout
    finding, summary = report.split(b"\n\n")
    assert finding in (ROOT / "docs/howto/training/rewards.md").read_bytes()
    assert b"--keep FLAW" in summary


def test_the_guide_shows_the_real_report(server):
    report = accord(server, "dataset", "audit", str(ROOT / "examples/tiny_eval/train.jsonl"))
    assert report.returncode == 0
    assert report.stdout in (ROOT / "docs/howto/training/rewards.md").read_bytes()
