"""Reading problem directories: plain test case files and Kattis packages."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

import pytest

from accord.cli.errors import CliError
from accord.cli.user.run import program_fields
from accord.client import load_cases, read_package
from accord.client.problems.kattis import ProblemPackage
from tests.support.missing_dependency import skip_missing_dependency


def write(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def read(root: Path, files: dict[str, str]) -> ProblemPackage:
    return read_package(write(root, files))


CASE_FILES = {
    "data/sample/1.in": "1 2\n",
    "data/sample/1.ans": "3\n",
    "data/secret/1.in": "2 2\n",
    "data/secret/1.ans": "4\n",
}
PACKAGE = {**CASE_FILES, "problem.yaml": "name: Sum\n"}


def points_by_case(package: ProblemPackage) -> dict[str, float]:
    """Map test case names to points. An all-or-nothing group's points go to its first test case."""
    points: dict[str, float] = {}
    for group in package.problem["groups"]:
        for number, case in enumerate(group["cases"]):
            case_points = (
                group["points"] * (number == 0) if "points" in group else case.get("points", 1)
            )
            points[case["name"]] = case_points
    return points


def test_plain_directory_gives_one_point_per_case(tmp_path):
    files = {f"{n}.{kind}": str(n) for n in (10, 2) for kind in ("in", "out")}
    package = read(tmp_path, {**files, "sample/1.in": "1", "sample/1.a": "1"})
    assert points_by_case(package) == {"sample/1": 0, "2": 1, "10": 1}
    sample, hidden = package.problem["groups"]
    assert sample["sample"]
    assert not hidden.get("sample")
    assert hidden["cases"][0]["expected"] == tmp_path / "2.out"


def test_cases_may_be_in_a_tests_subdirectory(tmp_path):
    package = read(
        tmp_path, {"tests/1.in": "1", "tests/1.ans": "1", "statement.md": "# One\nPrint it.\n"}
    )
    assert (package.problem["title"], points_by_case(package)) == ("One", {"1": 1})


@pytest.mark.parametrize("name", ["1.in", "secret/1.in", "data/secret/1.in"])
def test_input_without_expected_output_is_rejected(tmp_path, name):
    write(tmp_path, {name: "1"})
    with pytest.raises(ValueError, match=r"1\.in has no answer\. Add 1\.ans\."):
        read_package(tmp_path)


def test_case_directory_requires_expected_outputs_by_default(tmp_path):
    write(tmp_path, {"1.in": "1", "1.ans": "2", "2.in": "3"})
    with pytest.raises(ValueError, match=r"2\.in has no answer"):
        load_cases(tmp_path)
    assert load_cases(tmp_path, allow_missing_expected=True) == [
        {"name": "1", "stdin": b"1", "expected": b"2"},
        {"name": "2", "stdin": b"3"},
    ]


def test_expected_output_without_input_is_rejected(tmp_path):
    with pytest.raises(ValueError, match=r"1\.ans has no input"):
        read(tmp_path, {"1.ans": "1", "2.in": "1", "2.ans": "1"})


@pytest.mark.parametrize("files", [{"readme": ""}, {"sample/1.in": "", "sample/1.ans": ""}])
def test_directory_without_hidden_cases_is_rejected(tmp_path, files):
    with pytest.raises(ValueError, match="has no tests"):
        read(tmp_path, files)


def test_pass_fail_package_gives_one_point_in_total(tmp_path):
    package = read(tmp_path, {**PACKAGE, "data/secret/big/2.in": "", "data/secret/big/2.ans": ""})
    assert points_by_case(package) == {"sample/1": 0, "1": 1, "big/2": 0}
    assert package.problem["title"] == "Sum"
    assert package.problem["stop_at_failure"]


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
def test_validator_flags_become_a_comparison_rule(tmp_path, flags, rule):
    files = {**PACKAGE, "problem.yaml": f"name: Sum\nvalidator_flags: {flags}\n"}
    assert read(tmp_path, files).problem["expected"] == rule
    files["problem.yaml"] = "name: Sum\nproblem_format_version: 2023-07-draft\n"
    files["data/test_group.yaml"] = f"output_validator_args: [{', '.join(flags.split())}]\n"
    assert read(tmp_path, files).problem["expected"] == rule


def test_an_unknown_flag_is_refused(tmp_path):
    with pytest.raises(ValueError, match="no flag float_tolerence"):
        read(tmp_path, {**PACKAGE, "problem.yaml": "validator_flags: float_tolerence 1e-6\n"})


def test_groups_can_override_validator_arguments(tmp_path):
    files = {f"data/secret/{n}/1.{kind}": "1" for n in "abc" for kind in ("in", "ans")}
    files |= {"problem.yaml": "validation: custom\nvalidator_flags: strict 3\n"}
    files["data/secret/b/testdata.yaml"] = "output_validator_flags: lax\n"
    with pytest.raises(ValueError, match="custom output validator"):
        read(tmp_path / "none", {**files, "problem.yaml": "name: Sum\n"})
    problem = read(tmp_path, {**files, "output_validators/check.py": "print()"}).problem
    assert "args" not in problem["expected"]["execute"]
    cases = {case["name"]: case["checker_args"] for case in problem["groups"][0]["cases"]}
    assert cases == {"a/1": ["strict", "3"], "b/1": ["lax"], "c/1": ["strict", "3"]}


