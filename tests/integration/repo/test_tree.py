"""Repository checks that need git or a fresh interpreter."""

import ast
import re
import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.requirements import require, skip_missing_dependency


def tracked_files() -> list[Path]:
    require("git")
    listed = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, text=True)
    if listed.returncode != 0:  # in an unpacked archive, or in a checkout of another user
        skip_missing_dependency(f"git cannot list the files: {listed.stderr.strip()}")
    return [ROOT / name for name in listed.stdout.split("\0") if name]


def test_no_machine_or_registry_is_named():
    forbidden = re.compile(
        rb"https?://[a-z.-]*(pypi|pythonhosted|npmjs|debian\.org/debian)|/(home|root)/[a-z]+/|/"
        + rb"work/"
    )
    for path in tracked_files():
        if path.is_file() and path.suffix not in {".png"} and path.name != "LICENSE":
            assert not forbidden.search(path.read_bytes()), path


def is_condition(node: ast.AST) -> bool:
    """Return whether an expression is a boolean, judging by its syntax or its name."""
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()) | ast.Call(func=ast.Name(id="bool")):
            return True
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_").startswith(("is_", "has_"))
    return False


def describe_compression(node: ast.AST) -> str | None:
    """Return how to write a node plainly, or None if it is plain already."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            is_swap = set(map(ast.unparse, targets)) & set(map(ast.unparse, values))
            is_unpacking = any(isinstance(item, ast.Starred) for item in targets + values)
            if not is_swap and not is_unpacking:
                return "write one assignment per line"
        case ast.BinOp(left, ast.Add() | ast.Sub() | ast.Mult(), right) | ast.AugAssign(
            left, ast.Add() | ast.Sub() | ast.Mult(), right
        ) if is_condition(left) or is_condition(right):
            return "use `if` instead of arithmetic on a boolean"
        case ast.Subscript(slice=index) if is_condition(index):
            return "use `if` instead of indexing with a boolean"
        case ast.IfExp(body=ast.IfExp()) | ast.IfExp(orelse=ast.IfExp()):
            return "use `if` and `elif` instead of nested conditional expressions"
    return None


def test_source_has_no_compressed_idioms():
    findings = []
    for path in (ROOT / "src").rglob("*.py"):
        name = path.relative_to(ROOT).as_posix()
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.stmt | ast.expr) and (advice := describe_compression(node)):
                findings.append(f"{name}:{node.lineno}: {advice}")
    assert not findings, "\n".join(findings)


def test_client_imports_no_other_accord_package():
    code = (
        "import sys, accord.client; "
        "print([m for m in sys.modules if m.startswith('accord.') and '.client' not in m])"
    )
    completed = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert completed.stdout.strip() == "[]"
