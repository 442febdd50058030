"""A test that is a command, such as ``go test``, in a directory with the reply and the row's files."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import ClassVar

from accord.core.model.languages import PRESETS
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS, DEFAULT_MAX_LIMITS, MIB
from accord.core.model.result import TestIsolation, Verdict
from accord.grader.guest.command_checker import EXIT_MARKER, MISSING_MARKER
from accord.grader.replies.extraction import Code, Target, extract_code
from accord.grader.replies.messages import Reply
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.kinds.base import (
    Files,
    RunMode,
    Tests,
    choose_memory,
    make_unisolated,
    read_guest_file,
)

_DISK_BYTES = 1024 * MIB
"""Cargo and Gradle write more than the usual limit."""
_WATCH_SCRIPT = f"""\
exec 9>&1
command_not_found_handle() {{ printf '\\n%s%s\\n' '{MISSING_MARKER}' "$1" >&9; return 127; }}
for name in "${{@:2}}"; do command -v -- "$name" >/dev/null || command_not_found_handle "$name"; done
"""
"""Reports those of its further arguments that are not commands, and any other that the script lacks."""
_RUN_SCRIPT = f"""\
(script=$1; set --; eval "$script") 2>&1
printf '\\n%s%s\\n' '{EXIT_MARKER}' $?
"""
"""Runs the script in its first argument, and then prints what ``guest/command_checker.py`` needs."""
_OWN_COMMANDS_PATTERN = re.compile(
    r"\bPATH\+?=|(?:^|[;&|(])\s*(?:\.|source|eval|alias)\s", re.MULTILINE
)
"""With any of these, the reply may be what defines a command."""
_COMPLEX_PATTERN = re.compile(r"<<|\(\(|\[\[|\(\s*\)|`|\b(?:case|function)\s")
"""With any of these, a word at the start of a line or in parentheses need not be a command."""
_PREFIX_PATTERN = re.compile(
    r"if|then|elif|else|while|until|do|time|timeout|env|[!{]|[\d.]+[smh]?|\w+=.*"
)
"""The words that may precede the name of a command."""
_NAME_PATTERN = re.compile(r"\w[\w./+-]*|\.?/[\w./+-]+")


class CommandTests(Tests, frozen=True, kw_only=True):
    """A script for bash, which must exit with 0 and print a text."""

    is_never_isolated: ClassVar[bool] = True
    names_reply: ClassVar[bool] = True
    broken_verdict: ClassVar[Verdict | None] = Verdict.FORMAT_ERROR

    script: str
    success_text: str
    reply_path: str
    target: Target
    seconds: float
    memory_bytes: int | None

    def choose_language(self, name: str) -> str:
        return self.target.language

    def extract_code(
        self,
        reply: Reply,
        language: str,
        tags: ReasoningTags = USUAL_TAGS,
        *,
        is_whole: bool | None = None,
    ) -> Code:
        return extract_code(reply, self.target, tags)

    def choose_limits(self, mode: RunMode) -> dict[str, float]:
        return {
            "wall": self.choose_seconds(mode),
            "disk": _DISK_BYTES,
            "processes": DEFAULT_MAX_LIMITS.processes,
            "open_files": DEFAULT_MAX_LIMITS.open_files,
            **choose_memory(mode, self.memory_bytes or DEFAULT_COMPILE_LIMITS.memory),
        }

    def write_program(self, code: str, language: str, mode: RunMode) -> Files:
        return {self.reply_path: code}

    def choose_compile_step(self, language: str) -> Fields:
        # Without a command of its own, the task would get the language's.
        has_compiler = PRESETS[self.target.base_language].compile
        return {"compile": {"command": ["true"]}} if has_compiler else {}

    def build_suite(self, mode: RunMode, store: ContentStore) -> Fields:
        checker = {"main.py": store.add_shared(read_guest_file("command_checker.py"))}
        step = {"command": _RUN_SCRIPT, "args": [self.script]}
        if not _OWN_COMMANDS_PATTERN.search(self.script):
            step = {
                "command": _WATCH_SCRIPT + _RUN_SCRIPT,
                "args": [self.script, *list_commands(self.script)],
            }
        return {
            "execute": step,
            "expected": {
                "type": "program",
                "language": "python",
                "source": {"files": checker},
                "text": store.add_shared(self.success_text),
            },
        }

    def list_sources(self) -> Sequence[str]:
        return (self.script,)

    def count_cases(self) -> int:
        return 1

    @property
    def fixed_isolation(self) -> TestIsolation:
        return make_unisolated("Its test is a command, which runs beside the reply.")

    def write_constant_program(self) -> None:
        return None

    @property
    def checker_language(self) -> str:
        return "python"


def list_commands(script: str) -> list[str]:
    r"""Return the commands that a script's words show, even those that an empty reply does not reach.

    A path counts only as the first word, because an earlier command may create it.

    >>> list_commands("./configure && (CC=gcc timeout 9 make >log 2>&1) # build\n./main | grep 'a; b'")
    ['./configure', 'make', 'grep']
    >>> list_commands("names=(a b); for n in c d; do test $n; done"), list_commands("f() { g; }; f")
    (['for', 'test', 'done'], [])
    """
    if _COMPLEX_PATTERN.search(script):
        return []
    try:
        words = [
            word
            for line in script.replace("\\\n", " ").split("\n")
            for word in (*_split(line), ";")
        ]
    except ValueError:  # a quote has several lines
        return []

    names = []
    is_start = True
    for position, word in enumerate(words):
        if is_start and _PREFIX_PATTERN.fullmatch(word):
            is_start = not word.endswith("=")  # an array may follow
        elif word.strip("(;|&"):
            if is_start and _NAME_PATTERN.fullmatch(word) and ("/" not in word or not position):
                names.append(word)
            is_start = word.lstrip(")") in (";", "|", "&&", "||")
        else:
            is_start = is_start or word != "("
    return list(dict.fromkeys(names))


def _split(line: str) -> list[str]:
    """Return the words and operators of a line, without its comment. Raises ValueError."""
    lexer = shlex.shlex(line, posix=False, punctuation_chars=True)
    lexer.whitespace_split = True
    return list(lexer)