def test_constants_are_substituted_everywhere_except_in_cases(tmp_path):
    files = {
        **PACKAGE,
        "problem.yaml": "problem_format_version: 2023-07-draft\nconstants: {most: 100}\n",
        "statement/problem.en.md": "Up to {{most}}, not {{least}}.\n",
        "submissions/accepted/a.py": "print({{most}})",
        "output_validator/check.py": "MOST = {{most}}",
        "data/secret/9.in": "{{most}}",
        "data/secret/9.ans": "",
    }
    package = read(tmp_path, files)
    assert package.problem["statement"] == "Up to 100, not {{least}}.\n"
    assert package.programs[0].path.read_text() == "print(100)"
    (checker,) = package.problem["expected"]["source"]["files"].values()
    assert checker.read_text() == "MOST = 100"
    assert package.problem["groups"][-1]["cases"][-1]["stdin"].read_text() == "{{most}}"


@pytest.mark.parametrize("setting", ["grading: custom", "grader_flags: accept_if_any_accepted"])
def test_other_graders_are_refused(tmp_path, setting):
    with pytest.raises(ValueError, match="only the default grader"):
        read(tmp_path, {**PACKAGE, "data/secret/testdata.yaml": f"{setting}\n"})


def test_legacy_avg_grader_splits_the_points(tmp_path):
    names = ("a/1", "a/2", "b/1", "b/2")
    cases = {f"data/secret/{name}.{kind}": "1" for name in names for kind in ("in", "ans")}
    settings = {
        "problem.yaml": "type: scoring\n",
        "data/secret/testdata.yaml": "grader_flags: avg\n",
        "data/secret/a/testdata.yaml": "grader_flags: min\naccept_score: 100\n",
        "data/secret/b/testdata.yaml": "grader_flags: avg\naccept_score: 100\n",
    }
    package = read(tmp_path, {**cases, **settings})
    assert points_by_case(package) == {"a/1": 50, "a/2": 0, "b/1": 25, "b/2": 25}


def test_output_validator_uses_the_kattis_protocol(tmp_path):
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


def test_testlib_checker_is_used_unchanged_and_needs_no_expected_outputs(tmp_path):
    files = {"1.in": "1", "checker.cpp": '#include "testlib.h"\n'}
    with pytest.raises(ValueError, match=r"needs testlib\.h"):
        read(tmp_path, files)
    expected = read(tmp_path, {"testlib.h": ""}).problem["expected"]
    assert (expected["protocol"], expected["language"]) == ("testlib", "cpp")
    assert expected["source"]["files"].keys() == {"checker.cpp", "testlib.h"}


def test_interactive_validator_becomes_an_interactor_and_samples_are_hidden(tmp_path):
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


def test_legacy_groups_score_by_accept_score(tmp_path):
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
    package = read(tmp_path, {**cases, **settings})
    assert points_by_case(package) == {"a/1": 30, "a/2": 0, "b/1": 5}


def test_groups_without_a_score_share_the_remaining_points(tmp_path):
    names = ("a/1", "a/2", "b/1", "c/1", "c/2")
    cases = {f"data/secret/{name}.{kind}": "1" for name in names for kind in ("in", "ans")}
    settings = {
        "problem.yaml": "type: scoring\nproblem_format_version: 2023-07-draft\n",
        "data/secret/a/test_group.yaml": "scoring: {score: 20}\n",
        "data/secret/c/test_group.yaml": "scoring: {aggregation: sum}\n",
    }
    assert points_by_case(read(tmp_path, {**cases, **settings})) == {
        "a/1": 20,
        "a/2": 0,
        "b/1": 40,
        "c/1": 20,
        "c/2": 20,
    }


def test_require_pass_adds_the_required_cases_to_the_group(tmp_path):
    needs = "scoring: {require_pass: [secret/a], score: 60}\n"
    cases = {f"data/secret/{name}.{kind}": "1" for name in ("a/1", "b/1") for kind in ("in", "ans")}
    meta = "type: scoring\nproblem_format_version: 2023-07-draft\n"
    package = read(
        tmp_path, {**cases, "problem.yaml": meta, "data/secret/b/test_group.yaml": needs}
    )
    group = package.problem["groups"][-1]
    assert [case["name"] for case in group["cases"]] == ["a/1", "b/1"]
    assert [one["points"] for one in package.problem["groups"]][-2:] == [40, 60]


