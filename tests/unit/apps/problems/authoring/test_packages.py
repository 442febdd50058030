"""Reading problem directories: plain test case files, and Kattis, DOMjudge and Polygon packages."""

from __future__ import annotations

import zipfile
from pathlib import Path

import msgspec
import pytest

from accord.apps.problems.authoring.packages.model import ProblemPackage
from accord.apps.problems.authoring.packages.package import read_package
from accord.cli.errors import CliError
from accord.cli.user.run import program_fields
from accord.client import load_cases
from accord.client.files.programs import SUFFIXES_BY_LANGUAGE
from accord.core.grading.checks import CheckResult
from accord.core.grading.groups import Scorer, full_scores
from accord.core.grading.groups import TestGroup as Group
from accord.core.model.languages import PRESETS
from accord.core.model.result import Verdict
from accord.core.model.spec import Case
from tests.support.packages import case_files
from tests.support.packages import write_files as write


def read(root: Path, files: dict[str, str]) -> ProblemPackage:
    return read_package(write(root, files))


CASE_FILES = {
    "data/sample/1.in": "1 2\n",
    "data/sample/1.ans": "3\n",
    "data/secret/1.in": "2 2\n",
    "data/secret/1.ans": "4\n",
}
PACKAGE = {**CASE_FILES, "problem.yaml": "name: Sum\n"}
CURRENT = "problem_format_version: 2025-09\n"
SCORING = "type: scoring\n"


def cases_of(package: ProblemPackage) -> dict[str, dict[str, object]]:
    return {
        case["name"]: case for group in package.problem["groups"] for case in group.get("cases", ())
    }


def score(package: ProblemPackage, *failing: str) -> tuple[float, float]:
    """Return the score of a program that fails these test cases, and the full score."""
    documents = package.problem["groups"]
    groups = [msgspec.convert({**g, "number": len(g.get("cases", ()))}, Group) for g in documents]
    cases = [
        Case(name=c["name"], points=c.get("points", 1))
        for g in documents
        for c in g.get("cases", ())
    ]
    scorer = Scorer(groups, cases)
    while isinstance(index := scorer.needs, int):
        scorer.advance(
            CheckResult(Verdict.WRONG_ANSWER if cases[index].name in failing else Verdict.OK)
        )
    return scorer.grade.points, full_scores(groups, cases)[0]


def test_plain_directory_honours_the_settings_and_files_of_a_test_case(tmp_path):
    files = {"1.in": "", "1.ans": "", "1.files/tests/a.in": "hi"}
    files["1.yaml"] = "args: [no, 010, 1.50, 'a b', '']\nexit_code: 2"
    package = read(tmp_path, {f"secret/{name}": text for name, text in files.items()})

    (case,) = cases_of(package).values()
    assert (case["args"], case["exit_code"]) == (["no", "010", "1.50", "a b", ""], 2)
    assert case["files"] == {"tests/a.in": tmp_path / "secret/1.files/tests/a.in"}
    with pytest.raises(ValueError, match=r"1\.yaml would be ignored"):
        load_cases(tmp_path / "secret")


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"1.yaml": "arguments: [a]"}, "arguments is not a key"),
        ({"1.yaml": "args: a 'b c'"}, "args must be a list"),
        ({"1.yaml": "exit_code: -1"}, "exit_code must be a number"),
        ({"1.rc": "1"}, "1.rc would be ignored"),
        ({"2.yaml": "args: [a]", "2.out": ""}, "Add 2.in"),
    ],
)
def test_plain_directory_refuses_settings_that_it_would_ignore(tmp_path, files, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, {"1.in": "", "1.ans": "", **files})


def test_plain_directory_gives_one_point_per_case(tmp_path):
    files = {f"{n}.{kind}": str(n) for n in (10, 2) for kind in ("in", "out")}
    package = read(tmp_path, {**files, "sample/1.in": "1", "sample/1.a": "1"})
    assert list(cases_of(package)) == ["sample/1", "2", "10"]
    assert score(package, "2") == (1, 2)
    sample, hidden = package.problem["groups"]
    assert sample["sample"]
    assert not hidden.get("sample")
    assert hidden["cases"][0]["expected"] == tmp_path / "2.out"


