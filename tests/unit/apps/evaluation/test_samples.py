"""Reading problems and samples."""

from __future__ import annotations

import gzip
import json
import tracemalloc
from pathlib import Path
from typing import IO, Any

import pytest

from accord.apps.evaluation.samples import Sample, SampleReader
from accord.grader.errors import DataError
from accord.grader.options import ReadOptions
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.kinds.script import ScriptTests
from accord.grader.tasks.kinds.stdin import StdinTests
from accord.grader.trials.validator import find_fixed_isolation
from tests.support.datasets import compress_tests, livecodebench_problem

PROBLEM = {"task_id": "A/0", "prompt": "def f():\n", "entry_point": "f", "test": "assert f()"}


def read(directory: Path, uploads: list[bytes] | None = None) -> list[Sample]:
    """Read the samples in the file s, with the problems in p."""
    stored = [] if uploads is None else uploads

    def upload(file: IO[bytes]) -> dict[str, str]:
        stored.append(file.read())
        return {"sha256": str(len(stored))}

    return SampleReader(ContentStore(upload), {}, ReadOptions()).read(
        directory / "p", directory / "s"
    )[0]


def write(directory: Path, problems: list[Any], samples: list[Any]) -> Path:
    for name, documents in (("p", problems), ("s", samples)):
        (directory / name).write_text("\n".join(map(json.dumps, documents)))
    return directory


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b'{"task_id": "A/0", "completion": "x', "not JSON"),
        (b'"text"', "JSON object"),
        (b"\xff", "not UTF-8"),
        (b'{"task_id": "A/9", "completion": ""}', "no problem A/9"),
        (b'{"task_id": "A/0", "text": ""}', "task_id, text.*--field reply="),
        (b'{"task_id": "A/0", "completion": [1]}', "must be a string"),
        (b'{"completion": ""}', "task_id"),
    ],
)
def test_malformed_sample_is_reported_with_its_line(tmp_path, line, message):
    (tmp_path / "p").write_text(json.dumps(PROBLEM))
    (tmp_path / "s").write_bytes(b'{"task_id": "A/0", "completion": ""}\r\n\n' + line)
    with pytest.raises(DataError, match=f"s, line 3: .*{message}"):
        read(tmp_path)


@pytest.mark.parametrize(
    ("problem", "message"),
    [
        (PROBLEM, "An earlier line"),
        ({**PROBLEM, "task_id": "A/1", "test": "assert ("}, "not valid Python"),
        ({**PROBLEM, "task_id": "A/1", "entry_point": "2 + f"}, "entry_point"),
        ({"task_id": "A/1", "question": "?"}, "task_id, question.*--field tests="),
        ({"task_id": "A/0", "completion": ""}, "give the problems first"),
    ],
)
def test_malformed_problem_is_reported_with_its_line(tmp_path, problem, message):
    write(tmp_path, [PROBLEM, problem], [{"task_id": f"A/{n}", "completion": ""} for n in "01"])
    with pytest.raises(DataError, match=f"p, line 2: .*{message}"):
        read(tmp_path)


def test_completion_follows_the_prompt_and_solution_replaces_its_function(tmp_path):
    (tmp_path / "p").write_bytes(gzip.compress(json.dumps([PROBLEM], indent=1).encode()))
    samples = [{"task_id": "A/0", "completion": " 1"}, {"task_id": "A/0", "solution": "f = 2"}]
    (tmp_path / "s").write_text("\n".join(map(json.dumps, samples)))
    loaded = read(tmp_path)
    tests = loaded[0].problem.tests
    assert isinstance(tests, ScriptTests)
    programs = [(s.number, tests.scaffold.assemble(s.code.text)) for s in loaded]
    assert programs == [(1, "def f():\n 1"), (2, "def f(): ...\nf = 2")]


def test_a_problems_prompt_opens_the_reasoning_of_replies_but_not_of_extracted_code(tmp_path):
    problem = {"task_id": 1, "prompt": "Add.\n<think>\n", "test": "assert f()"}
    samples = [{"task_id": 1, name: "f = 1"} for name in ("completion", "solution")]
    loaded = read(write(tmp_path, [problem], samples))
    assert [bool(sample.code.refusal) for sample in loaded] == [True, False]


class Bomb:
    def __reduce__(self):
        return pytest.fail, ("the pickle has run",)


CONTEST = livecodebench_problem("a", [("1", "1")])
MULTIPL_E = {"name": "a", "language": "lua", "prompt": "", "tests": "f()"}