def test_time_limit_is_explicit_or_derived_from_accepted_solutions(tmp_path):
    package = read(tmp_path, PACKAGE)
    assert "limits" not in package.problem
    assert [package.time_limit(seconds) for seconds in (0.01, 0.5, 1)] == [1, 3, 5]
    new = "problem_format_version: 2023-07-draft\nname: Sum\nlimits: "
    package = read(tmp_path, {"problem.yaml": new + "{time_resolution: 0.1}\n"})
    assert package.time_limit(0.21) == pytest.approx(0.5)
    package = read(tmp_path, {"problem.yaml": new + "{time_limit: 2.5, memory: 256}\n"})
    assert package.time_multiplier == 0
    assert package.problem["limits"] == {"cpu": 2.5, "memory": 256 << 20}
    package = read(tmp_path, {"problem.yaml": "name: Sum\n", ".timelimit": "4\n"})
    assert package.problem["limits"]["cpu"] == 4
    (tmp_path / ".timelimit").unlink()
    package = read(tmp_path, {"domjudge-problem.ini": "short-name = sum\ntimelimit='3'\n"})
    assert package.problem["limits"]["cpu"] == 3


def test_a_statement_in_latex_becomes_markdown_with_its_title(tmp_path):
    if find_spec("pylatexenc") is None:
        skip_missing_dependency("pylatexenc is not there. make setup installs it.")
    text = "\\problemname{A \\emph{nice} sum}\nPrint $a_1 \\le 5$.\n\\section*{Input}\nNumbers.\n"
    files = {
        **CASE_FILES,
        "problem_statement/problem.en.tex": text,
        "problem_statement/problem.sv.md": "x",
    }
    problem = read(tmp_path, files).problem
    assert (problem["title"], problem["statement"]) == (
        "A *nice* sum",
        "Print $a_1 \\le 5$.\n\n## Input\n\nNumbers.\n",
    )


def test_accord_yaml_adds_settings_the_package_format_lacks(tmp_path):
    own = "closes: 2026-12-24T18:00+00:00\nshow: score\nlimits: {cpu: 2}\nexpected: {type: lines}\n"
    package = read(tmp_path, {**PACKAGE, "accord.yaml": own})
    assert package.problem["closes"] == 1798135200
    assert package.problem["show"] == "score"
    assert package.problem["limits"] == {"cpu": 2}
    assert package.problem["expected"] == {"type": "lines"}
    assert package.time_multiplier == 0


def test_example_submissions_carry_their_expected_verdict(tmp_path):
    names = ["accepted/a.py", "time_limit_exceeded/slow/main.c"]
    package = read(tmp_path, {**PACKAGE, **{f"submissions/{name}": "" for name in names}})
    assert [(program.category, program.path.name) for program in package.programs] == [
        ("accepted", "a.py"),
        ("time_limit_exceeded", "slow"),
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: [", "is not valid YAML"),
        ("- name", "must be a YAML mapping"),
        ("name: !!python/object/apply:os.getcwd []", "is not valid YAML"),
        ("type: submit-answer", "does not support submit-answer"),
    ],
)
def test_invalid_problem_yaml_is_rejected(tmp_path, text, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, {**PACKAGE, "problem.yaml": text})


@pytest.mark.parametrize("constants", ["", "constants: {a: 1}\n"])
@pytest.mark.parametrize(
    ("link", "target"),
    [
        ("data/sample/2.in", "../../../private/1.in"),
        ("data/secret/more", "../../../private"),
        ("problem.md", "../private/1.in"),
        ("include/python/.a", "../../../private/1.in"),
        ("submissions/accepted/a.py", "../../../private/1.in"),
        (".timelimit", "../private/1.in"),
        ("problem.md", ".git/config"),
        ("data/secret/loop", ".."),
    ],
)
def test_link_that_leaves_the_package_is_refused(
    tmp_path: Path, link: str, target: str, constants: str
) -> None:
    write(tmp_path / "private", {"1.in": "private", "1.ans": "private"})
    files = {**CASE_FILES, "problem.yaml": f"name: Sum\n{constants}", ".git/config": "password"}
    root = write(tmp_path / "sum", files)
    (root / link).parent.mkdir(parents=True, exist_ok=True)
    (root / link).symlink_to(target)
    with pytest.raises(ValueError, match="is a link to"):
        read_package(root)


def test_links_within_the_package_are_followed(tmp_path: Path) -> None:
    root = write(tmp_path, {**PACKAGE, ".venv/a": ""})
    (root / ".venv/python").symlink_to("/usr/bin/python3")
    (root / "data/secret/again").symlink_to("../sample")
    assert len(read_package(root).problem["groups"][1]["cases"]) == 2


def test_settings_cannot_name_a_directory_outside_the_package(tmp_path: Path) -> None:
    write(tmp_path / "exam", {"1.in": "private", "1.ans": "private"})
    files = {
        **CASE_FILES,
        "problem.yaml": "problem_format_version: 2023-07\ntype: scoring\n",
        "data/secret/testdata.yaml": "scoring: {aggregation: min, require_pass: ../../exam}",
    }
    with pytest.raises(ValueError, match="require_pass must name"):
        read(tmp_path / "sum", files)


def test_link_that_leaves_a_directory_of_test_cases_or_a_program_is_refused(tmp_path: Path) -> None:
    write(tmp_path, {"private": "", "a/1.ans": "", "a/main.py": ""})
    (tmp_path / "a/1.in").symlink_to("../private")
    with pytest.raises(ValueError, match="is a link to"):
        load_cases(tmp_path / "a")
    with pytest.raises(CliError, match="is a link to"):
        program_fields(str(tmp_path / "a"), None, None, None)
