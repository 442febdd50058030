"""Handles replies that start inside their reasoning, because the chat template has opened it."""

from __future__ import annotations

import re
from collections.abc import Mapping

from accord.grader.replies.messages import (
    Message,
    Reply,
    is_model_message,
    list_model_messages,
    read_message_text,
)
from accord.grader.replies.tags import USUAL_TAGS, ReasoningTags

UNOPENED_REASONING_WARNING = (
    "A reply closes a reasoning that it has not opened. If the chat template opens it, pass "
    "starts_in_reasoning=True or --starts-in-reasoning. Otherwise a reply that is cut off while "
    "reasoning gets the reward of its draft."
)
_REASONING_KEYS = ("reasoning_content", "reasoning", "thinking")
_REASONING_TYPES = ("thinking", "reasoning")
_MENTION_PATTERN = re.compile(r"""(?:[\w,] |[`"'])\Z""")
"""What precedes a tag in an instruction such as: start with <think>."""
_START_PATTERN = re.compile(r"(?:\A|[\n>\]]|Assistant: ?)\Z")
"""What precedes a tag that starts a line, or the model's turn."""
_MAX_CONTEXT_CHARS = 20
_NEXT_TURN_PATTERN = re.compile(
    r"<[|｜]|<start_of_turn>|\[INST]|^(?:User|Human):",  # noqa: RUF001 - DeepSeek's bar
    re.MULTILINE,
)


def ends_in_reasoning(prompt: object, tags: ReasoningTags = USUAL_TAGS) -> bool:
    r"""Return whether a prompt shows that the reply starts inside its reasoning.

    >>> ends_in_reasoning("Add.\n<think>\n"), ends_in_reasoning("Reason in <think> tags. Add.")
    (True, False)

    Messages come before the chat template, so they show that only if the model continues the last one.

    >>> [ends_in_reasoning([{"role": role, "content": "<think>"}]) for role in ("assistant", "user")]
    [True, False]
    """
    if isinstance(prompt, list) and prompt and is_model_message(prompt[-1]):
        prompt = read_message_text(prompt[-1])
    if not isinstance(prompt, str) or not (openings := list(tags.opening.finditer(prompt))):
        return False
    start, end = openings[-1].span()
    before = prompt[max(0, start - _MAX_CONTEXT_CHARS) : start]
    rest = prompt[end:]
    if not rest.strip():
        return "\n" in rest or not _MENTION_PATTERN.search(before)
    # The prompt may have the first words of the reasoning.
    has_ended = tags.closing.search(rest) or _NEXT_TURN_PATTERN.search(rest)
    return bool(_START_PATTERN.search(before)) and not rest.startswith(" ") and not has_ended


def open_reasoning(reply: Reply) -> Reply:
    """Return a reply with the opening tag that the prompt had. Raises DataError for a wrong type."""
    return [
        message
        if _has_separate_reasoning(message)
        else {"role": "assistant", "content": f"<think>\n{read_message_text(message)}"}
        for message in list_model_messages(reply)
    ]


def closes_unopened_reasoning(reply: Reply, tags: ReasoningTags) -> bool:
    """Return whether a reply seems to have started inside its reasoning. Raises DataError."""
    for text in map(read_message_text, list_model_messages(reply)):
        end = tags.closing.search(text)
        if end and not tags.opening.search(text, 0, end.start()):
            return True
    return False


def _has_separate_reasoning(message: Message) -> bool:
    """Return whether a parser has taken the reasoning out of a message, so that its text is the answer."""
    content = message.get("content") or message.get("parts")
    parts = content if isinstance(content, list) else []
    return any(message.get(key) is not None for key in _REASONING_KEYS) or any(
        isinstance(part, Mapping) and (part.get("thought") or part.get("type") in _REASONING_TYPES)
        for part in parts
    )
