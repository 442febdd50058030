"""Fill the placeholders of a shell script with values that must not become code.

A value without shell characters is written into the script. Any other goes into an environment variable,
which the script expands in its place. Where a shell would not expand that variable, or would run its content,
the value is refused. The terms are those of the Bash Reference Manual.
"""

from __future__ import annotations

import bisect
import enum
import functools
import itertools
import re
from collections.abc import Sequence

import msgspec

from accord.core.model.errors import Invalid

VARIABLE_PREFIX = "ACCORD_VALUE_"

_PLAIN_WORD_PATTERN = re.compile(r"[\w@%+=:,./-]+")
_PLAIN_TEXT_PATTERN = re.compile(r"[\w@%+=:,./ -]*")
_SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "zsh"})
_SCRIPT_OPTION_PATTERN = re.compile(r"-[a-zA-Z]*c[a-zA-Z]*")
_EVALUATING_COMMANDS = frozenset({"eval", "let", "trap"})
_PREFIX_WORDS = frozenset("! { if elif while until then else do time command builtin".split())  # noqa: SIM905  # shorter
"""The words that can stand before the name of a command."""
_MAX_PREFIX_WORDS = 8
"""How far into a command a shell is looked for, behind wrappers such as ``timeout 5``."""
_ARITHMETIC_TESTS = frozenset({"-eq", "-ne", "-lt", "-le", "-gt", "-ge"})
_MAX_KEYWORD_CHARS = 64
"""A longer word is no name of a shell, and is not copied. That keeps the scan of nested commands linear."""

_SINGLE_QUOTES_PATTERN = re.compile(r"'[^']*+'?|\$'(?:[^'\\]|\\.)*+'?", re.DOTALL)
_HERE_DOCUMENT_PATTERN = re.compile(
    r"""<<(-?)[ \t]*+((?:'[^'\n]*+'|"[^"\n]*+"|\\.|[^\s|&;()<>'"\\])++)"""
)
_COMPLEX_EXPANSION_PATTERN = re.compile(r"`|\$[(\[]|\$\{\w*+[^}]")
_EXPANSION_PATTERN = re.compile(r"\$\(\(|\$[({\[]|`")
_CLOSERS = {"$((": "))", "((": "))", "$(": ")", "(": ")", "${": "}", "$[": "]", "`": "`", '"': '"'}
_COMMAND_OPENERS = ("", "$(", "(", "`")

Span = tuple[int, int]
"""The start and end of a part of the script."""


class Quoting(enum.Enum):
    """How a shell reads the place of a placeholder."""

    NONE = enum.auto()
    DOUBLE = enum.auto()
    OPAQUE = enum.auto()
    """A variable would stay unexpanded there, or its content would be evaluated."""


