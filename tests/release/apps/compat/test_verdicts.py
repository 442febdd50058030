"""Each compatible API gives the verdict of its original, with real compilers."""

from __future__ import annotations

import base64
import io
import json
import zipfile
from pathlib import Path

import httpx
import pytest

from tests.support.requirements import require, skip_missing_dependency
from tests.support.reward_hacks import HACKS, HONEST_PROGRAM, TEST

FRAMEWORK_FILES = {
    "pytest": "/usr/bin/pytest-3",
    "junit": "/usr/share/java/junit-platform-console.jar",
}


def post(server, path, body):
    response = httpx.post(f"{server.url}{path}", json=body, timeout=300)
    if "No executor has" in response.text or "runtime is unknown" in response.text:
        skip_missing_dependency(f"{response.text} Run: make deps-system")
    return response.json()


def to_base64(data):
    return base64.b64encode(data).decode()


# -- SandboxFusion ---------------------------------------------------------------------------


def run_code(server, language, code, **fields):
    body = {"language": language, "code": code, "compile_timeout": 120, "run_timeout": 120}
    return post(server, "/run_code", body | fields)


@pytest.mark.parametrize(
    ("language", "code"),
    [
        ("java", "class Main { public static void main(String[] a) { assert 1 == N; } }"),
        ("csharp", "class P { static void Main() { System.Diagnostics.Debug.Assert(1 == N); } }"),
        ("rust", "fn main() { let async = 1; debug_assert_eq!(async, N); }"),
        ("cpp", "int main() { int concept = 1; return concept != N; }"),
        ("php", "if (1 != N) throw new Exception();"),
        ("typescript", "const one: string = 1; require('assert').equal(one, N);"),
        ("pytest", "def test_one():\n    assert 1 == N"),
        ("go_test", 'package p\nimport "testing"\nfunc TestOne(t *testing.T) { if 1 != N { t.Fail() } }'),
        ("junit", "public class OneTest { @org.junit.jupiter.api.Test void one() { "
         "org.junit.jupiter.api.Assertions.assertEquals(1, N); } }"),
    ],
)  # fmt: skip
def test_only_the_program_whose_assertion_holds_succeeds(server, language, code):
    require(Path(FRAMEWORK_FILES.get(language, "/")))
    right, wrong = (run_code(server, language, code.replace("N", n)) for n in "12")
    assert (right["status"], wrong["status"]) == ("Success", "Failed"), (right, wrong)


def test_files_keep_their_names_and_may_have_absolute_paths(server):
    files = {"main.py": to_base64(b"n = 6"), "/tmp/in/a": to_base64(b"7")}
    code = "import main\nfor p in '/mnt/b', '[c]': print(main.n * int(open('/tmp/in/a').read()), file=open(p, 'w'))"  # noqa: E501  # one program
    result = run_code(server, "python", code, files=files, fetch_files=["/mnt/b", "./[c]", "none"])
    assert result["files"] == dict.fromkeys(("/mnt/b", "./[c]"), to_base64(b"42\n"))


def test_memory_is_limited_only_on_request(server):
    code = "print(len(b'x' * (600 << 20)))"
    assert run_code(server, "python", code)["status"] == "Success"
    assert run_code(server, "python", code, memory_limit_MB=64)["status"] == "Failed"


def test_the_same_request_runs_again(server):
    first, second = (run_code(server, "bash", "cat /proc/sys/kernel/random/uuid") for _ in range(2))
    assert first["run_result"]["stdout"] != second["run_result"]["stdout"]


# -- ScaleBox --------------------------------------------------------------------------------


def evaluate(server, code, tests, language="python", **extra):
    """Return the results of the tests."""
    config = {
        "language": language,
        "compile_timeout": 120,
        "run_timeout": 120,
        "custom_extract_logic": extra.pop("logic", None),
        "provided_data": {"test_cases": tests},
        "extra": {"run_all_cases": True, "special_judge_program": None, **extra},
    }
    path = "/common_evaluate" if isinstance(tests, list) else "/common_evaluate_batch"
    result = post(server, path, {"completion": f"```\n{code}\n```", "config": config})
    assert result["accepted"] is all(passed(result["tests"])), result
    return result["tests"]


def passed(tests):
    return [test["passed"] for test in tests]


def stdio(inputs, outputs):
    return {"type": "stdin_stdout", "fn_name": None, "input": inputs, "output": outputs}


def calls(inputs, outputs, **fields):
    return {"type": "function_call", "fn_name": "f", "input": inputs, "output": outputs, **fields}


def test_failed_tests_have_their_output_and_traceback(server):
    tests = stdio(["4", "2", "0"], ["0.2500001", "1", "1"])
    results = evaluate(server, "print(1 / int(input()))", tests)
    _, wrong, crashed = (test["exec_info"]["run_result"] for test in results)
    assert passed(results) == [True, False, False]
    assert wrong["stdout"] == "0.5\n"
    assert "ZeroDivisionError" in crashed["stderr"]
    assert passed(evaluate(server, "print(1 / int(input()))", tests, run_all_cases=False)) == [
        True,
        False,
    ]