def test_cases_may_be_in_a_tests_subdirectory(tmp_path):
    package = read(
        tmp_path, {"tests/1.in": "1", "tests/1.ans": "1", "statement.md": "# One\nPrint it.\n"}
    )
    assert (package.problem["title"], list(cases_of(package))) == ("One", ["1"])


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


@pytest.mark.parametrize("meta", ["name: Sum\n", CURRENT])
def test_pass_fail_package_gives_one_point_for_all_cases_in_lexicographic_order(tmp_path, meta):
    names = ["sample/1", "secret/10", "secret/2", "secret/big/1", "secret/small"]
    package = read(tmp_path, {**case_files(*names), "problem.yaml": meta})
    assert list(cases_of(package)) == [name.removeprefix("secret/") for name in names]
    assert [score(package, *failing) for failing in ((), ("sample/1",), ("small",))] == [
        (1, 1),
        (0, 1),
        (0, 1),
    ]


def test_validator_flags_of_a_group_add_to_those_of_the_problem(tmp_path):
    files = {
        **case_files("secret/a/1", "secret/b/1"),
        "problem.yaml": "validator_flags: case_sensitive\n",
        "data/secret/b/testdata.yaml": "output_validator_flags: float_tolerance 1e-6\n",
    }
    package = read(tmp_path, files)
    assert package.problem["expected"] == {"type": "kattis", "args": ["case_sensitive"]}
    args = [case.get("checker_args") for case in cases_of(package).values()]
    assert args == [None, ["float_tolerance", "1e-6"]]


def test_a_case_has_its_own_arguments_and_files(tmp_path):
    files = {
        **case_files("secret/1", "secret/2"),
        "problem.yaml": CURRENT,
        "data/secret/test_group.yaml": "args: [all]\n",
        "data/secret/2.yaml": "args: [two words]\n",
        "data/secret/2.files/in/a.txt": "",
    }
    first, second = cases_of(read(tmp_path, files)).values()
    assert (first["args"], second["args"]) == (["all"], ["two words"])
    assert second["files"] == {"in/a.txt": tmp_path / "data/secret/2.files/in/a.txt"}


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


def test_output_validator_uses_the_kattis_protocol(tmp_path):
    files = {
        **PACKAGE,
        "problem.yaml": "validation: custom\nvalidator_flags: strict 3\n",
        "output_validators/check/check.py": "print()",
    }
    expected = read(tmp_path, files).problem["expected"]
    assert (expected["protocol"], expected["language"]) == ("kattis", "python")
    assert expected["execute"]["command"] == ["python3", "check.py"]
    assert expected["execute"]["args"] == ["strict", "3"]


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
    assert not any(group["sample"] for group in problem["groups"])
    assert problem["statement"] == "A number.\n\n```\n>1\n<2\n```\n"


def test_a_validator_may_ask_for_more_passes(tmp_path):
    meta = "name: Sum\nproblem_format_version: 2023-07-draft\ntype: [pass-fail, multi-pass]\n"
    files = {**PACKAGE, "problem.yaml": meta, "output_validator/check.py": ""}
    assert read(tmp_path, files).problem["expected"]["passes"] == 2
    files["problem.yaml"] += "limits: {validation_passes: 5}\n"
    assert read(tmp_path, files).problem["expected"]["passes"] == 5


def test_legacy_settings_are_inherited_key_by_key(tmp_path):
    files = {
        **case_files("sample/1", "secret/a/x/1", "secret/a/x/2", "secret/b/1", "secret/b/2"),
        "problem.yaml": SCORING,
        "data/testdata.yaml": "on_reject: continue\ngrader_flags: ignore_sample\n",
        "data/secret/testdata.yaml": "grader_flags: sum\naccept_score: 20\n",
        "data/secret/a/x/testdata.yaml": "on_reject: break\n",
        "data/secret/b/testdata.yaml": "grader_flags: min\naccept_score: 60\n",
    }
    package = read(tmp_path, files)
    assert [score(package, name)[0] for name in ("sample/1", "a/x/1", "a/x/2", "b/2")] == [
        100,
        60,
        80,
        40,
    ]


