"""From a problem directory to scores, through the CLI."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from accord.client import Client
from tests.support.command_line import accord
from tests.support.packages import case_files, write_files
from tests.support.running_server import RunningServer

TWO_PASS_VALIDATOR = """
import pathlib, sys
output, folder = sys.stdin.read().split()[0], pathlib.Path(sys.argv[3])
if (folder / "first").exists():
    sys.exit(42 if int(output) == 12 else 43)
(folder / "first").touch()
(folder / "nextpass.in").write_text(output)
sys.exit(42)
"""


def run_problem_command(server: RunningServer, *args: str) -> subprocess.CompletedProcess[str]:
    """Run ``accord problem`` and decode its output."""
    result = accord(server, "problem", *args, COLUMNS="200")
    return subprocess.CompletedProcess(
        args, result.returncode, result.stdout.decode(), result.stderr.decode()
    )


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A problem with a sample and two hidden tests."""
    root = tmp_path / "sum"
    files = {
        "sample/1.in": "1 2",
        "sample/1.ans": "3",
        "secret/1.in": "2 2",
        "secret/1.ans": "4",
        "secret/2.in": "5 -7",
        "secret/2.ans": "-2",
        "submissions/accepted/sum.py": "print(sum(map(int, input().split())))",
        "submissions/wrong_answer/abs.py": "print(sum(abs(int(n)) for n in input().split()))",
    }
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    return root


def test_push_creates_problem_and_verifies_its_submissions(server, directory):
    result = run_problem_command(server, "push", str(directory))
    assert result.returncode == 0, result.stderr
    assert "sum version 1: 3 tests, 2 points" in result.stdout
    assert "accepted/sum.py      accepted      accepted" in result.stdout
    assert "wrong answer in test 2: Line 1 differs: expected -2, got 12." in result.stdout
    assert "The time limit is 1 s" in result.stderr
    with Client(server.url) as client:
        # None for trials is left.
        assert [item.name for item in client.problems(search="sum")] == ["sum"]
        assert client.scores("sum") == []
        assert client.problem("sum").limits["cpu"] == 1


def test_a_derived_time_limit_survives_a_slightly_slower_measurement(server, directory):
    solution = directory / "submissions/accepted/sum.py"
    source = solution.read_text()
    for seconds in (0.0, 0.21):  # five times the second is over 1 s
        solution.write_text(f"import time\nwhile time.process_time() < {seconds}: pass\n{source}")
        result = run_problem_command(server, "push", str(directory), "--name", "steady")
        assert "The time limit is 1 s" in result.stderr


def test_push_says_why_a_solution_failed_until_the_exit_code_is_expected(server, tmp_path):
    solution = (
        "import sys; print('usage: tool FILE'); print('no', 'file', file=sys.stderr); exit(73)"
    )
    files = {"1.in": "", "1.ans": "usage: tool FILE", "submissions/accepted/a.py": solution}
    directory = write_files(tmp_path / "tool", files)

    failed = run_problem_command(server, "push", str(directory))
    write_files(directory, {"1.yaml": "exit_code: 73"})
    stored = run_problem_command(server, "push", str(directory))

    for text in ("runtime error in test 1: exit code 73", "usage: tool FILE", "no file"):
        assert text in failed.stdout
    assert (failed.returncode, stored.returncode) == (1, 0), stored.stdout


def test_version_with_failing_accepted_submission_is_rejected_unless_forced(server, directory):
    (directory / "secret/2.ans").write_text("2\n")
    result = run_problem_command(server, "push", str(directory), "--name", "broken")
    assert result.returncode == 1
    assert "accepted/sum.py got an unexpected verdict" in result.stderr
    assert "There is no problem broken" in run_problem_command(server, "show", "broken").stderr
    assert (
        run_problem_command(
            server, "push", str(directory), "--name", "broken", "--force"
        ).returncode
        == 0
    )
    assert run_problem_command(server, "delete", "broken").returncode == 0