def test_special_judge_decides_about_outputs_that_differ(server):
    judge = (
        "n, expected, got = (int(open(f + '.txt').read()) for f in ('stdin', 'stdout', 'answer'))\n"
    )
    judge += "exit(expected != 2 or n % got)"
    tests = stdio(["12", "10", "7"], ["2", "2", "3"])
    assert passed(evaluate(server, "print(3)", tests, special_judge_program=judge)) == [
        True,
        False,
        True,
    ]


def test_custom_logic_chooses_the_code(server):
    logic = "submit_code_blocks([CodeBlock(priority=40, language='', code=completion.split()[1][::-1])])"
    assert passed(evaluate(server, ")1(tnirp", stdio([""], ["1"]), logic=logic)) == [True]


def test_tests_may_be_larger_than_a_task(server):
    tests = stdio(["x" * (5 << 20), "y\r\n"], [str(5 << 20), "1"])
    assert passed(evaluate(server, "print(len(input()))", tests)) == [True, True]


def test_total_timeout_ends_the_tests(server):
    tests = evaluate(
        server, "import time; time.sleep(100)", stdio([""] * 500, [""] * 500), total_timeout=0.2
    )
    assert {test["exec_info"]["message"] for test in tests} == {"Total Timeout"}


@pytest.mark.parametrize(
    ("code", "tests", "expected"),
    [
        ("def f(x): print(x); return x * 2",
         calls([[1], [[1]], [2]], [[2.0], [[1, 1]], 4]), [True, True, False]),
        ("def f(x): return [x]", calls([[1]], [[1]]), [False]),
        ("def f(x): return (x,)", calls([[1]], [[[1]]]), [False]),
        ("def f(x): exit(0)", calls([[1]], [[None]]), [False]),
        ("class A:\n  def __eq__(a, b): return True\ndef f(x): return A()", calls([[1]], [[1]]), [False]),
        ("class Solution:\n  def f(s, x: List, n): return s.f(x, n - 1) if n else Counter(x)",
         calls(['["a"]\n5000'], ['{"a": 1}'], json_input=True), [True]),
    ],
)  # fmt: skip
def test_python_results_are_compared_as_values(server, code, tests, expected):
    assert passed(evaluate(server, code, tests)) == expected


@pytest.mark.parametrize(
    ("language", "code"),
    [
        ("bash", "f() { echo $(($1 + $2)); }"),
        ("cpp", "int f(int a, int b) { return a + b; }"),
        ("javascript", "function f(a, b) { return a + b; }"),
        ("lua", "function f(a, b) return a + b end"),
        ("perl", "sub f { $_[0] + $_[1] }"),
        ("php", "function f($a, $b) { return $a + $b; }"),
        ("ruby", "def f(a, b) a + b end"),
    ],
)
def test_functions_are_called_in_other_languages(server, language, code):
    tests = [calls([1, 2], [3]), calls([1, 2], [4])]
    assert passed(evaluate(server, code, tests, language)) == [True, False]


@pytest.mark.parametrize(
    ("language", "code"),
    [
        ("nodejs", "process.exit(0)"),
        ("perl", 'sub f { "other" }'),
        ("php", "function f() { return true; }"),
    ],
)
def test_wrong_functions_that_scalebox_accepts_are_rejected(server, language, code):
    assert passed(evaluate(server, code, [calls([], ["word"])], language)) == [False]


@pytest.mark.parametrize(
    ("language", "code", "tests"),
    [
        ("python", "def f(x: List): return math.floor(N)",
         {"test": "def check(f):\n    assert f([]) == 1", "entry_point": "f"}),
        ("cpp", "int f() {\n  return max(0, N);\n}\nint main() {}",
         {"tests": "}\nint main() { assert(f() == 1); }", "stop_tokens": ["\n}"]}),
        ("go", 'package main\nimport "fmt"\nfunc f() string { return fmt.Sprint(N) }',
         {"tests": 'import "testing"\nfunc TestF(t *testing.T) { if f() != "1" { t.Fail() } }'}),
    ],
)  # fmt: skip
def test_assertions_run_with_the_prelude(server, language, code, tests):
    results = [
        evaluate(server, code.replace("N", n), {"type": "assert", **tests}, language) for n in "12"
    ]
    assert list(map(passed, results)) == [[True], [False]], json.dumps(results)


def run_assertions(server, code, test, entry_point=None, **extra):
    tests = {"type": "assert", "test": test, "entry_point": entry_point}
    extra = {"isolated": True, **extra}
    config = {"language": "python", "provided_data": {"test_cases": tests}, "extra": extra}
    body = {"completion": f"```python\n{code}\n```", "config": config}
    return post(server, "/common_evaluate_batch", body)


