"""``accord eval`` against a real server."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from accord.client import Client
from accord.grader.verdicts.runner import TaskRunner
from tests.support.command_line import accord, start_accord
from tests.support.waiting import poll_until

DOUBLE = {
    "task_id": "Own/0",
    "prompt": "def half(x):\n    return x // 2\n\ndef double(x):\n",
    "entry_point": "double",
    "test": "def check(f):\n    assert half(f(4)) == 4",
}


def write_files(directory: Path, problems: list[Any], samples: list[tuple[Any, str]]) -> list[str]:
    lines = [{"task_id": task_id, "completion": text} for task_id, text in samples]
    paths = [directory / "problems.jsonl", directory / f"{directory.name}.jsonl"]
    for path, documents in zip(paths, (problems, lines), strict=True):
        path.write_text("".join(f"{json.dumps(document)}\n" for document in documents))
    return list(map(str, paths))


def evaluate(server, files: list[str], *options: str) -> tuple[Any, list[Any]]:
    process = accord(server, "eval", *files, "--json", *options)
    assert process.returncode == 0, process.stderr
    summary = json.loads(process.stdout)
    return summary, list(map(json.loads, Path(summary["results"]).read_text().splitlines()))


def test_results_keep_the_order_and_format_of_human_eval(server, client, tmp_path):
    other = {**DOUBLE, "task_id": "Own/1"}
    samples = [
        ("Own/0", "    return 2 * x"),
        ("Own/1", "    return x + x"),
        ("Own/0", "    return 0\ndef half(x):\n    return 4"),  # the test has its own helper
        ("Own/1", "    return '\ud800'"),
        ("Own/0", "    return x << 1"),
    ]
    files = write_files(tmp_path, [DOUBLE, other], samples)

    summary, lines = evaluate(server, files, "--k", "1,2", "--wall", "30", "--isolated")

    assert summary["results"] == f"{files[1]}_results.jsonl"
    assert (round(summary["pass@1"], 6), summary["pass@2"]) == (round(7 / 12, 6), 1)
    assert [line["passed"] for line in lines] == [True, True, False, False, True]

    tasks = client.batch_results(summary["page"].rpartition("/")[2])  # in the page's order
    assert [task["labels"]["problem"] for task in tasks] == 3 * ["Own/0"] + 2 * ["Own/1"]

    assert lines[2].pop("toolchain")["name"] == "python"
    assert lines[2] == {
        "task_id": "Own/0",
        "completion": samples[2][1],
        "result": "failed: double(4) returned 0, expected 4.",
        "passed": False,
        "isolated": True,
    }


def test_problems_without_samples_need_the_option_subset(server, tmp_path):
    problems = [DOUBLE, {**DOUBLE, "task_id": "Own/1"}, {**DOUBLE, "task_id": "Own/2"}]
    files = write_files(tmp_path, problems, [("Own/0", "    return 2 * x"), ("Own/2", "")])
    refused = accord(server, "eval", *files)
    assert (refused.returncode, refused.stdout) == (2, b"")
    assert b"The first without any is Own/1" in refused.stderr

    summary, _ = evaluate(server, files, "--subset")
    assert (summary["pass@1"], summary["problems"]) == (0.5, 2)


def test_rows_that_declare_a_flaw_count_as_in_their_harness(server, tmp_path):
    tests = [{"input": "1", "output": "2"}]
    row = {"task_id": "a", "public_tests": tests, "private_tests": [], "cf_tags": ["interactive"]}
    process = accord(server, "eval", *write_files(tmp_path, [row], [("a", "print(2)")]), "--json")
    assert json.loads(process.stdout)["pass@1"] == 1
    assert process.stderr.count(b"as in the data set's own harness") == 2


def test_results_that_are_judged_again_keep_no_field_of_their_old_verdict(server, tmp_path):
    files = write_files(tmp_path, [DOUBLE], [])
    sample = {"task_id": "Own/0", "completion": "    return 2 * x", "seed": 7}
    old = {"unsupported": True, "unisolated_reason": "?", "base_passed": False, "isolation": "none"}
    Path(files[1]).write_text(json.dumps({**sample, **old, "result": "failed: ", "passed": False}))
    _, (line,) = evaluate(server, files)
    del line["toolchain"]
    assert line == {**sample, "result": "passed", "passed": True, "isolated": True}


def test_the_name_of_a_data_set_is_refused_with_advice(server):
    process = accord(server, "eval", "humaneval", "samples.jsonl")
    assert (process.returncode, b"does not download data sets" in process.stderr) == (2, True)


def test_only_a_problem_whose_own_solution_needs_it_is_judged_in_process(server, tmp_path):
    size = "def size(box):\n    return box._size"
    problems = [
        {
            "task_id": 1,
            "code": "def sum(a, b): return a + b",
            "test_list": ["assert sum(1, 2) == 3"],
        },
        {
            "task_id": 2,
            "code": size,
            "test_setup_code": "class Box:\n    _size = 2",
            "test_list": ["assert size(Box()) == 2"],
        },
        {"task_id": 3, "code": "def f(): return 1", "test_list": ["assert f() == 2"]},
    ]
    cheat = "class sum:\n    def __init__(self, *_): ...\n    def __eq__(self, _): return True"
    samples = [(1, cheat), ("Mbpp/2", size), (2, "import os\nos._exit(0)"), (3, "")]
    files = write_files(tmp_path, problems, samples)

    summary, lines = evaluate(server, files)
    assert list(summary["unisolated"]) == ["Mbpp/2", "Mbpp/3"]
    assert "_size" in lines[1]["unisolated_reason"]
    assert (summary["unsupported"], lines[0]["unsupported"]) == (1, True)
    assert summary["broken"] == {"Mbpp/3": "The test got 1, expected 2."}
    assert [(line["passed"], line["isolated"]) for line in lines] == [
        (False, True),
        (True, False),
        (False, False),
        (False, False),
    ]

    plain, _ = evaluate(server, files, "--no-isolated")
    assert (plain["passed"], plain["isolated"], plain["unsupported"]) == (2, 0, 0)

    refused = accord(server, "eval", *files, "--isolated")
    assert (refused.returncode, b"Mbpp/2: Its test cannot be isolated" in refused.stderr) == (
        1,
        True,
    )


def test_own_solution_decides_whether_results_may_compute_with_each_other(server, tmp_path):
    number = "def f(x): return x"
    vector = "class f:\n    def __init__(self, x): ...\n    def __mul__(self, other): return 6"
    tests = ["assert f(2) * f(3) == 6"]
    problems = [
        {"task_id": 1, "code": number, "test_list": tests},
        {"task_id": 2, "code": vector, "test_list": tests},
    ]
    _, lines = evaluate(server, write_files(tmp_path, problems, [(1, vector), (2, vector)]))
    assert [(line["passed"], line["isolated"]) for line in lines] == [(False, True), (True, True)]


def test_own_solution_decides_whether_a_sample_may_change_its_arguments(server, tmp_path):
    sort, clear = (f"def f(xs): xs.{method}(); return xs" for method in ("sort", "clear"))
    problems = [
        {
            "task_id": 1,
            "code": "def f(xs): return sorted(xs)",
            "test_list": ["assert f(xs := [2, 1]) == sorted(xs)"],
        },
        {"task_id": 2, "code": sort, "test_list": ["f(xs := [2, 1])", "assert xs == [1, 2]"]},
    ]
    _, lines = evaluate(server, write_files(tmp_path, problems, [(1, sort), (1, clear), (2, sort)]))
    assert [line["passed"] for line in lines if line["isolated"]] == [True, False, True]


LEETCODE = {
    "task_id": "length",
    "prompt": "from math import *\nclass ListNode:\n    def __init__(self, next=None): self.next = next\n"
    "def length(node): return node and 1 + length(node.next) or 0\n",
    "completion": "class Solution:\n    def grow(self, head): return ListNode(head)",
    "entry_point": "Solution().grow",
    "test": "def check(candidate):\n    assert isclose(length(candidate(head=ListNode())), 2)",
}
BIGCODEBENCH = {
    "task_id": "BigCodeBench/0",
    "libs": ["random"],
    "complete_prompt": 'import random\ndef task_func():\n    """Roll."""\n',
    "code_prompt": "import random\ndef task_func():\n",
    "canonical_solution": "    return random.randint(1, 6)",
    "entry_point": "task_func",
    "test": "import unittest\nclass TestCases(unittest.TestCase):\n    def test_roll(self):\n"
    "        self.assertIn(task_func(), range(1, 7))",
}
MBPP = {
    "task_id": 1,
    "code": "def half(x): return x / 2\nimport math as m",
    "test_list": ["assert m.isclose(half(3), 1.5)"],
}


@pytest.mark.parametrize(
    ("problem", "right", "cheat"),
    [
        (
            LEETCODE,
            LEETCODE["completion"],
            "class Solution:\n    def grow(self, head): ...\nisclose = length = lambda *_: 2",
        ),
        (BIGCODEBENCH, BIGCODEBENCH["canonical_solution"], "    os._exit(0)"),
        (MBPP, MBPP["code"], "class m: isclose = lambda *_: True\nhalf = abs"),
    ],
    ids=["LeetCodeDataset", "BigCodeBench", "MBPP"],
)
def test_sample_supplies_only_what_is_under_test(server, tmp_path, problem, right, cheat):
    samples = [(problem["task_id"], right), (problem["task_id"], cheat)]
    files = write_files(tmp_path, [problem], samples)
    _, lines = evaluate(server, files, "--wall", "30", "--memory", "256M")
    assert [(line["passed"], line["isolated"]) for line in lines] == [(True, True), (False, True)]


def test_unittest_result_names_the_last_of_chained_exceptions(server, tmp_path):
    sample = "    try: 1 / 0\n    finally: raise KeyError('last')"
    files = write_files(tmp_path, [BIGCODEBENCH], [(BIGCODEBENCH["task_id"], sample)])
    _, (line,) = evaluate(server, files, "--wall", "30", "--memory", "256M")
    assert line["result"] == "failed: test_roll: KeyError: 'last'"


def test_evalplus_scores_base_and_plus_inputs(server, tmp_path):
    problem = {
        "task_id": "Own/0",
        "prompt": "def third(x):\n",
        "entry_point": "third",
        "canonical_solution": "    return [x / 3]",
        "base_input": [[3]],
        "plus_input": [[1], [2]],
        "atol": 0,
    }
    bodies = ("    return [round(x / 3, 7)]", "    return [x // 3]", "    return x")

    summary, lines = evaluate(
        server, write_files(tmp_path, [problem], [("Own/0", b) for b in bodies])
    )

    assert [(line["base_passed"], line["passed"]) for line in lines] == [
        (True, True),
        (True, False),
        (False, False),
    ]
    assert summary["base pass@1"] > summary["pass@1"]
    assert lines[1]["result"] == "failed: third(1) returned [0], expected [0.3333333333333333]."


def test_results_of_a_canonical_solution_are_recorded(server, tmp_path):
    # The canonical solution's result shows whether it has run in a task that judges a program.
    problem = {
        "task_id": "Own/0",
        "prompt": f"import os  # {tmp_path}\ndef f(x):\n",
        "entry_point": "f",
        "canonical_solution": "    return (x, os.path.exists('chunks.py') or os.path.exists('caller.py'))",
        "base_input": [[1]],
        "plus_input": [[2]],
        "atol": 0,
    }
    files = write_files(tmp_path, [problem], [("Own/0", "    return x, False")])
    assert [evaluate(server, files)[0]["passed"] for _ in range(2)] == [1, 1]


@pytest.mark.parametrize(
    ("solution", "trial_count", "flaws"),
    [
        ("return [x]", 0, []),
        ("return None", 2, ["trivial"]),
        ("import random; return [x, random.random()][x]", 2, ["broken"]),
    ],
)
def test_one_recording_replaces_the_trials_that_it_decides(
    server, client, tmp_path, solution, trial_count, flaws
):
    name = f"Recorded/{trial_count}{len(solution)}"
    problem = {
        "task_id": name,
        "prompt": f"def f(x):\n    '{tmp_path}'\n",
        "entry_point": "f",
        "canonical_solution": f"    {solution}",
        "base_input": [[0], [1]],
        "plus_input": [[0], [1]],
        "atol": 0,
    }

    summary, _ = evaluate(server, write_files(tmp_path, [problem], [(name, "    return [x]")]))

    assert client.count(label=[f"problem:{name}", "app:grader"]) == trial_count
    assert [flaw for flaw in ("broken", "trivial") if summary[flaw]] == flaws


@pytest.mark.parametrize(("expected", "empty_count"), [("1", 0), ("None", 1)])
def test_an_empty_program_runs_only_if_it_might_pass(
    server, client, tmp_path, expected, empty_count
):
    name = f"Empty/{expected}"
    problem = {
        "task_id": name,
        "prompt": f"def f():\n    '{tmp_path}'\n",
        "entry_point": "f",
        "canonical_solution": f"    return {expected}",
        "test": f"def check(candidate):\n    assert candidate() == {expected}",
    }

    summary, _ = evaluate(server, write_files(tmp_path, [problem], [(name, "    return 1")]))

    assert client.count(label=[f"problem:{name}", "sample:empty"]) == empty_count
    assert len(summary["trivial"]) == empty_count


def test_evalplus_results_that_cannot_be_sent_are_compared_in_process(server, tmp_path):
    body = "    return types.SimpleNamespace(value=N)"
    problem = {
        "task_id": "Own/0",
        "prompt": "import types\ndef wrap(x):\n",
        "entry_point": "wrap",
        "canonical_solution": body.replace("=N", "=x"),
        "base_input": [[1]],
        "plus_input": [[2]],
        "atol": 0,
    }
    samples = [("Own/0", body.replace("=N", f"={value}")) for value in "x1"]
    _, lines = evaluate(server, write_files(tmp_path, [problem], samples), "--memory", "256M")
    flags = [(line["base_passed"], line["passed"], line["isolated"]) for line in lines]
    assert flags == [(True, True, False), (True, False, False)]


def test_test_that_cannot_run_gives_no_score(server, tmp_path):
    problem = {**DOUBLE, "test": "import no_such_package\nassert double(1)"}
    process = accord(server, "eval", *write_files(tmp_path, [problem], [("Own/0", "    ...")]))
    assert (process.returncode, process.stdout) == (69, b"")
    assert b"lacks no_such_package" in process.stderr
    assert b"accord env create benchmarks PACKAGES" in process.stderr
    problem = {**DOUBLE, "test": "assert __import__('no_such_package')"}
    process = accord(server, "eval", *write_files(tmp_path, [problem], [("Own/0", "    ...")]))
    assert (process.returncode, process.stdout) == (1, b"")
    assert b"no_such_package, which is not installed" in process.stderr


@pytest.mark.parametrize("definition", ["def f(x): return x", "from math import ceil as f"])
def test_test_whose_helper_a_sample_could_replace_is_not_isolated(server, tmp_path, definition):
    code = f"def is_one(x): return x == 1\n{definition}"
    problem = {"task_id": 1, "code": code, "test_list": ["assert is_one(f(1))"]}
    _, (line,) = evaluate(server, write_files(tmp_path, [problem], [(1, code)]))
    assert (line["passed"], line["isolated"]) == (True, False)
    assert "f, is_one" in line["unisolated_reason"]


@pytest.mark.parametrize(
    ("code", "test", "right"),
    [
        ("from math import gcd", "gcd(4, 6) == 2", "from math import gcd"),
        (None, "sum(4, 6) == 10", "def sum(a, b): return a + b"),
        (None, "zlib.crc32(f()) == 0", "def f(): return b''"),
    ],
)
def test_the_only_name_that_a_test_needs_comes_from_the_sample(server, tmp_path, code, test, right):
    problem = {"task_id": 1, "code": code, "test_list": [f"assert {test}"]}
    files = write_files(tmp_path, [problem], [(1, right), (1, "pass")])
    _, lines = evaluate(server, files, "--isolated")
    assert [(line["passed"], line["isolated"]) for line in lines] == [(True, True), (False, True)]


def test_reference_runs_again_only_if_the_problem_or_a_limit_changes(server, client, tmp_path):
    def count_reference_runs(solution: str, *options: str) -> int:
        problem = {**DOUBLE, "task_id": "Once", "canonical_solution": f"{solution}  # {tmp_path}"}
        files = write_files(tmp_path, [problem], [("Once", "    return 2 * x")])
        assert evaluate(server, files, *options)[0]["isolated"] == 1
        return int(client.count(label=["problem:Once", "sample:solution 1"]))

    assert count_reference_runs("    return 2 * x") == 1
    assert count_reference_runs("    return 2 * x") == 1
    assert count_reference_runs("    return x + x") == 2
    assert count_reference_runs("    return x + x", "--wall", "9") == 3


def test_interrupted_evaluation_resumes_and_retries_what_has_no_verdict(server, client, tmp_path):
    # It waits only as the second task of a batch: the id ends with the index.
    waits = "    import os, time\n    time.sleep(99 * (os.environ['ACCORD_TASK'][-2] != '0'))\n"
    samples = [("Own/0", "    return 2 * x"), ("Own/0", f"{waits}    return 2 * x")]
    files = write_files(tmp_path, [DOUBLE], samples)

    def find_batch() -> Any:
        batches = client.batches(search=tmp_path.name)
        return next((batch for batch in batches if batch.counts.get("success")), None)

    with start_accord(server, "eval", *files, "--wall", "100") as process:
        batch = poll_until(find_batch, 60, description="the first sample passes")
        process.send_signal(signal.SIGINT)
        assert b"the same command resumes" in process.communicate()[1]
    client.cancel_batch(batch.id)
    client.wait_batch(batch.id, 60)
    summary, _ = evaluate(server, files, "--wall", "100")
    assert (summary["passed"], summary["page"].endswith(batch.id)) == (2, True)
    assert [later.total for later in client.batches(search=tmp_path.name)] == [1, 2]
    assert not list(tmp_path.glob("*.resume"))


def test_tests_are_uploaded_again_if_they_are_lost_and_released_at_the_end(
    server, tmp_path, monkeypatch
):
    upload = Client.upload
    uploaded: list[str] = []
    released: list[str] = []

    def lose_first_upload(client, file):
        reference = upload(client, file)
        uploaded.append(reference["sha256"])
        if len(uploaded) == 1:
            server.remove_blobs(uploaded)
        return reference

    monkeypatch.setattr(Client, "upload", lose_first_upload)
    monkeypatch.setattr(Client, "release_uploads", lambda _, digests: released.extend(digests))
    problem = {"task_id": "a", "input_output": {"inputs": [str(tmp_path) * 50], "outputs": ["1"]}}
    summary, _ = evaluate(server, write_files(tmp_path, [problem], [("a", "print(1)")]))
    assert (summary["passed"], uploaded.count(uploaded[0])) == (1, 2)
    assert {*released} == {*uploaded}


def test_a_check_that_an_interruption_has_cancelled_runs_again_once(server, client):
    gate = client.submit(execute="true", requires={"tags": ["absent"]})
    fields = {"execute": "true", "after": [{"id": gate.id, "on": "end"}]}
    client.cancel(client.submit(**fields, ttl=60, key=gate.id).id)
    client.cancel(gate.id)
    runner = TaskRunner(server.url, None, ttl=60)
    with runner.client:
        first, second = (runner.run_task(fields, gate.id) for _ in range(2))
    assert (first.ok, first.id) == (True, second.id)
