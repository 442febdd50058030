"""A language preset fills in the commands of a program."""

from __future__ import annotations

import pytest

from accord.core.model.errors import Invalid
from accord.core.model.languages import PRESETS, check_names_are_free, get_preset, parse_definition
from accord.core.model.result import inline_content
from tests.support.builders import spec_from_preset

HELLO = inline_content(b"hello")


@pytest.mark.parametrize("language", sorted(PRESETS))
def test_every_preset_fills_a_spec_that_names_its_file(language: str) -> None:
    chosen = PRESETS[language]
    spec = spec_from_preset(language, HELLO)
    assert spec.source is not None
    assert spec.source.files == {chosen.file: HELLO}
    assert spec.execute.command == chosen.run
    assert (spec.compile.command if spec.compile else ()) == chosen.compile
    assert spec.language == language


def test_unknown_language_error_lists_the_available_ones() -> None:
    with pytest.raises(Invalid, match=r"cobol.*bash, c, cpp") as refused:
        get_preset("cobol")
    assert refused.value.fields["field"] == "language"


@pytest.mark.parametrize(
    ("name", "language"),
    [
        ("python3", "python"),
        ("C++", "cpp"),
        ("js", "javascript"),
        ("golang", "go"),
        ("C#", "csharp"),
        (" Python ", "python"),
    ],
)
def test_common_aliases_resolve(name: str, language: str) -> None:
    assert get_preset(name).name == language


def test_no_name_or_suffix_stands_for_two_languages() -> None:
    names = [
        name
        for language_preset in PRESETS.values()
        for name in (language_preset.name, *language_preset.aliases)
    ]
    suffixes = [
        suffix for language_preset in PRESETS.values() for suffix in language_preset.suffixes
    ]
    assert len(set(names)) == len(names)
    suffixes.remove(".cs")  # Mono and .NET share it
    assert len(set(suffixes)) == len(suffixes)


def test_one_file_is_compiled_by_its_name_and_several_all_together() -> None:
    c = PRESETS["c"]
    assert "main.c" in c.compile_command(["main.c", "util.h"])
    assert "**/*.c" in c.compile_command(["main.c", "lib/util.c"])
    assert "**/*.c" in c.compile_command(None)
    ts = PRESETS["typescript"]
    assert ts.compile_command(None) == ts.compile_command(["main.ts", "util.ts"]) == ts.compile


@pytest.mark.parametrize(
    ("language", "files", "lacking"),
    [
        ("python", ["main.py"], ""),
        ("python", ["app.py"], "main.py"),
        ("c", ["app.c"], ""),
        ("c", ["app.h"], "*.c"),
    ],
)
def test_missing_source_file_is_named(language: str, files: list[str], lacking: str) -> None:
    assert PRESETS[language].missing_file(files) == lacking


DEFINITION = """
name = "awk"
title = "AWK"
file = "main.awk"
suffixes = [".awk"]
run = ["awk", "-f", "main.awk"]
probe = ["awk", "--version"]
sample = "{}"
"""


@pytest.mark.parametrize(
    ("text", "field"),
    [
        (DEFINITION + "x =", "TOML"),
        (DEFINITION + "complie = []", "complie"),
        (DEFINITION + 'install.conda = "gawk"', "install.conda"),
        (DEFINITION + 'install.conda = ["other::gawk"]', "install.conda"),
        (DEFINITION + 'install = {conda = ["gawk"], debian = ["bc"]}', "install.debian"),
        (DEFINITION + 'install = {debian = ["gawk"], default_version = "5"}', "default_version"),
        (DEFINITION + 'mounts = ["/home"]', "mounts"),
        (DEFINITION + 'aliases = ["pypy"]', "aliases"),
        (DEFINITION + "judge0.ids = [71]", "judge0.ids"),
        (DEFINITION + 'piston = {names = ["awk"], compile = "x"}', "piston.compile"),
        (DEFINITION.replace('name = "awk"', 'name = "c"'), "name"),
        (DEFINITION.replace('file = "', 'file = "../'), "file"),
        (DEFINITION.replace('".awk"', '".gawk"'), "suffixes"),
        (DEFINITION.replace("probe", "# probe"), "probe"),
        (DEFINITION.replace("sample", "# sample"), "sample"),
    ],
)
def test_a_bad_definition_is_refused_with_its_file_and_field(text, field):
    with pytest.raises(Invalid, match=f"^awk.toml.*{field}"):
        parse_definition(text, "awk.toml")


def test_built_in_languages_share_no_name():
    for name, preset in PRESETS.items():
        check_names_are_free(preset, {n: p for n, p in PRESETS.items() if n != name}, name)
