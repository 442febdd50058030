"""Splits a model's text into its reasoning, its answer and the answer's fenced blocks, in linear time.

A CommonMark parser would lose code here: models put fences in the middle of a line, leave them open, and
wrap them in tags that CommonMark takes for HTML.
"""

from __future__ import annotations

import re

import msgspec

from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags

_QUOTE_PAIRS = ("``", '""', "''")
_ANSWER_TAG_PATTERN = re.compile(
    r"^</?(?:answer|code|solution)> ?|</(?:answer|code|solution)>$|^`{3,}(?:markdown|md)$"
)
_CODE_LLAMA_FENCES = {"[PYTHON]": "```python", "[/PYTHON]": "```"}
_OPENING_PATTERN = re.compile(r"[ \t]*+(?P<fence>`{3,}+|~{3,}+)[ \t{.]*+(?P<tag>[\w+#]*+)[^`]*$")
_LATE_OPENING_PATTERN = re.compile(r"(?<!`)(?P<fence>```)(?P<tag>[\w+#]*+)\s*$")
_ONE_LINE_BLOCK_PATTERN = re.compile(r"\s*```(?:(?P<tag>py|python3?) )?(?P<code>[^`]+)```\s*$")
_CODE_AFTER_FENCE_PATTERN = re.compile(r"^(```\w*+) (?=(?:def|class|import|from) )", re.MULTILINE)
_BLOCK_QUOTE_PATTERN = re.compile(r"^> ?", re.MULTILINE)
_MIN_NESTED_INDENT_CHARS = 4
"""As in CommonMark, a fence that is indented this much further is content, for example of a docstring."""


class Block(msgspec.Struct, frozen=True):
    """A fenced block. ``tag`` is its language in lower case, or empty."""

    tag: str
    code: str
    is_closed: bool = True


class Answer(msgspec.Struct, frozen=True):
    """What a text has apart from its reasoning."""

    start: str
    """The text before the first fence."""
    blocks: list[Block]
    is_cut_off: bool
    """True if the text ends within the reasoning."""


def read_answer(text: str, tags: ReasoningTags = USUAL_TAGS) -> Answer:
    r"""Return the answer in a text.

    >>> read_answer("```\ndraft\n```</think>Here: ```Python\nprint(1)```").blocks
    [Block(tag='python', code='print(1)\n', is_closed=True)]
    """
    if "\n> ```" in text:
        text = _BLOCK_QUOTE_PATTERN.sub("", text)
    text = _CODE_AFTER_FENCE_PATTERN.sub("\\1\n", text)
    reader = _AnswerReader(tags)
    for line in text.replace("\r\n", "\n").split("\n"):
        reader.read_line(_CODE_LLAMA_FENCES.get(line.strip(), line))
    return reader.finish()


class _AnswerReader:
    def __init__(self, tags: ReasoningTags) -> None:
        self._tags = tags
        self._start: list[str] = []
        self._blocks: list[Block] = []
        self._is_reasoning = False
        self._opening: re.Match[str] | None = None
        """The fence of the block that is being read."""
        self._indent_chars = 0
        self._code: list[str] = []

    def read_line(self, line: str) -> None:
        if not self._opening and self._tags.opening.match(line.lstrip()):
            self._is_reasoning = True
        if end := self._find_end_of_reasoning(line):
            if not self._is_reasoning:  # the chat template has put the opening tag into the prompt
                self._blocks = []
            self._start = []
            self._opening = None
            self._is_reasoning = False
            line = line[end:] if line.startswith("  ", end) else line[end:].lstrip(" ")
        if self._is_reasoning:
            return
        line = _ANSWER_TAG_PATTERN.sub("", line) if "```" in line or not self._opening else line
        if self._opening:
            self._read_code(line, self._opening["fence"])
        else:
            self._read_prose(line)

    def _find_end_of_reasoning(self, line: str) -> int:
        """Return the position after a closing tag, or 0. Code and prose may merely quote such a tag."""
        length = len(line.rstrip())
        for tag in reversed(list(self._tags.closing.finditer(line))):
            is_at_edge = tag.start() == 0 or (tag.end() == length and "#" not in line)
            if is_at_edge or line.startswith("```"):
                return tag.end()
            neighbors = line[tag.start() - 1] + line[tag.end() : tag.end() + 1]
            if not self._opening and neighbors not in _QUOTE_PAIRS:
                return tag.end()
        return 0

    def _read_prose(self, line: str) -> None:
        if block := _ONE_LINE_BLOCK_PATTERN.match(line):
            self._blocks.append(Block(block["tag"] or "", block["code"].strip()))
            return
        self._opening = _OPENING_PATTERN.match(line)
        if not self._opening and line.count("```") == 1:
            self._opening = _LATE_OPENING_PATTERN.search(line)
        if self._opening:
            self._indent_chars = _count_indent(line)
            self._code = []
        elif not self._blocks:
            self._start.append(line)

    def _read_code(self, line: str, fence: str) -> None:
        text = line.strip()
        is_nested = _count_indent(line) >= self._indent_chars + _MIN_NESTED_INDENT_CHARS
        if text.startswith(fence) and not is_nested:
            starts_again = text.lstrip(fence[0]).isalnum()
            self._end_block(is_closed=not starts_again)
            if starts_again:
                self._read_prose(line)
        elif text.endswith(fence) and text.count(fence) == 1 and text != fence and "#" not in text:
            self._code.append(line.rstrip().removesuffix(fence))
            self._end_block(is_closed=True)
        else:
            self._code.append(line)

    def _end_block(self, *, is_closed: bool) -> None:
        if self._opening is None:
            return
        first_line = next((line for line in self._code if line.strip()), "")
        indent = min(self._indent_chars, _count_indent(first_line))
        code = "".join(f"{line[min(indent, _count_indent(line)) :]}\n" for line in self._code)
        self._blocks.append(Block(self._opening["tag"].lower(), code, is_closed))
        self._opening = None

    def finish(self) -> Answer:
        self._end_block(is_closed=False)
        return Answer("\n".join(self._start), self._blocks, self._is_reasoning)


def _count_indent(line: str) -> int:
    return len(line) - len(line.lstrip(" \t"))