def test_push_detects_checker_that_rejects_expected_output(server, directory):
    (directory / "checker.py").write_text(
        "import sys\nif open(sys.argv[2]).read() == '4\\n':\n    print('no')\n    sys.exit(1)\n"
    )
    result = run_problem_command(server, "push", str(directory), "--name", "strict")
    assert result.returncode == 1
    assert "the model answers got an unexpected verdict" in result.stderr
    assert "wrong answer in test 1: no" in result.stdout


def test_multi_pass_validator_is_not_run_on_expected_outputs(server, tmp_path):
    files = {
        "problem.yaml": "name: Two\nproblem_format_version: 2023-07-draft\ntype: [pass-fail, multi-pass]\n",
        "data/secret/1.in": "3",
        "data/secret/1.ans": "",
        "output_validator/validate.py": TWO_PASS_VALIDATOR,
        "submissions/accepted/double.py": "print(int(input()) * 2)",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    result = run_problem_command(server, "push", str(tmp_path), "--name", "twice")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "accepted/double.py  accepted  accepted" in result.stdout


def test_a_validator_gets_the_constants_and_the_arguments_of_each_group(server, tmp_path):
    validate = "import sys\nsys.exit(42 if int(input()) + {{more}} == int(sys.argv[4]) else 43)\n"
    files = {
        "problem.yaml": "name: N\nproblem_format_version: 2023-07-draft\nconstants: {more: 1}\n",
        "output_validator/validate.py": validate,
        "submissions/accepted/same.py": "print(input())",
    }
    for number in (1, 2):
        group = f"data/secret/{number}"
        files |= {f"{group}/a.in": f"{number}", f"{group}/a.ans": f"{number}"}
        files[f"{group}/test_group.yaml"] = f"output_validator_args: ['{number + 1}']\n"
    for name, text in files.items():
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    result = run_problem_command(server, "push", str(tmp_path), "--name", "groups")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "accepted/same.py  accepted  accepted" in result.stdout


TWO_PASS_INTERACTOR = """\
import os, sys

given, answer, feedback = sys.argv[1:4]
print(open(given).read().strip(), flush=True)
said = sys.stdin.readline().strip()
if os.path.exists(feedback + "first"):
    sys.exit(42 if said == open(answer).read().strip() else 43)
open(feedback + "first", "w").close()
open(feedback + "nextpass.in", "w").write(said)
sys.exit(42)
"""


def test_multi_pass_interactor_runs_submission_twice(server, tmp_path):
    """The second pass gets the output of the first, so doubling twice yields four times the input."""
    files = {
        "problem.yaml": "type: [interactive, multi-pass]\nlimits: {time_limit: 5}\n",
        "data/secret/1.in": "3\n",
        "data/secret/1.ans": "12\n",
        "output_validator/talk.py": TWO_PASS_INTERACTOR,
        "submissions/accepted/double.py": "print(2 * int(input()))",
        "submissions/wrong_answer/same.py": "print(input())",
    }
    for name, text in files.items():
        path = tmp_path / "talk" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    result = run_problem_command(server, "push", str(tmp_path / "talk"))
    assert result.returncode == 0, result.stderr + result.stdout
    assert "accepted/double.py" in result.stdout


AGGREGATOR = """import sys
scores = [float(word) for word in sys.stdin.read().split()[1::2]]
print("AC", sum(scores) * int(sys.argv[1]))
"""
SCORING_VALIDATOR = """import sys
words = sys.stdin.read().split()
if not words:
    sys.exit(43)
open(sys.argv[3] + "score.txt", "w").write(words[0])
sys.exit(42)
"""


def test_a_zipped_package_is_scored_by_its_validator_and_its_aggregator(server, client, tmp_path):
    files = {
        **case_files("secret/a/1", "secret/a/2", "secret/b/1"),
        "problem.yaml": "type: scoring\nvalidation: custom score\n",
        "data/secret/a/testdata.yaml": "grading: custom\ngrader_flags: '10'\n",
        "graders/grader.py": AGGREGATOR,
        "output_validators/score.py": SCORING_VALIDATOR,
        "submissions/accepted/three.py": "print(3)",
    }
    archive = shutil.make_archive(
        str(tmp_path / "graded"), "zip", write_files(tmp_path / "p", files)
    )

    result = run_problem_command(server, "push", archive)
    assert "graded version 1: 3 tests, 63 points" in result.stdout, result.stderr

    better, skipping = (
        client.wait(client.submit_to("graded", source, language="python").id, 60)
        for source in ("print(4)", "print('' if 'a/1' in input() else 4)")
    )
    assert (better.verdict, better.score) == ("ok", 84)
    assert (skipping.verdict, skipping.score) == ("ok", 4)
    assert [(case.number, case.verdict) for case in skipping.cases] == [
        (1, "wrong_answer"),
        (3, "ok"),
    ]


def test_a_score_above_the_maximum_and_invalid_inputs_are_reported(server, tmp_path):
    files = {
        **case_files("secret/1", "secret/bad", "invalid_input/bad", "invalid_input/fine"),
        "problem.yaml": "problem_format_version: 2025-09\ntype: scoring\n",
        "data/sample/1.in": "1",
        "data/sample/1.ans": "99",
        "input_validators/v.py": "import sys\nsys.exit('too bad' if 'bad' in input() else 42)",
        "output_validator/score.py": SCORING_VALIDATOR,
        "submissions/accepted/greedy.py": "print(51)",
    }
    result = run_problem_command(server, "push", str(write_files(tmp_path / "greedy", files)))
    assert result.returncode == 1
    assert "can get 0 to 50 points" in " ".join(result.stdout.split()), result.stdout
    assert "✓  the model answers" in result.stdout
    assert "it rejects the input bad: too bad" in result.stderr
    assert "no input validator rejects invalid_input/fine" in result.stderr


def test_included_drivers_run_with_submissions_that_keep_their_names(server, client, tmp_path):
    echo = "def echo(text):\n    return text\n"
    files = {
        **case_files("secret/1"),
        "problem.yaml": "name: Echo\n",
        "include/python3/main.py": "from echo import echo\nprint(echo(input()))\n",
        "include/c/main.c": "int echo(void);\nint main(void) { while (echo()); }\n",
        "submissions/accepted/echo.py": echo,
        "submissions/accepted/any.c": "#include <stdio.h>\nint echo() { return putchar(getchar()) > 10; }",
    }
    root = write_files(tmp_path / "driven", files)
    result = run_problem_command(server, "push", str(root))
    assert result.returncode == 0, result.stdout + result.stderr
    sources = (echo, {"echo.py": "from lib import *", "lib.py": echo}, {"other.py": echo})
    tasks = [client.submit_to("driven", source, language="python") for source in sources]
    assert [client.wait(task.id, 60).verdict for task in tasks] == ["ok", "ok", "runtime_error"]


def test_corrected_version_is_rejudged_and_can_be_rolled_back(server, directory, tmp_path):
    assert run_problem_command(server, "push", str(directory), "--name", "again").returncode == 0
    (tmp_path / "mine.py").write_text("print(sum(abs(int(n)) for n in input().split()))")
    result = run_problem_command(server, "submit", "again", str(tmp_path / "mine.py"))
    assert "wrong_answer 1 of 2 points" in result.stdout
    assert result.returncode == 1
    (directory / "secret/2.in").write_text("5 7\n")
    (directory / "secret/2.ans").write_text("12\n")
    (directory / "submissions/wrong_answer/abs.py").unlink()
    pushed = run_problem_command(server, "push", str(directory), "--name", "again")
    assert "accord problem rejudge again" in pushed.stderr
    assert run_problem_command(server, "rejudge", "again", "--wait").returncode == 0
    (row,) = json.loads(run_problem_command(server, "scores", "again", "--json").stdout)
    assert (row["score"], row["versions"]) == (2, {"1": 1, "2": 2})
    assert run_problem_command(server, "activate", "again", "1").returncode == 0
    (row,) = json.loads(run_problem_command(server, "scores", "again", "--json").stdout)
    assert row["score"] == 1


SECRET = "SECRET-4711"  # what a test hides


SUM = "print(sum(map(int, input().split())))"


SPY = """
import os, sys
text = input()
open("seen.txt", "w").write(text)
print(text)
print(text, file=sys.stderr)
raise ValueError(text)
"""


def test_programs_get_the_points_of_the_tests_that_they_pass(client):
    groups = [
        {"sample": True, "cases": [{"stdin": "1 2", "expected": "3", "points": 0}]},
        {"cases": [{"stdin": "3 4", "expected": "7"}, {"stdin": "-1 1", "expected": "0"}]},
        {"points": 10, "cases": [{"stdin": f"{n} 1", "expected": f"{n + 1}"} for n in range(9)]},
    ]
    client.put_problem("adding", {"groups": groups, "limits": {"wall": 10}})
    programs = {SUM: 12, "print(7)": 1, "syntax error": 0}
    tasks = [client.submit_to("adding", source, language="python") for source in programs]
    finished = [client.wait(task.id, 60) for task in tasks]
    assert [task.score for task in finished] == list(programs.values())
    assert [task.max_score for task in finished] == [12] * 3
    assert finished[0].status == "success"
    batch = client.submit_all_to("adding", [{"language": "python", "source": SUM}] * 3)
    assert client.wait_batch(batch.id, 60).ok
    (score,) = client.scores("adding")
    assert (score.score, score.attempts) == (12, 6)


def test_program_cannot_leak_hidden_test_case(client):
    """Not even the problem's owner, who can see everything stored, finds any of it."""
    sample = {"sample": True, "cases": [{"stdin": "shown", "expected": "shown"}]}
    hidden = {"cases": [{"stdin": SECRET, "expected": SECRET}]}
    client.put_problem("spied", {"groups": [hidden, sample]})
    task = client.wait(client.submit_to("spied", SPY, language="python").id, 60)
    assert task.score == 0
    assert "shown" in task.stdout
    assert SECRET not in str(task.raw)
    assert SECRET not in str(list(client.events(task.id)))
    for name in ("stdout", "stderr"):
        assert SECRET.encode() not in client.file(task.id, name)


SPINS_FOR_ITS_INPUT = """#include <stdio.h>
#include <time.h>
int main(void) {
    int ms;
    if (scanf("%d", &ms) == 1) while (clock() < ms * 1000L) for (volatile int i = 0; i < 100000; i++);
    puts("done");
}
"""


@pytest.mark.requires("gcc")
def test_a_case_passes_just_under_its_limit_and_runs_again_just_over_it(client):
    cases = [{"stdin": ms, "expected": "done"} for ms in ("930", "1020")]
    client.put_problem(
        "near-limit", {"groups": [{"cases": cases}], "limits": {"cpu": 1, "wall": 60}}
    )
    task = client.wait(client.submit_to("near-limit", SPINS_FOR_ITS_INPUT, language="c").id, 120)
    assert [(case.verdict, case.runs) for case in task.cases] == [("ok", 1), ("time_limit", 3)]
    assert "the fastest run counts" in client.explain(task.id)


def test_the_starter_package_can_be_pushed_and_is_never_overwritten(server, tmp_path):
    package = str(tmp_path / "starter")
    assert run_problem_command(server, "init", package).returncode == 0
    pushed = run_problem_command(server, "push", package)
    assert "starter version 1: 3 tests, 2 points" in pushed.stdout, pushed.stderr
    with Client(server.url) as client:
        client.delete_problem("starter")  # another test's search would find its title
    assert "not an empty directory" in run_problem_command(server, "init", package).stderr
