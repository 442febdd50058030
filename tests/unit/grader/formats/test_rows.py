"""Reading a problem from a row."""

from __future__ import annotations

import base64
import json
import pickle
import zlib
from pathlib import Path
from typing import Any

import pytest

from accord.grader import Grader
from accord.grader.errors import DataError, MissingField
from accord.grader.formats.fields import Row
from accord.grader.formats.problems import read_problem
from accord.grader.options import ReadOptions, TaskOptions
from accord.grader.tasks.contents import ContentStore
from accord.grader.tasks.splitting import split_scripts
from tests.support.datasets import codeforces_problem

STDIN = {"inputs": ["1"], "outputs": ["2"]}
CASE = {"input": "1", "output": "2"}
CODEFORCES = codeforces_problem([("1\r", "2")])


def read(row: dict[str, Any], checkers: Path | None = None, **paths: str | None) -> Any:
    return read_problem(
        Row(row, paths), ContentStore(lambda _: {"sha256": ""}), ReadOptions(checkers=checkers)
    )


def compress(data: bytes) -> str:
    return base64.b64encode(zlib.compress(data)).decode()


@pytest.mark.parametrize(
    "row",
    [
        STDIN,
        {"test": None, "input_output": json.dumps(STDIN)},
        {"reward_model": {"ground_truth": json.dumps([CASE])}},
        {"verification_info": repr({"test_cases": [{**CASE, "fn_name": None}]})},
        {"test": compress(pickle.dumps({"input_output": json.dumps(STDIN)}))},
        {"test": [{"input": {"stdin": "1"}, "output": {"stdout": "2"}}]},
        {"cases": [{"stdin": "1", "expected": 2}], "entry_point": "main"},
        {"test_cases": [{**CASE, "type": "stdin_stdout", "fn_name": "f"}]},
        {"tests": {"fn_name": "none", "input": ["1"], "output": ["2"]}},
        {"tests": [{**CASE, "fn_name": "none"}]},
        CODEFORCES,
        {"reward_model": {"ground_truth": json.dumps(CODEFORCES)}},
        {**CODEFORCES, "official_tests": None, "generated_tests": [CASE]},
        {**CODEFORCES, "official_tests": [CASE, CASE], "tests": [CASE]},
        {"official_tests": None, "generated_tests": {"input": ["1"], "output": ["2"]}},
    ],
)
def test_usual_layouts_need_no_option(row):
    assert read(row).tests.cases == [{"stdin": "1", "expected": "2"}]


def test_a_path_leads_through_json_and_lists():
    row = {"a": json.dumps({"b": [{"c": "assert f()"}], "id": 7}), "d": ["f = 1", "f = 2"]}
    problem = read(row, tests="a.b.c", solution="d.-1")
    assert (problem.id, problem.tests.scripts) == ("7", ("assert f()",))
    assert [code.text for code in problem.solutions] == ["f = 2"]


def test_a_refusal_lists_the_fields_and_the_option():
    row = {"info": json.dumps({"asserts": ["assert f()"]})}
    with pytest.raises(MissingField, match=r"info, info\.asserts\. .*--field tests="):
        read(row)
    with pytest.raises(MissingField, match=r"no field gold.*--field solution="):
        read(row, tests="info.asserts", solution="gold")


def test_a_reply_is_not_guessed_among_the_fields_of_a_problem():
    with pytest.raises(MissingField, match="solution or response"):
        Row({"solution": "", "response": ""}, {}).find_reply(has_problem=False)
    with pytest.raises(MissingField, match="could be the problem's"):
        Row({"solution": "", "answer": ""}, {}).find_reply(has_problem=True)


def test_replies_may_be_stored_as_json_but_a_reply_may_also_be_json():
    assert Row({"responses": '["a"]'}, {}).find_reply(has_problem=False)[1] == ["a"]
    assert Row({"response": '["a"]'}, {}).find_reply(has_problem=False)[1] == '["a"]'


