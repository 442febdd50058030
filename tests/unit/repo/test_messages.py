"""Every command, option, setting and page that a message names is real."""

from __future__ import annotations

import ast
import functools
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
import typer

from accord.core.lifecycle.admission import check_caps
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.serialization import check_constraints
from accord.entrypoints.cli import build_app

ROOT = Path(__file__).parents[3]
FILE_SUFFIXES = {"py", "md", "log", "json", "toml", "html", "thrift", "key", "pem"}


@functools.cache
def list_messages() -> list[tuple[str, str]]:
    """Return the file name and text of each string with several words, and of each page template."""
    messages = []
    for path in (ROOT / "src").rglob("*.py"):
        is_help = "cli" in path.relative_to(ROOT).parts or path.stem in (
            "cli",
            "config",
            "settings",
        )
        strings = find_strings(ast.parse(path.read_bytes()), with_docstrings=is_help)
        messages += [(path.name, text.partition(">>>")[0]) for text in strings if " " in text]
    for path in (ROOT / "src").glob("**/templates/*.html"):
        messages.append((path.name, re.sub(r"(?s){[{%].*?[%}]}", "X", path.read_text())))
    return messages


def find_strings(tree: ast.AST, *, with_docstrings: bool) -> Iterator[str]:
    nodes = [tree]
    while nodes:
        match node := nodes.pop():
            case ast.Expr(value=ast.Constant()) if not with_docstrings:
                continue
            case ast.Constant(value=str(text)):
                yield text
            case ast.JoinedStr(values=parts):
                yield "".join(str(p.value) if isinstance(p, ast.Constant) else "X" for p in parts)
            case _:
                nodes += ast.iter_child_nodes(node)


@functools.cache
def list_settings() -> dict[str, set[str]]:
    """Return the names by table, from the reference, which another test compares with the code."""
    sample = (ROOT / "docs" / "reference" / "accord.toml").read_text()
    settings = {name: set(t) for name, t in tomllib.loads(sample).items() if isinstance(t, dict)}
    for table, name in re.findall(r"\[\[(\w+)\.(\w+)]]", sample):
        settings.setdefault(table, set()).add(name)
    return settings


def find_unknown_settings(text: str) -> list[str]:
    return [
        f"{table}.{name}"
        for table, name in re.findall(r"(?<![\w./-])([a-z]+)\.([a-z_]+)\b(?!\()", text)
        if table in list_settings() and name not in list_settings()[table] | FILE_SUFFIXES
    ]


def test_every_setting_is_real() -> None:
    unknown = {(file, s) for file, text in list_messages() for s in find_unknown_settings(text)}
    assert not unknown


@pytest.mark.parametrize("name", Limits.__struct_fields__)
def test_advice_for_a_limit_above_its_cap_is_real(name: str) -> None:
    limits = msgspec.convert({name: 1 << 60}, Limits)
    with pytest.raises(Invalid, match="must lie") as refusal:
        check_caps(limits, DEFAULT_MAX_LIMITS)
    assert not find_unknown_settings(refusal.value.message)


def test_a_refused_size_is_explained_with_units() -> None:
    with pytest.raises(Invalid, match="between 4 MiB and 8 GiB"):
        check_caps(Limits(memory=1 << 40), DEFAULT_MAX_LIMITS)
    with pytest.raises(Invalid, match="at least 4 MiB"):
        check_constraints(Limits(memory=256))


def is_real_command(command: Any, words: list[str]) -> bool:
    while words and hasattr(command, "commands") and re.fullmatch(r"[a-z][a-z-]*", words[0]):
        if words[0] not in command.commands:
            return words[0] in ("serve", "help", "version")  # these need no parser
        command = command.commands[words.pop(0)]
    options = {name for p in command.params for name in (*p.opts, *p.secondary_opts)}
    if command.context_settings.get("ignore_unknown_options"):
        for table, names in list_settings().items():
            options |= {f"--{table}-{name.replace('_', '-')}" for name in names}
    named = {word for word in words if re.fullmatch(r"--[a-z-]+", word)}
    return named <= options | {"--help", "--help-all"}


def test_every_command_is_real_and_has_its_options() -> None:
    top = typer.main.get_command(build_app())
    unknown = {
        (file, line)
        for file, text in list_messages()
        for line in re.findall(
            r"(?<![\w./-])(?<!The )(?<!mcp add )accord((?: (?!accord\b)[\w./:=-]*[\w/])+)", text
        )
        if not is_real_command(top, line.split())
    }
    assert not unknown


def test_every_page_and_make_target_is_real() -> None:
    makefile = (ROOT / "Makefile").read_text()
    for file, text in list_messages():
        for page in re.findall(r"docs/[\w/-]+\.md", text):
            assert (ROOT / page).exists(), file
        for target in re.findall(r"(?:: |['`>])make ([a-z-]+)", text):
            assert f"\n{target}:" in makefile, file
