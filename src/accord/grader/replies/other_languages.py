"""Recognizes code in another language than its problem's, which would otherwise fail for no clear reason."""

from __future__ import annotations

import re

from accord.core.model.languages import PRESETS
from accord.grader import python_source
from accord.grader.replies.markdown import Block

LANGUAGE_BY_TAG = {
    tag.removeprefix("."): preset.name
    for preset in PRESETS.values()
    for tag in (*preset.suffixes, *preset.aliases, preset.name)
    if preset.name not in ("bash", "dotnet", "sql")  # replies use these for commands and examples
}
_FAMILIES = ({"c", "cpp"}, {"csharp", "dotnet"}, {"javascript", "typescript"}, {"lisp", "racket"})
"""Code that is tagged with one of these languages may run as the other."""
_MARKERS = {
    "cpp": re.compile(r'^#include ?[<"]', re.MULTILINE),
    "java": re.compile(r"public static void main"),
    "rust": re.compile(r"^fn main\(", re.MULTILINE),
    "javascript": re.compile(r"\bconsole\.log\("),
    "go": re.compile(r"^package main$", re.MULTILINE),
}
"""These are looked for only in what should be Python, and does not parse."""
_PYTHON_MARKER = re.compile(r"\binput\(\)|\bsys\.stdin\b")


def guess_other_language(block: Block, language: str) -> str:
    """Return the language of a block if that is clearly not ``language``, or else an empty string."""
    guess = LANGUAGE_BY_TAG.get(block.tag, "")
    if language == "python" and guess in ("", "python"):
        return next((name for name, marker in _MARKERS.items() if marker.search(block.code)), "")
    if guess == "python" or (not guess and _PYTHON_MARKER.search(block.code)):
        return "python" if python_source.is_valid_untrusted(block.code) else ""
    is_same = guess == language or any({guess, language} <= family for family in _FAMILIES)
    return "" if is_same else guess


def explain_other_language(found: str, expected: str, *, can_be_set: bool) -> str:
    """Return the reason for such a reply. Only tests with standard input let the user set the language."""
    reason = f"The reply is in {PRESETS[found].title}, not {PRESETS[expected].title}."
    advice = f'To set the language, pass language="{found}" or --language {found}.'
    return f"{reason} {advice}" if can_be_set else reason