@pytest.mark.parametrize(
    ("test", "write_back"),
    [("k = f(xs)\nassert xs[:k] == [1]", True), ("ys = f(xs)\nassert ys == sorted(xs)", False)],
)
def test_changed_arguments_reach_only_a_test_that_expects_them(test, write_back):
    assert read({"test": f"xs = [1, 1]\n{test}"}).tests.needs.write_back == write_back


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ({"tests": []}, "no tests"),
        ({**CODEFORCES, "official_tests": [], "generated_tests": 19}, "no tests"),
        ({**CODEFORCES, "executable": False}, "executable is false"),
        ({**CODEFORCES, "input_mode": "pipe"}, "input_mode"),
        ({**CODEFORCES, "time_limit": "1 second"}, "time_limit"),
        ({"tests": [{**CASE, "type": "stdin"}, {**CASE, "type": "functional"}]}, "both calls and"),
        ({"tests": [{**CASE, "type": "interactive"}]}, "type interactive"),
        ({"tests": [{**CASE, "fn_name": "f"}, {**CASE, "fn_name": "g"}]}, "both f and g"),
        ({"tests": [{"input": [1], "output": [2], "testtype": "stdin"}]}, "names no function"),
        ({"fn_name": "none", "inputs": [[1]], "outputs": [2]}, "names no function"),
        ({"test": "assert(f(1));", "language": "javascript"}, "language is javascript"),
        ({"test": "assert(f(1));", "labels": {"programming_language": "D"}}, "language is D"),
        (
            {"test": "int main() {}", "info": {"programmingLanguage": ["swift"]}},
            "language is swift",
        ),
        ({"test": "int main() {}", "task_id": "CPP/0"}, "language is CPP"),
        ({"public_tests": [CASE], "tests": STDIN}, "could be public_tests or tests"),
        ({"test": "print(f() == 1)"}, "no assertion"),
        ({"tests": f"[{'1' * 300_000}]"}, "digits"),
        ({**STDIN, "time_limit_ms": -1}, "cannot be a limit"),
        ({"tests": [{"input": "1"}]}, "needs an input and an output"),
        ({"tests": [{**CASE, "points": 5}]}, "cannot have points"),
        ({"tests": [{"test": "assert f()", "points": 5}]}, "unknown field"),
        ({"tests": [{**CASE, "testtype": "functional"}]}, "name none"),
        ({"tests": {**STDIN, "assert_case": ["assert f()"]}}, "both assertions and"),
        ({"test": "def check(f): assert f()"}, "--field entry_point="),
        ({"test": "assert f()", "solution": "    return 1"}, "--field prompt="),
        ({"test": "assert f()", "checker": "exit(0)"}, "has a checker"),
        ({"tests": STDIN, "checker": "sum.py"}, "--checkers"),
        ({"tests": STDIN, "checker": '#include "testlib.h"'}, "needs testlib.h.*--checkers"),
        ({"tests": STDIN, "checker": "int main() {}"}, "neither a testlib checker nor"),
        ({**STDIN, "special_judge_program": "1", "special_judge_language": "go"}, "python or cpp"),
    ],
)
def test_what_cannot_be_honoured_is_refused(row, message):
    with pytest.raises(DataError, match=message):
        read(row)


def test_generated_tests_are_added_wherever_the_official_ones_are():
    more = [CASE, {"input": "3", "output": "4"}]
    row = {"ground_truth": [CASE], "extra_info": {"input_mode": "stdio", "generated_tests": more}}
    assert read(row).tests.count_tests() == 2


def test_a_checkers_language_is_found_beside_it():
    row = {**STDIN, "j": {"special_judge_program": "x", "special_judge_language": "c++"}}
    assert read(row, checker="j.special_judge_program").tests.checker_language == "cpp"


def test_a_row_with_two_layouts_is_refused():
    row = {"stop_tokens": [], "tests": "f()", "public_tests": [CASE]}
    with pytest.raises(DataError, match="both MultiPL-E and CodeContests"):
        read(row, tests="public_tests")


@pytest.mark.parametrize(
    ("row", "seconds", "memory_mib"),
    [
        ({**CODEFORCES, "time_limit": 0.5, "memory_limit": 64.0}, 0.5, 96),
        (
            {"test_cases": [CASE], "time_limit": 400, "memory_limit": 8, "true_positive_rate": 1},
            0.4,
            40,
        ),
        ({**STDIN, "time_limit_ms": 400, "memory_limit_kb": 1024, "time_limit": "0.4 s"}, 0.4, 33),
        ({"test": "assert f()", "time_limit_ms": 400, "memory_limit_mb": 64}, 0.4, 96),
        ({**STDIN, "time_limit_exceeded": False}, 6, 1024),
        ({**STDIN, "time_limit_seconds": 120, "memory_limit_bytes": 1 << 20}, 120, 33),
        (
            {
                "public_tests": [CASE],
                "time_limit": {"seconds": 1, "nanos": 5e8},
                "memory_limit_bytes": 0,
            },
            1.5,
            1024,
        ),
        (
            {"verification_info": {"test_cases": [CASE]}, "metadata": {"time_limit": "2 seconds"}},
            6,
            1024,
        ),
        ({"input_output": STDIN, "time_limit": "2 seconds", "memory_limit": "1 GB"}, 4, 1024),
        ({"verifier_metadata": {"unit_tests": STDIN}}, 10, 1024),
        (
            {**STDIN, "time_limit": {"seconds": None}, "input_mode": "stdio"},
            6,
            1024,
        ),
    ],
)
def test_a_rows_own_limits_hold_unless_its_harness_ignores_them(row, seconds, memory_mib):
    tests = read(row).tests
    assert (tests.seconds, tests.memory_bytes >> 20) == (seconds, memory_mib)


