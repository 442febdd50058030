"""Finds the code in a model's reply."""

from __future__ import annotations

import enum
import re
import textwrap
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from accord.client.files.programs import SUFFIXES_BY_LANGUAGE
from accord.core.model.limits import MIB
from accord.grader import python_source
from accord.grader.replies.demonstrations import is_demonstration
from accord.grader.replies.markdown import Answer, Block, read_answer
from accord.grader.replies.messages import Reply, list_model_messages, read_message_text
from accord.grader.replies.other_languages import explain_other_language, guess_other_language
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags

NO_CODE_REASON = "The reply has no code."
_CUT_OFF_REASON = "The reply has no code, because it ends within its reasoning."
_TOO_LONG_REASON = "The reply's code has more than a million characters."
_MAX_CODE_CHARS = MIB
_MAX_PARSED_BLOCKS = 50
_INPUT_PATTERN = re.compile(r"\b(?:input|stdin|fileinput)\b|\b(?:open|read)\(0")
_OUTPUT_PATTERN = re.compile(r"\b(?:print|stdout|write|writelines)\b")
_RESULT_PATTERN = re.compile(r"\b(?:return|yield)\b")
_COMMENT_PATTERN = re.compile(r"(?:^#| # ).*", re.MULTILINE)
_END_TOKEN_PATTERN = re.compile(r"(?:<\|\w{1,30}\|>|</s>|<end_of_turn>|<turn\|>)\s*+\Z")
_TOKEN_SPACE_PATTERN = re.compile(r"\A (?=(?:def|class|import|from) )")
"""Some tokenizers decode a reply with a space before its first word."""
_SENTENCE_PATTERN = re.compile(r"^[A-Z][a-z',!]*+ [^\n=#]*[.:!]$", re.MULTILINE)
_MAIN_PATTERN = re.compile(r"\b[Mm]ain\b")
_STATEMENT_PATTERN = re.compile(
    r"^[ \t]*+(?:(?:async def|def|class) \w++ ?[(:\[]|import \w|from [\w.]++ import |print\(|return\b"
    r"|pass\s*?$|[\w, ]++=)",
    re.MULTILINE,
)
"""Recognizes Python without parsing it, because the server's Python may be newer than this one."""


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """What a problem asks for."""

    language: str = "python"
    names: tuple[str, ...] = ()
    """The functions or classes that the code must define. Without any, it reads its input."""
    prompt: str = ""
    """Code that a reply may continue."""
    has_main: bool = True
    """False for a library, beside which a block with a ``main`` is an example. Not for Python."""

    @property
    def base_language(self) -> str:
        """The language without its version."""
        return self.language.partition("@")[0]

    @property
    def is_whole_program(self) -> bool:
        return not (self.names or self.prompt)


class Code(msgspec.Struct, frozen=True):
    """The code of a reply."""

    text: str
    is_fenced: bool = False
    refusal: str = ""
    """Why there is nothing to run. ``text`` is then the start of the reply."""


def extract_code(reply: Reply, target: Target, tags: ReasoningTags = USUAL_TAGS) -> Code:
    r"""Return the code in a reply. Raises DataError if it is neither text nor chat messages.

    >>> extract_code("```python\ndef f(): ...\n```\nTry:\n```python\nf()\n```", Target(names=("f",))).text
    'def f(): ...\n'
    """
    texts = list(map(read_message_text, list_model_messages(reply))) or [""]
    codes = [_extract_from_text(text, target, tags) for text in texts]
    code = _choose_last(codes, target, lambda code: (not code.refusal, _rate(code.text, target)))
    if len(code.text) > _MAX_CODE_CHARS:
        return Code(code.text[:_MAX_CODE_CHARS], refusal=code.refusal or _TOO_LONG_REASON)
    return code


def _extract_from_text(text: str, target: Target, tags: ReasoningTags) -> Code:
    text = _TOKEN_SPACE_PATTERN.sub("", _END_TOKEN_PATTERN.sub("", text))
    answer = read_answer(text, tags)
    if target.base_language != "python":
        code = _choose_other_code(answer, target)
    elif _is_python(text, target) and _parses(text, target):
        code = Code(text)  # fences and tags in a program that parses are parts of its strings
    else:
        code = _choose_python_code(answer, target)
        # Beside a program in another language, formulas and examples can look like Python.
        if not code or _is_stray_fragment(code.text, target):
            blocks = [Block("", answer.start), *answer.blocks]
            code = _refuse_other_language(blocks, target) or code
        elif not _parses(code.text, target):
            code = _refuse_other_language([Block("", code.text)], target) or code
    return code or Code(text, refusal=_CUT_OFF_REASON if answer.is_cut_off else NO_CODE_REASON)


def _is_stray_fragment(code: str, target: Target) -> bool:
    has_io = _INPUT_PATTERN.search(code) or _OUTPUT_PATTERN.search(code) or "open(" in code
    return target.is_whole_program and not has_io