def test_groups_of_2025_09_score_by_max_score_aggregation_and_requirements(tmp_path):
    names = ("sample/1", "secret/a/1", "secret/a/more/2", "secret/b/1", "secret/b/2", "secret/c/1")
    files = {
        **case_files(*names),
        "problem.yaml": CURRENT + SCORING,
        "data/secret/a/test_group.yaml": "max_score: 10\n",
        "data/secret/b/test_group.yaml": "max_score: 60\nscore_aggregation: sum\n",
        "data/secret/c/test_group.yaml": "max_score: 30\nrequire_pass: [sample, secret/a]\n",
    }
    package = read(tmp_path, files)
    assert score(package) == (100, 100)
    assert [score(package, name)[0] for name in ("sample/1", "a/more/2", "b/1")] == [70, 60, 70]


def test_in_a_draft_groups_without_a_score_share_the_remaining_points(tmp_path):
    files = {
        **case_files("secret/a/1", "secret/b/1", "secret/c/1", "secret/c/2"),
        "problem.yaml": "type: scoring\nproblem_format_version: 2023-07-draft\n",
        "data/secret/a/test_group.yaml": "scoring: {score: 20}\n",
        "data/secret/c/test_group.yaml": "scoring: {aggregation: sum}\n",
    }
    package = read(tmp_path, files)
    assert [score(package, name)[0] for name in ("a/1", "b/1", "c/1")] == [80, 60, 80]


@pytest.mark.parametrize(
    ("meta", "path", "text", "message"),
    [
        ("validation: custom", "a", "", "has no validator"),
        ("name: Sum", "output_validators/v.py", "", "validation is missing"),
        ("limits: {memroy: 5}", "a", "", "Change it to memory"),
        ("limits: {memory: lots}", "a", "", "memory must be a number"),
        ("limits: {compilation_time: 600}", "a", "", "more than the 60"),
        ("time_limit: 5", "a", "", "belongs under limits"),
        ("validatior_flags: x", "a", "", "Change it to validator_flags"),
        ("problem_format_version: 2031-01", "a", "", "must be one of 2025-09"),
        (SCORING + "grading: {objective: min}", "a", "", "objective must be max"),
        (SCORING, "data/secret/testdata.yaml", "accept_scores: 5", "Change it to accept_score"),
        (SCORING, "data/secret/testdata.yaml", "max_score: 5", "max_score is not a key"),
        (SCORING, "data/secret/testdata.yaml", "grader_flags: mean", "cannot contain mean"),
        (SCORING, "data/secret/testdata.yaml", "grading: custom", "has no program for it"),
        (SCORING, "data/secret/testdata.yaml", "range: 100 0", "the lowest and the highest"),
        ("", "accord.yaml", "files: &a {x: *a}", "Remove its aliases"),
        (SCORING, "data/extra/1.in", "", "would not be judged"),
        (SCORING, "domjudge-problem.ini", "time_limit = 3", "Change it to timelimit"),
        (CURRENT, "data/secret/test_group.yaml", "max_score: 5", "needs type: scoring"),
        (CURRENT, "data/secret/1.yaml", "arg: [1]", "Change it to args"),
        (CURRENT, "static_validator/v.py", "", "static validators"),
        (CURRENT, "submissions/submissions.yaml", "accepted: {permited: [AC]}", "to permitted"),
        (CURRENT, "submissions/submissions.yaml", "accepted: {secret/x: {}}", "matches no test"),
        (CURRENT + SCORING, "data/secret/test_group.yaml", "on_reject: break", "is not a key"),
        (
            CURRENT + SCORING,
            "data/secret/test_group.yaml",
            "require_pass: ../x",
            "must name sample",
        ),
        (
            CURRENT + SCORING,
            "data/secret/test_group.yaml",
            "max_score: unbounded",
            "writes score.txt",
        ),
        (CURRENT + SCORING, "data/secret/a/test_group.yaml", "max_score: 101", "add up to 101"),
        (CURRENT + SCORING, "data/secret/a/test_group.yaml", "", "secret is bounded"),
    ],
)
def test_what_cannot_be_judged_as_written_is_refused(tmp_path, meta, path, text, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, {**CASE_FILES, "problem.yaml": meta, path: text})