class Placeholder(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a script, and the text that is to replace it."""

    span: Span
    text: str
    name: str | None
    """The value's name, from which its variable's is derived. None if the text is part of the script."""


def fill_script(script: str, placeholders: Sequence[Placeholder]) -> tuple[str, dict[str, str]]:
    """Return the script with its placeholders replaced, and the environment variables that it needs.

    ``placeholders`` are in their order in the script. Raises Invalid for a value that cannot be passed.

    >>> fill_script("echo {x}", [Placeholder(span=(5, 8), text="costs $5", name="x")])
    ('echo "${ACCORD_VALUE_x}"', {'ACCORD_VALUE_x': 'costs $5'})
    """
    spans = tuple(placeholder.span for placeholder in placeholders)
    variables = {}
    parts: list[str] = []
    position = 0
    for index, placeholder in enumerate(placeholders):
        start, end = placeholder.span
        text = placeholder.text
        # Before < or >, a number would be read as a file descriptor.
        is_plain = _PLAIN_WORD_PATTERN.fullmatch(text) and not script.startswith(("<", ">"), end)

        if placeholder.name is not None and not is_plain:
            quoting = find_quotings(script, spans)[index]
            if quoting is Quoting.OPAQUE:
                check_plain(script[start:end], text)
            else:
                variable = VARIABLE_PREFIX + placeholder.name
                variables[variable] = text
                text = f"${{{variable}}}" if quoting is Quoting.DOUBLE else f'"${{{variable}}}"'

        parts += script[position:start], text
        position = end
    return "".join([*parts, script[position:]]), variables


def check_plain(placeholder: str, value: str) -> None:
    """Raise Invalid unless a value can be written where the quoting is ``OPAQUE``."""
    if not _PLAIN_TEXT_PATTERN.fullmatch(value):
        raise Invalid(
            f"The value {value[:80]!r} has shell characters, and {placeholder} stands where it would become "
            "code: in single quotes, arithmetic, a here-document or the script of another shell. Write "
            f'"{placeholder}" in double quotes outside of those, or pass it in a variable, as in '
            f"""VALUE={placeholder} sh -c 'echo "$VALUE"'.""",
            field="command",
        )


def find_script_argument(words: Sequence[str]) -> int | None:
    """Return the index of the word that a command runs as a shell script, or None.

    >>> find_script_argument(["timeout", "5", "/bin/sh", "-ec", "echo $1", "sh", "a"])
    4
    >>> find_script_argument(["gcc", "-c", "main.c"])
    """
    shell = next((index for index, word in enumerate(words) if _is_shell(word)), len(words))
    has_option = False
    for index in range(shell + 1, len(words)):
        word = words[index]
        is_option = word.startswith(("-", "+"))
        is_option_value = words[index - 1].startswith(("-", "+")) and words[index - 1][-1] in "oO"
        if not (is_option or is_option_value):
            return index if has_option else None
        has_option = has_option or _SCRIPT_OPTION_PATTERN.fullmatch(word) is not None
    return None


def _is_shell(word: str) -> bool:
    return word.rpartition("/")[2] in _SHELLS


@functools.lru_cache(maxsize=32)
def find_quotings(script: str, spans: tuple[Span, ...]) -> tuple[Quoting, ...]:
    """Return the quoting at each of these placeholders. It takes linear time, apart from sorting.

    >>> [q.name for q in find_quotings('''a {} "{}" '{}' ''', ((2, 4), (6, 8), (11, 13)))]
    ['NONE', 'DOUBLE', 'OPAQUE']
    """
    return _Scanner(script, spans).scan()


class _Frame(msgspec.Struct, kw_only=True):
    """A construct that is open at the scanner's position."""

    opener: str
    start: int
    words: list[Span] = []
    """The finished words of the current simple command, if the construct holds commands."""
    word_start: int | None = None


class _HereDocument(msgspec.Struct, frozen=True, kw_only=True):
    delimiter: str
    strips_tabs: bool
    is_opaque: bool


class _Scanner:
    """Follows the quoting of a script.

    It does not parse all of bash's grammar. A mistake about quotes can garble a value, but does not run it,
    because only plain text is ever written into the script.
    """

    def __init__(self, script: str, spans: Sequence[Span]) -> None:
        characters = list(script)
        for start, end in spans:
            characters[start:end] = "_" * (end - start)
        self._text = "".join(characters)
        """The script, in which each placeholder reads as a part of an ordinary word."""
        self._ends = dict(spans)
        self._stack = [_Frame(opener="", start=0)]
        self._here_documents: list[_HereDocument] = []
        self._double_quoted: set[int] = set()
        self._opaque: list[Span] = []

    def scan(self) -> tuple[Quoting, ...]:
        position = 0
        while position < len(self._text):
            position = self._step(position)
        while self._stack:
            self._close(len(self._text))

        # A placeholder is opaque if one of the spans that start before it reaches past its start.
        self._opaque.sort()
        reach = [0, *itertools.accumulate((end for _, end in self._opaque), max)]

        def classify(start: int) -> Quoting:
            if reach[bisect.bisect_left(self._opaque, (start + 1,))] > start:
                return Quoting.OPAQUE
            return Quoting.DOUBLE if start in self._double_quoted else Quoting.NONE

        return tuple(map(classify, self._ends))

    def _step(self, position: int) -> int:
        """Read the token at this position, and return the position after it."""
        text = self._text
        frame = self._stack[-1]
        closer = _CLOSERS.get(frame.opener)
        if closer and text.startswith(closer, position):
            self._close(position)
            return position + len(closer)

        if frame.opener in _COMMAND_OPENERS:
            if (end := self._read_separator(frame, position)) is not None:
                return end
            if frame.word_start is None:
                frame.word_start = position

        is_quoted = frame.opener == '"'
        if text[position] == "\\":
            self._opaque.append((position, position + 2))
            return position + 2
        if not is_quoted and (literal := _SINGLE_QUOTES_PATTERN.match(text, position)):
            self._opaque.append(literal.span())
            return literal.end()
        if expansion := _EXPANSION_PATTERN.match(text, position):
            return self._open(expansion[0], position)
        if text[position] == '"' or (text[position] == "(" and closer == "))"):
            return self._open(text[position], position)

        if is_quoted and position in self._ends:
            self._double_quoted.add(position)
        return position + 1

    def _read_separator(self, frame: _Frame, position: int) -> int | None:
        """Read what stands between the words of commands. Return None if a word is at this position."""
        text = self._text
        character = text[position]
        if character == "#" and frame.word_start is None:
            newline = text.find("\n", position)
            return len(text) if newline < 0 else newline
        if character not in " \t\n|&;()<>" and not text.startswith("\\\n", position):
            return None

        self._end_word(frame, position)
        if character == "\\":
            return position + 2
        if character == "(":
            return self._open("((" if text.startswith("((", position) else "(", position)
        if text.startswith("<<<", position):
            return position + 3
        if match := _HERE_DOCUMENT_PATTERN.match(text, position):
            self._expect_here_document(frame, match)
            return match.end()
        if character in "\n|&;)":
            self._end_command(frame)
        return self._read_here_documents(position + 1) if character == "\n" else position + 1

    def _open(self, opener: str, position: int) -> int:
        self._stack.append(_Frame(opener=opener, start=position))
        return position + len(opener)

    def _close(self, position: int) -> None:
        frame = self._stack.pop()
        if frame.opener in _COMMAND_OPENERS:
            self._end_word(frame, position)
            self._end_command(frame)
        elif frame.opener != '"':  # arithmetic, or a parameter expansion, which can hold some
            self._opaque.append((frame.start, position))

    def _end_word(self, frame: _Frame, position: int) -> None:
        if frame.word_start is not None:
            frame.words.append((frame.word_start, position))
            frame.word_start = None

    def _read_word(self, span: Span) -> str:
        start, end = span
        return self._text[start:end].strip("\"'") if end - start <= _MAX_KEYWORD_CHARS else ""

    def _end_command(self, frame: _Frame) -> None:
        """Note the words that the command evaluates after the shell has expanded them."""
        spans, frame.words = frame.words, []
        words = [*map(self._read_word, spans)]
        is_conditional = "[[" in words or "]]" in words
        if is_conditional and _ARITHMETIC_TESTS.intersection(words):
            self._opaque += spans
            return

        program = next(
            (word for word in words if word not in _PREFIX_WORDS and "=" not in word), ""
        )
        if program in _EVALUATING_COMMANDS:
            evaluated = spans[words.index(program) + 1 :]
        elif (index := find_script_argument(words)) is not None:
            evaluated = [spans[index]]
        else:
            return
        # A placeholder that is the whole script is meant to be a command.
        if not (len(evaluated) == 1 and self._is_one_placeholder(evaluated[0])):
            self._opaque += evaluated

    def _is_one_placeholder(self, span: Span) -> bool:
        start, end = span
        if self._text[start] == '"':
            return self._ends.get(start + 1) == end - 1
        return self._ends.get(start) == end

    def _expect_here_document(self, frame: _Frame, match: re.Match[str]) -> None:
        delimiter = re.sub(r"""['"\\]""", "", match[2])
        feeds_shell = any(
            _is_shell(self._read_word(span)) for span in frame.words[:_MAX_PREFIX_WORDS]
        )
        self._here_documents.append(
            _HereDocument(
                delimiter=delimiter,
                strips_tabs=bool(match[1]),
                is_opaque=feeds_shell or delimiter != match[2],
            )
        )

    def _read_here_documents(self, position: int) -> int:
        """Read the bodies that begin at this line, and return the position after them."""
        documents, self._here_documents = self._here_documents, []
        for document in documents:
            start = position
            position = self._find_end_of_here_document(document, start)
            if document.is_opaque or _COMPLEX_EXPANSION_PATTERN.search(self._text, start, position):
                self._opaque.append((start, position))
            for index in range(start, position):
                if self._text[index] == "\\":
                    self._opaque.append((index, index + 2))
                elif index in self._ends:
                    self._double_quoted.add(index)
        return position

    def _find_end_of_here_document(self, document: _HereDocument, position: int) -> int:
        while (newline := self._text.find("\n", position)) >= 0:
            line = self._text[position:newline]
            position = newline + 1
            if (line.lstrip("\t") if document.strips_tabs else line) == document.delimiter:
                return position
        return len(self._text)
