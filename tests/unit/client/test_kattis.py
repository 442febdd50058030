"""Folders with problems are read as their formats say."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

import pytest

from accord.client import cases_in, read_package
from accord.client.problems.kattis import Package
from tests.support.absent import absent


def write(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def read(root: Path, files: dict[str, str]) -> Package:
    return read_package(write(root, files))


TESTS = {
    "data/sample/1.in": "1 2\n",
    "data/sample/1.ans": "3\n",
    "data/secret/1.in": "2 2\n",
    "data/secret/1.ans": "4\n",
}
PACKAGE = {**TESTS, "problem.yaml": "name: Sum\n"}


def points(package: Package) -> dict[str, float]:
    """The points of each test or, of a group that counts as a whole, of its first one."""
    found: dict[str, float] = {}
    for group in package.problem["groups"]:
        for number, case in enumerate(group["cases"]):
            own = group["points"] * (number == 0) if "points" in group else case.get("points", 1)
            found[case["name"]] = own
    return found


def test_a_folder_that_has_only_tests_is_a_problem_with_a_point_for_each(tmp_path):
    files = {f"{n}.{kind}": str(n) for n in (10, 2) for kind in ("in", "out")}
    found = read(tmp_path, {**files, "sample/1.in": "1", "sample/1.a": "1"})
    assert points(found) == {"sample/1": 0, "2": 1, "10": 1}
    sample, hidden = found.problem["groups"]
    assert sample["sample"]
    assert not hidden.get("sample")
    assert hidden["cases"][0]["expected"] == tmp_path / "2.out"


def test_the_tests_may_lie_in_a_folder_of_that_name(tmp_path):
    found = read(
        tmp_path, {"tests/1.in": "1", "tests/1.ans": "1", "statement.md": "# One\nPrint it.\n"}
    )
    assert (found.problem["title"], points(found)) == ("One", {"1": 1})


@pytest.mark.parametrize("name", ["1.in", "secret/1.in", "data/secret/1.in"])
def test_an_input_without_an_answer_is_refused(tmp_path, name):
    write(tmp_path, {name: "1"})
    with pytest.raises(ValueError, match=r"1\.in has no answer\. Add 1\.ans\."):
        read_package(tmp_path)


def test_cases_of_a_folder_need_answers_too(tmp_path):
    write(tmp_path, {"1.in": "1", "1.ans": "2", "2.in": "3"})
    with pytest.raises(ValueError, match=r"2\.in has no answer"):
        cases_in(tmp_path)
    assert cases_in(tmp_path, unanswered=True) == [
        {"name": "1", "stdin": b"1", "expected": b"2"},
        {"name": "2", "stdin": b"3"},
    ]


def test_an_answer_without_an_input_is_refused(tmp_path):
    with pytest.raises(ValueError, match=r"1\.ans has no input"):
        read(tmp_path, {"1.ans": "1", "2.in": "1", "2.ans": "1"})


@pytest.mark.parametrize("files", [{"readme": ""}, {"sample/1.in": "", "sample/1.ans": ""}])
def test_a_folder_without_hidden_tests_is_refused(tmp_path, files):
    with pytest.raises(ValueError, match="has no tests"):
        read(tmp_path, files)


def test_a_package_gives_one_point_for_all_tests(tmp_path):
    found = read(tmp_path, {**PACKAGE, "data/secret/big/2.in": "", "data/secret/big/2.ans": ""})
    assert points(found) == {"sample/1": 0, "1": 1, "big/2": 0}
    assert found.problem["title"] == "Sum"
    assert found.problem["stop_at_failure"]


@pytest.mark.parametrize(
    ("flags", "rule"),
    [
        ("", {"type": "tokens", "ignore_case": True}),
        ("case_sensitive", {"type": "tokens"}),
        ("space_change_sensitive case_sensitive", {"type": "exact"}),
        (
            "float_tolerance 1e-6",
            {"type": "numbers", "abs": 1e-6, "rel": 1e-6, "ignore_case": True},
        ),
        (
            "case_sensitive float_absolute_tolerance 1e-3 float_relative_tolerance 0.1",
            {"type": "numbers", "abs": 1e-3, "rel": 0.1},
        ),
    ],
)
def test_flags_of_the_validator_become_a_rule(tmp_path, flags, rule):
    files = {**PACKAGE, "problem.yaml": f"name: Sum\nvalidator_flags: {flags}\n"}
    assert read(tmp_path, files).problem["expected"] == rule
    files["problem.yaml"] = "name: Sum\nproblem_format_version: 2023-07-draft\n"
    files["data/test_group.yaml"] = f"output_validator_args: [{', '.join(flags.split())}]\n"
    assert read(tmp_path, files).problem["expected"] == rule


def test_an_unknown_flag_is_refused(tmp_path):
    with pytest.raises(ValueError, match="no flag float_tolerence"):
        read(tmp_path, {**PACKAGE, "problem.yaml": "validator_flags: float_tolerence 1e-6\n"})


def test_a_validator_has_other_arguments_in_some_groups(tmp_path):
    files = {f"data/secret/{n}/1.{kind}": "1" for n in "abc" for kind in ("in", "ans")}
    files |= {"problem.yaml": "validation: custom\nvalidator_flags: strict 3\n"}
    files["data/secret/b/testdata.yaml"] = "output_validator_flags: lax\n"
    with pytest.raises(ValueError, match="own output validator"):
        read(tmp_path / "none", {**files, "problem.yaml": "name: Sum\n"})
    found = read(tmp_path, {**files, "output_validators/check.py": "print()"}).problem
    assert "args" not in found["expected"]["execute"]
    cases = {case["name"]: case["judge_args"] for case in found["groups"][0]["cases"]}
    assert cases == {"a/1": ["strict", "3"], "b/1": ["lax"], "c/1": ["strict", "3"]}


def test_constants_are_filled_in_but_not_into_tests(tmp_path):
    files = {
        **PACKAGE,
        "problem.yaml": "problem_format_version: 2023-07-draft\nconstants: {most: 100}\n",
        "statement/problem.en.md": "Up to {{most}}, not {{least}}.\n",
        "submissions/accepted/a.py": "print({{most}})",
        "output_validator/check.py": "MOST = {{most}}",
        "data/secret/9.in": "{{most}}",
        "data/secret/9.ans": "",
    }
    found = read(tmp_path, files)
    assert found.problem["statement"] == "Up to 100, not {{least}}.\n"
    assert found.programs[0].path.read_text() == "print(100)"
    (checker,) = found.problem["expected"]["source"]["files"].values()
    assert checker.read_text() == "MOST = 100"
    assert found.problem["groups"][-1]["cases"][-1]["stdin"].read_text() == "{{most}}"


@pytest.mark.parametrize("setting", ["grading: custom", "grader_flags: accept_if_any_accepted"])
def test_other_graders_are_refused(tmp_path, setting):
    with pytest.raises(ValueError, match="no other graders"):
        read(tmp_path, {**PACKAGE, "data/secret/testdata.yaml": f"{setting}\n"})


def test_the_mean_of_the_old_form_shares_the_points(tmp_path):
    names = ("a/1", "a/2", "b/1", "b/2")
    cases = {f"data/secret/{name}.{kind}": "1" for name in names for kind in ("in", "ans")}
    settings = {
        "problem.yaml": "type: scoring\n",
        "data/secret/testdata.yaml": "grader_flags: avg\n",
        "data/secret/a/testdata.yaml": "grader_flags: min\naccept_score: 100\n",
        "data/secret/b/testdata.yaml": "grader_flags: avg\naccept_score: 100\n",
    }
    found = read(tmp_path, {**cases, **settings})
    assert points(found) == {"a/1": 50, "a/2": 0, "b/1": 25, "b/2": 25}


def test_a_validator_judges_by_its_protocol(tmp_path):
    files = {
        **PACKAGE,
        "problem.yaml": "validation: custom\nvalidator_flags: strict 3\n",
        "output_validators/check/check.py": "print()",
    }
    expected = read(tmp_path, files).problem["expected"]
    assert expected == {
        "type": "program",
        "protocol": "kattis",
        "language": "python",
        "source": {"files": {"check.py": tmp_path / "output_validators/check/check.py"}},
        "execute": {"command": ["python3", "check.py"], "args": ["strict", "3"]},
    }


def test_a_checker_with_testlib_is_used_as_it_is_and_needs_no_answers(tmp_path):
    files = {"1.in": "1", "checker.cpp": '#include "testlib.h"\n'}
    with pytest.raises(ValueError, match=r"needs testlib\.h"):
        read(tmp_path, files)
    expected = read(tmp_path, {"testlib.h": ""}).problem["expected"]
    assert (expected["protocol"], expected["language"]) == ("testlib", "cpp")
    assert expected["source"]["files"].keys() == {"checker.cpp", "testlib.h"}


def test_an_interactive_validator_talks_and_its_samples_are_not_shown(tmp_path):
    files = {
        **PACKAGE,
        "problem.yaml": "validation: custom interactive\n",
        "output_validators/talk.cpp": "int main() {}",
        "data/sample/1.interaction": ">1\n<2\n",
        "problem_statement/problem.en.md": "# Guess\nA number.\n",
    }
    problem = read(tmp_path, files).problem
    assert problem["interactor"]["protocol"] == "kattis"
    assert not problem["groups"][0]["sample"]
    assert problem["statement"] == "A number.\n\n```\n>1\n<2\n```\n"


def test_a_validator_may_ask_for_more_passes(tmp_path):
    meta = "name: Sum\nproblem_format_version: 2023-07-draft\ntype: [pass-fail, multi-pass]\n"
    files = {**PACKAGE, "problem.yaml": meta, "output_validator/check.py": ""}
    assert read(tmp_path, files).problem["expected"]["passes"] == 2
    files["problem.yaml"] += "limits: {validation_passes: 5}\n"
    assert read(tmp_path, files).problem["expected"]["passes"] == 5


def test_a_custom_validator_that_is_missing_is_refused(tmp_path):
    with pytest.raises(ValueError, match="has no validator"):
        read(tmp_path, {**PACKAGE, "problem.yaml": "validation: custom\n"})


def test_groups_of_the_old_form_have_their_points(tmp_path):
    cases = {
        f"data/secret/{name}.{kind}": "1"
        for name in ("a/1", "a/2", "b/1")
        for kind in ("in", "ans")
    }
    settings = {
        "problem.yaml": "type: scoring\n",
        "data/testdata.yaml": "grader_flags: ignore_sample\n",
        "data/secret/testdata.yaml": "grader_flags: sum\n",
        "data/secret/a/testdata.yaml": "grader_flags: min\naccept_score: 30\n",
        "data/secret/b/testdata.yaml": "grader_flags: sum\naccept_score: 5\n",
    }
    found = read(tmp_path, {**cases, **settings})
    assert points(found) == {"a/1": 30, "a/2": 0, "b/1": 5}


def test_groups_of_the_new_form_share_what_is_left(tmp_path):
    names = ("a/1", "a/2", "b/1", "c/1", "c/2")
    cases = {f"data/secret/{name}.{kind}": "1" for name in names for kind in ("in", "ans")}
    settings = {
        "problem.yaml": "type: scoring\nproblem_format_version: 2023-07-draft\n",
        "data/secret/a/test_group.yaml": "scoring: {score: 20}\n",
        "data/secret/c/test_group.yaml": "scoring: {aggregation: sum}\n",
    }
    assert points(read(tmp_path, {**cases, **settings})) == {
        "a/1": 20,
        "a/2": 0,
        "b/1": 40,
        "c/1": 20,
        "c/2": 20,
    }


def test_tests_that_must_pass_before_are_judged_with_a_group(tmp_path):
    needs = "scoring: {require_pass: [secret/a], score: 60}\n"
    cases = {f"data/secret/{name}.{kind}": "1" for name in ("a/1", "b/1") for kind in ("in", "ans")}
    meta = "type: scoring\nproblem_format_version: 2023-07-draft\n"
    found = read(tmp_path, {**cases, "problem.yaml": meta, "data/secret/b/test_group.yaml": needs})
    group = found.problem["groups"][-1]
    assert [case["name"] for case in group["cases"]] == ["a/1", "b/1"]
    assert [one["points"] for one in found.problem["groups"]][-2:] == [40, 60]


def test_a_written_time_limit_holds_and_another_follows_from_the_accepted_programs(tmp_path):
    found = read(tmp_path, PACKAGE)
    assert "limits" not in found.problem
    assert [found.time_limit(seconds) for seconds in (0.01, 0.5, 1)] == [1, 3, 5]
    new = "problem_format_version: 2023-07-draft\nname: Sum\nlimits: "
    found = read(tmp_path, {"problem.yaml": new + "{time_resolution: 0.1}\n"})
    assert found.time_limit(0.21) == pytest.approx(0.5)
    found = read(tmp_path, {"problem.yaml": new + "{time_limit: 2.5, memory: 256}\n"})
    assert found.time_factor == 0
    assert found.problem["limits"] == {"cpu": 2.5, "wall": 17.5, "memory": 256 << 20}
    found = read(tmp_path, {"problem.yaml": "name: Sum\n", ".timelimit": "4\n"})
    assert found.problem["limits"]["cpu"] == 4
    (tmp_path / ".timelimit").unlink()
    found = read(tmp_path, {"domjudge-problem.ini": "short-name = sum\ntimelimit='3'\n"})
    assert found.problem["limits"]["cpu"] == 3


def test_a_statement_in_latex_becomes_markdown_with_its_title(tmp_path):
    if find_spec("pylatexenc") is None:
        absent("pylatexenc is not there. make setup installs it.")
    text = "\\problemname{A \\emph{nice} sum}\nPrint $a_1 \\le 5$.\n\\section*{Input}\nNumbers.\n"
    files = {
        **TESTS,
        "problem_statement/problem.en.tex": text,
        "problem_statement/problem.sv.md": "x",
    }
    problem = read(tmp_path, files).problem
    assert (problem["title"], problem["statement"]) == (
        "A *nice* sum",
        "Print $a_1 \\le 5$.\n\n## Input\n\nNumbers.\n",
    )


def test_accord_yaml_says_what_packages_have_no_word_for(tmp_path):
    own = "closes: 2026-12-24T18:00+00:00\nshow: score\nlimits: {cpu: 2}\nexpected: {type: lines}\n"
    found = read(tmp_path, {**PACKAGE, "accord.yaml": own})
    assert found.problem["closes"] == 1798135200
    assert found.problem["show"] == "score"
    assert found.problem["limits"] == {"cpu": 2}
    assert found.problem["expected"] == {"type": "lines"}
    assert found.time_factor == 0


def test_programs_come_with_the_end_that_they_must_have(tmp_path):
    names = ["accepted/a.py", "time_limit_exceeded/slow/main.c"]
    found = read(tmp_path, {**PACKAGE, **{f"submissions/{name}": "" for name in names}})
    assert [(one.end, one.path.name) for one in found.programs] == [
        ("accepted", "a.py"),
        ("time_limit_exceeded", "slow"),
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("name: [", "is not valid YAML"),
        ("- name", "must hold names with values"),
        ("name: !!python/object/apply:os.getcwd []", "is not valid YAML"),
        ("type: submit-answer", "does not support submit-answer"),
    ],
)
def test_a_wrong_problem_yaml_is_refused(tmp_path, text, said):
    with pytest.raises(ValueError, match=said):
        read(tmp_path, {**PACKAGE, "problem.yaml": text})