def test_an_unknown_key_that_cannot_affect_the_score_is_a_warning(tmp_path):
    package = read(tmp_path, {**CASE_FILES, "problem.yaml": "difficulty: 3\n"})
    assert package.notes == ["difficulty in problem.yaml has no effect."]


def test_time_limit_is_explicit_or_derived_from_accepted_solutions(tmp_path):
    package = read(tmp_path, PACKAGE)
    assert "cpu" not in package.problem["limits"]
    assert [package.timing.time_limit(seconds) for seconds in (0.01, 0.5, 1)] == [1, 3, 5]
    package = read(tmp_path, {"problem.yaml": CURRENT + "limits: {time_resolution: 0.1}\n"})
    assert package.timing.time_limit(0.21) == 0.5
    package = read(tmp_path, {"problem.yaml": CURRENT + "limits: {time_limit: 2.5, memory: 256}\n"})
    assert repr(package.problem["limits"]) == repr({"memory": 256 << 20, "cpu": 2.5})
    package = read(tmp_path, {"problem.yaml": "name: Sum\n", ".timelimit": "4\n"})
    assert package.problem["limits"]["cpu"] == 4
    (tmp_path / ".timelimit").unlink()
    package = read(tmp_path, {"domjudge-problem.ini": "timelimit='3' ; seconds\ncolor='#ff0900'\n"})
    assert package.problem["limits"]["cpu"] == 3


def test_included_code_names_its_driver_and_the_file_that_it_imports(tmp_path):
    files = {
        **PACKAGE,
        "include/default/words.txt": "",
        "include/python3/grader.py": "import sys\nimport twice\n",
        "include/cpp/twice.h": "int twice(int);",
        "include/java/Run.java": "class Run { public static void main(String[] a) {} }",
        "submissions/accepted/other.py": "",
        "submissions/accepted/twice.py": "",
    }
    problem = read(tmp_path, files).problem
    assert problem["files"].keys() == {"words.txt"}
    drivers = {
        name: (c["main"], c.get("submission_name")) for name, c in problem["include"].items()
    }
    assert drivers == {
        "cpp": ("", None),
        "java": ("Run.java", None),
        "python": ("grader.py", "twice.py"),
    }


def zip_files(path: Path, files: dict[str, str], links: dict[str, str]) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        for name, target in links.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o120777 << 16
            archive.writestr(entry, target)
        for name, text in files.items():
            archive.writestr(name, text)
    return path


@pytest.mark.parametrize("prefix", ["", "sum/"])
def test_a_zipped_package_is_read_with_its_links(tmp_path, prefix):
    files = {prefix + name: text for name, text in PACKAGE.items()} | {"__MACOSX/._sum": ""}
    archive = zip_files(tmp_path / "sum.kpp", files, {f"{prefix}data/secret/again": "../sample"})
    assert list(cases_of(read_package(archive))) == ["sample/1", "1", "again/1"]


@pytest.mark.parametrize(
    ("files", "links", "message"),
    [
        ({"../out": ""}, {}, "leaves the package"),
        ({}, {"a": "../..", "a/out": "x"}, "leaves the package"),
        ({}, {"data/secret/2.in": "/etc/passwd"}, r"sum\.zip/data/secret/2\.in is a link to"),
    ],
)
def test_a_zipped_package_reaches_nothing_outside_it(tmp_path, files, links, message):
    archive = zip_files(tmp_path / "sum.zip", PACKAGE | files, links)
    with pytest.raises(ValueError, match=message):
        read_package(archive, tmp_path / "scratch")
    assert not list(tmp_path.rglob("out"))


