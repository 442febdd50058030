"""Finds the commands in README.md and in its tour, and runs their code blocks as a reader would."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import ROOT

_TEXT = (ROOT / "README.md").read_text(encoding="utf-8")
_TOUR = (ROOT / "docs" / "tutorial" / "tour.md").read_text(encoding="utf-8")
_CODE_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```", re.DOTALL | re.MULTILINE)
_PORT = re.compile(r"\b7[01]00\b")


@dataclass(frozen=True)
class Block:
    script: str
    """Bash commands."""
    output: tuple[str, ...] = ()
    """Lines that the README shows, and that the commands must print."""


def parse_block(language: str, text: str) -> Block:
    if language == "python":
        results = re.findall(r"print\(.*  # (.+)", text)
        return Block(f"python -c {shlex.quote(text)}\n", tuple(results))
    if language == "console":
        commands = re.findall(r"^\$ (.*\n)", text, re.MULTILINE)
        return Block("".join(commands), tuple(re.findall(r"^[^$\n].*", text, re.MULTILINE)))
    assert language == "sh", f"No test runs a block of {language!r}."
    return Block(text)


BLOCKS = [parse_block(*match) for match in _CODE_BLOCK.findall(_TEXT + _TOUR)]
COMPOSE_REQUEST = 'curl -H "Authorization: Bearer TOKEN"'
VOLUNTEER_JOIN = "ACCORD_NODE_JOIN="
_NEED_OWN_SETUP = ("make ", "accord up", "accord cluster", COMPOSE_REQUEST, VOLUNTEER_JOIN)
"""How the blocks begin that have tests of their own, which get them from ``find_block``."""
JOBS = [block for block in BLOCKS if not block.script.startswith(_NEED_OWN_SETUP)]
"""The blocks that a reader runs beside one server."""
INLINE_COMMANDS = re.findall(
    r"`((?:accord|make|pip|python3?|curl|git|docker) [^`]+)`", _CODE_BLOCK.sub("", _TEXT)
)


def find_block(start: str) -> Block:
    (block,) = (block for block in BLOCKS if block.script.startswith(start))
    return block


def run_block(block: Block, directory: Path, env: Mapping[str, str], port: int = 0) -> str:
    """Run the block with ``port`` in place of the README's, check what it prints, and return its stdout."""
    result = subprocess.run(
        ["bash", "-ec", _PORT.sub(str(port), block.script)],
        cwd=directory,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert result.returncode == 0, f"{block.script}{result.stdout}{result.stderr}"
    assert set(block.output) <= set(result.stdout.splitlines()), f"{block.script}{result.stdout}"
    return result.stdout