@pytest.mark.parametrize(
    ("problems", "sample", "message"),
    [
        ([{**CONTEST, "private_test_cases": compress_tests(Bomb())}], {}, "more than strings"),
        ([{"question_id": "a", "public_test_cases": "[]"}], {}, "no private_test_cases"),
        ([{**CONTEST, "private_test_cases": "AAAA"}], {}, "cannot be read"),
        ([{**CONTEST, "starter_code": "class Solution:"}], {}, "no func_name"),
        ([livecodebench_problem("a", [])], {}, "no tests"),
        ([{**CONTEST, "interaction_format": "Ask."}], {}, "is interactive"),
        ([{"task_id": "a", "input_output": ""}], {}, "no tests"),
        ([{"task_id": "a", "input_output": {"inputs": ["1"]}}], {}, "no output"),
        ([{"task_id": "a", "test_list": []}], {}, "no tests"),
        ([livecodebench_problem("a", [("1", "1")], function="f")], {"language": "cpp"}, "Python"),
        ([{**MULTIPL_E, "language": "swift"}], {}, "not supported. There are: bash"),
        ([MULTIPL_E, {**MULTIPL_E, "language": "rb"}], {}, "give each sample a language"),
        ([MULTIPL_E], {"language": "rb"}, "no problem a"),
        ([MULTIPL_E], {"prompt": "other", "tests": "f()"}, "differ"),
    ],
)
def test_what_would_give_a_wrong_score_is_refused(tmp_path, problems, sample, message):
    with pytest.raises(DataError, match=message):
        read(write(tmp_path, problems, [{"task_id": "a", "completion": "", **sample}]))


def test_tests_are_uploaded_once_and_only_for_problems_with_samples(tmp_path):
    tests = [("1" * 600_000, "2"), ("1" * 600_000, "3" * 600_000)]
    problems = [
        livecodebench_problem("a", tests),
        livecodebench_problem("b", [("4" * 600_000, "")]),
    ]
    uploads: list[bytes] = []
    samples = read(
        write(tmp_path, problems, [{"question_id": "a", "code_list": ["", ""]}]), uploads
    )
    [pack] = uploads
    assert (len(samples), b"1" * 600_000 in pack, b"3" * 600_000 in pack) == (2, True, True)


def test_tacos_problems_are_known_by_their_position(tmp_path):
    tests = json.dumps({"inputs": [""], "outputs": [""]})
    problems = [{"name": None, "input_output": tests, "difficulty": d} for d in ("EASY", "HARD")]
    (sample,) = read(write(tmp_path, problems, [{"task_id": 1, "prompt": "?", "output": ["x"]}]))
    assert (sample.problem.name, sample.problem.difficulty, sample.code.text) == ("1", "HARD", "x")


def test_apps_archive_has_a_directory_for_each_problem(tmp_path):
    files = {
        "0000/question.txt": "It has no tests, and no samples.",
        "0010/question.txt": "?",
        "0010/metadata.json": '{"difficulty": "interview"}',
        "0010/solutions.json": '["print(2)"]',
        "0010/input_output.json": '{"inputs": ["1"], "outputs": ["2"]}',
    }
    for name, text in files.items():
        (tmp_path / "p" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "p" / name).write_text(text)
    (tmp_path / "s").write_text('{"10": "x"}')
    (sample,) = read(tmp_path)
    assert (sample.problem.name, sample.problem.difficulty) == ("10", "interview")
    assert isinstance(sample.problem.tests, StdinTests)
    assert sample.problem.tests.cases == [{"stdin": "1", "expected": "2"}]


def test_copy_of_multipl_e_with_a_field_test_is_not_taken_for_humaneval(tmp_path):
    problem = {**MULTIPL_E, "task_id": "a", "test": "f()", "stop_tokens": []}
    (sample,) = read(write(tmp_path, [problem], [{"task_id": "a", "completion": "x"}]))
    assert (sample.language, sample.code.text) == ("lua", "x")


def test_bigcodes_generations_find_their_problem_by_its_prompt(tmp_path):
    problems = [{**MULTIPL_E, "name": name, "prompt": f"-- {name}\n"} for name in "ab"]
    write(tmp_path, problems, [[["-- b\nx", "-- b y"], ["-- a\nz"]]])
    assert [(sample.read_document()["task_id"], sample.code.text) for sample in read(tmp_path)] == [
        ("b", "-- b\nx"),
        ("b", "-- b y"),
        ("a", "-- a\nz"),
    ]
    with pytest.raises(DataError, match="item 2: it names no problem"):
        read(write(tmp_path, problems, [[["-- a\nx"], ["-- c\nx"]]]))