def test_a_file_that_is_no_archive_is_refused(tmp_path):
    with pytest.raises(ValueError, match="cannot be unpacked"):
        read_package(write(tmp_path, PACKAGE) / "problem.yaml")


POLYGON_XML = """<problem><names><name language="english" value="Sum"/></names>
<judging input-file="in.txt" output-file="out.txt"><testset name="tests">
<time-limit>1500</time-limit><memory-limit>67108864</memory-limit>
<input-path-pattern>tests/%02d</input-path-pattern><answer-path-pattern>tests/%02d.a</answer-path-pattern>
<tests><test sample="true" group="0"/><test group="b"/><test group="a" points="4"/>
<test group="a" points="6"/></tests>
<groups><group name="a" points-policy="each-test"/><group name="b" points="90" points-policy="complete-group">
<dependencies><dependency group="a"/></dependencies></group></groups></testset></judging>
<assets><checker type="testlib"><source path="files/check.cpp"/></checker><solutions>
<solution tag="main"><source path="a.py" type="python.3"/></solution>
<solution tag="do-not-run"><source path="b.py" type="python.3"/></solution></solutions></assets></problem>"""
POLYGON = {
    "problem.xml": POLYGON_XML,
    **dict.fromkeys(("files/check.cpp", "files/testlib.h", "a.py"), ""),
    **{f"tests/0{number}{suffix}": "" for number in range(1, 5) for suffix in ("", ".a")},
}


def test_a_polygon_package_gives_limits_groups_and_solutions(tmp_path):
    package = read(tmp_path, POLYGON)
    problem = package.problem
    assert (problem["title"], problem["limits"]["cpu"], problem["limits"]["memory"]) == (
        "Sum",
        1.5,
        64 << 20,
    )
    assert (problem["expected"]["protocol"], problem["expected"]["file"]) == ("testlib", "out.txt")
    assert cases_of(package)["1"]["files"] == {"in.txt": tmp_path / "tests/01"}
    assert [score(package, name) for name in "123"] == [(100, 100), (10, 100), (6, 100)]
    assert [(example.name, example.language) for example in package.programs] == [
        ("a.py", "python")
    ]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("tests/%02d.a", "answers/%02d", "Download the full package"),
        ("files/check.cpp", "../check.cpp", "not part of the package"),
        ("<problem>", '<!DOCTYPE p [<!ENTITY a "b">]><problem>', "DOCTYPE"),
        ('dependency group="a"', 'dependency group="b"', "in a circle"),
        ("</problem>", "", "not valid XML"),
    ],
)
def test_an_incomplete_or_hostile_polygon_package_is_refused(tmp_path, old, new, message):
    with pytest.raises(ValueError, match=message):
        read(tmp_path, {**POLYGON, "problem.xml": POLYGON_XML.replace(old, new)})


def test_accord_yaml_adds_settings_the_package_format_lacks(tmp_path):
    own = "show: score\nlimits: {cpu: 2}\nexpected: {type: lines}\n"
    package = read(tmp_path, {**PACKAGE, "accord.yaml": own})
    assert package.problem["show"] == "score"
    assert package.problem["limits"]["cpu"] == 2
    assert package.problem["expected"] == {"type": "lines"}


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
    assert list(cases_of(read_package(root))) == ["sample/1", "1", "again/1"]


