"""A package's file is read, refused or listed, but never dropped silently."""

import pytest

from accord.apps.problems.authoring.packages.package import read_package

PLAIN = {"secret/1.in": "1 2\n", "secret/1.ans": "3\n", "statement.md": "# Sum\nAdd.\n"}
KATTIS = {"problem.yaml": "name: Sum\n", "data/secret/1.in": "1 2\n", "data/secret/1.ans": "3\n"}


@pytest.fixture
def read(tmp_path):
    def read_files(files):
        for name, content in files.items():
            path = tmp_path / "sum" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return read_package(tmp_path / "sum", tmp_path / "scratch")

    return read_files


@pytest.mark.parametrize("name", ["accord.yml", "Accord.YAML", "accord.yaml.txt"])
def test_the_settings_are_read_under_their_usual_names(read, name):
    package = read(PLAIN | {name: "exam: true\r\n".encode("utf-16")})

    assert (package.problem["exam"], package.notes) == (True, [])


@pytest.mark.parametrize(("base", "directory"), [(PLAIN, "secret"), (KATTIS, "data/secret")])
@pytest.mark.parametrize(("stdin", "answer"), [("2.IN", "2.ANS"), ("2.in.txt", "2.ans.txt")])
def test_a_test_is_read_under_its_usual_names(read, base, directory, stdin, answer):
    files = {stdin: "2 2", answer: "4", "2.yaml": "args: [-v]"}

    package = read(base | {f"{directory}/{name}": text for name, text in files.items()})

    case = package.problem["groups"][-1]["cases"][-1]
    assert (case["name"], case["expected"].name, case["args"]) == ("2", answer, ["-v"])


def test_samples_in_the_plural_are_visible(read):
    package = read(PLAIN | {"samples/1.in": "2 2", "samples/1.ans": "4"})

    assert [group.get("sample") for group in package.problem["groups"]] == [True, None]


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (PLAIN | {"2.in": "", "2.ans": ""}, "2.in looks like a test"),
        (PLAIN | {"public/2.in": ""}, "public/2.in looks like a test"),
        (PLAIN | {"secret/input2.txt": ""}, "input2.txt looks like a test"),
        (PLAIN | {"secret/2.out": ""}, "2.out looks like a test"),
        (PLAIN | {"secret/1.in.txt": ""}, "the same file of a test"),
        (PLAIN | {"problem.yml": ""}, "problem.yml looks like settings"),
        (PLAIN | {"accord.toml": ""}, "accord.toml looks like settings"),
        (PLAIN | {"accord.yaml": "", "accord.yml": ""}, "both have settings"),
        (PLAIN | {"accord.yaml": "limits: {cpu: 7}\nlimits: {}"}, "Line 2: limits is given twice"),
        (PLAIN | {"accord.yaml": "limits: {cpu: 1,5}"}, "5 has no value"),
        (PLAIN | {"accord.yaml": "limits: {cpu:2}"}, "cpu:2 has no value"),
        (PLAIN | {"statement.md": "# Sum\n5 €".encode("cp1252")}, "line 2: this is not UTF-8"),
        (KATTIS | {"data/secret/testdata.yml": ""}, "testdata.yml looks like settings"),
        (KATTIS | {"data/samples/1.IN": ""}, "1.IN looks like a test"),
        (KATTIS | {"domjudge-problem.ini": "timelimit=1\ntimelimit=2"}, "timelimit is given twice"),
    ],
)
def test_what_could_be_a_test_or_a_setting_is_refused(read, files, message):
    with pytest.raises(ValueError, match=message):
        read(files)


def test_other_unused_files_are_listed_unless_a_format_defines_them(read):
    names = (
        "README.md",
        "a.out",
        "secret/1.out",
        "generators/1.in",
        ".old/2.in",
        "secret/Thumbs.db",
    )

    package = read(PLAIN | dict.fromkeys(names, ""))

    assert package.notes == ["These files are not used: README.md, a.out, secret/1.out."]
