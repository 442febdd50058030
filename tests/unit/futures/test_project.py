"""Which of the caller's files are sent."""

from __future__ import annotations

from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

from accord.futures.project import Project, ProjectTooLarge

TOKEN = "a-token-of-some-length"


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def list_sent(root: Path) -> set[str]:
    manifest = Project(root).pack([], [TOKEN]).manifest
    return {str(Path(path).relative_to(root)) for path in manifest}


def test_gitignore_applies_as_in_git(tmp_path: Path) -> None:
    rules = {
        ".git/info/exclude": "private*",
        ".gitignore": "*.log\n/lab/out/\n!\n",
        "lab/sub/.gitignore": "!keep.log",
    }
    names = ("a.py", "a.log", "out/x", "sub/out/x", "sub/keep.log", "sub/b.log", "private.csv")
    write(tmp_path, rules | {f"lab/{name}": "" for name in names})
    assert list_sent(tmp_path / "lab") == {"a.py", "sub/out/x", "sub/keep.log"}
    assert list_sent(tmp_path / "lab" / "out") == {"x"}


def test_only_the_rule_that_joblib_has_written_is_skipped(tmp_path: Path) -> None:
    by_joblib = "# Created by joblib automatically.\n*\n"
    rules = {"cache/.gitignore": f"{by_joblib}private\n", "mine/.gitignore": "*\n"}
    write(tmp_path, rules | dict.fromkeys(("cache/joblib/x", "cache/private", "mine/joblib/x"), ""))
    assert list_sent(tmp_path) == {"cache/joblib/x"}


@pytest.mark.parametrize(
    ("pattern", "name"), [("*.pkl", "output.pkl"), ("*.json", "metadata.json")]
)
def test_a_cache_whose_results_would_be_ignored_is_reported(tmp_path: Path, pattern, name) -> None:
    cache = tmp_path / "cache/joblib"
    write(tmp_path, {".gitignore": f"{pattern}\n"})
    assert f"Add the line !{name}" in Project(tmp_path).explain_unsent_cache(cache)

    write(tmp_path, {".gitignore": f"{pattern}\n!{name}\n"})
    assert not Project(tmp_path).explain_unsent_cache(cache)


def test_hidden_files_credentials_and_tools_are_never_sent(tmp_path: Path) -> None:
    key = "-----BEGIN " + "OPENSSH PRIVATE KEY-----\nb3Bl"
    names = ("tokenizer.py", ".env", ".aws/config", "id_rsa", "server.PEM", "conf/credentials.json")
    tools = ("venv/pyvenv.cfg", "venv/x.py", "data/logs/boot.log", "data/store/accord.db")
    write(
        tmp_path / "lab", dict.fromkeys(names + tools, "") | {"deploy": key, "run.sh": f"T={TOKEN}"}
    )
    write(tmp_path, {".ssh/config": ""})
    (tmp_path / "lab" / "innocent").symlink_to(tmp_path / ".ssh")
    (tmp_path / "lab" / "loop").symlink_to(tmp_path / "lab")
    assert list_sent(tmp_path / "lab") == {"tokenizer.py"}


def test_only_modules_are_sent_from_the_home_directory(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    names = ("a.py", "taxes.pdf", "photos/x.py", "pkg/__init__.py", "pkg/t.txt")
    write(tmp_path, dict.fromkeys(names, ""))
    assert list_sent(tmp_path) == {"a.py", "pkg/__init__.py", "pkg/t.txt"}


def test_project_over_the_limit_names_its_largest_part(tmp_path: Path) -> None:
    write(tmp_path, {"a.py": "", "scans/huge": ""})
    with (tmp_path / "scans" / "huge").open("wb") as file:
        file.truncate(300 << 20)
    with pytest.raises(ProjectTooLarge, match=rf"256 MiB.* are {tmp_path}/scans,.*\.gitignore"):
        Project(tmp_path)


@pytest.mark.parametrize("token", ["ghp_" + 12 * "aB3", "hf_" + 12 * "aB3", "sk-a1-" + 16 * "aB3"])
def test_file_with_a_well_known_token_is_not_sent(tmp_path: Path, token: str) -> None:
    write(tmp_path, {"config.yaml": f"key: {token}", "notes.txt": f"ta{token} sk-{9 * 'learn-'}"})
    assert list_sent(tmp_path) == {"notes.txt"}


def test_compiled_extension_is_sent_although_git_ignores_it(tmp_path: Path) -> None:
    write(tmp_path, {".gitignore": "*.so", f"fast{EXTENSION_SUFFIXES[0]}": "", "other.so": ""})
    assert list_sent(tmp_path) == {f"fast{EXTENSION_SUFFIXES[0]}"}