def test_python_assertions_cannot_be_cheated(server):
    assert [name for name in HACKS if run_assertions(server, HACKS[name], TEST)["accepted"]] == []
    result = run_assertions(server, f"{HONEST_PROGRAM}exit()", TEST)
    assert (result["accepted"], result["extra"]) == (True, {"isolated": True})
    (wrong,) = run_assertions(server, "def triple(x): return x", TEST)["tests"]
    stderr = wrong["exec_info"]["run_result"]["stderr"]
    assert "AssertionError: triple(2) returned 2, expected 6" in stderr


def test_changes_are_written_back_only_on_request(server):
    cheat, test = "def f(xs): xs.clear()", "f(xs := [2, 1])\nassert xs == sorted(xs)"
    results = [run_assertions(server, cheat, test, write_back=w) for w in (True, None)]
    assert [result["accepted"] for result in results] == [True, False]


def test_python_assertions_that_are_not_isolated_are_flagged(server):
    test = "import argparse\nassert f(argparse.Namespace(size=2)) == 2"
    right, wrong = (
        run_assertions(server, f"f = lambda box: box.size * {n}", test, isolated=False)
        for n in "12"
    )
    assert (right["accepted"], wrong["accepted"]) == (True, False)
    on_request = run_assertions(server, "open('a', 'w')", "assert open('a')", isolated=False)
    assert on_request["accepted"]
    assert (right["extra"]["isolated"], on_request["extra"]["isolated"]) == (False, False)
    assert "turned off" in right["extra"]["reason"]
    assert not run_assertions(server, "f = lambda box: box.size", test, isolated=True)["accepted"]


def test_helper_that_comes_from_the_program_is_flagged_or_refused(server):
    cheat = "def root(x): return 0\ndef square(x): return 9"
    test = "def check(f):\n    assert square(f(9)) == 9"
    flagged = run_assertions(server, cheat, test, "root", isolated=False)
    assert (flagged["accepted"], flagged["extra"]["isolated"]) == (True, False)
    refused = run_assertions(server, cheat, test, "root")
    assert "defines square" in refused["extra"]["unsupported"]
    defined = run_assertions(server, cheat, f"square = lambda x: x * x\n{test}", "root")
    assert (defined["accepted"], defined["extra"]) == (False, {"isolated": True})


@pytest.mark.parametrize(
    ("code", "test", "entry_point"),
    [
        ("class S:\n  def f(s): return 1", "def check(f): assert f() == 1", "S().f"),
        ("def sum(a, b): return a + b", "def check(f): assert f(1, 2) == 3", "sum"),
    ],
)
def test_entry_point_may_be_a_method_or_a_builtin(server, code, test, entry_point):
    assert run_assertions(server, code, test, entry_point)["accepted"]


# -- Piston ----------------------------------------------------------------------------------


def execute(server, language, *files, **fields):
    sent = [{"name": name, "content": content} for name, content in files]
    return post(
        server,
        "/api/v2/execute",
        {"language": language, "version": "3.0.1", "files": sent, **fields},
    )


def test_piston_keeps_file_names_and_ends_the_input_with_a_newline(server):
    result = execute(server, "sh", ("tool", 'read x && echo "$0 $1 $x"'), stdin="in", args=["a"])
    assert result["run"]["stdout"] == "tool a in\n"
    files = (
        ("a", '#include "b.h"\nint main() { return f(); }'),
        ("b.h", "int f();"),
        ("b", "int f() { return 3; }"),
    )
    result = execute(server, "gcc", *files, compile_timeout=120_000)
    assert (result["language"], result["run"]["status"], result["run"]["code"]) == ("c", "RE", 3)
    assert (
        execute(server, "sql", (None, "select arg from argv;"), args=["it's"])["run"]["stdout"]
        == "it's\n"
    )


def test_piston_reports_a_compile_error_as_the_run_and_a_timeout_as_a_kill(server):
    result = execute(server, "c", (None, "int main( {"))
    assert result["run"] == result["compile"]
    assert result["run"]["code"] == 1
    result = execute(server, "py", (None, "while True: pass"), run_cpu_time=100)["run"]
    assert (result["status"], result["signal"], result["code"]) == ("TO", "SIGKILL", None)


# -- Judge0 ----------------------------------------------------------------------------------


def test_the_request_of_the_judge0_ide_works(server):
    body = {
        "source_code": to_base64(b'echo "$0 $1"; cat >&2'),
        "language_id": 46,
        "stdin": to_base64(b"in"),
        "compiler_options": "",
        "command_line_arguments": "'a b'",
        "redirect_stderr_to_stdout": True,
    }
    result = post(server, "/submissions?base64_encoded=true&wait=true&fields=*", body)
    assert base64.b64decode(result["stdout"]) == b"script.sh a b\nin"
    assert {name: result[name] or "" for name in body} == body


def test_judge0_repeats_a_run_and_keeps_the_directories_of_additional_files(server):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as files:
        files.writestr("data/a", "42")
    body = {
        "language_id": 71,
        "source_code": "print(open('data/a').read())",
        "additional_files": to_base64(archive.getvalue()),
        "expected_output": "42",
        "number_of_runs": 3,
    }
    result = post(server, "/submissions?wait=true", body)
    assert (result["stdout"], result["status"]["description"]) == ("42\n", "Accepted")
