"""Reads chat messages, in the formats of the usual APIs and data sets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from accord.grader.errors import DataError

Message = Mapping[str, Any]
Reply = str | Message | Sequence[Message] | None
"""A text, a chat message, or a list of chat messages."""

_MODEL_ROLES = ("assistant", "gpt", "model", "ai")
_USER_ROLES = ("user", "human")
_MESSAGE_KEYS = frozenset(("role", "from", "type", "content"))
_TEXT_TYPES = (None, "text", "output_text")


def is_message(value: object) -> bool:
    return isinstance(value, Mapping) and not _MESSAGE_KEYS.isdisjoint(value)


def read_message_text(message: Message) -> str:
    """Return the text of a chat message, without its reasoning and its tool calls."""
    content = message.get("content") or message.get("value") or message.get("parts")
    parts = content if isinstance(content, list) else [content]
    parts = [part for part in parts if not (isinstance(part, Mapping) and part.get("thought"))]
    texts = (
        part.get("text") if isinstance(part, Mapping) and part.get("type") in _TEXT_TYPES else part
        for part in parts
    )
    return "\n".join(text for text in texts if isinstance(text, str))


def is_model_message(value: Any) -> bool:
    return is_message(value) and _read_role(value) in _MODEL_ROLES


def list_model_messages(reply: object) -> list[Message]:
    """Return the messages of the model's last turn. A text is one. Raises DataError for any other value."""
    if reply is None or isinstance(reply, str):
        return [{"content": reply}]
    messages: Sequence[Any] = reply if isinstance(reply, list | tuple) else [reply]
    if not all(map(is_message, messages)):
        raise DataError("A reply must be a string, or chat messages with a role and a content.")
    turn: list[Message] = []
    for message in reversed(messages):
        if _read_role(message) in _MODEL_ROLES:
            turn.append(message)
        elif _read_role(message) in _USER_ROLES and turn:
            break
    return turn[::-1]


def _read_role(message: Message) -> str:
    role = message.get("role") or message.get("from") or message.get("type") or "assistant"
    # Only a container is not converted, because printing a deep one overflows the stack.
    return "" if isinstance(role, Mapping | list | tuple) else str(role).lower()