@pytest.mark.parametrize(("fields", "program"), [({}, "p x"), ({"stop_tokens": []}, "p\np x")])
def test_completion_includes_its_prompt_only_in_bigcodes_files(tmp_path, fields, program):
    record = {**MULTIPL_E, "prompt": "p\n", "completions": ["p x"], **fields}
    (sample,) = read(write(tmp_path, [record], [record]))
    assert sample.code.text == program


IS_ONE = "def is_one(x): ...\n"


@pytest.mark.parametrize(
    ("code", "test", "is_ambiguous"),
    [
        (None, "math.isclose(f(), 1)", False),
        (None, "select(f(), 1)", True),
        (None, "len(f()) == 1", False),
        (None, "abs(sum(1, 2)) == 1", True),
        ("import math as m\ndef f(): ...", "m.isclose(abs(f()), math.pi)", False),
        ("from math import *\ndef f(): ...", "math.isclose(f(), 1)", False),
        (f"{IS_ONE}stack = Stack()", "is_one(stack.pop())", True),
        (f"{IS_ONE}import queue\nqueue = Stack()", "is_one(queue.pop())", True),
        (f"{IS_ONE}from math import gcd", "is_one(gcd(2, 3))", True),
        (f"{IS_ONE}from math import gcd as max", "is_one(max(2, 3))", True),
        (f"{IS_ONE}from math import *", "is_one(gcd(2, 3))", True),
        (f"{IS_ONE}from math import *", "is_one(pow(2, 0))", True),
        (f"{IS_ONE}if True:\n    class A: ...", "is_one(A())", True),
        (f"{IS_ONE}f = lambda x: x", "is_one(*map(f, [1]))", True),
        (f"{IS_ONE}ANSWER = 1", "is_one(ANSWER)", True),
    ],
)
def test_test_is_ambiguous_if_it_uses_two_of_a_samples_names(tmp_path, code, test, is_ambiguous):
    problem = {"task_id": 1, "code": code, "test_list": [f"assert {test}"]}
    (sample,) = read(write(tmp_path, [problem], [{"task_id": 1, "solution": ""}]))
    isolation = find_fixed_isolation(sample.problem)
    assert bool(isolation and "could replace a helper" in isolation.reason) == is_ambiguous


@pytest.mark.parametrize("has_problem", [False, True])
@pytest.mark.parametrize("verdict", [{"result": "passed", "passed": True}, {"graded_list": [True]}])
def test_earlier_results_are_samples_only_if_their_file_is_named(tmp_path, verdict, has_problem):
    sample = {**(PROBLEM if has_problem else {"task_id": "A/0"}), "completion": "    return 1"}
    (tmp_path / "p").write_text(json.dumps(PROBLEM))
    directory = tmp_path / "samples"
    directory.mkdir()
    reader = SampleReader(ContentStore(lambda _: {"sha256": "1"}), {}, ReadOptions())

    def count_samples(path: Path) -> int:
        samples, _ = reader.read(path, None) if has_problem else reader.read(tmp_path / "p", path)
        return len(samples)

    (directory / "seed1.jsonl").write_text(json.dumps(sample))
    (directory / "seed2_results.jsonl").write_text(json.dumps({**sample, "result": "text"}))
    assert count_samples(directory) == 2
    (directory / "out.jsonl").write_text(json.dumps(sample | verdict))
    with pytest.raises(DataError, match=r"out.jsonl, line 1: .* earlier evaluation.* Move"):
        count_samples(directory)
    assert count_samples(directory / "out.jsonl") == 1


@pytest.mark.parametrize("has_problems_file", [False, True])
def test_rollouts_that_repeat_their_problem_are_not_kept_in_memory(tmp_path, has_problems_file):
    problem = {"id": "p", "tests": [{"input": "1" * 500_000, "output": "1"}]}
    rows = [{**problem, "response": f"print({n})"} for n in range(40)]
    write(tmp_path, [problem], rows)
    files = (tmp_path / "p", tmp_path / "s") if has_problems_file else (tmp_path / "s", None)
    reader = SampleReader(ContentStore(lambda _: {"sha256": "0"}), {}, ReadOptions())

    tracemalloc.start()
    samples, _ = reader.read(*files)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert peak_bytes < (tmp_path / "s").stat().st_size * 0.75
    assert [sample.read_document() for sample in samples] == rows


def test_the_problems_without_samples_are_named(tmp_path):
    rows = [
        {**PROBLEM, "completions": ["  pass"]},
        {**PROBLEM, "task_id": "A/1", "completions": []},
    ]
    write(tmp_path, rows, [{"task_id": "A/0", "completion": "  pass"}])
    for samples in (tmp_path / "s", None):
        reader = SampleReader(ContentStore(lambda _: {}), {}, ReadOptions())
        assert reader.read(tmp_path / "p", samples)[1] == ["A/1"]