def _refuse_other_language(blocks: Sequence[Block], target: Target) -> Code | None:
    """Return a refusal for the last block that is clearly not in the target's language, if there is one."""
    for block in reversed(blocks[-_MAX_PARSED_BLOCKS:]):
        if language := guess_other_language(block, target.base_language):
            reason = explain_other_language(
                language, target.base_language, can_be_set=target.is_whole_program
            )
            return Code(block.code, refusal=reason)
    return None


def _choose_last(codes: Sequence[Code], target: Target, key: Callable[[Code], Any]) -> Code:
    """Return the last code with the highest key. A demonstration does not replace an earlier program."""
    keys = list(map(key, codes))
    highest = max(keys)
    best = [code for code, own_key in zip(codes, keys, strict=True) if own_key == highest]
    if len(best) > 1 and target.is_whole_program:
        for code in reversed(best[-_MAX_PARSED_BLOCKS:]):
            if not is_demonstration(code.text, target.base_language):
                return code
    return best[-1]


def _choose_python_code(answer: Answer, target: Target) -> Code | None:
    """Return the last block that parses and is relevant, or else the one that comes closest."""
    blocks = [_dedent(block, target) for block in answer.blocks]
    # Relevant blocks go last, so that a reply which ends in endless repetition keeps them.
    blocks.sort(key=lambda block: _rate(block.code, target))
    candidates = [
        Code(block.code, is_fenced=True)
        for block in blocks[-_MAX_PARSED_BLOCKS:]
        if _is_python(block.code, target)
        and (block.tag[:2] in ("", "py") or _parses(block.code, target))
    ]
    # If the prompt has opened a fence, the code comes before the reply's first one.
    start = _drop_sentences(answer.start, target)
    if _is_python(start, target) and (not blocks or _parses(start, target)):
        candidates.insert(0, Code(start))
    if not candidates:
        return None
    return _choose_last(
        candidates, target, lambda code: (_rate(code.text, target), _parses(code.text, target))
    )


def _drop_sentences(text: str, target: Target) -> str:
    """Return the code that follows an introduction, for a model that uses no fences."""
    if not _SENTENCE_PATTERN.match(text.lstrip()) or _parses(text, target):
        return text
    return max(_SENTENCE_PATTERN.split(text), key=lambda part: (_rate(part, target), len(part)))


def _dedent(block: Block, target: Target) -> Block:
    """Return a block without its common indentation, unless it may be the body for the prompt."""
    if not python_source.is_indented(block.code):
        return block
    code = textwrap.dedent(block.code)
    is_body = target.prompt and not python_source.defines(code, target.names)
    return block if is_body else Block(block.tag, code)


def _choose_other_code(answer: Answer, target: Target) -> Code | None:
    language = target.base_language
    tags = {language, *(suffix[1:].lower() for suffix in SUFFIXES_BY_LANGUAGE.get(language, ()))}
    blocks = [block for block in answer.blocks if block.is_closed or block.tag]
    if not blocks and not answer.start.strip():
        return None
    tagged = [block for block in blocks if block.tag in tags]
    tag_by_code = {block.code: block.tag for block in blocks}
    code = _choose_last(
        [Code(block.code, is_fenced=True) for block in tagged or blocks] or [Code(answer.start)],
        target,
        lambda code: (mentions_main(code.text) == target.has_main, _rate(code.text, target)),
    )
    if tagged or not target.is_whole_program:
        return code
    return (
        _refuse_other_language([Block(tag_by_code.get(code.text, ""), code.text)], target) or code
    )


def mentions_main(code: str) -> bool:
    return bool(_MAIN_PATTERN.search(code))


class _Relevance(enum.IntEnum):
    """How much code looks like the answer. Explanations quote fragments of it."""

    NONE = 0
    FRAGMENT = 1
    BODY = 2
    PROGRAM = 3


def _rate(code: str, target: Target) -> _Relevance:
    """Rate code by whether it defines the entry point, continues the prompt, or reads and prints."""
    if python_source.defines(code, target.names):
        return _Relevance.PROGRAM
    if _continues_prompt(code, target):
        return _Relevance.BODY if _RESULT_PATTERN.search(code) else _Relevance.FRAGMENT
    if target.names or not _INPUT_PATTERN.search(_COMMENT_PATTERN.sub("", code)):
        return _Relevance.NONE
    return _Relevance.PROGRAM if _OUTPUT_PATTERN.search(code) else _Relevance.FRAGMENT


def _continues_prompt(code: str, target: Target) -> bool:
    return bool(target.prompt) and python_source.is_indented(code)


def _is_python(text: str, target: Target) -> bool:
    """Return whether a text is code, even faulty code. Parsing alone would also accept "Sorry"."""
    if _STATEMENT_PATTERN.search(text):
        return True
    ends_line = bool(target.prompt.rpartition("\n")[2] and text.strip())
    return ("(" in text or ends_line or _continues_prompt(text, target)) and _parses(text, target)


def _parses(code: str, target: Target) -> bool:
    return any(map(python_source.is_valid_untrusted, {code, target.prompt + code}))
