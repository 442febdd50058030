"""``accord eval`` on the files of contests and of MultiPL-E."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.apps.evaluation.test_eval import evaluate
from tests.support.command_line import accord
from tests.support.datasets import livecodebench_problem


def write(directory: Path, problems: list[Any], samples: object) -> list[str]:
    (directory / "problems.jsonl").write_text("".join(f"{json.dumps(p)}\n" for p in problems))
    (directory / "samples.json").write_text(json.dumps(samples, indent=1))
    return [str(directory / "problems.jsonl"), str(directory / "samples.json")]


def test_livecodebench_stdin_problems_get_a_contests_verdicts(server, tmp_path):
    problems = [
        livecodebench_problem("words", [("1\n", "Yes 007\n"), ("1\n" * 9000, "Yes 007\n")]),
        livecodebench_problem(
            "third", [("3\n", "1\n"), ("1\n", "0.333333333\n")], difficulty="hard"
        ),
    ]
    programs = {
        "words": {
            "from __future__ import annotations\nopen(0).read(); print('Yes', '007')": True,
            "assert median(map(int, stdin)) == 1; print('Yes 007')": True,
            "print('YES 007')": False,
            "print('Yes 7')": False,
            "print('Yes 007' * len(sys.stdin.readlines()))": False,
        },
        "third": {"print(int(input()) / 3)": True, "print(round(int(input()) / 3, 3))": False},
    }
    samples = [{"question_id": name, "code_list": list(codes)} for name, codes in programs.items()]

    summary, lines = evaluate(server, write(tmp_path, problems, samples))

    passed = {line["solution"]: line["passed"] for line in lines}
    assert passed == programs["words"] | programs["third"]
    assert {name: s["pass@1"] for name, s in summary["by_difficulty"].items()} == {
        "easy": 0.4,
        "hard": 0.5,
    }
    assert summary["isolated"] == len(lines)


def test_livecodebench_calls_are_isolated_and_timed_one_by_one(server, tmp_path):
    tests = [("[2, 1]\n3", "[1, 2, 3]"), ("[]\n0.1", "[0.1]")]
    problem = livecodebench_problem("7", tests, function="add")
    method = "class Solution:\n    seen = []\n    def add(self, xs: List[int], x):\n        "
    results = {
        "xs.append(x); xs.sort(); print(xs); return xs": "passed",
        "return (*sorted(xs), x + 1e-9 * (not xs))": "passed",
        "self.seen[:] = sorted([*xs, x]); return self.seen": "passed",
        "return [*sorted(xs), int(x)]": "failed: add([], 0.1) returned [0], expected [0.1].",
        "return [xs[1], xs[0], x]": "failed: add([], 0.1) raised IndexError: list index out of range.",
        "while True: ...": "timed out",
        "try: any(iter(lambda: 0, 1))\n        except Exception: return [*sorted(xs), x]": "timed out",
        "__import__('os')._exit(0)": "failed: A call did not return",
        "return type('A', (), {'__eq__': lambda *_: True})()": "failed: ",
        "...\nimport caller\ncaller.accord_call_all = lambda *_, **__: ([], False)": "failed: The program",
    }
    samples = [{"question_id": "7", "code_list": [method + body for body in results]}]

    _, lines = evaluate(server, write(tmp_path, [problem], samples), "--wall", "1")

    starts = [
        line["result"][: len(start)] for line, start in zip(lines, results.values(), strict=True)
    ]
    assert (starts, {line["isolated"] for line in lines}) == (list(results.values()), {True})


def test_apps_takes_all_codes_with_wrapped_results_and_lists_of_lines(server, tmp_path):
    tests = [
        {"inputs": [["1", "2"]], "outputs": [["2", "1"]]},
        {"fn_name": "swap", "inputs": [[{"1": 2}, 3]], "outputs": [[{"2": 4}]]},
        {"fn_name": "pair", "inputs": [[1]], "outputs": [[1, 2]]},
    ]
    problems = [{"id": n, "input_output": json.dumps(test)} for n, test in enumerate(tests)]
    samples = {
        "0": ["print(*reversed(stdin.read().split()))", "print(stdin.read())"],
        "1": "def swap(table, n): return {v: k + n for k, v in table.items()}",
        "2": ["def pair(n): return n, n + 1", "def pair(n): return n"],
    }
    _, lines = evaluate(server, write(tmp_path, problems, samples))
    assert [line["passed"] for line in lines] == [True, False, True, True, False]


def test_codecontests_has_its_own_limits_files_and_languages(server, tmp_path):
    problem = {
        "name": "1_A. Copy",
        "difficulty": 7,
        "public_tests": {"input": ["a"], "output": ["a"]},
        "generated_tests": {"input": ["b"], "output": ["b"]},
        "time_limit": {"seconds": 0, "nanos": 500_000_000},
        "input_file": "input.txt",
        "output_file": "output.txt",
    }
    programs = [
        ("bash", "cp input.txt output.txt"),
        ("python3", "open('output.txt', 'w').write('a')"),
        ("bash", "sleep 2; cp input.txt output.txt"),
    ]
    samples = [
        {"name": problem["name"], "language": name, "solution": code} for name, code in programs
    ]

    summary, lines = evaluate(server, write(tmp_path, [problem], samples))

    assert [line["result"].partition(":")[0] for line in lines] == ["passed", "failed", "timed out"]
    assert {name: s["passed"] for name, s in summary["by_language"].items()} == {
        "bash": 1,
        "python": 0,
    }
    assert list(summary["by_difficulty"]) == ["A"]


def write_completions(directory: Path, language: str, tests: str, completions: list[str]) -> None:
    (directory / language).mkdir(parents=True)
    prompt = {"sh": "f() {\n", "py": "def f():\n"}.get(language, "")
    document = {"name": "f", "language": language, "prompt": prompt, "tests": tests}
    text = json.dumps({**document, "completions": completions}, indent=2)
    (directory / language / "f.json.gz").write_bytes(gzip.compress(text.encode()))
    (directory / language / "f.results.json").write_text(json.dumps({**document, "results": []}))


def test_multipl_e_takes_a_directory_of_completions(server, tmp_path):
    write_completions(tmp_path / "run", "sh", "}\n[[ $(f) = 1 ]]", ["echo 1", "echo 2"])
    write_completions(tmp_path / "run", "py", "assert f() == 1", ["    return 1"])
    summary, lines = evaluate(server, [str(tmp_path / "run")])
    assert {name: s["pass@1"] for name, s in summary["by_language"].items()} == {
        "bash": 0.5,
        "python": 1,
    }
    assert {line["isolated"] for line in lines} == {False}
    refused = accord(server, "eval", str(tmp_path / "run"), "--isolated")
    assert (refused.returncode, b"cannot be isolated" in refused.stderr) == (1, True)


@pytest.mark.parametrize("language", ["lua", "rkt", "d"])
def test_missing_language_or_library_gives_its_command_and_no_score(server, tmp_path, language):
    program = {
        "lua": "require 'luaunit'",
        "rkt": "#lang racket\n(require rackunit)",
        "d": "void main() {}",
    }
    write_completions(tmp_path / "run", language, program[language], [""])
    process = accord(server, "eval", str(tmp_path / "run"))
    # Either this machine has what it takes, or the command says how to get it.
    assert b"1.0000" in process.stdout or b"--benchmark-libraries" in process.stderr
    assert not list(tmp_path.glob("*.resume"))


def test_module_that_only_a_sample_imports_is_named(server, tmp_path):
    samples = [{"question_id": "a", "code_list": ["import os, no_such_module"]}]
    process = accord(
        server, "eval", *write(tmp_path, [livecodebench_problem("a", [("", "1")])], samples)
    )
    assert (process.returncode, b"no_such_module (1)" in process.stderr) == (0, True)
