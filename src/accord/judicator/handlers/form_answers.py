"""Remembers the answers to each user's latest forms, so that all gateways recognize a repeated one.

``gateway.web.repeated_forms`` is the other half. It encrypts the answers, so they are opaque here.
"""

from __future__ import annotations

from accord.core.model import ids
from accord.core.model.errors import Invalid
from accord.core.model.serialization import Decoder, encode
from accord.judicator.records.versioned import update_value
from accord.ports.judicator import MAX_FORM_ANSWER_BYTES, FormCalls
from accord.ports.store import KeyValueStore

MAX_FORMS_PER_USER = 50
_MAX_BYTES_PER_USER = 2 * MAX_FORM_ANSWER_BYTES
_PREFIX = "form-answers/"
"""The prefix of the store keys that map a user to pairs of a form and its answer, oldest first."""

_decode_answers = Decoder(list[tuple[str, bytes]])


class FormAnswerHandler(FormCalls):
    """Handles the remote call for the answers to forms, which are in the key-value store."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store

    def swap_form_answer(self, user: str, form: str, expected: bytes, answer: bytes) -> bytes:
        ids.parse_digest(form)
        if len(answer) > MAX_FORM_ANSWER_BYTES:
            raise Invalid("The answer to this form is too large to be stored.", field="answer")

        def swap(stored: bytes | None) -> tuple[bytes | None, bytes]:
            answers = dict(_decode_answers(stored)) if stored else {}
            current = answers.pop(form, b"")
            if current != expected:
                return stored, current
            if answer:
                answers[form] = answer

            kept = list(answers.items())[-MAX_FORMS_PER_USER:]
            while sum(len(value) for _, value in kept) > _MAX_BYTES_PER_USER:
                del kept[0]
            return encode(kept) if kept else None, answer

        return update_value(self._store, _PREFIX + user, swap, subject="form")
