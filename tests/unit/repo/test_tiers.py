"""Tier isolation: a lower test tier needs nothing that only a higher tier provides."""

import ast
import re
import socket
import subprocess
import tomllib

import pytest

from tests.support.paths import ROOT

TIERS = ("unit", "integration", "e2e", "system", "release")
GROUPS = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["dependency-groups"]
OTHER_MODULES = {
    "accord[kubernetes,swarm]": ("kubernetes", "docker"),
    "scikit-learn": ("sklearn",),
}
"""Requirements whose modules are not named like them."""


def strip_marker(requirement: str) -> str:
    return requirement.partition(";")[0]


def list_modules(group: str) -> set[str]:
    names = map(strip_marker, GROUPS[group])
    return {m for name in names for m in OTHER_MODULES.get(name, [name.replace("-", "_")])}


def test_a_unit_test_cannot_start_a_process():
    with pytest.raises(pytest.fail.Exception, match="must not start a process"):
        subprocess.run(["true"], check=True)


def test_a_unit_test_cannot_start_a_server():
    with socket.socket() as server, pytest.raises(pytest.fail.Exception, match="start a server"):
        server.listen()


@pytest.mark.parametrize("directory", ["support", *TIERS[:-1]])
def test_no_test_imports_a_higher_tier_or_its_packages(directory):
    if directory == "support":  # it serves all tiers, and depends on none
        modules = [
            *(f"tests.{tier}" for tier in TIERS),
            *list_modules("system"),
            *list_modules("release"),
        ]
    else:
        higher = TIERS[TIERS.index(directory) + 1 :]
        modules = [name for tier in higher for name in (f"tests.{tier}", *list_modules(tier))]
    pattern = re.compile(rf"^ *(?:from|import) (?:{'|'.join(modules)})\b.*", re.MULTILINE)
    violations = [
        f"{path.relative_to(ROOT)}: {line}"
        for path in (ROOT / "tests" / directory).rglob("*.py")
        for line in pattern.findall(path.read_text("utf-8"))
    ]
    assert violations == []


def test_requirements_are_declared_only_with_the_requires_marker():
    violations = []
    for path in (ROOT / "tests").rglob("*.py"):
        text = path.read_text("utf-8")
        if "skipif" in text or "importorskip" in text:  # possibly only in a sample program
            nodes = ast.walk(ast.parse(text))
            names = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
            violations += [(path, name) for name in names & {"skipif", "importorskip"}]
    assert violations == []


def test_every_package_of_a_group_is_pinned():
    pins = (ROOT / "constraints.txt").read_text("utf-8").lower().splitlines()
    required = {
        strip_marker(requirement)
        for group in GROUPS.values()
        for requirement in group
        if "[" not in requirement
    }
    assert required - {pin.partition("==")[0] for pin in pins} == set()