@pytest.mark.parametrize("value", [60.5, 400, 2000, "2 seconds"])
@pytest.mark.parametrize(("name", "option"), [("time_limit", "wall"), ("memory_limit", "memory")])
def test_a_limit_without_a_unit_is_refused_unless_an_option_replaces_it(name, option, value):
    row = {**STDIN, name: value}
    with pytest.raises(MissingField, match=f"--field ROLE={name}.*--{option} "):
        read(row)

    options = ReadOptions(task=TaskOptions(**{option: 1}))  # type: ignore[arg-type]  # either limit
    assert (
        read_problem(Row(row, {}), ContentStore(lambda _: {}), options).tests == read(STDIN).tests
    )


@pytest.mark.parametrize("tests", [STDIN, {"test": "assert f()"}])
@pytest.mark.parametrize("name", ["memory_limit", "time_limit_s", "timeLimit", "memory_limit_gb"])
def test_no_limit_is_ignored_for_its_name_or_the_kind_of_tests(tests, name):
    with pytest.raises(MissingField, match=f"--field ROLE={name}"):
        read({**tests, name: 2})


@pytest.mark.parametrize("tests", [STDIN, {"test": "assert f()"}])
@pytest.mark.parametrize("seconds", [0.5, 2, 60])
def test_a_bare_time_limit_up_to_a_minute_is_in_seconds(tests, seconds):
    assert read({**tests, "time_limit": seconds}).tests.seconds == seconds
    with pytest.raises(MissingField, match="time_limit_s"):
        read({**tests, "time_limit": seconds, "time_limit_s": 3})


def test_a_role_gives_a_limit_its_unit_or_says_that_there_is_none():
    row = {**STDIN, "time_limit": 400}
    assert read(row, time_limit_ms="time_limit").tests.seconds == 0.4
    assert read(row, time_limit_ms=None).tests.seconds == 6


@pytest.mark.parametrize(
    ("row", "path", "missing"),
    [
        (CODEFORCES, None, ""),
        ({**CODEFORCES, "generated_tests": 19}, None, "1 of its 20"),
        ({**CODEFORCES, "official_tests_complete": False}, None, "incomplete"),
        ({**CODEFORCES, "official_tests_complete": False, "generated_tests": [CASE]}, None, ""),
        ({**CODEFORCES, "generated_tests": [CASE]}, "official_tests", ""),
        (
            {
                "ground_truth": [CASE] * 2,
                "extra_info": {"input_mode": "stdio", "generated_tests": 1},
            },
            None,
            "2 of its 3",
        ),
        ({**CODEFORCES, "generated_tests": [CASE]}, "generated_tests", "1 of its 2"),
        ({**CODEFORCES, "generated_tests": 1, "tests": [CASE, CASE]}, None, ""),
        ({"public_tests": [CASE], "private_tests": [CASE]}, None, ""),
        ({"public_tests": [CASE], "private_tests": [CASE]}, "public_tests", "private_tests"),
        ({"public_test_cases": [CASE], "private_test_cases": "[]"}, None, "only public"),
        ({"public_tests": [CASE], "private_tests": []}, None, "only public"),
        ({"public_tests": [CASE], "cf_contest_id": 1}, None, "only public"),
        ({"public_tests": [CASE]}, None, ""),
        ({"public_tests": [CASE], "private_tests": [CASE]}, "private_tests", ""),
        ({"official_tests": [CASE], "testset_size": 9}, None, "incomplete"),
        ({"official_tests": [CASE], "testset_size": 1}, None, ""),
    ],
)
def test_a_row_with_a_part_of_its_tests_says_so(row, path, missing):
    found = read(row, **({"tests": path} if path else {})).missing_tests
    assert (missing in found, bool(found)) == (True, bool(missing))


