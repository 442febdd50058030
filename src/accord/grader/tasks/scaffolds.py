"""Puts a reply's Python code together with the prompt and the setup of its problem."""

from __future__ import annotations

import re

import msgspec

from accord.grader import python_source
from accord.grader.replies.extraction import Target
from accord.grader.tasks.preludes import build_prelude

_FUTURE_IMPORT_PATTERN = re.compile(r"^from __future__ import [\w, ]+(?:#.*)?\r?$", re.MULTILINE)


class Scaffold(msgspec.Struct, frozen=True, kw_only=True):
    """What a data set puts before the code of a reply."""

    entry_points: tuple[str, ...] = ()
    """The names that the tests take from the program."""
    prompt: str = ""
    """Imports, helpers, and perhaps a signature that a reply may continue."""
    setup: str = ""
    has_leetcode_imports: bool = False

    @property
    def target(self) -> Target:
        has_signature = python_source.defines(self.prompt, self.entry_points)
        return Target(names=self.entry_points, prompt=self.prompt if has_signature else "")

    def assemble(self, code: str) -> str:
        """Return the program for a completion of the prompt, or for code that defines the entry point."""
        future_imports = _FUTURE_IMPORT_PATTERN.findall(code)  # they must stay first
        code = _FUTURE_IMPORT_PATTERN.sub("", code)
        is_whole = python_source.defines(code, self.entry_points) or not code
        if self.target.prompt and (python_source.is_indented(code) or not is_whole):
            parts = [self.setup, self.prompt + code]
        else:
            parts = [self.setup, python_source.add_empty_body(self.prompt), code]
        if self.has_leetcode_imports:
            parts.insert(0, build_prelude("all", "\n".join(parts), self.entry_points))
        return "\n".join(filter(None, [*future_imports, *parts]))