@pytest.mark.parametrize("constants", ["", "problem_format_version: 2023-07\nconstants: {n: 1}"])
@pytest.mark.parametrize("marker", [".git/config", "contest.yaml"])
def test_links_may_lead_into_the_repository(tmp_path: Path, marker: str, constants: str) -> None:
    write(
        tmp_path, {"private": "", f"repo/{marker}": "", "repo/.env": "", "repo/lib/2.in": "shared"}
    )
    files = {**CASE_FILES, "problem.yaml": f"name: Sum\n{constants}", "data/secret/2.ans": ""}
    root = write(tmp_path / "repo/sum", files)
    link = root / "data/secret/2.in"
    link.symlink_to("../../../lib/2.in")
    package = read_package(root)
    assert Path(str(cases_of(package)["2"]["stdin"])).read_text() == "shared"
    assert "lib/2.in" in package.notes[0]
    for target in ("../../../.env", "../../../../private"):
        link.unlink()
        link.symlink_to(target)
        with pytest.raises(ValueError, match="is a link to"):
            read_package(root)


def test_home_directory_is_no_repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(write(tmp_path, {".git/config": "", "exam": ""})))
    root = write(tmp_path / "sum", PACKAGE)
    (root / "data/secret/2.in").symlink_to("../../../exam")
    with pytest.raises(ValueError, match="is a link to"):
        read_package(root)


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("task.yaml", "", "CMS package"),
        ("init.yml", "", "DMOJ package"),
        ("accord.yaml", "closes: 2036-12-24 18:00", "assignment set COURSE/NAME --closes"),
    ],
)
def test_what_a_plain_directory_cannot_honour_is_named(
    tmp_path: Path, name: str, text: str, message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        read(tmp_path, {"1.in": "", "1.ans": "", name: text})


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


@pytest.mark.parametrize(
    ("meta", "settings", "rule"),
    [
        ("validation: custom", "", "forbidden"),
        (CURRENT + SCORING, "score_aggregation: pass-fail", "forbidden"),
        (CURRENT + SCORING, "max_score: unbounded", "required"),
        (CURRENT + SCORING, "", None),
    ],
)
def test_the_format_decides_whether_a_validator_may_give_scores(tmp_path, meta, settings, rule):
    files = {"output_validator/v.py": "score", "data/secret/test_group.yaml": settings}
    package = read(tmp_path, {**CASE_FILES, **files, "problem.yaml": meta})
    assert package.problem["groups"][-1].get("validator_score") == rule


def test_each_input_validator_gets_its_own_arguments_or_a_warning(tmp_path):
    files = {
        "problem.yaml": CURRENT,
        "data/secret/test_group.yaml": "{input_validator_args: {b: [small]}, args: [x]}",
        **{f"input_validators/{name}": "" for name in ("a.py", "b.cpp", "b.h", "c.ctd")},
    }
    package = read(tmp_path, CASE_FILES | files)
    first, second, third = package.input_validators
    assert [v.valid[-1]["args"] for v in (first, second)] == [["x"], ["small", "x"]]
    assert (list(second.program["source"]["files"]), third.program) == (["b.h", "b.cpp"], {})
    assert "input_validators/c.ctd was not run" in package.notes[0]


@pytest.mark.parametrize(
    ("change", "is_isolated", "note"),
    [
        ({}, True, "run apart"),
        ({"accord.yaml": "commands: {python: python3 -m pytest && echo ok}"}, False, "cannot be"),
        ({"include/python/drive.py": "import subprocess"}, False, "cannot be"),
        ({"checker.py": ""}, False, "cannot be"),
        ({"accord.yaml": "unit_tests: {isolate: false}"}, False, ""),
        ({"include/python/test_a.py": "import main"}, False, ""),
    ],
)
def test_included_tests_are_isolated_or_named_as_exposed(tmp_path, change, is_isolated, note):
    files = {
        "accord.yaml": "commands: {python: python3 drive.py}",
        "include/python/drive.py": "",
        "include/python/test_a.py": "import os, pytest\nimport main",
    }
    package = read(tmp_path, CASE_FILES | files | change)
    assert ("interactor" in package.problem) == is_isolated
    assert bool(package.problem.get("include")) != is_isolated
    said = "".join([*package.notes, package.exposed_tests])
    assert note in said if note else not said


def test_packages_know_every_built_in_language():
    assert SUFFIXES_BY_LANGUAGE.keys() == PRESETS.keys()
