"""The assimilator ``webhook`` tells another program of the end of a task or batch.

A call is a POST as Standard Webhooks has it (standardwebhooks.com), signed with the key of the cluster
(``v1a``, Ed25519). It goes only to addresses that the administrator allowed.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit

import msgspec
import requests

from accord import __version__, logs
from accord.clock import format_timestamp
from accord.core.model.errors import Invalid, Unavailable
from accord.judicator.daemons.periodic import Patience
from accord.ports.assimilator import Ending
from accord.ports.clock import Clock
from accord.ports.nodes import Signer

NAME = "webhook"
TIMEOUT = 5.0
"""Seconds to connect, and again to wait for the answer."""
GIVEN_UP = 3 * 86400.0
"""Seconds after the end of a task or batch from which on nobody is called any more."""
_GONE = 410

_log = logs.get("judicator")


class Webhook:
    """See the module's docstring. ``allowed`` has the beginnings of addresses."""

    def __init__(self, signer: Signer, clock: Clock, allowed: Sequence[str]) -> None:
        self._signer = signer
        self._clock = clock
        self._allowed = [urlsplit(one) for one in allowed]
        self._patience: Patience[str] = Patience()
        """Of hosts that did not answer, so that nobody waits for each call to them."""

    def check(self, options: Mapping[str, str]) -> None:
        """Raise Invalid for an address that is not allowed, or another option."""
        if options.keys() != {"url"}:
            raise Invalid("A webhook has one option, url.", field="on_finish")
        if not self._may_call(options["url"]):
            raise Invalid(
                "Webhooks to this address are not allowed. Ask the administrator to add it to "
                "judicator.webhooks.",
                field="on_finish",
            )

    def _may_call(self, url: str) -> bool:
        try:
            asked = urlsplit(url)
            return url.isprintable() and any(_is_below(asked, one) for one in self._allowed)
        except ValueError:  # no address at all
            return False

    def assimilate(self, ending: Ending) -> None:
        """Tell of the end of a task. Raises Unavailable where the call is to be repeated."""
        ended = ending.task.done_time or 0.0
        self.call(ending.options["url"], ending.token, ended, "task.done", ending.result)

    def call(self, url: str, token: str, ended: float, kind: str, data: Mapping[str, Any]) -> None:
        """Call an address. Raises Unavailable where that is to be repeated."""
        now = self._clock.now()
        if now > ended + GIVEN_UP or not self._may_call(url):
            extra = {"action": "webhook_given_up", "url": url, "token": token}
            _log.warning("A webhook was given up", extra=extra)
            return
        body = msgspec.json.encode(
            {"type": kind, "timestamp": format_timestamp(ended), "data": data}
        )
        post = partial(self._post, url, body, self._headers(token, int(now), body))
        host = urlsplit(url).netloc
        status = self._patience.attempt(host, now, post, partial(_complain, host))
        # a bad answer says nothing of the other addresses there, which may be those of others
        if not 200 <= status < 300 and status != _GONE:
            raise Unavailable(f"{host} did not take the webhook: {status or 'no answer'}.")

    def _headers(self, token: str, now: int, body: bytes) -> dict[str, str]:
        signature = self._signer.sign(f"{token}.{now}.".encode() + body)
        return {
            "Content-Type": "application/json",
            "User-Agent": f"accord/{__version__}",
            "webhook-id": token,
            "webhook-timestamp": str(now),
            "webhook-signature": f"v1a,{base64.b64encode(signature).decode()}",
        }

    def _post(self, url: str, body: bytes, headers: Mapping[str, str]) -> int:
        with requests.Session() as session:
            session.trust_env = False  # no proxy and no password of this machine
            response = session.post(
                url,
                data=body,
                headers=headers,
                timeout=TIMEOUT,
                allow_redirects=False,  # which may lead to an address that is not allowed
                stream=True,  # nobody reads the answer
            )
        return response.status_code


def _is_below(asked: SplitResult, allowed: SplitResult) -> bool:
    """Return whether an address is the allowed one, or one below it.

    >>> hooks = urlsplit("https://example.org/hooks/")
    >>> [_is_below(urlsplit(f"https://{one}"), hooks) for one in
    ...  ("example.org/hooks/a?b", "example.org/hooks", "example.org/hooks/../a", "example.org:444/hooks/")]
    [True, True, False, False]
    """
    path, top = unquote(asked.path), allowed.path.rstrip("/")
    return (
        (asked.scheme, asked.hostname, _port(asked))
        == (allowed.scheme, allowed.hostname, _port(allowed))
        and asked.username is None
        and "\\" not in path
        and not {".", ".."}.intersection(path.split("/"))
        and f"{path}/".startswith(f"{top}/")
    )


def _port(address: SplitResult) -> int | None:
    return address.port or {"https": 443, "http": 80}.get(address.scheme)


def _complain(host: str, error: Exception, pause: float) -> None:
    extra = {"action": "webhook_failed", "host": host, "pause": pause, "why": str(error)}
    _log.warning("A webhook failed and is called again", extra=extra)
