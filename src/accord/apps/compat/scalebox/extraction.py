"""Finds the code in a model's completion, by the rules of ScaleBox's ``sandbox/utils/extraction.py``.

Its regular expressions take quadratic time or worse; these functions give the same blocks in linear time.
This file also runs a request's ``custom_extract_logic`` in a sandbox, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import json
import re
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

_FENCE = "```"
_FENCED_PRIORITY = 30
_UNCLOSED_PRIORITY = 20
_HEURISTIC_PRIORITY = 10
_TAGS_BY_LANGUAGE = {
    "bash": "bash Bash BASH sh shell",
    "c": "c C",
    "cpp": "cpp c++ C++ Cpp CPP",
    "csharp": "csharp c# C#",
    "go": "go Go",
    "html": "html Html HTML",
    "java": "java Java",
    "javascript": "javascript Javascript JavaScript",  # not the language of any request
    "D": "d D",
    "julia": "julia Julia jl",
    "racket": "racket",
    "scala": "scala Scala",
    "verilog": "verilog Verilog VERILOG",
    "kotlin": "kotlin Kotlin",
    "lua": "lua Lua",
    "nodejs": "js JS",
    "perl": "perl Perl PERL",
    "php": "php PHP",
    "python": "python Python py Python3 python3 PY",
    "R": "R r",
    "ruby": "ruby Ruby",
    "rust": "rust Rust rs",
    "sql": "sql SQL Sql",
    "typescript": "typescript",
}
_LANGUAGE_BY_TAG = {tag: name for name, tags in _TAGS_BY_LANGUAGE.items() for tag in tags.split()}
_PYTHON_PREAMBLE_PATTERN = re.compile(r"(?:import|from|#).")
_PYTHON_DEFINITION_PATTERN = re.compile(r"(?:def|class) .")
_SQL_PATTERN = re.compile(r"^\s*(?:select|with\s[^\n]+as)[^;]*", re.MULTILINE | re.IGNORECASE)


@dataclass
class CodeBlock:
    """A candidate for the program."""

    priority: int
    language: str
    code: str


def extract_code(completion: str, language: str, custom: Iterable[CodeBlock] = ()) -> str:
    """Return the first block of the highest priority, preferably in this language; "" if there is none."""
    blocks = [*_find_blocks(completion, language), *custom]
    best = max(blocks, key=lambda block: (block.priority, block.language == language), default=None)
    return best.code if best else ""


def extract_first_block(completion: str, language: str) -> str:
    """Return the first block in any language, without carriage returns; "" if there is none."""
    blocks = _find_blocks(completion, language)
    return blocks[0].code.replace("\r", "") if blocks else ""


def _find_blocks(completion: str, language: str) -> list[CodeBlock]:
    return (
        extract_fenced_code(completion)
        or _extract_unclosed_code(completion)
        or extract_heuristic_code(completion, language)
    )


def extract_fenced_code(completion: str) -> list[CodeBlock]:
    """Return the blocks between a fence and the next fence that begins a line."""
    blocks = []
    position = 0
    while opening := _find_opening(completion, position):
        language, start = opening
        end, position = next(_iter_closings(completion, start), (-1, -1))
        if end < 0:
            break
        blocks.append(CodeBlock(_FENCED_PRIORITY, language, completion[start:end]))
    return blocks


def _find_opening(text: str, position: int) -> tuple[str, int] | None:
    """Return the language of the next fence, and where its code starts."""
    fence = text.find(_FENCE, position)
    if fence < 0 or (newline := text.find("\n", fence)) < 0:
        return None
    return _LANGUAGE_BY_TAG.get(text[fence + len(_FENCE) : newline].strip(), ""), newline + 1


def _iter_closings(text: str, position: int) -> Iterator[tuple[int, int]]:
    """Yield where the code ends and where the fence ends, for each fence that begins a line."""
    while (fence := text.find(_FENCE, position)) >= 0:
        newline = text.find("\n", position + len(text[position:fence].rstrip()), fence)
        position = fence + len(_FENCE)
        if newline >= 0:
            yield newline, position


def _extract_unclosed_code(completion: str) -> list[CodeBlock]:
    opening = _find_opening(completion, 0)
    return [CodeBlock(_UNCLOSED_PRIORITY, opening[0], completion[opening[1] :])] if opening else []


def extract_heuristic_code(completion: str, language: str = "") -> list[CodeBlock]:
    """Return what looks like code in a text without fences. Only for Python, SQL and Bash."""
    lines = [line for line in completion.split("\n") if line.strip()]
    text = "\n".join(lines) + "\n"
    codes: Iterable[str] = ()
    if language == "python":
        codes = _iter_python_definitions(lines)
    elif language == "sql":
        codes = _SQL_PATTERN.findall(text)
    elif language == "bash":
        codes = (text,)
    return [CodeBlock(_HEURISTIC_PRIORITY, language, code) for code in codes]


def _iter_python_definitions(lines: list[str]) -> Iterator[str]:
    """Yield each function or class with an indented body, and the imports and comments just before it."""
    start = 0
    index = 0
    while index < len(lines):
        end = index + 1
        if _PYTHON_DEFINITION_PATTERN.match(lines[index]):
            while end < len(lines) and lines[end][0].isspace():
                end += 1
            if end > index + 1:
                yield "\n".join(lines[start:end]) + "\n"
        if not _PYTHON_PREAMBLE_PATTERN.match(lines[index]):
            start = end
        index = end


def _run_custom_logic() -> None:
    """Read [completion, language, logic] from stdin, and print the extracted code."""
    completion, language, logic = json.load(sys.stdin)
    custom: list[CodeBlock] = []
    names = {
        "CodeBlock": CodeBlock,
        "completion": completion,
        "submit_code_blocks": custom.extend,
        "extract_fenced_code": extract_fenced_code,
        "extract_heuristic_code": extract_heuristic_code,
    }
    with contextlib.redirect_stdout(sys.stderr):
        exec(logic, names)  # noqa: S102 - in a sandbox
    sys.stdout.write(extract_code(completion, language, custom))


if __name__ == "__main__":
    _run_custom_logic()
