"""Gives a repeated form, as from a double click or a reload, the effect and the answer of the first.

A form opts in with ``{{ form_key() }}``, a hidden field with a random value for each rendering of a page.
Two requests are the same form if they have the same key, user, URL, fields and files. The first one claims
the form in the store and runs its view. The others wait for its answer, on any gateway.

An answer may show new tokens, so it is encrypted with a key that is derived from the request. Only the
browser keeps that. An error is not remembered, so the same form can be sent again once its cause is gone.
"""

from __future__ import annotations

import hashlib
import itertools
import zlib
from functools import partial

import msgspec
from flask import Flask, Response, g, request
from markupsafe import Markup

from accord.core.model.errors import AccordError, AlreadyDone
from accord.core.model.serialization import Decoder, encode
from accord.gateway.http.auth import Services, current_caller, current_services
from accord.gateway.http.fairness import run_in_thread
from accord.ports.judicator import MAX_FORM_ANSWER_BYTES
from accord.system import logs

KEY_FIELD = "form_key"
WAIT_SECONDS = 45.0
"""How long a repeated form waits for the first one's answer. Proxies usually give up after a minute."""
_POLL_SECONDS = 0.2

# A stored value begins with one of these bytes.
_CLAIMED = b"c"
_ANSWERED = b"a"
_TOO_LARGE = b"l"
_NONCE_BYTES = 12

_log = logs.get_logger("forms")


class _Answer(msgspec.Struct, frozen=True, array_like=True):
    """The parts of a response that are repeated. Cookies are not among them."""

    status: int
    content_type: str | None
    location: str | None
    compressed_body: bytes


_decode_answer = Decoder(_Answer)


class _PostedForm:
    """One request's access to the stored answer of its form. It may outlive the request's context."""

    def __init__(self, services: Services, user: str, secret: bytes) -> None:
        self._services = services
        self._secret = secret
        self._claim = _CLAIMED + services.ids.random_string().encode()
        form_id = hashlib.sha256(secret).hexdigest()
        self._swap = partial(services.judicator.swap_form_answer, user, form_id)

    def claim(self) -> Response | None:
        """Claim the form and return None, or return the answer of the request that came first.

        Raises AlreadyDone if that answer cannot be had.
        """
        clock = self._services.clock
        deadline = clock.monotonic() + WAIT_SECONDS
        while (stored := self._swap(b"", self._claim)) != self._claim:
            if stored.startswith(_ANSWERED):
                return self._decrypt(stored.removeprefix(_ANSWERED))
            if stored == _TOO_LARGE:
                raise AlreadyDone("This form was sent before, and has had its effect.")
            # A claim is never taken over: its gateway may have died after the view's work was done.
            if clock.monotonic() >= deadline:
                raise AlreadyDone(
                    "This form was sent before, and has no answer yet. Reload this page to wait "
                    "for it, or open the form's page again to see what has changed."
                )
            clock.sleep(_POLL_SECONDS)
        return None

    def settle(self, stored: bytes) -> None:
        """Replace the claim with a value, or release it if that is empty."""
        if len(stored) > MAX_FORM_ANSWER_BYTES:
            stored = _TOO_LARGE
        try:
            self._swap(self._claim, stored)
        except AccordError as error:  # the view's work is done, so its user must get the response
            extra = {"action": "form_answer_lost", "error": error.message}
            _log.warning("The answer to a form was not stored", extra=extra)

    def encrypt(self, answer: _Answer) -> bytes:
        """Return the value that stands for an answer in the store."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # slow to import

        nonce = bytes.fromhex(self._services.ids.random_string())[:_NONCE_BYTES]
        return _ANSWERED + nonce + AESGCM(self._secret).encrypt(nonce, encode(answer), None)

    def _decrypt(self, data: bytes) -> Response:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # slow to import

        plain = AESGCM(self._secret).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None)
        answer = _decode_answer(plain)
        return Response(
            zlib.decompress(answer.compressed_body),
            answer.status,
            {"Location": answer.location} if answer.location else None,
            content_type=answer.content_type,
        )


def install(app: Flask) -> None:
    """Register the hooks on ``app``. Call it after ``middleware.install``, which checks the caller."""
    app.add_template_global(_render_key_field, KEY_FIELD)
    app.before_request(_answer_repeated_form)
    app.after_request(_remember_answer)


def _render_key_field() -> Markup:
    key = g.setdefault("form_key", current_services().ids.random_string())
    return Markup('<input type="hidden" name="{}" value="{}">').format(KEY_FIELD, key)


def _answer_repeated_form() -> Response | None:
    # Without a known caller, the endpoint is public, and its view limits the body before reading it.
    is_page = request.method == "POST" and (request.endpoint or "").startswith("web.")
    if not (is_page and "caller" in g and request.form.get(KEY_FIELD)):
        return None

    user = current_caller().user
    form = _PostedForm(current_services(), user, _hash_request(user))
    answer = form.claim()
    if answer is None:
        g.claimed_form = form
    return answer


def _hash_request(user: str) -> bytes:
    """Return a digest of all that the request says. Its multipart boundary, which is random, is left out."""
    files = []
    for field, file in request.files.items(multi=True):
        digest = hashlib.sha256()
        while chunk := run_in_thread(partial(file.read, 1 << 20)):
            digest.update(chunk)
        file.seek(0)
        files.append((field, file.filename, digest.digest()))

    fields = list(request.form.items(multi=True))
    return hashlib.sha256(encode((user, request.full_path, fields, files))).digest()


def _remember_answer(response: Response) -> Response:
    form: _PostedForm | None = g.pop("claimed_form", None)
    if form is None:
        return response
    if response.status_code >= 400:
        form.settle(b"")
        return response

    sent, recorded = itertools.tee(response.iter_encoded())
    head = partial(_Answer, response.status_code, response.content_type, response.location)

    def remember() -> None:
        body = b"".join(recorded)
        form.settle(form.encrypt(head(run_in_thread(partial(zlib.compress, body)))))

    if response.is_streamed:
        # A second click makes the browser drop the first stream, which is then read to its end here.
        response.response = sent
        response.call_on_close(remember)
    else:
        remember()
    return response
