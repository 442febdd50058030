"""The tags with which models open and close their reasoning."""

from __future__ import annotations

import re

import msgspec

_XML_NAME = r"(?:think|thinking|thought|reasoning|seed:think)"
_USUAL_PAIRS = (
    (rf"<{_XML_NAME}>", rf"</{_XML_NAME}>"),
    (r"\[THINK]", r"\[/THINK]"),  # Magistral
    (r"<\|begin_of_thought\|>", r"<\|end_of_thought\|>"),  # OpenThoughts
    (  # gpt-oss
        r"<\|channel\|>analysis(?:<\|message\|>)?",
        r"<\|channel\|>final<\|message\|>|assistantfinal",
    ),
    (r"<\|channel>thought", r"<channel\|>"),  # Gemma 4
)


class ReasoningTags(msgspec.Struct, frozen=True):
    """Patterns for any opening tag and for any closing tag."""

    opening: re.Pattern[str]
    closing: re.Pattern[str]


def _compile_pairs(*pairs: tuple[str, str]) -> ReasoningTags:
    return ReasoningTags(*(re.compile("|".join(side)) for side in zip(*pairs, strict=True)))


USUAL_TAGS = _compile_pairs(*_USUAL_PAIRS)


def add_own_tags(opening: str, closing: str) -> ReasoningTags:
    """Return the usual tags and a model's own pair, without whitespace around it. Raises ValueError."""
    opening = opening.strip()
    closing = closing.strip()
    if not opening or not closing or "\n" in opening + closing:
        raise ValueError("Each of the reasoning tags must be one line of text, such as <think>.")
    if closing in opening:
        raise ValueError("The opening one of the reasoning tags must not contain the closing one.")

    # An opening tag such as "think>" also occurs at the end of its closing tag.
    before, _, after = closing.partition(opening)
    guard = f"(?<!{re.escape(before)})" if before and opening in closing else ""
    guard += f"(?!{re.escape(opening + after)})" if after else ""
    return _compile_pairs((guard + re.escape(opening), re.escape(closing)), *_USUAL_PAIRS)