@pytest.mark.parametrize(
    ("row", "field"),
    [
        ({**CODEFORCES, "interaction_format": "Ask.", "executable": False}, "interaction_format"),
        ({"public_tests": [CASE], "cf_tags": ["math", "interactive"]}, "cf_tags"),
        ({"input_output": STDIN, "raw_tags": "['interactive', 'math']"}, "raw_tags"),
        ({"ground_truth": STDIN, "extra_info": {"is_interactive": True}}, "is_interactive"),
        ({**STDIN, "problem_type": "Interactive"}, "problem_type"),
        ({**STDIN, "interactive": False, "interactor": "", "tags": ["non-interactive", 1]}, ""),
        ({**STDIN, "problem": "This is an interactive problem."}, ""),
        ({"test": "assert f()", "tags": ["Interactive"]}, ""),
    ],
)
def test_a_row_is_interactive_only_if_a_field_says_so(row, field):
    expected = field and f"It is interactive, as its field {field} says."
    assert read(row).interaction == expected


@pytest.mark.parametrize(
    ("row", "may_wrap"),
    [
        ({"fn_name": "f", "inputs": [[1], [2]], "outputs": [[1], [2]]}, True),
        ({"fn_name": "f", "inputs": [[1], [2]], "outputs": [[1], [1, 2]]}, False),
        (
            {"verifier_metadata": {"fn_name": "f", "tests": [{"input": "1", "output": "[1]"}]}},
            False,
        ),
        ({"tests": [{**CASE, "fn_name": "f"}, CASE]}, False),
        ({"fn_name": "f", "hidden_tests": [{"input": [1], "output": 1}]}, False),
    ],
)
def test_an_item_stands_for_its_list_only_where_results_are_wrapped(row, may_wrap):
    assert read(row).tests.may_wrap == may_wrap


@pytest.mark.parametrize(
    "option",
    [
        "program",
        "words",
        {"text": "1"},
        {"type": "lines", "abs": 1},
        {"type": "numbers", "abs": -1},
    ],
)
def test_a_wrong_comparison_is_refused_at_once(option):
    with pytest.raises(ValueError, match="comparison"):
        Grader("http://localhost", compare=option)


def test_a_row_cannot_name_a_checker_outside_the_directory(tmp_path):
    (tmp_path / "checkers").mkdir()
    (tmp_path / "secret.py").touch()
    with pytest.raises(DataError, match="is not in"):
        read({"tests": STDIN, "checker": "../secret.py"}, tmp_path / "checkers")


@pytest.mark.parametrize(
    ("data", "count", "message"),
    [
        (b"\0", 80 << 20, "expands to more than"),
        (b"assert f(0)\n", 100_000, "too much code"),
        (b"[],", 3 << 20, "expands to more than"),
        (b"Nr\0\0\0\2.", 1, "more than strings"),
        (json.dumps({"test": compress(b"assert f()")}).encode(), 1, "several compressed"),
    ],
)
def test_a_compressed_field_is_bounded(data, count, message):
    with pytest.raises(DataError, match=message):
        read({"tests": compress(data * count)})


@pytest.mark.parametrize(
    ("test", "obstacle"),
    [
        ("assert isclose(f(), math.pi)", ""),
        ("assert f(list_node([1]))", "list_node, which the problem does not define"),
        ("assert f(1)\nassert f(lambda: 1)", "passes a function"),
        ("math.isqrt = None\nassert f(1)", "assigns to math.isqrt"),
        ("open('a', 'w').close()\nassert f('a')", "uses open"),
    ],
)
def test_without_a_solution_the_source_shows_what_cannot_be_isolated(test, obstacle):
    found = read({"test": test, "entry_point": "f"}).tests.needs.obstacle
    assert (obstacle in found, bool(found)) == (True, bool(obstacle))


@pytest.mark.parametrize(
    ("script", "count"),
    [
        ("def check(f):\n    assert True\n    assert f(1)\n    assert f(2)\ncheck(g)", 2),
        ("for n in (1, 2): assert f(n)", 1),
        ("def test_a(): assert f()\ndef test_b(): assert f()\ndef test_with(n): assert f(n)", 2),
        ("def test_a(): assert f()\ndef test_b(): pass", 1),
        ("def test_a(): assert f()\ndef test_b(n=1): assert f(n)\ndef test_entry(): assert f()", 2),
        ("if __name__ == '__main__':\n    assert test_entry(1)\n    assert test_entry(2)", 2),
        ("def check(x): assert f(x)\ndef test():\n    check(1)\n    check(2)", 1),
        pytest.param(
            f"@pytest.mark.parametrize('n', {[0] * 10_001})\ndef test(n): f(n)", 1, id="many"
        ),
    ],
)
def test_only_real_tests_count_for_partial_credit(script, count):
    assert len(split_scripts([script], ["f", "test_entry"])) == count
